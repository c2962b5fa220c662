//! The replication factor and minimum ISR size of each topic in a run.

use super::pick;
use crate::random::Random as _;
use klamm_protocol::rng::Rng;
use serde::{Deserialize, Serialize};

/// One topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicKnobs {
    /// The replication factor.
    pub replication: i16,
    /// `min.insync.replicas`
    pub min_isr: i16,
    /// `unclean.leader.election.enable`
    pub unclean: bool,
}

impl Default for TopicKnobs {
    fn default() -> Self {
        Self { replication: 1, min_isr: 1, unclean: false }
    }
}

impl TopicKnobs {
    /// Ensures that acknowledged records are on a second eligible replica, so that a node may lose
    /// its disk. A topic that allows unclean elections has no such guarantee.
    pub(super) fn tolerate_disk_loss(&mut self) {
        self.replication = self.replication.max(2);
        if !self.unclean {
            self.min_isr = 2;
        }
    }
}

/// Generates `count` topics for `nodes` nodes. The last one is for producers without delivery
/// guarantees, and may lose records in an unclean election.
pub(super) fn topics(count: usize, nodes: u32, rng: &mut Rng) -> Vec<TopicKnobs> {
    let most = i16::try_from(nodes.min(5)).expect("few nodes");
    let mut all: Vec<TopicKnobs> = (0..count).map(|_| topic(most, rng)).collect();
    let last = all.last_mut().expect("at least one topic");
    last.unclean = rng.random_bool(0.5);
    all
}

fn topic(most: i16, rng: &mut Rng) -> TopicKnobs {
    let replication = if rng.random_ratio(1, 8) { 1 } else { rng.random_range(2..=most) };
    let min_isr = *pick(rng, &[1, 2, 2, 2, 3, most]);
    TopicKnobs { replication, min_isr: min_isr.min(replication), unclean: false }
}
