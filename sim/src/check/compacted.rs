//! Checks exactly which records may be missing from a compacted log: those with a newer committed
//! record of the same key, and tombstones that remained for `delete.retention.ms` after they were
//! first cleaned. Each replica cleans independently, so replicas may differ. But each must hold
//! what was appended to it, minus what its own cleaner was allowed to remove, and
//! `__consumer_offsets` must yield the same groups as the complete log.

use super::Facts;
use super::committed_log::CommittedLog;
use super::replica::{Content, LogEntry, Replica};
use crate::world::disk::Disk;
use bytes::Bytes;
use klamm_coordinator::groups::Rebuilt;
use klamm_explore::show;
use klamm_log::log::Log;
use klamm_log::log::clean::CleanOptions;
use klamm_log::log::producers::Producers;
use klamm_log::partition::Partition;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, PartitionIndex, ProducerId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Record;
use klamm_protocol::wire::records::marker::Marker;
use klamm_spec::reads::records_of;
use std::collections::BTreeMap;
use std::ops::Range;

/// The committed state of a compacted partition that determines what may be removed.
#[derive(Clone, Debug, Default)]
pub(super) struct Keys {
    /// The newest record of each key.
    newest: SortedMap<Bytes, Offset>,
    producers: Producers,
    /// The batches of open transactions. Their records replace others only when they are committed.
    open: SortedMap<ProducerId, Vec<Batch>>,
    /// The offsets of aborted records.
    aborted: SortedSet<Offset>,
    /// The base offsets of each marker's transaction.
    markers: SortedMap<Offset, Vec<Offset>>,
    /// Tombstones that the cleaner of some replica was allowed to remove.
    pub(super) expired: SortedSet<Offset>,
    /// The latest wall clock time of a cleaning, in ms.
    cleaned_at: i64,
    /// No replica has been cleaned beyond this offset.
    cleaned_until: Offset,
}

/// `producer.id.expiration.ms`
const PRODUCER_EXPIRATION_MS: i64 = 86_400_000;

impl Keys {
    /// Adds a committed batch.
    pub(super) fn add_batch(&mut self, batch: &Batch) {
        self.producers.replay_batch(batch);
        let header = batch.header();
        let Some(marker) = Marker::of(batch) else {
            if header.is_transactional() {
                self.open.entry(header.producer_id).or_default().push(batch.clone());
            } else {
                self.record_keys(batch);
            }
            return;
        };
        let batches = self.open.remove(&marker.producer).unwrap_or_default();
        self.markers.insert(
            header.base_offset,
            batches.iter().map(|batch| batch.header().base_offset).collect(),
        );
        for batch in &batches {
            if marker.is_commit {
                self.record_keys(batch);
            } else {
                self.aborted.extend(records_of(batch).iter().map(|record| record.offset));
            }
        }
    }

    fn record_keys(&mut self, batch: &Batch) {
        for (key, offset) in records_of(batch)
            .into_iter()
            .filter_map(|record| Some((record.payload.key?, record.offset)))
        {
            self.newest
                .entry(key)
                .and_modify(|newest| *newest = offset.max(*newest))
                .or_insert(offset);
        }
    }

    /// A batch that is still there although the marker of its transaction is gone.
    fn orphan(&self, found: &Content, offsets: Range<Offset>) -> Option<Offset> {
        // A tail that has diverged holds other batches in the marker's place.
        let is_in_gap = |marker: Offset| {
            found.range(..=marker).next_back().is_none_or(|(_, entry)| entry.next <= marker)
        };
        let gone = self.markers.range(offsets.clone()).filter(|(marker, _)| is_in_gap(**marker));
        gone.flat_map(|(_, batches)| batches)
            .find(|base| offsets.contains(base) && found.contains_key(base))
            .copied()
    }

    /// A value that is still there although the tombstone that deleted it is gone.
    fn survivor(&self, found: &Content, offsets: Range<Offset>) -> Option<Offset> {
        self.expired.first()?;
        let batches = found
            .range(offsets.clone())
            .filter_map(|(_, entry)| entry.batch.as_ref())
            .filter(|batch| !batch.header().is_control());
        let records: SortedMap<Offset, Record> =
            batches.flat_map(records_of).map(|record| (record.offset, record)).collect();
        let is_gone = |newest: &Offset| {
            offsets.contains(newest)
                && self.expired.contains(newest)
                && !records.contains_key(newest)
        };
        let is_deleted = |record: &&Record| {
            let newest = record.payload.key.as_ref().and_then(|key| self.newest.get(key));
            record.payload.value.is_some()
                && newest.is_some_and(|newest| record.offset < *newest && is_gone(newest))
        };
        records
            .values()
            .filter(is_deleted)
            .map(|record| record.offset)
            .find(|offset| !self.aborted.contains(offset))
    }

