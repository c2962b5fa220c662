//! What the broker's tables hold for connections, so that a simulation can check that nothing
//! outlives its connection.

use crate::broker::Broker;
use crate::broker::context::LOCAL;
use crate::broker::view::View;
use klamm_protocol::id::ConnId;

impl<'a> View<'a> {
    /// The open connections.
    pub fn connections(&self) -> impl Iterator<Item = ConnId> + use<'a> {
        self.broker().api.connections.connections()
    }

    /// The name of each table that has entries for connections, and the connection of each entry.
    #[must_use]
    pub fn connection_tables(&self) -> Vec<(&'static str, Vec<ConnId>)> {
        let Broker { api, controller, .. } = self.broker();
        let of_leaders = self
            .partitions()
            .filter_map(|p| p.leader())
            .flat_map(|leader| leader.fetches.iter().chain(&leader.replica_fetches));
        let of_followers =
            self.partitions().filter_map(|p| p.follower()).flat_map(|follower| &follower.fetches);
        let mut tables: Vec<(&'static str, Vec<ConnId>)> = vec![
            ("sessions", api.authentication.connections().collect()),
            ("admission", api.admission.connections().collect()),
            ("forwarded requests", api.forwarder.connections().collect()),
            ("waits for logs", api.log_gate.connections().collect()),
            ("produce requests", api.produce.connections().collect()),
            ("fetch requests", api.fetch.connections().collect()),
            ("fetch watchers", of_leaders.chain(of_followers).map(|token| token.conn).collect()),
            (
                "share sessions",
                api.share.connections().chain(api.share_offsets.connections()).collect(),
            ),
            ("offset lookups", api.list_offsets.connections().collect()),
            ("record deletions", api.delete_records.connections().collect()),
            ("metadata requests", api.topic_metadata.connections().collect()),
            ("producer id requests", api.producer_ids.connections().collect()),
            ("transaction requests", api.transactions.connections().collect()),
            ("marker requests", api.markers.connections().collect()),
            ("transaction verifications", api.verifier.connections().collect()),
            ("client metrics", api.client_metrics.connections().collect()),
            ("controller proposals", controller.connections().collect()),
        ];
        tables.iter_mut().for_each(|(_, entries)| entries.retain(|conn| *conn != LOCAL));
        tables
    }
}
