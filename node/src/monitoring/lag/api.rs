//! The handlers of the monitor's HTTP routes.

use super::answers::{
    Body, ClusterModule, ClusterSeen, Clusters, Consumers, Curves, Detail, EvaluatorModule,
    Everything, General, GroupCurve, GroupSeen, GroupStatus, GroupSummary, HttpServer, LogLevel,
    Logging, Main, Module, Modules, Nothing, Offsets, PartitionDetail, RequestInfo, ShownCommit,
    StatusBody, StorageModule, Topics, Zookeeper,
};
use super::metrics;
use super::routes::Call;
use super::watch::Monitor;
use crate::monitoring::http::{Access, Answer, LIFE_MAX, Site as _, StatusCode};
use klamm_client::lag::{Cluster, Commit, GroupReport, Owner};
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::time::Timestamp;
use klamm_sys::logging;
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use tracing::{Level, info};

const JSON: &str = "application/json";
const HTML: &str = "text/html; charset=utf-8";
/// The page for people: it asks for the rest itself.
const PAGE: &str = include_str!("page.html");
/// Replaces the cause of a failed poll, which can name a topic or a group.
const HIDDEN_FAILURE: &str = "the cause needs Describe on the cluster";
/// Curves of so many groups are given at once, those that are behind furthest.
const CURVES_MAX: usize = 300;
/// What modules there are of Burrow's kinds is fixed here, but for clusters.
const MODULE: &str = "default";

