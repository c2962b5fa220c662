//! Counts the partitions in the log directories, and finds what only Kafka can finish or read.

use super::names;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::aborted::ENTRY_BYTES;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

/// The position of the format version in a batch, and in a message of the older formats.
const MAGIC_POSITION: usize = 16;

/// The partitions of one node.
#[derive(Debug, Default)]
pub struct Partitions {
    /// The number of replicas.
    pub count: usize,
    /// The size of their segments.
    pub bytes: u64,
    /// The entries of their transaction indexes.
    pub aborted_transactions: u64,
    pub(super) refusals: Vec<String>,
}

impl Partitions {
    pub(super) fn read(dirs: &[PathBuf]) -> Self {
        let mut all = Self::default();
        for (name, path) in dirs
            .iter()
            .flat_map(|dir| names(dir).into_iter().map(|name| (name.clone(), dir.join(name))))
        {
            if name.ends_with("-future") {
                all.refusals.push(format!(
                    "{} is an unfinished move between log directories; let Kafka finish it",
                    path.display()
                ));
            } else if name != METADATA_FOLDER
                && name.rsplit_once('-').is_some_and(|(_, index)| index.parse::<u32>().is_ok())
            {
                all.add(&path);
            }
        }
        all
    }

    fn add(&mut self, folder: &Path) {
        let files = names(folder);
        let with = |suffix: &'static str| {
            files.iter().filter(move |name| name.ends_with(suffix)).map(|name| folder.join(name))
        };
        let bytes = |suffix| {
            with(suffix)
                .filter_map(|path| fs::metadata(path).ok())
                .map(|file| file.len())
                .sum::<u64>()
        };
        self.count += 1;
        self.bytes += bytes(".log");
        self.aborted_transactions += bytes(".txnindex") / ENTRY_BYTES as u64;
        if let Some(path) = with(".log.swap").next() {
            self.refusals.push(format!(
                "{} is left from an interrupted compaction; start and stop Kafka once",
                path.display()
            ));
        }
        if let Some(path) = with(".log").find(|path| has_old_format(path)) {
            self.refusals.push(format!(
                "{} has messages in a format older than Kafka 0.11; delete them, or copy the topic",
                path.display()
            ));
        }
    }
}

/// A preallocated segment starts with zeros, and a torn one with anything, so the message's length
/// must fit too.
fn has_old_format(segment: &Path) -> bool {
    let mut start = [0; MAGIC_POSITION + 1];
    let Ok(size) = File::open(segment)
        .and_then(|mut file| file.read_exact(&mut start).and_then(|()| file.metadata()))
    else {
        return false;
    };
    let length = u32::from_be_bytes([start[8], start[9], start[10], start[11]]);
    start[MAGIC_POSITION] < 2 && (1..size.len()).contains(&length.into())
}
