//! The tables that `kafka-protocol` does not have, or not in their newest versions, against bytes
//! as Kafka 4.3.1's own classes write them: random values, which those classes read and wrote again
//! unchanged.

use super::api;
use super::arbitrary::{Arbitrary, Gen};
use super::message::{decode_body, encode_body};
use super::primitive::Encoding;
use super::records::{coordinator, metadata, raft};
use super::value::Wire;
use bytes::Bytes;

const RECORDED: &str = include_str!("testdata/kafka-4.3.1.txt");

/// One version of a table: reads what Kafka wrote, and random values of our own.
fn reads_back<T: Wire + Arbitrary>(name: &str, encoding: Encoding) {
    let bytes = recorded(name, encoding.version);
    assert_eq!(bytes.len(), 2, "{name} {}", encoding.version);
    for bytes in bytes {
        let value: T = decode_body(bytes.clone(), encoding)
            .unwrap_or_else(|e| panic!("{name} {}: {e}", encoding.version));
        assert_eq!(encode_body(&value, encoding), bytes, "{name} {}", encoding.version);
    }
    for seed in 0..20 {
        let bytes = encode_body(&T::arbitrary(&mut Gen::new(seed)), encoding);
        let value: T = decode_body(bytes.clone(), encoding)
            .unwrap_or_else(|e| panic!("{name} {} seed {seed}: {e}", encoding.version));
        assert_eq!(encode_body(&value, encoding), bytes, "{name} {} seed {seed}", encoding.version);
    }
}

/// The lines of `name` and `version`; each is name, version, bytes in hexadecimal.
fn recorded(name: &str, version: i16) -> Vec<Bytes> {
    let lines = RECORDED.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    lines
        .filter(|line| line[0] == name && line[1] == version.to_string())
        .map(|line| unhex(line[2]))
        .collect()
}

fn unhex(text: &str) -> Bytes {
    (0..text.len())
        .step_by(2)
        .map(|i| u8::from_str_radix(&text[i..i + 2], 16).expect("two digits of hexadecimal"))
        .collect()
}

macro_rules! tables {
    ($($name:ident: $type:ty, $versions:expr, flexible $flexible:expr;)*) => {
        #[test]
        fn messages_written_by_kafka_round_trip() {
            $(for version in $versions {
                reads_back::<$type>(stringify!($name), Encoding { version, flexible: version >= $flexible });
            })*
        }
    };
}

