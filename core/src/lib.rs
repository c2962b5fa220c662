//! The broker: one sans-IO state machine that joins the log, the metadata and the coordinators.
//!
//! It never uses a socket, file, clock, thread, task or global randomness. A driver passes in
//! inputs and the time, and carries out the effects, so the same code runs in the node and in the
//! simulator.
//!
//! It also re-exports the clients and the record format for applications.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod broker;

pub use klamm_client as client;
pub use klamm_protocol::{id, wire};
