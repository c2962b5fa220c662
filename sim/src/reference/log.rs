//! A partition is a list that only grows. What retention and cleaners may take of it is judged elsewhere (`workload/gone.rs`, `check/compacted.rs`).

use super::{Answerer, Moment, records_of};
use crate::by_offset::count_before;
use crate::plan::transactions::KEYED;
use crate::show;
use crate::workload::compacted;
use klamm_core::collections::SortedMap;
use klamm_core::id::Offset;
use klamm_core::invariant::Verdict;
use klamm_core::partition::PartitionId;
use klamm_core::time::Timestamp;
use klamm_core::wire::Records;
use klamm_core::wire::api::fetch::{FetchRequest, FetchResponse, PartitionData};
use klamm_core::wire::api::list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
use klamm_core::wire::api::produce::{ProduceRequest, ProduceResponse};
use klamm_core::wire::batch::{BadBatch, Batch, BatchHeader};
use std::ops::Range;

/// The time by which `ListOffsets` asks for the end.
const LATEST: Timestamp = Timestamp(-1);

#[derive(Debug, Default)]
pub(super) struct Logs(SortedMap<PartitionId, Vec<(Moment, Batch)>>);

/// One partition's batches, each with the moment of its commit.
#[derive(Clone, Copy)]
struct Log<'a>(&'a [(Moment, Batch)]);

impl<'a> Log<'a> {
    fn as_of(self, moment: Moment) -> Self {
        Self(&self.0[..count_before(self.0.len(), |at| self.0[at].0 < moment)])
    }

    fn last(self) -> Option<&'a BatchHeader> {
        self.0.last().map(|(_, batch)| batch.header())
    }

    fn end(self) -> Offset {
        self.last().map_or(Offset::ZERO, BatchHeader::next_offset)
    }

    /// The batch that holds `offset`.
    fn at(self, offset: Offset) -> Option<&'a Batch> {
        self.0.get(count_before(self.0.len(), |at| self.0[at].1.header().next_offset() <= offset)).map(|(_, batch)| batch)
    }

    /// Whether it may be said to end at `told`, by who knew it to reach `least`.
    fn ends(self, least: Offset, told: Offset) -> Verdict {
        if (least..=self.end()).contains(&told) {
            return Ok(());
        }
        Err(format!("the returned end offset {told} is not between {least} and {}", self.end()))
    }

    /// Whether these are its batches, one after the other from the one that holds `from`; `is_compacted`: or parts of some of them.
    fn reads(
        self,
        mut from: Option<Offset>,
        answer: &PartitionData,
        is_compacted: bool,
        is_corrupt: impl Fn(Range<Offset>) -> bool,
    ) -> Verdict {
        let (batches, rest) = Batch::readable(&answer.records.as_ref().and_then(Records::bytes).unwrap_or_default());
        for batch in batches {
            let (base, next) = (batch.header().base_offset, batch.header().next_offset());
            if let Some(from) = from.replace(next).filter(|from| next <= *from || (base > *from && !is_compacted)) {
                return Err(format!("a fetch from offset {from} returned the batch {base}..{next}"));
            }
            let is_it = |whole: &Batch| whole.header() == batch.header() || (is_compacted && is_part(&batch, whole));
            if next > answer.high_watermark || !self.at(base).is_some_and(is_it) {
                return Err(format!(
                    "a fetch returned the batch {base}..{next}, which is not in the committed log below {}",
                    answer.high_watermark
                ));
            }
        }
        // Records are sent unchecked. A client stops at a batch that fails its checksum.
        let next = from.unwrap_or_default()..from.filter(|_| !is_compacted).map_or(answer.high_watermark, |from| from.plus(1));
        if rest == BadBatch::Short || is_corrupt(next) { Ok(()) } else { Err(format!("a corrupt batch was sent [{rest}]")) }
    }
}

