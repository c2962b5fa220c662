//! Handles a node's inputs as the broker does around its quorum (`core/src/broker/metadata`).

use super::State;
use super::net::{Body, Caller, Message, Outcome};
use super::node::{Entry, FetchParams, Node, StepFn, Value, Waiting, offset, position, replica};
use klamm_core::broker::io::Unreachable;
use klamm_metadata::invariant::Verdict;
use klamm_metadata::quorum::io::Action;
use klamm_protocol::address::Address;
use klamm_protocol::id::{BrokerId, CallId, LeaderEpoch, Offset};
use klamm_protocol::time::Now;
use klamm_protocol::{Request, Response};
use std::hash::Hash;
use std::rc::Rc;

impl State {
    pub(super) fn node(&mut self, i: usize) -> &mut Node {
        let node = Rc::make_mut(&mut self.nodes[i]);
        node.form.take();
        node
    }

    /// Passes an input to the quorum of node `i`, and executes the resulting actions.
    pub(super) fn step_quorum<A: Hash, T: Copy + 'static>(
        &mut self,
        i: usize,
        what: A,
        act: StepFn<A, T>,
    ) -> Result<T, String> {
        let response = self.node(i).step(what, act);
        self.drain(i)?;
        Ok(response)
    }

    pub(super) fn drain(&mut self, i: usize) -> Verdict {
        while let Some(action) = self.node(i).actions.pop_front() {
            self.act(i, action)?;
        }
        self.fetch(i);
        Ok(())
    }

    fn act(&mut self, i: usize, action: Action) -> Verdict {
        match action {
            Action::Save { number, election } => {
                let node = self.node(i);
                node.last_save = number;
                node.disk.saving.push_back(election);
            }
            Action::Call { call, to, body } => self.call(i, call, index(to.id), body),
            Action::Cancel { call } => {
                self.node(i).open.remove(&call);
                self.net.retain(|message| {
                    !(matches!(message.body, Body::Response(_))
                        && message.caller.is_some_and(|it| it.node == i && it.call == call))
                });
            }
            Action::Reply { token, body } => return self.reply(i, Caller::of(token.seq), body),
            Action::Lead { epoch, .. } => {
                let node = self.node(i);
                node.epoch_start_offset = offset(node.disk.log.len());
                let who = node.replica;
                let voters = (0..self.voters).map(replica).collect();
                let node = Rc::clone(&self.nodes[i]);
                Rc::make_mut(&mut self.history).on_elected(who, epoch, &node.disk, &voters)?;
                self.append(i, &[Entry { epoch, value: Value::LeaderChange(who.0) }]);
            }
            Action::Follow { .. } => self.abandon_fetch(i),
            Action::HighWatermark(high) => {
                self.on_commit(i, high)?;
                self.node(i).high = high;
                self.unpark(i);
            }
            Action::AppendVoters { .. } => {
                return Err("the voter set changed without a request".to_owned());
            }
        }
        Ok(())
    }

    fn call(&mut self, i: usize, call: CallId, to: usize, body: Request) {
        let votes = matches!(&body, Request::Vote(body) if body.topics.iter().any(|topic| topic.partitions.iter().any(|request| !request.pre_vote)));
        let node = self.node(i);
        node.open.insert(call);
        let caller = Caller { node: i, incarnation: node.incarnation, call, votes };
        self.send(Message::new(i, to, Some(caller), Body::Request(body)));
    }

    fn reply(&mut self, i: usize, caller: Caller, body: Response) -> Verdict {
        if let Response::Vote(vote) = &body
            && let Some(response) = vote.topics.first().and_then(|topic| topic.partitions.first())
            && caller.votes
            && response.vote_granted
        {
            Rc::make_mut(&mut self.history).on_vote(
                replica(i),
                response.leader_epoch,
                replica(caller.node),
            )?;
        }
        if caller.rank(&self.nodes).is_some() {
            self.send(Message::new(i, caller.node, Some(caller), Body::Response(body)));
        }
        Ok(())
    }

    fn send(&mut self, message: Message) {
        self.net.push(Rc::new(message));
    }

    /// Appends records and starts a sync.
    pub(super) fn append(&mut self, i: usize, entries: &[Entry]) {
        let node = self.node(i);
        node.disk.log.extend_from_slice(entries);
        node.step((), |quorum, now, ((), tail)| quorum.on_log_changed(now, *tail));
        self.unpark(i);
    }

    /// Delivers a message.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a quorum sends only these requests")]
    pub(super) fn deliver(&mut self, message: &Message) -> Verdict {
        let (i, from) = (message.to, message.from);
        match (&message.body, message.caller) {
            (Body::Request(body), Some(caller)) => self.step_quorum(
                i,
                (caller.token(), body),
                |quorum, now, &((token, body), tail)| match body.clone() {
                    Request::Vote(body) => quorum.vote(now, token, body, tail),
                    Request::BeginQuorumEpoch(body) => quorum.begin_epoch(now, token, body, tail),
                    Request::EndQuorumEpoch(body) => quorum.end_epoch(now, token, body, tail),
                    other => panic!("unexpected quorum request {:?}", other.api()),
                },
            ),
            (Body::Response(body), Some(caller)) => {
                self.node(i).open.remove(&caller.call);
                self.step_quorum(i, (caller.call, body), |quorum, now, &((call, body), tail)| {
                    quorum.on_response(now, call, Ok(body.clone()), tail)
                })
            }
            (Body::Fetch { params, is_stale }, _) => self.serve(i, from, *params, *is_stale),
            (Body::Fetched { epoch, leader, outcome }, _) => {
                self.fetched(i, from, *epoch, leader.clone(), outcome)
            }
            (Body::Request(_) | Body::Response(_), None) => Ok(()),
        }
    }

    /// Drops a message with its connection, and notifies the node that waits for it or its
    /// response.
    pub(super) fn lose(&mut self, message: &Message) -> Verdict {
        match (&message.body, message.caller) {
            (Body::Request(_) | Body::Response(_), Some(caller))
                if caller.rank(&self.nodes).is_some() =>
            {
                let i = caller.node;
                self.node(i).open.remove(&caller.call);
                self.step_quorum(i, caller.call, |quorum, now, &(call, tail)| {
                    quorum.on_response(now, call, Err(Unreachable::Lost), tail)
                })
            }
            (Body::Fetch { is_stale: false, .. }, _) => self.fetch_failed(message.from),
            (Body::Fetched { .. }, _) => self.fetch_failed(message.to),
            (Body::Request(_) | Body::Response(_) | Body::Fetch { .. }, _) => Ok(()),
        }
    }

    fn fetch_failed(&mut self, i: usize) -> Verdict {
        self.node(i).waiting = None;
        self.step_quorum(i, (), |quorum, now, _| quorum.on_fetch_failure(now))
    }

    /// A power loss. Unsynced records are lost except for `kept` records, and pending saves of the
    /// election state except for `durable_saves` of them.
    pub(super) fn crash(&mut self, i: usize, kept: usize, durable_saves: usize) -> Verdict {
        self.abandon_fetch(i);
        self.net.retain(|message| !(message.to == i && matches!(message.body, Body::Response(_))));
        // Other nodes resend their requests on new connections.
        let parked = std::mem::take(&mut self.node(i).parked);
        for (from, params) in parked {
            self.send(Message::new(from, i, None, Body::Fetch { params, is_stale: false }));
        }
        let voters = self.voters;
        let node = self.node(i);
        node.disk.log.truncate(kept);
        node.disk.durable = kept;
        for _ in 0..durable_saves {
            self.saved(i)?;
        }
        let node = self.node(i);
        node.disk.saving.clear();
        node.restart(i, voters);
        self.step_quorum(i, (), |_, _, _| ())
    }

    /// The store completes the oldest save of the election state.
    pub(super) fn complete_save(&mut self, i: usize) -> Verdict {
        self.saved(i)?;
        let node = self.node(i);
        let number = node.last_save - node.disk.saving.len() as u64;
        self.step_quorum(i, number, |quorum, now, &(number, _)| {
            quorum.on_election_saved(now, number)
        })
    }

    /// The store has synced all that is written.
    pub(super) fn complete_sync(&mut self, i: usize) -> Verdict {
        let node = self.node(i);
        node.disk.durable = node.disk.log.len();
        self.step_quorum(i, (), |quorum, now, &((), tail)| quorum.on_flush(now, tail))
    }

    /// The oldest pending save of the election state is durable.
    fn saved(&mut self, i: usize) -> Verdict {
        let node = self.node(i);
        let Some(election) = node.disk.saving.pop_front() else { return Ok(()) };
        node.disk.election = election;
        if let Some(voted) = election.voted {
            Rc::make_mut(&mut self.history).on_vote(replica(i), election.epoch, voted)?;
        }
        Ok(())
    }

    // --- replication ---

    /// Sends the next fetch once all previously fetched records are durable.
    fn fetch(&mut self, i: usize) {
        let voters = self.voters;
        let node = self.node(i);
        if node.waiting.is_some()
            || node.disk.durable < node.disk.log.len()
            || node.quorum.is_leader()
        {
            return;
        }
        // A leader announces itself to voters. Observers have to ask.
        if node.quorum.leader().is_none() && i < voters {
            return;
        }
        let Some(to) =
            node.step((), |quorum, now, _| quorum.fetch_target(now).map(|target| index(target.id)))
        else {
            return;
        };
        node.waiting = Some(Waiting::Sent(to));
        let epoch = node.quorum.epoch();
        let last_epoch = node.disk.last_epoch();
        let at = offset(node.disk.log.len());
        let params = FetchParams { epoch, offset: at, last_epoch, high: node.high };
        self.send(Message::new(i, to, None, Body::Fetch { params, is_stale: false }));
    }

    /// Abandons its fetch. The request may still arrive.
    fn abandon_fetch(&mut self, i: usize) {
        let Some(Waiting::Sent(to)) = self.node(i).waiting.take() else { return };
        self.net
            .retain(|message| !(message.to == i && matches!(message.body, Body::Fetched { .. })));
        self.node(to).parked.retain(|(from, _)| *from != i);
        for message in self.net.iter_mut().filter(|message| message.from == i) {
            if let Body::Fetch { params, is_stale: false } = message.body {
                *message = Rc::new(Message::new(
                    i,
                    message.to,
                    None,
                    Body::Fetch { params, is_stale: true },
                ));
            }
        }
    }

    fn serve(&mut self, i: usize, from: usize, params: FetchParams, is_stale: bool) -> Verdict {
        let epoch = params.epoch;
        self.step_quorum(i, epoch, |quorum, now, &(epoch, _)| {
            if epoch > quorum.epoch() {
                quorum.on_leader_and_epoch(now, epoch, None, None);
            }
        })?;
        let node = &self.nodes[i];
        if !node.quorum.is_leader() || epoch != node.quorum.epoch() {
            self.respond_to_fetch(i, from, is_stale, Outcome::Rejected);
            return Ok(());
        }
        let (held, end) = node.disk.end_of(params.last_epoch);
        if held != params.last_epoch || offset(end) < params.offset {
            self.step_quorum(i, from, |quorum, now, &(from, _)| {
                quorum.on_replica_contact(now, replica(from))
            })?;
            self.respond_to_fetch(
                i,
                from,
                is_stale,
                Outcome::Diverging { epoch: held, end: offset(end) },
            );
            return Ok(());
        }
        self.step_quorum(i, (from, params.offset), |quorum, at, &((from, offset), _)| {
            quorum.on_replica_fetch(Now { at, ..Now::default() }, replica(from), offset)
        })?;
        if !is_stale {
            self.node(i).parked.push((from, params));
            self.unpark(i);
        }
        Ok(())
    }

    /// Answers the parked fetches for which there is something to return.
    fn unpark(&mut self, i: usize) {
        if self.nodes[i].parked.is_empty() {
            return;
        }
        let node = self.node(i);
        let is_leader = node.quorum.is_leader();
        let epoch = node.quorum.epoch();
        let high = node.quorum.high_watermark();
        for (from, params) in std::mem::take(&mut node.parked) {
            let log = &self.nodes[i].disk.log;
            if !is_leader || epoch != params.epoch {
                self.respond_to_fetch(i, from, false, Outcome::Rejected);
            } else if log.len() > position(params.offset)
                || high.is_some_and(|high| high > params.high)
            {
                let entries = log[position(params.offset)..].to_vec();
                self.respond_to_fetch(i, from, false, Outcome::Records { entries, high });
            } else {
                self.node(i).parked.push((from, params));
            }
        }
    }

    fn respond_to_fetch(&mut self, i: usize, to: usize, is_stale: bool, outcome: Outcome) {
        if is_stale {
            return;
        }
        let quorum = &self.nodes[i].quorum;
        let (epoch, leader) = (quorum.epoch(), quorum.leader());
        self.send(Message::new(i, to, None, Body::Fetched { epoch, leader, outcome }));
    }

    fn fetched(
        &mut self,
        i: usize,
        from: usize,
        epoch: LeaderEpoch,
        leader: Option<(BrokerId, Address)>,
        outcome: &Outcome,
    ) -> Verdict {
        let id = replica(from).0;
        let is_rejected = *outcome == Outcome::Rejected;
        // The next fetch depends on the content of this response.
        self.node(i).waiting = Some(Waiting::Answered);
        let follows = self.step_quorum(
            i,
            (id, is_rejected, epoch, leader),
            |quorum, now, &((id, is_rejected, epoch, ref leader), _)| {
                // Do this before passing on the response: if that names a leader, a fetch is sent
                // to it immediately.
                if is_rejected {
                    quorum.on_fetch_failure(now);
                }
                let sent_epoch = quorum.epoch();
                quorum.on_leader_and_epoch(
                    now,
                    epoch,
                    leader.as_ref().map(|(id, _)| *id),
                    leader.as_ref().map(|(_, address)| address.clone()),
                );
                let follows = sent_epoch == epoch
                    && !quorum.is_leader()
                    && quorum.leader().is_some_and(|(leader, _)| leader == id);
                if follows && !is_rejected {
                    quorum.on_fetch_success(now, epoch);
                }
                follows
            },
        )?;
        // A node that now follows another leader has abandoned the fetch.
        if follows && self.nodes[i].waiting == Some(Waiting::Answered) {
            match outcome {
                Outcome::Rejected => {}
                Outcome::Diverging { epoch, end } => self.truncate(i, *epoch, *end)?,
                Outcome::Records { entries, high } => self.append_fetched(i, entries, *high)?,
            }
        }
        let node = self.node(i);
        node.waiting.take_if(|waiting| *waiting == Waiting::Answered);
        self.drain(i)
    }

    fn truncate(&mut self, i: usize, epoch: LeaderEpoch, end: Offset) -> Verdict {
        let node = self.node(i);
        let (_, local_end) = node.disk.end_of(epoch);
        let to = local_end.min(position(end));
        if offset(to) < node.high {
            return Err(format!(
                "node {} must truncate its log to {to}, below its high watermark {}",
                node.replica.0, node.high
            ));
        }
        node.disk.log.truncate(to);
        node.disk.durable = node.disk.durable.min(to);
        self.step_quorum(i, (), |quorum, now, &((), tail)| {
            quorum.on_log_changed(now, tail);
            quorum.on_truncation(now, tail.end);
        })
    }

    fn append_fetched(&mut self, i: usize, entries: &[Entry], high: Option<Offset>) -> Verdict {
        if !entries.is_empty() {
            self.append(i, entries);
        }
        let node = self.node(i);
        let reached = high.unwrap_or_default().min(offset(node.disk.log.len()));
        node.high = node.high.max(reached);
        self.step_quorum(i, reached, |quorum, now, &(reached, _)| {
            quorum.on_leader_high_watermark(now, reached)
        })
    }
}

fn index(id: BrokerId) -> usize {
    usize::try_from(id.0 - 1).expect("ids count from 1")
}
