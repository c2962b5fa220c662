//! Writes the image as a snapshot (KIP-630), reads it back, and computes the difference between two
//! images.
//!
//! Source: Kafka's `MetadataImage.write`, with the same record order.

use super::image::{Change, Image, Registration, ReplayError, Resource, Topic};
use super::record::{self, Record};
use super::registration::ControllerRegistration;
use bytes::Bytes;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::guard;
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionIndex};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::control::{self, ControlRecord, QuorumOf};
use klamm_protocol::wire::records::metadata::{
    BrokerEndpoint, BrokerFeature, ConfigRecord, ControllerEndpoint, ControllerFeature,
    FeatureLevelRecord, PartitionRecord, ProducerIdsRecord, RegisterBrokerRecord,
    RegisterControllerRecord, TopicRecord,
};

/// The number of records per batch.
const BATCH_RECORDS: usize = 500;

/// The contents of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Contents {
    /// The timestamp of the last record that it includes.
    pub time: Timestamp,
    /// The quorum's version and voters.
    pub quorum: QuorumOf,
    /// The cluster metadata.
    pub image: Image,
}

/// Encodes a snapshot. `epoch` is that of the last record that it includes.
#[must_use]
pub fn encode(image: &Image, quorum: &QuorumOf, epoch: LeaderEpoch, time: Timestamp) -> Bytes {
    let records = image.records();
    let batches = records.chunks(BATCH_RECORDS).map(|records| record::batch(records, time));
    control::checkpoint(quorum, epoch, time, batches)
}

/// Decodes a snapshot.
///
/// # Errors
/// It is corrupt or truncated, or its records contradict each other.
pub fn decode(snapshot: &Bytes) -> Result<Contents, String> {
    let quorum = control::quorum_of(snapshot).map_err(|why| why.to_string())?;
    let mut contents = Contents { quorum, ..Contents::default() };
    for batch in Batch::all(snapshot).map_err(|why| why.to_string())? {
        if batch.header().is_control() {
            for known in ControlRecord::all(&batch).map_err(|why| why.to_string())? {
                if let ControlRecord::SnapshotHeader(header) = known {
                    contents.time = header.last_contained_log_timestamp;
                }
            }
        }
        for (at, record) in record::read(&batch)? {
            contents
                .image
                .replay(&record)
                .map_err(|ReplayError(why)| format!("at offset {at}: {why}"))?;
        }
    }
    Ok(contents)
}

impl Image {
    /// The records whose replay gives this image.
    pub(super) fn records(&self) -> Vec<Record> {
        let level = |(name, level): (&String, &i16)| FeatureLevelRecord {
            name: name.clone(),
            feature_level: *level,
        };
        let features = self.features().iter().map(level).map(Record::FeatureLevel);
        let brokers = self
            .brokers()
            .iter()
            .flat_map(|(id, broker)| broker_records(*id, broker))
            .map(Record::RegisterBroker);
        let controllers = self
            .controllers()
            .iter()
            .map(|(id, known)| Record::RegisterController(controller_record(*id, known)));
        let topics = self.topics().flat_map(topic_records);
        let configs = self.configured().flat_map(|resource| self.config_records(resource));
        let next_producer_id = self.next_producer_id();
        let ids = ProducerIdsRecord { broker_id: BrokerId(-1), broker_epoch: -1, next_producer_id };
        let ids =
            guard!(SnapshotForgetsIds, next_producer_id.0 > 0).then_some(Record::ProducerIds(ids));
        features
            .chain(brokers)
            .chain(controllers)
            .chain(topics)
            .chain(configs)
            .chain(ids)
            .chain(self.security().records())
            .chain(self.preserved().records())
            .collect()
    }

    fn config_records<'a>(&'a self, resource: &'a Resource) -> impl Iterator<Item = Record> + 'a {
        self.properties(resource).iter().map(|(name, value)| {
            Record::Config(ConfigRecord {
                resource_type: resource.kind.wire(),
                resource_name: resource.name.clone(),
                name: name.clone(),
                value: Some(value.clone()),
            })
        })
    }

