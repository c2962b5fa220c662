//! `StreamsGroupDescribe`.

use super::layout::Layout;
use super::tasks::to_assignment;
use super::topology::Topology;
use super::{StreamsGroup, assignor};
use crate::groups::admin::{ALL_OPERATIONS, limit_repeats};
use crate::groups::consumer::{ApiError, Member, parts};
use crate::groups::group::MemberId;
use crate::groups::held::Body;
use crate::groups::{Caller, Coordinator};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::time::Now;
use klamm_protocol::wire::api::streams_group_describe::{
    self as wire, DescribedGroup, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
};
use klamm_protocol::wire::api::streams_group_heartbeat::{Subtopology, TopicInfo};

/// The status of a topology description that was asked for. None is ever stored.
const NOT_STORED: i8 = 1;

impl Coordinator {
    /// `StreamsGroupDescribe`
    pub fn describe_streams_groups(
        &mut self,
        now: Now,
        caller: &Caller,
        body: StreamsGroupDescribeRequest,
    ) {
        let mut needs = Vec::new();
        let mut groups = Vec::new();
        let mut budget = self.budget(body.group_ids.iter());
        let authorized_operations =
            if body.include_authorized_operations { ALL_OPERATIONS } else { i32::MIN };
        let topology_description_status =
            if body.include_topology_description { NOT_STORED } else { 0 };
        for group_id in limit_repeats(body.group_ids) {
            let found = if group_id.is_empty() {
                Err(ErrorCode::INVALID_GROUP_ID)
            } else {
                self.active_partition(&group_id)
            };
            needs.extend(found.ok().map(|at| (at, self.shard(at).last_append(&group_id))));
            groups.push(
                match found.and_then(|at| self.charge_description(at, &group_id, &mut budget)) {
                    Ok(at) => match self.streams_group(at, &group_id) {
                        Ok(group) => DescribedGroup {
                            group_id,
                            authorized_operations,
                            topology_description_status,
                            ..group.describe()
                        },
                        Err(ApiError { error, message }) => DescribedGroup {
                            group_id,
                            error_code: error,
                            error_message: Some(message),
                            ..Default::default()
                        },
                    },
                    Err(error_code) => {
                        DescribedGroup { group_id, error_code, ..Default::default() }
                    }
                },
            );
        }
        self.respond(
            now,
            caller.token,
            Body::DescribeStreamsGroups(StreamsGroupDescribeResponse {
                groups,
                ..Default::default()
            }),
            needs,
        );
    }
}

impl StreamsGroup {
    fn describe(&self) -> DescribedGroup {
        let topology = self.topology.clone().unwrap_or_default();
        let layout = self
            .transient
            .layout
            .as_ref()
            .map(|(_, layout)| &**layout)
            .filter(|layout| layout.is_ready());
        let subtopologies: SortedMap<&str, _> =
            topology.subtopologies().iter().map(|it| (it.subtopology_id.as_str(), it)).collect();
        let subtopologies =
            Some(subtopologies.values().map(|it| describe_subtopology(it, layout)).collect());
        DescribedGroup {
            group_state: self.state_name().to_owned(),
            group_epoch: self.members.epoch(),
            assignment_epoch: self.members.assignment_epoch(),
            assignor_name: Some(assignor::NAME.to_owned()),
            topology: Some(wire::Topology { epoch: topology.epoch(), subtopologies }),
            members: self
                .members
                .members()
                .iter()
                .map(|(id, member)| self.describe_member(id, member, &topology))
                .collect(),
            ..Default::default()
        }
    }

    fn describe_member(
        &self,
        id: &MemberId,
        Member { subscription, current }: &Member,
        topology: &Topology,
    ) -> wire::Member {
        let details = self.details.get(id).cloned().unwrap_or_default();
        let offsets = self.offsets.get(id).cloned().unwrap_or_default();
        wire::Member {
            member_id: id.to_string(),
            member_epoch: current.epoch,
            instance_id: subscription.instance.clone(),
            rack_id: subscription.rack.clone(),
            client_id: subscription.client.id.clone(),
            client_host: subscription.client.host.clone(),
            topology_epoch: details.topology_epoch,
            process_id: details.process,
            user_endpoint: details.endpoint,
            client_tags: details.tags,
            task_offsets: offsets.current,
            task_end_offsets: offsets.end,
            assignment: to_assignment(&parts(&current.assigned), topology),
            target_assignment: self
                .members
                .target(&id.0)
                .map(|target| to_assignment(target, topology))
                .unwrap_or_default(),
            ..Default::default()
        }
    }
}

/// With a layout, internal topics have their derived partition counts.
fn describe_subtopology(it: &Subtopology, layout: Option<&Layout>) -> wire::Subtopology {
    let names =
        |topics: &[String]| topics.iter().cloned().collect::<SortedSet<_>>().into_iter().collect();
    let internal = |topics: &[TopicInfo]| {
        let by_name: SortedMap<&str, _> =
            topics.iter().map(|topic| (topic.name.as_str(), topic)).collect();
        by_name
            .values()
            .map(|&topic| TopicInfo {
                partitions: layout.map_or(topic.partitions, |it| it.partitions(topic)),
                ..topic.clone()
            })
            .collect()
    };
    wire::Subtopology {
        subtopology_id: it.subtopology_id.clone(),
        source_topics: names(&it.source_topics),
        repartition_sink_topics: names(&it.repartition_sink_topics),
        state_changelog_topics: internal(&it.state_changelog_topics),
        repartition_source_topics: internal(&it.repartition_source_topics),
    }
}
