//! One run on the mesh: builds the cluster of a plan, injects its faults under load, and runs the
//! shared phases.

pub(super) mod apps;
mod failover;
mod faults;
pub(super) mod large;
mod reboot;
pub(super) mod scenario;
mod tier;

use crate::check::Oracle;
use crate::check::features::Features;
use crate::cluster::latency::MeshLatency;
use crate::cluster::mesh::kafka_dialect::KafkaDialect;
use crate::cluster::mesh::{Counts, Mesh, NetworkConfig, Step, Swaps};
use crate::cluster::node::{Node, Spec};
use crate::plan::security::{SASL_LISTENER, SASL_PORT};
use crate::plan::{CLUSTER, LOG_DIRS, NODE, SECOND, controller_endpoint, nodes};
use crate::plan::{Fault, Plan};
use crate::report::Recorder;
use crate::report::outcome::{Outcome, RunEnd};
use crate::run::injection::{self, Ledger, OldDisks};
use crate::run::offline;
use crate::workload::SharedState;
use crate::workload::clients;
use crate::world::actor::ClientId;
use crate::world::decisions::{Decider, Subject};
use crate::world::disk::Disk;
use klamm_config::{BrokerConfig, Endpoint, LogDir, Properties};
use klamm_core::broker::io::Level;
use klamm_core::broker::{Broker, Config};
use klamm_explore::show;
use klamm_metadata::quorum::Replica as Voter;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::rng;
use reboot::Reboot;
use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// An action that the runner has scheduled.
#[derive(Clone, Copy, Debug)]
enum Alarm {
    Inject(usize),
    Start(u32),
    EndSlowDisk(u32),
    EndDiskStall(u32, usize),
    FreeSpace(u32),
    RepairDisk(u32),
    Restart(u32, u64),
    EarlyShutdown(u32, u64),
    CorrectConfig(u32),
    Reboot,
    RollBack,
    DumpState,
}

struct Runner {
    mesh: Mesh,
    plan: Plan,
    workload: SharedState,
    /// The history of the non-idempotent producers, which only the broker's own invariants check.
    side: SharedState,
    alarms: SortedMap<u64, Alarm>,
    next_alarm: u64,
    /// By node.
    states: SortedMap<u32, NodeState>,
    violations: Vec<String>,
    healed: bool,
    /// A partition legitimately has no electable replica, so clients are not required to make
    /// progress on the healed cluster.
    is_stranded: bool,
    decider: Decider,
    /// The random stream of the latest fault.
    rng: rng::Rng,
    /// The planned time of the latest fault.
    fault_time: u64,
    /// The time until which a second disk may be lost with a replica that has just moved to it, and
    /// the node's downtime in that case.
    second_disk_loss: Option<(u64, u64)>,
    /// A planned power loss of a broker that is about to rejoin an ISR, or has just rejoined one.
    reboot: Option<Reboot>,
    old_disks: OldDisks,
    /// The faults to inject into the next node that starts.
    at_start: Vec<Fault>,
    /// The mesh's counts when the ledger was last updated.
    counted: Counts,
    /// How long other brokers took to lead the partitions of a crashed broker.
    failover_ns: Option<u64>,
    /// A disk failed before the loss of another one was known, so both replicas of a partition may
    /// leave the ISR and the ELR.
    has_two_losses: bool,
    /// Records events, if a report was requested.
    recorder: Recorder,
    /// Applications that run instead of the usual clients.
    apps: Vec<ClientId>,
}

/// The runner's state for one node.
#[derive(Default)]
struct NodeState {
    is_start_scheduled: bool,
    /// How long the node stays down when it goes down next.
    down: u64,
    /// How often its disk was reformatted.
    formats: u32,
    /// How often its second disk was replaced.
    second_disks: u32,
    ledger: Ledger,
}

