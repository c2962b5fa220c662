//! Deterministic simulation of whole klamm nodes, from a seed.
//!
//! A seed becomes a [`plan`]. A runner ([`run`]) builds its [`cluster`] in a simulated world, and starts its [`workload`]. The oracle ([`check`])
//! compares what the nodes do with a [`model`], and a [`report`] shows the result.

pub mod app;
pub mod check;
#[doc(hidden)]
pub mod cli;
pub mod cluster;
pub mod model;
pub mod plan;
mod random;
pub mod report;
pub mod run;
mod show;
pub mod workload;
mod world;

pub use check::derived;
pub use report::outcome;
pub use run::{damage, shrink, tape};
pub use world::{chance, disk, trace};
