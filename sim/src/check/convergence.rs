//! The state that the cluster must reach once it has healed and had time to recover.

use super::Facts;
use super::committed_log::CommittedLog;
use super::facts::{broker_of, hash, node_of, partitions};
use super::replica::Replica;
use crate::plan::Plan;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_core::broker::View;
use klamm_explore::show;
use klamm_metadata::controller::Controller;
use klamm_metadata::controller::image::Partition as PartitionState;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex};
use std::time::Duration;

/// The progress of all replicas towards the initial log end offsets. Records written meanwhile do
/// not count, nor do records that a replica fetches twice, so waiting while this grows always
/// terminates.
#[derive(Debug, Default)]
pub struct Progress {
    pub(super) goals: SortedMap<PartitionId, Offset>,
    pub(super) reached: SortedMap<(PartitionId, BrokerId), Offset>,
}

impl Progress {
    /// Takes the current log end offsets of the replicas as the goal.
    pub fn with_goals(ends: impl IntoIterator<Item = (PartitionId, BrokerId, Offset)>) -> Self {
        let mut progress = Self::default();
        for (id, _, end) in ends {
            let goal = progress.goals.entry(id).or_default();
            *goal = end.max(*goal);
        }
        progress
    }

    /// Counts the records that all of them have by now.
    pub fn update(
        &mut self,
        ends: impl IntoIterator<Item = (PartitionId, BrokerId, Offset)>,
    ) -> usize {
        for (id, node, end) in ends {
            self.advance(id, node, end);
        }
        self.records()
    }

    pub(super) fn records(&self) -> usize {
        self.reached.values().map(|end| end.0 as usize).sum()
    }

    pub(super) fn advance(&mut self, id: PartitionId, node: BrokerId, end: Offset) {
        let goal = self.goals.get(&id).copied().unwrap_or_default();
        let reached = self.reached.entry((id, node)).or_default();
        *reached = end.min(goal).max(*reached);
    }
}

impl Facts {
    /// Whether a partition has never committed anything, so that no election can lose data. That
    /// happens if a topic is created just after its only live replica has crashed.
    #[must_use]
    pub fn is_empty(&self, id: PartitionId) -> bool {
        self.committed_high(id) == Offset::ZERO
    }

    /// The committed end offset of the partition whose log folders have this name,
    /// `TOPIC-PARTITION`.
    #[must_use]
    pub fn committed(&self, folder: &str) -> Offset {
        if folder == METADATA_FOLDER {
            return self.committed_high(View::METADATA);
        }
        let id = folder.rsplit_once('-').and_then(|(name, index)| {
            let index = PartitionIndex(index.parse().ok()?);
            Some(PartitionId { topic: self.image.topic(name)?.id, index })
        });
        id.map_or(Offset::ZERO, |id| self.committed_high(id))
    }

    /// Where the log of each replica ends.
    pub fn ends(&self) -> impl Iterator<Item = (PartitionId, BrokerId, Offset)> {
        self.nodes.iter().flat_map(|(node, state)| {
            state.replicas.iter().map(|(id, replica)| (*id, broker_of(*node), replica.end))
        })
    }

    /// Describes the partitions in which `find` finds something.
    fn find_in_partitions(
        &self,
        find: impl Fn(PartitionId, &PartitionState) -> Option<String>,
    ) -> Vec<String> {
        partitions(self.image.topics())
            .filter_map(|(topic, id, it)| Some(format!("{topic}-{}{}", id.index, find(id, it)?)))
            .collect()
    }

    /// What has not converged yet. In the end all brokers are active, and all replicas are in sync
    /// and equal.
    #[must_use]
    pub(crate) fn unconverged(&self, brokers: &[u32]) -> Vec<String> {
        let found = self.incomplete(brokers);
        // Replica contents are compared only when all are in sync, because that is slow and this is
        // called often.
        if !found.is_empty() {
            return found;
        }
        self.find_in_partitions(|id, it| {
            Some(format!(": {}", self.compare_replicas(id, it).err()?))
        })
    }

    /// Partitions that are not led by their preferred replica.
    #[must_use]
    pub(crate) fn unbalanced(&self) -> Vec<String> {
        self.find_in_partitions(|_, state| {
            (state.leader.as_ref() != state.replicas.first())
                .then(|| format!(" is not led by its preferred replica {}", show::partition(state)))
        })
    }

    /// Describes the brokers that are not active and the replicas that are not in sync.
    #[must_use]
    pub fn incomplete(&self, brokers: &[u32]) -> Vec<String> {
        let inactive = brokers.iter().filter(|node| !self.image.is_active(broker_of(**node)));
        let partitions = self.find_in_partitions(|_, state| {
            (!is_complete(state)).then(|| format!(" has not recovered {}", show::partition(state)))
        });
        inactive
            .map(|node| format!("broker {node} is not an active member of the cluster"))
            .chain(partitions)
            .collect()
    }

