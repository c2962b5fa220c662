//! Makes the bulk I/O of one log directory yield to its journal commits (docs/internals/adr/0026).
//!
//! A commit waits behind whatever is queued at the disk, so bulk work runs in steps, and only a
//! *window* of bytes is in flight. A slow commit halves the window and a fast one widens it. Some
//! step is always in flight, and the window never gets so small that bulk work falls behind the
//! producers.

use klamm_protocol::{mutant, probe};
use klamm_sys::fs::{AnyFile, AnyFs};
use std::io;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// A smaller step counts as this much: it still takes a request to the disk.
const STEP_BYTES_MIN: u64 = 128 << 10;
/// A window has room for two steps, so that the disk does not idle between them.
const WINDOW_MIN: u64 = 2 * STEP_BYTES_MIN;
/// A window of this size is no limit.
const WINDOW_MAX: u64 = 16 << 20;
/// The permits that stand for the whole window.
const PERMITS: u64 = 128;
/// A commit is slow if it takes longer than this, and three times as long as the fastest recent
/// ones.
const SLOW_COMMIT: Duration = Duration::from_millis(2);
/// Without a commit for this long, bulk work is not limited.
const COMMITS_IDLE: Duration = Duration::from_millis(100);
/// Without bulk work for this long, the next begins with the smallest window.
const BULK_IDLE: Duration = Duration::from_secs(1);
/// Bulk work may always have this many bytes per second, or twice the rate of appends.
const RATE_MIN: u64 = 64 << 20;

/// Limits the bulk I/O in flight on one disk, so that it does not delay commits.
pub struct Pacer {
    /// Has the clock. Without one, nothing is limited.
    fs: Option<AnyFs>,
    window: Mutex<Window>,
    in_flight: Semaphore,
}

/// One step of bulk work. Its holder must wait for nothing but the disk.
pub struct Step<'a> {
    pacer: &'a Pacer,
    began: Duration,
    appended_before: u64,
    _permit: Option<SemaphorePermit<'a>>,
}

impl Pacer {
    /// Uses the clock of `fs`. Without one, it never limits.
    pub fn new(fs: Option<AnyFs>) -> Self {
        Self { fs, window: Mutex::default(), in_flight: Semaphore::new(PERMITS as usize) }
    }

    fn window(&self) -> MutexGuard<'_, Window> {
        self.window.lock().expect("the lock is not poisoned")
    }

    pub(crate) fn now(&self) -> Duration {
        self.fs.as_ref().map_or(Duration::ZERO, |fs| fs.clock())
    }

    pub(crate) fn on_appended(&self, bytes: u64) {
        self.window().appended += bytes;
    }

    /// A commit that began at `began` has ended.
    pub(crate) fn on_committed(&self, began: Duration) {
        let now = self.now();
        self.window().on_committed(now, now.saturating_sub(began));
    }

    /// Whether work that cannot be done in steps, and has run since `began`, may have slowed a
    /// commit down.
    pub(crate) fn has_delayed_commits(&self, began: Duration) -> bool {
        let now = self.now();
        self.window().has_delayed_commits(began, now)
    }

    /// The size of the next step; `None` if bulk work is not limited.
    pub(crate) fn step_bytes(&self) -> Option<u64> {
        let now = self.now();
        self.window().limit(now).map(|window| window / 2)
    }

    /// How many small operations fit into the window. They are not admitted one by one.
    pub(crate) fn operations(&self) -> usize {
        self.window().last_bulk = Some(self.now());
        self.step_bytes().map_or(usize::MAX, |step| (2 * step / STEP_BYTES_MIN) as usize)
    }

    /// Waits for room in the window, in the order of arrival.
    pub async fn admit(&self, bytes: u64) -> Step<'_> {
        let mut permit = None;
        if let Some(step) = self.step_bytes() {
            probe!("bulk work yields to commits");
            let share = (bytes.max(STEP_BYTES_MIN) * PERMITS / (2 * step)).clamp(1, PERMITS) as u32;
            // Unlike waiting, trying does not use up tokio's poll budget, which all tasks of the
            // store share.
            permit = match self.in_flight.try_acquire_many(share) {
                Ok(permit) => Some(permit),
                Err(_) => self.in_flight.acquire_many(share).await.ok(),
            };
        }
        mutant!(BulkWorkStarves, std::mem::forget(permit.take()));
        let (began, mut window) = (self.now(), self.window());
        window.last_bulk = Some(began);
        Step { pacer: self, began, appended_before: window.appended, _permit: permit }
    }

    /// Calls `read` with the position and the length of each step.
    pub(crate) async fn in_steps<R>(
        &self,
        mut at: u64,
        len: usize,
        read: impl Fn(u64, usize) -> R,
    ) -> io::Result<()>
    where
        R: Future<Output = io::Result<()>>,
    {
        let end = at + len as u64;
        while at < end {
            let bytes = self.step_bytes().unwrap_or(u64::MAX).min(end - at);
            let _step = self.admit(bytes).await;
            read(at, bytes as usize).await?;
            at += bytes;
        }
        Ok(())
    }

    /// Brings bytes into the page cache, unless they are there.
    pub(crate) async fn warm(&self, file: &AnyFile, at: u64, len: usize) -> io::Result<()> {
        if file.is_warm(at, len) {
            Ok(())
        } else {
            self.in_steps(at, len, |at, len| file.warm(at, len)).await
        }
    }
}

