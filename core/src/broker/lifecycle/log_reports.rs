//! While a local partition has no leader, the broker reports where its log ends, so that the
//! controller can elect the longest one.

use super::{Call, Lifecycle, Timer};
use crate::broker::config::period;
use crate::broker::context::{Context, Phase};
use crate::broker::io::Lane;
use crate::broker::replica::ReplicaManager;
use crate::broker::{legacy, log_ends};
use klamm_config::keys;
use klamm_log::partition::{Loss, Partition, Role};
use klamm_metadata::controller::{Image, LogDefect, LogEnd};
use klamm_protocol::id::{LeaderEpoch, Offset};
use std::time::Duration;

/// Metadata changes within this time share one report.
const DELAY: Duration = Duration::from_millis(100);

impl Lifecycle {
    pub(super) fn report_log_ends_soon(&mut self, cx: &Context, image: &Image) {
        if !image.leaderless().is_empty() && !std::mem::replace(&mut self.is_report_due, true) {
            self.timers.reset(cx, DELAY, Timer::ReportLogEnds);
        }
    }

    /// Reports are repeated, because the controller keeps them in memory only.
    pub(super) fn report_log_ends(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &ReplicaManager,
    ) {
        self.is_report_due = false;
        let replicated = image
            .leaderless()
            .iter()
            .filter(|id| image.partition(**id).is_some_and(|state| state.replicas.len() > 1));
        let local: Vec<&Partition> = replicated.filter_map(|id| replicas.get(*id)).collect();
        if local.is_empty() {
            return;
        }
        self.timers.reset(
            cx,
            period(cx.config().get(keys::BROKER_HEARTBEAT_INTERVAL_MS).into()),
            Timer::ReportLogEnds,
        );
        if cx.phase() != Phase::Running || self.calls.is_in_flight(&Call::ReportLogEnds) {
            return;
        }
        let report = |partition: &&Partition| {
            let (last_epoch, offset, is_corrupt) = match &partition.role {
                Role::Follower(follower) => {
                    let log = &follower.log;
                    (log.epochs().latest(), log.end(), partition.has_corruption())
                }
                Role::Offline { loss: Loss::Log | Loss::Replaceable, .. } => {
                    (None, Offset::UNKNOWN, !partition.has_read_error())
                }
                Role::Offline { loss: Loss::Directory, .. } => (None, Offset::UNKNOWN, false),
                Role::Opening | Role::Leader(_) | Role::Offline { .. } => return None,
            };
            let dropped = replicas
                .storage()
                .first_dropped(partition.log)
                .filter(|_| replicas.is_repaired(partition.id));
            // The high watermark comes from a checkpoint, which may be old or lost.
            let repaired = dropped.map(|first| LogDefect::Repaired {
                min_end: partition.high_watermark().max(Offset(first.0.saturating_add(1))),
            });
            Some(LogEnd {
                partition: partition.id,
                broker: cx.me(),
                incarnation: cx.status().incarnation(),
                leader_epoch: image.partition(partition.id)?.leader_epoch,
                last_epoch: last_epoch.unwrap_or(LeaderEpoch(-1)),
                offset,
                defect: repaired.or(is_corrupt.then_some(LogDefect::Corrupt)),
                conflict: None,
            })
        };
        let reports: Vec<LogEnd> = local.iter().filter_map(report).collect();
        for request in log_ends::encode(&reports) {
            let request = legacy::for_controller(cx, image, request);
            self.calls.send_to_controller(cx, Lane::Control, request, Call::ReportLogEnds);
        }
    }
}
