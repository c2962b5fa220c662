//! Fetches and their sessions (KIP-227). An incremental fetch is expanded to the full request and
//! response that it stands for.

use super::log::{Log, Logs, is_compacted};
use super::{Moment, Responder};
use crate::model::with_topics;
use bytes::Bytes;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, PartitionIndex, Uuid};
use klamm_protocol::wire::Records;
use klamm_protocol::wire::api::fetch::{
    FetchPartition, FetchRequest, FetchResponse, PartitionData,
};
use klamm_protocol::wire::batch::{BadBatch, Batch, BatchHeader};
use klamm_spec::reads;

/// A read may find nothing because a deletion or a truncation has overtaken it, but not more often
/// than this in a row.
const EMPTY_READS_MAX: usize = 3;

/// By node and session id.
#[derive(Debug, Default)]
pub(super) struct Sessions(SortedMap<(u32, i32), Session>);

#[derive(Debug, Default)]
struct Session {
    /// Of the last request.
    epoch: i32,
    partitions: SortedMap<(String, PartitionIndex), Cached>,
    /// The most partitions that it has had.
    peak: usize,
}

#[derive(Debug, Default)]
struct Cached {
    /// As in the request.
    topic: (String, Uuid),
    wanted: FetchPartition,
    /// The last result. A response that omits the partition repeats it, without the records.
    result: Option<PartitionData>,
    /// The consecutive responses that had no records for it, although some were readable.
    skipped: usize,
}

impl Cached {
    /// A throttled response has no records, and so does not count.
    fn count_skip(&mut self, is_skipped: bool, is_throttled: bool) {
        if !is_skipped {
            self.skipped = 0;
        } else if !is_throttled {
            self.skipped += 1;
        }
    }

    fn take_records(&mut self) -> Bytes {
        let records = self.result.as_mut().and_then(|result| result.records.take());
        records.as_ref().and_then(Records::bytes).unwrap_or_default()
    }
}

impl Sessions {
    pub(super) fn check_fetch(
        &mut self,
        logs: &Logs,
        sent_at: Moment,
        request: &FetchRequest,
        response: &FetchResponse,
        responder: &impl Responder,
    ) -> Verdict {
        if !response.error_code.is_none() {
            return Ok(());
        }
        let mut session = match self.0.remove(&(responder.node(), request.session_id)) {
            _ if request.session_epoch <= 0 => Session::default(),
            Some(known) if known.epoch + 1 == request.session_epoch => known,
            // After a restart, another client's session can have the same id.
            Some(_) | None => {
                return check_without_session(logs, sent_at, request, response, responder);
            }
        };
        session.update(request, response, responder)?;
        let (mut bytes, mut count) = (0, 0);
        for ((name, index), cached) in &mut session.partitions {
            let records = cached.take_records();
            let (batches, rest) = Batch::readable(&records);
            bytes += records.len();
            count += batches.len();
            let Some(id) = responder.partition(&cached.topic.0, cached.topic.1, *index) else {
                continue;
            };
            let Some(result) = &cached.result else {
                return Err(format!("{name}-{index}: a fetch response omits a new partition"));
            };
            let isolation_level = request.isolation_level;
            let read =
                Read { id, name, wanted: &cached.wanted, result, batches, rest, isolation_level };
            read.check(logs, sent_at, responder)
                .map_err(|what| format!("{name}-{index}: {what}"))?;
            let is_skipped = records.is_empty()
                && read.has_readable_records()
                && cached.wanted.fetch_offset >= responder.uploaded(id);
            cached.count_skip(is_skipped, response.throttle_time_ms != 0);
            // A partition that returns records moves to the end of the session, so each of the
            // others comes first at most once.
            if cached.skipped > session.peak + EMPTY_READS_MAX {
                return Err(format!(
                    "{name}-{index}: a fetch session starves a partition [no records in {} \
                     responses]",
                    cached.skipped
                ));
            }
        }
        if count > 1 && bytes > request.max_bytes as usize {
            return Err(format!(
                "a fetch returned {bytes} bytes in {count} batches, with max_bytes={}",
                request.max_bytes
            ));
        }
        if response.session_id != 0 {
            self.0.insert((responder.node(), response.session_id), session);
        }
        Ok(())
    }
}

/// Checks the returned partitions of a session whose state is unknown. One that the request omits
/// may be read from any offset.
fn check_without_session(
    logs: &Logs,
    sent_at: Moment,
    request: &FetchRequest,
    response: &FetchResponse,
    responder: &impl Responder,
) -> Verdict {
    for (topic, result) in with_topics(&response.responses, |it| &it.partitions) {
        if !result.error_code.is_none() {
            continue;
        }
        let Some(id) = responder.partition(&topic.topic, topic.topic_id, result.partition_index)
        else {
            continue;
        };
        let name = responder.name(&topic.topic, topic.topic_id);
        let (batches, rest) =
            Batch::readable(&result.records.as_ref().and_then(Records::bytes).unwrap_or_default());
        let fetch_offset =
            batches.first().map_or(result.log_start_offset, |it| it.header().last_offset());
        let assumed =
            FetchPartition { fetch_offset, partition_max_bytes: i32::MAX, ..Default::default() };
        let named = reads::requested(request).filter(|((it, topic, index), _)| {
            responder.name(it, *topic) == name && *index == id.index
        });
        let wanted = named.last().map_or(&assumed, |(_, wanted)| wanted);
        let isolation_level = request.isolation_level;
        let read = Read { id, name, wanted, result, batches, rest, isolation_level };
        read.check(logs, sent_at, responder)
            .map_err(|what| format!("{name}-{}: {what}", id.index))?;
    }
    Ok(())
}

