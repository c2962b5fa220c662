//! A component's timers.

use super::Context;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::time::Instant;
use std::time::Duration;

/// When the next timer expires, and a description of it for traces.
pub(crate) type Deadline = Option<(Instant, &'static str)>;

pub(crate) fn earliest(deadlines: impl IntoIterator<Item = Deadline>) -> Deadline {
    deadlines.into_iter().flatten().min_by_key(|(at, _)| *at)
}

/// Identifies a timer within its component.
pub(crate) trait TimerKind: Copy + Ord {
    /// A description for traces.
    fn reason(self) -> &'static str;
}

#[derive(Clone, Debug)]
pub(crate) struct Timers<T>(SortedSet<(Instant, T)>);

impl<T> Default for Timers<T> {
    fn default() -> Self {
        Self(SortedSet::new())
    }
}

impl<T: TimerKind> Timers<T> {
    /// Returns the expiry time, which `cancel` needs.
    pub(crate) fn set(&mut self, cx: &Context, after: Duration, timer: T) -> Instant {
        let at = cx.now().after(after);
        self.set_at(at, timer);
        at
    }

    pub(crate) fn set_at(&mut self, at: Instant, timer: T) {
        self.0.insert((at, timer));
    }

    /// Sets a timer in place of all equal ones.
    pub(crate) fn reset(&mut self, cx: &Context, after: Duration, timer: T) {
        self.cancel_all(timer);
        self.set(cx, after, timer);
    }

    pub(crate) fn cancel(&mut self, at: Instant, timer: T) {
        self.0.remove(&(at, timer));
    }

    pub(crate) fn cancel_all(&mut self, timer: T) {
        self.0.retain(|(_, other)| *other != timer);
    }

    pub(crate) fn is_set(&self, timer: T) -> bool {
        self.0.iter().any(|(_, other)| *other == timer)
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.0.first().map(|(at, timer)| (*at, timer.reason()))
    }

    pub(super) fn first_expired(&self, now: Instant) -> Option<T> {
        self.0.first().filter(|(at, _)| *at <= now).map(|(_, timer)| *timer)
    }

    /// Removes the earliest timer if it has expired.
    pub(crate) fn pop_expired(&mut self, cx: &Context) -> Option<T> {
        self.0.first().filter(|(at, _)| *at <= cx.now())?;
        self.0.pop_first().map(|(_, timer)| timer)
    }

    /// Asserts that a periodic task is scheduled.
    pub(crate) fn check_periodic(&self, timer: T) {
        assert!(self.is_set(timer), "a periodic task is not scheduled: {}", timer.reason());
    }
}
