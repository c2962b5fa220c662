//! The one integration-test binary of `klamm-core`.

mod admin;
mod bench;
mod cluster;
mod disk_space;
mod frames;
mod gauges;
mod groups;
mod log;
mod news;
mod replication;
mod snapshots;
mod trio;
