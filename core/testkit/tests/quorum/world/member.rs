//! The world's part around one node: its process, its timers, and the delays of its disk.

use super::{Event, Message, World, ms};
use klamm_metadata::quorum::{Quorum, Replica};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{CallId, ConnId, LeaderEpoch, Uuid};
use klamm_protocol::request::Token;
use klamm_protocol::rng::stream;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::add_raft_voter::{AddRaftVoterRequest, Listener};
use klamm_protocol::wire::api::remove_raft_voter::RemoveRaftVoterRequest;
use klamm_protocol::{Request, Response};
use klamm_testkit::quorum::{Fact, Node, Output, Setup, address, index, replica};
use rand::RngExt as _;

/// A request in progress: its sender, its call id and, for a vote, the fact that granting it is.
type PendingRequest = (usize, CallId, Option<Fact>);

pub(super) struct Member {
    pub(super) node: Node<Box<Quorum>>,
    pub(super) is_up: bool,
    /// Incremented by each start and crash.
    pub(super) incarnation: u64,
    pub(super) paused: Instant,
    pub(super) stopping: bool,
    /// The next scheduled tick.
    tick: Option<Instant>,
    requests: SortedMap<Token, PendingRequest>,
    /// The number of its fetch in flight.
    fetch: Option<u64>,
    /// Incremented by each truncation, which invalidates the syncs in flight.
    truncations: u64,
    /// The latest epoch that it has sent to another node.
    sent_epoch: LeaderEpoch,
    /// The latest epoch that this incarnation has known.
    epoch: LeaderEpoch,
}

/// A node with an empty disk, in a cluster of `count` nodes.
fn formatted(me: Replica, voters: usize, count: usize) -> Node<Box<Quorum>> {
    let mut setup = Setup { fetch_records_max: 8, ..Setup::new(me, voters) };
    setup.config.bootstrap = (0..count).map(|i| address(replica(i).0)).collect();
    setup.config.request_timeout = ms(150);
    Node::new(setup)
}

impl Member {
    pub(super) fn new(i: usize, voters: usize, count: usize) -> Self {
        Self {
            node: formatted(replica(i), voters, count),
            is_up: false,
            incarnation: 0,
            paused: Instant(0),
            stopping: false,
            tick: None,
            requests: SortedMap::new(),
            fetch: None,
            truncations: 0,
            sent_epoch: LeaderEpoch(0),
            epoch: LeaderEpoch(0),
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.is_up && self.node.quorum().is_leader()
    }

    /// Records that other nodes may now know that it has been in this epoch.
    fn record_sent_epoch(&mut self, epoch: Option<LeaderEpoch>) {
        self.sent_epoch = self.sent_epoch.max(epoch.unwrap_or_default());
    }
}

impl World {
    pub(super) fn quorum(&self, i: usize) -> &Quorum {
        assert!(self.members[i].is_up, "{i} is down");
        self.members[i].node.quorum()
    }

    /// Gives node `i` an input, if it is up, and carries out its outputs.
    fn with(&mut self, i: usize, input: impl FnOnce(&mut Node<Box<Quorum>>)) {
        let member = &mut self.members[i];
        if !member.is_up {
            return;
        }
        member.node.clock = self.now;
        input(&mut member.node);
        // A former leader rejects its parked fetches at once.
        member.node.answer_fetches(None);
        let epoch = member.node.quorum().epoch();
        assert!(epoch >= member.epoch, "{i} went back from epoch {} to {epoch}", member.epoch);
        member.epoch = epoch;
        self.carry_out_all(i);
        self.schedule_tick(i);
    }

    fn schedule_tick(&mut self, i: usize) {
        let Some(at) = self.quorum(i).deadline() else { return };
        if self.members[i].tick.is_none_or(|tick| at < tick) {
            self.members[i].tick = Some(at);
            self.after(at.since(self.now), i, Event::Tick);
        }
    }

    pub(super) fn start(&mut self, i: usize, seed: u64) {
        let member = &mut self.members[i];
        member.incarnation += 1;
        member.is_up = true;
        member.stopping = false;
        member.tick = None;
        // A new process must not have forgotten an epoch that it has sent.
        member.epoch = member.sent_epoch;
        let rng = stream(seed ^ (member.incarnation << 8), &replica(i).0.to_string());
        self.with(i, |node| node.start(rng));
        let quorum = self.quorum(i);
        let state = (quorum.epoch(), quorum.role(), self.members[i].node.disk().log.len());
        self.note(|| format!("{i} starts: {state:?}"));
    }

