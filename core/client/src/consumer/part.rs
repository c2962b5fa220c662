//! The state of one assigned partition: fetch position, buffered records, and the application's
//! position.

use klamm_protocol::collections::SortedSet;
use std::collections::{BTreeSet, VecDeque};

use super::{Isolation, Target};
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, ProducerId};
use klamm_protocol::probe;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::{BadRecords, Record, Records};

/// After this many failures, the consumer stops rejecting a leader with an older epoch.
const EPOCH_FAILURES_MAX: u32 = 30;

/// A partition's fetch position, or how it is being resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// The committed offset must be fetched from the coordinator.
    Committed { requested: bool, from: Instant },
    /// The offset must be looked up at the leader.
    Lookup { target: Target, requested: bool, from: Instant, failures: u32 },
    /// The offset after the last fetched batch.
    At { next: Offset },
    /// There is no position until the application seeks.
    Unset,
}

#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) position: Position,
    pub(super) paused: bool,
    /// The end of the backoff after a failed fetch.
    pub(super) backoff_until: Instant,
    pub(super) failures: u32,
    /// All records before this offset were delivered to the application.
    pub(super) delivered: Option<Offset>,
    /// The application has processed all records before this offset.
    pub(super) processed: Option<Offset>,
    /// The last committed offset.
    pub(super) committed: Option<Offset>,
    /// The highest leader epoch seen in records or in the committed offset. A broker with a lower
    /// one is a stale leader (KIP-320).
    pub(super) epoch: LeaderEpoch,
    /// The preferred read replica, and when it expires (KIP-392).
    pub(super) preferred: Option<(BrokerId, Instant)>,
    /// The high watermark or last stable offset of the last fetch.
    pub(super) high_watermark: Option<Offset>,
    buffer: VecDeque<Batch>,
    /// Bytes in `buffer`.
    bytes: usize,
    reading: Option<(Batch, Records)>,
    /// A decoding error to report after the preceding records were delivered.
    bad: Option<BadRecords>,
    /// Aborted transactions that begin after the position. This is a set because brokers repeat
    /// them: they list all up to the log end, regardless of the records they return.
    aborted: SortedSet<(Offset, ProducerId)>,
    /// Producers whose current transaction is aborted later in the log.
    aborting: BTreeSet<ProducerId>,
}

impl Part {
    pub(super) fn new(position: Position) -> Self {
        Self {
            position,
            paused: false,
            backoff_until: Instant::default(),
            failures: 0,
            delivered: None,
            processed: None,
            committed: None,
            epoch: LeaderEpoch(-1),
            preferred: None,
            high_watermark: None,
            buffer: VecDeque::new(),
            bytes: 0,
            reading: None,
            bad: None,
            aborted: SortedSet::new(),
            aborting: BTreeSet::new(),
        }
    }

    /// Sets the position, and discards the buffered records.
    pub(super) fn seek(&mut self, position: Position) {
        self.buffer.clear();
        self.bytes = 0;
        self.reading = None;
        self.bad = None;
        self.aborted.clear();
        self.aborting.clear();
        self.position = position;
        self.preferred = None;
        if let Position::At { next } = position {
            self.delivered = Some(next);
            self.processed = Some(next);
        }
    }

    /// Whether to insist on the highest known leader epoch. This stops after repeated failures,
    /// because the topic may have been recreated.
    pub(super) fn enforces_epoch(&self) -> bool {
        self.failures < EPOCH_FAILURES_MAX
    }

    /// The offset to fetch from, unless the partition is paused or backing off.
    pub(super) fn fetch_offset(&self, now: Instant) -> Option<Offset> {
        let Position::At { next } = self.position else { return None };
        (!self.paused && self.backoff_until <= now).then_some(next)
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.bytes
    }

    /// Buffers the batches fetched at `from`. Ignored if the position has changed since.
    pub(super) fn on_fetched(
        &mut self,
        from: Offset,
        batches: Vec<Batch>,
        aborted: Vec<(Offset, ProducerId)>,
    ) {
        if self.position != (Position::At { next: from }) {
            return;
        }
        if !self.enforces_epoch() {
            // The topic was recreated, which resets its epochs.
            self.epoch = LeaderEpoch(-1);
        }
        self.failures = 0;
        self.aborted.extend(aborted);
        for batch in batches {
            // A leader may return the whole batch that contains the offset, but never an earlier
            // one.
            if batch.header().next_offset() <= from {
                continue;
            }
            self.position = Position::At { next: batch.header().next_offset() };
            self.bytes += batch.header().bytes as usize;
            self.buffer.push_back(batch);
        }
    }

    pub(super) fn has_records(&self) -> bool {
        !self.paused && (self.reading.is_some() || !self.buffer.is_empty() || self.bad.is_some())
    }

