//! Iterates over the batches of a segment, and verifies the header fields that no checksum covers.
//! Reads, truncation, compaction and recovery all find their batches here
//! (docs/internals/formats.md).
//!
//! A batch begins where the previous one ends, or where the layout file says. A gap that is not
//! recorded there, as in a segment that Kafka compacted, is accepted only if the batch also fits
//! before its successors.

use super::index::{FLOORS, OFFSET_ENTRY, OffsetEntry, search};
use super::layout::{Boundary, Layout};
use super::window::{Unreadable, Window};
use klamm_log::log::epochs::Epochs;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::{mutant, probe};
use klamm_sys::fs::AnyFile;
use std::sync::Arc;

/// How many batches after an unrecorded gap must be in order. The base offsets of the first ones
/// may be corrupt too.
const SUCCESSORS: usize = 32;
/// The comparison ends earlier, at this many further gaps, so that a sparse segment is not read
/// many times over.
const FURTHER_GAPS: usize = 4;

/// What is known about a segment without reading it.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    pub(crate) base: Offset,
    pub bytes: u64,
    /// No batch ends above this offset.
    pub(crate) end: Offset,
    /// Compaction may have removed batches.
    pub(crate) has_gaps: bool,
    /// It may also have removed the last ones.
    pub(crate) may_end_early: bool,
    /// A crash may have left an incomplete batch.
    pub(crate) may_be_torn: bool,
    /// An offset at which a batch ended when the log was synced. It takes the place of `end` while
    /// that is unknown.
    pub(crate) synced: Option<Offset>,
    /// Empty while they are unknown.
    pub(crate) epochs: Arc<Epochs>,
}

/// A position between two batches.
pub(crate) struct Cursor {
    window: Window,
    layout: Layout,
    span: Span,
    position: u64,
    offset: Offset,
    /// The position of the previous batch, unless its checksum was compared.
    unchecked: Option<u64>,
}

impl Cursor {
    /// At the start of the segment. It reads `chunk` bytes at a time.
    pub(crate) fn new(file: AnyFile, layout: Layout, span: Span, chunk: usize) -> Self {
        Self {
            window: Window::new(file, span.bytes, chunk),
            layout,
            position: 0,
            offset: span.base,
            span,
            unchecked: None,
        }
    }

    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// The offset after the previous batch.
    pub(crate) fn offset(&self) -> Offset {
        self.offset
    }

    pub(crate) fn window(&mut self) -> &mut Window {
        &mut self.window
    }

    pub(crate) fn has_layout(&self) -> bool {
        self.layout.exists()
    }

    pub(crate) fn rewind(&mut self) {
        (self.position, self.offset, self.unchecked) = (0, self.span.base, None);
    }

    /// Moves past the batch that an index entry names, and returns its header. Stays in place if
    /// the batches contradict the entry.
    pub(crate) async fn jump(
        &mut self,
        entry: OffsetEntry,
    ) -> Result<Option<BatchHeader>, Unreadable> {
        let (mut position, last) =
            (u64::from(entry.position), self.span.base.plus(entry.relative.into()));
        // Kafka may index the last offset of several batches with the position of the first.
        while let Some(header) =
            self.header_if_valid(position).await?.filter(|header| header.last_offset() <= last)
        {
            if header.last_offset() == last {
                self.position = position;
                self.skip(&header);
                return Ok(Some(header));
            }
            position += u64::from(header.bytes);
        }
        probe!("an offset index entry does not match the segment");
        Ok(None)
    }

    /// Jumps to the last usable entry of an offset index that `holds`.
    pub(crate) async fn seek(
        &mut self,
        index: &AnyFile,
        holds: impl Fn(OffsetEntry) -> bool,
    ) -> Result<Option<BatchHeader>, Unreadable> {
        let mut below = u32::MAX;
        for _ in 0..FLOORS {
            let is_candidate = |entry: &[u8]| {
                Some(OffsetEntry::decode(entry)).is_some_and(|it| it.relative < below && holds(it))
            };
            let (_, Some(entry)) =
                search(index, OFFSET_ENTRY, is_candidate).await.map_err(Unreadable::Io)?
            else {
                break;
            };
            let entry = OffsetEntry::decode(&entry);
            if let Some(header) = self.jump(entry).await? {
                return Ok(Some(header));
            }
            below = entry.relative;
        }
        Ok(None)
    }

    /// Moves up to the first batch that ends above `offset`, and returns its header.
    pub(crate) async fn find(&mut self, offset: Offset) -> Result<Option<BatchHeader>, Unreadable> {
        while let Some(header) = self.peek().await? {
            if header.next_offset() > offset {
                return Ok(Some(header));
            }
            self.skip(&header);
        }
        Ok(None)
    }

