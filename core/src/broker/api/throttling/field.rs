//! The `throttle_time_ms` field of a response.

use crate::broker::config::ms;
use crate::wire::Response;
use crate::wire::extension::{Extension, ExtensionResponse};
use std::time::Duration;

/// Raises a response's throttle time to at least `delay`, and returns it.
pub(super) fn raise(response: &mut Response, extension: Option<Extension>, delay: Duration) -> Duration {
    let raise = |field: Option<&mut i32>| {
        let Some(field) = field else { return delay };
        *field = i32::try_from(delay.as_millis()).unwrap_or(i32::MAX).max(*field);
        delay.max(ms((*field).into()))
    };
    let Some(extension) = extension else { return raise(of_response(response)) };
    if let Some(mut body) = (!delay.is_zero()).then(|| extension.response(response)).flatten() {
        raise(of_extension(&mut body));
        *response = body.envelope(extension.version());
    }
    delay
}

macro_rules! field {
    ($response:ident, $Response:ident, with [$($with:ident)*], without [$($without:ident)*]) => {
        match $response {
            $($Response::$with(body) => Some(&mut body.throttle_time_ms),)*
            $($Response::$without(_))|* => None,
        }
    };
}

fn of_response(response: &mut Response) -> Option<&mut i32> {
    field!(response, Response, with [
        Produce Fetch ListOffsets Metadata OffsetCommit OffsetFetch FindCoordinator JoinGroup Heartbeat LeaveGroup SyncGroup DescribeGroups
        ListGroups ApiVersions CreateTopics DeleteTopics DeleteRecords InitProducerId OffsetForLeaderEpoch DescribeConfigs AlterConfigs
        AlterReplicaLogDirs DescribeLogDirs CreatePartitions DeleteGroups ElectLeaders IncrementalAlterConfigs AlterPartitionReassignments
        ListPartitionReassignments OffsetDelete UpdateFeatures DescribeCluster UnregisterBroker ConsumerGroupHeartbeat ConsumerGroupDescribe
        ListConfigResources DescribeTopicPartitions AddRaftVoter RemoveRaftVoter AlterPartition FetchSnapshot BrokerRegistration
        BrokerHeartbeat AllocateProducerIds ControllerRegistration AssignReplicasToDirs UpdateRaftVoter
    ], without [Vote BeginQuorumEpoch EndQuorumEpoch DescribeQuorum Envelope])
}

fn of_extension(response: &mut ExtensionResponse) -> Option<&mut i32> {
    field!(response, ExtensionResponse, with [
        AddPartitionsToTxn AddOffsetsToTxn EndTxn TxnOffsetCommit DescribeProducers DescribeTransactions ListTransactions DescribeAcls
        CreateAcls DeleteAcls DescribeClientQuotas AlterClientQuotas DescribeUserScramCredentials AlterUserScramCredentials
    ], without [SaslHandshake SaslAuthenticate WriteTxnMarkers])
}
