//! The model of one segment: its batches, and which of them must survive a power loss.

use super::journal::Journal;
use crate::world::disk::Inode;
use crate::world::disk::watch::Image;
use bytes::Bytes;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::Batch;

pub(super) const COMPACTION_FILE: &str = "compaction-checkpoint";

/// What recovery has of one log.
pub(super) struct Evidence<'a> {
    pub(super) image: Image<'a>,
    pub(super) journal: &'a mut Journal,
    pub(super) folder: &'a str,
}

impl Evidence<'_> {
    /// The segments below this offset count as compacted: they may end early, and their journal
    /// entries are skipped. `None` if a fault hides it.
    pub(super) fn compacted_below(&self) -> Option<Offset> {
        let Some(file) = self.image.file(&[self.folder, COMPACTION_FILE].join("/")) else {
            return Some(Offset::ZERO);
        };
        let text = str::from_utf8(file.bytes()).ok().filter(|_| !file.is_corrupted())?;
        text.split_whitespace().nth(1)?.parse().ok().map(Offset)
    }
}

#[derive(Debug)]
pub(super) struct Segment {
    base: Offset,
    path: String,
    /// The name under which compaction has committed it, and which it has until the old segments
    /// are gone.
    swap_path: Option<String>,
    /// With their positions.
    batches: Vec<(usize, Batch)>,
    /// This many batches must survive.
    promised: usize,
    /// This many are known to survive without the journal.
    flushed: usize,
}

impl Segment {
    pub(super) fn empty(folder: &str, base: Offset) -> Self {
        Self {
            base,
            path: format!("{folder}/{:020}.log", base.0),
            swap_path: None,
            batches: Vec::new(),
            promised: 0,
            flushed: 0,
        }
    }

    /// Takes the valid batches in the first `len` bytes of the file, with bit rot undone.
    pub(super) fn read(
        evidence: &Evidence<'_>,
        base: Offset,
        swap_path: Option<String>,
        len: usize,
    ) -> Self {
        let mut segment = Self { swap_path, ..Self::empty(evidence.folder, base) };
        let mut bytes = segment.file(evidence.image).map(Inode::written_bytes).unwrap_or_default();
        bytes.truncate(len);
        segment.append(Batch::readable(&Bytes::from(bytes)).0);
        segment
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    pub(super) fn file<'a>(&self, image: Image<'a>) -> Option<&'a Inode> {
        self.swap_path.iter().chain([&self.path]).find_map(|path| image.file(path))
    }

    pub(super) fn bytes(&self) -> usize {
        self.batches.last().map_or(0, |(position, batch)| position + batch.header().bytes as usize)
    }

    pub(super) fn end(&self) -> Offset {
        self.batches.last().map_or(self.base, |(_, batch)| batch.header().next_offset())
    }

    /// The batches that end above `offset`, with their positions.
    pub(super) fn batches_from(&self, offset: Offset) -> &[(usize, Batch)] {
        &self.batches[self.count_below(offset)..]
    }

    fn count_below(&self, end: Offset) -> usize {
        self.batches.partition_point(|(_, batch)| batch.header().next_offset() <= end)
    }

    pub(super) fn append(&mut self, batches: Vec<Batch>) {
        for batch in batches {
            self.batches.push((self.bytes(), batch));
        }
    }

    pub(super) fn truncate(&mut self, end: Offset) {
        let count = self.count_below(end);
        self.batches.truncate(count);
        self.promised = self.promised.min(count);
        self.flushed = self.flushed.min(count);
    }

    /// From now on, the batches below `end` must survive. The name of a swap need not be durable,
    /// since the old segments go after it.
    pub(super) fn promise(&mut self, evidence: &mut Evidence<'_>, end: Offset) -> Verdict {
        let before = self.promised;
        self.promised = before.max(self.count_below(end));
        if before == 0
            && self.promised > 0
            && self.swap_path.is_none()
            && evidence.image.stable_file(&self.path).is_none()
        {
            return Err(format!(
                "a power loss would lose the name of a synced segment [{}]",
                self.path
            ));
        }
        self.check(evidence, before)
    }

    /// Whether a batch that ends above `offset` was synced.
    pub(super) fn is_promised_above(&self, offset: Offset) -> bool {
        self.batches[..self.promised]
            .last()
            .is_some_and(|(_, batch)| batch.header().next_offset() > offset)
    }

    /// The file has changed from this position on.
    pub(super) fn on_changed(&mut self, evidence: &mut Evidence<'_>, from: usize) -> Verdict {
        let first = self
            .batches
            .partition_point(|(position, batch)| position + batch.header().bytes as usize <= from);
        self.flushed = self.flushed.min(first);
        self.check(evidence, first)
    }

    pub(super) fn check_journaled(&mut self, evidence: &mut Evidence<'_>) -> Verdict {
        self.check(evidence, self.flushed)
    }

    /// Checks the promised batches from this index on.
    fn check(&mut self, evidence: &mut Evidence<'_>, first: usize) -> Verdict {
        if first >= self.promised {
            return Ok(());
        }
        let file = self
            .file(evidence.image)
            .ok_or_else(|| format!("a synced segment is missing [{}]", self.path))?;
        let mut is_replayed = None;
        for (index, (position, batch)) in (first..).zip(&self.batches[first..self.promised]) {
            if batch
                .pieces()
                .try_fold(*position, |at, piece| {
                    file.has_durably(at, piece).then_some(at + piece.len())
                })
                .is_some()
            {
                self.flushed += usize::from(self.flushed == index);
                continue;
            }
            let is_replayed = *is_replayed.get_or_insert_with(|| {
                evidence.compacted_below().is_none_or(|below| below <= self.base)
            });
            if !is_replayed
                || !evidence.journal.restores(
                    evidence.image,
                    evidence.folder,
                    (self.base, *position),
                    batch,
                )
            {
                return Err(format!(
                    "a power loss could lose the synced batch at offset {} [{}]",
                    batch.header().base_offset,
                    self.path
                ));
            }
        }
        Ok(())
    }
}