impl Plan {
    /// Runs the plan on the mesh. All random decisions come from its seed.
    #[must_use]
    pub fn run(self) -> Outcome {
        let decider = Decider::of_seed(self.seed);
        run_plan(self, &decider, &Recorder::default())
    }
}

/// Runs a plan with the given random decisions, and records its events. Recording does not affect
/// the run.
#[must_use]
pub fn run_plan(plan: Plan, decider: &Decider, recorder: &Recorder) -> Outcome {
    run_with_features(plan, decider, recorder).0
}

pub(crate) fn run_with_features(
    plan: Plan,
    decider: &Decider,
    recorder: &Recorder,
) -> (Outcome, Features) {
    let mut runner = Runner::new(plan, decider.clone(), recorder);
    runner.add_clients();
    runner.load();
    runner.run_phases(async |phases| phases.run().await);
    let features = runner.mesh.oracle().take_features();
    (runner.finish(), features)
}

impl Runner {
    fn new(plan: Plan, decider: Decider, recorder: &Recorder) -> Self {
        let config = NetworkConfig { delay: plan.delay, bytes: plan.codec, ..Default::default() };
        let mut mesh = Mesh::new(
            decider.clone(),
            config,
            Oracle::new(nodes::first_voters(&plan), plan.durability),
        );
        let (mut states, mut old_disks) = (SortedMap::new(), OldDisks::default());
        for node in plan.nodes() {
            mesh.oracle().on_formatted(node, nodes::directory(node));
            let machine = formatted(&plan, &decider, node, 0);
            old_disks.on_formatted(&plan, node, machine.disks(), mesh.oracle());
            mesh.add_node(node, machine);
            states.insert(node, NodeState::default());
        }
        let mut runner = Self {
            mesh,
            workload: SharedState::default(),
            side: SharedState::default(),
            alarms: SortedMap::new(),
            next_alarm: 0,
            states,
            violations: Vec::new(),
            healed: false,
            is_stranded: false,
            rng: decider.rng(Subject::FaultParameters { at: 0 }),
            fault_time: 0,
            second_disk_loss: None,
            reboot: None,
            old_disks,
            at_start: Vec::new(),
            counted: Counts::default(),
            failover_ns: None,
            has_two_losses: false,
            recorder: recorder.clone(),
            apps: Vec::new(),
            plan,
            decider,
        };
        let origin = runner.mesh.client_now().wall;
        injection::enable_checks(runner.mesh.oracle(), &runner.plan, &runner.workload, origin);
        if let Some(dialect) = KafkaDialect::of(&runner.plan) {
            runner.mesh.use_kafka_dialect(dialect);
        }
        runner.mesh.record(recorder.clone());
        recorder.record(|recording| recording.register_workloads([&runner.workload, &runner.side]));
        runner.mesh.set_swaps(Swaps::of_plan(&runner.plan, runner.decider.clone()));
        runner.plan.nodes().for_each(|node| runner.publish_directory_id(node, 0));
        if runner.plan.faults.iter().any(|(_, fault)| *fault == Fault::Relocate) {
            // Otherwise the first address that a node gives up would be its host name.
            runner.plan.nodes().for_each(|node| runner.mesh.relocate(node));
        }
        runner.plan.nodes().for_each(|node| runner.mesh.start(node));
        let faults = runner.plan.faults.clone();
        for (at, (time, _)) in faults.iter().enumerate() {
            runner.alarm(*time, Alarm::Inject(at));
        }
        if let Some(at) = runner.plan.look_at {
            runner.alarm(at, Alarm::DumpState);
        }
        runner
    }

    fn add_clients(&mut self) {
        let initial = clients::initial(
            &self.plan,
            &self.addresses(),
            &self.workload,
            &self.side,
            &self.decider,
        );
        initial.into_iter().for_each(|(id, actor)| self.mesh.add_actor(id, actor));
    }