impl Monitor {
    pub(super) fn page(&self, request: &Call) -> Answer {
        let link = if request.access.is_anonymous() { r#"<a href="login">Log in</a>"# } else { "" };
        Answer {
            status: StatusCode::OK,
            content_type: HTML,
            body: PAGE.replace("<!--login-->", link),
        }
    }

    pub(super) fn metrics(&self, request: &Call) -> Answer {
        metrics::page(self).answer(&request.access)
    }

    pub(super) fn health(&self, _: &Call) -> Answer {
        Answer::text(StatusCode::OK, "GOOD")
    }

    pub(super) fn readiness(&self, _: &Call) -> Answer {
        if self.is_ready() {
            Answer::text(StatusCode::OK, "READY")
        } else {
            Answer::text(StatusCode::SERVICE_UNAVAILABLE, "STARTING")
        }
    }

    pub(super) fn all_groups(&self, request: &Call) -> Answer {
        self.ok(request, "all groups returned", self.everything(&request.access, GroupSeen::new))
    }

    pub(super) fn summaries(&self, request: &Call) -> Answer {
        self.ok(request, "all groups returned", self.everything(&request.access, GroupSummary::new))
    }

    pub(super) fn clusters(&self, request: &Call) -> Answer {
        self.ok(request, "cluster list returned", Clusters { clusters: self.names().collect() })
    }

    pub(super) fn log_level(&self, request: &Call) -> Answer {
        self.ok(request, "log level returned", LogLevel { level: log_level() })
    }

    pub(super) fn delete(&self, request: &Call, topic: Option<&str>) -> Answer {
        if let Some(mut seen) = self.seen(&request.cluster) {
            seen.cluster.forget_group(&request.group, topic);
        }
        // As Burrow says, whether there was one or not.
        self.ok(request, "consumer group removed", Nothing {})
    }

    /// Logs another level from now on.
    pub(super) fn set_log_level(&self, request: &Call) -> Answer {
        let Ok(LogLevel { level }) = serde_json::from_slice(&request.body) else {
            return self.json(
                request,
                StatusCode::BAD_REQUEST,
                true,
                "could not decode message body",
                Nothing {},
            );
        };
        let wanted = match level.to_lowercase().as_str() {
            "trace" | "debug" => Some(Level::DEBUG),
            "info" => Some(Level::INFO),
            "warning" | "warn" => Some(Level::WARN),
            "error" | "fatal" => Some(Level::ERROR),
            "default" => None,
            _ => return self.not_found(request, "unknown log level"),
        };
        logging::change(wanted);
        info!("log level set to {} by an HTTP request", log_level());
        self.ok(request, "set log level", Nothing {})
    }

    pub(super) fn main(&self, request: &Call) -> Answer {
        let server = |address| HttpServer { address, tls: "", timeout: LIFE_MAX.as_secs() };
        let main = Main {
            general: General {
                access_control_allow_origin: self.allowed_origin().unwrap_or_default(),
                ..General::default()
            },
            logging: Logging { level: log_level(), ..Logging::default() },
            zookeeper: Zookeeper::default(),
            httpserver: self
                .config
                .listen
                .iter()
                .map(|(name, address)| (&**name, server(&**address)))
                .collect(),
        };
        self.ok(request, "main config returned", main)
    }

    pub(super) fn cluster(&self, request @ Call { cluster, .. }: &Call) -> Answer {
        let Some(watched) = self.config.clusters.get(cluster) else {
            return self.not_found(request, "cluster module not found");
        };
        let module = ClusterModule {
            class_name: "kafka",
            servers: watched.servers.iter().map(ToString::to_string).collect(),
            offset_refresh: watched.offset_refresh.as_secs(),
        };
        self.ok(request, "cluster module detail returned", Module { module })
    }

    pub(super) fn topics(&self, request @ Call { cluster, access, .. }: &Call) -> Answer {
        let topics = self.seen(cluster).map(|seen| {
            seen.cluster
                .topics()
                .filter(|topic| access.sees_topic(topic))
                .map(ToString::to_string)
                .collect()
        });
        match topics {
            Some(topics) => self.ok(request, "topic list returned", Topics { topics }),
            None => self.not_found(request, "cluster not found"),
        }
    }

    pub(super) fn topic(&self, request @ Call { cluster, topic, .. }: &Call) -> Answer {
        let ends = self.seen(cluster).and_then(|seen| seen.cluster.ends(topic));
        match ends {
            Some(ends) => self.ok(
                request,
                "topic offsets returned",
                Offsets { offsets: ends.into_iter().map(|(_, end)| end.0).collect() },
            ),
            None => self.not_found(request, "cluster or topic not found"),
        }
    }

    pub(super) fn consumers_of(&self, request @ Call { cluster, topic, .. }: &Call) -> Answer {
        let is_visible = |group: &&str| request.access.sees_group(group);
        let consumers = self.seen(cluster).map(|seen| {
            seen.cluster.groups_of(topic).filter(is_visible).map(str::to_owned).collect()
        });
        match consumers {
            Some(consumers) => {
                self.ok(request, "consumers of topic returned", Consumers { consumers })
            }
            None => self.not_found(request, "cluster not found"),
        }
    }

    pub(super) fn consumers(&self, request @ Call { cluster, .. }: &Call) -> Answer {
        let consumers = self.seen(cluster).map(|seen| {
            let overdue = seen
                .cluster
                .uncommitted_groups()
                .filter(|group| seen.cluster.established_report(group, self.now()).is_some());
            seen.cluster
                .groups()
                .chain(overdue)
                .filter(|group| request.access.sees_group(group))
                .map(str::to_owned)
                .collect()
        });
        match consumers {
            Some(consumers) => self.ok(request, "consumer list returned", Consumers { consumers }),
            None => self.not_found(request, "cluster not found"),
        }
    }

    pub(super) fn detail(&self, request @ Call { cluster, group, .. }: &Call) -> Answer {
        let Some(report) =
            self.seen(cluster).and_then(|seen| seen.cluster.established_report(group, self.now()))
        else {
            return self.not_found(request, "cluster or consumer not found");
        };
        let mut partitions = visible(report, &request.access).partitions;
        partitions.shared_sort_by(|a, b| a.part.cmp(&b.part));
        let mut topics = BTreeMap::<String, Vec<PartitionDetail>>::new();
        for partition in partitions {
            let Owner { host, client_id } = partition.owner.unwrap_or_default();
            let (offsets, current_lag) = (self.window(&partition.commits), partition.current_lag);
            let detail = PartitionDetail { offsets, owner: host, client_id, current_lag };
            topics.entry(partition.part.topic.to_string()).or_default().push(detail);
        }
        self.ok(request, "consumer detail returned", Detail { topics })
    }

    /// A window with its free places, which come first; without any commit there is no window.
    fn window(&self, commits: &[Commit]) -> Vec<Option<ShownCommit>> {
        let free = if commits.is_empty() {
            0
        } else {
            self.config.settings.intervals.saturating_sub(commits.len())
        };
        let commits = commits.iter().map(|commit| Some(ShownCommit::new(*commit)));
        std::iter::repeat_with(|| None).take(free).chain(commits).collect()
    }

    pub(super) fn status(&self, request @ Call { cluster, group, .. }: &Call, all: bool) -> Answer {
        let seen = self.seen(cluster);
        let report =
            seen.as_ref().and_then(|seen| seen.cluster.established_report(group, self.now()));
        let report = report.map(|report| visible(report, &request.access));
        let (status, judged) = match report.as_ref().zip(seen) {
            Some((report, seen)) => {
                (StatusCode::OK, GroupStatus::new(cluster, group, report, &seen.cluster, all))
            }
            None => (StatusCode::NOT_FOUND, GroupStatus::not_found(cluster, group)),
        };
        self.json(request, status, false, "consumer status returned", StatusBody { status: judged })
    }

    pub(super) fn modules(&self, request: &Call, coordinator: &str) -> Answer {
        let modules = match coordinator {
            "cluster" => self.names().collect(),
            "consumer" => self.details.consumers.keys().map(String::as_str).collect(),
            "notifier" => self.config.hooks.iter().map(|hook| hook.name.as_str()).collect(),
            _ => vec![MODULE],
        };
        self.ok(request, "module list returned", Modules { coordinator, modules })
    }

    pub(super) fn consumer(&self, request: &Call) -> Answer {
        let Some(module) = self.details.consumers.get(&request.module) else {
            return self.not_found(request, "consumer module not found");
        };
        self.ok(request, "consumer module detail returned", Module { module })
    }

    pub(super) fn notifier(&self, request: &Call) -> Answer {
        let Some(hook) = self.config.hooks.iter().find(|hook| hook.name == request.module) else {
            return self.not_found(request, "notifier module not found");
        };
        let module =
            hook.shown(&self.details.notifiers.get(&hook.name).cloned().unwrap_or_default());
        self.ok(request, "notifier module detail returned", Module { module })
    }

    pub(super) fn storage(&self, request: &Call) -> Answer {
        if request.module != MODULE {
            return self.not_found(request, "storage module not found");
        }
        let settings = &self.config.settings;
        let module = StorageModule {
            class_name: "inmemory",
            intervals: settings.intervals,
            min_distance: settings.min_distance.as_secs(),
            expire_group: settings.expire.as_secs(),
        };
        self.ok(request, "storage module detail returned", Module { module })
    }

    pub(super) fn evaluator(&self, request: &Call) -> Answer {
        if request.module != MODULE {
            return self.not_found(request, "evaluator module not found");
        }
        let settings = &self.config.settings;
        let module = EvaluatorModule {
            class_name: "caching",
            allowed_lag: settings.allowed_lag,
            minimum_complete: settings.minimum_complete,
        };
        self.ok(request, "evaluator module detail returned", Module { module })
    }

    /// All groups, those that never committed too, the worst first, each as `show` makes it.
    fn everything<G>(
        &self,
        access: &Access,
        show: impl Fn(&str, &str, GroupReport, &Cluster, bool) -> G,
    ) -> Everything<G> {
        let now = self.now();
        let (mut clusters, mut groups) = (Vec::new(), Vec::new());
        for name in self.names() {
            let seen = self.seen(name).expect("it is one of its names");
            clusters.push(ClusterSeen {
                cluster: name.to_owned(),
                seen_ms_ago: seen.result.map(|result| now.0.saturating_sub(result.0).max(0)),
                failure: seen
                    .failed
                    .clone()
                    .map(|why| if access.sees_cluster() { why } else { HIDDEN_FAILURE.to_owned() }),
            });
            for group in seen.cluster.all_groups().filter(|group| access.sees_group(group)) {
                let Some((report, has_committed)) = any_report(&seen.cluster, group, now, access)
                else {
                    continue;
                };
                groups.push((
                    Reverse((report.worst(), report.total_lag)),
                    show(name, group, report, &seen.cluster, has_committed),
                ));
            }
        }
        groups.shared_sort_by_key(|(rank, _)| *rank);
        Everything { clusters, groups: groups.into_iter().map(|(_, group)| group).collect() }
    }

    /// One group with its partitions.
    pub(super) fn whole(&self, request @ Call { cluster, group, .. }: &Call) -> Answer {
        let now = self.now();
        let seen = self.seen(cluster).and_then(|seen| {
            let (report, has_committed) = any_report(&seen.cluster, group, now, &request.access)?;
            Some(GroupSeen::new(cluster, group, report, &seen.cluster, has_committed))
        });
        match seen {
            Some(group) => self.ok(request, "group returned", group),
            None => self.not_found(request, "cluster or group not found"),
        }
    }

    pub(super) fn history(&self, request: &Call) -> Answer {
        let mut groups = Vec::new();
        for cluster in self.names() {
            let seen = self.seen(cluster).expect("it is one of its names");
            let names = seen.cluster.all_groups().filter(|group| request.access.sees_group(group));
            groups.extend(
                names.map(|group| GroupCurve::new(cluster, group, seen.cluster.curve(group))),
            );
        }
        groups.shared_sort_by_key(|curve| Reverse(curve.newest()));
        groups.truncate(CURVES_MAX);
        self.ok(request, "history returned", Curves { groups })
    }

    fn ok(&self, request: &Call, message: &str, content: impl Serialize) -> Answer {
        self.json(request, StatusCode::OK, false, message, content)
    }

    fn not_found(&self, request: &Call, message: &str) -> Answer {
        self.json(request, StatusCode::NOT_FOUND, true, message, Nothing {})
    }

    fn json(
        &self,
        request: &Call,
        status: StatusCode,
        error: bool,
        message: &str,
        content: impl Serialize,
    ) -> Answer {
        let request = RequestInfo { url: &request.path, host: &self.host };
        let body = serde_json::to_string(&Body { error, message, content, request })
            .expect("names and numbers can be written");
        Answer { status, content_type: JSON, body }
    }
}

/// A group as the sender may see it, and whether it has committed.
fn any_report(
    cluster: &Cluster,
    group: &str,
    now: Timestamp,
    access: &Access,
) -> Option<(GroupReport, bool)> {
    let committed = cluster.report(group, now).map(|report| (report, true));
    let (report, has_committed) =
        committed.or_else(|| Some((cluster.uncommitted_report(group, now)?, false)))?;
    Some((visible(report, access), has_committed))
}

/// Leaves out the topics that the sender may not describe.
fn visible(mut report: GroupReport, access: &Access) -> GroupReport {
    report.partitions.retain(|partition| access.sees_topic(&partition.part.topic));
    GroupReport::of(report.partitions)
}

fn log_level() -> String {
    logging::level().unwrap_or_else(|| "off".to_owned())
}

pub(super) fn unknown() -> Answer {
    let body = r#"{"error":true,"message":"invalid request type","result":{}}"#.to_owned();
    Answer { status: StatusCode::NOT_FOUND, content_type: JSON, body }
}
