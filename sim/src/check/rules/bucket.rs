//! Each committed record of a tiered partition is on its replicas or in the bucket, until retention
//! or DeleteRecords removes it. At rest the bucket has all records, and nothing else.

use super::retention::Deletions;
use crate::check::Facts;
use crate::check::facts::node_of;
use crate::check::replica::LogEntry;
use crate::check::rule::{Node, PartitionChange, ReplicaChange, Rule};
use crate::plan::Plan;
use crate::plan::{Retention, TieringKnobs};
use crate::workload::tiering::Uploaded;
use crate::world::bucket::{Bucket, Change, Objects, parse_key};
use klamm_config::TopicConfig;
use klamm_config::remote::{ORIGIN, Origin, RemoteTopicId};
use klamm_core::broker::{Input, View};
use klamm_log::partition::Partition;
use klamm_log::remote::layout::{self, PartitionDir, SegmentName};
use klamm_log::remote::{
    Catalog, Generation, GroupOffset, LoadStep, Manifest, ManifestLoader, RemoteSegment,
};
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::Resource;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_spec::Reference;
use std::ops::Range;

/// Three that the metadata has recorded, and the next one.
const GENERATIONS_MAX: usize = 4;

/// After this many refused manifests, a leader may delete segments before it has committed that.
const REFUSALS: u32 = 4;

/// The name of each tiered topic.
type LiveTopics<'a> = SortedMap<RemoteTopicId, &'a str>;

/// A partition's folder in the bucket.
type FolderKey = (RemoteTopicId, PartitionIndex);

/// What is known of the bucket.
#[derive(Debug)]
pub(crate) struct BucketState {
    bucket: Bucket,
    uploaded: Uploaded,
    /// The latest time by which anything may expire.
    wall: Timestamp,
    /// The time by which a node last expired records.
    node_wall: Timestamp,
    /// The faults are over, but one of them may have left a clock set back.
    is_expiry_delayed: bool,
    folders: SortedMap<FolderKey, Folder>,
    partitions: SortedMap<PartitionId, History>,
    deletions: Deletions,
    /// When to copy the bucket for a restore.
    copy_at: Option<u64>,
    copy: Option<Objects>,
    /// When to damage a segment.
    damaged_at: Option<u64>,
}

impl BucketState {
    /// Damages the newest segment if it was added at or after `from`, and the plan's time has come.
    fn inject_damage(
        &mut self,
        objects: &mut Objects,
        dir: PartitionDir,
        folder: &mut Folder,
        (from, now): (Offset, u64),
    ) {
        // The copy for the restore must be intact.
        if self.copy_at.is_none()
            && let Some(segment) = folder.manifest.segments().back()
            && segment.base >= from
            && let Some(at) = self.damaged_at.take_if(|at| *at <= now)
        {
            objects.damage(&dir.segment(segment.name), at);
            folder.damaged = Some(*segment);
        }
    }

    /// Describes an object that nothing needs.
    fn leaked_object(&self, objects: &Objects, live: &LiveTopics<'_>) -> Option<String> {
        let mut versions = SortedMap::new();
        let mut generations = 0;
        let is_leaked = |key: &&String| match parse_key(key) {
            Some((folder, kind, name)) => {
                !live.contains_key(&folder.0)
                    || !is_needed(&self.folders[&folder].manifest, kind, name)
            }
            None if key
                .split_once('/')
                .is_some_and(|(_, name)| Generation::parse(name).is_some()) =>
            {
                generations += 1;
                generations > GENERATIONS_MAX
            }
            None if key.contains("/uploads/") => false,
            None => key.rsplit_once('/').is_some_and(|(dir, name)| {
                *versions.entry(dir.to_owned()).or_insert_with(|| layout::version(name).to_owned())
                    != layout::version(name)
            }),
        };
        let key = objects.keys().find(is_leaked)?;
        Some(format!("the bucket has an object that nothing needs [{key}]"))
    }
}

