//! The `throttle_time_ms` field of a response.

use crate::broker::config::ms;
use klamm_protocol::Response;
use std::time::Duration;

/// Raises a response's throttle time to at least `delay`, and returns it.
pub(super) fn raise(response: &mut Response, delay: Duration) -> Duration {
    let Some(field) = of_response(response) else { return delay };
    *field = i32::try_from(delay.as_millis()).unwrap_or(i32::MAX).max(*field);
    delay.max(ms((*field).into()))
}

macro_rules! field {
    ($response:ident, with [$($with:ident)*], without [$($without:ident)*]) => {
        match $response {
            $(Response::$with(body) => Some(&mut body.throttle_time_ms),)*
            $(Response::$without(_))|* => None,
        }
    };
}

fn of_response(response: &mut Response) -> Option<&mut i32> {
    field!(response, with [
        Produce Fetch ListOffsets Metadata OffsetCommit OffsetFetch FindCoordinator JoinGroup Heartbeat LeaveGroup SyncGroup DescribeGroups
        ListGroups ApiVersions CreateTopics DeleteTopics DeleteRecords InitProducerId OffsetForLeaderEpoch DescribeConfigs AlterConfigs
        AlterReplicaLogDirs DescribeLogDirs CreatePartitions DeleteGroups ElectLeaders IncrementalAlterConfigs AlterPartitionReassignments
        ListPartitionReassignments OffsetDelete UpdateFeatures DescribeCluster UnregisterBroker ConsumerGroupHeartbeat ConsumerGroupDescribe
        ListConfigResources DescribeTopicPartitions AddRaftVoter RemoveRaftVoter UnregisterController AlterPartition FetchSnapshot BrokerRegistration
        BrokerHeartbeat AllocateProducerIds ControllerRegistration AssignReplicasToDirs UpdateRaftVoter
        AddPartitionsToTxn AddOffsetsToTxn EndTxn TxnOffsetCommit DescribeProducers DescribeTransactions ListTransactions DescribeAcls
        CreateAcls DeleteAcls DescribeClientQuotas AlterClientQuotas DescribeUserScramCredentials AlterUserScramCredentials
        GetTelemetrySubscriptions PushTelemetry ShareGroupHeartbeat ShareGroupDescribe ShareFetch ShareAcknowledge
        DescribeShareGroupOffsets AlterShareGroupOffsets DeleteShareGroupOffsets StreamsGroupHeartbeat StreamsGroupDescribe
        StreamsGroupTopologyDescriptionUpdate
    ], without [
        Vote BeginQuorumEpoch EndQuorumEpoch DescribeQuorum Envelope SaslHandshake SaslAuthenticate WriteTxnMarkers InitializeShareGroupState
        ReadShareGroupState WriteShareGroupState DeleteShareGroupState ReadShareGroupStateSummary
        ReportHealth ReportLogEnds DescribeCompaction FetchProducerState ResumeDeadLetters
    ])
}
