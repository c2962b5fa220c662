//! The HTTP server, and what it serves: a node's health and metrics, and the lag monitor.

pub mod http;
pub mod lag;
pub mod status;
