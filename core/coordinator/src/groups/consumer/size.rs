//! Estimated memory of a consumer group and of the changes planned for it; see
//! `coordinator::capacity`.

use super::member::{Current, PartitionSet, Subscription};
use super::{Change, Group};
use crate::groups::capacity::{ENTRY_BYTES, Growth, MEMBER_BYTES};
use crate::groups::group::{MemberId, Protocol};
use klamm_protocol::collections::SortedMap;
use std::collections::{BTreeMap, BTreeSet};

/// Records per member, each of which has the group id and the member id in its key.
const RECORDS: usize = 3;

impl Group {
    /// Estimated bytes of the members of the group named `group`.
    pub(in crate::groups) fn bytes(&self, group: &str) -> usize {
        self.bytes + self.members.len() * RECORDS * group.len()
    }

    /// Estimated bytes of one member, without the group id.
    pub(super) fn bytes_of(&self, id: &MemberId) -> usize {
        let member = self.members.get(id).map_or(0, |member| {
            member_bytes(id, &member.subscription) + current_bytes(&member.current)
        });
        member + self.targets.get(id).map_or(0, target_bytes)
    }

    /// By how much `changes` grow subscriptions and targets. What members hold follows their
    /// targets, and is never refused.
    pub(in crate::groups) fn growth(&self, group: &str, changes: &[Change]) -> Growth {
        let member = |id: &MemberId, subscription: &Subscription| {
            member_bytes(id, subscription) + RECORDS * group.len()
        };
        // Bytes before and after, by member: the last change of each counts.
        let mut members = SortedMap::new();
        let mut targets = SortedMap::new();
        for change in changes {
            if let Change::Member(id, new) = change {
                let old = self.members.get(id).map_or(0, |old| member(id, &old.subscription));
                members.insert(id, (old, new.as_ref().map_or(0, |new| member(id, new))));
            } else if let Change::Target(id, new) = change {
                targets.insert(
                    id,
                    (
                        self.targets.get(id).map_or(0, target_bytes),
                        new.as_ref().map_or(0, target_bytes),
                    ),
                );
            }
        }
        let net = |sizes: SortedMap<&MemberId, (usize, usize)>| {
            let (old, new) =
                sizes.into_values().fold((0, 0), |sums, (old, new)| (sums.0 + old, sums.1 + new));
            usize::saturating_sub(new, old)
        };
        // New members must leave room for a delayed assignment: if that were refused, so would be
        // every heartbeat.
        let assigns = changes.iter().any(|change| matches!(change, Change::AssignmentEpoch(_)));
        let reserved = match self.last_assignment {
            Some(last) if !assigns => last.unassigned_bytes,
            Some(_) | None => 0,
        };
        match (net(members), net(targets)) {
            (0, targets) => Growth::Assignments(targets),
            (members, targets) => Growth::Members(members + targets + reserved),
        }
    }
}

fn member_bytes(id: &MemberId, subscription: &Subscription) -> usize {
    let Subscription { instance, rack, client, topics, regex, assignor, classic, rebalance_ms: _ } =
        subscription;
    let texts: usize =
        [instance, instance, rack, regex, assignor].into_iter().flatten().map(String::len).sum();
    let topics: usize = topics.iter().map(|topic| ENTRY_BYTES + topic.len()).sum();
    let protocols: usize =
        classic.iter().flat_map(|classic| &classic.protocols).map(Protocol::bytes).sum();
    MEMBER_BYTES + RECORDS * id.0.len() + client.id.len() + texts + topics + protocols
}

/// Counts partitions only, so that moving them between members is no growth.
pub(super) fn target_bytes(parts: &PartitionSet) -> usize {
    parts.values().map(BTreeSet::len).sum::<usize>() * ENTRY_BYTES
}

fn current_bytes(current: &Current) -> usize {
    current.assigned.values().chain(current.revoking.values()).map(BTreeMap::len).sum::<usize>()
        * ENTRY_BYTES
}
