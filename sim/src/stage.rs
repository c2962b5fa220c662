//! What both tiers put on stage from a plan: the node's settings, its clients, and the ledger of the faults that struck.

mod cast;
mod comeback;
mod ledger;
mod nodes;
mod one_sender;
mod rot;
mod spoil;
mod validate;

use crate::actor::{Actor, ClientId};
use crate::plan::CompactionKnobs;
use crate::plan::current::Plan;
pub(crate) use crate::plan::{CLUSTER, LOG_DIRS, controller_endpoint};
use crate::random::Random as _;
use crate::show;
use crate::workload::compacted::reader::Reader as KeyReader;
use crate::workload::group::watch::Watch;
use crate::workload::partition_name;
use crate::workload::reader::{Options as ReaderOptions, ReaderActor};
use crate::workload::task::Soloist;
use crate::workload::whole::Whole;
use crate::workload::{Book, PARTITIONS, place, transactions};
pub(crate) use cast::{cast, is_operator, players};
use cast::{group_name, kept, near_readers};
pub(crate) use comeback::{Relay, recall, relay};
use klamm_core::client::TopicPartition;
use klamm_core::client::io::Address;
use klamm_core::rng::Rng;
use klamm_jepsen::history::Key;
pub(crate) use ledger::{Ledger, struck};
pub(crate) use nodes::{
    directories, directory, first_checkpoint, first_voters, meta, metadata_directory, owner, properties, seed_of, store_options,
};
pub(crate) use rot::{delete_corrupt_files, rot};
pub(crate) use spoil::{SpoilBounds, restore_state_file, spoil};
use std::time::Duration;

/// The node's number.
pub(crate) const NODE: u32 = 1;
/// The number of the client that makes the topics.
pub(crate) const ADMIN: u32 = 100;
/// And of the first producer.
pub(crate) const FIRST_PRODUCER: u32 = 200;
/// Stands for the finale in a plan's absent clients.
pub(crate) const FINALE: u32 = 899;
/// The first client id of the scenarios.
pub(crate) const SCENARIOS: u32 = 840;
/// Below so many free bytes a simulated broker takes no more records.
pub(crate) const RESERVE_BYTES: u64 = 8_000;
/// Nanoseconds.
pub(crate) const SECOND: u64 = 1_000_000_000;
/// So long after the last fault everything is taken to be healed: connections stand again, and cuts and pauses are over.
pub(crate) const HEALED_AFTER: u64 = 6 * SECOND;
/// All nodes must be up within this, once all is healed: a disk may hold more than a hundred thousand segments by then.
pub(crate) const UP_LIMIT: u64 = DRAIN_LIMIT;
/// Fetching snapshots of the metadata in tiny pieces excuses a healed cluster for so long at most.
pub(crate) const SNAPSHOTS_LIMIT: u64 = 20 * SECOND;
/// Then clients go on for so long; what they begin must end well.
pub(crate) const CALM: u64 = 2 * SECOND;
/// After the load everything must have settled within this.
pub(crate) const DRAIN_LIMIT: u64 = 400 * SECOND;
/// Groups must be stable and have committed everything within this, once all is healed.
pub(crate) const GROUPS_LIMIT: u64 = 120 * SECOND;
/// So long groups that have settled are left alone where their offsets may be thought to have expired.
pub(crate) const IDLE: u64 = 75 * SECOND;
/// All replicas must be in sync and the same within this, once all is healed, and on the mesh, or after a lost disk, once they get no further: how much there is to fill anew,
/// nobody bounds.
pub(crate) const REPLICAS_LIMIT: u64 = 60 * SECOND;
/// For so long replicas are filled anew under the full load; then producers send less.
pub(crate) const FULL_SPEED: u64 = 10 * SECOND;
/// A healed cluster must show something more within this, until it has shown everything: how much there is to read, nobody bounds.
pub(crate) const READ_LIMIT: u64 = 60 * SECOND;
/// So long all nodes are up between two of a rolling restart, at least.
pub(crate) const ROLLING_PAUSE: u64 = SECOND / 2;
/// So long a node is down that stopped itself.
pub(crate) const HALTED_DOWN: u64 = SECOND / 5;

/// An actor on stage.
pub(crate) type Player = Box<dyn Actor>;

fn keys(plan: &Plan) -> Vec<Key> {
    (0..plan.keys).map(Key).collect()
}

/// Keys of producers that are not idempotent.
fn side_keys(plan: &Plan) -> Vec<Key> {
    let first = plan.keys.next_multiple_of(PARTITIONS);
    (first..first + PARTITIONS).map(Key).collect()
}

