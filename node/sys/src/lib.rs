//! The operating system: sockets, files, time, randomness, threads, resource limits and the log.
//!
//! It never makes a decision about a request. It is the only crate of the node that uses
//! `cfg(madsim)`.
#![deny(unsafe_code)]
#![warn(missing_docs)]

#[cfg(feature = "http")]
pub mod background;
pub mod blocking;
pub mod bulk;
pub mod clock;
pub mod descriptors;
pub mod fs;
pub mod host;
pub mod latency;
pub mod limiter;
pub mod logging;
pub mod memory;
pub mod net;
pub mod offload;
pub mod random;
mod syscalls;
mod thread_group;
pub mod wait;
