//! A client's cluster metadata: brokers, topics, partition leaders and leader epochs.
//!
//! This module decides when to refresh; `cluster.rs` sends the request. A leader is never replaced
//! by one with an older epoch (KIP-320).

use klamm_protocol::collections::SortedMap;
use std::collections::BTreeSet;

use super::io::{Address, Backoff};
use super::{Topic, TopicPartition};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionIndex, Uuid};
use klamm_protocol::probe;
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::metadata::{MetadataResponse, MetadataResponseTopic};

/// The last known state of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PartitionInfo {
    pub(super) leader: Option<BrokerId>,
    /// The leader epoch, or −1 if the broker is too old to report it.
    pub(super) epoch: LeaderEpoch,
}

/// The last known state of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TopicInfo {
    /// Zero if the broker is too old to report it.
    pub(super) id: Uuid,
    /// Indexed by partition number.
    pub(super) partitions: Vec<PartitionInfo>,
    /// The partitions that have a leader, ascending.
    pub(super) available: Vec<PartitionIndex>,
}

/// The cached cluster metadata, and its refresh schedule.
#[derive(Clone, Debug)]
pub(super) struct Metadata {
    brokers: SortedMap<BrokerId, Address>,
    topics: SortedMap<Topic, TopicInfo>,
    /// The topics to request, each with its error from the last response, if any.
    wanted: SortedMap<Topic, Option<ErrorCode>>,
    /// When the next refresh is due.
    due: Instant,
    /// The end of the refresh backoff, which overrides `due`.
    not_before: Instant,
    failures: u32,
}

impl Metadata {
    pub(super) fn new() -> Self {
        Self {
            brokers: SortedMap::new(),
            topics: SortedMap::new(),
            wanted: SortedMap::new(),
            due: Instant::default(),
            not_before: Instant::default(),
            failures: 0,
        }
    }

    pub(super) fn brokers(&self) -> &SortedMap<BrokerId, Address> {
        &self.brokers
    }

    pub(super) fn topic(&self, topic: &str) -> Option<&TopicInfo> {
        self.topics.get(topic)
    }

    /// The name of the topic with this id.
    pub(super) fn topic_name(&self, id: Uuid) -> Option<Topic> {
        self.topics.iter().find(|(_, topic)| topic.id == id).map(|(name, _)| Topic::clone(name))
    }

    pub(super) fn partition(&self, part: &TopicPartition) -> Option<PartitionInfo> {
        let number = usize::try_from(part.partition.0).ok()?;
        self.topics.get(&part.topic)?.partitions.get(number).copied()
    }

    /// A partition's leader and leader epoch, if the leader and its address are known.
    pub(super) fn leader(&self, part: &TopicPartition) -> Option<(BrokerId, LeaderEpoch)> {
        let info = self.partition(part)?;
        let leader = info.leader.filter(|leader| self.brokers.contains_key(leader))?;
        Some((leader, info.epoch))
    }

    pub(super) fn add_broker(&mut self, id: BrokerId, address: Address) {
        self.brokers.insert(id, address);
    }

    /// Applies the current leader from an error response. Returns whether it was applied, which
    /// requires a newer epoch and a known broker.
    pub(super) fn update_leader(
        &mut self,
        part: &TopicPartition,
        (leader, epoch): (BrokerId, LeaderEpoch),
    ) -> bool {
        let (Some(topic), Ok(number)) =
            (self.topics.get_mut(&part.topic), usize::try_from(part.partition.0))
        else {
            return false;
        };
        let Some(known) = topic
            .partitions
            .get_mut(number)
            .filter(|known| epoch > known.epoch && self.brokers.contains_key(&leader))
        else {
            return false;
        };
        *known = PartitionInfo { leader: Some(leader), epoch };
        topic.find_available();
        true
    }

    /// A topic's error in the last response. `None` if it had none, or before the first response.
    pub(super) fn topic_error(&self, topic: &str) -> Option<ErrorCode> {
        self.wanted.get(topic).copied().flatten()
    }

    pub(super) fn wanted(&self) -> impl Iterator<Item = &Topic> {
        self.wanted.keys()
    }

