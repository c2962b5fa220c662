//! Replays what a start would: the newest complete snapshot and the metadata log after it.

use super::names;
use bytes::Bytes;
use klamm_core::config::quorum::METADATA_FOLDER;
use klamm_core::controller::features::{KRAFT_FEATURE, METADATA_FEATURE, PRESERVED, SUPPORTED};
use klamm_core::controller::image::ResourceKind;
use klamm_core::controller::{Entry, Image, Record};
use klamm_core::id::{BrokerId, Offset};
use klamm_core::log::snapshot::SnapshotId;
use klamm_core::wire::batch::{Batch, BatchHeader, HEADER_BYTES};
use klamm_core::wire::record::Records;
use klamm_core::wire::records::control::ControlRecord;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufReader, Read, Seek as _, SeekFrom};
use std::path::Path;

/// A longer batch is taken for a corrupt length. Kafka writes at most 8 MiB.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// 3.7-IV2. Below it, Kafka cannot keep the directory ids that klamm writes.
const METADATA_VERSION_OF_DIRECTORIES: i16 = 17;

/// What the records amount to. One that contradicts the others is skipped.
#[derive(Debug, Default)]
pub(super) struct Metadata {
    image: Image,
    end: Offset,
    /// Each kind of unknown record, and the file in which it was first seen.
    unknown: BTreeMap<String, String>,
    /// The topics whose cleanup policy has included compaction. An empty name stands for a broker's default.
    compacted: BTreeSet<String>,
}

pub(super) fn replay(folder: &Path) -> Metadata {
    let files = names(folder);
    let mut metadata = files.iter().rev().find_map(|name| snapshot(folder, name)).unwrap_or_default();
    let from = metadata.end;
    let segments: Vec<(i64, &String)> = files.iter().filter_map(|name| Some((name.strip_suffix(".log")?.parse().ok()?, name))).collect();
    let first = segments.iter().rposition(|(base, _)| *base <= from.0).unwrap_or(0);
    for (base, name) in &segments[first..] {
        let path = folder.join(name);
        let indexed = indexed_position(&path.with_extension("index"), from.0.saturating_sub(*base));
        // The index is only a hint: it counts if a valid batch that is early enough starts there.
        let is_usable = batches(&path, indexed).next().is_some_and(|batch| batch.header().base_offset <= from);
        for batch in batches(&path, if is_usable { indexed } else { 0 }).filter(|batch| batch.header().base_offset >= from) {
            metadata.add(&batch, name);
            metadata.end = batch.header().next_offset();
        }
    }
    metadata
}

/// Replays the file if it is a complete snapshot.
fn snapshot(folder: &Path, name: &str) -> Option<Metadata> {
    // The snapshot at offset 0 comes from a format, and only its voters are used.
    let id = SnapshotId::of_file(&format!("{METADATA_FOLDER}/{name}")).filter(|id| id.end > Offset::ZERO)?;
    let mut metadata = Metadata { end: id.end, ..Metadata::default() };
    let last =
        batches(&folder.join(name), 0).inspect(|batch| metadata.add(batch, name)).last().filter(|batch| batch.header().is_control())?;
    let is_complete = ControlRecord::all(&last).ok()?.iter().any(|record| matches!(record, ControlRecord::SnapshotFooter(_)));
    is_complete.then_some(metadata)
}

/// The position of the last index entry before `relative_offset`, or 0.
fn indexed_position(index: &Path, relative_offset: i64) -> u64 {
    let entries = if relative_offset > 0 { fs::read(index).unwrap_or_default() } else { Vec::new() };
    let entries = entries.as_chunks::<8>().0.iter().map(|entry| u64::from_be_bytes(*entry));
    let before = entries.filter(|entry| i64::try_from(entry >> 32).is_ok_and(|offset| offset < relative_offset));
    before.max().map_or(0, |entry| entry & u64::from(u32::MAX))
}

/// The batches of a file from `position` up to the first one that is torn or corrupt.
fn batches(path: &Path, position: u64) -> impl Iterator<Item = Batch> + use<> {
    let open = File::open(path).and_then(|mut file| file.seek(SeekFrom::Start(position)).map(|_| BufReader::new(file)));
    let mut file = open.ok();
    std::iter::from_fn(move || next_batch(file.as_mut()?))
}

