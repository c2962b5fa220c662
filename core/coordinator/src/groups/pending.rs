//! Offsets that were committed in transactions that have not ended yet (KIP-447).
//!
//! Of two records for one partition the later one in the log wins, whichever transaction ends
//! first. Compaction keeps that one too, so a compacted log rebuilds the same offsets.

use super::capacity::OFFSET_BYTES;
use super::offsets::Committed;
use super::records::Event;
use super::topic_index::TopicIndex;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{PartitionIndex, ProducerId};

/// Group, topic and partition.
type Key = (String, String, PartitionIndex);

#[derive(Clone, Debug, Default)]
pub(super) struct PendingOffsets {
    /// The pending offsets of each partition, in the order of their records.
    offsets: SortedMap<Key, Vec<(ProducerId, Committed)>>,
    /// May name partitions whose pending offset has been superseded.
    by_producer: SortedMap<ProducerId, SortedSet<Key>>,
    by_topic: TopicIndex,
    bytes: usize,
}

impl PendingOffsets {
    /// Estimated memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn contains(&self, group: &str, topic: &str, partition: PartitionIndex) -> bool {
        !self.offsets.is_empty()
            && self.offsets.contains_key(&(group.to_owned(), topic.to_owned(), partition))
    }

    /// The groups with pending offsets, by topic.
    pub(super) fn by_topic(&self) -> &TopicIndex {
        &self.by_topic
    }

    /// The pending offsets of a group for one topic.
    pub(super) fn of_topic(
        &self,
        group: &str,
        topic: &str,
    ) -> impl Iterator<Item = (PartitionIndex, &Committed)> {
        let key = |index| (group.to_owned(), topic.to_owned(), PartitionIndex(index));
        let partitions = self.offsets.range(key(i32::MIN)..=key(i32::MAX));
        partitions
            .flat_map(|((.., partition), all)| all.iter().map(move |(_, it)| (*partition, it)))
    }

    /// The partitions for which a group has pending offsets.
    pub(super) fn of_group<'a>(
        &'a self,
        group: &'a str,
    ) -> impl Iterator<Item = (&'a str, PartitionIndex)> {
        let keys = self
            .offsets
            .range((group.to_owned(), String::new(), PartitionIndex(i32::MIN))..)
            .map(|(key, _)| key);
        keys.take_while(move |(other, ..)| other == group)
            .map(|(_, topic, partition)| (topic.as_str(), *partition))
    }

    /// All pending offsets, each with its producer.
    pub(super) fn dump(&self) -> impl Iterator<Item = (ProducerId, Event)> {
        let all = self
            .offsets
            .iter()
            .flat_map(|(key, all)| all.iter().map(move |pending| (key.clone(), pending.clone())));
        all.map(|((group, topic, partition), (producer, value))| {
            (producer, Event::Offset { group, topic, partition, value: Some(value) })
        })
    }

    /// Adds an offset to a producer's transaction.
    pub(super) fn add(&mut self, producer: ProducerId, event: Event) {
        let Event::Offset { group, topic, partition, value: Some(value) } = event else { return };
        let key = (group, topic, partition);
        self.remove(&key, |_, other| other == producer);
        self.bytes += value.metadata.len();
        if self.by_producer.entry(producer).or_default().insert(key.clone()) {
            self.bytes += key_bytes(&key);
        }
        self.by_topic.insert(&key.1, &key.0);
        self.offsets.entry(key).or_default().push((producer, value));
    }

    /// A commit or deletion outside of a transaction replaces the pending offsets before it.
    pub(super) fn supersede(&mut self, event: &Event) {
        if let Event::Offset { group, topic, partition, .. } = event
            && !self.offsets.is_empty()
        {
            self.remove(&(group.clone(), topic.clone(), *partition), |_, _| true);
        }
    }

    /// Ends a producer's transaction. Returns the offsets that take effect.
    pub(super) fn end(&mut self, producer: ProducerId, is_commit: bool) -> Vec<Event> {
        let mut committed = Vec::new();
        for key in self.by_producer.remove(&producer).unwrap_or_default() {
            self.bytes -= key_bytes(&key);
            let Some(own) = self
                .offsets
                .get(&key)
                .and_then(|all| all.iter().position(|(other, _)| *other == producer))
            else {
                continue;
            };
            let value = self.remove(&key, |at, _| at == own || (at < own && is_commit));
            if is_commit && value.is_some() {
                let (group, topic, partition) = key;
                committed.push(Event::Offset { group, topic, partition, value });
            }
        }
        committed
    }

    /// Removes some of a partition's offsets, chosen by position and producer. Returns the last of
    /// them.
    fn remove(
        &mut self,
        key: &Key,
        is_removed: impl Fn(usize, ProducerId) -> bool,
    ) -> Option<Committed> {
        let all = self.offsets.get_mut(key)?;
        let mut positions = 0..;
        let mut last = None;
        for (_, value) in all.extract_if(.., |(producer, _)| {
            positions.next().is_some_and(|at| is_removed(at, *producer))
        }) {
            self.bytes -= value.metadata.len();
            last = Some(value);
        }
        if all.is_empty() {
            self.offsets.remove(key);
            let (group, topic, _) = key;
            if self.of_topic(group, topic).next().is_none() {
                self.by_topic.remove(topic, group);
            }
        }
        last
    }
}

/// Estimated memory of a pending offset, without its metadata.
pub(super) fn pending_bytes(group: &str, topic: &str) -> usize {
    2 * (OFFSET_BYTES + group.len() + topic.len())
}

fn key_bytes((group, topic, _): &Key) -> usize {
    pending_bytes(group, topic)
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::{LeaderEpoch, Offset, Uuid};
    use klamm_protocol::time::Timestamp;

    fn commit(offset: i64) -> Event {
        let value = Committed {
            offset: Offset(offset),
            leader_epoch: LeaderEpoch(0),
            metadata: "note".to_owned(),
            at: Timestamp(0),
            expires: Timestamp::NONE,
            topic: Uuid::ZERO,
        };
        Event::Offset {
            group: "g".to_owned(),
            topic: "t".to_owned(),
            partition: PartitionIndex(0),
            value: Some(value),
        }
    }

    #[test]
    fn the_later_record_wins_whichever_transaction_ends_first() {
        for (is_commit, effects) in [(true, vec![commit(2)]), (false, vec![commit(1)])] {
            let mut pending = PendingOffsets::default();
            (1..=2).for_each(|number| pending.add(ProducerId(number), commit(number)));
            assert_eq!(
                [pending.end(ProducerId(2), is_commit), pending.end(ProducerId(1), true)].concat(),
                effects
            );
            assert_eq!((pending.bytes(), pending.of_group("g").count()), (0, 0));
        }
    }

    #[test]
    fn a_plain_commit_replaces_the_pending_offset_before_it() {
        let mut pending = PendingOffsets::default();
        pending.add(ProducerId(1), commit(1));
        assert!(pending.contains("g", "t", PartitionIndex(0)));
        pending.supersede(&commit(2));
        assert_eq!((pending.end(ProducerId(1), true), pending.bytes()), (vec![], 0));
    }
}
