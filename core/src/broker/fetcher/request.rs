//! Builds and sends a follower's fetch requests.

use super::source_check::SourceCheck;
use super::{Call, Fetcher, Position, ReplicaFetchers, is_out_of_space, timeout};
use crate::broker::context::{Context, Phase, broker_peer};
use crate::broker::io::Lane;
use crate::broker::legacy;
use crate::broker::replica::{ReplicaManager, is_follower_throttled};
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Uuid};
use klamm_protocol::wire::api::fetch::{
    FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState,
};
use klamm_protocol::{guard, probe};

/// The maximum wait of a fetch that leaves out a partition which will be needed soon. That
/// partition has to wait as long.
const SHORT_WAIT_MS: i32 = 10;

/// What a request leaves to a later one.
#[derive(Clone, Copy, Debug, Default)]
struct Postponed {
    /// A partition that this request removes from the session.
    partition: bool,
    /// A log start offset that is waiting for its checkpoint.
    log_start: bool,
}

impl ReplicaFetchers {
    /// Sends the next fetch to each leader whose fetcher has nothing to wait for.
    pub(crate) fn send_ready(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &ReplicaManager,
    ) {
        while let Some(leader) = self.ready.pop_first() {
            self.send(cx, image, replicas, leader);
        }
    }

    fn send(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &ReplicaManager,
        leader: BrokerId,
    ) {
        let is_idle = |fetcher: &Fetcher| {
            !fetcher.is_in_flight
                && fetcher.flushing.is_empty()
                && fetcher.not_before.is_none_or(|at| at <= cx.now())
        };
        if !self.fetchers.get(&leader).is_some_and(is_idle) || cx.phase() == Phase::Stopping {
            return;
        }
        if replicas.quotas().is_follower_quota_exceeded(cx) {
            let throttled = self.fetchers[&leader].partitions.keys().filter(|id| {
                replicas.get(**id).is_some_and(|it| is_follower_throttled(cx, image, it))
            });
            for id in throttled.copied().collect::<Vec<_>>() {
                probe!("a throttled follower delays a partition");
                self.delay_partition(cx, leader, id);
            }
        }
        let fetcher = self.fetchers.get_mut(&leader).expect("found above");
        // An empty fetch would be answered at once. The timer that ends the delays is set, or a
        // flush is awaited.
        if fetcher
            .partitions
            .keys()
            .all(|id| fetcher.delayed.contains(id) || fetcher.detached.contains(id))
        {
            return;
        }
        let (Some(peer), Some(broker_epoch)) =
            (broker_peer(cx, image, leader, Lane::Replica), cx.status().broker_epoch())
        else {
            return self.back_off(cx, leader);
        };
        // Ahead of the fetch, which shares the connection.
        if !self.calls.is_in_flight(&Call::FetchProducerState(leader))
            && let Some(request) = fetcher.producers_request(image, replicas, leader)
        {
            let request = legacy::for_broker(cx, image, leader, request);
            self.calls.send(
                cx,
                peer.clone(),
                request,
                timeout(cx),
                Call::FetchProducerState(leader),
            );
        }
        let request = fetcher.request(cx, replicas, leader, broker_epoch);
        fetcher.is_in_flight = true;
        fetcher.slow_link.on_sent(cx.now().after(timeout(cx)));
        self.calls.send(cx, peer, request, timeout(cx), Call::Fetch(leader));
    }
}

