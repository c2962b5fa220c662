//! The `klamm` program: its commands, its HTTP server and the lag monitor.
//!
//! It never decides about logs or groups. For applications, it exports [`client`] and [`clock`].
#![deny(unsafe_code)]
#![warn(missing_docs)]

mod brokers;
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod monitoring;

pub use klamm_net::client;
pub use klamm_sys::clock;