#[cfg(madsim)]
impl BucketState {
    pub(crate) fn take_copy(&mut self) -> Option<Objects> {
        self.copy.take()
    }

    pub(crate) fn partition(&self, folder: FolderKey) -> Option<PartitionId> {
        self.folders.get(&folder).map(|folder| folder.id)
    }
}

/// A partition in the bucket.
#[derive(Debug)]
struct Folder {
    id: PartitionId,
    manifest: Manifest,
    verified: SortedSet<SegmentName>,
    /// The checksum of each batch, by its offset.
    batches: SortedMap<Offset, u32>,
    /// A listed segment that is missing or corrupt.
    damaged: Option<RemoteSegment>,
}

#[derive(Debug, Default)]
struct History {
    config: Option<TopicConfig>,
    /// The size of each batch that any replica has had. Retention also counts those that are not
    /// committed.
    sizes: SortedMap<(Offset, LeaderEpoch), u32>,
}

fn is_needed(manifest: &Manifest, kind: &str, name: &str) -> bool {
    if kind == "segments" {
        SegmentName::parse(name).is_some_and(|it| manifest.lists(it))
    } else {
        name.parse().is_ok_and(|it| manifest.needs(it))
    }
}

/// A partition's newest manifest.
fn load_manifest(objects: &mut Objects, dir: PartitionDir) -> Result<Option<Manifest>, String> {
    let (mut loader, mut op) = ManifestLoader::start(dir);
    loop {
        match loader.advance(objects.perform_undamaged(op))? {
            LoadStep::Next(next, request) => (loader, op) = (next, request),
            LoadStep::Done(manifest) => return Ok(manifest),
        }
    }
}

/// The offsets in the newest file of each partition of `__consumer_offsets`.
pub(crate) fn published_offsets(objects: &Objects) -> Result<Vec<GroupOffset>, String> {
    let files = objects.keys().filter(|key| key.contains("/groups/"));
    let newest: SortedMap<_, _> =
        files.filter_map(|key| Some((key.rsplit_once('/')?.0, objects.get(key)?))).collect();
    Ok(newest
        .values()
        .map(|file| GroupOffset::decode_all(file))
        .collect::<Result<Vec<_>, _>>()?
        .concat())
}

fn batches_of(
    objects: &Objects,
    dir: PartitionDir,
    segment: &RemoteSegment,
) -> Result<Vec<Batch>, String> {
    let object = objects
        .get(&dir.segment(segment.name))
        .ok_or_else(|| format!("the manifest lists a missing segment [{}]", segment.name))?;
    let batches = Batch::all(&object.slice(..segment.bytes as usize))
        .map_err(|why| format!("a corrupt batch was uploaded [{why}]"))?;
    Ok(batches.into_iter().filter(|batch| batch.header().base_offset < segment.end).collect())
}

impl BucketState {
    pub(crate) fn new(plan: &Plan, knobs: TieringKnobs, uploaded: Uploaded) -> Self {
        // Nothing else frees space.
        let expires =
            plan.trim.is_some_and(|trim| matches!(trim.retention, Some(Retention::Ms(_))));
        let full_at = if expires { knobs.full_at } else { None };
        let mut objects = Objects::default();
        let mut damaged_at = None;
        if knobs.damages_segment() {
            damaged_at = knobs.damaged_at;
        } else {
            objects.damages_manifest_at = knobs.damaged_at;
        }
        Self {
            bucket: Bucket::new(plan.seed, TieringKnobs { full_at, ..knobs }, objects),
            uploaded,
            wall: Timestamp(0),
            node_wall: Timestamp(0),
            is_expiry_delayed: false,
            folders: SortedMap::new(),
            partitions: SortedMap::new(),
            deletions: Deletions::default(),
            copy_at: knobs.lost_at,
            copy: None,
            damaged_at,
        }
    }

    pub(crate) fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    pub(crate) fn heal(&mut self, facts: &Facts) {
        self.bucket.heal();
        self.is_expiry_delayed = facts.time.as_ref().is_some_and(|time| time.stamp_lag_ms > 0);
    }

