//! Opens segments without a scan. Their indexes say where to look, and the batches there must
//! confirm them.

use super::walk::{Walk, walk};
use super::{How, Loader, SCAN_BYTES, Skip, WALK_BYTES, damaged};
use crate::format::inventory::Inventory;
use crate::format::io::{LARGE_BYTES, read_at_most, read_small};
use crate::format::names::Kind;
use crate::segment::cursor::{Cursor, Span};
use crate::segment::index::{OFFSET_ENTRY, OffsetEntry, TIME_ENTRY, Tail, TimeEntry};
use crate::segment::layout::{Entries, Layout, NEWEST_WITHIN_BYTES, if_found};
use crate::segment::window::Unreadable;
use bytes::Bytes;
use klamm_log::log::segments::Segment;
use klamm_log::store::StoreFault;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::{mutant, probe};
use klamm_sys::fs::{AnyFile, Open, is_full};
use std::io;
use std::sync::Arc;
use tracing::warn;

/// A lookup by index reads this much at a time.
pub(super) const LOOKUP_BYTES: usize = 8 << 10;
/// The least that a scan skips, in runs of index entries: 1 MiB by default.
const SKIPPED_RUNS_MIN: u64 = 4;

impl Loader<'_> {
    /// A cursor over the first `bytes` bytes of a segment.
    pub(super) async fn cursor(
        &self,
        inventory: &Inventory,
        base: Offset,
        bytes: u64,
        chunk: usize,
    ) -> Result<Cursor, StoreFault> {
        let layout = if inventory.indexes.contains(&(base, Kind::Layout)) {
            let opened = Layout::open(&self.dir.fs, self.folder, base).await;
            opened.map_err(|error| {
                self.offline("opening", &Kind::Layout.path(self.folder, base), &error)
            })?
        } else {
            Layout::new(base, None)
        };
        let next = inventory.base_after(base);
        let (end, synced) =
            (next.unwrap_or(Offset(i64::MAX)), next.is_none().then(|| self.synced()));
        let span = Span {
            base,
            bytes,
            end,
            has_gaps: self.compacted.is_some(),
            may_end_early: true,
            may_be_torn: true,
            synced,
            epochs: Arc::default(),
        };
        Ok(Cursor::new(self.open(Kind::Log, base).await?, layout, span, chunk))
    }

    pub(super) async fn open_index(
        &self,
        kind: Kind,
        base: Offset,
    ) -> Result<Option<AnyFile>, StoreFault> {
        let path = kind.path(self.folder, base);
        if_found(self.dir.fs.open(&path, Open::Existing).await)
            .map_err(|error| self.offline("opening", &path, &error))
    }

    /// A sealed segment by its indexes, which are rebuilt if the batches do not confirm them.
    pub(super) async fn open_sealed(
        &mut self,
        inventory: &Inventory,
        base: Offset,
        bytes: u64,
    ) -> Result<Walk, StoreFault> {
        if bytes == 0 {
            return Ok(Walk::empty(base));
        }
        let mut cursor = self.cursor(inventory, base, bytes, LOOKUP_BYTES).await?;
        let first = cursor.window().header(0).await.map_err(|why| damaged(base, why))?;
        let mut indexed = self
            .last_time(base, bytes)
            .await?
            .map(|last| as_indexed(base, bytes, first.max_timestamp, last));
        if let Some(segment) =
            indexed.as_mut().filter(|segment| segment.max_timestamp != Timestamp::NONE)
        {
            if self.confirm_newest(&mut cursor, segment, bytes, NEWEST_WITHIN_BYTES).await? {
                return Ok(Walk { segment: *segment, ..Walk::empty(base) });
            }
            warn!(
                "{}: the time index of segment {base} does not match its batches; checking the \
                 segment",
                self.folder
            );
        }
        probe!("the indexes of a sealed segment were rebuilt");
        cursor.rewind();
        cursor.window().set_chunk(WALK_BYTES);
        let mut walk = walk(Walk::empty(base), &mut cursor, self.rules(true), None).await;
        if let Some(stop) = &walk.stopped {
            // A read will report the corrupt batch, and the rest stays readable. Only the index can
            // tell that batch's timestamp.
            let mut segment = indexed.ok_or_else(|| damaged(walk.next, &stop.why))?;
            segment.max_timestamp = segment.max_timestamp.max(walk.segment.max_timestamp);
            while let Ok(Some(header)) = cursor.peek().await {
                match cursor.skip_checked().await {
                    Ok(()) => {
                        segment.max_timestamp = segment.max_timestamp.max(header.max_timestamp)
                    }
                    Err(_) => cursor.skip(&header),
                }
            }
            return Ok(Walk { segment, ..Walk::empty(base) });
        }
        drop(cursor);
        self.write_indexes(&mut walk).await?;
        self.save_layout(inventory, &mut walk, inventory.base_after(base)).await?;
        Ok(walk)
    }

    /// The active segment by its indexes, and a walk from their last entry.
    pub(super) async fn open_active(
        &mut self,
        inventory: &Inventory,
        base: Offset,
        bytes: u64,
    ) -> Result<Walk, StoreFault> {
        let (offsets, times) = (
            self.read_index(Kind::Offsets, base).await?,
            self.read_index(Kind::Times, base).await?,
        );
        let newest =
            times.rchunks_exact(TIME_ENTRY).next().map(|entry| TimeEntry::decode(entry).time);
        let mut cursor = self.cursor(inventory, base, bytes, WALK_BYTES).await?;
        let resumed = match Tail::decode(base, offsets, times, bytes) {
            Some(tail) => self.resume(&mut cursor, base, bytes, tail).await?,
            None => None,
        };
        if resumed.is_none() {
            probe!("the indexes of the active segment were rebuilt");
            cursor.rewind();
            for kind in [Kind::Offsets, Kind::Times] {
                self.remove(&kind.path(self.folder, base)).await?;
            }
        }
        let mut walked =
            walk(resumed.unwrap_or_else(|| Walk::empty(base)), &mut cursor, self.rules(true), None)
                .await;
        if walked.stopped.is_some()
            && walked.next < self.synced()
            && !matches!(self.how, How::Truncated)
        {
            // Corrupt records need not take the log offline, if the index of the clean shutdown
            // confirms the headers.
            let (next, stopped) = (walked.next, walked.stopped.take());
            walked = walk(walked, &mut cursor, self.rules(false), None).await;
            if walked.segment.max_timestamp != newest.unwrap_or(Timestamp::NONE) {
                (walked.next, walked.stopped) = (next, stopped);
            }
        }
        Ok(walked)
    }

    /// After a crash, a walk through the segment at `base` that has got to shortly before its last
    /// synced producer snapshot. `None` unless it is the last segment, has no gaps, and its indexes
    /// lead far enough to be worth it.
    pub(super) async fn skip_synced(
        &mut self,
        inventory: &Inventory,
        base: Offset,
    ) -> Result<Option<(Cursor, Walk)>, StoreFault> {
        let snapshot =
            inventory.snapshots.range(..=self.synced()).next_back().filter(|at| **at > base);
        let is_simple = inventory.base_after(base).is_none()
            && !inventory.indexes.contains(&(base, Kind::Layout));
        let Some(limit) = snapshot.filter(|_| is_simple && self.skip == Skip::Allowed) else {
            return Ok(None);
        };
        let read = async |kind: Kind| {
            read_small(&self.dir.fs, &kind.path(self.folder, base))
                .await
                .ok()
                .flatten()
                .unwrap_or_default()
        };
        let tail =
            Tail::decode_below(base, &read(Kind::Offsets).await, &read(Kind::Times).await, *limit);
        let (bytes, least) =
            (inventory.logs[&base], SKIPPED_RUNS_MIN * self.index_run as u64 * self.interval);
        if tail.offsets.last().is_none_or(|last| !(least..bytes).contains(&last.position.into())) {
            return Ok(None);
        }
        let mut cursor = self.cursor(inventory, base, bytes, LOOKUP_BYTES).await?;
        self.skip = Skip::Done;
        let Some(walk) = self.resume(&mut cursor, base, bytes, tail).await? else {
            return Ok(None);
        };
        probe!("recovery skips the synced part of a segment");
        cursor.window().set_chunk(SCAN_BYTES);
        Ok(Some((cursor, walk)))
    }

    /// The state of a walk after the last batch in the offset index; `None` if the batches
    /// contradict the indexes.
    async fn resume(
        &self,
        cursor: &mut Cursor,
        base: Offset,
        bytes: u64,
        mut tail: Tail,
    ) -> Result<Option<Walk>, StoreFault> {
        let (Some(entry), Some(time)) = (tail.offsets.last().copied(), tail.times.last().copied())
        else {
            return Ok(Some(Walk::empty(base)));
        };
        let first = cursor.window().header(0).await.map_err(|why| damaged(base, why))?;
        let mut segment = as_indexed(base, bytes, first.max_timestamp, time);
        let within =
            if matches!(self.how, How::Trust { .. }) { NEWEST_WITHIN_BYTES } else { bytes };
        if !self.confirm_newest(cursor, &mut segment, entry.position.into(), within).await? {
            return Ok(None);
        }
        let Ok(Some(header)) = cursor.jump(entry).await else { return Ok(None) };
        tail.resume(&header);
        Ok(Some(Walk {
            segment: Segment { bytes: cursor.position(), ..segment },
            tail,
            next: cursor.offset(),
            ..Walk::empty(base)
        }))
    }

    /// Whether the batch that the time index names has the segment's largest timestamp, among those
    /// that begin at or before `last_position`. Only the last `within` bytes are searched for a
    /// larger one: the layout file names it if it is further from the end.
    async fn confirm_newest(
        &self,
        cursor: &mut Cursor,
        segment: &mut Segment,
        last_position: u64,
        within: u64,
    ) -> Result<bool, StoreFault> {
        mutant!(TimeIndexTrusted, return Ok(true));
        mutant!(TimeIndexStale, return Ok(true));
        mutant! { TornTimeIndexTrusted, if self.skip == Skip::Done { return Ok(true) } }
        let Segment { base, bytes, max_timestamp, max_timestamp_offset: named, .. } = *segment;
        let index = if bytes > LOOKUP_BYTES as u64 {
            self.open_index(Kind::Offsets, base).await?
        } else {
            None
        };
        let confirm = async {
            if let Some(index) = &index {
                cursor.seek(index, |entry| entry.is_below(base, named)).await?;
            }
            let Some(header) = cursor
                .find(named)
                .await?
                .filter(|it| it.base_offset <= named && it.max_timestamp == max_timestamp)
            else {
                return Ok(false);
            };
            segment.max_timestamp_offset = header.last_offset();
            if let Some(index) = index.as_ref().filter(|_| cursor.position() + within < bytes) {
                if let Some(end) = cursor.recorded(bytes).await? {
                    return Ok(end.offset == header.last_offset());
                }
                cursor.seek(index, |entry| u64::from(entry.position) + within < bytes).await?;
            }
            while cursor.position() <= last_position
                && let Some(header) = cursor.peek().await?
            {
                if header.max_timestamp > max_timestamp {
                    return Ok(false);
                }
                cursor.skip(&header);
            }
            Ok::<_, Unreadable>(true)
        };
        Ok(confirm.await.unwrap_or(false))
    }

    /// The last time entry of a sealed segment; `None` if one of its indexes is missing or
    /// malformed.
    async fn last_time(&self, base: Offset, bytes: u64) -> Result<Option<TimeEntry>, StoreFault> {
        let Some(entry) = self.last_entry(Kind::Offsets, base, OFFSET_ENTRY).await? else {
            return Ok(None);
        };
        if !entry.is_empty() && u64::from(OffsetEntry::decode(&entry).position) >= bytes {
            return Ok(None);
        }
        let entry = self.last_entry(Kind::Times, base, TIME_ENTRY).await?;
        Ok(entry.map(|entry| {
            if entry.is_empty() {
                TimeEntry { time: Timestamp::NONE, relative: 0 }
            } else {
                TimeEntry::decode(&entry)
            }
        }))
    }

    /// The last entry of an index file, empty if it has none; `None` if the file is missing or ends
    /// with part of an entry.
    async fn last_entry(
        &self,
        kind: Kind,
        base: Offset,
        size: usize,
    ) -> Result<Option<Bytes>, StoreFault> {
        let Some(file) = self.open_index(kind, base).await? else { return Ok(None) };
        let read = async {
            let len = file.size().await?;
            if len % size as u64 != 0 {
                return Ok(None);
            }
            io::Result::Ok(Some(if len == 0 {
                Bytes::new()
            } else {
                file.read_at(len - size as u64, size).await?
            }))
        };
        read.await.map_err(|error| self.offline("reading", &kind.path(self.folder, base), &error))
    }

    async fn read_index(&self, kind: Kind, base: Offset) -> Result<Bytes, StoreFault> {
        let path = kind.path(self.folder, base);
        Ok(read_small(&self.dir.fs, &path)
            .await
            .map_err(|error| self.offline("reading", &path, &error))?
            .unwrap_or_default())
    }

    /// Saves the layout that a walk over a whole segment has found. `next_base` is `None` for the
    /// active segment.
    pub(super) async fn save_layout(
        &mut self,
        inventory: &Inventory,
        walk: &mut Walk,
        next_base: Option<Offset>,
    ) -> Result<(), StoreFault> {
        if let Some(next_base) = next_base {
            walk.layout.note_end(&walk.segment, &walk.tail, walk.next, next_base);
        }
        self.update_layout(inventory, walk.segment.base, |_| walk.layout.take()).await
    }

    /// Removes the entries that would contradict the next appends to the active segment.
    pub(super) async fn trim_layout(
        &mut self,
        inventory: &Inventory,
        active: &Segment,
    ) -> Result<(), StoreFault> {
        self.update_layout(inventory, active.base, |old| Entries::below(old, active.bytes).take())
            .await
    }

    /// Writes in place, so that the entries that stay survive a crash. They are written even if
    /// unchanged, since their sync may have failed.
    async fn update_layout(
        &mut self,
        inventory: &Inventory,
        base: Offset,
        update: impl FnOnce(&[u8]) -> Bytes,
    ) -> Result<(), StoreFault> {
        let (fs, path) = (&self.dir.fs, Kind::Layout.path(self.folder, base));
        let old = if inventory.indexes.contains(&(base, Kind::Layout)) {
            read_at_most(fs, &path, LARGE_BYTES).await
        } else {
            Ok(None)
        };
        let old = old.map_err(|error| self.offline("reading", &path, &error))?;
        let new = update(old.as_deref().unwrap_or_default());
        if new.is_empty() {
            return if old.is_some() { self.remove(&path).await } else { Ok(()) };
        }
        self.changed |= old.is_none();
        let write = async {
            let file =
                fs.open(&path, if old.is_some() { Open::Existing } else { Open::Empty }).await?;
            file.write_at(0, std::slice::from_ref(&new)).await?;
            file.set_len(new.len() as u64).await.map(|()| file)
        };
        match write.await {
            Ok(file) => self.unsynced.push(file),
            Err(error) if is_full(&error) => self.remove(&path).await?,
            Err(error) => return Err(self.offline("writing", &path, &error)),
        }
        Ok(())
    }
}

fn as_indexed(base: Offset, bytes: u64, first_timestamp: Timestamp, last: TimeEntry) -> Segment {
    Segment {
        base,
        bytes,
        first_timestamp,
        max_timestamp: last.time,
        max_timestamp_offset: base.plus(last.relative.into()),
    }
}
