//! Simulated clusters. The mesh drives cores and stores with its own event loop.

pub(crate) mod delays;
pub(crate) mod identities;
pub mod link;
pub mod mesh;
pub mod node;
pub mod pace;
mod peers;
