//! A healthy cluster of three nodes on the mesh, for the sequences of `klamm_spec`.

use crate::run::damage::cluster::Cluster;
use crate::workload::script::ScriptTransport;
use crate::world::actor::ClientId;
use std::time::Duration;

/// With these, the nodes are the super user and clients are subject to ACLs.
const PROPERTIES: &[(&str, &str)] = &[
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("allow.everyone.if.no.acl.found", "true"),
    ("super.users", "User:ANONYMOUS"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("group.min.session.timeout.ms", "100"),
    ("offsets.topic.num.partitions", "3"),
    ("share.coordinator.state.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "3"),
    ("internal.metadata.log.segment.bytes", "65536"),
];
/// Enough virtual time for the brokers to register.
const STARTUP: Duration = Duration::from_secs(8);
/// The limit for a client, in virtual time.
pub(crate) const LIMIT: Duration = Duration::from_secs(1200);

/// Starts a cluster, and runs one client on it. Also returns the invariants that the cluster
/// violated.
pub(crate) fn simulate<T: 'static>(
    seed: u64,
    client: impl AsyncFnOnce(ScriptTransport) -> T + 'static,
) -> (T, Vec<String>) {
    let mut cluster = Cluster::with_properties(seed, PROPERTIES);
    cluster.sleep(STARTUP);
    let result = cluster.client_within(LIMIT, async |script| {
        Box::pin(client(ScriptTransport::new(script, ClientId(1), 1))).await
    });
    (result, cluster.mesh.oracle().take_violations())
}

#[cfg(test)]
mod tests;
