//! Deletes a log's replaced segments (`log::replaced`) as it replicates their offsets again, and
//! the rest once it is in the ISR. On a full disk they all go, because the log could not grow past
//! them.

use super::at_risk::is_in_sync;
use super::{METADATA, ReplicaManager, Timer};
use crate::broker::context::Context;
use klamm_log::log::replaced;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_protocol::id::PartitionId;
use klamm_protocol::{probe, required};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// The replicas that may have replaced segments.
#[derive(Clone, Debug, Default)]
pub(super) struct Replacements(SortedMap<PartitionId, Progress>);

#[derive(Clone, Copy, Debug)]
struct Progress {
    /// The high watermark of the old log. Until the new one reaches it, or the leader's, the
    /// metadata may show an ISR from before the restart.
    goal: Offset,
    deleted_below: Offset,
}

impl Replacements {
    pub(super) fn contains(&self, id: PartitionId) -> bool {
        self.0.contains_key(&id)
    }

    pub(super) fn on_leader_high_watermark(&mut self, id: PartitionId, high: Offset) {
        if let Some(progress) = self.0.get_mut(&id) {
            progress.goal = progress.goal.min(high);
        }
    }

    pub(super) fn remove(&mut self, id: PartitionId) {
        self.0.remove(&id);
    }
}

impl ReplicaManager {
    /// Call this before the log's high watermark is reset.
    pub(super) fn track_replaced_segments(&mut self, cx: &Context, id: PartitionId) {
        let Some(partition) = self.table.get(&id).filter(|_| id != METADATA) else { return };
        let goal =
            self.replacements.0.get(&id).map_or(partition.high_watermark, |earlier| {
                earlier.goal.max(partition.high_watermark)
            });
        self.replacements.0.insert(id, Progress { goal, deleted_below: Offset::ZERO });
        if !self.timers.is_set(Timer::DeleteReplaced) {
            self.timers.set(cx, INTERVAL, Timer::DeleteReplaced);
        }
    }

    pub(super) fn delete_replaced_segments(&mut self, cx: &mut Context, image: &Image) {
        self.replacements.0.retain(|id, progress| {
            let partition = &self.table[id];
            let Some(log) = partition.open_log() else { return true };
            let is_complete = is_in_sync(cx, image, *id)
                && (log.durable() >= progress.goal || partition.leader().is_some());
            let needs_space = !is_complete && self.storage.is_full(partition.dir);
            if needs_space {
                probe!("replaced segments are deleted on a full disk");
                cx.warn(format!(
                    "{}: deleting its replaced segments early: log directory {} is full",
                    log.name(),
                    cx.dir(partition.dir).path
                ));
            }
            // A repair can continue the log with them only if one has its last batch too.
            let below = if required!(ReplacedDeletedEarly, is_complete) || needs_space {
                replaced::ALL
            } else {
                log.durable().plus(-1)
            };
            if below > progress.deleted_below {
                progress.deleted_below = below;
                probe!("replaced segments are deleted");
                cx.store(StoreOp::Remove {
                    dir: partition.dir,
                    name: replaced::path(log.name(), below),
                });
            }
            below != replaced::ALL
        });
        if !self.replacements.0.is_empty() {
            self.timers.set(cx, INTERVAL, Timer::DeleteReplaced);
        }
    }
}
