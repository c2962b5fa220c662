//! The library's integration tests: small histories, generated ones, and what it takes to break
//! them.

mod broken;
mod by_hand;
mod dice;
mod dsl;
mod generated;
mod model;
mod original;
mod search;
mod wild;
