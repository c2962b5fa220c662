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
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::{Topic, TopicPartition};
use std::collections::BTreeMap;
use std::time::Duration;

/// A group that so many looks have missed is gone.
const MISSED_MAX: u32 = 3;

/// How long the curve of a group is kept that is gone.
const GONE_KEPT_MS: i64 = 86_400_000;

/// How consumers are judged, in Burrow's words.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// `intervals`: how many commits a window holds, and how many ends are remembered.
    pub intervals: usize,
    /// `min-distance`: commits closer than this count as one.
    pub min_distance: Duration,
    /// `expire-group`: older commits, and groups without a younger one, are forgotten.
    pub expire: Duration,
    /// `allowed-lag`: so many messages behind is not behind.
    pub allowed_lag: u64,
    /// `minimum-complete`: below this share of a full window a partition is not judged.
    pub minimum_complete: f32,
}

impl Default for Settings {
    /// Burrow's own.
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

/// Which member of a group has a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    /// Its host.
    pub host: String,
    /// What its client calls itself.
    pub client_id: String,
}

/// What was seen of one cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    settings: Settings,
    pub(super) topics: SortedMap<Topic, Watched>,
    groups: SortedMap<String, Group>,
    /// Of groups that were forgotten though they exist, what they had committed: told again, it is
    /// no new commit.
    pub(super) forgotten: SortedMap<String, BTreeMap<TopicPartition, Offset>>,
    pub(super) history: History,
    /// Gives commits an order, since those that were read and those that were asked for have none
    /// in common.
    pub(super) order: i64,
}

/// A topic.
#[derive(Clone, Debug, Default)]
pub(super) struct Watched {
    pub(super) partitions: usize,
    pub(super) ends: SortedMap<PartitionIndex, Ends>,
}

/// Where a partition's log ended.
#[derive(Clone, Debug, Default)]
pub(super) struct Ends {
    /// The last ones, the newest last; Burrow's ring.
    recent: Vec<Offset>,
    pub(super) curve: Curve,
    /// The log start offset, once it is known.
    start: Option<Offset>,
    /// The log end offset, if it was reported apart from the newest end.
    log_end: Option<Offset>,
}

/// A group.
#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    pub(super) parts: SortedMap<Topic, SortedMap<PartitionIndex, Consumed>>,
    /// When the newest commit was made; `None` before the first.
    pub(super) last_commit: Option<Timestamp>,
    /// How often in a row it was not told of.
    missed: u32,
}

/// A partition as one group consumes it.
#[derive(Clone, Debug, Default)]
pub(super) struct Consumed {
    pub(super) window: Option<Window>,
    pub(super) owner: Option<Owner>,
    /// Its commits were read. Else they are known by asking only.
    pub(super) is_read: bool,
    /// How often in a row an offset was told that was not read.
    pub(super) unread: u32,
    /// Set once a member owns it without a commit in the window: since when it has had lag, or else
    /// the time of the last poll.
    pub(super) uncommitted_since: Option<Timestamp>,
}

impl Consumed {
    /// The commits in its window.
    pub(super) fn commits(&self) -> &[Commit] {
        self.window.as_ref().map_or(&[], Window::commits)
    }
}

impl Cluster {
    /// A cluster of which nothing has been seen.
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

