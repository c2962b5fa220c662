//! The groups of one partition of `__consumer_offsets`: replays records, and tracks the latest
//! append of each group. Requests are handled elsewhere.

use super::consumer::{self, Change};
use super::entry::{AnyGroup, GroupEntry};
use super::group::{Group, Snapshot};
use super::pending::PendingOffsets;
use super::records::{self, Event};
use super::share::{self, ShareChange};
use super::streams::{self, StreamsChange};
use super::topic_index::TopicIndex;
use crate::runtime::steps::after;
use crate::runtime::{CoordinatorShard, Mark};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{PartitionIndex, ProducerId, Uuid};
use klamm_protocol::mutant;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::Malformed;
use klamm_protocol::wire::batch::BatchHeader;
use klamm_protocol::wire::record::Payload;
use klamm_protocol::wire::records::marker::Marker;

/// The state that one partition's records rebuild.
#[derive(Clone, Debug, Default)]
pub struct Shard {
    pub(super) groups: SortedMap<String, GroupEntry>,
    /// The groups with committed offsets.
    by_topic: TopicIndex,
    /// Estimated memory of `groups`.
    bytes: usize,
    /// The latest append that deleted a group.
    pub(super) last_deletion: Mark,
    pub(super) pending: PendingOffsets,
    /// The topics whose offsets are yet to be deleted, each with the last group that is done. The
    /// id tells a topic from a later one with the same name.
    pub(super) deleted_topics: SortedMap<(String, Uuid), Option<String>>,
}

impl CoordinatorShard for Shard {
    fn replay_record(&mut self, header: &BatchHeader, record: &Payload) -> Result<(), Malformed> {
        self.load(header.is_transactional().then_some(header.producer_id), record)
    }

    fn replay_marker(&mut self, marker: Marker) {
        self.end_transaction(marker.producer, marker.is_commit, Mark::LOADED);
    }

    fn free_next(&mut self) -> Option<usize> {
        let Some((_, entry)) = self.groups.pop_first() else {
            return self.by_topic.pop_first().map(|_| 1);
        };
        Some(1 + entry.group.member_count() + entry.offsets.len())
    }
}

impl Shard {
    /// Replays a record of the log, which may be part of a producer's transaction.
    pub(super) fn load(
        &mut self,
        producer: Option<ProducerId>,
        record: &Payload,
    ) -> Result<(), Malformed> {
        if let Some((group, change)) = share::records::decode(record)? {
            self.replay_share(&group, &[change], Mark::LOADED);
        } else if let Some((group, change)) = streams::records::decode(record)? {
            self.replay_streams(&group, &[change], Mark::LOADED);
        }
        match (records::decode(record)?, producer) {
            (Some(event), Some(producer)) => self.add_pending(producer, event, Mark::LOADED),
            (Some(event), None) => self.replay_loaded(&event),
            (None, _) => {}
        }
        Ok(())
    }

