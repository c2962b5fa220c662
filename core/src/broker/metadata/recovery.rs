//! Recovery from a corrupt metadata log (docs/internals/adr/0008).
//!
//! ```text
//!   found at start:      save the floor ─► drop the log ─► fetch it from the leader ─► at the floor: apply it, stand for election again
//!   found while running: roll the segment ─► snapshot the image in memory ─► delete the log below the snapshot
//! ```

use super::MetadataManager;
use crate::broker::config::SmallFiles;
use crate::broker::context::{Context, Phase, StateFile, StoreOutcome, Version};
use crate::broker::replica::{METADATA, ReplicaManager};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::Log;
use klamm_log::log::checkpoint::{RECOVERY_FLOOR_FILE, SYNCED_METADATA, decode_tail, encode_tail};
use klamm_log::store::READ_ERROR;
use klamm_metadata::controller::Image;
use klamm_protocol::id::{LeaderEpoch, Offset, Ticket};
use klamm_protocol::probe;

pub(super) const CHOOSE_COPY: &str = "To keep this node's changes, stop all nodes, delete the *.log and *.checkpoint files in \
     __cluster_metadata-0 on the controller and on every node that has followed it, and run \
     `klamm repair` on the controller with `--from` this node's log directory. To discard them, \
     delete those files on this node instead";

#[derive(Clone, Debug)]
pub(super) struct Recovery {
    /// The last epoch and end offset of the log that was dropped, until the new one reaches them.
    floor: Option<(LeaderEpoch, Offset)>,
    /// The last epoch and end offset that the store had synced, as recorded at startup.
    synced: Option<(LeaderEpoch, Offset)>,
    /// The segments below this offset hold a corrupt batch, and are to be replaced by a snapshot.
    corrupt_below: Option<Offset>,
    file: StateFile,
    /// Where the log restarts once that version of the file is durable.
    restart: Option<(Version, Offset)>,
}

impl Recovery {
    /// Resumes a recovery that a restart interrupted.
    pub(super) fn new(files: &SmallFiles) -> Self {
        let [floor, synced] = [RECOVERY_FLOOR_FILE, SYNCED_METADATA]
            .map(|name| files.get(name).and_then(|bytes| decode_tail(bytes)));
        Self { floor, synced, corrupt_below: None, file: StateFile::default(), restart: None }
    }

    fn write(&mut self, cx: &mut Context) {
        self.file.write(cx, RECOVERY_FLOOR_FILE, |_| self.floor.map(encode_tail));
    }

    pub(super) fn awaits(&self, ticket: Ticket) -> bool {
        self.file.awaits(ticket)
    }

    pub(super) fn floor(&self) -> Option<(LeaderEpoch, Offset)> {
        self.floor
    }

    pub(super) fn wants_snapshot(&self) -> bool {
        self.corrupt_below.is_some()
    }
}

impl MetadataManager {
    /// The end offset of a log that was dropped as corrupt, until it is re-replicated that far.
    pub(crate) fn recovery_floor(&self) -> Option<Offset> {
        self.recovery.floor.map(|(_, end)| end)
    }

    /// The log cannot be loaded. Re-replicates it if that is safe, and halts otherwise.
    pub(super) fn recover(&mut self, cx: &mut Context, replicas: &ReplicaManager, why: String) {
        if cx.phase() == Phase::Stopping {
            return;
        }
        // Shared storage can fail the reads of all voters at once, which must not drop their logs.
        if why.contains(READ_ERROR) {
            return cx.halt_on_metadata(format!(
                "{why}. The log was kept. If the error persists and the other controllers have a \
                 leader, move the segment with that offset out of {METADATA_FOLDER}"
            ));
        }
        let opened =
            replicas.log(METADATA).map(|log| (self.last_epoch(log).unwrap_or_default(), log.end()));
        // A voter must know how long its log was, and whom it voted for.
        let knows_promises =
            self.recovery.synced.or(opened).is_some() && self.startup.has_election_file();
        if !knows_other_controllers(cx) || (cx.quorum_config().roles.controller && !knows_promises)
        {
            return cx.halt_on_metadata(why);
        }
        probe!("a corrupt metadata log is re-replicated");
        let snapshot = self.snapshots.newest_including_corrupt().map(|id| (id.epoch, id.end));
        let floor = [opened, self.recovery.synced, snapshot, self.recovery.floor]
            .into_iter()
            .flatten()
            .max()
            .unwrap_or_default();
        self.recovery.floor = Some(floor);
        let at = self.snapshots.pending_restore().map_or(self.applied(), |id| id.end);
        cx.error(format!(
            "{why}; keeping its segments as *.corrupt and re-replicating offsets {at} to {} from \
             the quorum",
            floor.1
        ));
        self.recovery.restart = Some((self.recovery.file.mark_changed(), at));
        self.recovery.write(cx);
    }

