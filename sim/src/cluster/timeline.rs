//! Virtual time for the mesh: one event queue.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Scheduled events, ordered by time, then by creation order.
#[derive(Debug)]
pub(super) struct Timeline<E> {
    now: u64,
    scheduled: u64,
    /// The time, sequence number and slot of each event.
    order: BinaryHeap<Reverse<(u64, u64, usize)>>,
    events: Vec<Option<E>>,
    free: Vec<usize>,
}

impl<E> Default for Timeline<E> {
    fn default() -> Self {
        Self {
            now: 0,
            scheduled: 0,
            order: BinaryHeap::new(),
            events: Vec::new(),
            free: Vec::new(),
        }
    }
}

impl<E> Timeline<E> {
    /// Nanoseconds since the run began.
    #[must_use]
    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// Schedules `event` for `at`, or for now if that has passed.
    pub(super) fn at(&mut self, at: u64, event: E) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[slot] = Some(event);
        self.order.push(Reverse((at.max(self.now), self.scheduled, slot)));
        self.scheduled += 1;
    }

    /// Schedules `event` in `delay` nanoseconds.
    pub(super) fn after(&mut self, delay: u64, event: E) {
        self.at(self.now.saturating_add(delay), event);
    }

    /// Whether no events are scheduled.
    #[must_use]
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Advances to the next event that is due no later than `until`.
    pub(super) fn next(&mut self, until: u64) -> Option<E> {
        let Reverse((at, _, slot)) = *self.order.peek()?;
        if at > until {
            return None;
        }
        self.order.pop();
        self.now = at;
        self.free.push(slot);
        Some(self.events[slot].take().expect("a scheduled event has its own slot"))
    }
}
