//! Measures how long a rolling deployment pauses consumption, in simulated time, for each rebalance
//! protocol. Under continuous traffic, each member of a group in turn is closed cleanly and
//! restarted a second later. The results are in `docs/guide/applications.md`.

use klamm_core::client::assign::Assignor;
use klamm_core::client::consumer::{GroupConfig, Protocol};
use klamm_core::id::{Offset, PartitionIndex};
use klamm_sim::app::{Consumer, Process, World};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

const PARTITIONS: usize = 6;
const MEMBERS: u32 = 3;
/// Enough keys to cover all partitions.
const KEYS: u32 = 24;
/// The interval between two records with the same key.
const SEND_INTERVAL: Duration = Duration::from_millis(150);
/// When the first member is stopped, and the interval between members.
const FIRST_RESTART: Duration = Duration::from_secs(12);
const RESTART_INTERVAL: Duration = Duration::from_secs(12);
const DOWNTIME: Duration = Duration::from_secs(1);
/// A longer gap between two records of a partition counts as a pause.
const MIN_PAUSE: Duration = Duration::from_millis(500);

/// The times of all deliveries of each record.
type Deliveries = Rc<RefCell<BTreeMap<(PartitionIndex, Offset), Vec<Duration>>>>;

/// The configuration of a group's members.
#[derive(Clone, Copy)]
struct Setup {
    name: &'static str,
    assignor: Option<Assignor>,
    is_static: bool,
}

/// The result of one deployment.
#[derive(Debug, PartialEq, Eq)]
struct Cost {
    /// The longest pause of any partition.
    longest: Duration,
    /// The sum of the pauses of all partitions.
    total: Duration,
    /// The number of redelivered records.
    redelivered: usize,
}

impl Setup {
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

async fn write(process: Process) {
    let producer = process.producer();
    loop {
        for key in 0..KEYS {
            producer
                .send("topic", Some(&key.to_string()), "")
                .await
                .expect("the run has no faults");
        }
        process.sleep(SEND_INTERVAL).await;
    }
}

async fn read(process: &Process, consumer: &mut Consumer, deliveries: &Deliveries) {
    for record in consumer.poll().await.expect("the records can be read") {
        deliveries
            .borrow_mut()
            .entry((record.part.partition, record.record.offset))
            .or_default()
            .push(process.elapsed());
    }
}

async fn member(process: Process, number: u32, setup: Setup, deliveries: Deliveries) {
    let start = || {
        let mut consumer = process.consumer_with(|config| config.group = Some(setup.group(number)));
        consumer.subscribe(&["topic"]);
        consumer
    };
    let mut consumer = start();
    while process.elapsed() < FIRST_RESTART + RESTART_INTERVAL * number {
        read(&process, &mut consumer, &deliveries).await;
    }
    consumer.close().await;
    process.sleep(DOWNTIME).await;
    let mut consumer = start();
    loop {
        read(&process, &mut consumer, &deliveries).await;
    }
}

fn deploy(setup: Setup) -> Cost {
    let deliveries = Deliveries::default();
    let end = FIRST_RESTART + RESTART_INTERVAL * MEMBERS;
    let mut world =
        World::new(1).without_faults().topic("topic", PARTITIONS as u32).process("writer", write);
    for number in 0..MEMBERS {
        let deliveries = deliveries.clone();
        world = world.process(&format!("member {number}"), move |process| {
            member(process, number, setup, deliveries.clone())
        });
    }
    world
        .run_until(|| deliveries.borrow().values().last().is_some_and(|at| at[0] > end))
        .expect("the run has no faults");
    cost(&deliveries.borrow())
}

fn cost(deliveries: &BTreeMap<(PartitionIndex, Offset), Vec<Duration>>) -> Cost {
    let mut pauses: Vec<Duration> = Vec::new();
    let mut parts = BTreeSet::new();
    let records: Vec<_> = deliveries.iter().collect();
    for pair in records.windows(2) {
        let [((part, offset), before), ((next_part, next), after)] = pair else {
            unreachable!("windows of two")
        };
        if part != next_part {
            continue;
        }
        assert_eq!(next.0, offset.0 + 1, "the group skipped a record");
        parts.insert(*part);
        // Ignore the time before the first restart, while the group is forming.
        pauses.extend(
            after[0]
                .checked_sub(before[0])
                .filter(|pause| after[0] > FIRST_RESTART && *pause > MIN_PAUSE),
        );
    }
    assert_eq!(parts.len(), PARTITIONS);
    Cost {
        longest: pauses.iter().copied().max().unwrap_or_default(),
        total: pauses.iter().sum(),
        redelivered: deliveries.values().map(|times| times.len() - 1).sum(),
    }
}

fn main() {
    let setup = |name, assignor, is_static| Setup { name, assignor, is_static };
    let setups = [
        setup("classic, range", Some(Assignor::Range), false),
        setup("classic, cooperative-sticky", Some(Assignor::CooperativeSticky), false),
        setup("classic, range, static members", Some(Assignor::Range), true),
        setup("consumer (KIP-848)", None, false),
        setup("consumer (KIP-848), static members", None, true),
    ];
    for setup in setups {
        let Cost { longest, total, redelivered } = deploy(setup);
        println!(
            "{:36} longest pause {:5} ms, total {:6} ms, {redelivered} redelivered",
            setup.name,
            longest.as_millis(),
            total.as_millis()
        );
    }
}
