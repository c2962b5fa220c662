//! The client of one sequence: it routes requests, has their responses checked, and retries after
//! transient errors.

mod cluster;

pub(crate) use cluster::{metadata_request, succeeded};

use crate::checker::{Checker, errors, request_in};
use crate::draw::Draw;
use crate::model::apis::rule;
use crate::model::rule::{Api, Call, Rejection, Rule};
use crate::model::{Model, NAMESPACE};
use crate::transport::{LocalFuture, Transport};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, PartitionIndex};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::{ApiKey, Request, Response};
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

/// How long a transient cause may last without a fault.
const TRANSIENT_MAX: Duration = Duration::from_secs(15);
/// The pause between checks whether a fault has ended.
const FAULT_POLL: Duration = Duration::from_millis(100);
/// The most possible states that are tracked.
const STATES_MAX: usize = 256;
const LOST: &str = "a fault left the outcome unknown";
/// The errors that a fault can cause.
const UNAVAILABLE: &[ErrorCode] = &[
    ErrorCode::LEADER_NOT_AVAILABLE,
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::REQUEST_TIMED_OUT,
    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode::COORDINATOR_NOT_AVAILABLE,
    ErrorCode::NOT_COORDINATOR,
    ErrorCode::NOT_ENOUGH_REPLICAS,
    ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    ErrorCode::NOT_CONTROLLER,
    ErrorCode::KAFKA_STORAGE_ERROR,
    ErrorCode::OFFSET_NOT_AVAILABLE,
];

/// Why a sequence did not pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The cluster did something that the model does not allow.
    Violation(String),
    /// The sequence could not be run to its end, for example because the client lacks a permission.
    Undecided(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Violation(why) | Self::Undecided(why)) = self;
        f.write_str(why)
    }
}

pub(crate) type Outcome<T = ()> = Result<T, Failure>;

/// The destination of a request, which is resolved again for each attempt.
#[derive(Clone, Debug)]
pub(crate) enum To {
    /// A broker that is drawn at random.
    Any,
    Broker(BrokerId),
    /// Any broker if the partition does not exist.
    Leader(String, PartitionIndex),
    Group(String),
    Transaction(String),
}

/// A checked request and its response.
pub(crate) struct Exchange {
    pub step: usize,
    pub before: Model,
    pub call: Call,
    pub request: Request,
    pub response: Result<Response, String>,
}

#[expect(clippy::large_enum_variant, reason = "each pending reply is received in place")]
enum Reply<'a> {
    Pending(LocalFuture<'a, Result<Response, String>>),
    Received(Now, Result<Response, String>),
}

