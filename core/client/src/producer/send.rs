//! Builds produce requests, with one batch per partition, and handles their responses.

use klamm_protocol::collections::SortedMap;
use std::time::Duration;

use super::queue::{BatchNo, IdAndEpoch};
use super::{Acks, CallContext, Failure, IN_FLIGHT_MAX, Identity, Producer, Why, Written};
use crate::links::Peer;
use crate::versions::Versions;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, ConnId, Offset, ProducerEpoch};
use klamm_protocol::probe;
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use klamm_protocol::wire::api::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, ProduceResponse,
    TopicProduceData,
};
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::frame::Records;
use klamm_protocol::wire::record::into_transaction;
use klamm_protocol::{Request, Response};

/// A batch that was selected for a request.
type Chosen = (TopicPartition, BatchNo, Batch);

impl Producer {
    /// The producer id and epoch for new sequences, or `Err` while waiting for one.
    fn id_and_epoch(&self) -> Result<IdAndEpoch, ()> {
        match self.identity {
            Identity::NotNeeded => Ok(None),
            Identity::Assigned { id, epoch } => Ok(Some((id, epoch))),
            Identity::Needed { .. } | Identity::Requested { .. } => Err(()),
        }
    }

    pub(super) fn request_producer_id(&mut self, now: Instant) {
        let Identity::Needed { from, failures } = self.identity else { return };
        if from > now || (self.topics.is_empty() && self.queues.is_empty()) {
            return;
        }
        let Some(peer) = self.cluster.any_peer(now) else { return };
        let Some(Ok(version)) = self.cluster.ready(now, peer, Versions::INIT_PRODUCER_ID) else {
            return;
        };
        let request = InitProducerIdRequest {
            transactional_id: None,
            transaction_timeout_ms: i32::MAX,
            ..Default::default()
        };
        self.cluster.send(
            now,
            peer,
            version,
            Request::InitProducerId(request),
            Duration::ZERO,
            CallContext::InitProducerId,
        );
        self.identity = Identity::Requested { failures };
    }

    fn on_producer_id_response(&mut self, now: Instant, response: Option<&InitProducerIdResponse>) {
        let Identity::Requested { failures } = self.identity else { return };
        if response
            .is_some_and(|response| response.error_code == ErrorCode::CLUSTER_AUTHORIZATION_FAILED)
        {
            // The user may write to no topic at all.
            self.fail_partitions(
                &self.queues.keys().cloned().collect::<Vec<_>>(),
                ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            );
        }
        self.identity = match response {
            Some(given) if given.error_code == ErrorCode::NONE => {
                Identity::Assigned { id: given.producer_id, epoch: given.producer_epoch }
            }
            Some(_) | None => {
                let wait = self.config.common.retry_backoff.after(failures + 1, self.cluster.rng());
                Identity::Needed { from: now.after(wait), failures: failures + 1 }
            }
        };
    }

    /// Gives partitions with a sequence gap a new epoch, with one bump for all of them (KIP-360).
    pub(super) fn reset_sequences(&mut self, now: Instant) {
        let Identity::Assigned { id, epoch } = self.identity else { return };
        let has_gap = |current: IdAndEpoch| {
            self.queues
                .values()
                .any(|queue| queue.needs_sequence_reset() && queue.id_and_epoch() == current)
        };
        if has_gap(Some((id, epoch))) {
            let Some(next) = epoch.0.checked_add(1).filter(|next| *next < i16::MAX) else {
                probe!("producer: requests a new id after epoch exhaustion");
                self.identity = Identity::Needed { from: now, failures: 0 };
                return self.request_producer_id(now);
            };
            self.identity = Identity::Assigned { id, epoch: ProducerEpoch(next) };
        }
        let Identity::Assigned { id, epoch } = self.identity else { return };
        let mut in_doubt = Vec::new();
        for (part, queue) in
            self.queues.iter_mut().filter(|(_, queue)| queue.needs_sequence_reset())
        {
            in_doubt.extend(
                queue.reset_sequences((id, epoch)).into_iter().map(|batch| (part.clone(), batch)),
            );
        }
        for (part, batch) in in_doubt {
            probe!("producer: an indeterminate batch fails after a sequence gap");
            self.settle(
                part,
                batch,
                Err(Failure {
                    why: Why::Refused(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER),
                    maybe_written: true,
                }),
            );
        }
    }

