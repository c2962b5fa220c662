//! A deterministic CPU budget for reading and compressing records.
//!
//! The cost of a compressed batch is unknown until it has been decompressed. So a caller starts
//! with the budget that its thread can afford and, if that runs out, repeats the operation on a
//! thread that can afford more. One unit is the cost of decompressing one byte of LZ4: roughly a
//! quarter of a nanosecond.

use super::batch::Compression;

/// Parsing one record, without its headers.
pub(super) const RECORD: u64 = 64;
/// Parsing one record header.
pub(super) const HEADER: u64 = 16;
/// Setting up a decoder.
const DECODER: u64 = 16 << 10;

/// A budget, and what has been spent of it.
#[derive(Clone, Debug)]
pub struct Work {
    limit: u64,
    spent: u64,
    decompressed: usize,
}

/// The budget ran out. The operation had no effect and can be repeated with a larger budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverBudget;

impl Work {
    /// A budget of `units`.
    #[must_use]
    pub fn new(units: u64) -> Self {
        Self { limit: units, spent: 0, decompressed: 0 }
    }

    /// A budget that never runs out.
    #[must_use]
    pub fn unlimited() -> Self {
        Self::new(u64::MAX)
    }

    /// Units spent so far, including those that did not fit.
    #[must_use]
    pub fn spent(&self) -> u64 {
        self.spent
    }

    /// Whether an operation has failed for lack of budget.
    #[must_use]
    pub fn is_exceeded(&self) -> bool {
        self.spent > self.limit
    }

    /// Bytes decompressed so far.
    pub fn decompressed(&self) -> usize {
        self.decompressed
    }

    #[inline]
    pub(super) fn spend(&mut self, units: u64) -> Result<(), OverBudget> {
        self.spent = self.spent.saturating_add(units);
        if self.is_exceeded() { Err(OverBudget) } else { Ok(()) }
    }

    /// Pays in advance for a decoder that reads `input` bytes: empty blocks take time although they
    /// yield nothing.
    pub(super) fn start_decoder(
        &mut self,
        codec: Compression,
        input: usize,
    ) -> Result<(), OverBudget> {
        let per_byte = match codec {
            Compression::None | Compression::Snappy | Compression::Lz4 => 1,
            Compression::Zstd => 4,
            Compression::Gzip => 32,
        };
        self.spend(DECODER + input as u64 * per_byte)
    }

    /// Pays for `bytes` that a decoder has yielded.
    pub(super) fn decompress(
        &mut self,
        codec: Compression,
        bytes: usize,
    ) -> Result<(), OverBudget> {
        let per_byte = match codec {
            Compression::None | Compression::Snappy | Compression::Lz4 => 1,
            Compression::Zstd => 2,
            Compression::Gzip => 4,
        };
        self.decompressed += bytes;
        self.spend(bytes as u64 * per_byte)
    }

    /// Pays in advance for compressing `bytes`.
    pub(super) fn compress(
        &mut self,
        codec: Compression,
        level: Option<i32>,
        bytes: usize,
    ) -> Result<(), OverBudget> {
        let per_byte = match (codec, level) {
            (Compression::None, _) => 2,
            (Compression::Snappy | Compression::Lz4, _) => 8,
            (Compression::Zstd, None | Some(..=3)) => 16,
            (Compression::Gzip, _) | (Compression::Zstd, Some(4..=12)) => 128,
            (Compression::Zstd, Some(13..)) => 2048,
        };
        self.spend((bytes as u64).saturating_mul(per_byte))
    }
}
