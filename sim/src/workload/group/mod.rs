//! The consumer group workload: members, the observed history of each group, and the final check
//! that groups settle.

pub mod holdings;
pub mod ledger;
pub mod member;
pub mod onlooker;
pub mod quirks;
pub mod spans;
pub mod tap;
pub mod watch;

pub use ledger::Ledger;
