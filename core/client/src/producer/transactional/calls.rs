//! The transactional producer's requests to its coordinator and to the group's. One is in flight at
//! a time, and the state decides which.

use super::super::{CallContext, Why};
use super::TransactionalProducer;
use crate::GroupOffsets;
use crate::links::Peer;
use crate::versions::{Api, Versions};
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, ProducerEpoch, ProducerId};
use klamm_protocol::time::Instant;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::add_offsets_to_txn::AddOffsetsToTxnRequest;
use klamm_protocol::wire::api::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
};
use klamm_protocol::wire::api::end_txn::EndTxnRequest;
use klamm_protocol::wire::api::find_coordinator::{
    FindCoordinatorRequest, FindCoordinatorResponse,
};
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// The delay after `CONCURRENT_TRANSACTIONS`, as in Kafka's client.
const CONCURRENT_BACKOFF: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    FindCoordinator,
    FindGroupCoordinator(String),
    Init,
    AddPartitions(Vec<TopicPartition>),
    AddGroup,
    CommitOffsets,
    End { is_commit: bool },
}

/// A request in flight.
#[derive(Clone, Debug)]
pub(in crate::producer) struct Call {
    step: Step,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Retries {
    is_in_flight: bool,
    failures: u32,
    not_before: Instant,
    /// When the current step times out.
    until: Option<Instant>,
}

impl Retries {
    pub(super) fn deadline(&self, now: Instant) -> Option<(Instant, &'static str)> {
        let times = [Some(self.not_before), self.until]
            .into_iter()
            .flatten()
            .filter(|at| *at > now && !self.is_in_flight);
        times.min().map(|at| (at, "retry a request to a coordinator"))
    }
}

impl TransactionalProducer {
    /// Sends the request that the transaction needs next.
    pub(super) fn call_coordinator(&mut self, now: Instant) {
        if self.retries.is_in_flight {
            return;
        }
        let Some(step) = self.next_step() else {
            self.retries = Retries::default();
            return;
        };
        if matches!(step, Step::End { .. }) && !self.transaction.has_begun {
            self.finish(None);
            return self.call_coordinator(now);
        }
        if *self.retries.until.get_or_insert(now.after(self.producer.config.delivery_timeout))
            <= now
        {
            return self.fail(ErrorCode::REQUEST_TIMED_OUT, true);
        }
        if now < self.retries.not_before {
            return;
        }
        let Some((step, peer)) = self.route(now, step) else { return };
        let api = self.api(&step);
        let version = match self.producer.cluster.ready(now, peer, api) {
            Some(Ok(version)) => version,
            Some(Err(_)) => return self.fail(ErrorCode::UNSUPPORTED_VERSION, true),
            None if matches!(peer, Peer::Coordinator(_))
                && self.producer.cluster.is_in_backoff(now, peer) =>
            {
                return self.retry(now, &step, ErrorCode::NOT_COORDINATOR);
            }
            None => return,
        };
        if step == Step::Init {
            self.scope().is_v2 = self.allows_v2
                && matches!(
                    self.producer.cluster.ready(now, peer, Versions::TRANSACTIONS_V2),
                    Some(Ok(_))
                );
        }
        self.transaction.has_begun |=
            matches!(step, Step::AddPartitions(_) | Step::AddGroup | Step::CommitOffsets);
        let request = self.request(&step);
        self.retries.is_in_flight = true;
        self.producer.cluster.send(
            now,
            peer,
            version,
            request,
            Duration::ZERO,
            CallContext::Transaction(Call { step }),
        );
    }

    fn next_step(&self) -> Option<Step> {
        let transaction = &self.transaction;
        let scope = self.producer.scope.as_ref()?;
        if !self.is_initialized() {
            return Some(Step::Init);
        }
        if !transaction.is_aborting() {
            let new = self.producer.queues.iter().filter(|(part, queue)| {
                !scope.is_v2 && !queue.is_empty() && !scope.added.contains(part)
            });
            let new: Vec<TopicPartition> = new.map(|(part, _)| part.clone()).collect();
            if !new.is_empty() {
                return Some(Step::AddPartitions(new));
            }
            if transaction.offsets.is_some() {
                return Some(if scope.is_v2 || transaction.is_group_added {
                    Step::CommitOffsets
                } else {
                    Step::AddGroup
                });
            }
        }
        let can_end = transaction.is_commit.is_some() && self.producer.outstanding() == 0;
        can_end.then(|| Step::End { is_commit: !transaction.is_aborting() })
    }

