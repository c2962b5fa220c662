//! Exhaustive exploration of a metadata quorum: three voters, their messages and their disks.
//!
//! The step function is the core's `Quorum`, driven in the same way as by a node's broker. The
//! whole broker is not used: only its log matters here, and a state must be small, because there
//! are millions. So its nodes are the test kit's, with a minimal log and fetches.
//!
//! Each node has its own clock, which advances only by a choice, one timer at a time. Every order
//! of timeouts and messages is therefore explored, including those that real clocks could not
//! produce. Randomness decides only the spacing of a node's own timers, and is the same in each
//! step.

mod invariants;
mod member;
mod net;
mod step;

use super::canon::{Digest, Word};
use super::explore::{Model, Transition};
use crate::memo::fixed_rng;
use crate::show;
use klamm_metadata::invariant::Verdict;
use klamm_testkit::quorum::{History, offset};
use member::{Member, TOKEN};
use net::{Caller, Message};
use std::collections::BTreeSet;
use std::fmt;
use std::hash::Hash as _;
use std::rc::Rc;

/// The bounds of the exploration. States outside them are not explored.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Bounds {
    /// Nodes that vote.
    pub voters: usize,
    /// Nodes that only fetch.
    pub observers: usize,
    /// The highest epoch.
    pub epochs: i32,
    /// Records in a log.
    pub log: usize,
    /// Messages in flight.
    pub flight: usize,
    /// Timers that fire.
    pub timers: u8,
    /// Crashes of nodes.
    pub crashes: u8,
    /// Messages that are lost.
    pub losses: u8,
    /// Records that a leader is given.
    pub writes: u8,
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { voters, observers, epochs, log, flight, timers, crashes, losses, writes } = self;
        write!(f, "--voters {voters} --observers {observers} --epochs {epochs} --log {log} ")?;
        write!(
            f,
            "--flight {flight} --timers {timers} --crashes {crashes} --losses {losses} --writes \
             {writes}"
        )
    }
}

impl Bounds {
    /// Bounds that take about a second to explore.
    pub const DEFAULT: Self = Self {
        voters: 3,
        observers: 0,
        epochs: 1,
        log: 2,
        flight: 3,
        timers: 1,
        crashes: 1,
        losses: 0,
        writes: 0,
    };
}

/// All nodes, and the messages in flight.
#[derive(Clone)]
pub struct State {
    members: Vec<Rc<Member>>,
    net: Vec<Rc<Message>>,
    history: Rc<History>,
    /// The remaining budget for each kind of event.
    budget: Bounds,
    voters: usize,
}

/// The next event. Nodes and messages are identified by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// A message arrives.
    Deliver(usize),
    /// A message is lost with its connection.
    Lose(usize),
    /// A node's next timer fires.
    Tick(usize),
    /// The store completes a node's oldest save of its election state.
    Saved(usize),
    /// The store has synced a node's log.
    Synced(usize),
    /// A leader appends a record.
    Write(usize),
    /// A node loses power and restarts.
    Crash {
        /// The node's index.
        node: usize,
        /// The number of records that survive.
        kept: usize,
        /// How many of the pending saves of the election state have reached the disk.
        durable_saves: usize,
    },
}

/// The quorum within bounds.
#[derive(Clone, Copy, Debug)]
pub struct QuorumModel {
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
            Choice::Tick(i) => {
                self.budget.timers -= 1;
                self.with(i, |node| {
                    node.clock =
                        node.quorum().deadline().map_or(node.clock, |due| due.max(node.clock));
                    node.tick();
                })?;
            }
            Choice::Saved(i) => self.with(i, |node| node.complete_saves(node.oldest_save()))?,
            Choice::Synced(i) => self.with(i, |node| node.complete_sync(node.disk().log.len()))?,
            Choice::Write(i) => {
                self.budget.writes -= 1;
                let number = u32::from(self.budget.writes);
                self.with(i, |node| node.propose(number))?;
            }
            Choice::Crash { node, kept, durable_saves } => {
                self.budget.crashes -= 1;
                self.crash(node, kept, durable_saves)?;
            }
        }
        self.check_invariants()
    }

    /// Whether this is the first of the equal messages between the same nodes, so that they appear
    /// only once in the choices.
    fn is_first(&self, at: usize) -> bool {
        let key = self.net[at].key(&self.members);
        self.net[..at].iter().all(|message| message.key(&self.members) != key)
    }
}

impl Model for QuorumModel {
    type State = State;
    type Choice = Choice;

