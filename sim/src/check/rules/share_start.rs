//! A share partition delivers records only once it has a committed start offset. Otherwise its next
//! leader would choose a later one, and skip them.

use crate::check::exchanges::Exchange;
use crate::check::rule::{Node, Rule};
use crate::plan::transactions::SHARE_STATE;
use klamm_log::partition::Partition;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::{Offset, PartitionId};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::share::ShareStateRecord;
use klamm_protocol::{Request, Response};
use klamm_spec::reads::records_of;

/// A group, and a partition.
type SharePartition = (String, PartitionId);

#[derive(Debug, Default)]
pub(crate) struct ShareStart {
    /// An entry outlasts a reset of the group, because a deposed leader may still deliver.
    started: SortedSet<SharePartition>,
    /// The deliveries of the current event, which may also commit their start offsets.
    delivered: Vec<(u32, SharePartition)>,
}

impl Rule for ShareStart {
    fn on_commit(&mut self, _: Node<'_>, partition: &Partition, batch: &Batch) -> Verdict {
        if &*partition.topic != SHARE_STATE {
            return Ok(());
        }
        for record in records_of(batch) {
            let (key, start) = match ShareStateRecord::decode(&record.payload) {
                Ok(Some(ShareStateRecord::Snapshot(key, Some(it)))) => (key, it.start_offset),
                Ok(Some(ShareStateRecord::Update(key, Some(it)))) => (key, it.start_offset),
                _ => continue,
            };
            if start >= Offset::ZERO {
                let id = PartitionId { topic: key.topic_id, index: key.partition };
                self.started.insert((key.group_id, id));
            }
        }
        Ok(())
    }

    fn on_response(&mut self, _: Node<'_>, exchange: &Exchange, response: &Response) -> Verdict {
        let (Request::ShareFetch(request), Response::ShareFetch(response)) =
            (&exchange.request, response)
        else {
            return Ok(());
        };
        for topic in &response.responses {
            for data in topic.partitions.iter().filter(|it| !it.acquired_records.is_empty()) {
                let id = PartitionId { topic: topic.topic_id, index: data.partition_index };
                let group = request.group_id.clone().unwrap_or_default();
                self.delivered.push((exchange.node, (group, id)));
            }
        }
        Ok(())
    }

    fn after_event(&mut self, _: Node<'_>) -> Verdict {
        let early = self.delivered.drain(..).find(|(_, it)| !self.started.contains(it));
        early.map_or(Ok(()), |(node, (group, id))| {
            Err(format!(
                "node {node} delivered records before their start offset was committed [group \
                 {group}, partition {}]",
                id.index
            ))
        })
    }
}
