//! A node's HTTP endpoints: liveness, readiness, metrics, and the consumer lag of its cluster.
//!
//! They have read-only access to the node, through [`Viewer`].

mod alerts;
mod dir_health;
mod journal;
mod limits;
mod logins;
mod metrics;
mod process;
mod scrubber;
mod security;
mod share;
mod tiering;

use crate::monitoring::clients;
use crate::monitoring::http::metrics::{PROMETHEUS, Page};
use crate::monitoring::http::sender::Login;
use crate::monitoring::http::{
    self, Access, Admission, Answer, Method, Protection, Request, Sender, Site, StatusCode,
};
use crate::monitoring::lag::{self, Watcher};
use axum::Router;
use axum::extract::{Extension, State};
use axum::response::{IntoResponse as _, Redirect};
use axum::routing::get;
use bytes::Bytes;
use hyper::header::CONTENT_TYPE;
use klamm_core::broker::View;
use klamm_metadata::security::acl::Operation;
use klamm_protocol::address::Address;
use klamm_server::Viewer;
use klamm_sys::clock::Clock;
use klamm_sys::fs::Disk;
use logins::Logins;
use prometheus::Histogram;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The name of a node's own cluster in the paths of the lag monitor.
const OWN_CLUSTER: &str = "local";
/// A node that decides nothing for so long hangs.
const TURN_MAX: Duration = Duration::from_secs(10);
/// Metrics are cached for this long, because gathering them pauses the node briefly.
const GATHERED_FOR: Duration = Duration::from_secs(1);

type Probe = (&'static str, fn(View<'_>) -> Option<String>);

const READY: Probe = ("ready", |view| view.unready());
const SERVING: Probe = ("serving", |view| view.not_serving().map(str::to_owned));
const SAFE_TO_STOP: Probe = ("safe to stop", |view| view.unsafe_to_stop());
/// For a sender who may not see the reason, which can name a topic.
const SAFE_TO_STOP_WITHOUT_REASON: Probe = ("safe to stop", |view| {
    view.unready().or_else(|| view.unsafe_to_stop().map(|_| HIDDEN_REASON.to_owned()))
});
const HIDDEN_REASON: &str = "not safe to stop; the reason needs Describe on the cluster";

/// What a node shows.
#[derive(Debug, Default)]
pub struct Status {
    syncs: Vec<(String, Histogram)>,
    running: OnceLock<Running>,
    protection: Protection,
    logins: Arc<Logins>,
    metrics: tokio::sync::Mutex<Option<(Instant, Page)>>,
    /// Locked while the page of client metrics is rendered.
    rendering: AssertUnwindSafe<Arc<tokio::sync::Mutex<clients::Pages>>>,
}

/// What there is to see once the node runs.
#[derive(Debug)]
struct Running {
    viewer: Viewer,
    /// Only brokers have consumers.
    lag: Option<Lag>,
}

/// The lag of the own cluster's consumers.
#[derive(Debug)]
struct Lag {
    routes: AssertUnwindSafe<Router>,
    /// Started by the first request: it polls the whole cluster, which not every node needs to do.
    idle: Mutex<Option<Watcher>>,
}

impl Status {
    /// Of a node that has these log directories and is about to start. `protection` is that of the
    /// HTTP port, whose certificates it reports. If the node's metadata `has_acls`, nothing
    /// protected is shown until it is current, even without an authorizer.
    #[must_use]
    pub fn new(disks: &[(PathBuf, Disk)], protection: Protection, has_acls: bool) -> Self {
        let syncs =
            disks.iter().map(|(path, disk)| (klamm_net::config::absolute(path), disk.syncs()));
        let logins = Arc::new(Logins::new(has_acls));
        Self { syncs: syncs.collect(), protection, logins, ..Self::default() }
    }

