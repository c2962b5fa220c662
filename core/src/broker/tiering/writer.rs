//! The state of writing one partition to the bucket, and when its next upload is due.

use crate::broker::context::Context;
use crate::broker::replica::ReplicaManager;
use klamm_config::remote::{CopyLag, RemoteConfig};
use klamm_log::log::segments::Segment;
use klamm_log::partition::leader::Leader;
use klamm_log::remote::RemoteSegment;
use klamm_log::remote::generation::Ownership;
use klamm_log::remote::layout::{PartitionDir, SegmentName};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::{guard, mutant};
use std::collections::VecDeque;
use std::ops::Range;

/// A partition with this many remote segments uploads no more until retention has deleted some.
const SEGMENTS_MAX: usize = 1_000_000;
/// The most segments of a partition that may wait for their commit.
const UNCOMMITTED_MAX: usize = 64;
/// How often the segments are listed after a leader change or a failure. A write that has timed out
/// can take effect much later.
const ORPHAN_CHECKS: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Unclaimed,
    Claiming,
    /// It serves reads from the manifest that it has found, until the bucket may be written.
    Waiting,
    Active,
    Committing,
}

/// The read-backs that have failed in a row. Unlike other failures, they are not ended by a
/// successful upload.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FailedChecks {
    pub(super) count: u32,
    /// The records below this offset must be read back to end the series.
    pub(super) until: Offset,
}

#[derive(Clone, Debug)]
pub(super) struct Writer {
    pub(super) dir: PartitionDir,
    pub(super) epoch: LeaderEpoch,
    pub(super) attempt: u64,
    pub(super) state: State,
    /// What was known of the bucket when the manifest began to load.
    pub(super) loaded_from: Option<Ownership>,
    /// The log continues the manifest that was loaded last, which is from the cluster's own bucket.
    pub(super) has_compared: bool,
    /// The segments that are not committed, in order, each with whether its upload is complete.
    pub(super) uploads: VecDeque<(RemoteSegment, bool)>,
    /// The next segment is being read from the local log.
    pub(super) is_loading: bool,
    pub(super) next_number: u32,
    /// Records below this offset are uploaded even if they fill no segment.
    flush_to: Offset,
    flush_at: Option<Instant>,
    pub(super) orphans_at: Instant,
    pub(super) checks_orphans: bool,
    pub(super) orphan_checks_left: u8,
    /// The manifests in a row that the bucket has not taken.
    pub(super) refused_commits: u32,
    /// When the log had some end that is uploaded by now.
    uploaded_by: Option<Timestamp>,
    /// The next such time and end.
    awaited: Option<(Timestamp, Offset)>,
    /// Local retention wants to delete the records below `check_until`. Those below `checked_to`
    /// have been read back from the bucket.
    pub(super) checked_to: Offset,
    pub(super) check_until: Offset,
    pub(super) is_checking: bool,
    pub(super) failed_checks: FailedChecks,
    /// The segment whose check has failed last. The first failure may have come from another
    /// bucket.
    pub(super) suspect: Option<SegmentName>,
    /// A segment that is missing or corrupt, for the next claim to drop.
    pub(super) lost: Option<RemoteSegment>,
    /// The last range of offsets that neither tier had at the claim.
    pub(super) gap: Option<Range<Offset>>,
    /// Why the last attempt has failed.
    pub(super) error: String,
    /// Since the last commit that made progress.
    pub(super) failures: u32,
    pub(super) not_before: Instant,
}

impl Writer {
    pub(super) fn new(
        dir: PartitionDir,
        epoch: LeaderEpoch,
        attempt: u64,
        orphans_at: Instant,
    ) -> Self {
        Self {
            dir,
            epoch,
            attempt,
            state: State::Unclaimed,
            loaded_from: None,
            has_compared: false,
            uploads: VecDeque::new(),
            is_loading: false,
            next_number: 0,
            flush_to: Offset::ZERO,
            // What the previous leader has left is uploaded at once.
            flush_at: Some(Instant::default()),
            orphans_at,
            checks_orphans: false,
            orphan_checks_left: ORPHAN_CHECKS,
            refused_commits: 0,
            uploaded_by: None,
            awaited: None,
            checked_to: Offset::ZERO,
            check_until: Offset::ZERO,
            is_checking: false,
            failed_checks: FailedChecks::default(),
            suspect: None,
            lost: None,
            gap: None,
            error: String::new(),
            failures: 0,
            not_before: Instant::default(),
        }
    }

