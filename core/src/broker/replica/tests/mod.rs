mod copies;
mod epoch_saves;
mod invariants;
mod last_copy;
mod leader;
mod log_operations;
mod moves;
mod provision;
mod replaced;

use super::ReplicaManager;
use klamm_log::log::tail::TailCache;

impl ReplicaManager {
    pub(crate) fn tails_mut(&mut self) -> &mut TailCache {
        &mut self.tails
    }
}
