//! Plans the removal of members: by a leave, a static member's temporary leave, or a timeout.

use super::assign::metadata_hash;
use super::heartbeat::removal;
use super::member::{Current, Member, OwnedPartitions, STATIC_LEAVE_EPOCH};
use super::subscriptions::subscribed_topics;
use super::{ApiError, Change, Context, Epoch, Group};
use crate::groups::group::MemberId;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::probe;

/// A request to leave the group.
#[derive(Clone, Debug)]
pub(crate) struct Leave {
    pub member: MemberId,
    /// Its instance id, if it is static.
    pub instance: Option<String>,
    /// Set if a static member intends to return. Its partitions are reserved until its session
    /// expires.
    pub is_temporary: bool,
}

impl Group {
    /// Plans the changes of a leave.
    ///
    /// # Errors
    /// `UnknownMemberId`, or `FencedInstanceId` if another member owns the instance id.
    pub(crate) fn plan_leave(
        &self,
        leave: &Leave,
        ctx: Context<'_>,
    ) -> Result<Vec<Change>, ApiError> {
        let member = self.validate_leave(leave)?;
        Ok(if leave.is_temporary {
            vec![temporary_leave(&leave.member, member)]
        } else {
            self.plan_removal(std::slice::from_ref(&leave.member), ctx)
        })
    }

    /// The member that leaves.
    pub(in crate::groups) fn validate_leave(&self, leave: &Leave) -> Result<&Member, ApiError> {
        if let Some(instance) = leave.instance.as_deref() {
            let unknown = || {
                ApiError::new(
                    ErrorCode::UNKNOWN_MEMBER_ID,
                    format!("Instance id {instance} is unknown."),
                )
            };
            let owner = self.static_members.get(instance).ok_or_else(unknown)?;
            self.validate_instance(owner, &leave.member, instance)?;
        }
        let unknown = || {
            ApiError::new(
                ErrorCode::UNKNOWN_MEMBER_ID,
                format!("Member {} is not a member of the group.", leave.member),
            )
        };
        self.members.get(&leave.member).ok_or_else(unknown)
    }

    /// Removes members. The next heartbeat recomputes the targets.
    #[must_use]
    pub(crate) fn plan_removal(&self, removed: &[MemberId], ctx: Context<'_>) -> Vec<Change> {
        if removed.is_empty() {
            return Vec::new();
        }
        let mut changes: Vec<Change> = removed.iter().flat_map(removal).collect();
        let metadata_hash = if let [id] = removed
            && self
                .members
                .get(id)
                .is_some_and(|member| self.keeps_metadata_hash(id, &member.subscription, ctx))
        {
            self.epoch.metadata_hash
        } else {
            let removed: SortedSet<&MemberId> = removed.iter().collect();
            let left = self.subscriptions(None, None).filter(|(id, _)| !removed.contains(id));
            metadata_hash(
                subscribed_topics(left.map(|(_, subscription)| subscription), ctx.topics),
                ctx.topics,
            )
        };
        changes.extend(self.epochs_after_removal(removed, metadata_hash));
        changes
    }

    /// The next group epoch. If no member is left, nothing needs to be assigned, so it is also the
    /// assignment epoch.
    pub(in crate::groups) fn epochs_after_removal(
        &self,
        removed: &[MemberId],
        metadata_hash: i64,
    ) -> impl Iterator<Item = Change> + use<> {
        let epoch = self.epoch.epoch.saturating_add(1);
        let removed: SortedSet<&MemberId> = removed.iter().collect();
        let is_emptied = self.members.keys().all(|id| removed.contains(&id));
        std::iter::once(Change::Epoch(Some(Epoch { epoch, metadata_hash })))
            .chain(is_emptied.then_some(Change::AssignmentEpoch(Some(epoch))))
    }
}

/// The member keeps what it was assigned, and releases what it was revoking.
pub(in crate::groups) fn temporary_leave(id: &MemberId, member: &Member) -> Change {
    probe!("a static consumer left temporarily");
    let current = Current {
        epoch: STATIC_LEAVE_EPOCH,
        revoking: OwnedPartitions::new(),
        ..member.current.clone()
    };
    Change::Current(id.clone(), Some(current))
}
