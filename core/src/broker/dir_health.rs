//! `DirHealthMonitor`: judges the log directories, and reports those that are stalled, slow or full
//! to the active controller (docs/internals/adr/0020). The report also lists the leaders that this
//! broker cannot reach.
//!
//! ```text
//!   Healthy ──► Stalled, Slow or Full ◄──► Probation ──► Healthy
//! ```

use super::config::ms;
use super::context::{CallOutcome, Calls, Context, Deadline, Phase, Verdict};
use super::health_reports;
use super::io::Lane;
use super::legacy;
use super::metadata::MetadataManager;
use super::replica::ReplicaManager;
use klamm_config::keys;
use klamm_metadata::controller::{DirCondition, DirReport, HealthReport, Image, SLOWER_BY};
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, CallId, DirId};
use klamm_protocol::time::Instant;
use klamm_protocol::{guard, mutant, probe};
use std::time::Duration;

/// The probation grows up to this many times `log.dir.probation.ms`. Relapses are forgotten after
/// as long.
const BACKOFF_MAX: u32 = 16;
/// How long a controller that does not know the report is left alone.
const UNSUPPORTED_RETRY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Default)]
struct Health {
    report: DirReport,
    /// The length of its probation, in multiples of `log.dir.probation.ms`. 0 if it has not been
    /// impaired lately.
    backoff: u32,
    last_impaired: Instant,
}

impl Health {
    fn update(&mut self, now: Instant, observed: DirReport, probation: Duration) {
        let recovered_for = now.since(self.last_impaired);
        if !observed.condition.is_impaired() {
            let is_on_probation = self.report.condition != DirCondition::Healthy
                && recovered_for < probation * self.backoff;
            self.report = DirReport {
                condition: if is_on_probation {
                    DirCondition::Probation
                } else {
                    DirCondition::Healthy
                },
                ..observed
            };
            return;
        }
        if !self.report.condition.is_impaired() {
            let is_forgotten = recovered_for >= probation * (self.backoff + BACKOFF_MAX);
            self.backoff = if is_forgotten { 1 } else { (2 * self.backoff).clamp(1, BACKOFF_MAX) };
        }
        (self.report, self.last_impaired) = (observed, now);
    }
}

#[derive(Clone, Debug)]
pub(crate) struct DirHealthMonitor {
    dirs: Vec<Health>,
    /// The controller may hold a report that is not empty.
    has_reported: bool,
    /// The controller that has rejected a report, and when.
    unsupported: Option<(BrokerId, Instant)>,
    calls: Calls<()>,
}

impl DirHealthMonitor {
    pub(crate) fn new(cx: &Context) -> Self {
        Self {
            dirs: vec![Health::default(); cx.config().dirs.len()],
            has_reported: false,
            unsupported: None,
            calls: Calls::default(),
        }
    }

    pub(crate) fn report_of(&self, dir: DirId) -> DirReport {
        self.dirs[usize::from(dir.0)].report
    }

    pub(crate) fn deadline(cx: &Context) -> Deadline {
        cx.disks().next_check().map(|at| (at, "log directory health check"))
    }

    pub(crate) fn on_timer(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &ReplicaManager,
        unreachable: Vec<BrokerId>,
    ) {
        let (now, image) = (cx.now(), metadata.image());
        let [stall_timeout, slow_threshold, probation] = [
            keys::LOG_DIR_STALL_TIMEOUT_MS,
            keys::LOG_DIR_SLOW_THRESHOLD_MS,
            keys::LOG_DIR_PROBATION_MS,
        ]
        .map(|key| ms(cx.property(image, key).into()));
        cx.disks_mut().check(now, stall_timeout, slow_threshold);
        self.update_dirs(cx, replicas, probation);
        // A directory that is not slow yet shows the controller that its peers are not much slower.
        let is_notable = |dir: &DirReport| {
            dir.condition != DirCondition::Healthy || dir.wait * SLOWER_BY >= slow_threshold
        };
        // Directories may share a disk, so an idle one is no proof of a faster one.
        let longest = self.dirs.iter().map(|health| health.report.wait).max().unwrap_or_default();
        let reported = |dir| match self.report_of(dir) {
            report if cx.disks().verdict(dir).is_idle && !report.condition.is_impaired() => {
                DirReport { wait: longest, ..report }
            }
            report => report,
        };
        let dirs: Vec<_> = replicas
            .storage()
            .dirs()
            .map(|dir| (cx.dir(dir).id, reported(dir)))
            .filter(|(_, dir)| is_notable(dir))
            .collect();
        if !dirs.is_empty() || self.has_reported {
            cx.disks_mut().schedule_check(now);
        }
        let demotes = cx.property(image, keys::LOG_DIR_DEMOTION_ENABLE);
        if !guard!(DemotionMissing, demotes) {
            self.has_reported = false;
            return;
        }
        let is_behind = cx.is_metadata_stalled();
        let report = HealthReport {
            broker: cx.me(),
            incarnation: cx.status().incarnation(),
            dirs,
            unreachable,
            wants_leaders: is_behind,
        };
        self.send(cx, image, &report);
        if is_behind {
            metadata.hand_over(cx, replicas);
        }
    }

