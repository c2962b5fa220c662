//! The uploaded part of the tiered partitions that this broker leads, as clients see it. The
//! `tiering` component writes the bucket.
//!
//! ```text
//!   log start        local start      uploaded up to      last stable offset
//!       ├────── bucket ──┼──────── both ────────┼──── local log ────┤
//! ```
//!
//! A `Log` starts at the local start, and so do the offsets that replicas exchange.

mod cache;
mod search;
mod start;

pub(crate) use cache::CachedBlock;
pub(crate) use search::search_deadline;

use super::ReplicaTable;
use super::events::ReplicaEvent;
use super::quotas::Quota;
use crate::broker::context::{Context, Deadline};
use cache::BlockCache;
use klamm_config::keys;
use klamm_config::remote::{Origin, RemoteConfig, TieredTopic};
use klamm_log::log::Log;
use klamm_log::remote::layout::{PartitionDir, SegmentName};
use klamm_log::remote::{Manifest, RemoteOutcome, RemoteSegment, Update};
use klamm_metadata::controller::image::{Resource, ResourceKind};
use klamm_metadata::controller::{Change, Image};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionId, Ticket, Uuid};
use klamm_protocol::time::Instant;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

/// How soon downloads and searches that could not continue are looked at again.
const RECHECK: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
struct RemoteLog {
    dir: PartitionDir,
    manifest: Manifest,
    /// It is from a bucket that this cluster has written last. Any other only locates segments.
    is_own: bool,
    /// A commit has shown that it is the newest. Until then, a gap may come from a wrong listing.
    is_committed: bool,
    /// The leader epoch in which the local log was found, or made, to continue the manifest.
    verified_in: Option<LeaderEpoch>,
}

#[derive(Clone, Debug)]
pub(crate) struct RemoteLogs {
    topics: SortedMap<Uuid, TieredTopic>,
    logs: SortedMap<PartitionId, RemoteLog>,
    starts: start::Starts,
    /// The leader epochs of manifests that were too new for this broker to claim.
    newer_epochs: SortedMap<PartitionId, LeaderEpoch>,
    cache: BlockCache,
    searches: search::Searches,
    upload_quota: Quota,
    recheck_at: Option<Instant>,
}

impl RemoteLogs {
    pub(super) fn new(cx: &Context) -> Self {
        Self {
            topics: SortedMap::new(),
            logs: SortedMap::new(),
            starts: start::Starts::default(),
            newer_epochs: SortedMap::new(),
            cache: BlockCache::new(&RemoteConfig::new(&cx.config().fixed)),
            searches: search::Searches::default(),
            upload_quota: Quota::default(),
            recheck_at: None,
        }
    }

