//! Large groups compute one assignment for many joins and leaves.

use super::super::batching::SMALL_GROUP_MAX;
use super::*;
use crate::groups::capacity::{ENTRY_BYTES, Growth};
use std::cell::Cell;
use std::collections::BTreeSet;

/// Counts lookups by name. Every pass over all members, for the metadata hash or for an assignment,
/// makes one.
struct Counted<'a>(&'a Catalog, Cell<usize>);

impl Topics for Counted<'_> {
    fn by_name(&self, name: &str) -> Option<(Uuid, i32)> {
        self.1.set(self.1.get() + 1);
        self.0.by_name(name)
    }

    fn by_id(&self, id: Uuid) -> Option<(&str, i32)> {
        self.0.by_id(id)
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        self.0.names()
    }
}

const PARTITIONS: usize = 400;

fn consumer(number: usize) -> Consumer {
    Consumer::new(&format!("member-{number:04}"), &["t"])
}

fn join(table: &mut Table, numbers: std::ops::Range<usize>) -> Vec<Consumer> {
    let mut consumers: Vec<_> = numbers.map(consumer).collect();
    consumers.iter_mut().for_each(|consumer| consumer.join(table).expect("it is admitted"));
    consumers
}

/// A stable group that is just large enough for batching, at the start of an interval.
fn large_group() -> (Table, Vec<Consumer>) {
    let mut table = Table::new();
    table.grow("t", PARTITIONS.try_into().expect("it is small"));
    let mut consumers = join(&mut table, 0..SMALL_GROUP_MAX + 1);
    settle(&mut table, &mut consumers.iter_mut().collect::<Vec<_>>());
    (table, consumers)
}

fn assignments(table: &Table) -> usize {
    table.log.iter().filter(|change| matches!(change, Change::AssignmentEpoch(_))).count()
}

#[test]
fn joins_within_the_interval_share_one_assignment() {
    let (mut table, mut consumers) = large_group();
    assert_eq!(
        assignments(&table),
        consumers.len(),
        "while the group is small, every join has its own"
    );
    let (before, epoch) = (assignments(&table), table.group.assignment_epoch());
    let late = join(&mut table, consumers.len()..PARTITIONS / 2);
    assert!(late.iter().all(|consumer| (consumer.epoch, consumer.count()) == (epoch, 0)));
    consumers.extend(late);
    settle(&mut table, &mut consumers.iter_mut().collect::<Vec<_>>());
    assert_eq!((assignments(&table), table.group.state()), (before, State::Assigning));

    table.pass(INTERVAL.as_secs());
    settle(&mut table, &mut consumers.iter_mut().collect::<Vec<_>>());
    assert_eq!((assignments(&table), table.group.state()), (before + 1, State::Stable));
    assert!(consumers.iter().all(|consumer| consumer.count() == 2));
}

#[test]
fn a_delayed_join_or_leave_makes_no_pass_over_the_members() {
    let (table, consumers) = large_group();
    let topics = Counted(&table.catalog, Cell::new(0));
    let ctx = Context { topics: &topics, ..table.context() };
    let (joined, _) = table
        .group
        .plan_heartbeat(&consumer(PARTITIONS).heartbeat, INTERVAL, ctx)
        .expect("it is admitted");
    let left = table.group.plan_leave(&consumers[0].leave(), ctx).expect("a member");
    assert_eq!(topics.1.get(), 0);
    let next = Change::Epoch(Some(Epoch { epoch: table.group.epoch() + 1, ..table.group.epoch }));
    assert!(joined.contains(&next) && left.contains(&next));
}

#[test]
fn changes_of_topics_and_subscriptions_are_assigned_at_once() {
    let (mut table, mut consumers) = large_group();
    let mut of_another_topic = Consumer::new("other", &["u"]);
    of_another_topic.join(&mut table).expect("it is admitted");
    assert_eq!(of_another_topic.owned, owned(U, &[0, 1]));

    table.grow("u", 3);
    of_another_topic.tell(&mut table).expect("a member");
    assert_eq!(of_another_topic.owned, owned(U, &[0, 1, 2]));

    settle(&mut table, &mut consumers.iter_mut().collect::<Vec<_>>());
    let unsubscribe = Heartbeat {
        topics: Some(BTreeSet::new()),
        owned: Some(consumers[0].owned.clone()),
        ..consumers[0].short()
    };
    assert_eq!(table.send(&unsubscribe).expect("a member").assignment, Some(PartitionSet::new()));
}

#[test]
fn a_classic_member_joins_at_the_group_epoch() {
    let (mut table, _) = large_group();
    let heartbeat_result = table
        .send(&Heartbeat { classic: Some(Classic::default()), ..consumer(PARTITIONS).heartbeat })
        .expect("it is admitted");
    assert_eq!(heartbeat_result.epoch, table.group.epoch());
}

#[test]
fn a_new_coordinator_computes_a_delayed_assignment_at_once() {
    let (mut table, _) = large_group();
    let mut late = join(&mut table, PARTITIONS..PARTITIONS + 1).remove(0);
    table.group = Group::default();
    table.log.iter().for_each(|change| table.group.replay(change));
    table.group.resume(table.now.at, &table.config);
    late.tell(&mut table).expect("a member");
    assert_eq!(late.epoch, table.group.epoch());
}

#[test]
fn a_join_leaves_room_for_the_partitions_of_members_that_left() {
    let (mut table, consumers) = large_group();
    join(&mut table, PARTITIONS..PARTITIONS + 1);
    let growth = |table: &Table| {
        let (changes, _) = table
            .group
            .plan_heartbeat(&consumer(PARTITIONS + 1).heartbeat, INTERVAL, table.context())
            .expect("it is admitted");
        let Growth::Members(bytes) = table.group.growth("g", &changes) else {
            panic!("a join adds a member")
        };
        bytes
    };
    let (before, unassigned) = (growth(&table), consumers[0].count());
    table.leave(&consumers[0].leave()).expect("a member");
    assert!(unassigned > 0);
    assert_eq!(growth(&table), before + unassigned * ENTRY_BYTES);
}
