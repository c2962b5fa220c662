//! Configuration keys under Kafka's names, their validation, and their precedence.
//!
//! Each key is one row of [`keys`], [`topic_keys`] or [`group_keys`], and code reads it through
//! the constant that the row generates.
//!
//! This crate never reads a file or the environment: the node does, and passes the broker a
//! [`BrokerConfig`].
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod bounded;
pub mod broker;
pub mod client_metrics;
pub mod connections;
pub mod consumer_groups;
pub mod dynamic;
mod endpoint;
pub mod group;
pub mod group_keys;
pub mod ineffective;
pub mod key;
pub mod keys;
pub mod known;
pub mod layers;
mod limit_keys;
pub mod limits;
pub mod protective;
pub mod quorum;
pub mod remote;
pub mod security;
pub mod share;
pub mod streams;
pub mod table;
pub mod topic;
pub mod topic_keys;
mod topic_values;

pub use broker::{BrokerConfig, Durability, LogDir};
pub use consumer_groups::ConsumerGroups;
pub use endpoint::Endpoint;
pub use key::{Class, InvalidValue, Key, Kind, Valid, Value};
pub use known::class;
pub use layers::{Layers, Source, Synonym};
pub use quorum::{QuorumConfig, Roles};
pub use table::{BrokerKey, ValueType};
pub use topic::TopicConfig;

/// The properties that are explicitly set for one resource, by name.
pub type Properties = std::collections::BTreeMap<String, String>;

/// The entries of `after` that are new or have another value. Only these are validated: another
/// release or other defaults may have allowed the rest.
pub fn changed(before: &Properties, after: &Properties) -> Properties {
    let changed = after.iter().filter(|(name, value)| before.get(*name) != Some(value));
    changed.map(|(name, value)| (name.clone(), value.clone())).collect()
}
