//! A deterministic simulation of a quorum with a faulty network and faulty disks, in virtual time.

mod member;

use klamm_metadata::quorum::Quorum;
use klamm_protocol::address::Unreachable;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::CallId;
use klamm_protocol::rng::{Rng, stream};
use klamm_protocol::time::Instant;
use klamm_protocol::{Request, Response};
use klamm_testkit::quorum::{Fetch, Fetched, History, Node, offset, replica};
use member::Member;
use rand::RngExt as _;
use std::time::Duration;

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// A network message.
#[derive(Clone, Debug)]
enum Message {
    Request { call: CallId, body: Request },
    Response { call: CallId, outcome: Result<Response, Unreachable> },
    Fetch(Fetch),
    Fetched(Fetched),
}

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "most events carry a message")]
enum Event {
    Tick,
    Saved(u64),
    /// The log is durable up to this length, unless it has been truncated since. The second field
    /// is the truncation count when the sync began.
    Synced(usize, u64),
    Arrive {
        from: usize,
        message: Message,
    },
    /// A fetch has timed out at its sender.
    FetchTimeout {
        number: u64,
        to: usize,
    },
    /// A fetch has timed out at the leader, if it is still parked.
    Unpark(u64),
    Restart,
}

/// The fault rates of a run.
#[derive(Clone, Debug)]
struct Faults {
    drop: f64,
    slow: f64,
    twice: f64,
    /// Whether voters are added and removed.
    changes: bool,
    /// Whether a voter may lose its disk, once.
    wipe: bool,
}

pub(super) struct World {
    rng: Rng,
    now: Instant,
    seq: u64,
    queue: SortedMap<(Instant, u64), (usize, u64, Event)>,
    members: Vec<Member>,
    /// The number of initial voters.
    voters: usize,
    /// The node that has lost its disk, as it was.
    wiped: Option<Node<Box<Quorum>>>,
    cut: SortedSet<(usize, usize)>,
    faults: Faults,
    is_fault_free: bool,
    history: History,
    pub(super) stats: Stats,
    pub(super) trace: Option<Vec<String>>,
    next_value: u32,
}

