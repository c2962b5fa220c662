//! Typical applications, each in a correct version and in one with a common mistake. A run must
//! expose the mistake and pass the correct version. They are also examples of application tests:
//! see `klamm_sim::app`.

use klamm_core::client::share::Acknowledgement;
use klamm_sim::app::{Fault, Process, World, seeds};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// The number of orders or payments that are made while faults are injected.
const COUNT: u32 = 150;
const PAUSE: Duration = Duration::from_millis(180);

/// A database table, which outlives the processes that use it.
type Table<T> = Rc<RefCell<T>>;

/// Publishes rows 0 to `COUNT`, and records its progress in the database. After a crash it sends
/// the last row again.
async fn publish(process: Process, topic: &'static str, next: Rc<Cell<u32>>) {
    let producer = process.producer();
    while next.get() < COUNT {
        let row = next.get().to_string();
        if producer.send(topic, Some(&row), &row).await.is_ok() {
            process.sleep(PAUSE).await;
            next.set(next.get() + 1);
        }
    }
}

/// Commits what it has shipped.
async fn ship_and_commit(process: Process, shipped: Table<BTreeSet<String>>) {
    let mut consumer = process.consumer("shipping");
    consumer.subscribe(&["orders"]);
    loop {
        for order in consumer.poll().await.expect("the orders can be read") {
            process.sleep(Duration::from_millis(20)).await;
            shipped.borrow_mut().insert(order.text());
        }
        // A consumer that is removed from the group meanwhile ships some orders again.
        consumer.commit().await.ok();
    }
}

/// Commits before it ships. After a crash in between, the order is never shipped.
async fn commit_and_ship(process: Process, shipped: Table<BTreeSet<String>>) {
    let mut consumer = process.consumer("shipping");
    consumer.subscribe(&["orders"]);
    loop {
        let orders = consumer.poll().await.expect("the orders can be read");
        consumer.commit().await.ok();
        for order in orders {
            process.sleep(Duration::from_millis(20)).await;
            shipped.borrow_mut().insert(order.text());
        }
    }
}

/// Whether every order is shipped.
fn ships_all<F: Future<Output = ()> + 'static>(
    seed: u64,
    ship: fn(Process, Table<BTreeSet<String>>) -> F,
) -> Result<(), String> {
    let next = Rc::new(Cell::new(0));
    let shipped = Table::<BTreeSet<String>>::default();
    let (sold, kept) = (next.clone(), shipped.clone());
    let world = World::new(seed)
        .topic("orders", 2)
        .process("shop", move |process| publish(process, "orders", sold.clone()))
        .process("shipping", move |process| ship(process, kept.clone()));
    world.run_until(|| shipped.borrow().len() == COUNT as usize).map(drop)
}

#[test]
fn committing_before_processing_skips_records() {
    for seed in seeds(0..3) {
        ships_all(seed, ship_and_commit).unwrap();
    }
    let found = (5..25).find_map(|seed| ships_all(seed, commit_and_ship).err());
    assert!(
        found.as_ref().is_some_and(|what| what.contains("the application has not finished")),
        "{found:?}"
    );
}

/// Ships the orders of a share group. If it `accepts_first`, a crash loses those that it has not
/// shipped yet.
async fn ship_shared(process: Process, shipped: Table<BTreeSet<String>>, accepts_first: bool) {
    let mut consumer = process.share_consumer("shipping", &["orders"]);
    loop {
        let orders = consumer.poll(10).await.expect("the orders can be read");
        if accepts_first {
            consumer.acknowledge(&orders, Acknowledgement::Accept).await.ok();
        }
        for order in &orders {
            process.sleep(Duration::from_millis(100)).await;
            shipped.borrow_mut().insert(
                String::from_utf8_lossy(order.record.payload.value.as_ref().expect("a value"))
                    .into_owned(),
            );
        }
        consumer.acknowledge(&orders, Acknowledgement::Accept).await.ok();
    }
}

