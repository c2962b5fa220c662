//! Records of the metadata log (KIP-631).

use bytes::Bytes;

use super::security::{
    AccessControlEntryRecord, ClientQuotaRecord, RemoveAccessControlEntryRecord,
    RemoveUserScramCredentialRecord, UserScramCredentialRecord,
};
use crate::id::{BrokerId, LeaderEpoch, PartitionIndex, ProducerId, Uuid};
use crate::wire::api::broker_heartbeat::{KlammHandover, KlammTieredStart};
use crate::wire::frame::Writer;
use crate::wire::macros::message;
use crate::wire::primitive::{Encoding, Malformed, Reader};
use crate::wire::value::Wire;

/// Every record has tagged fields.
const fn encoding(version: i16) -> Encoding {
    Encoding { version, flexible: true }
}

/// The version of the frame around each record (Kafka's `AbstractApiMessageSerde`).
const FRAME_VERSION: u32 = 1;

macro_rules! metadata_records {
    ($($kind:literal $name:ident($body:ident) ..= $latest:literal;)*) => {
        /// One record of the metadata log.
        // Each is explained at its table.
        #[allow(missing_docs)]
        #[derive(Clone, Debug, PartialEq, Eq, Hash)]
        pub enum MetadataRecord {
            $($name($body),)*
        }

        impl MetadataRecord {
            /// The newest version of this kind of record. The metadata version determines which one
            /// is written.
            #[must_use]
            fn latest_version(&self) -> i16 {
                match self {
                    $(Self::$name(_) => $latest,)*
                }
            }

            /// Writes a record's value.
            ///
            /// # Panics
            /// If the kind has no such version.
            #[must_use]
            pub fn encode(&self, version: i16) -> Bytes {
                assert!((0..=self.latest_version()).contains(&version), "this metadata record has no version {version}");
                let mut w = Writer::new(encoding(version));
                w.varint(FRAME_VERSION);
                match self {
                    $(Self::$name(body) => {
                        w.varint($kind);
                        w.varint(u32::from(version.unsigned_abs()));
                        body.write(&mut w);
                    })*
                }
                w.bytes().expect("a metadata record refers to no file")
            }

            /// Reads a record's value.
            pub fn decode(value: Bytes) -> Result<Self, Malformed> {
                let mut r = Reader::new(value, encoding(0));
                if r.varint()? != FRAME_VERSION {
                    return Err(r.malformed("a metadata record's frame has an unknown version"));
                }
                let kind = r.varint()?;
                let version = r.varint()?;
                let latest = match kind {
                    $($kind => $latest,)*
                    _ => return Err(r.malformed("unknown metadata record type")),
                };
                let Some(version) = i16::try_from(version).ok().filter(|v| *v <= latest) else {
                    return Err(r.malformed("a metadata record has an unknown version"));
                };
                r.set_encoding(encoding(version));
                match kind {
                    $($kind => Wire::read(&mut r).map(Self::$name),)*
                    _ => Err(r.malformed("unknown metadata record type")),
                }
            }
        }
    };
}

// Each record with its type number and newest version.
metadata_records! {
    0 RegisterBroker(RegisterBrokerRecord) ..=4;
    1 UnregisterBroker(UnregisterBrokerRecord) ..=0;
    2 Topic(TopicRecord) ..=0;
    3 Partition(PartitionRecord) ..=2;
    4 Config(ConfigRecord) ..=0;
    5 PartitionChange(PartitionChangeRecord) ..=2;
    7 FenceBroker(FenceBrokerRecord) ..=0;
    8 UnfenceBroker(UnfenceBrokerRecord) ..=0;
    9 RemoveTopic(RemoveTopicRecord) ..=0;
    10 DelegationToken(DelegationTokenRecord) ..=0;
    11 UserScramCredential(UserScramCredentialRecord) ..=0;
    12 FeatureLevel(FeatureLevelRecord) ..=0;
    14 ClientQuota(ClientQuotaRecord) ..=0;
    15 ProducerIds(ProducerIdsRecord) ..=0;
    17 BrokerRegistrationChange(BrokerRegistrationChangeRecord) ..=3;
    18 AccessControlEntry(AccessControlEntryRecord) ..=0;
    19 RemoveAccessControlEntry(RemoveAccessControlEntryRecord) ..=0;
    20 NoOp(NoOpRecord) ..=0;
    21 ZkMigrationState(ZkMigrationStateRecord) ..=0;
    22 RemoveUserScramCredential(RemoveUserScramCredentialRecord) ..=0;
    23 BeginTransaction(BeginTransactionRecord) ..=0;
    24 EndTransaction(EndTransactionRecord) ..=0;
    25 AbortTransaction(AbortTransactionRecord) ..=0;
    26 RemoveDelegationToken(RemoveDelegationTokenRecord) ..=0;
    27 RegisterController(RegisterControllerRecord) ..=0;
    28 ClearElr(ClearElrRecord) ..=0;
    29 UnregisterController(UnregisterControllerRecord) ..=0;
}

