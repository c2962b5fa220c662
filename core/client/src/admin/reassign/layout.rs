//! Where the replicas of a cluster are, and which of them a command moves.

use super::racks::{self, Placement};
use super::{Move, Ongoing, Plan, Racks};
use crate::admin::log_dirs::LogDirs;
use crate::admin::{Console, accept, metadata, partitions};
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::probe;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::metadata::MetadataResponse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The pause between two requests for the state of reassignments.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The replication factor of the internal topics in a cluster that is large enough.
const INTERNAL_REPLICAS: usize = 3;

/// The brokers that send each partition, and those that receive it.
pub type Copies = BTreeMap<TopicPartition, [Vec<BrokerId>; 2]>;

/// The cluster as it will be when its current reassignments are complete.
#[derive(Debug, Default)]
pub struct Layout {
    /// The brokers that are online, and the current replicas.
    pub metadata: MetadataResponse,
    /// In the order in which they should move: each topic gives up the same share.
    pub partitions: Vec<(TopicPartition, Vec<BrokerId>)>,
    /// The reassignments in progress.
    pub moving: Copies,
    /// The reports of the brokers that have responded.
    pub dirs: LogDirs,
}

/// Why a reassignment could not complete.
#[derive(Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// These brokers have replicas and are not leaving, but are offline or cordoned.
    Unusable(BTreeSet<BrokerId>),
    /// This partition, with these replicas, has no leader to copy from.
    Leaderless(TopicPartition, Vec<BrokerId>),
}

/// The replication factor that a rebalance is asked for.
#[derive(Clone, Copy, Debug)]
pub struct Factor {
    /// `None` keeps that of each partition.
    pub replicas: Option<usize>,
    /// Whether partitions with more than `replicas` lose some.
    pub may_lower: bool,
}

/// What a user must know about a plan, one line for each reason.
#[derive(Debug)]
pub struct Review {
    /// What the plan gives up. It needs a confirmation.
    pub losses: Vec<String>,
    /// Risks that were there before.
    pub warnings: Vec<String>,
}

