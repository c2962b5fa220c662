//! Tables that are records in a log, not requests.

pub mod consumer;
pub mod control;
pub mod coordinator;
pub mod dead_letter;
pub mod marker;
pub mod metadata;
pub mod raft;
pub mod security;
// `message!` declares public types.
#[allow(unreachable_pub)]
pub mod share;
#[allow(unreachable_pub)]
pub mod streams;
pub mod transaction;
