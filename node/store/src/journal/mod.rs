//! The files of a directory's write-ahead journal (docs/internals/adr/0014): their format, their
//! replay at startup, and the appends that wait for them. `commit` decides when they are written.

mod counters;
pub(super) mod frame;
mod leftovers;
mod overlay;
mod reader;
mod replay;
mod staging;

pub use counters::JournalCounters;
pub use frame::JOURNAL_FILES;
pub(crate) use leftovers::{Leftovers, is_journal_file, journal_files};
pub(crate) use overlay::Overlay;
pub(crate) use replay::{remove, replay};
pub(crate) use staging::{Staging, StagingLimits};
