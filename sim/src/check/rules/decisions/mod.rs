//! Checks a node's decisions against the messages that it has received, on its own clock. No fault
//! or load excuses a violation.
//!
//! A broker fires its expired timers before it handles a request. So a timeout is judged by what
//! arrived before a [`Step`], and every deadline up to the step's time must have been met at its
//! end, even after a pause.

mod fencing;
mod fetch_sessions;
mod isr;
mod isr_records;
mod resignation;

use crate::check::ELECTION_FILE;
use crate::check::Facts;
use crate::check::exchanges::is_replica_fetch;
use crate::check::rule::{Node, Rule};
use crate::plan::bounds::Bounds;
use klamm_core::broker::io::Unreachable;
use klamm_core::broker::{Effect, Input, View};
use klamm_log::partition::Partition;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::record::{Record, read};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, CallId, ConnId, CorrelationId, LeaderEpoch, Offset};
use klamm_protocol::time::Instant;
use klamm_protocol::{ApiKey, Request, Response};
use std::collections::VecDeque;

/// What a node has received and written at one instant.
#[derive(Debug, Default)]
struct Events {
    /// Requests of other nodes that have reached the head of their connections.
    requests: Vec<(ConnId, Request)>,
    /// The error and the session id of each fetch response.
    fetch_responses: Vec<(ConnId, ErrorCode, i32)>,
    closed: Vec<ConnId>,
    /// Brokers that have refused a probe's connection.
    refused: Vec<BrokerId>,
    /// What the node has appended to the metadata log as its leader.
    records: Vec<Record>,
}

/// The events of one instant, and the node after them.
#[derive(Clone, Copy)]
struct Step<'a> {
    now: Instant,
    view: View<'a>,
    bounds: &'a Bounds,
    events: &'a Events,
}

/// When a timeout began to run. The two differ where the node is free to count a message or not.
#[derive(Clone, Copy, Debug)]
struct Since {
    earliest: Instant,
    latest: Instant,
}

impl Since {
    fn exactly(at: Instant) -> Self {
        Self { earliest: at, latest: at }
    }
}

/// One epoch in which the node leads the metadata log.
#[derive(Debug)]
struct Term {
    epoch: LeaderEpoch,
    /// The log end offset after the previous step.
    end: Offset,
    /// The voters at its election. A change can follow in the step that activates it.
    voters: Vec<BrokerId>,
    /// The controller is active once its whole log is committed.
    active: Option<(fencing::Fencing, isr_records::IsrRecords)>,
}

/// The unanswered requests of a connection. One that matters here has its body until it reaches the
/// head.
type Queue = VecDeque<(CorrelationId, Option<Box<Request>>)>;

/// The checks of one process.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    queues: SortedMap<ConnId, Queue>,
    probes: SortedMap<CallId, BrokerId>,
    events: Events,
    isr: isr::Isrs,
    resignation: resignation::Resignation,
    term: Option<Term>,
}

impl Rule for Decisions {
    fn on_input(&mut self, facts: &Facts, _: u32, input: &Input) {
        if let Input::Request { conn, header, body, .. } = input
            && facts.run.is_some()
            && header.api != ApiKey::Produce
        {
            let matters = is_replica_fetch(body)
                || matches!(
                    header.api,
                    ApiKey::FetchSnapshot
                        | ApiKey::BrokerHeartbeat
                        | ApiKey::BrokerRegistration
                        | ApiKey::AlterPartition
                        | ApiKey::ReportHealth
                        | ApiKey::Vote
                );
            self.queues
                .entry(*conn)
                .or_default()
                .push_back((header.correlation, matters.then(|| Box::new(body.clone()))));
            self.start_next(*conn);
        } else if let Input::Closed { conn } = input {
            self.on_closed(*conn);
        } else if let Input::Answer { call, outcome, .. } = input
            && let Some(broker) = self.probes.remove(call)
            && matches!(outcome, Err(Unreachable::Refused))
        {
            self.events.refused.push(broker);
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "no decision depends on the other effects")]
    fn on_effect(&mut self, Node { view, .. }: Node<'_>, effect: &Effect) -> Verdict {
        match effect {
            Effect::Reply { conn, correlation, body, .. } => {
                if let Response::Fetch(fetch) = body {
                    self.events.fetch_responses.push((*conn, fetch.error_code, fetch.session_id));
                }
                if self
                    .queues
                    .get_mut(conn)
                    .and_then(|queue| queue.pop_front_if(|(first, _)| first == correlation))
                    .is_some()
                {
                    self.start_next(*conn);
                }
            }
            Effect::Close { conn, .. } => {
                self.events.requests.retain(|(of, _)| of != conn);
                self.on_closed(*conn);
            }
            Effect::Call { call, to, body: Request::ApiVersions(_), .. } => {
                self.probes.insert(*call, to.id);
            }
            Effect::Store { op: StoreOp::Save { name, .. }, .. } if name == ELECTION_FILE => {
                self.resignation.on_election_change(view.now())
            }
            Effect::Store { op: StoreOp::Append { log, batches, .. }, .. }
                if view.quorum_led().is_some()
                    && view
                        .partition(View::METADATA)
                        .is_some_and(|metadata| metadata.log == *log) =>
            {
                let records = batches.iter().flat_map(|batch| read(batch).unwrap_or_default());
                self.events.records.extend(records.map(|(_, record)| record));
            }
            _ => {}
        }
        Ok(())
    }

    fn after_event(&mut self, node: Node<'_>) -> Verdict {
        let events = std::mem::take(&mut self.events);
        let run = node.facts.run.as_ref().filter(|_| !node.state().process.has_exited);
        let (view, Some(bounds)) = (node.view, run.map(|run| &run.bounds)) else { return Ok(()) };
        let step = Step { now: view.now(), view, bounds, events: &events };
        let named =
            |rule: &'static str| move |what: String| format!("{rule}: node {} {what}", view.id());
        self.isr.check(step).map_err(named("isr"))?;
        self.resignation.check(step).map_err(named("resignation"))?;

        self.term.take_if(|term| view.quorum_led() != Some(term.epoch));
        let Some(leader) = view
            .quorum_led()
            .and_then(|_| view.partition(View::METADATA))
            .and_then(Partition::leader)
        else {
            return Ok(());
        };
        let term = self.term.get_or_insert_with(|| {
            let voters = view
                .quorum_voters()
                .into_iter()
                .flat_map(|voters| voters.iter())
                .map(|voter| voter.id)
                .collect();
            Term { epoch: leader.epoch, end: leader.log.end(), voters, active: None }
        });
        if leader.high_watermark() >= std::mem::replace(&mut term.end, leader.log.end())
            && leader.high_watermark() > leader.epoch_start
        {
            term.active.get_or_insert_with(|| {
                (fencing::Fencing::new(step, &term.voters), Default::default())
            });
        }
        let Some((fencing, isr_records)) = &mut term.active else { return Ok(()) };
        fencing.check(step).map_err(named("fencing"))?;
        isr_records.check(step).map_err(named("isr"))
    }
}

impl Decisions {
    fn start_next(&mut self, conn: ConnId) {
        let request = self.queues.get_mut(&conn).and_then(|queue| queue.front_mut()?.1.take());
        self.events.requests.extend(request.map(|request| (conn, *request)));
    }

    fn on_closed(&mut self, conn: ConnId) {
        self.queues.remove(&conn);
        self.events.closed.push(conn);
    }
}
