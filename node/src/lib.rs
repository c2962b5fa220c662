//! The klamm node: listeners, peer connections, file storage and configuration.
//!
//! This crate performs the I/O for `klamm_core`, which holds all replication and group logic. The network, files and time are reached only
//! through [`net`], [`fs`] and [`clock`], so the same node runs on tokio and in the simulator.
#![deny(unsafe_code)]

mod asks;
mod audit;
#[cfg(feature = "http")]
mod background;
mod blocking;
pub mod client;
pub mod clock;
pub mod config;
mod conn;
mod connection_limits;
pub mod descriptors;
mod dial;
mod driver;
mod fairness;
pub mod founding;
mod frames;
pub mod fs;
#[cfg(feature = "http")]
pub mod http;
pub mod identity;
#[cfg(feature = "http")]
pub mod lag;
mod listen;
pub mod logging;
mod memory;
pub mod meter;
pub mod net;
mod node;
#[cfg_attr(not(feature = "http"), path = "oauth/unavailable.rs")]
mod oauth;
pub mod observer;
mod offload;
mod peer;
mod pool;
pub mod preflight;
mod quota;
mod random;
pub mod security;
#[cfg(feature = "http")]
pub mod status;
pub mod store;
mod sys;
#[cfg_attr(not(feature = "http"), path = "tls/unavailable.rs")]
mod tls;

pub use node::{Node, Sizes, Stopped, StoreTask, Viewer, World};
