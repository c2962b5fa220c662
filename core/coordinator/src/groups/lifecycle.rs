//! The lifecycle of a shard: election, loading, high watermark updates, timers and unloading.
//! Requests are handled elsewhere.

use super::consumers::tombstones;
use super::entry::{AnyGroup, GroupEntry};
use super::held::Body;
use super::records::{self, Event};
use super::shard::Shard;
use super::{Coordinator, Slot, Timer, share, streams};
use crate::Topics;
use crate::runtime::Decision;
use crate::runtime::Mark;
use klamm_config::limits::Limit;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionIndex, Uuid};
use klamm_protocol::probe;
use klamm_protocol::time::{Now, Timestamp};
use klamm_protocol::wire::Malformed;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::wire::record::{Payload, Records};
use klamm_protocol::wire::records::marker::Marker;
use std::time::Duration;

/// The maximum size of one batch's records when they are read back. This coordinator writes them
/// uncompressed.
const BATCH_BYTES_MAX: usize = 256 << 20;

/// The minimum interval between expiration checks, each of which scans every group.
const RETENTION_CHECK_MIN: Duration = Duration::from_millis(100);

/// The maximum number of records per append in bulk deletions.
const EVENTS_MAX: usize = 1000;

/// A shard whose records are being read.
#[derive(Clone, Debug)]
pub(super) struct Loading {
    run: u64,
    end: Offset,
    shard: Box<Shard>,
    /// Topics that were deleted during the load.
    deleted: Vec<(String, Uuid)>,
    /// The number of unreadable records.
    unreadable: u64,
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
        let mut loading = Loading::new(0, Offset::ZERO);
        for batch in batches {
            loading.replay(batch);
        }
        let mut groups = loading.shard.groups;
        groups.retain(|_, entry| *entry != GroupEntry::new(Timestamp::NONE));
        Self(groups)
    }
}

impl Coordinator {
    /// What a shard with these batches would use of the limits.
    pub fn used_by_log(batches: impl Iterator<Item = Batch>) -> [(Limit, usize); 3] {
        let mut loading = Loading::new(0, Offset::ZERO);
        for batch in batches {
            loading.replay(&batch);
        }
        super::capacity::shard_usage(&loading.shard)
    }

    /// Starts loading a partition of `__consumer_offsets` that this broker now leads. Its log spans
    /// `start..end` and is committed up to `high`.
    pub fn start_loading(
        &mut self,
        now: Now,
        partition: PartitionIndex,
        start: Offset,
        end: Offset,
        high: Offset,
    ) {
        self.unload(partition);
        self.next_load += 1;
        let mut loading = Loading::new(self.next_load, end);
        loading.shard.appends.set_high_watermark(high);
        self.load(now, partition, loading, start);
    }

    fn load(&mut self, now: Now, partition: PartitionIndex, loading: Loading, from: Offset) {
        if from >= loading.end {
            return self.activate(now, partition, loading);
        }
        self.decisions.push_back(Decision::Load {
            partition,
            run: loading.run,
            from,
            until: loading.end,
        });
        self.slots.insert(partition, Slot::Loading(loading));
    }

    /// Whether the partition is being loaded. None of its records may be removed until the load
    /// ends.
    #[must_use]
    pub fn is_loading(&self, partition: PartitionIndex) -> bool {
        matches!(self.slots.get(&partition), Some(Slot::Loading(_)))
    }

    /// Whether the partition is loaded or being loaded.
    #[must_use]
    pub fn has_shard(&self, partition: PartitionIndex) -> bool {
        self.slots.contains_key(&partition)
    }

    /// Handles the result of a read. `batches` is empty if no records remain.
    pub fn on_read(&mut self, now: Now, partition: PartitionIndex, run: u64, batches: &[Batch]) {
        let Some(Slot::Loading(loading)) = self.slots.get_mut(&partition) else { return };
        if loading.run != run {
            return;
        }
        for batch in batches {
            loading.replay(batch);
        }
        let next = batches.last().map_or(loading.end, |batch| batch.header().next_offset());
        let Some(Slot::Loading(loading)) = self.slots.remove(&partition) else {
            unreachable!("checked above")
        };
        self.load(now, partition, loading, next);
    }

