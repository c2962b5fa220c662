//! The ports and listeners of a cluster with fault injection, or with clients on another host.
//!
//! With faults, clients reach each broker through a proxy. Brokers reach each other directly, on a
//! listener of their own.

use klamm_protocol::address::Address;
use std::net::{Ipv4Addr, SocketAddr};

const BEHIND_PROXY_ABOVE: u16 = 50;
const INTERNAL_ABOVE: u16 = 150;
const CONTROL_ABOVE: u16 = 200;

/// All addresses follow from the first client port.
#[derive(Clone, Copy, Debug)]
pub(in crate::cli::dev) struct Ports(pub(in crate::cli::dev) u16);

impl Ports {
    /// A node's `listeners`, without that of the controller.
    pub(in crate::cli::dev) fn listeners(self, node: i32, has_proxy: bool) -> String {
        let for_clients = if has_proxy {
            self.behind_proxy(node).to_string()
        } else {
            format!(":{}", self.proxy(node).port())
        };
        format!("PLAINTEXT://{for_clients},INTERNAL://{}", self.internal(node))
    }

    /// The properties that send clients to `host`, and other brokers to a listener of their own.
    pub(in crate::cli::dev) fn properties(
        self,
        node: i32,
        host: &str,
    ) -> [(&'static str, String); 3] {
        let for_clients = Address { host: host.to_owned(), port: self.proxy(node).port() };
        [
            (
                "advertised.listeners",
                format!("PLAINTEXT://{for_clients},INTERNAL://{}", self.internal(node)),
            ),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT".to_owned(),
            ),
            ("inter.broker.listener.name", "INTERNAL".to_owned()),
        ]
    }

    pub(super) fn proxy(self, node: i32) -> SocketAddr {
        self.address(node, 0)
    }

    pub(super) fn behind_proxy(self, node: i32) -> SocketAddr {
        self.address(node, BEHIND_PROXY_ABOVE)
    }

    pub(super) fn internal(self, node: i32) -> SocketAddr {
        self.address(node, INTERNAL_ABOVE)
    }

    pub(super) fn control(self) -> SocketAddr {
        self.address(1, CONTROL_ABOVE)
    }

    fn address(self, node: i32, above: u16) -> SocketAddr {
        (
            Ipv4Addr::LOCALHOST,
            self.0 + above + u16::try_from(node - 1).expect("node ids are small and start at 1"),
        )
            .into()
    }
}
