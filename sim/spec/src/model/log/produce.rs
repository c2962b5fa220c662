//! Produce.

use super::Entry;
use crate::model::Model;
use crate::model::admin::{Operation, Resource};
use crate::model::differences::{Difference, KafkaDefect};
use crate::model::rule::{
    CLOCK_SKEW_MS, Call, Expected, Rule, broker_time, check, entry, message, one_of, order_like,
};
use crate::model::transactions::Enlistment;
use crate::reads::bytes_of;
use bytes::Bytes;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::produce::*;
use klamm_protocol::wire::batch::{Batch, BatchHeader, Compression, HEADER_BYTES};
use klamm_protocol::wire::compress::decompress;

/// The values of `compression.type`, in the order of the codecs' numbers.
const CODECS: [&str; 5] = ["uncompressed", "gzip", "snappy", "lz4", "zstd"];
const CODEC_BITS: i16 = 0b111;
const LOG_APPEND_TIME_BIT: i16 = 0b1000;
/// No codec adds more to a small batch.
const CODEC_OVERHEAD: usize = 64;

/// Whether the request has no transactional batch, or may write with its transactional id.
fn is_authorized(request: &ProduceRequest, model: &Model) -> bool {
    let partitions = request.topic_data.iter().flat_map(|it| &it.partition_data);
    let mut batches = partitions.flat_map(|it| BatchHeader::read(&bytes_of(&it.records)));
    let may_write = |id: &str| model.allows(Operation::Write, Resource::TransactionalId, id);
    !batches.any(|it| it.is_transactional())
        || request.transactional_id.as_deref().is_some_and(may_write)
}

/// The endpoints of the leaders that the response names.
fn leader_endpoints(model: &Model, response: &ProduceResponse) -> Vec<NodeEndpoint> {
    let results = || response.responses.iter().flat_map(|topic| &topic.partition_responses);
    model
        .cluster
        .brokers
        .values()
        .filter(|it| results().any(|result| result.current_leader.leader_id == it.node_id))
        .cloned()
        .map(|it| NodeEndpoint { node_id: it.node_id, host: it.host, port: it.port, rack: it.rack })
        .collect()
}

/// The current leader, for a result that redirects the client to it.
fn leader_hint(
    model: &Model,
    topic: Option<&str>,
    result: &PartitionProduceResponse,
) -> LeaderIdAndEpoch {
    match topic.and_then(|topic| model.partition(topic, result.index)) {
        Some(it) if result.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER => {
            LeaderIdAndEpoch { leader_id: it.leader, leader_epoch: it.leader_epoch }
        }
        Some(_) | None => result.current_leader.clone(),
    }
}

impl Rule for ProduceRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let is_authorized = is_authorized(self, model);
        let races_with_markers =
            self.transactional_id.as_ref().is_some_and(|id| model.has_markers_in_flight(id));
        let mut response = ProduceResponse::default();
        for topic in &self.topic_data {
            let shown = entry(&actual.responses, |it| {
                it.name == topic.name && it.topic_id == topic.topic_id
            })
            .partition_responses;
            let name = if call.version >= 13 {
                model.topic_name(topic.topic_id).cloned()
            } else {
                Some(topic.name.clone())
            };
            let mut partition_responses = Vec::new();
            for data in &topic.partition_data {
                let actual = &entry(&shown, |it| it.index == data.index);
                model.excuse_markers(
                    self.transactional_id.as_deref().unwrap_or(""),
                    actual.error_code,
                )?;
                let mut result = PartitionProduceResponse {
                    index: data.index,
                    base_offset: Offset::UNKNOWN,
                    ..Default::default()
                };
                result.error_code = match &name {
                    _ if !is_authorized => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
                    None => ErrorCode::UNKNOWN_TOPIC_ID,
                    Some(topic) => {
                        let mut append = Append {
                            model,
                            call,
                            topic,
                            races_with_markers,
                            actual,
                            result: &mut result,
                        };
                        append.run(self, &bytes_of(&data.records)).err().unwrap_or_default()
                    }
                };
                result.error_message = message(result.error_code, &actual.error_message);
                result.current_leader = leader_hint(model, name.as_deref(), &result);
                partition_responses.push(result);
            }
            order_like(&mut partition_responses, &shown, |it| it.index);
            response.responses.push(TopicProduceResponse {
                name: topic.name.clone(),
                topic_id: topic.topic_id,
                partition_responses,
            });
        }
        response.node_endpoints = leader_endpoints(model, &response);
        order_like(&mut response.responses, &actual.responses, |it| (it.name.clone(), it.topic_id));
        order_like(&mut response.node_endpoints, &actual.node_endpoints, |it| it.node_id);
        Ok(response)
    }

    fn parts(&self) -> Vec<Self> {
        let single = |topic: &TopicProduceData, data: &PartitionProduceData| Self {
            topic_data: vec![TopicProduceData {
                partition_data: vec![data.clone()],
                ..topic.clone()
            }],
            ..self.clone()
        };
        self.topic_data
            .iter()
            .flat_map(|topic| topic.partition_data.iter().map(|data| single(topic, data)))
            .collect()
    }
}

