//! A new leader knows the last batch of every recent producer, even if its own log never had that
//! batch. Otherwise it would append a retry again. The same holds for a log that has just opened.

use crate::check::rule::{Node, ReplicaChange, Rule};
use klamm_core::broker::{Effect, View};
use klamm_log::log::producers::Producer;
use klamm_log::partition::{Owner, Partition};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::Response;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, PartitionId, ProducerId};
use klamm_protocol::wire::batch::BatchHeader;
use klamm_spec::reads::with_topics;

/// Half of `producer.id.expiration.ms`, which leaves room for any difference between the nodes'
/// clocks.
const RECENT_MS: i64 = 12 * 3_600_000;

#[derive(Debug, Default)]
pub(crate) struct Producers {
    /// A replica may lack the producer snapshots, which are the only record of the producers of
    /// deleted batches.
    may_forget: bool,
    /// The offsets below which a producer can no longer retry a batch.
    retries_from: SortedMap<(PartitionId, ProducerId), Offset>,
}

impl Rule for Producers {
    fn on_effect(&mut self, node: Node<'_>, effect: &Effect) -> Verdict {
        if let Effect::Note { text, .. } = effect {
            self.may_forget |= text.contains("opening the log without producer snapshots");
        } else if let Effect::Reply { body, .. } = effect {
            self.on_state_sent(node.view, body);
        }
        Ok(())
    }

    fn after_replica(&mut self, node: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        // An empty log may still be waiting for the leader's producer state.
        let has_opened = change.before.is_none() && change.log.start() < change.log.end();
        if (has_opened || change.is_new_leadership)
            && change.partition.owner == Owner::Clients
            && node.facts.run.is_some()
            && !self.may_forget
        {
            self.check(node, change)?;
        }
        Ok(())
    }
}

impl Producers {
    pub(crate) fn allow_forgetting(&mut self) {
        self.may_forget = true;
    }

    /// A leader sends its producer state to an empty replica. A producer with a new epoch, or five
    /// batches after the deleted ones, has had its responses to those, even if the later batches
    /// are never committed.
    fn on_state_sent(&mut self, view: View<'_>, response: &Response) {
        for (id, start) in sent_states(view, response) {
            let Some(leader) = view.partition(id).and_then(Partition::leader) else { continue };
            // With tiered storage, the replica may start above the leader's local log.
            let known = leader.log.producers();
            let start = start.max(leader.log.start());
            let has_moved_on = |producer: &Producer| {
                producer.batches.front().is_some_and(|oldest| oldest.last_offset >= start)
            };
            for producer in
                known.ids().filter(|producer| known.get(*producer).is_some_and(has_moved_on))
            {
                let from = self.retries_from.entry((id, producer)).or_insert(start);
                *from = start.max(*from);
            }
        }
    }

    fn check(&self, node: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        let (id, log) = (change.partition.id, change.log);
        let committed = &node.facts.committed_logs[&id].content;
        // The store's checks cover the batches that the log still has.
        let deleted = committed.batches(..log.start()).map(|it| it.header());
        let mut last: SortedMap<_, _> =
            deleted.filter(|it| it.producer_id.0 >= 0).map(|it| (it.producer_id, it)).collect();
        if !last.is_empty() {
            for batch in committed.batches(log.start()..) {
                last.remove(&batch.header().producer_id);
            }
        }
        let can_be_retried = |it: &BatchHeader| {
            self.retries_from.get(&(id, it.producer_id)).is_none_or(|from| *from <= it.base_offset)
        };
        let wall = node.facts.expiry_time(node.view);
        let mut recent = last.values().filter(|it| {
            !it.is_control() && wall.0 - it.max_timestamp.0 < RECENT_MS && can_be_retried(it)
        });
        let is_known = |batch: &BatchHeader| {
            let has_batch = |producer: &Producer| {
                producer.batches.back().is_some_and(|last| last.last_offset >= batch.last_offset())
            };
            log.producers().get(batch.producer_id).is_some_and(|producer| {
                has_batch(producer) || producer.epoch > batch.producer_epoch
            })
        };
        recent.find(|it| !is_known(it)).map_or(Ok(()), |it| {
            Err(format!(
                "the replica does not know the last batch of producer {}, which was deleted at \
                 offset {}",
                it.producer_id.0, it.base_offset
            ))
        })
    }
}

/// The partitions in a response of either encoding, each with the follower's log start offset.
fn sent_states(view: View<'_>, response: &Response) -> Vec<(PartitionId, Offset)> {
    let mut sent = Vec::new();
    if let Response::FetchProducerState(response) = response {
        for it in &response.partitions {
            let id = PartitionId { topic: it.topic_id, index: it.partition_index };
            sent.push((id, it.log_start_offset));
        }
    } else if let Response::FetchSnapshot(response) = response {
        for (topic, it) in with_topics(&response.topics, |it| &it.partitions) {
            let found =
                view.partitions().find(|p| *p.topic == topic.name && p.id.index == it.index);
            sent.extend(found.map(|partition| (partition.id, it.snapshot_id.end_offset)));
        }
    }
    sent
}