    /// Abandons the load after a failed read, so the partition is not served. Returns `false` if
    /// that load was obsolete.
    pub fn on_read_failed(&mut self, partition: PartitionIndex, run: u64) -> bool {
        let is_current = matches!(self.slots.get(&partition), Some(Slot::Loading(loading)) if loading.run == run);
        if is_current {
            self.slots.remove(&partition);
        }
        is_current
    }

    /// Finishes a load: starts the sessions and begins serving requests.
    fn activate(&mut self, now: Now, partition: PartitionIndex, loading: Loading) {
        let Loading { end, mut shard, deleted, unreadable, .. } = loading;
        if unreadable > 0 {
            self.decisions.push_back(Decision::Warn(format!(
                "skipping {unreadable} unreadable records in __consumer_offsets-{partition}"
            )));
        }
        shard.appends.loaded_up_to(end);
        shard.next_expiry = now.at.after(self.config.retention_check);
        self.timers.insert((shard.next_expiry, Timer::Expiry(partition)));
        let groups: Vec<String> = shard.groups.keys().cloned().collect();
        self.slots.insert(partition, Slot::Active(shard));
        for group in groups {
            self.resume(now, partition, &group);
        }
        for (topic, id) in deleted {
            self.delete_topic_offsets(now, partition, &topic, id);
        }
    }

