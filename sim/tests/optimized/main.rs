//! The tests that are slow unless optimized, or that need the madsim tier. `cargo sim-test` builds
//! them like `cargo sim`, and `cargo test` runs that command.

mod app;
mod commands;
mod model;
mod report;
mod scenario;
mod store;
