//! Keeps clients whose requests take long to decide from monopolizing the decision loop.
//!
//! The loop takes requests in arrival order, so a hundred queued requests of 5 ms each would delay
//! every other client by half a second. Requests that are expected to be slow therefore enter its
//! queue one at a time, each after the sockets have been polled, and a very slow one is followed by
//! a pause in which only ordinary requests are decided.

use klamm_sys::limiter::{Charge, Limiter};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::time::Duration;

/// A request that takes this long to decide is slow.
const SLOW: Duration = Duration::from_micros(250);
/// After this many slow requests in a row, a connection's next one is expected to be slow. A single
/// one may only have been preempted.
const STREAK: u8 = 2;
/// A slow request that takes this long probably has a response that takes long to encode.
const LARGE_RESPONSE: Duration = Duration::from_millis(2);
/// A request that takes this long is followed by a pause of twice its duration.
const VERY_SLOW: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Admits one slow request at a time.
#[derive(Debug)]
pub(crate) struct SlowLane(Limiter);

/// How long a connection's latest requests took to decide.
#[derive(Clone, Debug, Default)]
pub(crate) struct History(Arc<Latest>);

#[derive(Debug, Default)]
struct Latest {
    /// How many in a row were slow.
    streak: AtomicU8,
    has_large_response: AtomicBool,
}

/// Accompanies a request into the decision loop.
#[derive(Debug)]
pub(crate) struct Admission {
    history: History,
    turn: Option<Charge>,
}

impl SlowLane {
    pub(crate) fn new() -> Self {
        Self(Limiter::new(0))
    }

    /// Waits for the request's turn.
    pub(crate) async fn admit(&self, history: &History) -> Admission {
        Admission { history: history.clone(), turn: Some(self.0.take(1).await) }
    }
}

impl History {
    pub(crate) fn is_slow(&self) -> bool {
        self.0.streak.load(Relaxed) >= STREAK
    }

    /// Whether the next response is expected to take long to encode. Ask once for each response.
    pub(crate) fn take_large_response(&self) -> bool {
        self.0.has_large_response.swap(false, Relaxed)
    }

    /// Admits an ordinary request.
    pub(crate) fn admit(&self) -> Admission {
        Admission { history: self.clone(), turn: None }
    }
}

impl Admission {
    /// Records how long the decision took, and lets the next slow request in.
    pub(crate) fn finish(self, took: Duration) {
        let Latest { streak, has_large_response } = &*self.history.0;
        streak
            .store(if took >= SLOW { streak.load(Relaxed).saturating_add(1) } else { 0 }, Relaxed);
        let Some(turn) = self.turn else { return };
        has_large_response.store(took >= LARGE_RESPONSE, Relaxed);
        tokio::spawn(async move {
            if took >= VERY_SLOW {
                tokio::time::sleep(PAUSE_MAX.min(2 * took)).await;
            } else {
                // While tasks are ready, tokio polls sockets only after every 61 of them, and each
                // slow request would wake the next. A task that yields continues after the ready
                // ones have run and the sockets have been polled.
                tokio::task::yield_now().await;
            }
            drop(turn);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    #[test]
    fn a_connection_is_slow_after_two_slow_requests_in_a_row() {
        let history = History::default();
        let after = |took| {
            history.admit().finish(took);
            history.is_slow()
        };
        assert_eq!(
            [SLOW, Duration::ZERO, SLOW, SLOW, Duration::ZERO].map(after),
            [false, false, false, true, false]
        );
    }

    #[tokio::test]
    async fn slow_requests_take_turns_and_a_very_slow_one_delays_the_next() {
        let (lane, history) = (SlowLane::new(), History::default());
        let first = lane.admit(&history).await;
        let (mut second, mut third) = (pin!(lane.admit(&history)), pin!(lane.admit(&history)));
        assert!(FutureExt::now_or_never(second.as_mut()).is_none());
        first.finish(SLOW);
        second.await.finish(VERY_SLOW);
        assert!(FutureExt::now_or_never(third.as_mut()).is_none());
        third.await.finish(SLOW);
    }

    #[tokio::test]
    async fn ordinary_work_that_is_ready_goes_before_the_next_slow_request() {
        fn wake_another(left: u8, done: Arc<AtomicU8>) {
            if left > 0 {
                tokio::spawn(async move {
                    done.fetch_add(1, Relaxed);
                    wake_another(left - 1, done);
                });
            }
        }
        let (lane, history, done) =
            (SlowLane::new(), History::default(), Arc::new(AtomicU8::new(0)));
        lane.admit(&history).await.finish(SLOW);
        wake_another(10, Arc::clone(&done));
        let _next = lane.admit(&history).await;
        assert_eq!(done.load(Relaxed), 10);
    }

    #[tokio::test]
    async fn only_the_response_to_a_long_request_of_the_slow_lane_counts_as_large() {
        let (lane, history) = (SlowLane::new(), History::default());
        history.admit().finish(VERY_SLOW);
        assert!(!history.take_large_response(), "it may only have been preempted");
        lane.admit(&history).await.finish(SLOW);
        assert!(!history.take_large_response());
        lane.admit(&history).await.finish(LARGE_RESPONSE);
        assert_eq!([history.take_large_response(), history.take_large_response()], [true, false]);
    }
}
