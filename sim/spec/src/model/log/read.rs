//! What the idle cluster adds to the rules of a read: a fetch returns all that its limits allow,
//! lists the exact aborted transactions, and shows what the broker was free to choose.

use super::{Entry, Log, Read, States};
use crate::model::rule::{Verdict, broker_time, order_like, require};
use crate::reads::records_of;
use bytes::Bytes;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::fetch::AbortedTransaction;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::wire::records::marker::Marker;
use std::ops::Range;

pub(super) struct Limits {
    pub bytes: usize,
    /// A batch within this smaller limit must be returned.
    pub promised: usize,
    /// Whether no earlier partition has returned records.
    pub is_first: bool,
    /// Whether the byte limit may cut a batch.
    pub may_cut: bool,
    /// Whether segments may end anywhere, as after a recovery.
    pub may_have_rolled: bool,
}

impl Log {
    /// Checks that `actual` holds as many batches of the range as the limits allow. Returns the
    /// offset after the last one.
    pub(super) fn check_read(
        &mut self,
        offsets: Range<Offset>,
        limits: &Limits,
        actual: &Bytes,
    ) -> Verdict<Offset> {
        let (returned, end) = (&Batch::readable(actual), offsets.end);
        let size = self.observe(&returned.0)?;
        let (max_bytes, may_be_first) = (limits.bytes, limits.is_first);
        let read = Read { offsets, max_bytes, may_be_first, returned, aborted: None };
        let next = self.idle(0).check_read(&read)?;
        let following = self.at(next).filter(|it| it.header.last_offset() < end);
        let is_cut =
            limits.may_cut && following.is_some() && size > 0 && actual.len() == limits.bytes;
        require!(
            actual.len() == size || is_cut,
            "Fetch: invalid or partial batch at offset {next}"
        );
        if let Some(entry) = following {
            let fits = (limits.is_first && size == 0)
                || (entry.is_size_known && size + entry.header.bytes as usize <= limits.promised);
            let ends_segment = size > 0 && (entry.may_roll || limits.may_have_rolled);
            require!(
                !fits || ends_segment,
                "Fetch: the batch at offset {next} is missing, although it is within the limits"
            );
        }
        Ok(next)
    }

    /// Checks that `actual` consists of batches of the log, in their order. Returns the offsets of
    /// each.
    pub(crate) fn check_batches(&mut self, actual: &Bytes) -> Verdict<Vec<Range<Offset>>> {
        let returned = &Batch::readable(actual);
        let size = self.observe(&returned.0)?;
        require!(size == actual.len(), "Fetch: invalid or partial batch");
        // As in a compacted log, any batches may be skipped.
        let offsets = Offset::ZERO..self.end();
        let states =
            States { starts: Offset::ZERO..=self.start, is_compacted: true, ..self.idle(0) };
        states.check_read(&Read {
            offsets,
            max_bytes: size,
            may_be_first: true,
            returned,
            aborted: None,
        })?;
        Ok(returned.0.iter().map(|it| it.header().base_offset..it.header().next_offset()).collect())
    }

    /// Compares fetched batches with the entries at their offsets. Returns their size.
    fn observe(&mut self, batches: &[Batch]) -> Verdict<usize> {
        for batch in batches {
            let header = batch.header();
            let entry =
                self.entries.iter_mut().find(|it| it.header.base_offset == header.base_offset);
            entry.ok_or_else(|| format!("Fetch: unexpected {header:?}"))?.observe(batch)?;
        }
        Ok(batches.iter().map(|it| it.header().bytes as usize).sum())
    }

    /// The list must have each aborted transaction that overlaps the range. It may have later ones,
    /// but none that ended earlier.
    pub(super) fn aborted(
        &self,
        range: Range<Offset>,
        actual: &[AbortedTransaction],
    ) -> Vec<AbortedTransaction> {
        let spans = self.transactions().into_iter().filter(|it| {
            it.end.is_some_and(|(marker, is_commit)| !is_commit && marker >= range.start)
        });
        let mut list: Vec<_> = spans
            .map(|it| AbortedTransaction { producer_id: it.producer, first_offset: it.first })
            .collect();
        list.retain(|it| (it.first_offset < range.end && !range.is_empty()) || actual.contains(it));
        order_like(&mut list, actual, |it| it.first_offset);
        list
    }
}

impl Entry {
    /// One of the entry's times, or `actual` if the broker's choice is not known yet and may be
    /// that.
    #[inline]
    pub(super) fn time(&self, own: Timestamp, actual: Timestamp) -> Timestamp {
        if self.is_time_known { own } else { broker_time(own, actual) }
    }

    /// Compares the entry with a fetched batch, and learns from it what the broker was free to
    /// choose.
    fn observe(&mut self, batch: &Batch) -> Verdict {
        let shown = Self::decode(batch)
            .ok_or_else(|| format!("Fetch: cannot decode the records of {:?}", batch.header()))?;
        if !self.is_time_known {
            self.header.max_timestamp =
                broker_time(self.header.max_timestamp, shown.header.max_timestamp);
            self.marker = self.marker.map(|own| Marker {
                coordinator_epoch: shown.marker.map_or(0, |it| it.coordinator_epoch.max(0)),
                ..own
            });
        }
        // Decoding has verified the checksum, and the records' times cover the base timestamp.
        let BatchHeader { crc, base_timestamp, bytes, .. } = shown.header;
        let header = BatchHeader {
            crc,
            base_timestamp,
            bytes: if self.is_size_known { self.header.bytes } else { bytes },
            ..self.header
        };
        require!(header == shown.header, "Fetch: expected {header:?}, got {:?}", shown.header);
        let (marker, actual) = (self.marker, shown.marker);
        require!(marker == actual, "Fetch: expected {marker:?}, got {actual:?}");
        let (records, actual) = (self.records(), records_of(batch));
        require!(
            marker.is_some() || records == actual,
            "Fetch: expected {records:?}, got {actual:?}"
        );
        *self = Self { may_roll: self.may_roll, ..shown };
        Ok(())
    }
}
