//! Your own application on a simulated cluster, from an ordinary `#[test]`.
//!
//! A [`World`] is a cluster whose nodes crash, lose power, are cut off and run on bad disks, as its
//! seed decides, and the processes of an application that speaks to it. Those crash, too, and start
//! anew with nothing but what was kept for them outside. Time is virtual, and everything runs on
//! the thread of the test: the same seed gives the same run. Nothing that a cluster acknowledged is
//! lost; what an application makes of that is its own affair, and what is tested.
//!
//! ```
//! use crate::app::{Process, World, seeds};
//! use std::cell::RefCell;
//! use std::rc::Rc;
//!
//! async fn greet(it: Process) {
//!     let producer = it.producer();
//!     while producer.send("greetings", None, "hello").await.is_err() {}
//! }
//!
//! async fn listen(it: Process, heard: Rc<RefCell<Vec<String>>>) {
//!     let mut consumer = it.consumer("listeners");
//!     consumer.subscribe(&["greetings"]);
//!     loop {
//!         for record in consumer.poll().await.expect("nothing is deleted here") {
//!             heard.borrow_mut().push(record.text());
//!         }
//!         // A commit that fails is made up for by the next one, or by reading again.
//!         consumer.commit().await.ok();
//!     }
//! }
//!
//! for seed in seeds(0..2) {
//!     let heard = Rc::new(RefCell::new(Vec::new()));
//!     let kept = heard.clone();
//!     World::new(seed)
//!         .topic("greetings", 1)
//!         .process("greeter", greet)
//!         .process("listener", move |it| listen(it, kept.clone()))
//!         .run_until(|| !heard.borrow().is_empty())
//!         .unwrap();
//! }
//! ```

pub use crate::plan::current::Fault;
pub use crate::run::Ended;
pub use crate::world::process::{
    Consumer, Process, Producer, Received, ShareConsumer, TransactionalProducer,
};

use crate::cluster::mesh::Mesh;
use crate::plan::LOAD;
use crate::plan::SECOND;
use crate::plan::current::Plan;
use crate::run::{Apps, run_apps};
use crate::workload::admin::{AdminActor, NewTopic};
use crate::workload::script::{Script, ScriptActor};
use crate::workload::{Book, topics_made};
use crate::world::actor::BoxedActor;
use crate::world::actor::ClientId;
use crate::world::process::{Main, Supervisor};
use klamm_protocol::collections::SharedSort as _;
use std::cell::Cell;
use std::future::Future;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// Names the one seed that [`seeds`] gives.
const SEED_VARIABLE: &str = "KLAMM_SEED";
/// The applications' numbers among the clients of a run.
const FIRST: u32 = 10;

/// A cluster, and the application that is to be tried on it.
pub struct World {
    seed: u64,
    brokers: u32,
    has_faults: bool,
    /// The test's own, with their times in ns.
    faults: Vec<(u64, Fault)>,
    topics: Vec<(String, u32)>,
    /// Each with its group and its value.
    group_configs: Vec<[String; 3]>,
    processes: Vec<(String, Main)>,
}

