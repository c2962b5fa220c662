//! A node's metrics. They use the names of the usual Kafka exporter where one exists, so that
//! existing dashboards and alerts work. The others begin with `klamm_`. All are listed in
//! `docs/reference/metrics.md`.

use crate::monitoring::http::metrics::{Family, Hidden, Page};
use klamm_core::broker::{
    ClusterGauges, DirGauges, Gauges, LeaderGauges, QuorumGauges, ReplicaGauges, Traffic,
    TransactionGauges,
};
use klamm_sys::latency::Meter;
use prometheus::Histogram;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Replicas that are shown one by one: more of them would make an answer of many megabytes.
const REPLICAS_MAX: usize = 5000;

const INFO: Family =
    Family::gauge("klamm_info", "Always 1; the labels identify the version and the node");
const READY: Family =
    Family::gauge("klamm_ready", "1 if the node is ready, as reported by /readyz");

const PARTITIONS: Family = Family::gauge(
    "kafka_server_replicamanager_partitioncount",
    "Number of replicas on this broker",
);
const LEADERS: Family = Family::gauge(
    "kafka_server_replicamanager_leadercount",
    "Number of partitions that this broker leads",
);
const UNDER_REPLICATED: Family = Family::gauge(
    "kafka_server_replicamanager_underreplicatedpartitions",
    "Number of partitions led by this broker whose ISR is smaller than the replica set",
);
const UNDER_MIN: Family = Family::gauge(
    "kafka_server_replicamanager_underminisrpartitioncount",
    "Number of partitions led by this broker whose ISR is smaller than min.insync.replicas; they \
     reject acks=all",
);
const OFFLINE: Family = Family::gauge(
    "kafka_server_replicamanager_offlinereplicacount",
    "Number of offline replicas on this broker",
);
const SHRINKS: Family =
    Family::counter("kafka_server_replicamanager_isrshrinks_total", "Number of ISR shrinks");
const EXPANDS: Family =
    Family::counter("kafka_server_replicamanager_isrexpands_total", "Number of ISR expansions");
const IS_UNDER_REPLICATED: Family = Family::gauge(
    "kafka_cluster_partition_underreplicated",
    "1 for each under-replicated partition that this broker leads; absent for other partitions",
);
const IS_UNDER_MIN: Family = Family::gauge(
    "kafka_cluster_partition_underminisr",
    "1 for each partition led by this broker that is below min.insync.replicas; absent for other \
     partitions",
);

const START: Family =
    Family::gauge("kafka_log_log_logstartoffset", "Log start offset of the replica")
        .if_hidden(Hidden::Omit);
const END: Family = Family::gauge("kafka_log_log_logendoffset", "Log end offset of the replica")
    .if_hidden(Hidden::Omit);
const HIGH: Family = Family::gauge("klamm_log_high_watermark", "High watermark of the replica")
    .if_hidden(Hidden::Omit);
const SIZE: Family =
    Family::gauge("kafka_log_log_size", "Size of the replica's log segments in bytes");
const SEGMENTS: Family =
    Family::gauge("kafka_log_log_numlogsegments", "Number of log segments of the replica");
const UNCLEANED: Family = Family::gauge(
    "klamm_log_uncleaned_bytes",
    "Bytes of a compacted replica that are eligible for compaction and not yet compacted",
);
const LEFT_OUT: Family = Family::gauge(
    "klamm_log_replicas_left_out",
    "Number of replicas left out of the per-replica metrics because there are too many (the last \
     ones by name)",
);

const BYTES_IN: Family = Family::counter(
    "kafka_server_brokertopicmetrics_bytesin_total",
    "Bytes received from producers",
);
const RECORDS_IN: Family = Family::counter(
    "kafka_server_brokertopicmetrics_messagesin_total",
    "Records received from producers",
);
const BYTES_OUT: Family =
    Family::counter("kafka_server_brokertopicmetrics_bytesout_total", "Bytes sent to consumers");
