//! Converts between the records of streams groups and their changes. Warm-up tasks are never
//! assigned, as in Kafka 4.4.

use super::tasks::{self, Role};
use super::topology::Topology;
use super::{AssignmentInputs, MemberDetails, StreamsChange, StreamsGroup};
use crate::groups::Client;
use crate::groups::consumer::{Change, Current, Epoch, MemberState, OwnedPartitions, Subscription};
use crate::groups::group::MemberId;
use klamm_protocol::mutant;
use klamm_protocol::wire::Malformed;
use klamm_protocol::wire::api::streams_group_heartbeat::KeyValue;
use klamm_protocol::wire::record::Payload;
use klamm_protocol::wire::records::coordinator::{
    ConsumerGroupMemberMetadataKey as MemberKey, ConsumerGroupMetadataKey as GroupKey,
    ConsumerGroupTargetAssignmentMetadataValue as AssignmentEpochValue,
};
use klamm_protocol::wire::records::streams::{
    HeldTasks, StreamsGroupCurrentMemberAssignmentValue as CurrentValue,
    StreamsGroupMemberMetadataValue as MemberValue, StreamsGroupMetadataValue as MetadataValue,
    StreamsGroupRecord as Record,
};
use std::sync::Arc;

const STANDBY_REPLICAS: &str = "num.standby.replicas";
const RACK_AWARE_TAGS: &str = "rack.aware.assignment.tags";
/// Kafka's `MemberState` of streams groups, whose numbers differ from those of consumer groups.
const STATES: [(MemberState, i8); 4] = [
    (MemberState::Stable, 1),
    (MemberState::Unrevoked, 2),
    (MemberState::Unreleased, 3),
    (MemberState::Unknown, 127),
];

/// The records that rebuild a group.
pub(in crate::groups) fn dump(id: &str, group: &StreamsGroup) -> Vec<Payload> {
    let topology = group.topology.clone().unwrap_or_default();
    group.dump().map(|change| encode(id, change, &topology)).collect()
}

pub(super) fn encode(group: &str, change: StreamsChange, topology: &Topology) -> Payload {
    let key = GroupKey { group_id: group.to_owned() };
    let of = |id: MemberId| MemberKey { group_id: group.to_owned(), member_id: id.to_string() };
    let record = match change {
        StreamsChange::Member(id, subscription, details) => {
            Record::Member(of(id), Some(member_value(subscription, details)))
        }
        StreamsChange::Epoch(epoch, inputs) => {
            Record::Metadata(key, Some(metadata_value(epoch, inputs)))
        }
        StreamsChange::Topology(it) => Record::Topology(key, it.map(|it| it.wire().clone())),
        StreamsChange::Membership(change) => match change {
            Change::AssignmentEpoch(it) => Record::AssignmentEpoch(
                key,
                it.map(|assignment_epoch| AssignmentEpochValue {
                    assignment_epoch,
                    ..Default::default()
                }),
            ),
            Change::Target(id, it) => {
                Record::Target(of(id), it.map(|parts| tasks::to_assignment(&parts, topology)))
            }
            Change::Current(id, it) => {
                Record::Current(of(id), it.map(|current| current_value(&current, topology)))
            }
            Change::Member(id, None) => Record::Member(of(id), None),
            Change::Epoch(None) => Record::Metadata(key, None),
            Change::Member(_, Some(_)) | Change::Epoch(Some(_)) | Change::Topics(_) => {
                unreachable!("a streams group has no such record")
            }
        },
    };
    record.encode()
}

/// The group and its change. `None` for a record of another kind of group.
pub(in crate::groups) fn decode(
    payload: &Payload,
) -> Result<Option<(String, StreamsChange)>, Malformed> {
    let Some(record) = Record::decode(payload)? else { return Ok(None) };
    let (group, change) = match record {
        Record::Topology(key, it) => {
            return Ok(Some((
                key.group_id,
                StreamsChange::Topology(it.map(Topology::new).map(Arc::new)),
            )));
        }
        Record::Metadata(key, Some(it)) => return Ok(Some((key.group_id, read_metadata(it)))),
        Record::Member(key, Some(it)) => {
            return Ok(Some((key.group_id, read_member(MemberId::new(&key.member_id), it))));
        }
        Record::Metadata(key, None) => (key.group_id, Change::Epoch(None)),
        Record::Member(key, None) => {
            (key.group_id, Change::Member(MemberId::new(&key.member_id), None))
        }
        Record::AssignmentEpoch(key, it) => {
            (key.group_id, Change::AssignmentEpoch(it.map(|it| it.assignment_epoch)))
        }
        Record::Target(key, it) => (
            key.group_id,
            Change::Target(
                MemberId::new(&key.member_id),
                it.map(|it| tasks::to_partition_set(&it.active_tasks, &it.standby_tasks)),
            ),
        ),
        Record::Current(key, it) => {
            (key.group_id, Change::Current(MemberId::new(&key.member_id), it.map(read_current)))
        }
    };
    Ok(Some((group, StreamsChange::Membership(change))))
}

fn metadata_value(
    Epoch { epoch, metadata_hash }: Epoch,
    inputs: AssignmentInputs,
) -> MetadataValue {
    let configs = inputs.standby_replicas.map(|count| {
        [(STANDBY_REPLICAS, count.to_string()), (RACK_AWARE_TAGS, inputs.rack_aware_tags)]
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(key, value)| KeyValue { key: key.to_owned(), value })
            .collect()
    });
    let [stored, failed] = inputs.description_epochs.map(|epoch| epoch.unwrap_or(-1));
    MetadataValue {
        epoch,
        metadata_hash,
        validated_topology_epoch: inputs.validated_topology.unwrap_or(-1),
        last_assignment_configs: configs,
        stored_description_topology_epoch: stored,
        failed_description_topology_epoch: failed,
    }
}

