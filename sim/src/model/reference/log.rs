//! The model of a partition: an append-only list. What retention and compaction may remove is
//! checked elsewhere (`workload/deleted_records.rs`, `check/compacted.rs`).

use super::{Moment, Responder, records_of, transaction_end};
use crate::model::by_offset::count_before;
use crate::plan::transactions::KEYED;
use crate::workload::compacted;
use klamm_explore::show;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, ProducerId};
use klamm_protocol::wire::Records;
use klamm_protocol::wire::api::produce::{ProduceRequest, ProduceResponse};
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use std::ops::{Range, RangeInclusive};

#[derive(Debug, Default)]
pub(super) struct Logs {
    batches: SortedMap<PartitionId, Vec<(Moment, Batch)>>,
    /// The log start offsets that each node's replica has had. Replicas delete independently.
    starts: SortedMap<(u32, PartitionId), Vec<(Moment, Offset)>>,
}

pub(super) fn is_compacted(topic: &str) -> bool {
    topic.ends_with(compacted::TOPIC) || topic == KEYED || topic.starts_with("__")
}

/// One partition's batches, each with the moment of its commit.
#[derive(Clone, Copy)]
pub(super) struct Log<'a>(&'a [(Moment, Batch)]);

impl<'a> Log<'a> {
    pub(super) fn as_of(self, moment: Moment) -> Self {
        Self(&self.0[..count_before(self.0.len(), |at| self.0[at].0 < moment)])
    }

    pub(super) fn last(self) -> Option<&'a BatchHeader> {
        self.0.last().map(|(_, batch)| batch.header())
    }

    pub(super) fn end(self) -> Offset {
        self.last().map_or(Offset::ZERO, BatchHeader::next_offset)
    }

    /// The batch that holds `offset`.
    pub(super) fn at(self, offset: Offset) -> Option<&'a Batch> {
        self.batches_from(offset).next()
    }

    /// That batch and all later ones.
    pub(super) fn batches_from(self, offset: Offset) -> impl Iterator<Item = &'a Batch> {
        self.0[count_before(self.0.len(), |at| self.0[at].1.header().next_offset() <= offset)..]
            .iter()
            .map(|(_, batch)| batch)
    }

    /// The offset of the producer's next marker, and whether that commits.
    pub(super) fn marker_after(
        self,
        producer: ProducerId,
        offset: Offset,
    ) -> Option<(Offset, bool)> {
        transaction_end(producer, self.batches_from(offset))
    }

    /// Checks that `returned` is a valid end offset from a node that knew the log to reach `least`.
    pub(super) fn check_end_offset(self, least: Offset, returned: Offset) -> Verdict {
        if (least..=self.end()).contains(&returned) {
            return Ok(());
        }
        Err(format!("the returned end offset {returned} is not between {least} and {}", self.end()))
    }

    /// Checks that these are the first batches of the range or, if it is compacted, parts of some.
    /// Returns the offset after the last one.
    pub(super) fn check_batches(
        self,
        Range { start: mut from, end }: Range<Offset>,
        batches: &[Batch],
        is_compacted: bool,
    ) -> Result<Offset, String> {
        for batch in batches {
            let (base, next) = (batch.header().base_offset, batch.header().next_offset());
            if next <= from || (base > from && !is_compacted) {
                return Err(format!(
                    "a fetch from offset {from} returned the batch {base}..{next}"
                ));
            }
            let is_match = |whole: &Batch| {
                whole.header() == batch.header() || (is_compacted && is_part(batch, whole))
            };
            if next > end || !self.at(base).is_some_and(is_match) {
                return Err(format!(
                    "a fetch returned the batch {base}..{next}, which is not in the committed log \
                     below {end}"
                ));
            }
            from = next;
        }
        Ok(from)
    }
}

impl Logs {
    pub(super) fn of(&self, id: PartitionId) -> Log<'_> {
        Log(self.batches.get(&id).map_or(&[], Vec::as_slice))
    }

    pub(super) fn set_start(&mut self, now: Moment, node: u32, id: PartitionId, start: Offset) {
        self.starts.entry((node, id)).or_default().push((now, start));
    }

    /// The lowest and the highest log start offset of a replica since that moment.
    pub(super) fn starts(
        &self,
        node: u32,
        id: PartitionId,
        since: Moment,
    ) -> RangeInclusive<Offset> {
        let all = self.starts.get(&(node, id)).map_or(&[][..], Vec::as_slice);
        let starts = all[all.partition_point(|(at, _)| *at < since).saturating_sub(1)..]
            .iter()
            .map(|(_, start)| *start);
        starts.clone().min().unwrap_or_default()..=starts.max().unwrap_or_default()
    }

    pub(super) fn append(&mut self, now: Moment, id: PartitionId, batch: &Batch) -> Verdict {
        let log = self.of(id);
        let header = batch.header();
        if header.base_offset != log.end()
            || log.last().is_some_and(|last| last.leader_epoch > header.leader_epoch)
        {
            return Err(format!(
                "a committed batch (offset {}, epoch {}) does not continue the log (end offset \
                 {}, last epoch {})",
                header.base_offset,
                header.leader_epoch,
                log.end(),
                show::or_none(log.last().map(|last| last.leader_epoch))
            ));
        }
        self.batches.entry(id).or_default().push((now, batch.clone()));
        Ok(())
    }

    /// Records acknowledged with acks=all must be at the reported offsets.
    pub(super) fn check_produce(
        &self,
        request: &ProduceRequest,
        response: &ProduceResponse,
        responder: &impl Responder,
    ) -> Verdict {
        if request.acks != -1 {
            return Ok(());
        }
        for (topic, results) in request.topic_data.iter().zip(&response.responses) {
            for (sent, result) in topic.partition_data.iter().zip(&results.partition_responses) {
                if !result.error_code.is_none() {
                    continue;
                }
                let Some(id) = responder.partition(&topic.name, topic.topic_id, sent.index) else {
                    continue;
                };
                let stored = self
                    .of(id)
                    .at(result.base_offset)
                    .filter(|stored| stored.header().base_offset == result.base_offset);
                if !batches_of(sent.records.as_ref())?
                    .first()
                    .zip(stored)
                    .is_some_and(|(sent, stored)| has_same_records(stored, sent))
                {
                    let name = responder.name(&topic.name, topic.topic_id);
                    return Err(format!(
                        "{name}-{}: the batch acknowledged at offset {} is not committed at that \
                         offset",
                        id.index, result.base_offset
                    ));
                }
            }
        }
        Ok(())
    }
}

fn batches_of(records: Option<&Records>) -> Result<Vec<Batch>, String> {
    Batch::all(&records.and_then(Records::bytes).unwrap_or_default())
        .map_err(|bad| format!("a corrupt batch was sent [{bad}]"))
}

/// A broker may recompress a batch and change its timestamps.
fn has_same_records(stored: &Batch, sent: &Batch) -> bool {
    let payloads = |batch| records_of(batch).into_iter().map(|record| record.payload);
    stored.header().crc == sent.header().crc || payloads(stored).eq(payloads(sent))
}

fn is_part(part: &Batch, whole: &Batch) -> bool {
    let mut whole = records_of(whole).into_iter();
    records_of(part).into_iter().all(|record| whole.any(|other| other == record))
}