impl Drop for Step<'_> {
    fn drop(&mut self) {
        let now = self.pacer.now();
        self.pacer.window().on_step_done(now, now.saturating_sub(self.began), self.appended_before);
    }
}

/// Decides how many bytes may be in flight.
#[derive(Default)]
struct Window {
    /// What the commits allow.
    allowed: u64,
    /// What the least rate of bulk work needs, as a moving average.
    needed: u64,
    /// The latency of the fastest recent commits.
    baseline: Duration,
    last_commit: Option<Duration>,
    last_bulk: Option<Duration>,
    /// All bytes that were appended to logs.
    appended: u64,
}

impl Window {
    fn limit(&self, now: Duration) -> Option<u64> {
        self.last_commit.filter(|at| now.saturating_sub(*at) < COMMITS_IDLE)?;
        Some(self.allowed.max(self.needed)).filter(|window| *window < WINDOW_MAX)
    }

    fn has_delayed_commits(&self, began: Duration, now: Duration) -> bool {
        now.saturating_sub(began) > SLOW_COMMIT
            && self.last_commit.is_some_and(|at| began.saturating_sub(at) < COMMITS_IDLE)
    }

    fn on_committed(&mut self, now: Duration, took: Duration) {
        if now.is_zero() {
            return;
        }
        let since_bulk = self.last_bulk.map_or(Duration::MAX, |at| now.saturating_sub(at));
        // If it rose during bulk work, so would the window, and then the latency again.
        let rise = if since_bulk > BULK_IDLE / 10 { took / 64 } else { Duration::ZERO };
        self.baseline =
            self.last_commit.replace(now).map_or(took, |_| took.min(self.baseline + rise));
        if since_bulk > BULK_IDLE {
            (self.allowed, self.needed) = (0, 0);
        } else if took > SLOW_COMMIT.max(3 * self.baseline) {
            self.allowed /= 2;
        } else if since_bulk <= 2 * took {
            self.allowed += self.allowed / 32;
        }
        self.allowed = self.allowed.clamp(WINDOW_MIN, WINDOW_MAX);
    }

    /// One reader has one step in flight, so half of the window must give it the least rate.
    fn on_step_done(&mut self, now: Duration, took: Duration, appended_before: u64) {
        let step = (took.as_micros() as u64 * (RATE_MIN / 1_000_000))
            .max(2 * (self.appended - appended_before));
        (self.needed, self.last_bulk) =
            ((7 * self.needed + 2 * step.min(WINDOW_MAX)) / 8, Some(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk that serves its queue in order, with one stream of bulk work, commits without a
    /// pause, and appends that keep `others` bytes queued. Returns the latency of the last commit,
    /// and the rate of bulk work in MB per second.
    fn settled(mb_per_second: u64, others: u64) -> (Duration, u64) {
        let (mut window, mut now) = (Window::default(), Duration::from_secs(1));
        let (mut took, mut rate) = (Duration::from_micros(300), 0);
        window.on_committed(now, took);
        for _ in 0..5000 {
            let (bytes, appended_before) =
                (window.limit(now).map_or(WINDOW_MAX, |window| window / 2), window.appended);
            took = Duration::from_micros(300 + (bytes + others) / mb_per_second);
            (now, rate, window.appended) =
                (now + took, bytes / took.as_micros() as u64, appended_before + others);
            window.on_step_done(now, took, appended_before);
            window.on_committed(now, took);
        }
        (took, rate)
    }

    #[test]
    fn commits_stay_fast_while_bulk_work_gets_most_of_the_disk() {
        for speed in [300, 1000, 5000] {
            let (took, rate) = settled(speed, 0);
            assert!(
                took < Duration::from_micros(2100) && rate > speed * 7 / 10,
                "{speed} MB/s: {took:?}, {rate} MB/s"
            );
        }
    }

    #[test]
    fn bulk_work_outruns_the_appends_and_keeps_a_slow_disk() {
        assert!(settled(300, 1 << 20).1 > 190);
        assert!(settled(300, 4 << 20).1 > 190);
        assert!(settled(40, 0).1 >= 39);
    }

    #[test]
    fn only_slow_work_during_commits_delays_them() {
        let (mut window, at) = (Window::default(), Duration::from_secs(5));
        window.on_committed(at, SLOW_COMMIT);
        let cases =
            [(at, SLOW_COMMIT), (at, 5 * COMMITS_IDLE), (at + COMMITS_IDLE, 5 * COMMITS_IDLE)];
        assert_eq!(
            cases.map(|(began, took)| window.has_delayed_commits(began, began + took)),
            [false, true, false]
        );
    }

    #[test]
    fn without_commits_or_a_clock_there_is_no_limit() {
        let (mut window, now) = (Window::default(), Duration::from_secs(5));
        window.on_committed(Duration::ZERO, Duration::ZERO);
        assert_eq!(window.limit(Duration::ZERO), None);
        window.on_committed(now, SLOW_COMMIT);
        assert_eq!(
            [now, now + COMMITS_IDLE].map(|now| window.limit(now)),
            [Some(WINDOW_MIN), None]
        );
    }
}
