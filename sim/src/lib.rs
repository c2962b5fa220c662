//! Deterministic simulation of whole klamm nodes, from a seed.

mod actor;
pub mod app;
mod by_offset;
pub mod chance;
pub mod check;
#[doc(hidden)]
pub mod cli;
pub mod cluster;
mod compat;
mod conformance;
pub mod damage;
pub mod derived;
pub mod disk;
mod finale;
mod group_deletions;
mod health;
pub mod model;
mod operation;
pub mod outcome;
pub mod plan;
mod process;
mod random;
mod recovery;
mod reference;
pub mod report;
pub mod run;
mod show;
pub mod shrink;
mod stage;
pub mod tape;
pub mod trace;
pub mod workload;