    /// Includes a topic in future requests.
    pub(super) fn want(&mut self, topic: &Topic) {
        if !self.wanted.contains_key(topic) {
            self.wanted.insert(Topic::clone(topic), None);
            self.due = Instant::default();
        }
    }

    /// Includes exactly these topics in future requests.
    pub(super) fn want_only(&mut self, topics: &BTreeSet<Topic>) {
        self.wanted.retain(|topic, _| topics.contains(topic));
        self.topics.retain(|topic, _| topics.contains(topic));
        for topic in topics {
            self.want(topic);
        }
    }

    /// Marks the metadata as stale, so that it is refreshed as soon as the backoff allows.
    pub(super) fn invalidate(&mut self) {
        self.due = Instant::default();
    }

    /// When to send the next request.
    pub(super) fn due(&self) -> Instant {
        self.due.max(self.not_before)
    }

    /// Backs off after a failed request.
    pub(super) fn failed(&mut self, now: Instant, backoff: Backoff, rng: &mut Rng) {
        self.failures += 1;
        self.due = Instant::default();
        self.not_before = now.after(backoff.after(self.failures, rng));
    }

    /// Applies a response. Requested topics that it omits are unchanged.
    pub(super) fn apply(
        &mut self,
        now: Instant,
        next: Instant,
        backoff: Backoff,
        rng: &mut Rng,
        response: &MetadataResponse,
    ) {
        if !response.brokers.is_empty() {
            let address = |host: &str, port: i32| Address {
                host: host.to_owned(),
                port: u16::try_from(port).unwrap_or(0),
            };
            self.brokers =
                response.brokers.iter().map(|b| (b.node_id, address(&b.host, b.port))).collect();
        }
        for topic in &response.topics {
            self.apply_topic(topic);
        }
        let leaderless = |topic: &TopicInfo| topic.available.len() < topic.partitions.len();
        let incomplete =
            self.wanted.keys().any(|topic| self.topics.get(topic).is_none_or(leaderless));
        if incomplete || self.brokers.is_empty() {
            probe!("client: retries after incomplete metadata");
            self.failed(now, backoff, rng);
        } else {
            self.failures = 0;
            self.not_before = now.after(backoff.after(1, rng));
            self.due = next;
        }
    }

    fn apply_topic(&mut self, received: &MetadataResponseTopic) {
        let Some(name) = received.name.as_deref() else { return };
        let Some(topic) = self.wanted.get_key_value(name).map(|(topic, _)| Topic::clone(topic))
        else {
            return;
        };
        let error = Some(received.error_code).filter(|error| *error != ErrorCode::NONE);
        self.wanted.insert(Topic::clone(&topic), error);
        match error {
            None => {
                let known = self.topics.entry(topic).or_default();
                known.update(received);
            }
            // The topic is deleted, not yet created or not authorized, so its cached state is
            // stale.
            Some(_) => {
                self.topics.remove(&topic);
            }
        }
    }
}

impl TopicInfo {
    fn update(&mut self, received: &MetadataResponseTopic) {
        if self.id != received.topic_id {
            probe!("client: a topic is new or was recreated");
            *self = Self { id: received.topic_id, ..Self::default() };
        }
        for partition in &received.partitions {
            let Ok(number) = usize::try_from(partition.partition_index.0) else { continue };
            // Bound the allocation: a valid index is below the number of partitions that are cached
            // or in the response.
            if number >= received.partitions.len().max(self.partitions.len()) {
                continue;
            }
            if number >= self.partitions.len() {
                self.partitions
                    .resize(number + 1, PartitionInfo { leader: None, epoch: LeaderEpoch(-1) });
            }
            let reported = PartitionInfo {
                leader: Some(partition.leader_id).filter(|leader| leader.0 >= 0),
                epoch: partition.leader_epoch,
            };
            let known = &mut self.partitions[number];
            if reported.epoch.0 < 0 || reported.epoch >= known.epoch {
                *known = reported;
            } else {
                probe!("client: ignores metadata with a stale leader epoch");
            }
        }
        self.find_available();
    }

    fn find_available(&mut self) {
        self.available = (0..)
            .map(PartitionIndex)
            .zip(&self.partitions)
            .filter(|(_, info)| info.leader.is_some())
            .map(|(p, _)| p)
            .collect();
    }
}
