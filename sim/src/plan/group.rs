//! The consumer groups of a run and the behavior of their members.

use super::{pick, serialize};
use crate::random::Random as _;
use klamm_protocol::assign::Assignor;
use klamm_protocol::rng::Rng;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupKnobs {
    /// The maximum number of members.
    pub members: u32,
    /// The number of static members. They are the first ones.
    pub statics: u32,
    /// Whether an extra member shares the first one's `group.instance.id`, so that they fence each
    /// other.
    pub rival: bool,
    /// Set if the members use the consumer protocol (KIP-848).
    #[serde(default)]
    pub consumer: Option<ConsumerKnobs>,
    /// `partition.assignment.strategy`
    #[serde(with = "serialize::assignors")]
    pub assignors: Vec<Assignor>,
    /// `session.timeout.ms`, or `group.consumer.session.timeout.ms`
    #[serde(with = "serialize::ns")]
    pub session: Duration,
    /// `max.poll.interval.ms`
    #[serde(with = "serialize::ns")]
    pub max_poll_interval: Duration,
    /// `auto.commit.interval.ms`
    #[serde(with = "serialize::maybe_ns")]
    pub auto_commit: Option<Duration>,
    /// `max.poll.records`
    pub max_records: usize,
    /// The longest time that the application takes to process the records of one poll.
    #[serde(with = "serialize::ns")]
    pub think: Duration,
    /// The approximate interval between a member's unusual actions.
    #[serde(with = "serialize::ns")]
    #[serde(rename = "mood")]
    pub disruption_interval: Duration,
    /// Whether an evicted member claims its previous partitions when it rejoins, as old clients do.
    #[serde(default)]
    pub claims_old: bool,
}

/// The settings of a group that uses the consumer protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConsumerKnobs {
    /// `group.remote.assignor`
    pub assignor: Option<String>,
    /// Whether each incarnation of a member picks either protocol, so that the group migrates
    /// online.
    #[serde(default)]
    pub is_mixed: bool,
}

/// A third of the groups use the consumer protocol.
pub(super) fn with_protocols(mut groups: Vec<GroupKnobs>, rng: &mut Rng) -> Vec<GroupKnobs> {
    for group in &mut groups {
        let assignor = pick(rng, &[None, Some("uniform"), Some("range")]).map(str::to_owned);
        group.consumer =
            rng.random_ratio(1, 3).then_some(ConsumerKnobs { assignor, is_mixed: false });
        if let Some(consumer) = &mut group.consumer {
            consumer.is_mixed = rng.random_ratio(1, 3);
        }
    }
    groups.iter_mut().for_each(|group| group.claims_old = rng.random_ratio(1, 3));
    groups
}

/// None in a quarter of the runs, else one or two.
pub(super) fn groups(rng: &mut Rng) -> Vec<GroupKnobs> {
    let count = *pick(rng, &[0, 1, 1, 2]);
    (0..count).map(|_| group(rng)).collect()
}

fn group(rng: &mut Rng) -> GroupKnobs {
    let members = rng.random_range(1..=4);
    let session = Duration::from_millis(*pick(rng, &[600, 1_500, 4_000, 10_000]));
    GroupKnobs {
        members,
        statics: *pick(rng, &[0, 0, 1, members]),
        rival: rng.random_ratio(1, 4),
        consumer: None,
        assignors: pick(
            rng,
            &[
                vec![Assignor::Range],
                vec![Assignor::RoundRobin],
                vec![Assignor::Sticky],
                vec![Assignor::CooperativeSticky],
                vec![Assignor::CooperativeSticky],
                vec![Assignor::Range, Assignor::CooperativeSticky],
            ],
        )
        .clone(),
        session,
        max_poll_interval: Duration::from_millis(*pick(rng, &[1_000, 3_000, 8_000])),
        auto_commit: *pick(
            rng,
            &[None, Some(Duration::from_millis(300)), Some(Duration::from_secs(2))],
        ),
        max_records: *pick(rng, &[1, 10, 500]),
        think: Duration::from_millis(*pick(rng, &[5, 50, 400])),
        disruption_interval: Duration::from_millis(*pick(rng, &[1_500, 5_000, 20_000])),
        claims_old: false,
    }
}
