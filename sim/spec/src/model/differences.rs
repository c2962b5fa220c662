//! The cases in which klamm differs from Kafka on purpose. The manual documents each of them.

use super::Model;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Difference {
    // Logs and transactions.
    /// The response to an invalid batch may lack the log start offset.
    InvalidBatchLogStart,
    /// A revoked ACL is reported late for an idle partition of a fetch session.
    IdleSessionPartitions,
    /// A request waits for the markers of the previous transaction instead of failing at once.
    WaitsForMarkers,
    /// InitProducerId with a wrong epoch does not abort the ongoing transaction.
    StaleInitKeepsTransaction,
    /// A fetch that reaches its byte limit ends at a batch boundary.
    WholeBatches,
    // Groups.

    // Administration.
    /// DescribeConfigs refuses the repetitions of a resource.
    ConfigsDescribedOnce,
}

impl Model {
    /// Whether the broker has this difference, that is, whether it is klamm. The argument names the reason at the call site.
    pub(crate) fn differs(&self, _: Difference) -> bool {
        self.is_klamm()
    }

    pub(crate) fn tolerates(&self, _: KafkaDefect) -> bool {
        !self.is_klamm()
    }

    fn is_klamm(&self) -> bool {
        self.cluster.broker_configs.contains_key("log.durability")
    }
}

/// Wrong results of Kafka 4.3.1. The model accepts them from any broker except klamm.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KafkaDefect {
    /// A lookup by time chooses its segment by records below the log start offset too. It then returns one of them, or nothing.
    LookupSeesDeletedRecords,
    /// A fetch that races with a write can return records beyond the high watermark or last stable offset that it reports.
    StaleWatermarks,
}