    /// Whether a cleaner may have reduced a committed batch to `left`, which is `None` if the batch
    /// was removed. `expired` has the tombstones that it was allowed to remove.
    pub(super) fn allows_remainder(
        &self,
        whole: &LogEntry,
        left: Option<&LogEntry>,
        expired: &SortedSet<Offset>,
    ) -> bool {
        let Some(batch) = &whole.batch else { return false };
        let left = match left {
            // Its producer's next batch is validated against it.
            None if self.is_in_producer_state(batch) => return false,
            None => Vec::new(),
            Some(LogEntry { batch: Some(left), .. }) if has_same_position(left, batch) => {
                records_of(left)
            }
            Some(_) => return false,
        };
        let mut left = left.into_iter().peekable();
        let is_right = |record: Record| {
            left.next_if_eq(&record).is_some() || self.is_removable(&record, expired)
        };
        records_of(batch).into_iter().all(is_right) && left.next().is_none()
    }

    /// The largest timestamp among the records of a committed batch that no cleaner may remove.
    pub(super) fn max_retained_timestamp(&self, batch: &Batch) -> Option<Timestamp> {
        records_of(batch)
            .iter()
            .filter(|record| !self.is_removable(record, &self.expired))
            .map(|record| record.timestamp)
            .max()
    }

    /// Describes the first record of `whole` that is missing from `left` but may not be removed.
    fn describe_missing(
        &self,
        whole: &LogEntry,
        left: Option<&LogEntry>,
        expired: &SortedSet<Offset>,
    ) -> Option<String> {
        let left = left.and_then(|left| left.batch.as_ref()).map(records_of).unwrap_or_default();
        let missed = records_of(whole.batch.as_ref()?)
            .into_iter()
            .find(|record| !left.contains(record) && !self.is_removable(record, expired))?;
        Some(match missed.payload.value {
            Some(_) => {
                format!("; the latest record of a key, at offset {}, was removed", missed.offset)
            }
            None => format!(
                "; the tombstone at offset {} was removed too early, or while a replica was out \
                 of sync",
                missed.offset
            ),
        })
    }

    fn is_in_producer_state(&self, batch: &Batch) -> bool {
        let header = batch.header();
        let producer = self
            .producers
            .get(header.producer_id)
            .filter(|producer| producer.epoch == header.producer_epoch);
        producer.is_some_and(|producer| {
            self.cleaned_at < header.max_timestamp.0 + PRODUCER_EXPIRATION_MS
                && producer.batches.iter().any(|batch| batch.last_offset == header.last_offset())
        })
    }

    fn is_removable(&self, record: &Record, expired: &SortedSet<Offset>) -> bool {
        if self.markers.contains_key(&record.offset) {
            return expired.contains(&record.offset);
        }
        let newest = record.payload.key.as_ref().and_then(|key| self.newest.get(key));
        self.aborted.contains(&record.offset)
            || newest.is_some_and(|newest| *newest > record.offset)
            || (record.payload.value.is_none() && expired.contains(&record.offset))
    }
}

/// Whether two batches have the same offsets, leader epoch, producer and sequence.
fn has_same_position(one: &Batch, other: &Batch) -> bool {
    let place = |batch: &Batch| {
        let header = batch.header();
        let producer = (header.producer_id, header.producer_epoch, header.base_sequence);
        (header.base_offset, header.next_offset(), header.leader_epoch, producer)
    };
    place(one) == place(other)
}

/// The tombstones that the cleaner of one replica may remove.
#[derive(Clone, Debug, Default)]
pub(super) struct Tombstones {
    /// Each with the time from which it may be removed, once it has been cleaned for the first
    /// time.
    waiting: BTreeMap<Offset, Option<i64>>,
    /// Those that its cleaner was allowed to remove.
    expired: SortedSet<Offset>,
    /// Whole batches that were legitimately removed. Their absence stays legitimate.
    gone: SortedSet<Offset>,
    /// The offset that its cleaner has reached.
    pub(super) cleaned: Offset,
}

