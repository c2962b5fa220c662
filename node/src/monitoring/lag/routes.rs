//! The monitor's HTTP routes: Burrow's version 3 API and klamm's own.

use super::api::unknown;
use super::file::cluster_named;
use super::watch::Monitor;
use crate::monitoring::http::{self, Answer, Request, Site, StatusCode};
use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::header::ORIGIN;
use axum::http::request::Parts;
use axum::routing::{MethodFilter, on};
use serde::Deserialize;
use std::sync::Arc;

const GET: MethodFilter = MethodFilter::GET;
const POST: MethodFilter = MethodFilter::POST;
const DELETE: MethodFilter = MethodFilter::DELETE;

/// A request with its decoded path parameters; those that its route does not have are empty.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Call {
    pub(super) cluster: String,
    pub(super) group: String,
    pub(super) topic: String,
    pub(super) module: String,
    #[serde(skip)]
    pub(super) path: String,
    #[serde(skip)]
    pub(super) body: Bytes,
}

type Handler = fn(&Monitor, &Call) -> Answer;

const ROUTES: &[(MethodFilter, &str, Handler)] = &[
    (GET, "/", Monitor::page),
    (GET, "/metrics", Monitor::metrics),
    (GET, "/lag/metrics", Monitor::metrics),
    (GET, "/burrow/admin", Monitor::health),
    (GET, "/burrow/admin/ready", Monitor::readiness),
    (GET, "/klamm/v1/lag", Monitor::all_groups),
    (GET, "/klamm/v1/lag/{cluster}/{group}", Monitor::whole),
    (GET, "/klamm/v1/groups", Monitor::summaries),
    (GET, "/klamm/v1/history", Monitor::history),
    (GET, "/v3/kafka", Monitor::clusters),
    (GET, "/v3/kafka/{cluster}", Monitor::cluster),
    (GET, "/v3/kafka/{cluster}/topic", Monitor::topics),
    (GET, "/v3/kafka/{cluster}/topic/{topic}", Monitor::topic),
    (GET, "/v3/kafka/{cluster}/topic/{topic}/consumers", Monitor::consumers_of),
    (GET, "/v3/kafka/{cluster}/consumer", Monitor::consumers),
    (GET, "/v3/kafka/{cluster}/consumer/{group}", Monitor::detail),
    (GET, "/v3/kafka/{cluster}/consumer/{group}/status", |monitor, call| monitor.status(call, false)),
    (GET, "/v3/kafka/{cluster}/consumer/{group}/lag", |monitor, call| monitor.status(call, true)),
    (DELETE, "/v3/kafka/{cluster}/consumer/{group}", |monitor, call| monitor.delete(call, None)),
    (DELETE, "/v3/kafka/{cluster}/consumer/{group}/topic/{topic}", |monitor, call| monitor.delete(call, Some(&call.topic))),
    (GET, "/v3/admin/loglevel", Monitor::log_level),
    (POST, "/v3/admin/loglevel", Monitor::set_log_level),
    (GET, "/v3/config", Monitor::main),
    (GET, "/v3/config/cluster", |monitor, call| monitor.modules(call, "cluster")),
    (GET, "/v3/config/cluster/{cluster}", Monitor::cluster),
    (GET, "/v3/config/storage", |monitor, call| monitor.modules(call, "storage")),
    (GET, "/v3/config/storage/{module}", Monitor::storage),
    (GET, "/v3/config/evaluator", |monitor, call| monitor.modules(call, "evaluator")),
    (GET, "/v3/config/evaluator/{module}", Monitor::evaluator),
    (GET, "/v3/config/consumer", |monitor, call| monitor.modules(call, "consumer")),
    (GET, "/v3/config/consumer/{module}", Monitor::consumer),
    (GET, "/v3/config/notifier", |monitor, call| monitor.modules(call, "notifier")),
    (GET, "/v3/config/notifier/{module}", Monitor::notifier),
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
        for &(method, path, handler) in ROUTES {
            let handle = move |State(monitor): State<Arc<Self>>, Path(mut call): Path<Call>, head: Parts, body: Bytes| async move {
                if is_change_from_web_page(&head, monitor.allowed_origin()) {
                    return Answer::text(StatusCode::FORBIDDEN, "changes from web pages are refused; send no Origin header\n");
                }
                (call.path, call.body) = (head.uri.path().to_owned(), body);
                if let Some(name) = cluster_named(&monitor.config.clusters, &call.cluster) {
                    call.cluster = name.to_owned();
                }
                handler(&monitor, &call)
            };
            router = router.route(path, on(method, handle));
            if path != "/" {
                router = router.route(&format!("{path}/"), on(method, handle));
            }
        }
        router.fallback(|| async { unknown() }).method_not_allowed_fallback(|| async { unknown() }).with_state(self)
    }
}

/// Browsers send `Origin` with every POST and DELETE, even if the page has rebound its DNS name to this address. Only an origin that is
/// allowed by name may make changes.
fn is_change_from_web_page(head: &Parts, allowed: Option<&str>) -> bool {
    !head.method.is_safe() && head.headers.get(ORIGIN).is_some_and(|origin| allowed.is_none_or(|allowed| origin != allowed))
}