    /// Simulates a power loss, which drops some of the unsynced data.
    pub(super) fn crash(&mut self, i: usize) {
        let member = &mut self.members[i];
        if !member.is_up {
            return;
        }
        let disk = member.node.disk();
        let kept = self.rng.random_range(disk.durable..=disk.log.len());
        let persisted = self.rng.random_range(0..=disk.saving.len());
        self.stats.lost_records += (disk.log.len() - kept) as u64;
        self.stats.lost_elections += (disk.saving.len() - persisted) as u64;
        self.stats.crashes += 1;
        member.node.crash(kept, persisted);
        member.is_up = false;
        member.incarnation += 1;
        member.requests.clear();
        self.note(|| format!("{i} crashes"));
        self.carry_out_all(i);
        let delay = ms(self.rng.random_range(1..400));
        self.after(delay, i, Event::Restart);
    }

    /// Replaces a voter's disk: the node restarts with a new, empty directory.
    pub(super) fn wipe(&mut self, i: usize) {
        if self.wiped.is_some() || i >= self.voters {
            return;
        }
        self.crash(i);
        let empty = formatted((replica(i).0, Uuid([100; 16])), self.voters, self.members.len());
        self.wiped = Some(std::mem::replace(&mut self.members[i].node, empty));
        self.members[i].sent_epoch = LeaderEpoch(0);
        self.stats.wipes += 1;
        self.note(|| format!("{i} loses its disk"));
    }

    pub(super) fn suspect(&mut self, i: usize) {
        let Some((leader, _)) = self.members[i].node.quorum().leader() else { return };
        self.report_exit(i, index(leader));
    }

    fn report_exit(&mut self, i: usize, peer: usize) {
        self.with(i, |node| {
            node.input(replica(peer).0, |quorum, now, &(peer, _)| quorum.on_peer_exit(now, peer))
        });
    }

    pub(super) fn resign(&mut self, i: usize) {
        if self.members[i].is_up {
            self.members[i].stopping = true;
            self.note(|| format!("{i} resigns"));
            self.with(i, |node| node.input((), |quorum, now, _| quorum.resign(now)));
        }
    }

    /// The nodes that consider themselves leaders, and are not paused.
    fn running_leaders(&self) -> Vec<usize> {
        let leads = |i: &usize| self.members[*i].paused <= self.now && self.members[*i].is_leader();
        (0..self.members.len()).filter(leads).collect()
    }

    pub(super) fn propose(&mut self) {
        for i in self.running_leaders() {
            self.next_value += 1;
            let number = self.next_value;
            self.with(i, |node| node.propose(number));
        }
    }

    /// Asks the current leader to add or remove a voter.
    pub(super) fn change_voters(&mut self) {
        let Some(&leader) = self.running_leaders().first() else { return };
        let i = self.rng.random_range(0..self.members.len());
        let (voter_id, voter_directory_id) = self.members[i].node.replica();
        let body: Request = if self.quorum(leader).voters().contains((voter_id, voter_directory_id))
        {
            RemoveRaftVoterRequest { cluster_id: None, voter_id, voter_directory_id }.into()
        } else {
            let to = address(voter_id);
            let listener = Listener { name: "CONTROLLER".into(), host: to.host, port: to.port };
            AddRaftVoterRequest {
                timeout_ms: 300,
                voter_id,
                voter_directory_id,
                listeners: vec![listener],
                cluster_id: None,
                ack_when_committed: true,
            }
            .into()
        };
        let token = self.token(leader);
        self.with(leader, |node| node.on_request(token, &body));
    }

    fn token(&mut self, i: usize) -> Token {
        self.seq += 1;
        Token { conn: ConnId(i as u64), seq: self.seq }
    }

    pub(super) fn handle(&mut self, i: usize, event: Event) {
        let member = &mut self.members[i];
        match event {
            Event::Tick => {
                member.tick = None;
                self.with(i, Node::tick);
            }
            Event::Saved(number) => self.with(i, |node| node.complete_saves(number)),
            Event::Synced(len, truncations) if truncations == member.truncations => {
                self.with(i, |node| node.complete_sync(len))
            }
            Event::Arrive { from, message } if member.is_up => self.arrive(i, from, message),
            Event::FetchTimeout { number, to } if member.fetch == Some(number) => {
                member.fetch = None;
                self.with(i, Node::on_fetch_failure);
                // A dead process refuses connections. A real broker would notice that sooner.
                if !self.members[to].is_up {
                    self.report_exit(i, to);
                }
            }
            Event::Unpark(number) => self.with(i, |node| node.answer_fetches(Some(number))),
            Event::Restart if !member.is_up => self.start(i, self.members[i].incarnation),
            Event::Synced(..)
            | Event::Arrive { .. }
            | Event::FetchTimeout { .. }
            | Event::Restart => {}
        }
    }

