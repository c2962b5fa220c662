//! The state that the cluster must reach once it has healed and had time to recover.

use super::committed_log::CommittedLog;
use super::replica::Replica;
use super::{NodeState, Oracle, is_in_known_directory};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_core::broker::View;
use klamm_explore::show;
use klamm_metadata::controller::Controller;
use klamm_metadata::controller::image::{Partition as PartitionState, Topic};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex};
use std::collections::BTreeMap;
use std::hash::{Hash as _, Hasher as _};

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

impl Oracle {
    /// Whether this node may lose its disk: all committed records are also on another electable
    /// replica.
    #[must_use]
    pub fn can_lose_disk(&self, node: u32) -> bool {
        let image = &self.image;
        // A replica that is removed at the end of a reassignment keeps nothing.
        let keeps = |p: &PartitionState, member: BrokerId| {
            member.0 as u32 != node
                && !p.removing.contains(&member)
                && is_in_known_directory(image, p, member)
        };
        let of = |topic: &'_ Topic, index: PartitionIndex| PartitionId { topic: topic.id, index };
        // A topic that allows unclean elections has no guarantees.
        let partitions = image.topics().flat_map(|topic| {
            topic.partitions.iter().map(move |(index, p)| (of(topic, *index), p))
        });
        let partitions = partitions.filter(|(id, _)| !self.may_lose(image, *id));
        // A broker that moved it to a disk that was then lost is assumed to have it, until another
        // one can lead.
        let has_log = |id, member: BrokerId| {
            self.nodes
                .get(&(member.0 as u32))
                .is_none_or(|node_state| !node_state.missing.contains(&id))
        };
        let mut held = partitions.filter(|(_, p)| p.replicas.contains(&BrokerId(node as i32)));
        !self.has_unreported_loss(node)
            && held.all(|(id, p)| {
                p.isr.iter().chain(&p.elr).any(|member| keeps(p, *member) && has_log(id, *member))
            })
    }

    /// The node's replicas whose committed records another member of the ISR or ELR has too, by
    /// folder.
    pub(crate) fn replicated(&self, node: u32) -> BTreeMap<String, PartitionId> {
        let image = &self.image;
        let me = BrokerId(node as i32);
        let is_held = |p: &PartitionState| {
            p.isr.iter().chain(&p.elr).any(|it| {
                *it != me && !p.removing.contains(it) && is_in_known_directory(image, p, *it)
            })
        };
        let partitions = image
            .topics()
            .flat_map(|topic| topic.partitions.iter().map(move |(index, p)| (topic, *index, p)));
        let replicated = partitions.filter(|(.., p)| {
            p.replicas.contains(&me) && is_held(p) && !self.has_unreported_loss(node)
        });
        replicated
            .map(|(topic, index, _)| {
                (format!("{}-{index}", topic.name), PartitionId { topic: topic.id, index })
            })
            .collect()
    }

    /// Whether another node has lost data, and the controller does not know yet.
    #[must_use]
    pub(crate) fn has_unreported_loss(&self, node: u32) -> bool {
        let has_lost = |id, node_state: &NodeState| {
            (node_state.has_lost || !node_state.lost.is_empty())
                && self.awaits_registration(id, node_state)
        };
        self.nodes
            .iter()
            .any(|(id, node_state)| *id != node && has_lost(BrokerId(*id as i32), node_state))
    }

    /// Partitions that have no electable replica until an operator chooses one, with their topic
    /// names: every ISR or ELR member may have lost data, and the last leader has a new disk.
    #[must_use]
    pub(crate) fn unelectable_partitions(&self) -> BTreeMap<PartitionId, String> {
        let has_lost = |id, member: &BrokerId| {
            self.nodes
                .get(&(member.0 as u32))
                .is_some_and(|node_state| node_state.has_lost || node_state.lost.contains(&id))
        };
        let is_stranded = |id: PartitionId, p: &PartitionState| {
            let has_candidates = p.leader.is_some()
                || !p.isr.is_empty()
                || !p.elr.is_empty()
                || !p.last_known_elr.is_empty();
            !has_candidates && p.replicas.iter().any(|member| has_lost(id, member))
        };
        let of = |topic: &Topic| -> BTreeMap<PartitionId, String> {
            let ids = topic
                .partitions
                .iter()
                .map(|(index, state)| (PartitionId { topic: topic.id, index: *index }, state));
            ids.filter(|(id, state)| is_stranded(*id, state))
                .map(|(id, _)| (id, topic.name.to_string()))
                .collect()
        };
        self.image.topics().flat_map(of).collect()
    }

    /// Whether a partition has never committed anything, so that no election can lose data. That
    /// happens if a topic is created just after its only live replica has crashed.
    #[must_use]
    pub fn is_empty(&self, id: PartitionId) -> bool {
        self.committed_logs.get(&id).is_none_or(|committed_log| committed_log.high == Offset::ZERO)
    }

