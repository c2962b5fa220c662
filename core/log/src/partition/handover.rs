//! Which appends with acks=1 a leader may acknowledge (docs/internals/adr/0031).
//!
//! Normally that is all it has written. During a handover it is only what every possible successor
//! has, so that an election loses no acknowledged record.

use super::isr::Isr;
use super::leader::Leader;
use klamm_protocol::guard;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::time::Instant;

/// The state of a leader that is about to be replaced.
#[derive(Clone, Debug)]
pub struct Handover {
    /// When it ends if this broker is still the leader.
    pub until: Instant,
    /// The replicas outside the maximal ISR that may be elected.
    pub candidates: Vec<BrokerId>,
    /// Records below this offset may have been acknowledged before the successors had them.
    acknowledged: Offset,
}

impl Leader {
    /// Begins or extends a handover, with these candidates from now on.
    pub fn hand_over(&mut self, until: Instant, candidates: Vec<BrokerId>) {
        // The requests that wait for the local sync are not held back.
        let limit = if self.until_durable.is_empty() { self.log.written() } else { self.log.end() };
        let acknowledged = self.acks_one_end.min(limit);
        let handover =
            self.handover.get_or_insert(Handover { until, candidates: Vec::new(), acknowledged });
        if candidates.iter().any(|id| !handover.candidates.contains(id)) {
            handover.acknowledged = handover.acknowledged.max(acknowledged);
        }
        handover.until = handover.until.max(until);
        handover.candidates = candidates;
    }

    /// The offset below which acks=1 is satisfied.
    pub fn acknowledged_by_one(&self) -> Offset {
        let written = self.log.written();
        let Some(handover) = guard!(HandoverAcksAlone, self.handover.as_ref()) else {
            return written;
        };
        let replicated = |isr: &Isr| {
            isr.replicated(written, &handover.candidates).max(self.high_watermark()).min(written)
        };
        self.isr().map_or(written, replicated)
    }

    /// Whether acks=1 waits for a replica outside the maximal ISR.
    pub fn has_candidates(&self) -> bool {
        self.handover.as_ref().is_some_and(|handover| !handover.candidates.is_empty())
    }

    /// Whether `replica` is a candidate that lacks acknowledged records.
    pub fn awaits_candidate(&self, replica: BrokerId) -> bool {
        let end = self.isr().and_then(|isr| isr.end_of(replica));
        self.handover.as_ref().is_some_and(|handover| {
            handover.candidates.contains(&replica) && end < Some(handover.acknowledged)
        })
    }

    /// Whether a handover is in progress, and every possible successor has all acknowledged
    /// records.
    pub fn is_replaceable(&self) -> bool {
        self.handover
            .as_ref()
            .is_some_and(|handover| self.acknowledged_by_one() >= handover.acknowledged)
    }
}
