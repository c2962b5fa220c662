//! The released enums of APIs, requests and responses. Each is a fixed subset of its counterpart in [`crate::protocol`].

use crate::protocol;
use crate::wire::api;
use crate::wire::frame::Writer;
use crate::wire::primitive::Shape;
use crate::wire::value::Wire;
use std::ops::RangeInclusive;

macro_rules! subset {
    ($(#[$attribute:meta])* $Key:ident, $Request:ident, $Response:ident; $($key:literal $api:ident: $module:ident::{$request:ident, $response:ident};)*) => {
        /// A subset of [`protocol::ApiKey`].
        #[allow(missing_docs)]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        $(#[$attribute])*
        pub enum $Key {
            $($api = $key,)*
        }

        impl $Key {
            /// Every API, in order of the keys.
            pub const ALL: &[Self] = &[$(Self::$api),*];

            /// The API of a key on the wire.
            #[inline]
            #[must_use]
            pub fn from_number(key: i16) -> Option<Self> {
                match key {
                    $($key => Some(Self::$api),)*
                    _ => None,
                }
            }

            /// Kafka's name.
            #[inline]
            #[must_use]
            pub fn name(self) -> &'static str {
                self.widen().name()
            }

            /// The versions that can be decoded and encoded.
            #[inline]
            #[must_use]
            pub fn versions(self) -> RangeInclusive<i16> {
                self.widen().versions()
            }

            /// The key on the wire.
            #[inline]
            #[must_use]
            pub fn number(self) -> i16 {
                self as i16
            }

            /// The form of this API's bodies at `version`.
            #[inline]
            #[must_use]
            pub fn shape(self, version: i16) -> Shape {
                self.widen().shape(version)
            }

            #[doc(hidden)]
            #[inline]
            pub fn widen(self) -> protocol::ApiKey {
                protocol::ApiKey::from_number(self.number()).expect("released APIs stay in the table")
            }
        }

        bodies!($(#[$attribute])* $Request of Request, $Key; $($api(api::$module::$request))*);
        bodies!($(#[$attribute])* $Response of Response, $Key; $($api(api::$module::$response))*);
    };
}

macro_rules! bodies {
    ($(#[$attribute:meta])* $Body:ident of $Current:ident, $Key:ident; $($api:ident($type:ty))*) => {
        #[doc = concat!("A subset of [`protocol::", stringify!($Current), "`].")]
        #[allow(missing_docs)]
        #[derive(Clone, Debug, PartialEq, Eq, Hash)]
        $(#[$attribute])*
        pub enum $Body {
            $($api($type),)*
        }

        impl $Body {
            /// Its API.
            #[inline]
            #[must_use]
            pub fn api(&self) -> $Key {
                match self {
                    $(Self::$api(_) => $Key::$api,)*
                }
            }

            /// The same variant of the current enum.
            #[doc(hidden)]
            #[inline]
            pub fn widen(self) -> protocol::$Current {
                match self {
                    $(Self::$api(body) => protocol::$Current::$api(body),)*
                }
            }

            /// The same variant of this enum, if it has one.
            #[doc(hidden)]
            #[inline]
            pub fn narrow(body: protocol::$Current) -> Option<Self> {
                match body {
                    $(protocol::$Current::$api(body) => Some(Self::$api(body)),)*
                    _ => None,
                }
            }

            #[inline]
            pub(super) fn write(&self, w: &mut Writer) {
                match self {
                    $(Self::$api(body) => body.write(w),)*
                }
            }
        }

        $(impl From<$type> for $Body {
            #[inline]
            fn from(body: $type) -> Self {
                Self::$api(body)
            }
        })*
    };
}

subset! {
    ApiKey, Request, Response;
    0 Produce: produce::{ProduceRequest, ProduceResponse};
    1 Fetch: fetch::{FetchRequest, FetchResponse};
    2 ListOffsets: list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
    3 Metadata: metadata::{MetadataRequest, MetadataResponse};
    8 OffsetCommit: offset_commit::{OffsetCommitRequest, OffsetCommitResponse};
    9 OffsetFetch: offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};
    10 FindCoordinator: find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
    11 JoinGroup: join_group::{JoinGroupRequest, JoinGroupResponse};
    12 Heartbeat: heartbeat::{HeartbeatRequest, HeartbeatResponse};
    13 LeaveGroup: leave_group::{LeaveGroupRequest, LeaveGroupResponse};
    14 SyncGroup: sync_group::{SyncGroupRequest, SyncGroupResponse};
    15 DescribeGroups: describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
    16 ListGroups: list_groups::{ListGroupsRequest, ListGroupsResponse};
    18 ApiVersions: api_versions::{ApiVersionsRequest, ApiVersionsResponse};
    19 CreateTopics: create_topics::{CreateTopicsRequest, CreateTopicsResponse};
    20 DeleteTopics: delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
    21 DeleteRecords: delete_records::{DeleteRecordsRequest, DeleteRecordsResponse};
    22 InitProducerId: init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
    23 OffsetForLeaderEpoch: offset_for_leader_epoch::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
    32 DescribeConfigs: describe_configs::{DescribeConfigsRequest, DescribeConfigsResponse};
    33 AlterConfigs: alter_configs::{AlterConfigsRequest, AlterConfigsResponse};
    34 AlterReplicaLogDirs: alter_replica_log_dirs::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
    35 DescribeLogDirs: describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
    37 CreatePartitions: create_partitions::{CreatePartitionsRequest, CreatePartitionsResponse};
    42 DeleteGroups: delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};
    43 ElectLeaders: elect_leaders::{ElectLeadersRequest, ElectLeadersResponse};
    44 IncrementalAlterConfigs: incremental_alter_configs::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
    45 AlterPartitionReassignments: alter_partition_reassignments::{AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse};
    46 ListPartitionReassignments: list_partition_reassignments::{ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};
    47 OffsetDelete: offset_delete::{OffsetDeleteRequest, OffsetDeleteResponse};
    52 Vote: vote::{VoteRequest, VoteResponse};
    53 BeginQuorumEpoch: begin_quorum_epoch::{BeginQuorumEpochRequest, BeginQuorumEpochResponse};
    54 EndQuorumEpoch: end_quorum_epoch::{EndQuorumEpochRequest, EndQuorumEpochResponse};
    55 DescribeQuorum: describe_quorum::{DescribeQuorumRequest, DescribeQuorumResponse};
    56 AlterPartition: alter_partition::{AlterPartitionRequest, AlterPartitionResponse};
    57 UpdateFeatures: update_features::{UpdateFeaturesRequest, UpdateFeaturesResponse};
    58 Envelope: envelope::{EnvelopeRequest, EnvelopeResponse};
    59 FetchSnapshot: fetch_snapshot::{FetchSnapshotRequest, FetchSnapshotResponse};
    60 DescribeCluster: describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
    62 BrokerRegistration: broker_registration::{BrokerRegistrationRequest, BrokerRegistrationResponse};
    63 BrokerHeartbeat: broker_heartbeat::{BrokerHeartbeatRequest, BrokerHeartbeatResponse};
    64 UnregisterBroker: unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};
    67 AllocateProducerIds: allocate_producer_ids::{AllocateProducerIdsRequest, AllocateProducerIdsResponse};
    68 ConsumerGroupHeartbeat: consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
    69 ConsumerGroupDescribe: consumer_group_describe::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};
    70 ControllerRegistration: controller_registration::{ControllerRegistrationRequest, ControllerRegistrationResponse};
    73 AssignReplicasToDirs: assign_replicas_to_dirs::{AssignReplicasToDirsRequest, AssignReplicasToDirsResponse};
    74 ListConfigResources: list_config_resources::{ListConfigResourcesRequest, ListConfigResourcesResponse};
    75 DescribeTopicPartitions: describe_topic_partitions::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};
    80 AddRaftVoter: add_raft_voter::{AddRaftVoterRequest, AddRaftVoterResponse};
    81 RemoveRaftVoter: remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};
    82 UpdateRaftVoter: update_raft_voter::{UpdateRaftVoterRequest, UpdateRaftVoterResponse};
}

