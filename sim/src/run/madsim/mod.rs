//! The second tier: full nodes (driver, connections, listeners, peer links, store task) and the
//! client driver on madsim's runtime, network and time, over the same faulty disks, plan, clients
//! and checks as the mesh.
//!
//! The runner only starts nodes and handles their exits; all other behavior is the node's own. Each
//! run uses one thread.

mod bucket;
mod client;
mod faults;
mod host;
mod latency;
mod notes;
mod observe;
mod restore;
mod snapshot;
mod sockets;
mod tier;

use crate::check::Oracle;
use crate::check::features::Features;
use crate::cluster::mesh::{Counts, Swaps};
use crate::plan::nodes;
use crate::plan::{CorruptFile, Plan};
use crate::report::outcome::{Outcome, RunEnd};
use crate::report::{Recorder, Recording, State};
use crate::run::injection::{self, Ledger};
use crate::run::phases::Phases;
use crate::run::phases::tier::Exit;
use crate::workload::Locked;
use crate::workload::SharedState;
use crate::workload::clients;
use crate::world::actor::BoxedActor;
use crate::world::actor::ClientId;
use crate::world::decisions::Decider;
use crate::world::disk::Disk;
use crate::world::trace::Trace;
use host::{Host, NodeEvent};
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Uuid;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::Instant;
use klamm_sys::clock::Clock;
use klamm_sys::net::conditions;
use latency::Latency;
use madsim::runtime::{Handle, Runtime};
use madsim::task::NodeId;
use snapshot::{ClusterSnapshot, NodeSnapshot};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How often the runner checks the clients' progress.
const POLL_INTERVAL: u64 = 50_000_000;
/// The delay between a kill and the next start, so that the remains of the killed incarnation are
/// dropped.
const RESTART_DELAY: u64 = 1_000_000;
/// The probability that a message is lost once and retransmitted.
const PACKET_LOSS: f64 = 0.0005;

/// The trace, shared by the clients, the disks and the runner.
pub(super) type SharedTrace = Locked<Log>;

/// The trace, and counts of what is in it.
#[derive(Debug, Default)]
pub(super) struct Log {
    trace: Trace,
    counts: Counts,
}

/// Runs a plan, and records incarnations, faults and client operations. Call it on a new thread:
/// the thread-local state of libraries would leak into the run.
#[must_use]
pub fn run_plan(plan: Plan, recorder: &Recorder) -> Outcome {
    run_with_features(plan, recorder).0
}

pub(crate) fn run_with_features(plan: Plan, recorder: &Recorder) -> (Outcome, Features) {
    let recorder = recorder.clone();
    let plan = plan.for_madsim();
    let mut config = madsim::Config::default();
    config.net.send_latency =
        Duration::from_nanos(plan.delay.0)..Duration::from_nanos(plan.delay.1);
    config.net.packet_loss_rate = PACKET_LOSS;
    let runtime = Runtime::with_seed_and_config(plan.seed, config);
    // With high latency, a small window would limit the bandwidth so that followers fall behind.
    conditions::set_window(if plan.delay.1 > 1_000_000 { 256 << 10 } else { 4 << 10 });
    let notes = notes::Notes::default();
    let _guard = tracing::subscriber::set_default(notes.clone());
    let outcome = runtime.block_on(async move {
        let mut runner = Runner::new(plan, &notes, recorder).await;
        Box::pin(runner.run_phases()).await;
        let release = runner.release();
        let outcome = runner.finish(&notes);
        release.await;
        (outcome, observe::oracle(Oracle::take_features))
    });
    observe::stop();
    conditions::cancel_resets();
    outcome
}

/// An action that the runner has scheduled.
#[derive(Clone, Copy, Debug)]
enum Alarm {
    Inject(usize),
    Start(u32),
    /// A node stops, and stays down for this long.
    Restart(u32, u64),
    /// The same, just after it has started.
    EarlyShutdown(u32, u64),
    /// A node restarts with its correct configuration file.
    CorrectConfig(u32),
    Resume(NodeId),
    /// Messages from one machine reach the other again.
    HealLink(Endpoint, Endpoint),
    EndSlowDisk(u32),
    EndDiskStall(u32, usize),
    FreeSpace(u32),
    /// A node's second disk works again.
    RepairDisk(u32),
    RollBack,
}

impl Exit {
    fn of_crash(power: bool) -> Self {
        if power { Self::PowerLoss } else { Self::Crash }
    }
}

/// A machine, and its address.
#[derive(Clone, Copy, Debug)]
struct Endpoint {
    machine: NodeId,
    ip: IpAddr,
}

