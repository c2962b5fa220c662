//! The released types and functions that cannot grow, as adapters over the current ones (docs/adr/0010).
//!
//! Other modules only re-export them at their released paths. Functions are `#[inline]`, so only a program that calls them compiles them.

pub(crate) mod broker;
pub(crate) mod client;
pub(crate) mod codec;
pub(crate) mod coordinator;
mod envelope;
pub mod extension;
pub(crate) mod log;
pub(crate) mod messages;
pub(crate) mod mutant;
pub(crate) mod quorum;
pub(crate) mod store;
