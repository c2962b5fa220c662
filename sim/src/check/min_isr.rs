//! A leader below `min.insync.replicas` resumes committing only once its own metadata shows the
//! larger ISR.
//!
//! The controller's response can overtake the metadata log, which may raise the minimum first. The
//! ELR would then lack the records that the leader commits in between (KIP-966). The leader cannot
//! rule that out, so it is wrong even if no such change is on its way.

use super::Oracle;
use klamm_core::broker::View;
use klamm_explore::show;
use klamm_log::partition::Partition;
use klamm_log::partition::isr::Isr;
use klamm_metadata::invariant::Verdict;

impl Oracle {
    pub(super) fn check_min_isr(
        &mut self,
        node: u32,
        view: View<'_>,
        partition: &Partition,
        isr: &Isr,
        has_committed: bool,
    ) -> Verdict {
        let Some((known, led)) = view
            .image()
            .partition(partition.id)
            .zip(self.node_mut(node).led.get_mut(&partition.id))
        else {
            return Ok(());
        };
        let min = known.replicas.len().min(partition.config.min_insync_replicas as usize);
        let is_ahead = led.is_below_min
            && isr.partition_epoch() > known.partition_epoch
            && known.isr.len() < min;
        led.is_below_min = is_ahead || isr.is_under_min();
        if is_ahead && has_committed {
            return Err(format!(
                "records were committed while the leader's metadata has an ISR below the minimum \
                 {}",
                show::partition(known)
            ));
        }
        Ok(())
    }
}
