//! Requests end offsets from every node, with a current leader epoch (KIP-320), and checks them
//! against earlier responses. An end offset never decreases in a later epoch (KIP-207), and a node
//! responds only in its own epoch.

use super::partition_name;
use super::{SharedState, key_of, topic_partition_of};
use crate::random::Random as _;
use crate::workload::connection::Connection;
use crate::workload::task::Task;
use klamm_checker::history::Key;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionIndex};
use klamm_protocol::rng::Rng;
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::wire::api::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse,
};
use klamm_protocol::wire::api::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use klamm_protocol::{Request, Response};
use std::collections::BTreeMap;
use std::time::Duration;

/// The ListOffsets timestamp for the end offset.
const LATEST: i64 = -1;

/// A request in flight, and what was known when it was sent.
#[derive(Clone, Debug)]
struct InFlight {
    key: Key,
    /// The current leader epoch in the request, or −1.
    current_epoch: LeaderEpoch,
    /// The older epoch whose end offset is requested, if any.
    past: Option<LeaderEpoch>,
    /// The end offsets reported so far, by leader epoch.
    reported: BTreeMap<LeaderEpoch, i64>,
}

/// Requests and checks end offsets.
pub struct EndOffsetChecker {
    keys: Vec<Key>,
    think: Duration,
    shared: SharedState,
    rng: Rng,
    next: Instant,
    /// The leader epochs in this node's metadata.
    epochs: SortedMap<Key, LeaderEpoch>,
    in_flight: Option<InFlight>,
}

impl EndOffsetChecker {
    /// Queries one node about `keys`, with pauses of up to `think`.
    #[must_use]
    pub fn new(keys: Vec<Key>, think: Duration, shared: SharedState, rng: Rng) -> Self {
        Self {
            keys,
            think,
            shared,
            rng,
            next: Instant::default(),
            epochs: SortedMap::new(),
            in_flight: None,
        }
    }

    /// Picks no epoch, the newest one that any node has reported, or this node's.
    fn choose_epoch(&mut self, key: Key) -> LeaderEpoch {
        let newest = self
            .shared
            .borrow()
            .ends
            .get(&key)
            .and_then(|reported| reported.keys().next_back().copied());
        let own = self.epochs.get(&key).copied();
        match self.rng.random_range(0..3) {
            0 => newest.max(own),
            1 => own,
            _ => None,
        }
        .unwrap_or(LeaderEpoch(-1))
    }

    fn on_metadata(&mut self, response: &MetadataResponse) {
        for topic in &response.topics {
            let Some(name) = &topic.name else { continue };
            for partition in
                topic.partitions.iter().filter(|partition| partition.error_code == ErrorCode::NONE)
            {
                if let Some(key) =
                    key_of(&TopicPartition::new(name.as_str(), partition.partition_index.0))
                {
                    self.epochs.insert(key, partition.leader_epoch);
                }
            }
        }
    }

    fn check_end_offset(
        &self,
        in_flight: &InFlight,
        response: &ListOffsetsPartitionResponse,
    ) -> Result<(), String> {
        if response.error_code != ErrorCode::NONE {
            return Ok(());
        }
        let key = in_flight.key;
        let epoch = response.leader_epoch;
        let end = response.offset.0;
        if in_flight.current_epoch.0 >= 0 && in_flight.current_epoch != epoch {
            return Err(format!(
                "{}: ListOffsets for leader epoch {} was answered in epoch {epoch}",
                partition_name(key),
                in_flight.current_epoch
            ));
        }
        if let Some((before, earlier)) =
            in_flight.reported.range(..=epoch).find(|(_, reported)| **reported > end)
        {
            return Err(format!(
                "{}: the end offset went back to {end} in epoch {epoch} from {earlier} in epoch \
                 {before}",
                partition_name(key)
            ));
        }
        let mut shared = self.shared.borrow_mut();
        let reported = shared.ends.entry(key).or_default().entry(epoch).or_insert(end);
        *reported = end.max(*reported);
        Ok(())
    }
}

