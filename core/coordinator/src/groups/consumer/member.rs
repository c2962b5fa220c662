//! A member of a consumer group: its subscription and current assignment. Targets are computed
//! elsewhere.

use crate::groups::Client;
use crate::groups::group::Protocol;
use klamm_protocol::id::{PartitionIndex, Uuid};
use std::collections::{BTreeMap, BTreeSet};

/// Partitions by topic id. No set is empty.
pub type PartitionSet = BTreeMap<Uuid, BTreeSet<PartitionIndex>>;

/// The partitions that a member owns, each with the member epoch in which it was assigned
/// (KIP-1251).
pub type OwnedPartitions = BTreeMap<Uuid, BTreeMap<PartitionIndex, i32>>;

/// The epoch of a removed member.
pub(super) const REMOVED_EPOCH: i32 = -1;
/// The epoch of a static member that has left temporarily.
pub(super) const STATIC_LEAVE_EPOCH: i32 = -2;

/// The fields of a classic member's latest `JoinGroup`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Classic {
    /// `session.timeout.ms`
    pub session_ms: i32,
    /// The supported protocols, in order of preference.
    pub protocols: Vec<Protocol>,
}

/// A member's metadata and subscription, as stored in its record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Subscription {
    /// Its `group.instance.id`, if it is static.
    pub instance: Option<String>,
    /// Its rack id.
    pub rack: Option<String>,
    /// Its client id and host.
    pub client: Client,
    /// The subscribed topic names, whether or not the topics exist.
    pub topics: BTreeSet<String>,
    /// A regular expression that subscribes it to further topics.
    pub regex: Option<String>,
    /// The rebalance timeout: how long it may take to revoke partitions.
    pub rebalance_ms: i32,
    /// Its preferred assignor.
    pub assignor: Option<String>,
    /// Set if it uses the classic protocol.
    pub classic: Option<Classic>,
}

/// A member's reconciliation state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MemberState {
    /// It owns the target of its epoch.
    #[default]
    Stable,
    /// It must revoke partitions before it can advance to the next epoch.
    Unrevoked,
    /// Other members still own partitions of its target.
    Unreleased,
    /// A newer version wrote a state that this one does not know.
    Unknown,
}

/// A member's current assignment, as stored in its record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Current {
    /// The member epoch: the assignment epoch that it has reached.
    pub epoch: i32,
    /// The previous epoch. A member that sends it may have missed the response with the current
    /// one.
    pub previous: i32,
    /// Its reconciliation state.
    pub state: MemberState,
    /// The partitions that it may consume.
    pub assigned: OwnedPartitions,
    /// The partitions that it must revoke and may still own.
    pub revoking: OwnedPartitions,
}

impl Default for Current {
    fn default() -> Self {
        Self {
            epoch: 0,
            previous: REMOVED_EPOCH,
            state: MemberState::Stable,
            assigned: OwnedPartitions::new(),
            revoking: OwnedPartitions::new(),
        }
    }
}

impl Current {
    /// Whether it owns its target of that epoch.
    #[must_use]
    pub(crate) fn is_reconciled_to(&self, assignment_epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == assignment_epoch
    }

    /// The partitions that no other member may get: those assigned and those pending revocation.
    pub(super) fn held(&self) -> impl Iterator<Item = (Uuid, PartitionIndex)> + '_ {
        let all = self.assigned.iter().chain(&self.revoking);
        all.flat_map(|(topic, partitions)| partitions.keys().map(|index| (*topic, *index)))
    }

    /// [`Self::held`], grouped by topic.
    #[must_use]
    pub(crate) fn owned_partitions(&self) -> PartitionSet {
        let mut held = PartitionSet::new();
        for (topic, index) in self.held() {
            held.entry(topic).or_default().insert(index);
        }
        held
    }

    /// The epoch in which it was assigned a partition that it still owns.
    pub(in crate::groups) fn assigned_epoch(
        &self,
        topic: Uuid,
        index: PartitionIndex,
    ) -> Option<i32> {
        let of = |holding: &OwnedPartitions| holding.get(&topic)?.get(&index).copied();
        of(&self.assigned).or_else(|| of(&self.revoking))
    }
}

/// A member of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Member {
    pub subscription: Subscription,
    pub current: Current,
}

/// The partitions of a holding, without their epochs.
#[must_use]
pub(crate) fn parts(holding: &OwnedPartitions) -> PartitionSet {
    holding
        .iter()
        .map(|(topic, partitions)| (*topic, partitions.keys().copied().collect()))
        .collect()
}

/// Whether all of `some` are among the partitions held.
pub(super) fn is_within(some: &PartitionSet, holding: &OwnedPartitions) -> bool {
    some.iter().all(|(topic, indexes)| {
        let of_topic = holding.get(topic);
        indexes
            .iter()
            .all(|index| of_topic.is_some_and(|partitions| partitions.contains_key(index)))
    })
}

/// Whether any of `some` is among the partitions held.
pub(super) fn overlaps(some: &PartitionSet, holding: &OwnedPartitions) -> bool {
    some.iter().any(|(topic, indexes)| {
        holding
            .get(topic)
            .is_some_and(|partitions| indexes.iter().any(|index| partitions.contains_key(index)))
    })
}
