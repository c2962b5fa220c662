//! Test your own application against a simulated cluster, from an ordinary `#[test]`.
//!
//! A [`World`] consists of a cluster and the processes of your application. A seed determines when
//! nodes crash, lose power, are partitioned from the network or have disk errors. Your processes
//! crash too, and restart with only the state that is stored outside them.
//!
//! Time is simulated and everything runs on the test's thread, so the same seed always gives the
//! same run. The cluster never loses an acknowledged write. The test checks whether your
//! application stays correct given that guarantee.
//!
//! ```
//! use klamm_sim::app::{Process, World, seeds};
//! use std::cell::RefCell;
//! use std::rc::Rc;
//!
//! async fn greet(process: Process) {
//!     let producer = process.producer();
//!     while producer.send("greetings", None, "hello").await.is_err() {}
//! }
//!
//! async fn listen(process: Process, received: Rc<RefCell<Vec<String>>>) {
//!     let mut consumer = process.consumer("listeners");
//!     consumer.subscribe(&["greetings"]);
//!     loop {
//!         for record in consumer.poll().await.expect("nothing is deleted here") {
//!             received.borrow_mut().push(record.text());
//!         }
//!         // After a failed commit, the next one succeeds or the records are read again.
//!         consumer.commit().await.ok();
//!     }
//! }
//!
//! for seed in seeds(0..2) {
//!     let received = Rc::new(RefCell::new(Vec::new()));
//!     let shared = received.clone();
//!     World::new(seed)
//!         .topic("greetings", 1)
//!         .process("greeter", greet)
//!         .process("listener", move |process| listen(process, shared.clone()))
//!         .run_until(|| !received.borrow().is_empty())
//!         .unwrap();
//! }
//! ```

pub use crate::plan::Fault;
pub use crate::run::Ended;
pub use crate::world::process::{
    Consumer, Process, Producer, Received, ShareConsumer, TransactionalProducer,
};

use crate::cluster::mesh::Mesh;
use crate::plan::LOAD;
use crate::plan::Plan;
use crate::plan::SECOND;
use crate::run::{Apps, run_apps};
use crate::workload::admin::{self, NewTopic};
use crate::workload::script::{Script, ScriptActor};
use crate::workload::{SharedState, topics_created};
use crate::world::actor::ClientId;
use crate::world::process::{MainFn, Supervisor};
use klamm_protocol::collections::SharedSort as _;
use std::cell::Cell;
use std::future::Future;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// The environment variable that restricts [`seeds`] to one seed.
const SEED_VARIABLE: &str = "KLAMM_SEED";
/// The client id of the application's first process.
const FIRST_CLIENT_ID: u32 = 10;

/// A simulated cluster and the application to test on it.
pub struct World {
    seed: u64,
    brokers: u32,
    has_random_faults: bool,
    /// Faults added with `inject`, with their times in ns.
    faults: Vec<(u64, Fault)>,
    topics: Vec<(String, u32)>,
    /// Group, key and value.
    group_configs: Vec<[String; 3]>,
    processes: Vec<(String, MainFn)>,
}

