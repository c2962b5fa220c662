//! The state of each replica, and all its transitions. The other files report what has happened,
//! and ask here what they may do (docs/internals/adr/0008).
//!
//! A replica's log is in exactly one [`LogState`], at first `Opening`. Only an `Online` replica is
//! leader or follower. Any transition that is not in this table is a bug.
//!
//! | [`Event`] | From | To |
//! |---|---|---|
//! | `Open` | any other | `Online` |
//! | `Reopen` | `Online`, `DiskFull`, `NoSnapshots`, `WrittenOff(NoSnapshots)` | `Opening` |
//! | `Truncate` | `Online`, `DiskFull` | `Truncating` |
//! | `Replace` | `Online`, `Opening`, `Replacing`, `DiskFull`, `WrittenOff` | `Replacing` |
//! | `AdoptProducers` | `Online` | `Replacing` |
//! | `Switch` | `Online` | `Moving` |
//! | `RunOutOfSpace` | any | `DiskFull` |
//! | `LoseDirectory` | any | `Unavailable` |
//! | `LoseLog` | any | `Unreadable` |
//! | `LoseSnapshots` | any | `NoSnapshots` |
//! | `WriteOff` | `Online`, `Unreadable` | `WrittenOff(Files)` |
//! | `WriteOff` | `NoSnapshots` | `WrittenOff(NoSnapshots)` |
//!
//! A log that was online until its write-off goes from `Files` through `Unsynced` to `Synced`, and
//! back to `Files` if the sync fails or the log is taken for use.
//!
//! Three facts are independent of that state and of each other. A repaired log can be corrupt
//! elsewhere, and so can one that is replacing its predecessor.
//!
//! | Fact | Begins | Ends |
//! |---|---|---|
//! | corruption | a read of the online log fails | the log is replaced, or truncated below it |
//! | repaired | startup finds the marker of a repair | it is elected, or its log is replaced |
//! | replaced segments | `Replace`, or startup finds them | the last one is deleted |
//!
//! What must be known before a replica exists is on disk, by folder name: whether a log may have
//! missed tombstones (`at_risk.rs`), and which of two logs is stale (`stale_logs.rs`).

use super::METADATA;
use klamm_log::log::producers::SNAPSHOTS_LOST;
use klamm_log::log::{Log, replaced};
use klamm_log::partition::{Corruption, LogOperation, Loss, Partition, Role};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, Offset, PartitionId};
use klamm_protocol::time::Instant;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum LogState {
    /// The store is creating or recovering the log.
    Opening,
    #[default]
    Online,
    /// `leader` is the broker that it fetched from, and probably will again.
    Truncating { leader: Option<BrokerId> },
    /// The log restarts empty, or saves its producers. `awaits_checkpoint` is the new start offset,
    /// as long as the log start checkpoint may still hold a higher one.
    Replacing { leader: Option<BrokerId>, awaits_checkpoint: Option<Offset> },
    /// The future log has caught up, and the switch to it is being made durable. While it is copied
    /// the replica is `Online`.
    Moving,
    /// The operation is repeated when there is space.
    DiskFull(LogOperation),
    /// The directory has failed, or the replica's folder is in doubt. It takes an operator and a
    /// restart.
    Unavailable,
    /// The log is too corrupt to open, or was lost with a directory.
    Unreadable,
    /// The records are intact, but all producer snapshots are lost.
    NoSnapshots,
    /// The controller no longer counts on this replica.
    WrittenOff(Remains),
}

/// What a replica that was written off could go back to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Remains {
    /// Nothing, without a restart or a repair.
    Files,
    NoSnapshots,
    Unsynced(Box<Log>),
    Synced(Box<Log>),
}

/// The strings say why the replica is offline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Open,
    Reopen,
    Truncate,
    Replace { awaits_checkpoint: Option<Offset> },
    AdoptProducers,
    Switch,
    RunOutOfSpace(LogOperation),
    LoseDirectory(String),
    LoseLog(String),
    LoseSnapshots,
    WriteOff(String),
}

