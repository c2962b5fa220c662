//! The lag monitor: looks at clusters at an interval, and answers over HTTP as Burrow does. What a consumer's commits mean is judged in
//! [`klamm_core::lag`].

mod answers;
mod api;
mod commits;
pub mod config;
mod file;
mod hook;
mod keep;
mod look;
mod mail;
mod metrics;
pub mod notifier;
pub mod owners;
mod routes;
mod section;
mod template;
mod watch;

pub use config::Config;
pub use file::ConfigFile;
pub use hook::Bell;
pub use watch::{Monitor, Watcher, monitor};
