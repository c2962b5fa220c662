//! The share partitions in one partition of `__share_group_state`: plans the record of an
//! operation, and replays records.

use super::state::{self, ARCHIVING, ShareKey, State, StateOp, StateResult};
use crate::runtime::CoordinatorShard;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::Malformed;
use klamm_protocol::wire::batch::BatchHeader;
use klamm_protocol::wire::record::Payload;
use klamm_protocol::wire::records::share::{
    ShareSnapshotKey, ShareSnapshotValue, ShareStateRecord, ShareUpdateValue,
};
use klamm_protocol::{probe, required};

/// Estimated memory of a share partition without its group id and batches, and of one batch.
const ENTRY_BYTES: usize = 256;
const BATCH_BYTES: usize = 24;
/// The batches of one share partition. A leader's window is much smaller.
const BATCHES_MAX: usize = 100_000;

#[derive(Clone, Debug)]
struct Entry {
    state: State,
    snapshot_epoch: i32,
    /// Whether a leader has read it since it was initialized.
    is_used: bool,
}

impl Entry {
    fn bytes(&self, key: &ShareKey) -> usize {
        ENTRY_BYTES + key.group.len() + BATCH_BYTES * self.state.batches.len()
    }
}

/// What the coordinator's memory limit still allows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    pub(super) for_new: bool,
    pub(super) for_growth: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Shard {
    entries: SortedMap<ShareKey, Entry>,
    /// Those with records that wait for their dead letters.
    archiving: SortedSet<ShareKey>,
    bytes: usize,
    /// The records in the log, apart from those that are being pruned.
    pub(super) records: usize,
    /// Whether it has appended snapshots that are not committed yet.
    pub(super) is_pruning: bool,
}

impl CoordinatorShard for Shard {
    fn replay_record(&mut self, _: &BatchHeader, record: &Payload) -> Result<(), Malformed> {
        self.records += 1;
        if let Some(record) = ShareStateRecord::decode(record)? {
            self.replay(&record);
        }
        Ok(())
    }

    fn free_next(&mut self) -> Option<usize> {
        self.entries.pop_first().map(|_| 1)
    }
}

impl Shard {
    /// The share partitions whose topic exists.
    pub(super) fn count(&self, exists: impl Fn(PartitionId) -> bool) -> usize {
        self.entries.keys().filter(|key| exists(key.id)).count()
    }

