//! An operator that starts, cancels and lists partition reassignments (KIP-455), and requests
//! preferred leader elections.

use super::script::{Client, requests};
use super::{PARTITIONS, compacted, pick, sequence};
use crate::plan::Plan;
use crate::random::Random as _;
use klamm_explore::show;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, PartitionIndex};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::wire::api::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, OngoingPartitionReassignment,
};
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use std::time::Duration;

/// These requests must never fail with these errors.
const UNEXPECTED: [ErrorCode; 3] =
    [ErrorCode::UNKNOWN_SERVER_ERROR, ErrorCode::INVALID_REQUEST, ErrorCode::UNSUPPORTED_VERSION];

type Partition = (String, PartitionIndex);

/// Sends a request at intervals of about `every`. Once the faults have ended, it lets the ongoing
/// reassignments finish.
pub(super) async fn run(mut client: Client, plan: Plan, every: Duration) {
    let mut topics: Vec<String> = (0..plan.topics.len()).map(|at| format!("t{at}")).collect();
    topics.extend([sequence::TOPIC.to_owned(), "__consumer_offsets".to_owned()]);
    topics.extend(plan.compaction.map(|_| compacted::TOPIC.to_owned()));
    topics.extend(plan.transaction_topics().map(str::to_owned));
    let rng = &mut rng::stream(plan.seed, "moves");

    client.delay_turn(every);
    client.await_topics().await;
    while client.turn(every.mul_f64(rng.random_range(0.2..1.8))).await
        && !client.have_faults_ended()
    {
        let partition =
            (pick(rng, &topics), PartitionIndex(rng.random_range(0..PARTITIONS as i32)));
        match rng.random_range(0..10) {
            0 => reassign(&mut client, partition, None).await,
            1..=4 => {
                let replicas = choose_replicas(&plan, &partition.0, rng);
                reassign(&mut client, partition, Some(replicas)).await;
            }
            6 => elect_preferred(&mut client, Some(partition)).await,
            7 => elect_preferred(&mut client, None).await,
            _ => {
                // Reassignments that last long enough to be listed are those that a fault delays.
                // One of them is cancelled or replaced.
                if let Some(ongoing) = list(&mut client).await.choose(rng)
                    && !client.have_faults_ended()
                {
                    let replicas =
                        rng.random_bool(0.5).then(|| choose_replicas(&plan, &ongoing.0, rng));
                    reassign(&mut client, ongoing.clone(), replicas).await;
                }
            }
        }
    }
}

/// Picks new replicas: usually as many as the topic was created with, sometimes more or fewer.
fn choose_replicas(plan: &Plan, topic: &str, rng: &mut Rng) -> Vec<BrokerId> {
    let mut all: Vec<BrokerId> = plan.brokers().map(|node| BrokerId(node as i32)).collect();
    let knobs = plan.topics.iter().enumerate().find(|(at, _)| format!("t{at}") == topic);
    let original = knobs.map_or(plan.replication, |(_, knobs)| knobs.replication) as usize;
    // A single replica could be the one that is lost or corrupted.
    let least = if plan.loses_a_copy() || plan.corrupts_segments() { all.len().min(2) } else { 1 };
    let count = if rng.random_ratio(1, 5) { rng.random_range(least..=all.len()) } else { original };
    all.shuffle(rng);
    all.truncate(count.max(least));
    all
}

/// Without `replicas`, it cancels the partition's reassignment.
async fn reassign(client: &mut Client, (name, index): Partition, replicas: Option<Vec<BrokerId>>) {
    let request = requests::reassign((&name, index.0), replicas, 5_000);
    let Ok(response) = client.call_with_version(1, request).await else { return };
    for result in response.responses.iter().flat_map(|topic| &topic.partitions) {
        check_error(client, result.error_code);
    }
}

/// Without a `partition`, it applies to all.
async fn elect_preferred(client: &mut Client, partition: Option<Partition>) {
    let partition = partition.as_ref().map(|(topic, index)| (&**topic, index.0));
    let request = requests::elect_preferred(partition, 5_000);
    let Ok(response) = client.call(request).await else { return };
    for result in response.replica_election_results.iter().flat_map(|it| &it.partition_result) {
        check_error(client, result.error_code);
    }
}

fn check_error(client: &Client, code: ErrorCode) {
    if UNEXPECTED.contains(&code) {
        client.violation(format!(
            "a reassignment or leader election returned the unexpected error {code}"
        ));
    }
}

/// Lists the ongoing reassignments, and checks them.
async fn list(client: &mut Client) -> Vec<Partition> {
    let request = ListPartitionReassignmentsRequest { timeout_ms: 5_000, topics: None };
    let mut ongoing = Vec::new();
    for topic in client.call(request).await.unwrap_or_default().topics {
        for moving in &topic.partitions {
            check_consistency(client, &topic.name, moving);
            ongoing.push((topic.name.clone(), moving.partition_index));
        }
    }
    ongoing
}

fn check_consistency(client: &Client, topic: &str, moving: &OngoingPartitionReassignment) {
    let (adding, removing) = (&moving.adding_replicas, &moving.removing_replicas);
    let is_moving = !adding.is_empty() || !removing.is_empty();
    let is_both = adding.iter().any(|id| removing.contains(id));
    let are_replicas = adding.iter().chain(removing).all(|id| moving.replicas.contains(id));
    if !is_moving || is_both || !are_replicas {
        client.violation(format!(
            "inconsistent reassignment of {topic}-{}: replicas {}, adding {}, removing {}",
            moving.partition_index,
            show::list(&moving.replicas),
            show::list(adding),
            show::list(removing)
        ));
    }
}
