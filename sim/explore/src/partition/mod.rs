//! One partition on three brokers, explored to the end, with a controller by a script.
//!
//! The step function is the whole of core's `Broker`: what replication does is decided in many of
//! its files, and the seams between them are where it was wrong before. Its metadata comes from the
//! script, a batch at a time, as the real controller's would. Of the store only the syncs of the
//! partition's log take time; registrations and heartbeats are answered at once.
//!
//! Time is each broker's own and passes only by choice, a timer at a time, but for tries to do
//! again what failed.

mod net;
mod node;
mod script;
mod step;
mod truth;

use super::canon::Digest;
use super::explore::{Model, Taken};
use crate::show;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::BrokerId;
use net::Message;
use node::{Node, directory, id};
use script::Script;
use std::fmt;
use std::hash::Hash as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use truth::Truth;

const BROKERS: usize = 3;
/// The controller's place.
const CONTROLLER: usize = 3;

/// How far is explored. What leads beyond is not looked at.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Messages on their way.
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
    /// Followers that the controller takes out of the ISR.
    pub shrinks: u8,
    /// Tries to do again at once what failed. Each lets time pass, and so leads to states that
    /// there were not before.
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
    /// One that takes a second.
    pub const USUAL: Self = Self {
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

/// What may still happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Left {
    timers: u8,
    crashes: u8,
    losses: u8,
    writes: u8,
    elections: u8,
    shrinks: u8,
    retries: u8,
}

/// All brokers, the controller, and what is on its way between them.
#[derive(Clone)]
pub struct State {
    nodes: Vec<Rc<Node>>,
    net: Vec<Rc<Message>>,
    script: Rc<Script>,
    truth: Rc<Truth>,
    left: Left,
    /// The brokers that the step under way has touched, as bits.
    touched: u32,
    /// What it has acknowledged: the record's number, and where it is.
    acknowledged: Vec<(u8, klamm_protocol::id::Offset)>,
}

/// What happens next. Brokers and messages by their place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// A message arrives.
    Deliver(usize),
    /// A message is lost with its connection.
    Lose(usize),
    /// A broker reads one more batch of the metadata.
    Inform(usize),
    /// The store has synced a broker's log.
    Synced(usize),
    /// A client sends a record to a broker that takes itself for the leader.
    Write(usize),
    /// Another member of the ISR leads; the one that led stays in sync, or does not.
    Elect {
        /// Who.
        leader: BrokerId,
        /// Whether the former leader stays in sync.
        keeps: bool,
    },
    /// The controller takes a follower out of the ISR.
    Shrink(BrokerId),
    /// A broker's next timer fires.
    Tick(usize),
    /// A broker loses power and starts again, with so many batches left.
    Crash {
        /// Which.
        node: usize,
        /// Batches that are left.
        kept: usize,
    },
}

/// The partition within bounds.
#[derive(Clone, Copy, Debug)]
pub struct PartitionModel {
    /// How far.
    pub bounds: Bounds,
}

impl State {
    fn step(&mut self, choice: Choice) -> Verdict {
        match choice {
            Choice::Deliver(at) => {
                let message = self.net.remove(at);
                self.arrive(&message)?;
            }
            Choice::Lose(at) => {
                self.left.losses -= 1;
                let message = self.net.remove(at);
                self.lose(&message)?;
            }
            Choice::Inform(i) => self.inform(i)?,
            Choice::Synced(i) => {
                if let Some(input) = self.node(i).sync() {
                    self.feed(i, input)?;
                }
            }
            Choice::Write(i) => {
                self.left.writes -= 1;
                let number = self.left.writes;
                self.produce(i, number)?;
            }
            Choice::Elect { leader, keeps } => {
                self.left.elections -= 1;
                Rc::make_mut(&mut self.script).elect(leader, keeps);
            }
            Choice::Shrink(follower) => {
                self.left.shrinks -= 1;
                Rc::make_mut(&mut self.script).shrink(follower);
            }
            Choice::Tick(i) => {
                self.left.timers -= 1;
                self.pass(i)?;
            }
            Choice::Crash { node, kept } => {
                self.left.crashes -= 1;
                self.crash(node, kept)?;
            }
        }
        self.judge()
    }

    /// Lets all happen that is under way, in whatever order.
    fn settle(&mut self) -> Verdict {
        loop {
            if let Some(i) = (0..BROKERS).find(|i| self.lags(*i)) {
                self.inform(i)?;
            } else if !self.net.is_empty() {
                let message = self.net.remove(0);
                self.arrive(&message)?;
            } else if let Some(i) = (0..BROKERS).find(|i| !self.nodes[*i].syncs.is_empty()) {
                self.step(Choice::Synced(i))?;
            } else {
                return Ok(());
            }
        }
    }

