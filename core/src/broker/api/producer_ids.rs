//! Producer ids, for `InitProducerId` and for the transaction coordinator. They come from a block
//! that the controller has recorded for this broker, so none is issued twice.
//!
//! As in Kafka (KIP-730), the rest of a block is lost when the broker stops.

use crate::broker::context::{CallOutcome, Calls, Context, Deadline, TimerKind, Timers};
use crate::broker::io::Lane;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::ConnId;
use klamm_protocol::id::{CallId, ProducerEpoch, ProducerId};
use klamm_protocol::request::Token;
use klamm_protocol::wire::api::allocate_producer_ids::AllocateProducerIdsRequest;
use klamm_protocol::wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

const RETRY: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Retry;

impl TimerKind for Retry {
    fn reason(self) -> &'static str {
        "retry of a producer id allocation"
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ProducerIdManager {
    /// What is left of the current block.
    ids: Range<i64>,
    waiting: VecDeque<Token>,
    /// The transaction coordinator has found the block empty.
    is_wanted: bool,
    calls: Calls<()>,
    timers: Timers<Retry>,
}

impl ProducerIdManager {
    /// `InitProducerId` without a transactional id.
    pub(crate) fn handle(&mut self, cx: &mut Context, token: Token, body: &InitProducerIdRequest) {
        let has_id_or_epoch_only =
            (body.producer_id == ProducerId::NONE) != (body.producer_epoch == ProducerEpoch(-1));
        if has_id_or_epoch_only {
            return cx.reply(
                token,
                InitProducerIdResponse {
                    error_code: ErrorCode::INVALID_REQUEST,
                    producer_epoch: ProducerEpoch(-1),
                    ..Default::default()
                },
            );
        }
        self.waiting.push_back(token);
        self.issue(cx);
    }

    /// An id for the transaction coordinator. If there is none, a block is requested for the next
    /// time.
    pub(crate) fn take(&mut self, cx: &mut Context) -> Option<ProducerId> {
        let id = self.ids.next().map(ProducerId);
        self.prefetch(cx);
        id
    }

    /// Requests a block if the current one is empty.
    pub(crate) fn prefetch(&mut self, cx: &mut Context) {
        if self.ids.is_empty() && !std::mem::replace(&mut self.is_wanted, true) {
            self.issue(cx);
        }
    }

    /// Serves the waiting requests from the current block, and asks for another block if it runs
    /// out.
    fn issue(&mut self, cx: &mut Context) {
        while let Some((token, id)) =
            self.waiting.front().and_then(|token| Some((*token, self.ids.next()?)))
        {
            self.waiting.pop_front();
            cx.reply(
                token,
                InitProducerIdResponse {
                    producer_id: ProducerId(id),
                    producer_epoch: ProducerEpoch(0),
                    ..Default::default()
                },
            );
        }
        if (self.waiting.is_empty() && !self.is_wanted) || !self.calls.is_empty() {
            return;
        }
        let request = AllocateProducerIdsRequest {
            broker_id: cx.me(),
            broker_epoch: cx.status().broker_epoch().unwrap_or(-1),
        };
        if !self.calls.send_to_controller(cx, Lane::Control, request, ()) {
            self.timers.set(cx, RETRY, Retry);
        }
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(crate) fn on_response(&mut self, cx: &mut Context, call: CallId, outcome: CallOutcome) {
        self.calls.take(call);
        match outcome {
            Ok(Response::AllocateProducerIds(block))
                if block.error_code == ErrorCode::NONE && block.producer_id_len > 0 =>
            {
                let start = block.producer_id_start.0;
                assert!(self.ids.end <= start, "a block of producer ids overlaps the previous one");
                (self.ids, self.is_wanted) =
                    (start..start + i64::from(block.producer_id_len), false);
                self.issue(cx);
            }
            Ok(_) | Err(_) => drop(self.timers.set(cx, RETRY, Retry)),
        }
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context) {
        while self.timers.pop_expired(cx).is_some() {
            self.issue(cx);
        }
    }

    /// The connection of each request that it holds.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.waiting.iter().map(|token| token.conn)
    }
}