impl Fetcher {
    fn request(
        &mut self,
        cx: &Context,
        replicas: &ReplicaManager,
        leader: BrokerId,
        broker_epoch: i64,
    ) -> FetchRequest {
        let (mut changed, postponed) = self.changed_partitions(cx, replicas);
        let first = changed.partition_point(|(id, _)| Some(*id) <= self.served_first);
        changed.rotate_left(first);
        let mut topics: Vec<FetchTopic> = Vec::new();
        for (id, partition) in changed {
            match topics.last_mut().filter(|topic| topic.topic_id == id.topic) {
                Some(topic) => topic.partitions.push(partition),
                None => topics.push(FetchTopic {
                    topic_id: id.topic,
                    partitions: vec![partition],
                    ..Default::default()
                }),
            }
        }
        let mut forgotten: SortedMap<Uuid, Vec<_>> = SortedMap::new();
        for id in std::mem::take(&mut self.forgotten) {
            forgotten.entry(id.topic).or_default().push(id.index);
        }
        // A follower that retention has overtaken must catch up before the next segments are
        // deleted. If it sat out the long poll of the other partitions after every restart of its
        // log, it might never.
        let expects_partition = self.out_of_range.len() > 0
            || self.missing_producers.is_requested()
            || replicas.expects_follower_back(leader);
        if expects_partition {
            probe!("a fetch waits briefly, for a partition that is about to be added");
        }
        let is_slow = |id: &PartitionId| {
            replicas.get(*id).is_some_and(|partition| !cx.disks().verdict(partition.dir).is_stalled)
        };
        let config = cx.config();
        let awaits_disk = postponed.log_start || self.detached.iter().any(is_slow);
        let longest_wait = if expects_partition || awaits_disk { SHORT_WAIT_MS } else { i32::MAX };
        FetchRequest {
            replica_state: ReplicaState { replica_id: cx.me(), replica_epoch: broker_epoch },
            max_wait_ms: if postponed.partition {
                0
            } else {
                config.replica_fetch_wait_max_ms.min(longest_wait)
            },
            // A minimum that one partition cannot reach would make each fetch wait for its whole
            // timeout.
            min_bytes: config.replica_fetch_min_bytes.min(config.replica_fetch_max_bytes.max(1)),
            max_bytes: self.slow_link.max_bytes(config.replica_fetch_response_max_bytes),
            session_id: self.session_id,
            session_epoch: self.session_epoch,
            topics,
            forgotten_topics_data: forgotten
                .into_iter()
                .map(|(topic_id, partitions)| ForgottenTopic {
                    topic_id,
                    partitions,
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        }
    }

    /// Updates the session. Returns the partitions whose position has changed.
    fn changed_partitions(
        &mut self,
        cx: &Context,
        replicas: &ReplicaManager,
    ) -> (Vec<(PartitionId, FetchPartition)>, Postponed) {
        let (mut changed, mut postponed) = (Vec::new(), Postponed::default());
        let is_disk_full = replicas.storage().dirs().any(|dir| replicas.storage().is_full(dir));
        if std::mem::replace(&mut self.was_disk_full, is_disk_full) || is_disk_full {
            self.outdated.extend(self.partitions.keys());
        }
        let corrupt = replicas.corrupt_replicas().into_iter();
        self.outdated.extend(corrupt.filter(|id| self.partitions.contains_key(id)));
        self.outdated.retain(|id| {
            let Some((partition, follower)) =
                replicas.get(*id).and_then(|partition| Some((partition, partition.follower()?)))
            else {
                return true;
            };
            let sent = self.partitions.get_mut(id).expect("only followed partitions are outdated");
            let (log, is_full) = (&follower.log, is_out_of_space(replicas, partition));
            // DeleteRecords waits for this offset, so it must survive a crash.
            let is_reported = sent.is_some_and(|sent| sent.log_start == log.start());
            let log_start = if is_reported {
                log.start()
            } else {
                replicas.storage().durable_start(partition.dir, log)
            };
            postponed.log_start |= log_start < log.start()
                && !is_full
                && !cx.disks().verdict(partition.dir).is_stalled;
            if !is_full {
                self.awaiting_space.remove(id);
            }
            let is_full = self.awaiting_space.contains(id);
            let checking = self.source_checks.get(id).and_then(SourceCheck::fetch_offset);
            let last_fetched_epoch =
                log.epochs().latest().filter(|_| checking.is_none()).unwrap_or(LeaderEpoch(-1));
            let position = Position {
                offset: log.end(),
                checking,
                leader_epoch: follower.epoch,
                last_fetched_epoch,
                log_start,
                is_full,
                is_corrupt: partition.corruption.is_some(),
            };
            if self.delayed.contains(id)
                || self.detached.contains(id)
                || self.out_of_range.contains(*id)
                || self.missing_producers.contains(*id)
            {
                return true;
            }
            if *sent == Some(position) {
                return log_start < log.start();
            }
            // Kafka would add it first, and then forget it. After the next request, the leader
            // reports all its offsets again.
            if guard!(ForgetsAndAdds, self.forgotten.contains(id)) {
                postponed.partition = true;
                return true;
            }
            *sent = Some(position);
            changed.push((*id, position.to_request(cx, *id)));
            log_start < log.start()
        });
        (changed, postponed)
    }
}

impl Position {
    fn to_request(self, cx: &Context, id: PartitionId) -> FetchPartition {
        let max_bytes = if self.is_full { 0 } else { cx.config().replica_fetch_max_bytes.max(1) };
        FetchPartition {
            partition: id.index,
            current_leader_epoch: self.leader_epoch,
            fetch_offset: self.checking.unwrap_or(self.offset),
            last_fetched_epoch: self.last_fetched_epoch,
            log_start_offset: self.log_start,
            partition_max_bytes: max_bytes,
            klamm_is_corrupt: self.is_corrupt,
            ..Default::default()
        }
    }
}
