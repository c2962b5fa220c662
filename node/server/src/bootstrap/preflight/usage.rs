//! Measures the groups, transactional ids, producer ids and aborted transactions in the log
//! directories against the limits.

use super::segments::batches_from;
use super::{Inspection, names};
use klamm_config::limits::{Limits, Usage};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_core::broker::UsageCounter;
use klamm_log::log::aborted::ENTRY_BYTES;
use klamm_log::log::producers::Producers;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use std::fs;
use std::path::{Path, PathBuf};

/// Bytes read after the producer snapshots of all partitions together. A clean shutdown leaves none
/// to read.
const REPLAYED_BYTES_MAX: u64 = 4 << 30;

impl Inspection {
    /// What the node would use of its limits at `now` if it led all its replicas. Unreadable files
    /// do not count.
    #[must_use]
    pub fn usage(&self, limits: &Limits, now: Timestamp) -> Vec<Usage> {
        let logs: Vec<_> = self.dirs.iter().flat_map(|dir| logs(dir)).collect();
        let mut counter = UsageCounter::default();
        counter.add_partitions(self.image());
        for (topic, folder) in &logs {
            let files = names(folder);
            let mut producers = producers(folder, &files, REPLAYED_BYTES_MAX / logs.len() as u64);
            producers.expire(Timestamp(now.0.saturating_sub(limits.producer_expiration_ms())));
            counter.add_replica(producers.len(), aborted(folder, &files, &producers));
            counter.add_coordinator_log(
                topic,
                batches_from(folder, &files, Offset::ZERO).map(|(_, batch)| batch),
            );
        }
        counter.usage(limits)
    }
}

/// The topic and folder of each partition.
fn logs(dir: &Path) -> impl Iterator<Item = (String, PathBuf)> {
    names(dir).into_iter().filter(|name| name != METADATA_FOLDER).filter_map(|name| {
        let (topic, _) = name.rsplit_once('-').filter(|(_, index)| index.parse::<u32>().is_ok())?;
        Some((topic.to_owned(), dir.join(&name)))
    })
}

/// The producers of the newest snapshot, and of up to `bytes` of batches after it.
fn producers(folder: &Path, files: &[String], mut bytes: u64) -> Producers {
    let snapshot = |name: &String| {
        let offset = Offset(name.strip_suffix(".snapshot")?.parse().ok()?);
        Some((offset, Producers::decode(fs::read(folder.join(name)).ok()?.into()).ok()?))
    };
    let (from, mut producers) =
        files.iter().rev().find_map(snapshot).unwrap_or((Offset::ZERO, Producers::default()));
    for (_, batch) in batches_from(folder, files, from) {
        producers.replay_batch(&batch);
        let Some(left) = bytes.checked_sub(batch.header().bytes.into()) else { break };
        bytes = left;
    }
    producers
}

/// Kafka's transaction indexes are always complete. klamm writes that of the active segment only
/// when it stops.
fn aborted(folder: &Path, files: &[String], producers: &Producers) -> usize {
    let entries = |name: &String| {
        fs::metadata(folder.join(name))
            .ok()
            .and_then(|file| usize::try_from(file.len()).ok())
            .unwrap_or(0)
            / ENTRY_BYTES
    };
    let indexed: usize = files.iter().filter(|name| name.ends_with(".txnindex")).map(entries).sum();
    let active = files
        .iter()
        .rev()
        .find_map(|name| name.strip_suffix(".log"))
        .map_or(0, |base| entries(&format!("{base}.txnindex")));
    indexed + producers.transactions().aborted().iter().len().saturating_sub(active)
}
