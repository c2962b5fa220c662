//! Divides the work that no request asks for into steps, between which the broker serves requests.
//!
//! ```text
//!   Working ──STEP_WORK done──► Ended ──next input──► Paused ──PAUSE──► Working
//! ```
//!
//! The time does not advance within an input, so a pause that began in the step itself could be
//! over before the step is.

use klamm_protocol::time::Instant;
use std::ops::Bound;
use std::time::Duration;

/// The work of one step, in all shards together. A unit is about a record, group, member or offset.
pub(crate) const STEP_WORK: usize = 2_000;
const PAUSE: Duration = Duration::from_millis(1);
/// Work that is this much later belongs to another step, which needs no pause before it.
const STEP_DURATION: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(super) enum Steps {
    Working { since: Instant, work: usize },
    Ended { at: Instant },
    Paused { until: Instant },
}

impl Default for Steps {
    fn default() -> Self {
        Self::Working { since: Instant::default(), work: 0 }
    }
}

impl Steps {
    pub(super) fn may_work(self) -> bool {
        matches!(self, Self::Working { .. })
    }

    pub(super) fn add_work(&mut self, now: Instant, units: usize) {
        let Self::Working { since, work } = self else { return };
        if now.since(*since) >= STEP_DURATION {
            *since = now;
            *work = 0;
        }
        *work += units;
        if *work >= STEP_WORK {
            *self = Self::Ended { at: now };
        }
    }

    /// When to call `advance`, if it is between two steps.
    pub(super) fn deadline(self) -> Option<Instant> {
        match self {
            Self::Working { .. } => None,
            Self::Ended { at } => Some(at.after(Duration::from_nanos(1))),
            Self::Paused { until } => Some(until),
        }
    }

    pub(super) fn advance(&mut self, now: Instant) {
        if self.deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        *self = match self {
            Self::Ended { .. } => Self::Paused { until: now.after(PAUSE) },
            Self::Working { .. } | Self::Paused { .. } => Self::Working { since: now, work: 0 },
        };
    }
}

/// The range of ids that remains for a scan, which has visited those up to `last`.
pub(crate) fn after(last: Option<&str>) -> (Bound<&str>, Bound<&str>) {
    (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
}
