//! Carries out the outputs of the nodes, and delivers their messages.

use super::State;
use super::member::Member;
use super::net::{Body, Caller, Message};
use crate::memo::{Memo, fixed_rng};
use klamm_metadata::invariant::Verdict;
use klamm_metadata::quorum::{Quorum, Replica};
use klamm_protocol::address::Unreachable;
use klamm_protocol::id::CallId;
use klamm_protocol::{Request, Response};
use klamm_testkit::quorum::{Fact, Node, Output, index, replica};
use std::rc::Rc;

impl State {
    fn member(&mut self, i: usize) -> &mut Member {
        let member = Rc::make_mut(&mut self.members[i]);
        member.form.take();
        member
    }

    /// Gives node `i` an input, and carries out its outputs.
    pub(super) fn with(
        &mut self,
        i: usize,
        input: impl FnOnce(&mut Node<Memo<Quorum>>),
    ) -> Verdict {
        let node = &mut self.member(i).node;
        input(node);
        for output in node.take_outputs() {
            self.carry_out(i, output)?;
        }
        Ok(())
    }

    fn carry_out(&mut self, i: usize, output: Output) -> Verdict {
        match output {
            Output::Call(to, call, body) => self.call(i, call, index(to), body),
            Output::Cancel(call) => {
                self.member(i).open.remove(&call);
                self.net.retain(|message| {
                    !(matches!(message.body, Body::Response(_))
                        && message.caller.is_some_and(|it| it.node == i && it.call == call))
                });
            }
            Output::Reply(token, body) => self.reply(i, Caller::of(token.seq), body)?,
            Output::Fetch(to, fetch) => self.send(i, index(to), None, Body::Fetch(fetch)),
            Output::FetchAbandoned(to) => self.abandon_fetch(i, index(to)),
            Output::Fetched(to, fetched) => self.send(i, index(to), None, Body::Fetched(fetched)),
            // The choices follow from the state of the disk.
            Output::Saving(_) | Output::Appended(_) | Output::Truncated(_) => {}
            Output::VotersChanged => {
                return Err("the voter set changed without a request".to_owned());
            }
            Output::Fact(fact) => self.record(i, &fact)?,
        }
        Ok(())
    }

    fn record(&mut self, i: usize, fact: &Fact) -> Verdict {
        let disk_of = |voter: Replica| self.members[index(voter.0)].node.disk();
        Rc::make_mut(&mut self.history).record(&self.members[i].node, fact, disk_of)
    }

    fn call(&mut self, i: usize, call: CallId, to: usize, body: Request) {
        let votes = matches!(&body, Request::Vote(body) if !body.topics[0].partitions[0].pre_vote);
        let member = self.member(i);
        member.open.insert(call);
        let caller = Caller { node: i, incarnation: member.incarnation, call, votes };
        self.send(i, to, Some(caller), Body::Request(body));
    }

    fn reply(&mut self, i: usize, caller: Caller, body: Response) -> Verdict {
        if let Response::Vote(vote) = &body
            && let Some(response) = vote.topics.first().and_then(|topic| topic.partitions.first())
            && caller.votes
            && response.vote_granted
        {
            let candidate = replica(caller.node);
            self.record(i, &Fact::Voted { epoch: response.leader_epoch, candidate })?;
        }
        if caller.rank(&self.members).is_some() {
            self.send(i, caller.node, Some(caller), Body::Response(body));
        }
        Ok(())
    }

    fn send(&mut self, from: usize, to: usize, caller: Option<Caller>, body: Body) {
        self.net.push(Rc::new(Message::new(from, to, caller, body)));
    }

    /// Closes the connection of a fetch. The request may still arrive.
    fn abandon_fetch(&mut self, i: usize, to: usize) {
        self.net.retain(|message| !(message.to == i && matches!(message.body, Body::Fetched(_))));
        self.member(to).node.forget_fetch(replica(i).0);
        for message in self.net.iter_mut().filter(|message| message.from == i) {
            if let Body::Fetch(mut fetch) = message.body {
                fetch.is_abandoned = true;
                *message = Rc::new(Message::new(i, message.to, None, Body::Fetch(fetch)));
            }
        }
    }

    /// Delivers a message.
    pub(super) fn deliver(&mut self, message: &Message) -> Verdict {
        let i = message.to;
        match (&message.body, message.caller) {
            (Body::Request(body), Some(caller)) => {
                self.with(i, |node| node.on_request(caller.token(), body))
            }
            (Body::Response(body), Some(caller)) => self.complete_call(caller, Ok(body)),
            (Body::Fetch(fetch), _) => self.with(i, |node| node.serve_fetch(*fetch)),
            (Body::Fetched(fetched), _) => {
                self.with(i, |node| node.on_fetched(replica(message.from).0, fetched))
            }
            (Body::Request(_) | Body::Response(_), None) => Ok(()),
        }
    }

    /// Drops a message with its connection, and notifies the node that waits for it or its
    /// response.
    pub(super) fn lose(&mut self, message: &Message) -> Verdict {
        match (&message.body, message.caller) {
            (_, Some(caller)) if caller.rank(&self.members).is_some() => {
                self.complete_call(caller, Err(Unreachable::Lost))
            }
            (Body::Fetch(fetch), _) if !fetch.is_abandoned => {
                self.with(message.from, Node::on_fetch_failure)
            }
            (Body::Fetched(_), _) => self.with(message.to, Node::on_fetch_failure),
            (Body::Request(_) | Body::Response(_) | Body::Fetch(_), _) => Ok(()),
        }
    }

    fn complete_call(
        &mut self,
        caller: Caller,
        outcome: Result<&Response, Unreachable>,
    ) -> Verdict {
        self.member(caller.node).open.remove(&caller.call);
        self.with(caller.node, |node| node.on_response(caller.call, outcome))
    }

    /// A power loss and a restart. Unsynced records are lost except for `kept` records, and pending
    /// saves of the election state except for `durable_saves` of them.
    pub(super) fn crash(&mut self, i: usize, kept: usize, durable_saves: usize) -> Verdict {
        let mut unanswered = Vec::new();
        self.with(i, |node| unanswered = node.crash(kept, durable_saves))?;
        self.net.retain(|message| !(message.to == i && matches!(message.body, Body::Response(_))));
        // Other nodes resend their requests on new connections.
        for fetch in unanswered {
            self.send(index(fetch.replica.0), i, None, Body::Fetch(fetch));
        }
        let member = self.member(i);
        member.incarnation += 1;
        member.open.clear();
        self.with(i, |node| node.start(fixed_rng()))
    }
}
