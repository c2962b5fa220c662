//! The simulator's integration tests, in one binary.

mod app;
mod compat;
mod model;
mod nested;
mod report;
mod seeds;
mod store;
mod tidy;
