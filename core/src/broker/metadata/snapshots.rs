//! The metadata snapshots on this node (KIP-630): when one is written, and when older ones and the
//! log before them are deleted.
//!
//! Invariant: log start offset ≤ the end of every snapshot ≤ applied offset.

use super::load::voters_of;
use super::{MetadataEvent, MetadataManager, Operation};
use crate::broker::config::SmallFiles;
use crate::broker::context::{Context, Phase, StoreOutcome};
use crate::broker::replica::{METADATA, ReplicaManager};
use bytes::Bytes;
use klamm_log::log::Log;
use klamm_log::log::snapshot::SnapshotId;
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_metadata::controller::snapshot::{self, Contents};
use klamm_metadata::quorum::Voters;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_protocol::probe;
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::wire::records::control::QuorumOf;
use std::time::Duration;

/// How long a snapshot is kept after part of it was fetched. Otherwise a slow replica would have to
/// start over with each newer one. (Kafka keeps every snapshot file for `file.delete.delay.ms`.)
const LEASE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotFile {
    bytes: u64,
    crc: u32,
    /// The file has changed since this process wrote or decoded it.
    is_corrupt: bool,
    /// The timestamp of its last record.
    time: Timestamp,
    last_fetched: Option<Instant>,
    /// When this process wrote or found it.
    since: Instant,
}

