//! Decides how a follower gets rid of records that its leader does not have (KIP-101, KIP-279).

use super::ReplicaFetchers;
use super::conflicts::would_lose_committed;
use crate::broker::context::Context;
use crate::broker::replica::ReplicaManager;
use klamm_log::log::Log;
use klamm_log::partition::follower::Follower;
use klamm_metadata::controller::{Conflict, Image};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::wire::api::fetch::PartitionData;
use klamm_protocol::{mutant, probe};

impl ReplicaFetchers {
    /// The leader's log diverges from the local one within `data.diverging_epoch`.
    pub(super) fn on_divergence(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        leader: BrokerId,
        id: PartitionId,
        data: &PartitionData,
    ) {
        let Some((partition, follower)) =
            replicas.get(id).and_then(|partition| Some((partition, partition.follower()?)))
        else {
            return;
        };
        let (start, end) = (follower.log.start(), follower.log.end());
        let to = follower
            .log
            .epochs()
            .end_of(data.diverging_epoch.epoch, end)
            .1
            .min(data.diverging_epoch.end_offset);
        if would_lose_committed(cx, image, id, follower, to.max(data.log_start_offset))
            && let Some(conflict) =
                conflict_at(follower, data, to).or(self.conflicts.known_fork(id, to))
        {
            return self.keep_committed(cx, replicas, id, to, conflict);
        }
        let is_electable = image
            .partition(id)
            .is_some_and(|state| state.isr.contains(&cx.me()) || state.elr.contains(&cx.me()));
        // In a compacted log, truncation could remove records that replaced older ones here, or
        // tombstones that the leader has already dropped (docs/internals/adr/0007). `compacted.rs`
        // catches the second case if the high watermarks do not show it. Otherwise the log is kept,
        // since a leader that has lost its tail would hold the only copy.
        let is_compacted_here =
            follower.log.has_gaps() && to < follower.high_watermark().max(follower.log.cleaned());
        let is_compacted_there = partition.config.cleanup.compact
            && to < follower.high_watermark().min(data.high_watermark);
        if (is_compacted_here || is_compacted_there) && !is_electable {
            return replicas.restart_at(cx, id, data.log_start_offset);
        }
        if (start..end).contains(&to) {
            if !replicas.prepare_truncation(cx, image, id) {
                return self.delay_partition(cx, leader, id);
            }
            return replicas.truncate(cx, id, to);
        }
        if to >= end && is_electable {
            probe!("an empty log forgets its last leader epoch");
            replicas.update_log(cx, id, Log::clear_epochs);
            return self.delay_partition(cx, leader, id);
        }
        // The records deleted here were committed, and the leader was elected without them. The two
        // logs have nothing in common.
        probe!("a log starts above everything that an unclean leader has");
        mutant!(DivergedForEver, return self.delay_partition(cx, leader, id));
        replicas.restart_at(cx, id, data.log_start_offset);
    }
}

/// `None` if the logs may only seem to diverge at `to`: a compacted log counts a gap as part of the
/// next epoch.
fn conflict_at(follower: &Follower, data: &PartitionData, to: Offset) -> Option<Conflict> {
    // The start of the leader's own epoch is exact. That of an epoch since an unverified election
    // is taken as exact, because records may be lost there.
    let begins_below = |start: Offset| (Offset::ZERO..follower.high_watermark()).contains(&start);
    let has_gaps = data.klamm_has_gaps || follower.log.has_gaps();
    let is_certain = !has_gaps
        || begins_below(data.klamm_epoch_start)
        || begins_below(data.klamm_unverified_start);
    if data.klamm_epoch_start == Offset::UNKNOWN || !is_certain {
        return None;
    }
    Some(if data.klamm_epoch_start.max(data.high_watermark) <= to {
        Conflict::LeaderIsBehind
    } else {
        Conflict::Forked
    })
}
