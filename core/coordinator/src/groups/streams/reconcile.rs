//! A member's next step towards its target. It is that of a consumer, except for a task that
//! changes its role on the member. The member learns of both roles in one response, and so keeps the
//! task's state open.

use super::StreamsGroup;
use super::heartbeat::UpdatedMember;
use super::tasks::Role;
use crate::groups::consumer::{ApiError, Current, Heartbeat, OwnedPartitions, PartitionSet};
use crate::groups::group::MemberId;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::{probe, required};

impl StreamsGroup {
    pub(super) fn plan_step(
        &self,
        heartbeat: &Heartbeat,
        member: &UpdatedMember<'_>,
        (epoch, target): (i32, &PartitionSet),
    ) -> Result<Current, ApiError> {
        // A standby task that is to become active stays until it does, and needs no revocation.
        let promoted = changing_role(&member.current.assigned, Role::Standby, target);
        let mut kept = target.clone();
        for (active, index) in &promoted {
            kept.entry(Role::Standby.convert_key(*active)).or_default().insert(*index);
        }
        let is_free = |key, index| self.is_free(member, key, index);
        let mut next = self.members.plan_step(heartbeat, member.current, epoch, &kept, &is_free)?;
        if next == *member.current {
            return Ok(next);
        }
        for (active, index) in promoted {
            if next.assigned.get(&active).is_some_and(|tasks| tasks.contains_key(&index)) {
                next.assigned.entry(Role::Standby.convert_key(active)).or_default().remove(&index);
            }
        }
        next.assigned.retain(|_, tasks| !tasks.is_empty());
        // An active task becomes a standby at once. Its next owner still waits for the revocation.
        for (standby, index) in changing_role(&next.revoking, Role::Active, target) {
            if is_free(standby, index) {
                next.assigned.entry(standby).or_default().insert(index, epoch);
            }
        }
        Ok(next)
    }

    /// Whether a member may get a task: no other member has it as active task, and none in the same
    /// process has it in any role.
    fn is_free(&self, member: &UpdatedMember<'_>, key: Uuid, index: PartitionIndex) -> bool {
        if Role::of(key) == Role::Active && !self.members.is_free(key, index) {
            return false;
        }
        let holds = |current: &Current| {
            [Role::Active, Role::Standby]
                .iter()
                .any(|role| current.assigned_epoch(role.convert_key(key), index).is_some())
        };
        let process = &member.details.process;
        let from = (process.clone(), MemberId::new(""));
        let mut others = self
            .processes
            .range(from..)
            .take_while(|(other, _)| other == process)
            .filter(|(_, other)| !member.is(other));
        let is_in_process = others.any(|(_, other)| {
            self.members.members().get(other).is_some_and(|member| holds(&member.current))
        });
        if is_in_process {
            probe!("a streams member waits for a task that another member of its process has");
        }
        required!(StreamsProcessIgnored, !is_in_process)
    }
}

/// The tasks that are held in `role`, and are in the target only in the other role. They have the
/// key of that role.
fn changing_role(
    held: &OwnedPartitions,
    role: Role,
    target: &PartitionSet,
) -> Vec<(Uuid, PartitionIndex)> {
    let other = if role == Role::Active { Role::Standby } else { Role::Active };
    let is_wanted = |key, index| target.get(&key).is_some_and(|it| it.contains(&index));
    held.iter()
        .filter(|(key, _)| Role::of(**key) == role)
        .flat_map(|(key, tasks)| tasks.keys().map(move |index| (*key, *index)))
        .filter(|&(key, index)| !is_wanted(key, index) && is_wanted(other.convert_key(key), index))
        .map(|(key, index)| (other.convert_key(key), index))
        .collect()
}