impl Layout {
    /// Reads the layout of these topics, or of all. `ongoing` was listed just before.
    pub async fn read<B: Console>(
        brokers: &mut B,
        mut ongoing: Ongoing,
        topics: Option<&[String]>,
    ) -> Result<Self, B::Error> {
        // The controller listed those, and a broker's metadata is a moment behind it.
        brokers.sleep(POLL_INTERVAL).await;
        let metadata = metadata(brokers, topics).await?;
        let (mut ranked, mut moving) = (Vec::new(), Copies::new());
        for topic in &metadata.topics {
            let name = topic.name.as_deref().unwrap_or_default();
            let message = (topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
                .then_some("the topic does not exist");
            accept::<B>(&format!("`{name}`"), topic.error_code, message)?;
            for partition in topic.partitions.iter().filter(|it| !it.replica_nodes.is_empty()) {
                let part = TopicPartition::new(name, partition.partition_index.0);
                let mut target = partition.replica_nodes.clone();
                if let Some(it) = ongoing.remove(&part) {
                    probe!("command: plans during a reassignment");
                    target.clone_from(&it.replicas);
                    target.retain(|id| !it.removing_replicas.contains(id));
                    moving.insert(part.clone(), [it.replicas, it.adding_replicas]);
                }
                let rank = (u64::from(part.partition.0.unsigned_abs()) << 32)
                    / topic.partitions.len() as u64;
                ranked.push((rank, part, target));
            }
        }
        ranked.shared_sort();
        let mut dirs = LogDirs::default();
        for broker in &metadata.brokers {
            if let Err(why) = dirs.add(brokers, &metadata, broker).await {
                B::warn(&format!(
                    "planning without the sizes on broker {}, and whether it is cordoned: {why:#}",
                    broker.node_id
                ));
            }
        }
        let partitions = ranked.into_iter().map(|(_, part, replicas)| (part, replicas)).collect();
        Ok(Self { metadata, partitions, moving, dirs })
    }

    /// A partition that has a replica on this broker, even one that a reassignment is removing.
    #[must_use]
    pub fn replica_on(&self, broker: BrokerId) -> Option<&TopicPartition> {
        let staying = self.partitions.iter().map(|(part, replicas)| (part, replicas));
        let moving = self.moving.iter().map(|(part, [replicas, _])| (part, replicas));
        staying.chain(moving).find(|(_, replicas)| replicas.contains(&broker)).map(|(part, _)| part)
    }

    /// The brokers that remain. A move cannot complete without all of them, nor without a leader to
    /// copy from.
    pub fn usable(&self, leaving: &BTreeSet<BrokerId>) -> Result<Racks, Obstacle> {
        let mut racks = self.online();
        racks.retain(|id, _| !leaving.contains(id) && !self.dirs.cordoned.contains(id));
        let holders = self.partitions.iter().flat_map(|(_, replicas)| replicas);
        let missing: BTreeSet<BrokerId> = holders
            .copied()
            .filter(|id| !racks.contains_key(id) && !leaving.contains(id))
            .collect();
        if !missing.is_empty() {
            return Err(Obstacle::Unusable(missing));
        }
        if let Some((topic, it)) = partitions(&self.metadata).find(|(_, it)| it.leader_id.0 < 0) {
            let part = TopicPartition::new(topic, it.partition_index.0);
            return Err(Obstacle::Leaderless(part, it.replica_nodes.clone()));
        }
        Ok(racks)
    }

    /// The moves that spread all replicas evenly over `usable`. It fails if those are too few.
    pub fn rebalance(&self, usable: &Racks, factor: Factor) -> Result<Vec<Move>, String> {
        let mut plan = self.plan(usable, self.wanted(usable, factor))?;
        let size =
            |(part, _): &(TopicPartition, _)| self.dirs.sizes.get(part).copied().unwrap_or(0);
        plan.balance(&Vec::from_iter(self.partitions.iter().map(size)));
        Ok(self.moves(plan))
    }

    /// The number of partitions that a rebalance leaves with more replicas than were asked for.
    #[must_use]
    pub fn count_above(&self, usable: &Racks, factor: Factor) -> usize {
        let wanted = self.wanted(usable, factor);
        let kept = self.partitions.iter().filter(|(part, current)| {
            factor.replicas.is_some_and(|asked| asked < wanted(&part.topic, current.len()))
        });
        kept.count()
    }

    /// The moves that replace the replicas on other brokers than `usable`. It fails if those are
    /// too few.
    pub fn drain(&self, usable: &Racks) -> Result<Vec<Move>, String> {
        Ok(self.moves(self.plan(usable, |_, current| current)?))
    }

    /// Whether any broker that is online has a rack.
    #[must_use]
    pub fn has_racks(&self) -> bool {
        self.metadata.brokers.iter().any(|it| it.rack.is_some())
    }

    /// Names what `moves` give up. `min_insync` has each topic's `min.insync.replicas`, which only
    /// a cluster with racks needs.
    #[must_use]
    pub fn review(
        &self,
        usable: &Racks,
        moves: &[Move],
        min_insync: &BTreeMap<String, usize>,
    ) -> Review {
        let racks::Review { weakened, remaining } = self.review_racks(usable, moves, min_insync);
        let mut losses: Vec<String> = weakened
            .iter()
            .map(|reason| format!("this weakens the spread over racks: {reason}"))
            .collect();
        let lowered = moves.iter().filter(|it| it.to.len() < it.from.len());
        if let Some(fewest) = lowered.clone().map(|it| it.to.len()).min() {
            let deleted: usize = lowered.clone().map(|it| it.from.len() - it.to.len()).sum();
            losses.push(format!(
                "this deletes {deleted} replica(s) of {} partition(s), and leaves as few as \
                 {fewest}",
                lowered.count()
            ));
        }
        Review { losses, warnings: remaining }
    }

    fn online(&self) -> Racks {
        self.metadata.brokers.iter().map(|it| (it.node_id, it.rack.clone())).collect()
    }

    /// The replication factor after a rebalance, from the topic and the current one.
    fn wanted(&self, usable: &Racks, factor: Factor) -> impl Fn(&str, usize) -> usize {
        let internal = self.metadata.topics.iter().filter(|it| it.is_internal);
        let internal: Vec<&str> = internal.filter_map(|it| it.name.as_deref()).collect();
        move |topic, current| {
            let least =
                if internal.contains(&topic) { INTERNAL_REPLICAS.min(usable.len()) } else { 0 };
            factor.replicas.unwrap_or(0).max(least).max(if factor.may_lower { 0 } else { current })
        }
    }

    /// `wanted` gives the new replication factor, from the topic and the current one.
    fn plan<'a>(
        &self,
        racks: &'a Racks,
        wanted: impl Fn(&str, usize) -> usize,
    ) -> Result<Plan<'a>, String> {
        let partitions = self.partitions.iter().map(|(part, replicas)| {
            match wanted(&part.topic, replicas.len()) {
                wanted if wanted > racks.len() => Err(format!(
                    "{part} needs {wanted} brokers, but would have only {}; add a broker first",
                    racks.len()
                )),
                wanted => Ok((replicas.clone(), wanted)),
            }
        });
        Ok(Plan::new(racks, partitions.collect::<Result<_, _>>()?))
    }

    /// Finds nothing in a cluster without racks.
    fn review_racks(
        &self,
        usable: &Racks,
        moves: &[Move],
        min_insync: &BTreeMap<String, usize>,
    ) -> racks::Review {
        if !self.has_racks() {
            return racks::Review::default();
        }
        let targets: BTreeMap<&TopicPartition, &[BrokerId]> =
            moves.iter().map(|it| (&it.part, &it.to[..])).collect();
        let mut placements = Vec::new();
        for (part, from) in &self.partitions {
            let to = targets.get(part).copied().unwrap_or(from);
            // A partition never needs more in-sync replicas than it has.
            let min_insync = min_insync.get(&*part.topic).map_or(1, |it| to.len().min(*it));
            placements.push(Placement { part, from, to, min_insync });
        }
        racks::review(&self.online(), usable, &placements)
    }

    fn moves(&self, plan: Plan<'_>) -> Vec<Move> {
        let changed = self
            .partitions
            .iter()
            .zip(plan.into_assignments())
            .filter(|((_, from), to)| from != to);
        let mut moves: Vec<Move> = changed
            .map(|((part, from), to)| Move { part: part.clone(), from: from.clone(), to })
            .collect();
        moves.shared_sort_by(|a, b| a.part.cmp(&b.part));
        moves
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_has_a_replica_until_the_move_away_from_it_is_complete() {
        let (part, [old, new, other]) = (TopicPartition::new("t", 0), [1, 2, 3].map(BrokerId));
        let layout = Layout {
            partitions: vec![(part.clone(), vec![new])],
            moving: [(part.clone(), [vec![new, old], vec![new]])].into(),
            ..Layout::default()
        };
        assert_eq!(
            [old, new, other].map(|id| layout.replica_on(id)),
            [Some(&part), Some(&part), None]
        );
    }
}