impl World {
    /// Three brokers, for which `seed` decides everything.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            brokers: 3,
            has_faults: true,
            faults: Vec::new(),
            topics: Vec::new(),
            group_configs: Vec::new(),
            processes: Vec::new(),
        }
    }

    /// So many nodes.
    ///
    /// # Panics
    /// If there are none.
    #[must_use]
    pub fn nodes(self, count: u32) -> Self {
        assert!(count > 0, "a cluster needs at least one node");
        Self { brokers: count, ..self }
    }

    /// Nothing goes wrong by chance, and no process crashes.
    #[must_use]
    pub fn without_faults(self) -> Self {
        Self { has_faults: false, ..self }
    }

    /// This fault strikes at that time since the world began, beside those of the seed, or after
    /// `without_faults` alone; the seed says which node. Nobody keeps it from being more than a
    /// cluster can bear, as a disk that is lost with the last copy.
    ///
    /// # Panics
    /// If that is not within the first 32 seconds: after those the cluster is healed.
    #[must_use]
    pub fn inject(mut self, at: Duration, fault: Fault) -> Self {
        assert!(
            at < Duration::from_nanos(LOAD),
            "a fault at {} s would never be injected: schedule it within the first {} s",
            at.as_secs_f64(),
            LOAD / SECOND
        );
        self.faults.push((at.as_nanos() as u64, fault));
        self
    }

    /// A topic of so many partitions, on up to three brokers. It is there before any process
    /// starts.
    #[must_use]
    pub fn topic(mut self, name: &str, partitions: u32) -> Self {
        self.topics.push((name.to_owned(), partitions));
        self
    }

    /// A config of a group, such as `share.auto.offset.reset`. Every broker has it before any
    /// process starts.
    #[must_use]
    pub fn group_config(mut self, group: &str, key: &str, value: &str) -> Self {
        self.group_configs.push([group, key, value].map(str::to_owned));
        self
    }

    /// A process of the application: `main` is called at each of its starts. It starts anew after a
    /// crash, and not any more once `main` has returned.
    #[must_use]
    pub fn process<F>(mut self, name: &str, main: impl Fn(Process) -> F + 'static) -> Self
    where
        F: Future<Output = ()> + 'static,
    {
        self.processes.push((name.to_owned(), Box::new(move |it| Box::pin(main(it)))));
        self
    }

    /// Lets faults strike for about half a minute of the world's time, heals the cluster, and goes
    /// on until `is_done`; then for ten seconds more, so that what comes late has come.
    ///
    /// # Errors
    /// In words: within five minutes after everything was healed it was not done, or the cluster
    /// broke a rule of its own.
    pub fn run_until(self, is_done: impl Fn() -> bool) -> Result<Ended, String> {
        let plan = self.plan();
        let at: Vec<_> = plan.brokers().map(Mesh::address).collect();
        let book = Book::default();
        let topic = |(name, partitions): &(String, u32)| NewTopic {
            name: name.clone(),
            partitions: *partitions,
            replication: plan.replication,
            configs: vec![("min.insync.replicas", plan.min_isr.to_string())],
        };
        let admin: BoxedActor = Box::new(AdminActor::new(
            at.clone(),
            self.topics.iter().map(topic).collect(),
            book.clone(),
        ));
        let mut clients = vec![(ClientId(FIRST - 1), admin)];
        let is_configured = Rc::new(Cell::new(self.group_configs.is_empty()));
        if !is_configured.get() {
            let (brokers, done) = (plan.brokers().collect(), is_configured.clone());
            let script = ScriptActor::new(&book, Duration::from_secs(3), |script| {
                configure_groups(script, brokers, self.group_configs, done)
            });
            clients.push((ClientId(FIRST - 2), Box::new(script)));
        }
        let crashes_until = if self.has_faults { plan.load } else { 0 };
        for (id, (name, main)) in (FIRST..).zip(self.processes) {
            let (has_topics, is_configured) = (topics_made(&book), is_configured.clone());
            let may_start = Box::new(move || has_topics() && is_configured.get());
            clients.push((
                ClientId(id),
                Box::new(Supervisor::new(
                    &name,
                    main,
                    (self.seed, crashes_until),
                    at.clone(),
                    may_start,
                )),
            ));
        }
        run_apps(plan, Apps { clients, is_done: &is_done }).and_then(|ended| {
            match book.borrow().violations.first() {
                Some(what) => Err(what.clone()),
                None => Ok(ended),
            }
        })
    }

    /// The general plan, without those who change topics and voters, and without groups: they are
    /// the simulator's own, and check what they do.
    fn plan(&self) -> Plan {
        let mut plan = Plan::general(self.seed).on(self.brokers);
        (plan.trim, plan.operator, plan.reassign, plan.minimum, plan.move_dirs, plan.quorum) =
            (None, None, None, None, None, None);
        (plan.groups, plan.idles, plan.tiering) = (Vec::new(), false, None);
        plan.faults.retain(|(_, fault)| {
            self.has_faults && (!fault.takes_a_disk() || matches!(fault, Fault::Wipe { .. }))
        });
        if !self.has_faults {
            (plan.relay, plan.metadata, plan.compaction, plan.patience, plan.fetchers) =
                (0, None, None, None, None);
        }
        // Where it takes an operator to say who leads, records may be lost.
        if plan.may_strand() {
            plan.faults.retain(|(_, fault)| !fault.takes_a_disk());
        }
        plan.faults.extend(&self.faults);
        plan.faults.shared_sort_by_key(|(at, _)| *at);
        plan
    }
}

async fn configure_groups(
    script: Script,
    brokers: Vec<u32>,
    configs: Vec<[String; 3]>,
    done: Rc<Cell<bool>>,
) {
    for (node, [group, key, value]) in
        brokers.iter().flat_map(|node| configs.iter().map(move |config| (*node, config)))
    {
        while script.require_group_configs(node, group, &[(key, value)]).await.is_err() {
            script.sleep(Duration::from_millis(100)).await;
        }
    }
    done.set(true);
}

/// The seeds to try, one after the other. A test that fails is told which it was, and how to run it
/// alone: `KLAMM_SEED=7 cargo test`.
#[must_use]
pub fn seeds(range: Range<u64>) -> Seeds {
    let only = std::env::var(SEED_VARIABLE).ok().map(|seed| {
        seed.parse().unwrap_or_else(|_| panic!("{SEED_VARIABLE} must be a number, but is `{seed}`"))
    });
    Seeds { range: only.map_or(range, |only| only..only + 1), last: None }
}

/// Those seeds.
#[derive(Debug)]
pub struct Seeds {
    range: Range<u64>,
    last: Option<u64>,
}

impl Iterator for Seeds {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        self.last = self.range.next();
        self.last
    }
}

impl Drop for Seeds {
    fn drop(&mut self) {
        if let Some(seed) = self.last.filter(|_| std::thread::panicking()) {
            eprintln!(
                "failed with seed {seed}; to run only this seed: {SEED_VARIABLE}={seed} cargo \
                 test TEST_NAME"
            );
        }
    }
}
