//! API version negotiation: picks the newest version that both sides support.

use klamm_protocol::collections::SortedMap;

use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::api::api_versions::TRANSACTION_FEATURE;
use klamm_protocol::{ApiKey, Request, Response};

/// An API, and the versions of it that the clients support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Api {
    key: i16,
    min: i16,
    max: i16,
    /// The level of `transaction.version` that the cluster must have.
    transaction_version: i16,
}

const fn api(key: i16, min: i16, max: i16) -> Api {
    Api { key, min, max, transaction_version: 0 }
}

/// The range of versions that a broker supports for each API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Versions {
    ranges: SortedMap<i16, (i16, i16)>,
    transaction_version: i16,
}

/// The clients identify topics by name, so the ranges end before the versions that use topic ids.
impl Versions {
    pub(super) const PRODUCE: Api = api(ApiKey::Produce as i16, 3, 11);
    pub(super) const FETCH: Api = api(ApiKey::Fetch as i16, 4, 12);
    pub(super) const LIST_OFFSETS: Api = api(ApiKey::ListOffsets as i16, 1, 7);
    pub(super) const METADATA: Api = api(ApiKey::Metadata as i16, 4, 12);
    pub(super) const OFFSET_COMMIT: Api = api(ApiKey::OffsetCommit as i16, 2, 9);
    pub(super) const OFFSET_FETCH: Api = api(ApiKey::OffsetFetch as i16, 2, 7);
    pub(super) const FIND_COORDINATOR: Api = api(ApiKey::FindCoordinator as i16, 0, 3);
    pub(super) const JOIN_GROUP: Api = api(ApiKey::JoinGroup as i16, 2, 9);
    pub(super) const HEARTBEAT: Api = api(ApiKey::Heartbeat as i16, 0, 4);
    pub(super) const LEAVE_GROUP: Api = api(ApiKey::LeaveGroup as i16, 0, 5);
    pub(super) const SYNC_GROUP: Api = api(ApiKey::SyncGroup as i16, 0, 5);
    pub(super) const CONSUMER_GROUP_HEARTBEAT: Api =
        api(ApiKey::ConsumerGroupHeartbeat as i16, 0, 1);
    pub(super) const SHARE_GROUP_HEARTBEAT: Api = api(ApiKey::ShareGroupHeartbeat as i16, 1, 1);
    pub(super) const SHARE_FETCH: Api = api(ApiKey::ShareFetch as i16, 1, 2);
    pub(super) const SHARE_ACKNOWLEDGE: Api = api(ApiKey::ShareAcknowledge as i16, 1, 2);
    pub(super) const INIT_PRODUCER_ID: Api = api(ApiKey::InitProducerId as i16, 0, 4);
    pub(super) const FIND_TRANSACTION_COORDINATOR: Api = api(ApiKey::FindCoordinator as i16, 1, 3);
    pub(super) const ADD_PARTITIONS_TO_TXN: Api = api(ApiKey::AddPartitionsToTxn as i16, 0, 3);
    pub(super) const ADD_OFFSETS_TO_TXN: Api = api(ApiKey::AddOffsetsToTxn as i16, 0, 3);
    pub(super) const TXN_OFFSET_COMMIT: Api = api(ApiKey::TxnOffsetCommit as i16, 3, 3);
    pub(super) const END_TXN: Api = api(ApiKey::EndTxn as i16, 0, 3);
    // Transaction version 2 is in effect exactly when these versions are used (KIP-890).
    pub(super) const PRODUCE_V2: Api = api(ApiKey::Produce as i16, 12, 12);
    pub(super) const TXN_OFFSET_COMMIT_V2: Api = api(ApiKey::TxnOffsetCommit as i16, 5, 5);
    pub(super) const END_TXN_V2: Api = api(ApiKey::EndTxn as i16, 5, 5);
    /// Succeeds if a new producer may use them.
    pub(super) const TRANSACTIONS_V2: Api = Api { transaction_version: 2, ..Self::END_TXN_V2 };

    /// The ApiVersions request that opens every connection, in a version supported since Kafka 2.4.
    pub(super) fn api_versions_request() -> (i16, Request) {
        let request = ApiVersionsRequest {
            client_software_name: "klamm".into(),
            client_software_version: env!("CARGO_PKG_VERSION").into(),
            ..Default::default()
        };
        (3, Request::ApiVersions(request))
    }

    /// Parses the ApiVersions response. `None` if it is an error.
    pub(super) fn read(response: &Response) -> Option<Self> {
        let Response::ApiVersions(response) = response else { return None };
        if response.error_code != ErrorCode::NONE {
            return None;
        }
        let feature =
            response.finalized_features.iter().find(|feature| feature.name == TRANSACTION_FEATURE);
        Some(Self {
            ranges: response
                .api_keys
                .iter()
                .map(|api| (api.api_key, (api.min_version, api.max_version)))
                .collect(),
            transaction_version: feature.map_or(0, |feature| feature.max_version_level),
        })
    }

    /// The newest version of an API that both sides support, if any.
    pub(super) fn pick(&self, api: Api) -> Option<i16> {
        let (min, max) = self
            .ranges
            .get(&api.key)
            .filter(|_| self.transaction_version >= api.transaction_version)?;
        let version = api.max.min(*max);
        (version >= api.min && version >= *min).then_some(version)
    }
}
