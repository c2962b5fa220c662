//! The released items that have the core's released types in their signatures, as adapters over the current ones (docs/adr/0010).
//!
//! Other modules only re-export them at their released paths. Functions are `#[inline]` or generic, so only a program that calls them compiles them.

pub(crate) mod admin;
pub(crate) mod client;
mod meter;
pub(crate) mod observer;
pub(crate) mod store;