const REPLICATED_IN: Family = Family::counter(
    "kafka_server_brokertopicmetrics_replicationbytesin_total",
    "Replication bytes received from leaders",
);
const REPLICATED_OUT: Family = Family::counter(
    "kafka_server_brokertopicmetrics_replicationbytesout_total",
    "Replication bytes sent to followers",
);

const TRANSACTIONAL_IDS: Family = Family::gauge(
    "klamm_transactional_ids",
    "Number of transactional ids that this broker coordinates",
);
const OPEN: Family = Family::gauge(
    "klamm_transactions_open",
    "Number of transactions coordinated by this broker that have begun and are not complete",
);
const OLDEST_OPEN: Family = Family::gauge(
    "klamm_transaction_oldest_open_seconds",
    "Age of the oldest open transaction that this broker coordinates; 0 if there is none",
);
const ABORTED: Family = Family::gauge(
    "klamm_log_aborted_transactions",
    "Number of aborted transactions in the logs of this broker",
);
const STABLE_LAG: Family = Family::gauge(
    "kafka_cluster_partition_laststableoffsetlag",
    "High watermark minus last stable offset of a partition that this broker leads; absent if \
     that is 0",
)
.if_hidden(Hidden::Max);

const REQUESTS: Family =
    Family::counter("kafka_network_requestmetrics_requests_total", "Number of completed requests");
const ERRORS: Family = Family::counter(
    "kafka_network_requestmetrics_errors_total",
    "Number of error codes in responses, counted per partition",
);
const TOOK: Family = Family::histogram(
    "klamm_request_seconds",
    "Time from receiving a complete request to sending its response, including all waiting",
);
const CONNECTIONS: Family = Family::gauge(
    "kafka_server_socket_server_metrics_connection_count",
    "Number of open connections",
);

const IS_ACTIVE: Family = Family::gauge(
    "kafka_controller_kafkacontroller_activecontrollercount",
    "1 if this node is the active controller",
);
const LEADERLESS: Family = Family::gauge(
    "kafka_controller_kafkacontroller_offlinepartitionscount",
    "Number of partitions without a leader; reported only by the active controller",
);
const TOPICS: Family = Family::gauge(
    "kafka_controller_kafkacontroller_globaltopiccount",
    "Number of topics in the cluster; reported only by the active controller",
);
const ALL_PARTITIONS: Family = Family::gauge(
    "kafka_controller_kafkacontroller_globalpartitioncount",
    "Number of partitions in the cluster; reported only by the active controller",
);
const IMBALANCED: Family = Family::gauge(
    "kafka_controller_kafkacontroller_preferredreplicaimbalancecount",
    "Number of partitions not led by their preferred replica; reported only by the active \
     controller",
);
const ACTIVE_BROKERS: Family = Family::gauge(
    "kafka_controller_kafkacontroller_activebrokercount",
    "Number of active brokers; reported only by the active controller",
);
const FENCED_BROKERS: Family = Family::gauge(
    "kafka_controller_kafkacontroller_fencedbrokercount",
    "Number of fenced brokers; reported only by the active controller",
);

const QUORUM_LEADER: Family = Family::gauge(
    "kafka_server_raftmetrics_current_leader",
    "Node id of the metadata quorum leader, or -1 if unknown",
);
const QUORUM_EPOCH: Family = Family::gauge(
    "kafka_server_raftmetrics_current_epoch",
    "Current epoch of the metadata quorum; increases with each election",
);
const QUORUM_HIGH: Family =
    Family::gauge("kafka_server_raftmetrics_high_watermark", "High watermark of the metadata log");
const QUORUM_END: Family = Family::gauge(
    "kafka_server_raftmetrics_log_end_offset",
    "End offset of the local metadata log",
);
const VOTER_LAG: Family = Family::gauge(
    "klamm_quorum_voter_lag",
    "Number of metadata records that a voter is behind; reported only by the quorum leader",
);

