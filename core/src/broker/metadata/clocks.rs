//! Exchanges clock readings in the fetches of the metadata log, and keeps the time in that log for
//! the next start (docs/internals/adr/0028).

use super::MetadataManager;
use crate::broker::context::{Alert, Context, Jump, Phase};
use crate::broker::replica::ReplicaManager;
use klamm_config::keys::LOG_CLOCK_JUMP_PROBATION_MS;
use klamm_metadata::controller::{Record, record};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::fetch::{KlammClock, KlammSkew};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::metadata::NoOpRecord;
use std::time::Duration;

const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// The active controller appends a record when the last one is this old.
const RECORD_INTERVAL_MS: u64 = 10 * 60_000;
/// A smaller jump raises no alert, because every restart causes one.
const JUMP_REPORTED_MS: u64 = 3_600_000;
const SKEWS_MAX: usize = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct Clocks {
    next_review: Instant,
    /// The offset and the age of the last record about the jump that is on probation.
    recorded_jump: Option<(Offset, i64)>,
    /// The dedicated controllers with wrong clocks, as the active one reports them.
    /// `klamm cluster health` asks only brokers.
    skewed_controllers: Vec<KlammSkew>,
}

impl MetadataManager {
    /// What this node sends with a fetch of the metadata log, or with the response to one.
    pub(crate) fn clock_report(&self, cx: &Context) -> KlammClock {
        let mut skews = Vec::new();
        if self.is_active() && cx.time().confirmed().is_some() {
            let all = cx
                .time()
                .own_skew_ms()
                .map(|skew| (cx.me(), skew))
                .into_iter()
                .chain(cx.time().skews());
            let of_controllers = all.filter(|(node, _)| !self.image().brokers().contains_key(node));
            skews.extend(
                of_controllers
                    .take(SKEWS_MAX)
                    .map(|(node_id, skew_ms)| KlammSkew { node_id, skew_ms }),
            );
        }
        KlammClock {
            own_time: cx.own_clock().wall,
            cluster_time: cx.time().confirmed().unwrap_or_default(),
            skews,
        }
    }

    /// Takes the report in another node's fetch. Apache Kafka and older releases send an empty one.
    pub(crate) fn on_follower_clock(&self, cx: &mut Context, node: BrokerId, report: &KlammClock) {
        // A node that looks for the leader may ask itself, and its clock must not count twice.
        if node == cx.me() {
            return;
        }
        cx.time_mut().on_reading(node, report.own_time);
        if cx.time().confirmed().is_none() {
            cx.time_mut().adopt(report.cluster_time);
            cx.time_mut().compare_clocks(self.live_nodes());
        }
    }

    pub(super) fn on_leader_clock(
        &mut self,
        cx: &mut Context,
        leader: BrokerId,
        report: &KlammClock,
    ) {
        cx.time_mut().on_reading(leader, report.own_time);
        cx.time_mut().adopt(report.cluster_time);
        self.clocks.skewed_controllers = report.skews.iter().take(SKEWS_MAX).cloned().collect();
    }

    /// Takes the time of a batch that was fetched, or replayed at startup.
    pub(super) fn read_time(&self, cx: &mut Context, batch: &Batch) {
        let header = batch.header();
        cx.time_mut().on_metadata(header.max_timestamp, self.has_caught_up);
        if self.quorum.is_none()
            && !header.is_control()
            && header.records == 1
            && let Ok([(_, Record::NoOp(record))]) = record::read(batch).as_deref()
        {
            cx.time_mut().resume(Some(Jump {
                lead_ms: record.klamm_jump_ms,
                age_ms: record.klamm_jump_age_ms,
            }));
        }
    }

    /// Runs with the node's other work. It has no timer, because the time matters only when there
    /// is some.
    pub(crate) fn review_clocks(&mut self, cx: &mut Context, replicas: &mut ReplicaManager) {
        if cx.now() < self.clocks.next_review
            || !self.is_caught_up(cx)
            || cx.phase() == Phase::Stopping
        {
            return;
        }
        self.clocks.next_review = cx.now().after(REVIEW_INTERVAL);
        let (nodes, probation_ms) =
            (self.live_nodes(), cx.property(self.image(), LOG_CLOCK_JUMP_PROBATION_MS));
        if self.is_active() || cx.time().confirmed().is_none() {
            cx.time_mut().compare_clocks(nodes);
        }
        cx.time_mut().review(nodes, probation_ms);
        cx.set_alert(Alert::ClockSkew, self.describe_skews(cx));
        cx.set_alert(Alert::ClockJump, describe_jump(cx, probation_ms));
        self.record_time(cx, replicas);
    }

