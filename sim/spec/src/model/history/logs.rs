//! Produce, Fetch and ListOffsets under faults. What retention and compaction may remove is checked
//! by the simulator (`workload/deleted_records.rs`, `check/compacted.rs`).

use super::{Check, Responder, Verdict};
use crate::model::log::{Log, Read, Session, States};
use crate::model::rule::require;
use crate::reads::{self, MAX_TIMESTAMP, bytes_of, records_of, with_topics};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionId, Uuid};
use klamm_protocol::wire::api::fetch::*;
use klamm_protocol::wire::api::list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
use klamm_protocol::wire::api::produce::{ProduceRequest, ProduceResponse};
use klamm_protocol::wire::batch::{BadBatch, Batch};

/// A read may find nothing because a deletion or a truncation has overtaken it, but not more often
/// than this in a row.
const EMPTY_READS_MAX: usize = 3;

impl<R: Responder> Check<'_, R> {
    fn log(&self, id: PartitionId) -> &Log {
        static EMPTY: Log = Log::new();
        self.model.logs.get(&id).unwrap_or(&EMPTY)
    }

    /// The states of the responder's replica, which knew the log to reach `known`.
    fn states(&self, topic: &str, id: PartitionId, known: Offset) -> States<'_> {
        let log = self.log(id);
        States {
            log,
            starts: self.model.starts(self.responder.node(), id, self.sent_at),
            ends: known..=log.end(),
            is_compacted: self.responder.is_compacted(topic),
            is_idle: false,
        }
    }

    /// Records acknowledged with acks=all must be at the reported offsets.
    pub(super) fn produce(&self, request: &ProduceRequest, response: &ProduceResponse) -> Verdict {
        for (topic, results) in request.topic_data.iter().zip(&response.responses) {
            for (sent, result) in topic.partition_data.iter().zip(&results.partition_responses) {
                if request.acks == -1
                    && result.error_code.is_none()
                    && let Some(id) =
                        self.responder.partition(&topic.name, topic.topic_id, sent.index)
                {
                    let offset = result.base_offset;
                    let stored =
                        self.log(id).at(offset).filter(|it| it.header.base_offset == offset);
                    let sent = Batch::all(&bytes_of(&sent.records))
                        .map_err(|bad| format!("a corrupt batch was sent [{bad}]"))?;
                    require!(
                        sent.first()
                            .zip(stored)
                            .is_some_and(|(sent, it)| has_same_records(&it.batch, sent)),
                        "{}-{}: the batch acknowledged at offset {offset} is not committed at that \
                         offset",
                        self.responder.name(&topic.name, topic.topic_id),
                        id.index
                    );
                }
            }
        }
        Ok(())
    }

    pub(super) fn list_offsets(
        &self,
        request: &ListOffsetsRequest,
        response: &ListOffsetsResponse,
    ) -> Verdict {
        if request.replica_id.0 != -1 {
            return Ok(());
        }
        for (topic, wanted) in with_topics(&request.topics, |it| &it.partitions) {
            let (name, index, target) = (&topic.name, wanted.partition_index, wanted.timestamp);
            // Denied topics come last in a response.
            let result = with_topics(&response.topics, |it| &it.partitions).find(|(topic, it)| {
                it.partition_index == index && it.error_code.is_none() && topic.name == *name
            });
            let Some((_, result)) = result else { continue };
            let Some(id) = self.responder.partition(name, Uuid::ZERO, index) else { continue };
            let is_current = request.isolation_level == 0 && self.responder.leads(id).is_some();
            let last = self.log(id).last_before(self.sent_at);
            let known = last.map_or(Offset::ZERO, |it| it.next_offset());
            let states = self.states(name, id, if is_current { known } else { Offset::UNKNOWN });
            let shown @ (offset, time) = (result.offset, result.timestamp);
            let end = states.log.end();
            require!(
                (Offset::UNKNOWN..=end).contains(&offset),
                "{name}-{index}: ListOffsets returned offset {offset}, but the log ends at {end}"
            );
            let allowed = states.look_up(target, shown).unwrap_or(shown);
            let has_time = offset != Offset::UNKNOWN && matches!(target.0, 0.. | MAX_TIMESTAMP);
            require!(
                offset == allowed.0 && (time == allowed.1 || !has_time),
                "{name}-{index}: ListOffsets for timestamp {} returned offset {offset} with \
                 timestamp {} instead of offset {} with timestamp {} [the log starts at {}]",
                target.0,
                time.0,
                allowed.0,
                allowed.1.0,
                states.starts.start()
            );
        }
        Ok(())
    }

    /// An incremental fetch is expanded to the full request and response that it stands for.
    pub(super) fn fetch(&mut self, request: &FetchRequest, response: &FetchResponse) -> Verdict {
        if !response.error_code.is_none() {
            return Ok(());
        }
        let responder = self.responder;
        let node = BrokerId(responder.node() as i32);
        let mut session = match self.model.sessions.remove(&(node, request.session_id)) {
            _ if request.session_epoch <= 0 => Session::default(),
            Some(known) if known.epoch == request.session_epoch => known,
            // After a restart, another client's session can have the same id.
            Some(_) | None => return self.fetch_in_unknown_session(request, response),
        };
        session.update(request, true, |name, id| Some(responder.name(name, id)));
        for (topic, result) in with_topics(&response.responses, |it| &it.partitions) {
            let (name, index) =
                (responder.name(&topic.topic, topic.topic_id), result.partition_index);
            match session.find(Some(name), topic.topic_id, index) {
                Some(at) => session.partitions[at].last = Some(result.clone()),
                None => require!(
                    responder.partition(&topic.topic, topic.topic_id, index).is_none(),
                    "{name}-{index}: a fetch returned a partition that is neither in its request \
                     nor in its session"
                ),
            }
        }
        let (mut bytes, mut count) = (0, 0);
        for cached in &mut session.partitions {
            let records = bytes_of(&cached.last.as_mut().and_then(|it| it.records.take()));
            let returned = Batch::readable(&records);
            bytes += records.len();
            count += returned.0.len();
            let (name, index) = (cached.topic.as_deref().unwrap_or_default(), cached.key.2);
            let Some(id) = responder.partition(&cached.key.0, cached.key.1, index) else {
                continue;
            };
            let Some(result) = &cached.last else {
                return Err(format!("{name}-{index}: a fetch response omits a new partition"));
            };
            self.read(request, (name, id), &cached.wanted, result, &returned)
                .map_err(|what| format!("{name}-{index}: {what}"))?;
            let from = cached.wanted.fetch_offset;
            let is_skipped = records.is_empty()
                && is_served(result)
                && from < readable_end(request, result)
                && !responder.is_compacted(name)
                && from >= responder.uploaded(id);
            // A throttled response has no records, and so does not count.
            let counts = response.throttle_time_ms == 0;
            cached.skipped = if is_skipped { cached.skipped + usize::from(counts) } else { 0 };
            // A partition that returns records moves to the end of the session, so each of the
            // others comes first at most once.
            require!(
                cached.skipped <= session.peak + EMPTY_READS_MAX,
                "{name}-{index}: a fetch session starves a partition [no records in {} responses]",
                cached.skipped
            );
        }
        require!(
            count <= 1 || bytes <= request.max_bytes as usize,
            "a fetch returned {bytes} bytes in {count} batches, with max_bytes={}",
            request.max_bytes
        );
        if response.session_id != 0 {
            self.model.sessions.insert((node, response.session_id), session);
        }
        Ok(())
    }

    /// Checks only the returned partitions. One that the request omits may be read from any offset.
    fn fetch_in_unknown_session(
        &self,
        request: &FetchRequest,
        response: &FetchResponse,
    ) -> Verdict {
        let results = with_topics(&response.responses, |it| &it.partitions);
        for (topic, result) in results.filter(|(_, it)| it.error_code.is_none()) {
            let (name, index) =
                (self.responder.name(&topic.topic, topic.topic_id), result.partition_index);
            let Some(id) = self.responder.partition(&topic.topic, topic.topic_id, index) else {
                continue;
            };
            let returned = Batch::readable(&bytes_of(&result.records));
            let fetch_offset =
                returned.0.first().map_or(result.log_start_offset, |it| it.header().last_offset());
            let assumed = FetchPartition {
                fetch_offset,
                partition_max_bytes: i32::MAX,
                ..Default::default()
            };
            let named = reads::requested(request)
                .filter(|(key, _)| key.2 == index && self.responder.name(key.0, key.1) == name);
            let wanted = named.last().map_or(&assumed, |(_, wanted)| wanted);
            self.read(request, (name, id), wanted, result, &returned)
                .map_err(|what| format!("{name}-{index}: {what}"))?;
        }
        Ok(())
    }

    /// Checks one partition of a fetch.
    fn read(
        &self,
        request: &FetchRequest,
        (topic, id): (&str, PartitionId),
        wanted: &FetchPartition,
        result: &PartitionData,
        returned: &(Vec<Batch>, BadBatch),
    ) -> Verdict {
        // KIP-207: a new leader's watermark may be behind until it has committed something itself.
        let last = self.log(id).last_before(self.sent_at);
        let known = last
            .filter(|it| Some(it.leader_epoch) == self.responder.leads(id))
            .map(|it| it.next_offset());
        let states = self.states(topic, id, known.unwrap_or_default());
        let (States { starts, ends, .. }, from) = (&states, wanted.fetch_offset);
        let is_in_range =
            *starts.end() <= from && Some(from) <= known && wanted.last_fetched_epoch.0 < 0;
        require!(
            result.error_code != ErrorCode::OFFSET_OUT_OF_RANGE || !is_in_range,
            "offset {from} is in the log, but was reported as out of range"
        );
        if !result.error_code.is_none() {
            return Ok(());
        }
        let PartitionData { high_watermark: end, log_start_offset: start, .. } = *result;
        require!(ends.contains(&end), "the returned end offset {end} is not in {ends:?}");
        // Version 4 has no log start offset.
        require!(
            start == Offset::UNKNOWN || starts.contains(&start),
            "the returned log start offset {start} is not in {starts:?}"
        );
        let aborted = result.aborted_transactions.as_deref().unwrap_or_default();
        let read = Read {
            offsets: from..readable_end(request, result),
            max_bytes: wanted.partition_max_bytes.max(0) as usize,
            may_be_first: true,
            returned,
            aborted: (request.isolation_level == 1).then_some(aborted),
        };
        states.check_read(&read).map(drop)
    }
}

fn readable_end(request: &FetchRequest, result: &PartitionData) -> Offset {
    reads::readable_end(request.isolation_level, result.high_watermark, result.last_stable_offset)
}

fn is_served(result: &PartitionData) -> bool {
    result.error_code.is_none()
        && result.preferred_read_replica.0 < 0
        && result.diverging_epoch.epoch.0 < 0
}

/// A broker may recompress a batch and change its timestamps.
fn has_same_records(stored: &Batch, sent: &Batch) -> bool {
    let payloads = |batch| records_of(batch).into_iter().map(|record| record.payload);
    stored.header().crc == sent.header().crc || payloads(stored).eq(payloads(sent))
}