    /// Returns up to `max` records. Skips markers and, with `read_committed`, aborted records.
    pub(super) fn read(
        &mut self,
        max: usize,
        limit: usize,
        isolation: Isolation,
    ) -> Result<Vec<Record>, BadRecords> {
        if let Some(bad) = self.bad.take() {
            return Err(bad);
        }
        let mut out = Vec::new();
        match self.read_into(&mut out, max, limit, isolation) {
            // Deliver the valid records first, because the application will seek past the error.
            Err(bad) if !out.is_empty() => {
                self.reading = None;
                self.bad = Some(bad);
            }
            outcome => outcome?,
        }
        Ok(out)
    }

    fn read_into(
        &mut self,
        out: &mut Vec<Record>,
        max: usize,
        limit: usize,
        isolation: Isolation,
    ) -> Result<(), BadRecords> {
        while out.len() < max {
            let Some((batch, records)) = &mut self.reading else {
                if !self.open_next(limit, isolation)? {
                    break;
                }
                continue;
            };
            let Some(record) = records.next() else {
                let end = batch.header().next_offset();
                self.reading = None;
                self.delivered = self.delivered.max(Some(end));
                continue;
            };
            let record = record?;
            if Some(record.offset) >= self.delivered {
                self.delivered = Some(record.offset.plus(1));
                self.epoch = self.epoch.max(batch.header().leader_epoch);
                out.push(record);
            }
        }
        // Advance the position to the end of an exhausted batch, so that it can be committed.
        if let Some((batch, records)) = &self.reading
            && records.is_done()
        {
            self.delivered = self.delivered.max(Some(batch.header().next_offset()));
            self.reading = None;
        }
        Ok(())
    }

    /// Opens the next batch, or skips it if it has no visible records. Returns false if the buffer
    /// is empty.
    fn open_next(&mut self, limit: usize, isolation: Isolation) -> Result<bool, BadRecords> {
        let Some(batch) = self.buffer.pop_front() else { return Ok(false) };
        let header = *batch.header();
        self.bytes -= header.bytes as usize;
        if isolation == Isolation::ReadCommitted && header.is_transactional() {
            let later = self.aborted.split_off(&(header.next_offset(), ProducerId(i64::MIN)));
            self.aborting.extend(
                std::mem::replace(&mut self.aborted, later)
                    .into_iter()
                    .map(|(_, producer)| producer),
            );
        }
        let aborting = header.is_transactional() && self.aborting.contains(&header.producer_id);
        if header.is_control() {
            // An abort marker ends the transaction. At a commit marker the producer is not in the
            // set.
            self.aborting.remove(&header.producer_id);
        }
        if header.is_control() || aborting {
            probe!("consumer: skips a control or aborted batch");
            self.delivered = self.delivered.max(Some(header.next_offset()));
            return Ok(true);
        }
        self.reading = Some((batch.clone(), Records::of(&batch, limit)?));
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::passes;
    use klamm_protocol::time::Timestamp;
    use klamm_protocol::wire::batch::{BatchHeader, Compression, HEADER_BYTES, build};
    use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};

    const IN_TRANSACTION: i16 = 0x10;
    const MARKER: i16 = 0x30;

    /// A batch with one record from `producer`.
    fn batch(base: i64, producer: i64, attributes: i16) -> Batch {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(
            Timestamp(1),
            &Payload { key: None, value: Some("x".into()), headers: Vec::new() },
        );
        let plain = builder.finish(Identity::NONE);
        let records: Vec<u8> =
            plain.pieces().flat_map(|piece| piece.to_vec()).skip(HEADER_BYTES).collect();
        build(
            BatchHeader { attributes, producer_id: ProducerId(producer), ..*plain.header() },
            &records,
        )
        .stamp(Offset(base), LeaderEpoch(0))
    }

    /// Producer 1 aborts its first transaction and commits its second; producer 2 commits one
    /// meanwhile.
    #[test]
    fn markers_are_hidden_and_aborted_records_need_read_uncommitted() {
        let log = [
            (1, IN_TRANSACTION),
            (2, IN_TRANSACTION),
            (1, IN_TRANSACTION),
            (1, MARKER),
            (2, MARKER),
            (1, IN_TRANSACTION),
            (1, MARKER),
        ];
        for (isolation, shown) in
            [(Isolation::ReadCommitted, &[1, 5][..]), (Isolation::ReadUncommitted, &[0, 1, 2, 5])]
        {
            passes!("consumer: skips a control or aborted batch");
            let mut part = Part::new(Position::At { next: Offset(0) });
            let batches = (0..)
                .zip(log)
                .map(|(base, (producer, attributes))| batch(base, producer, attributes))
                .collect();
            part.on_fetched(Offset(0), batches, vec![(Offset(0), ProducerId(1))]);
            let records = part.read(100, 1 << 20, isolation).expect("they are whole");
            assert_eq!(
                records.iter().map(|record| record.offset.0).collect::<Vec<_>>(),
                shown,
                "{isolation:?}"
            );
            assert_eq!(part.delivered, Some(Offset(7)), "a commit goes past the last marker");
        }
    }
}
