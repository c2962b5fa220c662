//! The log line for deleted segments.

use klamm_core::id::Offset;
use std::fmt::Display;

/// Segments per line.
const LISTED_MAX: usize = 50;

/// Logs that the segments with these base offsets are about to be deleted.
pub(crate) fn log_deletion(folder: &str, bases: impl IntoIterator<Item = Offset>, reason: impl Display) {
    let bases: Vec<String> = bases.into_iter().map(|base| base.to_string()).collect();
    for bases in bases.chunks(LISTED_MAX) {
        tracing::info!("{folder}: deleting segment{} {}: {reason}", if bases.len() == 1 { "" } else { "s" }, bases.join(", "));
    }
}
