//! The loop around the core: the one task that decides. Takes inputs in batches, and starts the
//! effects in the order they come.
//!
//! Never waits for an effect: connections, calls to other nodes and the store have tasks of their
//! own, and say when they are done.

use crate::connection_limits::DynamicLimits;
use crate::observer::{self, Activity};
use crate::outcomes::OutcomeReceiver;
use crate::peer::{LinkEvent, Peers};
use crate::remote::Bucket;
use crate::security::audit;
use crate::security::{DynamicSecurity, Security};
use crate::slow_lane::Admission;
use crate::storage::StoreQueues;
use bytes::Bytes;
use klamm_core::broker::io::{Halt, Level};
use klamm_core::broker::{Broker, Effect, Input, RecordCheck, Report, SecurityEvent, View};
use klamm_log::remote::RemoteOp;
use klamm_log::store::StoreOp;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::guard;
use klamm_protocol::id::{ConnId, CorrelationId, ListenerId, Ticket};
use klamm_protocol::probe::IS_SIMULATED;
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::{Request, Response};
use klamm_sys::clock::Clock;
use klamm_sys::limiter::{Charge, Limiter};
use klamm_sys::logging;
use std::collections::VecDeque;
use std::fmt;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tracing::{error, info, warn};

/// The capacity of the input queue. Senders wait while it is full.
pub(crate) const EVENTS_MAX: usize = 1024;
/// Inputs taken at once, before the clock is read again.
const AT_ONCE: usize = 256;
/// How long requests or store outcomes are handled without a break, in which connections on the
/// same thread encode and send the responses.
const SLICE: Duration = Duration::from_millis(2);

/// What connections tell the driver.
#[derive(Debug)]
pub(crate) enum Event {
    /// A connection is there. `user` is who its client certificate names.
    Opened {
        conn: ConnId,
        listener: ListenerId,
        peer: SocketAddr,
        user: Option<String>,
        link: Link,
    },
    /// A produce request. `charge` is held until the store has written its batches.
    Produce { conn: ConnId, input: Input, charge: Charge },
    /// Any other request.
    Request { conn: ConnId, input: Input, admission: Admission },
    /// Something for the core.
    Input(Input),
    /// A read of the core's state.
    Look(Look),
}

/// The driver's end of a connection.
#[derive(Debug)]
pub(crate) struct Link {
    out: mpsc::UnboundedSender<Out>,
    checks: mpsc::UnboundedSender<Box<RecordCheck>>,
    /// The memory of its undecided produce requests, oldest first.
    undecided: VecDeque<Charge>,
}

impl Link {
    pub(crate) fn new(
        out: mpsc::UnboundedSender<Out>,
        checks: mpsc::UnboundedSender<Box<RecordCheck>>,
    ) -> Self {
        Self { out, checks, undecided: VecDeque::new() }
    }
}

