//! Executes a broker's effects and delivers its inputs.

use super::net::{Body, Message};
use super::node::{CLIENT, Node, abandoned, id, open_input, peer};
use super::script::{CONTROLLER_EPOCH, NAME, TOPIC, WALL};
use super::{BROKERS, CONTROLLER, State};
use crate::show;
use klamm_core::broker::io::Unreachable;
use klamm_core::broker::{Effect, Input, ProduceBatches, View, fetched_of};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, CallId, ConnId, CorrelationId, Offset};
use klamm_protocol::time::{Now, Timestamp};
use klamm_protocol::wire::Records;
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatResponse;
use klamm_protocol::wire::api::broker_registration::BrokerRegistrationResponse;
use klamm_protocol::wire::api::fetch::{
    FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint, PartitionData,
};
use klamm_protocol::wire::api::vote::VoteResponse;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::{Request, RequestHeader, Response};
use klamm_testkit::produce;
use std::collections::VecDeque;
use std::rc::Rc;

/// These timers fire automatically as soon as they are next, while the bound allows. They are
/// retries, whose timing does not matter.
const RETRY_TIMERS: [&str; 2] = ["replica fetch backoff", "ISR change retry"];
/// It repeats while a sync is outstanding, so it does not count towards the bound on timers.
const HEALTH_CHECK: &str = "log directory health check";
/// A new process is up within this many steps.
const BOOT_STEPS: usize = 64;

type Queue = VecDeque<(usize, Input)>;

impl State {
    pub(super) fn node(&mut self, i: usize) -> &mut Node {
        self.touched |= 1 << i;
        let node = Rc::make_mut(&mut self.nodes[i]);
        node.form.take();
        node
    }

    /// Handles an input and all of its immediate consequences.
    pub(super) fn feed(&mut self, i: usize, input: Input) -> Verdict {
        let mut queue = Queue::from([(i, input)]);
        loop {
            while let Some((i, input)) = queue.pop_front() {
                let node = self.node(i);
                let ((), step) = node.broker.step(node.clock, &input, |broker, at, input| {
                    broker.handle_input(Now { at, wall: WALL }, input.clone());
                    broker.check();
                });
                for effect in &step.effects {
                    self.execute_effect(i, effect.clone(), &mut queue)?;
                }
            }
            let Some((at, why)) = self.nodes[i].broker.deadline() else { return Ok(()) };
            if at > self.nodes[i].clock {
                if !RETRY_TIMERS.contains(&why) || self.budget.retries == 0 {
                    return Ok(());
                }
                self.budget.retries -= 1;
                self.node(i).clock = at;
            }
            queue.push_back((i, Input::Tick));
        }
    }

    fn execute_effect(&mut self, i: usize, effect: Effect, queue: &mut Queue) -> Verdict {
        match effect {
            Effect::Store { ticket, op } => {
                let outcome = self.node(i).execute(ticket, op);
                queue.extend(outcome.map(|outcome| (i, Input::Stored { ticket, outcome })));
            }
            Effect::Call { call, to, version, body } => {
                return self.call(i, call, to.id, version, body, queue);
            }
            Effect::Reply { conn: CLIENT, correlation, body, .. } => {
                return self.acknowledged(correlation, &body);
            }
            Effect::Reply { conn, correlation, body, .. } => self.reply(i, conn, correlation, body),
            Effect::HangUp { call } => self.hang_up(i, call, queue),
            Effect::Halt { why } => {
                return Err(format!("node {} halted: {}", id(i), show::halt(&why)));
            }
            Effect::Close { why, .. } => {
                return Err(format!("node {} closed a connection: {why}", id(i)));
            }
            Effect::Done { .. }
            | Effect::Mute { .. }
            | Effect::Unmute { .. }
            | Effect::Note { .. }
            | Effect::Security(_)
            | Effect::SetLogLevel { .. }
            | Effect::CheckRecords { .. }
            | Effect::ProduceDecided { .. } => {}
            Effect::Remote { .. } => unreachable!("the model has no bucket"),
        }
        Ok(())
    }

