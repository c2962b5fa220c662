//! The logic of klamm as sans-IO state machines: the Kafka codec, log, replication, metadata quorum, controller, group coordinator and
//! clients.
//!
//! This crate uses no sockets, files, clocks, threads, tasks or global randomness. Callers pass in inputs and the time, and carry out the
//! effects that it returns. That lets the same code run in the `klamm` node and in the deterministic simulator.
#![forbid(unsafe_code)]

pub mod broker;
pub mod client;
#[doc(hidden)]
pub mod collections;
pub mod config;
pub mod controller;
pub mod coordinator;
mod decode_errors;
pub mod error;
pub mod id;
pub mod invariant;
pub mod lag;
pub mod log;
mod net;
pub mod partition;
mod pattern;
pub mod probe;
pub mod protocol;
pub mod quorum;
mod region;
pub mod remote;
pub mod request;
pub mod restore;
pub mod rng;
pub mod security;
mod share;
pub mod store;
pub mod time;
mod transaction;
pub mod wire;