    /// An event of a node is about to be checked.
    pub(crate) fn advance_wall_clock(&mut self, facts: &Facts, view: View<'_>) {
        self.wall = self.wall.max(facts.expiry_time(view));
        if view.is_serving() {
            self.node_wall = view.cluster_time().0;
        }
    }
}

impl Rule for BucketState {
    fn on_input(&mut self, _: &Facts, _: u32, input: &Input) {
        self.deletions.on_input(input);
    }

    fn on_append(&mut self, _: Node<'_>, partition: &Partition, batches: &[Batch]) -> Verdict {
        if !partition.topic.starts_with("__") {
            let history = self.partitions.entry(partition.id).or_default();
            history.config.get_or_insert_with(|| (*partition.config).clone());
            let headers = batches.iter().map(Batch::header);
            history.sizes.extend(headers.map(|it| ((it.base_offset, it.leader_epoch), it.bytes)));
        }
        Ok(())
    }

    /// The log start offset in the metadata only rises, and only as far as retention or
    /// DeleteRecords allows.
    fn on_partition(&mut self, facts: &Facts, change: &PartitionChange<'_>) -> Verdict {
        let PartitionChange { topic, id, former: Some(former), state, .. } = *change else {
            return Ok(());
        };
        let (before, after) = (&former.tiered_start, &state.tiered_start);
        if before == after || facts.may_lose(id) {
            return Ok(());
        }
        if before.folder == after.folder
            && (after.offset < before.offset || (before.has_manifest && !after.has_manifest))
        {
            return Err(format!(
                "the recorded log start went back from [{before:?}] to [{after:?}]"
            ));
        }
        let from = before.offset.max(self.deletions.requested(topic, id.index));
        if after.offset > from && !self.is_expired(facts, id, from..after.offset) {
            return Err(format!(
                "the recorded log start moved to {}, which neither retention nor DeleteRecords \
                 allows",
                after.offset
            ));
        }
        Ok(())
    }

    /// A replica of a topic that was always tiered lacks only what is uploaded or deleted.
    fn before_replica(&mut self, node: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        let Node { view, facts, .. } = node;
        let (topic, id, start) = (&change.partition.topic, change.partition.id, change.log.start());
        if start == Offset::ZERO {
            return Ok(());
        }
        let (end, recorded) = (facts.uploaded(id), facts.recorded_start(id));
        if start > end.max(recorded) && facts.image.topic_by_id(id.topic).is_some() {
            let origin = view.image().properties(&Resource::topic(topic)).get(ORIGIN);
            let is_tiered = origin == Some(&Origin::Created.to_string());
            if is_tiered && !facts.may_lose(id) {
                return Err(format!(
                    "the local log starts at {start}, but the bucket has only the records below \
                     {end}"
                ));
            }
            // If the topic is tiered later, a fetch of these records waits for the first manifest,
            // like one of uploaded records.
            if !is_tiered && self.is_expired(facts, id, end..start) {
                self.uploaded.raise(topic, id.index, start);
            }
        }
        let damaged = self.folders.iter().find_map(|((remote, _), folder)| {
            folder.damaged.filter(|segment| {
                folder.id == id
                    && view.image().remote_id(topic) == Some(*remote)
                    && start.min(segment.end) > segment.base.max(recorded)
            })
        });
        if let Some(segment) = damaged {
            return Err(format!(
                "the local log starts at {start}, but the segment at offset {} is missing or \
                 corrupt",
                segment.base
            ));
        }
        Ok(())
    }
}

impl BucketState {
    /// Checks what has happened in the bucket since the last call.
    pub(crate) fn advance(&mut self, facts: &Facts) -> Verdict {
        self.bucket.clone().at(facts.now, |objects| {
            let mut verdict = Ok(());
            for (key, change) in objects.take_changes() {
                verdict = verdict.and(self.check_change(facts, objects, &key, change));
            }
            // The operator raises the quota if no segment will expire soon.
            objects.is_full = objects.is_full
                && self.folders.keys().any(|key| self.will_expire(facts, objects, *key));
            if self.copy_at.take_if(|at| *at <= facts.now).is_some() {
                self.copy = Some(objects.without_faults());
            }
            verdict
        })
    }

