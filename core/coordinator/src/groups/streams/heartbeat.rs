//! Plans what a heartbeat, a leave or a timeout changes in a streams group.

use super::assignor::{self, Candidate, TaskGroup};
use super::layout::Layout;
use super::offsets::TaskOffsets;
use super::tasks::{self, Role};
use super::topology::Topology;
use super::{AssignmentInputs, MemberDetails, StreamsChange, StreamsGroup, complete};
use crate::groups::capacity::Growth;
use crate::groups::consumer::{
    ApiError, Change, Context, Current, Epoch, Heartbeat, HeartbeatResult, Leave, PartitionSet,
    ResolvedMember, Subscription, parts, removal, temporary_leave,
};
use crate::groups::group::MemberId;
use crate::groups::{Caller, Client};
use klamm_config::streams::StreamsSettings;
use klamm_protocol::collections::{SharedSort as _, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::streams_group_heartbeat::{
    Status, StreamsGroupHeartbeatRequest, Subtopology,
};
use klamm_protocol::{guard, mutant};
use std::sync::Arc;

/// Kafka's status codes.
const STALE_TOPOLOGY: i8 = 0;
const ASSIGNMENT_DELAYED: i8 = 5;
const MISSING_CLIENT_TAGS: i8 = 6;

/// A heartbeat that has been accepted.
pub(super) struct Plan {
    pub(super) changes: Vec<StreamsChange>,
    pub(super) growth: Growth,
    pub(super) outcome: HeartbeatResult,
    pub(super) statuses: Vec<Status>,
    /// The last of the response's statuses.
    pub(super) missing_tags: Option<Status>,
    /// The member's task offsets, if it has reported any.
    pub(super) offsets: Option<TaskOffsets>,
    pub(super) topology: Arc<Topology>,
    pub(super) layout: Arc<Layout>,
    pub(super) delayed_until: Option<Instant>,
}

/// The sender of a heartbeat.
pub(super) struct UpdatedMember<'a> {
    id: &'a MemberId,
    /// Its id before the heartbeat. That of a static member changes when it returns.
    former: &'a MemberId,
    pub(super) details: &'a MemberDetails,
    /// Its tasks before the heartbeat.
    pub(super) current: &'a Current,
    offsets: Option<&'a TaskOffsets>,
}

impl UpdatedMember<'_> {
    pub(super) fn is(&self, id: &MemberId) -> bool {
        id == self.id || id == self.former
    }
}