    /// Begins another attempt. Returns when it may start.
    pub(super) fn back_off(
        &mut self,
        cx: &Context,
        config: &RemoteConfig,
        attempt: u64,
    ) -> Instant {
        let failures = self.failures.max(self.failed_checks.count);
        self.not_before = cx
            .now()
            .after(config.backoff.saturating_mul(1 << failures.min(16)).min(config.backoff_max));
        self.uploads.clear();
        (self.attempt, self.state, self.is_loading, self.failures) =
            (attempt, State::Unclaimed, false, self.failures.saturating_add(1));
        (self.checked_to, self.check_until, self.is_checking) = (Offset::ZERO, Offset::ZERO, false);
        self.expect_orphans();
        self.not_before
    }

    pub(super) fn expect_orphans(&mut self) {
        self.orphan_checks_left = ORPHAN_CHECKS;
    }

    /// Whether an upload is due within the upload interval. Its manifest also drops what has
    /// expired.
    fn expects_commit(&self, replicas: &ReplicaManager, id: PartitionId) -> bool {
        self.flush_at.is_some()
            && self.failures == 0
            && replicas
                .remote()
                .manifest(id)
                .is_some_and(|manifest| self.flush_to <= manifest.end())
    }

    /// A time by which the log had no record that the bucket lacks. It advances only when this is
    /// called.
    pub(super) fn uploaded_by(
        &mut self,
        cx: &Context,
        replicas: &ReplicaManager,
        id: PartitionId,
    ) -> Option<Timestamp> {
        if let Some((leader, manifest)) = replicas.leader(id).zip(replicas.remote().manifest(id))
            && self.is_claimed()
        {
            let now = (cx.wall(), leader.log.end());
            let reached = [Some(now), self.awaited]
                .into_iter()
                .flatten()
                .find(|(_, end)| *end <= manifest.end());
            if reached.is_some() || self.awaited.is_none() {
                (self.uploaded_by, self.awaited) = (reached.map(|(time, _)| time), Some(now));
            }
        }
        self.uploaded_by
    }

    pub(super) fn stop_waiting(&mut self) {
        if self.state == State::Waiting {
            self.state = State::Unclaimed;
        }
    }

    /// The segment to read back now.
    pub(super) fn next_check(
        &self,
        replicas: &ReplicaManager,
        id: PartitionId,
    ) -> Option<RemoteSegment> {
        let from = self.checked_to.max(replicas.log(id)?.start());
        let is_due = self.is_claimed() && !self.is_checking && from < self.check_until;
        replicas.remote().manifest(id).filter(|_| is_due)?.segments_from(from).next().copied()
    }

    pub(super) fn is_claimed(&self) -> bool {
        matches!(self.state, State::Active | State::Committing)
    }

    pub(super) fn has_update(&self, replicas: &ReplicaManager, id: PartitionId) -> bool {
        let lists_deleted = || {
            replicas.remote().manifest(id).is_some_and(|manifest| {
                manifest.start() < replicas.remote().next_manifest_start(replicas.table(), id)
            })
        };
        let must_delete = || {
            lists_deleted()
                && (replicas.remote().has_trimmed_manifest(id)
                    || !self.expects_commit(replicas, id))
        };
        self.state == State::Active
            && (self.uploads.front().is_some_and(|it| it.1) || self.checks_orphans || must_delete())
    }

