//! Finds the replicas whose logs were in a directory that has been replaced or removed, although
//! the controller has them in another one.
//!
//! The controller's assignment can be wrong: a delayed `AssignReplicasToDirs` restores an old one,
//! and it guesses for a broker that registered with one directory. An empty log in the assigned
//! directory would then count as complete. So such a replica is treated as if it had moved out of
//! that directory (`stale_logs.rs`, docs/internals/adr/0006).

use super::ReplicaManager;
use super::assignments::assigned_dir;
use super::roles::is_registered;
use super::state::LogState;
use crate::broker::context::Context;
use crate::broker::storage::{AfterSave, StaleLog};
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{DirId, PartitionId};
use klamm_protocol::{guard, probe};

/// The replicas for which startup found no log after the loss of a directory, with their folder
/// names.
#[derive(Clone, Debug, Default)]
pub(super) struct NotFound(SortedMap<PartitionId, String>);

impl ReplicaManager {
    /// Notes that startup has no log for a replica. Returns whether its creation must wait for
    /// `record_lost_logs`.
    pub(super) fn note_log_not_found(
        &mut self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
        folder: &str,
    ) -> bool {
        // This process has applied all earlier metadata before it is unfenced, so a replica that
        // appears later is new.
        let is_new = is_registered(cx, image) && image.is_active(cx.me());
        if self.storage.has_lost_dir() && guard!(MoveUntold, !is_new) {
            self.not_found.0.insert(id, folder.to_owned());
        }
        self.not_found.0.contains_key(&id)
    }

    /// With the metadata caught up, adds a stale log entry for each missing log that the controller
    /// counts on.
    pub(super) fn record_lost_logs(&mut self, cx: &mut Context, image: &Image) {
        let (mut has_entries, mut is_complete) = (false, true);
        for (id, folder) in std::mem::take(&mut self.not_found.0) {
            let Some(dir) = self.electable_in(cx, image, id) else { continue };
            let entry = StaleLog::new(cx, &folder, id.topic, dir);
            if *self.states.get(id) == LogState::Unavailable {
                // It may be in an offline directory instead. The next start checks again.
                is_complete = false;
            } else if !self.table.contains_key(&id) && !self.storage.stale().contains(&entry) {
                probe!("a log was lost with a directory to which it was not assigned");
                self.storage.stale_mut().insert(entry.clone());
                self.storage.stale_mut().retain(entry);
                has_entries = true;
            }
        }
        if has_entries {
            self.storage.save_stale_logs(cx, is_complete.then_some(AfterSave::ForgetLostDir));
        } else if is_complete {
            self.storage.forget_lost_dir(cx);
        }
    }

    /// The assigned directory of a replica, if it is online and the replica can be elected without
    /// an unclean election being enabled.
    fn electable_in(&self, cx: &Context, image: &Image, id: PartitionId) -> Option<DirId> {
        let state = image.partition(id)?;
        let is_electable = [&state.isr, &state.elr, &state.last_known_elr]
            .iter()
            .any(|members| members.contains(&cx.me()));
        self.storage.online_dir(cx, assigned_dir(cx, image, id)?).filter(|_| is_electable)
    }
}