    /// Gives the operators the node's directory id after `formats` reformats.
    fn publish_directory_id(&mut self, node: u32, formats: u32) {
        let (mut workload, id) = (self.workload.borrow_mut(), BrokerId(node as i32));
        workload.disks.insert(id, nodes::metadata_directory(node, formats));
        if formats > 0 {
            workload.replaced.insert(id);
        }
    }

    /// The nodes' addresses for clients.
    fn addresses(&self) -> Vec<Address> {
        self.plan.brokers().map(Mesh::address).collect()
    }

    fn alarm(&mut self, at: u64, alarm: Alarm) {
        self.alarms.insert(self.next_alarm, alarm);
        self.mesh.call_at(at, self.next_alarm);
        self.next_alarm += 1;
    }

    // --- phases ---

    fn load(&mut self) {
        let until = self.plan.load;
        while self.mesh.now() < until && self.step(until) {}
    }

    /// Processes one event. Returns false if none is due before `limit`, or when a violation ends
    /// the run.
    fn step(&mut self, limit: u64) -> bool {
        match self.mesh.step(limit) {
            Step::Idle if self.mesh.has_no_events() => {
                let nodes: Vec<String> =
                    self.plan.nodes().map(|node| self.mesh.node(node).describe()).collect();
                self.violations.push(format!(
                    "the simulation has no more events to run: {}",
                    show::list(nodes)
                ));
                return false;
            }
            Step::Idle => return false,
            Step::Event => {}
            Step::Opened(node) => {
                // A second directory that has no space to replay its journal stays offline until
                // the operator restarts the node.
                let opened = self.mesh.node(node);
                let is_offline = opened
                    .broker()
                    .is_some_and(|broker| !broker.view().offline_directories().is_empty());
                let was_full =
                    opened.disks().get(1).is_some_and(|disk| disk.fault_counts().full > 0);
                self.state(node).ledger.needs_restart |= is_offline && was_full;
                self.inject_follow_up_crashes(node);
                self.early_shutdown(node);
            }
            Step::Due(number) => {
                if let Some(alarm) = self.alarms.remove(&number) {
                    self.on_alarm(alarm);
                }
            }
            Step::Halted(node, why) => self.halted(node, &why),
        }
        self.recorder.record(|recording| recording.check_client_violations(self.mesh.now()));
        self.lose_second_disk();
        self.check_for_joiner();
        self.update_ledgers_and_restarts();
        self.violations.extend(self.mesh.oracle().take_violations());
        for workload in [&self.workload, &self.side] {
            self.violations.append(&mut workload.borrow_mut().violations);
        }
        self.violations.is_empty()
    }

    fn state(&mut self, node: u32) -> &mut NodeState {
        self.states.get_mut(&node).expect("the node belongs to this run")
    }

    /// Counts the injected errors of a node's disks. This must happen before they are replaced.
    fn count_disk_faults(&mut self, node: u32) {
        let fault_counts = self.mesh.node(node).fault_counts();
        self.state(node).ledger.count_io_errors(fault_counts);
    }

    /// Schedules restarts for the nodes that are down, and counts the faults that took effect.
    fn update_ledgers_and_restarts(&mut self) {
        let now = self.mesh.now();
        let before = std::mem::replace(&mut self.counted, self.mesh.counts());
        for _ in before.swaps..self.counted.swaps {
            let ledger = &mut self.state(NODE).ledger;
            ledger.count_planned("swap");
            ledger.count_effective("swap");
        }
        for _ in before.triggered_crashes..self.counted.triggered_crashes {
            self.state(NODE).ledger.count_effective("ambush");
        }
        for _ in 0..self.mesh.delays().take_count() {
            self.state(NODE).ledger.count_effective("delay-message");
        }
        for _ in before.garbled..self.counted.garbled {
            self.state(NODE).ledger.count_effective("garble");
        }
        for node in self.mesh.take_stopped() {
            let is_down = self.mesh.node(node).is_down();
            let state = self.state(node);
            if is_down && !std::mem::replace(&mut state.is_start_scheduled, is_down) {
                let at = now + state.down.max(1_000_000);
                self.alarm(at, Alarm::Start(node));
            }
        }
    }

