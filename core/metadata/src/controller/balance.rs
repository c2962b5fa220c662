//! Periodic elections: moving leadership back to preferred replicas, and unclean elections for
//! leaderless partitions where allowed.
//!
//! Source: Kafka's `ReplicationControlManager`.

use super::change::{Election, Target};
use super::demotion::Demotions;
use super::draft::Draft;
use super::plan::{Plan, Planner};
use klamm_protocol::id::BrokerId;
use klamm_protocol::id::PartitionId;

/// The maximum number of elections in one plan (Kafka's `MAX_ELECTIONS_PER_IMBALANCE`). The rest
/// wait for the next plan, which keeps batches small.
const ELECTIONS_MAX: usize = 1000;

impl Planner<'_> {
    /// Elects eligible preferred replicas that are not the leader, up to a limit. Returns whether
    /// more may remain. Runs every `leader.imbalance.check.interval.seconds` if
    /// `auto.leader.rebalance.enable` is set. Skips replicas in unhealthy log directories or on
    /// unreachable brokers.
    pub fn balance_leaders(&mut self, demotions: &Demotions) -> Plan<bool> {
        let mut draft = Draft::new(self);
        for id in self.image.imbalanced() {
            if draft.len() >= ELECTIONS_MAX {
                break;
            }
            let Some(partition) = self.image.partition(*id) else { continue };
            let is_suitable = |id: &BrokerId| {
                demotions.is_healthy(&draft, partition, *id)
                    && !demotions.is_unreachable(&draft, *id)
            };
            if partition.replicas.first().is_some_and(|preferred| {
                partition.isr.contains(preferred) && is_suitable(preferred)
            }) {
                draft
                    .change(*id, Target { election: Election::Preferred, ..Target::of(partition) });
            }
        }
        Plan { response: draft.len() >= ELECTIONS_MAX, records: draft.finish() }
    }

    /// Elects any live replica of leaderless partitions whose topic allows it, up to a limit.
    /// Returns whether more may remain. Runs every `unclean.leader.election.interval.ms`.
    pub fn elect_unclean_leaders(&mut self) -> Plan<bool> {
        let mut draft = Draft::new(self);
        let waiting: Vec<PartitionId> = self.image.leaderless().iter().copied().collect();
        for id in waiting {
            if draft.len() >= ELECTIONS_MAX {
                break;
            }
            if draft.election(id.topic) == Election::Unclean {
                draft.update_partitions(vec![id], |_, target| target);
            }
        }
        Plan { response: draft.len() >= ELECTIONS_MAX, records: draft.finish() }
    }
}
