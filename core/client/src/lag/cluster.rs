//! The observed state of one cluster: log end offsets, groups, commits and members.
//!
//! Invariant: a group refers only to known partitions of known topics. A group that has not
//! committed for `expire` is removed.

use super::curve::{Curve, TimeLag};
use super::history::{History, Point};
use super::lag;
use super::window::{Commit, NewCommit, Place, Window};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::mutant;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::{Topic, TopicPartition};
use std::collections::BTreeMap;
use std::time::Duration;

/// A group that is missing from this many consecutive polls is removed.
const MISSED_MAX: u32 = 3;

/// How long the lag history of a removed group is kept.
const REMOVED_HISTORY_MS: i64 = 86_400_000;

/// The evaluation settings, with Burrow's names.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// `intervals`: how many commits a window holds, and how many end offsets are kept.
    pub intervals: usize,
    /// `min-distance`: commits closer than this count as one.
    pub min_distance: Duration,
    /// `expire-group`: older commits, and groups without a newer one, are removed.
    pub expire: Duration,
    /// `allowed-lag`: lag of up to this many messages counts as none.
    pub allowed_lag: u64,
    /// `minimum-complete`: a partition is not evaluated while its window is less full than this.
    pub minimum_complete: f32,
}

impl Default for Settings {
    /// Burrow's defaults.
    fn default() -> Self {
        Self {
            intervals: 10,
            min_distance: Duration::ZERO,
            expire: Duration::from_secs(604_800),
            allowed_lag: 0,
            minimum_complete: 0.0,
        }
    }
}

/// The group member that owns a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    /// The member's host.
    pub host: String,
    /// The member's `client.id`.
    pub client_id: String,
}

/// The observed state of one cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    settings: Settings,
    pub(super) topics: SortedMap<Topic, TopicState>,
    groups: SortedMap<String, Group>,
    /// The last offsets of groups that the monitor removed but that still exist. Polling the same
    /// offset again does not count as a commit.
    pub(super) forgotten: SortedMap<String, BTreeMap<TopicPartition, Offset>>,
    pub(super) history: History,
    /// A counter that orders commits, since those read from the log and those polled have no common
    /// order.
    pub(super) order: i64,
}

/// The observed state of a topic.
#[derive(Clone, Debug, Default)]
pub(super) struct TopicState {
    pub(super) partitions: usize,
    pub(super) ends: SortedMap<PartitionIndex, Ends>,
}

/// The end offsets of a partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Ends {
    /// The most recent end offsets, newest last, like Burrow's ring buffer.
    recent: Vec<Offset>,
    pub(super) curve: Curve,
    /// The log start offset, once it is known.
    start: Option<Offset>,
    /// The log end offset, if it was reported separately from the newest end offset.
    log_end: Option<Offset>,
}

/// The observed state of a group.
#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    pub(super) parts: SortedMap<Topic, SortedMap<PartitionIndex, PartitionState>>,
    /// The time of the newest commit, or `None` before the first.
    pub(super) last_commit: Option<Timestamp>,
    /// How many consecutive polls did not list the group.
    missed: u32,
}

/// One group's state for one partition.
#[derive(Clone, Debug, Default)]
pub(super) struct PartitionState {
    pub(super) window: Option<Window>,
    pub(super) owner: Option<Owner>,
    /// Whether commits are read from `__consumer_offsets`. Otherwise they are only polled.
    pub(super) is_read: bool,
    /// How many consecutive polls returned an offset that was not read from the log.
    pub(super) unread: u32,
    /// Set once a member owns it without a commit in the window: since when it has had lag, or else
    /// the time of the last poll.
    pub(super) uncommitted_since: Option<Timestamp>,
}

impl PartitionState {
    pub(super) fn commits(&self) -> &[Commit] {
        self.window.as_ref().map_or(&[], Window::commits)
    }
}

