//! Writes the compacted copy of a group of segments, under `.cleaned` names.

use super::CHUNK_BYTES;
use crate::format::io::sync_file;
use crate::format::names::Kind;
use crate::format::swap::cleaned_path;
use crate::log::Log;
use crate::segment::index::Tail;
use crate::segment::layout::Entries;
use bytes::Bytes;
use klamm_log::log::segments::Segment;
use klamm_log::store::StoreFault;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::Batch;
use klamm_sys::fs::{AnyFile, Open};

pub(super) struct Output<'a> {
    log: &'a Log,
    base: Offset,
    file: AnyFile,
    segment: Segment,
    tail: Tail,
    /// The offset after its last batch.
    end: Offset,
    layout: Entries,
    layout_file: Option<AnyFile>,
    written: u64,
    pieces: Vec<Bytes>,
}

impl<'a> Output<'a> {
    pub(super) async fn begin(log: &'a Log, base: Offset) -> Result<Self, StoreFault> {
        let path = cleaned_path(Kind::Log, &log.folder, base);
        let file = log
            .dir
            .fs
            .open(&path, Open::Empty)
            .await
            .map_err(|error| log.dir.fault("creating", &path, &error))?;
        Ok(Self {
            log,
            base,
            file,
            segment: Segment::empty(base),
            tail: Tail::new(base),
            end: base,
            layout: Entries::default(),
            layout_file: None,
            written: 0,
            pieces: Vec::new(),
        })
    }

    pub(super) async fn push(&mut self, batch: Batch) -> Result<(), StoreFault> {
        let position = self.segment.bytes;
        self.layout.note_batch(self.base, position, self.end, batch.header().base_offset);
        self.end = batch.header().next_offset();
        self.tail.note(
            &mut self.segment,
            batch.header(),
            position,
            self.log.cx.options.index_interval_bytes,
        );
        self.pieces.extend(batch.pieces().cloned());
        let (from, pacer) = (self.written, self.log.permits().pacer());
        let (len, step) = (self.segment.bytes - from, pacer.step_bytes());
        if len < step.unwrap_or(u64::MAX).min(CHUNK_BYTES as u64) {
            return Ok(());
        }
        self.flush().await?;
        // One sync of the whole copy would fill the disk's queue.
        if step.is_none() {
            self.file.start_writeback(from, len);
            return Ok(());
        }
        let _step = pacer.admit(len).await;
        self.sync(Kind::Log, &self.file).await
    }

    async fn sync(&self, kind: Kind, file: &AnyFile) -> Result<(), StoreFault> {
        let path = cleaned_path(kind, &self.log.folder, self.base);
        sync_file(file)
            .await
            .map_err(|error| self.log.dir.take_offline(format!("syncing {path}: {error}")))
    }

    async fn flush(&mut self) -> Result<(), StoreFault> {
        let pieces = std::mem::take(&mut self.pieces);
        if !pieces.is_empty() {
            let written = self.file.write_at(self.written, &pieces).await;
            written.map_err(|error| {
                self.log.dir.fault(
                    "writing",
                    &cleaned_path(Kind::Log, &self.log.folder, self.base),
                    &error,
                )
            })?;
            self.written = self.segment.bytes;
        }
        if self.layout.is_empty() {
            return Ok(());
        }
        let path = cleaned_path(Kind::Layout, &self.log.folder, self.base);
        let failed = |error| self.log.dir.fault("writing", &path, &error);
        let file = match self.layout_file.take() {
            Some(file) => file,
            None => self.log.dir.fs.open(&path, Open::Empty).await.map_err(failed)?,
        };
        self.layout.append_to(self.layout_file.insert(file)).await.map_err(failed)
    }

    /// Notes where the next segment begins, after the last batch.
    pub(super) fn set_end(&mut self, next_base: Offset) {
        self.layout.note_end(&self.segment, &self.tail, self.end, next_base);
    }

    /// Makes the segment and its indexes durable.
    pub(super) async fn finish(mut self) -> Result<Segment, StoreFault> {
        self.flush().await?;
        self.tail.note_time(&self.segment);
        let mut files = vec![(Kind::Log, self.file.clone())];
        files.extend(self.layout_file.take().map(|file| (Kind::Layout, file)));
        for (kind, bytes) in [
            (Kind::Times, self.tail.unwritten_times().1),
            (Kind::Offsets, self.tail.unwritten_offsets().1),
        ] {
            let path = cleaned_path(kind, &self.log.folder, self.base);
            let made = async {
                let file = self.log.dir.fs.open(&path, Open::Empty).await?;
                file.write_at(0, &[bytes]).await?;
                Ok(file)
            };
            files.push((
                kind,
                made.await.map_err(|error| self.log.dir.fault("writing", &path, &error))?,
            ));
        }
        for (kind, file) in files {
            self.sync(kind, &file).await?;
        }
        Ok(self.segment)
    }
}
