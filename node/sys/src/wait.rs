//! Waits for a condition that can only be polled.

use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval and the limit of a [`poll_until!`](crate::poll_until).
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    interval: Duration,
    limit: Limit,
}

#[derive(Clone, Copy, Debug)]
enum Limit {
    None,
    Deadline(Instant),
    AttemptsLeft(u32),
}

impl Wait {
    /// Pauses this long between attempts, without a limit.
    pub fn every(interval: Duration) -> Self {
        Self { interval, limit: Limit::None }
    }

    /// Gives up after an attempt that ends this long from now, or later. No attempt is cancelled.
    #[must_use]
    pub fn for_at_most(self, timeout: Duration) -> Self {
        Self { limit: Limit::Deadline(Instant::now() + timeout), ..self }
    }

    /// Gives up after this many attempts.
    #[must_use]
    pub fn attempts(self, count: u32) -> Self {
        Self { limit: Limit::AttemptsLeft(count), ..self }
    }

    /// Follows a failed attempt. Returns false at once if the limit is reached.
    #[doc(hidden)]
    pub async fn pause(&mut self) -> bool {
        match &mut self.limit {
            Limit::Deadline(deadline) if Instant::now() >= *deadline => return false,
            Limit::AttemptsLeft(0 | 1) => return false,
            Limit::AttemptsLeft(left) => *left -= 1,
            Limit::None | Limit::Deadline(_) => {}
        }
        sleep(self.interval).await;
        true
    }
}

/// `poll_until!(wait, attempt, |outcome| is_done)` evaluates `attempt` until `is_done` holds or the
/// [`Wait`] gives up, and returns the last outcome. A `?` in `attempt` returns from the caller.
///
/// It is a macro because the compiler cannot prove that a call of an async closure is `Send`.
#[macro_export]
macro_rules! poll_until {
    ($wait:expr, $attempt:expr, |$outcome:ident| $is_done:expr $(,)?) => {{
        let mut wait: $crate::wait::Wait = $wait;
        loop {
            let $outcome = $attempt;
            if $is_done || !wait.pause().await {
                break $outcome;
            }
        }
    }};
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn count_until(wait: Wait, goal: u32) -> u32 {
        let mut numbers = 1..;
        poll_until!(wait, numbers.next().unwrap(), |number| number == goal)
    }

    #[tokio::test]
    async fn the_last_outcome_is_returned_at_the_goal_or_at_the_limit() {
        let wait = Wait::every(Duration::from_millis(1));
        assert_eq!(count_until(wait, 5).await, 5);
        assert_eq!(count_until(wait.attempts(3), 5).await, 3);
        assert_eq!(count_until(wait.for_at_most(Duration::from_hours(1)), 5).await, 5);
        assert_eq!(count_until(wait.for_at_most(Duration::ZERO), 5).await, 1);
    }
}
