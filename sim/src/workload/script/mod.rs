//! Clients that are written as `async` functions, and send raw requests. They run on both tiers.

mod api;
mod client;
mod client_steps;
mod members;
pub(crate) mod requests;
mod share_member;
mod steps;
mod transport;

pub(crate) use api::Api;
pub(crate) use client::{Client, should_try_next_node};
pub(crate) use members::{ClassicMember, ConsumerMember, Transactor};
pub(crate) use share_member::{Ack, Delivery, ShareMember};
pub(crate) use steps::{batch, batch_of, commit_request, produce_request, require, require_ok};
pub(crate) use transport::ScriptTransport;

use super::SharedState;
use crate::world::actor::{Actor, FromClient, ToClient, first_error};
use klamm_protocol::Response;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{CallId, ConnId};
use klamm_protocol::time::{Instant, Now, Timestamp};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The port of the listener for clients, and that for the quorum.
const PORTS: [u16; 2] = [9092, 9093];
/// A healthy network refuses a connection now and then.
const CONNECT_ATTEMPTS: u32 = 2;

/// A result whose error is a description for the run's report.
pub(crate) type Outcome<T = ()> = Result<T, String>;

/// Whether a transient state of a broker ends the script's pause.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Trigger {
    #[default]
    None,
    /// It has a bit for each state that does.
    Armed(u64),
    Fired,
}

#[derive(Default)]
struct Io {
    now: Now,
    wake_at: Option<Instant>,
    trigger: Trigger,
    out: VecDeque<FromClient>,
    last_id: u64,
    /// Whether each connection is established. Closed ones are removed.
    connections: SortedMap<ConnId, bool>,
    responses: SortedMap<CallId, Response>,
}

impl Io {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn is_closed(&self, conn: ConnId) -> bool {
        !self.connections.contains_key(&conn)
    }
}

/// Why a request has no response.
enum NoResponse {
    Closed,
    TimedOut,
}

/// A script's access to the cluster. It has one connection to each listener, for one request at a
/// time.
pub(crate) struct Script {
    io: Rc<RefCell<Io>>,
    shared: SharedState,
    connections: RefCell<SortedMap<(u32, u16), ConnId>>,
    timeout: Duration,
}

impl Script {
    /// Another handle with connections of its own, for concurrent requests.
    pub(crate) fn fork(&self) -> Self {
        Self {
            io: self.io.clone(),
            shared: self.shared.clone(),
            connections: RefCell::default(),
            timeout: self.timeout,
        }
    }

    pub(crate) fn shared(&self) -> &SharedState {
        &self.shared
    }

    pub(crate) fn now(&self) -> Instant {
        self.io.borrow().now.at
    }

    pub(crate) fn wall(&self) -> Timestamp {
        Timestamp(self.io.borrow().now.wall.0 + self.shared.borrow().wall_offset_ms)
    }

    pub(crate) async fn sleep(&self, duration: Duration) {
        self.wait(self.now().after(duration), |_| None::<()>).await;
    }

    async fn wait<T>(
        &self,
        deadline: Instant,
        mut ready: impl FnMut(&mut Io) -> Option<T>,
    ) -> Option<T> {
        poll_fn(|_| {
            let io = &mut *self.io.borrow_mut();
            let value = ready(io);
            if value.is_some() || io.now.at >= deadline {
                return Poll::Ready(value);
            }
            io.wake_at = Some(io.wake_at.map_or(deadline, |at| at.min(deadline)));
            Poll::Pending
        })
        .await
    }

    /// Sends a request to a broker, and waits for the response.
    pub(crate) async fn call<A: Api>(&self, node: u32, request: A) -> Outcome<A::Response> {
        A::decode(self.exchange((node, PORTS[0]), request.encode()).await?)
    }

    /// Like `call`, but fails on an error code anywhere in the response.
    pub(crate) async fn call_ok<A: Api>(&self, node: u32, request: A) -> Outcome<A::Response> {
        let (version, request) = request.encode();
        let response = self.exchange((node, PORTS[0]), (version, request)).await?;
        require_ok(response.api().name(), first_error(version, &response))?;
        A::decode(response)
    }

    /// Like `call`, but returns only the first error code of the response.
    pub(crate) async fn call_for_error(&self, node: u32, request: impl Api) -> Outcome<ErrorCode> {
        let (version, request) = request.encode();
        Ok(first_error(version, &self.exchange((node, PORTS[0]), (version, request)).await?))
    }

    /// The same with another version of the request.
    pub(crate) async fn call_with_version<A: Api>(
        &self,
        node: u32,
        version: i16,
        request: A,
    ) -> Outcome<A::Response> {
        A::decode(self.exchange((node, PORTS[0]), (version, request.encode().1)).await?)
    }

    /// Like `call`, on a node's controller listener.
    pub(crate) async fn call_controller<A: Api>(
        &self,
        node: u32,
        request: A,
    ) -> Outcome<A::Response> {
        A::decode(self.exchange((node, PORTS[1]), request.encode()).await?)
    }

    /// Sends a request that has no response.
    pub(crate) async fn send(&self, node: u32, request: impl Api) -> Outcome {
        let conn = self.connect((node, PORTS[0])).await?;
        self.write(conn, request.encode(), false);
        Ok(())
    }

