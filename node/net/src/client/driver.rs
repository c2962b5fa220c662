//! Drives the core's producer and consumer over sockets, for the command line, the benchmarks and
//! the consistency tests.
//!
//! The driver holds the sockets and the clock. The state machines own timeouts, retries and the
//! choice of broker.

use super::Connector;
use super::link::{self, LinkEvent};
use crate::in_flight::Outgoing;
use klamm_client::consumer::{self, Consumer};
use klamm_client::producer::transactional::{self, TransactionalProducer};
use klamm_client::producer::{self, Producer};
use klamm_client::share::{self, ShareConsumer};
use klamm_client::{Effect, Input};
use klamm_protocol::id::ConnId;
use klamm_protocol::time::{Instant, Now};
use klamm_sys::clock::Clock;
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::mpsc;

/// Answers taken at once, before the clock is read again.
const NEWS_AT_ONCE: usize = 64;

/// A client machine of the core.
pub trait Machine {
    /// A command from the application.
    type Command;
    /// An event for the application.
    type Event;

    /// Handles an input.
    fn handle(&mut self, now: Now, input: Input<Self::Command>);
    /// Returns the next effect.
    fn poll(&mut self) -> Option<Effect<Self::Event>>;
    /// When to send `Input::Tick`.
    fn deadline(&self) -> Option<Instant>;
}

impl Machine for Producer {
    type Command = producer::Command;
    type Event = producer::Event;

    fn handle(&mut self, now: Now, input: Input<Self::Command>) {
        self.handle_input(now, input);
    }

    fn poll(&mut self) -> Option<Effect<Self::Event>> {
        self.poll_effect()
    }

    fn deadline(&self) -> Option<Instant> {
        self.deadline().map(|(at, _)| at)
    }
}

impl Machine for TransactionalProducer {
    type Command = transactional::Command;
    type Event = transactional::Event;

    fn handle(&mut self, now: Now, input: Input<Self::Command>) {
        self.handle_input(now, input);
    }

    fn poll(&mut self) -> Option<Effect<Self::Event>> {
        self.poll_effect()
    }

    fn deadline(&self) -> Option<Instant> {
        self.deadline().map(|(at, _)| at)
    }
}

impl Machine for Consumer {
    type Command = consumer::Command;
    type Event = consumer::Event;

    fn handle(&mut self, now: Now, input: Input<Self::Command>) {
        self.handle_input(now, input);
    }

    fn poll(&mut self) -> Option<Effect<Self::Event>> {
        self.poll_effect()
    }

    fn deadline(&self) -> Option<Instant> {
        self.deadline().map(|(at, _)| at)
    }
}

impl Machine for ShareConsumer {
    type Command = share::Command;
    type Event = share::Event;

    fn handle(&mut self, now: Now, input: Input<Self::Command>) {
        self.handle_input(now, input);
    }

    fn poll(&mut self) -> Option<Effect<Self::Event>> {
        self.poll_effect()
    }

    fn deadline(&self) -> Option<Instant> {
        self.deadline()
    }
}

/// A machine and its connections. Nothing happens but in `tell` and `event`: who holds it drives
/// it.
#[derive(Debug)]
pub struct Client<M: Machine> {
    machine: M,
    clock: Clock,
    client_id: String,
    connector: Connector,
    last_error: Option<String>,
    links: BTreeMap<ConnId, mpsc::UnboundedSender<Outgoing>>,
    link_events: mpsc::UnboundedReceiver<LinkEvent>,
    events_sender: mpsc::UnboundedSender<LinkEvent>,
    events: VecDeque<M::Event>,
}

impl<M: Machine> Client<M> {
    /// A machine that calls itself `client_id`. Must be used within a tokio runtime.
    #[must_use]
    pub fn new(machine: M, clock: Clock, client_id: &str) -> Self {
        Self::with_connector(machine, clock, client_id, Connector::default())
    }