/// Faults have ended: `from` then on what clients begin must end well.
pub(crate) fn calm(books: [&Book; 2], from: u64) {
    books.into_iter().for_each(|book| book.borrow_mut().calm_from = Some(from));
}

/// How much longer producers rest between two sends from now on.
pub(crate) fn rest(books: [&Book; 2], rest: Duration) {
    books.into_iter().for_each(|book| book.borrow_mut().rest = rest);
}

/// Nothing more is begun.
pub(crate) fn drain(books: [&Book; 2]) {
    for book in books {
        let mut book = book.borrow_mut();
        book.draining = true;
        // Whoever was deposed has heard of it by now.
        book.groups.values_mut().for_each(|ledger| ledger.may_be_behind = false);
    }
}

/// The client ids of a group's members, without its rival.
fn members(plan: &Plan, group: usize) -> std::ops::Range<u32> {
    let first = 500 + 20 * group as u32;
    first..first + plan.groups[group].members
}

/// The numbers of the groups that are checked. Shrinking can leave a group without members, which would never consume anything.
fn groups_with_members(plan: &Plan) -> Vec<usize> {
    (0..plan.groups.len()).filter(|group| members(plan, *group).any(|id| !plan.absent.contains(&id))).collect()
}

/// Who waits for all groups when all is healed; nobody if there is none.
pub(crate) fn watch(plan: &Plan, round: u32, at: &[Address], book: &Book) -> Option<(ClientId, Player)> {
    let groups: Vec<_> = groups_with_members(plan).into_iter().map(group_name).collect();
    if groups.is_empty() {
        return None;
    }
    let keys = (0..plan.keys.next_multiple_of(PARTITIONS)).map(Key).collect();
    book.borrow_mut().groups_settled = false;
    Some((ClientId(450 + round), Box::new(Watch::new(at.to_vec(), groups, keys, book.clone()))))
}

/// Who waits until a cluster is whole; nobody if there is but one node.
pub(crate) fn whole(plan: &Plan, at: &[Address], book: &Book) -> Option<(ClientId, Player)> {
    if plan.nodes == 1 {
        return None;
    }
    book.borrow_mut().missing = vec!["no node returns cluster metadata".to_owned()];
    let task = Whole::new(plan.brokers().count(), book.clone());
    Some((ClientId(460), Box::new(Soloist::new(at.to_vec(), task))))
}

/// Which keys one reader reads: it speaks to one node at a time, and so in a cluster to the leader of one key.
fn reading(plan: &Plan, keys: Vec<Key>) -> Vec<Vec<Key>> {
    if plan.nodes == 1 { vec![keys] } else { keys.into_iter().map(|key| vec![key]).collect() }
}

/// Whether an unclean election may take what producers write that are not idempotent.
fn may_lose_side(plan: &Plan) -> bool {
    plan.topics.last().is_some_and(|knobs| knobs.unclean)
}

/// The same, of what producers write that are not idempotent.
fn side_reading(plan: &Plan) -> Vec<Vec<Key>> {
    // What an unclean election takes was readable before.
    let is_written = plan.producers.iter().any(|knobs| !knobs.idempotent);
    if is_written && !may_lose_side(plan) { reading(plan, side_keys(plan)) } else { Vec::new() }
}

/// Who reads everything when all is healed.
pub(crate) fn last_readers(plan: &Plan, at: &[Address], book: &Book, side: &Book) -> Vec<(ClientId, Player)> {
    let (think, max_wait) = (Duration::from_millis(1), Duration::from_millis(100));
    let reader = |(part, (keys, book)): (usize, (Vec<Key>, &Book))| {
        let (retention, from_followers) = (plan.trim.is_some(), false);
        let options = ReaderOptions { from: at.to_vec(), keys, think, max_wait, until_end: true, retention, from_followers, racks: None };
        let actor: Player = Box::new(ReaderActor::new(options, book.clone()));
        (ClientId(400 + part as u32), actor)
    };
    let main = reading(plan, keys(plan)).into_iter().map(|keys| (keys, book));
    let mut last: Vec<(ClientId, Player)> =
        main.chain(side_reading(plan).into_iter().map(|keys| (keys, side))).enumerate().map(reader).collect();
    last.extend(near_readers(plan, at, book, (think, max_wait), true, 420));
    let reader = |(partition, knobs): (u32, CompactionKnobs)| -> (ClientId, Player) {
        let reader = KeyReader::new(partition as i32, think, kept(plan, &knobs), true, book.clone());
        (ClientId(470 + partition), Box::new(Soloist::new(at.to_vec(), reader)))
    };
    last.extend((0..PARTITIONS).filter_map(|partition| Some((partition, plan.compaction?))).map(reader));
    last.extend(transactions::last_reader(plan, at, book));
    last
}

