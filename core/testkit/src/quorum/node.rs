//! A node's inputs other than fetches, and the actions of its quorum.

use super::disk::{Disk, Entry, Value, offset};
use super::fetch::{Fetch, Fetched, Waiting};
use super::history::Fact;
use super::{Process, Setup};
use klamm_metadata::quorum::io::Action;
use klamm_metadata::quorum::{Quorum, Replica, Tail};
use klamm_protocol::address::Unreachable;
use klamm_protocol::id::{BrokerId, CallId, Offset};
use klamm_protocol::request::Token;
use klamm_protocol::rng::{Rng, stream};
use klamm_protocol::time::Instant;
use klamm_protocol::{Request, Response};
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::rc::Rc;

/// What a node needs from its caller, or reports to it.
#[derive(Clone, Debug)]
pub enum Output {
    /// Send this request to that node, and pass the outcome to `on_response`.
    Call(BrokerId, CallId, Request),
    /// The node no longer waits for this call.
    Cancel(CallId),
    /// Respond to a request.
    Reply(Token, Response),
    /// Send a fetch to that node, and call `on_fetched` or `on_fetch_failure`.
    Fetch(BrokerId, Fetch),
    /// The node no longer waits for its fetch from that node, and must not get the response.
    FetchAbandoned(BrokerId),
    /// Respond to the fetch of that node.
    Fetched(BrokerId, Fetched),
    /// The save with this number has begun. Call `complete_saves`.
    Saving(u64),
    /// The log has grown to this length. Call `complete_sync`.
    Appended(usize),
    /// The log has been truncated to this length.
    Truncated(usize),
    /// As leader, it has appended a new voter set.
    VotersChanged,
    /// Pass this to the cluster's history.
    Fact(Fact),
}

/// One step of a quorum, with its input and the tail of the log.
type StepFn<A, T> = fn(&mut Quorum, Instant, &(A, Tail)) -> T;

/// A quorum member and its disk. Its methods panic if it breaks one of its own invariants.
#[derive(Clone)]
pub struct Node<P> {
    /// The time of its inputs.
    pub clock: Instant,
    pub(super) setup: Rc<Setup>,
    pub(super) disk: Disk,
    pub(super) quorum: P,
    actions: VecDeque<Action>,
    pub(super) outputs: Vec<Output>,
    /// The number of the last save that has begun.
    last_save: u64,
    /// Its own fetch.
    pub(super) waiting: Option<Waiting>,
    /// The fetches of other nodes that wait for something to return.
    pub(super) parked: Vec<Fetch>,
    pub(super) high: Offset,
    /// The start offset of its latest epoch as leader.
    pub(super) epoch_start: Offset,
}

fn load_quorum(setup: &Setup, disk: &Disk, now: Instant, rng: Rng) -> Quorum {
    let Setup { config, voters, .. } = setup.clone();
    let mut quorum = Quorum::new(config, disk.election, voters, disk.tail(), now, rng);
    for (at, voters) in disk.voters_from(0) {
        quorum.on_voters_record(now, at, voters);
    }
    quorum
}

impl<P: Process> Node<P> {
    /// A node with an empty disk. It does nothing before `start`.
    #[must_use]
    pub fn new(setup: Setup) -> Self {
        let disk = Disk::default();
        let clock = Instant(0);
        Self {
            clock,
            quorum: P::new(load_quorum(&setup, &disk, clock, stream(0, "unstarted")), clock),
            setup: Rc::new(setup),
            disk,
            actions: VecDeque::new(),
            outputs: Vec::new(),
            last_save: 0,
            waiting: None,
            parked: Vec::new(),
            high: Offset::ZERO,
            epoch_start: Offset::ZERO,
        }
    }

    /// Starts a process on its disk.
    pub fn start(&mut self, rng: Rng) {
        self.quorum.restart(load_quorum(&self.setup, &self.disk, self.clock, rng), self.clock);
        self.last_save = 0;
        self.high = Offset::ZERO;
        self.input((), |_, _, _| ());
    }

    /// Loses power. `kept` records survive, and `durable_saves` of the saves in progress. Returns
    /// the fetches that it has not answered.
    pub fn crash(&mut self, kept: usize, durable_saves: usize) -> Vec<Fetch> {
        self.abandon_fetch();
        self.disk.log.truncate(kept);
        self.disk.durable = kept;
        for _ in 0..durable_saves {
            self.persist_oldest_save();
        }
        self.disk.saving.clear();
        std::mem::take(&mut self.parked)
    }