    fn begin(left: Left) -> Result<Self, String> {
        let mut state = Self {
            nodes: (0..BROKERS).map(|i| Rc::new(Node::new(i))).collect(),
            net: Vec::new(),
            script: Rc::new(Script::new()),
            truth: Rc::new(Truth::new()),
            left: Left { retries: u8::MAX, ..left },
            touched: 0,
            acknowledged: Vec::new(),
        };
        (0..BROKERS).try_for_each(|i| state.boot(i))?;
        Rc::make_mut(&mut state.script).create((0..BROKERS).map(directory).collect());
        state.settle()?;
        Ok(Self { left, ..state })
    }
}

impl Model for PartitionModel {
    type State = State;
    type Choice = Choice;

    /// All have the partition, with nothing in it, and the two followers wait for their leader to
    /// have something.
    fn start(&self) -> State {
        let Bounds { timers, crashes, losses, writes, elections, shrinks, retries, .. } =
            self.bounds;
        State::begin(Left { timers, crashes, losses, writes, elections, shrinks, retries })
            .expect("nothing goes wrong at the start")
    }

    fn choices(&self, state: &State) -> Vec<Choice> {
        let mut all = Vec::new();
        let (left, script) = (&state.left, &state.script);
        for (at, message) in state.net.iter().enumerate() {
            all.push(Choice::Deliver(at));
            all.extend((left.losses > 0 && message.call.is_some()).then_some(Choice::Lose(at)));
        }
        for (i, node) in state.nodes.iter().enumerate() {
            all.extend(state.lags(i).then_some(Choice::Inform(i)));
            all.extend((!node.syncs.is_empty()).then_some(Choice::Synced(i)));
            all.extend((left.writes > 0 && state.leads(i)).then_some(Choice::Write(i)));
            all.extend((left.timers > 0).then_some(Choice::Tick(i)));
            if let Some(log) = node.log().filter(|_| left.crashes > 0) {
                let all_left = (log.synced < log.batches.len()).then_some(log.batches.len());
                all.extend(
                    [log.synced]
                        .into_iter()
                        .chain(all_left)
                        .map(|kept| Choice::Crash { node: i, kept }),
                );
            }
        }
        for member in script.isr.iter().copied().filter(|member| *member != script.leader) {
            if left.elections > 0 {
                all.extend([true, false].map(|keeps| Choice::Elect { leader: member, keeps }));
            }
            all.extend((left.shrinks > 0).then_some(Choice::Shrink(member)));
        }
        all
    }

    fn take(&self, state: &State, choice: &Choice) -> Taken<State> {
        let mut next = State { touched: 0, ..state.clone() };
        match catch_unwind(AssertUnwindSafe(|| next.step(*choice))) {
            Ok(Ok(())) => {}
            Ok(Err(what)) => return Taken::Broken(what),
            Err(panic) => return Taken::Broken(super::words_of(&*panic)),
        }
        if next.net.len() > self.bounds.flight {
            return Taken::Beyond;
        }
        Taken::To(next)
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
        (&*state.truth, state.left).hash(&mut digest);
        digest.end()
    }

    fn tell(&self, state: &State, choice: &Choice) -> String {
        match *choice {
            Choice::Deliver(at) => format!("deliver   {}", state.net[at].tell()),
            Choice::Lose(at) => format!("drop      {}", state.net[at].tell()),
            Choice::Inform(i) => format!("metadata  node {} applies the next update", i + 1),
            Choice::Synced(i) => format!("flush     node {}", i + 1),
            Choice::Write(i) => format!("produce   to node {}", i + 1),
            Choice::Elect { leader, keeps } => {
                format!(
                    "elect     node {leader}; node {} {}",
                    state.script.leader,
                    if keeps { "stays in the ISR" } else { "leaves the ISR" }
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
            let records = log.map(|log| {
                log.batches
                    .iter()
                    .map(|batch| batch.header().leader_epoch.to_string())
                    .collect::<Vec<_>>()
                    .join(" ")
            });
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
            let high = partition.map_or(0, |partition| partition.high().0);
            format!(
                "            node {}: batch epochs [{}], durable offset {synced}, high watermark \
                 {high}, {role}",
                id(i),
                records.unwrap_or_default()
            )
        };
        state.nodes.iter().enumerate().map(line).collect::<Vec<_>>().join("\n")
    }
}
