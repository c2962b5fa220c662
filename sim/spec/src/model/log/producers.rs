//! What a partition knows about its producers, and DescribeProducers.

use super::{Entry, Log, NO_EPOCH};
use crate::model::admin::Operation;
use crate::model::differences::Difference;
use crate::model::rule::{Call, Expected, Rule, check, entry, message, one_of, order_like};
use crate::model::{Model, Partition};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::wire::api::describe_producers::*;
use klamm_protocol::wire::batch::BatchHeader;
use std::collections::BTreeSet;

/// How many of a producer's latest batches are recognized as duplicates.
const BATCHES_RETAINED: usize = 5;

/// The extent of a transaction in one log.
pub(crate) struct Span {
    pub producer: ProducerId,
    pub first: Offset,
    /// The offset of the marker, and whether it commits.
    pub end: Option<(Offset, bool)>,
}

/// The attempts to write a transaction's first batch. A later batch must not overtake one that was
/// rejected (KIP-890).
#[derive(Clone, Copy, Debug)]
pub(super) struct Verification {
    epoch: ProducerEpoch,
    lowest: Sequence,
    is_version_2: bool,
}

impl Log {
    /// All transactions, in the order of their first offsets.
    pub(crate) fn transactions(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for Entry { header, marker, .. } in
            self.entries.iter().filter(|it| it.header.is_transactional())
        {
            match (
                spans.iter_mut().find(|it| it.producer == header.producer_id && it.end.is_none()),
                marker,
            ) {
                (Some(open), Some(marker)) => {
                    open.end = Some((header.base_offset, marker.is_commit))
                }
                (None, None) => spans.push(Span {
                    producer: header.producer_id,
                    first: header.base_offset,
                    end: None,
                }),
                (Some(_), None) | (None, Some(_)) => {}
            }
        }
        spans
    }

    fn open_transaction(&self, producer: ProducerId) -> Option<Offset> {
        self.transactions()
            .iter()
            .find(|it| it.producer == producer && it.end.is_none())
            .map(|it| it.first)
    }

    /// A producer's batches and markers, newest first.
    pub(crate) fn written_by(&self, producer: ProducerId) -> Vec<&Entry> {
        self.entries.iter().rev().filter(|it| it.header.producer_id == producer).collect()
    }

    /// Returns whether the coordinator must confirm the batch, which is so unless its transaction
    /// is open in this log.
    pub(super) fn begin_verification(
        &mut self,
        batch: &BatchHeader,
        is_version_2: bool,
    ) -> Result<bool, ErrorCode> {
        let epoch = batch.producer_epoch;
        let current = self.written_by(batch.producer_id).first().map(|it| it.header.producer_epoch);
        check(Some(epoch) >= current, ErrorCode::INVALID_PRODUCER_EPOCH)?;
        if Some(epoch) == current && self.open_transaction(batch.producer_id).is_some() {
            return Ok(false);
        }
        let known = self.verifications.entry(batch.producer_id).or_insert(Verification {
            epoch,
            lowest: batch.base_sequence,
            is_version_2,
        });
        if epoch > known.epoch || (epoch == known.epoch && batch.base_sequence < known.lowest) {
            (known.epoch, known.lowest) = (epoch, batch.base_sequence);
        }
        Ok(true)
    }

    pub(super) fn end_verification(&mut self, appended: &BatchHeader) {
        let is_for_next = |it: &Verification| {
            it.is_version_2 && appended.is_control() && it.epoch == appended.producer_epoch
        };
        self.verifications.retain(|producer, it| {
            *producer != appended.producer_id || !appended.is_transactional() || is_for_next(it)
        });
    }

    /// Checks a batch against its producer's history. Returns the original if the batch is a
    /// duplicate.
    pub(super) fn check_sequence<'a>(
        &self,
        history: &[&'a Entry],
        batch: &BatchHeader,
    ) -> Result<Option<&'a Entry>, ErrorCode> {
        let recent = recent_batches(history);
        let epoch = history.first().map(|it| it.header.producer_epoch);
        let identity = |it: &BatchHeader| (it.producer_epoch, it.base_sequence, it.last_sequence());
        if let Some(original) = recent.iter().find(|it| identity(&it.header) == identity(batch)) {
            return Ok(Some(original));
        }
        check(Some(batch.producer_epoch) >= epoch, ErrorCode::INVALID_PRODUCER_EPOCH)?;
        if let Some(attempts) = self.verifications.get(&batch.producer_id) {
            let highest = if attempts.is_version_2 && recent.is_empty() {
                attempts.lowest.min(Sequence(0))
            } else {
                attempts.lowest
            };
            check(batch.base_sequence <= highest, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER)?;
        }
        // An unknown producer may start at any sequence, because its state may have expired.
        let previous = recent.first().filter(|it| it.header.producer_epoch == batch.producer_epoch);
        let next = previous.map_or(Sequence(0), |it| it.header.last_sequence().plus(1));
        check(
            history.is_empty() || batch.base_sequence == next,
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
        )?;
        check(
            batch.is_transactional() || self.open_transaction(batch.producer_id).is_none(),
            ErrorCode::INVALID_TXN_STATE,
        )
        .map(|()| None)
    }
}

