//! The handovers that the controller has requested of this broker. Its heartbeats confirm them
//! (docs/internals/adr/0031).

use crate::broker::context::Context;
use crate::broker::replica::{HANDOVER_DURATION, ReplicaManager};
use klamm_log::partition::Role;
use klamm_metadata::controller::{Change, Image};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::LeaderEpoch;
use klamm_protocol::id::PartitionId;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::broker_heartbeat::KlammHandover;

/// The most confirmations in one heartbeat, which may have 1,000 array entries in all.
const CONFIRMATIONS_MAX: usize = 500;

#[derive(Clone, Copy, Debug)]
struct Request {
    epoch: LeaderEpoch,
    until: Instant,
    /// The last heartbeat confirms it.
    is_sent: bool,
}

/// The requests that the controller still waits for.
#[derive(Clone, Debug, Default)]
pub(super) struct RequestedHandovers(SortedMap<PartitionId, Request>);

impl RequestedHandovers {
    /// Notes the requests for leaderships of this broker. Returns whether there were any.
    pub(super) fn on_metadata_changed(
        &mut self,
        cx: &Context,
        image: &Image,
        changes: &[Change],
    ) -> bool {
        let mut has_added = false;
        for change in changes {
            let Change::HandoversRequested { leaderships } = change else { continue };
            for leadership in leaderships {
                let id =
                    PartitionId { topic: leadership.topic_id, index: leadership.partition_index };
                let request = Request {
                    epoch: leadership.leader_epoch,
                    until: cx.now().after(HANDOVER_DURATION),
                    is_sent: false,
                };
                if request.is_current(cx, image, id) {
                    self.0.insert(id, request);
                    has_added = true;
                }
            }
        }
        has_added
    }

    /// Begins the handovers, and returns the confirmations for the next heartbeat.
    pub(super) fn confirmations(
        &mut self,
        cx: &Context,
        image: &Image,
        replicas: &mut ReplicaManager,
    ) -> Vec<KlammHandover> {
        self.0.retain(|id, request| request.is_current(cx, image, *id));
        let mut confirmations = Vec::new();
        for (id, request) in &mut self.0 {
            replicas.hand_over(cx, image, *id, request.until);
            request.is_sent =
                confirmations.len() < CONFIRMATIONS_MAX && is_replaceable(replicas, *id);
            if request.is_sent {
                confirmations.push(KlammHandover {
                    topic_id: id.topic,
                    partition_index: id.index,
                    leader_epoch: request.epoch,
                });
            }
        }
        confirmations
    }

    /// The controller has received the last heartbeat. Returns whether that confirmed anything.
    pub(super) fn on_delivered(&mut self) -> bool {
        let before = self.0.len();
        self.0.retain(|_, request| !request.is_sent);
        self.0.len() < before
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Request {
    fn is_current(&self, cx: &Context, image: &Image, id: PartitionId) -> bool {
        cx.now() < self.until
            && image.partition(id).is_some_and(|state| {
                state.leader == Some(cx.me()) && state.leader_epoch == self.epoch
            })
    }
}

/// A replica whose log is opening is about to lead. One that is offline acknowledges nothing, and
/// its followers cannot catch up.
fn is_replaceable(replicas: &ReplicaManager, id: PartitionId) -> bool {
    match replicas.get(id).map(|partition| &partition.role) {
        Some(Role::Leader(leader)) => leader.is_replaceable(),
        Some(Role::Opening) => false,
        Some(Role::Follower(_) | Role::Offline { .. }) | None => true,
    }
}