    pub(super) fn with<'a>(
        &'a mut self,
        table: &'a mut ReplicaTable,
        events: &'a mut VecDeque<ReplicaEvent>,
    ) -> RemoteLogsMut<'a> {
        RemoteLogsMut { remote: self, table, events }
    }

    /// Must precede the role changes of the same metadata.
    pub(super) fn configure(&mut self, cx: &Context, image: &Image, changes: &[Change]) {
        if image.last_remote_id().is_none() {
            return;
        }
        self.starts.is_manifest_first =
            image.lacks_tiered_starts(cx.controller().map(|(id, _)| *id));
        let mut has_new_defaults = false;
        for change in changes {
            if let Change::Configured { resource } = change {
                has_new_defaults |= resource.kind == ResourceKind::Broker;
                if resource.kind == ResourceKind::Topic {
                    self.configure_topic(cx, image, &resource.name);
                }
            } else if let Change::TopicDeleted { topic, .. } = change {
                self.topics.remove(topic);
            }
        }
        if has_new_defaults {
            image.tiered_topics().for_each(|(name, _)| self.configure_topic(cx, image, name));
            self.upload_quota.set(
                cx.property(image, keys::REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND)
                    .unsigned_abs(),
            );
            self.cache.set_rate(
                cx.property(image, keys::REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND)
                    .unsigned_abs(),
            );
        }
    }

    fn configure_topic(&mut self, cx: &Context, image: &Image, name: &str) {
        let Some(topic) = image.topic(name) else { return };
        match TieredTopic::new(image.properties(&Resource::topic(name)), image.layers(cx.config()))
        {
            Some(tiered) => self.topics.insert(topic.id, tiered),
            None => self.topics.remove(&topic.id),
        };
    }

    pub(crate) fn topic(&self, id: PartitionId) -> Option<&TieredTopic> {
        // Fetches ask this several times for each partition.
        if self.topics.is_empty() { None } else { self.topics.get(&id.topic) }
    }

    /// After an unclean election, the bucket may have records at the offsets that this log would
    /// assign.
    pub(crate) fn awaits_manifest(&self, image: &Image, id: PartitionId) -> bool {
        let state =
            self.topic(id).and_then(|_| image.partition(id)).filter(|state| state.is_recovering);
        state.is_some_and(|state| {
            self.remote_log(id).is_none_or(|it| it.verified_in != Some(state.leader_epoch))
        })
    }

    /// Whether the bucket has shown a leader after `epoch`. Its records would replace any that this
    /// broker appends.
    pub(crate) fn is_fenced_by_bucket(&self, id: PartitionId, epoch: LeaderEpoch) -> bool {
        self.newer_epochs.get(&id).is_some_and(|newer| *newer > epoch)
    }

    pub(super) fn is_first_restored_epoch(&self, id: PartitionId, epoch: LeaderEpoch) -> bool {
        self.topic(id).is_some_and(|topic| matches!(topic.origin, Origin::Restored { leader_epoch, .. } if leader_epoch == epoch))
    }

    fn remote_log(&self, id: PartitionId) -> Option<&RemoteLog> {
        let dir = PartitionDir::new(self.topic(id)?.id, id.index);
        self.logs.get(&id).filter(|log| log.dir == dir)
    }

    pub(crate) fn manifest(&self, id: PartitionId) -> Option<&Manifest> {
        self.remote_log(id).map(|log| &log.manifest)
    }

    fn own_manifest(&self, id: PartitionId) -> Option<&Manifest> {
        self.remote_log(id).filter(|log| log.is_own).map(|log| &log.manifest)
    }

    fn segment(&self, id: PartitionId, offset: Offset) -> Option<&RemoteSegment> {
        self.manifest(id)?.segments_from(offset).next().filter(|segment| segment.base <= offset)
    }

    /// Offsets that a manifest lists, but whose object is missing or corrupt.
    pub(crate) fn lost_offsets(&self, id: PartitionId) -> Option<Range<Offset>> {
        self.cache.lost_offsets(id)
    }

    /// `offset` is below the start of a leader's `log`.
    pub(crate) fn read(&self, id: PartitionId, log: &Log, offset: Offset) -> RemoteRead<'_> {
        let is_lost = self.lost_offsets(id).is_some_and(|lost| lost.contains(&offset));
        match (self.log_start(id, log), self.segment(id, offset).filter(|_| !is_lost)) {
            (start, _) if offset < start.unwrap_or_default() => RemoteRead::Deleted,
            (None, _) => RemoteRead::Pending,
            (Some(_), None) if self.remote_log(id).is_none_or(|it| !it.is_committed) => {
                RemoteRead::Pending
            }
            (Some(_), None) => RemoteRead::Gap,
            (Some(_), Some(_)) => {
                self.cache.block(id, offset).map_or(RemoteRead::Pending, RemoteRead::Cached)
            }
        }
    }

    /// The size of a block, and how many of them one fetch may keep in the cache.
    pub(crate) fn share(&self) -> (u64, usize) {
        self.cache.share()
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.cache.awaits(ticket) || self.searches.awaits(ticket)
    }

    pub(crate) fn is_upload_quota_exceeded(&self, cx: &Context) -> bool {
        self.upload_quota.is_exceeded(cx.now())
    }

    pub(crate) fn downloaded_bytes(&self) -> u64 {
        self.cache.downloaded_bytes()
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.recheck_at.map(|at| (at, "reads from the bucket"))
    }

    fn schedule_recheck(&mut self, cx: &Context) {
        if self.cache.is_waiting() || !self.searches.is_empty() {
            self.recheck_at.get_or_insert(cx.now().after(RECHECK));
        }
    }
}

/// Where a client's offset below the local start is.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RemoteRead<'a> {
    Deleted,
    Cached(CachedBlock<'a>),
    /// The manifest or the block is not here yet. `request` starts the download.
    Pending,
    /// The records are in neither tier. They are not skipped until an operator moves the log start
    /// past them.
    Gap,
}

/// `RemoteLogs`, with what its changes reach: they wake the fetches that wait for a leader, and
/// make it count as changed.
pub(crate) struct RemoteLogsMut<'a> {
    remote: &'a mut RemoteLogs,
    table: &'a mut ReplicaTable,
    events: &'a mut VecDeque<ReplicaEvent>,
}