    fn will_expire(&self, facts: &Facts, objects: &Objects, key: FolderKey) -> bool {
        let Folder { id, manifest, .. } = &self.folders[&key];
        let retention = self.partitions.get(id).and_then(|it| it.config.as_ref()?.retention_ms);
        let mut due = manifest.segments().iter().take_while(|segment| {
            !self.is_expiry_delayed || segment.max_timestamp.0 < self.node_wall.0 + 60_000
        });
        facts.image.tiered_topics().any(|(_, remote)| remote == key.0)
            && retention.is_some_and(|ms| ms < 60_000)
            && due
                .any(|it| objects.get(&PartitionDir::new(key.0, key.1).segment(it.name)).is_some())
            && !facts.may_lose(*id)
    }

    fn check_change(
        &mut self,
        facts: &Facts,
        objects: &mut Objects,
        key: &str,
        change: Change,
    ) -> Verdict {
        let Some((folder, kind, name)) = parse_key(key) else { return Ok(()) };
        let Some((topic, _)) = facts.image.tiered_topics().find(|(_, id)| *id == folder.0) else {
            return Ok(());
        };

        if kind == "segments"
            && let Some(last) = objects.get(key).and_then(|it| Batch::readable(it).0.pop())
        {
            self.uploaded.on_segment(topic, folder.1, last.header().next_offset());
        }
        let is_needed =
            self.folders.get(&folder).is_some_and(|it| is_needed(&it.manifest, kind, name));
        let verdict = match change {
            Change::Created if kind == "manifests" => {
                self.check_manifest(facts, objects, topic, folder)
            }
            Change::Replaced => Err(format!("an object was overwritten [{key}]")),
            Change::Deleted if is_needed && !self.frees_space(facts, objects, folder, name) => {
                Err(format!("an object was deleted that the newest manifest needs [{key}]"))
            }
            Change::Deleted if is_needed => {
                // Orphans and deleted topics free too little.
                objects.is_full = false;
                Ok(())
            }
            Change::Created | Change::Deleted => Ok(()),
        };
        verdict.map_err(|what| format!("{topic}-{}: {what}", folder.1))
    }

    /// Whether a listed segment may go because the bucket seems full, and the log start offset has
    /// passed it.
    fn frees_space(&self, facts: &Facts, objects: &Objects, key: FolderKey, name: &str) -> bool {
        let Folder { id, manifest, .. } = &self.folders[&key];
        let segment = manifest
            .segments()
            .iter()
            .find(|segment| Some(segment.name) == SegmentName::parse(name));
        let is_deleted = |segment: &RemoteSegment| segment.end <= facts.recorded_start(*id);
        objects.refusals(&PartitionDir::new(key.0, key.1).manifests()) >= REFUSALS
            && segment.is_some_and(|segment| facts.may_lose(*id) || is_deleted(segment))
    }

    fn check_manifest(
        &mut self,
        facts: &Facts,
        objects: &mut Objects,
        topic: &str,
        key: FolderKey,
    ) -> Verdict {
        let id =
            PartitionId { topic: facts.image.topic(topic).expect("it is tiered").id, index: key.1 };
        let manifest = load_manifest(objects, PartitionDir::new(key.0, key.1))?
            .ok_or("all manifests were deleted")?;
        // What a topic has deleted before its first manifest is checked as a local start.
        let first = || Folder {
            id,
            manifest: Manifest::empty(manifest.start()),
            verified: SortedSet::new(),
            batches: SortedMap::new(),
            damaged: None,
        };
        let mut folder = self.folders.remove(&key).unwrap_or_else(first);
        let verdict = self.check_segments(facts, objects, topic, key, (&mut folder, manifest));
        self.folders.insert(key, folder);
        verdict
    }