impl LogState {
    /// `leader` is the broker that the replica has fetched from until now.
    fn after(&self, event: &Event, leader: Option<BrokerId>) -> Option<Self> {
        use LogState::{DiskFull, NoSnapshots, Online, Opening, Replacing, Unreadable, WrittenOff};
        Some(match (event, self) {
            (Event::Open, Online) => return None,
            (Event::Open, _) => Online,
            (
                Event::Reopen,
                Online | DiskFull(_) | NoSnapshots | WrittenOff(Remains::NoSnapshots),
            ) => Opening,
            (Event::Truncate, Online | DiskFull(_)) => Self::Truncating { leader },
            // From `Opening`: a metadata log that is corrupt at startup.
            (
                &Event::Replace { awaits_checkpoint },
                Online | Opening | Replacing { .. } | DiskFull(_) | WrittenOff(_),
            ) => Replacing { leader, awaits_checkpoint },
            (Event::AdoptProducers, Online) => Replacing { leader, awaits_checkpoint: None },
            (Event::Switch, Online) => Self::Moving,
            (Event::RunOutOfSpace(operation), _) => DiskFull(*operation),
            (Event::LoseDirectory(_), _) => Self::Unavailable,
            (Event::LoseLog(_), _) => Unreadable,
            (Event::LoseSnapshots, _) => NoSnapshots,
            (Event::WriteOff(_), Online | Unreadable) => WrittenOff(Remains::Files),
            (Event::WriteOff(_), NoSnapshots) => WrittenOff(Remains::NoSnapshots),
            _ => return None,
        })
    }

    /// What `Role::Offline` shows of this state.
    fn loss(&self) -> Option<Loss> {
        match self {
            Self::DiskFull(_) => Some(Loss::DiskFull),
            Self::Unavailable => Some(Loss::Directory),
            Self::Unreadable | Self::NoSnapshots => Some(Loss::Log),
            Self::WrittenOff(_) => Some(Loss::Replaceable),
            Self::Opening
            | Self::Online
            | Self::Truncating { .. }
            | Self::Replacing { .. }
            | Self::Moving => None,
        }
    }

    pub(super) fn lacks_snapshots(&self) -> bool {
        matches!(self, Self::NoSnapshots | Self::WrittenOff(Remains::NoSnapshots))
    }
}

impl Event {
    fn into_reason(self) -> Option<String> {
        match self {
            Self::RunOutOfSpace(_) => Some("the disk is full".to_owned()),
            Self::LoseSnapshots => Some(SNAPSHOTS_LOST.to_owned()),
            Self::LoseDirectory(why) | Self::LoseLog(why) | Self::WriteOff(why) => Some(why),
            Self::Open
            | Self::Reopen
            | Self::Truncate
            | Self::Replace { .. }
            | Self::AdoptProducers
            | Self::Switch => None,
        }
    }
}