impl Tombstones {
    /// Appends a batch, which replaces whatever was at its offsets.
    pub(super) fn append(&mut self, batch: &Batch) {
        let header = batch.header();
        self.waiting.split_off(&header.base_offset);
        self.expired.split_off(&header.base_offset);
        self.gone.split_off(&header.base_offset);
        self.cleaned = self.cleaned.min(header.base_offset);
        let horizon = header.delete_horizon().map(|horizon| horizon.0);
        let tombstones = records_of(batch)
            .into_iter()
            .filter(|record| record.payload.value.is_none() || header.is_control());
        self.waiting.extend(tombstones.map(|record| (record.offset, horizon)));
    }

    /// The log is about to be cleaned below `until`, and gets new delete horizons only below
    /// `dated`. Returns the tombstones that may be removed.
    pub(super) fn clean(
        &mut self,
        (until, horizons_below): (Offset, Offset),
        terms: &CleanOptions,
    ) -> SortedSet<Offset> {
        self.cleaned = self.cleaned.max(until);
        let mut gone = SortedSet::new();
        for (offset, horizon) in self
            .waiting
            .range_mut(..until)
            .filter(|(offset, horizon)| **offset < horizons_below || horizon.is_some())
        {
            // An aborted cleaning sets no delete horizons, and the next one may set them by a clock
            // that has gone back.
            let fresh = terms.wall.0.saturating_add(terms.delete_retention_ms);
            if terms.wall.0 >= *horizon.insert(horizon.map_or(fresh, |known| known.min(fresh)))
                && !terms.keeps_tombstones
            {
                gone.insert(*offset);
            }
        }
        self.waiting.retain(|offset, _| !gone.contains(offset));
        self.expired.extend(&gone);
        gone
    }
}

impl CommittedLog {
    /// Whether a replica has a committed batch, or a valid remainder after cleaning on this replica
    /// or on the one that it was fetched from.
    pub(super) fn is_present_on(&self, replica: &Replica, base: Offset, whole: &LogEntry) -> bool {
        replica.holds(base, whole)
            || self.keys.as_ref().is_some_and(|keys| {
                keys.allows_remainder(whole, replica.content.get(&base), &keys.expired)
            })
    }

    /// Whether a batch is a valid remainder of the committed batch at its offset after cleaning.
    pub(super) fn is_valid_remainder(&self, base: Offset, left: &LogEntry) -> bool {
        let keys = self.keys.as_ref().zip(self.content.get(&base));
        keys.is_some_and(|(keys, whole)| keys.allows_remainder(whole, Some(left), &keys.expired))
    }
}

impl Facts {
    /// `None` unless the partition is compacted.
    pub(super) fn keys(&self, id: PartitionId) -> Option<&Keys> {
        self.committed_logs.get(&id)?.keys.as_ref()
    }

    /// A node begins to clean a log. The arguments are those of `Tombstones::clean`.
    pub(super) fn on_cleaning(
        &mut self,
        node: u32,
        id: PartitionId,
        limits @ (until, _): (Offset, Offset),
        terms: &CleanOptions,
    ) {
        let replica = self.node_mut(node).replicas.entry(id).or_default();
        let expired = replica.tombstones.clean(limits, terms);
        if let Some(keys) = self.committed_logs.get_mut(&id).and_then(|log| log.keys.as_mut()) {
            keys.expired.extend(expired);
            keys.cleaned_at = keys.cleaned_at.max(terms.wall.0);
            keys.cleaned_until = keys.cleaned_until.max(until);
        }
    }

    /// The records of a topic's partition 0 that are obsolete now, and that some replica's cleaner
    /// has passed.
    pub(crate) fn removable(&self, topic: &str) -> Vec<Offset> {
        let id = self
            .image
            .topic(topic)
            .map(|it| PartitionId { topic: it.id, index: PartitionIndex(0) });
        let log = id.and_then(|id| self.committed_logs.get(&id));
        let Some(CommittedLog { content, keys: Some(keys), .. }) = log else { return Vec::new() };
        let records = content.batches(..keys.cleaned_until).flat_map(records_of);
        records.filter(|it| keys.is_removable(it, &keys.expired)).map(|it| it.offset).collect()
    }

