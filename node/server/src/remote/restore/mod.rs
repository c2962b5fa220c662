//! Gives a running cluster the topics, records and group offsets that another cluster left in the
//! same bucket (docs/internals/adr/0024).
//!
//! ```text
//!   plan, verify ──► create the topics ──► commit the groups' offsets ──► copy each partition's segments, then its manifest ──► wait for the leaders
//! ```
//!
//! A restored partition serves nothing until its manifest exists. Every step skips what is done, so
//! a failed or interrupted restore is resumed by making a new [`Plan`]. The source's folder is only
//! read. The plan makes the decisions, and this module the requests.

mod cluster;
mod plan;
mod run;
mod source;
mod store;
mod verify;

pub use klamm_log::restore::{Error, Options, Plan, Topic};
pub use plan::plan;
pub use run::run;
