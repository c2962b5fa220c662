//! The requests of transactional producers, and which state of their transactional id explains
//! which response.

use super::transactions::{Producer, State, Status};
use klamm_core::broker::batches_of;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{PartitionIndex, ProducerId};
use klamm_protocol::{Request, Response};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Init,
    Add,
    /// Records or offsets, which a leader verifies with the coordinator.
    Write,
    End {
        is_commit: bool,
        is_v2: bool,
    },
}

#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) id: String,
    pub(super) producer: Producer,
    pub(super) kind: Kind,
}

/// One result in a response.
#[derive(Clone, Debug)]
pub(super) struct Outcome {
    pub(super) code: E,
    partition: Option<(String, PartitionIndex)>,
    granted: Option<Producer>,
}

impl Operation {
    #[expect(clippy::wildcard_enum_match_arm, reason = "only transactional requests")]
    pub(super) fn of(version: i16, request: &Request) -> Option<Self> {
        let (id, producer, kind) = match request {
            Request::InitProducerId(it) => {
                (it.transactional_id.as_ref()?, (it.producer_id, it.producer_epoch), Kind::Init)
            }
            Request::AddPartitionsToTxn(it) if version <= 3 => (
                &it.v3_and_below_transactional_id,
                (it.v3_and_below_producer_id, it.v3_and_below_producer_epoch),
                Kind::Add,
            ),
            Request::AddOffsetsToTxn(it) => {
                (&it.transactional_id, (it.producer_id, it.producer_epoch), Kind::Add)
            }
            Request::TxnOffsetCommit(it) => {
                (&it.transactional_id, (it.producer_id, it.producer_epoch), Kind::Write)
            }
            Request::Produce(it) => {
                (it.transactional_id.as_ref()?, only_producer(request)?, Kind::Write)
            }
            Request::EndTxn(it) => (
                &it.transactional_id,
                (it.producer_id, it.producer_epoch),
                Kind::End { is_commit: it.committed, is_v2: version >= 5 },
            ),
            _ => return None,
        };
        Some(Self { id: id.clone(), producer, kind })
    }

    pub(super) fn is_new_instance(&self) -> bool {
        self.kind == Kind::Init && self.producer.0 == ProducerId::NONE
    }

    /// Whether it can make a coordinator write this decision or new epoch.
    pub(super) fn may_cause(&self, state: &State) -> bool {
        match (self.kind, state.status) {
            // A new producer id starts at epoch 0, whichever producer has asked.
            (Kind::Init, Status::Empty) if state.value.producer_epoch.0 == 0 => true,
            (Kind::Init, Status::Empty | Status::Prepare { is_commit: false }) => {
                self.is_new_instance() || state.succeeds(self.producer)
            }
            (Kind::End { .. }, Status::Prepare { .. }) => self.has_ended(state),
            _ => false,
        }
    }

    /// Whether `state` has the decision that this `EndTxn` asks for. In version 2 that bumps the
    /// epoch.
    fn has_ended(&self, state: &State) -> bool {
        let Kind::End { is_commit, is_v2 } = self.kind else { return false };
        let is_bumped =
            state.succeeds(self.producer) && state.value.client_transaction_version >= 2;
        state.decision() == Some(is_commit)
            && if is_v2 { is_bumped } else { state.producer() == self.producer }
    }

    /// Whether `state` explains a success or a fatal error. Other errors do not depend on it.
    pub(super) fn is_explained(&self, outcome: &Outcome, state: &State) -> bool {
        let is_current = state.producer() == self.producer && state.status != Status::Dead;
        let is_ongoing = is_current && state.status == Status::Ongoing;
        let is_included =
            outcome.partition.as_ref().map(|(topic, index)| state.includes((topic, *index)));
        match (outcome.code, self.kind) {
            (E::NONE, Kind::Init) => {
                state.status == Status::Empty && outcome.granted == Some(state.producer())
            }
            (E::NONE, Kind::Add) => is_ongoing && is_included != Some(false),
            (E::NONE, Kind::End { .. }) => self.has_ended(state),
            (E::INVALID_PRODUCER_ID_MAPPING, _) => {
                state.status == Status::Dead || state.value.producer_id != self.producer.0
            }
            (E::PRODUCER_FENCED | E::INVALID_PRODUCER_EPOCH, _) => {
                !is_current && !self.is_new_instance() && !self.has_ended(state)
            }
            (E::INVALID_TXN_STATE | E::TRANSACTION_ABORTABLE, Kind::Write) => {
                !is_ongoing || is_included != Some(true)
            }
            (E::INVALID_TXN_STATE | E::TRANSACTION_ABORTABLE, Kind::End { .. }) => {
                !is_ongoing && !self.has_ended(state)
            }
            (E::INVALID_TXN_STATE | E::TRANSACTION_ABORTABLE, Kind::Init | Kind::Add) => false,
            _ => true,
        }
    }
}

/// The producer of a Produce request, if all batches are transactional and have the same one.
fn only_producer(request: &Request) -> Option<Producer> {
    let headers = batches_of(request)
        .into_iter()
        .map(|batch| Some(*batch.ok()?.header()).filter(|header| header.is_transactional()));
    headers
        .map(|header| header.map(|it| (it.producer_id, it.producer_epoch)))
        .reduce(|one, other| one.filter(|_| one == other))?
}

#[expect(clippy::wildcard_enum_match_arm, reason = "only transactional requests")]
pub(super) fn outcomes(response: &Response) -> Vec<Outcome> {
    let plain = |code| Outcome { code, partition: None, granted: None };
    let at = |topic: &str, index, code| Outcome {
        partition: Some((topic.to_owned(), index)),
        ..plain(code)
    };
    match response {
        Response::InitProducerId(it) => vec![Outcome {
            granted: Some((it.producer_id, it.producer_epoch)),
            ..plain(it.error_code)
        }],
        Response::AddOffsetsToTxn(it) => vec![plain(it.error_code)],
        Response::EndTxn(it) => vec![plain(it.error_code)],
        Response::TxnOffsetCommit(it) => it
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .map(|it| plain(it.error_code))
            .collect(),
        Response::AddPartitionsToTxn(it) => (it.results_by_topic_v3_and_below.iter())
            .flat_map(|topic| {
                topic
                    .results_by_partition
                    .iter()
                    .map(|it| at(&topic.name, it.partition_index, it.partition_error_code))
            })
            .collect(),
        Response::Produce(it) => (it.responses.iter())
            .flat_map(|topic| {
                topic.partition_responses.iter().map(|it| at(&topic.name, it.index, it.error_code))
            })
            .collect(),
        _ => Vec::new(),
    }
}