    /// Sends all batches that are ready.
    pub(super) fn send(&mut self, now: Instant) {
        let Ok(id_and_epoch) = self.id_and_epoch() else { return };
        for (leader, parts) in self.sendable(now) {
            if self.send_to(now, leader, &parts, id_and_epoch) {
                self.stalled.remove(&leader);
            } else {
                self.stalled.entry(leader).or_insert(now);
            }
        }
    }

    /// The partitions that have a batch due, by leader.
    fn sendable(&mut self, now: Instant) -> SortedMap<BrokerId, Vec<TopicPartition>> {
        let linger = self.linger();
        let overlap = self.config.idempotent;
        let mut by_leader: SortedMap<BrokerId, Vec<TopicPartition>> = SortedMap::new();
        let mut leaderless = false;
        for (part, queue) in &self.queues {
            let is_in_scope =
                self.scope.as_ref().is_none_or(|scope| scope.is_v2 || scope.added.contains(part));
            if queue.candidate(now, linger, overlap).is_none() || !is_in_scope {
                continue;
            }
            match self.cluster.metadata().leader(part) {
                Some((leader, _)) => by_leader.entry(leader).or_default().push(part.clone()),
                None => leaderless = true,
            }
        }
        if leaderless {
            self.cluster.invalidate();
        }
        by_leader
    }

    /// Sends batches to one leader. Returns whether it can accept more requests.
    fn send_to(
        &mut self,
        now: Instant,
        leader: BrokerId,
        parts: &[TopicPartition],
        id_and_epoch: IdAndEpoch,
    ) -> bool {
        let peer = Peer::Broker(leader);
        let api = if self.scope.as_ref().is_some_and(|scope| scope.is_v2) {
            Versions::PRODUCE_V2
        } else {
            Versions::PRODUCE
        };
        let Some(version) = self.cluster.ready(now, peer, api) else { return false };
        let supports_codec =
            |version: &i16| self.config.compression != Compression::Zstd || *version >= 7;
        let Some(version) = version.ok().filter(supports_codec) else {
            self.fail_partitions(parts, ErrorCode::UNSUPPORTED_VERSION);
            return false;
        };
        let conn = self.cluster.conn(peer).expect("a ready peer is connected");
        while self.in_flight.get(&leader).copied().unwrap_or(0) < IN_FLIGHT_MAX {
            let chosen = self.fill(now, parts, conn, id_and_epoch);
            if chosen.is_empty() {
                return true;
            }
            self.dispatch(now, leader, version, chosen);
        }
        false
    }

    fn fail_partitions(&mut self, parts: &[TopicPartition], error: ErrorCode) {
        for part in parts {
            let batches = self.queues.get_mut(part).map(|queue| queue.drain()).unwrap_or_default();
            for batch in batches {
                let maybe_written = batch.maybe_written;
                self.settle(
                    part.clone(),
                    batch,
                    Err(Failure { why: Why::Refused(error), maybe_written }),
                );
            }
        }
    }

    /// Takes at most one batch from each partition, up to the maximum request size, starting after
    /// the last partition of the previous request.
    fn fill(
        &mut self,
        now: Instant,
        parts: &[TopicPartition],
        conn: ConnId,
        id_and_epoch: IdAndEpoch,
    ) -> Vec<Chosen> {
        let linger = self.linger();
        let overlap = self.config.idempotent;
        let from = self
            .last_sent
            .as_ref()
            .map_or(0, |last_sent| parts.partition_point(|part| part <= last_sent));
        let mut chosen = Vec::new();
        let mut bytes = 0;
        for part in parts[from..].iter().chain(&parts[..from]) {
            let queue = self.queues.get_mut(part).expect("sendable partitions have a queue");
            let Some(at) = queue.candidate(now, linger, overlap) else { continue };
            if !queue.is_bound_to(conn) || !queue.can_assign_sequence(at, id_and_epoch) {
                continue;
            }
            bytes += queue.bytes_at(at);
            if bytes > self.config.max_request_size && !chosen.is_empty() {
                break;
            }
            let (no, batch) = queue.send(at, conn, id_and_epoch);
            chosen.push((part.clone(), no, batch));
            self.last_sent = Some(part.clone());
        }
        chosen
    }

