//! The transaction coordinator's state machine, for both versions of the protocol (KIP-98 and
//! KIP-890).
//!
//! The model writes a transaction's markers at once. The action that ends a transaction waits until
//! the coordinator has done so too.

mod rules;

use super::admin::{Operation, Resource};
use super::cluster::OFFSETS_TOPIC;
use super::differences::{Difference, KafkaDefect};
use super::rule::{Call, Rejection, Verdict, check};
use super::{Model, TopicPartition};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{ProducerEpoch, ProducerId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use klamm_protocol::wire::api::txn_offset_commit::TxnOffsetCommitRequest;
use klamm_protocol::wire::records::marker::Marker;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) type Producer = (ProducerId, ProducerEpoch);
pub(crate) const NO_PRODUCER: Producer = (ProducerId::NONE, ProducerEpoch(-1));

#[derive(Clone, Debug, Default)]
pub(crate) struct Transactions {
    pub by_id: BTreeMap<String, Transaction>,
    /// The ids of the producers that have no transactional id.
    pub idempotent: Vec<ProducerId>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Transaction {
    pub producer: Producer,
    pub state: State,
    pub partitions: BTreeSet<TopicPartition>,
    /// True from the end of a transaction until a response shows that it is complete.
    pub has_markers_in_flight: bool,
    /// The epoch with which a retry of the last epoch bump is recognized.
    previous_epoch: Option<ProducerEpoch>,
    /// Whether the last transaction ended in version 2 of the protocol.
    is_version_2: bool,
    timeout_ms: i32,
    /// `None` until a response has shown it.
    started: Option<Timestamp>,
}

/// The variants have Kafka's names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Empty,
    Ongoing,
    CompleteCommit,
    CompleteAbort,
}

/// What a partition's leader asks the coordinator before a transaction's first write.
#[derive(Clone, Copy)]
pub(super) enum Enlistment {
    Add,
    /// Fails with this error if the client has not added the partition.
    Verify(ErrorCode),
}

impl Enlistment {
    /// For a request whose API adds partitions from version `adds_from`. The version before that
    /// introduced `TRANSACTION_ABORTABLE`.
    pub(super) fn of(version: i16, adds_from: i16) -> Self {
        match version - adds_from {
            0.. => Self::Add,
            -1 => Self::Verify(ErrorCode::TRANSACTION_ABORTABLE),
            _ => Self::Verify(ErrorCode::INVALID_TXN_STATE),
        }
    }
}

impl Transactions {
    fn current(&mut self, id: &str, producer: Producer) -> Result<&mut Transaction, ErrorCode> {
        let transaction = self
            .by_id
            .get_mut(id)
            .filter(|it| it.producer.0 == producer.0)
            .ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        check(transaction.producer == producer, ErrorCode::PRODUCER_FENCED).map(|()| transaction)
    }

    fn add(
        &mut self,
        id: &str,
        producer: Producer,
        partitions: Vec<TopicPartition>,
    ) -> Result<(), ErrorCode> {
        let transaction = self.current(id, producer)?;
        if transaction.state != State::Ongoing {
            (transaction.state, transaction.started, transaction.has_markers_in_flight) =
                (State::Ongoing, None, false);
        }
        transaction.partitions.extend(partitions);
        Ok(())
    }
}

/// Replaces `PRODUCER_FENCED` for clients that do not know it.
fn without_fenced(error: ErrorCode) -> ErrorCode {
    if error == ErrorCode::PRODUCER_FENCED { ErrorCode::INVALID_PRODUCER_EPOCH } else { error }
}

impl Model {
    /// Verifies that the group's partition of the offsets topic is in the transaction, or adds it
    /// from version 5.
    pub(crate) fn verify_offset_commit(
        &mut self,
        request: &TxnOffsetCommitRequest,
        version: i16,
    ) -> Result<(), ErrorCode> {
        let partition =
            (OFFSETS_TOPIC.to_owned(), self.cluster.offsets_partition(&request.group_id));
        self.enlist(
            &request.transactional_id,
            (request.producer_id, request.producer_epoch),
            partition,
            Enlistment::of(version, 5),
        )
    }