fn recent_batches<'a>(history: &[&'a Entry]) -> Vec<&'a Entry> {
    let is_current = |it: &&Entry| {
        it.marker.is_none() && it.header.producer_epoch == history[0].header.producer_epoch
    };
    history.iter().copied().filter(is_current).take(BATCHES_RETAINED).collect()
}

impl Partition {
    /// What a replica may know of a producer, the full history first. A log that was copied lacks
    /// the batches that were deleted by then.
    pub(super) fn histories(&self, producer: ProducerId, call: &Call) -> Vec<Vec<&Entry>> {
        let all = self.log.written_by(producer);
        let may_be_copy = self.was_moved || call.after_fault;
        let least = all
            .iter()
            .filter(|it| !may_be_copy || it.header.last_offset() >= self.log.start)
            .count();
        (least..=all.len()).rev().map(|known| all[..known].to_vec()).collect()
    }

    fn describe_producer(
        &self,
        model: &Model,
        producer_id: ProducerId,
        call: &Call,
        actual: Option<&ProducerState>,
    ) -> Option<ProducerState> {
        let shown = actual.cloned().unwrap_or_default();
        let describe = |history: &Vec<&Entry>| {
            let last = history.first()?;
            let mut latest = vec![*last];
            if self.log.open_transaction(producer_id).is_none()
                && model.differs(Difference::LatestProducerTimestamp)
            {
                latest.extend(
                    recent_batches(history)
                        .first()
                        .into_iter()
                        .chain(history.iter().find(|it| it.marker.is_some())),
                );
            }
            let coordinator_epoch = |it: &&Entry| {
                it.marker.map(|marker| {
                    if it.is_time_known {
                        marker.coordinator_epoch
                    } else {
                        shown.coordinator_epoch.max(0)
                    }
                })
            };
            Some(ProducerState {
                producer_id,
                producer_epoch: last.header.producer_epoch.0.into(),
                last_sequence: recent_batches(history)
                    .first()
                    .map_or(Sequence(-1), |it| it.header.last_sequence()),
                last_timestamp: latest
                    .iter()
                    .map(|it| it.time(it.header.max_timestamp, shown.last_timestamp))
                    .max()?,
                coordinator_epoch: history.iter().find_map(coordinator_epoch).unwrap_or(-1),
                current_txn_start_offset: self
                    .log
                    .open_transaction(producer_id)
                    .unwrap_or(Offset::UNKNOWN),
            })
        };
        one_of(
            &actual.cloned(),
            &self.histories(producer_id, call).iter().map(describe).collect::<Vec<_>>(),
        )
    }
}

impl Rule for DescribeProducersRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut topics = Vec::new();
        for topic in &self.topics {
            let shown = entry(&actual.topics, |it| it.name == topic.name).partitions;
            let mut partitions = Vec::new();
            for &partition_index in &topic.partition_indexes {
                let shown = entry(&shown, |it| it.partition_index == partition_index);
                let found = model
                    .access(Operation::Read, &topic.name, partition_index)
                    .and_then(|it| it.on_replica(call, NO_EPOCH));
                let error_code = found.err().unwrap_or_default();
                let mut active_producers = Vec::new();
                if let Ok(partition) = found {
                    let ids: BTreeSet<_> = partition
                        .log
                        .entries
                        .iter()
                        .map(|it| it.header.producer_id)
                        .filter(|id| id.0 >= 0)
                        .collect();
                    let describe = |id| {
                        partition.describe_producer(
                            model,
                            id,
                            call,
                            shown.active_producers.iter().find(|it| it.producer_id == id),
                        )
                    };
                    active_producers.extend(ids.into_iter().filter_map(describe));
                }
                order_like(&mut active_producers, &shown.active_producers, |it| it.producer_id);
                let error_message = message(error_code, &shown.error_message);
                partitions.push(PartitionResponse {
                    partition_index,
                    error_code,
                    error_message,
                    active_producers,
                });
            }
            topics.push(TopicResponse { name: topic.name.clone(), partitions });
        }
        order_like(&mut topics, &actual.topics, |it| it.name.clone());
        Ok(DescribeProducersResponse { topics, ..Default::default() })
    }
}
