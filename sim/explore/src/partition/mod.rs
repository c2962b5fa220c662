//! Exhaustive exploration of one partition on three brokers, with a scripted controller.
//!
//! The step function is the core's whole `Broker`, because replication is spread over many of its
//! files and past bugs were at the boundaries between them. Metadata comes from the script one
//! batch at a time, as it would from the real controller. The only store operations that take time
//! are syncs of the partition's log. Registrations and heartbeats are answered immediately.
//!
//! Each broker has its own clock, which advances only by a choice, one timer at a time, except for
//! retries.

mod history;
mod net;
mod node;
mod script;
mod step;

use super::canon::Digest;
use super::explore::{Model, Transition};
use crate::show;
use history::History;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::BrokerId;
use net::Message;
use node::{Node, directory, id};
use script::Script;
use std::fmt;
use std::hash::Hash as _;
use std::rc::Rc;

const BROKERS: usize = 3;
/// The controller's node index.
const CONTROLLER: usize = 3;

/// The bounds of the exploration. States outside them are not explored.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Bounds {
    /// Messages in flight.
    pub flight: usize,
    /// Timers that fire.
    pub timers: u8,
    /// Crashes of brokers.
    pub crashes: u8,
    /// Messages that are lost.
    pub losses: u8,
    /// Records that clients send.
    pub writes: u8,
    /// Elections by the controller.
    pub elections: u8,
    /// Followers that the controller removes from the ISR.
    pub shrinks: u8,
    /// Immediate retries. Each advances time, and so leads to new states.
    pub retries: u8,
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { flight, timers, crashes, losses, writes, elections, shrinks, retries } = self;
        write!(f, "--flight {flight} --timers {timers} --crashes {crashes} --losses {losses} ")?;
        write!(
            f,
            "--writes {writes} --elections {elections} --shrinks {shrinks} --retries {retries}"
        )
    }
}

impl Bounds {
    /// Bounds that take about a second to explore.
    pub const DEFAULT: Self = Self {
        flight: 3,
        timers: 0,
        crashes: 0,
        losses: 0,
        writes: 1,
        elections: 0,
        shrinks: 1,
        retries: 2,
    };
}

/// All brokers, the controller, and the messages in flight.
#[derive(Clone)]
pub struct State {
    nodes: Vec<Rc<Node>>,
    net: Vec<Rc<Message>>,
    script: Rc<Script>,
    history: Rc<History>,
    /// The remaining budget for each kind of event.
    budget: Bounds,
    /// A bit set of the brokers that the current step has touched.
    touched: u32,
    /// The number and offset of each acknowledged record.
    acknowledged: Vec<(u8, klamm_protocol::id::Offset)>,
}

/// The next event. Brokers and messages are identified by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// A message arrives.
    Deliver(usize),
    /// A message is lost with its connection.
    Lose(usize),
    /// A broker reads one more batch of the metadata.
    ApplyMetadata(usize),
    /// The store has synced a broker's log.
    Synced(usize),
    /// A client sends a record to a broker that considers itself the leader.
    Write(usize),
    /// Another ISR member is elected. The former leader may stay in the ISR.
    Elect {
        /// The new leader.
        leader: BrokerId,
        /// Whether the former leader stays in sync.
        keeps_former_leader: bool,
    },
    /// The controller removes a follower from the ISR.
    Shrink(BrokerId),
    /// A broker's next timer fires.
    Tick(usize),
    /// A broker loses power and restarts with `kept` batches.
    Crash {
        /// The broker's index.
        node: usize,
        /// The number of batches that survive.
        kept: usize,
    },
}

/// The partition within bounds.
#[derive(Clone, Copy, Debug)]
pub struct PartitionModel {
    /// The limits of the exploration.
    pub bounds: Bounds,
}

impl State {
    fn step(&mut self, choice: Choice) -> Verdict {
        match choice {
            Choice::Deliver(at) => {
                let message = self.net.remove(at);
                self.deliver(&message)?;
            }
            Choice::Lose(at) => {
                self.budget.losses -= 1;
                let message = self.net.remove(at);
                self.lose(&message)?;
            }
            Choice::ApplyMetadata(i) => self.apply_metadata(i)?,
            Choice::Synced(i) => {
                if let Some(input) = self.node(i).sync() {
                    self.feed(i, input)?;
                }
            }
            Choice::Write(i) => {
                self.budget.writes -= 1;
                let number = self.budget.writes;
                self.produce(i, number)?;
            }
            Choice::Elect { leader, keeps_former_leader } => {
                self.budget.elections -= 1;
                Rc::make_mut(&mut self.script).elect(leader, keeps_former_leader);
            }
            Choice::Shrink(follower) => {
                self.budget.shrinks -= 1;
                Rc::make_mut(&mut self.script).shrink(follower);
            }
            Choice::Tick(i) => {
                self.budget.timers -= 1;
                self.fire_timer(i)?;
            }
            Choice::Crash { node, kept } => {
                self.budget.crashes -= 1;
                self.crash(node, kept)?;
            }
        }
        self.check_invariants()
    }

    /// Completes everything in progress, in any order.
    fn settle(&mut self) -> Verdict {
        loop {
            if let Some(i) = (0..BROKERS).find(|i| self.has_metadata_lag(*i)) {
                self.apply_metadata(i)?;
            } else if !self.net.is_empty() {
                let message = self.net.remove(0);
                self.deliver(&message)?;
            } else if let Some(i) = (0..BROKERS).find(|i| !self.nodes[*i].syncs.is_empty()) {
                self.step(Choice::Synced(i))?;
            } else {
                return Ok(());
            }
        }
    }