    /// The node runs. If it is a broker, `broker` is its inter-broker listener.
    pub fn started(&self, viewer: Viewer, broker: Option<Address>) {
        let lag = broker.map(|address| {
            let (monitor, mut watchers) = lag::secured_monitor(
                lag::Config::of(OWN_CLUSTER, address),
                viewer.security().to_brokers(),
                Clock::new(),
            );
            Lag { routes: AssertUnwindSafe(monitor.router()), idle: Mutex::new(watchers.pop()) }
        });
        drop(self.running.set(Running { viewer, lag }));
    }

    /// What `look` takes of the node's core; words if it does not run, or hangs.
    async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(View<'_>) -> T + Send + 'static,
    ) -> Result<T, &'static str> {
        let running = self.running.get().ok_or("the node is opening its logs")?;
        let taken = timeout(TURN_MAX, running.viewer.look(look)).await;
        taken
            .map_err(|_| "the node has not responded for 10 s; it is stuck or overloaded")?
            .ok_or("the node has stopped")
    }

    async fn health(&self) -> Answer {
        // While the logs are opened, which may take long, nothing could be looked at.
        let lives = if self.running.get().is_some() { self.look(|_| ()).await } else { Ok(()) };
        lives.map_or_else(unavailable, |()| Answer::text(StatusCode::OK, "alive\n"))
    }

    /// Responds with `word`, unless `check` finds a reason against it.
    async fn probe(&self, (word, check): Probe) -> Answer {
        match self.look(check).await {
            Ok(None) => Answer::text(StatusCode::OK, format!("{word}\n")),
            Ok(Some(why)) => unavailable(&why),
            Err(why) => unavailable(why),
        }
    }

    async fn metrics(&self, access: &Access) -> Answer {
        let mut last = self.metrics.lock().await;
        if let Some((_, page)) = last.as_ref().filter(|(at, _)| at.elapsed() < GATHERED_FOR) {
            return page.answer(access);
        }
        let page = self.gather().await;
        last.insert((Instant::now(), page)).1.answer(access)
    }

    async fn gather(&self) -> Page {
        let mut page = Page::default();
        process::add(&mut page);
        self.syncs.iter().for_each(|(dir, syncs)| metrics::add_syncs(&mut page, dir, syncs));
        if let Some(running) = self.running.get() {
            metrics::add_requests(&mut page, running.viewer.meter());
            journal::add(&mut page, &running.viewer);
            security::add_listeners(&mut page, running.viewer.security());
        }
        self.protection
            .tls()
            .into_iter()
            .for_each(|tls| security::add_stores(&mut page, http::protection::LISTENER, tls));
        let all = |view: View<'_>| {
            let usage = (view.limits(), view.limit_usage());
            (
                view.gauges(),
                view.transaction_gauges(),
                view.security_counts(),
                view.internal_partitions_lacking_replicas(),
                usage,
                view.scrub_gauges(),
                view.dir_health(),
                (view.tiering_gauges(), view.share_gauges()),
                view.alerts(),
            )
        };
        if let Ok((gauges, transactions, counts, lacking, usage, scrub, dirs, features, raised)) =
            self.look(all).await
        {
            alerts::add(&mut page, &raised);
            limits::add(&mut page, &usage);
            metrics::add_internal_topics(&mut page, &lacking);
            security::add_counts(&mut page, counts);
            metrics::add(&mut page, &gauges);
            metrics::add_transactions(&mut page, &transactions);
            scrubber::add(&mut page, scrub);
            dir_health::add(&mut page, &dirs);
            let (remote, share_groups) = features;
            tiering::add(&mut page, remote);
            share::add(&mut page, &share_groups);
        }
        page
    }

    /// Clients choose their own labels, so this page cannot be filtered by name.
    async fn client_metrics(&self, access: &Access) -> Result<Bytes, Answer> {
        access.require_cluster(Operation::DESCRIBE)?;
        let mut pages = Arc::clone(&self.rendering.0).lock_owned().await;
        let pushed = self.look(|view| view.client_metrics()).await.map_err(unavailable)?;
        // A request that is abandoned keeps the lock until the work has ended.
        let page = tokio::task::spawn_blocking(move || pages.get(|| clients::render(&pushed)));
        page.await.map_err(|_| unavailable("the node has stopped"))
    }

    /// The lag monitor's routes. The first call starts its watcher.
    fn lag(&self) -> Result<Router, Answer> {
        let running =
            self.running.get().ok_or_else(|| unavailable("the node is opening its logs"))?;
        let lag = running.lag.as_ref().ok_or_else(|| {
            Answer::text(
                StatusCode::NOT_FOUND,
                "this node is not a broker; send the request to a broker\n",
            )
        })?;
        if let Some(watcher) = lag.idle.lock().expect("the lock is not poisoned").take() {
            tokio::spawn(watcher.run());
        }
        Ok(lag.routes.0.clone())
    }
}

