//! Fetching: one request at a time to each leader or preferred read replica (KIP-392), for all
//! partitions with buffer space, and delivery of records to the application.
//!
//! Every fetch is a full fetch; fetch sessions (KIP-227) are not used.

use klamm_protocol::collections::{SharedSort as _, SortedMap};
use std::collections::BTreeMap;
use std::time::Duration;

use super::group::Group;
use super::{CallContext, Consumer, Event, Isolation, Position};
use crate::links::Peer;
use crate::versions::Versions;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, ProducerId};
use klamm_protocol::probe;
use klamm_protocol::time::Instant;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Record;
use klamm_protocol::{Request, Response};

/// The fetch offset and leader epoch of each partition to fetch from one replica.
type FetchPositions = SortedMap<TopicPartition, (Offset, LeaderEpoch)>;

/// What there is to fetch from one replica.
#[derive(Default)]
struct Fetchable {
    positions: FetchPositions,
    /// One of these partitions is known to have more records.
    has_backlog: bool,
    /// Another partition is left out only until the application has taken its buffered records.
    has_full_buffer: bool,
}

impl Consumer {
    /// Sends a fetch to each leader or preferred replica that has fetchable partitions and no fetch
    /// in flight.
    pub(super) fn fetch(&mut self, now: Instant) {
        let max_wait = self.config.fetch_max_wait;
        for (replica, fetchable) in self.fetchable(now) {
            if fetchable.positions.is_empty() {
                continue;
            }
            if fetchable.has_backlog || !fetchable.has_full_buffer {
                self.fetch_from(now, replica, &fetchable.positions, max_wait);
            } else if self.fetched_at.get(&replica).is_none_or(|at| now.since(*at) >= max_wait) {
                // A long poll would hold up the partition that is left out. The others go with its
                // next fetch, or without waiting if the application is slow. That needs no timer,
                // because each poll leads here.
                self.fetch_from(now, replica, &fetchable.positions, Duration::ZERO);
            }
        }
    }

    /// Groups the partitions by replica, for the replicas without a fetch in flight.
    fn fetchable(&mut self, now: Instant) -> SortedMap<BrokerId, Fetchable> {
        let prefetch_bytes = usize::try_from(self.config.partition_max_bytes).unwrap_or(0) / 2;
        let metadata = self.cluster.metadata();
        let mut by_replica: SortedMap<BrokerId, Fetchable> = SortedMap::new();
        // Whether a partition has no leader, or its preferred replica is unknown.
        let mut is_metadata_stale = false;
        for (part, state) in &self.parts {
            let Some(next) = state.fetch_offset(now) else { continue };
            let is_full = state.buffered_bytes() >= prefetch_bytes.max(1);
            let Some((leader, epoch)) = metadata.leader(part) else {
                is_metadata_stale |= !is_full;
                continue;
            };
            let preferred =
                state.preferred.filter(|(_, until)| now < *until).map(|(replica, _)| replica);
            let known = preferred.filter(|replica| metadata.brokers().contains_key(replica));
            is_metadata_stale |= !is_full && preferred != known;
            let replica = known.unwrap_or(leader);
            if self.fetching.contains(&replica) {
                continue;
            }
            let fetchable = by_replica.entry(replica).or_default();
            if is_full {
                fetchable.has_full_buffer = true;
                continue;
            }
            let epoch = if state.enforces_epoch() { epoch.max(state.epoch) } else { epoch };
            fetchable.positions.insert(part.clone(), (next, epoch));
            fetchable.has_backlog |= Some(next) < state.high_watermark;
        }
        if is_metadata_stale {
            self.cluster.invalidate();
        }
        by_replica
    }

