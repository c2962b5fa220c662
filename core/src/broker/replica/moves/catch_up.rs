//! How a future log catches up with a log that keeps growing. Each pass copies and syncs what the
//! log had when the pass began. A busy log has always grown meanwhile, so appends are paused for
//! the last pass.

use klamm_protocol::id::Offset;
use klamm_protocol::time::Instant;
use std::time::Duration;

/// Appends are not paused before this many passes, since a log with idle moments is caught without
/// that.
const FREE_PASSES: u32 = 3;
/// Appends are paused only after a pass as short as this, and so for about this long at most.
const SHORT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CatchUp {
    /// The offset at which the current pass ends.
    pub(super) goal: Offset,
    pub(super) pauses_appends: bool,
    began: Instant,
    passes: u32,
}

impl CatchUp {
    /// Begins the next pass. The log has grown to `end`.
    pub(super) fn next(self, now: Instant, end: Offset) -> Self {
        let is_close = self.passes >= FREE_PASSES && now.since(self.began) <= SHORT;
        Self {
            goal: end,
            pauses_appends: self.pauses_appends || is_close,
            began: now,
            passes: self.passes.saturating_add(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses_after(seconds: &[u64]) -> bool {
        let pass = |state: CatchUp, lasts: &u64| {
            state.next(state.began.after(Duration::from_secs(*lasts)), state.goal.plus(1))
        };
        seconds.iter().fold(CatchUp::default(), pass).pauses_appends
    }

    #[test]
    fn appends_are_paused_when_the_future_log_is_close_but_never_catches_up() {
        assert!(!pauses_after(&[0, 0, 0]));
        assert!(!pauses_after(&[0, 600, 60, 6, 2]));
        assert!(pauses_after(&[0, 600, 60, 6, 1]));
    }
}
