//! The monitor's HTTP routes: Burrow's version 3 API and klamm's own.

use super::api::unknown;
use super::file::cluster_named;
use super::watch::Monitor;
use crate::monitoring::http::{self, Access, Answer, Request, Site, StatusCode};
use axum::Router;
use axum::body::Bytes;
use axum::extract::{Extension, Path, State};
use axum::http::header::ORIGIN;
use axum::http::request::Parts;
use axum::routing::{MethodFilter, on};
use klamm_metadata::security::acl::{Operation, ResourceType};
use serde::Deserialize;
use std::sync::Arc;

const GET: MethodFilter = MethodFilter::GET;
const POST: MethodFilter = MethodFilter::POST;
const DELETE: MethodFilter = MethodFilter::DELETE;

/// The decoded parameters of a path; those that its route does not have are empty.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Parameters {
    cluster: String,
    group: String,
    topic: String,
    module: String,
}

/// A request with its `Parameters`.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) cluster: String,
    pub(super) group: String,
    pub(super) topic: String,
    pub(super) module: String,
    pub(super) path: String,
    pub(super) body: Bytes,
    /// Handlers leave out the topics and groups that it does not see.
    pub(super) access: Access,
}

/// The permission that a route needs.
type Guard = fn(&Call) -> Result<(), Answer>;

const OPEN: Guard = |_| Ok(());
const LISTING: Guard = |call| call.access.require_anything();
const TOPIC: Guard =
    |call| call.access.require(Operation::DESCRIBE, ResourceType::TOPIC, &call.topic);
const GROUP: Guard =
    |call| call.access.require(Operation::DESCRIBE, ResourceType::GROUP, &call.group);
const DELETE_GROUP: Guard =
    |call| call.access.require(Operation::DELETE, ResourceType::GROUP, &call.group);
const CONFIGS: Guard = |call| call.access.require_cluster(Operation::DESCRIBE_CONFIGS);
const ALTER_CONFIGS: Guard = |call| call.access.require_cluster(Operation::ALTER_CONFIGS);

type Handler = fn(&Monitor, &Call) -> Answer;

const ROUTES: &[(MethodFilter, &str, Guard, Handler)] = &[
    (GET, "/", LISTING, Monitor::page),
    (GET, "/metrics", OPEN, Monitor::metrics),
    (GET, "/lag/metrics", OPEN, Monitor::metrics),
    (GET, "/burrow/admin", OPEN, Monitor::health),
    (GET, "/burrow/admin/ready", OPEN, Monitor::readiness),
    (GET, "/klamm/v1/lag", LISTING, Monitor::all_groups),
    (GET, "/klamm/v1/lag/{cluster}/{group}", GROUP, Monitor::whole),
    (GET, "/klamm/v1/groups", LISTING, Monitor::summaries),
    (GET, "/klamm/v1/history", LISTING, Monitor::history),
    (GET, "/v3/kafka", LISTING, Monitor::clusters),
    (GET, "/v3/kafka/{cluster}", LISTING, Monitor::cluster),
    (GET, "/v3/kafka/{cluster}/topic", LISTING, Monitor::topics),
    (GET, "/v3/kafka/{cluster}/topic/{topic}", TOPIC, Monitor::topic),
    (GET, "/v3/kafka/{cluster}/topic/{topic}/consumers", TOPIC, Monitor::consumers_of),
    (GET, "/v3/kafka/{cluster}/consumer", LISTING, Monitor::consumers),
    (GET, "/v3/kafka/{cluster}/consumer/{group}", GROUP, Monitor::detail),
    (GET, "/v3/kafka/{cluster}/consumer/{group}/status", GROUP, |monitor, call| {
        monitor.status(call, false)
    }),
    (GET, "/v3/kafka/{cluster}/consumer/{group}/lag", GROUP, |monitor, call| {
        monitor.status(call, true)
    }),
    (DELETE, "/v3/kafka/{cluster}/consumer/{group}", DELETE_GROUP, |monitor, call| {
        monitor.delete(call, None)
    }),
    (
        DELETE,
        "/v3/kafka/{cluster}/consumer/{group}/topic/{topic}",
        DELETE_GROUP,
        |monitor, call| monitor.delete(call, Some(&call.topic)),
    ),
    (GET, "/v3/admin/loglevel", CONFIGS, Monitor::log_level),
    (POST, "/v3/admin/loglevel", ALTER_CONFIGS, Monitor::set_log_level),
    (GET, "/v3/config", CONFIGS, Monitor::main),
    (GET, "/v3/config/cluster", CONFIGS, |monitor, call| monitor.modules(call, "cluster")),
    (GET, "/v3/config/cluster/{cluster}", CONFIGS, Monitor::cluster),
    (GET, "/v3/config/storage", CONFIGS, |monitor, call| monitor.modules(call, "storage")),
    (GET, "/v3/config/storage/{module}", CONFIGS, Monitor::storage),
    (GET, "/v3/config/evaluator", CONFIGS, |monitor, call| monitor.modules(call, "evaluator")),
    (GET, "/v3/config/evaluator/{module}", CONFIGS, Monitor::evaluator),
    (GET, "/v3/config/consumer", CONFIGS, |monitor, call| monitor.modules(call, "consumer")),
    (GET, "/v3/config/consumer/{module}", CONFIGS, Monitor::consumer),
    (GET, "/v3/config/notifier", CONFIGS, |monitor, call| monitor.modules(call, "notifier")),
    (GET, "/v3/config/notifier/{module}", CONFIGS, Monitor::notifier),
];

impl Site for Monitor {
    async fn answer(&self, request: &Request) -> Answer {
        http::answer_with(self.shared().router(), request).await
    }

    fn allowed_origin(&self) -> Option<&str> {
        self.config.allowed_origin.as_deref()
    }

    fn router(self: Arc<Self>) -> Router {
        let mut router = Router::new();
        for &(method, path, guard, handler) in ROUTES {
            let handle =
                move |State(monitor): State<Arc<Self>>,
                      Path(Parameters { cluster, group, topic, module }): Path<Parameters>,
                      Extension(access): Extension<Access>,
                      head: Parts,
                      body: Bytes| async move {
                    if is_change_from_web_page(&head, monitor.allowed_origin()) {
                        return Err(Answer::text(
                            StatusCode::FORBIDDEN,
                            "changes from web pages are refused; send no Origin header\n",
                        ));
                    }
                    let cluster = cluster_named(&monitor.config.clusters, &cluster)
                        .unwrap_or(&cluster)
                        .to_owned();
                    let call = Call {
                        cluster,
                        group,
                        topic,
                        module,
                        path: head.uri.path().to_owned(),
                        body,
                        access,
                    };
                    guard(&call).map(|()| handler(&monitor, &call))
                };
            router = router.route(path, on(method, handle));
            if path != "/" {
                router = router.route(&format!("{path}/"), on(method, handle));
            }
        }
        router
            .fallback(|| async { unknown() })
            .method_not_allowed_fallback(|| async { unknown() })
            .with_state(self)
    }
}

/// Browsers send `Origin` with every POST and DELETE, even if the page has rebound its DNS name to
/// this address. Only an origin that is allowed by name may make changes.
fn is_change_from_web_page(head: &Parts, allowed: Option<&str>) -> bool {
    !head.method.is_safe()
        && head
            .headers
            .get(ORIGIN)
            .is_some_and(|origin| allowed.is_none_or(|allowed| origin != allowed))
}