struct Runner {
    plan: Plan,
    madsim: Handle,
    clock: Clock,
    log: SharedTrace,
    events: mpsc::UnboundedReceiver<NodeEvent>,
    /// By node.
    states: SortedMap<u32, NodeState>,
    clients: SortedMap<ClientId, Endpoint>,
    workload: SharedState,
    /// The history of the non-idempotent producers, which only the broker's own invariants check.
    side: SharedState,
    alarms: BTreeMap<(u64, u64), Alarm>,
    next_alarm: u64,
    /// The files to corrupt on the next node that starts.
    at_start: Vec<(CorruptFile, u64)>,
    old_disks: injection::OldDisks,
    /// Connections that were reset.
    resets: u64,
    violations: Vec<String>,
    is_healed: bool,
    decider: Decider,
    rng: Rng,
    /// Chooses the kind of each network partition.
    cuts: Rng,
    /// Records events, if a report was requested.
    recorder: Recorder,
}

/// The runner's state for one node.
struct NodeState {
    host: Arc<Host>,
    machine: NodeId,
    /// The running incarnation.
    alive: Option<u64>,
    /// How long the node stays down when it goes down next.
    down: u64,
    /// How often it has lost all its disks.
    formats: u32,
    /// How often it has lost only its second disk.
    second_disks: u32,
    ledger: Ledger,
}

impl Runner {
    async fn new(plan: Plan, notes: &notes::Notes, recorder: Recorder) -> Self {
        let (clock, log) = (Clock::new(), SharedTrace::default());
        notes.begin(clock.clone());
        let (sender, events) = mpsc::unbounded_channel();
        let mut runner = Self {
            madsim: Handle::current(),
            clock,
            log,
            events,
            states: SortedMap::new(),
            clients: SortedMap::new(),
            workload: SharedState::default(),
            side: SharedState::default(),
            alarms: BTreeMap::new(),
            next_alarm: 0,
            at_start: Vec::new(),
            old_disks: injection::OldDisks::default(),
            resets: 0,
            violations: Vec::new(),
            is_healed: false,
            decider: Decider::of_seed(plan.seed),
            rng: rng::stream(plan.seed, "runner"),
            cuts: rng::stream(plan.seed, "cuts"),
            recorder,
            plan,
        };
        runner
            .recorder
            .record(|recording| recording.register_workloads([&runner.workload, &runner.side]));
        let mut oracle = Oracle::new(nodes::first_voters(&runner.plan), runner.plan.durability);
        injection::enable_checks(
            &mut oracle,
            &runner.plan,
            &runner.workload,
            runner.clock.now().wall,
        );
        runner.plan.nodes().for_each(|node| oracle.on_formatted(node, nodes::directory(node)));
        observe::start(
            oracle,
            runner.clock.clone(),
            Swaps::of_plan(&runner.plan, runner.decider.clone()),
        );
        for node in runner.plan.nodes() {
            let state = runner.start_node(node, &sender).await;
            notes.add_machine(state.machine, node);
            runner.states.insert(node, state);
            runner.note(node, "start", 1);
            runner.record_state(node, State::Up, "starts");
        }
        let initial = clients::initial(
            &runner.plan,
            &runner.addresses(),
            &runner.workload,
            &runner.side,
            &Decider::of_seed(runner.plan.seed),
        );
        initial.into_iter().for_each(|(id, actor)| runner.add_client(id, actor));
        for at in 0..runner.plan.faults.len() {
            runner.alarm(runner.plan.faults[at].0, Alarm::Inject(at));
        }
        runner
    }

    /// Creates a node on a newly formatted disk, and starts it.
    async fn start_node(
        &mut self,
        node: u32,
        sender: &mpsc::UnboundedSender<NodeEvent>,
    ) -> NodeState {
        let latency = self.latency(node, sender);
        let disks =
            self.formatted(node, &latency, (0..).zip(nodes::directories(&self.plan, node, 0, 0)));
        observe::oracle(|oracle| self.old_disks.on_formatted(&self.plan, node, &disks, oracle));
        self.workload.borrow_mut().disks.insert(nodes::owner(node).node, nodes::directory(node));
        let bucket = observe::oracle(|oracle| oracle.bucket().cloned())
            .map(|bucket| bucket::Client::of(bucket, &self.clock));
        let host = Arc::new(
            Host::new(&self.plan, node, disks, latency, sender.clone()).with_bucket(bucket),
        );
        observe::add_node(node, host.clone());
        let machine = host::build(&self.madsim, &host);
        let (down, formats, second_disks, ledger) = Default::default();
        NodeState { host, machine, alive: Some(1), down, formats, second_disks, ledger }
    }

    fn latency(&self, node: u32, sender: &mpsc::UnboundedSender<NodeEvent>) -> Arc<Latency> {
        let (decider, clock) = (Decider::of_seed(self.plan.seed), self.clock.clone());
        Arc::new(Latency::new(node, decider, clock, self.log.clone(), sender.clone()))
    }