const DIRS_OFFLINE: Family = Family::gauge(
    "kafka_log_logmanager_offlinelogdirectorycount",
    "Number of offline log directories",
);
const DIR_FREE: Family =
    Family::gauge("klamm_log_dir_free_bytes", "Free bytes on the log directory's file system");
const DIR_SIZE: Family =
    Family::gauge("klamm_log_dir_size_bytes", "Total bytes on the log directory's file system");
const DIR_FULL: Family = Family::gauge(
    "klamm_log_dir_full",
    "1 if the log directory is so low on space that produce requests are rejected",
);
const SYNCS: Family =
    Family::histogram("klamm_log_sync_seconds", "Time taken to sync appended records to disk");

const LACKING_REPLICAS: Family = Family::gauge(
    "klamm_internal_partitions_lacking_replicas",
    "Number of partitions of the offsets or transaction topic with fewer replicas than \
     configured, although there are enough brokers",
);

pub(super) fn add_internal_topics(page: &mut Page, lacking: &[(&str, usize)]) {
    for (topic, partitions) in lacking.iter() {
        page.add(&LACKING_REPLICAS, &[("topic", topic)], partitions);
    }
}

/// Adds a node as its core shows it.
pub(super) fn add(page: &mut Page, gauges: &Gauges) {
    page.add(
        &INFO,
        &[("version", env!("CARGO_PKG_VERSION")), ("node", &gauges.node.to_string())],
        1,
    );
    page.add(&READY, &[], u8::from(gauges.unready.is_none()));
    add_replicas(page, gauges);
    gauges.replicas.iter().take(REPLICAS_MAX).for_each(|replica| add_log(page, replica));
    page.add(&LEFT_OUT, &[], gauges.replicas.len().saturating_sub(REPLICAS_MAX));
    add_traffic(page, &gauges.traffic);
    gauges
        .connections
        .iter()
        .for_each(|(listener, open)| page.add(&CONNECTIONS, &[("listener", listener)], open));
    add_quorum(page, &gauges.quorum);
    page.add(&IS_ACTIVE, &[], u8::from(gauges.cluster.is_some()));
    if let Some(cluster) = &gauges.cluster {
        add_cluster(page, cluster);
    }
    page.add(&DIRS_OFFLINE, &[], gauges.dirs.iter().filter(|dir| dir.is_offline).count());
    gauges.dirs.iter().for_each(|dir| add_dir(page, dir));
}

fn add_replicas(page: &mut Page, gauges: &Gauges) {
    let led = || gauges.replicas.iter().filter_map(|replica| Some((replica, replica.leader?)));
    let lacks = |(_, leader): &(&ReplicaGauges, LeaderGauges)| leader.in_sync < leader.replicas;
    let is_under_min = |(_, leader): &(&ReplicaGauges, LeaderGauges)| leader.is_under_min;
    page.add(&PARTITIONS, &[], gauges.replicas.len());
    page.add(&LEADERS, &[], led().count());
    page.add(&UNDER_REPLICATED, &[], led().filter(lacks).count());
    page.add(&UNDER_MIN, &[], led().filter(is_under_min).count());
    page.add(&OFFLINE, &[], gauges.replicas.iter().filter(|replica| replica.is_offline).count());
    page.add(&SHRINKS, &[], gauges.isr_shrinks);
    page.add(&EXPANDS, &[], gauges.isr_expands);
    let named = |page: &mut Page, family, (replica, _): (&ReplicaGauges, _)| {
        page.add(
            family,
            &[("topic", &replica.topic), ("partition", &replica.partition.to_string())],
            1,
        );
    };
    led()
        .filter(lacks)
        .take(REPLICAS_MAX)
        .for_each(|replica| named(page, &IS_UNDER_REPLICATED, replica));
    led()
        .filter(is_under_min)
        .take(REPLICAS_MAX)
        .for_each(|replica| named(page, &IS_UNDER_MIN, replica));
}

