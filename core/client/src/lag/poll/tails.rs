//! Finds where the records of each partition end, by reading backwards over trailing transaction
//! markers and aborted records.
//!
//! A consumer commits the offset after the last record that it received, so it may never reach the
//! log end offset. Records of an open transaction count as records. If a partition cannot be
//! fetched, its records end at its log end offset.

use super::DENIED_PAUSE;
use crate::admin::Brokers;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Instant;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{Request, Response};
use std::ops::Range;

/// Enough for a marker, which takes 78 bytes. So a partition without transactions costs at most
/// this much per poll.
const MARKER_BYTES: i32 = 100;
/// The fetch size behind a marker. A larger batch is returned once it is the first in a response.
const BATCH_BYTES: i32 = 16 << 10;
/// The size limit of a response.
const RESPONSE_BYTES: i32 = 1 << 20;
/// Fetches per poll for one set of partitions. An unfinished search continues in the next poll.
const FETCHES_MAX: usize = 32;
/// The last version of Fetch that has topic names.
const FETCH_VERSION: i16 = 12;

/// The tails of one cluster's partitions.
#[derive(Debug, Default)]
pub(super) struct Tails {
    tails: SortedMap<TopicPartition, Tail>,
    /// The topics that could not be read for lack of an ACL, and when to try again.
    denied: SortedMap<String, Instant>,
}

#[derive(Debug)]
struct Tail {
    /// Holds no record for a `read_committed` consumer. It ends at the log end offset.
    skipped: Range<Offset>,
    /// The same for the previous log end offset.
    earlier: Range<Offset>,
    is_complete: bool,
}

impl Tails {
    /// Returns the offset after the last record of each partition, given their log end offsets.
    pub(super) async fn record_ends(
        &mut self,
        brokers: &mut impl Brokers,
        leader: &Address,
        log_ends: &[(TopicPartition, Offset)],
    ) -> Vec<(TopicPartition, Offset)> {
        for (part, end) in log_ends {
            let tail =
                self.tails.entry(part.clone()).or_insert_with(|| Tail::new(*end, *end..*end));
            if tail.skipped.end != *end {
                // A log that has shrunk was truncated or created again.
                *tail = Tail::new(
                    *end,
                    if tail.skipped.end < *end { tail.skipped.clone() } else { *end..*end },
                );
            }
        }
        for _ in 0..FETCHES_MAX {
            if !self.step(brokers, leader, log_ends).await {
                break;
            }
        }
        log_ends.iter().map(|(part, _)| (part.clone(), self.tails[part].skipped.start)).collect()
    }

    /// Forgets the partitions that no longer exist.
    pub(super) fn retain(&mut self, exists: impl Fn(&TopicPartition) -> bool) {
        self.tails.retain(|part, _| exists(part));
    }

    /// Fetches the batch before each incomplete tail. Returns whether any tail changed.
    async fn step(
        &mut self,
        brokers: &mut impl Brokers,
        leader: &Address,
        log_ends: &[(TopicPartition, Offset)],
    ) -> bool {
        let now = brokers.now();
        self.denied.retain(|_, until| now < *until);
        let readable = log_ends.iter().filter(|(part, _)| !self.denied.contains_key(&*part.topic));
        let incomplete: Vec<_> = readable
            .map(|(part, _)| (part, &self.tails[part]))
            .filter(|(_, tail)| !tail.is_complete)
            .collect();
        if incomplete.is_empty() {
            return false;
        }
        let topics = incomplete.chunk_by(|a, b| a.0.topic == b.0.topic).map(|tails| FetchTopic {
            topic: tails[0].0.topic.to_string(),
            partitions: tails.iter().map(|(part, tail)| tail.fetch(part)).collect(),
            ..FetchTopic::default()
        });
        let request = FetchRequest {
            max_bytes: RESPONSE_BYTES,
            isolation_level: 1,
            topics: topics.collect(),
            ..FetchRequest::default()
        };
        let Ok(Response::Fetch(response)) =
            brokers.send(Some(leader), Request::Fetch(request), FETCH_VERSION).await
        else {
            return false;
        };
        let (mut has_changed, mut room) = (false, i64::from(RESPONSE_BYTES));
        for (topic, data) in response
            .responses
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |data| (&topic.topic, data)))
        {
            let Some(tail) =
                self.tails.get_mut(&TopicPartition::new(topic.as_str(), data.partition_index.0))
            else {
                continue;
            };
            if data.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED {
                self.denied.insert(topic.clone(), now.after(DENIED_PAUSE));
            }
            let bytes =
                data.records.as_ref().and_then(|records| records.bytes()).unwrap_or_default();
            has_changed |= tail.read(data, Batch::first(&bytes).ok(), room >= MARKER_BYTES.into());
            room -= bytes.len() as i64;
        }
        has_changed
    }
}

impl Tail {
    fn new(end: Offset, earlier: Range<Offset>) -> Self {
        Self { skipped: end..end, earlier, is_complete: end <= Offset::ZERO }
    }

    fn fetch(&self, part: &TopicPartition) -> FetchPartition {
        FetchPartition {
            partition: part.partition,
            fetch_offset: self.skipped.start.plus(-1),
            partition_max_bytes: if self.skipped.is_empty() { MARKER_BYTES } else { BATCH_BYTES },
            ..FetchPartition::default()
        }
    }

    /// Takes in the response to `fetch`. `had_room` is whether a marker would have fitted into it.
    /// Returns whether the tail changed.
    fn read(&mut self, data: &PartitionData, batch: Option<Batch>, had_room: bool) -> bool {
        let offset = self.skipped.start.plus(-1);
        let Some(header) = batch.as_ref().map(Batch::header).filter(|_| data.error_code.is_none())
        else {
            // There is no list of aborted transactions while the broker downloads the batch from
            // tiered storage.
            let is_too_large =
                self.skipped.is_empty() && had_room && data.aborted_transactions.is_some();
            let is_open_or_no_marker = data.last_stable_offset <= offset || is_too_large;
            self.is_complete = data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE
                || (data.error_code.is_none() && is_open_or_no_marker);
            return self.is_complete;
        };
        let mut aborted = data.aborted_transactions.iter().flatten();
        let is_aborted = header.is_transactional()
            && aborted.any(|a| a.producer_id == header.producer_id && a.first_offset <= offset);
        // A later batch is returned if compaction has removed the offset.
        if header.is_control() || is_aborted || header.base_offset > offset {
            let start = header.base_offset.min(offset);
            self.skipped.start =
                if self.earlier.contains(&start.plus(-1)) { self.earlier.start } else { start };
            self.is_complete = self.skipped.start <= Offset::ZERO;
        } else {
            self.is_complete = true;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_download_is_not_taken_for_a_large_batch() {
        for (aborted_transactions, is_complete) in [(None, false), (Some(Vec::new()), true)] {
            let data = PartitionData {
                last_stable_offset: Offset(5),
                aborted_transactions,
                ..PartitionData::default()
            };
            let mut tail = Tail::new(Offset(5), Offset(5)..Offset(5));
            tail.read(&data, None, true);
            assert_eq!(tail.is_complete, is_complete);
        }
    }
}