subset! {
    #[non_exhaustive] ExtensionKey, ExtensionRequest, ExtensionResponse;
    17 SaslHandshake: sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
    24 AddPartitionsToTxn: add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
    25 AddOffsetsToTxn: add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
    26 EndTxn: end_txn::{EndTxnRequest, EndTxnResponse};
    27 WriteTxnMarkers: write_txn_markers::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
    28 TxnOffsetCommit: txn_offset_commit::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
    29 DescribeAcls: describe_acls::{DescribeAclsRequest, DescribeAclsResponse};
    30 CreateAcls: create_acls::{CreateAclsRequest, CreateAclsResponse};
    31 DeleteAcls: delete_acls::{DeleteAclsRequest, DeleteAclsResponse};
    36 SaslAuthenticate: sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
    48 DescribeClientQuotas: describe_client_quotas::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
    49 AlterClientQuotas: alter_client_quotas::{AlterClientQuotasRequest, AlterClientQuotasResponse};
    50 DescribeUserScramCredentials: describe_user_scram_credentials::{DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse};
    51 AlterUserScramCredentials: alter_user_scram_credentials::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};
    61 DescribeProducers: describe_producers::{DescribeProducersRequest, DescribeProducersResponse};
    65 DescribeTransactions: describe_transactions::{DescribeTransactionsRequest, DescribeTransactionsResponse};
    66 ListTransactions: list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
}