    fn begin(budget: Bounds) -> Result<Self, String> {
        let mut state = Self {
            nodes: (0..BROKERS).map(|i| Rc::new(Node::new(i))).collect(),
            net: Vec::new(),
            script: Rc::new(Script::new()),
            history: Rc::new(History::new()),
            budget: Bounds { retries: u8::MAX, ..budget },
            touched: 0,
            acknowledged: Vec::new(),
        };
        for i in 0..BROKERS {
            state.boot(i)?;
        }
        Rc::make_mut(&mut state.script).create((0..BROKERS).map(directory).collect());
        state.settle()?;
        Ok(Self { budget, ..state })
    }
}

impl Model for PartitionModel {
    type State = State;
    type Choice = Choice;

    /// All brokers have the empty partition, and the two followers' fetches are waiting at the
    /// leader.
    fn start(&self) -> State {
        State::begin(self.bounds).expect("the initial state is valid")
    }

    fn choices(&self, state: &State) -> Vec<Choice> {
        let mut all = Vec::new();
        let (budget, script) = (&state.budget, &state.script);
        for (at, message) in state.net.iter().enumerate() {
            all.push(Choice::Deliver(at));
            if budget.losses > 0 && message.call.is_some() {
                all.push(Choice::Lose(at));
            }
        }
        for (i, node) in state.nodes.iter().enumerate() {
            if state.has_metadata_lag(i) {
                all.push(Choice::ApplyMetadata(i));
            }
            if !node.syncs.is_empty() {
                all.push(Choice::Synced(i));
            }
            if budget.writes > 0 && state.considers_itself_leader(i) {
                all.push(Choice::Write(i));
            }
            if budget.timers > 0 {
                all.push(Choice::Tick(i));
            }
            if budget.crashes > 0
                && let Some(log) = node.log()
            {
                all.push(Choice::Crash { node: i, kept: log.synced });
                if log.synced < log.batches.len() {
                    all.push(Choice::Crash { node: i, kept: log.batches.len() });
                }
            }
        }
        for member in script.isr.iter().copied().filter(|member| *member != script.leader) {
            if budget.elections > 0 {
                all.extend([true, false].map(|keeps_former_leader| Choice::Elect {
                    leader: member,
                    keeps_former_leader,
                }));
            }
            if budget.shrinks > 0 {
                all.push(Choice::Shrink(member));
            }
        }
        all
    }

    fn apply(&self, state: &State, choice: &Choice) -> Transition<State> {
        let is_in_bounds = |next: &State| next.net.len() <= self.bounds.flight;
        Transition::of(
            State { touched: 0, ..state.clone() },
            |next| next.step(*choice),
            is_in_bounds,
        )
    }

    fn key(&self, state: &State) -> u128 {
        let mut digest = Digest::default();
        state.nodes.iter().for_each(|node| digest.wide(node.form()));
        let mut messages: Vec<u128> =
            state.net.iter().map(|message| message.key(&state.nodes)).collect();
        messages.sort_unstable();
        messages.into_iter().for_each(|message| digest.wide(message));
        for batch in &state.script.log {
            digest.word(batch.header().crc.into());
        }
        (&*state.history, state.budget).hash(&mut digest);
        digest.end()
    }

    fn describe_choice(&self, state: &State, choice: &Choice) -> String {
        match *choice {
            Choice::Deliver(at) => format!("deliver   {}", state.net[at].describe()),
            Choice::Lose(at) => format!("drop      {}", state.net[at].describe()),
            Choice::ApplyMetadata(i) => format!("metadata  node {} applies the next update", i + 1),
            Choice::Synced(i) => format!("flush     node {}", i + 1),
            Choice::Write(i) => format!("produce   to node {}", i + 1),
            Choice::Elect { leader, keeps_former_leader } => {
                format!(
                    "elect     node {leader}; node {} {}",
                    state.script.leader,
                    if keeps_former_leader { "stays in the ISR" } else { "leaves the ISR" }
                )
            }
            Choice::Shrink(follower) => format!("shrink    node {follower} leaves the ISR"),
            Choice::Tick(i) => format!(
                "timer     node {}: {}",
                i + 1,
                state.nodes[i].broker.deadline().map_or("none", |(_, why)| why)
            ),
            Choice::Crash { node, kept } => {
                format!("crash     node {}: {kept} batches survive", node + 1)
            }
        }
    }

    fn show(&self, state: &State) -> String {
        let line = |(i, node): (usize, &Rc<Node>)| {
            let log = node.log();
            let batches = log.iter().flat_map(|log| &log.batches);
            let epochs: Vec<_> = batches.map(|it| it.header().leader_epoch.to_string()).collect();
            let view = node.broker.view();
            let partition = view.partitions().find(|partition| partition.id.topic == script::TOPIC);
            let role = partition.map_or("no replica".to_owned(), |partition| {
                match (partition.leader(), partition.follower()) {
                    (Some(leader), _) => {
                        let isr = leader.isr().map(|isr| show::list(isr.confirmed()));
                        let proposed = leader.isr().and_then(|isr| isr.proposed()).map(show::list);
                        format!(
                            "leader in epoch {}, ISR {}, proposed ISR {}",
                            leader.epoch,
                            show::or_none(isr),
                            show::or_none(proposed)
                        )
                    }
                    (_, Some(follower)) => format!(
                        "follower in epoch {}, leader {}",
                        follower.epoch,
                        show::or_none(follower.leader)
                    ),
                    _ => "opening its log".to_owned(),
                }
            });
            let synced = log.map_or(0, |log| log.synced);
            let high = partition.map_or(0, |partition| partition.high_watermark().0);
            format!(
                "            node {}: batch epochs [{}], durable offset {synced}, high watermark \
                 {high}, {role}",
                id(i),
                epochs.join(" ")
            )
        };
        state.nodes.iter().enumerate().map(line).collect::<Vec<_>>().join("\n")
    }
}
