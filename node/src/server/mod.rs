//! A running node: its listeners, its client connections, and the loop that drives the broker.

mod acceptor;
mod connection;
mod connection_limits;
mod driver;
pub(crate) mod node;
pub mod observer;
mod outcomes;
mod slow_lane;
mod storage;
