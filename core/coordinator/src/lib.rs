//! The group, transaction and share coordinators. Each plans records for a request, replays them,
//! and responds once they are committed.
//!
//! It never appends to a log itself, and never responds from state that could be lost.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod groups;
pub mod runtime;
pub mod share;
mod topics;
pub mod transaction;

pub use topics::Topics;
