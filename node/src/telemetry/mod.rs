//! What the rest of the node reports to: the log and the latency histograms.

pub mod latency;
pub mod logging;