    /// Compares what was `found` in the files of a compacted log with what was appended to it.
    /// Groups are rebuilt from whole logs, which is slow, so only if `with_groups`.
    pub(super) fn compare_content(
        &mut self,
        node: u32,
        partition: &Partition,
        found: &Content,
        with_groups: bool,
    ) -> Verdict {
        let gone = self.compare_log(node, partition, found)?;
        if with_groups && &*partition.topic == OFFSETS_TOPIC {
            self.compare_groups(node, partition, found)?;
        }
        self.node_mut(node).replicas.entry(partition.id).or_default().tombstones.gone = gone;
        Ok(())
    }

    /// The oracle's state for an open log.
    fn log_state<'a>(
        &'a self,
        node: u32,
        partition: &'a Partition,
    ) -> Option<(&'a Log, &'a Replica, &'a CommittedLog, &'a Keys)> {
        let id = partition.id;
        let committed_log = self.committed_logs.get(&id)?;
        Some((partition.open_log()?, self.replica(node, id)?, committed_log, self.keys(id)?))
    }

    /// Compares a log's content with what was appended to it. Returns the batches that were
    /// legitimately removed.
    fn compare_log(
        &self,
        node: u32,
        partition: &Partition,
        found: &Content,
    ) -> Result<SortedSet<Offset>, String> {
        let Some((log, replica, committed_log, keys)) = self.log_state(node, partition) else {
            return Ok(SortedSet::new());
        };
        let Tombstones { expired, gone, .. } = &replica.tombstones;
        let mut gone_now = SortedSet::new();
        let all = log.start().max(replica.known_from())..log.written();
        for (base, appended) in replica.content.range(all.clone()) {
            let left = found.get(base);
            if left.is_none() {
                gone_now.insert(*base);
            }
            let is_known = left.map_or_else(|| gone.contains(base), |left| left.is(appended));
            if !is_known
                && (*base >= committed_log.high || !keys.allows_remainder(appended, left, expired))
            {
                let high = committed_log.high;
                let missed = keys.describe_missing(appended, left, expired).unwrap_or_default();
                return Err(format!(
                    "offset {base} was written as [{appended}] but holds [{}] (high watermark \
                     {high}){missed}",
                    show::or_none(left)
                ));
            }
        }
        if let Some(base) = keys.orphan(found, all.clone()) {
            return Err(format!(
                "the batch at offset {base} has outlived the marker of its transaction"
            ));
        }
        if let Some(offset) =
            keys.survivor(found, all.start..all.end.min(partition.high_watermark()).max(all.start))
        {
            return Err(format!(
                "the record at offset {offset} has outlived the tombstone of its key"
            ));
        }
        match found.range(all).find(|(base, _)| !replica.content.contains_key(base)) {
            Some((base, stray)) => {
                Err(format!("offset {base} holds a batch that was never appended [{stray}]"))
            }
            None => Ok(gone_now),
        }
    }

    /// The compacted `__consumer_offsets` must yield the same groups as the complete log.
    fn compare_groups(&self, node: u32, partition: &Partition, found: &Content) -> Verdict {
        let Some((log, replica, committed_log, _)) = self.log_state(node, partition) else {
            return Ok(());
        };
        let high = committed_log.high.min(log.written());
        let end = log.written();
        let whole = committed_log.content.batches(..high).chain(replica.content.batches(high..end));
        let (whole, left) = (Rebuilt::of(whole), Rebuilt::of(found.batches(..end)));
        if whole == left {
            Ok(())
        } else {
            Err(format!(
                "replaying the compacted log gives a different group state than the full log \
                 [compacted: {left:?}] [full: {whole:?}]"
            ))
        }
    }
}

