//! How a copy in another directory catches up with a log that grows: in passes, each of which copies and syncs what the log had when it began. A busy log
//! has always grown meanwhile, so that it is held for the last one.

use crate::id::Offset;
use crate::time::Instant;
use std::time::Duration;

/// So many passes go by before a log is held: one that rests now and then is caught without.
const FREE_PASSES: u32 = 3;
/// It is held only behind a pass as short as this, and so for about that long at most.
const SHORT: Duration = Duration::from_secs(1);

/// The passes of one copy.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Chase {
    /// Where this one ends.
    pub(super) goal: Offset,
    /// The log takes no more records.
    pub(super) holds: bool,
    began: Instant,
    passes: u32,
}

impl Chase {
    /// A pass is over, and the log has come to `end` meanwhile.
    pub(super) fn next(self, now: Instant, end: Offset) -> Self {
        let is_near = self.passes >= FREE_PASSES && now.since(self.began) <= SHORT;
        Self { goal: end, holds: self.holds || is_near, began: now, passes: self.passes.saturating_add(1) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds_after(seconds: &[u64]) -> bool {
        let pass = |chase: Chase, lasts: &u64| chase.next(chase.began.after(Duration::from_secs(*lasts)), chase.goal.plus(1));
        seconds.iter().fold(Chase::default(), pass).holds
    }

    #[test]
    fn a_log_is_held_when_the_copy_is_near_and_does_not_catch_it() {
        assert!(!holds_after(&[0, 0, 0]));
        assert!(!holds_after(&[0, 600, 60, 6, 2]));
        assert!(holds_after(&[0, 600, 60, 6, 1]));
    }
}
