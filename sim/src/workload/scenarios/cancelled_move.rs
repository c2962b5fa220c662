//! An operator cancels a reassignment at the worst moment: the only original replica is down, one
//! new replica is in sync, and the other is throttled. No record may be lost.

use super::{Cluster, POLL, broker_ids};
use crate::workload::script::requests::{self, BROKER};
use crate::workload::script::{Outcome, require};
use klamm_protocol::id::{BrokerId, Offset};

const TOPIC: &str = "scenario-moving";
const PARTITION: (&str, i32) = (TOPIC, 0);
const RATE: &str = "follower.replication.throttled.rate";
/// A throttled follower's first fetch gets only one of the two batches.
const BATCH_BYTES: usize = 550_000;

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let original = cluster.entry;
    let others: Vec<u32> = cluster.plan.brokers().filter(|node| *node != original).collect();
    let [fast, slow, ..] = others[..] else { return Ok(()) };
    let throttled = format!("0:{slow}");
    let configs =
        [("follower.replication.throttled.replicas", &*throttled), ("min.insync.replicas", "1")];
    cluster.create_on(&[original], TOPIC, 1, &configs).await?;
    cluster.configure(slow, (BROKER, &slow.to_string()), &[(RATE, Some("1"))]).await?;
    cluster.await_leader(PARTITION).await?;
    for _ in 0..2 {
        cluster.produce(original, PARTITION, -1, &cluster.record(BATCH_BYTES)).await?;
    }

    let reassign = |to| requests::reassign(PARTITION, to, 5_000);
    cluster.call_ok(fast, reassign(Some(broker_ids(&[fast, slow])))).await?;
    let is_in_sync = async |node: u32| {
        let partitions = cluster.describe_topic(fast, TOPIC).await?.partitions;
        Outcome::Ok(partitions.iter().any(|it| it.isr_nodes.contains(&BrokerId(node as i32))))
    };
    cluster.await_value("in sync", true, async || is_in_sync(fast).await).await?;
    cluster.shared().borrow_mut().awaits_restart = true;
    let (mut has_left, deadline) = (false, cluster.now().after(cluster.bounds.failover()));
    while cluster.shared().borrow().awaits_restart {
        has_left = has_left || is_in_sync(original).await == Ok(false);
        if has_left || cluster.now() > deadline {
            // This may fail until the original replica is back in sync.
            drop(cluster.call(fast, reassign(None)).await);
        }
        cluster.sleep(POLL).await;
    }

    let end = async || {
        let (leader, _) = cluster.leader(fast, PARTITION).await?;
        require("the end offset", cluster.list_offset(leader, PARTITION, -1).await?, Offset(2))
    };
    cluster.eventually(end).await?;
    cluster.configure(slow, (BROKER, &slow.to_string()), &[(RATE, None)]).await?;
    cluster.delete_topic(TOPIC).await
}
