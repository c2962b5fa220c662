//! Tasks in the form of `consumer::PartitionSet`. A task is a partition of a subtopology, and a key
//! for its subtopology and role replaces the topic id.
//!
//! Keys are never stored or sent. The topology maps them back to names.

use super::topology::Topology;
use crate::groups::consumer::PartitionSet;
use klamm_protocol::id::Uuid;
use klamm_protocol::wire::api::streams_group_describe::Assignment;
use klamm_protocol::wire::api::streams_group_heartbeat::TaskIds;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Active,
    Standby,
}

impl Role {
    /// `Topology::validate` ensures that no two subtopologies have the same key.
    pub(super) fn key(self, subtopology: &str) -> Uuid {
        self.convert_key(Uuid(
            u128::from(BuildHasherDefault::<DefaultHasher>::new().hash_one(subtopology))
                .to_be_bytes(),
        ))
    }

    pub(super) fn of(key: Uuid) -> Self {
        if key.0[0] == Self::Active as u8 { Self::Active } else { Self::Standby }
    }

    /// The key of the same subtopology in this role.
    pub(super) fn convert_key(self, mut key: Uuid) -> Uuid {
        key.0[0] = self as u8;
        key
    }
}

pub(super) fn to_partition_set(active: &[TaskIds], standby: &[TaskIds]) -> PartitionSet {
    let mut parts = PartitionSet::new();
    for (role, list) in [(Role::Active, active), (Role::Standby, standby)] {
        for tasks in list.iter().filter(|tasks| !tasks.partitions.is_empty()) {
            parts.entry(role.key(&tasks.subtopology_id)).or_default().extend(&tasks.partitions);
        }
    }
    parts
}

pub(super) fn to_assignment(parts: &PartitionSet, topology: &Topology) -> Assignment {
    let list = |role| {
        let named = topology.named(role, parts).into_iter();
        named
            .map(|(id, indexes)| TaskIds {
                subtopology_id: id.to_owned(),
                partitions: indexes.iter().copied().collect(),
            })
            .collect()
    };
    Assignment {
        active_tasks: list(Role::Active),
        standby_tasks: list(Role::Standby),
        warmup_tasks: Vec::new(),
    }
}