tables! {
    ListOffsetsRequest: api::list_offsets::ListOffsetsRequest, 11..=11, flexible 6;
    OffsetCommitRequest: api::offset_commit::OffsetCommitRequest, 10..=10, flexible 8;
    OffsetFetchRequest: api::offset_fetch::OffsetFetchRequest, 10..=10, flexible 6;
    WriteTxnMarkersRequest: api::write_txn_markers::WriteTxnMarkersRequest, 2..=2, flexible 1;
    DescribeLogDirsRequest: api::describe_log_dirs::DescribeLogDirsRequest, 5..=5, flexible 2;
    BrokerHeartbeatRequest: api::broker_heartbeat::BrokerHeartbeatRequest, 2..=2, flexible 0;
    AddRaftVoterRequest: api::add_raft_voter::AddRaftVoterRequest, 1..=1, flexible 0;
    ListOffsetsResponse: api::list_offsets::ListOffsetsResponse, 11..=11, flexible 6;
    WriteTxnMarkersResponse: api::write_txn_markers::WriteTxnMarkersResponse, 2..=2, flexible 1;
    DescribeLogDirsResponse: api::describe_log_dirs::DescribeLogDirsResponse, 5..=5, flexible 2;
    BrokerHeartbeatResponse: api::broker_heartbeat::BrokerHeartbeatResponse, 2..=2, flexible 0;
    AddRaftVoterResponse: api::add_raft_voter::AddRaftVoterResponse, 1..=1, flexible 0;
    OffsetCommitKey: coordinator::OffsetCommitKey, 0..=0, flexible i16::MAX;
    OffsetCommitValue: coordinator::OffsetCommitValue, 0..=4, flexible 4;
    GroupMetadataKey: coordinator::GroupMetadataKey, 0..=0, flexible i16::MAX;
    GroupMetadataValue: coordinator::GroupMetadataValue, 0..=4, flexible 4;
    ConsumerGroupMetadataKey: coordinator::ConsumerGroupMetadataKey, 0..=0, flexible i16::MAX;
    ConsumerGroupMetadataValue: coordinator::ConsumerGroupMetadataValue, 0..=0, flexible 0;
    ConsumerGroupPartitionMetadataKey: coordinator::ConsumerGroupPartitionMetadataKey, 0..=0, flexible i16::MAX;
    ConsumerGroupPartitionMetadataValue: coordinator::ConsumerGroupPartitionMetadataValue, 0..=0, flexible 0;
    ConsumerGroupMemberMetadataKey: coordinator::ConsumerGroupMemberMetadataKey, 0..=0, flexible i16::MAX;
    ConsumerGroupMemberMetadataValue: coordinator::ConsumerGroupMemberMetadataValue, 0..=0, flexible 0;
    ConsumerGroupTargetAssignmentMetadataKey: coordinator::ConsumerGroupTargetAssignmentMetadataKey, 0..=0, flexible i16::MAX;
    ConsumerGroupTargetAssignmentMetadataValue: coordinator::ConsumerGroupTargetAssignmentMetadataValue, 0..=0, flexible 0;
    ConsumerGroupTargetAssignmentMemberKey: coordinator::ConsumerGroupTargetAssignmentMemberKey, 0..=0, flexible i16::MAX;
    ConsumerGroupTargetAssignmentMemberValue: coordinator::ConsumerGroupTargetAssignmentMemberValue, 0..=0, flexible 0;
    ConsumerGroupCurrentMemberAssignmentKey: coordinator::ConsumerGroupCurrentMemberAssignmentKey, 0..=0, flexible i16::MAX;
    ConsumerGroupCurrentMemberAssignmentValue: coordinator::ConsumerGroupCurrentMemberAssignmentValue, 0..=0, flexible 0;
    ConsumerGroupRegularExpressionKey: coordinator::ConsumerGroupRegularExpressionKey, 0..=0, flexible i16::MAX;
    ConsumerGroupRegularExpressionValue: coordinator::ConsumerGroupRegularExpressionValue, 0..=0, flexible 0;
    RegisterBrokerRecord: metadata::RegisterBrokerRecord, 0..=4, flexible 0;
    UnregisterBrokerRecord: metadata::UnregisterBrokerRecord, 0..=0, flexible 0;
    TopicRecord: metadata::TopicRecord, 0..=0, flexible 0;
    PartitionRecord: metadata::PartitionRecord, 0..=2, flexible 0;
    ConfigRecord: metadata::ConfigRecord, 0..=0, flexible 0;
    PartitionChangeRecord: metadata::PartitionChangeRecord, 0..=2, flexible 0;
    FenceBrokerRecord: metadata::FenceBrokerRecord, 0..=0, flexible 0;
    UnfenceBrokerRecord: metadata::UnfenceBrokerRecord, 0..=0, flexible 0;
    RemoveTopicRecord: metadata::RemoveTopicRecord, 0..=0, flexible 0;
    FeatureLevelRecord: metadata::FeatureLevelRecord, 0..=0, flexible 0;
    ProducerIdsRecord: metadata::ProducerIdsRecord, 0..=0, flexible 0;
    BrokerRegistrationChangeRecord: metadata::BrokerRegistrationChangeRecord, 0..=3, flexible 0;
    NoOpRecord: metadata::NoOpRecord, 0..=0, flexible 0;
    BeginTransactionRecord: metadata::BeginTransactionRecord, 0..=0, flexible 0;
    EndTransactionRecord: metadata::EndTransactionRecord, 0..=0, flexible 0;
    AbortTransactionRecord: metadata::AbortTransactionRecord, 0..=0, flexible 0;
    RegisterControllerRecord: metadata::RegisterControllerRecord, 0..=0, flexible 0;
    ClearElrRecord: metadata::ClearElrRecord, 0..=0, flexible 0;
    LeaderChangeMessage: raft::LeaderChangeMessage, 0..=1, flexible 0;
    SnapshotHeaderRecord: raft::SnapshotHeaderRecord, 0..=0, flexible 0;
    SnapshotFooterRecord: raft::SnapshotFooterRecord, 0..=0, flexible 0;
    KRaftVersionRecord: raft::KRaftVersionRecord, 0..=0, flexible 0;
    VotersRecord: raft::VotersRecord, 0..=0, flexible 0;
    QuorumStateData: raft::QuorumStateData, 0..=1, flexible 0;
}

/// The bytes are derived from the schemas of Kafka 4.4.0, not recorded.
#[test]
fn the_new_versions_of_kafka_4_4_follow_its_schemas() {
    use crate::error::ErrorCode;
    use crate::id::{BrokerId, Uuid};
    use api::api_versions::ApiVersionsRequest;
    use api::delete_groups::DeletableGroupResult;
    use api::txn_offset_commit::{TxnOffsetCommitRequestTopic, TxnOffsetCommitResponseTopic};
    use api::unregister_controller::{UnregisterControllerRequest, UnregisterControllerResponse};

    fn check<T: Wire + PartialEq + std::fmt::Debug>(value: T, version: i16, hex: &str) {
        let encoding = Encoding { version, flexible: true };
        assert_eq!(encode_body(&value, encoding), unhex(hex));
        assert_eq!(decode_body(unhex(hex), encoding).ok(), Some(value));
    }

    check(ApiVersionsRequest::default(), 5, "010100ffffffff00");
    let (cluster_id, node_id) = (Some("c".to_owned()), BrokerId(7));
    let request = ApiVersionsRequest { cluster_id, node_id, ..Default::default() };
    check(request, 5, "010102630000000700");
    let result = DeletableGroupResult {
        group_id: "g".to_owned(),
        error_code: ErrorCode::GROUP_DELETION_FAILED,
        error_message: Some("m".to_owned()),
    };
    check(result, 3, "02670086026d00");
    let (topic_id, topic) = (Uuid([7; 16]), format!("{}0100", "07".repeat(16)));
    check(TxnOffsetCommitRequestTopic { topic_id, ..Default::default() }, 6, &topic);
    check(TxnOffsetCommitResponseTopic { topic_id, ..Default::default() }, 6, &topic);
    check(UnregisterControllerRequest { controller_id: node_id }, 0, "0000000700");
    check(UnregisterControllerResponse::default(), 0, "0000000000000100");
}

#[test]
fn null_client_metrics_are_read_as_empty() {
    use api::push_telemetry::PushTelemetryRequest;
    let null = unhex(&"00".repeat(16 + 4 + 1 + 1 + 1 + 1));
    let request = decode_body(null, Encoding { version: 0, flexible: true });
    assert_eq!(request.ok(), Some(PushTelemetryRequest::default()));
}
