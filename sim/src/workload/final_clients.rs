//! The clients that start after the faults have ended, and what they must have seen.

use super::clients::{
    group_name, groups_with_members, guaranteed_retention, keys, keys_per_reader,
    non_idempotent_reader_keys, rack_readers,
};
use super::compacted::reader::Reader as KeyReader;
use super::group::stability;
use super::reader::{self, Options as ReaderOptions};
use super::script::Client;
use super::{PARTITIONS, SharedState, partition_name, recovery, topic_partition_of, transactions};
use crate::plan::Plan;
use crate::world::actor::{BoxedActor, ClientId};
use klamm_checker::history::Key;
use klamm_explore::show;
use klamm_protocol::address::Address;
use klamm_protocol::topic::TopicPartition;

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
    Some((ClientId(450 + round), Client::actor(at, shared, |it| stability::run(it, groups, keys))))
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
    Some((ClientId(460), Client::actor(at, shared, |it| recovery::run(it, plan.brokers().count()))))
}

/// The clients that read all records after the cluster is healed.
pub(crate) fn last_readers(
    plan: &Plan,
    at: &[Address],
    shared: &SharedState,
    non_idempotent: &SharedState,
) -> Vec<(ClientId, BoxedActor)> {
    let options = ReaderOptions { until_end: true, ..ReaderOptions::new(plan, 1, 100) };
    let main = keys_per_reader(plan, keys(plan)).into_iter().map(|keys| (keys, shared));
    let others = non_idempotent_reader_keys(plan).into_iter().map(|keys| (keys, non_idempotent));
    let mut last = Vec::new();
    for (id, (keys, shared)) in (400..).zip(main.chain(others)) {
        let options = ReaderOptions { keys, ..options.clone() };
        last.push((ClientId(id), reader::client(at, shared, options)));
    }
    last.extend(rack_readers(plan, at, shared, &options, 420));
    if let Some(knobs) = plan.compaction {
        let (think, retention) = (options.think, guaranteed_retention(plan, &knobs));
        for (id, partition) in (470..).zip(0..PARTITIONS as i32) {
            let reader = KeyReader { partition, think, retention, until_end: true };
            last.push((ClientId(id), Client::actor(at, shared, |it| reader.run(it))));
        }
    }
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
