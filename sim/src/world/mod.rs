//! What surrounds the nodes on both tiers: disks, the interface of clients, application processes,
//! random decisions and the trace.

pub(crate) mod actor;
pub(crate) mod bucket;
pub mod chance;
pub mod disk;
pub(crate) mod health;
pub(crate) mod process;
pub mod trace;
