//! The sticky task assignor.
//!
//! Members get the same number of active tasks, give or take one. Within that quota a task stays
//! where it is, or else goes to a member that has its standby or reports local state for it,
//! because moving state is slow. No process gets two copies of a task.

use super::tasks::Role;
use crate::groups::consumer::PartitionSet;
use klamm_protocol::collections::{SharedSort as _, SortedMap, SortedSet};
use klamm_protocol::id::{Offset, PartitionIndex, Uuid};
use klamm_protocol::required;
use klamm_protocol::wire::api::streams_group_heartbeat::TaskOffset;
use std::cmp::Reverse;

pub(super) const NAME: &str = "sticky";

/// The tasks of one subtopology.
#[derive(Clone, Copy, Debug)]
pub(super) struct TaskGroup {
    /// In the active role.
    pub(super) key: Uuid,
    pub(super) count: i32,
    pub(super) is_stateful: bool,
}

/// A member before the assignment.
pub(super) struct Candidate<'a> {
    pub(super) process: &'a str,
    pub(super) tasks: PartitionSet,
    /// How far its local state of each task has got.
    pub(super) offsets: &'a [TaskOffset],
}

/// Returns the target of each member, in their order.
pub(super) fn assign(
    groups: &[TaskGroup],
    members: &[Candidate<'_>],
    standby_replicas: usize,
) -> Vec<PartitionSet> {
    if members.is_empty() {
        return Vec::new();
    }
    let mut tasks = tasks_of(groups, members);
    let mut loads = Loads::new(members);
    assign_active(&mut tasks, &mut loads);
    tasks.retain(|task| task.is_stateful);
    let replicas = standby_replicas.min(loads.processes.len() - 1);
    assign_standby(&mut tasks, &mut loads, replicas);
    loads.targets
}

struct Task {
    key: Uuid,
    index: PartitionIndex,
    is_stateful: bool,
    /// The members that had it, by role.
    previous: [Vec<usize>; 2],
    /// The members that report local state for it.
    reports: Vec<(Offset, usize)>,
    /// The processes that have it now. The first has the active task.
    processes: Vec<usize>,
}

impl Task {
    /// Members with local state count as standbys, after the real ones. Among either kind, the one
    /// that has got furthest comes first.
    fn rank_standbys(&mut self) {
        self.reports.shared_sort_by_key(|(offset, member)| (Reverse(*offset), *member));
        let standbys = &mut self.previous[Role::Standby as usize];
        let (reporting, others): (Vec<_>, Vec<_>) =
            self.reports.iter().map(|(_, member)| *member).partition(|it| standbys.contains(it));
        standbys.retain(|member| !reporting.contains(member));
        standbys.splice(0..0, reporting);
        standbys.extend(others);
    }
}

/// In the order of their partitions, so that a member above its quota keeps some tasks of each
/// subtopology.
fn tasks_of(groups: &[TaskGroup], members: &[Candidate<'_>]) -> Vec<Task> {
    let mut tasks = Vec::new();
    let mut ranges = SortedMap::new();
    for &TaskGroup { key, count, is_stateful } in groups {
        let new = |index| Task {
            key,
            index: PartitionIndex(index),
            is_stateful,
            previous: Default::default(),
            reports: Vec::new(),
            processes: Vec::new(),
        };
        let first = tasks.len();
        tasks.extend((0..count).map(new));
        ranges.insert(key, first..tasks.len());
    }
    let position = |key: Uuid, index: PartitionIndex| {
        ranges.get(&Role::Active.convert_key(key))?.clone().nth(usize::try_from(index.0).ok()?)
    };
    for (member, candidate) in members.iter().enumerate() {
        for (key, indexes) in &candidate.tasks {
            for at in indexes.iter().filter_map(|index| position(*key, *index)) {
                tasks[at].previous[Role::of(*key) as usize].push(member);
            }
        }
        for report in candidate.offsets {
            if let Some(at) = position(Role::Active.key(&report.subtopology_id), report.partition) {
                tasks[at].reports.push((report.offset, member));
            }
        }
    }
    tasks.iter_mut().for_each(Task::rank_standbys);
    tasks.shared_sort_by_key(|task| task.index);
    tasks
}

fn assign_active(tasks: &mut [Task], loads: &mut Loads) {
    let quota = tasks.len() / loads.targets.len();
    let mut extra = tasks.len() % loads.targets.len();
    for role in [Role::Active, Role::Standby] {
        for task in tasks.iter_mut().filter(|task| task.processes.is_empty()) {
            let least_loaded = task.previous[role as usize]
                .iter()
                .copied()
                .min_by_key(|member| loads.counts[*member]);
            let Some(member) = least_loaded
                .filter(|member| loads.counts[*member] < quota + usize::from(extra > 0))
            else {
                continue;
            };
            extra -= usize::from(loads.counts[member] == quota);
            loads.add(member, task, Role::Active);
        }
    }
    // One subtopology after the other, so that each is spread over the members.
    let mut rest: Vec<&mut Task> =
        tasks.iter_mut().filter(|task| task.processes.is_empty()).collect();
    rest.shared_sort_by_key(|task| task.key);
    for task in rest {
        loads.add(loads.least_loaded(task), task, Role::Active);
    }
}

fn assign_standby(tasks: &mut [Task], loads: &mut Loads, replicas: usize) {
    let quota =
        (loads.counts.iter().sum::<usize>() + tasks.len() * replicas).div_ceil(loads.targets.len());
    for task in tasks.iter_mut() {
        for member in task.previous.concat() {
            let process = loads.process_of[member];
            let is_new = required!(StreamsStandbyBesideActive, !task.processes.contains(&process));
            if task.processes.len() <= replicas && is_new && loads.counts[member] < quota {
                loads.add(member, task, Role::Standby);
            }
        }
    }
    for task in tasks {
        while task.processes.len() <= replicas {
            loads.add(loads.least_loaded(task), task, Role::Standby);
        }
    }
}

/// The tasks that are assigned so far. Members and processes are numbered.
struct Loads {
    targets: Vec<PartitionSet>,
    counts: Vec<usize>,
    process_of: Vec<usize>,
    processes: Vec<Process>,
    /// The rank and number of each process.
    ranking: SortedSet<((usize, usize), usize)>,
}

#[derive(Default)]
struct Process {
    tasks: usize,
    /// The task count and number of each member.
    members: SortedSet<(usize, usize)>,
}

impl Process {
    fn least_loaded(&self) -> (usize, usize) {
        *self.members.first().expect("a process has a member")
    }

    /// By its least loaded member, and then by its tasks per member.
    fn rank(&self) -> (usize, usize) {
        (self.least_loaded().0, 1000 * self.tasks / self.members.len())
    }
}

impl Loads {
    fn new(members: &[Candidate<'_>]) -> Self {
        let mut numbers = SortedMap::new();
        let mut processes = Vec::<Process>::new();
        let mut process_of = Vec::new();
        for (member, candidate) in members.iter().enumerate() {
            let number = *numbers.entry(candidate.process).or_insert(processes.len());
            processes.resize_with(numbers.len(), Process::default);
            processes[number].members.insert((0, member));
            process_of.push(number);
        }
        let ranking = processes.iter().map(Process::rank).zip(0..).collect();
        Self {
            targets: vec![PartitionSet::new(); members.len()],
            counts: vec![0; members.len()],
            process_of,
            processes,
            ranking,
        }
    }

    /// The least loaded member whose process does not have the task.
    fn least_loaded(&self, task: &Task) -> usize {
        let (_, process) = self
            .ranking
            .iter()
            .find(|(_, it)| !task.processes.contains(it))
            .expect("there are more processes than copies");
        self.processes[*process].least_loaded().1
    }

    fn add(&mut self, member: usize, task: &mut Task, role: Role) {
        let number = self.process_of[member];
        let process = &mut self.processes[number];
        self.ranking.remove(&(process.rank(), number));
        process.members.remove(&(self.counts[member], member));
        self.counts[member] += 1;
        process.tasks += 1;
        process.members.insert((self.counts[member], member));
        self.ranking.insert((process.rank(), number));
        self.targets[member].entry(role.convert_key(task.key)).or_default().insert(task.index);
        task.processes.push(number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn groups(counts: &[i32]) -> Vec<TaskGroup> {
        let group = |(at, count): (usize, &i32)| TaskGroup {
            key: Role::Active.key(&at.to_string()),
            count: *count,
            is_stateful: at != 1,
        };
        counts.iter().enumerate().map(group).collect()
    }

    fn of_role(target: &PartitionSet, role: Role) -> Vec<(Uuid, PartitionIndex)> {
        let of_role = target.iter().filter(|(key, _)| Role::of(**key) == role);
        of_role
            .flat_map(|(key, indexes)| {
                indexes.iter().map(|index| (Role::Active.convert_key(*key), *index))
            })
            .collect()
    }

    fn run(
        groups: &[TaskGroup],
        processes: &[String],
        previous: &[PartitionSet],
        replicas: usize,
    ) -> Vec<PartitionSet> {
        let members: Vec<_> = processes
            .iter()
            .enumerate()
            .map(|(at, process)| Candidate {
                process,
                tasks: previous.get(at).cloned().unwrap_or_default(),
                offsets: &[],
            })
            .collect();
        assign(groups, &members, replicas)
    }

    proptest! {
        #[test]
        fn assignments_are_complete_balanced_and_sticky(
            counts in prop::collection::vec(1..9, 1..4),
            processes in prop::collection::vec("[a-d]", 1..9),
            joined in 0..3_usize,
            replicas in 0..3_usize,
        ) {
            let groups = groups(&counts);
            let before = run(&groups, &processes[..processes.len().saturating_sub(joined)], &[], replicas);
            let after = run(&groups, &processes, &before, replicas);
            let distinct = processes.iter().collect::<SortedSet<_>>().len();
            for (group, index) in groups.iter().flat_map(|group| (0..group.count).map(move |index| (group, PartitionIndex(index)))) {
                let owners = |role| after.iter().zip(&processes).filter(move |(it, _)| of_role(it, role).contains(&(group.key, index)));
                let standbys = if group.is_stateful { replicas.min(distinct - 1) } else { 0 };
                prop_assert_eq!((owners(Role::Active).count(), owners(Role::Standby).count()), (1, standbys));
                let all: SortedSet<_> = owners(Role::Active).chain(owners(Role::Standby)).map(|(_, process)| process).collect();
                prop_assert_eq!(all.len(), 1 + standbys);
            }
            let sizes: Vec<_> = after.iter().map(|it| of_role(it, Role::Active).len()).collect();
            prop_assert!(sizes.iter().max().unwrap() - sizes.iter().min().unwrap() <= 1);
            let again = run(&groups, &processes, &after, replicas);
            prop_assert!(after.iter().zip(&again).all(|(one, other)| of_role(one, Role::Active) == of_role(other, Role::Active)));
        }
    }

    #[test]
    fn the_tasks_of_a_member_that_leaves_go_to_their_standbys() {
        let (groups, processes) = (groups(&[3]), ["a", "b", "c"].map(str::to_owned));
        let before = run(&groups, &processes, &[], 1);
        let after = run(&groups, &processes[..2], &before, 1);
        let task = of_role(&before[2], Role::Active)[0];
        let standby =
            before.iter().position(|it| of_role(it, Role::Standby).contains(&task)).unwrap();
        assert!(of_role(&after[standby], Role::Active).contains(&task));
    }
}