    fn dispatch(&mut self, now: Instant, leader: BrokerId, version: i16, chosen: Vec<Chosen>) {
        let batches: Vec<(TopicPartition, BatchNo)> =
            chosen.iter().map(|(part, no, _)| (part.clone(), *no)).collect();
        let request = Request::Produce(self.request(chosen));
        let peer = Peer::Broker(leader);
        let context = CallContext::Produce { broker: leader, batches };
        *self.in_flight.entry(leader).or_default() += 1;
        if self.config.acks == Acks::None {
            self.cluster.send_without_response(now, peer, version, request, context);
        } else {
            self.cluster.send(now, peer, version, request, Duration::ZERO, context);
        }
    }

    /// Completes an acks=0 request once it has been written to the socket.
    pub(super) fn on_written(&mut self, context: CallContext) {
        let CallContext::Produce { broker, batches } = context else { return };
        self.decrement_in_flight(broker);
        for (part, no) in batches {
            self.written(&part, no, Written { base: None, append_time: None });
        }
    }

    fn request(&self, chosen: Vec<Chosen>) -> ProduceRequest {
        let mut topic_data: Vec<TopicProduceData> = Vec::new();
        let mut by_part: SortedMap<TopicPartition, Batch> =
            chosen.into_iter().map(|(part, _, batch)| (part, batch)).collect();
        while let Some((part, batch)) = by_part.pop_first() {
            if topic_data.last().is_none_or(|topic| *topic.name != *part.topic) {
                topic_data
                    .push(TopicProduceData { name: part.topic.to_string(), ..Default::default() });
            }
            let batch = if self.scope.is_some() { into_transaction(&batch) } else { batch };
            let records = Some(batch.pieces().cloned().collect::<Records>());
            let topic = topic_data.last_mut().expect("one was just pushed");
            topic.partition_data.push(PartitionProduceData { index: part.partition, records });
        }
        let acks = match self.config.acks {
            Acks::None => 0,
            Acks::Leader => 1,
            Acks::All => -1,
        };
        let timeout_ms =
            i32::try_from(self.config.common.request_timeout.as_millis()).unwrap_or(i32::MAX);
        ProduceRequest {
            transactional_id: self.scope.as_ref().map(|scope| scope.transactional_id.clone()),
            acks,
            timeout_ms,
            topic_data,
        }
    }

    pub(super) fn on_response(&mut self, now: Instant, context: CallContext, response: &Response) {
        match (context, response) {
            (CallContext::InitProducerId, Response::InitProducerId(response)) => {
                self.on_producer_id_response(now, Some(response))
            }
            (CallContext::Produce { broker, batches }, Response::Produce(response)) => {
                self.on_produce_response(now, broker, batches, response)
            }
            (context, _) => self.lost(now, context),
        }
    }

    pub(super) fn lost(&mut self, now: Instant, context: CallContext) {
        match context {
            CallContext::InitProducerId => self.on_producer_id_response(now, None),
            CallContext::Transaction(_) => {}
            CallContext::Produce { broker, batches } => {
                self.decrement_in_flight(broker);
                for (part, no) in batches {
                    if self.config.acks == Acks::None {
                        // With acks=0 there are no retries, and the request may have been written.
                        self.failed(&part, no, ErrorCode::NETWORK_EXCEPTION);
                        continue;
                    }
                    probe!("producer: a request is lost and sent again");
                    self.retry(now, &part, no, true);
                }
            }
        }
    }

    fn decrement_in_flight(&mut self, broker: BrokerId) {
        let count = self.in_flight.get_mut(&broker).expect("requests in flight are counted");
        *count -= 1;
    }

    fn on_produce_response(
        &mut self,
        now: Instant,
        broker: BrokerId,
        batches: Vec<(TopicPartition, BatchNo)>,
        response: &ProduceResponse,
    ) {
        self.decrement_in_flight(broker);
        let mut results: SortedMap<(&str, i32), &PartitionProduceResponse> = SortedMap::new();
        for topic in &response.responses {
            results.extend(
                topic
                    .partition_responses
                    .iter()
                    .map(|result| ((topic.name.as_str(), result.index.0), result)),
            );
        }
        for (part, no) in batches {
            match results.get(&(&*part.topic, part.partition.0)) {
                Some(result) if self.apply_leader_hint(&part, result, response) => {
                    probe!("producer: follows the leader hint in a produce response");
                    self.cluster.invalidate();
                    self.retry_at(now, &part, no, is_indeterminate(result.error_code));
                }
                Some(result) => self.on_batch_response(now, &part, no, result),
                None => self.retry(now, &part, no, true),
            }
        }
    }

