//! Lock-free latency measurements, used only for metrics.

use klamm_protocol::ApiKey;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of a histogram's buckets, in microseconds; what is above the last one is counted in
/// all.
pub const BOUNDS_US: [u64; 13] = [
    100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 500_000, 1_000_000, 5_000_000,
];

/// How long something took, each time.
#[derive(Debug, Default)]
pub struct Histogram {
    /// One for each bound, and one above.
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
    nanos: AtomicU64,
}

/// What a histogram has counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    /// How often it took no longer than each bound.
    pub below: [u64; BOUNDS_US.len()],
    /// How often it happened.
    pub count: u64,
    /// How long it took in all.
    pub sum: Duration,
}

impl Histogram {
    /// It took so long.
    pub fn add(&self, took: Duration) {
        let bucket = BOUNDS_US.partition_point(|bound| u128::from(*bound) < took.as_micros());
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.nanos.fetch_add(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// What was counted so far.
    #[must_use]
    pub fn counted(&self) -> Counted {
        let mut counted = Counted {
            sum: Duration::from_nanos(self.nanos.load(Ordering::Relaxed)),
            ..Counted::default()
        };
        for (at, bucket) in self.buckets.iter().enumerate() {
            counted.count += bucket.load(Ordering::Relaxed);
            if let Some(below) = counted.below.get_mut(at) {
                *below = counted.count;
            }
        }
        counted
    }
}

/// Requests of one API.
#[derive(Debug, Default)]
struct ApiStats {
    took: Histogram,
    /// Failures are rare, or else their count is the least trouble.
    errors: Mutex<BTreeMap<ErrorCode, u64>>,
}

/// Requests by API, as the connections see them.
#[derive(Debug)]
pub struct Meter(SortedMap<ApiKey, ApiStats>);

impl Default for Meter {
    fn default() -> Self {
        Self(ApiKey::ALL.iter().map(|api| (*api, ApiStats::default())).collect())
    }
}

impl Meter {
    /// A request was answered, and the answer has left, so long after all of it was read.
    pub fn record(&self, api: ApiKey, took: Duration) {
        self.0[&api].took.add(took);
    }

    /// An answer holds these error codes.
    pub fn record_errors(&self, api: ApiKey, errors: &[ErrorCode]) {
        if errors.is_empty() {
            return;
        }
        let mut counts = self.0[&api].errors.lock().expect("the lock is not poisoned");
        errors.iter().for_each(|code| *counts.entry(*code).or_default() += 1);
    }

    /// What was counted of each API that was asked, and how often each error was answered.
    pub fn counted_by_name(
        &self,
    ) -> impl Iterator<Item = (&'static str, Counted, BTreeMap<ErrorCode, u64>)> {
        ApiKey::ALL.iter().filter_map(|api| self.counts(*api, api.name()))
    }

    pub(crate) fn counts<T>(
        &self,
        api: ApiKey,
        label: T,
    ) -> Option<(T, Counted, BTreeMap<ErrorCode, u64>)> {
        let (asked, took) = (&self.0[&api], self.0[&api].took.counted());
        (took.count > 0)
            .then(|| (label, took, asked.errors.lock().expect("the lock is not poisoned").clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_histogram_counts_what_is_no_longer_than_each_bound() {
        let histogram = Histogram::default();
        for micros in [100, 101, 7000, 9_000_000] {
            histogram.add(Duration::from_micros(micros));
        }
        let Counted { below, count, sum } = histogram.counted();
        assert_eq!((below[0], below[1], below[6], below[12], count), (1, 2, 3, 3, 4));
        assert_eq!(sum, Duration::from_micros(9_007_201));
    }

    #[test]
    fn requests_are_counted_by_api_and_errors_by_code() {
        let meter = Meter::default();
        meter.record(ApiKey::Produce, Duration::from_millis(1));
        meter.record_errors(ApiKey::Produce, &[ErrorCode::NOT_LEADER_OR_FOLLOWER; 2]);
        let counted: Vec<_> = meter.counted_by_name().collect();
        assert_eq!((counted.len(), counted[0].0, counted[0].1.count), (1, "Produce", 1));
        assert_eq!(counted[0].2, [(ErrorCode::NOT_LEADER_OR_FOLLOWER, 2)].into());
    }
}