    /// The committed end offset of the partition whose log folders have this name,
    /// `TOPIC-PARTITION`.
    #[must_use]
    pub fn committed(&self, folder: &str) -> Offset {
        let named = folder
            .rsplit_once('-')
            .and_then(|(topic, index)| Some((topic, PartitionIndex(index.parse().ok()?))));
        let topic = |name: &str| self.image.topic(name);
        let id =
            named.and_then(|(name, index)| Some(PartitionId { topic: topic(name)?.id, index }));
        let id = if folder == METADATA_FOLDER { Some(View::METADATA) } else { id };
        id.and_then(|id| self.committed_logs.get(&id))
            .map_or(Offset::ZERO, |committed_log| committed_log.high)
    }

    /// An operator accepts any data loss in a partition.
    pub fn accept_data_loss(&mut self, id: PartitionId) {
        self.accepted_losses.insert(id);
    }

    /// Partitions that a broker holds while another one is in sync.
    #[must_use]
    pub(crate) fn partitions_with_other_isr(&self, broker: BrokerId) -> Vec<PartitionId> {
        let is_selected = |p: &PartitionState| {
            p.replicas.contains(&broker) && p.isr.iter().any(|member| *member != broker)
        };
        let of = |topic: &Topic| -> Vec<PartitionId> {
            let meant = topic.partitions.iter().filter(|(_, state)| is_selected(state));
            meant.map(|(index, _)| PartitionId { topic: topic.id, index: *index }).collect()
        };
        self.image.topics().flat_map(of).collect()
    }

    /// Where the log of each replica ends.
    pub fn ends(&self) -> impl Iterator<Item = (PartitionId, BrokerId, Offset)> {
        let nodes =
            self.nodes.iter().map(|(node, node_state)| (BrokerId(*node as i32), node_state));
        nodes.flat_map(|(node, node_state)| {
            node_state.replicas.iter().map(move |(id, replica)| (*id, node, replica.end))
        })
    }

    /// What has not converged yet. In the end all brokers are active, and all replicas are in sync
    /// and equal.
    #[must_use]
    pub(crate) fn unconverged(&self, brokers: &[u32]) -> Vec<String> {
        let mut found = self.incomplete(brokers);
        // Replica contents are compared only when all are in sync, because that is slow and this is
        // called often.
        if !found.is_empty() {
            return found;
        }
        for topic in self.image.topics() {
            for (index, state) in topic.partitions.iter().filter(|(_, state)| is_complete(state)) {
                if let Err(what) =
                    self.compare_replicas(PartitionId { topic: topic.id, index: *index }, state)
                {
                    found.push(format!("{}-{index}: {what}", topic.name));
                }
            }
        }
        found
    }

    /// Partitions that are not led by their preferred replica.
    #[must_use]
    pub(crate) fn unbalanced(&self) -> Vec<String> {
        let mut found = Vec::new();
        for topic in self.image.topics() {
            let others = topic
                .partitions
                .iter()
                .filter(|(_, state)| state.leader.as_ref() != state.replicas.first());
            found.extend(others.map(|(index, state)| {
                format!(
                    "{}-{index} is not led by its preferred replica {}",
                    topic.name,
                    show::partition(state)
                )
            }));
        }
        found
    }

    /// Describes the brokers that are not active and the replicas that are not in sync.
    #[must_use]
    pub fn incomplete(&self, brokers: &[u32]) -> Vec<String> {
        let image = &self.image;
        let mut found = Vec::new();
        for id in
            brokers.iter().map(|node| BrokerId(*node as i32)).filter(|id| !image.is_active(*id))
        {
            found.push(format!("broker {id} is not an active member of the cluster"));
        }
        for topic in image.topics() {
            let partitions = topic.partitions.iter().filter(|(_, state)| !is_complete(state));
            found.extend(partitions.map(|(index, state)| {
                format!("{}-{index} has not recovered {}", topic.name, show::partition(state))
            }));
        }
        found
    }

    pub(super) fn compare_replicas(
        &self,
        id: PartitionId,
        state: &PartitionState,
    ) -> Result<(), String> {
        let none = Replica::default();
        let of = |id_of: &BrokerId| {
            self.nodes
                .get(&(id_of.0 as u32))
                .and_then(|node_state| node_state.replicas.get(&id))
                .unwrap_or(&none)
        };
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
        let committed_log = known.filter(|_| !self.may_lose(&self.image, id));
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
        for batch in committed_log.content.values().filter_map(|held| held.batch.as_ref()) {
            let header = batch.header();
            if header.is_control() {
                controller.append_control(header);
            } else {
                controller.append(batch)?;
            }
            controller.commit(header.next_offset())?;
            if header.next_offset() == self.applied {
                let hash = |image: &klamm_metadata::controller::Image| {
                    let mut hasher = crate::world::trace::Trace::default();
                    image.hash(&mut hasher);
                    hasher.finish()
                };
                if hash(controller.image()) != hash(&self.image) {
                    return Err(format!(
                        "replaying the metadata log up to offset {} gives a different image than \
                         the nodes have",
                        self.applied
                    ));
                }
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
