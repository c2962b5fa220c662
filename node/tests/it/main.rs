//! The node's integration tests, in one binary.

mod chaos;
mod clients;
mod cluster_commands;
mod commands;
mod compat;
mod container;
mod dirs;
mod disk;
mod docs;
mod dynamic_config;
mod heavy_clients;
mod lag;
mod lag_transactions;
mod limits;
mod node;
mod notifiers;
mod operations;
mod preflight;
mod process;
mod properties;
mod repair;
mod resources;
mod security;
mod status;
mod store;
mod transaction_commands;