    fn check_segments(
        &mut self,
        facts: &Facts,
        objects: &mut Objects,
        topic: &str,
        key: FolderKey,
        (folder, manifest): (&mut Folder, Manifest),
    ) -> Verdict {
        let id = folder.id;
        let dir = PartitionDir::new(key.0, key.1);
        let may_lose = facts.may_lose(id);
        let before = std::mem::replace(&mut folder.manifest, manifest.clone());
        // An older manifest may be all that remains.
        let was_damaged = folder.damaged.take_if(|segment| !manifest.lists(segment.name)).is_some()
            || objects.has_damaged(&dir.manifests());
        let mut next = None;
        for segment in manifest.segments() {
            let expected = next.replace(segment.end).unwrap_or(manifest.start().min(segment.base));
            if segment.base < expected || (segment.base > expected && !may_lose) {
                return Err(format!(
                    "a segment begins at offset {}, but the records before it end at {expected}",
                    segment.base
                ));
            }
            // The swap has ended before a listing could reveal it.
            if objects.is_misplaced(&dir.segment(segment.name))
                && folder.verified.insert(segment.name)
            {
                folder.damaged.get_or_insert(*segment);
                self.copy_at = None;
            }
            if folder.verified.insert(segment.name) {
                check_uploaded_batches(facts, folder, &batches_of(objects, dir, segment)?)?;
            }
        }
        self.inject_damage(objects, dir, folder, (before.end(), facts.now));
        self.uploaded.raise(topic, key.1, manifest.end());
        facts.features.borrow_mut().on_upload(&facts.image, id, manifest.segments().len());
        if may_lose {
            return check_continuation(facts, folder);
        }
        if manifest.start() < before.start()
            || (manifest.end() < before.end() && !was_damaged)
            || manifest.end() != next.unwrap_or(manifest.start())
        {
            return Err(format!(
                "the manifest went from {}..{} to {}..{}",
                before.start(),
                before.end(),
                manifest.start(),
                manifest.end()
            ));
        }
        let requested = self.deletions.requested(topic, key.1);
        if manifest.start() > before.start().max(requested) {
            facts.features.borrow_mut().on_retention(&facts.image, id);
            if !self.is_expired(facts, id, before.start().max(requested)..manifest.start()) {
                return Err(format!(
                    "the start moved to {}, which neither retention nor DeleteRecords allows",
                    manifest.start()
                ));
            }
        }
        Ok(())
    }

    fn is_expired(&self, facts: &Facts, id: PartitionId, offsets: Range<Offset>) -> bool {
        let (Some(committed_log), Some(History { config: Some(config), sizes })) =
            (facts.committed_logs.get(&id), self.partitions.get(&id))
        else {
            return false;
        };
        let remaining: u64 =
            sizes.range((offsets.end, LeaderEpoch(-1))..).map(|(_, bytes)| u64::from(*bytes)).sum();
        let mut deleted = committed_log.content.batches(offsets);
        let is_older =
            |it: &Batch, keep| facts.is_older(id, (it, it.header().max_timestamp), keep, self.wall);
        config.retention_ms.is_some_and(|keep| deleted.all(|it| is_older(it, keep)))
            || config.retention_bytes.is_some_and(|keep| remaining >= keep)
    }

