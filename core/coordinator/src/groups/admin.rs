//! Admin requests: describe, list and delete groups. None of them changes a group that has members.

use super::capacity::ResponseBudget;
use super::consumers::tombstones;
use super::entry::{AnyGroup, GroupEntry};
use super::group::{Group, Member, MemberId, State};
use super::held::Body;
use super::records::Event;
use super::{Caller, Coordinator};
use crate::runtime::Mark;
use bytes::Bytes;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::guard;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::Now;
use klamm_protocol::wire::api::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};
use klamm_protocol::wire::api::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};
use klamm_protocol::wire::api::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};
use std::collections::BTreeSet;

/// All operations on a group: READ, DELETE, DESCRIBE, DESCRIBE_CONFIGS and ALTER_CONFIGS. Without
/// an authorizer, every client is allowed all of them.
pub(super) const ALL_OPERATIONS: i32 = 1 << 3 | 1 << 6 | 1 << 8 | 1 << 10 | 1 << 11;

impl Coordinator {
    /// `DescribeGroups`
    pub fn describe(&mut self, now: Now, caller: &Caller, body: DescribeGroupsRequest) {
        let mut needs: Vec<(PartitionIndex, Mark)> = Vec::new();
        let mut groups = Vec::new();
        let mut budget = self.budget(body.groups.iter());
        for group_id in limit_repeats(body.groups) {
            let found = self
                .active_partition(&group_id)
                .and_then(|at| self.charge_description(at, &group_id, &mut budget));
            needs.extend(found.ok().map(|at| (at, self.shard(at).last_append(&group_id))));
            let mut described = match found.map(|at| self.group_entry(at, &group_id)) {
                Ok(Some(GroupEntry { group: AnyGroup::Classic(group), .. })) => {
                    describe_group(group)
                }
                Ok(Some(_)) => describe_absent(
                    format!("Group {group_id} is not a classic group."),
                    caller.version,
                ),
                Ok(None) => describe_absent(format!("Group {group_id} not found."), caller.version),
                Err(error_code) => DescribedGroup { error_code, ..DescribedGroup::default() },
            };
            if body.include_authorized_operations && described.error_code == ErrorCode::NONE {
                described.authorized_operations = ALL_OPERATIONS;
            }
            groups.push(DescribedGroup { group_id, ..described });
        }
        let response = DescribeGroupsResponse { groups, ..DescribeGroupsResponse::default() };
        self.respond(now, caller.token, Body::Describe(response), needs);
    }

    /// Charges the description of a group to a response's allowance.
    pub(super) fn charge_description(
        &self,
        at: PartitionIndex,
        group: &str,
        budget: &mut ResponseBudget,
    ) -> Result<PartitionIndex, ErrorCode> {
        budget
            .take(self.group_entry(at, group).map_or(0, |entry| entry.group.bytes(group)))
            .map(|()| at)
    }

    /// `ListGroups`. The result is a snapshot without durability guarantees, so the response is not
    /// held.
    pub fn list(&mut self, caller: &Caller, body: &ListGroupsRequest) {
        let states: BTreeSet<String> = body
            .states_filter
            .iter()
            .map(|state| state.trim().to_lowercase().replace("not_ready", "notready"))
            .collect();
        let types: BTreeSet<String> =
            body.types_filter.iter().map(|kind| kind.trim().to_lowercase()).collect();
        let is_among = |names: &BTreeSet<String>, name: &str| {
            names.is_empty() || names.contains(&name.to_lowercase())
        };
        let wanted = |group: &AnyGroup| {
            is_among(&types, group.type_name()) && is_among(&states, group.state_name())
        };
        let mut response = ListGroupsResponse::default();
        if self.runtime.is_loading_any() {
            response.error_code = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
        } else {
            let all = self.runtime.active_shards().flat_map(|shard| &shard.groups);
            let listed = all.filter(|(_, entry)| wanted(&entry.group));
            response.groups.extend(listed.map(|(id, entry)| list_group(id, &entry.group)));
        }
        self.reply(caller.token, response.into());
    }

    /// `DeleteGroups`
    pub fn delete_groups(&mut self, now: Now, caller: &Caller, body: DeleteGroupsRequest) {
        if let Some(body) = self.delete_share_state(now, caller, body) {
            self.delete_stateless_groups(now, caller, body);
        }
    }

