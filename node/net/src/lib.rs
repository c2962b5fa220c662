//! What any program needs to talk to a cluster: properties files, TLS, OAuth tokens, framing,
//! outgoing connections with their login, and the drivers of the clients.
//!
//! It never runs a broker, prints a secret, or falls back to plaintext.
#![deny(unsafe_code)]
#![warn(missing_docs)]

pub mod buffer_pool;
pub mod client;
pub mod config;
pub mod connector;
pub mod distrust;
pub mod framing;
pub mod in_flight;

#[cfg(feature = "http")]
pub mod http_client;
#[cfg_attr(not(feature = "http"), path = "oauth/unavailable.rs")]
pub mod oauth;
#[cfg_attr(not(feature = "http"), path = "tls/unavailable.rs")]
pub mod tls;
