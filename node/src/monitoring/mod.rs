//! The HTTP server, and what it serves: a node's health and metrics, the metrics of its clients,
//! and the lag monitor.

mod clients;
pub mod http;
pub mod lag;
pub mod status;
