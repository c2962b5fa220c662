//! The records and aborted transactions that a fetch may return from one log.

use super::{Entry, Log};
use crate::model::rule::{Rejection, Verdict, broker_time, order_like, require};
use bytes::Bytes;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::fetch::AbortedTransaction;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::wire::records::marker::Marker;
use std::ops::Range;
use std::rc::Rc;

pub(super) struct Limits {
    pub bytes: usize,
    /// A batch within this smaller limit must be returned.
    pub promised: usize,
    /// The first batch of a response is returned even if it is too large, so that the consumer
    /// makes progress.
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
        range: Range<Offset>,
        limits: &Limits,
        actual: &Bytes,
    ) -> Verdict<Offset> {
        let (batches, _) = Batch::readable(actual);
        let mut available =
            self.entries.iter_mut().filter(|it| range.contains(&it.header.last_offset()));
        let (mut size, mut next) = (0, range.start);
        for batch in &batches {
            let beyond = || {
                Rejection::Wrong(format!(
                    "Fetch: returned a batch outside {range:?}: {:?}",
                    batch.header()
                ))
            };
            Rc::make_mut(available.next().ok_or_else(beyond)?).observe(batch)?;
            (size, next) = (size + batch.header().bytes as usize, batch.header().next_offset());
        }
        require!(
            size <= limits.bytes || (limits.is_first && batches.len() == 1),
            "Fetch: {size} bytes exceed the limit of {}",
            limits.bytes
        );
        let following = available.next();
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
        let batches = Batch::readable(actual).0;
        let mut entries = self.entries.iter_mut();
        require!(
            batches.iter().map(|it| it.header().bytes as usize).sum::<usize>() == actual.len(),
            "Fetch: invalid or partial batch"
        );
        for batch in &batches {
            let entry = entries.find(|it| it.header.base_offset == batch.header().base_offset);
            Rc::make_mut(entry.ok_or_else(|| {
                Rejection::Wrong(format!("Fetch: unexpected {:?}", batch.header()))
            })?)
            .observe(batch)?;
        }
        Ok(batches.iter().map(|it| it.header().base_offset..it.header().next_offset()).collect())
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
    pub(super) fn time(&self, own: Timestamp, actual: Timestamp) -> Timestamp {
        if self.is_time_known { own } else { broker_time(own, actual) }
    }

    /// Compares the entry with a fetched batch, and learns from it what the broker was free to
    /// choose.
    fn observe(&mut self, batch: &Batch) -> Verdict {
        let shown = Self::decode(batch).ok_or_else(|| {
            Rejection::Wrong(format!("Fetch: cannot decode the records of {:?}", batch.header()))
        })?;
        if !self.is_time_known {
            self.header.max_timestamp =
                broker_time(self.header.max_timestamp, shown.header.max_timestamp);
            self.records.iter_mut().for_each(|it| it.timestamp = self.header.max_timestamp);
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
        require!(
            self.marker == shown.marker,
            "Fetch: expected {:?}, got {:?}",
            self.marker,
            shown.marker
        );
        require!(
            self.marker.is_some() || self.records == shown.records,
            "Fetch: expected {:?}, got {:?}",
            self.records,
            shown.records
        );
        *self = Self { may_roll: self.may_roll, ..shown };
        Ok(())
    }
}
