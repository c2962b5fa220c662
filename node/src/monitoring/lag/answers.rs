//! The JSON response types: Burrow's (`core/internal/httpserver/structs.go`, `core/protocol`) and
//! klamm's additions.

use klamm_client::lag::{
    Cluster, Commit, GroupReport, Owner, PartitionReport, Point, Status, TimeLag,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::NonZeroU64;

/// A body: what every answer has, around what this one has.
#[derive(Debug, Serialize)]
pub(super) struct Body<'a, T> {
    pub(super) error: bool,
    pub(super) message: &'a str,
    #[serde(flatten)]
    pub(super) content: T,
    pub(super) request: RequestInfo<'a>,
}

/// The requested URL, and the host that responds.
#[derive(Debug, Serialize)]
pub(super) struct RequestInfo<'a> {
    pub(super) url: &'a str,
    pub(super) host: &'a str,
}

#[derive(Debug, Serialize)]
pub(super) struct Nothing {}

#[derive(Debug, Serialize)]
pub(super) struct Clusters<'a> {
    pub(super) clusters: Vec<&'a str>,
}

#[derive(Debug, Serialize)]
pub(super) struct Topics {
    pub(super) topics: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Offsets {
    pub(super) offsets: Vec<i64>,
}

#[derive(Debug, Serialize)]
pub(super) struct Consumers {
    pub(super) consumers: Vec<String>,
}

/// A group's commits by topic; the index is the partition's.
#[derive(Debug, Serialize)]
pub(super) struct Detail {
    pub(super) topics: BTreeMap<String, Vec<PartitionDetail>>,
}

#[derive(Debug, Serialize)]
pub(super) struct PartitionDetail {
    /// As many as a window holds, the free ones first.
    pub(super) offsets: Vec<Option<ShownCommit>>,
    pub(super) owner: String,
    pub(super) client_id: String,
    #[serde(rename = "current-lag")]
    pub(super) current_lag: u64,
}

#[derive(Debug, Serialize)]
pub(super) struct StatusBody<'a> {
    pub(super) status: GroupStatus<'a>,
}

#[derive(Debug, Serialize)]
pub(super) struct Module<T> {
    pub(super) module: T,
}

/// The parts of Burrow's main configuration that apply here. The rest have their defaults.
#[derive(Debug, Serialize)]
pub(super) struct Main<'a> {
    pub(super) general: General<'a>,
    pub(super) logging: Logging,
    pub(super) zookeeper: Zookeeper,
    pub(super) httpserver: BTreeMap<&'a str, HttpServer<'a>>,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct General<'a> {
    pub(super) pidfile: &'static str,
    pub(super) stdout_logfile: &'static str,
    pub(super) access_control_allow_origin: &'a str,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Logging {
    pub(super) filename: &'static str,
    pub(super) max_size: u32,
    pub(super) max_backups: u32,
    pub(super) max_age: u32,
    pub(super) use_local_time: bool,
    pub(super) use_compression: bool,
    pub(super) level: String,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Zookeeper {
    pub(super) servers: [&'static str; 0],
    pub(super) timeout: u32,
    pub(super) root_path: &'static str,
}

#[derive(Debug, Serialize)]
pub(super) struct HttpServer<'a> {
    pub(super) address: &'a str,
    pub(super) tls: &'static str,
    /// Seconds.
    pub(super) timeout: u64,
}

/// What is logged.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct LogLevel {
    #[serde(default)]
    pub(super) level: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Modules<'a> {
    pub(super) coordinator: &'a str,
    pub(super) modules: Vec<&'a str>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct ClusterModule {
    pub(super) class_name: &'static str,
    pub(super) servers: Vec<String>,
    pub(super) offset_refresh: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct StorageModule {
    pub(super) class_name: &'static str,
    pub(super) intervals: usize,
    pub(super) min_distance: u64,
    pub(super) expire_group: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct EvaluatorModule {
    pub(super) class_name: &'static str,
    pub(super) allowed_lag: u64,
    pub(super) minimum_complete: f32,
}

#[derive(Debug, Serialize)]
pub(super) struct GroupStatus<'a> {
    cluster: &'a str,
    group: &'a str,
    status: &'static str,
    complete: f32,
    partitions: Vec<PartitionStatus<'a>>,
    partition_count: usize,
    maxlag: Option<PartitionStatus<'a>>,
    totallag: u64,
}

