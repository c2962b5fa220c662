//! Admits records to the buffer, holds those whose topic metadata is not yet known, and assigns the
//! others to partitions.

use std::collections::VecDeque;

use super::queue::{BatchNo, Queue};
use super::{NewRecord, Partitioner, Producer, Token, Why};
use crate::partitioner::{BuiltIn, Partitions, RoundRobin, UniformSticky, by_crc32, by_key};
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::rng::Rng;
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::topic::{Topic, TopicPartition};
use klamm_protocol::wire::record::{BatchBuilder, Payload};
use klamm_protocol::{mutant, probe};

/// One topic's partitioner, and the records that are waiting for its metadata.
#[derive(Clone, Debug)]
pub(super) struct TopicPartitioner {
    rule: Rule,
    waiting: VecDeque<Waiting>,
}

#[derive(Clone, Debug)]
enum Rule {
    BuiltIn(BuiltIn),
    KeyHash(RoundRobin),
    UniformSticky(UniformSticky),
    RoundRobin(RoundRobin),
    Crc32(RoundRobin),
}

#[derive(Clone, Debug)]
pub(super) struct Waiting {
    pub(super) token: Token,
    serial: u64,
    deadline: Instant,
    partition: Option<PartitionIndex>,
    timestamp: Timestamp,
    payload: Payload,
    pub(super) bytes: usize,
}

impl TopicPartitioner {
    fn new(partitioner: Partitioner, batch_size: usize) -> Self {
        let rule = match partitioner {
            Partitioner::BuiltIn => {
                Rule::BuiltIn(BuiltIn::new(u32::try_from(batch_size).unwrap_or(u32::MAX)))
            }
            Partitioner::KeyHash => Rule::KeyHash(RoundRobin::default()),
            Partitioner::UniformSticky => Rule::UniformSticky(UniformSticky::default()),
            Partitioner::RoundRobin => Rule::RoundRobin(RoundRobin::default()),
            Partitioner::Crc32 => Rule::Crc32(RoundRobin::default()),
        };
        Self { rule, waiting: VecDeque::new() }
    }

    pub(super) fn oldest_waiting(&self) -> Option<u64> {
        self.waiting.front().map(|record| record.serial)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        // Records are queued in deadline order.
        self.waiting.front().map(|record| record.deadline)
    }

    pub(super) fn drain(&mut self) -> VecDeque<Waiting> {
        std::mem::take(&mut self.waiting)
    }

    /// The record's partition, unless it names one that does not exist. `is_full` says whether the
    /// record would open a batch behind another.
    fn choose(
        &mut self,
        record: &Waiting,
        partitions: Partitions<'_>,
        is_full: impl Fn(PartitionIndex) -> bool,
        rng: &mut Rng,
    ) -> Option<PartitionIndex> {
        if let Some(named) = record.partition {
            return (named.0 >= 0 && named.0.unsigned_abs() < partitions.count).then_some(named);
        }
        Some(match (&mut self.rule, record.payload.key.as_deref()) {
            (Rule::BuiltIn(_) | Rule::KeyHash(_), Some(key)) => {
                let count = partitions.count;
                mutant!(KeyByAvailable, let count = partitions.available.len().max(1) as u32);
                by_key(key, count)
            }
            (Rule::Crc32(_), Some(key @ [_, ..])) => by_crc32(key, partitions.count),
            (Rule::BuiltIn(rule), None) => rule.current(partitions, rng),
            (Rule::KeyHash(rule), None) | (Rule::RoundRobin(rule) | Rule::Crc32(rule), _) => {
                rule.next(partitions)
            }
            (Rule::UniformSticky(rule), _) => {
                let current = rule.current(partitions, rng);
                // KIP-480
                if is_full(current) { rule.new_batch(current, partitions, rng) } else { current }
            }
        })
    }
}

impl Producer {
    /// Adds a record to the buffer. Returns whether there may be work to do now.
    pub(super) fn admit(&mut self, now: Now, record: NewRecord) -> bool {
        let bytes = BatchBuilder::new(self.config.compression, None).bytes_with(&record.payload);
        if bytes > self.config.max_request_size {
            self.reject(record.token, Why::TooLarge);
            return false;
        }
        if bytes > self.room() {
            probe!("producer: the buffer is full");
            self.reject(record.token, Why::BufferFull);
            return false;
        }
        let serial = self.serial;
        self.serial += 1;
        let waiting = Waiting {
            token: record.token,
            serial,
            deadline: now.at.after(self.config.delivery_timeout),
            partition: record.partition,
            timestamp: record.timestamp.unwrap_or(now.wall),
            payload: record.payload,
            bytes,
        };
        match self.topics.get(&record.topic) {
            Some(known) if !known.waiting.is_empty() => {
                self.wait(&record.topic, waiting);
                return false;
            }
            Some(_) => {}
            None => {
                self.cluster.want(&record.topic);
                let new = TopicPartitioner::new(self.config.partitioner, self.config.batch_size);
                self.topics.insert(Topic::clone(&record.topic), new);
            }
        }
        self.enqueue(now.at, &record.topic, waiting)
    }

