//! One node of the model: the production quorum, with a minimal metadata log and disk.

use crate::canon::{Digest, Form, Treatment, Word};
use crate::memo::{Machine, Memo, fixed_rng};
use klamm_metadata::quorum::io::Action;
use klamm_metadata::quorum::{Config, ElectionState, Quorum, Replica, Tail, Voter, Voters};
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::{BrokerId, CallId, LeaderEpoch, Offset, Uuid};
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Instant;
use std::cell::OnceCell;
use std::collections::VecDeque;
use std::fmt;
use std::hash::Hash;
use std::time::Duration;

/// A record: the epoch in which that epoch's leader wrote it, and a number for its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Entry {
    pub(super) epoch: LeaderEpoch,
    pub(super) value: Value,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.value {
            Value::LeaderChange(leader) => {
                write!(f, "epoch {}: leader change to {leader}", self.epoch)
            }
            Value::Data(number) => write!(f, "epoch {}: record {number}", self.epoch),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Value {
    LeaderChange(BrokerId),
    Data(u32),
}

/// The written state, and how much of it would survive a power loss.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Disk {
    pub(super) log: Vec<Entry>,
    pub(super) durable: usize,
    pub(super) election: ElectionState,
    /// Saves in progress.
    pub(super) saving: VecDeque<ElectionState>,
}

pub(super) fn offset(at: usize) -> Offset {
    Offset(i64::try_from(at).expect("the model's logs are short"))
}

pub(super) fn position(offset: Offset) -> usize {
    usize::try_from(offset.0).expect("the offset is not negative")
}

impl Disk {
    pub(super) fn tail(&self) -> Tail {
        Tail {
            end: offset(self.log.len()),
            epoch: self.last_epoch(),
            durable: offset(self.durable),
        }
    }

    pub(super) fn last_epoch(&self) -> LeaderEpoch {
        self.log.last().map_or(LeaderEpoch(0), |entry| entry.epoch)
    }

    /// The largest epoch of the log that is at most `epoch`, and where it ends (KIP-279).
    pub(super) fn end_of(&self, epoch: LeaderEpoch) -> (LeaderEpoch, usize) {
        let end = self.log.iter().position(|entry| entry.epoch > epoch).unwrap_or(self.log.len());
        (if end == 0 { LeaderEpoch(0) } else { self.log[end - 1].epoch }, end)
    }
}

/// The parameters of a fetch request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct FetchParams {
    pub(super) epoch: LeaderEpoch,
    pub(super) offset: Offset,
    /// The epoch of the record before the fetch offset.
    pub(super) last_epoch: LeaderEpoch,
    /// The fetcher's high watermark.
    pub(super) high: Offset,
}

/// The state of a fetch in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Waiting {
    /// Waiting for that node's response.
    Sent(usize),
    /// Waiting for the response to be processed.
    Answered,
}

#[derive(Clone)]
pub(super) struct Node {
    pub(super) replica: Replica,
    pub(super) disk: Disk,
    pub(super) quorum: Memo<Quorum>,
    /// The actions that it has emitted in the current step.
    pub(super) actions: VecDeque<Action>,
    /// The number of the last requested save.
    pub(super) last_save: u64,
    /// Each node has its own clock, which advances only when its timers fire. Since all paths are
    /// explored, they fire both early and late relative to other events.
    pub(super) clock: Instant,
    /// The number of crashes, which identifies messages for an earlier incarnation.
    pub(super) incarnation: u64,
    /// Its outstanding calls.
    pub(super) open: SortedSet<CallId>,
    /// Its fetch.
    pub(super) waiting: Option<Waiting>,
    /// Fetches of other nodes that are waiting for something to return.
    pub(super) parked: Vec<(usize, FetchParams)>,
    /// Its high watermark.
    pub(super) high: Offset,
    /// The start offset of its latest epoch as leader.
    pub(super) epoch_start_offset: Offset,
    /// The cached canonical form. Any change to the node must clear it.
    pub(super) form: OnceCell<Form>,
}

/// One step of a quorum.
pub(super) type StepFn<A, T> = fn(&mut Quorum, Instant, &(A, Tail)) -> T;

/// The kinds of values that a node's form leaves for the model to resolve.
pub(super) const TOKEN: u8 = 1;
const CALL: u8 = 0;

const TIMEOUT: Duration = Duration::from_millis(200);

