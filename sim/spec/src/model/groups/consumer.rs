//! The state machine of a consumer group (KIP-848). The broker chooses the target assignment, and
//! everything else follows from it.

use super::code;
use crate::model::Model;
use crate::model::differences::Difference;
use crate::model::rule::{Verdict, check, require};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::leave_group::MemberIdentity;
use std::collections::{BTreeMap, BTreeSet};

/// The member epochs with which a heartbeat joins, leaves, or leaves a static member's partitions
/// for its return.
pub(crate) const JOIN: i32 = 0;
pub(crate) const LEAVE: i32 = -1;
pub(crate) const STATIC_LEAVE: i32 = -2;

pub(crate) type Partitions = BTreeSet<(Uuid, PartitionIndex)>;

/// What assignments depend on: the id of each topic, and the racks of each of its partitions.
pub(super) type Metadata = BTreeMap<String, (Uuid, Vec<Vec<String>>)>;

#[derive(Clone, Debug, Default)]
pub(crate) struct ConsumerGroup {
    pub members: BTreeMap<String, Member>,
    pub(super) epoch: i32,
    pub(super) assignment_epoch: i32,
    /// The latest time at which the current target assignment can have been computed.
    pub(super) assigned_at: Option<Instant>,
    /// The subscribed topics as of the group epoch.
    pub(super) metadata: Metadata,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    pub instance: Option<String>,
    pub epoch: i32,
    pub previous_epoch: i32,
    pub topics: BTreeSet<String>,
    pub assigned: Partitions,
    pub revoking: Partitions,
    pub(super) rack: Option<String>,
    pub(super) assignor: Option<String>,
    pub(super) target: Partitions,
    /// The epoch in which each partition was last assigned to this member.
    pub(super) assigned_in: BTreeMap<(Uuid, PartitionIndex), i32>,
    /// Whether other members held a part of its target at its last heartbeat.
    pub(super) awaits_release: bool,
    pub(super) last_heartbeat: Instant,
    /// Whether it has yet to report its assignment as owned.
    pub(super) is_unacknowledged: bool,
    /// Whether its subscription was last set by a repeated join that changed it.
    pub(super) is_unconfirmed: bool,
}

impl Model {
    pub(super) fn topic_metadata(&self) -> Metadata {
        let racks = |partition: &crate::model::Partition| {
            let mut racks: Vec<_> = partition
                .replicas
                .iter()
                .filter_map(|it| self.cluster.brokers.get(it)?.rack.clone())
                .collect();
            racks.sort();
            if self.differs(Difference::RacksIgnored) { Vec::new() } else { racks }
        };
        self.topics
            .iter()
            .map(|(name, topic)| {
                (name.clone(), (topic.id, topic.partitions.iter().map(racks).collect()))
            })
            .collect()
    }
}

impl Member {
    pub(crate) fn held(&self) -> Partitions {
        &self.assigned | &self.revoking
    }

    /// An older epoch may commit the partitions that the member has held since then (KIP-1251).
    pub(super) fn may_commit(&self, epoch: i32, partition: (Uuid, PartitionIndex)) -> bool {
        epoch == self.epoch
            || (self.held().contains(&partition) && self.assigned_in[&partition] <= epoch)
    }
}

