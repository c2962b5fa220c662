//! A running node: formatting and inspecting its directories, its listeners, its connections to
//! clients, peers and the bucket, and the loop that drives the broker.
//!
//! It never decides about a request, or times one out.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod acceptor;
pub mod bootstrap;
mod connection;
mod connection_limits;
mod driver;
mod node;
pub mod observer;
mod outcomes;
pub mod peer;
pub mod remote;
pub mod repair;
pub mod security;
mod slow_lane;
mod storage;

pub use node::{Node, Sizes, Stopped, StoreTask, Viewer, World};