/// The part of a request for one partition.
struct Append<'a> {
    model: &'a mut Model,
    call: &'a Call,
    topic: &'a str,
    races_with_markers: bool,
    actual: &'a PartitionProduceResponse,
    result: &'a mut PartitionProduceResponse,
}

impl Append<'_> {
    fn run(&mut self, request: &ProduceRequest, bytes: &Bytes) -> Result<(), ErrorCode> {
        let topic = self.topic;
        let index = self.result.index;
        let (header, start) = self.check_request(request, bytes)?;
        self.forget_attempts(&header);
        let verified = match &request.transactional_id {
            Some(id) if header.is_transactional() => self.verify(id, &header),
            Some(_) | None => Ok(()),
        };
        let validated = self.validate(&header, bytes);
        if verified.is_err()
            && self
                .model
                .first_error(&[verified, validated.clone().map(drop)], self.actual.error_code)
                == verified
        {
            self.result.record_errors.clear();
            return verified;
        }
        let entry = validated.inspect_err(|error| {
            let is_omitted = self.model.differs(Difference::InvalidBatchLogStart)
                && self.actual.log_start_offset == Offset::UNKNOWN;
            if ![ErrorCode::MESSAGE_TOO_LARGE, ErrorCode::CORRUPT_MESSAGE].contains(error)
                && !is_omitted
            {
                self.result.log_start_offset = start;
            }
        })?;
        self.result.log_start_offset = start;
        if self.races_with_markers
            && header.is_transactional()
            && self.actual.error_code == ErrorCode::INVALID_TXN_STATE
            && self.model.tolerates(KafkaDefect::MarkerCancelsVerification)
        {
            self.model
                .partition_mut(topic, index)
                .expect("it was found")
                .log
                .verifications
                .remove(&header.producer_id);
            return Err(ErrorCode::INVALID_TXN_STATE);
        }
        if header.is_idempotent() && self.deduplicate(&header)? {
            return Ok(());
        }
        self.result.base_offset =
            self.model.partition(topic, index).expect("it was found").log.end();
        if entry.header.is_log_append_time() {
            self.result.log_append_time_ms = entry.header.max_timestamp;
        }
        self.model.append(topic, index, entry);
        if request.acks == -1
            && let Some(partition) = self.model.partition_mut(topic, index)
        {
            partition.replicated_epoch = Some(partition.leader_epoch);
        }
        Ok(())
    }

    /// The checks that precede any access to the log. Returns the batch's header and the log start
    /// offset.
    fn check_request(
        &self,
        request: &ProduceRequest,
        bytes: &Bytes,
    ) -> Result<(BatchHeader, Offset), ErrorCode> {
        let version = self.call.version;
        let found = self.model.access(Operation::Write, self.topic, self.result.index);
        let header = BatchHeader::read(bytes);
        let leadership = found.and_then(|it| it.on_leader(self.call));
        let start = found.map_or(Offset::UNKNOWN, |it| it.log.start);
        let checks = [
            found.map(drop),
            check(
                version >= 7 || !header.is_ok_and(|it| it.compression() == Some(Compression::Zstd)),
                ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            ),
            check(
                header.is_ok_and(|it| it.bytes as usize == bytes.len()),
                ErrorCode::INVALID_RECORD,
            ),
            check((-1..=1).contains(&request.acks), ErrorCode::INVALID_REQUIRED_ACKS),
            leadership,
        ];
        self.model.first_error(&checks, self.actual.error_code)?;
        Ok((header.expect("it was checked"), start))
    }

    /// Checks the sequence of an idempotent batch. Returns whether it is a duplicate, whose result
    /// is then that of the original.
    fn deduplicate(&mut self, header: &BatchHeader) -> Result<bool, ErrorCode> {
        let topic = self.topic;
        let index = self.result.index;
        let partition = self.model.partition(topic, index).expect("it was found");
        let outcomes: Vec<_> = partition
            .histories(header.producer_id, self.call)
            .iter()
            .map(|it| partition.log.check_sequence(it, header))
            .collect();
        let is_new_leader = partition.leader_epoch.0 > 0
            && partition.replicated_epoch != Some(partition.leader_epoch)
            && partition.replicas.len() > 1;
        let attempt = (
            partition.leader_epoch,
            header.producer_id,
            header.producer_epoch,
            header.base_sequence,
        );
        let may_overtake = (partition.leader_epoch.0 > 0 || partition.was_moved)
            && !partition.deferred.contains(&attempt);
        if (is_new_leader || may_overtake)
            && self.model.differs(Difference::DefersSequenceError)
            && self.actual.error_code == ErrorCode::NOT_ENOUGH_REPLICAS
            && outcomes.iter().any(|it| matches!(it, Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER)))
        {
            self.model.partition_mut(topic, index).expect("it was found").deferred.insert(attempt);
            return Err(ErrorCode::NOT_ENOUGH_REPLICAS);
        }
        let shown = check(self.actual.error_code.is_none(), self.actual.error_code)
            .map(|()| self.actual.base_offset < partition.log.end());
        let matching = outcomes.iter().find(|it| it.map(|original| original.is_some()) == shown);
        let Some(original) = (*matching.unwrap_or(&outcomes[0]))? else { return Ok(false) };
        // Kafka reports the original's timestamp even if it is not an append time.
        self.result.log_append_time_ms =
            original.time(original.header.max_timestamp, self.actual.log_append_time_ms);
        self.result.base_offset = original.header.base_offset;
        Ok(true)
    }

    /// Only the leader's open log remembers rejected attempts, so they may be forgotten once the
    /// partition or its leader has moved.
    fn forget_attempts(&mut self, header: &BatchHeader) {
        let may_forget =
            self.model.differs(Difference::VerificationPerConnection) || self.call.after_reload;
        let partition =
            self.model.partition_mut(self.topic, self.result.index).expect("it was found");
        let is_outside =
            !header.is_transactional() && self.actual.error_code == ErrorCode::INVALID_TXN_STATE;
        let passed_sequence_check = self.actual.base_offset == partition.log.end() || is_outside;
        if passed_sequence_check
            && (may_forget || partition.was_moved || partition.leader_epoch.0 > 0)
        {
            partition.log.verifications.remove(&header.producer_id);
        }
    }

    /// Has the coordinator confirm a transaction's first batch in this partition.
    fn verify(&mut self, id: &str, header: &BatchHeader) -> Result<(), ErrorCode> {
        let index = self.result.index;
        let version = self.call.version;
        let is_lenient = self.model.differs(Difference::VerificationPerConnection);
        let log = &mut self.model.partition_mut(self.topic, index).expect("it was found").log;

        if !log.begin_verification(header, version >= 12)? {
            return Ok(());
        }
        self.model
            .enlist(
                id,
                (header.producer_id, header.producer_epoch),
                (self.topic.to_owned(), index),
                Enlistment::of(version, 12),
            )
            .map_err(|error| self.model.verification_error(error, self.actual.error_code))?;
        let log = &self.model.partition(self.topic, index).expect("it was found").log;
        if is_lenient
            && header.base_sequence.0 != 0
            && log.written_by(header.producer_id).is_empty()
            && self.actual.error_code == ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
        {
            self.result.log_start_offset = log.start;
            return Err(self.actual.error_code);
        }
        Ok(())
    }

    /// Checks the batch against the topic's configs, and converts it to the form in which it is
    /// stored.
    fn validate(&mut self, header: &BatchHeader, bytes: &Bytes) -> Result<Entry, ErrorCode> {
        let max_bytes = self.model.topic_limit(self.topic, "max.message.bytes") as usize;
        check(header.base_offset == Offset::ZERO, ErrorCode::INVALID_RECORD)?;
        check(bytes.len() <= max_bytes, ErrorCode::MESSAGE_TOO_LARGE)?;
        check(
            klamm_protocol::wire::batch::build(*header, &bytes[HEADER_BYTES..]).header().crc
                == header.crc,
            ErrorCode::CORRUPT_MESSAGE,
        )?;
        check(
            header.records > 0
                && header.last_offset_delta == header.records - 1
                && !header.is_control(),
            ErrorCode::INVALID_RECORD,
        )?;
        check(!header.is_idempotent() || header.base_sequence.0 >= 0, ErrorCode::INVALID_RECORD)?;
        let mut entry = Batch::first(bytes)
            .ok()
            .as_ref()
            .and_then(Entry::decode)
            .ok_or(ErrorCode::INVALID_RECORD)?;

        if self.model.uses_append_time(self.topic) {
            let time = broker_time(self.call.sent.wall, self.actual.log_append_time_ms);
            entry.is_time_known = time == self.actual.log_append_time_ms;
            entry.header.max_timestamp =
                if entry.is_time_known { time } else { self.call.sent.wall };
            entry.header.attributes |= LOG_APPEND_TIME_BIT;
        }
        entry.header.max_timestamp =
            entry.records().iter().map(|it| it.timestamp).max().unwrap_or(Timestamp::NONE);
        self.validate_records(&entry)?;

        let codec = CODECS
            .iter()
            .position(|it| *it == self.model.topic_config(self.topic, "compression.type"));
        if let Some(codec) =
            codec.map(|it| it as i16).filter(|it| *it != header.attributes & CODEC_BITS)
        {
            let plain = decompress(
                header.compression().unwrap_or_default(),
                &bytes.slice(HEADER_BYTES..),
                1 << 24,
            )
            .unwrap_or_default();
            let may_be_too_large = HEADER_BYTES + plain.len() + CODEC_OVERHEAD > max_bytes;
            check(
                !may_be_too_large || self.actual.error_code != ErrorCode::MESSAGE_TOO_LARGE,
                ErrorCode::MESSAGE_TOO_LARGE,
            )?;
            (entry.header.attributes, entry.is_size_known) =
                (entry.header.attributes & !CODEC_BITS | codec, false);
        }
        Ok(entry)
    }

    fn validate_records(&mut self, batch: &Entry) -> Result<(), ErrorCode> {
        let needs_key = self.model.topic_config(self.topic, "cleanup.policy").contains("compact");
        let [before, after] = ["before", "after"].map(|side| {
            self.model.topic_limit(self.topic, &format!("message.timestamp.{side}.max.ms"))
        });
        let lacks_key = needs_key && batch.records().iter().any(|it| it.payload.key.is_none());
        let ignores_times = batch.header.is_log_append_time()
            || (lacks_key && self.model.differs(Difference::ErrorPrecedence));
        let mut error = ErrorCode::INVALID_RECORD;
        for (record, batch_index) in batch.records().iter().zip(0..) {
            let shown = self.actual.record_errors.iter().find(|it| it.batch_index == batch_index);
            let is_rejected = self.actual.error_code == ErrorCode::INVALID_TIMESTAMP
                && (shown.is_some() || self.call.version < 8);
            let ahead = record.timestamp.0 - self.call.sent.wall.0;
            let is_out_of_range = [0, -CLOCK_SKEW_MS, CLOCK_SKEW_MS]
                .map(|skew| ahead + skew > after || skew - ahead > before);
            if !needs_key || record.payload.key.is_some() {
                if ignores_times || !one_of(&is_rejected, &is_out_of_range) {
                    continue;
                }
                error = ErrorCode::INVALID_TIMESTAMP;
            }
            self.result.record_errors.push(
                shown
                    .cloned()
                    .unwrap_or(BatchIndexAndErrorMessage { batch_index, ..Default::default() }),
            );
        }
        check(self.result.record_errors.is_empty(), error)
    }
}