#[test]
fn accepting_before_processing_skips_records() {
    let ships_all = |seed, accepts_first| {
        let next = Rc::new(Cell::new(0));
        let shipped = Table::<BTreeSet<String>>::default();
        let world = World::new(seed).topic("orders", 2).group_config(
            "shipping",
            "share.auto.offset.reset",
            "earliest",
        );
        let mut world =
            world.process("shop", move |process| publish(process, "orders", next.clone()));
        for (name, kept) in [("first", shipped.clone()), ("second", shipped.clone())] {
            world = world
                .process(name, move |process| ship_shared(process, kept.clone(), accepts_first));
        }
        world.run_until(|| shipped.borrow().len() == COUNT as usize).map(drop)
    };
    for seed in seeds(0..2) {
        ships_all(seed, false).unwrap();
    }
    assert!(
        (1..21)
            .find_map(|seed| ships_all(seed, true).err())
            .is_some_and(|what| what.contains("the application has not finished"))
    );
}

#[test]
fn a_share_consumer_acquires_no_more_than_it_is_asked_for() {
    let counts = Table::<Vec<_>>::default();
    let work = |process: Process, counts: Table<Vec<_>>| async move {
        for job in (0..12).map(|job| job.to_string()) {
            process.producer().send("jobs", Some(&job), &job).await.unwrap();
        }
        loop {
            let mut consumer = process.share_consumer("workers", &["jobs"]);
            let jobs = consumer.poll(1).await.unwrap();
            consumer.acknowledge(&jobs, Acknowledgement::Accept).await.unwrap();
            counts.borrow_mut().extend(jobs.iter().map(|job| job.count));
            consumer.close().await;
        }
    };
    let world = World::new(1).without_faults().topic("jobs", 6).group_config(
        "workers",
        "share.auto.offset.reset",
        "earliest",
    );
    let seen = counts.clone();
    world
        .process("worker", move |process| work(process, seen.clone()))
        .run_until(|| counts.borrow().len() == 12)
        .unwrap();
    assert_eq!(*counts.borrow(), [1; 12]);
}

/// Charges each payment that is not marked as done, and marks it in the same database transaction.
async fn charge(
    process: Process,
    charged: Table<BTreeMap<String, u32>>,
    done: Table<BTreeSet<String>>,
) {
    let mut consumer = process.consumer("bank");
    consumer.subscribe(&["payments"]);
    loop {
        for payment in consumer.poll().await.expect("the payments can be read") {
            if done.borrow_mut().insert(payment.text()) {
                *charged.borrow_mut().entry(payment.text()).or_default() += 1;
            }
        }
        consumer.commit().await.ok();
    }
}

/// The highest number of charges for one payment. With `is_durable`, completed payments are
/// recorded in the database instead of the process's memory.
fn charges(seed: u64, is_durable: bool) -> u32 {
    let done = Table::<BTreeSet<String>>::default();
    let (next, charged) = (Rc::new(Cell::new(0)), Table::<BTreeMap<String, u32>>::default());
    let (sent, kept) = (next.clone(), charged.clone());
    let world = World::new(seed)
        .topic("payments", 2)
        .process("outbox", move |process| publish(process, "payments", sent.clone()))
        .process("bank", move |process| {
            charge(process, kept.clone(), if is_durable { done.clone() } else { Table::default() })
        });
    world
        .run_until(|| next.get() == COUNT && charged.borrow().len() == COUNT as usize)
        .expect("all are charged");
    charged.borrow().values().copied().max().expect("something was charged")
}

#[test]
fn outbox_duplicates_need_durable_deduplication() {
    let twice = (1..21)
        .find(|seed| charges(*seed, false) > 1)
        .expect("some seed crashes between charging and committing");
    for seed in seeds(0..3).chain([twice]).collect::<BTreeSet<_>>() {
        assert_eq!(charges(seed, true), 1);
    }
}

#[test]
fn a_world_without_faults_has_none_and_is_deterministic() {
    let run = |seed| {
        let next = Rc::new(Cell::new(0));
        let sent = next.clone();
        let world = World::new(seed).nodes(1).without_faults().topic("calm", 1);
        world
            .process("only", move |process| publish(process, "calm", sent.clone()))
            .run_until(|| next.get() == COUNT)
            .unwrap()
    };
    let (one, two) = (run(1), run(2));
    assert_eq!((one.faults, two.faults), (0, 0));
    assert_eq!(one, run(1));
    assert_ne!(one.trace, two.trace);
}

