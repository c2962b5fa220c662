//! In an outage, `broker.session.timeout.ms`, `replica.lag.time.max.ms` and
//! `replica.fetch.unreachable.timeout.ms` act neither early nor late.

use crate::check::facts::node_of;
use crate::check::rule::Rule;
use crate::check::run::Planned;
use crate::plan::bounds::REQUEST_TIMEOUT;
use crate::workload::canary;
use crate::world::health::Outage;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::{BrokerId, PartitionIndex};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The controller notices a crash by the closed connection, without waiting for the session.
const CRASH_NOTICED: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Timeouts {
    has_acted: bool,
    /// The controller that was active when the outage began.
    controller: Option<u32>,
}

impl Rule for Timeouts {
    fn on_tick(&mut self, facts: Planned<'_>) -> Verdict {
        let Some((began, outage)) = facts.health.outage().filter(|_| !self.has_acted) else {
            self.controller = facts.controller.map(|active| active.node);
            return Ok(());
        };
        let (what, expected, has_acted) = match outage {
            // Its phase checks the demotion.
            Outage::Disk { .. } => return Ok(()),
            Outage::Cut(leader, follower) => {
                ("the ISR shrink", shrink_time(facts), !are_in_sync(facts, leader, follower))
            }
            Outage::Unreachable(node) => {
                ("the leader change", handover_time(facts), leader(facts) != Some(node))
            }
            Outage::Crash(node)
            | Outage::CrashWhileJoining(node)
            | Outage::PowerLoss(node)
            | Outage::Pause(node)
            | Outage::Isolation(node) => {
                let is_gone = !facts.image.is_active(BrokerId(node.cast_signed()));
                ("the fencing", fencing_time(facts, outage, self.controller == Some(node)), is_gone)
            }
        };
        self.has_acted = has_acted;
        let took = facts.since(began);
        let cause = outage.describe();
        if has_acted && took < *expected.start() {
            return Err(format!(
                "{what} was early after {cause} [{took:?}, expected {expected:?}]"
            ));
        }
        if !has_acted && took > *expected.end() {
            Err(format!("{what} is late after {cause} [expected {expected:?}]"))
        } else {
            Ok(())
        }
    }
}

impl Timeouts {
    pub(crate) fn is_pending(&self) -> bool {
        !self.has_acted
    }
}

fn fencing_time(
    facts: Planned<'_>,
    outage: Outage,
    was_controller: bool,
) -> RangeInclusive<Duration> {
    let bounds = facts.bounds;
    let late = 2 * bounds.slack + if was_controller { bounds.election } else { Duration::ZERO };
    match outage {
        Outage::Crash(_) => Duration::ZERO..=CRASH_NOTICED + late,
        // The last heartbeat may be an interval old. A new controller knows sooner that its
        // predecessor is gone.
        Outage::Pause(_) | Outage::Isolation(_) if !was_controller => {
            bounds.session.mul_f64(0.7).saturating_sub(bounds.slack)
                ..=bounds.session.mul_f64(1.06) + late
        }
        Outage::CrashWhileJoining(_)
        | Outage::PowerLoss(_)
        | Outage::Pause(_)
        | Outage::Isolation(_)
        | Outage::Unreachable(_)
        | Outage::Cut(..)
        | Outage::Disk { .. } => Duration::ZERO..=bounds.session.mul_f64(1.06) + late,
    }
}

/// The follower's last fetch may be as old as it waits for data.
fn shrink_time(facts: Planned<'_>) -> RangeInclusive<Duration> {
    facts.bounds.lag.mul_f64(0.94).saturating_sub(Duration::from_millis(500) + facts.bounds.slack)
        ..=facts.bounds.isr_shrink()
}

/// Two fetches must time out.
fn handover_time(facts: Planned<'_>) -> RangeInclusive<Duration> {
    REQUEST_TIMEOUT..=2 * (REQUEST_TIMEOUT + Duration::from_secs(1) + facts.bounds.slack)
}

fn leader(facts: Planned<'_>) -> Option<u32> {
    facts.image.topic(canary::TOPIC)?.partitions.get(&PartitionIndex(0))?.leader.map(node_of)
}

/// Whether both are in the ISR of the partition that a canary writes with acks=all.
fn are_in_sync(facts: Planned<'_>, leader: u32, follower: u32) -> bool {
    let state =
        facts.image.topic(canary::TOPIC).and_then(|topic| topic.partitions.get(&PartitionIndex(0)));
    state.is_some_and(|state| {
        [leader, follower]
            .iter()
            .all(|node| state.isr.iter().any(|member| node_of(*member) == *node))
    })
}
