//! Runs decompression, compression and the coding of large messages away from the threads that
//! serve connections, decide and write.
//!
//! There are two lanes, each with bounded concurrency. A task in the short lane has a CPU budget;
//! one that exceeds it continues in the long lane. So cheap tasks never queue behind expensive
//! ones, and few tasks hold a large decompression window at once.
//!
//! Connections and each log directory have their own lanes and threads. The simulator runs such
//! work in place, which keeps it deterministic.

use crate::blocking;
use crate::fs::AnyFs;
use crate::limiter::Limiter;
use klamm_protocol::wire::work::{OverBudget, Work};
use std::io;
use std::sync::LazyLock;

/// What a shared thread may spend at once without a hand-over, which costs as much as checking a
/// small batch: about a millisecond.
pub const INLINE_WORK: u64 = 4 << 20;
/// What a task in the short lane may spend: about ten milliseconds.
pub const SHORT_WORK: u64 = 32 << 20;

static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

/// Tasks wait only for others of their lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// For tasks that spend at most `SHORT_WORK`.
    Short,
    /// For all others.
    Long,
}

/// Clones share the lanes.
#[derive(Clone)]
pub struct Offload {
    short: Limiter,
    long: Limiter,
    fs: Option<AnyFs>,
}

/// An operation on `S` that can be repeated after it has run out of budget.
pub type Step<S, T> = fn(&mut S, &mut Work) -> Result<T, OverBudget>;

impl Offload {
    /// Uses the threads of `fs`, or else those of the runtime.
    pub fn new(fs: Option<AnyFs>) -> Self {
        // A limiter admits one more than its limit.
        Self {
            short: Limiter::new(CORES.clamp(1, 8) - 1),
            long: Limiter::new((*CORES / 4).clamp(1, 4) - 1),
            fs,
        }
    }

    /// Runs `task` in `lane`. It keeps its place until it ends, even if the future is dropped.
    ///
    /// # Errors
    /// The runtime is shutting down, or the task panicked.
    pub async fn run<T: Send + 'static>(
        &self,
        lane: Lane,
        task: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let place = if lane == Lane::Short { &self.short } else { &self.long }.take(1).await;
        let task = move || {
            let outcome = task();
            drop(place);
            outcome
        };
        match &self.fs {
            Some(fs) => fs.together(|_| std::future::ready(Ok(task()))).await,
            None => blocking::run(task).await,
        }
    }

    /// Runs `step` to its end, beginning in `lane`. Returns the state, the result, and the work
    /// that all attempts took.
    ///
    /// # Errors
    /// As `run`.
    pub async fn complete<S: Send + 'static, T: Send + 'static>(
        &self,
        mut lane: Lane,
        mut state: S,
        step: Step<S, T>,
    ) -> io::Result<(S, T, u64)> {
        let mut spent = 0;
        loop {
            let mut work =
                if lane == Lane::Short { Work::new(SHORT_WORK) } else { Work::unlimited() };
            let attempt =
                self.run(lane, move || (step(&mut state, &mut work), state, work.spent())).await?;
            spent += attempt.2;
            match attempt.0 {
                Ok(outcome) => return Ok((attempt.1, outcome, spent)),
                Err(OverBudget) => (lane, state) = (Lane::Long, attempt.1),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    #[tokio::test]
    async fn a_short_task_does_not_wait_for_the_long_lane() {
        let offload = Offload::new(None);
        let mut busy = offload.long.charge();
        busy.add(usize::MAX / 2);
        let needs_long_lane: Step<bool, ()> =
            |tried, _| if std::mem::replace(tried, true) { Ok(()) } else { Err(OverBudget) };
        let mut long = pin!(offload.complete(Lane::Short, false, needs_long_lane));
        while !busy.is_contended() {
            assert!(FutureExt::now_or_never(long.as_mut()).is_none());
            tokio::task::yield_now().await;
        }
        let here = std::thread::current().id();
        assert_ne!(
            offload.run(Lane::Short, || std::thread::current().id()).await.expect("it ran"),
            here
        );
        drop(busy);
        assert!(long.await.expect("it ran").0);
    }
}
