//! Deterministic simulation of whole klamm nodes, from a seed.
//!
//! A seed becomes a `plan`. A runner (`run`) builds its `cluster` in a simulated `world`, and
//! starts its `workload`. The oracle (`check`) compares what the nodes do with `klamm_spec`, and a
//! `report` shows the result.
//!
//! Applications use only [`app`]. The other modules are public for this crate's binary and tests.
#![warn(missing_docs)]

pub mod app;
#[doc(hidden)]
pub mod check;
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod cluster;
#[doc(hidden)]
pub mod plan;
mod random;
#[doc(hidden)]
pub mod report;
#[doc(hidden)]
pub mod run;
mod scenario;
#[doc(hidden)]
pub mod workload;
#[doc(hidden)]
pub mod world;

/// Compiles the Rust in the manual.
#[cfg(doctest)]
#[doc = include_str!("../../docs/testing/applications.md")]
struct Manual;
