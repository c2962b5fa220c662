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

/// So often a leader is refused that does not know of a newer one.
const DOUBTS_MAX: u32 = 30;

/// Where to read next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// Where the group left off: its coordinator is asked.
    Committed { asked: bool, from: Instant },
    /// At what the leader must look up.
    Search { target: Target, asked: bool, from: Instant, failures: u32 },
    /// Behind what is fetched.
    At { next: Offset },
    /// Nobody knows, until the application seeks.
    Nowhere,
}

#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) place: Place,
    pub(super) paused: bool,
    /// Not to be fetched before, after an error.
    pub(super) resting: Instant,
    pub(super) failures: u32,
    /// Everything before this was handed to the application.
    pub(super) delivered: Option<Offset>,
    /// Everything before this the application is done with.
    pub(super) processed: Option<Offset>,
    /// What was last committed.
    pub(super) committed: Option<Offset>,
    /// The newest leadership that its records or its group tell of: whoever answers must know of
    /// it, or has been deposed (KIP-320).
    pub(super) epoch: LeaderEpoch,
    /// The replica that the leader sent it to, and until when it reads there (KIP-392).
    pub(super) preferred: Option<(BrokerId, Instant)>,
    /// The end that consumers see, as last heard.
    pub(super) high: Option<Offset>,
    buffer: VecDeque<Batch>,
    /// Bytes in `buffer`.
    bytes: usize,
    reading: Option<(Batch, Records)>,
    /// What cannot be read, behind records that were handed on.
    bad: Option<BadRecords>,
    /// Aborted transactions that begin further on. Brokers tell of some more than once: of all up
    /// to the end, whatever they send.
    aborted: SortedSet<(Offset, ProducerId)>,
    /// Producers whose open transaction will turn out aborted.
    doomed: BTreeSet<ProducerId>,
}

impl Part {
    pub(super) fn new(place: Place) -> Self {
        Self {
            place,
            paused: false,
            resting: Instant::default(),
            failures: 0,
            delivered: None,
            processed: None,
            committed: None,
            epoch: LeaderEpoch(-1),
            preferred: None,
            high: None,
            buffer: VecDeque::new(),
            bytes: 0,
            reading: None,
            bad: None,
            aborted: SortedSet::new(),
            doomed: BTreeSet::new(),
        }
    }

    /// Reads from `place` on; what was fetched is dropped.
    pub(super) fn go(&mut self, place: Place) {
        self.buffer.clear();
        self.bytes = 0;
        self.reading = None;
        self.bad = None;
        self.aborted.clear();
        self.doomed.clear();
        self.place = place;
        self.preferred = None;
        if let Place::At { next } = place {
            (self.delivered, self.processed) = (Some(next), Some(next));
        }
    }

    /// Whether it holds on to the newest leadership that it was told of. In the end it does not:
    /// the topic may have been made anew.
    pub(super) fn doubts(&self) -> bool {
        self.failures < DOUBTS_MAX
    }

    /// From where to fetch, if less than `enough` bytes wait.
    pub(super) fn wants(&self, now: Instant, enough: usize) -> Option<Offset> {
        let Place::At { next } = self.place else { return None };
        (!self.paused && self.resting <= now && self.bytes < enough).then_some(next)
    }

    /// Takes in what was fetched from `from` on. Ignored if that is not where it reads any more.
    pub(super) fn fetched(
        &mut self,
        from: Offset,
        batches: Vec<Batch>,
        aborted: Vec<(Offset, ProducerId)>,
    ) {
        if self.place != (Place::At { next: from }) {
            return;
        }
        if !self.doubts() {
            // The topic was made anew, and its epochs begin anew.
            self.epoch = LeaderEpoch(-1);
        }
        self.failures = 0;
        self.aborted.extend(aborted);
        for batch in batches {
            // A leader may send the whole batch that holds the offset, but never one before it.
            if batch.header().next_offset() <= from {
                continue;
            }
            self.place = Place::At { next: batch.header().next_offset() };
            self.bytes += batch.header().bytes as usize;
            self.buffer.push_back(batch);
        }
    }

    pub(super) fn has_records(&self) -> bool {
        !self.paused && (self.reading.is_some() || !self.buffer.is_empty() || self.bad.is_some())
    }

    /// Hands on up to `max` records. Markers, and with read-committed records of aborted
    /// transactions, are passed over.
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
            // The application gets what is good first: it is told to go on behind the rest.
            Err(bad) if !out.is_empty() => (self.reading, self.bad) = (None, Some(bad)),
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
        // The position moves over what holds no records for us, so that it can be committed.
        if let Some((batch, records)) = &self.reading
            && records.is_done()
        {
            self.delivered = self.delivered.max(Some(batch.header().next_offset()));
            self.reading = None;
        }
        Ok(())
    }

    /// Opens the next batch that holds records to be shown. Answers whether there was one, or one
    /// was passed over.
    fn open_next(&mut self, limit: usize, isolation: Isolation) -> Result<bool, BadRecords> {
        let Some(batch) = self.buffer.pop_front() else { return Ok(false) };
        let header = *batch.header();
        self.bytes -= header.bytes as usize;
        if isolation == Isolation::ReadCommitted && header.is_transactional() {
            let later = self.aborted.split_off(&(header.next_offset(), ProducerId(i64::MIN)));
            self.doomed.extend(
                std::mem::replace(&mut self.aborted, later)
                    .into_iter()
                    .map(|(_, producer)| producer),
            );
        }
        let doomed = header.is_transactional() && self.doomed.contains(&header.producer_id);
        if header.is_control() {
            // An abort marker ends the transaction; after a commit marker nothing of that producer
            // was doomed.
            self.doomed.remove(&header.producer_id);
        }
        if header.is_control() || doomed {
            probe!("consumer: a batch is not shown");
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

    /// One record of a producer.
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
    fn markers_are_never_shown_and_what_was_aborted_only_to_who_reads_uncommitted_records() {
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
            passes!("consumer: a batch is not shown");
            let mut part = Part::new(Place::At { next: Offset(0) });
            let batches = (0..)
                .zip(log)
                .map(|(base, (producer, attributes))| batch(base, producer, attributes))
                .collect();
            part.fetched(Offset(0), batches, vec![(Offset(0), ProducerId(1))]);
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
