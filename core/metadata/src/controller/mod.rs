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
mod balance;
pub mod bootstrap;
mod change;
mod clear_elr;
mod cordon;
mod create_partitions;
mod create_topics;
mod delete_topics;
mod demotion;
mod directories;
mod draft;
mod elect;
pub mod features;
mod fence;
pub mod image;
mod index;
mod internal_topics;
mod isr;
mod kafka_nodes;
pub mod lists;
mod liveness;
mod log_ends;
mod node_settings;
mod partition;
mod pending;
mod placement;
mod plan;
mod preserved;
mod reassign;
pub mod record;
mod register;
mod registration;
pub mod releases;
mod repair;
mod replication_defaults;
mod resource;
pub mod security;
pub mod snapshot;
mod tiering;

pub use agreement::Agreement;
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
pub use preserved::Preserved;
pub use record::Record;
pub use replication_defaults::DEFAULT_REPLICAS;
pub use tiering::bucket_feature;

#[cfg(test)]
mod tests;
