//! Log directories, and moves between them. A move is complete at once in the model, so a sequence
//! repeats DescribeLogDirs after one.

use super::{Checked, code};
use crate::model::differences::Difference;
use crate::model::rule::{
    Call, Expected, Rejection, Rule, Verdict, check, entry, order_like, require,
};
use crate::model::{Model, Partition, TopicPartition};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, PartitionIndex};
use klamm_protocol::wire::api::alter_replica_log_dirs::*;
use klamm_protocol::wire::api::describe_log_dirs::*;

impl Rule for DescribeLogDirsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        require!(
            !actual.results.is_empty(),
            "DescribeLogDirs lists no directory (error code {})",
            actual.error_code
        );
        if call.after_fault
            && actual.results.iter().any(|it| it.error_code == ErrorCode::KAFKA_STORAGE_ERROR)
        {
            return Err(Rejection::Transient("a log directory is offline"));
        }
        let first_seen = || actual.results.iter().map(|it| (it.log_dir.clone(), false)).collect();
        let mut dirs = model.admin.log_dirs.remove(&call.broker).unwrap_or_else(first_seen);
        let replicas = locate(self, model, call, actual)?;
        let may_cordon =
            model.cluster.setting("cordoned.log.dirs").is_some_and(|it| !it.is_empty());
        let mut results = Vec::new();
        for (dir, is_cordoned) in &mut dirs {
            let shown = entry(&actual.results, |it| it.log_dir == *dir);
            let topics = describe_topics(self, model, &replicas, dir, &shown);
            *is_cordoned |= may_cordon && shown.is_cordoned;
            let total_bytes = shown.total_bytes.max(1);
            results.push(DescribeLogDirsResult {
                error_code: ErrorCode::NONE,
                log_dir: dir.clone(),
                topics,
                total_bytes,
                usable_bytes: shown.usable_bytes.clamp(0, total_bytes),
                is_cordoned: *is_cordoned,
                klamm_condition: 0,
            });
        }
        model.admin.log_dirs.insert(call.broker, dirs);
        order_like(&mut results, &actual.results, |it| it.log_dir.clone());
        // Kafka has no such field, and the model has no bucket.
        Ok(DescribeLogDirsResponse {
            results,
            klamm_tiers: actual.klamm_tiers.clone(),
            ..Default::default()
        })
    }
}

/// The topics that have replicas in the directory `dir`.
fn describe_topics(
    request: &DescribeLogDirsRequest,
    model: &Model,
    replicas: &[(TopicPartition, String)],
    dir: &str,
    shown: &DescribeLogDirsResult,
) -> Vec<DescribeLogDirsTopic> {
    let mut topics = Vec::new();
    if request.topics.is_none() {
        topics.extend(shown.topics.iter().filter(|it| !model.owns(&it.name)).cloned());
    }
    for (name, topic) in &model.topics {
        let shown = entry(&shown.topics, |it| it.name == *name).partitions;
        let mut partitions = Vec::new();
        for &((_, partition_index), _) in
            replicas.iter().filter(|((topic, _), found)| topic == name && found == dir)
        {
            let size = entry(&shown, |it| it.partition_index == partition_index).partition_size;
            let is_unused = topic.partitions[partition_index.0 as usize].log.is_unused();
            partitions.push(DescribeLogDirsPartition {
                partition_index,
                partition_size: if is_unused { 0 } else { size.max(0) },
                offset_lag: 0,
                is_future_key: false,
            });
        }
        order_like(&mut partitions, &shown, |it| it.partition_index);
        if !partitions.is_empty() {
            topics.push(DescribeLogDirsTopic { name: name.clone(), partitions });
        }
    }
    order_like(&mut topics, &shown.topics, |it| it.name.clone());
    topics
}

/// The directory of each requested replica on the broker. The broker chooses it for a new replica,
/// and may choose again after a fault.
fn locate(
    request: &DescribeLogDirsRequest,
    model: &mut Model,
    call: &Call,
    actual: &DescribeLogDirsResponse,
) -> Verdict<Vec<(TopicPartition, String)>> {
    let mut located = Vec::new();
    for (name, topic) in &model.topics {
        for (partition, index) in topic.partitions.iter().zip((0..).map(PartitionIndex)) {
            let asks =
                |it: &DescribableLogDirTopic| it.topic == *name && it.partitions.contains(&index);
            if !partition.replicas.contains(&call.broker)
                || request.topics.as_ref().is_some_and(|all| !all.iter().any(asks))
            {
                continue;
            }
            let holds = |it: &DescribeLogDirsTopic| {
                it.name == *name && it.partitions.iter().any(|it| it.partition_index == index)
            };
            let shown = entry(&actual.results, |dir| dir.topics.iter().any(holds)).log_dir;
            require!(!shown.is_empty(), "DescribeLogDirs omits the replica of {name}-{index}");
            let dirs = model.admin.replica_dirs.entry((name.clone(), index)).or_default();
            dirs.retain(|_, _| !call.after_fault);
            located.push(((name.clone(), index), dirs.entry(call.broker).or_insert(shown).clone()));
        }
    }
    Ok(located)
}

/// The broker's directories must have been described before, and a topic may be listed only once.
impl Rule for AlterReplicaLogDirsRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut results = Vec::new();
        for dir in &self.dirs {
            for topic in &dir.topics {
                let shown = entry(&actual.results, |it| it.topic_name == topic.name).partitions;
                let refused =
                    shown.iter().filter(|it| it.error_code == ErrorCode::REPLICA_NOT_AVAILABLE);
                let may_be_busy = |it: &Partition| {
                    it.replicas.contains(&call.broker)
                        && (it.was_moved || it.log.is_unused() || call.after_fault)
                };
                if model.differs(Difference::MoveNeedsIdleReplica)
                    && refused
                        .filter_map(|it| model.partition(&topic.name, it.partition_index))
                        .any(may_be_busy)
                {
                    return Err(Rejection::Transient(
                        "a log is opening, or its previous move is being cleaned up",
                    ));
                }
                let result = |&partition_index| AlterReplicaLogDirPartitionResult {
                    partition_index,
                    error_code: code(&move_replica(
                        model,
                        call.broker,
                        (topic.name.clone(), partition_index),
                        &dir.path,
                    )),
                };
                let mut partitions: Vec<_> = topic.partitions.iter().map(result).collect();
                order_like(&mut partitions, &shown, |it| it.partition_index);
                results.push(AlterReplicaLogDirTopicResult {
                    topic_name: topic.name.clone(),
                    partitions,
                });
            }
        }
        order_like(&mut results, &actual.results, |it| it.topic_name.clone());
        Ok(AlterReplicaLogDirsResponse { results, ..Default::default() })
    }
}

fn move_replica(model: &mut Model, broker: BrokerId, key: TopicPartition, dir: &str) -> Checked {
    let is_cordoned = model
        .admin
        .log_dirs
        .get(&broker)
        .and_then(|dirs| dirs.get(dir))
        .ok_or(ErrorCode::LOG_DIR_NOT_FOUND)?;
    check(!is_cordoned, ErrorCode::INVALID_REPLICA_ASSIGNMENT)?;
    let partition = model.partition(&key.0, key.1).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    check(partition.replicas.contains(&broker), ErrorCode::REPLICA_NOT_AVAILABLE)?;
    model.on_moved(&key.0, key.1);
    model.admin.replica_dirs.entry(key).or_default().insert(broker, dir.into());
    Ok(())
}