    /// Like [`new`](Self::new), with TLS or SASL.
    #[must_use]
    pub fn with_connector(machine: M, clock: Clock, client_id: &str, connector: Connector) -> Self {
        let (events_sender, link_events) = mpsc::unbounded_channel();
        let (client_id, links, events) = (client_id.to_owned(), BTreeMap::new(), VecDeque::new());
        let mut client = Self {
            machine,
            clock,
            client_id,
            connector,
            last_error: None,
            links,
            link_events,
            events_sender,
            events,
        };
        client.drain();
        client
    }

    /// Asks the machine for something.
    pub fn tell(&mut self, command: M::Command) {
        self.input(Input::App(command));
    }

    /// Like `tell`, for as long as `next` returns a command. It reads the clock only once, so
    /// `next` must not block.
    pub fn tell_each(&mut self, mut next: impl FnMut(&M) -> Option<M::Command>) {
        let now = self.clock.now();
        while let Some(command) = next(&self.machine) {
            self.machine.handle(now, Input::App(command));
        }
        self.drain();
    }

    /// Events that the application has not taken yet.
    pub fn take_event(&mut self) -> Option<M::Event> {
        self.events.pop_front()
    }

    /// The next thing that the machine tells; works on everything meanwhile. May be dropped at any
    /// time.
    pub async fn event(&mut self) -> M::Event {
        loop {
            if let Some(event) = self.events.pop_front() {
                return event;
            }
            self.turn().await;
        }
    }

    /// Works until something has happened, which need not be an event. May be dropped at any time.
    pub async fn turn(&mut self) {
        let mut link_events = Vec::new();
        let deadline = self.machine.deadline();
        tokio::select! {
            biased;
            _ = self.link_events.recv_many(&mut link_events, NEWS_AT_ONCE) => {}
            () = sleep(&self.clock, deadline) => self.input(Input::Tick),
        }
        for link_events in link_events {
            if let LinkEvent::Closed { conn, error } = &link_events {
                self.links.remove(conn);
                self.last_error = Some(error.to_string());
            }
            self.input(match link_events {
                LinkEvent::Connected { conn } => Input::Connected { conn },
                LinkEvent::Closed { conn, error: _ } => Input::Closed { conn },
                LinkEvent::Answer { call, response } => Input::Response { call, response },
                LinkEvent::Written { call } => Input::Written { call },
            });
        }
    }

    /// Why a connection last failed, such as a rejected certificate or login. The machine retries
    /// those until its own timeouts pass.
    #[must_use]
    pub fn last_connection_error(&self) -> Option<&str> {
        self.last_error.as_deref()
    }

    /// The machine, to look at.
    #[must_use]
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// The time as this client sees it.
    #[must_use]
    pub fn now(&self) -> Now {
        self.clock.now()
    }

    fn input(&mut self, input: Input<M::Command>) {
        self.machine.handle(self.clock.now(), input);
        self.drain();
    }

    fn drain(&mut self) {
        while let Some(effect) = self.machine.poll() {
            match effect {
                Effect::Connect { conn, to } => {
                    let (link, outgoing) = mpsc::unbounded_channel();
                    self.links.insert(conn, link);
                    tokio::spawn(link::run(
                        conn,
                        (to, self.connector.clone()),
                        self.client_id.clone(),
                        outgoing,
                        self.events_sender.clone(),
                    ));
                }
                Effect::Send { conn, call, version, request, expects_response: answered } => {
                    // A link that broke meanwhile has said so, or will.
                    if let Some(link) = self.links.get(&conn) {
                        drop(link.send(Outgoing { call, version, request, answered }));
                    }
                }
                Effect::Close { conn, why: _ } => drop(self.links.remove(&conn)),
                Effect::Event(event) => self.events.push_back(event),
            }
        }
    }
}

async fn sleep(clock: &Clock, until: Option<Instant>) {
    match until {
        Some(at) => clock.sleep_until(at).await,
        None => std::future::pending().await,
    }
}