    /// The step and its destination, or the coordinator lookup that must come first.
    fn route(&mut self, now: Instant, step: Step) -> Option<(Step, Peer)> {
        let group = self
            .transaction
            .offsets
            .as_ref()
            .filter(|_| step == Step::CommitOffsets)
            .map(|offsets| &offsets.group);
        let known = match group {
            Some(group) => self
                .group_coordinator
                .as_ref()
                .filter(|(known, _)| known == group)
                .map(|(_, broker)| *broker),
            None => self.coordinator,
        };
        match known {
            Some(broker) => Some((step, Peer::Coordinator(broker))),
            None => Some((
                group.cloned().map_or(Step::FindCoordinator, Step::FindGroupCoordinator),
                self.producer.cluster.any_peer(now)?,
            )),
        }
    }

    fn api(&mut self, step: &Step) -> Api {
        match (step, self.scope().is_v2) {
            (Step::FindCoordinator | Step::FindGroupCoordinator(_), _) => {
                Versions::FIND_TRANSACTION_COORDINATOR
            }
            (Step::Init, _) => Versions::INIT_PRODUCER_ID,
            (Step::AddPartitions(_), _) => Versions::ADD_PARTITIONS_TO_TXN,
            (Step::AddGroup, _) => Versions::ADD_OFFSETS_TO_TXN,
            (Step::CommitOffsets, false) => Versions::TXN_OFFSET_COMMIT,
            (Step::CommitOffsets, true) => Versions::TXN_OFFSET_COMMIT_V2,
            (Step::End { .. }, false) => Versions::END_TXN,
            (Step::End { .. }, true) => Versions::END_TXN_V2,
        }
    }

    fn request(&mut self, step: &Step) -> Request {
        let transactional_id = self.scope().transactional_id.clone();
        let (producer_id, producer_epoch) =
            self.current.unwrap_or((ProducerId::NONE, ProducerEpoch(-1)));
        let offsets = || self.transaction.offsets.as_ref().expect("the step has offsets");
        match step {
            Step::FindCoordinator => {
                FindCoordinatorRequest { key: transactional_id, key_type: 1, ..Default::default() }
                    .into()
            }
            Step::FindGroupCoordinator(group) => {
                FindCoordinatorRequest { key: group.clone(), ..Default::default() }.into()
            }
            Step::Init => InitProducerIdRequest {
                transactional_id: Some(transactional_id),
                transaction_timeout_ms: self.timeout_ms,
                producer_id,
                producer_epoch,
                ..Default::default()
            }
            .into(),
            Step::AddPartitions(parts) => {
                let topic = |parts: &[TopicPartition]| AddPartitionsToTxnTopic {
                    name: parts[0].topic.to_string(),
                    partitions: parts.iter().map(|part| part.partition).collect(),
                };
                AddPartitionsToTxnRequest {
                    transactions: Vec::new(),
                    v3_and_below_transactional_id: transactional_id,
                    v3_and_below_producer_id: producer_id,
                    v3_and_below_producer_epoch: producer_epoch,
                    v3_and_below_topics: parts
                        .chunk_by(|a, b| a.topic == b.topic)
                        .map(topic)
                        .collect(),
                }
                .into()
            }
            Step::AddGroup => AddOffsetsToTxnRequest {
                transactional_id,
                producer_id,
                producer_epoch,
                group_id: offsets().group.clone(),
            }
            .into(),
            Step::CommitOffsets => TxnOffsetCommitRequest {
                transactional_id,
                producer_id,
                producer_epoch,
                ..offset_commit(offsets())
            }
            .into(),
            Step::End { is_commit } => EndTxnRequest {
                transactional_id,
                producer_id,
                producer_epoch,
                committed: *is_commit,
            }
            .into(),
        }
    }

    /// `response` is `None` if the request went unanswered.
    pub(super) fn on_response(
        &mut self,
        now: Instant,
        Call { step }: Call,
        response: Option<&Response>,
    ) {
        self.retries.is_in_flight = false;
        if let Some(Response::FindCoordinator(found)) =
            response.filter(|response| error_of(response).0 == ErrorCode::NONE)
        {
            return self.on_found(now, step, found);
        }
        let (code, identity) = response.map_or((ErrorCode::NETWORK_EXCEPTION, None), error_of);
        // Such a request may still be in transit, or be verified, after the transaction has ended.
        self.transaction.needs_new_epoch |= response.is_none()
            && !matches!(step, Step::FindCoordinator | Step::FindGroupCoordinator(_) | Step::Init);
        if code.is_retriable() {
            return self.retry(now, &step, code);
        }
        self.retries = Retries::default();
        let is_v2 = self.scope().is_v2;
        match (step, code) {
            (Step::Init, ErrorCode::NONE) => {
                if self.current.is_none() {
                    self.events.push_back(super::Event::Ready);
                }
                // In the original protocol, the first partition has yet to be added.
                self.transaction.has_begun &= is_v2;
                if let Some(identity) = identity {
                    self.adopt(identity);
                }
            }
            (Step::AddPartitions(parts), ErrorCode::NONE) => self.scope().added.extend(parts),
            (Step::AddGroup, ErrorCode::NONE) => self.transaction.is_group_added = true,
            (Step::CommitOffsets, ErrorCode::NONE) => self.transaction.offsets = None,
            (Step::End { .. }, ErrorCode::NONE) => self.finish(identity.filter(|_| is_v2)),
            // None of the requests that would have begun it has arrived.
            (Step::End { is_commit: false }, ErrorCode::INVALID_TXN_STATE) if !is_v2 => {
                self.transaction.needs_new_epoch = true;
                self.finish(None);
            }
            // The transaction has timed out.
            (Step::End { is_commit: true }, ErrorCode::INVALID_TXN_STATE) if is_v2 => {
                self.transaction.failure = Some(Why::Refused(code))
            }
            (Step::FindCoordinator | Step::Init | Step::End { .. }, _) => self.fail(code, true),
            // If the producer is fenced, the abort reports that.
            (
                Step::FindGroupCoordinator(_)
                | Step::AddPartitions(_)
                | Step::AddGroup
                | Step::CommitOffsets,
                _,
            ) => {
                self.transaction.failure.get_or_insert(Why::Refused(code));
            }
        }
    }

