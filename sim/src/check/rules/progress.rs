//! An operation finishes in time whenever what it needs is healthy, also while other nodes are not.
//!
//! - **Recovery**: once the nodes have been healthy for a failover's time, or have had that long to
//!   do without one of them, it has succeeded.
//! - **Steadiness**: after a clean success, the next one neither fails nor is slow, unless a fault
//!   or a metadata change affects its partitions.

use crate::check::facts::node_of;
use crate::check::rule::Rule;
use crate::check::run::{Planned, ns};
use crate::workload::canary;
use crate::workload::operation::{Needs, Operation};
use crate::world::health::Outage;
use klamm_metadata::controller::image::Partition;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, PartitionIndex};
use std::time::Duration;

/// What the load of other clients may add to an operation.
const QUEUEING: Duration = Duration::from_secs(1);
/// An idle cluster must not be slow this many times in a row: that is no retransmission.
const SLOW_IN_A_ROW: u32 = 4;
/// After an outage, each canary must have this many clean successes.
const SUCCESSES: u32 = SLOW_IN_A_ROW + 1;

type Name = (&'static str, i32);

#[derive(Debug, Default)]
pub(crate) struct Progress {
    canaries: SortedMap<&'static str, Canary>,
    partitions: SortedMap<Name, Settling>,
}

#[derive(Debug, Default)]
struct Canary {
    /// When the last operation started, if it was a clean success.
    clean_since: Option<u64>,
    slow: u32,
    /// Operations that were checked for steadiness during the outage.
    steady: u32,
    /// The outage has left too few replicas for its last operation.
    is_impossible: bool,
}

/// A partition's last change, and when all its live replicas had applied it.
#[derive(Debug)]
struct Settling {
    state: Partition,
    offset: Offset,
    settled: Option<u64>,
}

impl Rule for Progress {
    fn on_tick(&mut self, facts: Planned<'_>) -> Verdict {
        let mut all = facts.operations.lock();
        self.canaries.retain(|name, _| all.contains_key(name));
        for (name, operations) in all.iter_mut() {
            for operation in operations.iter() {
                for partition in &operation.partitions {
                    self.watch(facts, *partition);
                }
                self.check(facts, name, operation).map_err(|what| format!("{name} {what}"))?;
            }
            operations.retain(|operation| operation.finished.is_none());
        }
        Ok(())
    }
}

impl Progress {
    /// Whether a canary still has to succeed after the outage.
    pub(crate) fn is_pending(&self, facts: Planned<'_>) -> bool {
        let is_done = |name| {
            self.canaries
                .get(name)
                .is_some_and(|canary| canary.steady >= SUCCESSES || canary.is_impossible)
        };
        facts.operations.lock().keys().any(|name| !is_done(name))
    }

    fn watch(&mut self, facts: Planned<'_>, name: Name) {
        let Some(state) = partition(facts, name) else { return };
        if self.partitions.get(&name).is_none_or(|known| known.state != *state) {
            let offset = facts.applied.values().copied().max().unwrap_or_default();
            self.partitions.insert(name, Settling { state: state.clone(), offset, settled: None });
        }
        let known = self.partitions.get_mut(&name).expect("it was just inserted");
        if known.settled.is_none()
            && needed(facts, state).all(|node| facts.applied.get(&node) >= Some(&known.offset))
        {
            known.settled = Some(facts.now);
        }
    }

    fn check(&mut self, facts: Planned<'_>, name: &'static str, operation: &Operation) -> Verdict {
        let ended = operation.finished.map_or(facts.now, |(at, _)| at);
        check_recovery(facts, operation, ended)?;
        let clean_since = self.canaries.entry(name).or_default().clean_since;
        let is_steady =
            clean_since.is_some_and(|since| self.is_undisturbed(facts, operation, since));
        let canary = self.canaries.get_mut(name).expect("it was just inserted");
        let took = Duration::from_nanos(ended - operation.started);
        canary.is_impossible = !is_possible(facts, operation);
        if is_steady {
            if let Some(why) = &operation.failure {
                return Err(format!("failed without a cause: {why}"));
            }
            if took > operation.requests * facts.bounds.slack + QUEUEING {
                return Err(format!("is stalled without a cause [for {took:?}]"));
            }
        }
        let Some((_, node)) = operation.finished else { return Ok(()) };
        let bound = operation.requests * facts.bounds.request;
        canary.slow =
            if is_steady && facts.health.is_idle() && took > bound { canary.slow + 1 } else { 0 };
        canary.steady += u32::from(
            is_steady && facts.health.outage().is_some_and(|(since, _)| since < operation.started),
        );
        // A broker that is cut off from the others still serves what needs only a leader.
        canary.steady += u32::from(facts.health.victim() == Some(node));
        let leader = operation
            .partitions
            .first()
            .map(|name| partition(facts, *name).and_then(|state| state.leader.map(node_of)));
        let is_clean =
            operation.failure.is_none() && leader.is_none_or(|leader| leader == Some(node));
        canary.clean_since = is_clean.then_some(operation.started);
        if canary.slow >= SLOW_IN_A_ROW {
            Err(format!("is slow on an idle cluster [{took:?}, expected at most {bound:?}]"))
        } else {
            Ok(())
        }
    }

    /// Whether nothing has happened since then that may delay or fail the operation.
    fn is_undisturbed(&self, facts: Planned<'_>, operation: &Operation, since: u64) -> bool {
        let since = since.saturating_sub(ns(facts.bounds.slack));
        let outage = facts.health.outage();
        let is_undisturbed = |name| {
            let Some(Settling { state, settled, .. }) = self.partitions.get(name) else {
                return false;
            };
            let is_cut = |outage: Outage| {
                state.isr.iter().any(|it| {
                    state
                        .leader
                        .is_some_and(|leader| outage.separates(node_of(leader), node_of(*it)))
                })
            };
            let is_healthy = !facts.health.is_affected(needed(facts, state), since)
                && outage.is_none_or(|(_, outage)| !is_cut(outage));
            is_healthy && settled.is_some_and(|at| at < since) && facts.directories_changed < since
        };
        let has_controller = || {
            let brokers = facts.plan.brokers().filter(|node| facts.health.victim() != Some(*node));
            !facts.is_controller_affected(since) && !facts.health.is_affected(brokers, since)
        };
        let is_undisturbed = operation.partitions.iter().all(is_undisturbed)
            && (operation.needs != Needs::Controller || has_controller());
        is_undisturbed
            && outage.is_none_or(|(began, _)| began < since)
            && is_possible(facts, operation)
    }
}

fn check_recovery(facts: Planned<'_>, operation: &Operation, ended: u64) -> Verdict {
    let others = facts.plan.nodes().filter(|node| facts.health.victim() != Some(*node));
    let outage = facts.health.outage();
    let since = operation
        .started
        .max(facts.health.affected_until(others))
        .max(outage.map_or(0, |(began, _)| began));
    let is_cut = matches!(outage, Some((_, Outage::Cut(..))));
    let mut bound =
        facts.bounds.failover() + if is_cut { facts.bounds.isr_shrink() } else { Duration::ZERO };
    // The node responds, so no request of a writer has to time out.
    if let Some((began, Outage::Disk { node, disk, fault })) = outage
        && matches!(
            (operation.needs, &operation.partitions[..]),
            (Needs::Replication, [(canary::TOPIC, 0)])
        )
    {
        let needs_election = disk == 0
            && facts.controller.is_none_or(|active| active.node == node || active.elected > began);
        bound = facts.bounds.demotion(|timeout| fault.noticed_after(timeout), needs_election)
            + QUEUEING;
    }
    if ended.saturating_sub(since) <= ns(bound) || !is_possible(facts, operation) {
        return Ok(());
    }
    let cause = outage.map_or("the last fault ended".to_owned(), |(_, outage)| outage.describe());
    Err(format!(
        "has not succeeded [{bound:?}] after {cause}: {}",
        operation.failure.as_deref().unwrap_or("no response")
    ))
}

/// Whether enough replicas are left for it in the outage, if there is one.
fn is_possible(facts: Planned<'_>, operation: &Operation) -> bool {
    let Some((_, outage)) = facts.health.outage() else { return true };
    let has_enough = |name: &Name| {
        let Some(state) = partition(facts, *name) else { return true };
        let reachable = match state.leader.map(node_of).filter(|_| outage.victim().is_none()) {
            Some(leader) => {
                state.replicas.iter().filter(|it| !outage.separates(leader, node_of(**it))).count()
            }
            None => needed(facts, state).count(),
        };
        reachable
            >= if operation.needs == Needs::Leader {
                1
            } else {
                state.replicas.len().min(facts.plan.min_isr as usize)
            }
    };
    let leaders: Vec<u32> = operation
        .partitions
        .iter()
        .filter_map(|name| partition(facts, *name)?.leader.map(node_of))
        .collect();
    let are_apart = matches!(outage, Outage::Cut(..))
        && matches!(leaders[..], [one, other] if outage.separates(one, other));
    let has_brokers = facts.plan.brokers().any(|node| outage.victim() != Some(node));
    operation.partitions.iter().all(has_enough) && has_brokers && !are_apart
}

fn partition<'a>(facts: Planned<'a>, (topic, index): Name) -> Option<&'a Partition> {
    facts.image.topic(topic)?.partitions.get(&PartitionIndex(index))
}

/// The replicas, without the one that the outage has taken.
fn needed(facts: Planned<'_>, state: &Partition) -> impl Iterator<Item = u32> {
    let victim = facts.health.victim();
    state.replicas.iter().map(|id| node_of(*id)).filter(move |node| victim != Some(*node))
}
