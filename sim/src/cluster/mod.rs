//! Simulated clusters. The mesh drives cores and stores with its own event loop.

pub(crate) mod delays;
pub(crate) mod identities;
pub mod latency;
pub mod link;
pub mod mesh;
pub mod node;
mod peers;
mod timeline;
