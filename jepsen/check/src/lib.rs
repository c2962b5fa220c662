//! Histories, workload generators and consistency checkers for Kafka-like logs, after Jepsen's
//! kafka workload.
//!
//! It uses only what clients observe. It has no access to broker state, opens no socket and reads
//! no clock.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod check;
pub mod edn;
pub mod history;
pub mod workload;
