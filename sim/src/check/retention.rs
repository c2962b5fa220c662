//! A leader advances its log start offset only as far as a DeleteRecords request or the topic's
//! retention allows, and acknowledges such a request only when the new offset is durable.

use super::Oracle;
use super::compacted::Keys;
use super::replica::Replica;
use crate::model::reference::records_of;
use crate::plan::transactions::SHARE_STATE;
use klamm_config::TopicConfig;
use klamm_core::broker::View;
use klamm_log::partition::Partition;
use klamm_log::partition::leader::Leader;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::delete_records::{DeleteRecordsRequest, DeleteRecordsResponse};
use klamm_protocol::wire::batch::Batch;
use std::ops::Range;

/// In a DeleteRecords request.
const HIGH_WATERMARK: Offset = Offset(-1);
/// Stands for that until the response, because the request may wait while the log grows.
const UNTIL_RESPONSE: Offset = Offset(i64::MAX);

impl Oracle {
    pub(super) fn on_delete_records(&mut self, node: u32, request: &DeleteRecordsRequest) {
        for (topic, partition) in request
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)))
        {
            let below =
                if partition.offset == HIGH_WATERMARK { UNTIL_RESPONSE } else { partition.offset };
            let known = self
                .node_mut(node)
                .deletions
                .entry((topic.name.clone(), partition.partition_index))
                .or_default();
            *known = below.max(*known);
            self.on_remote_deletion(&topic.name, partition.partition_index, below);
        }
    }

    pub(super) fn on_records_deleted(
        &mut self,
        node: u32,
        view: View<'_>,
        response: &DeleteRecordsResponse,
    ) {
        for (name, result) in response
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| (&topic.name, it)))
        {
            let (index, low) = (result.partition_index, result.low_watermark);
            let replica = view.partitions().find(|it| *it.topic == **name && it.id.index == index);
            // Another partition may have held up the response, and this one may have changed since.
            let is_alone =
                response.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>() == 1;
            let durable = replica
                .filter(|_| is_alone)
                .and_then(|it| self.stores.durable_start(node, it.dir, &it.folder()));
            if let Some(durable) = durable.filter(|durable| *durable < low) {
                self.report(
                    node,
                    Err(format!(
                        "{name}-{index}: DeleteRecords was acknowledged up to {low}, but the \
                         checkpoint has {durable}"
                    )),
                );
            }
            if let Some(below) = self
                .node_mut(node)
                .deletions
                .get_mut(&(name.clone(), index))
                .filter(|below| **below == UNTIL_RESPONSE)
            {
                *below = replica.and_then(|it| view.log(it)).map_or(Offset::ZERO, |log| log.end());
            }
        }
    }

    /// A replica that was leader before this event now starts at `start`.
    pub(super) fn check_log_start(
        &mut self,
        node: u32,
        view: View<'_>,
        partition: &Partition,
        start: Offset,
    ) -> Verdict {
        let node_state = &self.nodes[&node];
        let id = partition.id;
        let Some(replica) =
            node_state.replicas.get(&id).filter(|it| it.start < start && id != View::METADATA)
        else {
            return Ok(());
        };
        let requested = node_state
            .deletions
            .get(&(partition.topic.to_string(), id.index))
            .copied()
            .unwrap_or_default();
        // The leader may not know yet that its topic was deleted, or is no longer tiered.
        let is_outdated = view
            .image()
            .remote_id(&partition.topic)
            .is_some_and(|it| Some(it) != self.image.remote_id(&partition.topic));
        // An earlier leader may have asked for it. `check_recorded_start` has judged that.
        let is_recorded = start <= self.recorded_start(id);
        if start <= requested || start <= self.uploaded(id) || is_recorded || is_outdated {
            return Ok(());
        }
        if &*partition.topic == SHARE_STATE {
            return check_pruned(
                replica,
                start..partition.leader().map_or(start, Leader::high_watermark),
            );
        }
        let keys =
            self.committed_logs.get(&id).and_then(|committed_log| committed_log.keys.as_ref());
        let config = self.intended_config(view, partition);
        let is_older = |batch: &Batch, time, keep| {
            self.expiry_time(view).0.saturating_sub(self.true_timestamp(id, batch, time).0) > keep
                && self.has_aged(id, batch, &config)
        };
        if is_expired(replica, keys, requested.max(replica.start)..start, &config, &is_older) {
            self.features.on_retention(view.image(), id);
            return Ok(());
        }
        Err(format!(
            "the log start offset moved from {} to {start}, which neither retention nor \
             DeleteRecords allows",
            replica.start
        ))
    }
}

/// A share coordinator may delete a share partition's records only if a tombstone ends them, or the
/// committed records that are `kept` have a snapshot.
fn check_pruned(replica: &Replica, kept: Range<Offset>) -> Verdict {
    let mut needed = SortedMap::new();
    for record in
        replica.content.values().filter_map(|entry| entry.batch.as_ref()).flat_map(records_of)
    {
        let key = record.payload.key.unwrap_or_default();
        let (is_snapshot, share_partition) = (key.starts_with(&[0, 0]), key.slice(2..));
        if record.offset < kept.start && record.payload.value.is_some() {
            needed.insert(share_partition, record.offset);
        } else if is_snapshot && record.offset < kept.end {
            needed.remove(&share_partition);
        }
    }
    needed.values().min().map_or(Ok(()), |offset| {
        Err(format!("share state was pruned without a committed snapshot [offset {offset}]"))
    })
}

/// Whether retention may delete these offsets. `keys` says what compaction may have removed
/// already.
fn is_expired(
    replica: &Replica,
    keys: Option<&Keys>,
    offsets: Range<Offset>,
    config: &TopicConfig,
    is_older: &dyn Fn(&Batch, Timestamp, i64) -> bool,
) -> bool {
    let batches = || replica.content.values().filter_map(|entry| entry.batch.as_ref());
    let remaining: u64 = batches()
        .map(Batch::header)
        .filter(|it| it.next_offset() > offsets.end)
        .map(|it| u64::from(it.bytes))
        .sum();
    let newest = |batch: &Batch| {
        keys.map_or(Some(batch.header().max_timestamp), |keys| keys.max_retained_timestamp(batch))
    };
    let mut deleted = batches().filter(|it| {
        it.header().next_offset() > offsets.start && it.header().base_offset < offsets.end
    });
    let is_old = |batch: &Batch, keep| newest(batch).is_none_or(|time| is_older(batch, time, keep));
    let by_time = config.retention_ms.is_some_and(|keep| deleted.all(|batch| is_old(batch, keep)));
    config.cleanup.delete
        && (by_time || config.retention_bytes.is_some_and(|keep| remaining >= keep))
}
