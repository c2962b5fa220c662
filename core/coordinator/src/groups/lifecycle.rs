//! What the group coordinator does when a shard is loaded or unloaded, or a timer expires. Requests
//! are handled elsewhere.

use super::Coordinator;
use super::consumers::tombstones;
use super::entry::{AnyGroup, GroupEntry};
use super::held::{Body, Waiter};
use super::records::Event;
use super::shard::Shard;
use crate::Topics;
use crate::runtime::{Failure, Runtime, StateMachine, Wait, rebuild};
use klamm_config::limits::Limit;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::probe;
use klamm_protocol::time::{Now, Timestamp};
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::batch::Batch;
use std::time::Duration;

/// The minimum interval between expiration checks, each of which scans every group.
const RETENTION_CHECK_MIN: Duration = Duration::from_millis(100);

/// The maximum number of records per append in bulk deletions.
const EVENTS_MAX: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// A group's session or rebalance timeout.
    Group(String),
    /// The periodic check for expired offsets.
    Expiry,
}

/// The groups rebuilt from records of `__consumer_offsets`, for comparing a log with its compacted
/// form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rebuilt(SortedMap<String, GroupEntry>);

impl Rebuilt {
    /// Replays the batches in order. A group that has only a name is omitted, because a compacted
    /// log has no record of it.
    #[must_use]
    pub fn of<'a>(batches: impl IntoIterator<Item = &'a Batch>) -> Self {
        let mut groups = rebuild::<Shard>(batches).groups;
        groups.retain(|_, entry| *entry != GroupEntry::new(Timestamp::NONE));
        Self(groups)
    }
}

impl StateMachine for Coordinator {
    const TOPIC: &'static str = OFFSETS_TOPIC;
    type Shard = Shard;
    type Timer = Timer;
    type Waiter = Waiter;

    fn runtime(&self) -> &Runtime<Self> {
        &self.runtime
    }

    fn runtime_mut(&mut self) -> &mut Runtime<Self> {
        &mut self.runtime
    }

    fn on_loading(&mut self, partitions: i32) {
        self.set_partitions(partitions);
    }

    fn on_loaded(&mut self, now: Now, at: PartitionIndex) {
        self.runtime.set_timer(now.at.after(self.config.retention_check), at, Timer::Expiry);
        let shard = self.shard_mut(at);
        let deleted_topics = std::mem::take(&mut shard.deleted_topics);
        let groups: Vec<String> = shard.groups.keys().cloned().collect();
        for group in groups {
            self.resume(now, at, &group);
        }
        for (topic, id) in deleted_topics {
            self.delete_topic_offsets(now, at, &topic, id);
        }
    }

    fn on_unloaded(&mut self, _: PartitionIndex, shard: Shard) {
        probe!("a coordinator's shard was dropped");
        for entry in shard.groups.values() {
            for (token, response) in entry.group.waiting() {
                self.reply(token, Body::member(response).into());
            }
        }
    }

    fn on_timer(&mut self, now: Now, at: PartitionIndex, timer: Timer, topics: &dyn Topics) {
        match timer {
            Timer::Group(group) => self.on_group_timer(now, at, &group, topics),
            Timer::Expiry => self.expire(now, at),
        }
    }

    fn complete(&mut self, waiter: Waiter) {
        match waiter {
            Waiter::Response(token, body) => self.reply(token, body.into()),
            Waiter::ShareOperation(group) => self.start_share_task(group),
        }
    }

    fn fail(&mut self, wait: Wait<Waiter>, failure: Failure) {
        match wait.waiter {
            Waiter::Response(token, body) => self.fail_response(token, body, failure),
            Waiter::ShareOperation(group) => self.fail_share_operation(group, failure.code()),
        }
    }
}

impl Coordinator {
    /// What a shard with these batches would use of the limits.
    pub fn used_by_log(batches: impl Iterator<Item = Batch>) -> [(Limit, usize); 3] {
        super::capacity::shard_usage(&rebuild(batches))
    }

