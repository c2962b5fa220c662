//! Combines commits read from `__consumer_offsets` with offsets polled from the coordinator.
//!
//! Commits from the log have timestamps and are complete, so polling normally only detects
//! deletions. If consecutive polls return an offset that was not read from the log, the monitor
//! falls back to polling. A changed offset is then a commit. An unchanged offset counts as a
//! repeated commit while a live member owns the partition, so a stuck consumer shows as stalled.
//! Otherwise it does not, so a missing consumer shows as stopped.

use super::cluster::{Cluster, Group, Owner, PartitionState};
use super::window::NewCommit;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::{Topic, TopicPartition};
use std::collections::BTreeMap;

/// After this many polls return an offset that was not read from the log, the monitor falls back to
/// polling.
const UNREAD_MAX: u32 = 2;

/// The result of one poll of a cluster. Data that could not be fetched is absent, and keeps its
/// previous value.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// All topics, with their partition counts if known.
    pub topics: Option<BTreeMap<Topic, Option<usize>>>,
    /// The end offset of each partition.
    pub ends: BTreeMap<TopicPartition, Offset>,
    /// The groups, by id.
    pub groups: BTreeMap<String, GroupObservation>,
    /// Whether `groups` is complete.
    pub has_all_groups: bool,
}

/// The result of polling one group.
#[derive(Clone, Debug, Default)]
pub struct GroupObservation {
    /// The owner of each partition.
    pub owners: Option<BTreeMap<TopicPartition, Owner>>,
    /// All of the group's committed offsets.
    pub offsets: Option<BTreeMap<TopicPartition, Offset>>,
}

impl Cluster {
    /// Applies the result of a poll.
    pub fn observe(&mut self, now: Timestamp, observation: &Observation) {
        if let Some(topics) = &observation.topics {
            self.record_topics(topics);
        }
        for (part, end) in &observation.ends {
            self.record_end(now, part, *end);
        }
        for (name, group) in &observation.groups {
            // Owners come first, because they determine what an unchanged offset means.
            if let Some(owners) = &group.owners {
                self.record_owners(name, owners);
            }
            if let Some(offsets) = &group.offsets {
                self.record_offsets(now, name, offsets);
            }
        }
        if observation.has_all_groups {
            self.record_groups(&observation.groups);
        }
        self.expire(now);
    }

    /// Records a commit of `offset` at `at` that was read from `__consumer_offsets`. A group's
    /// commits must arrive in log order.
    pub fn read_commit(
        &mut self,
        now: Timestamp,
        group: &str,
        part: &TopicPartition,
        offset: Offset,
        at: Timestamp,
    ) {
        self.order += 1;
        let order = self.order;
        if self.is_expired(at, now) {
            // Treat it as removed, so that polling this offset does not count as a new commit.
            self.forgotten.entry(group.to_owned()).or_default().insert(part.clone(), offset);
            return;
        }
        // Polling may have returned this commit before it was read.
        let polled = self
            .group_mut(group)
            .and_then(|group| group.consumed_mut(part))
            .filter(|consumed| !consumed.is_read);
        if let Some(window) = polled.and_then(|consumed| consumed.window.as_mut()) {
            // An open transaction held it back, and polling has seen later commits since. It is not
            // a rewind.
            if window
                .commits()
                .last()
                .is_some_and(|newest| offset < newest.offset && at < newest.at)
            {
                return;
            }
            window.remove_newest_if(offset, at);
        }
        self.record_commit(now, group, part, NewCommit { offset, order, at });
        if let Some(forgotten) = self.forgotten.get_mut(group) {
            forgotten.remove(part);
        }
        if let Some(consumed) = self.group_mut(group).and_then(|group| group.consumed_mut(part)) {
            // A commit is dropped while the end offset is unknown. The next poll must not skip it.
            consumed.is_read = consumed.window.is_some();
            consumed.unread = 0;
        }
    }

    /// Records all committed offsets of a group, as polled from its coordinator at `now`. Missing
    /// offsets were deleted or have expired, and are removed. Offsets that are unchanged since the
    /// monitor removed the group are ignored.
    pub(super) fn record_offsets(
        &mut self,
        now: Timestamp,
        group: &str,
        offsets: &BTreeMap<TopicPartition, Offset>,
    ) {
        self.order += 1;
        let order = self.order;
        if let Some(group) = self.group_mut(group) {
            group.forget_others(offsets);
        }
        let mut forgotten = self.forgotten.remove(group).unwrap_or_default();
        forgotten.retain(|part, offset| offsets.get(part) == Some(offset));
        for (part, offset) in offsets.iter().filter(|(part, _)| !forgotten.contains_key(*part)) {
            if self.group_mut(group).is_none_or(|group| group.has_committed(part, *offset)) {
                self.record_commit(now, group, part, NewCommit { offset: *offset, order, at: now });
            }
        }
        if !forgotten.is_empty() {
            self.forgotten.insert(group.to_owned(), forgotten);
        }
        self.mark_uncommitted(now, group);
    }

    /// Marks the partitions that a member owns without a commit. Only the coordinator's offsets
    /// show that there is none.
    fn mark_uncommitted(&mut self, now: Timestamp, name: &str) {
        let Some(group) = self.group(name) else { return };
        let mut marks = Vec::new();
        for (part, consumed) in group
            .parts()
            .filter(|(_, consumed)| consumed.owner.is_some() && consumed.window.is_none())
        {
            let has_lag = self.lag_from(&part, self.position(name, &part, consumed))
                > self.settings().allowed_lag;
            marks.push((part, consumed.uncommitted_since.filter(|_| has_lag).unwrap_or(now)));
        }
        for (part, since) in marks {
            if let Some(consumed) = self.group_mut(name).and_then(|group| group.consumed_mut(&part))
            {
                consumed.uncommitted_since = Some(since);
            }
        }
    }
}

impl Group {
    fn consumed_mut(&mut self, part: &TopicPartition) -> Option<&mut PartitionState> {
        self.parts.get_mut(&part.topic)?.get_mut(&part.partition)
    }

    /// Whether a polled offset counts as a commit.
    fn has_committed(&mut self, part: &TopicPartition, offset: Offset) -> bool {
        let Some(consumed) = self.consumed_mut(part) else { return true };
        let is_new = consumed.commits().last().is_none_or(|newest| newest.offset != offset);
        if consumed.is_read {
            consumed.unread = if is_new { consumed.unread + 1 } else { 0 };
            consumed.is_read = consumed.unread < UNREAD_MAX;
        }
        !consumed.is_read && (consumed.owner.is_some() || is_new)
    }

    fn forget_others(&mut self, offsets: &BTreeMap<TopicPartition, Offset>) {
        for (topic, parts) in &mut self.parts {
            for (partition, consumed) in parts.iter_mut() {
                let part = TopicPartition { topic: topic.clone(), partition: *partition };
                if !offsets.contains_key(&part) {
                    consumed.window = None;
                    consumed.is_read = false;
                }
            }
        }
        let is_used = |consumed: &PartitionState| {
            consumed.window.is_some()
                || consumed.owner.is_some()
                || consumed.uncommitted_since.is_some()
        };
        self.parts.retain(|_, parts| parts.values().any(is_used));
        if self.parts.values().flat_map(SortedMap::values).all(|consumed| consumed.window.is_none())
        {
            self.last_commit = None;
        }
    }
}
