//! An operator that requests unclean elections (KIP-460) for partitions in which no replica is
//! known to be complete.

use crate::workload::connection::Connection;
use crate::workload::task::Task;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, TopicPartitions,
};
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// The pause between attempts.
const PAUSE: Duration = Duration::from_millis(300);
const UNCLEAN: i8 = 1;

/// Elects unclean leaders.
pub struct Elect {
    partitions: Vec<(String, PartitionIndex)>,
    next: Option<Instant>,
}

impl Elect {
    /// Retries until each of these partitions has a leader.
    #[must_use]
    pub fn new(partitions: Vec<(String, PartitionIndex)>) -> Self {
        Self { partitions, next: Some(Instant::default()) }
    }
}

impl Task for Elect {
    fn next(&self) -> Option<Instant> {
        self.next
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = Some(now.at.after(PAUSE));
        let named = |(topic, index): &(String, PartitionIndex)| TopicPartitions {
            topic: topic.clone(),
            partitions: vec![*index],
        };
        let topic_partitions = Some(self.partitions.iter().map(named).collect());
        connection.send_request(
            now,
            2,
            Request::ElectLeaders(ElectLeadersRequest {
                election_type: UNCLEAN,
                topic_partitions,
                timeout_ms: 5_000,
            }),
        );
    }

    fn on_response(&mut self, _: Now, _: &mut Connection, response: &Response) {
        let Response::ElectLeaders(response) = response else { return };
        if have_leaders(self.partitions.len(), response) {
            self.next = None;
        }
    }
}

fn have_leaders(in_flight: usize, response: &ElectLeadersResponse) -> bool {
    let mut all =
        response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
    let has_leader =
        |code: ErrorCode| [ErrorCode::NONE, ErrorCode::ELECTION_NOT_NEEDED].contains(&code);
    response.error_code.is_none()
        && all.clone().count() == in_flight
        && all.all(|result| has_leader(result.error_code))
}
