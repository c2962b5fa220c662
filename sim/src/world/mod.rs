//! The nodes' environment on both tiers: disks, the client interface, application processes, random
//! decisions and the trace.

pub(crate) mod actor;
pub(crate) mod bucket;
pub mod decisions;
pub mod disk;
pub(crate) mod health;
pub(crate) mod process;
pub mod trace;
