//! Tests settings that are measured in days, at their defaults where they have one. All wall clocks
//! move forward to just before each limit, and then to just after it.

use super::{Cluster, transaction};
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
        cluster
            .configure_cluster(cluster.entry, "log.clock.jump.probation.ms", "0".to_owned())
            .await?;
    }
    let kept = cluster.create_topic(KEPT, 1, &[]).await?;
    let rolled = cluster
        .create_topic(ROLLED, 1, &[("segment.ms", "3600000"), ("retention.ms", "259200000")])
        .await?;
    let lags = [("min.compaction.lag.ms", "172800000"), ("max.compaction.lag.ms", "172800000")];
    let compacted = cluster
        .create_topic(
            COMPACTED,
            1,
            &[("cleanup.policy", "compact"), ("segment.ms", "3600000"), lags[0], lags[1]],
        )
        .await?;
    let of_group = cluster.coordinator(cluster.entry, 0, GROUP).await?;
    let of_id = cluster.coordinator(cluster.entry, 1, ID).await?;
    let append = async |node, topic| {
        cluster
            .produce(node, (topic, 0), -1, &batch(cluster.wall(), 8).finish(Identity::NONE))
            .await
    };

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
    let first = cluster
        .fetch(compacted, Script::fetch_request((COMPACTED, 0), Offset(0)))
        .await?
        .1
        .first()
        .map(|it| it.header().base_offset);
    let is_id_gone = transaction::describe(cluster, of_id, ID).await?.error_code
        == ErrorCode::TRANSACTIONAL_ID_NOT_FOUND;
    let rolled_start = cluster.list_offset(rolled, (ROLLED, 0), -2).await?;
    [
        (
            "producer.id.expiration.ms",
            DAY,
            transaction::producers(cluster, kept, KEPT).await?.is_empty(),
        ),
        ("min.compaction.lag.ms", 2 * DAY, first > Some(Offset(0))),
        ("a topic's retention.ms", 3 * DAY, rolled_start > Offset(0)),
        ("segment.ms", 5 * DAY, rolled_start > Offset(1)),
        (
            "log.retention.hours",
            7 * DAY,
            cluster.list_offset(kept, (KEPT, 0), -2).await? > Offset(0),
        ),
        (
            "offsets.retention.minutes",
            offset_limit,
            cluster.committed(of_group, GROUP, KEPT).await? == Ok(-1),
        ),
        ("transactional.id.expiration.ms", id_limit, is_id_gone),
    ]
    .into_iter()
    .try_for_each(|(key, limit, has_acted)| {
        require(&format!("{key} has acted after {} minutes", age / MINUTE), has_acted, age > limit)
    })
}