/// Event counts, with which a test checks its coverage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stats {
    pub(super) elections: u64,
    pub(super) committed: u64,
    pub(super) crashes: u64,
    pub(super) lost_records: u64,
    pub(super) lost_elections: u64,
    pub(super) truncations: u64,
    pub(super) changes: u64,
    pub(super) wipes: u64,
    pub(super) events: u64,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = stream(seed, "world");
        let voters = rng.random_range(1..=5);
        let observers = rng.random_range(0..=2);
        let count = voters + observers;
        let changes = rng.random_bool(0.4);
        let faults = Faults {
            drop: if rng.random_bool(0.5) { rng.random_range(0.0..0.2) } else { 0.0 },
            slow: if rng.random_bool(0.5) { rng.random_range(0.0..0.2) } else { 0.01 },
            twice: if rng.random_bool(0.2) { 0.1 } else { 0.0 },
            changes,
            wipe: !changes && voters >= 3 && rng.random_bool(0.2),
        };
        let mut world = Self {
            now: Instant(0),
            seq: 0,
            queue: SortedMap::new(),
            members: (0..count).map(|i| Member::new(i, voters, count)).collect(),
            voters,
            wiped: None,
            cut: SortedSet::new(),
            faults,
            is_fault_free: false,
            history: History::default(),
            stats: Stats::default(),
            trace: None,
            next_value: 0,
            rng,
        };
        for i in 0..count {
            world.start(i, seed);
        }
        world
    }

    fn note(&mut self, text: impl FnOnce() -> String) {
        let now = self.now.0 / 1000;
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{now:>9} {}", text()));
        }
    }

    fn after(&mut self, delay: Duration, i: usize, event: Event) {
        let incarnation = self.members[i].incarnation;
        self.seq += 1;
        self.queue.insert((self.now.after(delay), self.seq), (i, incarnation, event));
    }

    /// Handles one event.
    fn step(&mut self) -> bool {
        let Some(((at, _), (i, incarnation, event))) = self.queue.pop_first() else { return false };
        self.now = self.now.max(at);
        let member = &self.members[i];
        if member.paused > self.now {
            let delay = member.paused.since(self.now);
            self.seq += 1;
            self.queue.insert((self.now.after(delay), self.seq), (i, incarnation, event));
            return true;
        }
        // A process's disk operations and timers end with it, but its network messages do not.
        let stale = incarnation != member.incarnation && !matches!(event, Event::Arrive { .. });
        if !stale {
            self.stats.events += 1;
            self.handle(i, event);
        }
        true
    }

    fn run_until(&mut self, end: Instant) {
        while self.queue.first_key_value().is_some_and(|((at, _), _)| *at <= end) {
            self.step();
        }
        self.now = end;
    }

    /// Injects faults under load for a while, then stops them. The cluster must converge without
    /// losing committed records.
    pub(super) fn run(&mut self, seed: u64) {
        let end = Instant(0).after(ms(self.rng.random_range(1500..4000)));
        while self.now < end {
            let pause = ms(self.rng.random_range(1..60));
            self.run_until(self.now.after(pause));
            self.inject_fault();
            self.work();
        }
        self.heal(seed);
        let busy = self.now.after(ms(3000));
        let rest = ms(600);
        while self.now < busy {
            self.run_until(self.now.after(ms(50)));
            self.propose();
        }
        self.run_until(busy.after(rest));
        self.check_converged();
    }

    /// Kills the leader of a fault-free cluster, and notifies all nodes at once. Returns the number
    /// of epochs until there is a new leader, if enough voters are left.
    pub(super) fn failover(&mut self) -> Option<i32> {
        self.is_fault_free = true;
        self.run_until(self.now.after(ms(2000)));
        let leader = |world: &Self| world.members.iter().position(Member::is_leader);
        let dead = leader(self).filter(|_| self.voters > 2)?;
        let before = self.quorum(dead).epoch();
        self.members[dead].is_up = false;
        self.members[dead].incarnation += 1;
        for i in 0..self.members.len() {
            self.suspect(i);
        }
        self.run_until(self.now.after(ms(2000)));
        Some(self.quorum(leader(self).expect("a majority is alive")).epoch().0 - before.0)
    }

    fn inject_fault(&mut self) {
        let i = self.rng.random_range(0..self.members.len());
        match self.rng.random_range(0..40) {
            0..4 => self.crash(i),
            4..6 => (0..self.members.len()).for_each(|i| self.crash(i)),
            6..9 => self.members[i].paused = self.now.after(ms(self.rng.random_range(10..600))),
            9..13 => self.partition_network(),
            13..17 => self.cut.clear(),
            17 if self.faults.wipe => self.wipe(i),
            // A false report of an exit: the process is alive, and only unreachable.
            18 => self.suspect(i),
            19 => self.resign(i),
            _ => {}
        }
    }

    fn partition_network(&mut self) {
        let n = self.members.len();
        let one_way = self.rng.random_bool(0.3);
        let isolated = self.rng.random_range(0..n);
        for j in 0..n {
            if j == isolated || self.rng.random_bool(0.3) {
                continue;
            }
            self.cut.insert((isolated, j));
            if !one_way {
                self.cut.insert((j, isolated));
            }
        }
    }

    fn work(&mut self) {
        if self.rng.random_bool(0.6) {
            self.propose();
        }
        if self.faults.changes && self.rng.random_bool(0.15) {
            self.change_voters();
        }
    }

    fn heal(&mut self, seed: u64) {
        self.is_fault_free = true;
        self.cut.clear();
        self.note(|| "healed".into());
        for i in 0..self.members.len() {
            self.members[i].paused = self.now;
            if !self.members[i].is_up || self.members[i].stopping {
                self.crash(i);
                self.start(i, seed);
            }
        }
    }

    /// Sends a message, or drops it.
    fn send(&mut self, from: usize, to: usize, message: Message) {
        let cut = self.cut.contains(&(from, to))
            || (!self.is_fault_free && self.rng.random_bool(self.faults.drop));
        let down = !self.members[to].is_up;
        if let Message::Request { call, .. } = &message
            && (cut || down)
            && self.rng.random_bool(0.5)
        {
            let why = if down { Unreachable::Refused } else { Unreachable::Lost };
            let answer = Message::Response { call: *call, outcome: Err(why) };
            self.after(ms(2), from, Event::Arrive { from: to, message: answer });
        }
        if cut || down {
            return;
        }
        let copies = 1 + u32::from(!self.is_fault_free && self.rng.random_bool(self.faults.twice));
        for _ in 0..copies {
            let slow = !self.is_fault_free && self.rng.random_bool(self.faults.slow);
            let delay =
                ms(if slow { self.rng.random_range(20..600) } else { self.rng.random_range(1..8) });
            self.after(delay, to, Event::Arrive { from, message: message.clone() });
        }
    }

    /// Checks the state after the faults have stopped: one leader that all nodes know, and
    /// identical logs.
    fn check_converged(&self) {
        let leaders: Vec<usize> =
            (0..self.members.len()).filter(|i| self.quorum(*i).is_leader()).collect();
        let &[leader] = &leaders[..] else { panic!("{} leaders: {leaders:?}", leaders.len()) };
        let quorum = self.quorum(leader);
        let log = &self.members[leader].node.disk().log;
        assert_eq!(
            quorum.high_watermark(),
            Some(offset(log.len())),
            "the leader {leader} did not commit everything"
        );
        assert_eq!(self.history.committed(), log);
        for (i, member) in self.members.iter().enumerate() {
            let other = self.quorum(i);
            assert_eq!(other.epoch(), quorum.epoch(), "{i} is in another epoch");
            assert_eq!(
                other.leader().map(|(id, _)| id),
                Some(replica(leader).0),
                "{i} follows another leader"
            );
            assert_eq!(member.node.disk().log, *log, "{i} has another log");
            assert_eq!(other.voters(), quorum.voters(), "{i} has other voters");
        }
    }
}
