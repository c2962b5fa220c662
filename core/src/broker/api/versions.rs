//! `ApiVersions`: the APIs and versions that the listener serves, and the cluster's features
//! (KIP-584).

use super::Origin;
use crate::broker::context::Context;
use crate::broker::metadata::MetadataManager;
use klamm_config::quorum::KRAFT_VERSIONS;
use klamm_metadata::controller::features::{KRAFT_FEATURE, SUPPORTED};
use klamm_protocol::ApiKey;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::api_versions::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};

pub(crate) fn describe(
    cx: &Context,
    metadata: &MetadataManager,
    origin: Origin,
    body: &ApiVersionsRequest,
) -> ApiVersionsResponse {
    if let Err(error_code) = validate(cx, origin, body) {
        return ApiVersionsResponse { error_code, ..Default::default() };
    }
    let kraft =
        (KRAFT_FEATURE, KRAFT_VERSIONS.min_supported_version, KRAFT_VERSIONS.max_supported_version);
    let feature = |(name, min_version, max_version): (&str, i16, i16)| SupportedFeatureKey {
        name: name.to_owned(),
        min_version,
        max_version,
    };
    // Before version 4, clients reject a minimum of 0 (KIP-1022).
    let supported = SUPPORTED
        .iter()
        .copied()
        .chain([kraft])
        .filter(|(_, min, _)| origin.version >= 4 || *min > 0);
    let finalized = |(name, level): (&str, i16)| FinalizedFeatureKey {
        name: name.to_owned(),
        max_version_level: level,
        min_version_level: level,
    };
    let levels = metadata.image().features().iter().map(|(name, level)| (name.as_str(), *level));
    let is_dynamic = metadata.quorum().is_some_and(|quorum| !quorum.voters().is_static());
    let kraft = is_dynamic.then_some((KRAFT_FEATURE, KRAFT_VERSIONS.max_supported_version));
    let is_controller = origin.is_controller_listener(cx);
    // Clients that find these APIs poll them and log that, so only a cluster that uses client
    // metrics advertises them. A broker that does not know yet does so too, because a client that
    // misses them once stops for good.
    let may_have_subscriptions =
        metadata.image().subscriptions().next().is_some() || !metadata.is_caught_up(cx);
    let is_used = |key: &ApiKey| {
        may_have_subscriptions
            || !matches!(key, ApiKey::GetTelemetrySubscriptions | ApiKey::PushTelemetry)
    };
    // Kafka's tools would list klamm's own APIs as unknown.
    let api_keys = ApiKey::ALL
        .iter()
        .copied()
        .filter(|key| is_served_on_listener(*key, is_controller) && is_used(key) && !key.is_own())
        .map(range)
        .collect();
    ApiVersionsResponse {
        api_keys,
        supported_features: supported.map(feature).collect(),
        finalized_features_epoch: metadata.applied().0 - 1,
        finalized_features: levels.chain(kraft).map(finalized).collect(),
        ..Default::default()
    }
}

