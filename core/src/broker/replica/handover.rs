//! Begins and ends the handovers of local leaders, which precede a planned leader change
//! (docs/internals/adr/0031).

use super::{ReplicaManager, Timer};
use crate::broker::context::Context;
use klamm_log::partition::leader::Leader;
use klamm_metadata::controller::Image;
use klamm_protocol::id::{BrokerId, PartitionId};
use klamm_protocol::time::Instant;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a handover lasts if no other leader is elected.
pub(crate) const HANDOVER_DURATION: Duration = Duration::from_secs(10);

impl ReplicaManager {
    /// Begins or extends a handover, if this broker leads the partition.
    pub(crate) fn hand_over(
        &mut self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
        until: Instant,
    ) {
        // Without another member of the ISR, the successor comes from the ELR.
        let eligible =
            image.partition(id).filter(|state| state.isr.len() == 1).map(|state| state.elr.clone());
        self.hand_over_to(cx, image, id, until, eligible.unwrap_or_default());
    }

    /// `candidates` are outside the ISR, but may be elected.
    fn hand_over_to(
        &mut self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
        until: Instant,
        mut candidates: Vec<BrokerId>,
    ) {
        let Some((state, leader)) = image.partition(id).zip(self.table.leader_mut(id)) else {
            return;
        };
        let earlier =
            leader.handover.iter().flat_map(|handover| handover.candidates.iter().copied());
        candidates
            .extend(earlier.filter(|replica| state.isr.len() == 1 || !state.elr.contains(replica)));
        let may_lead = |replica: &BrokerId| {
            image
                .brokers()
                .get(replica)
                .is_some_and(|broker| broker.may_lead(state.directory(*replica)))
        };
        let electable: BTreeSet<BrokerId> = candidates.into_iter().filter(may_lead).collect();
        leader.hand_over(until, electable.into_iter().collect());
        self.timers.set_at(until, Timer::EndHandover(id));
        self.advance_high_watermark(cx, id);
    }

    /// Whether a leader may propose this larger ISR now. If a new member could become its
    /// successor, that member first needs all acknowledged records.
    pub(super) fn prepare_expansion(
        &mut self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
        expanded: &BTreeSet<BrokerId>,
    ) -> bool {
        let Some((state, leader)) = image.partition(id).zip(self.leader(id)) else { return true };
        let ends_leadership = state.removing.contains(&cx.me())
            && state.adding.iter().all(|replica| expanded.contains(replica));
        let renewed = cx.now().after(HANDOVER_DURATION);
        let until = match &leader.handover {
            Some(handover) => handover.until,
            None if ends_leadership => renewed,
            None => return true,
        };
        let joining: Vec<BrokerId> =
            expanded.iter().copied().filter(|replica| !state.isr.contains(replica)).collect();
        self.hand_over_to(cx, image, id, until, joining.clone());
        if !ends_leadership {
            return self.leader(id).is_some_and(|leader| {
                !joining.iter().any(|replica| leader.awaits_candidate(*replica))
            });
        }
        let is_ready = self.leader(id).is_some_and(Leader::is_replaceable);
        if is_ready {
            // The handover must last until the controller has decided.
            self.hand_over_to(cx, image, id, renewed, joining);
        }
        is_ready
    }

    pub(super) fn end_handover(&mut self, cx: &Context, id: PartitionId) {
        let Some(leader) = self.table.leader_mut(id) else { return };
        leader.handover.take_if(|handover| handover.until <= cx.now());
        self.advance_high_watermark(cx, id);
    }
}