#[test]
fn an_injected_fault_occurs_at_its_time() {
    let next = Rc::new(Cell::new(0));
    let sent_by = Rc::new(Cell::new(Duration::ZERO));
    let (sent, by) = (next.clone(), sent_by.clone());
    let late = move |process: Process| {
        let (sent, by) = (sent.clone(), by.clone());
        async move {
            process.sleep(Duration::from_secs(6)).await;
            process
                .producer()
                .send("late", None, "hello")
                .await
                .expect("it is sent again until the node is back");
            by.set(process.elapsed());
            sent.set(1);
        }
    };
    let world = World::new(1)
        .nodes(1)
        .without_faults()
        .inject(Duration::from_secs(5), Fault::Pause(4_000_000_000));
    let ended = world.topic("late", 1).process("only", late).run_until(|| next.get() == 1).unwrap();
    assert_eq!(ended.faults, 1);
    assert!(
        sent_by.get() >= Duration::from_secs(9),
        "acknowledged at {:?} by a node that was paused",
        sent_by.get()
    );
}

/// Consume, transform, produce: the invoices and the consumer's offsets are committed together.
async fn invoice(process: Process, is_atomic: bool) {
    loop {
        let mut producer = process.transactional_producer("invoicing");
        if producer.ready().await.is_err() {
            continue;
        }
        let mut consumer = process.transactional_consumer("invoicing");
        consumer.subscribe(&["orders"]);
        while let Ok(orders) = consumer.poll().await {
            let Some(offsets) = consumer.offsets() else { break };
            for order in &orders {
                producer.send(
                    "invoices",
                    None,
                    &format!("{} {}", order.part.partition, order.record.offset),
                );
            }
            if producer.commit(is_atomic.then_some(offsets)).await.is_err() {
                break;
            }
            if !is_atomic {
                process.sleep(Duration::from_millis(100)).await;
                consumer.commit().await.ok();
            }
        }
        // After a failure, a new consumer starts from the group's offsets.
        consumer.close().await;
    }
}

/// Notes the offsets at which it sees the invoice of each order.
async fn audit(process: Process, seen: Table<BTreeMap<String, BTreeSet<i64>>>) {
    let mut consumer = process.transactional_consumer("audit");
    consumer.subscribe(&["invoices"]);
    while let Ok(invoices) = consumer.poll().await {
        for invoice in invoices {
            seen.borrow_mut().entry(invoice.text()).or_default().insert(invoice.record.offset.0);
        }
    }
}

/// The most invoices that one order got.
fn invoices(seed: u64, is_atomic: bool) -> usize {
    let (next, seen) = (Rc::new(Cell::new(0)), Table::<BTreeMap<String, BTreeSet<i64>>>::default());
    let (sent, kept) = (next.clone(), seen.clone());
    let world = World::new(seed)
        .topic("orders", 2)
        .topic("invoices", 1)
        .process("shop", move |process| publish(process, "orders", sent.clone()))
        .process("invoicing", move |process| invoice(process, is_atomic))
        .process("audit", move |process| audit(process, kept.clone()));
    let ended = world.run_until(|| next.get() == COUNT && seen.borrow().len() >= COUNT as usize);
    assert!(
        ended.is_ok(),
        "seed {seed}: {} of {} orders are invoiced: {:?}",
        seen.borrow().len(),
        next.get(),
        ended.err()
    );
    seen.borrow().values().map(BTreeSet::len).max().expect("something was invoiced")
}

#[test]
fn output_is_exactly_once_only_if_the_offsets_are_in_its_transaction() {
    let twice = (1..21)
        .find(|seed| invoices(*seed, false) > 1)
        .expect("some process crashes between the two commits");
    for seed in seeds(0..2).chain([twice]).collect::<BTreeSet<_>>() {
        assert_eq!(invoices(seed, true), 1);
    }
}
