//! What each operation does to a transactional id. Source: Kafka's `TransactionCoordinator`,
//! KIP-98, KIP-360 and KIP-890.

use super::state::{Partitions, Producer, Status, Transaction};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{ProducerEpoch, ProducerId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::{guard, mutant, probe};

/// A request about one transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Starts a new incarnation. A producer that has one names it as `current`.
    Init {
        /// The producer's `transaction.timeout.ms`.
        timeout_ms: i32,
        /// The producer id and epoch to bump (KIP-360).
        current: Option<Producer>,
    },
    /// Adds partitions to the transaction, which begins with the first.
    Add {
        /// The producer that sent the request.
        producer: Producer,
        /// The partitions to add.
        partitions: Partitions,
        /// Whether the request follows transaction version 2 (KIP-890).
        is_v2: bool,
    },
    /// Asks for the partitions of the producer's open transaction.
    Verify {
        /// The producer that sent the request.
        producer: Producer,
        /// The partitions to check.
        partitions: Partitions,
    },
    /// Commits or aborts the transaction.
    End {
        /// The producer that sent the request.
        producer: Producer,
        /// Whether it commits rather than aborts.
        is_commit: bool,
        /// Whether the request follows transaction version 2 (KIP-890).
        is_v2: bool,
    },
    /// Returns the current state.
    Describe,
}

/// The result of an operation that has succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The incarnation to use from here on.
    Producer(Producer),
    /// Those of the partitions that are not in the transaction.
    Missing(Partitions),
    /// The state of the transactional id.
    Description(Box<Transaction>),
}

/// What an operation does.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Step {
    /// The new state, if it changes.
    pub(super) write: Option<Transaction>,
    /// `None`: the operation must be repeated when the transaction is complete.
    pub(super) reply: Option<Reply>,
}

const WAIT: Result<Step, ErrorCode> = Ok(Step { write: None, reply: None });

fn reply(reply: Reply) -> Result<Step, ErrorCode> {
    Ok(Step { write: None, reply: Some(reply) })
}

fn write(next: Transaction, reply: Reply) -> Result<Step, ErrorCode> {
    Ok(Step { write: Some(next), reply: Some(reply) })
}

/// What the rules need besides the state.
pub(super) struct Rules<'a> {
    pub(super) wall: Timestamp,
    /// Whether the cluster is at transaction version 2.
    pub(super) is_v2: bool,
    /// An unused producer id.
    pub(super) spare_id: &'a mut Option<ProducerId>,
}

