//! Binds a node's HTTP port before the node starts.

use super::serve::LogDir;
use crate::monitoring::http;
use crate::monitoring::http::Protection;
use crate::monitoring::status::Status;
use anyhow::{Result, anyhow};
use klamm_metadata::security::AUTHORIZER;
use klamm_net::config::Config;
use klamm_protocol::address::Address;
use klamm_server::Node;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tracing::warn;

/// What the node shows, and where.
pub(super) struct Pages {
    status: Arc<Status>,
    address: String,
    server: JoinHandle<()>,
}

impl Pages {
    /// Listens, if the configuration asks for it: before the node starts, which may take long, so
    /// that it is seen to live.
    pub(super) async fn open(
        config: &Config,
        disks: &[LogDir],
        has_acls: bool,
    ) -> Result<Option<Self>> {
        let Some(at) = &config.http else { return Ok(None) };
        let cannot = |e| {
            anyhow!("cannot listen on `http.listen={at}`: {e}; use another port, or remove the key")
        };
        let protection = Protection::of_node(config)?;
        let listener = TcpListener::bind(at).await.map_err(cannot)?;
        let bound = listener.local_addr().map_err(cannot)?;
        let takes_logins = protection.has_logins()
            || config.given.get(AUTHORIZER).is_some_and(|class| !class.is_empty());
        if takes_logins && protection.scheme() == "http" && !bound.ip().is_loopback() {
            warn!("passwords reach the HTTP port unencrypted; set `http.ssl.enable=true`");
        }
        let address = format!("{}://{bound}", protection.scheme());
        let status = Arc::new(Status::new(disks, protection.clone(), has_acls));
        let server = tokio::spawn(http::serve_protected(listener, status.clone(), protection));
        Ok(Some(Self { status, address, server }))
    }

    /// The node runs. Its lag monitor connects to it as another broker would.
    pub(super) fn show(&self, config: &Config, node: &Node) {
        let (viewer, name) = (node.viewer(), &config.listeners.inter_broker);
        let bound = node
            .addresses()
            .iter()
            .find_map(|at| at.strip_prefix(name)?.strip_prefix("://")?.parse::<SocketAddr>().ok());
        let broker = bound.filter(|_| config.roles.broker).map(|bound| {
            // The certificate names the advertised host.
            let advertised = config
                .listeners
                .advertised
                .iter()
                .find(|it| it.name == *name && viewer.security().to_brokers().has_tls());
            let host = advertised.map(|it| {
                if it.host.is_empty() {
                    klamm_server::bootstrap::identity::host_name()
                } else {
                    it.host.clone()
                }
            });
            let port = advertised.map(|it| it.port).filter(|port| *port != 0);
            Address {
                host: host.unwrap_or_else(|| bound.ip().to_string()),
                port: port.unwrap_or(bound.port()),
            }
        });
        self.status.started(viewer, broker);
    }

    /// Stops listening, and returns when the port is free.
    pub(super) async fn close(self) {
        self.server.abort();
        drop(self.server.await);
    }

    /// Where it listens.
    pub(super) fn address(&self) -> &str {
        &self.address
    }
}
