//! Replays what a start would: the newest complete snapshot and the metadata log after it.

use super::names;
use super::segments::{BATCH_BYTES_MAX, batches, batches_from};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::snapshot::SnapshotId;
use klamm_metadata::controller::bootstrap::{METADATA_VERSION, METADATA_VERSION_OF_DIRECTORIES};
use klamm_metadata::controller::features::{KRAFT_FEATURE, METADATA_FEATURE, SUPPORTED};
use klamm_metadata::controller::image::ResourceKind;
use klamm_metadata::controller::{Image, Record};
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Records;
use klamm_protocol::wire::records::control::ControlRecord;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// What the records amount to. One that contradicts the others is skipped.
#[derive(Debug, Default)]
pub(super) struct Metadata {
    image: Image,
    end: Offset,
    /// Each kind of unknown record, and the file in which it was first seen.
    unknown: BTreeMap<String, String>,
    /// The topics whose cleanup policy has included compaction. An empty name stands for a broker's
    /// default.
    compacted: BTreeSet<String>,
}

pub(super) fn replay(folder: &Path) -> Metadata {
    let files = names(folder);
    let mut metadata =
        files.iter().rev().find_map(|name| snapshot(folder, name)).unwrap_or_default();
    for (name, batch) in batches_from(folder, &files, metadata.end) {
        metadata.add(&batch, name);
        metadata.end = batch.header().next_offset();
    }
    metadata
}

/// Replays the file if it is a complete snapshot.
fn snapshot(folder: &Path, name: &str) -> Option<Metadata> {
    // The snapshot at offset 0 comes from a format, and only its voters are used.
    let id = SnapshotId::of_file(&format!("{METADATA_FOLDER}/{name}"))
        .filter(|id| id.end > Offset::ZERO)?;
    let mut metadata = Metadata { end: id.end, ..Metadata::default() };
    let last = batches(&folder.join(name), 0)
        .inspect(|batch| metadata.add(batch, name))
        .last()
        .filter(|batch| batch.header().is_control())?;
    let is_complete = ControlRecord::all(&last)
        .ok()?
        .iter()
        .any(|record| matches!(record, ControlRecord::SnapshotFooter(_)));
    is_complete.then_some(metadata)
}

impl Metadata {
    fn add(&mut self, batch: &Batch, file: &str) {
        if batch.header().is_control() {
            return;
        }
        let records =
            Records::of(batch, BATCH_BYTES_MAX).into_iter().flatten().map_while(Result::ok);
        for value in records.filter_map(|record| record.payload.value) {
            let Ok(record) = Record::decode(value.clone()) else {
                self.unknown.entry(describe(&value)).or_insert_with(|| file.to_owned());
                continue;
            };
            if let Record::Config(config) = &record
                && config.name.ends_with("cleanup.policy")
                && config.value.as_ref().is_some_and(|policy| policy.contains("compact"))
            {
                self.compacted.insert(if config.name == "cleanup.policy" {
                    config.resource_name.clone()
                } else {
                    String::new()
                });
            }
            drop(self.image.replay(&record));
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
        let as_controller =
            self.image.controllers().get(&id).map(|controller| &controller.features);
        let features = || as_broker.into_iter().chain(as_controller).flat_map(BTreeMap::keys);
        features().any(|name| name == KRAFT_FEATURE)
            && !features().any(|name| name.starts_with("klamm."))
    }

    /// The records and feature levels of a newer Kafka or klamm.
    pub(super) fn unknown(&self) -> impl Iterator<Item = String> {
        let is_known = |name: &str, level| {
            SUPPORTED.iter().any(|(ours, min, max)| *ours == name && (*min..=*max).contains(level))
        };
        let features =
            self.image.features().iter().filter(move |(name, level)| !is_known(name, *level));
        let features = features.map(|(name, level)| {
            let is_newer = name == METADATA_FEATURE && *level > METADATA_VERSION;
            format!(
                "the feature {}={level} is unknown{}",
                name.escape_debug(),
                if is_newer { ": it belongs to Kafka 4.5 or newer" } else { "" }
            )
        });
        self.unknown
            .iter()
            .map(|(what, file)| format!("{what} ({METADATA_FOLDER}/{file})"))
            .chain(features)
    }

    /// What Kafka does in this cluster, and klamm cannot continue.
    pub(super) fn unserved(&self) -> Vec<String> {
        // A snapshot of Kafka can hold the configs of a deleted topic.
        let topics = self
            .image
            .configured()
            .filter(|it| it.kind == ResourceKind::Topic && self.image.topic(&it.name).is_some());
        let is_on = |value: &String| value.trim().eq_ignore_ascii_case("true");
        let tiered = topics.filter(|topic| {
            self.image.properties(topic).get("remote.storage.enable").is_some_and(is_on)
        });
        let foreign = tiered.filter(|topic| self.image.remote_id(&topic.name).is_none());
        let remedy = "whose objects klamm cannot read; copy its records to another topic, or \
                      disable its tiering in Kafka";
        let mut found: Vec<String> = foreign
            .map(|topic| {
                format!(
                    "topic {} uses tiered storage of a Kafka plugin, {remedy}",
                    topic.name.escape_debug()
                )
            })
            .collect();
        if self.image.preserved().is_migrating_from_zookeeper() {
            found.push("a migration from ZooKeeper is in progress; let Kafka finish it".to_owned());
        }
        if self
            .image
            .features()
            .get(METADATA_FEATURE)
            .is_some_and(|level| *level < METADATA_VERSION_OF_DIRECTORIES)
        {
            found.push(format!(
                "{METADATA_FEATURE} is below 3.7-IV2; raise it with `kafka-features upgrade`"
            ));
        }
        found
    }
}

/// Names a record by the type in its frame: frame version, type and version, one byte each for all
/// of Kafka's types.
fn describe(value: &[u8]) -> String {
    match value {
        [1, kind, version, ..] => {
            format!("a metadata record of unknown type {kind}, version {version}")
        }
        _ => "a metadata record in an unknown format".to_owned(),
    }
}
