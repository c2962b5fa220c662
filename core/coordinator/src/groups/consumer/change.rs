//! The changes to a consumer group, one per record, and their replay. Replay trusts the log and
//! validates nothing.

use super::Group;
use super::member::{Current, PartitionSet, Subscription};
use super::size::target_bytes;
use crate::groups::group::MemberId;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{PartitionIndex, Uuid};

/// One record of a consumer group. `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A new group epoch. The tombstone deletes the group.
    Epoch(Option<Epoch>),
    /// The partition metadata that Kafka wrote before 4.1. Only its existence is tracked, so that
    /// it can be deleted.
    Topics(Option<()>),
    /// A member's metadata and subscription. The tombstone removes the member.
    Member(MemberId, Option<Subscription>),
    /// The group epoch of the target assignment.
    AssignmentEpoch(Option<i32>),
    /// A member's target assignment.
    Target(MemberId, Option<PartitionSet>),
    /// A member's current assignment.
    Current(MemberId, Option<Current>),
}

/// A group's epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Epoch {
    /// Incremented by each change of members, subscriptions or topics.
    pub epoch: i32,
    /// The hash of the subscribed topics at the start of the epoch.
    pub metadata_hash: i64,
}

impl Change {
    /// Whether it is a tombstone. Those are ignored for a group that does not exist.
    #[must_use]
    pub(crate) fn is_tombstone(&self) -> bool {
        match self {
            Self::Epoch(value) => value.is_none(),
            Self::Topics(value) => value.is_none(),
            Self::Member(_, value) => value.is_none(),
            Self::AssignmentEpoch(value) => value.is_none(),
            Self::Target(_, value) => value.is_none(),
            Self::Current(_, value) => value.is_none(),
        }
    }
}

impl Group {
    /// Applies a record. In a compacted log, a member's records may come in any order.
    pub(crate) fn replay(&mut self, change: &Change) {
        let (Change::Member(id, _) | Change::Target(id, _) | Change::Current(id, _)) = change
        else {
            return self.apply(change);
        };
        if let (Change::Target(_, new), Some(last)) = (change, &mut self.last_assignment) {
            let old = self.targets.get(id).map_or(0, target_bytes);
            let new = new.as_ref().map_or(0, target_bytes);
            last.unassigned_bytes = (last.unassigned_bytes + old).saturating_sub(new);
        }
        let before = self.bytes_of(id);
        self.apply(change);
        self.bytes = self.bytes + self.bytes_of(id) - before;
    }

    /// The changes that rebuild it.
    pub(in crate::groups) fn dump(&self) -> Vec<Change> {
        let mut changes = vec![
            Change::Epoch(Some(self.epoch)),
            Change::AssignmentEpoch(Some(self.assignment_epoch)),
        ];
        if self.has_topics_record {
            changes.push(Change::Topics(Some(())));
        }
        changes.extend(
            self.targets.iter().map(|(id, parts)| Change::Target(id.clone(), Some(parts.clone()))),
        );
        for (id, member) in &self.members {
            changes.push(Change::Member(id.clone(), Some(member.subscription.clone())));
            changes.push(Change::Current(id.clone(), Some(member.current.clone())));
        }
        changes
    }

    fn apply(&mut self, change: &Change) {
        match change {
            Change::Epoch(epoch) => {
                let before = std::mem::replace(&mut self.epoch, epoch.unwrap_or_default());
                // After a removal, the hash may cover topics that the remaining members may not
                // describe.
                if before.metadata_hash != self.epoch.metadata_hash {
                    self.checked_topics_version = None;
                }
            }
            Change::Topics(topics) => self.has_topics_record = topics.is_some(),
            Change::Member(id, Some(subscription)) => self.set_subscription(id, subscription),
            Change::Member(id, None) => self.remove(id),
            Change::AssignmentEpoch(epoch) => {
                self.assignment_epoch = epoch.unwrap_or_default();
                self.last_assignment = None;
            }
            Change::Target(id, Some(parts)) => drop(self.targets.insert(id.clone(), parts.clone())),
            Change::Target(id, None) => drop(self.targets.remove(id)),
            Change::Current(id, Some(current)) => self.set_current(id, current.clone()),
            Change::Current(id, None) => {
                if self.members.contains_key(id) {
                    self.set_current(
                        id,
                        Current { epoch: super::member::REMOVED_EPOCH, ..Current::default() },
                    );
                }
            }
        }
    }

    fn set_subscription(&mut self, id: &MemberId, subscription: &Subscription) {
        let member = self.members.entry(id.clone()).or_default();
        if let Some(instance) = &member.subscription.instance
            && self.static_members.get(instance) == Some(id)
        {
            self.static_members.remove(instance);
        }
        member.subscription.clone_from(subscription);
        if let Some(instance) = &subscription.instance {
            self.static_members.insert(instance.clone(), id.clone());
        }
    }

    fn set_current(&mut self, id: &MemberId, current: Current) {
        let member = self.members.entry(id.clone()).or_default();
        let before = std::mem::replace(&mut member.current, current);
        self.owners.release(&before);
        self.owners.take(&self.members[id].current);
    }

    fn remove(&mut self, id: &MemberId) {
        self.sessions.cancel(&id.0);
        self.revocations.cancel(&id.0);
        self.unacknowledged.remove(id);
        self.assignment_unsent.remove(id);
        self.unconfirmed_subscriptions.remove(id);
        let Some(member) = self.members.remove(id) else { return };
        self.owners.release(&member.current);
        // A static member's replacement may already own the instance id.
        if let Some(instance) = member.subscription.instance
            && self.static_members.get(&instance) == Some(id)
        {
            self.static_members.remove(&instance);
        }
    }
}

/// The number of owners of each partition. More than one means that the log's writer had a bug,
/// which must not free the partition too early.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Owners(SortedMap<(Uuid, PartitionIndex), usize>);

impl Owners {
    /// Whether the partition has no owner.
    pub(super) fn is_free(&self, topic: Uuid, index: PartitionIndex) -> bool {
        !self.0.contains_key(&(topic, index))
    }

    pub(super) fn max_count(&self, is_counted: fn(Uuid) -> bool) -> usize {
        self.0
            .iter()
            .filter(|((topic, _), _)| is_counted(*topic))
            .map(|(_, owners)| *owners)
            .max()
            .unwrap_or(0)
    }

    fn take(&mut self, current: &Current) {
        for part in current.held() {
            *self.0.entry(part).or_default() += 1;
        }
    }

    fn release(&mut self, current: &Current) {
        for part in current.held() {
            let count = self.0.get_mut(&part).expect("an owned partition is counted");
            *count -= 1;
            if *count == 0 {
                self.0.remove(&part);
            }
        }
    }
}