impl Rules<'_> {
    pub(super) fn apply(
        &mut self,
        known: Option<&Transaction>,
        operation: &Operation,
    ) -> Result<Step, ErrorCode> {
        match (operation, known) {
            (Operation::Init { timeout_ms, .. }, None) => {
                let producer = self.new_producer()?;
                write(Transaction::new(producer, *timeout_ms), Reply::Producer(producer))
            }
            (Operation::Describe, None) => Err(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND),
            (Operation::Add { .. } | Operation::Verify { .. } | Operation::End { .. }, None) => {
                Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING)
            }
            (Operation::Init { timeout_ms, current }, Some(txn)) => {
                self.init(txn, *timeout_ms, *current)
            }
            (Operation::Add { producer, partitions, is_v2 }, Some(txn)) => {
                self.add(txn, *producer, partitions, *is_v2)
            }
            (Operation::Verify { producer, partitions }, Some(txn)) => {
                verify(txn, *producer, partitions)
            }
            (Operation::End { producer, is_commit, is_v2: false }, Some(txn)) => {
                end(txn, *producer, *is_commit)
            }
            (Operation::End { producer, is_commit, is_v2: true }, Some(txn)) => {
                self.end_v2(txn, *producer, *is_commit)
            }
            (Operation::Describe, Some(txn)) => reply(Reply::Description(Box::new(txn.clone()))),
        }
    }

    /// Clients retry the error, by which time the broker has another block of ids.
    fn new_producer(&mut self) -> Result<Producer, ErrorCode> {
        Ok(Producer {
            id: self.spare_id.take().ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?,
            epoch: ProducerEpoch(0),
        })
    }

    fn init(
        &mut self,
        txn: &Transaction,
        timeout_ms: i32,
        current: Option<Producer>,
    ) -> Result<Step, ErrorCode> {
        let is_retry = current.is_some() && current == txn.retrying;
        if !is_retry && current.is_some_and(|current| current != txn.producer) {
            return Err(ErrorCode::PRODUCER_FENCED);
        }
        if matches!(txn.status, Status::Prepare { .. }) {
            return WAIT;
        }
        let is_ongoing = txn.status == Status::Ongoing;
        if is_ongoing && is_retry {
            return Err(ErrorCode::PRODUCER_FENCED);
        }
        if guard!(InitPidNoAbort, is_ongoing) {
            probe!("a new producer instance aborts the transaction of its predecessor");
            return Ok(Step {
                write: Some(Transaction { retrying: current, ..self.fence(txn) }),
                reply: None,
            });
        }
        let mut producer = if is_retry { txn.producer } else { txn.producer.bumped() };
        let mut previous_id = txn.previous_id;
        if producer.epoch > Producer::LAST_EPOCH {
            probe!("a transactional id whose epochs are used up gets a new producer id");
            producer = self.new_producer()?;
            previous_id = txn.producer.id;
        }
        write(
            Transaction {
                previous_id,
                retrying: current,
                ..Transaction::new(producer, timeout_ms)
            },
            Reply::Producer(producer),
        )
    }

    /// Aborts an ongoing transaction and fences its producer. The markers have a higher epoch, so
    /// the producer cannot continue it.
    pub(super) fn fence(&self, txn: &Transaction) -> Transaction {
        Transaction {
            producer: txn.producer.bumped(),
            // Otherwise a timeout is fatal to the producer, as in Kafka.
            retrying: self.is_v2.then_some(txn.producer),
            status: Status::Prepare { is_commit: false },
            is_v2: self.is_v2,
            ..txn.clone()
        }
    }

    fn add(
        &self,
        txn: &Transaction,
        producer: Producer,
        partitions: &Partitions,
        is_v2: bool,
    ) -> Result<Step, ErrorCode> {
        let is_completing = matches!(txn.status, Status::Prepare { .. });
        if is_completing && producer.id == txn.next_id && producer.id != ProducerId::NONE {
            return WAIT;
        }
        check_producer(txn, producer)?;
        let missing = missing(txn, partitions);
        mutant!(Tv2CompleteRace, let is_completing = is_completing && !missing.is_empty());
        if is_completing {
            return WAIT;
        }
        if txn.is_open() && missing.is_empty() {
            return reply(Reply::Missing(missing));
        }
        let started = if txn.status == Status::Ongoing { txn.started } else { self.wall };
        let mut next = Transaction { status: Status::Ongoing, started, is_v2, ..txn.clone() };
        for (topic, indexes) in missing {
            next.partitions.entry(topic).or_default().extend(indexes);
        }
        write(next, Reply::Missing(Partitions::new()))
    }

    /// The request of a retry has the epoch before the current one, so it cannot be mistaken for
    /// the end of the next transaction.
    fn end_v2(
        &mut self,
        txn: &Transaction,
        producer: Producer,
        is_commit: bool,
    ) -> Result<Step, ErrorCode> {
        let has_rotated = producer.id == txn.previous_id
            && producer.epoch == Producer::LAST_EPOCH
            && txn.producer.epoch == ProducerEpoch(0);
        // If the last transaction did not bump the epoch, a new instance did, and this is its
        // predecessor.
        let is_retry = txn.is_v2 && (has_rotated || producer.bumped() == txn.producer);
        mutant!(LateEndTxn, let producer = if is_retry { txn.producer } else { producer });
        match txn.status {
            Status::Prepare { is_commit: decided } | Status::Complete { is_commit: decided }
                if is_retry =>
            {
                let next = if txn.next_id == ProducerId::NONE {
                    txn.producer
                } else {
                    Producer { id: txn.next_id, epoch: ProducerEpoch(0) }
                };
                return match (decided == is_commit, next.epoch <= Producer::LAST_EPOCH) {
                    (false, _) => Err(ErrorCode::INVALID_TXN_STATE),
                    (true, false) => Err(ErrorCode::PRODUCER_FENCED),
                    (true, true) => reply(Reply::Producer(next)),
                };
            }
            Status::Prepare { .. } if producer == txn.producer || producer.id == txn.next_id => {
                return WAIT;
            }
            Status::Empty | Status::Ongoing | Status::Prepare { .. } | Status::Complete { .. } => {
                check_producer(txn, producer)?
            }
        }
        // A producer aborts when it does not know whether its first batch has begun the
        // transaction.
        if txn.status != Status::Ongoing && is_commit {
            return Err(ErrorCode::INVALID_TXN_STATE);
        }
        let started = if txn.status == Status::Ongoing { txn.started } else { self.wall };
        let producer = txn.producer.bumped();
        let retrying = Some(txn.producer);
        let mut next = Transaction {
            producer,
            retrying,
            status: Status::Prepare { is_commit },
            started,
            is_v2: true,
            ..txn.clone()
        };
        if producer.epoch <= Producer::LAST_EPOCH {
            return write(next, Reply::Producer(producer));
        }
        probe!("a transaction ends with the last epoch of its producer id");
        let successor = self.new_producer()?;
        next.next_id = successor.id;
        write(next, Reply::Producer(successor))
    }
}

