//! The monitor's metrics: Burrow's names and labels, plus klamm's additions.

use super::watch::{Monitor, Seen};
use crate::monitoring::http::metrics::{Family, Hidden, Page, seconds};
use klamm_client::lag::{Cluster, GroupReport, Status};
use klamm_protocol::time::Timestamp;
use std::time::Duration;

const LAG_TOTAL: Family = Family::gauge(
    "burrow_kafka_consumer_lag_total",
    "The sum of all partition current lag values for the group",
);
const GROUP_STATUS: Family = Family::gauge(
    "burrow_kafka_consumer_status",
    "The status of the consumer group: NOTFOUND 0, OK 1, WARN 2 or ERR 3",
)
.if_hidden(Hidden::Max);
const PARTITION_STATUS: Family = Family::gauge(
    "burrow_kafka_topic_partition_status",
    "The status of the partition: OK 1, WARN 2, STOP 4, STALL 5 or REWIND 6",
)
.if_hidden(Hidden::Max);
const CURRENT_OFFSET: Family = Family::gauge(
    "burrow_kafka_consumer_current_offset",
    "The latest offset committed by the group",
)
.if_hidden(Hidden::Omit);
const PARTITION_LAG: Family = Family::gauge(
    "burrow_kafka_consumer_partition_lag",
    "Consumer lag of the group in the partition, in messages",
);
const TOPIC_OFFSET: Family = Family::gauge(
    "burrow_kafka_topic_partition_offset",
    "The latest log end offset of the partition",
)
.if_hidden(Hidden::Omit);
const TIME_LAG: Family = Family::gauge(
    "klamm_lag_consumer_partition_seconds",
    "Age of the next record that the group will consume; a lower bound if the record predates \
     monitoring",
)
.if_hidden(Hidden::Max);
const DELETED_UNREAD: Family = Family::gauge(
    "klamm_lag_consumer_partition_deleted_unread",
    "Records between the committed offset and the log start offset, deleted before the group \
     consumed them; absent if there are none",
);
const NEVER_COMMITTED: Family = Family::gauge(
    "klamm_lag_consumer_never_committed",
    "1 for a group that exists and has never committed",
)
.if_hidden(Hidden::Omit);
const CLUSTER_UP: Family =
    Family::gauge("klamm_lag_cluster_up", "1 if the last poll of the cluster was complete");
const SEEN_AGO: Family = Family::gauge(
    "klamm_lag_cluster_seen_seconds_ago",
    "Time since the last complete poll of the cluster",
);

/// All metrics of all clusters.
pub(super) fn page(monitor: &Monitor) -> Page {
    let mut page = Page::default();
    let now = monitor.now();
    for name in monitor.names() {
        let seen = monitor.seen(name).expect("it is one of its names");
        add_cluster(&mut page, name, &seen, now);
    }
    page
}

fn add_cluster(page: &mut Page, name: &str, seen: &Seen, now: Timestamp) {
    let cluster = ("cluster", name);
    page.add(&CLUSTER_UP, &[cluster], u8::from(seen.result.is_some() && seen.failed.is_none()));
    if let Some(result) = seen.result {
        let ago = u64::try_from(now.0.saturating_sub(result.0)).unwrap_or(0);
        page.add(&SEEN_AGO, &[cluster], seconds(Duration::from_millis(ago)));
    }
    for group in seen.cluster.groups() {
        if let Some(report) = seen.cluster.report(group, now) {
            add_group(page, name, group, &report, &seen.cluster);
        }
    }
    for group in seen.cluster.uncommitted_groups() {
        page.add(&NEVER_COMMITTED, &[cluster, ("consumer_group", group)], 1);
        if let Some(report) = seen.cluster.uncommitted_report(group, now) {
            add_group(page, name, group, &report, &seen.cluster);
        }
    }
    for topic in seen.cluster.topics() {
        for (partition, end) in seen.cluster.ends(topic).unwrap_or_default() {
            page.add(
                &TOPIC_OFFSET,
                &[cluster, ("topic", topic), ("partition", &partition.to_string())],
                end,
            );
        }
    }
}

fn add_group(page: &mut Page, cluster: &str, group: &str, report: &GroupReport, logs: &Cluster) {
    let of_group = [("cluster", cluster), ("consumer_group", group)];
    page.add(&LAG_TOTAL, &of_group, report.total_lag);
    page.add(&GROUP_STATUS, &of_group, report.status.number());
    for partition in &report.partitions {
        let number = partition.part.partition.to_string();
        let labels =
            [of_group[0], of_group[1], ("topic", &*partition.part.topic), ("partition", &number)];
        page.add(&PARTITION_LAG, &labels, partition.current_lag);
        if let deleted @ 1.. = logs.deleted_unread(partition) {
            page.add(&DELETED_UNREAD, &labels, deleted);
        }
        if let Some(lag) = partition.time_lag {
            page.add(&TIME_LAG, &labels, seconds(lag.duration()));
        }
        // As Burrow does: not before its window is full.
        if let Some(newest) = partition.end().filter(|_| partition.complete >= 1.0) {
            page.add(&CURRENT_OFFSET, &labels, newest.offset);
            page.add(&PARTITION_STATUS, &labels, partition.status.number());
        } else if partition.end().is_none() && partition.status > Status::Ok {
            page.add(&PARTITION_STATUS, &labels, partition.status.number());
        }
    }
}