    /// Estimated memory of all groups.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.pending.bytes()
    }

    /// Accounts for a group whose estimated size has changed.
    pub(super) fn resized(&mut self, before: usize, after: usize) {
        self.bytes = self.bytes + after - before;
    }

    /// Runs `change`, which may create, change or remove `group` only, and accounts for its new
    /// size.
    fn resizing(&mut self, group: &str, change: impl FnOnce(&mut Self)) {
        let size = |shard: &Self| shard.groups.get(group).map_or(0, |entry| entry.bytes(group));
        let before = size(self);
        change(self);
        self.resized(before, size(self));
    }

    /// Makes `group` the classic group of `snapshot`. Its offsets stay.
    pub(super) fn restore(&mut self, group: &str, snapshot: &Snapshot) {
        self.resizing(group, |shard| {
            shard.group_or_new(group, snapshot.since).group =
                AnyGroup::Classic(Group::restore(snapshot))
        });
    }

    /// Returns the group, creating an empty one if it does not exist.
    fn group_or_new(&mut self, group: &str, now: Timestamp) -> &mut GroupEntry {
        if !self.groups.contains_key(group) {
            self.groups.insert(group.to_owned(), GroupEntry::new(now));
        }
        self.groups.get_mut(group).expect("inserted above")
    }

    /// The append that a response about this group must wait for. For a missing group, that is the
    /// latest deletion.
    pub(super) fn last_append(&self, group: &str) -> Mark {
        self.groups.get(group).map_or(self.last_deletion, |entry| entry.last_append)
    }

    /// The first group, or the one that follows `last`.
    pub(super) fn next_group(&self, last: Option<&str>) -> Option<&String> {
        self.groups.range::<str, _>(after(last)).next().map(|(group, _)| group)
    }

    /// The first group with committed or pending offsets of a topic, or the one after `last`.
    pub(super) fn next_group_of(&self, topic: &str, last: Option<&str>) -> Option<&String> {
        let indexes = [&self.by_topic, self.pending.by_topic()];
        indexes.into_iter().filter_map(|index| index.next_group(topic, last)).min()
    }

    /// The tombstones of a group's offsets for a deleted topic. A tombstone deletes the committed
    /// and the pending offsets of its partition, so none is written if any of them belongs to a
    /// newer topic of the same name.
    pub(super) fn plan_topic_tombstones(&self, group: &str, topic: &str, id: Uuid) -> Vec<Event> {
        let committed =
            self.groups.get(group).into_iter().flat_map(|entry| entry.offsets.of_topic(topic));
        let mut is_deleted = SortedMap::new();
        for (partition, offset) in committed.chain(self.pending.of_topic(group, topic)) {
            *is_deleted.entry(partition).or_insert(true) &= offset.is_of(id);
        }
        let tombstone = |(partition, _)| Event::Offset {
            group: group.to_owned(),
            topic: topic.to_owned(),
            partition,
            value: None,
        };
        is_deleted.into_iter().filter(|(_, is_deleted)| *is_deleted).map(tombstone).collect()
    }

    /// Those of `deleted_topics` for whose names a group has offsets.
    pub(super) fn deleted_topics_of(&self, group: &str) -> SortedSet<(String, Uuid)> {
        let mut found = SortedSet::new();
        if self.deleted_topics.is_empty() {
            return found;
        }
        let committed = self.groups.get(group).into_iter().flat_map(|entry| entry.offsets.iter());
        let pending = self.pending.of_group(group).map(|(topic, _)| topic);
        for topic in committed.map(|(topic, _)| topic).chain(pending) {
            let later = self.deleted_topics.range((topic.to_owned(), Uuid::ZERO)..);
            found.extend(later.map(|(key, _)| key).take_while(|(name, _)| name == topic).cloned());
        }
        found
    }

    /// Replays the planned events of the append `mark`.
    pub(super) fn replay_planned(&mut self, events: &[Event], mark: Mark) {
        for event in events {
            self.pending.supersede(event);
        }
        self.replay_all(events, mark);
    }

    fn replay_all(&mut self, events: &[Event], mark: Mark) {
        for events in events.chunk_by(|a, b| a.group() == b.group()) {
            self.resizing(events[0].group(), |shard| {
                for event in events {
                    shard.replay(event, mark);
                }
            });
        }
    }

    /// Adds an offset in the append `mark` to a producer's transaction. It creates its group, as
    /// any other offset does.
    pub(super) fn add_pending(&mut self, producer: ProducerId, event: Event, mark: Mark) {
        if !self.groups.contains_key(event.group()) {
            self.resizing(event.group(), |shard| {
                shard.group_or_new(event.group(), Timestamp::NONE).last_append = mark
            });
        }
        self.pending.add(producer, event);
    }

    /// Commits or drops the offsets of a producer's transaction, whose marker is in the append
    /// `mark`.
    pub(super) fn end_transaction(&mut self, producer: ProducerId, is_commit: bool, mark: Mark) {
        let committed = self.pending.end(producer, is_commit);
        self.replay_all(&committed, mark);
    }

    /// Replays a record that was loaded from the log.
    fn replay_loaded(&mut self, event: &Event) {
        if let Event::Group { group, value: Some(snapshot) } = event {
            return self.restore(group, snapshot);
        }
        self.pending.supersede(event);
        self.resizing(event.group(), |shard| shard.replay(event, Mark::LOADED));
    }

    fn replay(&mut self, event: &Event, mark: Mark) {
        match event {
            // Planning has already updated the group. Restoring it from the record would lose its
            // waiting requests and sessions.
            Event::Group { group, value: Some(value) } => {
                self.group_or_new(group, value.since).last_append = mark
            }
            // The tombstone of a classic group does not delete a group of another type that
            // replaced it.
            Event::Group { group, value: None }
                if self.groups.get(group).is_some_and(|entry| entry.classic().is_none()) => {}
            Event::Group { group, value: None } => self.remove_group(group, mark),
            Event::Consumer { group, change } => self.replay_consumer(group, change, mark),
            Event::Offset { group, topic, partition, value: Some(committed) } => {
                // The group is not dated by its first commit, which compaction may remove.
                let entry = self.group_or_new(group, Timestamp::NONE);
                let is_new_topic = !entry.offsets.has_topic(topic);
                entry.offsets.set(topic, *partition, Some(committed.clone()));
                entry.last_append = mark;
                entry.mark_used();
                if is_new_topic {
                    self.by_topic.insert(topic, group);
                }
            }
            Event::Offset { group, topic, partition, value: None } => {
                self.delete_offset(group, topic, *partition, mark)
            }
        }
    }

    fn delete_offset(&mut self, group: &str, topic: &str, partition: PartitionIndex, mark: Mark) {
        let entry = self.groups.get_mut(group);
        mutant!(OffsetTombstoneUnloaded, let entry = entry.filter(|_| mark != Mark::LOADED));
        let Some(entry) = entry else { return };
        entry.offsets.set(topic, partition, None);
        entry.last_append = mark;
        if !entry.offsets.has_topic(topic) {
            self.by_topic.remove(topic, group);
        }
    }

    fn consumer(&mut self, group: &str) -> Option<&mut consumer::Group> {
        match &mut self.groups.get_mut(group)?.group {
            AnyGroup::Consumer(group) => Some(group),
            AnyGroup::Classic(_) | AnyGroup::Share(_) | AnyGroup::Streams(_) => None,
        }
    }

    fn replay_consumer(&mut self, group: &str, change: &Change, mark: Mark) {
        if change.is_tombstone() && self.consumer(group).is_none() {
            return;
        }
        let entry = self.group_or_new(group, Timestamp::NONE);
        entry.last_append = mark;
        if entry.consumer().is_none() {
            entry.group = AnyGroup::Consumer(consumer::Group::default());
        }
        if matches!(change, Change::Member(_, Some(_))) {
            entry.mark_used();
        }
        let AnyGroup::Consumer(state) = &mut entry.group else { unreachable!("converted above") };
        state.replay(change);
        if *change == Change::Epoch(None) {
            self.remove_group(group, mark);
        }
    }

    pub(super) fn replay_share(&mut self, group: &str, changes: &[ShareChange], mark: Mark) {
        self.resizing(group, |shard| {
            for change in changes {
                shard.replay_share_change(group, change, mark);
            }
        });
    }

    fn replay_share_change(&mut self, group: &str, change: &ShareChange, mark: Mark) {
        if self.groups.get(group).and_then(GroupEntry::share).is_none() {
            if change.is_tombstone() {
                return;
            }
            self.group_or_new(group, Timestamp::NONE).group = AnyGroup::Share(Box::default());
        }
        let GroupEntry { group: AnyGroup::Share(share), last_append, .. } =
            self.group_or_new(group, Timestamp::NONE)
        else {
            unreachable!("converted above")
        };
        *last_append = mark;
        share.replay(change);
        if *change == ShareChange::Membership(Change::Epoch(None)) {
            self.remove_group(group, mark);
        }
    }

    pub(super) fn replay_streams(&mut self, group: &str, changes: &[StreamsChange], mark: Mark) {
        self.resizing(group, |shard| {
            for change in changes {
                shard.replay_streams_change(group, change, mark);
            }
        });
    }

    fn replay_streams_change(&mut self, group: &str, change: &StreamsChange, mark: Mark) {
        let entry = self.groups.get(group);
        let skip = change.is_tombstone();
        mutant!(StreamsAfterOffsetsUnloaded, let skip = skip || (mark.0 == 0 && entry.is_some()));
        if entry.and_then(GroupEntry::streams).is_none() {
            if skip {
                return;
            }
            // In a compacted log the offsets may come first, and have created a classic group
            // (KAFKA-20254).
            self.group_or_new(group, Timestamp::NONE).group = AnyGroup::Streams(Box::default());
        }
        let entry = self.group_or_new(group, Timestamp::NONE);
        entry.last_append = mark;
        if matches!(change, StreamsChange::Member(..)) {
            entry.mark_used();
        }
        let AnyGroup::Streams(streams) = &mut entry.group else { unreachable!("converted above") };
        streams.replay(change);
        if *change == StreamsChange::Membership(Change::Epoch(None)) {
            self.remove_group(group, mark);
        }
    }

    /// Removes a group. If it still has offsets, which no coordinator should allow, they remain in
    /// an offsets-only group.
    fn remove_group(&mut self, group: &str, mark: Mark) {
        let Some(entry) = self.groups.get_mut(group) else { return };
        if entry.offsets.is_empty() {
            self.groups.remove(group);
            self.last_deletion = mark;
        } else {
            entry.group = AnyGroup::Classic(Group::new(Timestamp::NONE));
            entry.last_append = mark;
        }
    }
}