fn add_log(page: &mut Page, replica: &ReplicaGauges) {
    let partition = replica.partition.to_string();
    let labels = [("topic", &*replica.topic), ("partition", &partition)];
    for (family, offset) in [(&START, replica.start), (&END, replica.end), (&HIGH, replica.high)] {
        page.add(family, &labels, offset);
    }
    page.add(&SIZE, &labels, replica.bytes);
    page.add(&SEGMENTS, &labels, replica.segments);
    if let Some(bytes) = replica.uncleaned_bytes {
        page.add(&UNCLEANED, &labels, bytes);
    }
}

fn add_traffic(page: &mut Page, traffic: &BTreeMap<Arc<str>, Traffic>) {
    for (topic, traffic) in traffic {
        let labels = [("topic", &**topic)];
        page.add(&BYTES_IN, &labels, traffic.bytes_in);
        page.add(&RECORDS_IN, &labels, traffic.records_in);
        page.add(&BYTES_OUT, &labels, traffic.bytes_out);
    }
    page.add(
        &REPLICATED_IN,
        &[],
        traffic.values().map(|traffic| traffic.replicated_in).sum::<u64>(),
    );
    page.add(
        &REPLICATED_OUT,
        &[],
        traffic.values().map(|traffic| traffic.replicated_out).sum::<u64>(),
    );
}

fn add_quorum(page: &mut Page, quorum: &QuorumGauges) {
    page.add(&QUORUM_LEADER, &[], quorum.leader.map_or(-1, |leader| leader.0));
    page.add(&QUORUM_EPOCH, &[], quorum.epoch.0);
    page.add(&QUORUM_END, &[], quorum.end);
    if let Some(high) = quorum.high {
        page.add(&QUORUM_HIGH, &[], high);
    }
    quorum
        .lags
        .iter()
        .for_each(|(voter, lag)| page.add(&VOTER_LAG, &[("voter", &voter.to_string())], lag));
}

fn add_cluster(page: &mut Page, cluster: &ClusterGauges) {
    page.add(&LEADERLESS, &[], cluster.leaderless);
    page.add(&TOPICS, &[], cluster.topics);
    page.add(&ALL_PARTITIONS, &[], cluster.partitions);
    page.add(&IMBALANCED, &[], cluster.imbalanced);
    page.add(&ACTIVE_BROKERS, &[], cluster.active_brokers);
    page.add(&FENCED_BROKERS, &[], cluster.fenced_brokers);
}

fn add_dir(page: &mut Page, dir: &DirGauges) {
    let labels = [("dir", &*dir.path)];
    if let (false, Some(free), Some(total)) = (dir.is_offline, dir.free, dir.total) {
        page.add(&DIR_FREE, &labels, free);
        page.add(&DIR_SIZE, &labels, total);
    }
    page.add(&DIR_FULL, &labels, u8::from(dir.is_full));
}

pub(super) fn add_transactions(page: &mut Page, gauges: &TransactionGauges) {
    page.add(&TRANSACTIONAL_IDS, &[], gauges.ids);
    page.add(&OPEN, &[], gauges.open);
    page.add(&OLDEST_OPEN, &[], gauges.oldest_open.as_secs_f64());
    page.add(&ABORTED, &[], gauges.aborted);
    for (topic, partition, lag) in gauges.stable_lags.iter().take(REPLICAS_MAX) {
        page.add(&STABLE_LAG, &[("topic", topic), ("partition", &partition.to_string())], lag);
    }
}

/// Adds what the connections have counted.
pub(super) fn add_requests(page: &mut Page, meter: &Meter) {
    for (api, took, errors) in meter.counted_by_name() {
        page.add(&REQUESTS, &[("request", api)], took.get_sample_count());
        page.times(&TOOK, &[("request", api)], took);
        for (code, count) in errors.iter() {
            page.add(&ERRORS, &[("request", api), ("error", code.name())], count);
        }
    }
}

