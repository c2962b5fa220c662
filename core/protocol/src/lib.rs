//! Kafka's wire protocol and record format, and the vocabulary of all other crates: ids, error
//! codes, time, ordered collections, assignors, probes and mutants.
//!
//! It never holds the state of a broker or a client, and never trusts a length or a count that it
//! reads.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod address;
pub mod assign;
pub mod checksum;
#[expect(missing_docs, reason = "each method behaves like its namesake in `std`")]
pub mod collections;
pub mod error;
pub mod id;
pub mod pattern;
pub mod probe;
pub mod region;
pub mod request;
pub mod rng;
#[cfg(feature = "sim")]
pub mod testing;
pub mod time;
pub mod topic;
pub mod wire;

pub use wire::apis::{ApiKey, Call, Request, Response};
pub use wire::message::{
    RequestError, RequestHeader, decode_request, decode_response, encode_request, encode_response,
};
