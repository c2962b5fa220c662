//! The usage of each quota, as the time until which its allowance is spent (the generic cell rate
//! algorithm).

use klamm_protocol::collections::SortedMap;
use klamm_protocol::time::Instant;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::time::Duration;

/// Quotas in use at once. A default quota has a bucket for each client id, and clients choose
/// those. Further ones share one bucket.
const BUCKETS_MAX: usize = 100_000;
const SHARED: u64 = 0;
/// The longest throttle time. It is below the default of `connections.max.idle.ms`.
const DELAY_MAX: Duration = Duration::from_mins(5);
/// The interval at which unused buckets are dropped.
const SWEEP: Duration = Duration::from_secs(10);

/// One bucket and its rate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Meter {
    pub(super) key: u64,
    per_second: f64,
    burst: Duration,
}

impl Meter {
    /// Clients with the same `owner` share the allowance. A changed quota starts with a new bucket.
    pub(super) fn new(owner: impl Hash, per_second: f64, burst: Duration) -> Self {
        let mut hasher = DefaultHasher::new();
        (owner, per_second.to_bits()).hash(&mut hasher);
        Self { key: hasher.finish(), per_second, burst }
    }

    pub(super) fn burst_amount(&self) -> f64 {
        self.per_second * self.burst.as_secs_f64()
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Buckets {
    spent_until: SortedMap<u64, Instant>,
    next_sweep: Instant,
}

impl Buckets {
    pub(super) fn charge(&mut self, now: Instant, meter: &Meter, amount: f64) {
        if self.next_sweep <= now {
            self.spent_until.retain(|_, until| *until > now);
            self.next_sweep = now.after(SWEEP);
        }
        let until = self.spent_until.entry(self.key(meter)).or_default();
        // Debt beyond the longest throttle time could never be worked off.
        let latest = now.after(meter.burst + DELAY_MAX);
        *until = now
            .max(*until)
            .after(Duration::try_from_secs_f64(amount / meter.per_second).unwrap_or(Duration::MAX))
            .min(latest);
    }

    /// How long until the bucket is within its quota again.
    pub(super) fn delay(&self, now: Instant, meter: &Meter) -> Duration {
        self.spent_until
            .get(&self.key(meter))
            .map_or(Duration::ZERO, |until| until.since(now).saturating_sub(meter.burst))
    }

    fn key(&self, meter: &Meter) -> u64 {
        if self.spent_until.len() < BUCKETS_MAX || self.spent_until.contains_key(&meter.key) {
            meter.key
        } else {
            SHARED
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_client_that_obeys_throttle_times_gets_its_rate_and_one_burst() {
        let (mut buckets, meter, mut now, mut sent) =
            (Buckets::default(), Meter::new("a", 1000.0, SECOND), Instant(0), 0);
        while now < Instant(0).after(30 * SECOND) {
            buckets.charge(now, &meter, 250.0);
            (now, sent) = (now.after(buckets.delay(now, &meter)), sent + 250);
        }
        assert_eq!(sent, 31_000);
        assert_eq!(buckets.delay(now, &Meter::new("b", 1000.0, SECOND)), Duration::ZERO);
    }

    #[test]
    fn the_number_of_buckets_and_the_throttle_time_are_bounded() {
        let mut buckets = Buckets::default();
        for client in 0..BUCKETS_MAX + 100 {
            buckets.charge(Instant(0), &Meter::new(client, 1e-300, SECOND), 1e300);
        }
        assert_eq!(buckets.spent_until.len(), BUCKETS_MAX + 1);
        assert_eq!(buckets.delay(Instant(0), &Meter::new("new", 1.0, SECOND)), DELAY_MAX);
        buckets.charge(Instant(0).after(2 * DELAY_MAX), &Meter::new("new", 1.0, SECOND), 1.0);
        assert_eq!(buckets.spent_until.len(), 1);
    }
}