/// The batches of a log, as they were written to its files.
pub(super) fn on_disk(disk: &Disk, folder: &str) -> Result<Content, String> {
    let mut found = Content::default();
    let files = disk.written_contents(folder);
    // Once a cleaned segment is named `BASE.END.swap`, the segments that it replaces are deleted
    // one by one.
    let swap = files
        .iter()
        .find_map(|(path, _)| path.strip_suffix(".swap")?.rsplit('/').next()?.split_once('.'));
    let is_replaced = |stem: &str| {
        swap.zip(stem.rsplit('/').next())
            .is_some_and(|((base, end), name)| (base..end).contains(&name))
    };
    let counts = |path: &str| {
        path.ends_with(".swap") || path.strip_suffix(".log").is_some_and(|stem| !is_replaced(stem))
    };
    for (path, bytes) in files.iter().filter(|(path, _)| counts(path)) {
        let batches = Batch::all(bytes).map_err(|bad| format!("{path}: corrupt batch [{bad}]"))?;
        found.extend(
            batches.into_iter().map(|batch| (batch.header().base_offset, LogEntry::of(&batch))),
        );
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::super::replica::Kind;
    use super::super::tests::{T, assert_violation, compacting, following, keyed};
    use super::*;
    use klamm_protocol::id::LeaderEpoch;
    use klamm_protocol::time::Timestamp;
    use klamm_protocol::wire::batch::Compression;
    use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
    use klamm_protocol::wire::records::coordinator::{CoordinatorRecord, OffsetCommitValue};

    fn without(whole: &Replica, gone: i64) -> Content {
        whole
            .content
            .iter()
            .filter(|(base, _)| base.0 != gone)
            .map(|(base, entry)| (*base, entry.clone()))
            .collect()
    }

    #[test]
    fn log_files_hold_all_appended_records_except_removable_ones() {
        let whole = keyed(&[("a", "1"), ("b", "1"), ("a", "2")]);
        let mut oracle = compacting(&whole);
        let partition = following(3, 3);
        assert_eq!(oracle.compare_log(1, &partition, &without(&whole, 0)), Ok([Offset(0)].into()));
        assert_violation(
            "the latest record of a key, at offset 1, was removed",
            oracle.compare_log(1, &partition, &without(&whole, 1)),
        );
        oracle.facts.node_mut(1).replicas.get_mut(&T).unwrap().content = without(&whole, 0);
        assert_violation(
            "a batch that was never appended",
            oracle.compare_log(1, &partition, &whole.content),
        );
    }

    #[test]
    fn a_batch_does_not_outlive_its_marker() {
        let whole = keyed(&[("a", "1"), ("b", "1"), ("c", "1"), ("d", "1")]);
        let keys = Keys { markers: [(Offset(2), [Offset(0)].into())].into(), ..Keys::default() };
        let (compacted, mut diverged) = (without(&whole, 2), without(&whole, 2));
        diverged.insert(
            Offset(1),
            LogEntry { next: Offset(3), ..whole.content.get(&Offset(1)).unwrap().clone() },
        );
        let orphans = [&whole.content, &compacted, &diverged]
            .map(|found| keys.orphan(found, Offset(0)..Offset(4)));
        assert_eq!(orphans, [None, Some(Offset(0)), None]);
    }

    #[test]
    fn a_value_does_not_outlive_its_tombstone() {
        let whole = keyed(&[("a", "1"), ("a", ""), ("b", "1")]);
        let keys = Keys {
            newest: [("a".into(), Offset(1))].into(),
            expired: [Offset(1)].into(),
            ..Keys::default()
        };
        let survivor = |gone, end| keys.survivor(&without(&whole, gone), Offset(0)..Offset(end));
        assert_eq!([survivor(1, 3), survivor(1, 1), survivor(2, 3)], [Some(Offset(0)), None, None]);
    }

    #[test]
    fn a_compacted_log_rebuilds_the_same_groups() {
        let mut whole = Replica { end: Offset(2), ..Replica::default() };
        for at in [0, 1].map(Offset) {
            let value = OffsetCommitValue { offset: at, ..Default::default() };
            let (key, value) =
                CoordinatorRecord::OffsetCommit(Default::default(), Some(value)).encode();
            let mut builder = BatchBuilder::new(Compression::None, None);
            builder.push(Timestamp(0), &Payload { key: Some(key), value, headers: Vec::new() });
            whole.append(
                &[builder.finish(Identity::NONE).stamp(at, LeaderEpoch(1))],
                Kind::Compacted,
            );
        }
        let oracle = compacting(&whole);
        let partition = following(2, 2);
        oracle.compare_groups(1, &partition, &without(&whole, 0)).unwrap();
        assert_violation(
            "gives a different group state",
            oracle.compare_groups(1, &partition, &without(&whole, 1)),
        );
    }
}