    /// These are all topics there are, and how many partitions each has (`None` where that is not
    /// told now). What is known of others is forgotten, their commits too.
    pub fn saw_topics(&mut self, topics: &BTreeMap<Topic, Option<usize>>) {
        self.topics.retain(|topic, _| topics.contains_key(topic));
        for (topic, partitions) in
            topics.iter().filter_map(|(topic, partitions)| Some((topic, (*partitions)?)))
        {
            let watched = self.topics.entry(topic.clone()).or_default();
            // A topic that was deleted and made anew may have fewer.
            watched.partitions = partitions;
            watched.ends.retain(|partition, _| is_within(*partition, partitions));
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

    /// A partition's log ends at `end`.
    pub fn saw_end(&mut self, now: Timestamp, part: &TopicPartition, end: Offset) {
        let Some(watched) = self.topics.get_mut(&part.topic) else { return };
        if end < Offset::ZERO || !is_within(part.partition, watched.partitions) {
            return;
        }
        let ends = watched.ends.entry(part.partition).or_default();
        if ends.recent.len() >= self.settings.intervals.max(1) {
            ends.recent.remove(0);
        }
        ends.recent.push(end);
        ends.curve.add(now, end);
        ends.log_end = None;
    }

    /// Records that only transaction markers and aborted records lie between a partition's newest
    /// end and `log_end`. They are not lag.
    pub fn saw_log_end(&mut self, part: &TopicPartition, log_end: Offset) {
        if let Some(ends) = self
            .topics
            .get_mut(&part.topic)
            .and_then(|watched| watched.ends.get_mut(&part.partition))
        {
            ends.log_end = Some(log_end);
        }
    }

    /// Records a partition's log start offset. Ignored until the partition's end is known.
    pub fn saw_start(&mut self, part: &TopicPartition, start: Offset) {
        if let Some(ends) = self
            .topics
            .get_mut(&part.topic)
            .and_then(|watched| watched.ends.get_mut(&part.partition))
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
        consumed: &Consumed,
    ) -> Option<Offset> {
        let forgotten = || {
            self.forgotten
                .get(group)
                .and_then(|offsets| offsets.get(part))
                .copied()
                .unwrap_or(Offset::ZERO)
        };
        let committed = consumed.commits().last().map(|newest| newest.offset);
        let offset = committed.or_else(|| consumed.uncommitted_since.map(|_| forgotten()))?;
        Some(self.first_readable(part, offset))
    }

    /// The records from `position` to the end of the partition.
    pub(super) fn lag_from(&self, part: &TopicPartition, position: Option<Offset>) -> u64 {
        position.zip(self.recent_ends(part).last()).map_or(0, |(position, end)| lag(*end, position))
    }

    /// A group committed. Nothing is made of it when it is too old, or the partition's end is not
    /// known yet.
    pub fn saw_commit(
        &mut self,
        now: Timestamp,
        group: &str,
        part: &TopicPartition,
        new: NewCommit,
    ) {
        let Some(watched) = self.topics.get(&part.topic) else { return };
        let Some(end) =
            watched.ends.get(&part.partition).and_then(|ends| ends.recent.last()).copied()
        else {
            return;
        };
        if self.is_expired(new.at, now) || new.offset < Offset::ZERO {
            return;
        }
        let group = self.groups.entry(group.to_owned()).or_default();
        let parts = group.parts.entry(part.topic.clone()).or_default();
        if !parts.contains_key(&part.partition) {
            // As in Burrow, who commits one partition of a topic is expected to commit all.
            for n in (0_i32..).take(watched.partitions) {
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

    /// Which members a group has now, and what they own. Partitions of topics that are not known
    /// yet are left out.
    pub fn saw_owners(&mut self, group: &str, owners: &BTreeMap<TopicPartition, Owner>) {
        let group = self.groups.entry(group.to_owned()).or_default();
        group
            .parts
            .values_mut()
            .flat_map(SortedMap::values_mut)
            .for_each(|consumed| consumed.owner = None);
        // Members that own nothing of a topic have unsubscribed from it. Without members, the group
        // may have crashed.
        let is_abandoned =
            |topic: &Topic| !owners.is_empty() && owners.keys().all(|part| part.topic != *topic);
        for (_, parts) in group.parts.iter_mut().filter(|(topic, _)| is_abandoned(topic)) {
            parts.values_mut().for_each(|consumed| consumed.uncommitted_since = None);
        }
        for (part, owner) in owners {
            if self
                .topics
                .get(&part.topic)
                .is_some_and(|watched| is_within(part.partition, watched.partitions))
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

    /// These are all groups there are, as far as anybody tells. What is not told of several times
    /// in a row is forgotten: once is not enough, for a group whose coordinator is moving is told
    /// of by none.
    pub(super) fn saw_groups<T>(&mut self, groups: &BTreeMap<String, T>) {
        for (name, group) in &mut self.groups {
            group.missed = if groups.contains_key(name) { 0 } else { group.missed + 1 };
        }
        self.groups.retain(|_, group| group.missed < MISSED_MAX);
        self.forgotten.retain(|name, _| groups.contains_key(name));
    }

    /// Forgets a group, or what it does with one topic; with its last topic the group.
    pub fn forget_group(&mut self, name: &str, topic: Option<&str>) {
        let Some(group) = self.groups.get_mut(name) else { return };
        let goes = |part: &TopicPartition| topic.is_none_or(|topic| *part.topic == *topic);
        let offsets = group.committed().filter(|(part, _)| goes(part)).collect::<Vec<_>>();
        group.parts.retain(|of, _| topic.is_some_and(|topic| **of != *topic));
        if group.parts.is_empty() {
            self.groups.remove(name);
        }
        self.forgotten.entry(name.to_owned()).or_default().extend(offsets);
    }

    /// Forgets groups that have not committed for long. Those that never did stay while they exist.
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

    /// Notes how far each group is behind now, for its curve. Of one that is gone the curve stays
    /// for a day.
    pub fn remember(&mut self, now: Timestamp) {
        let lags: Vec<_> = self
            .groups
            .iter()
            .filter(|(name, group)| {
                group.last_commit.is_some() || self.established_report(name, now).is_some()
            })
            .map(|(name, group)| (name, self.total_lag(name, group)))
            .collect();
        lags.into_iter().for_each(|(name, lag)| self.history.add(now, name, lag));
        let groups = &self.groups;
        self.history.forget(Timestamp(now.0.saturating_sub(GONE_KEPT_MS)), |group| {
            groups.contains_key(group)
        });
    }

    /// How far a group was behind over time, in messages; the older, the coarser.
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

    /// The topics.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.keys()
    }

    /// The log end offsets of a topic's partitions, in order; of those that are known. `None` for a
    /// topic that is not.
    #[must_use]
    pub fn ends(&self, topic: &str) -> Option<Vec<(PartitionIndex, Offset)>> {
        let newest = |(partition, ends): (&PartitionIndex, &Ends)| {
            Some((*partition, ends.log_end.or(ends.recent.last().copied())?))
        };
        Some(self.topics.get(topic)?.ends.iter().filter_map(newest).collect())
    }

    /// All groups, with or without commits.
    pub fn all_groups(&self) -> impl Iterator<Item = &str> {
        self.groups().chain(self.silent_groups())
    }

    /// The groups that have committed.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.groups
            .iter()
            .filter(|(_, group)| group.last_commit.is_some())
            .map(|(name, _)| name.as_str())
    }

    /// The groups that exist and have never committed.
    pub fn silent_groups(&self) -> impl Iterator<Item = &str> {
        let has_members = |group: &Group| {
            group
                .parts
                .values()
                .flat_map(SortedMap::values)
                .any(|consumed| consumed.owner.is_some())
        };
        let is_silent = move |(name, group): &(&String, &Group)| {
            group.last_commit.is_none()
                && (has_members(group) || !self.forgotten.contains_key(name.as_str()))
        };
        self.groups.iter().filter(is_silent).map(|(name, _)| name.as_str())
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

    /// The last ends of a partition, the newest last.
    pub(super) fn recent_ends(&self, part: &TopicPartition) -> &[Offset] {
        self.ends_of(part).map_or(&[], |ends| &ends.recent)
    }

    /// How far behind in time who has committed `offset` is.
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
    /// What it has committed last.
    fn committed(&self) -> impl Iterator<Item = (TopicPartition, Offset)> + '_ {
        self.parts().filter_map(|(part, consumed)| Some((part, consumed.commits().last()?.offset)))
    }

    /// Its partitions, in order.
    pub(super) fn parts(&self) -> impl Iterator<Item = (TopicPartition, &Consumed)> {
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

/// Burrow counts the present in whole seconds.
fn is_older(at: Timestamp, now: Timestamp, expire: Duration) -> bool {
    let expire = i64::try_from(expire.as_millis()).unwrap_or(i64::MAX);
    at.0 < now.0.div_euclid(1000).saturating_mul(1000).saturating_sub(expire)
}