    /// Formats new disks for a node, given their numbers and directory ids.
    fn formatted(
        &self,
        node: u32,
        latency: &Arc<Latency>,
        directories: impl Iterator<Item = (u32, Uuid)>,
    ) -> Vec<Disk> {
        let mut disks = Vec::new();
        for (number, directory) in directories {
            let disk = Disk::new(Decider::of_seed(self.plan.seed), node, number, latency.clone());
            super::offline::format(&self.plan, node, std::slice::from_ref(&disk), &[directory]);
            disks.push(disk);
        }
        disks
    }

    async fn snapshots(&self) -> ClusterSnapshot {
        let mut snapshots = ClusterSnapshot::default();
        for (node, state) in &self.states {
            let snapshot = state.host.inspect(NodeSnapshot::of).await;
            snapshots.0.extend(snapshot.map(|snapshot| (nodes::owner(*node).node, snapshot)));
        }
        snapshots
    }

    fn add_client(&mut self, id: ClientId, actor: BoxedActor) {
        let client = client::build(&self.madsim, id, actor, &self.clock, &self.log);
        self.clients.insert(id, client);
    }

    /// The nodes' addresses for clients.
    fn addresses(&self) -> Vec<Address> {
        self.plan.brokers().map(host::address).collect()
    }

    /// The machines of all nodes and clients.
    fn machines(&self) -> Vec<NodeId> {
        let nodes = self.states.values().map(|state| state.machine);
        nodes.chain(self.clients.values().map(|client| client.machine)).collect()
    }

    fn state(&mut self, node: u32) -> &mut NodeState {
        self.states.get_mut(&node).expect("the node belongs to this run")
    }

    fn now(&self) -> u64 {
        self.clock.now().at.0
    }

    fn alarm(&mut self, at: u64, alarm: Alarm) {
        self.alarms.insert((at, self.next_alarm), alarm);
        self.next_alarm += 1;
    }

    fn note(&self, node: u32, kind: &str, what: u64) {
        self.log.lock().trace.record(self.now(), node, kind, &what);
    }

    /// Records a node's state change for the report.
    fn record_state(&self, node: u32, state: State, why: &str) {
        self.recorder.record(|recording| recording.on_state_change(self.now(), node, state, why));
    }

    // --- phases ---

    async fn run_phases(&mut self) {
        while self.step(self.plan.load).await {}
        let plan = self.plan.clone();
        let workload = self.workload.clone();
        let side = self.side.clone();
        Phases {
            plan,
            workload,
            side,
            addresses: self.addresses(),
            is_stranded: false,
            tier: self,
        }
        .run()
        .await;
        if self.violations.is_empty() {
            let verdict = self.restore().await;
            self.violations.extend(verdict.err().map(|what| format!("restore: {what}")));
        }
    }

    /// Runs until something has happened. Returns false at `limit`, or when a violation ends the
    /// run.
    async fn step(&mut self, limit: u64) -> bool {
        let due = self.alarms.first_key_value().map_or(limit, |((at, _), _)| *at);
        let until = due.min(limit).min(self.now() + POLL_INTERVAL);
        tokio::select! {
            biased;
            Some(event) = self.events.recv() => self.on_event(event),
            () = self.clock.sleep_until(Instant(until)) => {}
        }
        let now = self.now();
        self.recorder.record(|recording| recording.check_client_violations(now));
        while let Some(entry) = self.alarms.first_entry()
            && entry.key().0 <= now
        {
            let alarm = entry.remove();
            self.on_alarm(alarm).await;
        }
        for state in self.states.values_mut() {
            state.ledger.count_io_errors(state.host.fault_counts());
        }
        self.violations.extend(observe::oracle(Oracle::take_violations));
        for workload in [&self.workload, &self.side] {
            self.violations.append(&mut workload.borrow_mut().violations);
        }
        self.violations.is_empty() && now < limit
    }

    async fn on_alarm(&mut self, alarm: Alarm) {
        match alarm {
            Alarm::Inject(at) => self.inject(at).await,
            Alarm::Start(node) => self.start(node),
            Alarm::Restart(node, down) => drop(self.state(node).restart(down)),
            Alarm::EarlyShutdown(node, down) => {
                if self.state(node).restart(down) {
                    self.state(node).ledger.count_effective("recall");
                }
            }
            Alarm::RollBack => self.roll_back(),
            Alarm::CorrectConfig(node) => self.reconfigure(node, None),
            Alarm::Resume(machine) => self.madsim.resume(machine),
            Alarm::HealLink(one, other) => Self::heal_link(one, other),
            Alarm::EndSlowDisk(node) => self.states[&node].host.latency().slow_down(1.0),
            Alarm::FreeSpace(node) => {
                let state = self.state(node);
                state.ledger.make_room(&state.host.disks());
            }
            Alarm::EndDiskStall(node, disk) => {
                self.states[&node].host.disks()[disk].set_stall(None)
            }
            Alarm::RepairDisk(node) => {
                self.states[&node].host.disks()[1].faults(|faults| faults.broken = false)
            }
        }
    }

