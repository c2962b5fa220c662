//! The HTTP control endpoint: triggers faults and returns the timeline. It has no login, and
//! listens on loopback only.

use super::fault::Fault;
use super::timeline::{Event, State, Timeline};
use crate::monitoring::http::{Answer, Method, Request, Site, StatusCode};
use anyhow::anyhow;
use axum::Router;
use axum::http::HeaderMap;
use axum::http::header::{HOST, ORIGIN};
use axum::http::uri::Authority;
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse as _;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Triggered faults that may wait for their turn.
pub(super) const QUEUED_MAX: usize = 16;

/// When the response to a trigger is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Until {
    InEffect,
    Ended,
}

/// A request for a fault.
#[derive(Debug)]
pub(super) struct Triggered {
    pub(super) fault: Fault,
    pub(super) waiter: Waiter,
}

/// The HTTP request that waits for a triggered fault.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) until: Until,
    pub(super) reply: oneshot::Sender<Event>,
}

#[derive(Debug)]
pub(super) struct Control {
    /// `None` without a schedule.
    pub(super) seed: Option<u64>,
    pub(super) brokers: i32,
    pub(super) timeline: Arc<Timeline>,
    pub(super) queue: mpsc::Sender<Triggered>,
}

impl Site for Control {
    async fn answer(&self, request: &Request) -> Answer {
        let parts: Vec<&str> = request.parts.iter().map(String::as_str).collect();
        match (&request.method, parts.as_slice()) {
            (&Method::GET, ["timeline"]) => respond(
                StatusCode::OK,
                &json!({ "seed": self.seed, "events": self.timeline.events() }),
            ),
            (&Method::POST, ["faults"]) => self.trigger(&request.body, Until::Ended).await,
            (&Method::POST, ["faults", "start"]) => {
                self.trigger(&request.body, Until::InEffect).await
            }
            (_, ["timeline"]) => error(StatusCode::METHOD_NOT_ALLOWED, "use GET"),
            (_, ["faults"] | ["faults", "start"]) => {
                error(StatusCode::METHOD_NOT_ALLOWED, "use POST")
            }
            _ => error(
                StatusCode::NOT_FOUND,
                "the routes are POST /faults, POST /faults/start and GET /timeline",
            ),
        }
    }
}

impl Control {
    async fn trigger(&self, body: &[u8], until: Until) -> Answer {
        let parsed = serde_json::from_slice::<Fault>(body)
            .map_err(|e| anyhow!(r#"invalid fault: {e}; send at most 64 KiB of JSON, such as {{"fault":"restart","broker":1}}"#));
        let fault = match parsed.and_then(|fault| fault.check(self.brokers).map(|()| fault)) {
            Ok(fault) => fault,
            Err(why) => return error(StatusCode::BAD_REQUEST, &format!("{why:#}")),
        };
        let (reply, replied) = oneshot::channel();
        if let Err(mpsc::error::TrySendError::Full(_)) =
            self.queue.try_send(Triggered { fault, waiter: Waiter { until, reply } })
        {
            return error(
                StatusCode::TOO_MANY_REQUESTS,
                &format!("{QUEUED_MAX} faults are already queued; try again later"),
            );
        }
        let Ok(event) = replied.await else {
            return error(StatusCode::SERVICE_UNAVAILABLE, "the cluster is shutting down");
        };
        let status = match event.state {
            State::Started => StatusCode::ACCEPTED,
            State::Finished => StatusCode::OK,
            State::Skipped => StatusCode::CONFLICT,
            State::Failed => StatusCode::INTERNAL_SERVER_ERROR,
        };
        respond(status, &json!(event))
    }
}

/// Serves a site to local programs, but not to the web pages in a local browser.
pub(super) struct NoWebPages<S>(pub(super) Arc<S>);

impl<S: Site> Site for NoWebPages<S> {
    async fn answer(&self, request: &Request) -> Answer {
        self.0.answer(request).await
    }

    fn router(self: Arc<Self>) -> Router {
        Arc::clone(&self.0).router().layer(from_fn(
            |request: axum::extract::Request, next: Next| async move {
                if is_local_program(request.headers()) {
                    return next.run(request).await;
                }
                error(
                    StatusCode::FORBIDDEN,
                    "requests from web pages are refused; send no Origin header, and Host \
                     127.0.0.1 or localhost",
                )
                .into_response()
            },
        ))
    }
}

/// Browsers send `Origin` with every POST. A page that has rebound its DNS name to loopback still
/// sends that name as `Host`.
fn is_local_program(headers: &HeaderMap) -> bool {
    let host = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    !headers.contains_key(ORIGIN)
        && host.is_some_and(|it| {
            it.host() == "127.0.0.1" || it.host().eq_ignore_ascii_case("localhost")
        })
}

fn respond(status: StatusCode, body: &Value) -> Answer {
    Answer { status, content_type: "application/json", body: format!("{body}\n") }
}

fn error(status: StatusCode, message: &str) -> Answer {
    respond(status, &json!({ "message": message }))
}
