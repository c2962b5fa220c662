//! Deterministic simulation of whole klamm nodes, from a seed.
//!
//! A seed becomes a [`plan`]. A runner ([`run`]) builds its [`cluster`] in a simulated world, and
//! starts its [`workload`]. The oracle ([`check`]) compares what the nodes do with a [`model`], and
//! a [`report`] shows the result.
#![warn(missing_docs)]

pub mod app;
pub mod check;
#[doc(hidden)]
pub mod cli;
pub mod cluster;
mod model;
pub mod plan;
mod random;
pub mod report;
pub mod run;
pub mod workload;
pub mod world;

/// Compiles the Rust in the manual.
#[cfg(doctest)]
#[doc = include_str!("../../docs/testing/applications.md")]
struct Manual;