    pub(super) fn enlist(
        &mut self,
        id: &str,
        producer: Producer,
        partition: TopicPartition,
        how: Enlistment,
    ) -> Result<(), ErrorCode> {
        let result = match how {
            Enlistment::Add => self.transactions.add(id, producer, vec![partition]),
            Enlistment::Verify(error) => self
                .transactions
                .current(id, producer)
                .and_then(|it| check(it.partitions.contains(&partition), error)),
        };
        result.map_err(without_fenced)
    }

    /// The error to expect from a transactional write, given the one that its own version calls
    /// for.
    pub(crate) fn verification_error(&self, expected: ErrorCode, actual: ErrorCode) -> ErrorCode {
        let are_alike = [expected, actual].iter().all(|it| {
            [ErrorCode::INVALID_TXN_STATE, ErrorCode::TRANSACTION_ABORTABLE].contains(it)
        });
        if are_alike && self.tolerates(KafkaDefect::SharedVerificationVersion) {
            actual
        } else {
            expected
        }
    }

    pub(super) fn has_markers_in_flight(&self, id: &str) -> bool {
        self.transactions.by_id.get(id).is_some_and(|it| it.has_markers_in_flight)
    }

    /// Allows `CONCURRENT_TRANSACTIONS` while the previous transaction is being completed.
    pub(super) fn excuse_markers(&self, id: &str, actual: ErrorCode) -> Verdict {
        if actual == ErrorCode::CONCURRENT_TRANSACTIONS && self.has_markers_in_flight(id) {
            return Err(Rejection::Transient("transaction markers are being written"));
        }
        Ok(())
    }

    fn authorize_transaction(&self, operation: Operation, id: &str) -> Result<(), ErrorCode> {
        check(
            self.allows(operation, Resource::TransactionalId, id),
            ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        )
    }

    fn coordinates_transaction(&self, call: &Call, id: &str) -> Result<(), ErrorCode> {
        check(self.cluster.transaction_coordinator(id) == call.broker, ErrorCode::NOT_COORDINATOR)
    }

    fn init_producer(
        &mut self,
        request: &InitProducerIdRequest,
        call: &Call,
        actual: &InitProducerIdResponse,
    ) -> Result<Producer, ErrorCode> {
        if let Some(id) = &request.transactional_id {
            self.authorize_transaction(Operation::Write, id)?;
        }
        check(
            (request.producer_id.0 == -1) == (request.producer_epoch.0 == -1),
            ErrorCode::INVALID_REQUEST,
        )?;
        let Some(id) = &request.transactional_id else {
            self.transactions.idempotent.extend(Some(actual.producer_id).filter(|id| id.0 >= 0));
            return Ok((actual.producer_id, ProducerEpoch(0)));
        };
        let timeout_ms = request.transaction_timeout_ms;
        let max_timeout_ms = self.cluster.number("transaction.max.timeout.ms", 900_000);
        check(
            (1..=max_timeout_ms).contains(&timeout_ms.into()),
            ErrorCode::INVALID_TRANSACTION_TIMEOUT,
        )?;
        self.coordinates_transaction(call, id)?;

        let known = self.transactions.by_id.get(id).cloned();
        let claimed = Some(request.producer_epoch).filter(|epoch| epoch.0 != -1 && known.is_some());
        if let Some(Transaction { producer, state, .. }) = known {
            check(
                claimed.is_none() || request.producer_id == producer.0,
                ErrorCode::PRODUCER_FENCED,
            )?;
            if state == State::Ongoing {
                self.abort_for_init(id, call, producer.1, claimed, actual)?;
            }
        }
        let transaction = self
            .transactions
            .by_id
            .entry(id.clone())
            .or_insert(Transaction { producer: NO_PRODUCER, ..Default::default() });
        let mut producer = transaction.producer;
        if producer.0 == ProducerId::NONE {
            producer.0 = actual.producer_id;
        }
        if claimed.is_none_or(|it| it == producer.1) {
            producer.1.0 += 1;
        } else {
            // The previous epoch is not in the coordinator's log.
            let is_forgotten = call.after_reload && !actual.error_code.is_none();
            check(
                claimed == transaction.previous_epoch && !is_forgotten,
                ErrorCode::PRODUCER_FENCED,
            )?;
        }
        *transaction = Transaction {
            producer,
            previous_epoch: claimed,
            timeout_ms,
            started: Some(Timestamp::NONE),
            ..Default::default()
        };
        Ok(producer)
    }

