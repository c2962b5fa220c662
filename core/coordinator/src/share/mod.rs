//! Share partitions (KIP-932): the progress of one share group in one partition.
//!
//! The partition's leader keeps a [`Window`] of the records in flight, with their locks. A
//! [`ShareCoordinator`] stores what must survive the leader. The membership of share groups is in
//! `crate::groups`. docs/internals/adr/0022 gives the reasons for the design.

mod coordinator;
mod counts;
pub mod protocol;
mod shard;
mod state;
#[cfg(test)]
mod tests;
mod window;

pub use coordinator::ShareCoordinator;
pub use counts::Counts;
pub use state::{ShareKey, State, StateOp, StateResult};
pub use window::{Demand, FailedRecord, Holder, Span, Window};
