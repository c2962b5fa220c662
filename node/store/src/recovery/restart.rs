//! Atomically empties a log and restarts it at a new offset. The old log is often corrupt, and a
//! remnant left by a crash could look valid.
//!
//! ```text
//!   rename the first segment to AT.anew (commit point) ─► delete the rest ─► create an empty segment at AT ─► delete AT.anew
//! ```
//!
//! Each arrow is a directory sync. If recovery finds AT.anew, it completes the remaining steps.
//! Segments above AT are renamed instead of deleted (`format::replaced`), and AT.anew is then a new
//! file.

use crate::directory::Dir;
use crate::format::bound::Bound;
use crate::format::deletion::{log_deletion, set_aside, unlink};
use crate::format::inventory::Inventory;
use crate::format::io::{remove_if_there, sync_dir, sync_file};
use crate::format::names::{EPOCHS_FILE, Kind, RESTART, snapshot_path};
use crate::format::replaced;
use crate::format::swap::{Compacted, read_compacted, save_compacted};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::checkpoint::RECOVERY_FLOOR_FILE;
use klamm_log::log::replaced::ALL;
use klamm_log::store::StoreFault;
use klamm_protocol::id::Offset;
use klamm_protocol::{guard, probe};
use klamm_sys::fs::{AnyFs, Open};
use std::io;
use std::ops::Range;

/// Removes the files of a log, and creates an empty segment at `at`.
pub(crate) async fn restart_at(dir: &Dir, folder: &str, at: Offset) -> Result<(), StoreFault> {
    let fs = &dir.fs;
    let failed = |error: io::Error| dir.take_offline(format!("emptying {folder}: {error}"));
    let mark = |at: Offset| format!("{folder}/{:020}{RESTART}", at.0);
    let entries = fs.list(folder).await.map_err(failed)?;
    // A corrupt metadata log is dropped before a leader is known to have a good copy, so its bytes
    // are kept.
    let keeps_segments =
        entries.iter().any(|entry| RECOVERY_FLOOR_FILE == format!("{folder}/{}", entry.name));
    let mut inventory = Inventory::of(entries);
    let replaced = if folder == METADATA_FOLDER {
        Vec::new()
    } else {
        guard!(ReplacedNotKept, segments_above(dir, folder, &inventory, at))
    };
    if (keeps_segments || !replaced.is_empty()) && inventory.restart.is_none() {
        fs.open(&mark(at), Open::New)
            .await
            .map_err(|error| dir.fault("emptying", folder, &error))?;
        inventory.restart = Some(at);
    }
    let bases: Vec<Offset> = inventory.logs.keys().copied().collect();
    let is_deleted =
        |base: Offset| !keeps_segments && replaced.first().is_none_or(|first| base < first.start);
    let deleted = inventory
        .logs
        .iter()
        .filter(|(base, bytes)| is_deleted(**base) && **bytes > 0)
        .map(|(base, _)| *base);
    log_deletion(folder, deleted, format_args!("the log is re-replicated from offset {at}"));
    let first =
        inventory.restart.map(mark).or_else(|| Some(Kind::Log.path(folder, *bases.first()?)));
    if let Some(first) = first.filter(|first| *first != mark(at)) {
        fs.rename(&first, &mark(at))
            .await
            .map_err(|error| dir.fault("emptying", folder, &error))?;
    }
    sync_dir(fs, folder).await.map_err(failed)?;
    dir.relax_bound(folder, |bound| *bound = Bound::empty(bound.topic, at)).await?;
    for (base, _) in inventory.logs.iter().filter(|(_, bytes)| keeps_segments && **bytes > 0) {
        probe!("a segment of a corrupt metadata log is kept");
        set_aside(fs, folder, *base)
            .await
            .map_err(|error| dir.fault("emptying", folder, &error))?;
    }
    if !replaced.is_empty() {
        probe!("the segments of a restarted log are kept");
        replaced::keep(fs, folder, &replaced, &inventory.replaced)
            .await
            .map_err(|error| dir.fault("emptying", folder, &error))?;
    }
    if inventory.restart.is_some() || !bases.is_empty() {
        // It may be all that the log has, on a disk that is full.
        fs.open(&mark(at), Open::Existing)
            .await
            .map_err(failed)?
            .set_len(0)
            .await
            .map_err(failed)?;
    }
    remove_files(fs, folder, &inventory, &bases).await.map_err(failed)?;
    // What takes room comes when room was made.
    create_empty(dir, folder, at).await?;
    sync_dir(fs, folder).await.map_err(failed)?;
    remove_if_there(fs, &mark(at)).await.map_err(failed)?;
    sync_dir(fs, folder).await.map_err(failed)
}

/// Removes the epochs, snapshots and indexes of a log, and the segments at `bases`.
async fn remove_files(
    fs: &AnyFs,
    folder: &str,
    inventory: &Inventory,
    bases: &[Offset],
) -> io::Result<()> {
    remove_if_there(fs, &format!("{folder}/{EPOCHS_FILE}")).await?;
    for snapshot in &inventory.snapshots {
        remove_if_there(fs, &snapshot_path(folder, *snapshot)).await?;
    }
    for (base, kind) in
        inventory.indexes.iter().filter(|(base, _)| !inventory.logs.contains_key(base))
    {
        remove_if_there(fs, &kind.path(folder, *base)).await?;
    }
    unlink(fs, folder, bases).await
}

/// Resets the recovery point and the record of gaps, and creates the first segment.
async fn create_empty(dir: &Dir, folder: &str, at: Offset) -> Result<(), StoreFault> {
    let fs = &dir.fs;
    dir.lower_point(folder, None).await?;
    if !read_compacted(fs, folder)
        .await
        .is_ok_and(|known| known.is_none_or(|known| known == Compacted::default()))
    {
        save_compacted(fs, folder, Compacted::default())
            .await
            .map_err(|error| dir.fault("emptying", folder, &error))?;
    }
    let path = Kind::Log.path(folder, at);
    let segment =
        fs.open(&path, Open::New).await.map_err(|error| dir.fault("creating", &path, &error))?;
    sync_file(&segment)
        .await
        .map_err(|error| dir.take_offline(format!("emptying {folder}: {error}")))
}

/// The offsets of the segments that have records from `at` on.
fn segments_above(
    dir: &Dir,
    folder: &str,
    inventory: &Inventory,
    at: Offset,
) -> Vec<Range<Offset>> {
    let synced = dir.bounds.get(folder).map_or(Offset::ZERO, |bound| bound.end);
    let bases = inventory
        .logs
        .iter()
        .filter(|(_, bytes)| **bytes > 0)
        .map(|(base, _)| (*base, inventory.base_after(*base)));
    bases
        .filter(|(base, end)| at <= *base || at < end.unwrap_or(synced))
        .map(|(base, end)| base..end.unwrap_or(ALL))
        .collect()
}
