//! Well-formed but extreme requests through a whole broker, from frame to frame, with allocations
//! counted per thread.

mod batches;
#[allow(dead_code, reason = "shared with the `it` binary, which uses all of it")]
#[path = "../it/bench.rs"]
mod bench;
mod consumer;
mod generate;
mod groups;
mod node;
mod property;
mod requests;
mod steps;