    fn record_time(&mut self, cx: &mut Context, replicas: &mut ReplicaManager) {
        let is_idle =
            cx.time().trusted().0.abs_diff(self.images.applied_time().0) > RECORD_INTERVAL_MS;
        if (self.is_jump_due(cx) || is_idle)
            && self.is_active()
            && self.applied() == self.end()
            && !replicas.storage().is_full(cx.quorum_config().dir)
        {
            let (klamm_jump_ms, klamm_jump_age_ms) =
                cx.time().jump().map_or((0, 0), |jump| (jump.lead_ms, jump.age_ms));
            self.clocks.recorded_jump = Some((self.end(), klamm_jump_age_ms));
            self.propose(
                cx,
                replicas,
                vec![Record::NoOp(NoOpRecord {
                    klamm_jump_ms,
                    klamm_jump_age_ms,
                    ..Default::default()
                })],
            );
        }
    }

    /// Whether a restart would lose too much of the probation: its last record is old, or a
    /// snapshot hides it.
    fn is_jump_due(&mut self, cx: &Context) -> bool {
        let Some(jump) = cx.time().jump() else {
            self.clocks.recorded_jump = None;
            return false;
        };
        let end = self.end();
        let (offset, age_ms) =
            *self.clocks.recorded_jump.get_or_insert((end.plus(-1), jump.age_ms));
        let is_hidden = self.snapshots.newest().is_some_and(|snapshot| snapshot.end > offset);
        jump.age_ms.abs_diff(age_ms) > RECORD_INTERVAL_MS
            || (is_hidden && jump.age_ms.unsigned_abs() > RECORD_INTERVAL_MS)
    }

    /// The number of voters and unfenced brokers.
    fn live_nodes(&self) -> usize {
        let voters = self
            .quorum()
            .into_iter()
            .flat_map(|quorum| quorum.voters().iter())
            .map(|voter| voter.id);
        let brokers = self
            .image()
            .brokers()
            .iter()
            .filter(|(_, broker)| !broker.is_fenced)
            .map(|(id, _)| *id);
        voters.chain(brokers).collect::<SortedSet<_>>().len()
    }

    fn describe_skews(&self, cx: &Context) -> Option<String> {
        let me = cx.me();
        if cx.time().confirmed().is_none() {
            let (node, skew) = cx.time().skews().next()?;
            let skew = describe_skew(skew);
            return Some(format!(
                "the clock of node {node} is {skew} that of node {me}; expiry is held back until \
                 the wrong one is corrected"
            ));
        }
        let controllers = if self.is_active() {
            self.clock_report(cx).skews
        } else {
            self.clocks.skewed_controllers.clone()
        };
        let others = controllers
            .into_iter()
            .filter(|it| it.node_id != me)
            .map(|it| (it.node_id, it.skew_ms));
        let own =
            cx.time().own_skew_ms().filter(|_| cx.time().jump().is_none()).map(|skew| (me, skew));
        let describe = |(node, skew)| {
            format!("the clock of node {node} is {} the cluster's time", describe_skew(skew))
        };
        let all: Vec<String> = own.into_iter().chain(others).map(describe).collect();
        (!all.is_empty()).then(|| format!("{}; correct it", all.join(", and ")))
    }
}

/// This node's clock has left the time that it last trusted, and no other node can tell which is
/// right.
fn describe_jump(cx: &Context, probation_ms: i64) -> Option<String> {
    let time = cx.time();
    let is_unsettled =
        time.jump().is_some() || (time.confirmed().is_none() && time.skews().next().is_none());
    let skew =
        time.own_skew_ms().filter(|skew| is_unsettled && skew.unsigned_abs() > JUMP_REPORTED_MS)?;
    let until = match time.jump() {
        Some(jump) => {
            format!("for another {}", describe_duration(probation_ms.saturating_sub(jump.age_ms)))
        }
        None => "until another node confirms it".to_owned(),
    };
    Some(format!(
        "the clock of node {} is {} the last trusted time, so expiry is held back {until}. If the \
         clock is right, {LOG_CLOCK_JUMP_PROBATION_MS}=0 ends the wait",
        cx.me(),
        describe_skew(skew)
    ))
}

fn describe_skew(ms: i64) -> String {
    format!("{} {}", describe_duration(ms), if ms > 0 { "ahead of" } else { "behind" })
}

fn describe_duration(ms: i64) -> String {
    let minutes = (ms.unsigned_abs() + 30_000) / 60_000;
    match minutes {
        0..120 => format!("{minutes} min"),
        120..2880 => format!("{} hours", (minutes + 30) / 60),
        _ => format!("{} days", (minutes + 720) / 1440),
    }
}
