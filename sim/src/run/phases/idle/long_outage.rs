//! Faults that would be too expensive under load. They are healed, and the cluster must recover by
//! a deadline that does not depend on their length.

use super::{Disruption, Exit, IdlePhases, POLL, Tier};
use crate::plan::SECOND;
use crate::random::Random as _;
use crate::run::phases::{SNAPSHOTS_LIMIT, UP_LIMIT};
use crate::workload::clients::SCENARIOS;
use crate::workload::stream::Stream;
use crate::world::actor::ClientId;
use klamm_config::Durability;
use klamm_protocol::rng::{self, Rng};
use rand::seq::SliceRandom as _;
use std::time::Duration;

/// The most that a slow link adds to a message. Writes come ten times as often, so a follower is
/// almost never at its leader's log end.
const LINK_DELAY: u64 = SECOND / 10;

impl<T: Tier> IdlePhases<'_, T> {
    pub(super) async fn inject_healed_faults(&mut self) -> Option<()> {
        let mut rng = rng::stream(self.plan.seed, "healed faults");
        if self.plan.nodes > 1 && rng.random_ratio(1, 3) {
            self.long_outage(&mut rng).await
        } else if self.plan.nodes > 1 && self.plan.lag_ms <= 1_000 {
            self.slow_replication().await
        } else if self.plan.nodes > 1
            && self.plan.durability == Durability::Fsync
            && self.plan.bounds().disk_stall > Duration::from_secs(1)
        {
            self.slow_down_all_disks().await
        } else {
            Some(())
        }
    }

    /// Takes any nodes but one down for minutes, so the quorum may be lost.
    async fn long_outage(&mut self, rng: &mut Rng) -> Option<()> {
        let mut nodes: Vec<u32> = self.plan.nodes().collect();
        nodes.shuffle(rng);
        let (victims, others) = nodes.split_at(rng.random_range(1..self.plan.nodes) as usize);
        let began = self.tier.now();
        let lasts = rng.random_range(60..=180u64) * SECOND;
        let cut = |refuses| {
            others.iter().map(|other| Disruption::Cut { other: *other, refuses }).collect()
        };
        let (name, disruptions) = match rng.random_range(0..8) {
            0 => ("pause", vec![Disruption::Pause]),
            1 => ("network partition", cut(false)),
            2..=3 => ("network partition", cut(true)),
            // In page-cache mode a crashed broker leaves the ISR and the ELR, possibly as their
            // last member.
            4 if self.plan.durability == Durability::Fsync => {
                ("crash", vec![Disruption::Down(Exit::Crash)])
            }
            _ => ("shutdown", vec![Disruption::Down(Exit::Shutdown)]),
        };
        self.tier.oracle(|oracle| oracle.health().affect_all(u64::MAX));
        for victim in victims {
            for disruption in &disruptions {
                self.tier.disrupt(*victim, *disruption, lasts);
            }
        }
        self.tier.advance_to(began + 15 * SECOND).await?;
        let entry = self.plan.brokers().find(|node| others.contains(node)).unwrap_or(self.entry);
        self.stream(entry, 5, Duration::from_secs(1));
        self.recover(
            began + lasts,
            &format!("a long {name} [nodes {victims:?}, {} s]", lasts / SECOND),
        )
        .await
    }

    /// Keeps followers a round trip behind their leader, for several times
    /// `replica.lag.time.max.ms`.
    async fn slow_replication(&mut self) -> Option<()> {
        let (began, lasts) = (self.tier.now(), 5 * SECOND);
        self.tier.oracle(|oracle| oracle.health().affect_all(u64::MAX));
        for node in self.plan.brokers() {
            for other in self.plan.brokers().filter(|other| *other > node) {
                self.tier.disrupt(node, Disruption::SlowLink { other, by: LINK_DELAY }, lasts);
            }
        }
        self.stream(self.entry, 250, Duration::from_nanos(LINK_DELAY / 10));
        self.recover(began + lasts, "slow links").await
    }

    /// Writes to a new topic with a replica on every broker.
    pub(super) fn stream(&mut self, entry: u32, count: u32, interval: Duration) {
        let replicas =
            i16::try_from(self.plan.brokers().count()).expect("the number of nodes is limited");
        self.add_client(
            ClientId(SCENARIOS + 50),
            Stream { topic: "stream", entry, replicas, count, interval }.client(self.workload),
        );
    }

    /// Waits for the whole deadline, because the metadata of a cluster without a quorum looks
    /// healthy.
    pub(super) async fn recover(&mut self, healed: u64, cause: &str) -> Option<()> {
        let (plan, mut until) = (self.plan, healed);
        self.tier.advance_to(until).await?;
        self.tier.remove_clients(|_| true);
        // The time to open the logs depends on their number of segments.
        while until < healed + UP_LIMIT
            && self.tier.oracle(|oracle| plan.nodes().any(|node| !oracle.is_running(node)))
        {
            until += POLL;
            self.tier.advance_to(until).await?;
        }
        let deadline = plan.bounds().recovery();
        until += u64::try_from(deadline.as_nanos()).expect("timeouts are limited");
        // Tiny chunks make a snapshot take seconds.
        let limit = until
            + if plan.metadata.is_some_and(|knobs| knobs.chunk_bytes < 1_000) {
                SNAPSHOTS_LIMIT
            } else {
                0
            };
        loop {
            let applied = self.tier.oracle(|oracle| oracle.applied());
            self.tier.advance_to(until).await?;
            let Some(missing) = self.tier.oracle(|oracle| oracle.unrecovered(plan, applied)) else {
                return Some(());
            };
            if until >= limit {
                self.tier.report(format!(
                    "recovery: {missing}, [{deadline:?}] after the end of {cause}"
                ));
            }
            until += 5 * SECOND;
        }
    }
}
