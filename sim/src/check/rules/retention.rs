//! A leader advances its log start offset only as far as a DeleteRecords request or the topic's
//! retention allows, and acknowledges such a request only when the new offset is durable.

use super::configs::intended_config;
use crate::check::Facts;
use crate::check::compacted::Keys;
use crate::check::replica::Replica;
use crate::check::rule::{Node, ReplicaChange, Rule};
use crate::plan::transactions::SHARE_STATE;
use klamm_config::TopicConfig;
use klamm_core::broker::{Effect, Input, View};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{Request, Response};
use klamm_spec::reads::records_of;
use klamm_spec::reads::with_topics;
use std::ops::Range;

/// In a DeleteRecords request.
const HIGH_WATERMARK: Offset = Offset(-1);
/// Stands for that until the response, because the request may wait while the log grows.
const UNTIL_RESPONSE: Offset = Offset(i64::MAX);

/// The highest offset of the DeleteRecords requests for each partition.
#[derive(Debug, Default)]
pub(super) struct Deletions(SortedMap<(String, PartitionIndex), Offset>);

impl Deletions {
    pub(super) fn on_input(&mut self, input: &Input) {
        let Input::Request { body: Request::DeleteRecords(request), .. } = input else { return };
        for (topic, it) in with_topics(&request.topics, |it| &it.partitions) {
            let below = if it.offset == HIGH_WATERMARK { UNTIL_RESPONSE } else { it.offset };
            let known = self.0.entry((topic.name.clone(), it.partition_index)).or_default();
            *known = below.max(*known);
        }
    }

    pub(super) fn requested(&self, topic: &str, index: PartitionIndex) -> Offset {
        self.0.get(&(topic.to_owned(), index)).copied().unwrap_or_default()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Retention {
    deletions: Deletions,
}

impl Rule for Retention {
    fn on_input(&mut self, _: &Facts, _: u32, input: &Input) {
        self.deletions.on_input(input);
    }

    fn on_effect(&mut self, Node { id: node, view, facts }: Node<'_>, effect: &Effect) -> Verdict {
        let Effect::Reply { body: Response::DeleteRecords(response), .. } = effect else {
            return Ok(());
        };
        let results = || with_topics(&response.topics, |it| &it.partitions);
        for (topic, result) in results() {
            let (name, index, low) = (&topic.name, result.partition_index, result.low_watermark);
            let replica = view.partitions().find(|it| *it.topic == **name && it.id.index == index);
            if let Some(below) = self.deletions.0.get_mut(&(name.clone(), index))
                && *below == UNTIL_RESPONSE
            {
                *below = replica.and_then(|it| view.log(it)).map_or(Offset::ZERO, |log| log.end());
            }
            // Another partition may have held up the response, and this one may have changed since.
            if let Some(replica) = replica.filter(|_| results().count() == 1)
                && let Some(durable) =
                    facts.stores.durable_start(node, replica.dir, &replica.folder())
                && durable < low
            {
                return Err(format!(
                    "{name}-{index}: DeleteRecords was acknowledged up to {low}, but the \
                     checkpoint has {durable}"
                ));
            }
        }
        Ok(())
    }

    fn before_replica(&mut self, node: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        let Node { view, facts, .. } = node;
        let (partition, id, start) = (change.partition, change.partition.id, change.log.start());
        let led_before = change.before.and_then(|before| before.led_epoch());
        if partition.leader().is_none_or(|it| Some(it.epoch) != led_before) || id == View::METADATA
        {
            return Ok(());
        }
        let Some(replica) = node.replica(id).filter(|it| it.start < start) else { return Ok(()) };
        let requested = self.deletions.requested(&partition.topic, id.index);
        // The leader may not know yet that its topic was deleted, or is no longer tiered.
        let remote = view.image().remote_id(&partition.topic);
        let is_outdated = remote.is_some() && remote != facts.image.remote_id(&partition.topic);
        // An earlier leader may have asked for the recorded start, which `bucket` has judged.
        if start <= requested.max(facts.uploaded(id)).max(facts.recorded_start(id)) || is_outdated {
            return Ok(());
        }
        if &*partition.topic == SHARE_STATE {
            return check_pruned(replica, start..partition.high_watermark());
        }
        let config = match facts.run.as_ref().zip(view.image().topic_by_id(id.topic)) {
            Some((run, _)) => &intended_config(view, partition, &run.correct_file),
            None => &*partition.config,
        };
        let wall = facts.expiry_time(view);
        let is_older = |batch: &Batch, time, keep| facts.is_older(id, (batch, time), keep, wall);
        let deleted = requested.max(replica.start)..start;
        if is_expired(replica, facts.keys(id), deleted, config, &is_older) {
            facts.features.borrow_mut().on_retention(view.image(), id);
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
    for record in replica.content.batches(..).flat_map(records_of) {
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
    let batches = || replica.content.batches(..);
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
