//! The controller: the metadata log's records, the image built from them, and plans that turn
//! requests into new records.
//!
//! A plan is computed from an image and appended to the log. It takes effect when it is committed,
//! that is, synced by a majority of the voters.
//!
//! ```text
//!   liveness (soft state, clock) ─┐
//!   requests ─────────────────────┼─► Planner ─► draft ─► change ─► records ─► image + index
//! ```
//!
//! `change.rs` computes every partition change; `fence.rs` applies a broker's state change to its
//! partitions.

mod agreement;
pub mod alter_configs;
pub mod balance;
pub mod bootstrap;
pub mod change;
mod clear_elr;
mod cordon;
pub mod create_partitions;
pub mod create_topics;
pub mod delete_topics;
mod demotion;
pub mod directories;
mod draft;
pub mod elect;
pub mod features;
pub mod fence;
pub mod image;
mod index;
mod internal_topics;
pub mod isr;
mod kafka_nodes;
pub mod lists;
pub mod liveness;
mod log_ends;
mod node_settings;
pub mod partition;
mod pending;
pub mod placement;
pub mod plan;
pub mod preserved;
pub mod reassign;
pub mod record;
pub mod register;
pub mod registration;
mod repair;
mod replication_defaults;
pub mod resource;
pub mod security;
pub mod snapshot;
mod tiering;

pub use agreement::Agreement;
pub use change::Election;
pub use cordon::is_cordon;
pub use demotion::DirCondition;
pub use demotion::{Demoted, Demotions, DirReport, HealthReport, SLOWER_BY};
pub use draft::directory;
pub use image::{Change, Image, ReplayError};
pub use kafka_nodes::is_kafka;
pub use liveness::Liveness;
pub use log_ends::{Conflict, LogDefect, LogEnd, LogEnds};
pub use node_settings::NodeSettings;
pub use pending::{CommitId, Committed, Controller};
pub use plan::{ApiError, Plan, Planner};
pub use record::{Entry, Record};
pub use replication_defaults::DEFAULT_REPLICAS;
pub use tiering::bucket_feature;

#[cfg(test)]
mod tests;
