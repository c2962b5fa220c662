//! The integration tests of `klamm-core`, except those that count allocations (`extreme`).

mod admin;
mod bench;
mod clocks;
mod cluster;
mod dead_letters;
mod disk_space;
mod features;
mod frames;
mod gauges;
mod group_acls;
mod groups;
mod invalid_entries;
mod limits;
mod log;
mod log_messages;
mod produce_gate;
mod replication;
mod responses;
mod security;
mod sessions;
mod settings;
mod snapshots;
mod streams;
#[expect(clippy::unwrap_used, reason = "a panic in a helper fails its test")]
mod transactions;
mod trio;
