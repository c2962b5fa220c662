//! Latency measurements, used only for metrics.

use klamm_protocol::ApiKey;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use prometheus::{Histogram, HistogramOpts};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// The upper bounds of a histogram's buckets, in seconds.
const BOUNDS: [f64; 13] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 1.0, 5.0];

/// A histogram of seconds. Clones share the counts. It gets its name and labels when it is exported.
pub fn histogram() -> Histogram {
    let options = HistogramOpts::new("seconds", "seconds").buckets(BOUNDS.into());
    Histogram::with_opts(options).expect("the bounds increase")
}

/// Requests of one API.
#[derive(Debug)]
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
        let stats = || ApiStats { took: histogram(), errors: Mutex::default() };
        Self(ApiKey::ALL.iter().map(|api| (*api, stats())).collect())
    }
}

impl Meter {
    /// A request was answered, and the answer has left, so long after all of it was read.
    pub fn record(&self, api: ApiKey, took: Duration) {
        self.0[&api].took.observe(took.as_secs_f64());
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
    ) -> impl Iterator<Item = (&'static str, &Histogram, BTreeMap<ErrorCode, u64>)> {
        let used = ApiKey::ALL.iter().filter(|api| self.0[*api].took.get_sample_count() > 0);
        used.map(|api| {
            let ApiStats { took, errors } = &self.0[api];
            (api.name(), took, errors.lock().expect("the lock is not poisoned").clone())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_histogram_counts_what_is_no_longer_than_each_bound() {
        let histogram = histogram();
        for micros in [100, 101, 7000, 9_000_000] {
            histogram.observe(Duration::from_micros(micros).as_secs_f64());
        }
        let metric = prometheus::core::Metric::metric(&histogram);
        let below =
            [0, 1, 6, 12].map(|at| metric.get_histogram().get_bucket()[at].cumulative_count());
        assert_eq!((below, histogram.get_sample_count()), ([1, 2, 3, 3], 4));
        assert_eq!(
            Duration::from_secs_f64(histogram.get_sample_sum()),
            Duration::from_micros(9_007_201)
        );
    }

    #[test]
    fn requests_are_counted_by_api_and_errors_by_code() {
        let meter = Meter::default();
        meter.record(ApiKey::Produce, Duration::from_millis(1));
        meter.record_errors(ApiKey::Produce, &[ErrorCode::NOT_LEADER_OR_FOLLOWER; 2]);
        let counted: Vec<_> = meter.counted_by_name().collect();
        assert_eq!(
            (counted.len(), counted[0].0, counted[0].1.get_sample_count()),
            (1, "Produce", 1)
        );
        assert_eq!(counted[0].2, [(ErrorCode::NOT_LEADER_OR_FOLLOWER, 2)].into());
    }
}
