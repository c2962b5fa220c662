//! The names that are the same in every plan. Nodes are configured with them, and workloads use
//! them in requests.

use klamm_config::Endpoint;

/// The cluster id.
pub(crate) const CLUSTER: &str = "klamm-simulation-00000";

/// The log directories of a node; a node with one disk has only the first.
pub(crate) const LOG_DIRS: [&str; 2] = ["/data", "/more"];

/// A node's controller listener.
pub(crate) fn controller_endpoint(node: u32) -> Endpoint {
    Endpoint {
        name: "CONTROLLER".to_owned(),
        host: format!("node-{node}"),
        port: 9093,
        security: 0,
    }
}