message! {
    /// A delegation token was created or renewed.
    DelegationTokenRecord {
        owner: String = ..,
        requester: String = ..,
        renewers: Vec<String> = ..,
        issue_timestamp: i64 = ..,
        max_timestamp: i64 = ..,
        expiration_timestamp: i64 = ..,
        token_id: String = ..,
    }
}

message! {
    /// A delegation token has expired.
    RemoveDelegationTokenRecord {
        token_id: String = ..,
    }
}

message! {
    /// The state of a migration from ZooKeeper (KIP-866): 0 if there never was one, 3 if it is
    /// complete.
    ZkMigrationStateRecord {
        zk_migration_state: i8 = ..,
    }
}

message! {
    /// A broker registered; it is fenced until its first heartbeats.
    RegisterBrokerRecord {
        broker_id: BrokerId = ..,
        is_migrating_zk_broker: bool = 2..,
        incarnation_id: Uuid = ..,
        broker_epoch: i64 = ..,
        end_points: Vec<BrokerEndpoint> = ..,
        features: Vec<BrokerFeature> = ..,
        rack: Option<String> = ..; default Some(String::new()),
        fenced: bool = ..; default true,
        in_controlled_shutdown: bool = 1..,
        log_dirs: Vec<Uuid> = 3..; tag 0,
        cordoned_log_dirs: Option<Vec<Uuid>> = 4..; tag 1,
    }

    BrokerEndpoint {
        name: String = ..,
        host: String = ..,
        port: u16 = ..,
        security_protocol: i16 = ..,
    }

    BrokerFeature {
        name: String = ..,
        min_supported_version: i16 = ..,
        max_supported_version: i16 = ..,
    }
}

message! {
    /// A broker was removed permanently.
    UnregisterBrokerRecord {
        broker_id: BrokerId = ..,
        broker_epoch: i64 = ..,
    }
}

message! {
    /// A topic was created.
    TopicRecord {
        name: String = ..,
        topic_id: Uuid = ..,
    }
}

message! {
    /// A partition was created.
    PartitionRecord {
        partition_id: PartitionIndex = ..; default PartitionIndex(-1),
        topic_id: Uuid = ..,
        replicas: Vec<BrokerId> = ..,
        isr: Vec<BrokerId> = ..,
        removing_replicas: Vec<BrokerId> = ..,
        adding_replicas: Vec<BrokerId> = ..,
        leader: BrokerId = ..; default BrokerId(-1),
        leader_recovery_state: i8 = ..; tag 0,
        leader_epoch: LeaderEpoch = ..; default LeaderEpoch(-1),
        partition_epoch: i32 = ..; default -1,
        directories: Vec<Uuid> = 1..,
        eligible_leader_replicas: Option<Vec<BrokerId>> = 2..; tag 1,
        last_known_elr: Option<Vec<BrokerId>> = 2..; tag 2,
        klamm_unverified: Vec<BrokerId> = ..; tag 10000,
        klamm_forced_epoch: LeaderEpoch = ..; tag 10001; default LeaderEpoch(-1),
        klamm_unverified_epoch: LeaderEpoch = ..; tag 10002; default LeaderEpoch(-1),
        klamm_tiered_start: KlammTieredStart = ..; tag 10003,
    }
}

message! {
    /// A setting changed; null removes it.
    ConfigRecord {
        resource_type: i8 = ..,
        resource_name: String = ..,
        name: String = ..,
        value: Option<String> = ..; default Some(String::new()),
    }
}

message! {
    /// What changed in a partition: only fields that are present. Leader −2 means no change.
    PartitionChangeRecord {
        partition_id: PartitionIndex = ..; default PartitionIndex(-1),
        topic_id: Uuid = ..,
        isr: Option<Vec<BrokerId>> = ..; tag 0,
        leader: BrokerId = ..; tag 1; default BrokerId(-2),
        replicas: Option<Vec<BrokerId>> = ..; tag 2,
        removing_replicas: Option<Vec<BrokerId>> = ..; tag 3,
        adding_replicas: Option<Vec<BrokerId>> = ..; tag 4,
        leader_recovery_state: i8 = ..; tag 5; default -1,
        eligible_leader_replicas: Option<Vec<BrokerId>> = 2..; tag 6,
        last_known_elr: Option<Vec<BrokerId>> = 2..; tag 7,
        directories: Option<Vec<Uuid>> = 1..; tag 8,
        klamm_unverified: Option<Vec<BrokerId>> = ..; tag 10000,
        klamm_is_forced: bool = ..; tag 10001,
        klamm_tiered_start: KlammTieredStart = ..; tag 10002,
    }
}

