//! A follower keeps the committed records that its leader lacks, and reports them to the controller
//! (docs/internals/adr/0027).
//!
//! The leader has then lost records without knowing it, as on an old copy of its disk. Only an
//! election that an operator has allowed to lose records makes the follower give them up.

use super::{Call, ReplicaFetchers};
use crate::broker::context::{Alert, Context};
use crate::broker::io::Lane;
use crate::broker::log_ends;
use crate::broker::replica::ReplicaManager;
use klamm_log::partition::follower::Follower;
use klamm_metadata::controller::features::LOG_CONFLICTS;
use klamm_metadata::controller::{Conflict, Image, LogEnd};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::probe;
use klamm_protocol::time::Instant;
use std::time::Duration;

/// Reports are repeated, because the controller keeps them in memory only.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub(super) struct Conflicts {
    /// Each is valid for one leader epoch.
    reports: SortedMap<PartitionId, LogEnd>,
    next_report: Instant,
    /// Where logs have forked. In a later epoch, a compacted log may no longer show it.
    forks: SortedMap<PartitionId, Offset>,
}

impl Conflicts {
    pub(super) fn known_fork(&self, id: PartitionId, at: Offset) -> Option<Conflict> {
        (self.forks.get(&id) == Some(&at)).then_some(Conflict::Forked)
    }
}

/// Whether dropping the follower's records from `from` on would lose committed ones that no
/// operator has given up.
pub(super) fn would_lose_committed(
    cx: &Context,
    image: &Image,
    id: PartitionId,
    follower: &Follower,
    from: Offset,
) -> bool {
    let Some(state) = image.partition(id) else { return false };
    if from.max(follower.log.start()) >= follower.high_watermark() {
        return false;
    }
    // Kafka and older releases do not record which elections may lose records.
    let controller = cx.controller().and_then(|(id, _)| image.controllers().get(id));
    let leader = follower.leader.and_then(|leader| image.brokers().get(&leader));
    controller.is_none_or(|it| it.features.contains_key(LOG_CONFLICTS.0))
        && leader.is_some_and(|it| it.features.contains_key(LOG_CONFLICTS.0))
        && follower.log.epochs().at(follower.high_watermark().plus(-1)) >= Some(state.forced_epoch)
}

impl ReplicaFetchers {
    /// Leaves the follower's log as it is. The next fetch finds the conflict again, unless the
    /// controller has ended it.
    pub(super) fn keep_committed(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        id: PartitionId,
        from: Offset,
        conflict: Conflict,
    ) {
        let Some((follower, leader)) =
            replicas.follower(id).and_then(|follower| Some((follower, follower.leader?)))
        else {
            return;
        };
        let report = LogEnd {
            partition: id,
            broker: cx.me(),
            incarnation: cx.status().incarnation(),
            leader_epoch: follower.epoch,
            last_epoch: follower.log.epochs().latest().unwrap_or(LeaderEpoch(-1)),
            offset: follower.log.end(),
            defect: None,
            conflict: Some(conflict),
        };
        if conflict == Conflict::Forked {
            self.conflicts.forks.insert(id, from);
        }
        if self
            .conflicts
            .reports
            .insert(id, report)
            .is_none_or(|before| before.conflict != report.conflict)
        {
            probe!("a follower keeps committed records that its leader lacks");
            self.conflicts.next_report = cx.now();
            let message = describe(cx.me(), follower, leader, from, conflict);
            cx.error(message.clone());
            cx.set_alert(Alert::LogConflict, Some(message));
        }
        self.delay_partition(cx, leader, id);
    }

    pub(super) fn forget_conflict(&mut self, cx: &mut Context, id: PartitionId) {
        if self.conflicts.reports.remove(&id).is_none() {
            return;
        }
        let (me, count) = (cx.me(), self.conflicts.reports.len());
        let message = format!(
            "broker {me} keeps committed records of {count} partition(s) that their leaders lack; \
             its log names them"
        );
        cx.set_alert(Alert::LogConflict, (count > 0).then_some(message));
    }

    /// A conflict has no legacy encoding. A controller with `LOG_CONFLICTS` serves `ReportLogEnds`.
    pub(super) fn report_conflicts(&mut self, cx: &mut Context, image: &Image) {
        if self.conflicts.reports.is_empty()
            || cx.now() < self.conflicts.next_report
            || self.calls.is_in_flight(&Call::ReportConflicts)
            || !cx.controller_announces(image, LOG_CONFLICTS.0)
        {
            return;
        }
        self.conflicts.next_report = cx.now().after(REPORT_INTERVAL);
        let reports: Vec<LogEnd> = self.conflicts.reports.values().copied().collect();
        for request in log_ends::encode(&reports) {
            self.calls.send_to_controller(cx, Lane::Control, request, Call::ReportConflicts);
        }
    }
}

fn describe(
    me: BrokerId,
    follower: &Follower,
    leader: BrokerId,
    from: Offset,
    conflict: Conflict,
) -> String {
    let (name, high) = (follower.log.name(), follower.high_watermark());
    let consequence = match conflict {
        Conflict::LeaderIsBehind => "It asks to become the leader".to_owned(),
        Conflict::Forked => format!(
            "The leader has other records there, so this replica stays out of sync. Copy what you \
             need from its folder. `klamm cluster elect --unclean` for this partition then makes \
             it follow broker {leader}"
        ),
    };
    format!(
        "{name}: broker {me} keeps the committed offsets {from} to {high}, which leader broker \
         {leader} has lost. {consequence}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::fixture::{Fixture, ME, PEER, T0, controller_registration};
    use klamm_protocol::Request;

    #[test]
    fn a_conflict_is_reported_once_the_controller_has_announced_that_it_resolves_them() {
        let mut f = Fixture::hosting(&[PEER, ME], &[PEER, ME]);
        let mut fetchers = ReplicaFetchers::default();
        fetchers.keep_committed(&mut f.cx, &f.replicas, T0, Offset::ZERO, Conflict::Forked);
        let mut reported = |f: &mut Fixture| -> Vec<_> {
            fetchers.report_conflicts(&mut f.cx, &f.image);
            let conflict = |(_, request)| {
                let Request::ReportLogEnds(report) = request else { panic!("{request:?}") };
                log_ends::decode(&report)[0].conflict
            };
            f.calls().into_iter().map(conflict).collect()
        };
        assert_eq!(reported(&mut f), []);
        f.apply([controller_registration("kraft.version")]);
        assert_eq!(reported(&mut f), []);
        f.apply([controller_registration(LOG_CONFLICTS.0)]);
        assert_eq!(reported(&mut f), [Some(Conflict::Forked)]);
    }
}