    fn update_dirs(&mut self, cx: &mut Context, replicas: &ReplicaManager, probation: Duration) {
        let now = cx.now();
        let of_metadata = cx.disks().verdict(cx.quorum_config().dir);
        for dir in replicas.storage().dirs() {
            let health = &mut self.dirs[usize::from(dir.0)];
            let before = health.report.condition;
            if replicas.storage().is_online(dir) {
                health.update(
                    now,
                    observe(cx.disks().verdict(dir), of_metadata, replicas.storage().is_full(dir)),
                    probation,
                );
                if health.report.condition != before {
                    log_change(cx, dir, health.report, probation * health.backoff);
                }
            } else {
                *health = Health::default();
            }
        }
    }

    fn send(&mut self, cx: &mut Context, image: &Image, report: &HealthReport) {
        let is_unsupported = |(id, at)| {
            cx.controller().is_some_and(|(active, _)| *active == id)
                && cx.now().since(at) < UNSUPPORTED_RETRY
        };
        if cx.phase() != Phase::Running
            || image.brokers().len() < 2
            || self.unsupported.is_some_and(is_unsupported)
        {
            return self.has_reported = false;
        }
        let is_empty = report.dirs.is_empty() && report.unreachable.is_empty();
        if self.calls.is_empty() && (self.has_reported || !is_empty) {
            self.has_reported = !is_empty;
            let request = legacy::for_controller(cx, image, health_reports::encode(report));
            self.calls.send_to_controller(cx, Lane::Control, request, ());
        }
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(crate) fn on_response(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        call: CallId,
        outcome: CallOutcome,
    ) {
        self.calls.take(call);
        let outcome = outcome.map(|response| legacy::upgrade_response(image, response));
        let Ok(Response::ReportHealth(response)) = outcome else { return };
        if response.error_code != ErrorCode::NONE {
            self.unsupported = cx.controller().map(|(id, _)| (*id, cx.now()));
            return;
        }
        mutant!(DemotedLeaderStays, return);
        for (id, current) in response.leaders.iter().map(health_reports::decode_leader) {
            replicas.on_leader_ahead_of_metadata(cx, image, id, current);
        }
    }
}

/// Without its metadata log a broker cannot follow leader changes, so all its directories count as
/// stalled.
fn observe(own: Verdict, of_metadata: Verdict, is_full: bool) -> DirReport {
    let verdict = if of_metadata.is_stalled && !own.is_stalled { of_metadata } else { own };
    let conditions = [
        (verdict.is_stalled, DirCondition::Stalled),
        (is_full, DirCondition::Full),
        (verdict.is_slow, DirCondition::Slow),
    ];
    DirReport {
        condition: conditions
            .iter()
            .find(|(holds, _)| *holds)
            .map_or(DirCondition::Healthy, |(_, it)| *it),
        wait: verdict.wait,
    }
}

fn log_change(cx: &mut Context, dir: DirId, report: DirReport, probation: Duration) {
    let (path, wait) = (&cx.dir(dir).path, report.wait.as_millis());
    match report.condition {
        DirCondition::Stalled if !cx.disks().verdict(dir).is_stalled => {
            cx.warn(format!(
                "log directory {path} counts as stalled, because the directory of the metadata \
                 log is"
            ));
        }
        DirCondition::Stalled => {
            probe!("a log directory is stalled");
            cx.error(format!(
                "log directory {path} is stalled: no progress for {wait} ms \
                 (log.dir.stall.timeout.ms). Check its disk"
            ));
        }
        DirCondition::Slow => {
            probe!("a log directory is slow");
            cx.warn(format!(
                "log directory {path} is slow: writes often wait for {wait} ms \
                 (log.dir.slow.threshold.ms). Check its disk"
            ));
        }
        // The free space check logs it.
        DirCondition::Full => {}
        DirCondition::Probation => {
            cx.info(format!(
                "log directory {path} has recovered; it is on probation for {} ms \
                 (log.dir.probation.ms)",
                probation.as_millis()
            ));
        }
        DirCondition::Healthy => cx.info(format!("log directory {path} is healthy again")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::fixture::at_ms;

    #[test]
    fn the_probation_doubles_with_each_relapse_until_they_are_forgotten() {
        let (mut health, mut now) = (Health::default(), 0);
        let mut probation_after = |healthy_seconds: u64| {
            let mut observe = |now: u64, condition| {
                health.update(
                    at_ms(now * 1_000),
                    DirReport { condition, wait: Duration::ZERO },
                    Duration::from_secs(10),
                );
                health.report.condition
            };
            now += healthy_seconds;
            observe(now, DirCondition::Stalled);
            let seconds = (1..)
                .find(|seconds| {
                    observe(now + seconds, DirCondition::Healthy) != DirCondition::Probation
                })
                .unwrap();
            now += seconds;
            seconds
        };
        assert_eq!(
            [0, 1, 159, 1, 1, 1, 160].map(&mut probation_after),
            [10, 20, 40, 80, 160, 160, 10]
        );
    }
}