    fn on_alarm(&mut self, alarm: Alarm) {
        match alarm {
            Alarm::Inject(at) => self.inject(at),
            Alarm::Start(node) => {
                self.state(node).is_start_scheduled = false;
                if self.mesh.node(node).is_down() {
                    self.inject_before_start(node);
                    self.mesh.start(node);
                }
            }
            Alarm::Restart(node, down) => drop(self.restart(node, down)),
            Alarm::EarlyShutdown(node, down) => {
                if self.restart(node, down) {
                    self.state(node).ledger.count_effective("recall");
                }
            }
            Alarm::CorrectConfig(node) => self.correct(node),
            Alarm::Reboot => self.advance_reboot(),
            Alarm::RollBack => self.roll_back(),
            Alarm::DumpState => {
                let describe_node: Vec<(u32, String)> =
                    self.plan.nodes().map(|node| (node, self.describe_node(node))).collect();
                describe_node.into_iter().for_each(|(node, text)| self.mesh.log_event(node, text));
            }
            Alarm::EndSlowDisk(node) => self.mesh.node(node).latency().slow_down(1.0),
            Alarm::EndDiskStall(node, disk) => {
                super::phases::tier::Tier::set_stall(self, node, disk, None)
            }
            Alarm::RepairDisk(node) => self
                .mesh
                .node(node)
                .disks()
                .iter()
                .for_each(|disk| disk.faults(|faults| faults.broken = false)),
            Alarm::FreeSpace(node) => {
                let disks = self.mesh.node(node).disks().to_vec();
                self.state(node).ledger.make_room(&disks);
            }
        }
    }

    /// Handles a node that has shut down, on request or because a disk failed.
    fn halted(&mut self, node: u32, why: &str) {
        if why == "stopped" {
            return;
        }
        let (disk, counts) =
            (self.mesh.node(node).disk().clone(), self.mesh.node(node).fault_counts());
        let verdict = self.state(node).ledger.on_halt(why, &disk, counts);
        self.state(node).down = injection::HALTED_DOWN;
        match verdict {
            Err(violation) => {
                // A scenario continues, and the node will probably stop again.
                self.state(node).down = 10 * SECOND;
                self.violations.push(format!("node {node}: {violation}"));
            }
            Ok(true) => self.mesh.power_off(node),
            Ok(false) => {}
        }
    }

    // --- end of the run ---

    /// Describes a node's state.
    fn describe_node(&self, node: u32) -> String {
        let summary = self
            .mesh
            .node(node)
            .broker()
            .map_or_else(|| self.mesh.node(node).describe(), Broker::summary);
        let voters = self.mesh.node(node).broker().and_then(|broker| broker.view().quorum_voters());
        let voters: Vec<Voter> = voters
            .into_iter()
            .flat_map(|all| all.iter().map(klamm_metadata::quorum::Voter::replica))
            .collect();
        format!("{summary}\n  quorum voters {}", show::voters(&voters))
    }

    fn finish(mut self) -> Outcome {
        self.mesh.inspect_all_fully();
        self.violations.extend(self.mesh.oracle().take_violations());
        self.plan.nodes().for_each(|node| self.count_disk_faults(node));
        let mut notes = self.mesh.notes().to_vec();
        // Record the nodes' states for `--notes` of a failed run.
        if !self.violations.is_empty() {
            for node in self.plan.nodes() {
                notes.push((self.mesh.now(), node, Level::Info, self.describe_node(node)));
            }
        }
        self.recorder.record(crate::report::Recording::copy_histories);
        let workload = std::mem::take(&mut *self.workload.borrow_mut());
        let side = std::mem::take(&mut *self.side.borrow_mut());
        Outcome::of(RunEnd {
            seed: self.plan.seed,
            violations: self.violations,
            workload,
            side,
            may_lose_unsynced: self.plan.nodes > 1
                || self.plan.nodes().any(|node| self.mesh.node(node).fault_counts().has_lost()),
            is_unread: self.is_stranded,
            trace: *self.mesh.trace(),
            virtual_ns: self.mesh.now(),
            failover_ns: self.failover_ns,
            counts: self.mesh.counts(),
            faults: injection::totals(self.states.into_values().map(|state| state.ledger)),
            notes,
        })
    }
}

