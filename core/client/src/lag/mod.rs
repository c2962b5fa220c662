//! Consumer lag evaluation: Burrow's sliding window of commits, plus lag in time.
//!
//! [`Cluster`] holds the observed log end offsets, commits and partition owners of one cluster. It
//! does no I/O and takes the time as an argument. The rules match Burrow 1.9
//! (`core/internal/evaluator/caching.go`, `core/internal/storage/inmemory.go`), including edge
//! cases. Lag in time is klamm's addition. [`Poller`] gathers the observations.

mod cluster;
mod committed;
mod curve;
mod evaluate;
mod history;
pub mod notify;
pub mod owners;
mod poll;
mod polled;
#[cfg(test)]
mod recorded;
mod report;
mod saved_history;
#[cfg(test)]
mod tests;
mod window;

pub use cluster::{Cluster, Owner, Settings};
pub use committed::Committed;
pub use curve::TimeLag;
pub use history::Point;
pub use poll::{DENIED_PAUSE, PollResult, Poller};
pub use polled::{GroupObservation, Observation};
pub use report::{GroupReport, PartitionReport};
pub use saved_history::SavedHistory;
pub use window::Commit;

use klamm_protocol::id::Offset;

/// The status of a partition or a group, with Burrow's numbers. Greater is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// The group is unknown.
    NotFound = 0,
    /// The consumer is healthy.
    Ok = 1,
    /// Commits advance, but the lag never decreases; records were deleted before they were
    /// consumed; or there is lag and no commit yet.
    Warn = 2,
    /// At least one partition of the group is stopped, stalled or rewound.
    Err = 3,
    /// The partition has had no commit for longer than the time span of its window.
    Stop = 4,
    /// The partition's offset is committed repeatedly without advancing, or its owner has never
    /// committed.
    Stall = 5,
    /// The partition's committed offset decreased and has not recovered.
    Rewind = 6,
}

impl Status {
    /// The status number in Burrow's metrics.
    #[must_use]
    pub fn number(self) -> u8 {
        self as u8
    }

    /// The status name in Burrow's API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NotFound => "NOTFOUND",
            Self::Ok => "OK",
            Self::Warn => "WARN",
            Self::Err => "ERR",
            Self::Stop => "STOP",
            Self::Stall => "STALL",
            Self::Rewind => "REWIND",
        }
    }
}

/// The number of records from `committed` to `end`. End offsets are polled, so a commit may be
/// ahead of the newest known one. That counts as no lag.
fn lag(end: Offset, committed: Offset) -> u64 {
    u64::try_from(end.0.saturating_sub(committed.0)).unwrap_or(0)
}
