//! Repeatedly reads one partition of the compacted topic from start to end, and checks each pass
//! against the ledger.

use super::{GuaranteedRetention, Ledger, Round, TOPIC};
use crate::workload::script::requests::{self, EARLIEST, NO_EPOCH};
use crate::workload::script::{Client, Outcome, Script, require_ok};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::api::fetch::PartitionData;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Record;
use std::time::Duration;

/// A Fetch version that only the leader serves.
const VERSION: i16 = 10;
const BACKOFF: Duration = Duration::from_millis(100);

/// Reads one partition of the compacted topic.
pub(crate) struct Reader {
    pub(crate) partition: i32,
    /// The pause between fetches, which makes passes last longer.
    pub(crate) think: Duration,
    pub(crate) retention: GuaranteedRetention,
    /// Whether it stops at the end of the log. Used after the writers have stopped.
    pub(crate) until_end: bool,
}

impl Reader {
    pub(crate) async fn run(self, mut client: Client) {
        client.await_topics().await;
        while client.turn(BACKOFF).await || self.until_end {
            let Ok(Pass { round, position, .. }) = self.read_pass(&mut client).await else {
                continue;
            };
            let now = client.wall().0;
            self.with_ledger(&client, |it| it.check_round(&round, position, now, self.retention))
                .unwrap_or_else(|what| self.violation(&client, &what));
            if self.until_end {
                client.shared().borrow_mut().finished += 1;
                return;
            }
        }
    }

    /// Fails if the pass ends before the end of the log.
    async fn read_pass(&self, client: &mut Client) -> Outcome<Pass> {
        let request = requests::list_offsets([(TOPIC.into(), self.partition)], EARLIEST, NO_EPOCH);
        let listed = requests::first_listed(client.call(request).await?)?;
        require_ok("ListOffsets", listed.error_code).inspect_err(|_| client.try_next_node())?;
        let round = Round { began: client.wall().0, start: listed.offset.0, ..Round::default() };
        let mut pass = Pass { position: round.start, high: 0, round };
        client.delay_turn(Duration::ZERO);
        while client.turn(BACKOFF).await || self.until_end {
            pass.high = pass.high.max(self.with_ledger(client, |ledger| ledger.end()));
            let Ok(data) = self.fetch(client, pass.position).await else { continue };
            if !data.error_code.is_none() {
                client.try_next_node();
                // Records were deleted at the position, or this node is behind.
                if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
                    break;
                }
                continue;
            }
            client.delay_turn(self.think);
            match self.with_ledger(client, |ledger| pass.read(ledger, &data)) {
                Ok(false) => {}
                Ok(true) => return Ok(pass),
                Err(what) => self.violation(client, &what),
            }
        }
        Err("the pass was abandoned".to_owned())
    }

    async fn fetch(&self, client: &mut Client, position: i64) -> Outcome<PartitionData> {
        let mut request = Script::fetch_request((TOPIC, self.partition), Offset(position));
        request.topics[0].partitions[0].partition_max_bytes = 3_000;
        requests::first_fetched(client.call_with_version(VERSION, request).await?)
    }

    fn with_ledger<T>(&self, client: &Client, act: impl FnOnce(&mut Ledger) -> T) -> T {
        act(client.shared().borrow_mut().compacted.entry(self.partition).or_default())
    }

    fn violation(&self, client: &Client, what: &str) {
        client.violation(format!("{TOPIC}-{}: {what}", self.partition));
    }
}

/// The progress of one pass.
struct Pass {
    /// The next offset to fetch.
    position: i64,
    /// The highest offset known to be committed, from the ledger or from this pass's responses. A
    /// new leader may report a lower high watermark although it has cleaned its log beyond that.
    /// Then neither a replaced record nor its replacement is visible.
    high: i64,
    round: Round,
}

impl Pass {
    /// Checks the next records. Returns whether the end of the log was reached.
    fn read(&mut self, ledger: &mut Ledger, data: &PartitionData) -> Outcome<bool> {
        let (high, start) = (data.high_watermark.0, data.log_start_offset.0);
        self.high = self.high.max(high);
        self.round.start = self.round.start.max(start);
        let batches = Batch::all(&requests::fetched_bytes(data))
            .map_err(|bad| format!("a consumer received a corrupt batch [{bad}]"))?;
        for batch in &batches {
            for record in requests::records_of(batch)? {
                if record.offset.0 >= self.position {
                    self.read_record(ledger, &record, (start, high))?;
                }
            }
        }
        // Batches that compaction has emptied may follow the last record.
        if let Some(last) = batches.last() {
            self.position = self.position.max(last.header().next_offset().0);
        }
        Ok(batches.is_empty() && self.position >= self.high)
    }

    fn read_record(
        &mut self,
        ledger: &mut Ledger,
        record: &Record,
        (start, high): (i64, i64),
    ) -> Outcome {
        let offset = record.offset.0;
        if offset >= high {
            return Err(format!("read offset {offset} at or above the high watermark {high}"));
        }
        let number = number_of(record)
            .ok_or_else(|| format!("offset {offset} holds a record that was never produced"))?;
        let written = ledger.on_read(offset, number, start)?;
        if record.payload.value.is_none() != written.is_tombstone
            || record.payload.key != Some(written.key.to_string().into())
        {
            return Err(format!(
                "the key or value at offset {offset} differs from what was written [{written}]"
            ));
        }
        self.round.state.insert(written.key, (offset, written));
        self.position = offset + 1;
        Ok(())
    }
}

/// The number that the writer gave a record.
fn number_of(record: &Record) -> Option<i64> {
    std::str::from_utf8(record.payload.headers.first()?.value.as_ref()?).ok()?.parse().ok()
}
