//! Repeatedly reads one partition of the compacted topic from start to end, and checks each pass
//! against the ledger.

use super::{GuaranteedRetention, Ledger, Round, TOPIC};
use crate::workload::SharedState;
use crate::workload::connection::Connection;
use crate::workload::task::Task;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex};
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::{Record, Records};
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// A Fetch version that only the leader serves.
const VERSION: i16 = 10;
const BACKOFF: Duration = Duration::from_millis(100);
/// The ListOffsets timestamp for the log start offset.
const EARLIEST: Timestamp = Timestamp(-2);

/// Reads one partition of the compacted topic.
pub struct Reader {
    partition: i32,
    /// The pause between fetches, which makes passes last longer.
    think: Duration,
    retention: GuaranteedRetention,
    /// Whether it stops at the end of the log. Used after the writers have stopped.
    until_end: bool,
    shared: SharedState,
    next: Instant,
    /// The next offset to fetch, during a pass.
    position: Option<i64>,
    round: Round,
    /// The highest offset known to be committed, from the ledger or from this pass's responses. A
    /// new leader may report a lower high watermark although it has cleaned its log beyond that.
    /// Then neither a replaced record nor its replacement is visible (seed 799 on three nodes).
    high: i64,
    is_done: bool,
}

impl Reader {
    /// Creates a reader for `partition`.
    #[must_use]
    pub fn new(
        partition: i32,
        think: Duration,
        retention: GuaranteedRetention,
        until_end: bool,
        shared: SharedState,
    ) -> Self {
        let round = Round::default();
        Self {
            partition,
            think,
            retention,
            until_end,
            shared,
            next: Instant::default(),
            position: None,
            round,
            high: 0,
            is_done: false,
        }
    }

    fn begin(&mut self, now: Now, start: i64) {
        self.position = Some(start);
        self.round = Round { began: now.wall.0, start, ..Round::default() };
        self.high = 0;
    }

    fn violation(&self, what: &str) {
        self.shared.borrow_mut().violations.push(format!("{TOPIC}-{}: {what}", self.partition));
    }

    /// Processes the next records. Returns whether the end of the log was reached.
    fn read(&mut self, position: i64, response: &PartitionData) -> Result<bool, String> {
        let (high, start) = (response.high_watermark.0, response.log_start_offset.0);
        self.high = self.high.max(high);
        self.round.start = self.round.start.max(start);
        let mut next = position;
        for record in self.records(response)? {
            let offset = record.offset.0;
            if offset < next {
                continue;
            }
            if offset >= high {
                return Err(format!("read offset {offset} at or above the high watermark {high}"));
            }
            let written = number_of(&record)
                .ok_or_else(|| format!("offset {offset} holds a record that was never produced"))?;
            let written = self
                .shared
                .borrow_mut()
                .compacted
                .entry(self.partition)
                .or_default()
                .on_read(offset, written, start)?;
            if record.payload.value.is_none() != written.is_tombstone
                || record.payload.key != Some(written.key.to_string().into())
            {
                return Err(format!(
                    "the key or value at offset {offset} differs from what was written [{written}]"
                ));
            }
            self.round.state.insert(written.key, (offset, written));
            next = offset + 1;
        }
        // Batches that compaction has emptied may follow the last record.
        let bytes =
            response.records.as_ref().and_then(|records| records.bytes()).unwrap_or_default();
        let batches = Batch::all(&bytes).unwrap_or_default();
        next = batches.last().map_or(next, |last| next.max(last.header().next_offset().0));
        self.position = Some(next);
        Ok(batches.is_empty() && next >= self.high)
    }

    fn records(&self, response: &PartitionData) -> Result<Vec<Record>, String> {
        let bytes =
            response.records.as_ref().and_then(|records| records.bytes()).unwrap_or_default();
        let batches = Batch::all(&bytes)
            .map_err(|bad| format!("a consumer received a corrupt batch [{bad}]"))?;
        let records =
            batches.iter().map(|batch| Records::of(batch, 16 << 20).and_then(Iterator::collect));
        let all: Result<Vec<Vec<Record>>, _> = records.collect();
        all.map(|all| all.into_iter().flatten().collect())
            .map_err(|bad| format!("cannot decode a record [{bad}]"))
    }

    fn finish(&mut self, now: Now, end: i64) {
        let verdict =
            self.shared.borrow().compacted.get(&self.partition).map_or(Ok(()), |ledger| {
                ledger.check_round(&self.round, end, now.wall.0, self.retention)
            });
        if let Err(what) = verdict {
            self.violation(&what);
        }
        self.position = None;
        if self.until_end {
            self.is_done = true;
            self.shared.borrow_mut().finished += 1;
        }
    }
}

/// The number that the writer gave a record.
fn number_of(record: &Record) -> Option<i64> {
    std::str::from_utf8(record.payload.headers.first()?.value.as_ref()?).ok()?.parse().ok()
}

impl Task for Reader {
    fn next(&self) -> Option<Instant> {
        let is_over = self.is_done || (!self.until_end && self.shared.borrow().draining);
        (!is_over).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        self.next = now.at.after(BACKOFF);
        if !self.shared.borrow().topics_created {
            return;
        }
        let partition = PartitionIndex(self.partition);
        let name = TOPIC.to_owned();
        let Some(position) = self.position else {
            let partitions = vec![ListOffsetsPartition {
                partition_index: partition,
                timestamp: EARLIEST,
                ..Default::default()
            }];
            let topics = vec![ListOffsetsTopic { name, partitions }];
            return connection.send_request(
                now,
                7,
                Request::ListOffsets(ListOffsetsRequest {
                    replica_id: BrokerId(-1),
                    topics,
                    ..Default::default()
                }),
            );
        };
        self.high = self
            .high
            .max(self.shared.borrow().compacted.get(&self.partition).map_or(0, Ledger::end));
        let fetched = FetchPartition {
            partition,
            fetch_offset: Offset(position),
            partition_max_bytes: 3_000,
            ..Default::default()
        };
        let topics =
            vec![FetchTopic { topic: name, partitions: vec![fetched], ..Default::default() }];
        let request = FetchRequest {
            replica_id: BrokerId(-1),
            min_bytes: 1,
            max_bytes: 1 << 20,
            session_epoch: -1,
            topics,
            ..Default::default()
        };
        connection.send_request(now, VERSION, Request::Fetch(request));
    }

    fn on_response(&mut self, now: Now, connection: &mut Connection, response: &Response) {
        if let Response::ListOffsets(response) = response {
            let result = response.topics.iter().flat_map(|topic| &topic.partitions).next();
            return match result.filter(|result| result.error_code == ErrorCode::NONE) {
                Some(result) => {
                    self.next = now.at;
                    self.begin(now, result.offset.0);
                }
                None => connection.try_next_node(now),
            };
        }
        let (Response::Fetch(response), Some(position)) = (response, self.position) else { return };
        let Some(result) = response.responses.iter().flat_map(|topic| &topic.partitions).next()
        else {
            return;
        };
        match result.error_code {
            ErrorCode::NONE => {}
            // Records were deleted at the position, or this node is behind. Start a new pass.
            ErrorCode::OFFSET_OUT_OF_RANGE => {
                self.position = None;
                return connection.try_next_node(now);
            }
            _ => return connection.try_next_node(now),
        }
        self.next = now.at.after(self.think);
        match self.read(position, result) {
            Ok(true) => self.finish(now, self.position.unwrap_or(position)),
            Ok(false) => {}
            Err(what) => self.violation(&what),
        }
    }
}