    fn topic_partitioner(&mut self, topic: &Topic) -> &mut TopicPartitioner {
        self.topics.get_mut(topic).expect("`admit` has added the topic")
    }

    fn wait(&mut self, topic: &Topic, record: Waiting) {
        self.buffered += record.bytes;
        self.topic_partitioner(topic).waiting.push_back(record);
    }

    /// Partitions the waiting records whose metadata has arrived, and fails those that timed out or
    /// whose topic has a fatal error.
    pub(super) fn partition_waiting(&mut self, now: Now) {
        let waiting: Vec<Topic> = self
            .topics
            .iter()
            .filter(|(_, c)| !c.waiting.is_empty())
            .map(|(topic, _)| Topic::clone(topic))
            .collect();
        for topic in waiting {
            let fatal =
                self.cluster.metadata().topic_error(&topic).filter(|error| !error.is_retriable());
            let expired = self
                .topics
                .get(&topic)
                .and_then(TopicPartitioner::deadline)
                .is_some_and(|deadline| deadline <= now.at);
            if fatal.is_none() && !expired && self.cluster.metadata().topic(&topic).is_none() {
                continue;
            }
            for record in self.topic_partitioner(&topic).drain() {
                self.buffered -= record.bytes;
                if let Some(error) = fatal {
                    self.reject(record.token, Why::Refused(error));
                } else if record.deadline <= now.at {
                    self.reject(record.token, Why::TimedOut);
                } else {
                    self.enqueue(now.at, &topic, record);
                }
            }
        }
    }

    /// Appends a record to its partition's queue, or lets it wait for metadata if its partition is
    /// unknown. Returns whether there may be work to do now.
    fn enqueue(&mut self, now: Instant, topic: &Topic, record: Waiting) -> bool {
        let batch_options = self.batch_options();
        let partitioner = self.topics.get_mut(topic).expect("`admit` has added the topic");
        let (metadata, rng) = self.cluster.metadata_and_rng();
        let partitions = metadata.topic(topic).and_then(|info| {
            let count = u32::try_from(info.partitions.len()).ok().filter(|count| *count > 0)?;
            Some(Partitions { count, available: &info.available })
        });
        let part = |partition| TopicPartition { topic: Topic::clone(topic), partition };
        let is_full = |partition| {
            self.queues.get(&part(partition)).is_some_and(|queue| {
                !queue.is_empty() && !queue.has_room(batch_options, &record.payload)
            })
        };
        let chosen = partitions.and_then(|all| partitioner.choose(&record, all, is_full, rng));
        let Some((partition, partitions)) = chosen.zip(partitions) else {
            self.cluster.invalidate();
            self.wait(topic, record);
            return true;
        };
        let no = BatchNo(record.serial);
        let queue = self.queues.entry(part(partition)).or_insert_with(Queue::new);
        queue.close_if_stale(now, record.deadline);
        let opens = !queue.has_room(batch_options, &record.payload);
        let grown = queue.append(
            now,
            record.deadline,
            batch_options,
            no,
            (record.token, record.timestamp, &record.payload),
        );
        self.buffered += grown;
        let ready = queue.len() > 1;
        if let Rule::BuiltIn(rule) = &mut partitioner.rule
            && record.partition.is_none()
            && record.payload.key.is_none()
        {
            let bytes = u32::try_from(grown).unwrap_or(u32::MAX);
            rule.appended(bytes, queue.is_at_a_boundary(batch_options), partitions, rng);
        }
        if opens {
            self.observe(now, topic);
            let due = now.after(self.linger().0);
            if due > now && self.wake.is_none_or(|(at, _)| due < at) {
                self.wake = Some((due, "a batch is due"));
            }
        }
        opens && (ready || self.linger().0.is_zero())
    }

    /// Reports the topic's queue lengths and unavailable brokers to the built-in partitioner.
    fn observe(&mut self, now: Instant, topic: &Topic) {
        let Some(TopicPartitioner { rule: Rule::BuiltIn(rule), .. }) = self.topics.get_mut(topic)
        else {
            return;
        };
        let Some(info) = self.cluster.metadata().topic(topic) else { return };
        let timeout = self.config.availability_timeout;
        let slow = |partition: PartitionIndex| {
            let leader = info.partitions.get(usize::try_from(partition.0).ok()?)?.leader?;
            self.stalled
                .get(&leader)
                .filter(|since| !timeout.is_zero() && now.since(**since) > timeout)
        };
        let length = |partition: PartitionIndex| {
            let part = TopicPartition { topic: Topic::clone(topic), partition };
            self.queues
                .get(&part)
                .map_or(0, |queue| u32::try_from(queue.len()).unwrap_or(u32::MAX - 1))
        };
        let chosen = info.available.iter().copied().filter(|partition| slow(*partition).is_none());
        let queues: Vec<(PartitionIndex, u32)> =
            chosen.map(|partition| (partition, length(partition))).collect();
        rule.observe(&queues, queues.len() < info.available.len());
    }
}
