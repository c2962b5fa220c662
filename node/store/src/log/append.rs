//! Writes to the active segment: batches, index entries and layout entries. Only the log's writer
//! calls these.

use super::Log;
use super::writer::Append;
use crate::format::names::Kind;
use crate::format::swap::Compacted;
use crate::segment::layout::Entries;
use crate::segment::segments::Segments;
use bytes::Bytes;
use klamm_log::store::StoreFault;
use klamm_log::store::Stored;
use klamm_protocol::id::Offset;
use klamm_protocol::probe;
use klamm_protocol::wire::batch::Batch;
use klamm_sys::fs::{AnyFile, is_full};
use std::io;
use std::ops::Range;

/// Writeback of a segment begins in steps of this size.
const WRITEBACK_BYTES: u64 = 128 << 10;

impl Log {
    /// Writes a run of appends, with one call if possible.
    pub(super) async fn append(&self, run: Vec<Append>) {
        match self.write_run(&run).await {
            Ok(ends) => run
                .into_iter()
                .zip(ends)
                .for_each(|(append, end)| self.finish(append.op, Ok(Stored::Appended { end }))),
            Err(StoreFault::Full) if run.len() > 1 => {
                // Together they do not fit; some of them may.
                probe!("a run of appends did not fit the disk");
                for append in run {
                    let outcome = self
                        .write_run(std::slice::from_ref(&append))
                        .await
                        .map_err(|fault| self.state().fail(fault));
                    self.finish(append.op, outcome.map(|ends| Stored::Appended { end: ends[0] }));
                }
            }
            Err(fault) => {
                let fault = self.state().fail(fault);
                run.into_iter().for_each(|append| self.finish(append.op, Err(fault.clone())));
            }
        }
        if self
            .state()
            .segments()
            .is_some_and(|segments| segments.tail().unwritten() >= self.cx.options.index_run)
        {
            // A full disk only delays it.
            let _ = self.write_indexes().await;
        }
    }

    /// Returns the end of each append. After a failure nothing of the run is in the log.
    async fn write_run(&self, run: &[Append]) -> Result<Vec<Offset>, StoreFault> {
        let (base, position, (ends, has_gap)) = {
            let state = self.state();
            let segments = state.for_append()?;
            (segments.active().base, segments.active().bytes, ends(segments.end(), run)?)
        };
        self.dir.check_online()?;
        if has_gap && self.compacted().is_none() {
            // A compaction may be about to record the same.
            self.quiesce().await;
            if self.compacted().is_none() {
                probe!("a log gets its first gap from its leader");
                self.save_compacted(Compacted::default()).await?;
            }
        }
        let path = || Kind::Log.path(&self.folder, base);
        let file = self
            .cx
            .files
            .get(self.id, base, Kind::Log)
            .await
            .map_err(|error| self.dir.fault("opening", &path(), &error))?;
        let pieces: Vec<Bytes> = run
            .iter()
            .flat_map(|append| &append.batches)
            .flat_map(|batch| batch.pieces().cloned())
            .collect();
        let mut gaps = gaps(base, position, run);
        let written = async {
            if !gaps.is_empty() {
                Box::pin(self.extend_layout(base, &mut gaps)).await?;
            }
            file.append_at(position, &pieces).await
        };
        if let Err(error) = written.await {
            let fault = self.dir.fault("writing", &path(), &error);
            if fault == StoreFault::Full {
                probe!("a half written append was cut back");
                file.set_len(position).await.map_err(|error| {
                    self.dir.take_offline(format!("truncating {}: {error}", path()))
                })?;
                self.update(|segments| segments.mark_dirty(Kind::Log));
                self.staging().bypass();
            }
            return Err(fault);
        }
        self.stage((base, position), &pieces);
        let headers = run.iter().flat_map(|append| &append.batches).map(Batch::header);
        self.update(|segments| segments.append(headers, self.cx.options.index_interval_bytes));
        self.on_written(
            &file,
            position..position + run.iter().map(|append| append.op.bytes()).sum::<u64>(),
        );
        Ok(ends)
    }

    /// Starts the writeback of appends that the journal commits. Otherwise a checkpoint would write
    /// a minute of them at once, while the log's commits wait for it.
    fn on_written(&self, file: &AnyFile, bytes: Range<u64>) {
        self.cx.pacer().on_appended(bytes.end - bytes.start);
        let [from, until] =
            [bytes.start, bytes.end].map(|position| position - position % WRITEBACK_BYTES);
        if from < until && self.staging().staged_bytes().is_some() {
            file.start_writeback(from, until - from);
        }
    }