    fn arrive(&mut self, i: usize, from: usize, message: Message) {
        match message {
            Message::Request { call, body } => {
                let token = self.token(i);
                self.members[i].requests.insert(token, (from, call, requested_vote(&body)));
                self.with(i, |node| node.on_request(token, &body));
            }
            Message::Response { call, outcome } => {
                self.with(i, |node| node.on_response(call, outcome.as_ref().map_err(|why| *why)))
            }
            Message::Fetch(fetch) => {
                self.with(i, |node| node.serve_fetch(fetch));
                self.after(ms(60), i, Event::Unpark(fetch.number));
            }
            Message::Fetched(fetched) => {
                if self.members[i].fetch.take_if(|number| *number == fetched.number).is_some() {
                    self.with(i, |node| node.on_fetched(replica(from).0, &fetched));
                }
            }
        }
    }

    fn carry_out_all(&mut self, i: usize) {
        for output in self.members[i].node.take_outputs() {
            self.note(|| format!("{i} {output:?}"));
            self.carry_out(i, output);
        }
    }

    fn carry_out(&mut self, i: usize, output: Output) {
        let member = &mut self.members[i];
        match output {
            Output::Call(to, call, body) => {
                member.record_sent_epoch(request_epoch(&body));
                self.send(i, index(to), Message::Request { call, body });
            }
            Output::Cancel(_) => {}
            Output::Reply(token, body) => self.reply(i, token, body),
            Output::Fetch(to, mut fetch) => {
                self.seq += 1;
                fetch.number = self.seq;
                member.fetch = Some(fetch.number);
                member.record_sent_epoch(Some(fetch.epoch));
                self.after(ms(150), i, Event::FetchTimeout { number: fetch.number, to: index(to) });
                self.send(i, index(to), Message::Fetch(fetch));
            }
            Output::FetchAbandoned(_) => member.fetch = None,
            Output::Fetched(to, fetched) => self.send(i, index(to), Message::Fetched(fetched)),
            Output::Saving(number) => {
                let delay =
                    if self.rng.random_bool(0.1) { self.rng.random_range(1..80) } else { 1 };
                self.after(ms(delay), i, Event::Saved(number));
            }
            Output::Appended(len) => {
                let synced = Event::Synced(len, member.truncations);
                let delay =
                    if self.rng.random_bool(0.1) { self.rng.random_range(1..100) } else { 2 };
                self.after(ms(delay), i, synced);
            }
            Output::Truncated(_) => {
                member.truncations += 1;
                self.stats.truncations += 1;
            }
            Output::VotersChanged => self.stats.changes += 1,
            Output::Fact(fact) => self.record(i, &fact),
        }
    }

    fn reply(&mut self, i: usize, token: Token, body: Response) {
        let Some((to, call, vote)) = self.members[i].requests.remove(&token) else { return };
        if let (Some(vote), Response::Vote(response)) = (vote, &body)
            && response.topics.iter().any(|topic| topic.partitions[0].vote_granted)
        {
            self.record(i, &vote);
        }
        self.members[i].record_sent_epoch(response_epoch(&body));
        self.send(i, to, Message::Response { call, outcome: Ok(body) });
    }

    fn record(&mut self, i: usize, fact: &Fact) {
        // The records on a wiped disk were durable once, and counted towards a majority.
        let disk_of = |voter: Replica| match &self.wiped {
            Some(wiped) if wiped.replica() == voter => wiped.disk(),
            _ => self.members[index(voter.0)].node.disk(),
        };
        let verdict = self.history.record(&self.members[i].node, fact, disk_of);
        verdict.unwrap_or_else(|what| panic!("{what}"));
        self.stats.elections += u64::from(matches!(fact, Fact::Elected { .. }));
        self.stats.committed = self.history.committed().len() as u64;
    }
}

/// The vote that a request asks for, unless it is a pre-vote.
fn requested_vote(body: &Request) -> Option<Fact> {
    let Request::Vote(body) = body else { return None };
    let request = &body.topics[0].partitions[0];
    let candidate = (request.replica_id, request.replica_directory_id);
    (!request.pre_vote).then_some(Fact::Voted { epoch: request.replica_epoch, candidate })
}

fn request_epoch(body: &Request) -> Option<LeaderEpoch> {
    match body {
        Request::Vote(body) => Some(body.topics[0].partitions[0].replica_epoch),
        Request::BeginQuorumEpoch(body) => Some(body.topics[0].partitions[0].leader_epoch),
        Request::EndQuorumEpoch(body) => Some(body.topics[0].partitions[0].leader_epoch),
        _ => None,
    }
}

fn response_epoch(body: &Response) -> Option<LeaderEpoch> {
    match body {
        Response::Vote(body) => body.topics.first().map(|topic| topic.partitions[0].leader_epoch),
        Response::BeginQuorumEpoch(body) => {
            body.topics.first().map(|topic| topic.partitions[0].leader_epoch)
        }
        Response::EndQuorumEpoch(body) => {
            body.topics.first().map(|topic| topic.partitions[0].leader_epoch)
        }
        _ => None,
    }
}
