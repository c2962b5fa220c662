//! The metadata with which a cluster continues after `klamm repair` has dropped committed records
//! (docs/internals/adr/0025).

use super::bootstrap::PRODUCER_ID_BLOCK;
use super::draft::directory;
use super::image::{Image, ReplayError, Resource, ResourceKind, replay_error};
use super::record::{self, Record};
use klamm_config::quorum::SKIPPED_OFFSETS;
use klamm_config::remote;
use klamm_protocol::id::{BrokerId, Offset, ProducerId};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::metadata::{ConfigRecord, ProducerIdsRecord};
use std::ops::Range;

impl Image {
    /// The offsets of the metadata log that each repair has skipped.
    pub fn skipped_offsets(&self) -> impl Iterator<Item = Range<Offset>> {
        let ranges = self
            .properties(&Resource::all_brokers())
            .get(SKIPPED_OFFSETS)
            .into_iter()
            .flat_map(|all| all.split(','));
        ranges
            .filter_map(|range| range.split_once(".."))
            .filter_map(|(start, end)| Some(Offset(start.parse().ok()?)..Offset(end.parse().ok()?)))
    }

    /// Whether `klamm repair` has ever dropped committed metadata.
    pub fn was_repaired(&self) -> bool {
        self.skipped_offsets().next().is_some()
    }

    /// Applies the configs, ACLs, credentials and quotas of a batch that follows a gap. A former
    /// retention limit would delete records, and a former ACL would grant access.
    pub fn salvage_settings(&mut self, batch: &Batch) {
        for (_, record) in record::read(batch).unwrap_or_default() {
            let is_security = matches!(
                record,
                Record::AccessControlEntry(_)
                    | Record::RemoveAccessControlEntry(_)
                    | Record::UserScramCredential(_)
                    | Record::RemoveUserScramCredential(_)
                    | Record::ClientQuota(_)
            );
            if is_security || matches!(&record, Record::Config(it) if self.can_salvage(it)) {
                // It may refer to something that was created in the gap.
                drop(self.replay(&record));
            }
        }
    }

    /// Whether a topic is tiered cannot change, because the folder in the bucket is issued by other
    /// records.
    fn can_salvage(&self, config: &ConfigRecord) -> bool {
        let name = config.name.as_str();
        let topic = &config.resource_name;
        let is_topic = ResourceKind::of(config.resource_type) == Some(ResourceKind::Topic);
        let conflicts = if is_topic {
            self.remote_id(topic).is_some()
        } else {
            self.tiered_topics().next().is_some()
        };
        let may_compact = name.ends_with("cleanup.policy") && conflicts;
        !(remote::is_hidden(name)
            || name == remote::ENABLE
            || may_compact
            || (is_topic && self.topic(topic).is_none()))
    }

    /// Makes the image at the start of `offsets` safe to use at their end, whatever their records
    /// were.
    ///
    /// Each record may have raised an epoch by one, allocated a block of producer ids, or shrunk an
    /// ISR. So replicated partitions lose their leaders, and the replica with the longest log is
    /// elected.
    ///
    /// # Errors
    /// An epoch would overflow.
    pub fn skip_lost_records(&mut self, offsets: &Range<Offset>) -> Result<(), ReplayError> {
        let count = offsets.end.since(offsets.start);
        let raised = |epoch: i32| {
            i32::try_from(i64::from(epoch) + count)
                .or_else(|_| replay_error("too many records are lost".to_owned()))
        };
        let cluster = Resource::all_brokers();
        let next_producer_id = ProducerId(self.next_producer_id().0 + count * PRODUCER_ID_BLOCK);
        let skipped: Vec<_> = self
            .skipped_offsets()
            .chain([offsets.clone()])
            .map(|it| format!("{}..{}", it.start, it.end))
            .collect();
        let mut records = vec![
            Record::ProducerIds(ProducerIdsRecord {
                broker_id: BrokerId(-1),
                broker_epoch: -1,
                next_producer_id,
            }),
            Record::Config(ConfigRecord {
                resource_type: cluster.kind.wire(),
                resource_name: cluster.name,
                name: SKIPPED_OFFSETS.to_owned(),
                value: Some(skipped.join(",")),
            }),
        ];
        for record in self.records() {
            let Record::Partition(mut partition) = record else { continue };
            partition.leader_epoch.0 = raised(partition.leader_epoch.0)?;
            partition.partition_epoch = raised(partition.partition_epoch)?;
            // A log on a disk that has replaced another must not count as a new one.
            partition.directories.fill(directory::MIGRATING);
            if partition.replicas.len() > 1 {
                partition.leader = BrokerId(-1);
                partition.isr.clear();
                partition.eligible_leader_replicas = None;
                partition.klamm_unverified.clear();
                partition.last_known_elr = Some(partition.replicas.clone());
            }
            records.push(Record::Partition(partition));
        }
        records.iter().try_for_each(|record| self.replay(record).map(drop))
    }
}