    /// Applies the current leader from an error response. Returns whether it was new.
    fn apply_leader_hint(
        &mut self,
        part: &TopicPartition,
        result: &PartitionProduceResponse,
        response: &ProduceResponse,
    ) -> bool {
        let PartitionProduceResponse { error_code, current_leader, .. } = result;
        if *error_code != ErrorCode::NOT_LEADER_OR_FOLLOWER {
            return false;
        }
        let at =
            response.node_endpoints.iter().find(|node| node.node_id == current_leader.leader_id);
        let at = at.and_then(|node| {
            Some(Address { host: node.host.clone(), port: u16::try_from(node.port).ok()? })
        });
        self.cluster.update_leader(
            part,
            (current_leader.leader_id, current_leader.leader_epoch),
            at,
        )
    }

    /// Handles the response for one batch.
    fn on_batch_response(
        &mut self,
        now: Instant,
        part: &TopicPartition,
        no: BatchNo,
        result: &PartitionProduceResponse,
    ) {
        let error = result.error_code;
        if error == ErrorCode::NONE {
            let append_time =
                Some(result.log_append_time_ms).filter(|time| *time != Timestamp::NONE);
            let base = Some(result.base_offset).filter(|offset| *offset >= Offset::ZERO);
            return self.written(part, no, Written { base, append_time });
        }
        if error == ErrorCode::DUPLICATE_SEQUENCE_NUMBER {
            probe!("producer: a retry is reported as a duplicate sequence");
            return self.written(part, no, Written { base: None, append_time: None });
        }
        let sequence = matches!(
            error,
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER | ErrorCode::UNKNOWN_PRODUCER_ID
        ) && self.config.idempotent;
        if sequence {
            let queue = self.queues.get_mut(part).expect("a queue outlives its batches");
            if queue.is_first(no) {
                // No earlier batch can fill the gap, and later ones are rejected for the same
                // reason.
                probe!("producer: a permanent sequence gap");
                queue.mark_sequence_gap();
                // Resetting the sequences removes the cause, so a backoff would only use up the
                // delivery timeout. If even the first sequence is rejected, the cause is different.
                if queue.has_predecessors() {
                    return self.retry_at(now, part, no, false);
                }
            }
        }
        if sequence || error.is_retriable() {
            self.cluster.invalidate();
            return self.retry(now, part, no, is_indeterminate(error));
        }
        self.failed(part, no, error);
    }

    fn written(&mut self, part: &TopicPartition, no: BatchNo, written: Written) {
        if let Some(batch) = self.queues.get_mut(part).and_then(|queue| queue.acknowledge(no)) {
            self.settle(part.clone(), batch, Ok(written));
        }
    }

    fn failed(&mut self, part: &TopicPartition, no: BatchNo, error: ErrorCode) {
        if let Some(batch) = self.queues.get_mut(part).and_then(|queue| queue.fail_batch(no)) {
            let maybe_written = batch.maybe_written || is_indeterminate(error);
            self.settle(
                part.clone(),
                batch,
                Err(Failure { why: Why::Refused(error), maybe_written }),
            );
        }
        if self.config.idempotent
            && error == ErrorCode::INVALID_PRODUCER_EPOCH
            && let Some(queue) = self.queues.get_mut(part)
        {
            queue.mark_sequence_gap();
        }
    }

    fn retry(&mut self, now: Instant, part: &TopicPartition, no: BatchNo, maybe_written: bool) {
        let Some(queue) = self.queues.get(part) else { return };
        let backoff = self.config.common.retry_backoff;
        let wait = backoff.after(queue.failures(no) + 1, self.cluster.rng());
        self.retry_at(now.after(wait), part, no, maybe_written);
    }

    fn retry_at(&mut self, at: Instant, part: &TopicPartition, no: BatchNo, maybe_written: bool) {
        if let Some(queue) = self.queues.get_mut(part) {
            queue.retry(no, at, maybe_written);
        }
    }
}

/// Whether a broker that returns this error may have written the batch, or still may. A leader that
/// loses the partition while an appended batch awaits replication returns the same errors as one
/// that never appended it: NOT_LEADER_OR_FOLLOWER, or UNKNOWN_TOPIC_OR_PARTITION if the topic is
/// then deleted.
fn is_indeterminate(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::UNKNOWN_SERVER_ERROR
            | ErrorCode::REQUEST_TIMED_OUT
            | ErrorCode::NETWORK_EXCEPTION
            | ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND
            | ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::KAFKA_STORAGE_ERROR
    )
}
