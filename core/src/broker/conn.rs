//! One client connection: requests are decided in the order they came, and answered in that order.
//!
//! Only `Produce` overlaps: several may wait for their acks at once. Whatever else stands next is decided when everything before it is answered.

use super::record_check::Submitted;
use crate::broker::io::Effect;
use crate::id::{ConnId, CorrelationId, ListenerId};
use crate::request::Token;
use crate::time::Instant;
use crate::wire::{Request, RequestHeader, Response};
use std::collections::VecDeque;
use std::net::SocketAddr;

/// Produce requests of one connection that may wait at once; more stay undecided.
pub(super) const OVERLAP_MAX: usize = 64;

/// A request that is not decided yet.
#[derive(Clone, Debug)]
pub(super) struct Undecided {
    pub(super) header: RequestHeader,
    pub(super) body: Request,
    pub(super) batches: Vec<Submitted>,
}

#[derive(Clone, Debug)]
enum Answer {
    Open,
    Ready(Box<Response>),
    Silent,
}

#[derive(Clone, Debug)]
struct Slot {
    correlation: CorrelationId,
    version: i16,
    produce: bool,
    answer: Answer,
}

/// A connection's requests.
#[derive(Clone, Debug)]
pub(super) struct Conn {
    pub(super) listener: ListenerId,
    pub(super) peer: SocketAddr,
    /// Each with the time it arrived.
    undecided: VecDeque<(Undecided, Instant)>,
    /// Decided, unanswered; the first one's number is `answered`.
    slots: VecDeque<Slot>,
    answered: u64,
}

impl Conn {
    pub(super) fn new(listener: ListenerId, peer: SocketAddr) -> Self {
        Self { listener, peer, undecided: VecDeque::new(), slots: VecDeque::new(), answered: 0 }
    }

    pub(super) fn push(&mut self, request: Undecided, now: Instant) {
        self.undecided.push_back((request, now));
    }

    /// The first undecided request, and the time it arrived.
    pub(super) fn front_mut(&mut self) -> Option<&mut (Undecided, Instant)> {
        self.undecided.front_mut()
    }

    /// Whether the next request waits for nothing before it, and is none of those that `may` be decided.
    pub(super) fn waits_in_vain(&self, may: impl Fn(&Request) -> bool) -> bool {
        self.slots.is_empty() && self.undecided.front().is_some_and(|(request, _)| !may(&request.body))
    }

    /// The next request to decide and the time it arrived, if its turn has come.
    pub(super) fn due(&self) -> Option<&(Undecided, Instant)> {
        let front = self.undecided.front()?;
        let produce = matches!(front.0.body, Request::Produce(_));
        let is_due = self.slots.is_empty() || (produce && self.slots.len() < OVERLAP_MAX && self.slots.iter().all(|slot| slot.produce));
        is_due.then_some(front)
    }

    /// Takes the request that is due.
    pub(super) fn next(&mut self, conn: ConnId) -> Option<(Token, Undecided)> {
        let (request, _) = self.undecided.pop_front()?;
        let produce = matches!(request.body, Request::Produce(_));
        let token = Token { conn, seq: self.answered + self.slots.len() as u64 };
        self.slots.push_back(Slot {
            correlation: request.header.correlation,
            version: request.header.version,
            produce,
            answer: Answer::Open,
        });
        Some((token, request))
    }

    /// Answers a request (`None`: without a response), and sends what is now at the front.
    pub(super) fn answer(&mut self, token: Token, response: Option<Response>, effects: &mut VecDeque<Effect>) {
        let at = usize::try_from(token.seq - self.answered).expect("fewer slots than usize");
        let slot = self.slots.get_mut(at).expect("a request is answered once, after it was decided");
        assert!(matches!(slot.answer, Answer::Open), "{token:?} is answered twice");
        slot.answer = response.map_or(Answer::Silent, |body| Answer::Ready(Box::new(body)));
        while self.slots.front().is_some_and(|slot| !matches!(slot.answer, Answer::Open)) {
            let slot = self.slots.pop_front().expect("looked at above");
            self.answered += 1;
            effects.push_back(match slot.answer {
                Answer::Ready(body) => {
                    Effect::Reply { conn: token.conn, correlation: slot.correlation, version: slot.version, body: *body }
                }
                Answer::Silent | Answer::Open => Effect::Done { conn: token.conn, correlation: slot.correlation },
            });
        }
    }
}