    fn start(&self) -> State {
        let Bounds { voters, observers, .. } = self.bounds;
        let count = voters + observers;
        let mut state = State {
            members: (0..count).map(|i| Rc::new(Member::new(i, voters))).collect(),
            net: Vec::new(),
            history: Rc::new(History::default()),
            budget: self.bounds,
            voters,
        };
        for i in 0..count {
            state.with(i, |node| node.start(fixed_rng())).expect("the initial state is valid");
        }
        state
    }

    fn choices(&self, state: &State) -> Vec<Choice> {
        let mut all = Vec::new();
        let budget = &state.budget;
        for at in (0..state.net.len()).filter(|at| state.is_first(*at)) {
            all.push(Choice::Deliver(at));
            if budget.losses > 0 {
                all.push(Choice::Lose(at));
            }
        }
        // Voters are symmetric in the initial state, so only the first one's timer needs to fire
        // first.
        let is_fresh = budget.timers == self.bounds.timers && budget.crashes == self.bounds.crashes;
        for (i, member) in state.members.iter().enumerate() {
            let node = &member.node;
            let disk = node.disk();
            let may_tick = budget.timers > 0
                && node.quorum().deadline().is_some()
                && (!is_fresh || i == 0 || i >= state.voters);
            if may_tick {
                all.push(Choice::Tick(i));
            }
            if !disk.saving.is_empty() {
                all.push(Choice::Saved(i));
            }
            if disk.durable < disk.log.len() {
                all.push(Choice::Synced(i));
            }
            if budget.writes > 0 && node.quorum().is_leader() {
                all.push(Choice::Write(i));
            }
            if budget.crashes > 0 && !is_fresh {
                // Either the synced part of the log survives, or all of it.
                for kept in BTreeSet::from([disk.durable, disk.log.len().max(disk.durable)]) {
                    let crash = |durable_saves| Choice::Crash { node: i, kept, durable_saves };
                    all.extend((0..=disk.saving.len()).map(crash));
                }
            }
        }
        all
    }

    fn apply(&self, state: &State, choice: &Choice) -> Transition<State> {
        let Bounds { epochs, log, flight, .. } = self.bounds;
        let is_beyond = |member: &Rc<Member>| {
            member.node.quorum().epoch().0 > epochs || member.node.disk().log.len() > log
        };
        let is_in_bounds = |it: &State| it.net.len() <= flight && !it.members.iter().any(is_beyond);
        Transition::of(state.clone(), |next| next.step(*choice), is_in_bounds)
    }

    fn key(&self, state: &State) -> u128 {
        let mut digest = Digest::default();
        for word in state.members.iter().flat_map(|member| member.form()) {
            match *word {
                Word::Text(text) => digest.wide(text),
                Word::Open(TOKEN, seq) => {
                    let caller = Caller::of(seq);
                    (caller.node, caller.votes, caller.rank(&state.members)).hash(&mut digest);
                }
                Word::Open(_, number) => digest.word(number),
            }
        }
        let mut messages: Vec<u128> =
            state.net.iter().map(|message| message.key(&state.members)).collect();
        messages.sort_unstable();
        messages.into_iter().for_each(|message| digest.wide(message));
        (&*state.history, state.budget).hash(&mut digest);
        digest.end()
    }

    fn describe_choice(&self, state: &State, choice: &Choice) -> String {
        match *choice {
            Choice::Deliver(at) => format!("deliver   {}", state.net[at].describe()),
            Choice::Lose(at) => format!("drop      {}", state.net[at].describe()),
            Choice::Tick(i) => format!("timer     node {}", i + 1),
            Choice::Saved(i) => {
                format!(
                    "save      node {}: {}",
                    i + 1,
                    show::or_none(state.members[i].node.disk().saving.front().map(show::election))
                )
            }
            Choice::Synced(i) => {
                format!(
                    "flush     node {} up to offset {}",
                    i + 1,
                    state.members[i].node.disk().log.len()
                )
            }
            Choice::Write(i) => format!("append    to node {}", i + 1),
            Choice::Crash { node, kept, durable_saves } => {
                let disk = state.members[node].node.disk();
                format!(
                    "crash     node {}: {kept} of {} records and {durable_saves} of {} quorum state \
                     writes survive",
                    node + 1,
                    disk.log.len(),
                    disk.saving.len()
                )
            }
        }
    }

    fn show(&self, state: &State) -> String {
        let line = |member: &Rc<Member>| {
            let node = &member.node;
            let records: Vec<String> =
                node.disk().log.iter().map(|entry| entry.epoch.to_string()).collect();
            format!(
                "            node {}: {:?} in epoch {}, record epochs [{}], durable offset {}, \
                 high watermark {}",
                node.replica().0,
                node.quorum().role(),
                node.quorum().epoch(),
                records.join(" "),
                offset(node.disk().durable),
                node.quorum().high_watermark().unwrap_or(node.high_watermark()),
            )
        };
        state.members.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}
