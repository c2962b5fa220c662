//! The node's integration tests, in one binary.

mod clients;
mod dirs;
mod disk;
mod heavy_clients;
mod lag;
mod node;
mod status;
mod store;