    /// The records that may be uploaded, and for which no upload has begun.
    pub(super) fn backlog<'a>(
        &self,
        replicas: &'a ReplicaManager,
        id: PartitionId,
    ) -> Option<(&'a Leader, Range<Offset>)> {
        let leader = replicas.leader(id).filter(|leader| leader.epoch == self.epoch)?;
        let manifest = replicas.remote().manifest(id)?;
        let from = self
            .uploads
            .back()
            .map_or(Offset::ZERO, |(last, _)| last.end)
            .max(manifest.end())
            .max(leader.log.start());
        // Every transaction below this has a committed marker.
        let until = leader.log.compactable(leader.high_watermark());
        mutant!(UploadPastLso, let until = leader.high_watermark());
        (self.is_claimed() && from < until && !replicas.remote().topic(id)?.is_copy_disabled)
            .then_some((leader, from..until))
    }

    /// Keeps any record from waiting for longer than the upload interval. Returns when to call it
    /// again.
    pub(super) fn schedule_flush(
        &mut self,
        cx: &Context,
        config: &RemoteConfig,
        replicas: &ReplicaManager,
        id: PartitionId,
    ) -> Option<Instant> {
        let Some((_, backlog)) = guard!(IdleTailNotUploaded, self.backlog(replicas, id)) else {
            self.flush_at.take_if(|at| {
                *at <= cx.now() && matches!(self.state, State::Active) && self.uploads.is_empty()
            });
            return None;
        };
        if self.flush_at.take_if(|at| *at <= cx.now()).is_some() {
            self.flush_to = backlog.end;
        }
        (self.flush_at.is_none() && backlog.end > self.flush_to)
            .then(|| *self.flush_at.insert(cx.now().after(config.upload_interval)))
    }

    /// The offsets to upload now: enough for a segment, the rest of a sealed local segment, or what
    /// has waited for the upload interval. A topic with a copy lag holds its newer segments back.
    pub(super) fn next_upload(
        &self,
        cx: &Context,
        config: &RemoteConfig,
        replicas: &ReplicaManager,
        id: PartitionId,
    ) -> Option<Range<Offset>> {
        let (leader, mut backlog) = self
            .backlog(replicas, id)
            .filter(|_| !self.is_loading && self.uploads.len() < UNCOMMITTED_MAX)?;
        // A read from a stalled disk would keep its share of the upload buffer.
        if cx.disks().verdict(replicas.get(id)?.dir).is_stalled
            || replicas.remote().manifest(id)?.segments().len() >= SEGMENTS_MAX
        {
            return None;
        }
        let segments = leader.log.segments().all();
        let at =
            segments.partition_point(|segment| segment.base <= backlog.start).checked_sub(1)?;
        if let Some(delayed) = delayed_from(cx, replicas, id, backlog.start) {
            backlog.end = Some(backlog.end.min(delayed)).filter(|end| *end > backlog.start)?;
        }
        let (segment, next) = (segments[at], segments.get(at + 1).map(|next| next.base));
        let offsets = next.unwrap_or(leader.log.end()).since(segment.base).max(1);
        let bytes = i128::from(segment.bytes) * i128::from(backlog.end.since(backlog.start))
            / i128::from(offsets);
        let is_due = backlog.start < self.flush_to
            || next.is_some_and(|next| next <= backlog.end)
            || bytes >= config.segment_bytes.into();
        mutant!(RemoteSegmentsOverlap, let backlog = segment.base..backlog.end);
        is_due.then_some(backlog)
    }
}

/// Where the topic's copy lag begins to hold back the segments from the one with `from` on.
pub(crate) fn delayed_from(
    cx: &Context,
    replicas: &ReplicaManager,
    id: PartitionId,
    from: Offset,
) -> Option<Offset> {
    let lag = replicas.remote().topic(id)?.copy_lag?;
    let segments = replicas.log(id)?.segments().all();
    let at = segments.partition_point(|segment| segment.base <= from).saturating_sub(1);
    first_delayed(&segments[at..], lag, cx.wall())
}

/// The base offset of the first segment that has reached neither lag. A timestamp in the future
/// does not delay its segment.
fn first_delayed(segments: &[Segment], lag: CopyLag, wall: Timestamp) -> Option<Offset> {
    let mut newer: u64 = segments.iter().map(|segment| segment.bytes).sum();
    let delayed = segments.iter().find(|segment| {
        newer -= segment.bytes;
        let age = wall.0.saturating_sub(segment.max_timestamp.0);
        mutant!(CopyLagNeverEnds, let age = age.min(0));
        lag.ms.is_none_or(|ms| (0..ms).contains(&age))
            && lag.bytes.is_none_or(|bytes| newer < bytes)
    });
    delayed.map(|segment| segment.base)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_delayed_until_it_reaches_either_copy_lag() {
        let segments = [(0, 100), (10, 200), (20, 300)].map(|(base, time)| Segment {
            bytes: 50,
            max_timestamp: Timestamp(time),
            ..Segment::empty(Offset(base))
        });
        let delayed = |ms, bytes, wall| {
            first_delayed(&segments, CopyLag { ms, bytes }, Timestamp(wall)).map(|base| base.0)
        };
        assert_eq!(delayed(None, None, 900), Some(0));
        assert_eq!(delayed(Some(200), None, 399), Some(10));
        assert_eq!(delayed(Some(200), None, 400), Some(20));
        assert_eq!(delayed(Some(200), None, 500), None);
        assert_eq!(delayed(Some(200), None, 99), None, "all are in the future");
        assert_eq!(delayed(Some(900), Some(101), 400), Some(0));
        assert_eq!(delayed(Some(900), Some(100), 400), Some(10));
        assert_eq!(delayed(None, Some(1), 400), Some(20));
    }
}
