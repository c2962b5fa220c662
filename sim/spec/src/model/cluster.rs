//! The facts that a sequence reads from the cluster before it starts. The model takes them as
//! given.

use klamm_protocol::ApiKey;
use klamm_protocol::id::{BrokerId, PartitionIndex};
use klamm_protocol::wire::api::api_versions::ApiVersionsResponse;
use klamm_protocol::wire::api::describe_configs::DescribeConfigsResourceResult;
use klamm_protocol::wire::api::metadata::MetadataResponseBroker;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub(crate) const OFFSETS_TOPIC: &str = "__consumer_offsets";
pub(crate) const TRANSACTIONS_TOPIC: &str = "__transaction_state";
pub(crate) const MIN_ISR: &str = "min.insync.replicas";

/// Described configs with their synonyms, by name.
pub(crate) type Configs = BTreeMap<String, DescribeConfigsResourceResult>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Cluster {
    pub id: Option<String>,
    /// The client id in the headers of this client's requests.
    pub client_id: String,
    pub brokers: BTreeMap<BrokerId, MetadataResponseBroker>,
    pub api_versions: ApiVersionsResponse,
    /// The configs of the first broker. All brokers are assumed to have the same.
    pub broker_configs: Configs,
    /// The configs of a topic that sets none.
    pub topic_defaults: Configs,
    /// Whether a new topic with several replicas gets a majority of them as its own
    /// `min.insync.replicas`, as on klamm if that is unset.
    pub needs_majority: bool,
    /// The leader of each partition of the offsets topic.
    pub group_coordinators: Vec<BrokerId>,
    /// The leader of each partition of the transaction state topic.
    pub transaction_coordinators: Vec<BrokerId>,
    /// Whether this client has the permission of a broker, which replaces the topic's ACLs for
    /// OffsetForLeaderEpoch.
    pub allows_cluster_action: bool,
    /// Whether a quota may apply to this client. Otherwise no response may be throttled.
    pub has_quotas: bool,
    /// The `consumer.session.timeout.ms` that the sequence has set for its groups.
    pub group_session_ms: Option<i64>,
}

impl Cluster {
    /// The versions that both the cluster and the codec support.
    pub(crate) fn versions(&self, api: ApiKey) -> Option<RangeInclusive<i16>> {
        let theirs = self.api_versions.api_keys.iter().find(|it| it.api_key == api.number())?;
        Some(
            theirs.min_version.max(*api.versions().start())
                ..=theirs.max_version.min(*api.versions().end()),
        )
        .filter(|it| !it.is_empty())
    }

    /// The finalized level of a feature, such as `transaction.version`.
    pub(crate) fn feature(&self, name: &str) -> i16 {
        self.api_versions
            .finalized_features
            .iter()
            .find(|it| it.name == name)
            .map_or(0, |it| it.max_version_level)
    }

    pub(crate) fn setting(&self, key: &str) -> Option<&str> {
        self.broker_configs.get(key)?.value.as_deref()
    }

    /// A numeric broker config, or `default` if the broker does not describe it.
    pub(crate) fn number(&self, key: &str, default: i64) -> i64 {
        self.setting(key).and_then(|value| value.parse().ok()).unwrap_or(default)
    }

    pub(crate) fn offsets_partition(&self, group: &str) -> PartitionIndex {
        PartitionIndex(partition_of(group, self.group_coordinators.len()) as i32)
    }

    pub(crate) fn group_coordinator(&self, group: &str) -> BrokerId {
        self.group_coordinators[partition_of(group, self.group_coordinators.len())]
    }

    pub(crate) fn transaction_coordinator(&self, id: &str) -> BrokerId {
        self.transaction_coordinators[partition_of(id, self.transaction_coordinators.len())]
    }
}

/// Kafka places a key by the absolute value of its Java hash code.
fn partition_of(key: &str, partitions: usize) -> usize {
    let hash =
        key.encode_utf16().fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()));
    hash.checked_abs().unwrap_or(0) as usize % partitions
}