    fn fetch_from(
        &mut self,
        now: Instant,
        replica: BrokerId,
        requested: &FetchPositions,
        max_wait: Duration,
    ) {
        let peer = Peer::Broker(replica);
        let Some(Ok(version)) = self.cluster.ready(now, peer, Versions::FETCH) else { return };
        let mut topics: Vec<FetchTopic> = Vec::new();
        // A broker may return an oversized batch only for the first partition with data, so rotate
        // the order.
        let is_after_last = |part: &TopicPartition| {
            self.last_delivered.as_ref().is_none_or(|last_delivered| part > last_delivered)
        };
        let rotated = requested
            .iter()
            .filter(|(part, _)| is_after_last(part))
            .chain(requested.iter().filter(|(part, _)| !is_after_last(part)));
        for (part, (offset, epoch)) in rotated {
            if topics.last().is_none_or(|topic| *topic.topic != *part.topic) {
                topics.push(FetchTopic { topic: part.topic.to_string(), ..Default::default() });
            }
            let partition = FetchPartition {
                partition: part.partition,
                current_leader_epoch: *epoch,
                fetch_offset: *offset,
                partition_max_bytes: self.config.partition_max_bytes,
                ..Default::default()
            };
            topics.last_mut().expect("one was just pushed").partitions.push(partition);
        }
        let request = FetchRequest {
            max_wait_ms: i32::try_from(max_wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: self.config.fetch_min_bytes,
            max_bytes: self.config.fetch_max_bytes,
            isolation_level: i8::from(self.config.isolation == Isolation::ReadCommitted),
            rack_id: self.config.rack.clone(),
            topics,
            ..Default::default()
        };
        self.fetching.insert(replica);
        self.fetched_at.insert(replica, now);
        let requested =
            requested.iter().map(|(part, (offset, _))| (part.clone(), *offset)).collect();
        self.cluster.send(
            now,
            peer,
            version,
            Request::Fetch(request),
            max_wait,
            CallContext::Fetch { broker: replica, requested },
        );
    }

    pub(super) fn on_fetched(
        &mut self,
        now: Instant,
        broker: BrokerId,
        requested: &BTreeMap<TopicPartition, Offset>,
        response: &Response,
    ) {
        self.fetching.remove(&broker);
        let Response::Fetch(response) = response else { return };
        if response.error_code != ErrorCode::NONE {
            for part in requested.keys() {
                self.clear_preferred_replica(part);
                self.back_off(now, part);
            }
            return;
        }
        for topic in &response.responses {
            for data in &topic.partitions {
                let part = TopicPartition {
                    topic: topic.topic.as_str().into(),
                    partition: data.partition_index,
                };
                let Some((part, from)) = requested.get_key_value(&part) else { continue };
                self.on_fetch_partition(now, part, *from, data);
            }
        }
    }

    fn on_fetch_partition(
        &mut self,
        now: Instant,
        part: &TopicPartition,
        from: Offset,
        data: &PartitionData,
    ) {
        let Some(state) = self.parts.get_mut(part) else { return };
        if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
            if state.position == (Position::At { next: from }) {
                self.on_out_of_range(now, part);
            }
            return;
        }
        if data.error_code == ErrorCode::CORRUPT_MESSAGE
            && state.position == (Position::At { next: from })
            && !state.has_records()
        {
            return self.corrupt(part);
        }
        if data.error_code != ErrorCode::NONE {
            return self.on_fetch_error(now, part, data);
        }
        if data.preferred_read_replica.0 >= 0 {
            probe!("consumer: switches to the preferred read replica");
            state.preferred =
                Some((data.preferred_read_replica, now.after(self.config.common.metadata_max_age)));
        }
        let is_bounded = self.config.isolation == Isolation::ReadCommitted
            && data.last_stable_offset >= Offset::ZERO;
        state.high_watermark =
            Some(if is_bounded { data.last_stable_offset } else { data.high_watermark });
        let bytes = data.records.as_ref().and_then(|records| records.bytes()).unwrap_or_default();
        let aborted = data
            .aborted_transactions
            .iter()
            .flatten()
            .map(|aborted| (aborted.first_offset, aborted.producer_id));
        let mut aborted: Vec<(Offset, ProducerId)> = aborted.collect();
        aborted.shared_sort();
        let (mut batches, _) = Batch::readable(&bytes);
        batches.truncate(in_order(&batches));
        if batches.is_empty() && !bytes.is_empty() {
            // Deliver the buffered records first.
            return if state.has_records() { self.back_off(now, part) } else { self.corrupt(part) };
        }
        let had_batches = !batches.is_empty();
        batches.retain(|batch| batch.header().next_offset() <= data.high_watermark);
        match (had_batches && batches.is_empty(), state.failures) {
            // Apache Kafka can read up to a later high watermark than the one it reports. That race
            // does not explain a high watermark that stays behind.
            (true, ..BEHIND_MAX) => self.back_off(now, part),
            (true, _) => self.corrupt(part),
            (false, _) => state.on_fetched(from, batches, aborted),
        }
    }