    /// The changes to report when `next` replaces this image.
    #[must_use]
    pub(crate) fn changes_to(&self, next: &Self) -> Vec<Change> {
        let mut changes = Vec::new();
        for topic in self.topics().filter(|topic| next.topic_by_id(topic.id).is_none()) {
            changes.push(Change::TopicDeleted { topic: topic.id, name: topic.name.clone() });
        }
        for topic in next.topics() {
            let before = self.topic_by_id(topic.id);
            if before.is_none() {
                changes.push(Change::TopicCreated { topic: topic.id });
            }
            changes.extend(topic.partitions.iter().filter_map(|(index, partition)| {
                match before.and_then(|t| t.partitions.get(index)) {
                    None => Some(Change::PartitionCreated { topic: topic.id, index: *index }),
                    Some(known) => (known != partition)
                        .then_some(Change::PartitionChanged { topic: topic.id, index: *index }),
                }
            }));
        }
        let changed = |resource: &&Resource| self.properties(resource) != next.properties(resource);
        let mut changed: Vec<&Resource> =
            self.configured().chain(next.configured()).filter(changed).collect();
        changed.shared_sort();
        changed.dedup();
        changes.extend(
            changed.into_iter().map(|resource| Change::Configured { resource: resource.clone() }),
        );
        // Other metadata may differ too, and its consumers need no details.
        changes.push(Change::Other);
        changes
    }
}

/// A fenced broker may have been unfenced under an earlier registration. That registration is
/// written first, so that replay restores `last_unfenced_epoch`.
fn broker_records(
    id: BrokerId,
    broker: &Registration,
) -> impl Iterator<Item = RegisterBrokerRecord> {
    let record = broker_record(id, broker);
    let unfenced = if broker.is_fenced { broker.last_unfenced_epoch } else { None };
    let unfenced = unfenced.map(|epoch| RegisterBrokerRecord {
        broker_epoch: epoch,
        fenced: false,
        ..record.clone()
    });
    unfenced.into_iter().chain([record])
}

fn broker_record(id: BrokerId, broker: &Registration) -> RegisterBrokerRecord {
    let endpoint = |(name, host, port, security): &(String, String, u16, i16)| BrokerEndpoint {
        name: name.clone(),
        host: host.clone(),
        port: *port,
        security_protocol: *security,
    };
    let feature = |(name, (min, max)): (&String, &(i16, i16))| BrokerFeature {
        name: name.clone(),
        min_supported_version: *min,
        max_supported_version: *max,
    };
    RegisterBrokerRecord {
        broker_id: id,
        incarnation_id: broker.incarnation,
        broker_epoch: broker.epoch,
        end_points: broker.endpoints.iter().map(endpoint).collect(),
        features: broker.features.iter().map(feature).collect(),
        rack: broker.rack.clone(),
        fenced: broker.is_fenced,
        in_controlled_shutdown: broker.is_stopping,
        log_dirs: broker.directories.clone(),
        ..Default::default()
    }
}

fn controller_record(
    id: BrokerId,
    controller: &ControllerRegistration,
) -> RegisterControllerRecord {
    let endpoint = |(name, host, port, security): &(String, String, u16, i16)| ControllerEndpoint {
        name: name.clone(),
        host: host.clone(),
        port: *port,
        security_protocol: *security,
    };
    let feature = |(name, (min, max)): (&String, &(i16, i16))| ControllerFeature {
        name: name.clone(),
        min_supported_version: *min,
        max_supported_version: *max,
    };
    RegisterControllerRecord {
        controller_id: id,
        incarnation_id: controller.incarnation,
        zk_migration_ready: false,
        end_points: controller.endpoints.iter().map(endpoint).collect(),
        features: controller.features.iter().map(feature).collect(),
    }
}

fn topic_records(topic: &Topic) -> impl Iterator<Item = Record> + '_ {
    let first = Record::Topic(TopicRecord { name: topic.name.to_string(), topic_id: topic.id });
    let partition = |(index, partition): (&PartitionIndex, &super::image::Partition)| {
        Record::Partition(partition_record(topic, *index, partition))
    };
    std::iter::once(first).chain(topic.partitions.iter().map(partition))
}

fn partition_record(
    topic: &Topic,
    index: PartitionIndex,
    partition: &super::image::Partition,
) -> PartitionRecord {
    let some = |brokers: &Vec<BrokerId>| (!brokers.is_empty()).then(|| brokers.clone());
    PartitionRecord {
        partition_id: index,
        topic_id: topic.id,
        replicas: partition.replicas.clone(),
        isr: partition.isr.clone(),
        removing_replicas: partition.removing.clone(),
        adding_replicas: partition.adding.clone(),
        leader: partition.leader.unwrap_or(BrokerId(-1)),
        leader_recovery_state: i8::from(partition.is_recovering),
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        directories: partition.directories.clone(),
        eligible_leader_replicas: some(&partition.elr),
        last_known_elr: some(&partition.last_known_elr),
        klamm_unverified: partition.unverified.clone(),
        klamm_forced_epoch: partition.forced_epoch,
        klamm_unverified_epoch: partition.unverified_epoch,
        klamm_tiered_start: partition.tiered_start.clone(),
    }
}
