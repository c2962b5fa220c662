//! Plans CreatePartitions: topics only grow. Source: Kafka's
//! `ReplicationControlManager.createPartitions`; messages confirmed on 4.3.1.

use super::create_topics::{PARTITIONS_MAX, PartitionBudget, check_any_active, partition_record};
use super::image::Topic;
use super::placement;
use super::plan::{Plan, Planner, Refusal, outcome};
use super::record::Record;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, PartitionIndex};
use klamm_protocol::mutant;
use klamm_protocol::wire::api::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    CreatePartitionsTopicResult,
};

impl Planner<'_> {
    /// Plans the valid increases, and rejects the others individually.
    pub fn create_partitions(
        &mut self,
        request: &CreatePartitionsRequest,
    ) -> Plan<CreatePartitionsResponse> {
        let mut seen = SortedSet::new();
        let duplicates: SortedSet<&str> = request
            .topics
            .iter()
            .map(|t| t.name.as_str())
            .filter(|name| !seen.insert(*name))
            .collect();
        let mut records = Vec::new();
        let mut results = Vec::new();
        let mut budget = PartitionBudget::of(self);
        for requested in request.topics.iter().filter(|t| !duplicates.contains(t.name.as_str())) {
            let grown = self.grow(requested, &mut budget, &mut records);
            results.push(result(&requested.name, grown));
        }
        for name in duplicates {
            results.push(result(
                name,
                Err(Refusal::new(ErrorCode::INVALID_REQUEST, "Duplicate topic name.")),
            ));
        }
        if request.validate_only {
            records.clear();
        }
        Plan { records, response: CreatePartitionsResponse { results, ..Default::default() } }
    }

    fn grow(
        &mut self,
        requested: &CreatePartitionsTopic,
        budget: &mut PartitionBudget,
        records: &mut Vec<Record>,
    ) -> Result<(), Refusal> {
        let Some(topic) = self.image.topic(&requested.name) else {
            return Err(Refusal::plain(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        };
        let more = partitions_to_add(topic, requested.count)?;
        self.protect_internal_topic(
            &topic.name,
            "With more partitions, its coordinators would no longer find the state that it holds",
        )?;
        let planned = i64::try_from(records.len()).expect("bounded by the request");
        if planned + i64::try_from(more).expect("from an i32") > PARTITIONS_MAX {
            let message = "Excessively large number of partitions per request.";
            return Err(Refusal::new(ErrorCode::POLICY_VIOLATION, message));
        }
        budget.check(more)?;
        let replicas = match &requested.assignments {
            Some(assignments) => {
                let assigned: Vec<&[BrokerId]> =
                    assignments.iter().map(|a| a.broker_ids.as_slice()).collect();
                self.validate_new_assignments(topic, more, &assigned)?
            }
            None => self.place_more(topic, more)?,
        };
        budget.take(more)?;
        for (at, assigned) in replicas.iter().enumerate() {
            records.push(partition_record(
                self.image,
                topic.id,
                topic.partitions.len() + at,
                assigned,
            ));
        }
        Ok(())
    }

    fn validate_new_assignments(
        &self,
        topic: &Topic,
        more: usize,
        assigned: &[&[BrokerId]],
    ) -> Result<Vec<Vec<BrokerId>>, Refusal> {
        if assigned.len() != more {
            let message = format!(
                "Attempted to add {more} additional partition(s), but only {} assignment(s) were \
                 specified.",
                assigned.len()
            );
            return Err(Refusal::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
        }
        for (at, replicas) in assigned.iter().enumerate() {
            placement::judge(self.image, replicas, Some(factor(topic)))?;
            let index = i32::try_from(topic.partitions.len() + at).expect("bounded by the request");
            check_any_active(self.image, PartitionIndex(index), replicas)?;
        }
        Ok(assigned.iter().map(|replicas| replicas.to_vec()).collect())
    }

    fn place_more(&mut self, topic: &Topic, more: usize) -> Result<Vec<Vec<BrokerId>>, Refusal> {
        let factor = i16::try_from(factor(topic)).expect("bounded at its creation");
        placement::place(self.image, more, factor, self.rng).map_err(|why| {
            let message = format!("Unable to replicate the partition {factor} time(s): {why}");
            Refusal::new(ErrorCode::INVALID_REPLICATION_FACTOR, message)
        })
    }
}

/// The number of partitions to add to reach `count`.
fn partitions_to_add(topic: &Topic, count: i32) -> Result<usize, Refusal> {
    let now = topic.partitions.len();
    let message = match usize::try_from(count) {
        Ok(count) if count > now => return Ok(count - now),
        Ok(count) if count == now => format!("Topic already has {now} partition(s)."),
        Ok(_) | Err(_) => format!(
            "The topic {} currently has {now} partition(s); {count} would not be an increase.",
            topic.name
        ),
    };
    Err(Refusal::new(ErrorCode::INVALID_PARTITIONS, message))
}

fn factor(topic: &Topic) -> usize {
    let Some(first) = topic.partitions.values().next() else { return 1 };
    mutant!(GrownWithFewer, return first.isr.len().max(1));
    first.replicas.len()
}

fn result(name: &str, grown: Result<(), Refusal>) -> CreatePartitionsTopicResult {
    let (error_code, error_message) = outcome(grown);
    CreatePartitionsTopicResult { name: name.to_owned(), error_code, error_message }
}