    /// The log can be dropped once its floor is durable.
    pub(super) fn on_recovery_floor_saved(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        outcome: &StoreOutcome,
    ) {
        let written = self.recovery.file.on_stored(outcome);
        self.recovery.write(cx);
        let Some((_, at)) = self.recovery.restart.take_if(|(version, _)| *version <= written)
        else {
            return;
        };
        if let Err(fault) = outcome {
            return cx.halt_on_metadata(format!(
                "the recovery floor of the metadata log cannot be saved: {fault}"
            ));
        }
        // The node is halting because the directory has failed meanwhile.
        if !replicas.storage().is_online(cx.quorum_config().dir) {
            return;
        }
        self.images.truncate(self.applied());
        self.startup.clear_log_voters();
        replicas.replace_log(cx, METADATA, at);
    }

    /// Whether the log is still shorter than the one that was dropped. Nothing is applied until
    /// then: an old image could delete replicas that a later one assigns to this broker again.
    pub(super) fn is_below_recovery_floor(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
    ) -> bool {
        let Some(floor) = self.recovery.floor else { return false };
        let tail = self.tail(replicas);
        if (tail.epoch, tail.end) < floor {
            return true;
        }
        if tail.durable == tail.end {
            self.recovery.floor = None;
            cx.info(format!("re-replicated the metadata log up to offset {}", tail.end));
            self.recovery.file.mark_changed();
            self.recovery.write(cx);
        }
        false
    }

    /// Explains why the leader's `image` must not replace this node's, if a repair has skipped
    /// records that this node has. It would delete the replicas that they created.
    pub(super) fn would_lose_records(&self, image: &Image) -> Option<String> {
        let is_new = |range: &_| self.image().skipped_offsets().all(|known| known != *range);
        let skipped =
            image.skipped_offsets().find(|range| self.end() > range.start && is_new(range))?;
        Some(format!(
            "the controller's metadata log was repaired and lacks the changes from offset {}, but \
             this node's log reaches offset {}. {CHOOSE_COPY}",
            skipped.start,
            self.end()
        ))
    }

    /// A read found a corrupt batch in the log of a running node, whose image in memory is intact.
    pub(super) fn replace_corrupt_segments(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        at: Offset,
        why: &str,
    ) {
        let Some(log) = replicas
            .log(METADATA)
            .filter(|log| log.start() < log.end() && !self.recovery.wants_snapshot())
        else {
            return;
        };
        self.recovery.corrupt_below = Some(log.end());
        probe!("a snapshot replaces a corrupt part of the metadata log");
        cx.error(format!(
            "the metadata log is corrupt at offset {at}: {why}; replacing it with a snapshot"
        ));
        if log.segments().active().base < log.end() {
            replicas.update_log(cx, METADATA, Log::roll_segment);
        }
        self.delete_corrupt_segments(
            cx,
            replicas,
            self.snapshots.newest().map_or(Offset::ZERO, |id| id.end),
        );
    }

    /// A snapshot up to `end` is on disk. If the log is corrupt, deletes it up to there, and takes
    /// another snapshot until that covers the corruption.
    pub(super) fn delete_corrupt_segments(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        end: Offset,
    ) {
        let Some(corrupt_below) = self.recovery.corrupt_below else { return };
        if replicas.get(METADATA).is_some_and(|partition| {
            partition.open_log().is_some() && end <= partition.high_watermark()
        }) {
            self.delete_log_below(cx, replicas, end);
            self.recovery.corrupt_below = Some(corrupt_below).filter(|below| end < *below);
        }
        self.snapshot_if_due(cx, replicas, 0);
    }
}

fn knows_other_controllers(cx: &Context) -> bool {
    let quorum = cx.quorum_config();
    let is_mine = |host: &str, port| {
        cx.config().controllers.iter().any(|own| own.host == host && own.port == port)
    };
    let has_fixed_voters = quorum.initial.version == 0 && !quorum.initial.voters.is_empty();
    quorum.initial.voters.iter().any(|voter| voter.voter_id != cx.me())
        || (!has_fixed_voters
            && quorum.bootstrap.iter().any(|server| !is_mine(&server.host, server.port)))
}
