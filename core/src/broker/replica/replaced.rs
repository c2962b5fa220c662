//! Deletes a log's replaced segments (`log::replaced`) as it replicates their offsets again, and
//! the rest once it is in the ISR. On a full disk they all go, because the log could not grow past
//! them.

use super::at_risk::is_in_sync;
use super::{ReplicaManager, Timer};
use crate::broker::context::Context;
use klamm_log::log::replaced;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::Image;
use klamm_protocol::{probe, required};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

impl ReplicaManager {
    pub(super) fn schedule_replaced_deletion(&mut self, cx: &Context) {
        if !self.timers.is_set(Timer::DeleteReplaced) && self.states.replaced().next().is_some() {
            self.timers.set(cx, INTERVAL, Timer::DeleteReplaced);
        }
    }

    pub(super) fn delete_replaced_segments(&mut self, cx: &mut Context, image: &Image) {
        for (id, segments) in self.states.replaced().collect::<Vec<_>>() {
            let partition = &self.table[&id];
            let Some(log) = partition.open_log() else { continue };
            let is_complete = is_in_sync(cx, image, id)
                && (log.durable() >= segments.goal || partition.leader().is_some());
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
            if below > segments.deleted_below {
                self.states.on_replaced_deleted(id, below);
                probe!("replaced segments are deleted");
                cx.store(StoreOp::Remove {
                    dir: partition.dir,
                    name: replaced::path(log.name(), below),
                });
            }
        }
        self.schedule_replaced_deletion(cx);
    }
}
