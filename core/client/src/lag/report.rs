//! The status report of a group: each partition's status, worst first, and the overall status.

use super::cluster::{Cluster, Group, Owner, PartitionState};
use super::evaluate::evaluate;
use super::window::{Commit, Window};
use super::{Status, TimeLag, lag};
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use std::cmp::Reverse;

/// How long a partition with lag may wait for its first commit before it counts as stalled or
/// stopped.
const FIRST_COMMIT_MS: i64 = 60_000;

/// The status of one partition of a group.
#[derive(Clone, Debug, PartialEq)]
pub struct PartitionReport {
    /// The partition.
    pub part: TopicPartition,
    /// The member that owns it.
    pub owner: Option<Owner>,
    /// The partition's status, never one that applies only to groups.
    pub status: Status,
    /// The commits in its window, in order. Empty if there is no commit.
    pub commits: Vec<Commit>,
    /// The current lag in messages, excluding deleted ones. 0 if the partition has no commit and
    /// has had no owner.
    pub current_lag: u64,
    /// The current lag in time.
    pub time_lag: Option<TimeLag>,
    /// How much of the window is filled, from 0 to 1.
    pub complete: f32,
}

impl PartitionReport {
    /// The first commit in the window.
    #[must_use]
    pub fn start(&self) -> Option<Commit> {
        self.commits.first().copied()
    }

    /// The last commit.
    #[must_use]
    pub fn end(&self) -> Option<Commit> {
        self.commits.last().copied()
    }
}

/// The status of a group.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupReport {
    /// The worst status of its partitions, with any status worse than `Warn` reported as `Err`.
    pub status: Status,
    /// The fraction of partitions whose window is full.
    pub complete: f32,
    /// All partitions, the worst first: by status, then by lag.
    pub partitions: Vec<PartitionReport>,
    /// The sum of all partitions' lags.
    pub total_lag: u64,
}

impl GroupReport {
    /// Summarizes these partitions.
    #[must_use]
    pub fn of(mut partitions: Vec<PartitionReport>) -> Self {
        // A stable sort: ties stay in the order of topics and partitions.
        partitions
            .shared_sort_by_key(|partition| Reverse((partition.status, partition.current_lag)));
        let full = partitions.iter().filter(|partition| partition.complete >= 1.0).count();
        Self {
            status: partitions.first().map_or(Status::Ok, |worst| worst.status.min(Status::Err)),
            complete: if partitions.is_empty() {
                0.0
            } else {
                full as f32 / partitions.len() as f32
            },
            total_lag: partitions
                .iter()
                .fold(0, |sum, partition| sum.saturating_add(partition.current_lag)),
            partitions,
        }
    }

    /// The status of the worst partition, which is more specific than the group's.
    #[must_use]
    pub fn worst(&self) -> Status {
        self.partitions.first().map_or(Status::Ok, |worst| worst.status)
    }

    /// The partition with the largest lag.
    #[must_use]
    pub fn max_lag(&self) -> Option<&PartitionReport> {
        self.partitions.iter().min_by_key(|partition| Reverse(partition.current_lag))
    }

    /// The largest lag in time.
    #[must_use]
    pub fn max_time_lag(&self) -> Option<TimeLag> {
        self.partitions
            .iter()
            .filter_map(|partition| partition.time_lag)
            .max_by_key(|lag| lag.duration())
    }
}

impl Cluster {
    /// Evaluates a group that has committed. `None` for any other.
    #[must_use]
    pub fn report(&self, name: &str, now: Timestamp) -> Option<GroupReport> {
        self.live_group(name, now).map(|group| self.evaluate_group(name, group, now))
    }

    /// Evaluates a group that has never committed, from the partitions that its members own.
    #[must_use]
    pub fn uncommitted_report(&self, name: &str, now: Timestamp) -> Option<GroupReport> {
        self.group(name)
            .filter(|group| group.last_commit.is_none())
            .map(|group| self.evaluate_group(name, group, now))
    }

    /// Evaluates a group that has committed, or whose first commit is overdue. Burrow's API and the
    /// notifiers cover only these groups.
    #[must_use]
    pub fn established_report(&self, name: &str, now: Timestamp) -> Option<GroupReport> {
        self.report(name, now).or_else(|| {
            self.uncommitted_report(name, now).filter(|report| report.status == Status::Err)
        })
    }

    /// How many records of a partition were deleted, by retention or DeleteRecords, before the
    /// group had consumed them.
    #[must_use]
    pub fn deleted_unread(&self, partition: &PartitionReport) -> u64 {
        partition.end().map_or(0, |commit| {
            lag(self.first_readable(&partition.part, commit.offset), commit.offset)
        })
    }

    fn evaluate_group(&self, name: &str, group: &Group, now: Timestamp) -> GroupReport {
        GroupReport::of(
            group
                .parts()
                .map(|(part, consumed)| self.evaluate_partition(name, part, consumed, now))
                .collect(),
        )
    }

    fn evaluate_partition(
        &self,
        group: &str,
        part: TopicPartition,
        consumed: &PartitionState,
        now: Timestamp,
    ) -> PartitionReport {
        let commits = consumed.commits();
        let complete = consumed.window.as_ref().map_or(0.0, Window::complete);
        let newest = commits.last().copied();
        let is_evaluated = newest.is_some() && complete >= self.settings().minimum_complete;
        let position = self.position(group, &part, consumed);
        let current_lag = self.lag_from(&part, position);
        let deleted =
            position.zip(newest).map_or(0, |(position, newest)| lag(position, newest.offset));
        let allowed_lag = self.settings().allowed_lag;
        let status = match consumed.uncommitted_since {
            _ if current_lag <= allowed_lag => Status::Ok,
            Some(since) if now.0.saturating_sub(since.0) < FIRST_COMMIT_MS => Status::Warn,
            Some(_) if consumed.owner.is_some() => Status::Stall,
            Some(_) => Status::Stop,
            None if is_evaluated => evaluate(commits, self.recent_ends(&part), now, allowed_lag),
            None => Status::Ok,
        };
        PartitionReport {
            owner: consumed.owner.clone(),
            // Deleted records are not lag, but losing them must not close an alert.
            status: if is_evaluated && deleted > allowed_lag {
                status.max(Status::Warn)
            } else {
                status
            },
            commits: commits.to_vec(),
            current_lag,
            time_lag: position.and_then(|position| self.time_lag(&part, position, now)),
            complete,
            part,
        }
    }
}