impl Session {
    fn update(
        &mut self,
        request: &FetchRequest,
        response: &FetchResponse,
        responder: &impl Responder,
    ) -> Verdict {
        let key = |name: &str, id, index| (responder.name(name, id).to_owned(), index);
        for (name, id, index) in reads::forgotten(request) {
            self.partitions.remove(&key(name, id, index));
        }
        for ((name, id, index), wanted) in reads::requested(request) {
            let cached = self.partitions.entry(key(name, id, index)).or_default();
            cached.topic = (name.to_owned(), id);
            cached.wanted = wanted.clone();
        }
        self.epoch = request.session_epoch;
        self.peak = self.peak.max(self.partitions.len());
        for (topic, result) in with_topics(&response.responses, |it| &it.partitions) {
            let key = key(&topic.topic, topic.topic_id, result.partition_index);
            if let Some(cached) = self.partitions.get_mut(&key) {
                cached.result = Some(result.clone());
            } else if responder.partition(&topic.topic, topic.topic_id, key.1).is_some() {
                return Err(format!(
                    "{}-{}: a fetch returned a partition that is neither in its request nor in \
                     its session",
                    key.0, key.1
                ));
            }
        }
        Ok(())
    }
}

/// One partition of a fetch.
struct Read<'a> {
    id: PartitionId,
    name: &'a str,
    wanted: &'a FetchPartition,
    result: &'a PartitionData,
    batches: Vec<Batch>,
    /// What follows them.
    rest: BadBatch,
    isolation_level: i8,
}

impl Read<'_> {
    fn end(&self) -> Offset {
        let PartitionData { high_watermark, last_stable_offset, .. } = *self.result;
        reads::readable_end(self.isolation_level, high_watermark, last_stable_offset)
    }

    fn has_readable_records(&self) -> bool {
        let result = self.result;
        let is_served = result.error_code.is_none()
            && result.preferred_read_replica.0 < 0
            && result.diverging_epoch.epoch.0 < 0;
        is_served && self.wanted.fetch_offset < self.end() && !is_compacted(self.name)
    }

    fn check(&self, logs: &Logs, sent_at: Moment, responder: &impl Responder) -> Verdict {
        let log = logs.of(self.id);
        let starts = logs.starts(responder.node(), self.id, sent_at);
        let from = self.wanted.fetch_offset;
        // KIP-207: a new leader's watermark may be behind until it has committed something itself.
        let known = log
            .as_of(sent_at)
            .last()
            .filter(|last| Some(last.leader_epoch) == responder.leads(self.id))
            .map(BatchHeader::next_offset);
        let is_in_range =
            *starts.end() <= from && Some(from) <= known && self.wanted.last_fetched_epoch.0 < 0;
        match self.result.error_code {
            ErrorCode::NONE => {}
            ErrorCode::OFFSET_OUT_OF_RANGE if is_in_range => {
                return Err(format!(
                    "offset {from} is in the log, but was reported as out of range"
                ));
            }
            _ => return Ok(()),
        }
        log.check_end_offset(known.unwrap_or_default(), self.result.high_watermark)?;
        let start = self.result.log_start_offset;
        // Version 4 has no log start offset.
        if (start != Offset::UNKNOWN && !starts.contains(&start))
            || (from < *starts.start() && !self.batches.is_empty())
        {
            return Err(format!(
                "a fetch from offset {from} succeeded with log start offset {start}, but the log \
                 starts at {}",
                starts.start()
            ));
        }
        let bytes: i64 = self.batches.iter().map(|it| i64::from(it.header().bytes)).sum();
        if self.batches.len() > 1 && bytes > self.wanted.partition_max_bytes.into() {
            return Err(format!(
                "a fetch returned {bytes} bytes, with partition_max_bytes={}",
                self.wanted.partition_max_bytes
            ));
        }
        log.check_batches(from..self.end(), &self.batches, is_compacted(self.name))?;
        if self.rest != BadBatch::Short {
            return Err(format!("a corrupt batch was sent [{}]", self.rest));
        }
        if self.isolation_level == 1 { self.check_transactions(log) } else { Ok(()) }
    }

    /// Each transaction with returned records is listed exactly if it was aborted. The
    /// transactional clients check that none is open.
    fn check_transactions(&self, log: Log<'_>) -> Verdict {
        for header in self
            .batches
            .iter()
            .map(Batch::header)
            .filter(|it| it.is_transactional() && !it.is_control() && it.records > 0)
        {
            let (producer, offset) = (header.producer_id, header.base_offset);
            // A recovered log acts on markers above its high watermark, whose outcome the
            // coordinator has committed.
            let Some((end, is_commit)) = log.marker_after(producer, offset) else { continue };
            let mut earlier = self
                .result
                .aborted_transactions
                .iter()
                .flatten()
                .filter(|it| it.producer_id == producer && it.first_offset <= offset);
            if is_commit
                == earlier.any(|it| {
                    log.marker_after(producer, it.first_offset)
                        .is_some_and(|(other, _)| other == end)
                })
            {
                return Err(format!(
                    "the aborted transactions of a fetch contradict the marker at offset {end} \
                     [the batch at {offset}]"
                ));
            }
        }
        Ok(())
    }
}