    /// Aborts the ongoing transaction of `epoch` for an InitProducerId that claims the epoch
    /// `claimed`. Fails unless the coordinator has waited for the markers.
    fn abort_for_init(
        &mut self,
        id: &str,
        call: &Call,
        epoch: ProducerEpoch,
        claimed: Option<ProducerEpoch>,
        actual: &InitProducerIdResponse,
    ) -> Result<(), ErrorCode> {
        check(
            claimed.is_none_or(|it| it == epoch)
                || !self.differs(Difference::StaleInitKeepsTransaction),
            ErrorCode::PRODUCER_FENCED,
        )?;
        self.complete(id, call, false, true);
        let is_version_2 = self.cluster.feature("transaction.version") >= 2;
        let waits = self.differs(Difference::WaitsForMarkers);
        if let Some(transaction) = self.transactions.by_id.get_mut(id) {
            transaction.previous_epoch =
                if waits { claimed } else { is_version_2.then_some(epoch) };
            transaction.is_version_2 = is_version_2;
        }
        let has_waited = waits && actual.error_code != ErrorCode::CONCURRENT_TRANSACTIONS;
        check(has_waited, ErrorCode::CONCURRENT_TRANSACTIONS)
    }

    fn end_transaction(
        &mut self,
        id: &str,
        producer: Producer,
        is_commit: bool,
        call: &Call,
    ) -> Result<Producer, ErrorCode> {
        self.authorize_transaction(Operation::Write, id)?;
        self.coordinates_transaction(call, id)?;
        // From version 5, each transaction ends with an epoch bump, so a retry has the previous
        // epoch.
        let bumps = call.version >= 5;
        let after = (producer.0, ProducerEpoch(producer.1.0 + i16::from(bumps)));
        let may_be_stale = self.tolerates(KafkaDefect::StaleEndTxnSucceeds);
        if let Ok(Transaction {
            state: state @ (State::CompleteCommit | State::CompleteAbort),
            is_version_2,
            ..
        }) = self.transactions.current(id, after)
            && (!bumps || *is_version_2 || may_be_stale)
        {
            return check(
                (*state == State::CompleteCommit) == is_commit,
                ErrorCode::INVALID_TXN_STATE,
            )
            .map(|()| after);
        }
        let transaction = self.transactions.current(id, producer)?;
        if transaction.state != State::Ongoing {
            check(bumps && !is_commit, ErrorCode::INVALID_TXN_STATE)?;
            transaction.started = None;
        }
        self.complete(id, call, is_commit, bumps);
        Ok(after)
    }

    fn complete(&mut self, id: &str, call: &Call, is_commit: bool, bumps: bool) {
        let transaction = self.transactions.by_id.get_mut(id).expect("the caller found it");
        if bumps {
            transaction.previous_epoch = Some(transaction.producer.1);
            transaction.producer.1.0 += 1;
        }
        transaction.state = if is_commit { State::CompleteCommit } else { State::CompleteAbort };
        (transaction.has_markers_in_flight, transaction.is_version_2) = (true, bumps);
        let (producer, epoch) = transaction.producer;
        for (topic, index) in std::mem::take(&mut transaction.partitions) {
            if topic == OFFSETS_TOPIC {
                self.complete_offsets(index, producer, is_commit);
            } else {
                self.append_marker(
                    &topic,
                    index,
                    Marker { producer, epoch, is_commit, coordinator_epoch: 0 },
                    call.sent.wall,
                );
            }
        }
    }
}
