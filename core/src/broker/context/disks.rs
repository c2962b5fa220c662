//! Measures how long the writes to each log directory wait.
//!
//! A *wait* lasts while operations of one kind are outstanding and none of them completes. So a
//! long queue on a disk that makes progress is no wait.

use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{DirId, Ticket};
use klamm_protocol::time::Instant;
use std::time::Duration;

/// How often the directories are checked while one has outstanding writes or is not healthy.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The seconds that are remembered.
const WINDOW: usize = 10;
/// Under load, a directory may wait as long as writing the last two seconds' records takes at this
/// rate, in bytes per second.
const EXPECTED_RATE: f64 = (100 << 20) as f64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Append {
        bytes: u64,
    },
    /// Includes a sync.
    Flush,
    /// A flush that may be long, or queued behind a deletion. Only its completion counts.
    Background,
}

#[derive(Clone, Copy, Debug, Default)]
struct Queue {
    outstanding: usize,
    waiting_since: Instant,
}

impl Queue {
    fn wait(self, now: Instant) -> Duration {
        if self.outstanding == 0 { Duration::ZERO } else { now.since(self.waiting_since) }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Second {
    number: u64,
    longest_wait: Duration,
    appended_bytes: u64,
}

#[derive(Clone, Debug, Default)]
struct Disk {
    appends: Queue,
    flushes: Queue,
    seconds: [Second; WINDOW],
    verdict: Verdict,
}

impl Disk {
    fn second(&mut self, now: Instant) -> &mut Second {
        let number = now.since(Instant(0)).as_secs();
        let second = &mut self.seconds[(number % WINDOW as u64) as usize];
        if second.number != number {
            *second = Second { number, ..Second::default() };
        }
        second
    }

    /// The newest first.
    fn history(&self, now: Instant) -> [Second; WINDOW] {
        let second = |number: u64| {
            Some(self.seconds[(number % WINDOW as u64) as usize])
                .filter(|second| second.number == number)
        };
        std::array::from_fn(|age| {
            now.since(Instant(0))
                .as_secs()
                .checked_sub(age as u64)
                .and_then(second)
                .unwrap_or_default()
        })
    }

    fn queue(&mut self, write: Write) -> &mut Queue {
        if let Write::Append { .. } = write { &mut self.appends } else { &mut self.flushes }
    }

    fn record(&mut self, now: Instant, wait: Duration) {
        let second = self.second(now);
        second.longest_wait = second.longest_wait.max(wait);
    }
}

/// What the last check has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// Appends or flushes are stalled.
    pub(crate) is_stalled: bool,
    pub(crate) are_appends_stalled: bool,
    pub(crate) is_slow: bool,
    /// Its current wait has reached the slow threshold.
    pub(crate) is_waiting: bool,
    /// No records were appended in the last two seconds, so `wait` says little about its disk.
    pub(crate) is_idle: bool,
    /// The longest wait of the last two seconds, or the third longest of the window. It rises on
    /// all equally slow disks before any is judged slow.
    pub(crate) wait: Duration,
}

impl Verdict {
    /// Whether work on other directories must not wait for this one.
    pub(crate) fn is_lagging(self) -> bool {
        self.is_stalled || self.is_slow
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Disks {
    disks: Vec<Disk>,
    writes: SortedMap<Ticket, (DirId, Write)>,
    next_check: Option<Instant>,
}

impl Disks {
    pub(super) fn new(count: usize) -> Self {
        Self { disks: vec![Disk::default(); count], writes: SortedMap::new(), next_check: None }
    }

    pub(crate) fn on_submitted(&mut self, now: Instant, ticket: Ticket, dir: DirId, write: Write) {
        let Some(disk) = self.disks.get_mut(usize::from(dir.0)) else { return };
        if self.writes.get(&ticket).is_some_and(|(_, known)| *known != Write::Background) {
            return;
        }
        self.writes.insert(ticket, (dir, write));
        if let Write::Append { bytes } = write {
            disk.second(now).appended_bytes += bytes;
        }
        if write != Write::Background {
            let queue = disk.queue(write);
            *queue = Queue {
                outstanding: queue.outstanding + 1,
                waiting_since: if queue.outstanding == 0 { now } else { queue.waiting_since },
            };
            self.schedule_check(now);
        }
    }

    pub(super) fn on_completed(&mut self, now: Instant, ticket: Ticket) {
        let Some((dir, write)) = self.writes.remove(&ticket) else { return };
        let pause = self.pause(now);
        let disk = &mut self.disks[usize::from(dir.0)];
        let queue = disk.queue(write);
        let wait = queue.wait(now).saturating_sub(pause);
        *queue = Queue {
            outstanding: queue.outstanding - usize::from(write != Write::Background),
            waiting_since: now,
        };
        disk.record(now, wait);
    }

    /// For how long the process has not run, judging by an overdue check. That is not the fault of
    /// a disk.
    fn pause(&self, now: Instant) -> Duration {
        self.next_check.map_or(Duration::ZERO, |at| now.since(at))
    }

    pub(crate) fn schedule_check(&mut self, now: Instant) {
        self.next_check.get_or_insert(now.after(CHECK_INTERVAL));
    }

    pub(crate) fn next_check(&self) -> Option<Instant> {
        self.next_check
    }

    /// Updates the verdicts. Schedules the next check if a write is outstanding.
    pub(crate) fn check(
        &mut self,
        now: Instant,
        stall_timeout: Duration,
        slow_threshold: Duration,
    ) {
        let pause = self.pause(now);
        for disk in &mut self.disks {
            for queue in [&mut disk.appends, &mut disk.flushes] {
                queue.waiting_since = queue.waiting_since.after(pause).min(now);
            }
            let of_appends = disk.appends.wait(now);
            let current = disk.appends.wait(now).max(disk.flushes.wait(now));
            disk.record(now, current);
            let history = disk.history(now);
            let is_slow = |age: &usize| {
                let bytes: u64 =
                    history[*age..].iter().take(2).map(|second| second.appended_bytes).sum();
                // A check has reported each longer wait as a stall.
                (slow_threshold + Duration::from_secs_f64(bytes as f64 / EXPECTED_RATE)
                    ..stall_timeout + CHECK_INTERVAL)
                    .contains(&history[*age].longest_wait)
            };
            let mut waits = history.map(|second| second.longest_wait);
            let recent = waits[0].max(waits[1]);
            waits.sort_unstable();
            disk.verdict = Verdict {
                is_stalled: current >= stall_timeout,
                are_appends_stalled: of_appends >= stall_timeout,
                is_slow: (0..WINDOW).filter(is_slow).count() >= WINDOW / 2,
                is_waiting: current >= slow_threshold,
                is_idle: history[0].appended_bytes + history[1].appended_bytes == 0,
                wait: recent.max(waits[WINDOW - 3]),
            };
        }
        let is_busy =
            self.disks.iter().any(|disk| disk.appends.outstanding + disk.flushes.outstanding > 0);
        self.next_check = is_busy.then(|| now.after(CHECK_INTERVAL));
    }

    pub(crate) fn verdict(&self, dir: DirId) -> Verdict {
        self.disks[usize::from(dir.0)].verdict
    }

    pub(crate) fn stalled_dir(&self) -> Option<DirId> {
        (0..)
            .map(DirId)
            .zip(&self.disks)
            .find(|(_, disk)| disk.verdict.is_stalled)
            .map(|(dir, _)| dir)
    }

    /// The outstanding appends to the directories whose appends are stalled.
    pub(crate) fn stalled_appends(&self) -> impl Iterator<Item = Ticket> {
        let writes = self
            .disks
            .iter()
            .any(|disk| disk.verdict.are_appends_stalled)
            .then(|| self.writes.iter())
            .into_iter()
            .flatten();
        writes
            .filter(|(_, (dir, write))| {
                matches!(write, Write::Append { .. }) && self.verdict(*dir).are_appends_stalled
            })
            .map(|(ticket, _)| *ticket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::fixture::at_ms;

    const DIR: DirId = DirId(0);

    /// Writes of `bytes` each, as start and end in ms. Returns the verdict at `until`.
    fn verdict(writes: impl IntoIterator<Item = (u64, u64)>, bytes: u64, until: u64) -> Verdict {
        let (mut disks, writes) = (Disks::new(1), writes.into_iter().collect::<Vec<_>>());
        for ms in 0..=until {
            for (ticket, (start, end)) in (0..).map(Ticket).zip(&writes) {
                if *start == ms {
                    disks.on_submitted(at_ms(ms), ticket, DIR, Write::Append { bytes });
                } else if *end == ms {
                    disks.on_completed(at_ms(ms), ticket);
                }
            }
            if ms % 250 == 0 {
                disks.check(at_ms(ms), Duration::from_secs(2), Duration::from_millis(200));
            }
        }
        disks.verdict(DIR)
    }

    #[test]
    fn only_a_queue_without_progress_is_stalled() {
        assert_eq!(
            [1_750, 2_000].map(|until| verdict([(0, u64::MAX)], 1, until).is_stalled),
            [false, true]
        );
        let busy = verdict((1..100).map(|n| (0, n * 50)), 1, 4_000);
        assert_eq!(
            busy,
            Verdict { wait: Duration::from_millis(50), is_idle: true, ..Verdict::default() }
        );
    }

    #[test]
    fn repeated_waits_are_slow_unless_the_load_explains_them() {
        let pauses = |count| (0..count).map(|n| (n * 1_000, n * 1_000 + 500));
        assert_eq!([4, 5].map(|count| verdict(pauses(count), 1, 9_000).is_slow), [false, true]);
        assert_eq!(
            verdict(pauses(4), 1, 9_000).wait,
            Duration::from_millis(500),
            "peers can be compared before one is slow"
        );
        assert!(!verdict(pauses(9), 50 << 20, 9_000).is_slow);
        assert_eq!(verdict(pauses(5), 1, 15_000), Verdict { is_idle: true, ..Verdict::default() });
    }

    #[test]
    fn stalls_that_end_between_two_checks_are_slow() {
        let mut disks = Disks::new(1);
        let (stall_timeout, threshold) = (Duration::from_millis(500), Duration::from_millis(200));
        for ms in (0..5_000).step_by(10) {
            match ms % 1_000 {
                10 => disks.on_submitted(at_ms(ms), Ticket(ms), DIR, Write::Flush),
                520 => disks.on_completed(at_ms(ms), Ticket(ms - 510)),
                0 | 250 | 500 | 750 => disks.check(at_ms(ms), stall_timeout, threshold),
                _ => {}
            }
            assert!(!disks.verdict(DIR).is_stalled);
        }
        assert!(disks.verdict(DIR).is_slow);
    }

    #[test]
    fn a_pause_of_the_process_is_no_stall() {
        let mut disks = Disks::new(1);
        for ticket in [Ticket(0), Ticket(1)] {
            disks.on_submitted(at_ms(0), ticket, DIR, Write::Flush);
        }
        disks.on_submitted(at_ms(0), Ticket(2), DIR, Write::Append { bytes: 1 });
        disks.on_completed(at_ms(60_000), Ticket(0));
        disks.check(at_ms(60_000), Duration::from_secs(2), Duration::from_millis(200));
        assert_eq!(
            disks.verdict(DIR),
            Verdict { wait: CHECK_INTERVAL, is_waiting: true, is_idle: true, ..Verdict::default() }
        );
    }
}