    // --- node lifecycle ---

    fn start(&mut self, node: u32) {
        for fault in std::mem::take(&mut self.at_start) {
            let disks = self.state(node).host.disks();
            if observe::oracle(|oracle| {
                injection::corrupt_files(&disks, fault, &self.plan, oracle, node)
            }) {
                self.state(node).ledger.count_effective("spoil");
            }
        }
        let state = self.state(node);
        assert!(state.alive.is_none(), "cannot start a running node");
        // A second directory that has no space to replay its journal stays offline until the
        // operator restarts the node.
        state.ledger.needs_restart |= state.ledger.is_filled && state.host.disks().len() > 1;
        let (incarnation, machine) = (state.host.next_incarnation(), state.machine);
        state.alive = Some(incarnation);
        self.note(node, "start", incarnation);
        self.record_state(node, State::Up, "starts");
        conditions::power_on(host::ip(node));
        self.madsim.restart(machine);
        if !self.is_healed {
            self.inject_after_restart(node);
        }
    }

    /// Ends a node's incarnation, if it has not already ended.
    fn end_incarnation(&mut self, node: u32, end: Exit) {
        let (state, power) = (self.state(node), end == Exit::PowerLoss);
        if state.alive.take().is_none() {
            return;
        }
        observe::on_exit(node, end != Exit::Shutdown);
        state.host.latency().disarm();
        if power {
            observe::oracle(|oracle| oracle.on_power_loss(node));
            conditions::power_off(host::ip(node));
        }
        let (machine, down) = (state.machine, state.down.max(RESTART_DELAY));
        // This also closes its sockets, however it ended.
        self.madsim.kill(machine);
        self.states[&node].host.crash(power);
        self.note(node, "down", u64::from(power));
        self.record_state(node, State::Down, if power { "lost power" } else { "process exited" });
        let at = self.now() + down;
        self.alarm(at, Alarm::Start(node));
    }

    fn on_event(&mut self, event: NodeEvent) {
        match event {
            NodeEvent::Crashed { node, power } => self.end_incarnation(node, Exit::of_crash(power)),
            NodeEvent::Ended { node, incarnation, .. }
                if self.states[&node].alive != Some(incarnation) => {}
            NodeEvent::Ended { node, outcome: Ok(()), .. } => {
                self.end_incarnation(node, Exit::Shutdown)
            }
            NodeEvent::Ended { node, outcome: Err(why), .. } => {
                let state = self.state(node);
                match state.ledger.on_halt(&why, &state.host.disks()[0], state.host.fault_counts())
                {
                    Ok(power) => {
                        state.down = injection::HALTED_DOWN;
                        self.end_incarnation(
                            node,
                            if power { Exit::PowerLoss } else { Exit::Shutdown },
                        );
                    }
                    Err(violation) => self.violations.push(format!("node {node}: {violation}")),
                }
            }
        }
    }

    // --- end of the run ---

    /// Frees the memory of all machines, when it is awaited. madsim leaks the tasks that are alive
    /// when its runtime ends.
    fn release(&self) -> impl Future<Output = ()> + use<> {
        let machines = self.machines();
        let hosts: Vec<Arc<Host>> = self.states.values().map(|state| state.host.clone()).collect();
        async move {
            machines.into_iter().for_each(|machine| Handle::current().kill(machine));
            tokio::time::sleep(Duration::from_nanos(RESTART_DELAY)).await;
            hosts.iter().for_each(|host| host.release());
        }
    }

    fn finish(self, notes: &notes::Notes) -> Outcome {
        let virtual_ns = self.now();
        let log = std::mem::take(&mut *self.log.lock());
        let crashes = self.states.values().map(|state| state.host.incarnations() - 1).sum();
        let may_lose_unsynced = self.plan.nodes > 1
            || self.states.values().any(|state| state.host.fault_counts().has_lost());
        let counts = Counts { resets: self.resets, crashes, ..log.counts };
        self.recorder.record(Recording::copy_histories);
        let workload = std::mem::take(&mut *self.workload.borrow_mut());
        let side = std::mem::take(&mut *self.side.borrow_mut());
        Outcome::of(RunEnd {
            seed: self.plan.seed,
            violations: self.violations,
            workload,
            side,
            may_lose_unsynced,
            is_unread: false,
            trace: log.trace,
            virtual_ns,
            failover_ns: None,
            counts,
            faults: injection::totals(self.states.into_values().map(|state| state.ledger)),
            notes: notes.take(),
        })
    }
}
