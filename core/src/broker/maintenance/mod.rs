//! `LogMaintenance`: the background tasks on local logs, which are retention, producer expiry,
//! compaction and scrubbing.

mod cleaner;
mod peer_progress;
mod retention;
mod scrubber;

pub use scrubber::ScrubGauges;

use super::config::{SmallFiles, period};
use super::context::{CallOutcome, Context, Deadline, StoreOutcome, TimerKind, Timers};
use super::replica::ReplicaManager;
use klamm_config::keys;
use klamm_log::files::SCRUB_POSITION_FILE;
use klamm_log::partition::Partition;
use klamm_metadata::controller::Image;
use klamm_protocol::id::{CallId, Ticket};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Retention,
    Clean,
    ResumeCleaner,
    ExpireProducers,
    Scrub,
}

impl TimerKind for Timer {
    fn reason(self) -> &'static str {
        match self {
            Self::Retention => "retention check",
            Self::Clean => "check for logs to compact",
            Self::ResumeCleaner => "log cleaner throttle",
            Self::ExpireProducers => "producer id expiration",
            Self::Scrub => "log scrubber",
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LogMaintenance {
    cleaner: cleaner::Cleaner,
    scrubber: scrubber::Scrubber,
    timers: Timers<Timer>,
}

impl LogMaintenance {
    pub(crate) fn new(files: &SmallFiles) -> Self {
        Self {
            scrubber: scrubber::Scrubber::resume(
                files.get(SCRUB_POSITION_FILE).map(|file| &file[..]),
            ),
            ..Self::default()
        }
    }

    /// Starts all tasks, when the broker begins to serve.
    pub(crate) fn start(&mut self, cx: &Context, image: &Image) {
        for timer in [Timer::Retention, Timer::Clean, Timer::ExpireProducers] {
            self.schedule(cx, image, timer);
        }
        self.start_scrubber(cx);
    }

    /// The only task of a node without the broker role.
    pub(crate) fn start_scrubber(&mut self, cx: &Context) {
        self.timers.set(cx, Duration::ZERO, Timer::Scrub);
    }

    fn schedule(&mut self, cx: &Context, image: &Image, timer: Timer) {
        let interval = match timer {
            Timer::Retention => period(cx.config().get(keys::LOG_RETENTION_CHECK_INTERVAL_MS)),
            Timer::Clean => period(cx.property(image, keys::LOG_CLEANER_BACKOFF_MS)),
            Timer::ExpireProducers => {
                period(cx.property(image, keys::PRODUCER_ID_EXPIRATION_CHECK_INTERVAL_MS).into())
            }
            Timer::Scrub if cx.config().get(keys::LOG_SCRUB_MAX_BYTES_PER_SECOND) > 0 => {
                scrubber::INTERVAL
            }
            Timer::Scrub | Timer::ResumeCleaner => return,
        };
        self.timers.set(cx, interval, timer);
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    /// `is_replaying` says whether a coordinator is loading a partition, which must not be
    /// compacted meanwhile.
    pub(crate) fn on_timer(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        is_replaying: impl Fn(&Partition) -> bool,
    ) {
        let Some(timer) = self.timers.pop_expired(cx) else { return };
        self.schedule(cx, image, timer);
        match timer {
            Timer::Retention => retention::enforce(cx, replicas),
            Timer::ExpireProducers => retention::expire_producers(cx, image, replicas),
            Timer::Clean => {
                self.cleaner.find_due_logs(cx, replicas);
                self.cleaner.clean_dirtiest(cx, image, replicas, is_replaying);
            }
            Timer::ResumeCleaner => {
                self.cleaner.resume();
                self.cleaner.clean_dirtiest(cx, image, replicas, is_replaying);
            }
            Timer::Scrub => self.scrubber.begin_interval(cx, replicas),
        }
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.cleaner.awaits(ticket)
            || self.scrubber.awaits(ticket)
            || self.scrubber.awaits_save(ticket)
    }

    pub(crate) fn on_stored(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        ticket: Ticket,
        outcome: StoreOutcome,
    ) {
        if self.scrubber.awaits(ticket) {
            self.scrubber.on_read(cx, image, replicas, outcome);
        } else if self.scrubber.awaits_save(ticket) {
            self.scrubber.on_saved(cx, &outcome);
        } else if let Some(pause) = self.cleaner.on_cleaned(cx, image, replicas, outcome) {
            self.timers.set(cx, pause, Timer::ResumeCleaner);
        }
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.cleaner.awaits_call(call)
    }

    pub(crate) fn on_response(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        (call, outcome): (CallId, CallOutcome),
        is_replaying: impl Fn(&Partition) -> bool,
    ) {
        self.cleaner.on_response(cx, image, replicas, (call, outcome), is_replaying);
    }

    pub(crate) fn scrub_gauges(&self, cx: &Context, replicas: &ReplicaManager) -> ScrubGauges {
        self.scrubber.gauges(cx, replicas)
    }

    pub(crate) fn check_timers(&self) {
        for timer in [Timer::Retention, Timer::Clean, Timer::ExpireProducers] {
            self.timers.check_periodic(timer);
        }
    }
}

#[cfg(test)]
mod tests;
