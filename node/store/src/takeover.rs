//! Prepares log directories that Apache Kafka wrote last, so that they open like klamm's own
//! (docs/internals/adr/0013). No segment is changed.
//!
//! Every step can be repeated, and Kafka's [`CLEANER_FILE`] is removed last, so a takeover that a
//! crash interrupts runs again. Kafka can start after any step.

mod aborted;
mod guard;

pub use guard::{keep_kafka_out, let_kafka_in, let_older_releases_in};

use super::format::bounds::BOUNDS_FILE;
use super::format::checksum;
use super::format::inventory::Inventory;
use super::format::io::{LARGE_BYTES, read_at_most, read_text, remove_if_there, sync_dir};
use super::format::mark::read_mark;
use super::format::names::{
    CLEAN_FILE, KAFKA_CLEAN_FILE, LOCK_FILE, POINTS_FILE, is_log_folder, join, snapshot_path,
};
use super::format::replace::replace;
use super::format::swap::{Compacted, read_compacted, save_compacted};
use super::format::{state_file, version};
use super::journal::journal_files;
use super::legacy;
use super::tasks::at_most;
use klamm_config::Durability;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::files::EPOCH_FILE;
use klamm_log::files::FILES;
use klamm_log::files::PENDING_MOVES_FILE;
use klamm_log::files::encode_epoch;
use klamm_log::log::aborted::{Aborted, index_path};
use klamm_log::log::checkpoint::{self, HIGH_WATERMARKS_FILE, START_OFFSETS_FILE};
use klamm_log::log::producers::Producers;
use klamm_protocol::id::{DirId, Offset};
use klamm_protocol::mutant;
use klamm_sys::fs::AnyFs;
use std::collections::BTreeMap;
use std::io;

/// A Kafka broker creates this file in each log directory when it starts. klamm never does.
pub const CLEANER_FILE: &str = "cleaner-offset-checkpoint";
/// Logs that are prepared at once, so that their syncs overlap.
const CONCURRENCY: usize = 16;

/// The broker epoch in a clean shutdown file, if Kafka wrote the file. klamm's has a third field.
#[must_use]
pub fn kafka_shutdown_epoch(file: &[u8]) -> Option<i64> {
    let fields: serde_json::Map<_, _> = serde_json::from_slice(file).ok()?;
    fields
        .get("brokerEpoch")?
        .as_i64()
        .filter(|_| fields.len() == 2 && fields.contains_key("version"))
}

/// Prepares all directories of a node. `is_compacted` says whether a topic's logs may have gaps.
///
/// # Errors
/// The directory that failed, and why. `WouldBlock` if another process is using it, and
/// `Unsupported` if it has a newer format; then nothing was changed.
pub async fn take_over(
    dirs: &[AnyFs],
    metadata_dir: DirId,
    is_compacted: &(dyn Fn(&str) -> bool + Sync),
) -> Result<(), (DirId, io::Error)> {
    let each = || (0..).map(DirId).zip(dirs);
    let mut locks = Vec::new();
    for (id, fs) in each() {
        locks.push(fs.lock(LOCK_FILE).await.map_err(|error| (id, error))?);
        version::read(fs).await.map_err(|error| (id, error))?;
    }
    let mut epochs = Vec::new();
    for (id, fs) in each() {
        epochs.extend(prepare_dir(fs, is_compacted).await.map_err(|error| (id, error))?);
    }
    let epoch = epochs
        .first()
        .copied()
        .flatten()
        .filter(|epoch| *epoch >= 0 && epochs.iter().all(|other| *other == Some(*epoch)));
    replace_node_files(&dirs[usize::from(metadata_dir.0)], epoch)
        .await
        .map_err(|error| (metadata_dir, error))?;
    for (id, fs) in each() {
        remove_durably(fs, "", [CLEANER_FILE.to_owned()]).await.map_err(|error| (id, error))?;
    }
    Ok(())
}

/// For a directory with partitions, returns the broker epoch with which Kafka shut it down cleanly,
/// if it did.
async fn prepare_dir(
    fs: &AnyFs,
    is_compacted: &(dyn Fn(&str) -> bool + Sync),
) -> io::Result<Option<Option<i64>>> {
    let folders =
        fs.list("").await?.into_iter().filter(|entry| entry.is_dir && is_log_folder(&entry.name));
    let (metadata, partitions): (Vec<String>, Vec<String>) =
        folders.map(|entry| entry.name).partition(|name| name == METADATA_FOLDER);
    for folder in metadata.into_iter().chain([String::new()]) {
        remove_checksums(fs, &folder).await?;
    }
    let shutdown = read_mark(fs, KAFKA_CLEAN_FILE).await?;
    let epoch = shutdown.as_deref().and_then(kafka_shutdown_epoch);
    let journal = journal_files(fs).await?;
    // Kafka does not maintain these where there is only a metadata log, so they may be left from an
    // earlier run of klamm.
    let is_outdated = partitions.is_empty() && epoch.is_none();
    let outdated = [
        (is_outdated && shutdown.is_some()).then_some(KAFKA_CLEAN_FILE),
        is_outdated.then_some(POINTS_FILE),
        Some(CLEAN_FILE),
        Some(BOUNDS_FILE),
        Some(legacy::bounds_file(&fs.list("").await?)),
    ];
    remove_durably(fs, "", outdated.into_iter().flatten().map(str::to_owned).chain(journal))
        .await?;

    let (points, cleaned) =
        (read_offsets(fs, POINTS_FILE).await?, read_offsets(fs, CLEANER_FILE).await?);
    let prepare = partitions.iter().map(|folder| {
        let flushed = if shutdown.is_some() {
            Offset(i64::MAX)
        } else {
            points.get(folder).copied().unwrap_or_default()
        };
        let has_gaps = cleaned.contains_key(folder)
            || folder.rsplit_once('-').is_some_and(|(topic, _)| is_compacted(topic));
        async move {
            prepare_log(fs, folder, flushed, has_gaps)
                .await
                .map_err(|error| io::Error::new(error.kind(), format!("{folder}: {error}")))
        }
    });
    at_most(CONCURRENCY, prepare).await.into_iter().collect::<io::Result<()>>()?;
    Ok((epoch.is_some() || !partitions.is_empty()).then_some(epoch))
}

