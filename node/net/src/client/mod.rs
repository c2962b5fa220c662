//! Clients of a cluster: a driver for the producer and consumer, and an admin client.

pub mod admin;
pub mod driver;
mod link;

pub use crate::connector::Connector;
pub use driver::Client;
