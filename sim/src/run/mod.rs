//! Runs plans: a runner for each tier, the phases that they share, and the searches that are built
//! on them.

pub(crate) mod conformance;
pub mod damage;
mod injection;
#[cfg(madsim)]
pub mod madsim;
mod mesh;
mod offline;
mod phases;
pub mod shrink;
pub mod tape;

pub use mesh::apps::Ended;
pub(crate) use mesh::apps::{Apps, run_apps};
pub(crate) use mesh::large::{Size, run_large};
pub use mesh::run_plan;
pub(crate) use mesh::scenario::{ScenarioRun, run_scenario};
pub(crate) use mesh::{run_with_features, wait_for};
