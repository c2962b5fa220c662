//! The klamm node: listeners, peer connections, file storage and configuration.
//!
//! This crate performs the I/O for `klamm_core`, which holds all replication and group logic. The network, files and time are reached only
//! through [`net`], [`fs`] and [`clock`], so the same node runs on tokio and in the simulator.
#![deny(unsafe_code)]

mod bootstrap;
#[cfg(feature = "http")]
#[doc(hidden)]
pub mod cli;
pub mod client;
pub mod config;
#[cfg(feature = "http")]
mod monitoring;
mod network;
pub mod remote;
pub mod security;
mod server;
pub mod store;
mod sys;
mod telemetry;

pub use bootstrap::{identity, initial_voters as founding, preflight};
#[cfg(feature = "http")]
pub use monitoring::{http, lag, status};
#[doc(hidden)]
pub use network::peer::versions::PeerVersions;
pub use server::node::{Node, Sizes, Stopped, StoreTask, Viewer, World};
pub use server::observer;
pub use sys::{clock, descriptors, fs, net};
pub use telemetry::{latency as meter, logging};