#[derive(Debug, Serialize)]
pub(super) struct PartitionStatus<'a> {
    topic: &'a str,
    partition: i32,
    owner: &'a str,
    client_id: &'a str,
    status: &'static str,
    start: Option<ShownCommit>,
    end: Option<ShownCommit>,
    current_lag: u64,
    complete: f32,
    /// Not in Burrow's responses, so absent unless records were lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted_unread: Option<NonZeroU64>,
}

#[derive(Debug, Serialize)]
pub(super) struct ShownCommit {
    offset: i64,
    timestamp: i64,
    #[serde(rename = "observedAt")]
    observed_at: i64,
    lag: Option<u64>,
}

/// All groups of all clusters: klamm's own.
#[derive(Debug, Serialize)]
pub(super) struct Everything<G> {
    pub(super) clusters: Vec<ClusterSeen>,
    pub(super) groups: Vec<G>,
}

#[derive(Debug, Serialize)]
pub(super) struct ClusterSeen {
    pub(super) cluster: String,
    /// How long ago it was last seen whole; null before.
    pub(super) seen_ms_ago: Option<i64>,
    /// What went wrong since.
    pub(super) failure: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct GroupSeen {
    pub(super) cluster: String,
    pub(super) group: String,
    status: &'static str,
    complete: f32,
    has_committed: bool,
    total_lag: u64,
    deleted_unread: u64,
    max_time_lag: Option<ShownTimeLag>,
    partitions: Vec<PartitionSeen>,
}

/// A group at a glance.
#[derive(Debug, Serialize)]
pub(super) struct GroupSummary {
    cluster: String,
    group: String,
    has_committed: bool,
    /// The status of its worst partition.
    worst: &'static str,
    total_lag: u64,
    deleted_unread: u64,
    max_time_lag: Option<ShownTimeLag>,
    partitions: usize,
    /// Of those, the ones that are not OK.
    bad: usize,
    /// Of those, the ones that a member has.
    owned: usize,
}

/// How far groups were behind over time.
#[derive(Debug, Serialize)]
pub(super) struct Curves {
    pub(super) groups: Vec<GroupCurve>,
}

#[derive(Debug, Serialize)]
pub(super) struct GroupCurve {
    cluster: String,
    group: String,
    /// Time in ms, and lag in messages.
    points: Vec<(i64, u64)>,
}

#[derive(Debug, Serialize)]
struct PartitionSeen {
    topic: String,
    partition: i32,
    owner: String,
    client_id: String,
    status: &'static str,
    /// Null where nothing is committed.
    committed: Option<i64>,
    lag: Option<u64>,
    /// Records that were deleted before the group consumed them.
    deleted_unread: u64,
    time_lag: Option<ShownTimeLag>,
    complete: f32,
}

#[derive(Debug, Serialize)]
struct ShownTimeLag {
    ms: u64,
    /// It is so much, or more.
    at_least: bool,
}

impl<'a> GroupStatus<'a> {
    /// A group's report, with all partitions or only those that are not OK.
    pub(super) fn new(
        cluster: &'a str,
        group: &'a str,
        report: &'a GroupReport,
        logs: &Cluster,
        all: bool,
    ) -> Self {
        let shown =
            report.partitions.iter().filter(|partition| all || partition.status > Status::Ok);
        Self {
            cluster,
            group,
            status: report.status.name(),
            complete: report.complete,
            partitions: shown.map(|partition| PartitionStatus::new(partition, logs)).collect(),
            partition_count: report.partitions.len(),
            maxlag: report.max_lag().map(|partition| PartitionStatus::new(partition, logs)),
            totallag: report.total_lag,
        }
    }

