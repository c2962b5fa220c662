//! The tasks that the members of streams groups report as running.

use super::Task;
use crate::workload::script::Outcome;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::time::Instant;

/// What one member runs.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub(super) process: &'static str,
    /// The instance id of a static member that has joined.
    pub(super) instance: Option<&'static str>,
    pub(super) tasks: SortedSet<Task>,
    /// After this, a coordinator that the member does not know of may have expired its session.
    pub(super) until: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// By group and member.
    claims: SortedMap<(&'static str, String), Claim>,
    /// Whether the workload's group has its first offset.
    pub(super) is_reset: bool,
}

impl Ledger {
    /// A task is active on one member at most, and a process has one copy of it at most. An instance
    /// id has one member.
    pub(super) fn claim(
        &mut self,
        now: Instant,
        key: (&'static str, String),
        claim: Claim,
    ) -> Outcome {
        self.claims.retain(|other, it| *other != key && now < it.until);
        if let Some(task) = claim.tasks.iter().find(|it| {
            it.is_active && claim.tasks.contains(&Task { is_active: false, ..Task::clone(it) })
        }) {
            return Err(format!("a member has a task and its standby [{task:?} on {}]", key.1));
        }
        for ((_, other), theirs) in
            self.claims.iter().filter(|((group, _), _)| *group == key.0 && now < claim.until)
        {
            if let Some(instance) = claim.instance.filter(|it| theirs.instance == Some(*it)) {
                return Err(format!(
                    "an instance id has two members [{instance} has {} and {other}]",
                    key.1
                ));
            }
            let same = |ours: &&Task| {
                theirs.tasks.iter().find(|it| {
                    (&it.subtopology, it.partition) == (&ours.subtopology, ours.partition)
                })
            };
            for (ours, it) in claim.tasks.iter().filter_map(|ours| Some((ours, same(&ours)?))) {
                if ours.is_active && it.is_active {
                    return Err(format!(
                        "a task is active on two members [{ours:?} on {} and {other}]",
                        key.1
                    ));
                } else if claim.process == theirs.process {
                    return Err(format!(
                        "a process has two copies of a task [{ours:?} on {}, and {it:?} on \
                         {other}]",
                        key.1
                    ));
                }
            }
        }
        self.claims.insert(key, claim);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_live_members_with_one_instance_id_are_reported() {
        let mut ledger = Ledger::default();
        let mut join = |now, name: &str| {
            let (tasks, until) = (SortedSet::new(), Instant(now + 10));
            let claim = Claim { process: "p", instance: Some("i"), tasks, until };
            ledger.claim(Instant(now), ("g", name.to_owned()), claim)
        };
        assert_eq!(join(0, "a"), Ok(()));
        assert_eq!(join(9, "b"), Err("an instance id has two members [i has b and a]".to_owned()));
        assert_eq!(join(10, "b"), Ok(()));
    }
}
