//! The clients that start after the faults have ended, and what they must have seen.

use super::clients::{
    group_name, groups_with_members, kept, keys, near_readers, reading, side_reading,
};
use super::compacted::reader::Reader as KeyReader;
use super::group::stability::Watch;
use super::reader::{Options as ReaderOptions, ReaderActor};
use super::recovery::Whole;
use super::task::TaskClient;
use super::{Book, PARTITIONS, partition_name, place, transactions};
use crate::plan::CompactionKnobs;
use crate::plan::current::Plan;
use crate::world::actor::{BoxedActor, ClientId};
use klamm_checker::history::Key;
use klamm_explore::show;
use klamm_protocol::address::Address;
use klamm_protocol::topic::TopicPartition;
use std::time::Duration;

/// The client that waits for all groups to settle, if the plan has any.
pub(crate) fn watch(
    plan: &Plan,
    round: u32,
    at: &[Address],
    book: &Book,
) -> Option<(ClientId, BoxedActor)> {
    let groups: Vec<_> = groups_with_members(plan).into_iter().map(group_name).collect();
    if groups.is_empty() {
        return None;
    }
    let keys = (0..plan.keys.next_multiple_of(PARTITIONS)).map(Key).collect();
    book.borrow_mut().groups_settled = false;
    Some((ClientId(450 + round), Box::new(Watch::new(at.to_vec(), groups, keys, book.clone()))))
}

/// The client that waits until all brokers and replicas are back. A single node has none.
pub(crate) fn whole(plan: &Plan, at: &[Address], book: &Book) -> Option<(ClientId, BoxedActor)> {
    if plan.nodes == 1 {
        return None;
    }
    book.borrow_mut().missing = vec!["no node returns cluster metadata".to_owned()];
    let task = Whole::new(plan.brokers().count(), book.clone());
    Some((ClientId(460), Box::new(TaskClient::new(at.to_vec(), task))))
}

/// The clients that read all records after the cluster is healed.
pub(crate) fn last_readers(
    plan: &Plan,
    at: &[Address],
    book: &Book,
    side: &Book,
) -> Vec<(ClientId, BoxedActor)> {
    let (think, max_wait) = (Duration::from_millis(1), Duration::from_millis(100));
    let reader = |(part, (keys, book)): (usize, (Vec<Key>, &Book))| {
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
        let actor: BoxedActor = Box::new(ReaderActor::new(options, book.clone()));
        (ClientId(400 + part as u32), actor)
    };
    let main = reading(plan, keys(plan)).into_iter().map(|keys| (keys, book));
    let mut last: Vec<(ClientId, BoxedActor)> = main
        .chain(side_reading(plan).into_iter().map(|keys| (keys, side)))
        .enumerate()
        .map(reader)
        .collect();
    last.extend(near_readers(plan, at, book, (think, max_wait), true, 420));
    let reader = |(partition, knobs): (u32, CompactionKnobs)| -> (ClientId, BoxedActor) {
        let reader =
            KeyReader::new(partition as i32, think, kept(plan, &knobs), true, book.clone());
        (ClientId(470 + partition), Box::new(TaskClient::new(at.to_vec(), reader)))
    };
    last.extend(
        (0..PARTITIONS).filter_map(|partition| Some((partition, plan.compaction?))).map(reader),
    );
    last.extend(transactions::last_reader(plan, at, book));
    last
}

/// Describes where the readers are stuck.
pub(crate) fn unshown(book: &Book, side: &Book) -> String {
    if let Some(missing) = &book.borrow().transactions.missing {
        return format!("liveness: a minute after all faults ended, {missing}");
    }
    let seen = book.borrow().last_seen.clone();
    let of_side = side.borrow().last_seen.clone();
    format!(
        "liveness: consumers made no progress for a minute after all faults ended {}",
        show::list(
            seen.iter()
                .chain(&of_side)
                .map(|(key, last)| format!("{}: {last}", partition_name(*key)))
        )
    )
}

/// The number of records that the final readers have received.
pub(crate) fn shown(book: &Book, side: &Book) -> usize {
    let records = |book: &Book| book.borrow().final_offsets.values().map(Vec::len).sum::<usize>();
    records(book) + records(side) + book.borrow().transactions.read
}

/// Reports the groups that did not stabilize or that skipped records.
pub(crate) fn unsettled(book: &Book) -> Vec<String> {
    let book = book.borrow();
    if !book.groups_settled {
        return vec![format!(
            "liveness: groups did not stabilize and commit all offsets after all faults ended {}",
            show::list(book.group_statuses.iter().map(|(group, last)| format!("{group}: {last}")))
        )];
    }
    let mut found = Vec::new();
    for (group, ledger) in &book.groups {
        for (key, offsets) in &book.final_offsets {
            let (topic, partition) = place(*key);
            let part = TopicPartition::new(topic, partition);
            let must = offsets.iter().copied().filter(|offset| !book.may_be_deleted(*key, *offset));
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
