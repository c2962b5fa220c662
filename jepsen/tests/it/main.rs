//! The library's integration tests: hand-made histories, generated ones, and what it takes to break them.

mod broken;
mod by_hand;
mod cli;
mod compat;
mod dice;
mod dsl;
mod fuzz;
mod generated;
mod model;
mod original;
mod search;
mod wild;