    /// The objects that the bucket lacks or should not have, once all writes have stopped.
    pub(crate) fn unconverged(&self, facts: &Facts, reference: &Reference) -> Option<String> {
        let image = &facts.image;
        let live: LiveTopics<'_> = image.tiered_topics().map(|(name, id)| (id, name)).collect();
        for (remote, topic) in
            live.iter().filter_map(|(remote, name)| Some((remote, image.topic(name)?)))
        {
            let configs = image.properties(&Resource::topic(&topic.name));
            if configs.get("remote.log.copy.disable").is_some_and(|value| value == "true") {
                continue;
            }
            for (&index, state) in &topic.partitions {
                let leader = facts.broker(state.leader?)?;
                let end = leader
                    .replicas
                    .get(&PartitionId { topic: topic.id, index })
                    .map_or(Offset::ZERO, |replica| replica.end);
                if self
                    .folders
                    .get(&(*remote, index))
                    .is_none_or(|folder| folder.manifest.end() != end)
                {
                    return Some(format!(
                        "{}-{index} is not uploaded up to its end [{end}]",
                        topic.name
                    ));
                }
            }
        }
        self.bucket.at(facts.now, |objects| {
            self.leaked_object(objects, &live)
                .or_else(|| unpublished_offset(objects, image, reference, &live))
                .or_else(|| outdated_catalog(objects, image, &live))
        })
    }
}

/// Describes a difference between the committed offsets and those in the bucket.
fn unpublished_offset(
    objects: &Objects,
    image: &Image,
    reference: &Reference,
    live: &LiveTopics<'_>,
) -> Option<String> {
    let rows = published_offsets(objects).unwrap_or_default();
    let published: SortedSet<_> = rows
        .iter()
        .filter_map(|it| Some((it.group.as_str(), *live.get(&it.topic)?, it.partition, it.offset)))
        .collect();
    let committed: SortedSet<_> = reference
        .committed_offsets()
        .filter(|(_, topic, ..)| image.remote_id(topic).is_some())
        .collect();
    let row = published.difference(&committed).chain(committed.difference(&published)).next()?;
    Some(format!("the bucket does not have exactly the committed offsets [{row:?}]"))
}

/// Records the batches of a new segment, which must all be committed.
fn check_uploaded_batches(facts: &Facts, folder: &mut Folder, batches: &[Batch]) -> Verdict {
    let may_lose = facts.may_lose(folder.id);
    let committed_log = facts.committed_logs.get(&folder.id);
    for batch in batches {
        let base = batch.header().base_offset;
        let entry = LogEntry::of(batch);
        folder.batches.insert(base, entry.crc);
        let committed = committed_log.and_then(|committed_log| committed_log.content.get(&base));
        if !may_lose && !committed.is_some_and(|it| it.is(&entry)) {
            return Err(format!("offset {base} was uploaded as [{entry}], which is not committed"));
        }
    }
    Ok(())
}

/// After an unclean election, a leader must not write other records at offsets that the bucket
/// has.
fn check_continuation(facts: &Facts, folder: &Folder) -> Verdict {
    let (id, manifest) = (folder.id, &folder.manifest);
    let leader = facts
        .image
        .partition(id)
        .filter(|it| it.leader_epoch == manifest.leader_epoch())
        .and_then(|it| it.leader);
    let Some(replica) = leader.and_then(|leader| facts.replica(node_of(leader), id)) else {
        return Ok(());
    };
    let mut own = replica
        .content
        .range(manifest.start()..manifest.end())
        .filter(|(_, entry)| entry.epoch == manifest.leader_epoch());
    let differing = own.find(|(base, entry)| folder.batches.get(*base) != Some(&entry.crc));
    differing.map_or(Ok(()), |(base, _)| {
        Err(format!("the leader and the bucket have different records at offset {base}"))
    })
}

fn outdated_catalog(objects: &Objects, image: &Image, live: &LiveTopics<'_>) -> Option<String> {
    let dir = layout::catalog_dir(live.keys().next()?.owner());
    let catalog = objects
        .keys()
        .find(|key| key.starts_with(&dir))
        .and_then(|key| Catalog::decode(objects.get(key)?).ok());
    let listed = catalog
        .iter()
        .flat_map(|it| &it.topics)
        .filter_map(|it| Some((it.remote?, it.partitions as usize)));
    let expected = live
        .iter()
        .filter_map(|(remote, name)| Some((*remote, image.topic(name)?.partitions.len())));
    (listed.collect::<SortedSet<_>>() != expected.collect())
        .then(|| "the catalog does not list the tiered topics".to_owned())
}