/// What readers have not reached, when the cluster shows nothing more.
pub(crate) fn unshown(book: &Book, side: &Book) -> String {
    if let Some(missing) = &book.borrow().transactions.missing {
        return format!("liveness: a minute after all faults ended, {missing}");
    }
    let (seen, of_side) = (book.borrow().last_seen.clone(), side.borrow().last_seen.clone());
    format!(
        "liveness: consumers made no progress for a minute after all faults ended {}",
        show::list(seen.iter().chain(&of_side).map(|(key, last)| format!("{}: {last}", partition_name(*key))))
    )
}

/// How many records the last readers were shown.
pub(crate) fn shown(book: &Book, side: &Book) -> usize {
    let records = |book: &Book| book.borrow().in_the_end.values().map(Vec::len).sum::<usize>();
    records(book) + records(side) + book.borrow().transactions.read
}

/// Waits as long as something gets on, however slowly.
#[derive(Debug)]
pub(crate) struct Patience {
    lasts: u64,
    reached: usize,
    until: u64,
}

impl Patience {
    pub(crate) fn new(now: u64, lasts: u64) -> Self {
        Self { lasts, reached: 0, until: now + lasts }
    }

    /// Until when is waited, now that it has come so far.
    pub(crate) fn until(&mut self, now: u64, reached: usize) -> u64 {
        if reached > self.reached {
            (self.reached, self.until) = (reached, now + self.lasts);
        }
        self.until
    }
}

/// What is wrong with the groups in the end: they did not settle, or passed records over.
pub(crate) fn unsettled(book: &Book) -> Vec<String> {
    let book = book.borrow();
    if !book.groups_settled {
        return vec![format!(
            "liveness: groups did not stabilize and commit all offsets after all faults ended {}",
            show::list(book.last_of_groups.iter().map(|(group, last)| format!("{group}: {last}")))
        )];
    }
    let mut found = Vec::new();
    for (group, ledger) in &book.groups {
        for (key, offsets) in &book.in_the_end {
            let (topic, partition) = place(*key);
            let part = TopicPartition::new(topic, partition);
            let must = offsets.iter().copied().filter(|offset| !book.may_be_gone(*key, *offset));
            if let Some(offset) = ledger.unprocessed(&part, must) {
                found.push(format!(
                    "group {group}: offset {offset} of {part} is below the committed offset, but was never delivered to a member"
                ));
            }
        }
    }
    found
}

/// Which nodes do not reach each other in a ring that begins with `first`: all but neighbours, and of three the first and the last.
pub(crate) fn apart_in_ring(plan: &Plan, first: u32) -> impl Iterator<Item = (u32, u32)> + use<> {
    let count = plan.nodes;
    let pairs = (0..count).flat_map(move |one| (one + 1..count).map(move |other| (one, other)));
    let is_apart = move |between: u32| between.min(count - between) > 1 || (count < 4 && between == count - 1);
    let at = move |place: u32| (first + place - 1) % count + 1;
    pairs.filter(move |(one, other)| is_apart(other - one)).map(move |(one, other)| (at(one), at(other)))
}

/// A producer, reader or member, by chance.
pub(crate) fn some_client(plan: &Plan, rng: &mut Rng) -> ClientId {
    let producers = (0..plan.producers.len() as u32).map(|at| FIRST_PRODUCER + at);
    let readers = (0..plan.readers).map(|at| 300 + at);
    let members = (0..plan.groups.len()).flat_map(|group| members(plan, group));
    let near = (0..plan.keys).filter(|_| plan.racks > 0).map(|at| 340 + at);
    let all: Vec<u32> = producers.chain(readers).chain(members).chain(near).collect();
    ClientId(all[rng.random_range(0..all.len())])
}

#[cfg(test)]
mod tests {
    use super::{Patience, properties};
    use crate::plan::current::Plan;

    /// On three nodes, of which one votes at first.
    #[test]
    fn where_a_node_may_lose_its_copy_the_offsets_of_groups_are_on_others() {
        let plan = Plan::general(350).on(3);
        assert!(plan.loses_a_copy() && plan.first_voters() == [1]);
        assert!(properties(&plan, 1).contains(&("offsets.topic.replication.factor", "3".to_owned())));
    }

    #[test]
    fn who_gets_on_is_waited_for_and_who_stands_still_is_not() {
        let mut patience = Patience::new(100, 60);
        assert_eq!(patience.until(100, 0), 160);
        assert_eq!(patience.until(150, 1), 210);
        assert_eq!(patience.until(200, 1), 210);
        assert_eq!(patience.until(209, 0), 210);
        assert_eq!(patience.until(209, 2), 269);
    }
}