/// A node whose disks have been reformatted `formats` times.
fn formatted(plan: &Plan, decider: &Decider, node: u32, formats: u32) -> Node {
    let latency = MeshLatency::new(decider.clone(), node);
    let directories = nodes::directories(plan, node, formats, 0);
    with_new_disks(plan, decider, node, &directories, (latency, Vec::new()))
}

/// A node that keeps the given disks, and has newly formatted ones for its other `directories`.
fn with_new_disks(
    plan: &Plan,
    decider: &Decider,
    node: u32,
    directories: &[Uuid],
    (latency, mut disks): (MeshLatency, Vec<Disk>),
) -> Node {
    let (kept, new) =
        (disks.len(), |at| Disk::new(decider.clone(), node, at, Arc::new(latency.clone())));
    disks.extend((kept as u32..plan.disks).map(new));
    offline::format(plan, node, &disks[kept..], &directories[kept..]);
    Node::new(spec(plan, node, directories), disks, latency)
}

fn spec(plan: &Plan, node: u32, directories: &[Uuid]) -> Spec {
    let mut fixed: Properties = nodes::properties(plan, node)
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect();
    let is_broker = plan.brokers().any(|broker| broker == node);
    if plan.controllers > 0 {
        fixed.insert(
            "process.roles".to_owned(),
            if is_broker { "broker" } else { "controller" }.to_owned(),
        );
    }
    let sasl =
        plan.security.map(|_| Endpoint { security: 2, ..endpoint(node, SASL_LISTENER, SASL_PORT) });
    let clients = if is_broker {
        [endpoint(node, "PLAINTEXT", 9092)].into_iter().chain(sasl).collect()
    } else {
        Vec::new()
    };
    let id = BrokerId(node as i32);
    let mut broker =
        BrokerConfig::new(id, CLUSTER, clients, log_dirs(directories.iter().copied()), fixed)
            .expect("the generated properties are valid");
    broker.unadvertised.extend(broker.endpoints.get(1).map(|sasl| sasl.name.clone()));
    if plan.nodes > 1 && plan.voters().any(|voter| voter == node) {
        broker.controllers = vec![controller_endpoint(node)];
    }
    Spec {
        config: Config {
            tail_bytes_max: plan.tail_bytes,
            reserve_bytes: nodes::RESERVE_BYTES,
            ..Config::new(broker)
        },
        identity: nodes::owner(node),
        options: nodes::store_options(plan),
        seed: nodes::seed_of(plan, node),
    }
}

pub(super) fn endpoint(node: u32, name: &str, port: u16) -> Endpoint {
    Endpoint { name: name.to_owned(), port, ..controller_endpoint(node) }
}

pub(super) fn log_dirs(ids: impl Iterator<Item = Uuid>) -> Vec<LogDir> {
    LOG_DIRS.iter().zip(ids).map(|(path, id)| LogDir { path: (*path).to_owned(), id }).collect()
}

/// Runs disk operations without advancing time.
pub(crate) fn wait_for(latency: &MeshLatency, work: impl Future<Output = std::io::Result<()>>) {
    let mut work = Box::pin(work);
    let mut cx = Context::from_waker(Waker::noop());
    let done = loop {
        match work.as_mut().poll(&mut cx) {
            Poll::Ready(done) => break done,
            Poll::Pending => {
                latency.take_started().into_iter().for_each(|(number, _)| latency.finish(number))
            }
        }
    };
    done.expect("formatting a new disk succeeds");
}
