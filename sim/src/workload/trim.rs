//! An operator that deletes the oldest records (KIP-107). It records each request first, so that
//! the checks do not report the records as lost. In partitions where an unclean election may lose
//! records anyway, it deletes all committed ones.

use super::partition_name;
use super::{SharedState, topic_partition_of};
use crate::random::Random as _;
use crate::workload::connection::{Connection, should_try_next_node};
use crate::workload::task::Task;
use klamm_checker::history::Key;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// The offset that stands for the high watermark.
const ALL: i64 = -1;

/// Deletes records.
pub struct Trim {
    keys: Vec<Key>,
    /// Keys whose records are allowed to be lost.
    unclean: Vec<Key>,
    every: Duration,
    shared: SharedState,
    rng: Rng,
    next: Instant,
    in_flight: Option<(Key, i64)>,
}

impl Trim {
    /// Deletes some records of `keys`, or all of one of `unclean`, at intervals of about `every`.
    #[must_use]
    pub fn new(
        keys: Vec<Key>,
        unclean: Vec<Key>,
        every: Duration,
        shared: SharedState,
        seed: u64,
    ) -> Self {
        Self {
            keys,
            unclean,
            every,
            shared,
            rng: rng::stream(seed, "trim actor"),
            next: Instant::default(),
            in_flight: None,
        }
    }
}

impl Task for Trim {
    fn next(&self) -> Option<Instant> {
        (!self.shared.borrow().draining).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(self.every.mul_f64(self.rng.random_range(0.5..1.5)));
        let at = self.rng.random_range(0..self.keys.len() + self.unclean.len());
        let (key, offset) = if let Some(key) = self.unclean.get(at) {
            (*key, ALL)
        } else {
            let key = self.keys[at - self.unclean.len()];
            let Some(reached) =
                self.shared.borrow().acknowledged_offsets.get(&key).map(|reached| reached.0)
            else {
                return;
            };
            let offset = self.rng.random_range(0..=reached + 1);
            self.shared.borrow_mut().deleted.on_delete_records(key, offset);
            (key, offset)
        };
        self.in_flight = Some((key, offset));
        let (name, partition) = topic_partition_of(key);
        let partitions = vec![DeleteRecordsPartition {
            partition_index: PartitionIndex(partition),
            offset: Offset(offset),
        }];
        let topics = vec![DeleteRecordsTopic { name, partitions }];
        connection.send_request(
            now,
            2,
            Request::DeleteRecords(DeleteRecordsRequest { topics, timeout_ms: 5_000 }),
        );
    }

    fn on_response(&mut self, now: Now, connection: &mut Connection, response: &Response) {
        let (Some((key, offset)), Response::DeleteRecords(response)) =
            (self.in_flight.take(), response)
        else {
            return;
        };
        for result in response.topics.iter().flat_map(|topic| &topic.partitions) {
            let log_start = result.low_watermark.0;
            let what = match result.error_code {
                ErrorCode::NONE if log_start < offset => {
                    format!(
                        "{}: records below offset {offset} were deleted, but the log starts at \
                         {log_start}",
                        partition_name(key)
                    )
                }
                // All these records were acknowledged, but a newly elected leader may not know that
                // yet (KIP-207).
                ErrorCode::OFFSET_OUT_OF_RANGE if connection.nodes() == 1 => {
                    format!(
                        "{}: deleting acknowledged records below offset {offset} failed with \
                         OFFSET_OUT_OF_RANGE",
                        partition_name(key)
                    )
                }
                code if should_try_next_node(code) => return connection.try_next_node(now),
                _ => continue,
            };
            self.shared.borrow_mut().violations.push(what);
        }
    }

    fn on_request_lost(&mut self) {
        self.in_flight = None;
    }
}
