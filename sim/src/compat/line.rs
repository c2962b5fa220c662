//! A connection with one request in flight, for clients that use the released messages. It reconnects to the next node after a failure.

use super::actor::{FromClient, ToClient};
use crate::workload::{Shared, connection};
use klamm_core::client::io::Address;
use klamm_core::time::{Instant, Now};
use klamm_core::wire::{Request, Response};

pub use crate::workload::connection::is_elsewhere;

/// What has come of it.
#[derive(Debug)]
pub enum Heard {
    /// Nothing to act on.
    Nothing,
    /// It may be asked.
    Ready,
    /// The answer; it may be asked again.
    Answer(Box<Response>),
    /// The question that was open will have no answer.
    Broken,
}

/// The connection. Envelopes pass through it unchanged.
#[derive(Debug)]
pub struct Line(pub(super) connection::Line);

impl Line {
    /// A connection to the first of `nodes`, made when it is first ticked.
    #[inline]
    #[must_use]
    pub fn new(nodes: Vec<Address>) -> Self {
        Self(connection::Line::new(nodes))
    }

    /// Whether it may be asked.
    #[inline]
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.0.is_ready()
    }

    /// Asks, which it must be ready for.
    #[inline]
    pub fn ask(&mut self, now: Now, version: i16, request: Request) {
        self.0.ask(now, version, request.widen());
    }

    /// This node does not lead what was asked for, or not any more: goes on at the next one. Where there is one node only, it goes on there.
    #[inline]
    pub fn elsewhere(&mut self, now: Now) {
        self.0.elsewhere(now);
    }

    /// How many nodes there are to ask.
    #[inline]
    #[must_use]
    pub fn nodes(&self) -> usize {
        self.0.nodes()
    }

    /// Nothing more is asked.
    #[inline]
    pub fn close(&mut self) {
        self.0.close();
    }

    /// Takes in what happened.
    #[inline]
    pub fn handle(&mut self, now: Now, input: ToClient) -> Heard {
        match self.0.handle(now, input.widen()) {
            connection::Heard::Nothing => Heard::Nothing,
            connection::Heard::Ready => Heard::Ready,
            connection::Heard::Answer(it) => Heard::Answer(Box::new(Response::from_current(None, *it))),
            connection::Heard::Broken => Heard::Broken,
        }
    }

    /// The next thing to do.
    #[inline]
    pub fn poll(&mut self) -> Option<FromClient> {
        self.0.poll().map(FromClient::from_current)
    }

    /// When to tick it.
    #[inline]
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.0.deadline()
    }
}

impl Shared {
    /// Whether the node at the other end may be a former leader that does not know it yet.
    #[inline]
    #[must_use]
    pub fn may_be_deposed(&self, line: &Line, now: Instant) -> bool {
        self.may_be_stale_leader(&line.0, now)
    }
}
