//! An operator that requests unclean elections (KIP-460) for partitions in which no replica is
//! known to be complete.

use super::script::Client;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::wire::api::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, TopicPartitions,
};
use std::time::Duration;

/// The pause between attempts.
const PAUSE: Duration = Duration::from_millis(300);
const UNCLEAN: i8 = 1;

/// Retries until each of these partitions has a leader.
pub(crate) async fn run(mut client: Client, partitions: Vec<(String, PartitionIndex)>) {
    let count = partitions.len();
    let named = |(topic, index)| TopicPartitions { topic, partitions: vec![index] };
    let topic_partitions = Some(partitions.into_iter().map(named).collect());
    let request =
        ElectLeadersRequest { election_type: UNCLEAN, topic_partitions, timeout_ms: 5_000 };
    loop {
        client.turn(PAUSE).await;
        if client.call(request.clone()).await.is_ok_and(|it| have_leaders(count, &it)) {
            return;
        }
    }
}

fn have_leaders(count: usize, response: &ElectLeadersResponse) -> bool {
    let mut all =
        response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
    response.error_code.is_none()
        && all.clone().count() == count
        && all.all(|it| matches!(it.error_code, ErrorCode::NONE | ErrorCode::ELECTION_NOT_NEEDED))
}
