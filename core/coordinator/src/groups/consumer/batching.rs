//! Batches the target assignments of large groups (KIP-1263).
//!
//! An assignment reads every member, so one for each join would make filling a group quadratic. In
//! a large group, members that join or leave within an interval of the last assignment only raise
//! the group epoch. The first heartbeat after the interval computes one assignment for all of them;
//! until then a new member has the current assignment epoch and no partitions. Changes of topics or
//! subscriptions are never delayed.

use super::member::Subscription;
use super::subscriptions::subscription_key;
use super::{Context, Group};
use crate::groups::group::MemberId;
use klamm_protocol::time::Instant;
use std::time::Duration;

/// A group with at most this many members computes every assignment at once.
pub(super) const SMALL_GROUP_MAX: usize = 100;

/// The latest target assignment of a large group. It is not stored, so the first assignment after a
/// failover is not delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct LastAssignment {
    at: Instant,
    metadata_hash: i64,
    /// Estimated bytes of the targets of members that have left since. The next assignment needs
    /// them again.
    pub(super) unassigned_bytes: usize,
}

impl Group {
    /// Starts the interval if the group is large and has a new assignment.
    pub(super) fn record_assignment(&mut self, now: Instant) {
        if self.members.len() > SMALL_GROUP_MAX && self.assignment_epoch == self.epoch.epoch {
            self.last_assignment.get_or_insert(LastAssignment {
                at: now,
                metadata_hash: self.epoch.metadata_hash,
                unassigned_bytes: 0,
            });
        }
    }

    /// Whether the assignment of the topics with this hash should wait.
    pub(in crate::groups) fn delays_assignment(
        &self,
        metadata_hash: i64,
        now: Instant,
        interval: Duration,
    ) -> bool {
        self.members.len() > SMALL_GROUP_MAX
            && self.last_assignment.is_some_and(|last| {
                now.since(last.at) < interval && last.metadata_hash == metadata_hash
            })
    }

    /// Whether `member` can join or leave with `subscription` and leave the metadata hash as it is.
    /// In a large group another member usually subscribes to the same topics, which is found
    /// without reading all of them.
    pub(super) fn keeps_metadata_hash(
        &self,
        member: &MemberId,
        subscription: &Subscription,
        ctx: Context<'_>,
    ) -> bool {
        self.members.len() > SMALL_GROUP_MAX
            && self.checked_topics_version == Some(ctx.topics_version)
            && self
                .subscriptions(None, Some(member))
                .any(|(_, other)| subscription_key(other) == subscription_key(subscription))
    }
}
