//! The metrics of tiered storage.

use crate::broker::tiering::delayed_from;
use crate::broker::view::View;
use klamm_log::log::Log;
use klamm_protocol::id::Offset;

/// The tiered partitions that one broker leads, and its requests to the bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TieringGauges {
    /// The partitions.
    pub partitions: usize,
    /// Those whose last attempt to write to the bucket has failed.
    pub failing_partitions: usize,
    /// Their segments in the bucket.
    pub segments: usize,
    /// The size of those.
    pub remote_bytes: u64,
    /// An estimate of the local bytes that are still to be uploaded.
    pub backlog_bytes: u64,
    /// The bytes of all segments that this process has committed.
    pub uploaded_bytes: u64,
    /// The bytes that it has downloaded for clients.
    pub downloaded_bytes: u64,
    /// Its failed requests and corrupt downloads.
    pub errors: u64,
}

impl View<'_> {
    /// Computes the metrics of tiered storage.
    #[must_use]
    pub fn tiering_gauges(&self) -> TieringGauges {
        let (tiering, replicas) = (&self.broker().tiering, &self.broker().replicas);
        let uploaded_bytes = tiering.uploaded_bytes();
        let downloaded_bytes = replicas.remote().downloaded_bytes();
        let mut all = TieringGauges {
            uploaded_bytes,
            downloaded_bytes,
            errors: self.broker().cx.bucket_errors(),
            ..Default::default()
        };
        for (id, is_failing) in tiering.partitions(&self.broker().cx) {
            let manifest = replicas.remote().manifest(id);
            all.partitions += 1;
            all.failing_partitions += usize::from(is_failing);
            all.segments += manifest.map_or(0, |manifest| manifest.segments().len());
            all.remote_bytes += manifest.map_or(0, |manifest| manifest.bytes());
            let log = replicas.log(id).filter(|_| {
                replicas.remote().topic(id).is_some_and(|topic| !topic.is_copy_disabled)
            });
            all.backlog_bytes += log.map_or(0, |log| {
                let from = manifest.map_or(Offset::ZERO, |manifest| manifest.end());
                let delayed = delayed_from(&self.broker().cx, replicas, id, from);
                bytes_from(log, from) - delayed.map_or(0, |at| bytes_from(log, at.max(from)))
            });
        }
        all
    }
}

/// Assumes that the records of a segment have one size.
fn bytes_from(log: &Log, from: Offset) -> u64 {
    let segments = log.segments().all();
    let ends = segments.iter().skip(1).map(|next| next.base).chain([log.end()]);
    let share = |bytes: u64, base: Offset, end: Offset| {
        u128::from(bytes) * u128::from(end.since(from.clamp(base, end)).unsigned_abs())
            / u128::from(end.since(base).unsigned_abs().max(1))
    };
    segments
        .iter()
        .zip(ends)
        .map(|(segment, end)| share(segment.bytes, segment.base, end) as u64)
        .sum()
}
