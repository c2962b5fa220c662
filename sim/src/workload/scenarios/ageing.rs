//! Tests settings that are measured in days, at their defaults where they have one. All wall clocks
//! move forward to just before each limit, and then to just after it.

use super::{Cluster, transaction};
use crate::workload::script::requests::BROKER;
use crate::workload::script::{Outcome, Script, batch, require, require_ok};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::wire::record::Identity;
use std::time::Duration;

const MINUTE: i64 = 60_000;
const DAY: i64 = 24 * 60 * MINUTE;
const KEPT: &str = "scenario-kept";
const ROLLED: &str = "scenario-rolled";
const COMPACTED: &str = "scenario-compacted";
const GROUP: &str = "scenario-ageing";
const ID: &str = "scenario-idle-producer";

/// The leaders of the three topics, and the coordinators of the group and the transactional id.
#[derive(Clone, Copy)]
struct Nodes {
    kept: u32,
    rolled: u32,
    compacted: u32,
    of_group: u32,
    of_id: u32,
}

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    if cluster.plan.nodes == 1 || cluster.plan.has_kafka_without_extensions() {
        // No second clock confirms these jumps.
        let probation = ("log.clock.jump.probation.ms", Some("0"));
        cluster.configure(cluster.entry, (BROKER, ""), &[probation]).await?;
    }
    let kept = cluster.create_topic(KEPT, 1, &[]).await?;
    let rolled = cluster
        .create_topic(ROLLED, 1, &[("segment.ms", "3600000"), ("retention.ms", "259200000")])
        .await?;
    let compacting = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "3600000"),
        ("min.compaction.lag.ms", "172800000"),
        ("max.compaction.lag.ms", "172800000"),
    ];
    let compacted = cluster.create_topic(COMPACTED, 1, &compacting).await?;
    let of_group = cluster.coordinator(cluster.entry, 0, GROUP).await?;
    let of_id = cluster.coordinator(cluster.entry, 1, ID).await?;
    let append =
        async |node, topic| cluster.produce(node, (topic, 0), -1, &cluster.record(8)).await;

    let identity =
        Identity { id: ProducerId(1 << 40), epoch: ProducerEpoch(0), sequence: Sequence(0) };
    cluster.produce(kept, (KEPT, 0), -1, &batch(cluster.wall(), 8).finish(identity)).await?;
    for (node, topic) in [(rolled, ROLLED), (compacted, COMPACTED), (compacted, COMPACTED)] {
        append(node, topic).await?;
    }
    require_ok("OffsetCommit", cluster.commit(of_group, GROUP, ("", -1), KEPT, 1).await?)?;
    transaction::init(cluster, of_id, ID, Duration::from_secs(1)).await?;

    let nodes = Nodes { kept, rolled, compacted, of_group, of_id };
    for age in
        [1, 2, 3, 7].into_iter().flat_map(|days| [days * DAY - 2 * MINUTE, days * DAY + 2 * MINUTE])
    {
        cluster.shared().borrow_mut().wall_offset_ms = age;
        // All periodic tasks run once a second, except the cleaner, whose backoff is in the plan.
        let cleaner = cluster.plan.compaction.map_or(1_000, |knobs| knobs.backoff_ms);
        cluster.sleep(Duration::from_millis(1_200 + cleaner) + cluster.bounds.request).await;
        if age == DAY + 2 * MINUTE {
            // These start new segments.
            append(rolled, ROLLED).await?;
            append(compacted, COMPACTED).await?;
        }
        cluster.eventually(async || check_limits(cluster, nodes, age).await).await?;
    }
    Ok(())
}

/// Requires that exactly the limits below `age` have taken effect.
async fn check_limits(cluster: &Cluster, nodes: Nodes, age: i64) -> Outcome {
    let Nodes { kept, rolled, compacted, of_group, of_id } = nodes;
    let id_limit =
        cluster.plan.transactions.map_or(7 * DAY, |knobs| knobs.id_expiration_ms.cast_signed());
    let offset_limit = if cluster.plan.idles { MINUTE } else { 7 * DAY };
    let first =
        cluster.first_offset(compacted, Script::fetch_request((COMPACTED, 0), Offset(0))).await?;
    let is_id_gone = transaction::describe(cluster, of_id, ID).await?.error_code
        == ErrorCode::TRANSACTIONAL_ID_NOT_FOUND;
    let rolled_start = cluster.list_offset(rolled, (ROLLED, 0), -2).await?;
    let are_producers_gone = transaction::producers(cluster, kept, KEPT).await?.is_empty();
    let kept_start = cluster.list_offset(kept, (KEPT, 0), -2).await?;
    let committed = cluster.committed(of_group, GROUP, KEPT).await?;
    [
        ("producer.id.expiration.ms", DAY, are_producers_gone),
        ("min.compaction.lag.ms", 2 * DAY, first > Some(Offset(0))),
        ("a topic's retention.ms", 3 * DAY, rolled_start > Offset(0)),
        ("segment.ms", 5 * DAY, rolled_start > Offset(1)),
        ("log.retention.hours", 7 * DAY, kept_start > Offset(0)),
        ("offsets.retention.minutes", offset_limit, committed == Ok(-1)),
        ("transactional.id.expiration.ms", id_limit, is_id_gone),
    ]
    .into_iter()
    .try_for_each(|(key, limit, has_acted)| {
        require(&format!("{key} has acted after {} minutes", age / MINUTE), has_acted, age > limit)
    })
}