    /// What a recovered cluster still lacks: an active controller, nodes that have the metadata up
    /// to `applied`, and complete ISRs.
    pub(crate) fn unrecovered(&self, plan: &Plan, applied: Offset) -> Option<String> {
        let run = self.planned()?;
        // An active controller gets heartbeats and fetches several times per second.
        if run.controller.is_none_or(|it| run.since(it.last_seen) > Duration::from_secs(2)) {
            return Some("there is no active controller".to_owned());
        }
        let is_behind =
            |node: &u32| !self.is_running(*node) || self.nodes[node].process.applied < applied;
        if let Some(node) = plan.nodes().find(is_behind) {
            return Some(format!("node {node} has not caught up with the metadata log"));
        }
        self.incomplete(&plan.brokers().collect::<Vec<_>>()).into_iter().next()
    }

    pub(super) fn compare_replicas(
        &self,
        id: PartitionId,
        state: &PartitionState,
    ) -> Result<(), String> {
        let none = Replica::default();
        let of = |broker: &BrokerId| self.replica(node_of(*broker), id).unwrap_or(&none);
        let replicas = &state.replicas;
        if let Some(leader) = &state.leader
            && let Some(late) = replicas.iter().find(|other| of(other).start < of(leader).start)
        {
            let (start, others) = (of(leader).start, of(late).start);
            return Err(format!(
                "broker {late} still has deleted records: its log starts at {others}, but that of \
                 leader {leader} starts at {start}"
            ));
        }
        let first = of(&replicas[0]);
        let known = self.committed_logs.get(&id);
        let is_compacted = known.is_some_and(|committed_log| committed_log.keys.is_some());
        let committed_log = known.filter(|_| !self.may_lose(id));
        // Each replica of a compacted log cleans independently. Committed records must be present
        // or legitimately removed.
        if let Some(committed_log) = committed_log
            && is_compacted
        {
            return Self::compare_compacted_replicas(
                committed_log,
                replicas.iter().map(|other| (*other, of(other))),
            );
        }
        for other in &replicas[1..] {
            let replica = of(other);
            let start = first.known_from().max(replica.known_from());
            // If a compacted log may also have lost records, its content is unspecified, but the
            // replicas must have the same end.
            let differing = if is_compacted {
                None
            } else {
                first_difference(from(first, start), from(replica, start))
            };
            if first.end != replica.end || differing.is_some() {
                let batch = |batch: Option<(Offset, Offset, u32)>| {
                    show::or_none(
                        batch.map(|(base, next, crc)| format!("{base}..{next}, checksum {crc}")),
                    )
                };
                let difference = differing
                    .map(|(one, two)| {
                        format!("; first differing batch [{}] and [{}]", batch(one), batch(two))
                    })
                    .unwrap_or_default();
                return Err(format!(
                    "replicas differ: broker {} ends at offset {}, broker {other} at \
                     {}{difference}",
                    replicas[0], first.end, replica.end
                ));
            }
        }
        committed_log.map_or(Ok(()), |committed_log| committed_log.check_all_present_on(first))
    }

    fn compare_compacted_replicas<'a>(
        committed_log: &CommittedLog,
        replicas: impl Iterator<Item = (BrokerId, &'a Replica)>,
    ) -> Result<(), String> {
        for (id, replica) in replicas {
            committed_log
                .check_all_present_on(replica)
                .map_err(|what| format!("broker {id}: {what}"))?;
            if replica.end != committed_log.high {
                return Err(format!(
                    "the log of broker {id} ends at offset {}, but the high watermark is {}",
                    replica.end, committed_log.high
                ));
            }
        }
        Ok(())
    }

    /// Checks that an independent replay of the committed metadata log yields the metadata that the
    /// nodes use.
    ///
    /// # Errors
    /// The metadata differs.
    pub fn check_metadata_replay(&self) -> Result<(), String> {
        let Some(committed_log) = self.committed_logs.get(&View::METADATA) else { return Ok(()) };
        if committed_log.content.first_key_value().is_none_or(|(base, _)| *base > Offset::ZERO) {
            return Ok(());
        }
        let mut controller = Controller::default();
        for batch in committed_log.content.batches(..) {
            let header = batch.header();
            if header.is_control() {
                controller.append_control(header);
            } else {
                controller.append(batch)?;
            }
            controller.commit(header.next_offset())?;
            if header.next_offset() == self.applied && hash(controller.image()) != hash(&self.image)
            {
                return Err(format!(
                    "replaying the metadata log up to offset {} gives a different image than the \
                     nodes have",
                    self.applied
                ));
            }
        }
        Ok(())
    }
}

/// The batches that a replica holds from `start` on.
fn from(replica: &Replica, start: Offset) -> impl Iterator<Item = (Offset, Offset, u32)> {
    replica.content.range(start..).map(|(base, entry)| (*base, entry.next, entry.crc))
}

/// Whether all replicas are in sync, there is a leader, and no reassignment is in progress.
fn is_complete(state: &PartitionState) -> bool {
    let is_full = state.isr.iter().collect::<SortedSet<_>>() == state.replicas.iter().collect();
    state.leader.is_some() && is_full && !state.is_reassigning() && state.elr.is_empty()
}

fn first_difference<T: PartialEq>(
    mut one: impl Iterator<Item = T>,
    mut two: impl Iterator<Item = T>,
) -> Option<(Option<T>, Option<T>)> {
    loop {
        match (one.next(), two.next()) {
            (None, None) => return None,
            (one, two) if one != two => return Some((one, two)),
            (Some(_), _) | (None, Some(_)) => {}
        }
    }
}