fn unavailable(why: &str) -> Answer {
    Answer::text(StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"))
}

impl Site for Status {
    async fn answer(&self, request: &Request) -> Answer {
        match (&request.method, request.path.as_str()) {
            (&Method::GET, "/healthz") => self.health().await,
            (&Method::GET, "/readyz") => self.probe(READY).await,
            (&Method::GET, "/serving") => self.probe(SERVING).await,
            (&Method::GET, "/safe-to-stop") => self.probe(SAFE_TO_STOP).await,
            (&Method::GET, "/metrics") => self.metrics(&Access::Unrestricted).await,
            (&Method::GET, "/metrics/clients") => {
                match self.client_metrics(&Access::Unrestricted).await {
                    Ok(page) => Answer {
                        status: StatusCode::OK,
                        content_type: PROMETHEUS,
                        body: String::from_utf8_lossy(&page).into_owned(),
                    },
                    Err(answer) => answer,
                }
            }
            _ => match self.lag() {
                Ok(routes) => http::answer_with(routes, request).await,
                Err(answer) => answer,
            },
        }
    }

    async fn admit(&self, sender: &Sender) -> Admission {
        let user = if let Some(Login::Password { user, .. }) = &sender.login {
            Some(user.clone())
        } else {
            None
        };
        let logins = Arc::clone(&self.logins);
        match self.look(move |view| logins.policy(view, user.as_deref())).await {
            Ok(policy) => {
                let Running { viewer, lag } = self.running.get().expect("it has responded");
                self.logins.admit(sender, policy, viewer.security(), lag.is_some()).await
            }
            Err(why) => Admission::Anonymous(Access::Unknown(why)),
        }
    }

    fn router(self: Arc<Self>) -> Router {
        let lag = |State(status): State<Arc<Self>>, request: axum::extract::Request| async move {
            match status.lag() {
                Ok(routes) => http::forward(routes, request).await,
                Err(answer) => answer.into_response(),
            }
        };
        let metrics = |State(status): State<Arc<Self>>, Extension(access): Extension<Access>| async move {
            status.metrics(&access).await
        };
        let clients = |State(status): State<Arc<Self>>, Extension(access): Extension<Access>| async move {
            status.client_metrics(&access).await.map(|page| ([(CONTENT_TYPE, PROMETHEUS)], page))
        };
        let safe_to_stop = |State(status): State<Arc<Self>>,
                            Extension(access): Extension<Access>| async move {
            status
                .probe(if access.sees_cluster() {
                    SAFE_TO_STOP
                } else {
                    SAFE_TO_STOP_WITHOUT_REASON
                })
                .await
        };
        // A browser asks for a password only after a refusal.
        let login = |Extension(access): Extension<Access>| async move {
            access.require_login().map(|()| Redirect::to("./"))
        };
        let probe = |probe: Probe| {
            get(move |State(status): State<Arc<Self>>| async move { status.probe(probe).await })
        };
        Router::new()
            .route(
                "/healthz",
                get(|State(status): State<Arc<Self>>| async move { status.health().await }),
            )
            .route("/readyz", probe(READY))
            .route("/serving", probe(SERVING))
            .route("/safe-to-stop", get(safe_to_stop))
            .route("/login", get(login))
            .route("/metrics", get(metrics))
            .route("/metrics/clients", get(clients))
            .fallback(lag)
            .method_not_allowed_fallback(lag)
            .with_state(self)
    }
}