    /// Changes the segments of a log that the writer has found open.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Segments) -> T) -> T {
        change(self.state().segments_mut().expect("only the writer unloads a log"))
    }

    /// Keeps a copy for the journal of what was appended to a segment at a position.
    fn stage(&self, at: (Offset, u64), pieces: &[Bytes]) {
        // Replay skips such a segment. It is the active one only after an interrupted roll.
        let is_compacted = self.compacted().is_some_and(|compacted| at.0 < compacted.gaps_below);
        // Tools read the metadata log while the node is down.
        if is_compacted || self.is_metadata() {
            return self.staging().bypass();
        }
        self.staging().push(at, pieces, &self.cx.staging);
    }

    /// Adds entries to the active segment's layout file. The next sync covers them; the journal
    /// does not record them.
    async fn extend_layout(&self, base: Offset, entries: &mut Entries) -> io::Result<()> {
        entries.append_to(&self.open_or_create(base, Kind::Layout).await?).await?;
        self.update(|segments| segments.mark_dirty(Kind::Layout));
        self.staging().bypass();
        Ok(())
    }

    /// Completes the active segment's index files, and leaves all its files to the next sync. The
    /// next segment begins at `next_base`.
    pub(crate) async fn seal(&self, next_base: Option<Offset>) -> Result<(), StoreFault> {
        let (base, mut last) = {
            let mut state = self.state();
            let segments = state.segments_mut().ok_or(StoreFault::Gone)?;
            (segments.active().base, segments.finish_indexes(next_base))
        };
        self.write_indexes().await?;
        if !last.is_empty() {
            let written = self.extend_layout(base, &mut last).await;
            written.map_err(|error| {
                self.dir.fault("writing", &Kind::Layout.path(&self.folder, base), &error)
            })?;
        }
        for kind in [Kind::Log, Kind::Offsets, Kind::Times] {
            self.open_or_create(base, kind).await.map_err(|error| {
                self.dir.fault("opening", &kind.path(&self.folder, base), &error)
            })?;
            self.update(|segments| segments.mark_dirty(kind));
        }
        Ok(())
    }

    /// Writes the index entries that are not yet in the files. Times first, so that a scan from the
    /// last offset entry misses none of them.
    async fn write_indexes(&self) -> Result<(), StoreFault> {
        let (base, times, offsets) = {
            let state = self.state();
            let segments = state.segments().ok_or(StoreFault::Gone)?;
            (
                segments.active().base,
                segments.tail().unwritten_times(),
                segments.tail().unwritten_offsets(),
            )
        };
        for (kind, (at, bytes)) in [(Kind::Times, times), (Kind::Offsets, offsets)] {
            let path = kind.path(&self.folder, base);
            // An empty index is created too, because Kafka's tools need both.
            let file = self
                .open_or_create(base, kind)
                .await
                .map_err(|error| self.dir.fault("opening", &path, &error))?;
            if bytes.is_empty() {
                continue;
            }
            if let Err(error) = file.write_at(at, &[bytes]).await {
                if is_full(&error) {
                    probe!("an index did not fit the disk");
                    file.set_len(at).await.map_err(|error| {
                        self.dir.take_offline(format!("truncating {path}: {error}"))
                    })?;
                }
                return Err(self.dir.fault("writing", &path, &error));
            }
            self.update(|segments| segments.mark_index_written(kind));
        }
        self.update(|segments| segments.trim_indexes(self.cx.options.index_run));
        Ok(())
    }

    /// Opens one of the active segment's files, and creates a missing index.
    async fn open_or_create(&self, base: Offset, kind: Kind) -> io::Result<AnyFile> {
        match self.cx.files.get(self.id, base, kind).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound && kind != Kind::Log => {
                let file = self.cx.files.create(self.id, base, kind).await?;
                self.update(Segments::mark_names_dirty);
                Ok(file)
            }
            outcome => outcome,
        }
    }
}

/// Where each append of the run ends, and whether a batch leaves a gap; `Gone` if an append does
/// not begin where the previous one ends.
fn ends(mut end: Offset, run: &[Append]) -> Result<(Vec<Offset>, bool), StoreFault> {
    let mut ends = Vec::with_capacity(run.len());
    let mut has_gap = false;
    for append in run {
        if append.at != end {
            return Err(StoreFault::Gone);
        }
        for batch in &append.batches {
            if batch.header().base_offset < end {
                return Err(StoreFault::Gone);
            }
            has_gap |= batch.header().base_offset > end;
            end = batch.header().next_offset();
        }
        ends.push(end);
    }
    Ok((ends, has_gap))
}

/// The gaps of a run that is written at `position` of the segment at `base`.
fn gaps(base: Offset, mut position: u64, run: &[Append]) -> Entries {
    let (mut entries, mut end) = (Entries::default(), run[0].at);
    for header in run.iter().flat_map(|append| &append.batches).map(|batch| batch.header()) {
        entries.note_batch(base, position, end, header.base_offset);
        (position, end) = (position + u64::from(header.bytes), header.next_offset());
    }
    entries
}
