//! The lag monitor: polls clusters periodically and serves Burrow's HTTP API. [`klamm_client::lag`]
//! evaluates consumer status.

mod answers;
mod api;
mod commits;
pub mod config;
mod file;
mod hook;
mod keep;
mod mail;
mod metrics;
pub mod notifier;
mod routes;
mod section;
mod security;
mod template;
mod turns;
mod watch;

pub use config::Config;
pub use file::ConfigFile;
pub use hook::Alerter;
pub use watch::{Monitor, Watcher, monitor, secured_monitor};