pub(crate) struct Client<'a> {
    /// The random decisions of the current step.
    pub draw: Draw,
    transport: &'a dyn Transport,
    checker: Checker,
    began: Instant,
    /// When the leaders and coordinators were last read.
    routed: Instant,
    has_restarted: bool,
    step: usize,
    last_id: u64,
    /// The requests whose responses have not been checked, by [`Call::id`].
    in_flight: BTreeMap<u64, (Request, Call, Reply<'a>)>,
    history: Vec<Exchange>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(transport: &'a dyn Transport, name: &str) -> Self {
        let checker =
            Checker::new(Model { prefix: format!("{NAMESPACE}{name}-x-"), ..Model::default() });
        let (draw, began) = (Draw::new(0, 0), transport.now().at);
        Self {
            draw,
            transport,
            checker,
            began,
            routed: began,
            has_restarted: false,
            step: 0,
            last_id: 0,
            in_flight: BTreeMap::new(),
            history: Vec::new(),
        }
    }

    pub(crate) fn begin_step(&mut self, seed: u64, step: usize) {
        (self.draw, self.step) = (Draw::new(seed, step as u64), step);
    }

    pub(crate) fn into_history(self) -> Vec<Exchange> {
        self.history
    }

    pub(crate) fn model(&self) -> &Model {
        self.checker.model()
    }

    /// Reports a fact to the model that no single response shows.
    pub(crate) fn update(&mut self, change: impl Fn(&mut Model)) {
        self.checker.update(&change);
    }

    /// Reports a change that the cluster may have made by itself.
    pub(crate) fn fork(&mut self, change: &dyn Fn(&Model) -> Option<Model>) {
        self.checker.fork(change);
    }

    /// Whether there has been a fault since the sequence began.
    pub(crate) fn had_fault(&self) -> bool {
        self.transport.had_fault(self.began)
    }

    pub(crate) fn restart_before(&self, step: usize) -> Option<LocalFuture<'a, ()>> {
        self.transport.restart_before(step)
    }

    pub(crate) fn now(&self) -> Now {
        self.transport.now()
    }

    /// The newest version that the cluster supports.
    pub(crate) fn newest(&self, api: ApiKey) -> i16 {
        *self.model().cluster.versions(api).unwrap_or(api.versions()).end()
    }

    /// Draws a supported version, often the newest.
    pub(crate) fn version(&self, api: ApiKey) -> i16 {
        let (oldest, newest) =
            self.model().cluster.versions(api).unwrap_or(api.versions()).into_inner();
        if self.draw.chance(30) {
            newest
        } else {
            self.draw.range(oldest.into()..=newest.into()) as i16
        }
    }

    /// Sends a request and checks its response.
    pub(crate) async fn call<R: Rule>(
        &mut self,
        to: To,
        version: i16,
        request: R,
    ) -> Outcome<R::Response> {
        self.checked(to, version, request.into(), None).await.map(R::downcast)
    }

    /// Like `call`, in a drawn version.
    pub(crate) async fn send<R: Rule>(&mut self, to: To, request: R) -> Outcome<R::Response> {
        self.checked(to, self.version(R::KEY), request.into(), None).await.map(R::downcast)
    }

    /// Repeats a read until the model allows its response. `cause` names the reason why the broker
    /// may lag behind the model.
    pub(crate) async fn eventually<R: Rule>(
        &mut self,
        cause: &'static str,
        to: To,
        version: i16,
        request: R,
    ) -> Outcome<R::Response> {
        self.checked(to, version, request.into(), Some(cause)).await.map(R::downcast)
    }

    /// Sends a request without waiting for its response, and returns its [`Call::id`]. Later
    /// requests can overtake it.
    pub(crate) fn start(&mut self, to: To, version: i16, request: impl Rule) -> u64 {
        self.begin(&to, version, request.into())
    }

    /// Waits for the response to a started request, and checks it. The request is not retried.
    pub(crate) async fn finish(&mut self, id: u64) -> Outcome<Response> {
        self.receive(id).await.map_err(|why| match why {
            Rejection::Wrong(why) => Failure::Violation(why),
            Rejection::Transient(cause) => {
                Failure::Undecided(format!("a concurrent request failed: {cause}"))
            }
        })
    }

    /// Sends a request that the model does not see, to set up, wait or clean up.
    pub(crate) async fn unchecked<R: Api>(
        &mut self,
        to: To,
        version: i16,
        request: R,
    ) -> Outcome<R::Response> {
        self.exchange(to, version, request.into()).await.map(R::downcast)
    }

    pub(crate) async fn sleep(&mut self, duration: Duration) {
        self.drive(self.transport.sleep(duration)).await;
    }

    /// Pauses in a loop that has been waiting since `since`. Fails if `cause` has lasted too long.
    pub(crate) async fn back_off(&mut self, since: Instant, cause: &str) -> Outcome {
        let waited = self.now().at.since(since);
        if waited > TRANSIENT_MAX && !self.transport.had_fault(since.after(waited - TRANSIENT_MAX))
        {
            return Err(Failure::Violation(format!(
                "still waiting after {TRANSIENT_MAX:?}: {cause}"
            )));
        }
        self.sleep((waited / 2).clamp(Duration::from_millis(2), Duration::from_millis(500))).await;
        Ok(())
    }

    async fn checked(
        &mut self,
        to: To,
        version: i16,
        request: Request,
        lag: Option<&'static str>,
    ) -> Outcome<Response> {
        // Drawn once, so that retries do not shift the step's other decisions.
        let to = if self.route(&to).is_some() { to } else { To::Broker(self.any_broker()) };
        let since = self.now().at;
        loop {
            self.recover().await?;
            let before = self.checker.clone();
            let id = self.begin(&to, version, request.clone());
            let cause = match (self.receive(id).await, lag) {
                (Ok(response), _) => return Ok(response),
                (Err(Rejection::Wrong(why)), None) => return Err(Failure::Violation(why)),
                (Err(Rejection::Wrong(why)), Some(cause)) => format!("{cause}: {why}"),
                (Err(Rejection::Transient(cause)), _) => cause.to_owned(),
            };
            self.checker = before;
            let last = self.history.last().expect("the exchange was recorded");
            if cause == LOST && self.checker.lose(&last.request, &last.call) > STATES_MAX {
                return Err(Failure::Undecided("too many requests have an unknown outcome".into()));
            }
            self.back_off(since, &cause).await?;
        }
    }

    async fn exchange(&mut self, to: To, version: i16, request: Request) -> Outcome<Response> {
        loop {
            let sent = self.now().at;
            let response =
                self.drive(self.transmit(self.route(&to), version, request.clone())).await;
            if !self.is_lost(sent, version, &response) {
                return response.map_err(Failure::Undecided);
            }
            self.sleep(FAULT_POLL).await;
        }
    }

    /// Whether a fault explains that a request has no definite outcome.
    fn is_lost(&self, sent: Instant, version: i16, response: &Result<Response, String>) -> bool {
        self.transport.had_fault(sent)
            && response
                .as_ref()
                .ok()
                .is_none_or(|it| errors(version, it).iter().any(|it| UNAVAILABLE.contains(it)))
    }

    fn begin(&mut self, to: &To, version: i16, request: Request) -> u64 {
        self.last_id += 1;
        let request = request_in(version, request);
        let broker = self.resolve(to);
        let now = self.now();
        let after_fault = self.had_fault();
        let after_reload = self.had_fault() || self.has_restarted;
        let call = Call {
            id: self.last_id,
            broker,
            version,
            sent: now,
            received: now,
            after_fault,
            after_reload,
        };
        self.checker.update(&|model| rule(&request).begin(model, &call));
        let reply = Reply::Pending(self.transmit(Some(broker), version, request.clone()));
        self.in_flight.insert(call.id, (request, call, reply));
        call.id
    }

    async fn receive(&mut self, id: u64) -> Result<Response, Rejection> {
        let (request, mut call, reply) =
            self.in_flight.remove(&id).expect("a request is finished once");
        let response;
        (response, call.received) = match reply {
            Reply::Pending(future) => (self.drive(future).await, self.now()),
            Reply::Received(at, response) => (response, at),
        };
        call.after_fault = self.had_fault();
        call.after_reload |= call.after_fault;
        let before = self.model().clone();
        let verdict = match &response {
            _ if self.is_lost(call.sent.at, call.version, &response) => {
                Err(Rejection::Transient(LOST))
            }
            Ok(response) => {
                self.checker.check(&request, &call, response).map(|()| response.clone())
            }
            Err(why) => {
                Err(Rejection::Wrong(format!("{}: no response: {why}", request.api().name())))
            }
        };
        self.history.push(Exchange { step: self.step, before, call, request, response });
        verdict
    }

    pub(crate) fn resolve(&self, to: &To) -> BrokerId {
        self.route(to).unwrap_or_else(|| self.any_broker())
    }

    fn route(&self, to: &To) -> Option<BrokerId> {
        let model = self.model();
        let broker = match to {
            To::Any => return None,
            To::Broker(id) => *id,
            To::Leader(topic, index) => model.partition(topic, *index)?.leader,
            To::Group(group) => model.cluster.group_coordinator(group),
            To::Transaction(id) => model.cluster.transaction_coordinator(id),
        };
        model.cluster.brokers.contains_key(&broker).then_some(broker)
    }

    pub(crate) fn any_broker(&self) -> BrokerId {
        *self.draw.any(self.model().cluster.brokers.keys()).expect("the cluster has a broker")
    }

    fn transmit(
        &self,
        to: Option<BrokerId>,
        version: i16,
        request: Request,
    ) -> LocalFuture<'a, Result<Response, String>> {
        let broker = to.map(|id| &self.model().cluster.brokers[&id]);
        self.transport.call(broker.map(|it| (it.host.clone(), it.port as u16)), version, request)
    }

    /// Awaits a future, and meanwhile polls the requests in flight.
    async fn drive<T>(&mut self, mut future: LocalFuture<'a, T>) -> T {
        poll_fn(|context| {
            for (_, _, reply) in self.in_flight.values_mut() {
                if let Reply::Pending(pending) = reply
                    && let Poll::Ready(response) = pending.as_mut().poll(context)
                {
                    *reply = Reply::Received(self.transport.now(), response);
                }
            }
            future.as_mut().poll(context)
        })
        .await
    }
}
