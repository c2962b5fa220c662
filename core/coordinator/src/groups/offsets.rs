//! The committed offsets of one group. Commits are validated elsewhere.

use super::capacity::{OFFSET_BYTES, TOPIC_BYTES};
use super::entry::AnyGroup;
use super::group::ExpirationBase;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::guard;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex, Uuid};
use klamm_protocol::time::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// A group's committed offset for a partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Committed {
    /// The next offset to read.
    pub offset: Offset,
    /// The leader epoch of the last record read, or -1 if unknown.
    pub leader_epoch: LeaderEpoch,
    /// The client's opaque metadata.
    pub metadata: String,
    /// The commit time.
    pub at: Timestamp,
    /// The expiration time, if an old client requested its own retention. Otherwise
    /// `Timestamp::NONE`.
    pub expires: Timestamp,
    /// The topic id. `Uuid::ZERO` in old records.
    pub topic: Uuid,
}

impl Committed {
    /// Whether it was committed for the topic with this id. A deleted and recreated topic is a
    /// different topic.
    #[must_use]
    pub fn is_of(&self, topic: Uuid) -> bool {
        self.topic == topic || self.topic == Uuid::ZERO || topic == Uuid::ZERO
    }

    /// Kafka's `OffsetExpirationCondition`: an explicit expiration time from an old client takes
    /// precedence over the retention measured from `base`.
    fn has_expired(&self, base: ExpirationBase, retention: Duration, now: Timestamp) -> bool {
        if self.expires != Timestamp::NONE {
            return now >= self.expires;
        }
        let from = match base {
            ExpirationBase::CommitTime => self.at,
            ExpirationBase::EmptySince(at) => at,
        };
        now.0.saturating_sub(from.0) >= i64::try_from(retention.as_millis()).unwrap_or(i64::MAX)
    }
}

/// Estimated memory of an offset, without the group id.
fn offset_bytes(topic: &str, metadata: &str) -> usize {
    OFFSET_BYTES + topic.len() + metadata.len()
}

/// All offsets of a group, by topic and partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Offsets {
    topics: SortedMap<String, BTreeMap<PartitionIndex, Committed>>,
    count: usize,
    /// Estimated memory of the offsets, without the group id.
    bytes: usize,
}

impl Offsets {
    /// Whether the group has no offsets.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// The number of partitions with an offset.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count
    }

    /// Estimated memory of the offsets of the group named `group`.
    pub(super) fn bytes(&self, group: &str) -> usize {
        self.bytes + self.count * group.len() + self.topics.len() * TOPIC_BYTES
    }

    /// By how many bytes a commit with `metadata` grows them, not counting the map of a new topic.
    pub(super) fn growth(
        &self,
        group: &str,
        topic: &str,
        partition: PartitionIndex,
        metadata: &str,
    ) -> usize {
        match self.get(topic, partition) {
            Some(old) => metadata.len().saturating_sub(old.metadata.len()),
            None => offset_bytes(topic, metadata) + group.len(),
        }
    }

    /// Whether there is an offset of `topic`.
    pub(super) fn has_topic(&self, topic: &str) -> bool {
        self.topics.contains_key(topic)
    }

    /// The offset of one partition.
    #[must_use]
    pub fn get(&self, topic: &str, partition: PartitionIndex) -> Option<&Committed> {
        self.topics.get(topic)?.get(&partition)
    }

    /// Iterates over the offsets by topic.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &BTreeMap<PartitionIndex, Committed>)> {
        self.topics.iter().map(|(topic, partitions)| (topic.as_str(), partitions))
    }

    /// The offsets of one topic.
    pub(super) fn of_topic(
        &self,
        topic: &str,
    ) -> impl Iterator<Item = (PartitionIndex, &Committed)> {
        let partitions = self.topics.get(topic).into_iter().flatten();
        partitions.map(|(partition, committed)| (*partition, committed))
    }

    /// Applies a commit, or a deletion (`None`).
    pub(crate) fn set(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
        committed: Option<Committed>,
    ) {
        if let Some(new) = &committed {
            self.count += 1;
            self.bytes += offset_bytes(topic, &new.metadata);
        }
        let old = match (committed, self.topics.get_mut(topic)) {
            (Some(committed), Some(partitions)) => partitions.insert(partition, committed),
            (Some(committed), None) => {
                self.topics.insert(topic.to_owned(), BTreeMap::from([(partition, committed)]));
                None
            }
            (None, Some(partitions)) => {
                let old = partitions.remove(&partition);
                if partitions.is_empty() {
                    self.topics.remove(topic);
                }
                old
            }
            (None, None) => None,
        };
        if let Some(old) = old {
            self.count -= 1;
            self.bytes -= offset_bytes(topic, &old.metadata);
        }
    }

    /// The topics and partitions whose offsets have expired.
    #[must_use]
    pub(super) fn expired(
        &self,
        group: &AnyGroup,
        base: Option<ExpirationBase>,
        retention: Duration,
        now: Timestamp,
    ) -> Vec<(String, PartitionIndex)> {
        // No offset expires while the group rebalances or its subscriptions are unknown
        // (KAFKA-8069, KAFKA-13636).
        let Some(base) = base else { return Vec::new() };
        let mut expired = Vec::new();
        let names = self.topics.keys().map(String::as_str).collect();
        let subscribed = guard!(OffsetsExpireLive, group.filter_subscribed(names));
        for (topic, partitions) in
            self.topics.iter().filter(|(topic, _)| !subscribed.contains(topic.as_str()))
        {
            let due = partitions
                .iter()
                .filter(|(_, committed)| committed.has_expired(base, retention, now));
            expired.extend(due.map(|(partition, _)| (topic.clone(), *partition)));
        }
        expired
    }
}
