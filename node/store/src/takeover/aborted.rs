//! Checks the entries of Kafka's transaction indexes, which have no checksum, against the batches
//! that they name.

use crate::format::inventory::Inventory;
use crate::format::names::Kind;
use crate::segment::cursor::{Cursor, Span};
use crate::segment::layout::{Layout, if_found};
use klamm_log::log::aborted::Aborted;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::marker::Marker;
use klamm_sys::fs::{AnyFs, Open};
use std::io;
use std::sync::Arc;

const READ_BYTES: usize = 8 << 10;

/// Whether the log confirms every entry.
pub(super) async fn is_confirmed(
    fs: &AnyFs,
    folder: &str,
    inventory: &Inventory,
    aborted: &Aborted,
) -> io::Result<bool> {
    let mut stable = Offset::ZERO;
    for entry in aborted.iter() {
        let marker =
            batch_at(fs, folder, inventory, entry.last).await?.as_ref().and_then(Marker::of);
        // Retention or compaction may have removed it.
        let first =
            batch_at(fs, folder, inventory, entry.first).await?.map(|batch| *batch.header());
        let is_confirmed = marker
            .is_some_and(|marker| marker.producer == entry.producer && !marker.is_commit)
            && first.is_none_or(|it| {
                (it.base_offset, it.producer_id) == (entry.first, entry.producer)
                    && !it.is_control()
            })
            && stable <= entry.first;
        if !is_confirmed {
            return Ok(false);
        }
        stable = stable.max(entry.last_stable_offset);
    }
    Ok(true)
}

/// The batch that holds `offset`, if it is there and intact.
async fn batch_at(
    fs: &AnyFs,
    folder: &str,
    inventory: &Inventory,
    offset: Offset,
) -> io::Result<Option<Batch>> {
    let Some((&base, &bytes)) = inventory.logs.range(..=offset).next_back() else {
        return Ok(None);
    };
    let span = Span {
        base,
        bytes,
        end: Offset(i64::MAX),
        has_gaps: true,
        may_end_early: true,
        may_be_torn: true,
        synced: None,
        epochs: Arc::default(),
    };
    let mut cursor = Cursor::new(
        fs.open(&Kind::Log.path(folder, base), Open::Existing).await?,
        Layout::new(base, None),
        span,
        READ_BYTES,
    );
    let index = if_found(fs.open(&Kind::Offsets.path(folder, base), Open::Existing).await)?;
    let read = async {
        if let Some(index) = index {
            cursor.seek(&index, |entry| entry.is_below(base, offset)).await?;
        }
        cursor.find(offset).await?;
        cursor.next_batch().await
    };
    Ok(read.await.ok().flatten().filter(|batch| batch.header().base_offset <= offset))
}
