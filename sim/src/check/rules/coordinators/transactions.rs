//! Transactions, as the committed records of `__transaction_state` and of their partitions show
//! them. The two must agree at every commit.

use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{PartitionIndex, ProducerEpoch, ProducerId};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::marker::Marker;
use klamm_protocol::wire::records::transaction::TransactionLogValue;
use std::fmt;

pub(super) type Producer = (ProducerId, ProducerEpoch);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Empty,
    Ongoing,
    Prepare {
        is_commit: bool,
    },
    Complete {
        is_commit: bool,
    },
    /// The id has expired.
    Dead,
}

/// One record of a transactional id.
#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) status: Status,
    pub(crate) value: TransactionLogValue,
}

impl State {
    pub(super) fn of(value: Option<TransactionLogValue>) -> Self {
        let status = match value.as_ref().map(|value| value.transaction_status) {
            Some(0) => Status::Empty,
            Some(1) => Status::Ongoing,
            Some(number @ (2 | 3)) => Status::Prepare { is_commit: number == 2 },
            Some(number @ (4 | 5)) => Status::Complete { is_commit: number == 4 },
            _ => Status::Dead,
        };
        Self {
            status,
            value: value.unwrap_or_else(|| TransactionLogValue {
                producer_id: ProducerId::NONE,
                ..Default::default()
            }),
        }
    }

    pub(super) fn producer(&self) -> Producer {
        (self.value.producer_id, self.value.producer_epoch)
    }

    /// Whether it has the epoch after this one.
    pub(super) fn succeeds(&self, (id, epoch): Producer) -> bool {
        self.producer() == (id, ProducerEpoch(epoch.0.saturating_add(1)))
    }

    /// Whether its transaction commits, once that is decided.
    pub(super) fn decision(&self) -> Option<bool> {
        if let Status::Prepare { is_commit } | Status::Complete { is_commit } = self.status {
            Some(is_commit)
        } else {
            None
        }
    }

    fn partitions(&self) -> impl Iterator<Item = (&str, PartitionIndex)> {
        let topics = self.value.transaction_partitions.iter().flatten();
        topics.flat_map(|topic| topic.partition_ids.iter().map(|index| (&*topic.topic, *index)))
    }

    pub(super) fn includes(&self, partition: (&str, PartitionIndex)) -> bool {
        self.partitions().any(|other| other == partition)
    }

    fn may_follow(&self, before: &Self) -> bool {
        use Status::{Complete, Dead, Empty, Ongoing, Prepare};
        let is_same = self.producer() == before.producer();
        let is_bumped = self.succeeds(before.producer());
        let is_rotated =
            before.value.producer_epoch.0 >= i16::MAX - 1 && self.value.producer_epoch.0 == 0;
        let continues = before.partitions().all(|partition| self.includes(partition))
            && self.value.transaction_start_timestamp_ms
                == before.value.transaction_start_timestamp_ms;
        match (before.status, self.status) {
            (Dead, Empty) | (Empty | Complete { .. }, Dead) => true,
            (Empty | Complete { .. }, Empty) => is_same || is_bumped || is_rotated,
            (Empty | Complete { .. }, Ongoing) => is_same,
            (Empty | Complete { .. }, Prepare { is_commit }) => is_bumped && !is_commit,
            (Ongoing, Ongoing) => is_same && continues,
            (Ongoing, Prepare { .. }) => {
                (is_bumped || (is_same && self.value.client_transaction_version < 2)) && continues
            }
            (Prepare { .. }, Complete { .. }) => {
                (is_same || is_rotated) && self.decision() == before.decision()
            }
            _ => false,
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?}, producer {}, epoch {}",
            self.status, self.value.producer_id.0, self.value.producer_epoch.0
        )?;
        self.partitions().try_for_each(|(topic, index)| write!(f, ", {topic}-{index}"))
    }
}