    // --- calls ---

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "a broker without clients sends only these requests to the controller"
    )]
    fn call(
        &mut self,
        i: usize,
        call: CallId,
        to: BrokerId,
        version: i16,
        body: Request,
        queue: &mut Queue,
    ) -> Verdict {
        let node = self.node(i);
        node.open.insert(call);
        let incarnation = node.incarnation;
        if to.0 > 0 && to.0 != 4 {
            let to = usize::try_from(to.0 - 1).expect("ids count from 1");
            self.net.push(Rc::new(Message::new(
                i,
                to,
                Some((incarnation, call)),
                Body::Request { version, body },
            )));
            return Ok(());
        }
        let response = match body {
            Request::Fetch(fetch) => {
                let requested = fetch
                    .topics
                    .iter()
                    .flat_map(|topic| &topic.partitions)
                    .next()
                    .ok_or("a Fetch request has no partitions")?;
                if requested.current_leader_epoch == CONTROLLER_EPOCH {
                    self.node(i).metadata = Some((call, requested.fetch_offset));
                    return Ok(());
                }
                metadata(ErrorCode::FENCED_LEADER_EPOCH, None)
            }
            Request::BrokerRegistration(request) => {
                let broker_epoch = Rc::make_mut(&mut self.script).register(&request);
                BrokerRegistrationResponse { broker_epoch, ..Default::default() }.into()
            }
            Request::BrokerHeartbeat(_) => BrokerHeartbeatResponse {
                is_caught_up: true,
                is_fenced: false,
                ..Default::default()
            }
            .into(),
            // A report, in either encoding. `Choice::Shrink` and `Choice::Elect` are what a
            // controller may do about it.
            Request::Vote(_) => VoteResponse::default().into(),
            Request::ReportHealth(_) => Response::ReportHealth(Default::default()),
            Request::ReportLogEnds(_) => Response::ReportLogEnds(Default::default()),
            body @ Request::AlterPartition(_) => {
                self.net.push(Rc::new(Message::new(
                    i,
                    CONTROLLER,
                    Some((incarnation, call)),
                    Body::Request { version, body },
                )));
                return Ok(());
            }
            other => {
                return Err(format!(
                    "node {} sent an unexpected {} request to the controller",
                    id(i),
                    other.api().name()
                ));
            }
        };
        self.node(i).open.remove(&call);
        queue.push_back((i, response_input(call, response)));
        Ok(())
    }

    fn reply(&mut self, i: usize, conn: ConnId, correlation: CorrelationId, body: Response) {
        let Some((to, incarnation, call)) = self.node(i).unanswered.remove(&(conn, correlation))
        else {
            return;
        };
        let body = self.nodes[i].store.read_regions(body);
        self.net.push(Rc::new(Message::new(
            i,
            to,
            Some((incarnation, call)),
            Body::Response(body),
        )));
    }

    /// Abandons a call by closing its connection. A request in flight may still arrive.
    fn hang_up(&mut self, i: usize, call: CallId, queue: &mut Queue) {
        let node = self.node(i);
        node.open.remove(&call);
        let which = (node.incarnation, call);
        node.metadata.take_if(|(other, _)| *other == call);
        self.net.retain(|message| {
            !(message.to == i
                && message.call == Some(which)
                && matches!(message.body, Body::Response(_)))
        });
        for message in
            self.net.iter_mut().filter(|message| message.from == i && message.call == Some(which))
        {
            *message = Rc::new(Message::new(i, message.to, None, message.body.clone()));
        }
        for j in (0..BROKERS).filter(|j| *j != i) {
            if self.nodes[j].unanswered.values().any(|unanswered| *unanswered == (i, which.0, call))
            {
                self.node(j).unanswered.retain(|_, unanswered| *unanswered != (i, which.0, call));
                queue.extend([(j, Input::Closed { conn: peer(i) }), (j, open_input(peer(i)))]);
            }
        }
    }

    /// Delivers a message.
    pub(super) fn deliver(&mut self, message: &Message) -> Verdict {
        let (from, to) = (message.from, message.to);
        match &message.body {
            Body::Request { body: Request::AlterPartition(request), .. } => {
                let response = Rc::make_mut(&mut self.script).alter(request);
                if let Some((incarnation, _)) = message.call
                    && self.nodes[from].incarnation == incarnation
                {
                    self.net.push(Rc::new(Message::new(
                        CONTROLLER,
                        from,
                        message.call,
                        Body::Response(response.into()),
                    )));
                }
                Ok(())
            }
            Body::Request { version, body } => {
                let (conn, call) = match message.call {
                    Some((incarnation, call)) if self.nodes[from].incarnation == incarnation => {
                        (peer(from), Some((incarnation, call)))
                    }
                    Some(_) | None => (abandoned(from), None),
                };
                let correlation = CorrelationId(
                    call.map_or(0, |(_, call)| i32::try_from(call.0).expect("few calls")),
                );
                if let Some((incarnation, call)) = call {
                    self.node(to).unanswered.insert((conn, correlation), (from, incarnation, call));
                }
                let header = RequestHeader::new(body.api(), *version, correlation, None);
                self.feed(
                    to,
                    Input::Request {
                        conn,
                        header,
                        body: body.clone(),
                        batches: ProduceBatches::default(),
                    },
                )?;
                if call.is_none() {
                    self.feed(to, Input::Closed { conn })?;
                    self.feed(to, open_input(conn))?;
                }
                Ok(())
            }
            Body::Response(body) => {
                let Some((_, call)) = message.call else { return Ok(()) };
                self.node(to).open.remove(&call);
                self.feed(to, response_input(call, body.clone()))
            }
        }
    }

    /// Drops a message with its connection, and notifies the caller if it is still waiting.
    pub(super) fn lose(&mut self, message: &Message) -> Verdict {
        let i = message.caller();
        let Some((incarnation, call)) = message.call else { return Ok(()) };
        if self.nodes[i].incarnation != incarnation || !self.node(i).open.remove(&call) {
            return Ok(());
        }
        self.feed(i, Input::Answer { call, outcome: Err(Unreachable::Lost), batches: Vec::new() })
    }

    // --- metadata ---

    /// Whether there is more metadata to deliver to a broker.
    pub(super) fn has_metadata_lag(&self, i: usize) -> bool {
        self.nodes[i].metadata.is_some_and(|(_, from)| from < self.script.end())
    }

    /// Gives a broker one more batch of the metadata log, or an empty response.
    pub(super) fn apply_metadata(&mut self, i: usize) -> Verdict {
        let Some((call, from)) = self.node(i).metadata.take() else { return Ok(()) };
        self.node(i).open.remove(&call);
        let batch = self.script.at(from).cloned();
        self.feed(i, response_input(call, metadata(ErrorCode::NONE, Some((from, batch)))))
    }

    // --- clients ---

    /// Whether a broker considers itself the leader.
    pub(super) fn considers_itself_leader(&self, i: usize) -> bool {
        self.nodes[i]
            .broker
            .view()
            .partitions()
            .any(|partition| partition.id.topic == TOPIC && partition.leader().is_some())
    }

    /// A client sends one record with acks=all.
    pub(super) fn produce(&mut self, i: usize, number: u8) -> Verdict {
        let mut builder = BatchBuilder::new(Compression::None, None);
        let value = Some(format!("{number}").into());
        builder
            .push(Timestamp(i64::from(number)), &Payload { key: None, value, headers: Vec::new() });
        let batch = builder.finish(Identity::NONE);
        Rc::make_mut(&mut self.history).sent(number, &batch);
        let request: Request = produce::request(-1, 30_000, &[(NAME, 0)]).into();
        let header = RequestHeader::new(request.api(), 9, CorrelationId(number.into()), None);
        self.feed(
            i,
            Input::Request {
                conn: CLIENT,
                header,
                body: request,
                batches: ProduceBatches::checked(vec![Ok(batch)]),
            },
        )
    }

    fn acknowledged(&mut self, correlation: CorrelationId, body: &Response) -> Verdict {
        let Response::Produce(body) = body else {
            return Err(format!("expected a Produce response, got {}", body.api().name()));
        };
        let Some(response) =
            body.responses.iter().flat_map(|topic| &topic.partition_responses).next()
        else {
            return Ok(());
        };
        if !response.error_code.is_none() {
            return Ok(());
        }
        // The high watermark is checked at the end of the step, since the response was sent
        // together with its advance.
        self.acknowledged
            .push((correlation.0.try_into().expect("the model is small"), response.base_offset));
        Ok(())
    }

    // --- processes ---

    /// Starts a process, which registers and reads all the metadata.
    pub(super) fn boot(&mut self, i: usize) -> Verdict {
        for input in self.nodes[i].open_inputs(BROKERS) {
            self.feed(i, input)?;
        }
        self.feed(i, Input::Tick)?;
        for _ in 0..BOOT_STEPS {
            let view = self.nodes[i].broker.view();
            let me = view.image().brokers().get(&id(i)).map(|me| me.incarnation);
            if me == Some(view.incarnation())
                && self.nodes[i].metadata.is_some()
                && !self.has_metadata_lag(i)
            {
                return Ok(());
            }
            if self.has_metadata_lag(i) {
                self.apply_metadata(i)?;
                continue;
            }
            self.fire_timer(i)?;
        }
        Err(format!("node {} did not start: {}", id(i), self.nodes[i].broker.summary()))
    }

    /// The next timer of a node fires, after the health checks that are due before it.
    pub(super) fn fire_timer(&mut self, i: usize) -> Verdict {
        while let Some((at, why)) = self.nodes[i].broker.deadline() {
            let node = self.node(i);
            node.clock = node.clock.max(at);
            self.feed(i, Input::Tick)?;
            if why != HEALTH_CHECK {
                break;
            }
        }
        Ok(())
    }

    /// Crashes a process, and starts another on the surviving data.
    pub(super) fn crash(&mut self, i: usize, kept: usize) -> Verdict {
        let mut inputs: Vec<(usize, Input)> = Vec::new();
        let incarnation = self.nodes[i].incarnation;
        // Responses to it are dropped. Its requests may still arrive.
        self.net.retain(|message| !(message.to == i && matches!(message.body, Body::Response(_))));
        for message in self
            .net
            .iter_mut()
            .filter(|message| message.from == i && matches!(message.body, Body::Request { .. }))
        {
            *message = Rc::new(Message::new(i, message.to, None, message.body.clone()));
        }
        // Nodes that wait for a response from it see the connection close.
        let lost: Vec<(usize, CallId)> =
            self.nodes[i].unanswered.values().map(|(from, _, call)| (*from, *call)).collect();
        for (from, call) in lost {
            self.node(from).open.remove(&call);
            inputs.push((
                from,
                Input::Answer { call, outcome: Err(Unreachable::Lost), batches: Vec::new() },
            ));
        }
        for j in (0..BROKERS).filter(|j| *j != i) {
            self.node(j).unanswered.retain(|_, (from, of, _)| (*from, *of) != (i, incarnation));
            inputs.extend([(j, Input::Closed { conn: peer(i) }), (j, open_input(peer(i)))]);
        }
        self.node(i).restart(i, kept);
        for (j, input) in inputs {
            self.feed(j, input)?;
        }
        self.boot(i)
    }
}

