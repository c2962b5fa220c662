//! The clients that start after the faults have ended, and what they must have seen.

use super::clients::{
    group_name, groups_with_members, guaranteed_retention, keys, keys_per_reader,
    non_idempotent_reader_keys, rack_readers,
};
use super::compacted::reader::Reader as KeyReader;
use super::group::stability::StabilityMonitor;
use super::reader::{Options as ReaderOptions, ReaderActor};
use super::recovery::RecoveryMonitor;
use super::task::TaskClient;
use super::{PARTITIONS, SharedState, partition_name, topic_partition_of, transactions};
use crate::plan::CompactionKnobs;
use crate::plan::Plan;
use crate::world::actor::{BoxedActor, ClientId};
use klamm_checker::history::Key;
use klamm_explore::show;
use klamm_protocol::address::Address;
use klamm_protocol::topic::TopicPartition;
use std::time::Duration;

/// The client that waits for all groups to settle, if the plan has any.
pub(crate) fn stability_monitor(
    plan: &Plan,
    round: u32,
    at: &[Address],
    shared: &SharedState,
) -> Option<(ClientId, BoxedActor)> {
    let groups: Vec<_> = groups_with_members(plan).into_iter().map(group_name).collect();
    if groups.is_empty() {
        return None;
    }
    let keys = (0..plan.keys.next_multiple_of(PARTITIONS)).map(Key).collect();
    shared.borrow_mut().groups_settled = false;
    Some((
        ClientId(450 + round),
        Box::new(StabilityMonitor::new(at.to_vec(), groups, keys, shared.clone())),
    ))
}

/// The client that waits until all brokers and replicas are back. A single node has none.
pub(crate) fn recovery_monitor(
    plan: &Plan,
    at: &[Address],
    shared: &SharedState,
) -> Option<(ClientId, BoxedActor)> {
    if plan.nodes == 1 {
        return None;
    }
    shared.borrow_mut().missing = vec!["no node returns cluster metadata".to_owned()];
    let task = RecoveryMonitor::new(plan.brokers().count(), shared.clone());
    Some((ClientId(460), Box::new(TaskClient::new(at.to_vec(), task))))
}

/// The clients that read all records after the cluster is healed.
pub(crate) fn last_readers(
    plan: &Plan,
    at: &[Address],
    shared: &SharedState,
    non_idempotent: &SharedState,
) -> Vec<(ClientId, BoxedActor)> {
    let (think, max_wait) = (Duration::from_millis(1), Duration::from_millis(100));
    let reader = |(part, (keys, shared)): (usize, (Vec<Key>, &SharedState))| {
        let retention = plan.trim.is_some();
        let from_followers = false;
        let options = ReaderOptions {
            from: at.to_vec(),
            keys,
            think,
            max_wait,
            until_end: true,
            retention,
            from_followers,
            racks: None,
        };
        let actor: BoxedActor = Box::new(ReaderActor::new(options, shared.clone()));
        (ClientId(400 + part as u32), actor)
    };
    let main = keys_per_reader(plan, keys(plan)).into_iter().map(|keys| (keys, shared));
    let mut last: Vec<(ClientId, BoxedActor)> = main
        .chain(non_idempotent_reader_keys(plan).into_iter().map(|keys| (keys, non_idempotent)))
        .enumerate()
        .map(reader)
        .collect();
    last.extend(rack_readers(plan, at, shared, (think, max_wait), true, 420));
    let reader = |(partition, knobs): (u32, CompactionKnobs)| -> (ClientId, BoxedActor) {
        let reader = KeyReader::new(
            partition as i32,
            think,
            guaranteed_retention(plan, &knobs),
            true,
            shared.clone(),
        );
        (ClientId(470 + partition), Box::new(TaskClient::new(at.to_vec(), reader)))
    };
    last.extend(
        (0..PARTITIONS).filter_map(|partition| Some((partition, plan.compaction?))).map(reader),
    );
    last.extend(transactions::last_reader(plan, at, shared));
    last
}

/// Describes where the readers are stuck.
pub(crate) fn describe_stuck_readers(shared: &SharedState, non_idempotent: &SharedState) -> String {
    if let Some(missing) = &shared.borrow().transactions.missing {
        return format!("liveness: a minute after all faults ended, {missing}");
    }
    let seen = shared.borrow().last_responses.clone();
    let of_non_idempotent = non_idempotent.borrow().last_responses.clone();
    format!(
        "liveness: consumers made no progress for a minute after all faults ended {}",
        show::list(
            seen.iter()
                .chain(&of_non_idempotent)
                .map(|(key, last)| format!("{}: {last}", partition_name(*key)))
        )
    )
}

/// The number of records that the final readers have received.
pub(crate) fn records_read(shared: &SharedState, non_idempotent: &SharedState) -> usize {
    let records =
        |shared: &SharedState| shared.borrow().final_offsets.values().map(Vec::len).sum::<usize>();
    records(shared) + records(non_idempotent) + shared.borrow().transactions.read
}

/// Reports the groups that did not stabilize or that skipped records.
pub(crate) fn group_violations(shared: &SharedState) -> Vec<String> {
    let shared = shared.borrow();
    if !shared.groups_settled {
        return vec![format!(
            "liveness: groups did not stabilize and commit all offsets after all faults ended {}",
            show::list(
                shared.group_statuses.iter().map(|(group, last)| format!("{group}: {last}"))
            )
        )];
    }
    let mut found = Vec::new();
    for (group, ledger) in &shared.groups {
        for (key, offsets) in &shared.final_offsets {
            let (topic, partition) = topic_partition_of(*key);
            let part = TopicPartition::new(topic, partition);
            let must =
                offsets.iter().copied().filter(|offset| !shared.may_be_deleted(*key, *offset));
            if let Some(offset) = ledger.unprocessed(&part, must) {
                found.push(format!(
                    "group {group}: offset {offset} of {part} is below the committed offset, but \
                     was never delivered to a member"
                ));
            }
        }
    }
    found
}