    fn resume(&mut self, now: Now, partition: PartitionIndex, group: &str) {
        let Some(Slot::Active(shard)) = self.slots.get_mut(&partition) else { return };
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

    /// Notes that the append `mark` is in the log and ends at `end`.
    pub fn on_appended(&mut self, partition: PartitionIndex, mark: Mark, end: Offset) {
        if let Some(Slot::Active(shard)) = self.slots.get_mut(&partition) {
            shard.appends.set_end_offset(mark, end);
            self.release(partition);
        }
    }

    /// Handles an advance of the high watermark.
    pub fn on_committed(&mut self, partition: PartitionIndex, high: Offset) {
        match self.slots.get_mut(&partition) {
            Some(Slot::Active(shard)) => {
                shard.appends.set_high_watermark(high);
                self.release(partition);
            }
            Some(Slot::Loading(loading)) => loading.shard.appends.set_high_watermark(high),
            None => {}
        }
    }

    fn release(&mut self, partition: PartitionIndex) {
        for held in self.shard_mut(partition).released() {
            self.on_append_committed(held, partition);
        }
        self.release_share_tasks(partition);
    }

    /// Unloads a shard because the leadership ended or an append was lost, which invalidates its
    /// state. All waiting requests fail, so their clients rediscover the coordinator.
    pub fn unload(&mut self, partition: PartitionIndex) {
        // Queued appends were planned against the state that is being dropped.
        self.decisions.retain(|decision| !matches!(decision, Decision::Append { partition: of, .. } if *of == partition));
        let Some(Slot::Active(shard)) = self.slots.remove(&partition) else { return };
        probe!("a coordinator's shard was dropped");
        self.timers.remove(&(shard.next_expiry, Timer::Expiry(partition)));
        for (group, entry) in &shard.groups {
            if let Some(due) = entry.due {
                self.timers.remove(&(due, Timer::Group(partition, group.clone())));
            }
            for (token, response) in entry.group.waiting() {
                self.reply(token, Body::member(response).into());
            }
        }
        for (_, held) in &shard.waits {
            self.fail(*held, ErrorCode::NOT_COORDINATOR);
        }
        self.fail_share_operations(partition);
    }

    /// Fires the expired timers.
    pub fn tick(&mut self, now: Now, topics: &dyn Topics) {
        while let Some((at, _)) = self.timers.first()
            && *at <= now.at
        {
            let (at, due) = self.timers.pop_first().expect("checked above");
            match due {
                Timer::Group(partition, group) => {
                    // A group that was deleted or changed its type leaves a stale timer, which can
                    // outlive the shard.
                    let Some(Slot::Active(shard)) = self.slots.get_mut(&partition) else {
                        continue;
                    };
                    let Some(entry) =
                        shard.groups.get_mut(&group).filter(|entry| entry.due == Some(at))
                    else {
                        continue;
                    };
                    entry.due = None;
                    match entry.group {
                        AnyGroup::Classic(_) => {
                            self.on_group(now, partition, &group, |group, ctx| group.tick(ctx))
                        }
                        AnyGroup::Consumer(_) => {
                            self.expire_consumer_members(now, partition, &group, topics)
                        }
                        AnyGroup::Share(_) => {
                            self.expire_share_members(now, partition, &group, topics)
                        }
                        AnyGroup::Streams(_) => {
                            self.expire_streams_members(now, partition, &group, topics)
                        }
                    }
                }
                Timer::Expiry(partition) => self.expire(now, partition),
                Timer::Held(held) => self.on_held_timeout(held),
                Timer::ShareOperation(group) => {
                    self.fail_share_operation(group, ErrorCode::COORDINATOR_NOT_AVAILABLE)
                }
            }
        }
    }

    /// Sets by how many milliseconds the wall clock may be ahead. Expiration waits that much
    /// longer.
    pub fn set_uncertainty(&mut self, ms: i64) {
        self.uncertainty_ms = ms;
    }

    /// Deletes expired offsets, and groups that have neither members nor offsets.
    fn expire(&mut self, now: Now, partition: PartitionIndex) {
        let mut events = Vec::new();
        let mut pause = self.config.retention_check.max(RETENTION_CHECK_MIN);
        for entry in self.shard_mut(partition).groups.values_mut() {
            entry.on_expiration_check(now.wall);
        }
        let earliest = Timestamp(now.wall.0.saturating_sub(self.uncertainty_ms));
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
        let next = now.at.after(pause);
        self.shard_mut(partition).next_expiry = next;
        self.timers.insert((next, Timer::Expiry(partition)));
    }

    /// Deletes all offsets of a deleted topic.
    pub fn topic_deleted(&mut self, now: Now, topic: &str, id: Uuid) {
        for partition in self.slots.keys().copied().collect::<Vec<_>>() {
            self.delete_topic_offsets(now, partition, topic, id);
        }
    }

    /// A topic with the same name may have been created since and have offsets, so the id is
    /// compared too.
    fn delete_topic_offsets(&mut self, now: Now, partition: PartitionIndex, topic: &str, id: Uuid) {
        let shard = match self.slots.get_mut(&partition) {
            Some(Slot::Active(shard)) => shard,
            Some(Slot::Loading(loading)) => return loading.deleted.push((topic.to_owned(), id)),
            None => return,
        };
        let mut events = Vec::new();
        for (group, partition) in shard.pending.of_topic(topic, id) {
            // A committed offset gets its tombstone below, unless it belongs to a newer topic and
            // must stay.
            if shard
                .groups
                .get(group)
                .is_none_or(|entry| entry.offsets.get(topic, partition).is_none())
            {
                events.push(Event::Offset {
                    group: group.to_owned(),
                    topic: topic.to_owned(),
                    partition,
                    value: None,
                });
            }
        }
        for (group, entry) in &shard.groups {
            for partition in entry.offsets.partitions_of(topic, id) {
                events.push(Event::Offset {
                    group: group.clone(),
                    topic: topic.to_owned(),
                    partition,
                    value: None,
                });
            }
        }
        for events in events.chunks(EVENTS_MAX) {
            self.write(now, partition, events);
        }
    }
}

impl Loading {
    fn new(run: u64, end: Offset) -> Self {
        Self { run, end, shard: Box::default(), deleted: Vec::new(), unreadable: 0 }
    }

    fn replay(&mut self, batch: &Batch) {
        let header = batch.header();
        if header.is_control() {
            if let Some(marker) = Marker::of(batch) {
                self.shard.end_transaction(marker.producer, marker.is_commit, Mark::LOADED);
            }
            return;
        }
        let Ok(records) = Records::of(batch, BATCH_BYTES_MAX) else {
            self.unreadable += 1;
            return;
        };
        for record in records {
            if !record.is_ok_and(|record| self.replay_record(header, &record.payload).is_ok()) {
                self.unreadable += 1;
            }
        }
    }

    fn replay_record(&mut self, header: &BatchHeader, payload: &Payload) -> Result<(), Malformed> {
        if let Some((group, change)) = share::records::decode(payload)? {
            self.shard.replay_share(&group, &[change], Mark::LOADED);
        } else if let Some((group, change)) = streams::records::decode(payload)? {
            self.shard.replay_streams(&group, &[change], Mark::LOADED);
        }
        match records::decode(payload)? {
            Some(event) if header.is_transactional() => {
                self.shard.add_pending(header.producer_id, event, Mark::LOADED)
            }
            Some(event) => self.shard.replay_loaded(&event),
            None => {}
        }
        Ok(())
    }
}
