//! What a deployment costs those who wait for records: each member of a group is stopped in order
//! and started anew a second later, one after the other, while records come all the time. Measured
//! in simulated time, by the ways in which a group can come to terms. `docs/OPERATIONS.md` has the
//! table.

use klamm_core::client::assign::Assignor;
use klamm_core::client::consumer::{Command, Event, GroupConfig, Protocol};
use klamm_core::id::{Offset, PartitionIndex};
use klamm_sim::app::{Consumer, Process, World};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

const PARTITIONS: usize = 6;
const MEMBERS: u32 = 3;
/// Each of them hits some partition, and together they hit all.
const KEYS: u32 = 24;
/// Between two records of a key.
const PAUSE: Duration = Duration::from_millis(150);
/// When the first member is stopped, and how far apart they are.
const FIRST: Duration = Duration::from_secs(12);
const APART: Duration = Duration::from_secs(12);
const DOWN: Duration = Duration::from_secs(1);
/// Records of a partition come more often than that.
const A_REST: Duration = Duration::from_millis(500);

/// When each record reached the group, as often as it did.
type Seen = Rc<RefCell<BTreeMap<(PartitionIndex, Offset), Vec<Duration>>>>;

/// How the members of a group are set up.
#[derive(Clone, Copy)]
struct How {
    name: &'static str,
    assignor: Option<Assignor>,
    is_static: bool,
}

/// What it came to.
#[derive(Debug, PartialEq, Eq)]
struct Cost {
    /// The longest that a partition rested.
    longest: Duration,
    /// How long all partitions together rested, of what was longer than `A_REST`.
    in_all: Duration,
    /// How many records came again.
    again: usize,
}

impl How {
    fn group(self, member: u32) -> GroupConfig {
        let instance = self.is_static.then(|| format!("member-{member}"));
        let protocol = if self.assignor.is_some() {
            Protocol::Classic
        } else {
            Protocol::Consumer { assignor: None }
        };
        GroupConfig {
            protocol,
            instance,
            assignors: vec![self.assignor.unwrap_or(Assignor::Range)],
            ..GroupConfig::new("group")
        }
    }
}

async fn write(it: Process) {
    let producer = it.producer();
    loop {
        for key in 0..KEYS {
            producer
                .send("topic", Some(&key.to_string()), "")
                .await
                .expect("nothing goes wrong here");
        }
        it.sleep(PAUSE).await;
    }
}

async fn read(it: &Process, consumer: &mut Consumer, seen: &Seen) {
    for record in consumer.poll().await.expect("all can be read") {
        seen.borrow_mut()
            .entry((record.part.partition, record.record.offset))
            .or_default()
            .push(it.elapsed());
    }
}

async fn member(it: Process, number: u32, how: How, seen: Seen) {
    let start = || {
        let mut consumer = it.consumer_with(|config| config.group = Some(how.group(number)));
        consumer.subscribe(&["topic"]);
        consumer
    };
    let mut consumer = start();
    while it.elapsed() < FIRST + APART * number {
        read(&it, &mut consumer, &seen).await;
    }
    consumer.tell(Command::Close);
    while consumer.event().await != Event::Closed {}
    drop(consumer);
    it.sleep(DOWN).await;
    let mut consumer = start();
    loop {
        read(&it, &mut consumer, &seen).await;
    }
}

fn deploy(how: How) -> Cost {
    let seen = Seen::default();
    let end = FIRST + APART * MEMBERS;
    let mut world =
        World::new(1).without_faults().topic("topic", PARTITIONS as u32).process("writer", write);
    for number in 0..MEMBERS {
        let seen = seen.clone();
        world = world
            .process(&format!("member {number}"), move |it| member(it, number, how, seen.clone()));
    }
    world
        .run_until(|| seen.borrow().values().last().is_some_and(|at| at[0] > end))
        .expect("nothing goes wrong here");
    cost(&seen.borrow())
}

fn cost(seen: &BTreeMap<(PartitionIndex, Offset), Vec<Duration>>) -> Cost {
    let mut rests: Vec<Duration> = Vec::new();
    let mut parts = BTreeSet::new();
    let records: Vec<_> = seen.iter().collect();
    for pair in records.windows(2) {
        let [((part, offset), before), ((next_part, next), after)] = pair else {
            unreachable!("windows of two")
        };
        if part != next_part {
            continue;
        }
        assert_eq!(next.0, offset.0 + 1, "the group skipped a record");
        parts.insert(*part);
        // Before the first deployment the group gathers.
        rests.extend(
            after[0].checked_sub(before[0]).filter(|rest| after[0] > FIRST && *rest > A_REST),
        );
    }
    assert_eq!(parts.len(), PARTITIONS);
    Cost {
        longest: rests.iter().copied().max().unwrap_or_default(),
        in_all: rests.iter().sum(),
        again: seen.values().map(|times| times.len() - 1).sum(),
    }
}

fn main() {
    let how = |name, assignor, is_static| How { name, assignor, is_static };
    let ways = [
        how("classic, range", Some(Assignor::Range), false),
        how("classic, cooperative-sticky", Some(Assignor::CooperativeSticky), false),
        how("classic, range, static members", Some(Assignor::Range), true),
        how("consumer (KIP-848)", None, false),
        how("consumer (KIP-848), static members", None, true),
    ];
    for way in ways {
        let Cost { longest, in_all, again } = deploy(way);
        println!(
            "{:36} longest pause {:5} ms, total {:6} ms, {again} redelivered",
            way.name,
            longest.as_millis(),
            in_all.as_millis()
        );
    }
}
