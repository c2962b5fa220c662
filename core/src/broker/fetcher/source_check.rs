//! Reads a leader's copy of a follower's offsets before the follower deletes its own, if no third
//! replica has them (docs/internals/adr/0007).
//!
//! The check uses ordinary fetches from below the follower's log end offset, and discards their
//! batches.

use super::ReplicaFetchers;
use crate::broker::context::Context;
use crate::broker::replica::ReplicaManager;
use klamm_metadata::controller::Image;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{probe, required};

/// So many failed reads of one offset are not a transient I/O error.
const FAILURES_MAX: u32 = 10;

/// It is valid for one leader epoch.
#[derive(Clone, Copy, Debug)]
pub(super) enum SourceCheck {
    Reading { next: Offset, failures: u32 },
    Intact,
    Corrupt,
}

impl SourceCheck {
    pub(super) fn fetch_offset(&self) -> Option<Offset> {
        if let Self::Reading { next, .. } = self { Some(*next) } else { None }
    }
}

impl ReplicaFetchers {
    /// The state of the check, which begins at `from` if it has not begun.
    pub(super) fn check_source(
        &mut self,
        image: &Image,
        leader: BrokerId,
        id: PartitionId,
        from: Offset,
    ) -> SourceCheck {
        let has_other_copies = image.partition(id).is_some_and(|state| state.isr.len() > 1);
        if required!(SourceUnchecked, has_other_copies) {
            return SourceCheck::Intact;
        }
        let fetcher = self.fetchers.get_mut(&leader).expect("it has a response");
        fetcher.outdated.insert(id);
        *fetcher.source_checks.entry(id).or_insert(SourceCheck::Reading { next: from, failures: 0 })
    }

    pub(super) fn on_source_read(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        leader: BrokerId,
        id: PartitionId,
        batches: &[Batch],
    ) {
        let (Some(follower), Some(fetcher)) =
            (replicas.follower(id), self.fetchers.get_mut(&leader))
        else {
            return;
        };
        let (Some(check), Some(last)) =
            (fetcher.source_checks.get_mut(&id), batches.last().map(Batch::header))
        else {
            return;
        };
        let is_ordered = |pair: &[Batch]| {
            let (one, other) = (pair[0].header(), pair[1].header());
            one.next_offset() <= other.base_offset && one.leader_epoch <= other.leader_epoch
        };
        let next = last.next_offset();
        if Some(next) <= check.fetch_offset()
            || last.leader_epoch > follower.epoch
            || !batches.windows(2).all(is_ordered)
        {
            return self.on_partition_error(cx, replicas, leader, id, ErrorCode::CORRUPT_MESSAGE);
        }
        *check = if next < follower.log.end() {
            SourceCheck::Reading { next, failures: 0 }
        } else {
            SourceCheck::Intact
        };
        fetcher.outdated.insert(id);
    }

    /// Does nothing unless a check is reading.
    pub(super) fn on_source_error(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        leader: BrokerId,
        id: PartitionId,
        code: ErrorCode,
    ) {
        let (Some(log), Some(fetcher)) = (replicas.log(id), self.fetchers.get_mut(&leader)) else {
            return;
        };
        let Some(SourceCheck::Reading { next, failures }) = fetcher.source_checks.get_mut(&id)
        else {
            return;
        };
        if ![ErrorCode::CORRUPT_MESSAGE, ErrorCode::KAFKA_STORAGE_ERROR].contains(&code) {
            fetcher.source_checks.remove(&id);
            return;
        }
        *failures = failures.saturating_add(1);
        if *failures != FAILURES_MAX {
            return;
        }
        probe!("a follower keeps its log because the leader's is corrupt");
        let cause = format!(
            "{}: keeping the local log, because that of leader broker {leader} is unreadable \
             after offset {next}",
            log.name()
        );
        if log.producers().transactions().oldest().is_some() {
            cx.error(format!(
                "{cause}. It stays out of sync, because it may have missed a transaction marker. \
                 Repair the leader with a copy of this log: see `klamm repair --from`"
            ));
        } else {
            cx.error(format!("{cause}. It may have missed tombstones, so check for deleted keys"));
            fetcher.source_checks.insert(id, SourceCheck::Corrupt);
        }
    }
}
