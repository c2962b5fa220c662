//! The one integration-test binary of `klamm-core`.

mod admin;
mod bench;
mod cluster;
mod frames;
mod gauges;
mod groups;
mod log;
mod news;
mod produce_gate;
mod replication;
mod snapshots;
mod trio;