fn read_metadata(value: MetadataValue) -> StreamsChange {
    let config = |key| {
        let mut configs = value.last_assignment_configs.iter().flatten();
        configs.find(|config| config.key == key).map(|config| config.value.as_str())
    };
    let description_epochs =
        [value.stored_description_topology_epoch, value.failed_description_topology_epoch];
    let inputs = AssignmentInputs {
        validated_topology: Some(value.validated_topology_epoch).filter(|epoch| *epoch >= 0),
        standby_replicas: config(STANDBY_REPLICAS).and_then(|count| count.parse().ok()),
        rack_aware_tags: config(RACK_AWARE_TAGS).unwrap_or_default().to_owned(),
        description_epochs: description_epochs.map(|epoch| (epoch != -1).then_some(epoch)),
    };
    StreamsChange::Epoch(Epoch { epoch: value.epoch, metadata_hash: value.metadata_hash }, inputs)
}

fn member_value(subscription: Subscription, details: MemberDetails) -> MemberValue {
    MemberValue {
        instance_id: subscription.instance,
        rack_id: subscription.rack,
        client_id: subscription.client.id,
        client_host: subscription.client.host,
        rebalance_timeout_ms: subscription.rebalance_ms,
        topology_epoch: details.topology_epoch,
        process_id: details.process,
        user_endpoint: details.endpoint,
        client_tags: details.tags,
    }
}

fn read_member(id: MemberId, value: MemberValue) -> StreamsChange {
    let MemberValue {
        instance_id: instance,
        rack_id: rack,
        rebalance_timeout_ms: rebalance_ms,
        topology_epoch,
        process_id: process,
        ..
    } = value;
    let client = Client { id: value.client_id, host: value.client_host };
    let details = MemberDetails {
        topology_epoch,
        process,
        endpoint: value.user_endpoint,
        tags: value.client_tags,
    };
    StreamsChange::Member(
        id,
        Subscription { instance, rack, client, rebalance_ms, ..Subscription::default() },
        details,
    )
}

fn current_value(current: &Current, topology: &Topology) -> CurrentValue {
    let list = |role, holding: &OwnedPartitions| {
        let tasks = topology.named(role, holding).into_iter().map(|(id, epochs)| HeldTasks {
            subtopology_id: id.to_owned(),
            partitions: epochs.keys().copied().collect(),
            assignment_epochs: Some(epochs.values().copied().collect()),
        });
        tasks.collect()
    };
    let revoking = &current.revoking;
    mutant!(StreamsRevocationUnwritten, let revoking = const { &OwnedPartitions::new() });
    CurrentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous,
        state: STATES
            .iter()
            .find(|(state, _)| *state == current.state)
            .expect("the table is complete")
            .1,
        active_tasks: list(Role::Active, &current.assigned),
        standby_tasks: list(Role::Standby, &current.assigned),
        active_tasks_pending_revocation: list(Role::Active, revoking),
        standby_tasks_pending_revocation: list(Role::Standby, revoking),
        ..Default::default()
    }
}

fn read_current(value: CurrentValue) -> Current {
    let holding = |active: &[HeldTasks], standby: &[HeldTasks]| {
        let mut holding = OwnedPartitions::new();
        let all = active
            .iter()
            .map(|tasks| (Role::Active, tasks))
            .chain(standby.iter().map(|tasks| (Role::Standby, tasks)));
        for (role, tasks) in all.filter(|(_, tasks)| !tasks.partitions.is_empty()) {
            // Without epochs, a task counts as assigned in the member's epoch.
            let epochs = tasks
                .assignment_epochs
                .iter()
                .flatten()
                .copied()
                .chain(std::iter::repeat(value.member_epoch));
            holding
                .entry(role.key(&tasks.subtopology_id))
                .or_default()
                .extend(tasks.partitions.iter().copied().zip(epochs));
        }
        holding
    };
    Current {
        epoch: value.member_epoch,
        previous: value.previous_member_epoch,
        state: STATES
            .iter()
            .find(|(_, state)| *state == value.state)
            .map_or(MemberState::Unknown, |(state, _)| *state),
        assigned: holding(&value.active_tasks, &value.standby_tasks),
        revoking: holding(
            &value.active_tasks_pending_revocation,
            &value.standby_tasks_pending_revocation,
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_description_epochs_and_tags_that_kafka_wrote_survive_a_new_epoch() {
        let value = |epoch: u8| {
            let fields: [&[u8]; 6] = [
                &[0, 0, 0, 0, 0, epoch, 0, 0, 0, 0, 0, 0, 0, 9, 4],
                &[0, 4, 0, 0, 0, 0],
                b"\x01\x39\x03\x15num.standby.replicas\x021\0",
                b"\x1brack.aware.assignment.tags\x04a,b\0",
                &[2, 4, 0xff, 0xff, 0xff, 0xfe],
                &[3, 4, 0, 0, 0, 0],
            ];
            Some(fields.concat().into())
        };
        let key = Some(b"\0\x11\0\x01g".to_vec().into());
        let payload = Payload { key, value: value(5), headers: Vec::new() };
        let mut group = StreamsGroup::default();
        group.replay(&decode(&payload).unwrap().unwrap().1);
        let written = group.plan_removal(&[MemberId::new("a")]).remove(3);
        assert_eq!(encode("g", written, &Topology::default()).value, value(6));
    }
}
