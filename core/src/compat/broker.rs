//! The released inputs and effects of the broker.

use super::codec::RequestHeader;
use super::envelope;
use super::messages::{ApiKey, Request, Response};
use super::store::{StoreOp, Stored};
use crate::broker::io::{Fetched, Halt, Lane, Level, Peer, Unreachable};
use crate::broker::{self, Broker, ProduceBatches, RecordCheck};
use crate::id::{CallId, ConnId, CorrelationId, ListenerId, Ticket};
use crate::security::sasl::Verified;
use crate::store::StoreFault;
use crate::time::Now;
use crate::wire::api::produce::ProduceRequest;
use crate::wire::batch::{BadBatch, Batch};
use std::net::SocketAddr;

/// The released form of [`broker::Input`].
#[allow(missing_docs)]
#[derive(Clone, Debug, Hash)]
pub enum Input {
    Tick,
    Opened { conn: ConnId, listener: ListenerId, peer: SocketAddr },
    Request { conn: ConnId, header: RequestHeader, body: Request, batches: Vec<Result<Batch, BadBatch>> },
    Closed { conn: ConnId },
    Answer { call: CallId, outcome: Result<Response, Unreachable>, batches: Fetched },
    Stored { ticket: Ticket, outcome: Result<Stored, StoreFault> },
    Stop,
}

impl Input {
    /// What a released observer is shown of an input.
    #[doc(hidden)]
    #[inline]
    pub fn from_current(input: broker::Input) -> Option<Self> {
        use broker::Input as Current;
        Some(match input {
            Current::Tick => Self::Tick,
            Current::Opened { conn, listener, peer } => Self::Opened { conn, listener, peer },
            Current::Request { conn, header, body, batches } => {
                let body = Request::from_current(header.version, body).1;
                Self::Request { conn, header: RequestHeader::from_current(header), body, batches }
            }
            Current::Closed { conn } => Self::Closed { conn },
            Current::Answer { call, outcome, batches } => {
                Self::Answer { call, outcome: outcome.map(|body| Response::from_current(None, body)), batches }
            }
            Current::Stored { ticket, outcome } => Self::Stored { ticket, outcome: outcome.map(Stored::narrow).transpose()? },
            Current::Stop => Self::Stop,
            Current::Produce { conn, header, body, batches: _ } => {
                Self::Request { conn, header: RequestHeader::from_current(header), body: body.into(), batches: Vec::new() }
            }
            Current::RecordsChecked { .. }
            | Current::TokenVerified { .. }
            | Current::ConfigsValidated { .. }
            | Current::Remote { .. }
            | Current::Receiving { .. } => return None,
        })
    }
}

/// The released form of [`broker::Effect`].
#[allow(missing_docs)]
#[derive(Clone, Debug)]
pub enum Effect {
    Reply { conn: ConnId, correlation: CorrelationId, version: i16, body: Response },
    Done { conn: ConnId, correlation: CorrelationId },
    Mute { conn: ConnId },
    Unmute { conn: ConnId },
    Call { call: CallId, to: Peer, version: i16, body: Request },
    HangUp { call: CallId },
    Store { ticket: Ticket, op: StoreOp },
    Close { conn: ConnId, why: &'static str },
    Note { level: Level, text: String },
    Halt { why: Halt },
}

impl Effect {
    /// `None` is for an effect without a released form. The broker emits those only to a driver that has enabled their feature.
    #[doc(hidden)]
    #[inline]
    pub fn from_current(effect: broker::Effect) -> Option<Self> {
        use broker::Effect as Current;
        Some(match effect {
            Current::Reply { conn, correlation, version, body } => {
                let (released, body) = (envelope::released(body.api(), version).1, Response::from_current(Some(version), body));
                if released < 0 && matches!(&body, Response::Envelope(envelope) if envelope.response_data.is_none()) {
                    return Some(Self::Close { conn, why: "the response refers to files, which needs `Broker::poll_effect`" });
                }
                Self::Reply { conn, correlation, version: released, body }
            }
            Current::Done { conn, correlation } => Self::Done { conn, correlation },
            Current::Mute { conn } => Self::Mute { conn },
            Current::Unmute { conn } => Self::Unmute { conn },
            Current::Call { call, to, version, body } => {
                let (version, body) = Request::from_current(version, body);
                Self::Call { call, to, version, body }
            }
            Current::HangUp { call } => Self::HangUp { call },
            Current::Store { ticket, op } => Self::Store { ticket, op: StoreOp::narrow(op)? },
            Current::Close { conn, why } => Self::Close { conn, why },
            Current::Note { level, text } => Self::Note { level, text },
            Current::Halt { why } => Self::Halt { why },
            Current::Remote { .. } => return None,
        })
    }

