//! Each election, fencing, ISR shrink and leader change follows a fault or an operator's action
//! that affects it.
//!
//! Rebalances are covered by `progress`: one without a cause fails a canary's operation.

use crate::check::Facts;
use crate::check::facts::{node_of, partitions};
use crate::check::rule::{Node, Rule};
use crate::check::run::{Leadership, Planned, ns};
use crate::plan::bounds::REQUEST_TIMEOUT;
use crate::world::health::Outage;
use klamm_explore::show;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::directory::UNASSIGNED;
use klamm_metadata::controller::image::Partition;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::BrokerId;
use klamm_protocol::id::PartitionId;
use std::time::Duration;

const TWO_LONG_POLLS: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Causes {
    /// The active controller after the previous event.
    controller: Option<Leadership>,
    /// When each replica of a new partition got its directory, if the nodes may pass for Kafka. It
    /// fetches only once it has learned that, and Kafka 3.9 holds a commit back for one long poll.
    /// With the long poll of the leader, that is the shortest lag time.
    assigned: SortedMap<(PartitionId, BrokerId), u64>,
}

impl Rule for Causes {
    fn after_event(&mut self, node: Node<'_>) -> Verdict {
        let Some(facts) = node.facts.planned() else { return Ok(()) };
        let previous = std::mem::replace(&mut self.controller, facts.controller);
        let deposed =
            previous.filter(|it| facts.controller.is_some_and(|now| now.epoch != it.epoch));
        let Some(previous) = deposed else { return Ok(()) };
        // Nodes that a fault has left behind keep starting elections for a while.
        let since =
            previous.last_seen.saturating_sub(ns(2 * facts.bounds.quorum_fetch + REQUEST_TIMEOUT));
        if previous.elected >= since || facts.is_quorum_affected(previous.node, since) {
            return Ok(());
        }
        Err(format!(
            "the active controller {} was deposed, although it and a majority of the voters were \
             healthy",
            previous.node
        ))
    }

    fn on_metadata(&mut self, facts: &Facts, before: &Image) -> Verdict {
        let Some(facts) = facts.planned() else { return Ok(()) };
        let is_fenced = |id: &&BrokerId| before.is_active(**id) && !facts.image.is_active(**id);
        if let Some(id) =
            facts.image.brokers().keys().filter(is_fenced).find(|id| !may_be_fenced(facts, **id))
        {
            return Err(format!(
                "broker {id} was fenced, although it and the controller were healthy"
            ));
        }
        for (topic, id, after) in partitions(facts.image.changed_topics(before)) {
            let Some(former) = before.partition(id) else { continue };
            let is_assigned = |member: &&BrokerId| {
                former.directory(**member) == Some(UNASSIGNED)
                    && after.directory(**member) != Some(UNASSIGNED)
            };
            let assigned =
                former.isr.iter().filter(is_assigned).filter(|_| facts.plan.kafka.is_some());
            self.assigned.extend(assigned.map(|member| ((id, *member), facts.now)));
            let since = facts.ago(TWO_LONG_POLLS + facts.bounds.slack);
            let is_starting =
                |member| self.assigned.get(&(id, member)).is_some_and(|at| *at >= since);
            explain(facts, former, after, is_starting).map_err(|what| {
                format!("{topic}-{}: {what} {}", id.index, show::partition(after))
            })?;
        }
        Ok(())
    }
}

fn may_be_fenced(facts: Planned<'_>, broker: BrokerId) -> bool {
    // A heartbeat that was lost in a fault is given up after the request timeout.
    let since = facts.ago(facts.bounds.session + REQUEST_TIMEOUT + facts.bounds.slack);
    // A controller that has failed permanently fences no broker, and every broker must find its
    // successor in time.
    let is_failover = matches!(
        facts.health.outage(),
        Some((
            _,
            Outage::Crash(_) | Outage::PowerLoss(_) | Outage::Pause(_) | Outage::Isolation(_)
        ))
    ) && !facts
        .health
        .is_affected(facts.plan.nodes().filter(|node| facts.health.victim() != Some(*node)), since);
    facts.health.is_affected([node_of(broker)], since)
        || (facts.is_controller_affected(since) && !is_failover)
}

fn explain(
    facts: Planned<'_>,
    before: &Partition,
    after: &Partition,
    is_starting: impl Fn(BrokerId) -> bool,
) -> Verdict {
    let is_reassigned = before.replicas != after.replicas || before.is_reassigning();
    let Some(leader) =
        before.leader.filter(|leader| !is_reassigned && !may_be_fenced(facts, *leader))
    else {
        return Ok(());
    };
    if after.leader != before.leader && after.leader.as_ref() != after.replicas.first() {
        return Err(format!(
            "leader {leader} was replaced by a replica that is not the preferred one, although it \
             was healthy"
        ));
    }
    let since = facts.ago(facts.bounds.isr_shrink() + REQUEST_TIMEOUT);
    // Under load, small fetches and throttles keep a follower from catching up.
    let is_overloaded = !facts.health.is_idle()
        && (facts.plan.fetchers.is_some() || facts.plan.throttle.is_some() || !facts.plan.is_light);
    let may_lag = |member: BrokerId| {
        let is_cut = facts.health.outage().is_some_and(|(_, outage): (_, Outage)| {
            outage.separates(node_of(leader), node_of(member))
        });
        let is_affected = facts.health.is_affected([leader, member].map(node_of), since)
            || facts.is_controller_affected(since);
        is_cut
            || is_affected
            || is_overloaded
            || is_starting(member)
            || facts.directories_changed >= since
    };
    match before.isr.iter().find(|member| {
        !after.isr.contains(member) && !may_be_fenced(facts, **member) && !may_lag(**member)
    }) {
        Some(member) => {
            Err(format!("broker {member} left the ISR, although it and its leader were healthy"))
        }
        None => Ok(()),
    }
}
