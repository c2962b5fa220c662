//! A batch that has become durable equals that of every other replica in its epoch. An append that
//! failed is rolled back, and its offsets are reassigned.

use crate::check::by_offset::ByOffset;
use crate::check::rule::{Node, ReplicaChange, Rule};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, PartitionId};

/// By partition, epoch and first offset, the checksum of a batch that is durable.
#[derive(Debug, Default)]
pub(crate) struct Batches(SortedMap<(PartitionId, LeaderEpoch), ByOffset<u32>>);

impl Rule for Batches {
    fn on_replica(&mut self, node: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        let id = change.partition.id;
        let replica = &node.state().replicas[&id];
        let added = replica.content.range(change.durable_before..);
        for (base, entry) in added.take_while(|(_, entry)| entry.next <= replica.durable) {
            let checksums = self.0.entry((id, entry.epoch)).or_default();
            let Some(crc) = checksums.get(base) else {
                checksums.insert(*base, entry.crc);
                continue;
            };
            // A batch fetched from a compacted log may be a remainder that a cleaner has left.
            let committed = node.facts.committed_logs.get(&id);
            if *crc != entry.crc && !committed.is_some_and(|it| it.is_valid_remainder(*base, entry))
            {
                return Err(format!(
                    "offset {base} was durable as a batch with checksum {crc}, but now holds \
                     [{entry}]"
                ));
            }
        }
        Ok(())
    }
}
