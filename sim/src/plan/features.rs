//! Draws the optional workloads of a plan, and the settings that belong to no other concern.

use super::{Plan, SecurityKnobs, ShareKnobs, StreamsKnobs, TransactionKnobs, pick};
use crate::random::Random as _;
use klamm_protocol::rng;
use serde::{Deserialize, Serialize};

/// The nodes of the mesh that imitate Apache Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KafkaKnobs {
    /// One bit for each node id, modulo 3.
    pub nodes: u64,
    /// Whether they have the API versions of Kafka 3.9.
    pub is_old: bool,
}

impl KafkaKnobs {
    /// Every fourth seed, so that even a short sweep has both releases. No other choice may depend
    /// on whether the seed is even.
    pub(super) fn of_seed(seed: u64) -> Option<Self> {
        (seed % 4 == 1).then_some(Self { nodes: seed / 8 % 7 + 1, is_old: seed % 8 == 5 })
    }
}

/// What happens on the idle cluster at the end of a run, where the cluster allows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IdleKnobs {
    /// Leadership moves under steady writes.
    pub has_handovers: bool,
    /// A reassignment is cancelled while its only original replica is down.
    pub cancels_move: bool,
    /// The scenarios of quotas, client metrics and single replicas run.
    pub has_quotas: bool,
    /// The last outage is that of a leader which no broker reaches.
    pub has_unreachable_leader: bool,
}

impl Plan {
    pub(super) fn with_features(self) -> Self {
        let seed = self.seed;
        let stream = |name| rng::stream(seed, name);
        let transactions = TransactionKnobs::draw(seed, self.is_light).filter(|_| self.readers > 1);
        let has_small_limits = self.operator.is_some() && stream("limits").random_ratio(1, 6);
        let has_group =
            |name| transactions.is_some() && !has_small_limits && stream(name).random_ratio(1, 3);
        Self {
            transactions,
            has_small_limits,
            share_group: has_group("share group").then(|| ShareKnobs::draw(seed)),
            streams_group: has_group("streams group").then(|| StreamsKnobs {
                standby_replicas: stream("standby replicas").random_range(1..=2),
            }),
            security: self.operator.and_then(|every| SecurityKnobs::draw(seed, every)),
            kafka: KafkaKnobs::of_seed(seed),
            has_small_groups: stream("small groups").random_ratio(1, 4),
            prefers_defaults: self.operator.is_some()
                && stream("replication keys").random_bool(0.5),
            closes_idle_connections: stream("idle connections").random(),
            // No journal, one that is always checkpointing, and two that last longer.
            journal_bytes: *pick(&mut stream("journal"), &[0, 8 << 10, 64 << 10, 1 << 20]),
            recovery_bytes: *pick(&mut stream("recovery"), &[1_500, 6_000, 16 << 20]),
            disk_stall_ms: if seed.is_multiple_of(3) { 500 } else { 2_000 },
            commands: self.operator.filter(|_| stream("commands").random_bool(0.5)),
            offline_commands: *pick(&mut stream("offline commands"), &[0, 30, 80]),
            has_lag_monitor: !self.groups.is_empty() && stream("lag monitor").random_ratio(1, 3),
            aims_operators: stream("aimed operators").random_ratio(2, 3),
            idle: IdleKnobs {
                has_handovers: stream("handover").random_ratio(1, 2),
                cancels_move: stream("cancelled move").random_ratio(1, 4),
                has_quotas: stream("single replica and quotas").random_ratio(1, 3),
                has_unreachable_leader: stream("unreachable leader").random_bool(0.5),
            },
            ..self
        }
    }

    /// The features that a tape without these fields had when it was recorded.
    pub(crate) fn with_implied_features(self) -> Self {
        let (seed, plan) = (self.seed, self.with_features());
        Self {
            share_group: plan.share_group.map(|_| ShareKnobs::SIMPLEST),
            streams_group: plan
                .streams_group
                .map(|_| StreamsKnobs { standby_replicas: 1 + u32::from(seed % 2 == 1) }),
            has_small_groups: seed % 4 == 1,
            closes_idle_connections: seed.is_multiple_of(2),
            commands: None,
            offline_commands: 0,
            has_lag_monitor: false,
            aims_operators: false,
            idle: IdleKnobs { cancels_move: false, ..plan.idle },
            ..plan
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::collections::SortedSet;

    #[test]
    fn features_vary_independently() {
        let features = |plan: Plan| {
            [
                plan.kafka.is_some(),
                plan.has_small_groups,
                plan.closes_idle_connections,
                plan.security.is_some(),
                plan.disk_stall_ms == 500,
                plan.streams_group.is_some_and(|knobs| knobs.standby_replicas == 1),
                plan.share_group.is_some(),
            ]
        };
        let all: Vec<_> = (0..1000).map(|seed| features(Plan::general(seed))).collect();
        for one in 0..all[0].len() {
            for other in 0..one {
                let seen: SortedSet<_> = all.iter().map(|it| (it[one], it[other])).collect();
                assert_eq!(seen.len(), 4, "features {other} and {one}");
            }
        }
    }
}
