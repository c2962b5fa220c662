//! The settings of the store.

/// How a store works.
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
    /// The size limit of each directory's journal, through which syncs of small appends share one
    /// disk write. 0 turns the journal off.
    pub journal_bytes: u64,
    /// Keys the journal's frames and compaction's hashes. Clients must not be able to predict it.
    pub salt: u64,
    /// When deleted segments are closed.
    pub space_policy: SpacePolicy,
}

impl Options {
    /// Kafka's index interval and delete delay, and no journal.
    pub const DEFAULT: Self = Self {
        index_interval_bytes: 4096,
        index_run: 64,
        open_files: 512,
        recoveries: 8,
        journal_bytes: 0,
        salt: 0,
        space_policy: SpacePolicy::new(0, 60_000),
    };

    /// The size limit of each of the two journal files.
    pub(crate) fn journal_file_bytes(&self) -> u64 {
        self.journal_bytes / 2
    }
}

impl Default for Options {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// When deleted segments are closed even though a response still refers to them.
#[derive(Clone, Copy, Debug)]
pub struct SpacePolicy {
    /// At once, when fewer bytes than this are free.
    reserve_bytes: u64,
    /// Otherwise after this many checks.
    delay_checks: u64,
}

impl SpacePolicy {
    /// `delete_delay_ms` is `log.segment.delete.delay.ms`.
    pub const fn new(reserve_bytes: u64, delete_delay_ms: i64) -> Self {
        let delay_checks =
            if delete_delay_ms > 0 { delete_delay_ms.unsigned_abs() / 1_000 } else { 0 };
        Self { reserve_bytes, delay_checks }
    }

    pub(crate) fn is_low(self, free: u64) -> bool {
        free < self.reserve_bytes
    }

    pub(crate) fn reserve_bytes(self) -> u64 {
        self.reserve_bytes
    }

    pub(crate) fn delay_checks(self) -> u64 {
        self.delay_checks
    }
}
