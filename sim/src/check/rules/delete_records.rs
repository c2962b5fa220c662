//! DeleteRecords succeeds only once every live replica has moved its log start offset. Otherwise a
//! follower could serve the records, or become the leader with them.

use crate::check::exchanges::Exchange;
use crate::check::facts::node_of;
use crate::check::rule::{Node, ReplicaChange, Rule};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::Response;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, Offset, PartitionId};

#[derive(Debug, Default)]
pub(crate) struct DeleteRecords {
    /// The highest log start offset that each replica has had.
    starts: SortedMap<(u32, PartitionId), Offset>,
}

impl Rule for DeleteRecords {
    fn before_replica(&mut self, node: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        let start = node.view.log_start(change.partition).unwrap_or_default();
        let known = self.starts.entry((node.id, change.partition.id)).or_default();
        *known = start.max(change.log.start()).max(*known);
        Ok(())
    }

    fn on_response(&mut self, node: Node<'_>, _: &Exchange, response: &Response) -> Verdict {
        // With several partitions, one may have been complete long before the response.
        let Response::DeleteRecords(response) = response else { return Ok(()) };
        let [topic] = &response.topics[..] else { return Ok(()) };
        let [result] = &topic.partitions[..] else { return Ok(()) };
        let image = node.view.image();
        let Some(known) = image.topic(&topic.name) else { return Ok(()) };
        let id = PartitionId { topic: known.id, index: result.partition_index };
        let is_behind = |replica: &&BrokerId| {
            let start = self.starts.get(&(node_of(**replica), id)).copied().unwrap_or_default();
            **replica != node.view.id()
                && image.brokers().get(replica).is_some_and(|broker| !broker.is_fenced)
                && start < result.low_watermark
        };
        let behind = image.partition(id).and_then(|state| state.replicas.iter().find(is_behind));
        behind.map_or(Ok(()), |replica| {
            Err(format!(
                "a live follower still has records whose deletion was acknowledged [broker \
                 {replica}, {}-{} below offset {}]",
                topic.name, id.index, result.low_watermark
            ))
        })
    }
}
