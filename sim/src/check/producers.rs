//! A new leader knows the last batch of every recent producer, even if its own log never had that
//! batch. Otherwise it would append a retry again. The same holds for a log that has just opened.

use super::Oracle;
use klamm_core::broker::View;
use klamm_log::log::Log;
use klamm_log::log::producers::Producer;
use klamm_log::partition::{Owner, Partition};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::Response;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, PartitionId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::BatchHeader;

/// Half of `producer.id.expiration.ms`, which leaves room for any difference between the nodes'
/// clocks.
const RECENT_MS: i64 = 12 * 3_600_000;

impl Oracle {
    /// A Kafka leader does not send its producer state to an empty replica.
    pub(crate) fn allow_forgotten_producers(&mut self) {
        self.keeps_producers = false;
    }

    /// A leader sends its producer state to an empty replica. A producer with a new epoch, or five
    /// batches after the deleted ones, has had its responses to those, even if the later batches
    /// are never committed.
    pub(super) fn on_producer_state_sent(&mut self, view: View<'_>, response: &Response) {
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

    /// An empty log may still be waiting for the leader's producer state.
    pub(super) fn check_opened(&self, view: View<'_>, partition: &Partition) -> Verdict {
        let log = view.log(partition).filter(|log| log.start() < log.end());
        log.filter(|_| !self.may_lose(view.image(), partition.id))
            .map_or(Ok(()), |log| self.check_producers(partition, log, self.expiry_time(view)))
    }

    pub(super) fn check_producers(
        &self,
        partition: &Partition,
        log: &Log,
        wall: Timestamp,
    ) -> Verdict {
        if !self.keeps_producers || partition.owner != Owner::Clients {
            return Ok(());
        }
        let Some(committed_log) = self.committed_logs.get(&partition.id) else { return Ok(()) };
        // The store's checks cover the batches that the log still has.
        let deleted = committed_log
            .content
            .range(..log.start())
            .filter_map(|(_, entry)| Some(entry.batch.as_ref()?.header()));
        let mut last: SortedMap<_, _> =
            deleted.filter(|it| it.producer_id.0 >= 0).map(|it| (it.producer_id, it)).collect();
        if !last.is_empty() {
            let kept = committed_log
                .content
                .range(log.start()..)
                .filter_map(|(_, entry)| entry.batch.as_ref());
            for batch in kept {
                last.remove(&batch.header().producer_id);
            }
        }
        let can_be_retried = |it: &BatchHeader| {
            self.retries_from
                .get(&(partition.id, it.producer_id))
                .is_none_or(|from| *from <= it.base_offset)
        };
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
        for topic in &response.topics {
            for it in &topic.partitions {
                let is_sent = |partition: &&Partition| {
                    *partition.topic == topic.name && partition.id.index == it.index
                };
                let partition = view.partitions().find(is_sent);
                sent.extend(partition.map(|partition| (partition.id, it.snapshot_id.end_offset)));
            }
        }
    }
    sent
}