fn next_batch(file: &mut impl Read) -> Option<Batch> {
    let mut bytes = vec![0; HEADER_BYTES];
    file.read_exact(&mut bytes).ok()?;
    let length = usize::try_from(BatchHeader::read(&bytes).ok()?.bytes).ok().filter(|length| *length <= BATCH_BYTES_MAX)?;
    bytes.resize(length, 0);
    file.read_exact(&mut bytes[HEADER_BYTES..]).ok()?;
    Batch::first(&Bytes::from(bytes)).ok()
}

impl Metadata {
    fn add(&mut self, batch: &Batch, file: &str) {
        if batch.header().is_control() {
            return;
        }
        let records = Records::of(batch, BATCH_BYTES_MAX).into_iter().flatten().map_while(Result::ok);
        for value in records.filter_map(|record| record.payload.value) {
            let Ok(entry) = Entry::decode(&value) else {
                self.unknown.entry(describe(&value)).or_insert_with(|| file.to_owned());
                continue;
            };
            if let Entry::Cluster(Record::Config(config)) = &entry
                && config.name.ends_with("cleanup.policy")
                && config.value.as_ref().is_some_and(|policy| policy.contains("compact"))
            {
                self.compacted.insert(if config.name == "cleanup.policy" { config.resource_name.clone() } else { String::new() });
            }
            drop(self.image.apply(&entry));
        }
    }

    pub(super) fn image(&self) -> &Image {
        &self.image
    }

    pub(super) fn end(&self) -> Offset {
        self.end
    }

    pub(super) fn is_compacted(&self, topic: &str) -> bool {
        self.compacted.contains(topic) || self.compacted.contains("")
    }

    /// Kafka announces `kraft.version`. A klamm that does so also announces features of its own.
    pub(super) fn is_registered_by_kafka(&self, id: BrokerId) -> bool {
        let as_broker = self.image.brokers().get(&id).map(|broker| &broker.features);
        let as_controller = self.image.controllers().get(&id).map(|controller| &controller.features);
        let features = || as_broker.into_iter().chain(as_controller).flat_map(BTreeMap::keys);
        features().any(|name| name == KRAFT_FEATURE) && !features().any(|name| name.starts_with("klamm."))
    }

    /// The records and feature levels of a newer Kafka or klamm.
    pub(super) fn unknown(&self) -> impl Iterator<Item = String> {
        let is_known =
            |name: &str, level| SUPPORTED.iter().chain(PRESERVED).any(|(ours, min, max)| *ours == name && (*min..=*max).contains(level));
        let features = self.image.features().iter().filter(move |(name, level)| !is_known(name, *level));
        let features = features.map(|(name, level)| format!("the feature {}={level} is unknown", name.escape_debug()));
        self.unknown.iter().map(|(what, file)| format!("{what} ({METADATA_FOLDER}/{file})")).chain(features)
    }

    /// What Kafka does in this cluster, and klamm cannot continue.
    pub(super) fn unserved(&self) -> Vec<String> {
        let topics = self.image.configured().filter(|resource| resource.kind == ResourceKind::Topic);
        let is_on = |value: &String| value.trim().eq_ignore_ascii_case("true");
        let tiered = topics.filter(|topic| self.image.properties(topic).get("remote.storage.enable").is_some_and(is_on));
        let mut found: Vec<String> = tiered.map(|topic| format!("topic {} uses tiered storage", topic.name.escape_debug())).collect();
        if self.image.preserved().is_migrating_from_zookeeper() {
            found.push("a migration from ZooKeeper is in progress; let Kafka finish it".to_owned());
        }
        if self.image.features().get(METADATA_FEATURE).is_some_and(|level| *level < METADATA_VERSION_OF_DIRECTORIES) {
            found.push(format!("{METADATA_FEATURE} is below 3.7-IV2; raise it with `kafka-features upgrade`"));
        }
        found
    }
}

/// Names a record by the type in its frame: frame version, type and version, one byte each for all of Kafka's types.
fn describe(value: &[u8]) -> String {
    match value {
        [1, kind, version, ..] => format!("a metadata record of unknown type {kind}, version {version}"),
        _ => "a metadata record in an unknown format".to_owned(),
    }
}
