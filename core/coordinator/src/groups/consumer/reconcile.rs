//! Computes one member's next step towards its target. Source: Kafka's `CurrentAssignmentBuilder`.
//!
//! ```text
//!                      must revoke             has revoked
//!   Stable ───────────────────────► Unrevoked ──────────────┐
//!     ▲  ▲                                                  │
//!     │  └──────────────────────────────────────────────────┤
//!     │   others have revoked                               │ others own part of its target
//!     └──────────────────────── Unreleased ◄────────────────┘
//! ```
//!
//! A partition never has two owners: the old owner must acknowledge its revocation before it is
//! assigned to the new one.

use super::member::{Current, MemberState, OwnedPartitions, PartitionSet, overlaps};
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::{guard, probe};

/// A member's target assignment.
pub(super) struct Target<'a> {
    /// The assignment epoch.
    pub(super) epoch: i32,
    /// The member's partitions in that epoch.
    pub(super) parts: &'a PartitionSet,
}

/// The member must abandon all its partitions and rejoin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MustRejoin;

/// The member's assignment after this heartbeat. `owned` is the partitions that the heartbeat
/// reports, if it has that field. `is_free` returns whether a partition has no owner.
pub(super) fn reconcile(
    current: &Current,
    target: &Target<'_>,
    owned: Option<&PartitionSet>,
    is_free: impl Fn(Uuid, PartitionIndex) -> bool,
) -> Result<Current, MustRejoin> {
    let owns = |holding: &OwnedPartitions| owned.is_none_or(|owned| overlaps(owned, holding));
    let epoch = match current.state {
        MemberState::Stable if current.epoch == target.epoch => return Ok(current.clone()),
        MemberState::Stable | MemberState::Unreleased => current.epoch,
        MemberState::Unrevoked if guard!(RevokedUnheard, owns(&current.revoking)) => {
            return Ok(current.clone());
        }
        // If it must revoke more, the next epoch fences its delayed commits for what it has just
        // revoked.
        MemberState::Unrevoked => current.epoch + 1,
        MemberState::Unknown if owned.is_none_or(|owned| !owned.is_empty()) => {
            return Err(MustRejoin);
        }
        MemberState::Unknown => target.epoch,
    };
    // What the member has just revoked is still counted as held, but is free for the member itself.
    let is_free =
        |topic, index| is_free(topic, index) || current.assigned_epoch(topic, index).is_some();
    let mut diff = AssignmentDiff::of(&current.assigned, target, is_free);
    if !diff.revoking.is_empty() && owns(&diff.revoking) {
        probe!("a consumer must revoke partitions");
        return Ok(Current {
            epoch,
            previous: current.epoch,
            state: MemberState::Unrevoked,
            assigned: diff.retained,
            revoking: diff.revoking,
        });
    }
    for (topic, index) in diff.free {
        diff.retained.entry(topic).or_default().insert(index, target.epoch);
    }
    let state = if diff.has_unreleased { MemberState::Unreleased } else { MemberState::Stable };
    Ok(Current {
        epoch: target.epoch,
        previous: current.epoch,
        state,
        assigned: diff.retained,
        revoking: OwnedPartitions::new(),
    })
}

/// Extends a revocation in progress to the topics that the member no longer subscribes to.
pub(super) fn revoke_unsubscribed(current: &mut Current, is_subscribed: impl Fn(Uuid) -> bool) {
    current.assigned.retain(|topic, partitions| {
        let is_kept = is_subscribed(*topic);
        if !is_kept {
            current.revoking.entry(*topic).or_default().append(partitions);
            current.previous = current.epoch;
        }
        is_kept
    });
}

/// The difference between a member's assignment and its target.
struct AssignmentDiff {
    /// Assigned and in the target.
    retained: OwnedPartitions,
    /// No longer in its target.
    revoking: OwnedPartitions,
    /// New in the target, and without an owner.
    free: Vec<(Uuid, PartitionIndex)>,
    /// Whether another member still owns a partition of the target.
    has_unreleased: bool,
}

