//! Time types, always passed in as arguments. `Instant` is monotonic and orders events. `Timestamp`
//! is wall-clock time, used only in records and for retention.

use std::time::Duration;

/// Monotonic nanoseconds since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(pub u64);

impl Instant {
    /// The instant `by` later, saturating at the end of time.
    #[must_use]
    pub fn after(self, by: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// The time since `earlier`, or zero if that is in the future.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// The next multiple of `step`. Timers that are set for it again and again are one timer.
    pub fn rounded_up(self, step: Duration) -> Self {
        Self(self.0 - self.0 % Self(0).after(step).0).after(step)
    }
}

/// Wall-clock milliseconds since the Unix epoch. −1 if there is none. May jump; never used to order
/// events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// A record without a timestamp.
    pub const NONE: Self = Self(-1);
}

/// The moment at which an input is handled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// For timeouts and delays.
    pub at: Instant,
    /// For record times and retention only. A driver passes its own clock, and a broker passes the
    /// cluster's time to its components.
    pub wall: Timestamp,
}

/// Lets a warning that clients can trigger at will through once a minute.
#[derive(Clone, Copy, Debug, Default)]
pub struct Throttle {
    next: Instant,
}

impl Throttle {
    /// Whether the warning may be logged now. If so, the next one must wait a minute.
    pub fn allows(&mut self, now: Instant) -> bool {
        let is_due = self.next <= now;
        if is_due {
            self.next = now.after(Duration::from_secs(60));
        }
        is_due
    }
}

/// Clocks that differ by no more than this agree.
pub const CLOCK_TOLERANCE_MS: i64 = 60_000;
