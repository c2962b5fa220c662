//! Runs a user's scenario. Its faults may exceed what a cluster can tolerate, which the oracle's
//! rules assume, so only what the clients see counts.

use super::Runner;
use crate::plan::{Fault, MS, SECOND};
use crate::random::Random as _;
use crate::report::Recorder;
use crate::scenario::{Action, Event, Scenario, Target};
use crate::workload::SharedState;
use crate::workload::admin::{self, NewTopic};
use crate::workload::script::ScriptActor;
use crate::workload::traffic::{self, SharedLedger, Tally};
use crate::world::actor::{BoxedActor, ClientId, as_client};
use crate::world::decisions::Decider;
use crate::world::process::{MainFn, Process, Supervisor};
use anyhow::{Result, bail, ensure};
use klamm_core::broker::io::Level;
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::rng::{self, Rng};
use std::rc::Rc;
use std::time::Duration;

const POLL: u64 = SECOND / 10;
/// The longest wait for the cluster to form, to recover, or to be read.
const LIMIT: u64 = 120 * SECOND;
/// A seed delays all faults by the same time, up to this.
const JITTER: u64 = SECOND / 2;
const WARM_UP: u64 = 10 * SECOND;
/// For the last records to be replicated.
const SETTLING: u64 = 2 * SECOND;
const SLOW_NETWORK_DELAY: u64 = 200 * MS;
const SLOW_DISK_FACTOR: u32 = 100;
const FIRST_CLIENT: u32 = 10;

/// The result of a scenario with one seed.
#[derive(Debug)]
pub(crate) struct ScenarioRun {
    pub(crate) tally: Tally,
    /// The lines whose faults found no node to hit, or only ones that had such a fault already.
    pub(crate) skipped: Vec<usize>,
    /// Log lines and faults, at seconds since the producers started.
    pub(crate) notes: Vec<(f64, u32, Level, String)>,
}

struct Incident {
    runner: Runner,
    scenario: Rc<Scenario>,
    ledger: SharedLedger,
    rng: Rng,
    /// When the latest fault of each kind ends on a node.
    busy: SortedMap<(u32, Part), u64>,
    /// When traffic passes again from one end of the network to another.
    blocked: SortedMap<(ClientId, ClientId), u64>,
}

/// What a fault affects. Each part of a node has one fault at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Process,
    Disk,
    Links,
}

/// # Errors
/// The cluster did not form, or refused a topic.
pub(crate) fn run_scenario(scenario: &Scenario, seed: u64) -> Result<ScenarioRun> {
    let mut incident = Incident {
        runner: Runner::new(scenario.plan(seed), Decider::of_seed(seed), &Recorder::default()),
        scenario: Rc::new(scenario.clone()),
        ledger: SharedLedger::default(),
        rng: rng::stream(seed, "scenario"),
        busy: SortedMap::new(),
        blocked: SortedMap::new(),
    };
    incident.create_topics()?;
    incident.start_groups();
    let began = incident.runner.mesh.now();
    incident.start_producers();
    let skipped = incident.inject_faults(began);
    incident.recover_and_read();
    let note = |(at, node, level, text): &(u64, u32, Level, String)| {
        ((*at as f64 - began as f64) / 1e9, *node, *level, text.clone())
    };
    let notes = incident.runner.mesh.notes().iter().map(note).collect();
    let tally = incident.ledger.borrow().tally(scenario);
    Ok(ScenarioRun { tally, skipped, notes })
}

fn ns(duration: Duration) -> u64 {
    duration.as_nanos() as u64
}

impl Incident {
    fn advance_to(&mut self, time: u64) {
        // An event at that time moves the clock there.
        self.runner.mesh.call_at(time, u64::MAX);
        while self.runner.step(time) || !self.runner.violations.is_empty() {
            self.runner.violations.clear();
            if self.runner.mesh.has_no_events() {
                break;
            }
        }
    }

    /// Returns whether the condition came true within `limit`.
    fn wait(&mut self, limit: u64, is_done: impl Fn(&mut Self) -> bool) -> bool {
        let now = self.runner.mesh.now();
        (now..now + limit).step_by(POLL as usize).any(|time| {
            self.advance_to(time);
            is_done(self)
        })
    }

    /// Whether all brokers are active, and all replicas in sync.
    fn is_complete(&mut self) -> bool {
        let brokers: Vec<u32> = self.runner.plan.brokers().collect();
        self.runner.mesh.oracle().incomplete(&brokers).is_empty()
    }

    fn add_client(&mut self, actor: BoxedActor) {
        let id = ClientId(FIRST_CLIENT + self.runner.apps.len() as u32);
        self.runner.apps.push(id);
        self.runner.mesh.add_actor(id, actor);
    }

