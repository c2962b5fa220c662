//! Plans CreatePartitions: topics only grow. Source: Kafka's
//! `ReplicationControlManager.createPartitions`; messages confirmed on 4.3.1.

use super::create_topics::{PARTITIONS_MAX, PartitionBudget, check_any_active, partition_record};
use super::image::Topic;
use super::placement;
use super::plan::{ApiError, Plan, Planner, outcome};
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
            let added = self.add_partitions(requested, &mut budget, &mut records);
            results.push(result(&requested.name, added));
        }
        for name in duplicates {
            results.push(result(
                name,
                Err(ApiError::new(ErrorCode::INVALID_REQUEST, "Duplicate topic name.")),
            ));
        }
        if request.validate_only {
            records.clear();
        }
        Plan { records, response: CreatePartitionsResponse { results, ..Default::default() } }
    }

    fn add_partitions(
        &mut self,
        requested: &CreatePartitionsTopic,
        budget: &mut PartitionBudget,
        records: &mut Vec<Record>,
    ) -> Result<(), ApiError> {
        let Some(topic) = self.image.topic(&requested.name) else {
            return Err(ApiError::without_message(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        };
        let additional = partitions_to_add(topic, requested.count)?;
        self.protect_internal_topic(
            &topic.name,
            "With more partitions, its coordinators would no longer find the state that it holds",
        )?;
        let planned = i64::try_from(records.len()).expect("bounded by the request");
        if planned + i64::try_from(additional).expect("from an i32") > PARTITIONS_MAX {
            let message = "Excessively large number of partitions per request.";
            return Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message));
        }
        budget.check(additional)?;
        let replicas = match &requested.assignments {
            Some(assignments) => {
                let assigned: Vec<&[BrokerId]> =
                    assignments.iter().map(|a| a.broker_ids.as_slice()).collect();
                self.validate_new_assignments(topic, additional, &assigned)?
            }
            None => self.place_additional(topic, additional)?,
        };
        budget.take(additional)?;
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
        additional: usize,
        assigned: &[&[BrokerId]],
    ) -> Result<Vec<Vec<BrokerId>>, ApiError> {
        if assigned.len() != additional {
            let message = format!(
                "Attempted to add {additional} additional partition(s), but only {} \
                 assignment(s) were specified.",
                assigned.len()
            );
            return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
        }
        for (at, replicas) in assigned.iter().enumerate() {
            placement::validate_assignment(self.image, replicas, Some(replication_factor(topic)))?;
            let index = i32::try_from(topic.partitions.len() + at).expect("bounded by the request");
            check_any_active(self.image, PartitionIndex(index), replicas)?;
        }
        Ok(assigned.iter().map(|replicas| replicas.to_vec()).collect())
    }

    fn place_additional(
        &mut self,
        topic: &Topic,
        additional: usize,
    ) -> Result<Vec<Vec<BrokerId>>, ApiError> {
        let factor = i16::try_from(replication_factor(topic)).expect("bounded at its creation");
        placement::place(self.image, additional, factor, self.rng).map_err(|why| {
            let message = format!("Unable to replicate the partition {factor} time(s): {why}");
            ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message)
        })
    }
}

/// The number of partitions to add to reach `count`.
fn partitions_to_add(topic: &Topic, count: i32) -> Result<usize, ApiError> {
    let current = topic.partitions.len();
    let message = match usize::try_from(count) {
        Ok(count) if count > current => return Ok(count - current),
        Ok(count) if count == current => format!("Topic already has {current} partition(s)."),
        Ok(_) | Err(_) => format!(
            "The topic {} currently has {current} partition(s); {count} would not be an increase.",
            topic.name
        ),
    };
    Err(ApiError::new(ErrorCode::INVALID_PARTITIONS, message))
}

fn replication_factor(topic: &Topic) -> usize {
    let Some(first) = topic.partitions.values().next() else { return 1 };
    mutant!(GrownWithFewer, return first.isr.len().max(1));
    first.replicas.len()
}

fn result(name: &str, added: Result<(), ApiError>) -> CreatePartitionsTopicResult {
    let (error_code, error_message) = outcome(added);
    CreatePartitionsTopicResult { name: name.to_owned(), error_code, error_message }
}
