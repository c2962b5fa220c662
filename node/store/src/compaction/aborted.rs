//! Keeps the transaction indexes of compacted segments as Kafka needs them: each entry is in the
//! file of the segment that has its marker.
//!
//! klamm itself ignores the entries of the compacted part. But given an entry whose marker is gone,
//! Kafka takes all later records of that producer for aborted, and its cleaner deletes them.

use crate::format::io::{LARGE_BYTES, read_at_most, remove_if_there, sync_dir};
use crate::format::replace::replace;
use bytes::Bytes;
use klamm_log::log::aborted::{entries_from, index_path};
use klamm_protocol::id::Offset;
use klamm_sys::fs::AnyFs;
use std::io;

/// Before a swap: durably removes the entries below `clean`, whose records are gone and whose
/// markers may go now. Returns what is left of each file.
pub(super) async fn remove_below(
    fs: &AnyFs,
    folder: &str,
    bases: &[Offset],
    clean: Offset,
) -> io::Result<Vec<(Offset, Bytes)>> {
    let mut left = Vec::new();
    for base in bases {
        let path = index_path(folder, *base);
        let Some(index) = read_at_most(fs, &path, LARGE_BYTES).await? else { continue };
        let entries = entries_from(&index, clean);
        if entries.is_empty() {
            remove_if_there(fs, &path).await?;
            sync_dir(fs, folder).await?;
            continue;
        }
        if entries != index {
            replace(fs, &path, entries.clone()).await?;
        }
        left.push((*base, entries));
    }
    Ok(left)
}

/// After a swap: moves the entries of joined segments into the file of the segment at `base`.
pub(super) async fn join(
    fs: &AnyFs,
    folder: &str,
    base: Offset,
    indexes: &[(Offset, Bytes)],
) -> io::Result<()> {
    if indexes.iter().all(|(source, _)| *source == base) {
        return Ok(());
    }
    replace(
        fs,
        &index_path(folder, base),
        indexes.iter().flat_map(|(_, entries)| entries.iter().copied()).collect(),
    )
    .await?;
    for (source, _) in indexes.iter().filter(|(source, _)| *source != base) {
        remove_if_there(fs, &index_path(folder, *source)).await?;
    }
    Ok(())
}
