//! Share groups (KIP-932) in the group coordinator: their members, and which of their partitions
//! have state in a share coordinator.
//!
//! A partition is assigned only when its state is initialized. `heartbeat` handles members,
//! `offsets` the requests of operators, and `operations` the steps that involve share coordinators.

mod heartbeat;
mod offsets;
mod operations;
pub(super) mod records;

pub(super) use operations::Operations;
pub use operations::ShareTask;

use super::Coordinator;
use super::capacity::ENTRY_BYTES;
use super::consumer::{self, ApiError, Change};
use super::entry::{AnyGroup, GroupEntry};
use crate::Topics;
use klamm_config::share::GROUP_ID_MAX;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::time::Now;

/// Estimated memory of a topic in `Partitions`, without its partitions.
const TOPIC_BYTES: usize = 512;

/// Partitions with the name of their topic.
type ByTopic = SortedMap<Uuid, (String, SortedSet<PartitionIndex>)>;

/// The partitions that have state in a share coordinator, or may have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Partitions {
    initializing: ByTopic,
    initialized: ByTopic,
    deleting: SortedMap<Uuid, String>,
}

impl Partitions {
    fn bytes(&self) -> usize {
        let topics = self.initializing.values().chain(self.initialized.values());
        topics.map(|(_, indexes)| TOPIC_BYTES + indexes.len() * ENTRY_BYTES).sum::<usize>()
            + self.deleting.len() * TOPIC_BYTES
    }

    fn is_empty(&self) -> bool {
        self.initializing.is_empty() && self.initialized.is_empty() && self.deleting.is_empty()
    }

    /// A copy without deleted topics.
    fn current(&self, topics: &dyn Topics) -> Self {
        let mut current = self.clone();
        current.initializing.retain(|id, _| topics.by_id(*id).is_some());
        current.initialized.retain(|id, _| topics.by_id(*id).is_some());
        current.deleting.retain(|id, _| topics.by_id(*id).is_some());
        current
    }

    fn start_initializing(&mut self, (topic, name): (Uuid, &str), index: PartitionIndex) {
        self.deleting.remove(&topic);
        self.initializing
            .entry(topic)
            .or_insert_with(|| (name.to_owned(), SortedSet::new()))
            .1
            .insert(index);
    }

    fn finish_initializing(&mut self, topic: Uuid, index: PartitionIndex) {
        let Some((name, indexes)) = self.initializing.get_mut(&topic) else { return };
        if indexes.remove(&index) {
            self.initialized
                .entry(topic)
                .or_insert_with(|| (name.clone(), SortedSet::new()))
                .1
                .insert(index);
        }
        if indexes.is_empty() {
            self.initializing.remove(&topic);
        }
    }

    /// Returns whether the topic may have state.
    fn start_deleting(&mut self, topic: Uuid) -> bool {
        let known = [self.initializing.remove(&topic), self.initialized.remove(&topic)];
        self.deleting.extend(known.into_iter().flatten().map(|(name, _)| (topic, name)));
        self.deleting.contains_key(&topic)
    }
}

/// One record of a share group. `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ShareChange {
    Membership(Change),
    Partitions(Option<Partitions>),
}

impl ShareChange {
    pub(super) fn is_tombstone(&self) -> bool {
        match self {
            Self::Membership(change) => change.is_tombstone(),
            Self::Partitions(partitions) => partitions.is_none(),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ShareGroup {
    pub(super) members: consumer::Group,
    partitions: Option<Partitions>,
}

impl ShareGroup {
    pub(super) fn bytes(&self, group: &str) -> usize {
        self.members.bytes(group) + self.partitions.as_ref().map_or(0, Partitions::bytes)
    }

    /// The topics in which it has a position, or is about to.
    pub(super) fn topics(&self) -> SortedSet<Uuid> {
        self.partitions
            .iter()
            .flat_map(|it| it.initializing.keys().chain(it.initialized.keys()))
            .copied()
            .collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.members().is_empty()
    }

    pub(super) fn state_name(&self) -> &'static str {
        if self.is_empty() { "Empty" } else { "Stable" }
    }

    pub(super) fn replay(&mut self, change: &ShareChange) {
        match change {
            ShareChange::Membership(change) => self.members.replay(change),
            ShareChange::Partitions(partitions) => self.partitions.clone_from(partitions),
        }
    }

    /// The changes that rebuild it.
    pub(super) fn dump(&self) -> impl Iterator<Item = ShareChange> {
        let is_written = |change: &Change| *change != Change::AssignmentEpoch(Some(0));
        let membership =
            self.members.dump().into_iter().filter(is_written).map(ShareChange::Membership);
        membership.chain(
            self.partitions.clone().map(|partitions| ShareChange::Partitions(Some(partitions))),
        )
    }

    fn initialized(&self, topic: Uuid) -> Option<&SortedSet<PartitionIndex>> {
        self.partitions.as_ref()?.initialized.get(&topic).map(|(_, indexes)| indexes)
    }
}

impl Coordinator {
    /// The partition of `__consumer_offsets` for a share group, which need not exist.
    fn locate_share_group(&self, group: &str) -> Result<PartitionIndex, ApiError> {
        if group.is_empty() || group.len() > GROUP_ID_MAX {
            return Err(ApiError::new(
                ErrorCode::INVALID_GROUP_ID,
                format!("The id of a share group must have 1 to {GROUP_ID_MAX} bytes."),
            ));
        }
        let at =
            self.active_partition(group).map_err(|error| ApiError::new(error, error.message()))?;
        if self.group_entry(at, group).is_some_and(|entry| entry.share().is_none()) {
            return Err(ApiError::new(
                ErrorCode::GROUP_ID_NOT_FOUND,
                format!("Group {group} is not a share group."),
            ));
        }
        Ok(at)
    }

    pub(super) fn share_group(&self, at: PartitionIndex, group: &str) -> Option<&ShareGroup> {
        self.group_entry(at, group).and_then(GroupEntry::share)
    }

    fn existing_share_group(
        &self,
        at: PartitionIndex,
        group: &str,
    ) -> Result<&ShareGroup, ApiError> {
        self.share_group(at, group).ok_or_else(|| {
            ApiError::new(ErrorCode::GROUP_ID_NOT_FOUND, format!("Group {group} not found."))
        })
    }

    fn share_members_mut(&mut self, at: PartitionIndex, group: &str) -> &mut consumer::Group {
        let Some(GroupEntry { group: AnyGroup::Share(share), .. }) =
            self.shard_mut(at).groups.get_mut(group)
        else {
            unreachable!("the caller found a share group")
        };
        &mut share.members
    }

    /// A copy of a group's partitions, to plan their next record.
    fn share_partitions(&self, at: PartitionIndex, group: &str, topics: &dyn Topics) -> Partitions {
        self.share_group(at, group)
            .and_then(|share| share.partitions.as_ref())
            .map(|it| it.current(topics))
            .unwrap_or_default()
    }

    /// Replays changes, and appends their records.
    fn write_share(
        &mut self,
        now: Now,
        partition: PartitionIndex,
        group: &str,
        changes: impl IntoIterator<Item = ShareChange>,
    ) {
        let changes: Vec<_> = changes.into_iter().collect();
        if changes.is_empty() {
            return;
        }
        let mark = self.runtime.last_append(partition).next();
        self.shard_mut(partition).replay_share(group, &changes, mark);
        let payloads = changes.into_iter().map(|change| records::encode(group, change));
        self.runtime.append(now, partition, payloads);
    }
}