#[derive(Debug, Default)]
pub(super) struct Transactions {
    /// Each id's partition of `__transaction_state`, and all its states.
    ids: SortedMap<String, (PartitionId, Vec<State>)>,
    owners: SortedMap<ProducerId, String>,
    /// If a producer's last batch in a partition is a marker, its epoch. `None` while a transaction
    /// is open there.
    markers: SortedMap<(PartitionId, ProducerId), Option<ProducerEpoch>>,
}

impl Transactions {
    pub(super) fn home(&self, id: &str) -> Option<PartitionId> {
        self.ids.get(id).map(|(home, _)| *home)
    }

    pub(super) fn history(&self, id: &str) -> &[State] {
        self.ids.get(id).map_or(&[], |(_, states)| states)
    }

    /// A record of `__transaction_state` is committed.
    pub(super) fn on_state(&mut self, home: PartitionId, id: &str, state: State) -> Verdict {
        let states = &mut self.ids.entry(id.to_owned()).or_insert((home, Vec::new())).1;
        let unknown = State::of(None);
        let before = states.last().unwrap_or(&unknown);
        if !state.may_follow(before) {
            return Err(format!(
                "illegal transition of transactional id {id} from [{before}] to [{state}]"
            ));
        }
        self.owners.entry(state.value.producer_id).or_insert_with(|| id.to_owned());
        states.push(state);
        Ok(())
    }

    /// A transactional batch or a marker is committed.
    pub(super) fn on_batch(
        &mut self,
        topic: &str,
        partition: PartitionId,
        batch: &Batch,
    ) -> Verdict {
        let header = batch.header();
        let marker = Marker::of(batch);
        let producer = (header.producer_id, header.producer_epoch);
        let was_open =
            self.markers.insert((partition, producer.0), marker.map(|marker| marker.epoch))
                == Some(None);
        let history = self.owners.get(&producer.0).map_or(&[][..], |id| self.history(id));
        let matches = |state: &State, status| {
            (state.status, state.producer()) == (status, producer)
                && state.includes((topic, partition.index))
        };
        let is_valid = match (marker, history) {
            // A repeated marker ends nothing.
            (Some(_), _) if !was_open => true,
            (Some(Marker { is_commit, .. }), [.., state]) => {
                matches(state, Status::Prepare { is_commit })
            }
            (None, [.., state, State { status: Status::Prepare { .. }, .. }] | [.., state]) => {
                matches(state, Status::Ongoing)
            }
            (_, []) => false,
        };
        if is_valid {
            return Ok(());
        }
        let what = marker.map_or("transactional batch", |marker| {
            if marker.is_commit { "commit marker" } else { "abort marker" }
        });
        let offset = header.base_offset;
        let epoch = producer.1.0;
        let state = klamm_explore::show::or_none(history.last());
        Err(format!(
            "the {what} at offset {offset}, of epoch {epoch}, does not belong to its \
             coordinator's transaction [{state}]"
        ))
    }

    /// A coordinator completes the transaction of `id`. `resolve` leaves out partitions whose
    /// committed records are not known.
    pub(super) fn check_complete(
        &self,
        id: &str,
        resolve: impl Fn(&str, PartitionIndex) -> Option<PartitionId>,
    ) -> Verdict {
        let prepared =
            self.history(id).last().filter(|state| matches!(state.status, Status::Prepare { .. }));
        let state = prepared.ok_or_else(|| {
            format!("the transaction of {id} was completed before its decision was committed")
        })?;
        let (producer, epoch) = state.producer();
        let is_unmarked =
            |partition| self.markers.get(&(partition, producer)).copied().flatten() < Some(epoch);
        state
            .partitions()
            .find(|(topic, index)| resolve(topic, *index).is_some_and(is_unmarked))
            .map_or(Ok(()), |(topic, index)| {
                Err(format!(
                    "the transaction of {id} was completed without a committed marker in \
                     {topic}-{index} [{state}]"
                ))
            })
    }
}
