//! A consumer group (KIP-848): its members, their target assignments and their current assignments.
//! Source: Kafka's `ConsumerGroup` and `GroupMetadataManager`.
//!
//! There are three epochs. The **group epoch** increases when members, subscriptions or topics
//! change. The **assignment epoch** is the group epoch for which the targets were last computed. A
//! **member epoch** is the assignment epoch that the member has reached. Each member reconciles to
//! its target independently, through its own heartbeats, without a group-wide barrier.
//!
//! ```text
//!   group epoch ──assignor──► assignment epoch ──reconcile, member by member──► member epochs
//! ```
//!
//! All state except the timers comes from records: a plan is computed against the state, and
//! changes it only when it is replayed. This module does no I/O and knows no wire messages, logs or
//! offsets.

mod assign;
mod batching;
mod change;
mod classic;
pub(crate) mod convert;
mod heartbeat;
mod leave;
mod member;
mod reconcile;
pub(crate) mod records;
pub(super) mod share;
mod size;
mod subscriptions;
#[cfg(test)]
mod tests;
mod timers;

pub use assign::Assignor;
pub(super) use assign::metadata_hash;
pub use change::{Change, Epoch};
pub(crate) use classic::MemberIdentity;
pub(crate) use heartbeat::{Heartbeat, HeartbeatResult};
pub(super) use heartbeat::{ResolvedMember, removal};
pub(crate) use leave::Leave;
pub(super) use leave::temporary_leave;
pub use member::{Classic, Current, MemberState, OwnedPartitions, PartitionSet, Subscription};
pub(crate) use member::{Member, parts};

use super::GroupConfig;
use super::group::{MemberId, Sessions};
use crate::Topics;
use batching::LastAssignment;
use change::Owners;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::probe::IS_SIMULATED;
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::{guard, mutant, probe};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The context of a call on a group.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub now: Now,
    pub config: &'a GroupConfig,
    /// The group's session timeout.
    pub session: Duration,
    pub topics: &'a dyn Topics,
    /// Changes whenever topics or the permissions on them do.
    pub topics_version: u64,
}

/// A rejected request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiError {
    pub error: ErrorCode,
    /// The error message for the response.
    pub message: String,
}

impl ApiError {
    pub(crate) fn new(error: ErrorCode, message: impl Into<String>) -> Self {
        Self { error, message: message.into() }
    }
}

/// The state of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum State {
    /// No members. May hold offsets.
    Empty,
    /// The next heartbeat computes the targets. In a large group, the first one after the
    /// assignment interval does.
    Assigning,
    /// Some members have not reached their targets yet.
    Reconciling,
    /// All members have reached their targets.
    Stable,
}

impl State {
    /// The name that Kafka's tools print.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
            Self::Stable => "Stable",
        }
    }
}

/// One consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Group {
    epoch: Epoch,
    assignment_epoch: i32,
    members: BTreeMap<MemberId, Member>,
    /// The static members, by instance id.
    static_members: SortedMap<String, MemberId>,
    targets: BTreeMap<MemberId, PartitionSet>,
    owners: Owners,
    /// Estimated memory of members and targets, without the group id.
    bytes: usize,
    /// Whether the log has a partition metadata record, which Kafka wrote before 4.1.
    has_topics_record: bool,
    /// The version of the topics that the epoch's hash was last compared with; `None` after
    /// loading.
    checked_topics_version: Option<u64>,
    /// `None` after loading, and if the last assignment was that of a small group.
    last_assignment: Option<LastAssignment>,
    /// Members that have not acknowledged their latest assignment.
    unacknowledged: BTreeSet<MemberId>,
    /// Members that have had no response since the group was loaded. The log does not record which
    /// members had acknowledged their assignment.
    assignment_unsent: BTreeSet<MemberId>,
    /// Members whose subscription was last changed by a rejoin. That join may have been an old,
    /// delayed request.
    unconfirmed_subscriptions: BTreeSet<MemberId>,
    /// The session deadline of each member.
    sessions: Sessions,
    /// The deadlines by which members must revoke partitions, or be removed.
    revocations: Sessions,
    /// When the group was loaded, until its own session timeout has been applied.
    loaded_at: Option<Instant>,
}