    /// Starts the sessions of a loaded group.
    fn resume(&mut self, now: Now, partition: PartitionIndex, group: &str) {
        let shard = self.runtime.shard_mut(partition);
        match shard.groups.get_mut(group).map(|entry| &mut entry.group) {
            Some(AnyGroup::Consumer(consumers)) => {
                consumers.on_loaded(now.at, &self.config, |_| true)
            }
            Some(AnyGroup::Share(share)) => {
                share.members.resume_sessions(now.at, self.share.longest_session())
            }
            Some(AnyGroup::Streams(streams)) => streams.on_loaded(now.at, &self.config),
            Some(AnyGroup::Classic(_)) | None => {
                return self.on_group(now, partition, group, |group, ctx| group.resume(ctx));
            }
        }
        self.schedule(partition, group);
    }

    fn on_group_timer(&mut self, now: Now, at: PartitionIndex, group: &str, topics: &dyn Topics) {
        let Some(entry) = self.shard_mut(at).groups.get_mut(group) else { return };
        // A group that was deleted and created again leaves a stale timer.
        if entry.due.take_if(|due| *due <= now.at).is_none() {
            return;
        }
        match entry.group {
            AnyGroup::Classic(_) => self.on_group(now, at, group, |group, ctx| group.tick(ctx)),
            AnyGroup::Consumer(_) => self.expire_consumer_members(now, at, group, topics),
            AnyGroup::Share(_) => self.expire_share_members(now, at, group, topics),
            AnyGroup::Streams(_) => self.expire_streams_members(now, at, group, topics),
        }
    }

    /// Deletes expired offsets, and groups that have neither members nor offsets.
    fn expire(&mut self, now: Now, partition: PartitionIndex) {
        let mut events = Vec::new();
        let mut pause = self.config.retention_check.max(RETENTION_CHECK_MIN);
        for entry in self.shard_mut(partition).groups.values_mut() {
            entry.on_expiration_check(now.wall);
        }
        let earliest = self.runtime.earliest_time(now);
        let Shard { groups, pending, .. } = self.shard(partition);
        let mut streams_groups = Vec::new();
        for (group, entry) in groups {
            let mut expired = entry.offsets.expired(
                &entry.group,
                entry.expiration_base(),
                self.config.retention,
                earliest,
            );
            // The tombstone would also delete the pending offset.
            expired.retain(|(topic, partition)| !pending.contains(group, topic, *partition));
            let all_expired =
                expired.len() == entry.offsets.len() && pending.of_group(group).next().is_none();
            let tombstone = |(topic, partition)| Event::Offset {
                group: group.clone(),
                topic,
                partition,
                value: None,
            };
            events.extend(expired.into_iter().map(tombstone));
            if all_expired && entry.group.is_idle() {
                probe!("an empty group without offsets expired");
                events.extend(tombstones(group, entry));
                if entry.streams().is_some() {
                    streams_groups.push(group.clone());
                }
            }
            // Many groups may expire together. Requests are served between the steps.
            if events.len() + streams_groups.len() >= EVENTS_MAX {
                pause = RETENTION_CHECK_MIN;
                break;
            }
        }
        for events in events.chunks(EVENTS_MAX) {
            self.write(now, partition, events);
        }
        for group in &streams_groups {
            self.delete_if_streams_group(now, partition, group);
        }
        self.runtime.set_timer(now.at.after(pause), partition, Timer::Expiry);
    }

    /// Deletes all offsets of a deleted topic.
    pub fn topic_deleted(&mut self, now: Now, topic: &str, id: Uuid) {
        for partition in self.runtime.partitions().collect::<Vec<_>>() {
            self.delete_topic_offsets(now, partition, topic, id);
        }
    }

    /// A topic with the same name may have been created since and have offsets, so the id is
    /// compared too.
    fn delete_topic_offsets(&mut self, now: Now, partition: PartitionIndex, topic: &str, id: Uuid) {
        if self.runtime.is_loading(partition) {
            return self.shard_mut(partition).deleted_topics.push((topic.to_owned(), id));
        }
        let shard = self.shard(partition);
        let mut events = Vec::new();
        let mut last = None;
        while let Some(group) = shard.next_group_of(topic, last) {
            events.extend(shard.plan_topic_tombstones(group, topic, id));
            last = Some(group.as_str());
        }
        for events in events.chunks(EVENTS_MAX) {
            self.write(now, partition, events);
        }
    }
}
