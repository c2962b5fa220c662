//! Handles `OFFSET_OUT_OF_RANGE`: the leader has deleted the records that the follower needs, or
//! was elected without the follower's last ones. The follower asks for the leader's log start and
//! end offsets, and continues from there (Kafka's `AbstractFetcherThread.fetchOffsetAndTruncate`).
//!
//! The two requests go over one connection. Within a leader epoch both offsets only grow, and the
//! leader rejects other epochs. So "below the start" and "above the end" stay true even if the log
//! changes between the two responses.

use super::conflicts::would_lose_committed;
use super::{Call, Fetcher, ReplicaFetchers, timeout};
use crate::broker::context::{Context, broker_peer};
use crate::broker::io::Lane;
use crate::broker::replica::{LogBound, ReplicaManager};
use klamm_log::partition::follower::OutOfRangeAction;
use klamm_metadata::controller::{Conflict, Image};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::probe;

/// The partitions of one leader whose fetch offset is out of range. They are not fetched meanwhile.
#[derive(Clone, Debug, Default)]
pub(super) struct OutOfRange {
    queued: SortedSet<PartitionId>,
    /// The partitions in the requests in flight: the leader epoch, and the leader's log start
    /// offset once it is known.
    queried: SortedMap<PartitionId, (LeaderEpoch, Option<Offset>)>,
    requests_in_flight: u8,
}

impl OutOfRange {
    pub(super) fn contains(&self, id: PartitionId) -> bool {
        self.queued.contains(&id) || self.queried.contains_key(&id)
    }

    pub(super) fn len(&self) -> usize {
        self.queued.len() + self.queried.len()
    }

    pub(super) fn remove(&mut self, id: PartitionId) {
        self.queued.remove(&id);
        self.queried.remove(&id);
    }
}

impl Fetcher {
    pub(super) fn on_out_of_range(&mut self, id: PartitionId) {
        probe!("a follower's offset is out of its leader's range");
        self.remove_from_session(id);
        self.out_of_range.queued.insert(id);
    }
}

impl ReplicaFetchers {
    /// Asks for both offsets of all queued partitions, unless earlier requests are still in flight.
    pub(super) fn query_log_bounds(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &ReplicaManager,
        leader: BrokerId,
    ) {
        let Some(state) = self.fetchers.get_mut(&leader).map(|fetcher| &mut fetcher.out_of_range)
        else {
            return;
        };
        if state.requests_in_flight > 0 || state.queued.is_empty() {
            return;
        }
        let partitions: Vec<(PartitionId, LeaderEpoch)> = std::mem::take(&mut state.queued)
            .into_iter()
            .filter_map(|id| Some((id, replicas.follower(id)?.epoch)))
            .collect();
        let Some(peer) = broker_peer(cx, image, leader, Lane::Replica) else {
            for (id, _) in partitions {
                self.delay_partition(cx, leader, id);
            }
            return;
        };
        state.queried = partitions.iter().map(|(id, epoch)| (*id, (*epoch, None))).collect();
        state.requests_in_flight = 2;
        for bound in [LogBound::Start, LogBound::End] {
            let request = replicas.list_offsets_request(cx, &partitions, bound);
            self.calls.send(
                cx,
                peer.clone(),
                request,
                timeout(cx),
                Call::ListOffsets(leader, bound),
            );
        }
    }

    pub(super) fn on_log_starts(
        &mut self,
        leader: BrokerId,
        starts: SortedMap<PartitionId, Offset>,
    ) {
        let Some(state) = self.fetchers.get_mut(&leader).map(|fetcher| &mut fetcher.out_of_range)
        else {
            return;
        };
        state.requests_in_flight -= 1;
        for (id, start) in starts {
            if let Some((_, known)) = state.queried.get_mut(&id) {
                *known = Some(start);
            }
        }
    }

    pub(super) fn on_log_ends(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        leader: BrokerId,
        ends: &SortedMap<PartitionId, Offset>,
    ) {
        let Some(state) = self.fetchers.get_mut(&leader).map(|fetcher| &mut fetcher.out_of_range)
        else {
            return;
        };
        state.requests_in_flight -= 1;
        for (id, (epoch, start)) in std::mem::take(&mut state.queried) {
            let Some((start, end)) = start.zip(ends.get(&id)) else {
                self.delay_partition(cx, leader, id);
                continue;
            };
            let Some(follower) = replicas
                .follower(id)
                .filter(|follower| (follower.leader, follower.epoch) == (Some(leader), epoch))
            else {
                continue;
            };
            if would_lose_committed(cx, image, id, follower, *end) {
                self.keep_committed(cx, replicas, id, *end, Conflict::Forked);
                continue;
            }
            match follower.on_out_of_range(&(start..*end)) {
                OutOfRangeAction::Restart(at) => {
                    probe!("a follower restarts at its leader's log start offset");
                    replicas.restart_at(cx, id, at);
                }
                OutOfRangeAction::Truncate(_) if !replicas.prepare_truncation(cx, image, id) => {
                    self.delay_partition(cx, leader, id)
                }
                OutOfRangeAction::Truncate(to) => {
                    probe!("a follower's log ends above its leader's");
                    replicas.truncate(cx, id, to);
                }
                OutOfRangeAction::Fetch => {
                    probe!("a leader's log has reached its follower's end");
                    self.delay_partition(cx, leader, id);
                }
            }
        }
        self.query_log_bounds(cx, image, replicas, leader);
        self.ready.insert(leader);
    }
}
