//! Keeps the producers of deleted segments when a log loses its end.
//!
//! Only snapshots know those producers, and the first segment may have none: it was skipped, or the
//! disk was full. So before the last snapshot is removed, one for the first segment is derived from
//! it.

use crate::directory::Dir;
use crate::format::inventory::Inventory;
use crate::format::io::{LARGE_BYTES, read_at_most};
use crate::format::names::snapshot_path;
use crate::format::replace::replace;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::producers::Producers;
use klamm_log::store::StoreFault;
use klamm_protocol::id::Offset;
use klamm_protocol::probe;
use std::io;

/// Must precede the removal of the snapshots above `end`, in a log whose first segment is at
/// `first`. Returns whether it has saved one there.
pub(crate) async fn ensure(
    dir: &Dir,
    folder: &str,
    first: Offset,
    end: Offset,
) -> Result<bool, StoreFault> {
    if first == Offset::ZERO {
        return Ok(false);
    }
    if end < first {
        return release(dir, folder).await.map(|()| false);
    }
    let entries =
        dir.fs.list(folder).await.map_err(|error| dir.fault("listing", folder, &error))?;
    for at in Inventory::of(entries).snapshots.split_off(&first) {
        let path = snapshot_path(folder, at);
        let bytes = read_at_most(&dir.fs, &path, LARGE_BYTES)
            .await
            .map_err(|error| dir.fault("reading", &path, &error))?;
        let Some(Ok(oldest)) = bytes.map(Producers::decode) else { continue };
        let Some(producers) = (at > end).then(|| oldest.before(first)) else { break };
        if producers.is_empty() {
            return release(dir, folder).await.map(|()| false);
        }
        probe!("the producer snapshot of the first segment is derived from a later one");
        let path = snapshot_path(folder, first);
        return replace(&dir.fs, &path, producers.encode())
            .await
            .map(|()| true)
            .map_err(|error| dir.fault("replacing", &path, &error));
    }
    Ok(false)
}

/// Durably records that the log may be without a snapshot.
pub(crate) async fn release(dir: &Dir, folder: &str) -> Result<(), StoreFault> {
    dir.relax_bound(folder, |bound| bound.needs_snapshot = false).await
}

/// Precedes the deletion of the segments and snapshots below `first`. The caller flushes the
/// bounds.
pub(crate) async fn require(dir: &Dir, folder: &str, first: Offset) -> Result<(), StoreFault> {
    let failed = |error: io::Error| {
        if error.kind() == io::ErrorKind::NotFound {
            StoreFault::Gone
        } else {
            dir.fault("listing", folder, &error)
        }
    };
    let entries = dir.fs.list(folder).await.map_err(failed)?;
    let has_one =
        folder != METADATA_FOLDER && Inventory::of(entries).snapshots.last() >= Some(&first);
    dir.bounds
        .update(folder, |bound| bound.needs_snapshot = has_one)
        .await
        .map_err(|error| dir.bounds_failed(&error))
}
