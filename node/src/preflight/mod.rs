//! A read-only check of the log directories, before anything in them is locked, recovered or formatted.
//!
//! It refuses data that Apache Kafka wrote and klamm cannot serve. It only acts on evidence that klamm never writes: what is unreadable,
//! torn or corrupt is left to recovery. It uses `std::fs` because the store's file seam opens every file for writing.

mod metadata;

use crate::store::CLEAN_FILE;
use klamm_core::config::quorum::METADATA_FOLDER;
use klamm_core::controller::name::TRANSACTION_STATE;
use std::fs;
use std::path::{Path, PathBuf};

/// Kafka creates this file in each log directory when a broker starts; klamm never does.
const KAFKA_FILE: &str = "cleaner-offset-checkpoint";
/// Only klamm writes these, beside the metadata log.
const KLAMM_FILES: [&str; 2] = ["broker-epoch", "directory-ids"];

/// Checks that klamm can serve `log_dirs`. Directories that are missing, empty, or only formatted by Kafka pass.
///
/// # Errors
/// A message that names the first such directory and lists what was found in it.
pub fn check(log_dirs: &[PathBuf]) -> Result<(), String> {
    let klamm_has_run = log_dirs.iter().any(|dir| KLAMM_FILES.iter().any(|file| dir.join(file).exists()));
    for dir in log_dirs {
        let mut found = metadata::unsupported(&dir.join(METADATA_FOLDER));
        found.extend(unsupported_partitions(dir, klamm_has_run));
        if !found.is_empty() {
            let list: String = found.iter().map(|finding| format!("\n  - {finding}")).collect();
            return Err(format!(
                "{} holds Apache Kafka data that this version of klamm does not support:{list}\n\
                 Nothing was changed. Keep running Kafka on this directory; to migrate, start klamm on empty directories and copy the topics",
                dir.display()
            ));
        }
    }
    Ok(())
}

fn unsupported_partitions(dir: &Path, klamm_has_run: bool) -> Vec<String> {
    let partitions: Vec<String> = names(dir).into_iter().filter(|name| is_partition(name)).collect();
    let mut found = Vec::new();
    let (started_by_kafka, stopped_by_kafka) = (dir.join(KAFKA_FILE).exists(), has_kafka_shutdown_file(dir));
    // klamm reads only the indexes that its own producer snapshots list.
    let has_foreign_indexes = started_by_kafka || stopped_by_kafka || !klamm_has_run;
    if let Some(index) = partitions.iter().filter(|_| has_foreign_indexes).find_map(|partition| transaction_index(dir, partition)) {
        found.push(format!("aborted transactions, which klamm would serve as committed ({index})"));
    }
    let transaction_log = partitions.iter().find(|name| name.rsplit_once('-').is_some_and(|(topic, _)| topic == TRANSACTION_STATE));
    if let Some(log) = transaction_log.filter(|_| started_by_kafka || stopped_by_kafka) {
        found.push(format!("the state of transactions ({log})"));
    }
    if let Some(first) = partitions.first().filter(|_| stopped_by_kafka || (started_by_kafka && !klamm_has_run)) {
        let evidence = if stopped_by_kafka { CLEAN_FILE } else { KAFKA_FILE };
        found.push(format!("partitions last written by a Kafka broker, such as {first} (its {evidence} is there)"));
    }
    found
}

fn is_partition(name: &str) -> bool {
    name != METADATA_FOLDER && name.rsplit_once('-').is_some_and(|(_, index)| index.parse::<u32>().is_ok())
}

/// The path of a non-empty index of aborted transactions in the partition.
fn transaction_index(dir: &Path, partition: &str) -> Option<String> {
    let indexes = names(&dir.join(partition)).into_iter().filter(|name| name.ends_with(".txnindex"));
    indexes.map(|name| format!("{partition}/{name}")).find(|path| fs::metadata(dir.join(path)).is_ok_and(|file| file.len() > 0))
}

/// Kafka's clean shutdown file has exactly these two fields; klamm's has more.
fn has_kafka_shutdown_file(dir: &Path) -> bool {
    let fields = fs::read(dir.join(CLEAN_FILE)).ok().and_then(|bytes| serde_json::from_slice::<serde_json::Map<_, _>>(&bytes).ok());
    fields.is_some_and(|fields| fields.len() == 2 && fields.contains_key("version") && fields.contains_key("brokerEpoch"))
}

/// The sorted names in a directory; none if it cannot be read.
fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().map_while(Result::ok);
    let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}
