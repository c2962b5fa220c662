//! Iterates over the batch headers of a segment file, reading in chunks. Records are read only to
//! verify a checksum.

use crate::pacer::Pacer;
use bytes::Bytes;
use klamm_log::store::{Checksum, READ_ERROR};
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::wire::batch::{BadBatch, Batch, BatchHeader, CRC_FROM, HEADER_BYTES};
use klamm_sys::fs::AnyFile;
use std::fmt;
use std::io;
use std::sync::Arc;

/// A checksum of a larger batch is taken piece by piece.
const PIECE_BYTES: usize = 1 << 20;

/// Why no batch can be read at some position.
#[derive(Debug)]
pub(crate) enum Unreadable {
    /// The read failed.
    Io(io::Error),
    /// The bytes are no batch.
    Bad(BadBatch),
    /// The file ends before the batch does.
    Cut,
    /// The segment ends although the next one starts later: it was shortened, or a segment is
    /// missing.
    Missing { until: Offset },
    /// The offsets of a batch do not fit its position. The previous batch ends at `after`.
    Misplaced { base: Offset, after: Offset },
    /// The log's leader epochs contradict that of a batch.
    Epoch(LeaderEpoch),
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => write!(f, "{READ_ERROR}: {error}"),
            Self::Bad(bad) => write!(f, "invalid batch: {bad}"),
            Self::Cut => write!(f, "the file ends in the middle of a batch"),
            Self::Missing { until } => write!(f, "the batches up to offset {until} are missing"),
            Self::Misplaced { base, after } => {
                write!(
                    f,
                    "a batch has base offset {base}, which does not fit its position after offset \
                     {after}"
                )
            }
            Self::Epoch(epoch) => write!(f, "the batch there has the wrong leader epoch, {epoch}"),
        }
    }
}

/// A view of a file's bytes `0..limit` that moves forward.
pub(crate) struct Window {
    file: AnyFile,
    chunk: usize,
    limit: u64,
    at: u64,
    bytes: Bytes,
    pacer: Option<Arc<Pacer>>,
}

impl Window {
    /// Over the first `limit` bytes, reading `chunk` bytes at a time.
    pub(crate) fn new(file: AnyFile, limit: u64, chunk: usize) -> Self {
        Self { file, chunk, limit, at: 0, bytes: Bytes::new(), pacer: None }
    }

    /// Makes its reads from the disk yield to commits.
    pub(crate) fn set_pacer(&mut self, pacer: &Arc<Pacer>) {
        self.pacer = Some(Arc::clone(pacer));
    }

    pub(crate) fn file(&self) -> &AnyFile {
        &self.file
    }

    /// Frees the buffer if a large batch has made it larger than a chunk.
    pub(crate) fn release(&mut self) {
        if self.bytes.len() > self.chunk {
            self.bytes = Bytes::new();
        }
    }

    /// Changes how many bytes are read at a time.
    pub(crate) fn set_chunk(&mut self, chunk: usize) {
        self.chunk = chunk;
    }

    /// The header of the batch at `position`, which ends within the limit. Its checksum is not
    /// looked at.
    pub(crate) async fn header(&mut self, position: u64) -> Result<BatchHeader, Unreadable> {
        if position + HEADER_BYTES as u64 > self.limit {
            return Err(Unreadable::Cut);
        }
        let bytes = self.bytes(position, HEADER_BYTES).await?;
        let header = BatchHeader::read(&bytes).map_err(Unreadable::Bad)?;
        if position + u64::from(header.bytes) > self.limit {
            return Err(Unreadable::Cut);
        }
        if header.records < 0 || header.last_offset_delta < 0 {
            return Err(Unreadable::Bad(BadBatch::Count));
        }
        Ok(header)
    }

    /// The header of the batch at `position`, its checksum compared.
    pub(crate) async fn checked(&mut self, position: u64) -> Result<BatchHeader, Unreadable> {
        let header = self.header(position).await?;
        let actual = self.crc(position, &header, PIECE_BYTES).await?;
        if actual != header.crc {
            return Err(Unreadable::Bad(BadBatch::Crc { stored: header.crc, actual }));
        }
        Ok(header)
    }

    /// Computes the CRC of the batch at `position`, which must still have `header`. It holds one
    /// chunk at a time.
    pub(crate) async fn compute_crc(
        &mut self,
        position: u64,
        header: &BatchHeader,
    ) -> Result<u32, Unreadable> {
        let again = BatchHeader::read(&self.bytes(position, HEADER_BYTES).await?)
            .map_err(Unreadable::Bad)?;
        if again != *header {
            return Err(Unreadable::Misplaced {
                base: again.base_offset,
                after: header.base_offset,
            });
        }
        self.crc(position, header, self.chunk).await
    }

    /// Reads at most `piece_bytes` at a time.
    async fn crc(
        &mut self,
        position: u64,
        header: &BatchHeader,
        piece_bytes: usize,
    ) -> Result<u32, Unreadable> {
        let end = position + u64::from(header.bytes);
        let (mut at, mut checksum) = (position + CRC_FROM as u64, Checksum::default());
        while at < end {
            let buffered = self.at..self.at + self.bytes.len() as u64;
            let piece_end =
                if buffered.contains(&at) { buffered.end } else { at + piece_bytes as u64 };
            let len = usize::try_from(piece_end.min(end) - at).expect("a batch is below 4 GiB");
            checksum.update(&self.bytes(at, len).await?);
            at += len as u64;
        }
        Ok(checksum.value())
    }

    /// The whole batch at `position`, its checksum compared.
    pub(crate) async fn batch(&mut self, position: u64) -> Result<Batch, Unreadable> {
        let header = self.header(position).await?;
        let bytes = self.bytes(position, header.bytes as usize).await?;
        Batch::first(&bytes).map_err(Unreadable::Bad)
    }

    /// Exactly `len` bytes from `position`.
    async fn bytes(&mut self, position: u64, len: usize) -> Result<Bytes, Unreadable> {
        let end = position + len as u64;
        if position < self.at || end > self.at + self.bytes.len() as u64 {
            let rest = usize::try_from(self.limit - position).unwrap_or(usize::MAX);
            let chunk = self.chunk.max(len).min(rest);
            if let Some(pacer) = &self.pacer {
                pacer.warm(&self.file, position, chunk).await.map_err(Unreadable::Io)?;
            }
            self.bytes = self.file.read_at(position, chunk).await.map_err(Unreadable::Io)?;
            self.at = position;
        }
        let from = usize::try_from(position - self.at).expect("within the chunk");
        if self.bytes.len() < from + len {
            return Err(Unreadable::Cut);
        }
        Ok(self.bytes.slice(from..from + len))
    }
}