/// Reads the core's state. It blocks the driver, so it must be quick.
pub(crate) struct Look(pub(crate) Box<dyn FnOnce(View<'_>) + Send>);

impl fmt::Debug for Look {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Look")
    }
}

/// What goes to a connection. Bounded by the requests that it has under way.
#[derive(Debug)]
pub(crate) enum Out {
    /// An answer.
    Reply { correlation: CorrelationId, version: i16, body: Box<Response> },
    /// The place of a request without an answer is free.
    Done,
    /// An answer that the connection itself made.
    Aside { frame: Bytes },
    /// The client has logged in with SASL.
    Authenticated,
    /// Stop reading, or go on.
    Mute { muted: bool },
    /// Close, after what is before this.
    Close { why: &'static str },
}

/// The queues of a driver.
pub(crate) struct Inbox {
    pub(crate) events: mpsc::Receiver<Event>,
    pub(crate) stored: OutcomeReceiver,
    pub(crate) link_events: mpsc::UnboundedReceiver<LinkEvent>,
    pub(crate) stop: watch::Receiver<bool>,
    pub(crate) limits: DynamicLimits,
}

pub(crate) struct Driver {
    broker: Broker,
    clock: Clock,
    conns: SortedMap<ConnId, Link>,
    peers: Peers,
    store: StoreQueues,
    bucket: Option<Arc<dyn Bucket>>,
    /// The memory of the produce requests whose batches the store is writing, by append.
    appending: SortedMap<Ticket, Arc<Vec<Charge>>>,
    unsent_records: Limiter,
    security: Security,
    dynamic: DynamicSecurity,
    /// For the outcomes of verifications and validations. It also keeps the queue open when no
    /// connection and no listener is left.
    events: mpsc::Sender<Event>,
    /// When the core was last given an input other than a report.
    last_input: Now,
}

/// What made the driver turn.
enum Turn {
    Stored,
    LinkEvents,
    Events,
    Deadline,
    Stop,
}

impl Driver {
    pub(crate) fn new(
        mut broker: Broker,
        clock: Clock,
        peers: Peers,
        (store, bucket): (StoreQueues, Option<Arc<dyn Bucket>>),
        unsent_records: Limiter,
        (security, dynamic): (Security, DynamicSecurity),
        events: mpsc::Sender<Event>,
    ) -> Self {
        if !IS_SIMULATED {
            // Only the invariant checks need to know which replicas have changed. This ends the
            // tracking.
            broker.touch_all();
        }
        let (conns, appending) = (SortedMap::new(), SortedMap::new());
        Self {
            broker,
            clock,
            conns,
            peers,
            store,
            bucket,
            appending,
            unsent_records,
            security,
            dynamic,
            events,
            last_input: Now::default(),
        }
    }

    /// Runs until the core says halt; says why.
    pub(crate) async fn run(&mut self, inbox: Inbox) -> Halt {
        let halt = self.take_inputs(inbox).await;
        self.store.flush();
        halt
    }

    async fn take_inputs(&mut self, mut inbox: Inbox) -> Halt {
        let mut timer = Timer::default();
        let mut fetches_from_files = false;
        let mut link_events = Vec::with_capacity(AT_ONCE);
        let mut events = Vec::with_capacity(AT_ONCE);
        if let Some(halt) = self.settle() {
            return halt;
        }
        loop {
            self.store.flush();
            inbox.limits.refresh(self.broker.view());
            // A stalled directory takes no more records, so what it holds is bounded. The budget is
            // needed for other requests.
            for ticket in self.broker.view().stalled_appends() {
                self.appending.remove(&ticket);
            }
            timer.set(&self.clock, self.broker.deadline().map(|(at, _)| at));
            let turn = wait(&mut inbox, &mut timer, &mut link_events, &mut events).await;
            if self.unsent_records.is_exceeded() != fetches_from_files {
                fetches_from_files = !fetches_from_files;
                self.report(Report::FetchFromFiles(fetches_from_files));
            }
            if let Some(halt) = self.outcomes(&mut inbox.stored).await {
                return halt;
            }
            let halt = match turn {
                Turn::Stored => None,
                Turn::LinkEvents => {
                    link_events.drain(..).find_map(|event| self.on_link_event(event))
                }
                Turn::Events => self.events(&mut events).await,
                Turn::Deadline => self.input(Input::Tick),
                Turn::Stop => self.input(Input::Stop),
            };
            if let Some(halt) = halt {
                return halt;
            }
        }
    }

    pub(crate) fn broker_epoch(&self) -> Option<i64> {
        self.broker.view().intact_broker_epoch()
    }

    /// Handles store outcomes for one slice. Requests get a turn before the rest.
    async fn outcomes(&mut self, stored: &mut OutcomeReceiver) -> Option<Halt> {
        stored.receive();
        let mut slice_start = None;
        while let Some((ticket, outcome)) = stored.pop() {
            self.appending.remove(&ticket);
            if let Some(halt) = self.input(Input::Stored { ticket, outcome }) {
                return Some(halt);
            }
            let now = self.last_input.at;
            if now.since(*slice_start.get_or_insert(now)) >= SLICE && stored.has_backlog() {
                self.store.flush();
                tokio::task::yield_now().await;
                break;
            }
        }
        None
    }

    async fn events(&mut self, events: &mut Vec<Event>) -> Option<Halt> {
        let mut slice_start = self.clock.at();
        for event in events.drain(..) {
            if let Some(halt) = self.event(event) {
                return Some(halt);
            }
            if self.last_input.at.since(slice_start) >= SLICE {
                self.store.flush();
                tokio::task::yield_now().await;
                slice_start = self.clock.at();
            }
        }
        None
    }

    fn event(&mut self, event: Event) -> Option<Halt> {
        match event {
            Event::Opened { conn, listener, peer, user, link } => {
                self.conns.insert(conn, link);
                self.input(Input::Opened { conn, listener, peer, certificate_name: user })
            }
            Event::Produce { conn, input, charge } => {
                self.conns.get_mut(&conn)?.undecided.push_back(charge);
                self.decide_request(conn, input);
                self.settle()
            }
            Event::Request { conn, input, admission } => {
                // The level can also be changed over HTTP.
                if let Input::Request { body: Request::DescribeConfigs(_), .. } = input
                    && let Some(level) = logging::level()
                {
                    self.report(Report::LogLevel(level.to_uppercase()));
                }
                admission.finish(self.decide_request(conn, input));
                self.settle()
            }
            Event::Input(input) => {
                if let Input::Closed { conn } = input {
                    guard!(ConnectionLeaks, self.conns.remove(&conn));
                }
                self.input(input)
            }
            Event::Look(Look(look)) => {
                look(self.broker.view());
                None
            }
        }
    }

    fn on_link_event(&mut self, event: LinkEvent) -> Option<Halt> {
        self.peers.on_link_event(self.clock.now().at, event);
        self.answers()
    }

    fn input(&mut self, input: Input) -> Option<Halt> {
        self.decide(input);
        self.settle()
    }

    fn decide(&mut self, input: Input) {
        observer::notify(self.broker.view(), Activity::Input(&input));
        self.last_input = self.clock.now();
        self.broker.handle_input(self.last_input, input);
    }

    /// Reports and returns the time that the core took.
    fn decide_request(&mut self, conn: ConnId, input: Input) -> Duration {
        self.decide(input);
        let took = self.clock.at().since(self.last_input.at);
        self.report(Report::RequestTime { conn, took });
        took
    }

    /// A report has no effects, and needs no reading of the clock.
    fn report(&mut self, report: Report) {
        let input = Input::Report(report);
        observer::notify(self.broker.view(), Activity::Input(&input));
        self.broker.handle_input(self.last_input, input);
    }

    /// Starts all effects, and those of the answers that follow at once: a call that is given up
    /// takes others with it.
    fn settle(&mut self) -> Option<Halt> {
        self.drain().or_else(|| self.answers())
    }

    fn answers(&mut self) -> Option<Halt> {
        while let Some(answer) = self.peers.answer() {
            self.decide(answer);
            if let Some(halt) = self.drain() {
                return Some(halt);
            }
        }
        None
    }

    fn on_security(&mut self, event: SecurityEvent) {
        match event {
            SecurityEvent::Authenticated { conn } => self.send_to(conn, Out::Authenticated),
            SecurityEvent::VerifyToken { conn, listener, token } => {
                let sasl = self.security.listeners()[usize::from(listener.0)].sasl.as_ref();
                let validator = sasl
                    .and_then(|sasl| sasl.validator.clone())
                    .expect("the listener has OAUTHBEARER enabled");
                let (events, now) = (self.events.clone(), self.broker.view().time_for_tokens());
                tokio::spawn(async move {
                    let outcome =
                        validator.verify(token, now).await.map_err(|why| format!("{why:#}"));
                    drop(events.send(Event::Input(Input::TokenVerified { conn, outcome })).await);
                });
            }
            SecurityEvent::ValidateConfigs { conn, configs } => {
                let (events, outcome) = (self.events.clone(), self.dynamic.validate(configs));
                tokio::spawn(async move {
                    let outcome = outcome.await.map_err(|why| format!("{why:#}"));
                    let input = Input::ConfigsValidated { conn, outcome };
                    drop(events.send(Event::Input(input)).await);
                });
            }
            SecurityEvent::Denied { .. }
            | SecurityEvent::LoginFailed { .. }
            | SecurityEvent::Suppressed { .. } => audit::log(&event),
        }
    }

    fn drain(&mut self) -> Option<Halt> {
        let halt = self.start_effects();
        if IS_SIMULATED {
            self.broker.check();
            observer::notify(
                self.broker.view(),
                Activity::Settled { connections: self.conns.len(), appends: self.appending.len() },
            );
            self.broker.forget_touched();
        }
        halt
    }

    fn start_effects(&mut self) -> Option<Halt> {
        self.dynamic.refresh(self.broker.view());
        // The memory of the produce requests that the last input has decided.
        let mut decided: Option<Arc<Vec<Charge>>> = None;
        while let Some(effect) = self.broker.poll_effect() {
            observer::notify(self.broker.view(), Activity::Effect(&effect));
            match effect {
                Effect::Reply { conn, correlation, version, body } => {
                    self.send_to(conn, Out::Reply { correlation, version, body: Box::new(body) })
                }
                Effect::Done { conn, correlation: _ } => self.send_to(conn, Out::Done),
                Effect::Mute { conn } => self.send_to(conn, Out::Mute { muted: true }),
                Effect::Unmute { conn } => self.send_to(conn, Out::Mute { muted: false }),
                Effect::Close { conn, why } => self.send_to(conn, Out::Close { why }),
                Effect::Store { ticket, op } => self.start_store(ticket, op, decided.as_ref()),
                Effect::Remote { ticket, op } => self.start_remote(ticket, op),
                Effect::Call { call, to, version, body } => {
                    self.peers.call(self.clock.now().at, call, to, version, body)
                }
                Effect::HangUp { call } => self.peers.hang_up(self.clock.now().at, call),
                Effect::Note { level, text } => match level {
                    Level::Info => info!("{text}"),
                    Level::Warn => warn!("{text}"),
                    Level::Error => error!("{text}"),
                },
                Effect::Halt { why } => return Some(why),
                Effect::Security(event) => self.on_security(event),
                Effect::SetLogLevel { level } => {
                    info!("log level set to {level} by an admin request");
                    // Only FATAL has no counterpart.
                    logging::change(Some(level.parse().unwrap_or(tracing::Level::ERROR)));
                }
                Effect::CheckRecords { conn, check } => {
                    if let Some(link) = self.conns.get(&conn) {
                        drop(link.checks.send(check));
                    }
                }
                Effect::ProduceDecided { conn } => {
                    let link = self.conns.get_mut(&conn);
                    if let Some(charge) = link.and_then(|link| link.undecided.pop_front()) {
                        Arc::get_mut(decided.get_or_insert_default())
                            .expect("`ProduceDecided` precedes the appends of its input")
                            .push(charge);
                    }
                }
            }
        }
        None
    }

    /// An append keeps `decided`, the memory of its input's produce requests, until it is written.
    fn start_store(&mut self, ticket: Ticket, op: StoreOp, decided: Option<&Arc<Vec<Charge>>>) {
        let is_append = matches!(op, StoreOp::Append { .. });
        // Under load, connections may wait for the memory that an append releases.
        let can_wait =
            is_append && self.appending.is_empty() && self.broker.view().awaits_only_sync(ticket);
        if is_append && let Some(decided) = decided {
            self.appending.insert(ticket, Arc::clone(decided));
        }
        self.store.submit(ticket, op, !can_wait);
    }

    fn start_remote(&self, ticket: Ticket, op: RemoteOp) {
        let events = self.events.clone();
        let outcome = self.bucket.as_ref().expect("the core has a bucket").perform(op);
        tokio::spawn(async move {
            let input = Input::Remote { ticket, outcome: outcome.await };
            drop(events.send(Event::Input(input)).await);
        });
    }

    /// Does nothing if the connection has closed.
    fn send_to(&self, conn: ConnId, out: Out) {
        if let Some(to) = self.conns.get(&conn) {
            drop(to.out.send(out));
        }
    }
}

async fn wait(
    inbox: &mut Inbox,
    timer: &mut Timer,
    link_events: &mut Vec<LinkEvent>,
    events: &mut Vec<Event>,
) -> Turn {
    let has_backlog = inbox.stored.has_backlog();
    tokio::select! {
        biased;
        () = inbox.stored.urgent(), if !has_backlog => Turn::Stored,
        // Before the clients, who may never pause: what other nodes answer is awaited by all of
        // them.
        n = inbox.link_events.recv_many(link_events, AT_ONCE) => {
            assert!(n > 0, "the driver itself holds a sender");
            Turn::LinkEvents
        }
        Ok(()) = inbox.stop.changed() => Turn::Stop,
        n = inbox.events.recv_many(events, AT_ONCE) => {
            assert!(n > 0, "the driver itself holds a sender");
            Turn::Events
        }
        () = timer.fired() => Turn::Deadline,
        () = std::future::ready(()), if has_backlog => Turn::Stored,
    }
}

/// Wakes the driver at or before the core's deadline. Most deadlines are postponed, and resetting a
/// timer for each input costs more than an occasional spurious wake-up.
#[derive(Default)]
struct Timer(Option<(Instant, Sleep)>);

type Sleep = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Timer {
    fn set(&mut self, clock: &Clock, deadline: Option<Instant>) {
        let Some(at) = deadline else { return self.0 = None };
        if self.0.as_ref().is_none_or(|(set, _)| guard!(TimerNotAdvanced, at < *set)) {
            let clock = clock.clone();
            self.0 = Some((at, Box::pin(async move { clock.sleep_until(at).await })));
        }
    }

    async fn fired(&mut self) {
        match &mut self.0 {
            Some((_, sleep)) => sleep.await,
            None => std::future::pending().await,
        }
        self.0 = None;
    }
}