impl AssignmentDiff {
    fn of(
        assigned: &OwnedPartitions,
        target: &Target<'_>,
        is_free: impl Fn(Uuid, PartitionIndex) -> bool,
    ) -> Self {
        let mut diff = Self {
            retained: OwnedPartitions::new(),
            revoking: OwnedPartitions::new(),
            free: Vec::new(),
            has_unreleased: false,
        };
        for (topic, partitions) in assigned {
            let wanted = target.parts.get(topic);
            for (index, assigned_epoch) in partitions {
                let stays = wanted.is_some_and(|wanted| wanted.contains(index));
                let side = if stays { &mut diff.retained } else { &mut diff.revoking };
                side.entry(*topic).or_default().insert(*index, *assigned_epoch);
            }
        }
        for (topic, wanted) in target.parts {
            let has = assigned.get(topic);
            for index in
                wanted.iter().filter(|index| has.is_none_or(|has| !has.contains_key(index)))
            {
                if is_free(*topic, *index) {
                    diff.free.push((*topic, *index));
                } else {
                    probe!("a consumer waits for an unreleased partition");
                    diff.has_unreleased = true;
                }
            }
        }
        diff
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T: Uuid = Uuid([1; 16]);

    fn parts(indexes: &[i32]) -> PartitionSet {
        if indexes.is_empty() {
            PartitionSet::new()
        } else {
            PartitionSet::from([(T, indexes.iter().map(|i| PartitionIndex(*i)).collect())])
        }
    }

    fn holding(indexes: &[i32], epoch: i32) -> OwnedPartitions {
        if indexes.is_empty() {
            OwnedPartitions::new()
        } else {
            OwnedPartitions::from([(
                T,
                indexes.iter().map(|i| (PartitionIndex(*i), epoch)).collect(),
            )])
        }
    }

    fn stable(epoch: i32, assigned: &[i32]) -> Current {
        Current { epoch, previous: epoch, assigned: holding(assigned, epoch), ..Current::default() }
    }

    fn step(
        current: &Current,
        epoch: i32,
        target: &[i32],
        owned: Option<&[i32]>,
        busy: &[i32],
    ) -> Current {
        let (target, owned) = (parts(target), owned.map(parts));
        let is_free = |_, index: PartitionIndex| !busy.contains(&index.0);
        reconcile(current, &Target { epoch, parts: &target }, owned.as_ref(), is_free)
            .expect("a known state")
    }

    #[test]
    fn member_at_its_target_is_unchanged() {
        let current = stable(5, &[1]);
        assert_eq!(step(&current, 5, &[1], None, &[]), current);
    }

    #[test]
    fn new_partitions_are_assigned_with_the_new_epoch() {
        let next = step(&stable(5, &[1]), 6, &[1, 2], None, &[]);
        assert_eq!((next.epoch, next.previous, next.state), (6, 5, MemberState::Stable));
        assert_eq!(
            next.assigned,
            OwnedPartitions::from([(T, [(PartitionIndex(1), 5), (PartitionIndex(2), 6)].into())])
        );
    }

    #[test]
    fn revocation_precedes_new_assignments() {
        let revoking = step(&stable(5, &[1, 2]), 6, &[2, 3], Some(&[1, 2]), &[]);
        assert_eq!((revoking.epoch, revoking.state), (5, MemberState::Unrevoked));
        assert_eq!(
            (&revoking.assigned, &revoking.revoking),
            (&holding(&[2], 5), &holding(&[1], 5))
        );
        assert_eq!(
            step(&revoking, 6, &[2, 3], None, &[]),
            revoking,
            "no owned partitions, no revocation"
        );
        assert_eq!(step(&revoking, 6, &[2, 3], Some(&[1]), &[]), revoking);
        let done = step(&revoking, 6, &[2, 3], Some(&[2]), &[]);
        assert_eq!(
            (done.epoch, done.state, done.revoking.is_empty()),
            (6, MemberState::Stable, true)
        );
        assert_eq!(super::super::member::parts(&done.assigned), parts(&[2, 3]));
    }

    #[test]
    fn target_may_change_during_a_revocation() {
        let revoking = step(&stable(5, &[1, 2]), 6, &[2], Some(&[1, 2]), &[]);
        let again = step(&revoking, 9, &[3], Some(&[2]), &[]);
        assert_eq!((again.epoch, again.state), (6, MemberState::Unrevoked));
        assert_eq!((again.assigned.is_empty(), again.revoking), (true, holding(&[2], 5)));
    }

    #[test]
    fn member_waits_for_unreleased_partitions() {
        let has_unreleased = step(&stable(5, &[1]), 6, &[1, 2, 3], None, &[2]);
        assert_eq!((has_unreleased.epoch, has_unreleased.state), (6, MemberState::Unreleased));
        assert_eq!(super::super::member::parts(&has_unreleased.assigned), parts(&[1, 3]));
        assert_eq!(
            step(&has_unreleased, 6, &[1, 2, 3], None, &[2]).assigned,
            has_unreleased.assigned
        );
        let done = step(&has_unreleased, 6, &[1, 2, 3], None, &[]);
        assert_eq!(
            (done.state, super::super::member::parts(&done.assigned)),
            (MemberState::Stable, parts(&[1, 2, 3]))
        );
    }

    #[test]
    fn member_that_owns_nothing_skips_revocation() {
        let next = step(&stable(5, &[1]), 6, &[2], Some(&[]), &[]);
        assert_eq!(
            (next.epoch, next.state, next.assigned),
            (6, MemberState::Stable, holding(&[2], 6))
        );
    }

    #[test]
    fn unknown_state_makes_the_member_rejoin_without_partitions() {
        let unknown = Current { state: MemberState::Unknown, ..stable(5, &[1]) };
        let target = parts(&[1]);
        let at = |owned: Option<&PartitionSet>| {
            reconcile(&unknown, &Target { epoch: 7, parts: &target }, owned, |_, _| true)
        };
        assert_eq!(at(None), Err(MustRejoin));
        assert_eq!(at(Some(&parts(&[1]))), Err(MustRejoin));
        assert_eq!(
            at(Some(&PartitionSet::new())).map(|next| (next.epoch, next.state)),
            Ok((7, MemberState::Stable))
        );
    }
}
