//! The operating system: sockets, files, time, randomness, threads and resource limits. Only these modules use `cfg(madsim)`.

#[cfg(feature = "http")]
pub(crate) mod background;
pub(crate) mod blocking;
pub(crate) mod bulk;
pub mod clock;
pub mod descriptors;
pub mod fs;
pub(crate) mod host;
pub(crate) mod limiter;
pub(crate) mod memory;
pub mod net;
pub(crate) mod offload;
pub(crate) mod random;
mod syscalls;
mod thread_group;