    fn add_process<F: Future<Output = ()> + 'static>(
        &mut self,
        number: usize,
        main: fn(Process, Rc<Scenario>, usize, SharedLedger) -> F,
    ) {
        let (scenario, ledger) = (self.scenario.clone(), self.ledger.clone());
        let main: MainFn = Box::new(move |process| {
            Box::pin(main(process, scenario.clone(), number, ledger.clone()))
        });
        let (name, seed) = (self.runner.apps.len().to_string(), self.runner.plan.seed);
        let addresses = self.runner.addresses();
        let process = Supervisor::new(&name, main, (seed, 0), addresses, Box::new(|| true));
        self.add_client(Box::new(process));
    }

    fn create_topics(&mut self) -> Result<()> {
        ensure!(self.wait(LIMIT, Self::is_complete), "the cluster does not form with this config");
        let topics = self.scenario.topics.iter().map(|topic| NewTopic {
            name: topic.name.clone(),
            partitions: topic.partitions,
            replication: topic.replicas.unwrap_or(-1),
            configs: topic.configs.clone().into_iter().collect(),
        });
        let shared = SharedState::default();
        let admin = admin::client(&self.runner.addresses(), topics.collect(), &shared);
        self.add_client(admin);
        self.wait(LIMIT, |_| {
            shared.borrow().topics_created || !shared.borrow().violations.is_empty()
        });
        if let Some(why) = shared.borrow().violations.first() {
            bail!("{why}; check its configs, and set replicas=N if there are few brokers");
        }
        ensure!(
            shared.borrow().topics_created,
            "the topics were not created: default.replication.factor may exceed the brokers"
        );
        Ok(())
    }

    fn start_producers(&mut self) {
        for number in 0..self.scenario.producers.len() {
            self.add_process(number, traffic::produce);
        }
    }

    /// The groups get the time to form, so that only the faults delay their records.
    fn start_groups(&mut self) {
        let scenario = self.scenario.clone();
        for (number, group) in scenario.groups.iter().enumerate() {
            (0..group.members).for_each(|_| self.add_process(number, traffic::consume));
        }
        self.advance_to(self.runner.mesh.now() + WARM_UP);
    }

    /// Runs until the producers stop. Returns the lines of the faults that had no effect.
    fn inject_faults(&mut self, began: u64) -> Vec<usize> {
        let (scenario, began) = (self.scenario.clone(), began + self.rng.random_range(0..JITTER));
        let mut skipped = Vec::new();
        // The shifts of clocks that are yet to be taken back: when, where and by how much.
        let mut shifts: Vec<(u64, u32, i64)> = Vec::new();
        for event in scenario.events.iter().map(Some).chain([None]) {
            let time = began + ns(event.map_or(scenario.lasts, |event| event.at));
            shifts.shared_sort_by(|one, other| other.cmp(one));
            while let Some((until, node, by)) = shifts.pop_if(|(until, ..)| *until <= time) {
                self.advance_to(until);
                self.runner.mesh.jump_clock(node, -by);
            }
            self.advance_to(time);
            let Some(event) = event else { break };
            let hit = self.inject(event);
            if let Action::ShiftClock(by) = event.action {
                shifts.extend(hit.iter().map(|node| (time + ns(event.lasts), *node, by)));
            }
            skipped.extend(hit.is_empty().then_some(event.line));
        }
        skipped
    }

    /// Returns the nodes on which the fault took effect.
    fn inject(&mut self, event: &Event) -> Vec<u32> {
        let until = self.runner.mesh.now() + ns(event.lasts);
        let mut nodes = self.nodes(&event.target);
        if let Action::Cut(other) | Action::Block(other) = &event.action {
            let others = self.nodes(other);
            let (from, to) = (self.ends(&event.target, &nodes), self.ends(other, &others));
            let ways = from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to)));
            let ways: Vec<_> = ways.filter(|(from, to)| from != to).collect();
            for &(from, to) in &ways {
                self.block(from, to, until);
                if matches!(event.action, Action::Cut(_)) {
                    self.block(to, from, until);
                }
            }
            nodes.extend(others);
            nodes.retain(|_| !ways.is_empty());
        }
        nodes.retain(|&node| self.apply(&event.action, node, ns(event.lasts)));
        for node in &nodes {
            self.runner.mesh.log_event(*node, format!("fault of line {}", event.line));
        }
        self.runner.update_ledgers_and_restarts();
        nodes
    }

    fn block(&mut self, from: ClientId, to: ClientId, until: u64) {
        let known = self.blocked.entry((from, to)).or_default();
        *known = until.max(*known);
        self.runner.mesh.block(from, to, *known);
    }

    /// Reserves the part of a node that the fault affects. Returns false if another fault has it.
    fn reserve(&mut self, action: &Action, node: u32, until: u64) -> bool {
        let part = match action {
            Action::Kill | Action::PowerOff | Action::Restart | Action::Wipe | Action::Pause => {
                Part::Process
            }
            Action::SlowDisk | Action::StallDisk | Action::FillDisk => Part::Disk,
            Action::SlowNetwork => Part::Links,
            Action::Isolate | Action::Cut(_) | Action::Block(_) | Action::ShiftClock(_) => {
                return true;
            }
        };
        let busy = self.busy.entry((node, part)).or_default();
        let is_down = part == Part::Process && self.runner.mesh.node(node).is_down();
        let is_free = *busy <= self.runner.mesh.now() && !is_down;
        if is_free {
            *busy = until;
        }
        is_free
    }

    /// Returns whether the fault took effect on the node.
    fn apply(&mut self, action: &Action, node: u32, lasts: u64) -> bool {
        let until = self.runner.mesh.now() + lasts;
        if !self.reserve(action, node, until) {
            return false;
        }
        let others = self.runner.plan.nodes().filter(|other| *other != node);
        let runner = &mut self.runner;
        let mut apply = |fault| runner.apply(fault, node, ClientId(FIRST_CLIENT));
        match action {
            Action::Restart => return apply(Fault::Restart { down: lasts }),
            Action::Pause => drop(apply(Fault::Pause(lasts))),
            Action::SlowDisk => drop(apply(Fault::SlowDisk { factor: SLOW_DISK_FACTOR, lasts })),
            Action::StallDisk => {
                apply(Fault::StallDisk { lasts, only_syncs: false, second: false });
            }
            Action::FillDisk => drop(apply(Fault::FillDisk { left: 0, lasts, files: false })),
            Action::ShiftClock(by) => drop(apply(Fault::ClockJump(*by))),
            Action::Kill | Action::PowerOff => {
                runner.state(node).down = lasts;
                runner.mesh.crash(node, *action == Action::PowerOff);
            }
            Action::Wipe => runner.replace_disks(node, lasts),
            Action::Isolate => {
                for other in others {
                    self.block(as_client(node), as_client(other), until);
                    self.block(as_client(other), as_client(node), until);
                }
            }
            Action::SlowNetwork => others
                .for_each(|other| runner.mesh.slow_link(node, other, until, SLOW_NETWORK_DELAY)),
            Action::Cut(_) | Action::Block(_) => {}
        }
        true
    }

    fn nodes(&mut self, target: &Target) -> Vec<u32> {
        let (plan, oracle) = (&self.runner.plan, self.runner.mesh.oracle());
        let node = match target {
            Target::AllNodes => return plan.nodes().collect(),
            Target::Node(node) => Some(*node),
            Target::AnyNode => Some(self.rng.random_range(1..=plan.nodes)),
            Target::Controller => oracle.quorum().map(|(node, _)| node),
            Target::Leader(name, index) => {
                let topic = oracle.image().topic(name);
                let state = topic.and_then(|it| it.partitions.get(&PartitionIndex(*index as i32)));
                state.and_then(|state| state.leader).map(|id| id.0.cast_unsigned())
            }
            Target::Clients => None,
        };
        node.into_iter().collect()
    }

    /// The ends of the network that a target with these nodes stands for.
    fn ends(&self, target: &Target, nodes: &[u32]) -> Vec<ClientId> {
        if *target == Target::Clients {
            return self.runner.apps.clone();
        }
        nodes.iter().copied().map(as_client).collect()
    }

    /// Records that are acknowledged but not yet replicated become readable when the ISRs recover.
    fn recover_and_read(&mut self) {
        let timeouts = self.scenario.producers.iter().map(|it| ns(it.delivery_timeout));
        self.wait(timeouts.max().unwrap_or(0) + SECOND, |it| !it.ledger.borrow().is_sending());
        if !self.wait(LIMIT, Self::is_complete) {
            let brokers: Vec<u32> = self.runner.plan.brokers().collect();
            let first = self.runner.mesh.oracle().incomplete(&brokers).swap_remove(0);
            self.ledger.borrow_mut().fail(format!("the cluster did not recover: {first}"));
        }
        self.advance_to(self.runner.mesh.now() + SETTLING);
        let (scenario, ledger) = (self.scenario.clone(), self.ledger.clone());
        let reader = ScriptActor::new(&SharedState::default(), Duration::from_secs(10), |script| {
            traffic::read_all(script, scenario, ledger)
        });
        self.add_client(Box::new(reader));
        self.wait(LIMIT, |it| {
            let tally = it.ledger.borrow().tally(&it.scenario);
            tally.unavailable.is_empty() && tally.groups.iter().all(|group| group.missed == 0)
        });
    }
}
