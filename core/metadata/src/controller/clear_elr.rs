//! `ClearElrRecord`, which empties the eligible leader replicas of a topic, or of all, after
//! `min.insync.replicas` has changed (KIP-966).
//!
//! Kafka clears every partition. klamm spares those whose ISR is still below the minimum: nothing
//! is committed there, so the eligible replicas have every record, and no other replica may lead if
//! the ISR is lost. Where the two differ, the controller writes a record for each partition
//! instead.

use super::features::MIN_ISR;
use super::image::{Image, Resource};
use super::record::Record;
use klamm_protocol::id::PartitionId;
use klamm_protocol::wire::records::metadata::PartitionChangeRecord;

impl Image {
    /// The partitions that have an ELR or a last known ELR, each with whether klamm exempts it from
    /// clearing. An empty name means all topics.
    pub(super) fn with_eligible(&self, topic: &str) -> Vec<(PartitionId, bool)> {
        let cluster_default = self.properties(&Resource::all_brokers()).get(MIN_ISR);
        let mut found = Vec::new();
        for topic in self.topics().filter(|it| topic.is_empty() || &*it.name == topic) {
            let configured =
                self.properties(&Resource::topic(&topic.name)).get(MIN_ISR).or(cluster_default);
            let min: Option<usize> = configured.and_then(|text| text.trim().parse().ok());
            for (index, partition) in topic
                .partitions
                .iter()
                .filter(|(_, it)| !it.elr.is_empty() || !it.last_known_elr.is_empty())
            {
                let is_exempt = self.has_elr()
                    && min.is_some_and(|min| partition.isr.len() < partition.min_isr(min.max(1)));
                found.push((PartitionId { topic: topic.id, index: *index }, is_exempt));
            }
        }
        found
    }
}

/// Replaces each `ClearElrRecord` that Kafka would replay differently.
pub(super) fn unambiguous(image: &Image, records: Vec<Record>) -> Vec<Record> {
    if !records.iter().any(|record| matches!(record, Record::ClearElr(_))) {
        return records;
    }
    let mut image = image.clone();
    let mut written = Vec::new();
    for record in records {
        let partitions = if let Record::ClearElr(clear) = &record {
            image.with_eligible(&clear.topic_name)
        } else {
            Vec::new()
        };
        let first = written.len();
        if partitions.iter().any(|(_, is_exempt)| *is_exempt) {
            written.extend(
                partitions
                    .into_iter()
                    .filter(|(_, is_exempt)| !is_exempt)
                    .map(|(id, _)| cleared(id)),
            );
        } else {
            written.push(record);
        }
        for record in &written[first..] {
            image.replay(record).expect("a planned record fits its image");
        }
    }
    written
}

fn cleared(id: PartitionId) -> Record {
    Record::PartitionChange(PartitionChangeRecord {
        partition_id: id.index,
        topic_id: id.topic,
        eligible_leader_replicas: Some(Vec::new()),
        last_known_elr: Some(Vec::new()),
        ..Default::default()
    })
}
