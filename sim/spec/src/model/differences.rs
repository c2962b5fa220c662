//! The cases in which klamm differs from Kafka on purpose. The manual documents each of them.

use super::Model;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Difference {
    // Logs and transactions.
    /// A fetch that reaches its byte limit ends at a batch boundary.
    WholeBatches,
    // Groups.

    // Administration.
}

impl Model {
    /// Whether the broker has this difference, that is, whether it is klamm. The argument names the reason at the call site.
    pub(crate) fn differs(&self, _: Difference) -> bool {
        self.cluster.broker_configs.contains_key("log.durability")
    }
}