impl Task for EndOffsetChecker {
    fn next(&self) -> Option<Instant> {
        Some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(self.think.mul_f64(self.rng.random_range(0.1..1.0)));
        let key = self.keys[self.rng.random_range(0..self.keys.len())];
        let (name, partition) = topic_partition_of(key);
        if self.rng.random_ratio(1, 4) {
            let topic = MetadataRequestTopic { name: Some(name), ..Default::default() };
            let request = MetadataRequest {
                topics: Some(vec![topic]),
                allow_auto_topic_creation: false,
                ..Default::default()
            };
            return connection.send_request(now, 9, Request::Metadata(request));
        }
        let current_epoch = self.choose_epoch(key);
        let reported = self.shared.borrow().ends.get(&key).cloned().unwrap_or_default();
        // The leader of the newest epoch looks up the end of an older one in its log.
        let newest = reported.keys().next_back().copied();
        let past =
            newest.and_then(|newest| reported.range(..newest).next_back().map(|(epoch, _)| *epoch));
        if let Some((newest, past)) = newest.zip(past)
            && self.rng.random_ratio(1, 4)
        {
            self.in_flight =
                Some(InFlight { key, current_epoch: newest, past: Some(past), reported });
            let partition = PartitionIndex(partition);
            let wanted = OffsetForLeaderPartition {
                partition,
                current_leader_epoch: newest,
                leader_epoch: past,
                ..Default::default()
            };
            let topics = vec![OffsetForLeaderTopic {
                topic: name,
                partitions: vec![wanted],
                ..Default::default()
            }];
            let request = OffsetForLeaderEpochRequest {
                replica_id: BrokerId(-1),
                topics,
                ..Default::default()
            };
            return connection.send_request(now, 4, Request::OffsetForLeaderEpoch(request));
        }
        self.in_flight = Some(InFlight { key, current_epoch, past: None, reported });
        let wanted = ListOffsetsPartition {
            partition_index: PartitionIndex(partition),
            current_leader_epoch: current_epoch,
            timestamp: Timestamp(LATEST),
            ..Default::default()
        };
        let topics =
            vec![ListOffsetsTopic { name, partitions: vec![wanted], ..Default::default() }];
        let request = ListOffsetsRequest { replica_id: BrokerId(-1), topics, ..Default::default() };
        connection.send_request(now, 7, Request::ListOffsets(request));
    }

    fn on_response(&mut self, _: Now, _: &mut Connection, response: &Response) {
        let in_flight = self.in_flight.take();
        match (response, in_flight) {
            (Response::Metadata(response), None) => self.on_metadata(response),
            (Response::ListOffsets(response), Some(in_flight)) => {
                for result in response.topics.iter().flat_map(|topic| &topic.partitions) {
                    if let Err(what) = self.check_end_offset(&in_flight, result) {
                        self.shared.borrow_mut().violations.push(what);
                    }
                }
            }
            (
                Response::OffsetForLeaderEpoch(response),
                Some(InFlight { key, past: Some(past), reported, .. }),
            ) => {
                let least = reported.range(..=past).map(|(_, end)| *end).max().unwrap_or(0);
                for result in response
                    .topics
                    .iter()
                    .flat_map(|topic| &topic.partitions)
                    .filter(|result| result.error_code.is_none())
                {
                    if result.end_offset.0 < least {
                        let end = result.end_offset;
                        let what = format!(
                            "{}: OffsetForLeaderEpoch returned end offset {end} for epoch {past}, \
                             below the high watermark {least} of that epoch",
                            partition_name(key)
                        );
                        self.shared.borrow_mut().violations.push(what);
                    }
                }
            }
            _ => {}
        }
    }

    fn on_request_lost(&mut self) {
        self.in_flight = None;
    }
}
