//! What the group coordinator does when a shard is loaded or unloaded, or a timer expires. Requests
//! are handled elsewhere.

use super::Coordinator;
use super::entry::{AnyGroup, GroupEntry};
use super::held::{Body, Waiter};
use super::shard::Shard;
use crate::Topics;
use crate::runtime::{Failure, Runtime, StateMachine, Wait, rebuild};
use klamm_config::limits::Limit;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::probe;
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::batch::Batch;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// A group's session or rebalance timeout.
    Group(String),
    /// Continues to start a shard, after this group.
    Start(Option<String>),
    /// Begins the periodic check for expired offsets, or continues it after this group.
    Expiry(Option<String>),
    /// Continues to delete the offsets of deleted topics.
    DeletedTopics,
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
        self.start_shard(now, at, None);
    }

    fn on_unloaded(&mut self, _: PartitionIndex, shard: &Shard) {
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
            Timer::Start(last) => self.start_shard(now, at, last),
            Timer::Expiry(last) => self.expire(now, at, last),
            Timer::DeletedTopics => self.clean_up_topics(now, at),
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

    /// Deletes the offsets of the topics that were deleted during the load, and resumes the groups
    /// after `last`. Then the shard serves requests.
    fn start_shard(&mut self, now: Now, at: PartitionIndex, mut last: Option<String>) {
        self.delete_topic_offsets(now, at);
        if !self.shard(at).deleted_topics.is_empty() {
            return self.runtime.set_timer(now.at, at, Timer::Start(last));
        }
        while let Some(group) = self.shard(at).next_group(last.as_deref()).cloned() {
            if !self.runtime.may_work() {
                // Before all other timers: sessions have begun, and no heartbeat extends them yet.
                return self.runtime.set_timer(Instant::default(), at, Timer::Start(last));
            }
            self.resume(now, at, &group);
            last = Some(group);
        }
        self.runtime.activate(at);
        self.runtime.set_timer(now.at.after(self.config.retention_check), at, Timer::Expiry(None));
    }

    /// Starts the sessions of a loaded group.
    fn resume(&mut self, now: Now, at: PartitionIndex, group: &str) {
        let members = self.shard(at).groups[group].group.member_count();
        self.runtime.add_work(now, 1 + members);
        let entry = self.runtime.shard_mut(at).groups.get_mut(group).expect("the caller found it");
        match &mut entry.group {
            AnyGroup::Consumer(consumers) => consumers.on_loaded(now.at, &self.config, |_| true),
            AnyGroup::Share(share) => {
                share.members.resume_sessions(now.at, self.share.longest_session())
            }
            AnyGroup::Streams(streams) => streams.on_loaded(now.at, &self.config),
            AnyGroup::Classic(_) => self.on_group(now, at, group, |group, ctx| group.resume(ctx)),
        }
        self.schedule(at, group);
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
}
