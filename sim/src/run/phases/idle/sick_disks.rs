//! Disks that hang, are slow or are full while their nodes keep running. Work must move off a
//! single such disk, and stay where it is if all are slow.

use super::{IdlePhases, POLL, Tier};
use crate::check::Oracle;
use crate::plan::{FetcherKnobs, SECOND};
use crate::random::Random as _;
use crate::workload::canary;
use crate::world::disk::{Disk, Stall};
use crate::world::health::{DiskFault, Outage};
use klamm_config::Durability;
use klamm_core::broker::View;
use klamm_metadata::controller::Image;
use klamm_protocol::id::DirId;
use klamm_protocol::id::PartitionId;
use klamm_protocol::rng;
use std::time::Duration;

/// A slow disk works for one `POLL` in this many.
const PULSE: u64 = 6;

impl<T: Tier> IdlePhases<'_, T> {
    /// In some runs, a degraded disk replaces another outage of the same node.
    pub(super) fn with_degraded_disk(&self, outage: Outage) -> Outage {
        let mut rng = rng::stream(self.plan.seed, "sick disk");
        let has_writers = (canary::AT_THE_END..)
            .take(canary::PARTITIONS as usize)
            .all(|id| !self.plan.absent.contains(&id));
        let Some(node) =
            outage.victim().filter(|_| has_writers && rng.random_ratio(self.plan.disks, 3))
        else {
            return outage;
        };
        let disk = usize::from(self.plan.disks > 1 && rng.random_ratio(2, 3));
        let fault = match rng.random_range(0..5) {
            0 => DiskFault::Slow,
            // In page-cache mode, no append waits for a sync.
            1 if self.plan.durability == Durability::Fsync => DiskFault::Hang(Stall::Syncs),
            // A node without room for its metadata log stops.
            2 if disk > 0 => DiskFault::Full,
            _ => DiskFault::Hang(Stall::Everything),
        };
        Outage::Disk { node, disk, fault }
    }

    pub(super) async fn run_disk_outage(
        &mut self,
        node: u32,
        disk: usize,
        fault: DiskFault,
    ) -> Option<()> {
        let outage = Outage::Disk { node, disk, fault };
        let began = self.tier.now();
        let bounds = self.plan.bounds();
        let is_controller =
            self.tier.oracle(|oracle| oracle.quorum().is_some_and(|(active, _)| active == node));
        let limit =
            bounds.demotion(|timeout| fault.noticed_after(timeout), is_controller && disk == 0);
        self.tier.oracle(|oracle| oracle.health().on_outage(began, outage));
        match fault {
            DiskFault::Hang(stall) => self.tier.set_stall(node, disk, Some(stall)),
            DiskFault::Full => {
                self.tier.disks(node)[disk].faults(|faults| faults.capacity = Some(0))
            }
            DiskFault::Slow => {}
        }
        let slow = if fault == DiskFault::Slow { vec![(node, disk)] } else { Vec::new() };
        self.run_with_slow_disks(&slow, Stall::Everything, limit).await?;
        if let Some(what) = self
            .tier
            .inspect(node, if disk == 0 { undemoted::<0> } else { undemoted::<1> })
            .await
            .flatten()
        {
            self.tier.report(format!("demotion: {what}, [{limit:?}] after {}", outage.describe()));
        }
        // The `progress` rule ends the run if a canary is late.
        let demoted = self.tier.now();
        let operations = self.workload.borrow().operations.clone();
        let is_waiting = || {
            operations
                .lock()
                .values()
                .flatten()
                .any(|operation| operation.started < demoted + SECOND)
        };
        while is_waiting() && Duration::from_nanos(self.tier.now() - demoted) <= bounds.failover() {
            self.run_with_slow_disks(&slow, Stall::Everything, Duration::from_secs(1)).await?;
        }
        Some(())
    }

    /// All disks are equally slow under a stream of writes to every broker. No replica may leave an
    /// ISR.
    pub(super) async fn slow_down_all_disks(&mut self) -> Option<()> {
        self.tier.oracle(|oracle| oracle.health().affect_all(u64::MAX));
        // With small fetches a follower copies only a batch or two for each sync, so a faster
        // stream would make it lag on any disk this slow.
        let has_small_fetches = self.plan.fetchers.is_some_and(FetcherKnobs::are_small);
        let (writes, interval_ms) = if has_small_fetches { (12, 1000) } else { (240, 50) };
        self.stream(self.entry, writes, Duration::from_millis(interval_ms));
        self.wait(3 * SECOND).await?;
        let all: Vec<(u32, usize)> = self
            .plan
            .nodes()
            .flat_map(|node| (0..self.plan.disks as usize).map(move |disk| (node, disk)))
            .collect();
        let before = self.tier.oracle(|oracle| oracle.image().clone());
        let mut has_fenced = false;
        for _ in 0..8 {
            self.run_with_slow_disks(&all, Stall::Syncs, Duration::from_secs(1)).await?;
            let image = self.tier.oracle(|oracle| oracle.image().clone());
            has_fenced |= image.brokers().values().any(|broker| broker.is_fenced);
            if let Some(name) = shrunk(&before, &image).filter(|_| !has_fenced) {
                self.tier.report(format!(
                    "demotion: a replica left the ISR although all disks were equally slow \
                     [{name}]"
                ));
            }
        }
        self.recover(self.tier.now(), "slow disks").await
    }

    /// The disks work again when it returns.
    async fn run_with_slow_disks(
        &mut self,
        disks: &[(u32, usize)],
        stall: Stall,
        lasts: Duration,
    ) -> Option<()> {
        let (began, mut until) = (self.tier.now(), self.tier.now());
        while Duration::from_nanos(until - began) < lasts {
            for (stall, polls) in [(Some(stall), PULSE - 1), (None, 1)] {
                disks.iter().for_each(|(node, disk)| self.tier.set_stall(*node, *disk, stall));
                until += polls * POLL;
                self.tier.advance_to(until).await?;
            }
        }
        Some(())
    }
}

/// What the node still does for a partition that a canary writes to, although the replica is on its
/// degraded disk.
fn undemoted<const DISK: u16>(oracle: &mut Oracle, view: View<'_>, _: &[Disk]) -> Option<String> {
    let (image, me) = (oracle.image(), view.id());
    view.partitions()
        .filter(|partition| partition.dir == DirId(DISK) && &*partition.topic == canary::TOPIC)
        .find_map(|partition| {
            let state = image.partition(partition.id)?;
            let others = state.isr.iter().filter(|member| **member != me).count();
            let what = if state.leader == Some(me) && others > 0 {
                "is still the leader"
            } else if state.isr.contains(&me)
                && others >= partition.config.min_insync_replicas as usize
            {
                "is still in the ISR"
            } else if partition.leader().is_some_and(|leader| leader.epoch < state.leader_epoch) {
                "acts as the leader of an earlier epoch"
            } else {
                return None;
            };
            Some(format!("broker {me} {what} [{}]", partition.folder()))
        })
}

/// A partition whose ISR has become smaller.
fn shrunk(before: &Image, after: &Image) -> Option<String> {
    after.topics().find_map(|topic| {
        let former = |index| before.partition(PartitionId { topic: topic.id, index });
        let (index, _) = topic.partitions.iter().find(|(index, state)| {
            former(**index).is_some_and(|it| it.isr.len() > state.isr.len())
        })?;
        Some(format!("{}-{index}", topic.name))
    })
}
