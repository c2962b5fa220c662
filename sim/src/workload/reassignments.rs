//! An operator that starts, cancels and lists partition reassignments (KIP-455), and requests
//! preferred leader elections.

use super::{PARTITIONS, SharedState, compacted, sequence};
use crate::plan::Plan;
use crate::random::Random as _;
use crate::workload::connection::Connection;
use crate::workload::task::Task;
use klamm_explore::show;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, PartitionIndex};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::wire::api::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use klamm_protocol::wire::api::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, OngoingPartitionReassignment,
};
use klamm_protocol::{Request, Response};
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use std::time::Duration;

/// Moves replicas.
pub struct Reassigner {
    /// The topics and their original replication factors.
    topics: Vec<(String, usize)>,
    nodes: Vec<BrokerId>,
    /// The minimum number of replicas in a reassignment.
    least: usize,
    every: Duration,
    shared: SharedState,
    rng: Rng,
    next: Instant,
    /// A reassignment that was listed as in progress. The next request cancels or replaces it.
    ongoing: Option<(String, PartitionIndex)>,
}

impl Reassigner {
    /// Sends a request at intervals of about `every`.
    #[must_use]
    pub(crate) fn of_plan(plan: &Plan, every: Duration, shared: SharedState) -> Self {
        let sized = |at: &dyn std::fmt::Display, replication: i16| {
            (at.to_string(), usize::try_from(replication).expect("positive"))
        };
        let mut topics: Vec<_> = plan
            .topics
            .iter()
            .enumerate()
            .map(|(at, knobs)| sized(&format_args!("t{at}"), knobs.replication))
            .collect();
        topics.push(sized(&sequence::TOPIC, plan.replication));
        topics.push(sized(&"__consumer_offsets", plan.replication));
        topics.extend(plan.compaction.map(|_| sized(&compacted::TOPIC, plan.replication)));
        topics.extend(plan.transaction_topics().map(|topic| sized(&topic, plan.replication)));
        let nodes: Vec<BrokerId> = plan.brokers().map(|node| BrokerId(node as i32)).collect();
        // A single replica could be the one that is lost or corrupted.
        let least =
            if plan.loses_a_copy() || plan.corrupts_segments() { nodes.len().min(2) } else { 1 };
        Self {
            topics,
            nodes,
            least,
            every,
            shared,
            rng: rng::stream(plan.seed, "moves"),
            next: Instant::default().after(every),
            ongoing: None,
        }
    }

    /// Picks new replicas: usually as many as the topic was created with, sometimes more or fewer.
    fn replicas(&mut self, original: usize) -> Vec<BrokerId> {
        let count = if self.rng.random_ratio(1, 5) {
            self.rng.random_range(self.least..=self.nodes.len())
        } else {
            original.max(self.least)
        };
        let mut all = self.nodes.clone();
        all.shuffle(&mut self.rng);
        all.truncate(count);
        all
    }

    fn violation(&self, what: String) {
        self.shared.borrow_mut().violations.push(what);
    }

    /// Checks that a listed reassignment is consistent.
    fn check_reassignment(&self, topic: &str, moving: &OngoingPartitionReassignment) {
        let holds = |all: &[BrokerId]| all.iter().all(|id| moving.replicas.contains(id));
        let is_moving = !moving.adding_replicas.is_empty() || !moving.removing_replicas.is_empty();
        let is_both = moving.adding_replicas.iter().any(|id| moving.removing_replicas.contains(id));
        if !is_moving
            || is_both
            || !holds(&moving.adding_replicas)
            || !holds(&moving.removing_replicas)
        {
            self.violation(format!(
                "inconsistent reassignment of {topic}-{}: replicas {}, adding {}, removing {}",
                moving.partition_index,
                show::list(&moving.replicas),
                show::list(&moving.adding_replicas),
                show::list(&moving.removing_replicas)
            ));
        }
    }
}

/// Whether these requests must never fail with `error`.
fn is_unexpected(error: ErrorCode) -> bool {
    [ErrorCode::UNKNOWN_SERVER_ERROR, ErrorCode::INVALID_REQUEST, ErrorCode::UNSUPPORTED_VERSION]
        .contains(&error)
}

impl Task for Reassigner {
    fn next(&self) -> Option<Instant> {
        (!self.shared.borrow().draining).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(self.every.mul_f64(self.rng.random_range(0.2..1.8)));
        // Once the cluster is healed, let the ongoing reassignments finish.
        let is_late = self.shared.borrow().healed_since.is_some();
        if !self.shared.borrow().topics_created || is_late {
            return;
        }
        let (mut name, mut original) =
            self.topics[self.rng.random_range(0..self.topics.len())].clone();
        let mut partition_index = PartitionIndex(self.rng.random_range(0..PARTITIONS as i32));
        let mut acts = 10;
        if let Some((topic, index)) = self.ongoing.take() {
            original = self
                .topics
                .iter()
                .find(|(name, _)| *name == topic)
                .map_or(original, |(_, original)| *original);
            name = topic;
            partition_index = index;
            acts = 2;
        }
        match self.rng.random_range(0..acts) {
            act @ 0..=4 => {
                let replicas = if act == 0 { None } else { Some(self.replicas(original)) };
                let partitions = vec![ReassignablePartition { partition_index, replicas }];
                let topics = vec![ReassignableTopic { name, partitions }];
                let request = AlterPartitionReassignmentsRequest {
                    timeout_ms: 5_000,
                    topics,
                    ..Default::default()
                };
                connection.send_request(now, 1, Request::AlterPartitionReassignments(request));
            }
            5 | 8.. => {
                let request = ListPartitionReassignmentsRequest { timeout_ms: 5_000, topics: None };
                connection.send_request(now, 0, Request::ListPartitionReassignments(request));
            }
            act => {
                let in_flight =
                    vec![TopicPartitions { topic: name, partitions: vec![partition_index] }];
                let topic_partitions = (act == 6).then_some(in_flight);
                connection.send_request(
                    now,
                    2,
                    Request::ElectLeaders(ElectLeadersRequest {
                        election_type: 0,
                        topic_partitions,
                        timeout_ms: 5_000,
                    }),
                );
            }
        }
    }

    fn on_response(&mut self, now: Now, _: &mut Connection, response: &Response) {
        if let Response::ListPartitionReassignments(response) = response {
            let moving = response.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(move |partition| (&topic.name, partition))
            });
            let moving: Vec<_> = moving.collect();
            for (topic, partition) in &moving {
                self.check_reassignment(topic, partition);
            }
            // Reassignments that last long enough to be listed are those that a fault delays.
            self.ongoing = moving
                .choose(&mut self.rng)
                .map(|(topic, partition)| ((*topic).clone(), partition.partition_index));
            if self.ongoing.is_some() {
                self.next = now.at;
            }
        }
        let mut codes = Vec::new();
        if let Response::AlterPartitionReassignments(response) = response {
            codes.extend(
                response
                    .responses
                    .iter()
                    .flat_map(|topic| &topic.partitions)
                    .map(|partition| partition.error_code),
            );
        } else if let Response::ElectLeaders(response) = response {
            codes.extend(
                response
                    .replica_election_results
                    .iter()
                    .flat_map(|topic| &topic.partition_result)
                    .map(|result| result.error_code),
            );
        }
        if let Some(code) = codes.into_iter().find(|code| is_unexpected(*code)) {
            self.violation(format!(
                "a reassignment or leader election returned the unexpected error {code}"
            ));
        }
    }
}