    fn on_found(&mut self, now: Instant, step: Step, found: &FindCoordinatorResponse) {
        let broker: BrokerId = found.node_id;
        let address =
            Address { host: found.host.clone(), port: u16::try_from(found.port).unwrap_or(0) };
        if let Step::FindGroupCoordinator(group) = step {
            self.group_coordinator = Some((group, broker));
        } else {
            self.coordinator = Some(broker);
        }
        for lost in self.producer.cluster.set_address(now, Peer::Coordinator(broker), address) {
            self.on_outcome(now, lost);
        }
    }

    fn retry(&mut self, now: Instant, step: &Step, code: ErrorCode) {
        if code == ErrorCode::CONCURRENT_TRANSACTIONS {
            self.retries.not_before = now.after(CONCURRENT_BACKOFF);
            return;
        }
        if *step == Step::CommitOffsets {
            self.group_coordinator = None;
        } else if !matches!(step, Step::FindGroupCoordinator(_)) {
            self.coordinator = None;
        }
        self.retries.failures += 1;
        self.retries.not_before = now.after(
            self.producer
                .config
                .common
                .retry_backoff
                .after(self.retries.failures, self.producer.cluster.rng()),
        );
    }
}

fn offset_commit(offsets: &GroupOffsets) -> TxnOffsetCommitRequest {
    let mut topics: Vec<TxnOffsetCommitRequestTopic> = Vec::new();
    for (part, offset) in &offsets.offsets {
        if topics.last().is_none_or(|topic| *topic.name != *part.topic) {
            topics.push(TxnOffsetCommitRequestTopic {
                name: part.topic.to_string(),
                partitions: Vec::new(),
                ..Default::default()
            });
        }
        let partition = TxnOffsetCommitRequestPartition {
            partition_index: part.partition,
            committed_offset: *offset,
            ..Default::default()
        };
        topics.last_mut().expect("one was just pushed").partitions.push(partition);
    }
    TxnOffsetCommitRequest {
        group_id: offsets.group.clone(),
        generation_id: offsets.generation,
        member_id: offsets.member.clone(),
        group_instance_id: offsets.instance.clone(),
        topics,
        ..Default::default()
    }
}

/// The error of a response, and the id and epoch in it.
#[expect(clippy::wildcard_enum_match_arm, reason = "no step sends another API")]
fn error_of(response: &Response) -> (ErrorCode, Option<(ProducerId, ProducerEpoch)>) {
    let codes: Vec<ErrorCode> = match response {
        Response::FindCoordinator(body) => return (body.error_code, None),
        Response::InitProducerId(body) => {
            return (body.error_code, Some((body.producer_id, body.producer_epoch)));
        }
        Response::EndTxn(body) => {
            return (body.error_code, Some((body.producer_id, body.producer_epoch)));
        }
        Response::AddOffsetsToTxn(body) => vec![body.error_code],
        Response::AddPartitionsToTxn(body) => body
            .results_by_topic_v3_and_below
            .iter()
            .flat_map(|topic| &topic.results_by_partition)
            .map(|p| p.partition_error_code)
            .collect(),
        Response::TxnOffsetCommit(body) => {
            body.topics.iter().flat_map(|topic| &topic.partitions).map(|p| p.error_code).collect()
        }
        _ => vec![ErrorCode::UNKNOWN_SERVER_ERROR],
    };
    // The partitions that were not attempted follow from the one that failed.
    let errors = codes.into_iter().filter(|code| *code != ErrorCode::NONE);
    (
        errors
            .min_by_key(|code| *code == ErrorCode::OPERATION_NOT_ATTEMPTED)
            .unwrap_or(ErrorCode::NONE),
        None,
    )
}
