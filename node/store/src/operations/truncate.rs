//! Truncates a log.

use super::reload::{load, rewrite};
use crate::commit::Committer;
use crate::format::bound::Bound;
use crate::format::deletion::{log_deletion, unlink};
use crate::format::io::{sync_dir, sync_file};
use crate::format::names::Kind;
use crate::log::Log;
use crate::log::read::boundary_below;
use crate::recovery::How;
use crate::recovery::first_snapshot;
use crate::segment::index::{OFFSET_ENTRY, OffsetEntry, TIME_ENTRY, TimeEntry, search};
use klamm_log::log::segments::Segment;
use klamm_log::store::Outcome;
use klamm_log::store::StoreFault;
use klamm_protocol::id::Offset;
use klamm_protocol::{guard, mutant, probe};
use klamm_sys::fs::Open;
use std::io;
use std::sync::Arc;

/// Removes the batches from the one that holds `to` on.
pub(crate) async fn truncate(committer: &Arc<Committer>, log: &Arc<Log>, to: Offset) -> Outcome {
    log.state().for_change()?;
    committer.release(log).await;
    rewrite(log, async {
        truncate_files(log, to).await?;
        load(log, How::Truncated).await
    })
    .await
}

/// Newest first, each durably before the next: a crash leaves a log that is too long, never one
/// with a hole.
async fn truncate_files(log: &Log, to: Offset) -> Result<(), StoreFault> {
    let start = log.state().start().min(to);
    log.state().set_start(start);
    let (segments, dirty, end): (Vec<Segment>, _, _) = log.update(|segments| {
        (
            segments.all().map(|(segment, _)| segment).collect(),
            segments.take_dirty(),
            segments.end(),
        )
    });
    let fs = &log.dir.fs;
    let failed = |doing: &str, error: &io::Error| {
        log.dir.take_offline(format!("{doing} {}: {error}", log.folder))
    };
    let mut kept = segments[0].base;
    if to < end {
        let keep = segments.iter().rev().find(|segment| segment.base <= to);
        let (position, new_end) =
            if keep.is_some() { boundary_below(log, to).await? } else { (0, Offset::ZERO) };
        first_snapshot::ensure(&log.dir, &log.folder, segments[0].base, to).await?;
        lower_point(log, to).await?;
        lower_compacted(log, to).await?;
        let lower = |bound: &mut Bound| bound.end = bound.end.min(new_end);
        guard!(BoundOutlivesTruncation, log.dir.relax_bound(&log.folder, lower).await?);
        let removed = segments.iter().map(|segment| segment.base).filter(|base| *base > to);
        log_deletion(&log.folder, removed, format_args!("the log is truncated to offset {to}"));
        for segment in segments.iter().rev().take_while(|segment| segment.base > to) {
            probe!("a truncation removed a segment");
            unlink(fs, &log.folder, &[segment.base])
                .await
                .map_err(|error| failed("deleting segments of", &error))?;
        }
        match keep {
            Some(segment) => {
                kept = segment.base;
                truncate_segment(log, segment, position, to).await?;
            }
            None => {
                probe!("a truncation removed the whole log");
                fs.open(&Kind::Log.path(&log.folder, to), Open::New)
                    .await
                    .map_err(|error| log.dir.fault("creating", &log.folder, &error))?;
                kept = to;
            }
        }
    } else {
        kept = segments.last().map_or(kept, |segment| segment.base);
    }
    for (base, kind) in dirty {
        if base <= kept {
            let failed = |error: io::Error| {
                failed(&format!("syncing {} of", kind.path(&log.folder, base)), &error)
            };
            let file = log.cx.files.get(log.id, base, kind).await.map_err(failed)?;
            sync_file(&file).await.map_err(failed)?;
        }
    }
    sync_dir(fs, &log.folder).await.map_err(|error| failed("syncing directory", &error))
}

/// Precedes the truncation, which the next recovery would otherwise take for corruption.
async fn lower_point(log: &Log, to: Offset) -> Result<(), StoreFault> {
    if log.dir.point(&log.folder).is_some_and(|point| point > to) {
        probe!("a truncation went below the recovery point");
        // The batch that holds `to` is removed whole, so the log may end anywhere in its segment.
        let point = log.state().base_of(to);
        log.dir.lower_point(&log.folder, Some(point)).await?;
    }
    Ok(())
}

/// Precedes the truncation, because later appends at these offsets are not compacted.
async fn lower_compacted(log: &Log, to: Offset) -> Result<(), StoreFault> {
    let base = log.state().base_of(to);
    let Some(before) = log.compacted().filter(|before| before.cut(base) != *before) else {
        return Ok(());
    };
    probe!("a truncation went below what was cleaned");
    log.save_compacted(before.cut(base)).await
}

async fn truncate_segment(
    log: &Log,
    segment: &Segment,
    position: u64,
    to: Offset,
) -> Result<(), StoreFault> {
    let path = Kind::Log.path(&log.folder, segment.base);
    let failed = |error: io::Error| log.dir.take_offline(format!("truncating {path}: {error}"));
    let indexes = &[(Kind::Times, TIME_ENTRY), (Kind::Offsets, OFFSET_ENTRY)];
    mutant!(TimeIndexStale, let indexes = &indexes[1..]);
    for &(kind, size) in indexes {
        let file = match log.cx.files.get(log.id, segment.base, kind).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            outcome => outcome.map_err(failed)?,
        };
        let (entries, _) = search(&file, size, |entry| match kind {
            Kind::Times => segment.base.plus(TimeEntry::decode(entry).relative.into()) < to,
            Kind::Offsets | Kind::Log | Kind::Layout => {
                u64::from(OffsetEntry::decode(entry).position) < position
            }
        })
        .await
        .map_err(failed)?;
        if file.size().await.map_err(failed)? > entries * size as u64 {
            file.set_len(entries * size as u64).await.map_err(failed)?;
            // Recovery relies on the entries below the synced end, which will pass these offsets
            // again.
            sync_file(&file).await.map_err(failed)?;
        }
    }
    let file = log.cx.files.get(log.id, segment.base, Kind::Log).await.map_err(failed)?;
    file.set_len(position).await.map_err(failed)?;
    sync_file(&file).await.map_err(failed)
}
