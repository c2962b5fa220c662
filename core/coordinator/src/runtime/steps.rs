//! Divides the work that no request asks for into steps, between which the broker serves requests.
//!
//! ```text
//!   Working ──the step is full──► Ended ──next input──► Paused ──PAUSE──► Working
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

/// Counts work, and says when to pause.
#[derive(Clone, Copy, Debug)]
pub struct Steps {
    size: usize,
    state: State,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Working { since: Instant, work: usize },
    Ended { at: Instant },
    Paused { until: Instant },
}

impl Steps {
    /// A step ends after `size` units of work.
    pub fn new(size: usize) -> Self {
        Self { size, state: State::Working { since: Instant::default(), work: 0 } }
    }

    /// Whether the current step has room for more work.
    pub fn may_work(self) -> bool {
        matches!(self.state, State::Working { .. })
    }

    /// Counts work towards the current step.
    pub fn add_work(&mut self, now: Instant, units: usize) {
        let State::Working { since, work } = &mut self.state else { return };
        if now.since(*since) >= STEP_DURATION {
            *since = now;
            *work = 0;
        }
        *work += units;
        if *work >= self.size {
            self.state = State::Ended { at: now };
        }
    }

    /// When to call `advance`, if it is between two steps.
    pub fn deadline(self) -> Option<Instant> {
        match self.state {
            State::Working { .. } => None,
            State::Ended { at } => Some(at.after(Duration::from_nanos(1))),
            State::Paused { until } => Some(until),
        }
    }

    /// Begins or ends a pause, if that is due.
    pub fn advance(&mut self, now: Instant) {
        if self.deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        self.state = match self.state {
            State::Ended { .. } => State::Paused { until: now.after(PAUSE) },
            State::Working { .. } | State::Paused { .. } => State::Working { since: now, work: 0 },
        };
    }
}

/// The range of ids that remains for a scan, which has visited those up to `last`.
pub(crate) fn after(last: Option<&str>) -> (Bound<&str>, Bound<&str>) {
    (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
}
