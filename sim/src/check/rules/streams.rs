//! A streams member learns only of an assignment that is committed. It gets an active task only
//! once the former owner has reported that it revoked it, or is gone.

use crate::check::Facts;
use crate::check::exchanges::Exchange;
use crate::check::rule::{Node, ReplicaChange, Rule};
use klamm_core::broker::Input;
use klamm_log::partition::Partition;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::api::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest as Heartbeat, StreamsGroupHeartbeatResponse as HeartbeatResponse,
    TaskIds,
};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::streams::{
    HeldTasks, StreamsGroupCurrentMemberAssignmentValue as Assignment, StreamsGroupRecord,
};
use klamm_protocol::{Request, Response};
use klamm_spec::reads::records_of;
use klamm_spec::reads::with_topics;

/// A group, and a member id.
type Member = (String, String);
/// Each has a subtopology and a partition.
type Tasks = SortedSet<(String, PartitionIndex)>;

#[derive(Debug, Default)]
pub(crate) struct Streams {
    /// The active tasks of each member in the committed log, with those that it is revoking.
    owned: SortedMap<Member, Tasks>,
    /// All committed assignments of each member. A deposed coordinator may respond with an old one.
    history: SortedMap<Member, Vec<Assignment>>,
    /// The active tasks in each member's heartbeats that have not succeeded yet. The records of a
    /// failed one may still be committed.
    reports: SortedMap<Member, Vec<Tasks>>,
    /// The successful heartbeats of the current event, which may also commit their records.
    answered: Vec<(Heartbeat, HeartbeatResponse)>,
    /// `__consumer_offsets` may lose committed records.
    is_unclean: bool,
}

impl Rule for Streams {
    fn on_input(&mut self, _: &Facts, _: u32, input: &Input) {
        if let Input::Request { body: Request::StreamsGroupHeartbeat(request), .. } = input {
            self.reports.entry(member_of(request)).or_default().extend(report_of(request));
        }
    }

    fn on_response(&mut self, _: Node<'_>, exchange: &Exchange, response: &Response) -> Verdict {
        if let Request::StreamsGroupHeartbeat(request) = &exchange.request
            && let Response::StreamsGroupHeartbeat(response) = response
            && response.error_code.is_none()
        {
            self.answered.push((Heartbeat::clone(request), HeartbeatResponse::clone(response)));
        }
        Ok(())
    }

    fn on_replica(&mut self, _: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        self.is_unclean |= change.may_lose && &*change.partition.topic == OFFSETS_TOPIC;
        Ok(())
    }

    fn on_commit(&mut self, _: Node<'_>, partition: &Partition, batch: &Batch) -> Verdict {
        let header = batch.header();
        if &*partition.topic != OFFSETS_TOPIC || header.is_transactional() || self.is_unclean {
            return Ok(());
        }
        let mut changed = Vec::new();
        for record in records_of(batch) {
            if let Ok(Some(StreamsGroupRecord::Current(key, value))) =
                StreamsGroupRecord::decode(&record.payload)
            {
                let member = (key.group_id, key.member_id);
                self.assign(member.clone(), value)?;
                changed.push(member);
            }
        }
        // Within a batch, a static member's tasks pass to its new id.
        changed.iter().try_for_each(|member| self.check_exclusive(member))
    }

    fn after_event(&mut self, _: Node<'_>) -> Verdict {
        while let Some((request, response)) = self.answered.pop() {
            let (member, report) = (member_of(&request), report_of(&request));
            if let Some(reports) = self.reports.get_mut(&member)
                && let Some(at) = reports.iter().position(|it| Some(it) == report.as_ref())
            {
                reports.remove(at);
            }
            if response.member_epoch > 0 && !self.is_unclean {
                self.check_committed(&member, &response)?;
            }
        }
        Ok(())
    }
}

impl Streams {
    /// A member's assignment is committed, or its removal.
    fn assign(&mut self, member: Member, assignment: Option<Assignment>) -> Verdict {
        let before = self.owned.remove(&member).unwrap_or_default();
        let Some(assignment) = assignment else { return Ok(()) };
        let mut owned = held(&assignment.active_tasks);
        owned.extend(held(&assignment.active_tasks_pending_revocation));
        let reports = self.reports.get(&member).map_or(&[][..], Vec::as_slice);
        let is_unreported = |task: &&_| reports.iter().all(|it| it.contains(*task));
        if let Some((id, index)) =
            before.iter().filter(|task| !owned.contains(*task)).find(is_unreported)
        {
            let (group, member) = member;
            return Err(format!(
                "a task was released that its owner has not revoked [{id}_{index} of member \
                 {member}, group {group}]"
            ));
        }
        self.owned.insert(member.clone(), owned);
        self.history.entry(member).or_default().push(assignment);
        Ok(())
    }

