//! Reads every segment of the source, to find those that are lost, and transactions that the bucket may have only in part.

use super::store::{Store, in_parallel};
use super::{Plan, Topic, source};
use klamm_core::collections::{SortedMap, SortedSet};
use klamm_core::id::PartitionIndex;
use klamm_core::remote::layout::PartitionDir;
use klamm_core::remote::{Inspection, Manifest, RemoteSegment, Uploaded};
use klamm_core::time::Timestamp;

/// How often a partition's manifest is read again because a running source has deleted segments.
pub(super) const RELOADS_MAX: usize = 10;
pub(super) const TOO_FAST: &str = "the source deletes segments faster than they are read; stop it, or raise its retention";

/// What a partition's segments say about transactions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Transactions {
    last_commit: Option<Timestamp>,
    /// It has committed records whose marker it lacks.
    is_cut: bool,
}

/// A partition of the source.
#[derive(Debug)]
pub(super) struct Verified {
    /// Without the lost segments.
    pub(super) manifest: Manifest,
    pub(super) lost: Vec<String>,
    pub(super) transactions: Transactions,
}

pub(super) fn describe_loss(dir: PartitionDir, segment: &RemoteSegment, why: &str) -> String {
    format!("the offsets {} to {} are not restored: cannot read {}: {why}", segment.base, segment.end, dir.segment(segment.name))
}

pub(super) async fn partition(store: &Store<'_>, dir: PartitionDir, mut manifest: Manifest) -> Result<Verified, String> {
    let mut found: SortedMap<_, Result<Inspection, String>> = SortedMap::new();
    for _ in 0..=RELOADS_MAX {
        let unread: Vec<RemoteSegment> = manifest.segments().iter().filter(|it| !found.contains_key(&it.name)).copied().collect();
        found.extend(unread.iter().map(|it| it.name).zip(in_parallel(unread.len(), |at| store.inspect(dir, unread[at])).await?));
        let damaged: Vec<_> = manifest.segments().iter().filter_map(|it| Some((*it, found[&it.name].as_ref().err()?))).collect();
        let newer = if damaged.is_empty() { None } else { store.source_manifest(dir).await? };
        if let Some(newer) = newer.filter(|newer| damaged.iter().any(|(it, _)| it.end <= newer.start() || is_replaced(newer, it))) {
            manifest = newer;
            continue;
        }
        let (mut open, mut last_commit) = (SortedSet::new(), None);
        for inspection in manifest.segments().iter().flat_map(|it| &found[&it.name]) {
            open.retain(|producer| inspection.ended.binary_search(producer).is_err());
            open.extend(inspection.open.iter().copied());
            last_commit = last_commit.max(inspection.last_commit);
        }
        damaged.iter().for_each(|(segment, _)| manifest.forget(segment.name));
        let lost = damaged.iter().map(|(segment, why)| describe_loss(dir, segment, why)).collect();
        return Ok(Verified { manifest, lost, transactions: Transactions { last_commit, is_cut: !open.is_empty() } });
    }
    Err(TOO_FAST.to_owned())
}

/// Whether the source has uploaded the records of a lost segment again.
fn is_replaced(newer: &Manifest, lost: &RemoteSegment) -> bool {
    !newer.lists(lost.name) && newer.rebuilt().is_none()
}

impl Plan {
    /// Finds the partitions that were uploaded after the catalog, which lacks them.
    pub(super) async fn find_unlisted_topics(&mut self, store: &Store<'_>, uploaded: &[Uploaded]) -> Result<(), String> {
        let listed: SortedMap<_, _> = self.topics.iter().filter_map(|it| Some((it.entry.remote?, it.entry.partitions))).collect();
        let is_unlisted = |it: &&Uploaded| it.by > self.time && listed.get(&it.topic).is_none_or(|count| it.partition.0 >= *count);
        let unlisted: SortedMap<_, _> = uploaded.iter().filter(is_unlisted).map(|it| (it.topic, it.partition)).collect();
        for (id, index) in unlisted {
            if !store.list(&PartitionDir::new(id, index).manifests()).await?.is_empty() {
                self.shortfalls.push(format!("partitions in {id} are not restored: they are newer than the catalog of topics"));
            }
        }
        Ok(())
    }

    /// A transaction is whole if all partitions were uploaded up to the time of its commit. `uploaded` must have been read before the manifests.
    pub(super) fn find_splits(&mut self, uploaded: Option<Vec<Uploaded>>) {
        let all = || self.topics.iter().flat_map(|topic| topic.transactions.iter().enumerate().map(move |(at, it)| (topic, at, it)));
        let cut = all().filter(|(.., it)| it.is_cut).map(|(topic, at, _)| topic.partition(at));
        self.splits = cut.map(|name| format!("{name}: it ends inside a committed transaction")).collect();
        let Some(last_commit) = all().filter_map(|(.., it)| it.last_commit).max().filter(|_| all().count() > 1) else { return };
        let Some(uploaded) = uploaded else {
            return self
                .warnings
                .push("the source's release has not recorded its uploads, so transactions may be restored in part".to_owned());
        };
        let complete: SortedSet<_> = uploaded.iter().filter(|it| it.by >= last_commit).map(|it| (it.topic, it.partition)).collect();
        let is_complete = |topic: &Topic, index: PartitionIndex| topic.entry.remote.is_some_and(|id| complete.contains(&(id, index)));
        let mut behind = all().map(|(topic, at, _)| (topic, topic.partition(at))).filter(|(topic, it)| !is_complete(topic, it.partition));
        if let Some((_, first)) = behind.next() {
            let (count, time) = (1 + behind.count(), source::time(last_commit));
            self.splits.push(format!("{count} partition(s), such as {first}, may lack records of the transactions committed by {time}"));
        }
    }
}
