//! Automatic leader elections: back to the preferred replica (`auto.leader.rebalance.enable`), and
//! unclean ones once they are allowed (`unclean.leader.election.enable`) or the replicas have
//! reported their log ends. Source: the periodic tasks of Kafka's `QuorumController`.

use super::{QuorumController, Timer};
use crate::broker::config::period;
use crate::broker::context::Context;
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::ReplicaManager;
use klamm_config::keys;
use klamm_metadata::controller::{LogEnd, Plan, Record};
use klamm_protocol::{guard, probe};
use std::time::Duration;

/// The delay before the next batch, if one proposal could not hold all elections.
const NEXT_BATCH: Duration = Duration::from_millis(10);

impl QuorumController {
    /// The response carries nothing. Brokers repeat their reports until their metadata shows a
    /// leader.
    pub(crate) fn handle_log_ends(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        reports: &[LogEnd],
    ) {
        if self.sessions.is_none() {
            return;
        }
        let Plan { records, response: elected } =
            self.log_ends.report(&cx.planner(metadata.planned()), reports);
        for LogEnd { partition, broker, offset, conflict, .. } in elected {
            probe!("the replica with the longest log is elected");
            let topic =
                metadata.planned().topic_by_id(partition.topic).map_or("", |topic| &topic.name);
            let why = match conflict {
                Some(_) => "the leader lacks committed records",
                None if metadata
                    .planned()
                    .partition(partition)
                    .is_some_and(|state| state.elr.contains(&broker)) =>
                {
                    probe!("the logs of two eligible replicas are compared");
                    continue;
                }
                None => "no replica is in the ISR or ELR",
            };
            cx.warn(format!(
                "{topic}-{}: {why}; electing broker {broker}, which has the most complete log \
                 (end offset {offset})",
                partition.index
            ));
        }
        if !records.is_empty() {
            metadata.propose(cx, replicas, records);
        }
    }

    pub(super) fn start_elections(&mut self, cx: &Context) {
        if cx.config().get(keys::AUTO_LEADER_REBALANCE_ENABLE) {
            self.timers.reset(cx, imbalance_check_interval(cx), Timer::ElectPreferredLeaders);
        }
        // The previous controller may have left a config change unapplied.
        self.timers.reset(cx, Duration::ZERO, Timer::ElectUncleanLeaders);
    }

    /// Proposes the preferred elections of `PlannedChange::Balance`, and schedules the next ones.
    pub(super) fn finish_balancing(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        records: Vec<Record>,
        has_more: bool,
    ) {
        let has_more = has_more && !records.is_empty();
        if !records.is_empty() {
            probe!("leaders move back to their preferred replicas by themselves");
            metadata.propose(cx, replicas, records);
        }
        let delay = if has_more { NEXT_BATCH } else { imbalance_check_interval(cx) };
        guard!(BalancedOnce, self.timers.reset(cx, delay, Timer::ElectPreferredLeaders));
    }

    pub(super) fn elect_unclean_leaders(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
    ) {
        let Plan { records, response: has_more } =
            cx.planner(metadata.planned()).elect_unclean_leaders();
        if !records.is_empty() {
            probe!("a leaderless partition gets an unclean leader after a config change");
            metadata.propose(cx, replicas, records);
        }
        let delay = if has_more {
            NEXT_BATCH
        } else {
            period(cx.config().get(keys::UNCLEAN_LEADER_ELECTION_INTERVAL_MS))
        };
        self.timers.reset(cx, delay, Timer::ElectUncleanLeaders);
    }
}

fn imbalance_check_interval(cx: &Context) -> Duration {
    period(cx.config().get(keys::LEADER_IMBALANCE_CHECK_INTERVAL_SECONDS).saturating_mul(1000))
}