    fn check_exclusive(&self, member @ (group, name): &Member) -> Verdict {
        let Some(own) = self.owned.get(member) else { return Ok(()) };
        for ((_, other), tasks) in
            self.owned.iter().filter(|(it, _)| it.0 == *group && it.1 != *name)
        {
            if let Some((id, index)) = own.iter().find(|task| tasks.contains(task)) {
                return Err(format!(
                    "a task was assigned before its former owner had revoked it [{id}_{index} of \
                     members {other} and {name}, group {group}]"
                ));
            }
        }
        Ok(())
    }

    fn check_committed(&self, member: &Member, response: &HeartbeatResponse) -> Verdict {
        let is_same = |returned: &Option<Vec<TaskIds>>, stored: &[HeldTasks]| {
            returned.as_deref().is_none_or(|returned| listed(returned) == held(stored))
        };
        let is_committed = self.history.get(member).into_iter().flatten().rev().any(|it| {
            it.member_epoch == response.member_epoch
                && is_same(&response.active_tasks, &it.active_tasks)
                && is_same(&response.standby_tasks, &it.standby_tasks)
        });
        if is_committed {
            return Ok(());
        }
        Err(format!(
            "a heartbeat returned an epoch or assignment that is not committed [member {}, group \
             {}, epoch {}]",
            member.1, member.0, response.member_epoch
        ))
    }
}

fn member_of(request: &Heartbeat) -> Member {
    (request.group_id.clone(), request.member_id.clone())
}

/// The active tasks that a member reports, if it does. One that joins or leaves has none.
fn report_of(request: &Heartbeat) -> Option<Tasks> {
    if request.member_epoch <= 0 {
        Some(Tasks::new())
    } else {
        request.active_tasks.as_deref().map(listed)
    }
}

fn held(tasks: &[HeldTasks]) -> Tasks {
    let all = with_topics(tasks, |it| &it.partitions);
    all.map(|(it, index)| (it.subtopology_id.clone(), *index)).collect()
}

fn listed(tasks: &[TaskIds]) -> Tasks {
    let all = with_topics(tasks, |it| &it.partitions);
    all.map(|(it, index)| (it.subtopology_id.clone(), *index)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::tests::assert_violation;

    fn member(name: &str) -> Member {
        ("g".to_owned(), name.to_owned())
    }

    /// An assignment in epoch 1, of these active tasks and these that are being revoked.
    fn assignment(active: &[i32], revoking: &[i32]) -> Option<Assignment> {
        let tasks = |indexes: &[i32]| {
            let partitions = indexes.iter().copied().map(PartitionIndex).collect();
            vec![HeldTasks { subtopology_id: "0".to_owned(), partitions, ..Default::default() }]
        };
        Some(Assignment {
            member_epoch: 1,
            active_tasks: tasks(active),
            active_tasks_pending_revocation: tasks(revoking),
            ..Default::default()
        })
    }

    #[test]
    fn a_task_is_released_only_after_a_heartbeat_without_it() {
        let release = |reported: &[i32]| {
            let mut streams = Streams::default();
            streams.assign(member("a"), assignment(&[0], &[1])).unwrap();
            let report = held(&assignment(reported, &[]).unwrap().active_tasks);
            streams.reports.insert(member("a"), vec![report]);
            streams.assign(member("a"), assignment(&[0], &[]))
        };
        release(&[0]).unwrap();
        assert_violation("its owner has not revoked [0_1 of member a", release(&[0, 1]));
    }

    #[test]
    fn a_task_that_is_being_revoked_is_free_once_its_owner_is_gone() {
        let mut streams = Streams::default();
        streams.assign(member("a"), assignment(&[0], &[1])).unwrap();
        streams.assign(member("b"), assignment(&[1], &[])).unwrap();
        assert_violation("[0_1 of members a and b", streams.check_exclusive(&member("b")));
        streams.assign(member("a"), None).unwrap();
        streams.check_exclusive(&member("b")).unwrap();
    }

    #[test]
    fn a_response_has_a_committed_epoch_and_its_tasks() {
        let mut streams = Streams::default();
        streams.assign(member("a"), assignment(&[0], &[1])).unwrap();
        let is_allowed = |(member_epoch, index)| {
            let partitions = vec![PartitionIndex(index)];
            let active_tasks = Some(vec![TaskIds { subtopology_id: "0".to_owned(), partitions }]);
            let response = HeartbeatResponse { member_epoch, active_tasks, ..Default::default() };
            streams.check_committed(&member("a"), &response).is_ok()
        };
        assert_eq!([(1, 0), (1, 1), (2, 0)].map(is_allowed), [true, false, false]);
    }
}