    async fn exchange(&self, to: (u32, u16), request: api::Encoded) -> Outcome<Response> {
        let (name, node) = (request.1.api().name(), to.0);
        let conn = self.connect(to).await?;
        let call = self.write(conn, request, true);
        self.await_response(conn, call).await.map_err(|why| match why {
            NoResponse::Closed => format!("the connection closed during {name} to node {node}"),
            NoResponse::TimedOut => {
                format!("no response to {name} from node {node} within {:?}", self.timeout)
            }
        })
    }

    fn write(&self, conn: ConnId, (version, request): api::Encoded, answered: bool) -> CallId {
        let io = &mut *self.io.borrow_mut();
        let (call, request) = (CallId(io.next_id()), Box::new(request));
        io.out.push_back(FromClient::Send { conn, call, version, request, answered });
        call
    }

    /// Closes the connection after a timeout.
    async fn await_response(&self, conn: ConnId, call: CallId) -> Result<Response, NoResponse> {
        let ended = |io: &mut Io| match io.responses.remove(&call) {
            Some(response) => Some(Ok(response)),
            None => io.is_closed(conn).then_some(Err(NoResponse::Closed)),
        };
        self.wait(self.now().after(self.timeout), ended).await.unwrap_or_else(|| {
            self.close(conn);
            Err(NoResponse::TimedOut)
        })
    }

    async fn connect(&self, (node, port): (u32, u16)) -> Outcome<ConnId> {
        let known = self.connections.borrow().get(&(node, port)).copied();
        if let Some(conn) = known.filter(|conn| !self.io.borrow().is_closed(*conn)) {
            return Ok(conn);
        }
        let deadline = self.now().after(self.timeout);
        for _ in 0..CONNECT_ATTEMPTS {
            let conn = self.open(Address { host: format!("node-{node}"), port });
            if self.await_established(conn, deadline).await {
                self.connections.borrow_mut().insert((node, port), conn);
                return Ok(conn);
            }
            self.close(conn);
        }
        Err(format!("cannot connect to node {node}"))
    }

    fn open(&self, to: Address) -> ConnId {
        let io = &mut *self.io.borrow_mut();
        let conn = ConnId(io.next_id());
        io.connections.insert(conn, false);
        io.out.push_back(FromClient::Connect { conn, to });
        conn
    }

    async fn await_established(&self, conn: ConnId, deadline: Instant) -> bool {
        let is_open = |io: &mut Io| {
            io.connections.get(&conn).map_or(Some(false), |is_open| is_open.then_some(true))
        };
        self.wait(deadline, is_open).await == Some(true)
    }

    fn close(&self, conn: ConnId) {
        let io = &mut *self.io.borrow_mut();
        if io.connections.remove(&conn).is_some() {
            io.out.push_back(FromClient::Close { conn });
        }
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        for conn in self.connections.take().into_values() {
            self.close(conn);
        }
    }
}

/// Runs a script as a client.
pub(crate) struct ScriptActor {
    io: Rc<RefCell<Io>>,
    main: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

impl ScriptActor {
    /// Each request of the script fails after `timeout`.
    pub(crate) fn new<F: Future<Output = ()> + 'static>(
        shared: &SharedState,
        timeout: Duration,
        main: impl FnOnce(Script) -> F,
    ) -> Self {
        let io = Rc::new(RefCell::new(Io { wake_at: Some(Instant::default()), ..Io::default() }));
        let script = Script {
            io: io.clone(),
            shared: shared.clone(),
            connections: RefCell::default(),
            timeout,
        };
        Self { io, main: Some(Box::pin(main(script))) }
    }
}

impl Actor for ScriptActor {
    fn handle(&mut self, now: Now, input: ToClient) {
        {
            let io = &mut *self.io.borrow_mut();
            io.now = now;
            io.wake_at = None;
            match input {
                ToClient::Tick => {}
                ToClient::Connected { conn } => {
                    io.connections.entry(conn).and_modify(|is_open| *is_open = true);
                }
                ToClient::Closed { conn } => drop(io.connections.remove(&conn)),
                ToClient::Answer { call, response } => drop(io.responses.insert(call, *response)),
            }
        }
        if let Some(main) = &mut self.main
            && main.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
        {
            self.main = None;
        }
    }

    fn poll(&mut self) -> Option<FromClient> {
        self.io.borrow_mut().out.pop_front()
    }

    fn deadline(&self) -> Option<Instant> {
        self.io.borrow().wake_at
    }

    fn on_transient_state(&mut self, state: usize) -> bool {
        let trigger = &mut self.io.borrow_mut().trigger;
        let fires = matches!(*trigger, Trigger::Armed(states) if states & (1 << state) != 0);
        if fires {
            *trigger = Trigger::Fired;
        }
        fires
    }
}

/// Runs two futures of a script concurrently, until one fails. They are polled in a fixed order.
pub(crate) async fn both<A, B>(
    one: impl Future<Output = Outcome<A>>,
    other: impl Future<Output = Outcome<B>>,
) -> Outcome<(A, B)> {
    tokio::try_join!(biased; Box::pin(one), Box::pin(other))
}
