//! One partition's log as a state machine: offsets, segments, epochs, producers and compaction, the
//! roles of its replicas, and its objects in a bucket. It also defines the operations of the store.
//!
//! It never touches a disk or a bucket, and does not know the cluster's metadata.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod files;
pub mod log;
pub mod partition;
pub mod remote;
pub mod restore;

pub use log::store;