fn response_input(call: CallId, body: Response) -> Input {
    let batches = fetched_of(&body);
    Input::Answer { call, outcome: Ok(body), batches }
}

/// The controller's response to a fetch of the metadata log: one batch, all of which is committed.
fn metadata(error_code: ErrorCode, batch: Option<(Offset, Option<Batch>)>) -> Response {
    let mut response = PartitionData {
        partition_index: View::METADATA.index,
        error_code,
        log_start_offset: Offset::ZERO,
        ..Default::default()
    };
    response.current_leader =
        LeaderIdAndEpoch { leader_id: BrokerId(4), leader_epoch: CONTROLLER_EPOCH };
    if let Some((from, batch)) = batch {
        response.high_watermark = batch.as_ref().map_or(from, |batch| batch.header().next_offset());
        let bytes: Vec<u8> =
            batch.iter().flat_map(Batch::pieces).flat_map(|piece| piece.to_vec()).collect();
        response.records = Some(if bytes.is_empty() {
            Records::default()
        } else {
            bytes::Bytes::from(bytes).into()
        });
    }
    let topic = FetchableTopicResponse {
        topic_id: View::METADATA.topic,
        partitions: vec![response],
        ..Default::default()
    };
    let node = NodeEndpoint { node_id: BrokerId(4), host: "n4".to_owned(), port: 9093, rack: None };
    FetchResponse { responses: vec![topic], node_endpoints: vec![node], ..Default::default() }
        .into()
}
