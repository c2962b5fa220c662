//! The consumer group workload: members, the observed history of each group, and the final check
//! that groups settle.

pub mod ledger;
pub mod member;
pub(super) mod offset_monitor;
pub mod ownership;
pub mod quirks;
pub mod spans;
pub(super) mod stability;
pub mod tap;

pub use ledger::Ledger;