/// Adds how long a log directory's disk took for its syncs.
pub(super) fn add_syncs(page: &mut Page, dir: &str, syncs: &Histogram) {
    page.times(&SYNCS, &[("dir", dir)], syncs);
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::ApiKey;
    use klamm_protocol::error::ErrorCode;
    use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, PartitionIndex};
    use std::time::Duration;

    /// A node of which everything can be told.
    fn full() -> Gauges {
        let leader = LeaderGauges { replicas: 3, in_sync: 1, is_under_min: true };
        let replica = |partition, leader| ReplicaGauges {
            topic: "words".into(),
            partition: PartitionIndex(partition),
            start: Offset(1),
            end: Offset(9),
            high: Offset(8),
            bytes: 100,
            segments: 2,
            uncleaned_bytes: Some(50),
            is_offline: false,
            leader,
        };
        let dir = DirGauges {
            path: "/data".to_owned(),
            is_offline: false,
            is_full: true,
            free: Some(1),
            total: Some(2),
        };
        let lags = vec![(BrokerId(1), 0), (BrokerId(2), 7)];
        Gauges {
            node: BrokerId(1),
            unready: None,
            cluster: Some(ClusterGauges::default()),
            quorum: QuorumGauges {
                leader: Some(BrokerId(1)),
                epoch: LeaderEpoch(3),
                high: Some(Offset(5)),
                end: Offset(6),
                lags,
            },
            replicas: vec![replica(0, Some(leader)), replica(1, None)],
            traffic: [("words".into(), Traffic { records_in: 3, ..Traffic::default() })].into(),
            dirs: vec![dir],
            connections: [("PLAINTEXT".to_owned(), 4)].into(),
            isr_shrinks: 1,
            isr_expands: 2,
        }
    }

    fn shown() -> String {
        let (mut page, meter) = (Page::default(), Meter::default());
        meter.record(ApiKey::Fetch, Duration::from_millis(1));
        meter.record_errors(ApiKey::Fetch, &[ErrorCode::OFFSET_OUT_OF_RANGE]);
        add(&mut page, &full());
        add_requests(&mut page, &meter);
        add_internal_topics(&mut page, &[("__consumer_offsets", 0)]);
        add_syncs(&mut page, "/data", &klamm_sys::latency::histogram());
        super::super::process::add(&mut page);
        page.answer(&crate::monitoring::http::Access::Unrestricted).body
    }

    #[test]
    fn every_exported_metric_is_documented() {
        let docs = include_str!("../../../../docs/reference/metrics.md");
        let shown = shown();
        let names: Vec<&str> = shown
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
            .collect();
        assert!(names.len() > 40, "{names:?}");
        let undocumented: Vec<_> =
            names.into_iter().filter(|name| !docs.contains(&format!("`{name}`"))).collect();
        assert_eq!(undocumented, [""; 0], "docs/reference/metrics.md does not list these metrics");
    }

    #[test]
    fn what_is_wrong_is_counted_and_named() {
        let shown = shown();
        for line in [
            "kafka_server_replicamanager_partitioncount 2",
            "kafka_server_replicamanager_leadercount 1",
            "kafka_server_replicamanager_underreplicatedpartitions 1",
            "kafka_cluster_partition_underminisr{topic=\"words\",partition=\"0\"} 1",
            "kafka_network_requestmetrics_errors_total{request=\"Fetch\",error=\"\
             OFFSET_OUT_OF_RANGE\"} 1",
            "klamm_quorum_voter_lag{voter=\"2\"} 7",
            "klamm_log_dir_full{dir=\"/data\"} 1",
        ] {
            assert!(shown.lines().any(|known| known == line), "no `{line}` in {shown}");
        }
    }
}
