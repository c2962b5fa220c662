//! Moves work away from a broker that reaches the controller, but that other brokers cannot reach.
//!
//! One failed link does not show which end is at fault. A broker is demoted only if at least two
//! others report it, and only in favor of a broker with fewer reports.

use super::{Demoted, Demotions, is_enough};
use crate::controller::draft::Draft;
use crate::controller::image::Partition;
use crate::controller::plan::{Plan, Planner};
use klamm_protocol::id::BrokerId;
use klamm_protocol::{mutant, required};

impl Demotions {
    /// Demotes `broker` in the partitions that it cannot replicate.
    pub fn demote_unreachable(&self, planner: &Planner<'_>, broker: BrokerId) -> Plan<Demoted> {
        let mut draft = Draft::new(planner);
        let mut demoted = Demoted::default();
        if !self.is_unreachable(&draft, broker) {
            return Plan { records: Vec::new(), response: demoted };
        }
        let reporters = self.reporters(&draft, broker);
        for id in planner.image.assigned(broker) {
            let Some(partition) =
                planner.image.partition(id).filter(|partition| partition.isr.contains(&broker))
            else {
                continue;
            };
            let others: Vec<BrokerId> = partition
                .replicas
                .iter()
                .copied()
                .filter(|it| *it != broker && partition.isr.contains(it))
                .collect();
            let usable: Vec<BrokerId> = others
                .iter()
                .copied()
                .filter(|other| self.is_usable(&draft, partition, *other))
                .collect();
            let is_better = |leader: &BrokerId| {
                self.reporters(&draft, *leader) < reporters
                    && !others.iter().any(|other| self.cannot_reach(&draft, *other, *leader))
            };
            let successor = if partition.leader == Some(broker) {
                let is_cut_off =
                    others.iter().all(|other| self.cannot_reach(&draft, *other, broker));
                if !required!(OneReportDemotes, is_cut_off) {
                    continue;
                }
                let Some(successor) = usable.iter().copied().find(is_better) else { continue };
                Some(successor)
            } else if partition.leader.is_some_and(|leader| {
                self.cannot_reach(&draft, broker, leader) && is_better(&leader)
            }) {
                None
            } else {
                continue;
            };
            let leaves = is_enough(&usable, partition, draft.min_isr(id.topic));
            demoted.apply(&mut draft, (id, partition), leaves.then_some(broker), successor);
        }
        Plan { records: draft.finish(), response: demoted }
    }

    pub(in crate::controller) fn is_unreachable(
        &self,
        draft: &Draft<'_>,
        broker: BrokerId,
    ) -> bool {
        let reporters = self.reporters(draft, broker);
        mutant!(OneReportDemotes, return reporters >= 1);
        reporters >= 2
    }

    fn is_usable(&self, draft: &Draft<'_>, partition: &Partition, broker: BrokerId) -> bool {
        !self.dir_of(draft, partition, broker).condition.is_impaired()
            && draft
                .broker(broker)
                .is_some_and(|registration| registration.may_lead(partition.directory(broker)))
    }

    fn reporters(&self, draft: &Draft<'_>, broker: BrokerId) -> usize {
        self.reports.keys().filter(|reporter| self.cannot_reach(draft, **reporter, broker)).count()
    }

    fn cannot_reach(&self, draft: &Draft<'_>, from: BrokerId, to: BrokerId) -> bool {
        let report = self.reports.get(&from).zip(draft.broker(from));
        report.is_some_and(|((_, report), registration)| {
            report.incarnation == registration.incarnation && report.unreachable.contains(&to)
        })
    }
}