/// The segments that a replaced log has left on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReplacedSegments {
    /// The high watermark of the old log. Until the new one reaches it, or the leader's, the
    /// metadata may show an ISR from before the restart.
    pub(super) goal: Offset,
    pub(super) deleted_below: Offset,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ReplicaState {
    log: LogState,
    /// The log has been in `DiskFull` since it was last online.
    has_run_out_of_space: bool,
    is_repaired: bool,
    replaced: Option<ReplacedSegments>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ReplicaStates {
    /// A replica in the default state has no entry.
    states: SortedMap<PartitionId, ReplicaState>,
    /// The replicas with a `Partition::corruption`, which every replica fetch lists. Each has the
    /// last time since the discovery that a replica which could take over was seen.
    corrupt: SortedMap<PartitionId, Option<Instant>>,
}

impl ReplicaStates {
    pub(super) fn add(&mut self, id: PartitionId) {
        self.states.insert(id, ReplicaState { log: LogState::Opening, ..Default::default() });
    }

    pub(super) fn remove(&mut self, id: PartitionId) {
        self.states.remove(&id);
        self.corrupt.remove(&id);
    }

    fn update<R>(&mut self, id: PartitionId, change: impl FnOnce(&mut ReplicaState) -> R) -> R {
        let state = self.states.entry(id).or_default();
        let result = change(state);
        if *state == ReplicaState::default() {
            self.states.remove(&id);
        }
        result
    }

    pub(super) fn get(&self, id: PartitionId) -> &LogState {
        self.states.get(&id).map_or(&LogState::Online, |state| &state.log)
    }

    pub(super) fn not_online(&self) -> impl Iterator<Item = (PartitionId, &LogState)> {
        let all = self.states.iter().map(|(id, state)| (*id, &state.log));
        all.filter(|(_, log)| **log != LogState::Online)
    }

    pub(super) fn has_run_out_of_space(&self, id: PartitionId) -> bool {
        self.states.get(&id).is_some_and(|state| state.has_run_out_of_space)
    }

    /// Makes a transition of the table.
    pub(super) fn apply(&mut self, partition: &Partition, event: &Event) {
        let is_replica = partition.id != METADATA;
        let leader = partition.follower().filter(|_| is_replica).and_then(|it| it.leader);
        self.update(partition.id, |state| {
            let Some(next) = state.log.after(event, leader) else {
                panic!("the log of {} is {:?}, and cannot {event:?}", partition.folder(), state.log)
            };
            state.has_run_out_of_space |= matches!(next, LogState::DiskFull(_));
            state.has_run_out_of_space &= next != LogState::Online;
            state.log = next;
        });
        if matches!(event, Event::Replace { .. }) {
            self.add_replaced_segments(partition);
        }
    }

    /// Applies any event but `Open`, and returns the replica's next role. The store operations that
    /// are in flight will be ignored.
    pub(super) fn close(&mut self, partition: &mut Partition, event: Event) -> Role {
        self.apply(partition, &event);
        partition.incarnation += 1;
        match self.get(partition.id).loss().zip(event.into_reason()) {
            Some((loss, why)) => Role::Offline { why, loss },
            None => Role::Opening,
        }
    }

    /// The log start checkpoint no longer holds up a replacement.
    pub(super) fn on_start_uncheckpointed(&mut self, id: PartitionId) {
        self.update(id, |state| {
            if let LogState::Replacing { awaits_checkpoint, .. } = &mut state.log {
                *awaits_checkpoint = None;
            }
        });
    }

    fn remains_mut(&mut self, id: PartitionId) -> Option<&mut Remains> {
        let LogState::WrittenOff(remains) = &mut self.states.get_mut(&id)?.log else { return None };
        Some(remains)
    }

    /// Keeps the log of a replica that was just written off.
    pub(super) fn keep_log(&mut self, id: PartitionId, log: Log) {
        *self.remains_mut(id).expect("it was written off") = Remains::Unsynced(Box::new(log));
    }

    /// `synced` is `None` if the sync has failed. Returns whether the kept log is now usable.
    pub(super) fn on_kept_log_synced(&mut self, id: PartitionId, synced: Option<Offset>) -> bool {
        let Some(remains @ Remains::Unsynced(_)) = self.remains_mut(id) else { return false };
        if let Remains::Unsynced(mut log) = std::mem::replace(remains, Remains::Files)
            && synced == Some(log.end())
        {
            log.on_written(log.end());
            log.on_synced(log.end());
            *remains = Remains::Synced(log);
        }
        matches!(remains, Remains::Synced(_))
    }

    /// The kept log, if it is usable. `Event::Open` must follow.
    pub(super) fn take_kept_log(&mut self, id: PartitionId) -> Option<Log> {
        let remains = self.remains_mut(id).filter(|it| matches!(it, Remains::Synced(_)))?;
        let Remains::Synced(log) = std::mem::replace(remains, Remains::Files) else { return None };
        Some(*log)
    }

    pub(super) fn corrupt(&self) -> impl Iterator<Item = PartitionId> {
        self.corrupt.keys().copied()
    }

    pub(super) fn is_corrupt(&self, id: PartitionId) -> bool {
        self.corrupt.contains_key(&id)
    }

    /// Returns `false` if exactly this corruption is known.
    pub(super) fn add_corruption(&mut self, partition: &mut Partition, found: Corruption) -> bool {
        if !partition.has_corruption() {
            self.corrupt.insert(partition.id, None);
        }
        partition.corruption.replace(found) != Some(found)
    }

    /// When a replica that could take over from a corrupt one was last seen.
    pub(super) fn peer_seen(&self, id: PartitionId) -> Option<Instant> {
        *self.corrupt.get(&id)?
    }

    pub(super) fn on_peer_seen(&mut self, id: PartitionId, now: Instant) {
        if let Some(seen) = self.corrupt.get_mut(&id) {
            *seen = Some(now);
        }
    }

    /// Forgets a corrupt batch that `operation` removes.
    pub(super) fn on_submitted(&mut self, partition: &mut Partition, operation: LogOperation) {
        let is_removed = |corruption: &mut Corruption| match operation {
            LogOperation::Truncate { to } => corruption.at >= to,
            LogOperation::Create | LogOperation::Restart { .. } => true,
            LogOperation::Reopen => false,
        };
        if partition.corruption.take_if(is_removed).is_some() {
            self.corrupt.remove(&partition.id);
        }
    }

    pub(super) fn is_repaired(&self, id: PartitionId) -> bool {
        self.states.get(&id).is_some_and(|state| state.is_repaired)
    }

    /// Returns whether it was marked as repaired before.
    pub(super) fn set_repaired(&mut self, id: PartitionId, is_repaired: bool) -> bool {
        self.update(id, |state| std::mem::replace(&mut state.is_repaired, is_repaired))
    }

    pub(super) fn replaced(&self) -> impl Iterator<Item = (PartitionId, ReplacedSegments)> {
        self.states.iter().filter_map(|(id, state)| Some((*id, state.replaced?)))
    }

    pub(super) fn has_replaced_segments(&self, id: PartitionId) -> bool {
        self.states.get(&id).is_some_and(|state| state.replaced.is_some())
    }

    /// Call this before the replica's high watermark is reset.
    pub(super) fn add_replaced_segments(&mut self, partition: &Partition) {
        if partition.id == METADATA {
            return;
        }
        let high = partition.high_watermark();
        self.update(partition.id, |state| {
            let goal = state.replaced.map_or(high, |earlier| earlier.goal.max(high));
            state.replaced = Some(ReplacedSegments { goal, deleted_below: Offset::ZERO });
        });
    }

    pub(super) fn on_leader_high_watermark(&mut self, id: PartitionId, high: Offset) {
        if let Some(segments) = self.states.get_mut(&id).and_then(|it| it.replaced.as_mut()) {
            segments.goal = segments.goal.min(high);
        }
    }

    pub(super) fn on_replaced_deleted(&mut self, id: PartitionId, below: Offset) {
        self.update(id, |state| {
            let left = state.replaced.filter(|_| below != replaced::ALL);
            state.replaced = left.map(|it| ReplacedSegments { deleted_below: below, ..it });
        });
    }

    /// Asserts that what a `Partition` shows matches its state.
    pub(super) fn check(&self, partition: &Partition) {
        let state = self.get(partition.id);
        let is_consistent = match &partition.role {
            Role::Leader(_) | Role::Follower(_) => *state == LogState::Online,
            Role::Offline { loss, .. } => state.loss() == Some(*loss),
            Role::Opening => *state != LogState::Online && state.loss().is_none(),
        };
        assert!(
            is_consistent,
            "the role of {} does not match the state of its log, {state:?}",
            partition.folder()
        );
        assert!(
            partition.corruption.is_some() == self.is_corrupt(partition.id),
            "{} must be listed as corrupt exactly if it is",
            partition.folder()
        );
    }
}

#[cfg(test)]
mod tests;