impl Group {
    /// An empty group that replaces one with this epoch or generation. The epoch continues from
    /// there, so a former member cannot be mistaken for a new one.
    #[must_use]
    pub(crate) fn after(epoch: i32) -> Self {
        Self { epoch: Epoch { epoch, ..Epoch::default() }, ..Self::default() }
    }

    /// The group epoch.
    #[must_use]
    pub(crate) fn epoch(&self) -> i32 {
        self.epoch.epoch
    }

    pub(super) fn group_epoch(&self) -> Epoch {
        self.epoch
    }

    /// A new group epoch, for which the next heartbeat computes an assignment.
    pub(super) fn next_epoch(&self) -> Change {
        Change::Epoch(Some(Epoch { epoch: self.epoch.epoch.saturating_add(1), ..self.epoch }))
    }

    /// Whether no member holds the partition.
    pub(super) fn is_free(&self, topic: Uuid, index: PartitionIndex) -> bool {
        self.owners.is_free(topic, index)
    }

    /// The group epoch for which the targets were computed.
    #[must_use]
    pub(crate) fn assignment_epoch(&self) -> i32 {
        self.assignment_epoch
    }

    /// Its members, by id.
    #[must_use]
    pub(crate) fn members(&self) -> &BTreeMap<MemberId, Member> {
        &self.members
    }

    /// A member's target assignment.
    #[must_use]
    pub(crate) fn target(&self, member: &str) -> Option<&PartitionSet> {
        self.targets.get(member)
    }

    #[must_use]
    pub(crate) fn state(&self) -> State {
        if self.members.is_empty() {
            State::Empty
        } else if self.epoch.epoch > self.assignment_epoch {
            State::Assigning
        } else if self
            .members
            .values()
            .all(|member| member.current.is_reconciled_to(self.assignment_epoch))
        {
            State::Stable
        } else {
            State::Reconciling
        }
    }

    /// The assignor that most members prefer, or the first configured one if no member has a
    /// preference.
    #[must_use]
    pub(crate) fn assignor(&self, config: &GroupConfig) -> Assignor {
        preferred(self.members.values().map(|member| &member.subscription), config)
    }

    /// Whether any member subscribes to `topic`.
    #[cfg(test)]
    fn is_subscribed_to(&self, topic: &str) -> bool {
        !self.filter_subscribed(&SortedSet::from([topic])).is_empty()
    }

