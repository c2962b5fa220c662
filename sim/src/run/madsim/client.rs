//! A client as a madsim machine: a workload actor on the production client driver, with real
//! frames.

use super::{Endpoint, SharedTrace, observe};
use crate::world::actor::BoxedActor;
use crate::world::actor::{ClientId, FromClient, ToClient};
use klamm_client::{Effect, Input};
use klamm_net::client::driver::{Client, Machine};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{CallId, ConnId};
use klamm_protocol::time::{Instant, Now};
use klamm_spec::PendingRequest;
use klamm_sys::clock::Clock;
use madsim::runtime::Handle;
use std::cell::RefCell;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};

// madsim requires a node's init function to be `Send`, although everything runs on this thread.
// Actors share their workload without locks.
thread_local! {
    static PENDING_ACTORS: RefCell<SortedMap<ClientId, BoxedActor>> = const { RefCell::new(SortedMap::new()) };
}

/// Creates the client's machine and starts it.
pub(super) fn build(
    madsim: &Handle,
    id: ClientId,
    actor: BoxedActor,
    clock: &Clock,
    log: &SharedTrace,
) -> Endpoint {
    PENDING_ACTORS.with_borrow_mut(|actors| actors.insert(id, actor));
    let (clock, log) = (clock.clone(), log.clone());
    let live = move || {
        let actor = PENDING_ACTORS
            .with_borrow_mut(|actors| actors.remove(&id))
            .expect("a client is never restarted");
        let adapter = ActorAdapter {
            id,
            actor,
            log: log.clone(),
            now: Now::default(),
            nodes: SortedMap::new(),
            questions: SortedMap::new(),
        };
        let clock = clock.clone();
        async move {
            let mut client = Client::new(adapter, clock, &format!("client-{}", id.0));
            loop {
                client.turn().await;
            }
        }
    };
    let [high, low] = u16::try_from(id.0).expect("few clients").to_be_bytes();
    let ip = IpAddr::V4(Ipv4Addr::new(10, 1, high, low));
    let machine =
        madsim.create_node().name(format!("client-{}", id.0)).ip(ip).init(live).build().id();
    Endpoint { machine, ip }
}

/// Adapts an actor to the client driver.
struct ActorAdapter {
    id: ClientId,
    actor: BoxedActor,
    log: SharedTrace,
    /// The time of the last input.
    now: Now,
    /// The node at the other end of each connection.
    nodes: SortedMap<ConnId, u32>,
    /// For the reference model: the unanswered requests, with their connections.
    questions: SortedMap<CallId, (ConnId, PendingRequest)>,
}

impl ActorAdapter {
    fn forget(&mut self, conn: ConnId) {
        self.nodes.remove(&conn);
        self.questions.retain(|_, (of, _)| *of != conn);
    }

    fn note(&self, kind: &str, what: &impl std::hash::Hash) {
        let mut log = self.log.lock();
        log.trace.record(self.now.at.0, self.id.0, kind, what);
    }
}

impl Machine for ActorAdapter {
    type Command = Infallible;
    type Event = Infallible;

    fn handle(&mut self, now: Now, input: Input<Infallible>) {
        self.now = now;
        let input = match input {
            Input::Tick => ToClient::Tick,
            Input::Connected { conn } => {
                self.note("connected", &conn);
                ToClient::Connected { conn }
            }
            Input::Closed { conn } => {
                self.note("closed", &conn);
                self.forget(conn);
                ToClient::Closed { conn }
            }
            Input::Response { call, response } => {
                self.note("answer", &*response);
                if let Some((node, question)) = self
                    .questions
                    .remove(&call)
                    .and_then(|(conn, it)| Some((*self.nodes.get(&conn)?, it)))
                {
                    observe::oracle(|oracle| oracle.on_client_response(node, &question, &response));
                }
                ToClient::Answer { call, response }
            }
            // The actor assumes that a request is written as soon as it has sent it.
            Input::Written { .. } => return,
            Input::App(never) => match never {},
        };
        self.actor.handle(now, input);
    }

    fn poll(&mut self) -> Option<Effect<Infallible>> {
        Some(match self.actor.poll()? {
            FromClient::Connect { conn, to } => {
                self.nodes.extend(
                    to.host
                        .strip_prefix("node-")
                        .and_then(|number| number.parse().ok())
                        .map(|node| (conn, node)),
                );
                Effect::Connect { conn, to }
            }
            FromClient::Send { conn, call, version, request, answered } => {
                self.note("send", &*request);
                self.log.lock().counts.inputs += 1;
                let question = answered
                    .then(|| observe::oracle(|oracle| oracle.on_client_request(&request)))
                    .flatten();
                self.questions.extend(question.map(|question| (call, (conn, question))));
                Effect::Send { conn, call, version, request, expects_response: answered }
            }
            FromClient::Close { conn } => {
                self.forget(conn);
                Effect::Close { conn, why: "the actor says so" }
            }
        })
    }

    fn deadline(&self) -> Option<Instant> {
        self.actor.deadline()
    }
}