    /// `None` for a call with a malformed envelope.
    #[doc(hidden)]
    #[inline]
    pub fn into_current(self) -> Option<broker::Effect> {
        use broker::Effect as Current;
        Some(match self {
            Self::Reply { conn, correlation, version, body } => {
                let (api, version) = envelope::current(body.api(), version);
                Current::Reply { conn, correlation, version, body: body.into_current(Some((api, version))) }
            }
            Self::Done { conn, correlation } => Current::Done { conn, correlation },
            Self::Mute { conn } => Current::Mute { conn },
            Self::Unmute { conn } => Current::Unmute { conn },
            Self::Call { call, to, version, body } => {
                let (version, body) = body.into_current(version).ok()?;
                Current::Call { call, to, version, body }
            }
            Self::HangUp { call } => Current::HangUp { call },
            Self::Store { ticket, op } => Current::Store { ticket, op: op.widen() },
            Self::Close { conn, why } => Current::Close { conn, why },
            Self::Note { level, text } => Current::Note { level, text },
            Self::Halt { why } => Current::Halt { why },
        })
    }
}

impl Broker {
    /// The released form of [`handle_input`](Self::handle_input).
    #[inline]
    pub fn handle(&mut self, now: Now, input: Input) {
        use broker::Input as Current;
        let input = match input {
            Input::Tick => Current::Tick,
            Input::Opened { conn, listener, peer } => Current::Opened { conn, listener, peer },
            Input::Request { conn, header, body, batches } => match body.into_current(header.version) {
                Ok((_, body)) => Current::Request { conn, header: header.into_current(), body, batches },
                Err(_) => {
                    self.close_connection(conn, "the request is malformed");
                    Current::Tick
                }
            },
            Input::Closed { conn } => Current::Closed { conn },
            Input::Answer { call, outcome, batches } => {
                Current::Answer { call, outcome: outcome.map(|body| body.into_current(self.api_of_call(call))), batches }
            }
            Input::Stored { ticket, outcome } => Current::Stored { ticket, outcome: outcome.map(Stored::widen) },
            Input::Stop => Current::Stop,
        };
        self.handle_input(now, input);
    }

    /// Handles [`broker::Input::Produce`].
    #[inline]
    pub fn handle_produce(&mut self, now: Now, conn: ConnId, header: RequestHeader, body: ProduceRequest, batches: ProduceBatches) {
        self.handle_input(now, broker::Input::Produce { conn, header: header.into_current(), body, batches });
    }

    /// Handles [`broker::Input::RecordsChecked`].
    #[inline]
    pub fn handle_checked(&mut self, now: Now, conn: ConnId, check: RecordCheck) {
        self.handle_input(now, broker::Input::RecordsChecked { conn, check: Box::new(check) });
    }

    /// Handles [`broker::Input::TokenVerified`].
    #[inline]
    pub fn handle_token(&mut self, now: Now, conn: ConnId, outcome: Result<Verified, String>) {
        self.handle_input(now, broker::Input::TokenVerified { conn, outcome });
    }

    /// The released form of [`poll_effect`](Self::poll_effect).
    #[inline]
    pub fn poll(&mut self) -> Option<Effect> {
        std::iter::from_fn(|| self.poll_effect()).find_map(Effect::from_current)
    }
}

/// The released form of [`broker::batches_of`].
#[inline]
#[must_use]
pub fn batches_of(body: &Request) -> Vec<Result<Batch, BadBatch>> {
    if let Request::Produce(body) = body { broker::produced_batches(body) } else { Vec::new() }
}

/// The released form of [`broker::fetched_of`].
#[inline]
#[must_use]
pub fn fetched_of(body: &Response) -> Fetched {
    if let Response::Fetch(body) = body { broker::fetched_batches(body) } else { Vec::new() }
}

/// The released form of [`broker::is_for_controller`].
#[inline]
#[must_use]
pub fn is_for_controller(lane: Lane, api: ApiKey, version: i16) -> bool {
    let (api, _) = envelope::current(api, version);
    broker::is_for_controller(lane, api) && !(envelope::is_needed(api) && matches!(lane, Lane::Control | Lane::Forward))
}
