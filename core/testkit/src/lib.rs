//! What tests and exhaustive models put around the core's state machines: a [`store`] for brokers,
//! requests to [`produce`] with, and a [`quorum`] node with its disk.
//!
//! The node does not depend on it. It does not depend on the broker, whose unit tests use it.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod produce;
pub mod quorum;
pub mod store;
