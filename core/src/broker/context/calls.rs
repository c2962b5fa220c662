//! Requests to other nodes, and their timeouts. A request to this node itself skips the network but
//! is handled like any other.

use super::Context;
use super::timers::{Deadline, TimerKind, Timers};
use crate::broker::Effect;
use crate::broker::io::{Lane, Peer, Unreachable};
use klamm_metadata::controller::Image;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, CallId, ConnId};
use klamm_protocol::time::Instant;
use klamm_protocol::{Request, Response};
use klamm_protocol::{guard, probe};
use std::collections::VecDeque;
use std::time::Duration;

/// The connection of requests that this node sends to itself. No driver opens it.
pub(crate) const LOCAL: ConnId = ConnId(u64::MAX);
/// Timeout of a broker's own requests to the active controller.
pub(crate) const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of forwarded requests (Kafka's `controller.socket.timeout.ms`). An earlier retry could
/// be rejected as a duplicate of the first attempt.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a response from the previous controller is still awaited once a new one is known.
const PREVIOUS_CONTROLLER_TIMEOUT: Duration = Duration::from_millis(200);

pub(crate) type CallOutcome = Result<Response, Unreachable>;

#[derive(Clone, Debug)]
struct InFlight {
    deadline: Instant,
    /// How long the call may go without progress.
    timeout: Duration,
    is_remote: bool,
    /// The target, if it was chosen because it was the active controller.
    controller: Option<BrokerId>,
}

impl TimerKind for CallId {
    fn reason(self) -> &'static str {
        "timeout of a request to another node"
    }
}

/// The calls in flight of all components.
#[derive(Clone, Debug, Default)]
pub(super) struct Network {
    next_call: u64,
    in_flight: SortedMap<CallId, InFlight>,
    timeouts: Timers<CallId>,
    /// Where requests to the active controller go: the leader of the metadata quorum.
    controller: Option<(BrokerId, Address)>,
    local_requests: VecDeque<(CallId, i16, Request)>,
    local_responses: VecDeque<(CallId, Response)>,
}

impl Context {
    fn call(
        &mut self,
        to: Peer,
        body: Request,
        timeout: Duration,
        controller: Option<BrokerId>,
    ) -> CallId {
        // The driver lowers it for a peer that does not support it.
        let version = *body.api().versions().end();
        let call = CallId(self.network.next_call);
        let deadline = self.now().after(timeout);
        let is_remote = to.id != self.me();
        self.network.next_call += 1;
        self.network.timeouts.set_at(deadline, call);
        self.network.in_flight.insert(call, InFlight { deadline, timeout, is_remote, controller });
        if is_remote {
            self.emit(Effect::Call { call, to, version, body });
        } else {
            self.network.local_requests.push_back((call, version, body));
        }
        call
    }

    /// Records that a call has completed. Returns `false` if it had already timed out or been
    /// cancelled.
    pub(crate) fn complete_call(&mut self, call: CallId) -> bool {
        self.remove_call(call).is_some()
    }

    /// Otherwise a response that needs longer than the timeout, on a slow link or from a slow disk,
    /// would be requested again forever.
    pub(crate) fn restart_call_timeout(&mut self, call: CallId) {
        let now = self.now();
        let Some(open) = self
            .network
            .in_flight
            .get_mut(&call)
            .filter(|open| now.after(open.timeout) > open.deadline)
        else {
            return;
        };
        probe!("a call's timeout restarts because a long response is arriving");
        self.network
            .timeouts
            .cancel(std::mem::replace(&mut open.deadline, now.after(open.timeout)), call);
        self.network.timeouts.set_at(open.deadline, call);
    }

    /// Abandons a call and closes its connection, which may be stuck.
    fn hang_up(&mut self, call: CallId) {
        if self.remove_call(call).is_some_and(|removed| removed.is_remote) {
            self.emit(Effect::HangUp { call });
        }
    }

    fn remove_call(&mut self, call: CallId) -> Option<InFlight> {
        let removed = self.network.in_flight.remove(&call)?;
        self.network.timeouts.cancel(removed.deadline, call);
        Some(removed)
    }

    pub(crate) fn call_deadline(&self) -> Deadline {
        self.network.timeouts.deadline()
    }

    /// Abandons and returns a call that has timed out.
    pub(crate) fn pop_expired_call(&mut self) -> Option<CallId> {
        let call = self.network.timeouts.first_expired(self.now())?;
        self.hang_up(call);
        Some(call)
    }

