//! Plans what a heartbeat, a leave or a timeout changes in a streams group.

use super::assignor::{self, TaskGroup};
use super::layout::Layout;
use super::tasks::{self, Role};
use super::topology::Topology;
use super::{AssignmentInputs, MemberDetails, StreamsChange, StreamsGroup, complete};
use crate::groups::Client;
use crate::groups::capacity::Growth;
use crate::groups::consumer::{
    ApiError, Change, Context, Current, Epoch, Heartbeat, HeartbeatResult, PartitionSet,
    Subscription, removal,
};
use crate::groups::group::MemberId;
use klamm_config::streams::StreamsSettings;
use klamm_protocol::collections::{SharedSort as _, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::streams_group_heartbeat::{
    Status, StreamsGroupHeartbeatRequest, Subtopology,
};
use klamm_protocol::{mutant, probe, required};
use std::sync::Arc;

/// Kafka's status codes.
const STALE_TOPOLOGY: i8 = 0;
const ASSIGNMENT_DELAYED: i8 = 5;

/// A heartbeat that has been accepted.
pub(super) struct Plan {
    pub(super) changes: Vec<StreamsChange>,
    pub(super) growth: Growth,
    pub(super) outcome: HeartbeatResult,
    pub(super) statuses: Vec<Status>,
    pub(super) topology: Arc<Topology>,
    pub(super) layout: Arc<Layout>,
    pub(super) delayed_until: Option<Instant>,
}

impl StreamsGroup {
    pub(super) fn plan_heartbeat(
        &self,
        mut body: StreamsGroupHeartbeatRequest,
        client: Client,
        settings: &StreamsSettings,
        ctx: Context<'_>,
    ) -> Result<Plan, ApiError> {
        let heartbeat = membership_part(&mut body, client);
        let now = ctx.now.at;
        let id = &heartbeat.member;
        let member = self.members.validate_dynamic_member(&heartbeat)?;
        let is_new = !self.members.members().contains_key(id);
        self.check_group_size(is_new, settings)?;
        let subscription = heartbeat.update(&member.subscription);
        let details = self.updated_details(id, &mut body);
        let topology = self.resolve_topology(body.topology.take().map(Topology::new))?;
        let layout = self.layout(&topology, ctx)?;
        validate_owned(heartbeat.owned.as_ref(), &member.current, &topology, &layout)?;

        let has_changed =
            is_new || subscription != member.subscription || self.details.get(id) != Some(&details);
        let mut changes = Vec::new();
        if has_changed {
            changes.push(Change::Member(id.clone(), Some(subscription)));
        }
        let validated_topology = layout.is_ready().then_some(topology.epoch());
        let inputs = AssignmentInputs {
            validated_topology,
            standby_replicas: Some(settings.standby_replicas),
        };
        let mut epoch = self.members.group_epoch();
        if has_changed || inputs != self.inputs || layout.metadata_hash != epoch.metadata_hash {
            epoch =
                Epoch { epoch: epoch.epoch.saturating_add(1), metadata_hash: layout.metadata_hash };
            changes.push(Change::Epoch(Some(epoch)));
        }

        let delayed_until = if self.is_empty() {
            Some(now.after(settings.initial_delay))
        } else {
            self.transient.delayed_until
        };
        let mut assignment_epoch = self.members.assignment_epoch();
        let mut target = self.members.target(&id.0).cloned().unwrap_or_default();
        let is_delayed = self.delays_assignment(epoch, delayed_until, settings, now);
        if epoch.epoch > assignment_epoch && !is_delayed {
            let groups = task_groups(&topology, &layout);
            assignment_epoch = epoch.epoch;
            target = self.plan_targets((id, &details), &groups, settings, &mut changes);
            changes.push(Change::AssignmentEpoch(Some(epoch.epoch)));
        }
        let is_free = |key, index| self.is_free((id, &details.process), key, index);
        let before = &member.current;
        let current =
            self.members.plan_step(&heartbeat, before, assignment_epoch, &target, &is_free)?;
        let outcome = self.members.finish_plan(&heartbeat, before, current, &mut changes);

        let more = self.metadata_growth(id, &details, &topology);
        let growth = self.members.growth(&body.group_id, &changes).with_members(more);
        let first =
            self.topology.is_none().then(|| StreamsChange::Topology(Some(topology.clone())));
        let changes = first
            .into_iter()
            .chain(changes.into_iter().map(|change| complete(change, &|_| details.clone(), inputs)))
            .collect();
        let statuses = statuses(&details, &topology, is_delayed);
        Ok(Plan { changes, growth, outcome, statuses, topology, layout, delayed_until })
    }

    fn check_group_size(&self, is_new: bool, settings: &StreamsSettings) -> Result<(), ApiError> {
        if is_new && self.members.members().len() >= settings.members_max {
            let message = format!(
                "The streams group has reached its maximum capacity of {} members.",
                settings.members_max
            );
            return Err(ApiError::new(ErrorCode::GROUP_MAX_SIZE_REACHED, message));
        }
        Ok(())
    }

    /// Whether `epoch` needs an assignment that must wait for the initial rebalance delay or the
    /// assignment interval.
    fn delays_assignment(
        &self,
        epoch: Epoch,
        delayed_until: Option<Instant>,
        settings: &StreamsSettings,
        now: Instant,
    ) -> bool {
        epoch.epoch > self.members.assignment_epoch()
            && (delayed_until.is_some_and(|until| now < until)
                || self.members.delays_assignment(
                    epoch.metadata_hash,
                    now,
                    settings.assignment_interval,
                ))
    }

    /// By how many bytes a member's details, and the topology if it is the first, grow the group.
    fn metadata_growth(
        &self,
        id: &MemberId,
        details: &MemberDetails,
        topology: &Topology,
    ) -> usize {
        let stored = self.details.get(id).map_or(0, MemberDetails::bytes);
        let topology_bytes = if self.topology.is_none() { topology.bytes() } else { 0 };
        details.bytes().saturating_sub(stored) + topology_bytes
    }

    fn updated_details(
        &self,
        id: &MemberId,
        body: &mut StreamsGroupHeartbeatRequest,
    ) -> MemberDetails {
        let old = self.details.get(id).cloned().unwrap_or_default();
        let mut tags = body.client_tags.take().unwrap_or(old.tags);
        // Kafka keeps them in a map, and cannot load a record with a duplicate key.
        tags.shared_sort_by(|one, other| one.key.cmp(&other.key));
        tags.dedup_by(|one, other| one.key == other.key);
        MemberDetails {
            topology_epoch: body
                .topology
                .as_ref()
                .map_or(old.topology_epoch, |topology| topology.epoch),
            process: body.process_id.take().unwrap_or(old.process),
            endpoint: body.user_endpoint.take().or(old.endpoint),
            tags,
        }
    }

    /// The group's topology. That of the first member stays until the group is deleted.
    fn resolve_topology(&self, sent: Option<Topology>) -> Result<Arc<Topology>, ApiError> {
        if let Some(sent) = &sent {
            sent.validate()
                .map_err(|why| ApiError::new(ErrorCode::STREAMS_INVALID_TOPOLOGY, why))?;
        }
        match (&self.topology, sent) {
            (Some(stored), Some(sent))
                if sent.epoch() >= stored.epoch() && !sent.is_same(stored) =>
            {
                Err(ApiError::new(
                    ErrorCode::INVALID_REQUEST,
                    "Topology updates are not supported yet.",
                ))
            }
            (Some(stored), _) => Ok(stored.clone()),
            (None, Some(sent)) => Ok(Arc::new(sent)),
            (None, None) => Err(ApiError::new(
                ErrorCode::FENCED_MEMBER_EPOCH,
                "The group has no topology. The member must rejoin.",
            )),
        }
    }

    fn layout(&self, topology: &Topology, ctx: Context<'_>) -> Result<Arc<Layout>, ApiError> {
        if let Some((version, layout)) = &self.transient.layout {
            let is_current = *version == ctx.topics_version;
            mutant!(StreamsTopicsUnwatched, let is_current = is_current || layout.is_ready());
            if is_current {
                return Ok(layout.clone());
            }
        }
        Layout::new(topology, ctx.topics)
            .map(Arc::new)
            .map_err(|why| ApiError::new(ErrorCode::STREAMS_INVALID_TOPOLOGY, why))
    }

    /// Adds the targets that change. Returns that of the member, which may be joining.
    fn plan_targets(
        &self,
        own: (&MemberId, &MemberDetails),
        groups: &[TaskGroup],
        settings: &StreamsSettings,
        changes: &mut Vec<Change>,
    ) -> PartitionSet {
        let mut members: Vec<_> = self.details.iter().filter(|(id, _)| *id != own.0).collect();
        members.insert(members.partition_point(|(id, _)| *id < own.0), own);
        let candidates: Vec<_> = members
            .iter()
            .map(|(id, details)| (details.process.as_str(), self.members.target(&id.0)))
            .collect();
        let mut own_target = PartitionSet::new();
        for ((id, _), target) in members.into_iter().zip(assignor::assign(
            groups,
            &candidates,
            settings.standby_replicas,
        )) {
            if id == own.0 {
                own_target.clone_from(&target);
            }
            if self.members.target(&id.0) != Some(&target) {
                changes.push(Change::Target(id.clone(), Some(target)));
            }
        }
        own_target
    }

    /// Whether a member may get a task: no other member has it as active task, and none in the same
    /// process has it in any role.
    fn is_free(&self, (id, process): (&MemberId, &str), key: Uuid, index: PartitionIndex) -> bool {
        if Role::of(key) == Role::Active && !self.members.is_free(key, index) {
            return false;
        }
        let holds = |current: &Current| {
            [Role::Active, Role::Standby]
                .iter()
                .any(|role| current.assigned_epoch(role.convert_key(key), index).is_some())
        };
        let from = (process.to_owned(), MemberId::new(""));
        let mut others = self
            .processes
            .range(from..)
            .take_while(|(other, _)| other == process)
            .filter(|(_, other)| other != id);
        let is_in_process = others.any(|(_, other)| {
            self.members.members().get(other).is_some_and(|member| holds(&member.current))
        });
        if is_in_process {
            probe!("a streams member waits for a task that another member of its process has");
        }
        required!(StreamsProcessIgnored, !is_in_process)
    }

    /// Removes members. The next heartbeat computes the targets.
    pub(super) fn plan_removal(&self, removed: &[MemberId]) -> Vec<StreamsChange> {
        let removed: SortedSet<&MemberId> = removed.iter().collect();
        let epoch = (!removed.is_empty()).then(|| self.members.next_epoch());
        removed
            .into_iter()
            .flat_map(removal)
            .chain(epoch)
            .map(|change| complete(change, &|_| MemberDetails::default(), self.inputs))
            .collect()
    }
}

/// Extracts the fields that the request shares with a consumer group heartbeat.
fn membership_part(body: &mut StreamsGroupHeartbeatRequest, client: Client) -> Heartbeat {
    let owned = body.active_tasks.as_ref().zip(body.standby_tasks.as_ref());
    let Subscription { instance, regex, assignor, classic, .. } = Subscription::default();
    Heartbeat {
        member: MemberId::new(&body.member_id),
        epoch: body.member_epoch,
        owned: owned.map(|(active, standby)| tasks::to_partition_set(active, standby)),
        rack: body.rack_id.take(),
        rebalance_ms: Some(body.rebalance_timeout_ms).filter(|ms| *ms != -1),
        topics: None,
        client,
        instance,
        regex,
        assignor,
        classic,
    }
}

/// A member may still have a task that no longer exists, if its topic was created again with fewer
/// partitions.
fn validate_owned(
    owned: Option<&PartitionSet>,
    current: &Current,
    topology: &Topology,
    layout: &Layout,
) -> Result<(), ApiError> {
    if !layout.is_ready() {
        return Ok(());
    }
    for (key, indexes) in owned.into_iter().flatten() {
        let count = topology.subtopology(*key).map_or(0, |it| layout.tasks(&it.subtopology_id));
        if !indexes.iter().all(|index| {
            (0..count).contains(&index.0) || current.assigned_epoch(*key, *index).is_some()
        }) {
            return Err(ApiError::new(
                ErrorCode::INVALID_REQUEST,
                "The member owns a task that does not exist in the topology.",
            ));
        }
    }
    Ok(())
}

fn task_groups(topology: &Topology, layout: &Layout) -> Vec<TaskGroup> {
    let group = |it: &Subtopology| TaskGroup {
        key: Role::Active.key(&it.subtopology_id),
        count: layout.tasks(&it.subtopology_id),
        is_stateful: !it.state_changelog_topics.is_empty(),
    };
    topology.subtopologies().iter().map(group).collect()
}

fn statuses(details: &MemberDetails, topology: &Topology, is_delayed: bool) -> Vec<Status> {
    let own = details.topology_epoch;
    let latest = topology.epoch();
    let mut statuses = Vec::new();
    if own < latest {
        let status_detail = format!(
            "The member's topology epoch {own} is behind the group's topology epoch {latest}."
        );
        statuses.push(Status { status_code: STALE_TOPOLOGY, status_detail });
    }
    if is_delayed {
        let detail =
            "The assignment is delayed by the initial rebalance delay or the assignment interval.";
        statuses.push(Status { status_code: ASSIGNMENT_DELAYED, status_detail: detail.to_owned() });
    }
    statuses
}