impl StreamsGroup {
    pub(super) fn plan_heartbeat(
        &self,
        mut body: StreamsGroupHeartbeatRequest,
        caller: Caller,
        settings: &StreamsSettings,
        ctx: Context<'_>,
    ) -> Result<Plan, ApiError> {
        let heartbeat = membership_part(&mut body, caller.client);
        let now = ctx.now.at;
        let id = &heartbeat.member;
        let ResolvedMember { member, replaces, mut changes } =
            self.members.resolve_member(&heartbeat)?;
        let former = replaces.as_ref().unwrap_or(id);
        self.check_group_size(!self.members.members().contains_key(former), settings)?;
        let subscription = heartbeat.update(&member.subscription);
        let details = self.updated_details(former, &mut body);
        let topology = self.resolve_topology(body.topology.take().map(Topology::new))?;
        let layout = self.layout(&topology, ctx)?;
        let warmup = body.warmup_tasks.as_ref().map(|it| tasks::to_partition_set(&[], it));
        for owned in [&heartbeat.owned, &warmup] {
            validate_owned(owned.as_ref(), &member.current, &topology, &layout)?;
        }
        let offsets = self.updated_offsets(id, &mut body)?;
        let updated = UpdatedMember {
            id,
            former,
            details: &details,
            current: &member.current,
            offsets: offsets.as_ref().or(self.offsets.get(id)),
        };

        let has_changed =
            subscription != member.subscription || self.details.get(former) != Some(&details);
        let needs_assignment = if heartbeat.instance.is_some() {
            subscription.rack != member.subscription.rack || self.is_reassigned(&updated)
        } else {
            has_changed
        };
        if has_changed {
            changes.push(Change::Member(id.clone(), Some(subscription)));
        }
        let inputs = AssignmentInputs {
            validated_topology: layout.is_ready().then_some(topology.epoch()),
            standby_replicas: Some(settings.standby_replicas),
            rack_aware_tags: settings.rack_aware_tags.join(","),
            description_epochs: self.inputs.description_epochs,
        };
        let mut epoch = self.members.group_epoch();
        if needs_assignment || inputs != self.inputs || layout.metadata_hash != epoch.metadata_hash
        {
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
        let mut target = self.members.target(&former.0).cloned().unwrap_or_default();
        let is_delayed = self.delays_assignment(epoch, delayed_until, settings, now);
        if epoch.epoch > assignment_epoch && !is_delayed {
            let groups = task_groups(&topology, &layout);
            assignment_epoch = epoch.epoch;
            target = self.plan_targets(&updated, &groups, settings, &mut changes);
            changes.push(Change::AssignmentEpoch(Some(epoch.epoch)));
        }
        let current = self.plan_step(&heartbeat, &updated, (assignment_epoch, &target))?;
        let outcome = self.members.finish_plan(&heartbeat, &member.current, current, &mut changes);

        let more = self.metadata_growth(former, &details, &topology);
        let growth = self.members.growth(&body.group_id, &changes).with_members(more);
        let first =
            self.topology.is_none().then(|| StreamsChange::Topology(Some(topology.clone())));
        let changes = first
            .into_iter()
            .chain(
                changes.into_iter().map(|change| complete(change, &|_| details.clone(), &inputs)),
            )
            .collect();
        let statuses = statuses(&details, &topology, is_delayed);
        // Clients of version 0 fail on this status.
        let missing_tags = missing_tags(&details, settings).filter(|_| caller.version >= 1);
        Ok(Plan {
            changes,
            growth,
            outcome,
            statuses,
            missing_tags,
            offsets,
            topology,
            layout,
            delayed_until,
        })
    }

    /// Whether a static member's heartbeat needs a new assignment. A restart with another member id,
    /// host or endpoint does not, unless that id displaces another member.
    fn is_reassigned(&self, UpdatedMember { id, former, details, .. }: &UpdatedMember<'_>) -> bool {
        let is_same = |old: &MemberDetails| {
            (old.topology_epoch, &old.process, &old.tags)
                == (details.topology_epoch, &details.process, &details.tags)
        };
        !self.details.get(*former).is_some_and(is_same)
            || (id != former && self.details.contains_key(*id))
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
            // A member that restarts without `application.server` joins without an endpoint.
            endpoint: body.user_endpoint.take().or(old.endpoint.filter(|_| body.member_epoch != 0)),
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
    ///
    /// Tasks stick to the members that have them, which may not have reached their last targets.
    fn plan_targets(
        &self,
        own: &UpdatedMember<'_>,
        groups: &[TaskGroup],
        settings: &StreamsSettings,
        changes: &mut Vec<Change>,
    ) -> PartitionSet {
        let others = self.details.iter().filter(|(id, _)| !own.is(id)).map(|(id, details)| {
            let current = &self.members.members()[id].current;
            (id, candidate(details, current, self.offsets.get(id)))
        });
        let (mut ids, mut candidates): (Vec<_>, Vec<_>) = others.unzip();
        let at = ids.partition_point(|id| *id < own.id);
        ids.insert(at, own.id);
        candidates.insert(at, candidate(own.details, own.current, own.offsets));
        let targets = assignor::assign(groups, &candidates, settings.standby_replicas);
        let own_target = targets[at].clone();
        for (id, target) in ids.into_iter().zip(targets) {
            let former = if id == own.id { own.former } else { id };
            if self.members.target(&former.0) != Some(&target) {
                changes.push(Change::Target(id.clone(), Some(target)));
            }
        }
        own_target
    }

    pub(super) fn plan_leave(&self, leave: &Leave) -> Result<Vec<StreamsChange>, ApiError> {
        let member = self.members.validate_leave(leave)?;
        Ok(if guard!(StreamsStaticMemberRemoved, leave.is_temporary) {
            vec![StreamsChange::Membership(temporary_leave(&leave.member, member))]
        } else {
            self.plan_removal(std::slice::from_ref(&leave.member))
        })
    }

    /// Removes members. The next heartbeat computes the targets.
    pub(super) fn plan_removal(&self, removed: &[MemberId]) -> Vec<StreamsChange> {
        if removed.is_empty() {
            return Vec::new();
        }
        let metadata_hash = self.members.group_epoch().metadata_hash;
        let unique: SortedSet<&MemberId> = removed.iter().collect();
        unique
            .into_iter()
            .flat_map(removal)
            .chain(self.members.epochs_after_removal(removed, metadata_hash))
            .map(|change| complete(change, &|_| MemberDetails::default(), &self.inputs))
            .collect()
    }
}

fn candidate<'a>(
    details: &'a MemberDetails,
    current: &Current,
    offsets: Option<&'a TaskOffsets>,
) -> Candidate<'a> {
    Candidate {
        process: &details.process,
        tasks: parts(&current.assigned),
        offsets: offsets.map_or(&[], |it| &it.current),
    }
}

/// Extracts the fields that the request shares with a consumer group heartbeat.
fn membership_part(body: &mut StreamsGroupHeartbeatRequest, client: Client) -> Heartbeat {
    let owned = body.active_tasks.as_ref().zip(body.standby_tasks.as_ref());
    let Subscription { regex, assignor, classic, .. } = Subscription::default();
    Heartbeat {
        member: MemberId::new(&body.member_id),
        epoch: body.member_epoch,
        owned: owned.map(|(active, standby)| tasks::to_partition_set(active, standby)),
        rack: body.rack_id.take(),
        rebalance_ms: Some(body.rebalance_timeout_ms).filter(|ms| *ms != -1),
        topics: None,
        client,
        instance: body.instance_id.take(),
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

fn missing_tags(details: &MemberDetails, settings: &StreamsSettings) -> Option<Status> {
    let is_missing =
        |key: &&str| details.tags.binary_search_by(|it| it.key.as_str().cmp(key)).is_err();
    let missing: Vec<_> =
        settings.rack_aware_tags.iter().map(String::as_str).filter(is_missing).collect();
    (!missing.is_empty()).then(|| Status {
        status_code: MISSING_CLIENT_TAGS,
        status_detail: format!(
            "The member lacks the client tags [{}] of streams.rack.aware.assignment.tags. Set \
             client.tag.<key> in the application.",
            missing.join(", ")
        ),
    })
}
