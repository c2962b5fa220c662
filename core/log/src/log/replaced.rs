//! The segments that a store keeps when a log restarts. They may have the only intact copy of a
//! batch until the log has replicated it again.
//!
//! The broker and the store refer to them by a path that is not a file. `StoreOp::Remove` deletes
//! the segments that it names, and `FoundDir::saved` has the path of [`ALL`] for each log that may
//! have some.

use klamm_protocol::id::Offset;

/// An offset above all segments.
pub const ALL: Offset = Offset(i64::MAX);
const SUFFIX: &str = ".replaced";

/// The path for the replaced segments in `folder` that end at or below `offset`.
#[must_use]
pub fn path(folder: &str, offset: Offset) -> String {
    format!("{folder}/{offset}{SUFFIX}")
}

/// The folder and offset in such a path.
#[must_use]
pub fn parse(path: &str) -> Option<(&str, Offset)> {
    let (folder, offset) = path.strip_suffix(SUFFIX)?.split_once('/')?;
    Some((folder, Offset(offset.parse().ok()?)))
}
