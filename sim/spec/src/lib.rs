//! An executable specification of Kafka's client protocol.
//!
//! A seeded [`Sequence`] sends requests through a [`Transport`], and a model checks every field of
//! every response. Under faults, a [`Reference`] checks the responses to any client against all
//! states that the cluster may have been in. The model follows Apache Kafka's behavior, and shares
//! only the codec with klamm's broker. This crate does no I/O and reads no clock.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod checker;
mod client;
mod draw;
mod generate;
mod model;
pub mod reads;
mod sequence;
mod summary;
mod transport;

pub use client::Failure;
pub use model::history::{PendingRequest, Reference, Responder};
pub use model::register::Moment;
pub use sequence::{Report, Sequence};
pub use summary::Summary;
pub use transport::{Endpoint, LocalFuture, Transport};