    /// Passes an input to its quorum, and carries out the resulting actions.
    pub fn input<A: Hash, T: Copy + 'static>(&mut self, input: A, function: StepFn<A, T>) -> T {
        let result = self.step(input, function);
        self.drain();
        result
    }

    /// Fires the timers that are due.
    pub fn tick(&mut self) {
        self.input((), |quorum, now, &((), tail)| quorum.tick(now, tail));
    }

    /// Handles a request of another node or of an operator.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a quorum handles only these requests")]
    pub fn on_request(&mut self, token: Token, body: &Request) {
        self.input((token, body), |quorum, now, &((token, body), tail)| match body.clone() {
            Request::Vote(body) => quorum.vote(now, token, body, tail),
            Request::BeginQuorumEpoch(body) => quorum.begin_epoch(now, token, body, tail),
            Request::EndQuorumEpoch(body) => quorum.end_epoch(now, token, body, tail),
            Request::AddRaftVoter(body) => quorum.add_voter(now, token, body, tail),
            Request::RemoveRaftVoter(body) => quorum.remove_voter(now, token, body, tail),
            other => panic!("unexpected quorum request {:?}", other.api()),
        });
    }

    /// Handles the outcome of a call.
    pub fn on_response(&mut self, call: CallId, outcome: Result<&Response, Unreachable>) {
        self.input((call, outcome), |quorum, now, &((call, outcome), tail)| {
            quorum.on_response(now, call, outcome.cloned(), tail)
        });
    }

    /// Appends a record as leader.
    pub fn propose(&mut self, number: u32) {
        self.append(&[Entry { epoch: self.quorum.epoch(), value: Value::Data(number) }]);
        self.drain();
    }

    /// The number of the oldest save in progress.
    #[must_use]
    pub fn oldest_save(&self) -> u64 {
        self.last_save + 1 - self.disk.saving.len() as u64
    }

    /// The saves up to this number are durable.
    pub fn complete_saves(&mut self, number: u64) {
        while self.oldest_save() <= number {
            self.persist_oldest_save();
        }
        self.input(number, |quorum, now, &(number, _)| quorum.on_election_saved(now, number));
    }

    /// The log is durable up to this length.
    pub fn complete_sync(&mut self, len: usize) {
        self.disk.durable = self.disk.durable.max(len);
        self.input((), |quorum, now, &((), tail)| quorum.on_flush(now, tail));
    }

    /// Takes its outputs, which must be handled in order.
    pub fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Its id and directory.
    #[must_use]
    pub fn replica(&self) -> Replica {
        (self.setup.config.me, self.setup.config.directory)
    }

    /// Its quorum.
    #[must_use]
    pub fn quorum(&self) -> &P {
        &self.quorum
    }

    /// Its disk.
    #[must_use]
    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    /// The high watermark that this process has received or computed.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high
    }

    /// Hashes the state that decides its future, except for its quorum and its clock.
    pub fn hash_state(&self, hasher: &mut impl Hasher) {
        (&self.disk, self.waiting, &self.parked, self.high, self.epoch_start).hash(hasher);
    }

    /// Passes an input to its quorum, and only queues the resulting actions.
    pub(super) fn step<A: Hash, T: Copy + 'static>(
        &mut self,
        input: A,
        function: StepFn<A, T>,
    ) -> T {
        self.quorum.step(self.clock, &(input, self.disk.tail()), function, &mut self.actions)
    }

    pub(super) fn drain(&mut self) {
        while let Some(action) = self.actions.pop_front() {
            self.act(action);
        }
        self.fetch();
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Save { number, election } => {
                self.last_save = number;
                self.disk.saving.push_back(election);
                self.outputs.push(Output::Saving(number));
            }
            Action::Call { call, to, body } => self.outputs.push(Output::Call(to.id, call, body)),
            Action::Cancel { call } => self.outputs.push(Output::Cancel(call)),
            Action::Reply { token, body } => self.outputs.push(Output::Reply(token, body)),
            Action::Lead { epoch, .. } => {
                self.epoch_start = offset(self.disk.log.len());
                let voters = self.quorum.voters().clone();
                self.outputs.push(Output::Fact(Fact::Elected { epoch, voters }));
                self.append(&[Entry { epoch, value: Value::LeaderChange(self.replica().0) }]);
            }
            Action::Follow { .. } => self.abandon_fetch(),
            Action::HighWatermark(high) => {
                assert!(
                    high >= self.high,
                    "the high watermark of node {} went back from {} to {high}",
                    self.replica().0,
                    self.high
                );
                self.high = high;
                let epoch = self.quorum.epoch();
                let voters = self.quorum.voters().clone();
                self.outputs.push(Output::Fact(Fact::Committed { epoch, high, voters }));
                self.answer_fetches(None);
            }
            Action::AppendVoters { epoch, voters } => {
                self.outputs.push(Output::VotersChanged);
                self.append(&[Entry { epoch, value: Value::Voters(Box::new(voters)) }]);
            }
        }
    }

    pub(super) fn append(&mut self, entries: &[Entry]) {
        let first = self.disk.log.len();
        self.disk.log.extend_from_slice(entries);
        self.outputs.push(Output::Appended(self.disk.log.len()));
        let records = self.disk.voters_from(first);
        self.step(records, |quorum, now, (records, tail)| {
            quorum.on_log_changed(now, *tail);
            for (at, voters) in records {
                quorum.on_voters_record(now, *at, voters.clone());
            }
        });
        self.answer_fetches(None);
    }

    fn persist_oldest_save(&mut self) {
        let election = self.disk.saving.pop_front().expect("a save is in progress");
        self.disk.election = election;
        if let Some(candidate) = election.voted {
            self.outputs.push(Output::Fact(Fact::Voted { epoch: election.epoch, candidate }));
        }
    }
}
