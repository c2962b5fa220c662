//! The released methods of the request meter.

use crate::telemetry::latency::{Counted, Meter};
use klamm_core::error::ErrorCode;
use klamm_core::wire::ApiKey;
use std::collections::BTreeMap;
use std::time::Duration;

impl Meter {
    /// Records the time from reading a request to sending its response.
    #[inline]
    pub fn answered(&self, api: ApiKey, took: Duration) {
        self.record(api.widen(), took);
    }

    /// Counts the error codes of a response.
    #[inline]
    pub fn failed(&self, api: ApiKey, errors: &[ErrorCode]) {
        self.record_errors(api.widen(), errors);
    }

    /// As [`counted_by_name`](Self::counted_by_name), for the APIs of the first release.
    #[inline]
    pub fn counted(&self) -> impl Iterator<Item = (ApiKey, Counted, BTreeMap<ErrorCode, u64>)> {
        ApiKey::ALL.iter().filter_map(|api| self.counts(api.widen(), *api))
    }
}
