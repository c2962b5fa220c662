//! Operations that wait for an offset. When a watermark advances, all that it has reached are
//! released together.

use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;

/// Waiters for a watermark, ordered by offset and then by arrival.
#[derive(Clone, Debug)]
pub struct Waits<T> {
    parked: SortedMap<(Offset, u64), T>,
    arrivals: u64,
}

impl<T> Default for Waits<T> {
    fn default() -> Self {
        Self { parked: SortedMap::new(), arrivals: 0 }
    }
}

impl<T> Waits<T> {
    /// Parks `what` until the watermark has reached `until`.
    pub fn park(&mut self, until: Offset, what: T) {
        self.parked.insert((until, self.arrivals), what);
        self.arrivals += 1;
    }

    /// Removes and returns the waiters for offsets up to `reached`, in order.
    pub fn release(&mut self, reached: Offset) -> Vec<T> {
        let rest = self.parked.split_off(&(reached.plus(1), 0));
        std::mem::replace(&mut self.parked, rest).into_values().collect()
    }

    /// Removes and returns all waiters, for when the watermark will no longer advance.
    pub fn fail(&mut self) -> Vec<T> {
        std::mem::take(&mut self.parked).into_values().collect()
    }

    /// The number of waiters.
    #[must_use]
    pub fn len(&self) -> usize {
        self.parked.len()
    }

    /// Whether there are no waiters.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.parked.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_are_released_in_order_up_to_the_watermark() {
        let mut waits = Waits::default();
        for (until, name) in [(20, "c"), (10, "a"), (10, "b"), (30, "d")] {
            waits.park(Offset(until), name);
        }
        assert_eq!(waits.release(Offset(9)), Vec::<&str>::new());
        assert_eq!(waits.release(Offset(20)), ["a", "b", "c"]);
        assert_eq!(waits.fail(), ["d"]);
    }
}