impl SnapshotFile {
    pub(super) fn new(cx: &Context, bytes: &Bytes, time: Timestamp) -> Self {
        Self {
            bytes: bytes.len() as u64,
            crc: crc32c::crc32c(bytes),
            is_corrupt: false,
            time,
            last_fetched: None,
            since: cx.now(),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Snapshots {
    files: SortedMap<SnapshotId, SnapshotFile>,
    /// Corrupt files, kept until it is clear that nothing is lost with them.
    corrupt: Vec<SnapshotId>,
    /// A snapshot that is to replace the image once the log is ready for it.
    to_restore: Option<(SnapshotId, Box<Contents>)>,
    is_writing: bool,
    is_verifying: bool,
    /// Committed bytes since the last snapshot.
    new_bytes: u64,
    /// When the last snapshot was taken or restored.
    last_taken: Instant,
}

impl Snapshots {
    /// Decodes the snapshots found at startup. The newest valid one is to be restored.
    pub(super) fn recover(cx: &mut Context, files: &SmallFiles) -> Self {
        let mut snapshots = Self::default();
        for (name, bytes) in files.iter().rev() {
            let Some(id) = SnapshotId::of_file(name) else { continue };
            match snapshot::decode(bytes) {
                // Written by `klamm format`, with voters only. It is never served.
                Ok(contents) if id.end == Offset::ZERO => {
                    snapshots.to_restore.get_or_insert((
                        id,
                        Box::new(Contents { image: Image::default(), ..contents }),
                    ));
                }
                Ok(contents) => {
                    snapshots.insert(id, SnapshotFile::new(cx, bytes, contents.time));
                    snapshots.to_restore.get_or_insert((id, Box::new(contents)));
                }
                Err(why) => {
                    probe!("a metadata snapshot is corrupt at startup");
                    cx.warn(format!("ignoring the corrupt metadata snapshot {name}: {why}"));
                    snapshots.corrupt.push(id);
                }
            }
        }
        snapshots
    }

    /// The valid snapshots, oldest first.
    pub(super) fn ids(&self) -> impl DoubleEndedIterator<Item = SnapshotId> + Clone + '_ {
        self.files.keys().copied()
    }

    pub(super) fn newest(&self) -> Option<SnapshotId> {
        self.ids().next_back()
    }

    pub(super) fn newest_including_corrupt(&self) -> Option<SnapshotId> {
        self.corrupt.iter().copied().chain(self.newest()).max()
    }

    fn is_newest_corrupt(&self) -> bool {
        self.files.last_key_value().is_some_and(|(_, file)| file.is_corrupt)
    }

    pub(super) fn contains(&self, id: SnapshotId) -> bool {
        self.files.contains_key(&id)
    }

    pub(super) fn insert(&mut self, id: SnapshotId, file: SnapshotFile) {
        self.files.insert(id, file);
    }

    pub(super) fn renew_lease(&mut self, id: SnapshotId, now: Instant) {
        if let Some(file) = self.files.get_mut(&id) {
            file.last_fetched = Some(now);
        }
    }

    pub(super) fn pending_restore(&self) -> Option<SnapshotId> {
        self.to_restore.as_ref().map(|(id, _)| *id)
    }

    pub(super) fn schedule_restore(&mut self, id: SnapshotId, contents: Box<Contents>) {
        self.to_restore = Some((id, contents));
    }

    /// Deletes the snapshots that end below the log's start offset.
    pub(super) fn delete_below(&mut self, cx: &mut Context, start: Offset) {
        self.files.extract_if(.., |id, _| id.end < start).for_each(|(id, _)| delete_file(cx, id));
    }

    pub(super) fn delete_corrupt(&mut self, cx: &mut Context) {
        self.corrupt.drain(..).for_each(|id| delete_file(cx, id));
    }

    pub(super) fn check(&self, log: &Log, applied: Offset) {
        let start = log.start();
        let end = log.end();
        let newest = self.newest().map_or(Offset::ZERO, |id| id.end);
        assert!(
            start <= newest,
            "the metadata log starts at {start}, but the newest snapshot ends at {newest}"
        );
        assert!(
            self.ids().all(|id| start <= id.end),
            "a snapshot ends below {start}, where the metadata log starts"
        );
        assert!(
            (start..=end).contains(&applied),
            "metadata is applied up to {applied}, but the log spans {start} to {end}"
        );
    }
}

impl MetadataManager {
    pub(crate) fn has_snapshot(&self) -> bool {
        self.snapshots.newest().is_some()
    }

    /// Replaces the image with the pending snapshot. Returns the voters in it.
    pub(super) fn restore_snapshot(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
    ) -> Option<Voters> {
        let (id, contents) = self.snapshots.to_restore.take()?;
        let Contents { time, quorum, image } = *contents;
        if id.end > Offset::ZERO {
            cx.time_mut().on_metadata(time, false);
            self.events
                .push_back(MetadataEvent::ProposalsLost(self.images.restore(image, id.end, time)));
            replicas.follow_high_watermark(METADATA, id.end);
        }
        if let Some(log) = replicas.log(METADATA) {
            self.snapshots.delete_below(cx, log.start());
        }
        (self.snapshots.new_bytes, self.snapshots.last_taken) = (0, cx.now());
        (!quorum.voters.is_empty()).then(|| voters_of(cx, &quorum.voters))
    }

    /// Counts `new_bytes` of committed records, and takes a snapshot if there are enough or they
    /// are old enough (Kafka's `SnapshotGenerator`).
    pub(super) fn snapshot_if_due(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        new_bytes: u64,
    ) {
        self.snapshots.new_bytes += new_bytes;
        let (config, bytes) = (&cx.quorum_config().log, self.snapshots.new_bytes);
        let is_old = config
            .snapshot_interval
            .is_some_and(|interval| cx.now() >= self.snapshots.last_taken.after(interval));
        let is_repair = self.recovery.wants_snapshot() || self.snapshots.is_newest_corrupt();
        let is_due = bytes >= config.snapshot_bytes || is_repair || (is_old && bytes > 0);
        // After a crash, only the record of its deletion shows that a half-deleted log has to go. A
        // snapshot would hide that record.
        let is_allowed = !self.snapshots.is_writing
            && !replicas.storage().is_deleting()
            && matches!(cx.phase(), Phase::Joining | Phase::Running);
        if is_due && is_allowed && !self.images.is_in_transaction() {
            self.write_snapshot(cx, replicas);
        }
    }

    fn write_snapshot(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        let (image, end) = self.images.snapshot();
        let Some(log) = replicas.log(METADATA) else { return };
        let epoch = match self.snapshots.newest() {
            Some(newest) if newest.end == end && self.snapshots.is_newest_corrupt() => {
                Some(newest.epoch)
            }
            newest if end > log.start() && newest.is_none_or(|newest| newest.end < end) => {
                log.epochs().at(end.plus(-1))
            }
            Some(_) | None => return,
        };
        let (Some(epoch), Some(quorum)) = (epoch, self.quorum_state_at(cx, end)) else { return };
        let (id, time) = (SnapshotId { end, epoch }, self.images.applied_time());
        let bytes = snapshot::encode(image, &quorum, epoch, time);
        (self.snapshots.new_bytes, self.snapshots.last_taken, self.snapshots.is_writing) =
            (0, cx.now(), true);
        let file = SnapshotFile::new(cx, &bytes, time);
        self.operations.submit(
            cx,
            StoreOp::Save { dir: cx.quorum_config().dir, name: id.file(), bytes },
            Operation::SaveSnapshot { id, file },
        );
    }

    fn quorum_state_at(&self, cx: &Context, end: Offset) -> Option<QuorumOf> {
        let voters = self.quorum()?.voters_below(end)?;
        if voters.is_empty() || voters.is_static() {
            return Some(QuorumOf::default());
        }
        Some(QuorumOf { version: 1, voters: voters.to_record(cx.controller_listener()).voters })
    }

    /// `file` is `None` if the write failed. The next attempt follows after as many new records.
    pub(super) fn on_snapshot_saved(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        id: SnapshotId,
        file: Option<SnapshotFile>,
    ) {
        self.snapshots.is_writing = false;
        let Some(file) = file else { return probe!("a snapshot could not be written") };
        probe!("a snapshot of the metadata is written");
        self.snapshots.insert(id, file);
        self.enforce_retention(cx, replicas);
        self.delete_corrupt_segments(cx, replicas, id.end);
    }

    /// Reads back a snapshot that another node has begun to fetch. If it is corrupt, that node
    /// would otherwise reject it again and again.
    pub(super) fn verify_snapshot(&mut self, cx: &mut Context, id: SnapshotId) {
        if !std::mem::replace(&mut self.snapshots.is_verifying, true) {
            let read = StoreOp::Read {
                dir: cx.quorum_config().dir,
                name: id.file(),
                from: 0,
                max_bytes: u32::MAX,
            };
            self.operations.submit(cx, read, Operation::VerifySnapshot { id });
        }
    }

    pub(super) fn on_snapshot_read_back(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        id: SnapshotId,
        outcome: StoreOutcome,
    ) {
        self.snapshots.is_verifying = false;
        let (Ok(Stored::Read { bytes, .. }), Some(file)) =
            (outcome, self.snapshots.files.get_mut(&id))
        else {
            return;
        };
        if crc32c::crc32c(&bytes) == file.crc {
            return;
        }
        if !std::mem::replace(&mut file.is_corrupt, true) {
            probe!("a metadata snapshot is found corrupt while it is sent");
            cx.error(format!(
                "the metadata snapshot {} is corrupt; replacing it with a new one",
                id.file()
            ));
        }
        self.snapshot_if_due(cx, replicas, 0);
    }

    /// Deletes the oldest snapshot, and the log up to the next one, while they are too old or too
    /// large (Kafka's `KafkaRaftLog.maybeClean`).
    pub(super) fn enforce_retention(&mut self, cx: &mut Context, replicas: &mut ReplicaManager) {
        while let Some(start) = self.next_log_start(cx, replicas) {
            probe!("the metadata log before a snapshot is deleted");
            self.delete_log_below(cx, replicas, start);
        }
    }

    fn next_log_start(&self, cx: &Context, replicas: &ReplicaManager) -> Option<Offset> {
        let (config, mut files) = (cx.quorum_config(), self.snapshots.files.iter());
        let ((_, oldest), (next, next_file), partition) =
            (files.next()?, files.next()?, replicas.get(METADATA)?);
        let bytes = partition.open_log()?.segments().bytes()
            + self.snapshots.files.values().map(|file| file.bytes).sum::<u64>();
        let is_too_old = config
            .log
            .retention_ms
            .is_some_and(|limit| cx.time().earliest().0.saturating_sub(oldest.time.0) > limit);
        let is_too_large = config.log.retention_bytes.is_some_and(|limit| bytes > limit);
        let is_leased = oldest.last_fetched.is_some_and(|at| cx.now().since(at) < LEASE);
        // A follower can be this far behind. It would have to fetch a snapshot for the sake of a
        // few records, perhaps while commits depend on it.
        let is_recent =
            cx.now().since(next_file.since) < config.fetch_timeout && !self.is_only_node(cx);
        ((is_too_old || is_too_large)
            && !is_leased
            && !is_recent
            && next.end <= partition.high_watermark())
        .then_some(next.end)
    }

    fn is_only_node(&self, cx: &Context) -> bool {
        let voters =
            self.quorum.iter().flat_map(|quorum| quorum.voters().iter().map(|voter| &voter.id));
        voters.chain(self.image().brokers().keys()).all(|id| *id == cx.me())
    }

    pub(super) fn delete_log_below(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        start: Offset,
    ) {
        replicas.advance_log_start(cx, METADATA, start);
        if let Some(log) = replicas.log(METADATA) {
            self.snapshots.delete_below(cx, log.start());
        }
    }
}

fn delete_file(cx: &mut Context, id: SnapshotId) {
    cx.store(StoreOp::Remove { dir: cx.quorum_config().dir, name: id.file() });
}