impl Cluster {
    /// Creates a cluster with no observations.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            topics: SortedMap::new(),
            groups: SortedMap::new(),
            forgotten: SortedMap::new(),
            history: History::default(),
            order: 0,
        }
    }

    /// Records the complete list of topics with their partition counts (`None` if currently
    /// unknown). All other topics and their commits are removed.
    pub(super) fn record_topics(&mut self, topics: &BTreeMap<Topic, Option<usize>>) {
        self.topics.retain(|topic, _| topics.contains_key(topic));
        for (topic, partitions) in
            topics.iter().filter_map(|(topic, partitions)| Some((topic, (*partitions)?)))
        {
            let topic_state = self.topics.entry(topic.clone()).or_default();
            // A recreated topic may have fewer partitions.
            topic_state.partitions = partitions;
            topic_state.ends.retain(|partition, _| is_within(*partition, partitions));
        }
        for group in self.groups.values_mut() {
            group.parts.retain(|topic, _| topics.contains_key(topic));
            for (topic, parts) in &mut group.parts {
                parts.retain(|partition, _| {
                    topics[topic].is_none_or(|partitions| is_within(*partition, partitions))
                });
            }
        }
    }

    /// Records a partition's end offset.
    pub fn record_end(&mut self, now: Timestamp, part: &TopicPartition, end: Offset) {
        let Some(topic_state) = self.topics.get_mut(&part.topic) else { return };
        if end < Offset::ZERO || !is_within(part.partition, topic_state.partitions) {
            return;
        }
        let ends = topic_state.ends.entry(part.partition).or_default();
        if ends.recent.len() >= self.settings.intervals.max(1) {
            ends.recent.remove(0);
        }
        ends.recent.push(end);
        ends.curve.add(now, end);
        ends.log_end = None;
    }

    /// Records that only transaction markers and aborted records lie between a partition's newest
    /// end and `log_end`. They are not lag.
    pub fn record_log_end(&mut self, part: &TopicPartition, log_end: Offset) {
        if let Some(ends) = self
            .topics
            .get_mut(&part.topic)
            .and_then(|topic_state| topic_state.ends.get_mut(&part.partition))
        {
            ends.log_end = Some(log_end);
        }
    }

    /// Records a partition's log start offset. Ignored until the partition's end is known.
    pub fn record_start(&mut self, part: &TopicPartition, start: Offset) {
        if let Some(ends) = self
            .topics
            .get_mut(&part.topic)
            .and_then(|topic_state| topic_state.ends.get_mut(&part.partition))
        {
            ends.start = Some(start);
        }
    }

    /// The first offset at or after `committed` that has not been deleted.
    pub(super) fn first_readable(&self, part: &TopicPartition, committed: Offset) -> Offset {
        let start = self.ends_of(part).and_then(|ends| Some(ends.start?.min(*ends.recent.last()?)));
        start.map_or(committed, |start| start.max(committed))
    }

    /// The next offset that a group will consume. Without a commit that is the log start, or an
    /// offset that the monitor has forgotten.
    pub(super) fn position(
        &self,
        group: &str,
        part: &TopicPartition,
        consumed: &PartitionState,
    ) -> Option<Offset> {
        let forgotten = || {
            self.forgotten
                .get(group)
                .and_then(|offsets| offsets.get(part))
                .copied()
                .unwrap_or(Offset::ZERO)
        };
        let committed = consumed.commits().last().map(|newest| newest.offset);
        mutant!(LagOfOldestCommit, let committed = consumed.commits().first().map(|it| it.offset));
        let offset = committed.or_else(|| consumed.uncommitted_since.map(|_| forgotten()))?;
        Some(self.first_readable(part, offset))
    }

    /// The number of records from `position` to the end of the partition.
    pub(super) fn lag_from(&self, part: &TopicPartition, position: Option<Offset>) -> u64 {
        position.zip(self.recent_ends(part).last()).map_or(0, |(position, end)| lag(*end, position))
    }

    /// Records a commit. Ignored if it has expired, or if the partition's end offset is not known
    /// yet.
    pub(super) fn record_commit(
        &mut self,
        now: Timestamp,
        group: &str,
        part: &TopicPartition,
        new: NewCommit,
    ) {
        let Some(topic_state) = self.topics.get(&part.topic) else { return };
        let Some(end) =
            topic_state.ends.get(&part.partition).and_then(|ends| ends.recent.last()).copied()
        else {
            return;
        };
        if self.is_expired(new.at, now) || new.offset < Offset::ZERO {
            return;
        }
        let group = self.groups.entry(group.to_owned()).or_default();
        let parts = group.parts.entry(part.topic.clone()).or_default();
        if !parts.contains_key(&part.partition) {
            // As in Burrow, a group that commits one partition of a topic is expected to commit
            // all.
            for n in (0_i32..).take(topic_state.partitions) {
                parts.entry(PartitionIndex(n)).or_default();
            }
        }
        let consumed = parts.entry(part.partition).or_default();
        consumed.uncommitted_since = None;
        let window = consumed.window.get_or_insert_with(|| Window::new(self.settings.intervals));
        if window.add(new, end, now, self.settings.min_distance) == Place::Newest {
            group.last_commit = Some(new.at);
        }
    }

    /// Records the current owners of a group's partitions. Partitions of unknown topics are
    /// ignored.
    pub(super) fn record_owners(&mut self, group: &str, owners: &BTreeMap<TopicPartition, Owner>) {
        let group = self.groups.entry(group.to_owned()).or_default();
        for consumed in group.parts.values_mut().flat_map(SortedMap::values_mut) {
            consumed.owner = None;
        }
        // Members that own nothing of a topic have unsubscribed from it. Without members, the group
        // may have crashed.
        let is_abandoned =
            |topic: &Topic| !owners.is_empty() && owners.keys().all(|part| part.topic != *topic);
        for (_, parts) in group.parts.iter_mut().filter(|(topic, _)| is_abandoned(topic)) {
            for consumed in parts.values_mut() {
                consumed.uncommitted_since = None;
            }
        }
        for (part, owner) in owners {
            if self
                .topics
                .get(&part.topic)
                .is_some_and(|topic_state| is_within(part.partition, topic_state.partitions))
            {
                group
                    .parts
                    .entry(part.topic.clone())
                    .or_default()
                    .entry(part.partition)
                    .or_default()
                    .owner = Some(owner.clone());
            }
        }
    }

    /// Records the complete list of groups. A group is removed only after several consecutive
    /// misses, because no broker lists it while its coordinator moves.
    pub(super) fn record_groups<T>(&mut self, groups: &BTreeMap<String, T>) {
        for (name, group) in &mut self.groups {
            group.missed = if groups.contains_key(name) { 0 } else { group.missed + 1 };
        }
        self.groups.retain(|_, group| group.missed < MISSED_MAX);
        self.forgotten.retain(|name, _| groups.contains_key(name));
    }

    /// Removes a group, or its state for one topic. Removing its last topic removes the group.
    pub fn forget_group(&mut self, name: &str, topic: Option<&str>) {
        let Some(group) = self.groups.get_mut(name) else { return };
        let is_removed = |part: &TopicPartition| topic.is_none_or(|topic| *part.topic == *topic);
        let offsets = group.committed().filter(|(part, _)| is_removed(part)).collect::<Vec<_>>();
        group.parts.retain(|of, _| topic.is_some_and(|topic| **of != *topic));
        if group.parts.is_empty() {
            self.groups.remove(name);
        }
        self.forgotten.entry(name.to_owned()).or_default().extend(offsets);
    }

    /// Removes groups whose last commit has expired. Groups that never committed stay while they
    /// exist.
    pub fn expire(&mut self, now: Timestamp) {
        let settings = self.settings.clone();
        let forgotten = &mut self.forgotten;
        self.groups.retain(|name, group| {
            let stays = group.last_commit.is_none_or(|at| !is_older(at, now, settings.expire));
            if !stays {
                forgotten.entry(name.clone()).or_default().extend(group.committed());
            }
            stays
        });
    }

    /// Adds each group's current lag to its history. The history of a removed group is kept for a
    /// day.
    pub fn record_lag(&mut self, now: Timestamp) {
        let lags: Vec<_> = self
            .groups
            .iter()
            .filter(|(name, group)| {
                group.last_commit.is_some() || self.established_report(name, now).is_some()
            })
            .map(|(name, group)| (name, self.total_lag(name, group)))
            .collect();
        for (name, lag) in lags {
            self.history.add(now, name, lag);
        }
        let groups = &self.groups;
        self.history.forget(Timestamp(now.0.saturating_sub(REMOVED_HISTORY_MS)), |group| {
            groups.contains_key(group)
        });
    }

    /// A group's lag in messages over time. Older points are further apart.
    #[must_use]
    pub fn curve(&self, group: &str) -> &[Point] {
        self.history.points(group)
    }

    fn total_lag(&self, name: &str, group: &Group) -> u64 {
        let lags = group
            .parts()
            .map(|(part, consumed)| self.lag_from(&part, self.position(name, &part, consumed)));
        lags.fold(0, u64::saturating_add)
    }

    /// The known topics.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.keys()
    }

    /// The known log end offsets of a topic's partitions, in order. `None` for an unknown topic.
    #[must_use]
    pub fn ends(&self, topic: &str) -> Option<Vec<(PartitionIndex, Offset)>> {
        let newest = |(partition, ends): (&PartitionIndex, &Ends)| {
            Some((*partition, ends.log_end.or(ends.recent.last().copied())?))
        };
        Some(self.topics.get(topic)?.ends.iter().filter_map(newest).collect())
    }

    /// All groups, with or without commits.
    pub fn all_groups(&self) -> impl Iterator<Item = &str> {
        self.groups().chain(self.uncommitted_groups())
    }

    /// The groups that have committed.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.groups
            .iter()
            .filter(|(_, group)| group.last_commit.is_some())
            .map(|(name, _)| name.as_str())
    }

    /// The groups that exist and have never committed.
    pub fn uncommitted_groups(&self) -> impl Iterator<Item = &str> {
        let has_members = |group: &Group| {
            group
                .parts
                .values()
                .flat_map(SortedMap::values)
                .any(|consumed| consumed.owner.is_some())
        };
        let is_uncommitted = move |(name, group): &(&String, &Group)| {
            group.last_commit.is_none()
                && (has_members(group) || !self.forgotten.contains_key(name.as_str()))
        };
        self.groups.iter().filter(is_uncommitted).map(|(name, _)| name.as_str())
    }

    /// The groups that consume a topic.
    pub fn groups_of<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = &'a str> {
        let consumes =
            |group: &Group| group.last_commit.is_some() && group.parts.contains_key(topic);
        self.groups.iter().filter(move |(_, group)| consumes(group)).map(|(name, _)| name.as_str())
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(super) fn group(&self, name: &str) -> Option<&Group> {
        self.groups.get(name)
    }

    pub(super) fn group_mut(&mut self, name: &str) -> Option<&mut Group> {
        self.groups.get_mut(name)
    }

    /// A group that has committed and has not expired.
    pub(super) fn live_group(&self, name: &str, now: Timestamp) -> Option<&Group> {
        self.group(name)
            .filter(|group| group.last_commit.is_some_and(|at| !self.is_expired(at, now)))
    }

    /// The recent end offsets of a partition, newest last.
    pub(super) fn recent_ends(&self, part: &TopicPartition) -> &[Offset] {
        self.ends_of(part).map_or(&[], |ends| &ends.recent)
    }

    /// The time lag of a consumer that has committed `offset`.
    pub(super) fn time_lag(
        &self,
        part: &TopicPartition,
        offset: Offset,
        now: Timestamp,
    ) -> Option<TimeLag> {
        self.ends_of(part)?.curve.time_lag(offset, now)
    }

    fn ends_of(&self, part: &TopicPartition) -> Option<&Ends> {
        self.topics.get(&part.topic)?.ends.get(&part.partition)
    }

    pub(super) fn is_expired(&self, at: Timestamp, now: Timestamp) -> bool {
        is_older(at, now, self.settings.expire)
    }
}

impl Group {
    /// The last committed offset of each partition.
    fn committed(&self) -> impl Iterator<Item = (TopicPartition, Offset)> + '_ {
        self.parts().filter_map(|(part, consumed)| Some((part, consumed.commits().last()?.offset)))
    }

    /// The group's partitions, in order.
    pub(super) fn parts(&self) -> impl Iterator<Item = (TopicPartition, &PartitionState)> {
        let part = |topic: &Topic, partition: &PartitionIndex| TopicPartition {
            topic: topic.clone(),
            partition: *partition,
        };
        self.parts.iter().flat_map(move |(topic, parts)| {
            parts.iter().map(move |(n, consumed)| (part(topic, n), consumed))
        })
    }
}

fn is_within(partition: PartitionIndex, partitions: usize) -> bool {
    usize::try_from(partition.0).is_ok_and(|n| n < partitions)
}

/// Like Burrow, rounds `now` down to whole seconds.
fn is_older(at: Timestamp, now: Timestamp, expire: Duration) -> bool {
    let expire = i64::try_from(expire.as_millis()).unwrap_or(i64::MAX);
    at.0 < now.0.div_euclid(1000).saturating_mul(1000).saturating_sub(expire)
}