    /// The rest of `DeleteGroups`, after the share coordinators have deleted the state of its share
    /// groups.
    pub(super) fn delete_stateless_groups(
        &mut self,
        now: Now,
        caller: &Caller,
        body: DeleteGroupsRequest,
    ) {
        let mut needs: Vec<(PartitionIndex, Mark)> = Vec::new();
        let mut results = Vec::new();
        let mut seen = SortedSet::new();
        for group_id in body.groups_names {
            if !seen.insert(group_id.clone()) {
                continue;
            }
            let outcome = self.delete_group(now, &group_id);
            needs.extend(
                self.active_partition(&group_id)
                    .ok()
                    .map(|at| (at, self.shard(at).last_append(&group_id))),
            );
            results.push(DeletableGroupResult {
                group_id,
                error_code: outcome.err().unwrap_or(ErrorCode::NONE),
                ..Default::default()
            });
        }
        let response = DeleteGroupsResponse { results, ..DeleteGroupsResponse::default() };
        self.respond(now, caller.token, Body::DeleteGroups(response), needs);
    }

    fn delete_group(&mut self, now: Now, group: &str) -> Result<(), ErrorCode> {
        let at = self.active_partition(group)?;
        let entry = self.group_entry(at, group).ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?;
        if guard!(LivingDeleted, !entry.group.is_empty()) {
            return Err(ErrorCode::NON_EMPTY_GROUP);
        }
        if entry.share().is_some() {
            return self.delete_share_group(now, at, group);
        }
        let mut events = Vec::new();
        for (topic, partitions) in entry.offsets.iter() {
            for partition in partitions.keys() {
                events.push(Event::Offset {
                    group: group.to_owned(),
                    topic: topic.to_owned(),
                    partition: *partition,
                    value: None,
                });
            }
        }
        let pending = self
            .shard(at)
            .pending
            .of_group(group)
            .filter(|(topic, partition)| entry.offsets.get(topic, *partition).is_none());
        events.extend(pending.map(|(topic, partition)| Event::Offset {
            group: group.to_owned(),
            topic: topic.to_owned(),
            partition,
            value: None,
        }));
        events.extend(tombstones(group, entry));
        self.write(now, at, &events);
        self.delete_if_streams_group(now, at, group);
        Ok(())
    }
}

/// Limits how often a group can be repeated in a request. Kafka describes a group once per
/// occurrence, which lets a short request cause a very large response.
pub(super) fn limit_repeats(groups: Vec<String>) -> impl Iterator<Item = String> {
    const REPEATS_MAX: u32 = 10;
    let mut times: SortedMap<String, u32> = SortedMap::new();
    groups.into_iter().filter(move |group| {
        let count = times.entry(group.clone()).or_default();
        *count += 1;
        *count <= REPEATS_MAX
    })
}

fn describe_group(group: &Group) -> DescribedGroup {
    let stable = matches!(group.state(), State::Stable(_));
    let member = |(id, member): (&MemberId, &Member)| DescribedGroupMember {
        member_id: id.to_string(),
        group_instance_id: member.instance.clone(),
        client_id: member.client.id.clone(),
        client_host: member.client.host.clone(),
        // Until the group is stable, there is no selected protocol whose metadata could be
        // returned.
        member_metadata: if stable { member.metadata(group.protocol()) } else { Bytes::new() },
        member_assignment: member.assignment.clone(),
    };
    DescribedGroup {
        group_state: group.state().name().to_owned(),
        protocol_type: group.protocol_type().to_owned(),
        protocol_data: if stable { group.protocol().to_owned() } else { String::new() },
        members: group.members().iter().map(member).collect(),
        ..DescribedGroup::default()
    }
}

/// Kafka reports a missing group as `Dead`, and from version 6 also returns an error (KIP-1043).
fn describe_absent(names: String, version: i16) -> DescribedGroup {
    let dead = DescribedGroup { group_state: "Dead".to_owned(), ..DescribedGroup::default() };
    if version < 6 {
        return dead;
    }
    DescribedGroup { error_code: ErrorCode::GROUP_ID_NOT_FOUND, error_message: Some(names), ..dead }
}

fn list_group(id: &str, group: &AnyGroup) -> ListedGroup {
    ListedGroup {
        group_id: id.to_owned(),
        protocol_type: group.protocol_type().to_owned(),
        group_state: group.state_name().to_owned(),
        group_type: group.type_name().to_owned(),
    }
}