    /// The id and address of the active controller, as far as the quorum knows.
    pub(crate) fn controller(&self) -> Option<&(BrokerId, Address)> {
        self.network.controller.as_ref()
    }

    pub(crate) fn is_controller_kafka(&self, image: &Image) -> bool {
        self.controller().is_some_and(|(id, _)| image.is_kafka_controller(*id))
    }

    /// Whether the active controller is known, and has registered this feature.
    pub(crate) fn controller_announces(&self, image: &Image, feature: &str) -> bool {
        let registration = self.controller().and_then(|(id, _)| image.controllers().get(id));
        registration.is_some_and(|it| it.features.contains_key(feature))
    }

    pub(crate) fn set_controller(&mut self, controller: Option<(BrokerId, Address)>) {
        self.network.controller = controller;
    }

    /// Shortens the timeouts of calls to controllers other than `leader`. A broker that waited them
    /// out would lose its session with the new one.
    pub(crate) fn expire_calls_to_previous_controllers(&mut self, leader: BrokerId) {
        let soon = self.now().after(PREVIOUS_CONTROLLER_TIMEOUT);
        for (call, open) in &mut self.network.in_flight {
            if open.controller.is_some_and(|target| target != leader)
                && guard!(FormerControllerAwaited, open.deadline > soon)
            {
                probe!("a call still waits for a former controller");
                self.network.timeouts.cancel(std::mem::replace(&mut open.deadline, soon), *call);
                self.network.timeouts.set_at(soon, *call);
                open.timeout = Duration::ZERO;
            }
        }
    }

    pub(crate) fn poll_local_request(&mut self) -> Option<(CallId, i16, Request)> {
        self.network.local_requests.pop_front()
    }

    pub(crate) fn push_local_response(&mut self, call: CallId, body: Response) {
        self.network.local_responses.push_back((call, body));
    }

    pub(crate) fn poll_local_response(&mut self) -> Option<(CallId, Response)> {
        self.network.local_responses.pop_front()
    }
}

/// The calls that a component waits for, each with its purpose.
#[derive(Clone, Debug)]
pub(crate) struct Calls<T>(SortedMap<CallId, T>);

impl<T> Default for Calls<T> {
    fn default() -> Self {
        Self(SortedMap::new())
    }
}

impl<T: PartialEq> Calls<T> {
    pub(crate) fn send(
        &mut self,
        cx: &mut Context,
        to: Peer,
        body: impl Into<Request>,
        timeout: Duration,
        purpose: T,
    ) {
        self.0.insert(cx.call(to, body.into(), timeout, None), purpose);
    }

    /// Returns `false`, and sends nothing, if no active controller is known.
    pub(crate) fn send_to_controller(
        &mut self,
        cx: &mut Context,
        lane: Lane,
        body: impl Into<Request>,
        purpose: T,
    ) -> bool {
        let Some((id, address)) = cx.controller().cloned() else { return false };
        let timeout = if lane == Lane::Forward { FORWARD_TIMEOUT } else { CONTROL_TIMEOUT };
        self.0.insert(cx.call(Peer { id, address, lane }, body.into(), timeout, Some(id)), purpose);
        true
    }

    pub(crate) fn contains(&self, call: CallId) -> bool {
        self.0.contains_key(&call)
    }

    pub(crate) fn purpose(&self, call: CallId) -> Option<&T> {
        self.0.get(&call)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_in_flight(&self, purpose: &T) -> bool {
        self.0.values().any(|other| other == purpose)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn take(&mut self, call: CallId) -> Option<T> {
        self.0.remove(&call)
    }

    /// Abandons all calls with this purpose.
    pub(crate) fn cancel(&mut self, cx: &mut Context, purpose: &T) {
        self.0.extract_if(.., |_, other| other == purpose).for_each(|(call, _)| cx.hang_up(call));
    }
}

/// The inter-broker address of a registered broker.
pub(crate) fn broker_peer(cx: &Context, image: &Image, id: BrokerId, lane: Lane) -> Option<Peer> {
    let endpoints = &image.brokers().get(&id)?.endpoints;
    let (_, host, port, _) = endpoints
        .iter()
        .find(|(name, ..)| *name == cx.config().inter_broker)
        .or(endpoints.first())?;
    Some(Peer { id, address: Address { host: host.clone(), port: *port }, lane })
}