/// The state of a transaction whose markers are all written.
pub(super) fn complete(txn: &Transaction, is_commit: bool) -> Transaction {
    let mut next = Transaction {
        status: Status::Complete { is_commit },
        partitions: Partitions::new(),
        next_id: ProducerId::NONE,
        ..*txn
    };
    if txn.next_id != ProducerId::NONE {
        next.producer = Producer { id: txn.next_id, epoch: ProducerEpoch(0) };
        next.previous_id = txn.producer.id;
    }
    next
}

fn check_producer(txn: &Transaction, producer: Producer) -> Result<(), ErrorCode> {
    if producer.id != txn.producer.id {
        return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    }
    if producer.epoch != txn.producer.epoch || producer.epoch > Producer::LAST_EPOCH {
        probe!("the transaction coordinator rejects a fenced producer");
        return Err(ErrorCode::PRODUCER_FENCED);
    }
    Ok(())
}

fn missing(txn: &Transaction, partitions: &Partitions) -> Partitions {
    let mut missing = partitions.clone();
    missing.retain(|topic, indexes| {
        indexes
            .retain(|index| !txn.partitions.get(topic).is_some_and(|added| added.contains(index)));
        !indexes.is_empty()
    });
    missing
}

fn verify(
    txn: &Transaction,
    producer: Producer,
    partitions: &Partitions,
) -> Result<Step, ErrorCode> {
    check_producer(txn, producer)?;
    if matches!(txn.status, Status::Prepare { .. }) {
        return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
    }
    reply(Reply::Missing(missing(txn, partitions)))
}

/// In the original protocol all transactions of a producer share an epoch, so a delayed request
/// ends whichever is ongoing (KAFKA-17754).
fn end(txn: &Transaction, producer: Producer, is_commit: bool) -> Result<Step, ErrorCode> {
    check_producer(txn, producer)?;
    match txn.status {
        Status::Ongoing => write(
            Transaction { status: Status::Prepare { is_commit }, is_v2: false, ..txn.clone() },
            Reply::Producer(producer),
        ),
        Status::Prepare { is_commit: decided } | Status::Complete { is_commit: decided }
            if decided == is_commit =>
        {
            reply(Reply::Producer(producer))
        }
        Status::Empty | Status::Prepare { .. } | Status::Complete { .. } => {
            Err(ErrorCode::INVALID_TXN_STATE)
        }
    }
}