impl ConsumerGroup {
    pub(super) fn state(&self) -> &'static str {
        if self.members.is_empty() {
            "Empty"
        } else if self.assignment_epoch < self.epoch {
            "Assigning"
        } else if self.members.values().any(|it| {
            it.epoch != self.assignment_epoch || it.awaits_release || !it.revoking.is_empty()
        }) {
            "Reconciling"
        } else {
            "Stable"
        }
    }

    pub(super) fn subscribes_to(&self, topic: &str) -> bool {
        self.members.values().any(|it| it.topics.contains(topic))
    }

    pub(super) fn static_member(&self, instance: &Option<String>) -> Option<String> {
        self.members
            .iter()
            .find(|(_, it)| instance.is_some() && it.instance == *instance)
            .map(|(id, _)| id.clone())
    }

    pub(super) fn find(
        &mut self,
        id: &str,
        instance: &Option<String>,
    ) -> Result<&mut Member, ErrorCode> {
        if instance.is_some() {
            check(
                self.static_member(instance).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)? == id,
                ErrorCode::FENCED_INSTANCE_ID,
            )?;
        }
        self.members.get_mut(id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)
    }

    /// Applies a LeaveGroup request, which can name a static member by its instance id alone.
    pub(super) fn leave(
        &mut self,
        members: &[MemberIdentity],
        metadata: Metadata,
    ) -> Vec<ErrorCode> {
        let (mut errors, mut leaving) = (Vec::new(), Vec::new());
        for MemberIdentity { member_id, group_instance_id, .. } in members {
            let id = self
                .static_member(group_instance_id)
                .filter(|_| member_id.is_empty())
                .unwrap_or_else(|| member_id.clone());
            errors.push(code(&self.find(&id, group_instance_id).map(|_| leaving.push(id))));
        }
        if !leaving.is_empty() {
            self.remove(&leaving, metadata);
        }
        errors
    }

    pub(super) fn remove(&mut self, members: &[String], metadata: Metadata) {
        self.members.retain(|id, _| !members.contains(id));
        self.update_epoch(true, metadata);
        if self.members.is_empty() {
            (self.assignment_epoch, self.assigned_at) = (self.epoch, None);
        }
    }

    /// Begins a group epoch if the subscriptions or the subscribed topics have changed.
    pub(super) fn update_epoch(&mut self, has_changed: bool, mut metadata: Metadata) {
        metadata.retain(|topic, _| self.subscribes_to(topic));
        self.epoch += i32::from(has_changed || metadata != self.metadata);
        self.metadata = metadata;
    }

    /// Checks that a new target assignment gives each partition to one subscriber, and is as even
    /// as its assignor promises.
    pub(super) fn check_target(&self, assignors: &[String]) -> Verdict {
        let is_even =
            |sizes: &[usize]| sizes.iter().all(|size| sizes.iter().all(|other| *size <= other + 1));
        for (name, (id, partitions)) in &self.metadata {
            let subscribers = || self.members.values().filter(|it| it.topics.contains(name));
            for index in (0..partitions.len() as i32).map(PartitionIndex) {
                let count = subscribers().filter(|it| it.target.contains(&(*id, index))).count();
                require!(
                    count == 1,
                    "the target assignment gives {name}-{index} to {count} subscribers"
                );
            }
            let sizes: Vec<_> = subscribers()
                .map(|it| it.target.iter().filter(|(topic, _)| topic == id).count())
                .collect();
            require!(
                assignors != ["range"] || is_even(&sizes),
                "the range assignor divided {name} unevenly: {sizes:?}"
            );
        }
        let sizes: Vec<_> = self.members.values().map(|it| it.target.len()).collect();
        let total: usize = self.metadata.values().map(|(_, partitions)| partitions.len()).sum();
        require!(
            sizes.iter().sum::<usize>() == total,
            "the target assignment has a partition that its member does not subscribe to"
        );
        let is_homogeneous = self
            .members
            .values()
            .all(|one| self.members.values().all(|other| one.topics == other.topics));
        require!(
            assignors != ["uniform"] || !is_homogeneous || is_even(&sizes),
            "the uniform assignor assigned unevenly: {sizes:?}"
        );
        Ok(())
    }

    /// Moves a member one step towards its target. It must revoke partitions before it gets a new
    /// epoch or new partitions.
    pub(super) fn reconcile(
        &mut self,
        id: &str,
        owned: Option<&Partitions>,
        has_resubscribed: bool,
        model: &Model,
    ) {
        let taken: Partitions = self
            .members
            .iter()
            .filter(|(other, _)| *other != id)
            .flat_map(|(_, it)| it.held())
            .collect();
        let Some(member) = self.members.get_mut(id) else { return };
        let owns_any = |partitions: &Partitions| {
            partitions.iter().any(|it| owned.is_none_or(|owned| owned.contains(it)))
        };
        let topics: Vec<Uuid> =
            member.topics.iter().filter_map(|it| Some(self.metadata.get(it)?.0)).collect();
        let subscribed = |partitions: &Partitions| {
            partitions.iter().filter(|(topic, _)| topics.contains(topic)).copied().collect()
        };

        let is_reconciled = member.epoch == self.assignment_epoch
            && !member.awaits_release
            && member.revoking.is_empty();
        if is_reconciled || owns_any(&member.revoking) {
            // It makes no progress, but loses the topics that it has unsubscribed from.
            let kept: Partitions = subscribed(&member.assigned);
            if has_resubscribed && (kept != member.assigned || (topics.is_empty() && is_reconciled))
            {
                let revoking = &member.held() - &kept;
                member.revoking = if owns_any(&revoking) { revoking } else { Partitions::new() };
                (member.assigned, member.previous_epoch) = (kept, member.epoch);
            }
            return;
        }
        let has_revoked = !member.revoking.is_empty();
        let target: Partitions = subscribed(&member.target);
        member.revoking = &member.assigned - &target;
        member.assigned = &member.assigned & &target;
        member.previous_epoch = member.epoch;
        if owns_any(&member.revoking) {
            member.epoch +=
                i32::from(has_revoked && model.differs(Difference::StricterCommitFencing));
            return;
        }
        member.revoking.clear();
        member.epoch = self.assignment_epoch;
        for partition in &target - &taken {
            if member.assigned.insert(partition) {
                member.assigned_in.insert(partition, member.epoch);
            }
        }
        member.awaits_release = member.assigned != target;
    }
}
