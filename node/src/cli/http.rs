//! Binds a node's HTTP port before the node starts.

use klamm::config::Config;
use klamm::fs::Disk;
use klamm::identity::NamedDisk;
use klamm::status::Status;
use klamm::{Node, http};
use klamm_core::client::io::Address;
use std::sync::Arc;
use tokio::net::TcpListener;

/// What the node shows, and where.
pub(super) struct Pages {
    status: Arc<Status>,
    address: String,
}

impl Pages {
    /// Listens, if the configuration asks for it: before the node starts, which may take long, so that it is seen to live.
    pub(super) async fn open(config: &Config, disks: &[NamedDisk<Disk>]) -> Result<Option<Self>, String> {
        let Some(at) = &config.http else { return Ok(None) };
        let cannot = |e| format!("cannot listen on `http.listen={at}`: {e}; use another port, or remove the key");
        let listener = TcpListener::bind(at).await.map_err(cannot)?;
        let address = format!("http://{}", listener.local_addr().map_err(cannot)?);
        let status = Arc::new(Status::new(disks));
        tokio::spawn(http::serve(listener, status.clone()));
        Ok(Some(Self { status, address }))
    }

    /// The node runs.
    pub(super) fn show(&self, config: &Config, node: &Node) {
        let at = node.addresses().first().filter(|_| config.roles.broker).and_then(|listener| listener.split_once("://"));
        let broker = at.and_then(|(_, at)| at.parse::<std::net::SocketAddr>().ok());
        self.status.started(node.viewer(), broker.map(|at| Address { host: at.ip().to_string(), port: at.port() }));
    }

    /// Where it listens.
    pub(super) fn address(&self) -> &str {
        &self.address
    }
}
