//! Keeps clients whose requests take long to decide from monopolizing the decision loop.
//!
//! The loop takes requests in arrival order, so a hundred queued requests of 5 ms each would delay every other client by half a second. Requests that are
//! expected to be slow therefore enter its queue one at a time, and a very slow one is followed by a pause in which only ordinary requests are decided.

use crate::quota::{Charge, Quota};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Duration;

/// A request that takes this long to decide is slow.
const SLOW: Duration = Duration::from_micros(250);
/// After this many slow requests in a row, a connection's next one is expected to be slow. A single one may only have been preempted.
const STREAK: u8 = 2;
/// A request that takes this long is followed by a pause of twice its duration.
const VERY_SLOW: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Admits one slow request at a time.
#[derive(Debug)]
pub(crate) struct SlowLane(Quota);

/// How many of a connection's latest requests in a row were slow.
#[derive(Clone, Debug, Default)]
pub(crate) struct History(Arc<AtomicU8>);

/// Accompanies a request into the decision loop.
#[derive(Debug)]
pub(crate) struct Admission {
    history: History,
    turn: Option<Charge>,
}

impl SlowLane {
    pub(crate) fn new() -> Self {
        Self(Quota::new(0))
    }

    /// Waits for the request's turn.
    pub(crate) async fn admit(&self, history: &History) -> Admission {
        Admission { history: history.clone(), turn: Some(self.0.take(1).await) }
    }
}

impl History {
    pub(crate) fn is_slow(&self) -> bool {
        self.0.load(Relaxed) >= STREAK
    }

    /// Admits an ordinary request.
    pub(crate) fn admit(&self) -> Admission {
        Admission { history: self.clone(), turn: None }
    }
}

impl Admission {
    /// Records how long the decision took, and lets the next slow request in.
    pub(crate) fn finish(self, took: Duration) {
        let Self { history: History(streak), turn } = self;
        streak.store(if took >= SLOW { streak.load(Relaxed).saturating_add(1) } else { 0 }, Relaxed);
        if turn.is_some() && took >= VERY_SLOW {
            tokio::spawn(async move {
                tokio::time::sleep(PAUSE_MAX.min(2 * took)).await;
                drop(turn);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quota::tests::poll;
    use std::pin::pin;

    #[test]
    fn a_connection_is_slow_after_two_slow_requests_in_a_row() {
        let history = History::default();
        let after = |took| {
            history.admit().finish(took);
            history.is_slow()
        };
        assert_eq!([SLOW, Duration::ZERO, SLOW, SLOW, Duration::ZERO].map(after), [false, false, false, true, false]);
    }

    #[tokio::test]
    async fn slow_requests_take_turns_and_a_very_slow_one_delays_the_next() {
        let (lane, history) = (SlowLane::new(), History::default());
        let first = lane.admit(&history).await;
        let (mut second, mut third) = (pin!(lane.admit(&history)), pin!(lane.admit(&history)));
        assert!(poll(second.as_mut()).is_none());
        first.finish(SLOW);
        poll(second).expect("its turn").finish(VERY_SLOW);
        assert!(poll(third.as_mut()).is_none());
        third.await.finish(SLOW);
    }
}