impl Logs {
    fn of(&self, id: PartitionId) -> Log<'_> {
        Log(self.0.get(&id).map_or(&[], Vec::as_slice))
    }

    pub(super) fn append(&mut self, now: Moment, id: PartitionId, batch: &Batch) -> Verdict {
        let (log, header) = (self.of(id), batch.header());
        if header.base_offset != log.end() || log.last().is_some_and(|last| last.leader_epoch > header.leader_epoch) {
            return Err(format!(
                "a committed batch (offset {}, epoch {}) does not continue the log (end offset {}, last epoch {})",
                header.base_offset,
                header.leader_epoch,
                log.end(),
                show::or_none(log.last().map(|last| last.leader_epoch))
            ));
        }
        self.0.entry(id).or_default().push((now, batch.clone()));
        Ok(())
    }

    /// What is acknowledged to acks=all stands where it is said to.
    pub(super) fn produced(&self, request: &ProduceRequest, response: &ProduceResponse, by: &impl Answerer) -> Verdict {
        for (topic, answers) in request.topic_data.iter().zip(&response.responses).filter(|_| request.acks == -1) {
            for (sent, answer) in topic.partition_data.iter().zip(&answers.partition_responses) {
                let Some(id) = by.partition(&topic.name, topic.topic_id, sent.index).filter(|_| answer.error_code.is_none()) else {
                    continue;
                };
                let there = self.of(id).at(answer.base_offset).filter(|there| there.header().base_offset == answer.base_offset);
                if !batches_of(sent.records.as_ref())?.first().zip(there).is_some_and(|(sent, there)| carries(there, sent)) {
                    let name = by.name(&topic.name, topic.topic_id);
                    return Err(format!(
                        "{name}-{}: the batch acknowledged at offset {} is not committed at that offset",
                        id.index, answer.base_offset
                    ));
                }
            }
        }
        Ok(())
    }

    /// A read is a slice of the log.
    pub(super) fn fetched(&self, asked: Moment, request: &FetchRequest, response: &FetchResponse, by: &impl Answerer) -> Verdict {
        for topic in &response.responses {
            let name = by.name(&topic.topic, topic.topic_id);
            let wanted = request.topics.iter().filter(|of| by.name(&of.topic, of.topic_id) == name).flat_map(|of| &of.partitions);
            for answer in topic.partitions.iter().filter(|answer| answer.error_code.is_none()) {
                let Some(id) = by.partition(&topic.topic, topic.topic_id, answer.partition_index) else { continue };
                let (log, words) = (self.of(id), |what| format!("{name}-{}: {what}", id.index));
                // KIP-207: a new leader's watermark may be behind until it has committed something itself.
                let known = log.as_of(asked).last().filter(|last| Some(last.leader_epoch) == by.leads(id));
                log.ends(known.map_or(Offset::ZERO, BatchHeader::next_offset), answer.high_watermark).map_err(words)?;
                // Within a fetch session an offset is named only when it changes.
                let from = wanted.clone().find(|wanted| wanted.partition == id.index).map(|wanted| wanted.fetch_offset);
                let is_corrupt = |offsets| by.is_corrupt(&format!("{name}-{}", id.index), offsets);
                log.reads(from, answer, name.ends_with(compacted::TOPIC) || name == KEYED, is_corrupt).map_err(words)?;
            }
        }
        Ok(())
    }

    /// No offset lies behind the end, and the leader tells an end that the log had while it was asked.
    pub(super) fn listed(
        &self,
        asked: Moment,
        request: &ListOffsetsRequest,
        response: &ListOffsetsResponse,
        by: &impl Answerer,
    ) -> Verdict {
        for topic in request.topics.iter().filter(|_| request.replica_id.0 == -1) {
            // Denied topics come last in a response.
            let answers = response.topics.iter().filter(|it| it.name == topic.name).flat_map(|it| &it.partitions);
            let answer_for = |index| answers.clone().find(|it| it.partition_index == index && it.error_code.is_none());
            for (wanted, answer) in topic.partitions.iter().filter_map(|it| Some((it, answer_for(it.partition_index)?))) {
                let Some(id) = by.partition(&topic.name, Default::default(), wanted.partition_index) else { continue };
                let is_fresh = wanted.timestamp == LATEST && request.isolation_level == 0 && by.leads(id).is_some();
                let least = if is_fresh { self.of(id).as_of(asked).end() } else { Offset::UNKNOWN };
                self.of(id).ends(least, answer.offset).map_err(|what| format!("{}-{}: {what}", topic.name, id.index))?;
            }
        }
        Ok(())
    }
}

fn batches_of(records: Option<&Records>) -> Result<Vec<Batch>, String> {
    Batch::all(&records.and_then(Records::bytes).unwrap_or_default()).map_err(|bad| format!("a corrupt batch was sent [{bad}]"))
}

/// A broker may compress and date a batch anew.
fn carries(there: &Batch, sent: &Batch) -> bool {
    let payloads = |batch| records_of(batch).into_iter().map(|record| record.payload);
    there.header().crc == sent.header().crc || payloads(there).eq(payloads(sent))
}

fn is_part(part: &Batch, whole: &Batch) -> bool {
    let mut whole = records_of(whole).into_iter();
    records_of(part).into_iter().all(|record| whole.any(|other| other == record))
}
