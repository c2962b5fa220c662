//! A read-only inspection of the log directories, before anything in them is locked, recovered or
//! formatted.
//!
//! It finds out whether Apache Kafka wrote them last, and what in them klamm cannot serve. It
//! refuses only on evidence that klamm never writes: what is unreadable, torn or corrupt is left to
//! recovery. It uses `std::fs` because the store's file seam opens every file for writing.

mod metadata;
mod partitions;
mod segments;
mod usage;

use anyhow::{Result, anyhow};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::id::Offset;
use klamm_store::takeover::{CLEANER_FILE, kafka_shutdown_epoch};
use klamm_store::{
    BOUNDS_FILE, ESSENTIAL_FILES, KAFKA_CLEAN_FILE, MetaProperties, OLD_BOUNDS_FILE, VERSION_FILE,
    is_corrupt, newer_format, synced_ends,
};
use metadata::Metadata;
pub use partitions::Partitions;
use std::fs;
use std::path::{Path, PathBuf};

/// What the log directories of a node hold.
#[derive(Debug)]
pub struct Inspection {
    dirs: Vec<PathBuf>,
    metadata: Metadata,
    is_kafkas: bool,
}

/// Checks that klamm can serve `log_dirs`. Directories that are missing or empty pass.
///
/// # Errors
/// A message that lists what cannot be served.
pub fn check(log_dirs: &[PathBuf]) -> Result<Inspection> {
    let inspection = Inspection::of(log_dirs);
    let list: String =
        inspection.refusals().iter().map(|finding| format!("\n  - {finding}")).collect();
    if list.is_empty() {
        return Ok(inspection);
    }
    Err(anyhow!(
        "the log directories hold data that this version of klamm cannot serve:{list}\nNothing was \
         changed. See docs/guide/migrate.md"
    ))
}

impl Inspection {
    /// Reads the metadata and the small files of the directories.
    #[must_use]
    pub fn of(log_dirs: &[PathBuf]) -> Self {
        let metadata_dir = log_dirs.iter().find(|dir| dir.join(METADATA_FOLDER).exists());
        let metadata = metadata_dir
            .map(|dir| metadata::replay(&dir.join(METADATA_FOLDER)))
            .unwrap_or_default();
        let has_kafka_file = |dir: &PathBuf| {
            dir.join(CLEANER_FILE).exists()
                || fs::read(dir.join(KAFKA_CLEAN_FILE))
                    .is_ok_and(|file| kafka_shutdown_epoch(&file).is_some())
        };
        let is_kafkas = log_dirs.iter().any(has_kafka_file)
            || metadata_dir.is_some_and(|dir| has_kafka_run(dir, &metadata));
        Self { dirs: log_dirs.to_vec(), metadata, is_kafkas }
    }

    /// Whether Apache Kafka ran on the directories last, so that they need a
    /// [takeover](klamm_store::takeover).
    #[must_use]
    pub fn is_kafkas(&self) -> bool {
        self.is_kafkas
    }

    /// The cluster's metadata as far as this node has it, committed or not.
    #[must_use]
    pub fn image(&self) -> &Image {
        self.metadata.image()
    }

    /// Whether a topic is or recently was compacted. `by_default` is the node's
    /// `log.cleanup.policy`.
    #[must_use]
    pub fn is_compacted(&self, topic: &str, by_default: bool) -> bool {
        by_default || self.metadata.is_compacted(topic)
    }

    /// Lists the partitions, and reads the first bytes of each segment.
    #[must_use]
    pub fn partitions(&self) -> Partitions {
        Partitions::read(&self.dirs)
    }

    /// What cannot be served, one line each.
    #[must_use]
    pub fn refusals(&self) -> Vec<String> {
        // Nothing else that was read from a newer format can be relied on.
        let newer: Vec<String> = self.dirs.iter().filter_map(|dir| refusal_of_newer(dir)).collect();
        if !newer.is_empty() {
            return newer;
        }
        let zookeeper = self.dirs.iter().filter(|dir| is_zookeeper_mode(dir));
        let zookeeper = zookeeper.map(|dir| {
            format!(
                "{} belongs to a broker in ZooKeeper mode; migrate the cluster to KRaft first",
                dir.display()
            )
        });
        let mut found: Vec<String> = zookeeper.chain(self.metadata.unknown()).collect();
        if self.is_kafkas {
            let partitions = self.partitions();
            if partitions.count > 0 && self.metadata.end() == Offset::ZERO {
                found.push(
                    "there are partitions, but no metadata log; check `log.dirs`, \
                     `metadata.log.dir` and the mounts"
                        .to_owned(),
                );
            }
            found.extend(
                self.metadata
                    .unserved()
                    .into_iter()
                    .chain(partitions.refusals)
                    .chain(self.missing_dirs()),
            );
        }
        found
    }

    /// The corrupt files that would keep a directory from opening, one line each.
    #[must_use]
    pub fn corrupt_files(&self) -> Vec<String> {
        let all =
            self.dirs.iter().flat_map(|dir| ESSENTIAL_FILES.map(|name| (dir.join(name), name)));
        all.filter(|(path, name)| fs::read(path).is_ok_and(|file| is_corrupt(name, &file)))
            .map(|(path, _)| format!("{} does not match its checksum", path.display()))
            .collect()
    }

    /// The directories of Kafka's last registration that are not among these. Their replicas would
    /// be created again, empty.
    fn missing_dirs(&self) -> Vec<String> {
        let present: Vec<MetaProperties> =
            self.dirs.iter().filter_map(|dir| meta_properties(dir)).collect();
        let registered = present
            .first()
            .and_then(|first| self.image().brokers().get(&first.owner.node))
            .into_iter();
        let missing = registered
            .flat_map(|broker| &broker.directories)
            .filter(|id| present.iter().all(|dir| dir.directory != **id));
        missing
            .map(|id| {
                format!(
                    "Kafka's log directory with directory.id={id} is missing; add it to \
                     `log.dirs`, or run Kafka once without it"
                )
            })
            .collect()
    }
}

/// A Kafka controller leaves no file of its own. It has run if it is the registered one and has
/// written beyond what klamm last synced.
fn has_kafka_run(dir: &Path, metadata: &Metadata) -> bool {
    let synced = [OLD_BOUNDS_FILE, BOUNDS_FILE]
        .iter()
        .find_map(|name| fs::read(dir.join(name)).ok())
        .and_then(|file| synced_ends(&file).remove(METADATA_FOLDER));
    meta_properties(dir).is_some_and(|meta| metadata.is_registered_by_kafka(meta.owner.node))
        && synced < Some(metadata.end())
}

fn refusal_of_newer(dir: &Path) -> Option<String> {
    let why = newer_format(&fs::read(dir.join(VERSION_FILE)).ok()?)?;
    Some(format!("{}: {why}", dir.display()))
}

fn meta_properties(dir: &Path) -> Option<MetaProperties> {
    MetaProperties::decode(&fs::read_to_string(dir.join(MetaProperties::FILE)).ok()?).ok()
}

fn is_zookeeper_mode(dir: &Path) -> bool {
    let text = fs::read_to_string(dir.join(MetaProperties::FILE)).unwrap_or_default();
    text.lines().any(|line| line == "version=0")
        && text.lines().any(|line| line.starts_with("broker.id="))
}

/// The sorted names in a directory; none if it cannot be read.
fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().map_while(Result::ok);
    let mut names: Vec<String> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.shared_sort();
    names
}
