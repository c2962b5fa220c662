//! Recovery from a corrupt metadata log (docs/adr/0008).
//!
//! ```text
//!   found at start:     save the floor ─► drop the log ─► fetch it from the leader ─► at the floor: apply it, stand for election again
//!   found while running: roll the segment ─► snapshot the image in memory ─► delete the log below the snapshot
//! ```

use super::Broker;
use super::boot::{METADATA, Phase};
use super::io::{Halt, Level};
use super::quorum::ELECTION_FILE;
use super::stored::Pending;
use crate::id::{LeaderEpoch, Offset};
use crate::log::Ops;
use crate::log::checkpoint::{RECOVERY_FLOOR_FILE, SYNCED_METADATA, decode_tail, encode_tail};
use crate::partition::Shape;
use crate::probe;
use crate::store::{StoreFault, StoreOp, Stored};
use bytes::Bytes;
use std::collections::BTreeMap;

/// How far the recovery of the metadata log has come.
#[derive(Clone, Debug)]
pub(super) struct MetadataRecovery {
    /// The last epoch and end offset of the log that was dropped, until the new one reaches them.
    floor: Option<(LeaderEpoch, Offset)>,
    /// The segments below this offset hold a corrupt batch, and are to be replaced by a snapshot.
    corrupt_below: Option<Offset>,
}

impl MetadataRecovery {
    /// Resumes a recovery that a restart interrupted.
    pub(super) fn new(saved: &BTreeMap<String, Bytes>) -> Self {
        Self { floor: saved.get(RECOVERY_FLOOR_FILE).and_then(|bytes| decode_tail(bytes)), corrupt_below: None }
    }

    pub(super) fn floor(&self) -> Option<(LeaderEpoch, Offset)> {
        self.floor
    }

    pub(super) fn wants_snapshot(&self) -> bool {
        self.corrupt_below.is_some()
    }
}

impl Broker {
    /// The metadata log cannot be loaded. Re-replicates it if that is safe, and halts otherwise.
    pub(super) fn recover_metadata(&mut self, why: String) {
        if self.phase == Phase::Stopping {
            return;
        }
        let log = self.partitions[&METADATA].open_log();
        let opened = log.map(|log| (self.metadata_epoch_of(log).unwrap_or_default(), log.end()));
        let synced = self.saved.get(SYNCED_METADATA).and_then(|bytes| decode_tail(bytes));
        // A voter must know how long its log was, and whom it voted for.
        let knows_promises = synced.or(opened).is_some() && self.saved.contains_key(ELECTION_FILE);
        if !self.knows_other_controllers() || (self.config.quorum.roles.controller && !knows_promises) {
            return self.halt(Halt::Metadata { why });
        }
        probe!("a corrupt metadata log is re-replicated");
        let snapshot = self.snapshots.newest_found().map(|id| (id.epoch, id.end));
        let floor = [opened, synced, snapshot, self.metadata_recovery.floor].into_iter().flatten().max().unwrap_or_default();
        self.metadata_recovery.floor = Some(floor);
        let at = self.snapshots.restoring.as_ref().map_or(self.admin.controller.applied(), |(id, _)| id.end);
        let text = format!("{why}; keeping its segments as *.corrupt and re-replicating offsets {at} to {} from the quorum", floor.1);
        self.note(Level::Error, text);
        let save = StoreOp::Save { dir: self.config.quorum.dir, name: RECOVERY_FLOOR_FILE.to_owned(), bytes: encode_tail(floor) };
        self.store(save, Pending::RecoveryFloor { at });
    }

    fn knows_other_controllers(&self) -> bool {
        let (me, quorum) = (&self.config.broker, &self.config.quorum);
        let is_mine = |host: &str, port| me.controllers.iter().any(|own| own.host == host && own.port == port);
        let has_fixed_voters = quorum.initial.version == 0 && !quorum.initial.voters.is_empty();
        quorum.initial.voters.iter().any(|voter| voter.voter_id != me.id)
            || (!has_fixed_voters && quorum.bootstrap.iter().any(|server| !is_mine(&server.host, server.port)))
    }

    /// The floor is durable, so the log can be dropped.
    pub(super) fn recovery_floor_saved(&mut self, at: Offset, outcome: &Result<Stored, StoreFault>) {
        if let Err(fault) = outcome {
            return self.halt(Halt::Metadata { why: format!("the recovery floor of the metadata log cannot be saved: {fault}") });
        }
        self.admin.controller.cut(self.admin.controller.applied());
        self.log_voters.clear();
        self.step_down(METADATA);
        let partition = self.partitions.get_mut(&METADATA).expect("the metadata log is never deleted");
        (partition.high, partition.life) = (at, partition.life + 1);
        self.shape(METADATA, Shape::Restart { at });
    }

    /// Whether the log is still shorter than the one that was dropped. Nothing is applied until then: an old image could delete replicas that a later
    /// one assigns to this broker again.
    pub(super) fn is_recovering_metadata(&mut self) -> bool {
        let Some(floor) = self.metadata_recovery.floor else { return false };
        let tail = self.metadata_tail();
        if (tail.epoch, tail.end) < floor {
            return true;
        }
        if tail.durable == tail.end {
            self.metadata_recovery.floor = None;
            self.note(Level::Info, format!("re-replicated the metadata log up to offset {}", tail.end));
            let dir = self.config.quorum.dir;
            self.store(StoreOp::Remove { dir, name: RECOVERY_FLOOR_FILE.to_owned() }, Pending::Small { dir });
        }
        false
    }

    /// A read found a corrupt batch in the metadata log of a running node, whose image in memory is intact.
    pub(super) fn replace_corrupt_metadata(&mut self, at: Offset, why: &str) {
        let Some(partition) = self.partitions.get_mut(&METADATA).filter(|_| !self.metadata_recovery.wants_snapshot()) else { return };
        let (dir, mut ops) = (partition.dir, Ops::default());
        let Some(log) = partition.open_log_mut().filter(|log| log.start() < log.end()) else { return };
        if log.segments().all().last().is_some_and(|active| active.base < log.end()) {
            log.roll(&mut ops);
        }
        self.metadata_recovery.corrupt_below = Some(log.end());
        probe!("a snapshot replaces a corrupt part of the metadata log");
        self.note(Level::Error, format!("the metadata log is corrupt at offset {at}: {why}; replacing it with a snapshot"));
        self.carry_out(METADATA, dir, ops);
        let newest = self.snapshots.ids().next_back();
        self.delete_corrupt_metadata(newest.map_or(Offset::ZERO, |id| id.end));
    }

    /// A snapshot up to `end` is on disk. If the log is corrupt, deletes it up to there, and takes another snapshot until that covers the corruption.
    pub(super) fn delete_corrupt_metadata(&mut self, end: Offset) {
        let Some(corrupt_below) = self.metadata_recovery.corrupt_below else { return };
        if self.partitions.get(&METADATA).is_some_and(|partition| partition.open_log().is_some() && end <= partition.high()) {
            self.advance_start(METADATA, end);
            self.drop_below_start();
            self.metadata_recovery.corrupt_below = Some(corrupt_below).filter(|below| end < *below);
        }
        self.metadata_grew(0);
    }
}