impl World {
    /// Creates a cluster of three nodes. `seed` determines its configuration, faults and timing.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            brokers: 3,
            has_random_faults: true,
            faults: Vec::new(),
            topics: Vec::new(),
            group_configs: Vec::new(),
            processes: Vec::new(),
        }
    }

    /// Sets the number of nodes.
    ///
    /// # Panics
    /// If `count` is 0.
    #[must_use]
    pub fn nodes(self, count: u32) -> Self {
        assert!(count > 0, "a cluster needs at least one node");
        Self { brokers: count, ..self }
    }

    /// Disables random faults and process crashes. Faults added with [`inject`](Self::inject) still
    /// occur.
    #[must_use]
    pub fn without_faults(self) -> Self {
        Self { has_random_faults: false, ..self }
    }

    /// Injects `fault` at time `at` after the start of the run, in addition to any random faults.
    /// The seed chooses the node.
    ///
    /// There is no check that the cluster can tolerate the fault: it may, for example, destroy the
    /// disk that holds the last replica.
    ///
    /// # Panics
    /// If `at` is not within the first 32 seconds, after which the cluster is healed.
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

    /// Adds a topic with a replication factor of up to 3. It is created before any process starts.
    #[must_use]
    pub fn topic(mut self, name: &str, partitions: u32) -> Self {
        self.topics.push((name.to_owned(), partitions));
        self
    }

    /// Sets a group config, such as `share.auto.offset.reset`. Every broker has applied it before
    /// any process starts.
    #[must_use]
    pub fn group_config(mut self, group: &str, key: &str, value: &str) -> Self {
        self.group_configs.push([group, key, value].map(str::to_owned));
        self
    }

    /// Adds a process to the application. `main` is called each time the process starts. The
    /// process is restarted after a crash, but not after `main` has returned.
    #[must_use]
    pub fn process<F>(mut self, name: &str, main: impl Fn(Process) -> F + 'static) -> Self
    where
        F: Future<Output = ()> + 'static,
    {
        self.processes.push((name.to_owned(), Box::new(move |process| Box::pin(main(process)))));
        self
    }

    /// Runs the simulation. Injects faults for about 30 seconds of simulated time, heals the
    /// cluster, and continues until `is_done` returns true. Then runs for ten more seconds, so that
    /// late effects are visible too.
    ///
    /// # Errors
    /// Returns a description of the failure if `is_done` is still false five minutes after the
    /// cluster was healed, or if the cluster violated one of its invariants.
    pub fn run_until(self, is_done: impl Fn() -> bool) -> Result<Ended, String> {
        let plan = self.plan();
        let addresses: Vec<_> = plan.brokers().map(Mesh::address).collect();
        let workload = SharedState::default();
        let topic = |(name, partitions): &(String, u32)| NewTopic {
            name: name.clone(),
            partitions: *partitions,
            replication: plan.replication,
            configs: vec![("min.insync.replicas", plan.min_isr.to_string())],
        };
        let admin = admin::client(&addresses, self.topics.iter().map(topic).collect(), &workload);
        let mut clients = vec![(ClientId(FIRST_CLIENT_ID - 1), admin)];
        let is_configured = Rc::new(Cell::new(self.group_configs.is_empty()));
        if !is_configured.get() {
            let (brokers, done) = (plan.brokers().collect(), is_configured.clone());
            let script = ScriptActor::new(&workload, Duration::from_secs(3), |script| {
                configure_groups(script, brokers, self.group_configs, done)
            });
            clients.push((ClientId(FIRST_CLIENT_ID - 2), Box::new(script)));
        }
        let crashes_until = if self.has_random_faults { plan.load } else { 0 };
        for (id, (name, main)) in (FIRST_CLIENT_ID..).zip(self.processes) {
            let has_topics = topics_created(&workload);
            let is_configured = is_configured.clone();
            let can_start = Box::new(move || has_topics() && is_configured.get());
            let supervisor = Supervisor::new(
                &name,
                main,
                (self.seed, crashes_until),
                addresses.clone(),
                can_start,
            );
            clients.push((ClientId(id), Box::new(supervisor)));
        }
        let ended = run_apps(plan, Apps { clients, is_done: &is_done })?;
        let violation = workload.borrow().violations.first().cloned();
        violation.map_or(Ok(ended), Err)
    }

    /// The general plan without the clients that change topics and voters, and without consumer
    /// groups. Those belong to the simulator's own workload and check their own results.
    fn plan(&self) -> Plan {
        let mut plan = Plan::general(self.seed).on(self.brokers);
        plan.trim = None;
        plan.operator = None;
        plan.security = None;
        plan.has_small_limits = false;
        plan.prefers_defaults = false;
        plan.reassign = None;
        plan.min_isr_change_interval = None;
        plan.move_dirs = None;
        plan.quorum = None;
        plan.tiering = None;
        plan.groups.clear();
        plan.idles = false;
        plan.faults.retain(|(_, fault)| {
            self.has_random_faults
                && (!fault.destroys_disk() || matches!(fault, Fault::Wipe { .. }))
        });
        if !self.has_random_faults {
            plan.relay = 0;
            plan.metadata = None;
            plan.compaction = None;
            plan.quorum_timeouts = None;
            plan.fetchers = None;
        }
        // Records may be lost if a partition needs an operator to elect its leader.
        if plan.may_lose_all_leaders() {
            plan.faults.retain(|(_, fault)| !fault.destroys_disk());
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
    for node in brokers {
        for [group, key, value] in &configs {
            while script.require_group_configs(node, group, &[(key, value)]).await.is_err() {
                script.sleep(Duration::from_millis(100)).await;
            }
        }
    }
    done.set(true);
}

/// Iterates over the seeds in `range`, or only over the seed in `KLAMM_SEED` if that is set. If the
/// test panics, prints the current seed and how to rerun it: `KLAMM_SEED=7 cargo test`.
///
/// # Panics
/// If `KLAMM_SEED` is not a number.
#[must_use]
pub fn seeds(range: Range<u64>) -> Seeds {
    let only = std::env::var(SEED_VARIABLE).ok().map(|seed| {
        seed.parse().unwrap_or_else(|_| panic!("{SEED_VARIABLE} must be a number, but is `{seed}`"))
    });
    Seeds { range: only.map_or(range, |only| only..only + 1), last: None }
}

/// The iterator returned by [`seeds`].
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