    pub(super) fn archiving(&self) -> &SortedSet<ShareKey> {
        &self.archiving
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Describes the first share partition whose state is not the same in `other`.
    pub(super) fn difference(&self, other: &Self) -> Option<String> {
        self.entries.keys().chain(other.entries.keys()).find_map(|key| {
            let [own, others] =
                [self, other].map(|it| it.entries.get(key).map(|entry| &entry.state));
            (own != others).then(|| format!("{own:?} of {key} becomes {others:?}"))
        })
    }

    /// The record that an operation needs, if any. An operation that is repeated needs none.
    pub(super) fn plan(
        &self,
        now: Timestamp,
        key: &ShareKey,
        op: &StateOp,
        capacity: Capacity,
    ) -> Result<Option<ShareStateRecord>, ErrorCode> {
        let entry = self.entries.get(key);
        match op {
            StateOp::Initialize { epoch, start } => {
                let epoch = *epoch;
                let start = Offset::UNKNOWN.max(*start);
                match entry {
                    _ if epoch < 0 => return Err(ErrorCode::INVALID_REQUEST),
                    Some(entry) if epoch < entry.state.epoch => {
                        return Err(ErrorCode::FENCED_STATE_EPOCH);
                    }
                    // A delayed copy of the request must not undo the progress since the first.
                    Some(entry)
                        if epoch == entry.state.epoch
                            && (entry.is_used || start == entry.state.start) =>
                    {
                        return Ok(None);
                    }
                    None if !capacity.for_new => return Err(ErrorCode::GROUP_MAX_SIZE_REACHED),
                    Some(_) | None => {}
                }
                let state = State {
                    epoch,
                    start,
                    completed: if start == Offset::UNKNOWN { -1 } else { 0 },
                    ..State::default()
                };
                Ok(Some(snapshot(
                    now,
                    key,
                    entry.map_or(0, |entry| entry.snapshot_epoch.wrapping_add(1)),
                    &state,
                )))
            }
            StateOp::Read(epoch) => {
                let entry = fence(entry, *epoch)?;
                entry.plan_update(
                    key,
                    &State { leader_epoch: *epoch, batches: Vec::new(), ..entry.state },
                    capacity,
                )
            }
            StateOp::Write(new) if new.epoch < 0 => Err(ErrorCode::INVALID_REQUEST),
            StateOp::Write(new) => {
                let entry = fence(entry, new.leader_epoch)?;
                // A group that is deleted and created again repeats its state epochs. Its leader
                // has then not read the new state.
                let was_read = required!(ShareWriteUnread, entry.is_used);
                if new.epoch != entry.state.epoch || !was_read {
                    probe!("a write of share state from before a reset is fenced");
                    return Err(ErrorCode::FENCED_STATE_EPOCH);
                }
                entry.plan_update(key, new, capacity)
            }
            StateOp::Delete => Ok(entry.map(|_| ShareStateRecord::Snapshot(record_key(key), None))),
            StateOp::Summary | StateOp::EndOffset => Ok(None),
        }
    }

    /// The result of an operation whose record has been replayed.
    pub(super) fn result(&self, key: &ShareKey, op: &StateOp) -> StateResult {
        Ok(match self.entries.get(key) {
            Some(entry) if matches!(op, StateOp::Read(_)) => entry.state.clone(),
            Some(entry) => State { batches: Vec::new(), ..entry.state },
            None => State { start: Offset::UNKNOWN, completed: -1, ..State::default() },
        })
    }

    /// A snapshot of each share partition, or a tombstone if its topic is deleted.
    pub(super) fn plan_snapshots(
        &self,
        now: Timestamp,
        exists: impl Fn(PartitionId) -> bool,
    ) -> Vec<ShareStateRecord> {
        let record = |(key, entry): (&ShareKey, &Entry)| match exists(key.id) {
            true => snapshot(
                now,
                key,
                if entry.is_used { entry.snapshot_epoch.wrapping_add(1) } else { 0 },
                &entry.state,
            ),
            false => ShareStateRecord::Snapshot(record_key(key), None),
        };
        self.entries.iter().map(record).collect()
    }

    pub(super) fn replay(&mut self, record: &ShareStateRecord) {
        let (ShareStateRecord::Snapshot(key, _) | ShareStateRecord::Update(key, _)) = record;
        let key = ShareKey {
            id: PartitionId { topic: key.topic_id, index: key.partition },
            group: key.group_id.as_str().into(),
        };
        let before = self.entries.remove(&key);
        self.bytes -= before.as_ref().map_or(0, |entry| entry.bytes(&key));
        let after = match record {
            ShareStateRecord::Snapshot(_, value) => value.as_ref().map(|it| {
                let epoch = it.state_epoch;
                let start = it.start_offset;
                let completed = it.delivery_complete_count;
                let batches = state::merge(it.state_batches.iter(), start);
                let state =
                    State { epoch, leader_epoch: it.leader_epoch, start, completed, batches };
                Entry {
                    // After pruning, the log begins with a snapshot whose epoch is 0 only if it was
                    // not read.
                    is_used: before.map_or(it.snapshot_epoch != 0, |old| {
                        old.is_used && old.state.epoch == epoch
                    }),
                    snapshot_epoch: it.snapshot_epoch,
                    state,
                }
            }),
            // Without an entry, its snapshot was pruned and a newer one follows.
            ShareStateRecord::Update(_, Some(it)) => {
                before.map(|Entry { state: old, snapshot_epoch, .. }| {
                    let start = if it.start_offset == Offset::UNKNOWN {
                        old.start
                    } else {
                        it.start_offset
                    };
                    let batches = state::merge(old.batches.iter().chain(&it.state_batches), start);
                    let leader_epoch = old.leader_epoch.max(it.leader_epoch);
                    let completed = it.delivery_complete_count;
                    Entry {
                        state: State { epoch: old.epoch, leader_epoch, start, completed, batches },
                        snapshot_epoch,
                        is_used: true,
                    }
                })
            }
            ShareStateRecord::Update(_, None) => before,
        };
        self.archiving.remove(&key);
        if let Some(entry) = after {
            if entry.state.batches.iter().any(|batch| batch.delivery_state == ARCHIVING) {
                self.archiving.insert(key.clone());
            }
            self.bytes += entry.bytes(&key);
            self.entries.insert(key, entry);
        }
    }
}

impl Entry {
    /// The record has only the batches that differ from the stored ones.
    fn plan_update(
        &self,
        key: &ShareKey,
        new: &State,
        capacity: Capacity,
    ) -> Result<Option<ShareStateRecord>, ErrorCode> {
        let old = &self.state;
        // A write that has timed out can arrive after a later one.
        let (start, completed) = (old.start, old.completed).max((new.start, new.completed));
        let mut batches = state::merge(old.batches.iter().chain(&new.batches), start);
        if batches.len() > BATCHES_MAX || !new.batches.iter().all(state::is_valid) {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        if batches.len() > old.batches.len() && !capacity.for_growth {
            return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
        }
        let position = |first| old.batches.binary_search_by_key(&first, |batch| batch.first_offset);
        batches.retain(|batch| {
            !position(batch.first_offset).is_ok_and(|at| old.batches[at] == *batch)
        });
        let leader_epoch = old.leader_epoch.max(new.leader_epoch);
        if self.is_used
            && batches.is_empty()
            && (start, completed, leader_epoch) == (old.start, old.completed, old.leader_epoch)
        {
            return Ok(None);
        }
        let snapshot_epoch = self.snapshot_epoch;
        let value = ShareUpdateValue {
            snapshot_epoch,
            leader_epoch,
            start_offset: start,
            delivery_complete_count: completed,
            state_batches: batches,
        };
        Ok(Some(ShareStateRecord::Update(record_key(key), Some(value))))
    }
}

/// The entry, if it is initialized and no later leader has read it.
fn fence(entry: Option<&Entry>, epoch: LeaderEpoch) -> Result<&Entry, ErrorCode> {
    let entry = entry.filter(|_| epoch.0 >= 0).ok_or(ErrorCode::INVALID_REQUEST)?;
    if epoch < entry.state.leader_epoch {
        return Err(ErrorCode::FENCED_LEADER_EPOCH);
    }
    Ok(entry)
}

fn record_key(key: &ShareKey) -> ShareSnapshotKey {
    ShareSnapshotKey {
        group_id: key.group.to_string(),
        topic_id: key.id.topic,
        partition: key.id.index,
    }
}

fn snapshot(
    now: Timestamp,
    key: &ShareKey,
    snapshot_epoch: i32,
    state: &State,
) -> ShareStateRecord {
    let value = ShareSnapshotValue {
        snapshot_epoch,
        state_epoch: state.epoch,
        leader_epoch: state.leader_epoch,
        start_offset: state.start,
        delivery_complete_count: state.completed,
        create_timestamp: now,
        write_timestamp: now,
        state_batches: state.batches.clone(),
    };
    ShareStateRecord::Snapshot(record_key(key), Some(value))
}
