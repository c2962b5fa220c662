//! `DescribeLogDirs` and `AlterReplicaLogDirs` (KIP-113).

use crate::broker::context::Context;
use crate::broker::dir_health::DirHealthMonitor;
use crate::broker::replica::{METADATA, ReplicaManager};
use klamm_log::partition::Partition;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{DirId, Offset, PartitionIndex};
use klamm_protocol::wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
};
use klamm_protocol::wire::api::describe_log_dirs::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic, KlammAlert, KlammTiers,
};

pub(crate) fn describe(
    cx: &Context,
    image: &Image,
    replicas: &ReplicaManager,
    health: &DirHealthMonitor,
    body: &DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let requested: Option<SortedSet<(&str, PartitionIndex)>> = body.topics.as_ref().map(|topics| {
        topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic.as_str(), *index)))
            .collect()
    });
    let is_requested = |p: &Partition| {
        p.id != METADATA
            && requested
                .as_ref()
                .is_none_or(|requested| requested.contains(&(&*p.topic, p.id.index)))
    };
    let wants_health = body.klamm_wants_health;
    let result = |(dir, _)| DescribeLogDirsResult {
        is_cordoned: image.is_cordoned(cx.me()),
        klamm_condition: if wants_health { health.report_of(dir).condition as i8 } else { 0 },
        ..describe_dir(cx, replicas, dir, is_requested)
    };
    let results = cx.config().data_dirs().map(result).collect();
    let alerts = cx.alerts().map(|(alert, message)| KlammAlert {
        is_error: alert.is_error(),
        message: message.to_owned(),
    });
    let klamm_alerts = if wants_health { alerts.collect() } else { Vec::new() };
    let klamm_tiers = replicas
        .table()
        .values()
        .filter(|p| is_requested(p))
        .filter_map(|p| describe_tiers(replicas, p))
        .collect();
    DescribeLogDirsResponse { results, klamm_alerts, klamm_tiers, ..Default::default() }
}

fn describe_tiers(replicas: &ReplicaManager, partition: &Partition) -> Option<KlammTiers> {
    let log = replicas.remote().topic(partition.id).and(partition.open_log())?;
    let manifest = partition.leader().and(replicas.remote().manifest(partition.id));
    Some(KlammTiers {
        topic: partition.topic.to_string(),
        partition_index: partition.id.index,
        local_start: log.start(),
        uploaded_to: manifest.map_or(Offset::UNKNOWN, |manifest| manifest.end()),
        remote_bytes: manifest.map_or(-1, |manifest| manifest.bytes().cast_signed()),
    })
}

fn describe_dir(
    cx: &Context,
    replicas: &ReplicaManager,
    dir: DirId,
    is_requested: impl Fn(&Partition) -> bool,
) -> DescribeLogDirsResult {
    let (storage, log_dir) = (replicas.storage(), cx.dir(dir).path.clone());
    if !storage.is_online(dir) {
        return DescribeLogDirsResult {
            error_code: ErrorCode::KAFKA_STORAGE_ERROR,
            log_dir,
            ..Default::default()
        };
    }
    // As in Kafka, a size that no `long` can hold is reported as the largest one (KIP-827).
    let long = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    // A current log lags behind the high watermark, a future log behind the current one.
    let current = replicas.table().values().filter(|p| p.dir == dir).map(|p| {
        (
            p,
            p.open_log(),
            p.open_log().map_or(0, |log| (p.high_watermark().0 - log.end().0).max(0)),
            false,
        )
    });
    let future = replicas.moves().future_logs(dir).map(|(id, log)| {
        let p = &replicas.table()[&id];
        (p, Some(log), p.open_log().map_or(0, |current| current.end().0 - log.end().0), true)
    });
    let mut topics: SortedMap<&str, Vec<DescribeLogDirsPartition>> = SortedMap::new();
    for (partition, log, offset_lag, is_future_key) in
        current.chain(future).filter(|(partition, ..)| is_requested(partition))
    {
        let partition_size = log.map_or(0, |log| long(log.segments().bytes()));
        topics.entry(&partition.topic).or_default().push(DescribeLogDirsPartition {
            partition_index: partition.id.index,
            partition_size,
            offset_lag,
            is_future_key,
        });
    }
    let topics = topics
        .into_iter()
        .map(|(name, partitions)| DescribeLogDirsTopic { name: name.to_owned(), partitions })
        .collect();
    let total_bytes = storage.total_bytes(dir).map_or(-1, long);
    let usable_bytes = storage.free_bytes(dir).map_or(-1, long);
    DescribeLogDirsResult { log_dir, topics, total_bytes, usable_bytes, ..Default::default() }
}

pub(crate) fn alter(
    cx: &mut Context,
    image: &Image,
    replicas: &mut ReplicaManager,
    body: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let mut results: SortedMap<String, Vec<AlterReplicaLogDirPartitionResult>> = SortedMap::new();
    for dir in body.dirs {
        let to = cx
            .config()
            .data_dirs()
            .find(|(_, known)| known.path == dir.path)
            .map(|(id, _)| id)
            .ok_or(ErrorCode::LOG_DIR_NOT_FOUND);
        for topic in dir.topics {
            for partition_index in topic.partitions {
                let error_code = to
                    .and_then(|to| {
                        replicas.move_replica(cx, image, &topic.name, partition_index, to)
                    })
                    .err()
                    .unwrap_or(ErrorCode::NONE);
                results
                    .entry(topic.name.clone())
                    .or_default()
                    .push(AlterReplicaLogDirPartitionResult { partition_index, error_code });
            }
        }
    }
    let results = results
        .into_iter()
        .map(|(topic_name, partitions)| AlterReplicaLogDirTopicResult { topic_name, partitions })
        .collect();
    AlterReplicaLogDirsResponse { results, ..Default::default() }
}