impl RemoteLogsMut<'_> {
    pub(crate) fn on_newer_manifest(&mut self, id: PartitionId, epoch: LeaderEpoch) {
        self.remote.newer_epochs.insert(id, epoch);
    }

    /// Serves reads from a manifest that was just loaded.
    pub(crate) fn set_manifest(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        dir: PartitionDir,
        manifest: Manifest,
        is_own: bool,
    ) {
        let verified_in = self.remote.remote_log(id).and_then(|log| log.verified_in);
        self.remote.cache.forget(id);
        self.remote
            .logs
            .insert(id, RemoteLog { dir, manifest, is_own, is_committed: false, verified_in });
        self.events.push_back(ReplicaEvent::LowWatermarksChanged);
        self.wake_readers(cx, id);
    }

    /// Applies a committed update. Returns the segments that are no longer listed.
    pub(crate) fn update_manifest(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        update: Update,
    ) -> Vec<SegmentName> {
        let log = self.remote.logs.get_mut(&id).expect("an update is made from a manifest");
        log.is_committed = true;
        let dropped = log.manifest.apply(update);
        self.events.push_back(ReplicaEvent::LowWatermarksChanged);
        self.wake_readers(cx, id);
        dropped
    }

    /// The local log continues the manifest, or is being replaced by one that does.
    pub(super) fn mark_verified(&mut self, id: PartitionId, epoch: LeaderEpoch) {
        if let Some(log) = self.remote.logs.get_mut(&id) {
            log.verified_in = Some(epoch);
        }
    }

    pub(crate) fn forget_manifest(&mut self, id: PartitionId) {
        self.remote.logs.remove(&id);
        self.remote.starts.forget(id);
        self.remote.newer_epochs.remove(&id);
        self.remote.cache.forget(id);
        self.table.get_mut(id);
    }

    /// Tries the failed downloads again. One counts as lost if the time from its first to its last
    /// failure `has_lasted`.
    pub(crate) fn find_lost_segments(
        &mut self,
        cx: &mut Context,
        has_lasted: impl Fn(&Context, Range<Instant>) -> bool,
    ) {
        for (id, mut loss) in std::mem::take(self.remote.cache.losses()) {
            let Some(start) = self
                .table
                .log(id)
                .and_then(|log| self.remote.log_start(id, log))
                .filter(|start| *start < loss.offsets.end)
            else {
                continue;
            };
            loss.is_confirmed |= has_lasted(cx, loss.since..loss.until);
            let from = start.max(loss.offsets.start);
            self.remote.cache.losses().insert(id, loss);
            self.request(cx, id, from);
            self.wake_readers(cx, id);
        }
    }

    /// Downloads the records at `offset`, unless they are local or cached. The partition then
    /// counts as changed, and its fetches are woken. Returns whether they are cached or on their
    /// way.
    pub(crate) fn request(&mut self, cx: &mut Context, id: PartitionId, offset: Offset) -> bool {
        let log = self.table.log(id).filter(|log| {
            self.remote
                .log_start(id, log)
                .is_some_and(|start| (start..log.start()).contains(&offset))
        });
        let Some(segment) = log.and_then(|_| self.remote.segment(id, offset)).copied() else {
            return false;
        };
        self.remote.cache.request(cx, (id, self.remote.logs[&id].dir), &segment, offset);
        self.remote.schedule_recheck(cx);
        !self.remote.cache.is_paused(id)
    }

    /// A client has read remote records up to `next`.
    pub(crate) fn on_read(&mut self, cx: &mut Context, id: PartitionId, next: Offset) {
        let Some((log, local_start)) =
            self.remote.logs.get(&id).zip(self.table.log(id).map(Log::start))
        else {
            return;
        };
        self.remote.cache.on_read(cx, (id, log.dir), &log.manifest, next..local_start);
        self.remote.schedule_recheck(cx);
    }

    pub(crate) fn on_outcome(&mut self, cx: &mut Context, ticket: Ticket, outcome: RemoteOutcome) {
        if self.remote.searches.awaits(ticket) {
            self.on_batch_searched(cx, ticket, outcome);
        } else {
            let logs = &self.remote.logs;
            let start_of =
                |id| logs.get(&id).map_or(Offset::ZERO, |log: &RemoteLog| log.manifest.start());
            if let Some(id) = self.remote.cache.on_downloaded(cx, ticket, outcome, start_of) {
                self.wake_readers(cx, id);
            }
        }
        self.remote.schedule_recheck(cx);
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context) {
        if self.remote.recheck_at.take_if(|at| *at <= cx.now()).is_some() {
            for id in self.remote.cache.recheck(cx) {
                self.wake_readers(cx, id);
            }
            self.resume_searches(cx, None);
            self.remote.schedule_recheck(cx);
        }
    }

    fn wake_readers(&mut self, cx: &mut Context, id: PartitionId) {
        if let Some(leader) = self.table.leader_mut(id) {
            self.events.extend(leader.fetches.iter().copied().map(ReplicaEvent::FetchWoken));
        }
        self.resume_searches(cx, Some(id));
    }

    pub(crate) fn charge_upload_quota(&mut self, cx: &Context, bytes: u64) {
        self.remote.upload_quota.charge(cx.now(), bytes);
    }
}