message! {
    /// A broker was fenced; older form.
    FenceBrokerRecord {
        id: BrokerId = ..,
        epoch: i64 = ..,
    }
}

message! {
    /// A broker was unfenced; older form.
    UnfenceBrokerRecord {
        id: BrokerId = ..,
        epoch: i64 = ..,
    }
}

message! {
    /// A topic was deleted.
    RemoveTopicRecord {
        topic_id: Uuid = ..,
    }
}

message! {
    /// A feature was finalized.
    FeatureLevelRecord {
        name: String = ..,
        feature_level: i16 = ..,
    }
}

message! {
    /// A block of producer ids was allocated (KIP-730).
    ProducerIdsRecord {
        broker_id: BrokerId = ..,
        broker_epoch: i64 = ..; default -1,
        next_producer_id: ProducerId = ..,
    }
}

message! {
    /// A broker was fenced, unfenced, or began to stop.
    BrokerRegistrationChangeRecord {
        broker_id: BrokerId = ..,
        broker_epoch: i64 = ..,
        fenced: i8 = ..; tag 0,
        in_controlled_shutdown: i8 = 1..; tag 1,
        log_dirs: Vec<Uuid> = 2..; tag 2,
        cordoned_log_dirs: Option<Vec<Uuid>> = 3..; tag 3,
    }
}

message! {
    /// Changes no metadata (KIP-835). klamm's controller uses it to ask leaders for a handover, and
    /// to note the probation of its clock (docs/internals/adr/0028).
    NoOpRecord {
        klamm_jump_ms: i64 = ..; tag 10011,
        klamm_jump_age_ms: i64 = ..; tag 10012,
        klamm_handovers: Vec<KlammHandover> = ..; tag 10030,
    }
}

message! {
    /// The following records apply only if the transaction commits (KIP-868).
    BeginTransactionRecord {
        name: Option<String> = ..; tag 0,
    }
}

message! {
    /// The transaction committed.
    EndTransactionRecord {}
}

message! {
    /// The transaction aborted. The records since its start are discarded.
    AbortTransactionRecord {
        reason: Option<String> = ..; tag 0,
    }
}

message! {
    /// A controller registered (KIP-919).
    RegisterControllerRecord {
        controller_id: BrokerId = ..,
        incarnation_id: Uuid = ..,
        zk_migration_ready: bool = ..,
        end_points: Vec<ControllerEndpoint> = ..,
        features: Vec<ControllerFeature> = ..,
    }

    ControllerEndpoint {
        name: String = ..,
        host: String = ..,
        port: u16 = ..,
        security_protocol: i16 = ..,
    }

    ControllerFeature {
        name: String = ..,
        min_supported_version: i16 = ..,
        max_supported_version: i16 = ..,
    }
}

message! {
    /// The ELR of one topic, or of all topics, was cleared (KIP-966).
    ClearElrRecord {
        topic_name: String = ..,
    }
}

message! {
    /// A controller's registration was removed (KIP-1312).
    UnregisterControllerRecord {
        controller_id: BrokerId = ..,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_record_looks_as_kafkas() {
        let record =
            MetadataRecord::Topic(TopicRecord { name: "foo".to_owned(), topic_id: Uuid([7; 16]) });
        let bytes = record.encode(0);
        assert_eq!(bytes[..8], *b"\x01\x02\0\x04foo\x07");
        assert_eq!(MetadataRecord::decode(bytes), Ok(record));
    }

    #[test]
    fn frames_and_versions_from_the_future_are_refused() {
        for (bytes, why) in [
            (&b"\x02\x02\0"[..], "a metadata record's frame has an unknown version"),
            (b"\x01\x02\x01", "a metadata record has an unknown version"),
            (b"\x01\x7f\0", "unknown metadata record type"),
            (b"\x01", "the frame ends in the middle of a number"),
        ] {
            assert_eq!(
                MetadataRecord::decode(Bytes::from_static(bytes)).map_err(|e| e.why),
                Err(why)
            );
        }
    }

    #[test]
    fn an_unregistered_controller_is_record_29() {
        let record = UnregisterControllerRecord { controller_id: BrokerId(7) };
        let record = MetadataRecord::UnregisterController(record);
        assert_eq!(record.encode(0)[..], *b"\x01\x1d\0\0\0\0\x07\0");
        assert_eq!(MetadataRecord::decode(record.encode(0)), Ok(record));
    }
}
