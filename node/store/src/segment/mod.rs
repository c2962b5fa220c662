//! Segments: their indexes, reading their batches, the cache of open files, and the segments of one
//! log.

pub(super) mod cache;
pub(super) mod cursor;
pub(super) mod decode;
pub(super) mod index;
pub(super) mod layout;
pub(super) mod retired;
pub(super) mod segments;
pub(super) mod window;
pub(super) mod write_times;
