//! Automatic leader elections: back to the preferred replica (`auto.leader.rebalance.enable`), and unclean ones once they are allowed
//! (`unclean.leader.election.enable`). Source: the periodic tasks of Kafka's `QuorumController`.

use super::{QuorumController, Timer};
use crate::broker::config::period;
use crate::broker::context::Context;
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::ReplicaManager;
use crate::controller::Plan;
use crate::{mutant, probe};
use std::time::Duration;

/// The delay before the next batch, if one proposal could not hold all elections.
const NEXT_BATCH: Duration = Duration::from_millis(10);

impl QuorumController {
    pub(super) fn start_elections(&mut self, cx: &Context) {
        if cx.config().auto_leader_rebalance {
            self.timers.reset(cx, period(cx.config().leader_imbalance_check_ms), Timer::ElectPreferredLeaders);
        }
        // The previous controller may have left a config change unapplied.
        self.timers.reset(cx, Duration::ZERO, Timer::ElectUncleanLeaders);
    }

    pub(super) fn elect_preferred_leaders(&mut self, cx: &mut Context, metadata: &mut MetadataManager, replicas: &mut ReplicaManager) {
        let Plan { records, response: has_more } = cx.planner(metadata.planned()).balance_leaders();
        if !records.is_empty() {
            probe!("leaders move back to their preferred replicas by themselves");
            metadata.propose(cx, replicas, records);
        }
        let delay = if has_more { NEXT_BATCH } else { period(cx.config().leader_imbalance_check_ms) };
        if !mutant!(BalancedOnce) {
            self.timers.reset(cx, delay, Timer::ElectPreferredLeaders);
        }
    }

    pub(super) fn elect_unclean_leaders(&mut self, cx: &mut Context, metadata: &mut MetadataManager, replicas: &mut ReplicaManager) {
        let Plan { records, response: has_more } = cx.planner(metadata.planned()).elect_unclean_leaders();
        if !records.is_empty() {
            probe!("a leaderless partition gets an unclean leader after a config change");
            metadata.propose(cx, replicas, records);
        }
        let delay = if has_more { NEXT_BATCH } else { period(cx.config().unclean_election_interval_ms) };
        self.timers.reset(cx, delay, Timer::ElectUncleanLeaders);
    }
}
