//! The phases after the load, which both tiers run with the same code and deadlines.

pub(super) mod idle;
pub(super) mod recovery;

use crate::plan::SECOND;
use crate::workload::Book;
use std::time::Duration;

/// So long after the last fault everything is taken to be healed: connections stand again, and cuts and pauses are over.
pub(crate) const HEALED_AFTER: u64 = 6 * SECOND;
/// All nodes must be up within this, once all is healed: a disk may hold more than a hundred thousand segments by then.
pub(crate) const UP_LIMIT: u64 = DRAIN_LIMIT;
/// Fetching snapshots of the metadata in tiny pieces excuses a healed cluster for so long at most.
pub(crate) const SNAPSHOTS_LIMIT: u64 = 20 * SECOND;
/// Then clients go on for so long; what they begin must end well.
pub(crate) const CALM: u64 = 2 * SECOND;
/// After the load everything must have settled within this.
pub(crate) const DRAIN_LIMIT: u64 = 400 * SECOND;
/// Groups must be stable and have committed everything within this, once all is healed.
pub(crate) const GROUPS_LIMIT: u64 = 120 * SECOND;
/// So long groups that have settled are left alone where their offsets may be thought to have expired.
pub(crate) const IDLE: u64 = 75 * SECOND;
/// All replicas must be in sync and the same within this, once all is healed, and on the mesh, or after a lost disk, once they get no further: how much there is to fill anew,
/// nobody bounds.
pub(crate) const REPLICAS_LIMIT: u64 = 60 * SECOND;
/// For so long replicas are filled anew under the full load; then producers send less.
pub(crate) const FULL_SPEED: u64 = 10 * SECOND;
/// A healed cluster must show something more within this, until it has shown everything: how much there is to read, nobody bounds.
pub(crate) const READ_LIMIT: u64 = 60 * SECOND;

/// Faults have ended: `from` then on what clients begin must end well.
pub(crate) fn calm(books: [&Book; 2], from: u64) {
    books.into_iter().for_each(|book| book.borrow_mut().calm_from = Some(from));
}

/// How much longer producers rest between two sends from now on.
pub(crate) fn rest(books: [&Book; 2], rest: Duration) {
    books.into_iter().for_each(|book| book.borrow_mut().rest = rest);
}

/// Nothing more is begun.
pub(crate) fn drain(books: [&Book; 2]) {
    for book in books {
        let mut book = book.borrow_mut();
        book.draining = true;
        // Whoever was deposed has heard of it by now.
        book.groups.values_mut().for_each(|ledger| ledger.may_be_behind = false);
    }
}

/// Waits as long as something gets on, however slowly.
#[derive(Debug)]
pub(crate) struct Patience {
    lasts: u64,
    reached: usize,
    until: u64,
}

impl Patience {
    pub(crate) fn new(now: u64, lasts: u64) -> Self {
        Self { lasts, reached: 0, until: now + lasts }
    }

    /// Until when is waited, now that it has come so far.
    pub(crate) fn until(&mut self, now: u64, reached: usize) -> u64 {
        if reached > self.reached {
            (self.reached, self.until) = (reached, now + self.lasts);
        }
        self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_gets_on_is_waited_for_and_who_stands_still_is_not() {
        let mut patience = Patience::new(100, 60);
        assert_eq!(patience.until(100, 0), 160);
        assert_eq!(patience.until(150, 1), 210);
        assert_eq!(patience.until(200, 1), 210);
        assert_eq!(patience.until(209, 0), 210);
        assert_eq!(patience.until(209, 2), 269);
    }
}