    /// The subset of `topics` that any member subscribes to.
    pub(super) fn filter_subscribed<'a>(&self, topics: &SortedSet<&'a str>) -> SortedSet<&'a str> {
        subscriptions::covered(self.members.values().map(|member| &member.subscription), topics)
    }

    /// Checks whether a member may commit at all. With an older epoch, `validate_partition_commit`
    /// then checks each partition.
    ///
    /// # Errors
    /// `UnknownMemberId`, `StaleMemberEpoch`, or `UnsupportedVersion` for a client that does not
    /// know `StaleMemberEpoch`.
    pub(crate) fn validate_commit(
        &self,
        member: &str,
        epoch: i32,
        version: i16,
    ) -> Result<(), ErrorCode> {
        mutant!(StaleEpochCommit, return Ok(()));
        // Admin tools may commit when they cannot overwrite a member's progress.
        if epoch < 0 && self.members.is_empty() {
            return Ok(());
        }
        let known = self.members.get(member).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if known.subscription.classic.is_some() {
            return if epoch == known.current.epoch {
                Ok(())
            } else {
                Err(ErrorCode::ILLEGAL_GENERATION)
            };
        }
        if version < 9 {
            return Err(ErrorCode::UNSUPPORTED_VERSION);
        }
        if epoch > known.current.epoch { Err(ErrorCode::STALE_MEMBER_EPOCH) } else { Ok(()) }
    }

    /// Checks whether a valid commit may include this partition. A member may commit with an older
    /// epoch if it has owned the partition ever since, because no other member can have consumed it
    /// (KIP-1251).
    ///
    /// # Errors
    /// `StaleMemberEpoch` otherwise.
    pub(crate) fn validate_partition_commit(
        &self,
        member: &str,
        epoch: i32,
        topic: Uuid,
        index: PartitionIndex,
    ) -> Result<(), ErrorCode> {
        let Some(member) = guard!(StaleEpochCommit, self.members.get(member)) else {
            return Ok(());
        };
        if epoch == member.current.epoch
            || member.current.assigned_epoch(topic, index).is_some_and(|given| given <= epoch)
        {
            return Ok(());
        }
        probe!("a commit for a partition that the consumer no longer owns was rejected");
        Err(ErrorCode::STALE_MEMBER_EPOCH)
    }

    /// Validates an offset fetch. A member must send its current epoch; an admin tool sends no
    /// member id.
    ///
    /// # Errors
    /// `UnknownMemberId` or `StaleMemberEpoch`.
    pub(crate) fn validate_fetch(&self, member: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        if member.is_none() && epoch < 0 {
            return Ok(());
        }
        let known =
            self.members.get(member.unwrap_or_default()).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if known.current.epoch == epoch { Ok(()) } else { Err(ErrorCode::STALE_MEMBER_EPOCH) }
    }

    /// The tombstones that delete a group without members.
    #[must_use]
    pub(crate) fn tombstones(&self) -> Vec<Change> {
        let mut changes: Vec<Change> =
            self.targets.keys().map(|id| Change::Target(id.clone(), None)).collect();
        changes.push(Change::AssignmentEpoch(None));
        if self.has_topics_record {
            changes.push(Change::Topics(None));
        }
        changes.push(Change::Epoch(None));
        changes
    }

    /// Checks the invariants that hold between calls. This scans every member, so it runs only in
    /// tests and simulations: groups can be large and heartbeats are frequent.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub(crate) fn check(&self) {
        self.check_with(|_| true);
    }

    /// `is_exclusive` says whether the partitions of a topic have one holder at a time. Standby
    /// tasks can have several.
    fn check_with(&self, is_exclusive: fn(Uuid) -> bool) {
        if !cfg!(debug_assertions) && !IS_SIMULATED {
            return;
        }
        assert!(
            self.assignment_epoch <= self.epoch.epoch,
            "the assignment is ahead of the group epoch"
        );
        assert!(self.owners.max_count(is_exclusive) <= 1, "a partition has two owners");
        for (id, member) in &self.members {
            let current = &member.current;
            assert!(current.epoch <= self.assignment_epoch, "{id} is ahead of the targets");
            let may_revoke = matches!(current.state, MemberState::Unrevoked | MemberState::Unknown);
            assert!(
                may_revoke || current.revoking.is_empty(),
                "{id} has partitions pending revocation in the wrong state"
            );
            let instance = member.subscription.instance.as_ref();
            assert!(
                instance.is_none_or(|instance| self.static_members.get(instance) == Some(id)),
                "{id} does not own its instance id"
            );
        }
        assert!(
            self.static_members.values().all(|id| self.members.contains_key(id)),
            "an instance id belongs to an unknown member"
        );
        assert!(
            self.targets.keys().all(|id| self.members.contains_key(id)),
            "a target assignment belongs to an unknown member"
        );
    }

    /// The subscriptions after applying `updated` and removing the member `without`.
    fn subscriptions<'a>(
        &'a self,
        updated: Option<(&'a MemberId, &'a Subscription)>,
        without: Option<&'a MemberId>,
    ) -> impl Iterator<Item = (&'a MemberId, &'a Subscription)> + Clone {
        let is_unchanged =
            move |id: &MemberId| Some(id) != without && updated.is_none_or(|(of, _)| of != id);
        let others = self
            .members
            .iter()
            .filter(move |(id, _)| is_unchanged(id))
            .map(|(id, member)| (id, &member.subscription));
        others.chain(updated)
    }
}

fn preferred<'a>(
    subscriptions: impl Iterator<Item = &'a Subscription>,
    config: &GroupConfig,
) -> Assignor {
    let mut votes: SortedMap<Assignor, usize> = SortedMap::new();
    for vote in
        subscriptions.filter_map(|subscription| Assignor::named(subscription.assignor.as_deref()?))
    {
        *votes.entry(vote).or_default() += 1;
    }
    let votes_for = |assignor: &Assignor| votes.get(assignor).copied().unwrap_or(0);
    let max_count = config.assignors.iter().map(votes_for).max().unwrap_or(0);
    config
        .assignors
        .iter()
        .copied()
        .find(|assignor| votes_for(assignor) == max_count)
        .unwrap_or(Assignor::Uniform)
}