/// Removes the checksums, markers and layout files of an earlier run of klamm, which Kafka has not
/// kept up to date.
async fn remove_checksums(fs: &AnyFs, folder: &str) -> io::Result<()> {
    let names = fs.list(folder).await?.into_iter().map(|entry| entry.name);
    let outdated = names.filter(|name| {
        checksum::subject(name).is_some()
            || state_file::is_marker(name)
            || legacy::is_layout_file(name)
    });
    let paths: Vec<String> = outdated.map(|name| join(folder, &name)).collect();
    remove_durably(fs, folder, paths).await
}

async fn read_offsets(fs: &AnyFs, name: &str) -> io::Result<BTreeMap<String, Offset>> {
    Ok(read_text(fs, name).await?.and_then(|text| checkpoint::decode(&text)).unwrap_or_default())
}

/// Kafka has synced the log and its indexes below `flushed`.
async fn prepare_log(fs: &AnyFs, folder: &str, flushed: Offset, has_gaps: bool) -> io::Result<()> {
    remove_checksums(fs, folder).await?;
    let inventory = Inventory::of(fs.list(folder).await?);
    let (Some(first), Some(active)) =
        (inventory.logs.keys().next(), inventory.logs.keys().next_back())
    else {
        return Ok(());
    };
    if has_gaps || !matches!(read_compacted(fs, folder).await, Ok(None)) {
        save_compacted(fs, folder, Compacted { gaps_below: *active, clean_below: Offset::ZERO })
            .await?;
    }
    let mut indexes = Vec::new();
    let ends = inventory.logs.keys().skip(1).copied().chain([Offset(i64::MAX)]);
    for (base, end) in inventory
        .logs
        .keys()
        .zip(ends)
        .filter(|(base, _)| inventory.transaction_indexes.contains(base))
    {
        indexes.extend(
            read_at_most(fs, &index_path(folder, *base), LARGE_BYTES)
                .await?
                .map(|bytes| (*base, end, bytes)),
        );
    }
    let scanned_from =
        *inventory.logs.range(..=flushed).next_back().map_or(first, |(base, _)| base);
    let mut unusable = Vec::new();
    let mut is_confirmed = None;
    // The newest usable snapshot has the entries of all others.
    for at in inventory.snapshots.range(*first..).rev() {
        // Recovery replays the log in place of a snapshot that is removed.
        let is_flushed = flushed == Offset(i64::MAX) || *at <= scanned_from;
        let imported = Aborted::import(&indexes, *at).filter(|_| is_flushed);
        if let (Some(imported), None) = (&imported, is_confirmed) {
            is_confirmed = Some(aborted::is_confirmed(fs, folder, &inventory, imported).await?);
        }
        match imported.filter(|imported| imported.is_empty() || is_confirmed == Some(true)) {
            Some(aborted) => add_to_snapshot(fs, &snapshot_path(folder, *at), aborted).await?,
            None => unusable.push(snapshot_path(folder, *at)),
        }
    }
    if is_confirmed == Some(false) {
        tracing::warn!(
            "{folder}: a .txnindex file does not match the batches; the aborted transactions will \
             be rebuilt from the log"
        );
    }
    remove_durably(fs, folder, unusable).await
}

/// Kafka keeps aborted transactions only in index files, and klamm lists them in the producer
/// snapshots.
async fn add_to_snapshot(fs: &AnyFs, path: &str, aborted: Aborted) -> io::Result<()> {
    mutant!(TakeoverForgetsAborts, return Ok(()));
    if aborted.is_empty() {
        return Ok(());
    }
    // Recovery removes one that is corrupt. One that has aborted transactions already is klamm's.
    match read_at_most(fs, path, LARGE_BYTES).await?.map(Producers::decode) {
        Some(Ok(mut producers)) if producers.transactions().aborted().is_empty() => {
            *producers.aborted_mut() = aborted;
            replace(fs, path, producers.encode()).await
        }
        Some(_) | None => Ok(()),
    }
}

/// Removes what an earlier run of klamm recorded about the node. With the epoch of a clean
/// shutdown, the broker stays eligible as a leader (KIP-966).
async fn replace_node_files(fs: &AnyFs, epoch: Option<i64>) -> io::Result<()> {
    let own =
        FILES.into_iter().filter(|name| ![HIGH_WATERMARKS_FILE, START_OFFSETS_FILE].contains(name));
    remove_durably(fs, "", own.chain([PENDING_MOVES_FILE]).map(str::to_owned)).await?;
    match epoch {
        Some(epoch) => replace(fs, EPOCH_FILE, encode_epoch(epoch, Durability::PageCache)).await,
        None => Ok(()),
    }
}

/// Syncs even without `paths`: a killed takeover may have left changes that are not durable.
async fn remove_durably(
    fs: &AnyFs,
    folder: &str,
    paths: impl IntoIterator<Item = String>,
) -> io::Result<()> {
    let paths: Vec<String> = paths.into_iter().collect();
    for path in &paths {
        remove_if_there(fs, path).await?;
    }
    sync_dir(fs, folder).await
}