    fn on_out_of_range(&mut self, now: Instant, part: &TopicPartition) {
        // A follower may lag or be re-replicating. Only the leader knows the range of the log.
        if self.clear_preferred_replica(part) {
            probe!("consumer: out of range on a follower, retries on the leader");
            return;
        }
        let Some(state) = self.parts.get_mut(part) else { return };
        if state.has_records() {
            // Deliver the buffered records first, then fetch again.
            return self.back_off(now, part);
        }
        probe!("consumer: the position is outside of the log");
        self.reset(part);
    }

    fn on_fetch_error(&mut self, now: Instant, part: &TopicPartition, data: &PartitionData) {
        let denied = Event::Refused { error: ErrorCode::TOPIC_AUTHORIZATION_FAILED };
        if data.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED
            && !self.events.contains(&denied)
        {
            self.events.push_back(denied);
        }
        // The leader or its epoch changed, or the broker has a fault. Retry after a backoff, or
        // immediately if the response names the new leader (KIP-951).
        self.cluster.invalidate();
        self.clear_preferred_replica(part);
        let leader = (data.current_leader.leader_id, data.current_leader.leader_epoch);
        let has_leader_changed = matches!(
            data.error_code,
            ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH
        );
        if has_leader_changed && self.cluster.update_leader(part, leader, None) {
            probe!("consumer: follows the leader hint in a fetch response");
            return;
        }
        self.back_off(now, part);
    }

    /// Clears the preferred read replica. Returns whether there was one.
    pub(super) fn clear_preferred_replica(&mut self, part: &TopicPartition) -> bool {
        let had_preferred =
            self.parts.get_mut(part).is_some_and(|state| state.preferred.take().is_some());
        if had_preferred {
            probe!("consumer: falls back from the preferred read replica to the leader");
        }
        had_preferred
    }

    /// Delays the next fetch of a partition by the retry backoff.
    fn back_off(&mut self, now: Instant, part: &TopicPartition) {
        let Some(state) = self.parts.get_mut(part) else { return };
        state.failures += 1;
        state.backoff_until =
            now.after(self.config.common.retry_backoff.after(state.failures, self.cluster.rng()));
    }

    fn corrupt(&mut self, part: &TopicPartition) {
        probe!("consumer: corrupt records");
        let Some(state) = self.parts.get_mut(part) else { return };
        let at = state.delivered.unwrap_or(Offset::UNKNOWN);
        state.seek(Position::Unset);
        self.events.push_back(Event::Corrupt { part: part.clone(), at });
    }

    /// Completes a pending `Poll`, if there are records.
    pub(super) fn deliver_records(&mut self, now: Instant) {
        let Some(max) = self.demand else { return };
        // Records delivered now would miss the last commit before revocation.
        if self.group.as_ref().is_some_and(Group::is_revoking) {
            return;
        }
        let ready: Vec<TopicPartition> = self
            .parts
            .iter()
            .filter(|(_, state)| state.has_records())
            .map(|(part, _)| part.clone())
            .collect();
        let from = self
            .last_delivered
            .as_ref()
            .map_or(0, |last_delivered| ready.partition_point(|part| part <= last_delivered));
        let mut records: Vec<(TopicPartition, Vec<Record>)> = Vec::new();
        let mut left = max;
        for part in ready[from..].iter().chain(&ready[..from]) {
            if left == 0 {
                break;
            }
            let state = self.parts.get_mut(part).expect("it is ready");
            match state.read(left, self.config.decompressed_max_bytes, self.config.isolation) {
                Ok(some) if some.is_empty() => {}
                Ok(some) => {
                    left -= some.len();
                    records.push((part.clone(), some));
                    self.last_delivered = Some(part.clone());
                }
                Err(_) => self.corrupt(part),
            }
        }
        if !records.is_empty() {
            self.demand = None;
            self.processing_since = Some(now);
            self.events.push_back(Event::Records { records });
        }
    }
}

/// How many consecutive responses may hold only batches beyond their own high watermark.
const BEHIND_MAX: u32 = 10;

/// How many leading batches have increasing, non-overlapping offsets. The checksum does not cover
/// the base offset, and a position taken from a corrupt one would be committed. If two batches are
/// out of order, either may be corrupt, so neither counts.
fn in_order(batches: &[Batch]) -> usize {
    let is_backwards = |batch: &Batch| batch.header().base_offset >= batch.header().next_offset();
    let overlap = batches
        .windows(2)
        .position(|pair| pair[0].header().next_offset() > pair[1].header().base_offset);
    let backwards = batches.iter().position(is_backwards);
    overlap.into_iter().chain(backwards).min().unwrap_or(batches.len())
}
