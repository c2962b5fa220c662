//! A follower that keeps older records accepts a compacted range only if its leader had to keep the
//! tombstones and markers there (docs/internals/adr/0007).
//!
//! This is checked at the append, whether or not the range held a tombstone. The state here
//! survives restarts, as the broker's must.

use super::Facts;
use super::corruption::names_log;
use klamm_core::broker::View;
use klamm_log::partition::Partition;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::wire::batch::{Batch, BatchHeader};

/// What other replicas must retain for one log, since it was created or restarted empty.
#[derive(Clone, Debug, Default)]
pub(super) struct CatchUp {
    has_begun: bool,
    /// Below this offset they need not keep anything for it: it once had those records, or they
    /// were committed before it began.
    protected_from: Offset,
    /// The leader epoch in which a running copy began. Within it, all batches come from one
    /// consistent log.
    source: Option<LeaderEpoch>,
}

impl CatchUp {
    /// The log durably holds the committed records below `offset`.
    pub(super) fn on_replicated(&mut self, offset: Offset) {
        if offset >= self.protected_from {
            self.protected_from = offset;
            self.source = None;
        }
    }

    /// A log that ends at `end` appends a batch from the leader of `epoch`.
    fn check(&self, end: Offset, epoch: LeaderEpoch, header: &BatchHeader) -> Verdict {
        let is_compacted = header.base_offset > end || header.records <= header.last_offset_delta;
        if is_compacted && end < self.protected_from && self.source != Some(epoch) {
            return Err(format!(
                "the log continues at offset {end} with compacted batches, but no replica had to \
                 keep tombstones for it below offset {}",
                self.protected_from
            ));
        }
        Ok(())
    }
}

impl Facts {
    /// A node is about to append these batches to a compacted log.
    pub(super) fn continue_compacted_log(
        &mut self,
        node: u32,
        view: View<'_>,
        partition: &Partition,
        batches: &[Batch],
    ) -> Verdict {
        let id = partition.id;
        let may_lose = self.may_lose_by(view.image(), id);
        let committed = self.committed_high(id);
        let replicas = self.nodes.values().filter_map(|state| state.replicas.get(&id));
        let deleted_below = replicas.map(|it| it.known_from()).max().unwrap_or_default();
        let replica = self.node_mut(node).replicas.entry(id).or_default();
        let end = replica.content.last_key_value().map_or(Offset::ZERO, |(_, last)| last.next);
        let catch_up = &mut replica.catch_up;
        let has_begun = std::mem::replace(&mut catch_up.has_begun, true);
        let Some(follower) = partition.follower() else { return Ok(()) };
        if may_lose {
            return Ok(());
        }
        if !has_begun
            && view.image().partition(id).is_some_and(|state| !state.isr.contains(&view.id()))
        {
            catch_up.protected_from = committed;
        }
        if end <= deleted_below {
            catch_up.source = Some(follower.epoch);
        }
        let ends =
            std::iter::once(end).chain(batches.iter().map(|batch| batch.header().next_offset()));
        ends.zip(batches)
            .try_for_each(|(end, batch)| catch_up.check(end, follower.epoch, batch.header()))
    }

    /// A follower that cannot read its leader's copy continues its own log, and logs an error.
    pub(super) fn on_log_kept(&mut self, node: u32, view: View<'_>, text: &str) {
        if text.contains("It may have missed tombstones")
            && let Some(partition) =
                view.partitions().find(|partition| names_log(text, &partition.folder()))
        {
            self.node_mut(node).replicas.entry(partition.id).or_default().catch_up.source =
                partition.follower().map(|it| it.epoch);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::keyed;
    use super::*;

    /// Whether a log that ends at `end` may append a batch of two offsets with this many records.
    fn accepts(catch_up: &CatchUp, end: i64, epoch: i32, (base, records): (i64, i32)) -> bool {
        let any = *keyed(&[("a", "1")]).content.batches(..).next().unwrap().header();
        let header =
            BatchHeader { base_offset: Offset(base), last_offset_delta: 1, records, ..any };
        catch_up.check(Offset(end), LeaderEpoch(epoch), &header).is_ok()
    }

    #[test]
    fn a_lost_tail_is_replaced_only_by_complete_batches() {
        let mut catch_up = CatchUp::default();
        for offset in [5, 3] {
            catch_up.on_replicated(Offset(offset));
        }
        assert_eq!(
            [(3, 2), (3, 1), (4, 2)].map(|batch| accepts(&catch_up, 3, 1, batch)),
            [true, false, false]
        );
        assert!(accepts(&catch_up, 5, 1, (8, 1)));
    }

    #[test]
    fn a_copy_takes_compacted_batches_from_one_leader_and_only_once() {
        let mut catch_up =
            CatchUp { has_begun: true, protected_from: Offset(9), source: Some(LeaderEpoch(1)) };
        catch_up.on_replicated(Offset(3));
        assert_eq!([1, 2].map(|epoch| accepts(&catch_up, 3, epoch, (5, 2))), [true, false]);
        catch_up.on_replicated(Offset(9));
        assert!(!accepts(&catch_up, 3, 1, (5, 2)));
    }
}
