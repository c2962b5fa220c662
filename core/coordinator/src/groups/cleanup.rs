//! Deletes expired offsets and groups, and the offsets of deleted topics, in bounded steps.

use super::Coordinator;
use super::consumers::tombstones;
use super::lifecycle::Timer;
use super::records::Event;
use super::shard::Shard;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::probe;
use klamm_protocol::time::Now;
use klamm_protocol::wire::records::dead_letter::REDRIVE_GROUP_PREFIX;
use std::time::Duration;

/// The minimum interval between expiration checks, and the pause after a full append of one.
const RETENTION_CHECK_MIN: Duration = Duration::from_millis(100);

/// The maximum number of records per append in bulk deletions.
const EVENTS_MAX: usize = 1000;

/// What has expired in one step.
#[derive(Default)]
struct Expired {
    tombstones: Vec<Event>,
    /// Their records are not events.
    streams_groups: Vec<String>,
}

impl Coordinator {
    /// Deletes expired offsets, and groups that have neither members nor offsets. It begins with
    /// the group after `last`.
    pub(super) fn expire(&mut self, now: Now, at: PartitionIndex, mut last: Option<String>) {
        let mut expired = Expired::default();
        let (pause, last) = loop {
            let Some(group) = self.shard(at).next_group(last.as_deref()).cloned() else {
                break (self.config.retention_check.max(RETENTION_CHECK_MIN), None);
            };
            if expired.tombstones.len() + expired.streams_groups.len() >= EVENTS_MAX {
                break (RETENTION_CHECK_MIN, last);
            }
            if !self.runtime.may_work() {
                break (Duration::ZERO, last);
            }
            self.plan_expiration(now, at, &group, &mut expired);
            last = Some(group);
        };
        for events in expired.tombstones.chunks(EVENTS_MAX) {
            self.write(now, at, events);
        }
        for group in &expired.streams_groups {
            self.delete_if_streams_group(now, at, group);
        }
        self.runtime.set_timer(now.at.after(pause), at, Timer::Expiry(last));
    }

    fn plan_expiration(&mut self, now: Now, at: PartitionIndex, group: &str, into: &mut Expired) {
        let earliest = self.runtime.earliest_time(now);
        let Shard { groups, pending, .. } = self.runtime.shard_mut(at);
        let entry = groups.get_mut(group).expect("the caller found it");
        entry.on_expiration_check(now.wall);
        let base = entry.expiration_base();
        let is_redrive = group.starts_with(REDRIVE_GROUP_PREFIX);
        let retention = if is_redrive { Duration::MAX } else { self.config.retention };
        let mut expired = entry.offsets.expired(&entry.group, base, retention, earliest);
        // The tombstone would also delete the pending offset.
        expired.retain(|(topic, partition)| !pending.contains(group, topic, *partition));
        let offsets = entry.offsets.len();
        let all_expired = expired.len() == offsets && pending.of_group(group).next().is_none();
        for (topic, partition) in expired {
            let group = group.to_owned();
            into.tombstones.push(Event::Offset { group, topic, partition, value: None });
        }
        if all_expired && entry.group.is_idle() {
            probe!("an empty group without offsets expired");
            into.tombstones.extend(tombstones(group, entry));
            if entry.streams().is_some() {
                into.streams_groups.push(group.to_owned());
            }
        }
        self.runtime.add_work(now, 1 + offsets);
    }

    /// Deletes all offsets of a deleted topic. A shard that is loading does so before it serves
    /// requests.
    pub fn topic_deleted(&mut self, now: Now, topic: &str, id: Uuid) {
        for at in self.runtime.partitions().collect::<Vec<_>>() {
            let is_loading = self.runtime.is_loading(at);
            let shard = self.shard_mut(at);
            if !is_loading && shard.next_group_of(topic, None).is_none() {
                continue;
            }
            shard.deleted_topics.insert((topic.to_owned(), id), None);
            if !is_loading {
                self.clean_up_topics(now, at);
            }
        }
    }

    /// Deletes the offsets of an active shard's deleted topics, in this step and later ones.
    pub(super) fn clean_up_topics(&mut self, now: Now, at: PartitionIndex) {
        self.delete_topic_offsets(now, at);
        if !self.shard(at).deleted_topics.is_empty() {
            self.runtime.set_timer(now.at, at, Timer::DeletedTopics);
        }
    }

    /// Deletes one group's offsets of deleted topics ahead of their step. An offset without a topic
    /// id would pass for one of a new topic with the same name.
    pub(super) fn clean_up_group(&mut self, now: Now, group: &str) {
        let Ok(at) = self.active_partition(group) else { return };
        for (topic, id) in self.shard(at).deleted_topics_of(group) {
            let events = self.shard(at).plan_topic_tombstones(group, &topic, id);
            for events in events.chunks(EVENTS_MAX) {
                self.write(now, at, events);
            }
        }
    }

    /// Deletes as many offsets of the shard's deleted topics as fit into this step.
    pub(super) fn delete_topic_offsets(&mut self, now: Now, at: PartitionIndex) {
        let mut events = Vec::new();
        while self.runtime.may_work()
            && let Some(((topic, id), last)) = self.shard_mut(at).deleted_topics.pop_first()
        {
            let shard = self.shard_mut(at);
            let before = events.len();
            if let Some(group) = shard.next_group_of(&topic, last.as_deref()).cloned() {
                events.extend(shard.plan_topic_tombstones(&group, &topic, id));
                shard.deleted_topics.insert((topic, id), Some(group));
            }
            self.runtime.add_work(now, 1 + events.len() - before);
        }
        for events in events.chunks(EVENTS_MAX) {
            self.write(now, at, events);
        }
    }
}
