//! An operator that moves replicas between the log directories of one broker (KIP-113) and checks
//! their placement.

use super::sequence;
use super::{PARTITIONS, SharedState, compacted};
use crate::plan::LOG_DIRS;
use crate::plan::Plan;
use crate::plan::transactions::{INPUT, KEYED};
use crate::random::Random as _;
use crate::workload::connection::Connection;
use crate::workload::task::Task;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use klamm_protocol::wire::api::describe_log_dirs::{
    DescribeLogDirsRequest, DescribeLogDirsResponse,
};
use klamm_protocol::{Request, Response};
use rand::seq::IndexedRandom as _;
use std::time::Duration;

/// Moves replicas of one broker.
pub struct DirMoves {
    topics: Vec<String>,
    /// The topics with compaction or aborted transactions. One of their partitions moves along with
    /// each other one.
    companions: Vec<&'static str>,
    companion_rng: Rng,
    /// The remaining moves of a burst, in which those topics move back and forth. A single move is
    /// too short to overlap with a compaction.
    burst: usize,
    every: Duration,
    shared: SharedState,
    rng: Rng,
    next: Instant,
}

impl DirMoves {
    /// Sends a request to broker `node` at intervals of about `every`.
    #[must_use]
    pub(crate) fn of_plan(plan: &Plan, node: u32, every: Duration, shared: SharedState) -> Self {
        let mut topics: Vec<String> = (0..plan.topics.len()).map(|at| format!("t{at}")).collect();
        topics.extend([sequence::TOPIC.to_owned(), "__consumer_offsets".to_owned()]);
        topics.extend(plan.transaction_topics().map(str::to_owned));
        let rng = rng::stream(plan.seed, &format!("moves between disks of {node}"));
        let aborting = plan.transaction_topics().filter(|topic| [INPUT, KEYED].contains(topic));
        let companions = aborting.chain(plan.compaction.map(|_| compacted::TOPIC)).collect();
        let companion_rng = rng::stream(plan.seed, &format!("moves of compacted logs of {node}"));
        Self {
            topics,
            companions,
            companion_rng,
            burst: 0,
            every,
            shared,
            rng,
            next: Instant::default().after(every),
        }
    }

    fn continue_burst(&mut self, now: Now, connection: &mut Connection) {
        self.burst -= 1;
        self.next = now.at.after(Duration::from_millis(self.companion_rng.random_range(20..300)));
        let whole = |name: &&str| AlterReplicaLogDirTopic {
            name: (*name).to_owned(),
            partitions: (0..PARTITIONS as i32).map(PartitionIndex).collect(),
        };
        let path = LOG_DIRS[self.burst % LOG_DIRS.len()].to_owned();
        let topics = self.companions.iter().map(whole).collect();
        connection.send_request(
            now,
            2,
            Request::AlterReplicaLogDirs(AlterReplicaLogDirsRequest {
                dirs: vec![AlterReplicaLogDir { path, topics }],
            }),
        );
    }

    fn violation(&self, what: String) {
        self.shared.borrow_mut().violations.push(what);
    }

    /// Checks that each replica is in one directory, with at most one future replica.
    fn check_placement(&self, response: &DescribeLogDirsResponse) {
        let mut seen = SortedSet::new();
        for topic in response.results.iter().flat_map(|dir| &dir.topics) {
            for partition in &topic.partitions {
                if !seen.insert((&topic.name, partition.partition_index, partition.is_future_key)) {
                    self.violation(format!(
                        "{}-{} exists in two log directories",
                        topic.name, partition.partition_index
                    ));
                }
            }
        }
    }
}

impl Task for DirMoves {
    fn next(&self) -> Option<Instant> {
        (!self.shared.borrow().draining).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(self.every.mul_f64(self.rng.random_range(0.2..1.8)));
        let is_late = self.shared.borrow().healed_since.is_some();
        if !self.shared.borrow().topics_created || is_late {
            return;
        }
        if self.burst == 0 && !self.companions.is_empty() && self.companion_rng.random_ratio(1, 5) {
            self.burst = self.companion_rng.random_range(4..16);
        }
        if self.burst > 0 {
            return self.continue_burst(now, connection);
        }
        if self.rng.random_ratio(1, 4) {
            return connection.send_request(
                now,
                4,
                Request::DescribeLogDirs(DescribeLogDirsRequest {
                    topics: None,
                    ..Default::default()
                }),
            );
        }
        let name = self.topics[self.rng.random_range(0..self.topics.len())].clone();
        let partitions = vec![PartitionIndex(self.rng.random_range(0..PARTITIONS as i32))];
        let path = LOG_DIRS[self.rng.random_range(0..LOG_DIRS.len())].to_owned();
        let mut topics = vec![AlterReplicaLogDirTopic { name, partitions }];
        if let Some(name) =
            self.companions.choose(&mut self.companion_rng).filter(|name| **name != topics[0].name)
        {
            let partitions =
                vec![PartitionIndex(self.companion_rng.random_range(0..PARTITIONS as i32))];
            topics.push(AlterReplicaLogDirTopic { name: (*name).to_owned(), partitions });
        }
        let dirs = vec![AlterReplicaLogDir { path, topics }];
        connection.send_request(
            now,
            2,
            Request::AlterReplicaLogDirs(AlterReplicaLogDirsRequest { dirs }),
        );
    }

    fn on_response(&mut self, _: Now, _: &mut Connection, response: &Response) {
        if let Response::DescribeLogDirs(response) = response {
            self.check_placement(response);
        }
        if let Response::AlterReplicaLogDirs(response) = response {
            let expected = [
                ErrorCode::NONE,
                ErrorCode::REPLICA_NOT_AVAILABLE,
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                ErrorCode::KAFKA_STORAGE_ERROR,
            ];
            let mut codes = response
                .results
                .iter()
                .flat_map(|topic| &topic.partitions)
                .map(|partition| partition.error_code);
            if let Some(code) = codes.find(|code| !expected.contains(code)) {
                self.violation(format!("AlterReplicaLogDirs returned the unexpected error {code}"));
            }
        }
    }
}