fn config((me, directory): Replica) -> Config {
    Config {
        me,
        directory,
        cluster: "model".into(),
        address: address(me),
        listener: "CONTROLLER".into(),
        may_vote: true,
        bootstrap: Vec::new(),
        election_timeout: TIMEOUT / 2,
        fetch_timeout: TIMEOUT,
        request_timeout: TIMEOUT,
        backoff_max: TIMEOUT / 2,
    }
}

fn address(id: BrokerId) -> Address {
    Address { host: "node".into(), port: u16::try_from(id.0).expect("the model is small") }
}

pub(super) fn replica(i: usize) -> Replica {
    let id = u8::try_from(i + 1).expect("the model is small");
    (BrokerId(i32::from(id)), Uuid([id; 16]))
}

pub(super) fn voters(count: usize) -> Voters {
    (0..count)
        .map(replica)
        .map(|(id, directory)| Voter { id, directory, address: address(id) })
        .collect()
}

impl Node {
    pub(super) fn new(i: usize, voters: usize) -> Self {
        let disk = Disk::default();
        let clock = Instant(0);
        let quorum = Memo::new(start_process(i, &disk, voters, clock), clock);
        Self {
            replica: replica(i),
            disk,
            quorum,
            actions: VecDeque::new(),
            last_save: 0,
            clock,
            incarnation: 0,
            open: SortedSet::new(),
            waiting: None,
            parked: Vec::new(),
            high: Offset::ZERO,
            epoch_start_offset: Offset::ZERO,
            form: OnceCell::new(),
        }
    }

    /// Starts a new process on the same disk.
    pub(super) fn restart(&mut self, i: usize, voters: usize) {
        self.quorum.replace(start_process(i, &self.disk, voters, self.clock), self.clock);
        self.last_save = 0;
        self.waiting = None;
        self.high = Offset::ZERO;
        self.incarnation += 1;
        self.open.clear();
        self.parked.clear();
    }

    /// Passes an input to its quorum, along with the tail of its log.
    pub(super) fn step<A: Hash, T: Copy + 'static>(&mut self, what: A, act: StepFn<A, T>) -> T {
        let (response, step) = self.quorum.step(self.clock, &(what, self.disk.tail()), act);
        self.actions.extend(step.effects.iter().cloned());
        response
    }

    /// Its canonical form, except for the parts that depend on other nodes.
    pub(super) fn form(&self) -> &Form {
        self.form.get_or_init(|| self.compute_form())
    }

    fn compute_form(&self) -> Form {
        let mut digest = Digest::default();
        let mut rest: Vec<Word> = Vec::new();
        for word in self.quorum.form().iter().copied() {
            match word {
                Word::Text(text) => digest.wide(text),
                Word::Open(CALL, call) => {
                    digest.word(self.rank(CallId(call)).map_or(u64::MAX, |rank| rank as u64))
                }
                Word::Open(..) => rest.push(word),
            }
        }
        (&self.disk, self.waiting, &self.parked, self.high, self.epoch_start_offset)
            .hash(&mut digest);
        rest.insert(0, Word::Text(digest.end()));
        rest
    }

    /// The index of this call among its outstanding calls.
    pub(super) fn rank(&self, call: CallId) -> Option<usize> {
        self.open.iter().position(|open| *open == call)
    }
}

fn start_process(i: usize, disk: &Disk, count: usize, now: Instant) -> Quorum {
    Quorum::new(config(replica(i)), disk.election, voters(count), disk.tail(), now, fixed_rng())
}

impl Machine for Quorum {
    type Effect = Action;
    /// Each takes about 4 KiB.
    const CACHE_CAPACITY: usize = 100_000;

    fn set_rng(&mut self, rng: Rng) {
        self.reseed(rng);
    }

    fn effect(&mut self) -> Option<Action> {
        self.poll_action()
    }

    fn take(word: &str) -> Treatment {
        match word {
            // The model writes no voter sets, and never calls DescribeQuorum.
            "config" | "rng" | "next_call" | "caught_up" => Treatment::Skip,
            "Instant" => Treatment::Instant,
            "next" => Treatment::Due,
            "CallId" => Treatment::Open(CALL),
            "seq" => Treatment::Open(TOKEN),
            // Save numbers. The bare bracket matches the tuples that wait for a save.
            "own" | "last_save" | "saved" | "number" | "(" => Treatment::Name(0),
            _ => Treatment::Plain,
        }
    }
}
