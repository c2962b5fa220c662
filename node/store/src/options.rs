//! The settings of the store.

/// What an operator may set.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Bytes between two index entries (`index.interval.bytes`).
    pub index_interval_bytes: u64,
    /// The index files of the active segment are written when so many entries wait: a reader of the
    /// files lags behind, nothing else does.
    pub index_run: usize,
    /// How many files are cached, synced or not. The bounds on concurrent reads, syncs and
    /// truncations follow from it.
    pub open_files: usize,
    /// How many logs are recovered at once.
    pub recoveries: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self { index_interval_bytes: 4096, index_run: 64, open_files: 512, recoveries: 8 }
    }
}
