//! An operator that moves replicas between the log directories of one broker (KIP-113) and checks
//! their placement.

use super::script::Client;
use super::{PARTITIONS, compacted, pick, sequence};
use crate::plan::transactions::{INPUT, KEYED};
use crate::plan::{LOG_DIRS, Plan};
use crate::random::Random as _;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use klamm_protocol::wire::api::describe_log_dirs::DescribeLogDirsRequest;
use rand::seq::IndexedRandom as _;
use std::time::Duration;

const EXPECTED: [ErrorCode; 4] = [
    ErrorCode::NONE,
    ErrorCode::REPLICA_NOT_AVAILABLE,
    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode::KAFKA_STORAGE_ERROR,
];

/// Sends a request to broker `node` at intervals of about `every`, until the faults end.
pub(super) async fn run(mut client: Client, plan: Plan, node: u32, every: Duration) {
    let mut topics: Vec<String> = (0..plan.topics.len()).map(|at| format!("t{at}")).collect();
    topics.extend([sequence::TOPIC.to_owned(), "__consumer_offsets".to_owned()]);
    topics.extend(plan.transaction_topics().map(str::to_owned));
    let mut rng = rng::stream(plan.seed, &format!("moves between disks of {node}"));
    // The topics with compaction or aborted transactions. One of their partitions moves along with
    // each other one.
    let aborting = plan.transaction_topics().filter(|topic| [INPUT, KEYED].contains(topic));
    let companions: Vec<_> = aborting.chain(plan.compaction.map(|_| compacted::TOPIC)).collect();
    let mut companion_rng = rng::stream(plan.seed, &format!("moves of compacted logs of {node}"));

    client.delay_turn(every);
    client.await_topics().await;
    while client.turn(every.mul_f64(rng.random_range(0.2..1.8))).await
        && !client.have_faults_ended()
    {
        if !companions.is_empty() && companion_rng.random_ratio(1, 5) {
            move_back_and_forth(&mut client, &companions, &mut companion_rng).await;
        } else if rng.random_ratio(1, 4) {
            check_placement(&mut client).await;
        } else {
            let name = pick(&mut rng, &topics);
            let mut moved = vec![random_partition(&name, &mut rng)];
            if let Some(other) = companions.choose(&mut companion_rng).filter(|it| **it != name) {
                moved.push(random_partition(other, &mut companion_rng));
            }
            move_to(&mut client, pick(&mut rng, &LOG_DIRS), moved).await;
        }
    }
}

fn random_partition(topic: &str, rng: &mut Rng) -> AlterReplicaLogDirTopic {
    let partitions = vec![PartitionIndex(rng.random_range(0..PARTITIONS as i32))];
    AlterReplicaLogDirTopic { name: topic.to_owned(), partitions }
}

/// A single move is too short to overlap with a compaction.
async fn move_back_and_forth(client: &mut Client, topics: &[&str], rng: &mut Rng) {
    let whole = |name: &&str| AlterReplicaLogDirTopic {
        name: (*name).to_owned(),
        partitions: (0..PARTITIONS as i32).map(PartitionIndex).collect(),
    };
    client.delay_turn(Duration::ZERO);
    for left in (0..rng.random_range(4..16usize)).rev() {
        client.turn(Duration::from_millis(rng.random_range(20..300))).await;
        if client.have_faults_ended() {
            return;
        }
        move_to(client, LOG_DIRS[left % LOG_DIRS.len()], topics.iter().map(whole).collect()).await;
    }
}

async fn move_to(client: &mut Client, path: &str, topics: Vec<AlterReplicaLogDirTopic>) {
    let dirs = vec![AlterReplicaLogDir { path: path.to_owned(), topics }];
    let Ok(response) = client.call(AlterReplicaLogDirsRequest { dirs }).await else { return };
    let results = response.results.iter().flat_map(|topic| &topic.partitions);
    if let Some(code) = results.map(|it| it.error_code).find(|code| !EXPECTED.contains(code)) {
        client.violation(format!("AlterReplicaLogDirs returned the unexpected error {code}"));
    }
}

/// Checks that each replica is in one directory, with at most one future replica.
async fn check_placement(client: &mut Client) {
    let request = DescribeLogDirsRequest { topics: None, ..Default::default() };
    let Ok(response) = client.call(request).await else { return };
    let mut seen = SortedSet::new();
    for topic in response.results.iter().flat_map(|dir| &dir.topics) {
        for partition in &topic.partitions {
            let (name, index) = (&topic.name, partition.partition_index);
            if !seen.insert((name, index, partition.is_future_key)) {
                client.violation(format!("{name}-{index} exists in two log directories"));
            }
        }
    }
}