    /// The response for an unknown group.
    pub(super) fn not_found(cluster: &'a str, group: &'a str) -> Self {
        Self {
            cluster,
            group,
            status: Status::NotFound.name(),
            complete: 1.0,
            partitions: Vec::new(),
            partition_count: 0,
            maxlag: None,
            totallag: 0,
        }
    }
}

impl<'a> PartitionStatus<'a> {
    fn new(report: &'a PartitionReport, logs: &Cluster) -> Self {
        Self {
            topic: &report.part.topic,
            partition: report.part.partition.0,
            owner: report.owner.as_ref().map_or("", |owner| &owner.host),
            client_id: report.owner.as_ref().map_or("", |owner| &owner.client_id),
            status: report.status.name(),
            start: report.start().map(ShownCommit::new),
            end: report.end().map(ShownCommit::new),
            current_lag: report.current_lag,
            deleted_unread: NonZeroU64::new(logs.deleted_unread(report)),
            complete: report.complete,
        }
    }
}

impl ShownCommit {
    pub(super) fn new(commit: Commit) -> Self {
        Self {
            offset: commit.offset.0,
            timestamp: commit.at.0,
            observed_at: commit.seen.0,
            lag: commit.lag,
        }
    }
}

impl GroupSeen {
    pub(super) fn new(
        cluster: &str,
        group: &str,
        report: GroupReport,
        logs: &Cluster,
        has_committed: bool,
    ) -> Self {
        Self {
            cluster: cluster.to_owned(),
            group: group.to_owned(),
            status: report.status.name(),
            complete: report.complete,
            has_committed,
            total_lag: report.total_lag,
            deleted_unread: deleted_unread(&report, logs),
            max_time_lag: report.max_time_lag().map(ShownTimeLag::new),
            partitions: report
                .partitions
                .into_iter()
                .map(|partition| PartitionSeen::new(partition, logs))
                .collect(),
        }
    }
}

impl GroupSummary {
    pub(super) fn new(
        cluster: &str,
        group: &str,
        report: GroupReport,
        logs: &Cluster,
        has_committed: bool,
    ) -> Self {
        Self {
            cluster: cluster.to_owned(),
            group: group.to_owned(),
            has_committed,
            worst: report.worst().name(),
            total_lag: report.total_lag,
            deleted_unread: deleted_unread(&report, logs),
            max_time_lag: report.max_time_lag().map(ShownTimeLag::new),
            partitions: report.partitions.len(),
            bad: report.partitions.iter().filter(|partition| partition.status > Status::Ok).count(),
            owned: report.partitions.iter().filter(|partition| partition.owner.is_some()).count(),
        }
    }
}

impl GroupCurve {
    pub(super) fn new(cluster: &str, group: &str, points: &[Point]) -> Self {
        Self {
            cluster: cluster.to_owned(),
            group: group.to_owned(),
            points: points.iter().map(|(at, lag)| (at.0, *lag)).collect(),
        }
    }

    /// How far it is behind now.
    pub(super) fn newest(&self) -> u64 {
        self.points.last().map_or(0, |(_, lag)| *lag)
    }
}

impl PartitionSeen {
    fn new(report: PartitionReport, logs: &Cluster) -> Self {
        let (end, deleted_unread) = (report.end(), logs.deleted_unread(&report));
        let Owner { host, client_id } = report.owner.unwrap_or_default();
        Self {
            topic: report.part.topic.to_string(),
            partition: report.part.partition.0,
            owner: host,
            client_id,
            status: report.status.name(),
            committed: end.map(|commit| commit.offset.0),
            lag: (end.is_some() || report.current_lag > 0).then_some(report.current_lag),
            deleted_unread,
            time_lag: report.time_lag.map(ShownTimeLag::new),
            complete: report.complete,
        }
    }
}

fn deleted_unread(report: &GroupReport, logs: &Cluster) -> u64 {
    report
        .partitions
        .iter()
        .fold(0, |sum, partition| sum.saturating_add(logs.deleted_unread(partition)))
}

impl ShownTimeLag {
    fn new(lag: TimeLag) -> Self {
        let ms = u64::try_from(lag.duration().as_millis()).unwrap_or(u64::MAX);
        Self { ms, at_least: matches!(lag, TimeLag::AtLeast(_)) }
    }
}
