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

/// Runs `work`, and returns the message of its panic as an error.
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        text.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default().to_owned()
    })
}
