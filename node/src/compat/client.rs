//! The released client driver, for machines with the released inputs and effects.

use crate::client::{Connector, driver};
use crate::sys::clock::Clock;
use klamm_core::client as current;
use klamm_core::client::consumer::{self, Consumer};
use klamm_core::client::io::{Effect, Input};
use klamm_core::client::producer::transactional::{self, TransactionalProducer};
use klamm_core::client::producer::{self, Producer};
use klamm_core::error::ErrorCode;
use klamm_core::id::{CallId, ConnId};
use klamm_core::time::{Instant, Now};
use klamm_core::wire::Response;
use std::fmt::{self, Debug};

/// The released form of [`driver::Machine`].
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

macro_rules! machines {
    ($($module:ident::$Machine:ident),*) => {$(
        impl Machine for $Machine {
            type Command = $module::Command;
            type Event = $module::Event;

            #[inline]
            fn handle(&mut self, now: Now, input: Input<Self::Command>) {
                self.handle(now, input);
            }

            #[inline]
            fn poll(&mut self) -> Option<Effect<Self::Event>> {
                self.poll()
            }

            #[inline]
            fn deadline(&self) -> Option<Instant> {
                driver::Machine::deadline(self)
            }
        }
    )*};
}

machines!(producer::Producer, transactional::TransactionalProducer, consumer::Consumer);

/// The released form of [`driver::Client`].
pub struct Client<M: Machine>(driver::Client<Adapter<M>>);

impl<M: Debug + Machine> Debug for Client<M>
where
    M::Event: Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<M: Machine> Client<M> {
    /// See [`driver::Client::new`].
    #[must_use]
    pub fn new(machine: M, clock: Clock, client_id: &str) -> Self {
        Self::with_connector(machine, clock, client_id, Connector::default())
    }

    /// See [`driver::Client::with_connector`].
    #[must_use]
    pub fn with_connector(machine: M, clock: Clock, client_id: &str, connector: Connector) -> Self {
        let adapter = Adapter { machine, now: clock.now(), envelopes: Vec::new() };
        Self(driver::Client::with_connector(adapter, clock, client_id, connector))
    }

    /// See [`driver::Client::tell`].
    pub fn tell(&mut self, command: M::Command) {
        self.0.tell(command);
    }

    /// See [`driver::Client::take_event`].
    pub fn take_event(&mut self) -> Option<M::Event> {
        self.0.take_event()
    }

    /// See [`driver::Client::event`].
    pub async fn event(&mut self) -> M::Event {
        self.0.event().await
    }

    /// See [`driver::Client::turn`].
    pub async fn turn(&mut self) {
        self.0.turn().await;
    }

    /// See [`driver::Client::last_connection_error`].
    #[must_use]
    pub fn last_connection_error(&self) -> Option<&str> {
        self.0.last_connection_error()
    }

    /// See [`driver::Client::machine`].
    #[must_use]
    pub fn machine(&self) -> &M {
        &self.0.machine().machine
    }

    /// See [`driver::Client::now`].
    #[must_use]
    pub fn now(&self) -> Now {
        self.0.now()
    }
}

#[derive(Debug)]
struct Adapter<M> {
    machine: M,
    now: Now,
    /// The calls in flight whose responses go into an envelope, with their versions.
    envelopes: Vec<(CallId, ConnId, i16)>,
}

impl<M: Machine> driver::Machine for Adapter<M> {
    type Command = M::Command;
    type Event = M::Event;

    fn handle(&mut self, now: Now, input: current::Input<M::Command>) {
        self.now = now;
        let input = match input {
            current::Input::Tick => Input::Tick,
            current::Input::App(command) => Input::App(command),
            current::Input::Connected { conn } => Input::Connected { conn },
            current::Input::Written { call } => Input::Written { call },
            current::Input::Closed { conn } => {
                self.envelopes.retain(|(_, on, _)| *on != conn);
                Input::Closed { conn }
            }
            current::Input::Answer { call, response } => {
                let version = self.envelopes.extract_if(.., |(of, ..)| *of == call).next().map(|(.., version)| version);
                let mut response = Box::new(Response::from_current(version, *response));
                // As from the released `decode_response`.
                if let (Response::Envelope(envelope), Some(_)) = (&mut *response, version) {
                    envelope.error_code = ErrorCode::NONE;
                }
                Input::Answer { call, response }
            }
            _ => return,
        };
        self.machine.handle(now, input);
    }

    fn poll(&mut self) -> Option<current::Effect<M::Event>> {
        Some(match self.machine.poll()? {
            Effect::Connect { conn, to } => current::Effect::Connect { conn, to },
            Effect::Event(event) => current::Effect::Event(event),
            Effect::Close { conn, why } => {
                self.envelopes.retain(|(_, on, _)| *on != conn);
                current::Effect::Close { conn, why }
            }
            Effect::Send { conn, call, version: released, request, answered } => {
                let Ok((version, request)) = request.into_current(released) else {
                    // A broker would close the connection.
                    self.handle(self.now, current::Input::Closed { conn });
                    return Some(current::Effect::Close { conn, why: "the request is malformed" });
                };
                self.envelopes.extend((answered && version != released).then_some((call, conn, version)));
                current::Effect::Send { conn, call, version, request: Box::new(request), answered }
            }
        })
    }

    fn deadline(&self) -> Option<Instant> {
        self.machine.deadline()
    }
}