    /// The header of the next batch, with its base offset and leader epoch verified; `None` at the
    /// end of the segment.
    pub(crate) async fn peek(&mut self) -> Result<Option<BatchHeader>, Unreadable> {
        if self.position >= self.span.bytes {
            return Ok(None);
        }
        let header = self.window.header(self.position).await?;
        let end = self.span.end.min(Offset(self.span.base.0.saturating_add(1 << 31)));

        let is_in_place = header.base_offset >= self.offset
            && header.next_offset() <= end
            && self.position + u64::from(header.bytes) <= u64::from(u32::MAX)
            && self.follows_previous(&header).await?;
        if !is_in_place {
            return Err(Unreadable::Misplaced { base: header.base_offset, after: self.offset });
        }
        if !self.span.epochs.matches_batch(&header) {
            return Err(Unreadable::Epoch(header.leader_epoch));
        }
        Ok(Some(header))
    }

    /// Whether the next batch begins where the previous one ends, or after a gap that compaction
    /// has left.
    async fn follows_previous(&mut self, header: &BatchHeader) -> Result<bool, Unreadable> {
        let recorded = self.recorded(self.position).await?;
        if !self.span.has_gaps {
            return Ok(recorded.is_none() && header.base_offset == self.offset);
        }
        mutant!(GapUnverified, return Ok(true));
        Ok(match recorded {
            Some(gap) => (gap.before, gap.offset) == (self.offset, header.base_offset),
            None => header.base_offset == self.offset || self.fits_after_gap(header).await?,
        })
    }

    /// Moves past the batch that `peek` has returned.
    pub(crate) fn skip(&mut self, header: &BatchHeader) {
        (self.unchecked, self.offset) = (Some(self.position), header.next_offset());
        self.position += u64::from(header.bytes);
    }

    /// The same, if its checksum matches.
    pub(crate) async fn skip_checked(&mut self) -> Result<(), Unreadable> {
        let header = self.window.checked(self.position).await?;
        self.skip(&header);
        self.unchecked = None;
        Ok(())
    }

    /// Reads the next batch, and compares its checksum.
    pub(crate) async fn next_batch(&mut self) -> Result<Option<Batch>, Unreadable> {
        let Some(header) = self.peek().await? else { return Ok(None) };
        let batch = self.window.batch(self.position).await?;
        if *batch.header() != header {
            return Err(Unreadable::Misplaced {
                base: batch.header().base_offset,
                after: self.offset,
            });
        }
        self.skip(&header);
        self.unchecked = None;
        Ok(Some(batch))
    }

    /// At the end of the segment, verifies that no batch is missing before the next one.
    pub(crate) async fn finish(&mut self) -> Result<(), Unreadable> {
        match self.offset == self.span.end {
            true => Ok(()),
            false if self.span.may_end_early => self.check_previous().await,
            false => Err(Unreadable::Missing { until: self.span.end }),
        }
    }

    /// The layout file's entry for a position.
    pub(crate) async fn recorded(&mut self, position: u64) -> Result<Option<Boundary>, Unreadable> {
        self.layout.at(position).await.map_err(Unreadable::Io)
    }

    /// Whether the successors leave room for the batch where it claims to be. Raised base offsets
    /// end in an overlap, of at most the offsets that they have skipped.
    async fn fits_after_gap(&mut self, header: &BatchHeader) -> Result<bool, Unreadable> {
        self.check_previous().await?;
        let (mut position, mut end) =
            (self.position + u64::from(header.bytes), header.next_offset());
        if self.span.synced.is_some_and(|synced| self.offset < synced && synced < end) {
            return Ok(false);
        }
        // Once two successors adjoin, only an overlap that the gaps so far could explain counts
        // against this batch.
        let (mut skipped, mut gaps, mut is_plausible) =
            (header.base_offset.since(self.offset), 0, false);
        for checked in 0..SUCCESSORS {
            let (next, recorded) = (
                self.header_if_valid(position).await?,
                self.recorded(position).await?.map(|gap| gap.before),
            );
            let limit = recorded
                .or(next.map(|next| next.base_offset))
                .map_or(self.span.end, |limit| limit.min(self.span.end));
            if end > limit {
                return Ok(is_plausible && end.0.saturating_sub(limit.0) > skipped);
            }
            if let Some(before) = recorded {
                return Ok(before == end || is_plausible);
            }
            let Some(next) = next else {
                return Ok(is_plausible || position >= self.span.bytes || self.span.may_be_torn);
            };
            is_plausible |= checked > 0 && next.base_offset == end;
            (skipped, gaps) =
                (skipped + limit.since(end), gaps + usize::from(next.base_offset > end));
            if gaps == FURTHER_GAPS {
                break;
            }
            (position, end) = (position + u64::from(next.bytes), next.next_offset());
        }
        Ok(true)
    }

    /// Compares the checksum of the previous batch. If its length or offset delta is corrupt, it
    /// can seem to be followed by a gap.
    pub(crate) async fn check_previous(&mut self) -> Result<(), Unreadable> {
        if let Some(position) = self.unchecked {
            self.window.checked(position).await?;
        }
        self.unchecked = None;
        Ok(())
    }

    async fn header_if_valid(&mut self, position: u64) -> Result<Option<BatchHeader>, Unreadable> {
        match self.window.header(position).await {
            Err(why @ Unreadable::Io(_)) => Err(why),
            header => Ok(header.ok()),
        }
    }
}