fn validate(cx: &Context, origin: Origin, body: &ApiVersionsRequest) -> Result<(), ErrorCode> {
    let has_valid_names = origin.version < 3
        || (is_valid_software_name(&body.client_software_name)
            && is_valid_software_name(&body.client_software_version));
    // A client names both the cluster and the node that it expects, or neither (KIP-1242).
    if !has_valid_names || body.cluster_id.is_none() != (body.node_id.0 == -1) {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    let is_misrouted = (body.cluster_id.as_ref())
        .is_some_and(|cluster| *cluster != cx.config().cluster || body.node_id != cx.me());
    // Kafka's controllers do not compare them.
    if is_misrouted && !origin.is_controller_listener(cx) {
        return Err(ErrorCode::REBOOTSTRAP_REQUIRED);
    }
    Ok(())
}

/// Whether an API is served on a controller listener (`controllers`), or on a listener for clients
/// and brokers.
///
/// Source: the `listeners` field of Kafka's message definitions. Kafka also closes a connection
/// that sends a request to the wrong listener.
pub(super) fn is_served_on_listener(key: ApiKey, controllers: bool) -> bool {
    use ApiKey as K;
    let is_controller_only = matches!(
        key,
        K::Vote
            | K::BeginQuorumEpoch
            | K::EndQuorumEpoch
            | K::AlterPartition
            | K::Envelope
            | K::FetchSnapshot
            | K::BrokerRegistration
            | K::BrokerHeartbeat
            | K::AllocateProducerIds
            | K::ControllerRegistration
            | K::AssignReplicasToDirs
            | K::UpdateRaftVoter
            | K::ReportHealth
            | K::ReportLogEnds
    );
    let is_on_both = matches!(
        key,
        K::Fetch
            | K::ApiVersions
            | K::DescribeCluster
            | K::DescribeConfigs
            | K::AlterConfigs
            | K::IncrementalAlterConfigs
            | K::CreateTopics
            | K::DeleteTopics
            | K::CreatePartitions
            | K::ElectLeaders
            | K::AlterPartitionReassignments
            | K::ListPartitionReassignments
            | K::UnregisterBroker
            | K::UnregisterController
            | K::UpdateFeatures
            | K::DescribeQuorum
            | K::AddRaftVoter
            | K::RemoveRaftVoter
            | K::SaslHandshake
            | K::SaslAuthenticate
            | K::DescribeAcls
            | K::CreateAcls
            | K::DeleteAcls
            | K::AlterClientQuotas
            | K::DescribeUserScramCredentials
            | K::AlterUserScramCredentials
    );
    is_on_both || is_controller_only == controllers
}

fn range(key: ApiKey) -> ApiVersion {
    let (min, max) = (*key.versions().start(), *key.versions().end());
    // Older librdkafka versions disable compression unless Produce v0 is listed, although it is no
    // longer supported (KAFKA-18659).
    let min = if key == ApiKey::Produce { 0 } else { min };
    ApiVersion { api_key: key.number(), min_version: min, max_version: max }
}

/// Kafka's pattern for a client's software name and version: letters, digits, dots and dashes,
/// starting and ending with a letter or digit.
fn is_valid_software_name(text: &str) -> bool {
    let inner = text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-'));
    let is_end = |end: Option<u8>| end.is_some_and(|b| b.is_ascii_alphanumeric());
    inner && is_end(text.bytes().next()) && is_end(text.bytes().last())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_software_names_must_match_kafkas_pattern() {
        for good in ["a", "apache-kafka-java", "2.15.0", "x-1.y"] {
            assert!(is_valid_software_name(good), "{good}");
        }
        for bad in ["", "-a", "a.", "a b", "ä"] {
            assert!(!is_valid_software_name(bad), "{bad}");
        }
    }

    #[test]
    fn each_api_is_served_only_on_its_listeners() {
        use ApiKey as K;
        let served = |key| (is_served_on_listener(key, false), is_served_on_listener(key, true));
        for key in [K::Vote, K::Envelope, K::BrokerHeartbeat, K::AlterPartition, K::UpdateRaftVoter]
        {
            assert_eq!(served(key), (false, true), "{key:?}");
        }
        for key in
            [K::Produce, K::Metadata, K::JoinGroup, K::DescribeLogDirs, K::AlterReplicaLogDirs]
        {
            assert_eq!(served(key), (true, false), "{key:?}");
        }
        for key in [K::ReportHealth, K::ReportLogEnds] {
            assert_eq!(served(key), (false, true), "{key:?}");
        }
        for key in [K::DescribeCompaction, K::FetchProducerState, K::ResumeDeadLetters] {
            assert_eq!(served(key), (true, false), "{key:?}");
        }
        for key in
            [K::ApiVersions, K::Fetch, K::DescribeQuorum, K::CreateTopics, K::DescribeCluster]
        {
            assert_eq!(served(key), (true, true), "{key:?}");
        }
    }

    #[test]
    fn produce_is_listed_from_version_0() {
        assert_eq!(range(ApiKey::Produce).min_version, 0);
        assert_eq!(range(ApiKey::Fetch).min_version, 4);
    }
}
