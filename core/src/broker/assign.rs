//! Where this broker's replicas lie, as the controller must know it to elect nobody whose records cannot be read (KIP-858). A replica whose log is
//! found bad is reported as lost: it leaves ISR and ELR, another one leads, and it is filled anew from there.
//!
//! ```text
//!   bad batch found ──► told: lost, only if others hold everything ──► granted ──► emptied, follows ──► told: in its directory
//! ```
//!
//! The last copy is never given up: neither is it told here, nor granted by a controller who knows better. What is bad in it cannot be read; the rest can.
//! (A topic that allows unclean elections prefers any replica to one that cannot be opened.)
//! So a log that can be opened plays its role until that is granted: whoever was to lead instead may be gone by then.
//! Nor is a copy given up that the minimum needs, while another replica is not in sync anyway: one after the other. It counts as a follower meanwhile.
//! Of the others one must be there to lead: one that is away may come back without what it had (KIP-966), and then this copy was the last.
//! Who is silent counts as there until its session ends: so a log that is open is given up only when one of them was heard of since it was found bad.

use super::boot::{METADATA, Phase};
use super::calls::Asker;
use super::io::{Lane, Level, Unreachable};
use super::{Broker, Timer};
use crate::controller::{directory, image};
use crate::error::ErrorCode;
use crate::id::{BrokerId, Offset, Uuid};
use crate::partition::{Damage, Loss, Partition, PartitionId, Role};
use crate::time::Instant;
use crate::wire::Response;
use crate::wire::api::assign_replicas_to_dirs::{AssignReplicasToDirsRequest, DirectoryData, PartitionData, TopicData};
use crate::{mutant, probe};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What came to nothing is told again after so long.
const RETRY: Duration = Duration::from_millis(500);
/// The leadership of a damaged log that is needed is offered to another replica again after so long: that one may have found itself damaged as well.
/// Then they lead by turns, each time for twice as long.
const OFFER_AGAIN: Duration = Duration::from_secs(10);
/// So often it doubles.
const DOUBLINGS_MAX: u32 = 5;
/// For so long it counts that another holder of a damaged log was heard of.
const VOUCHED: Duration = Duration::from_secs(1);
/// So many replicas are told of at a time (Kafka's `AssignmentsManager`).
const REPLICAS_MAX: usize = 2250;

/// What the controller is being told.
#[derive(Clone, Debug, Default)]
pub(super) struct Assigning {
    waiting: BTreeSet<PartitionId>,
    sent: BTreeMap<PartitionId, Uuid>,
    /// Damaged logs that the minimum needs, whose leadership was offered to another replica.
    offered: BTreeMap<PartitionId, Offered>,
    /// Logs that were found damaged, and when another broker that holds everything was last heard of since.
    damaged: BTreeMap<PartitionId, Option<Instant>>,
}

/// What was offered already.
#[derive(Clone, Copy, Debug, Default)]
struct Offered {
    times: u32,
    /// It is not to be offered yet.
    rests: bool,
}

impl Broker {
    /// The controller may know another place of a replica than where it lies.
    pub(super) fn look_at_place(&mut self, id: PartitionId) {
        if self.place_to_tell(id).is_some() && self.assigning.waiting.insert(id) {
            self.assign_replicas();
        }
    }

    /// Where the controller does not know that a replica lies.
    pub(super) fn place_to_tell(&self, id: PartitionId) -> Option<Uuid> {
        let me = self.config.broker.id;
        let partition = self.partitions.get(&id).filter(|_| id != METADATA)?;
        let decided = self.decided(id)?;
        let told = decided.directory(me)?;
        let lies = self.lies_in(partition);
        // Where any replica may be elected, one that has no log to lead with must not stand in the way.
        let is_spare = decided.is_held_by_others(me) || (partition.config.unclean_election && decided.leader == Some(me));
        match &partition.role {
            // Even where that is told already: what counts is that it was heard since.
            Role::Leader(_) | Role::Follower(_)
                if partition.holds_damage()
                    && (told == directory::LOST || self.is_vouched_for(id))
                    && decided.can_spare(me, self.image().brokers())
                    && (!self.is_needed(id) || self.is_to_offer(id)) =>
            {
                Some(directory::LOST)
            }
            Role::Opening | Role::Offline { loss: Loss::Room, .. } => None,
            Role::Offline { loss: Loss::Log, .. } => is_spare.then_some(directory::LOST),
            Role::Offline { loss: Loss::Given, .. } => None,
            // The controller hears only of directories that fail as a whole: it would have this replica lead. Nor is it told that a log lies in a
            // directory that did not open: if none does, it would count on the empty one that is made there. But one that is known to have moved
            // there is not given up: it may be the last copy, since who is to hold everything may have lost it and found nobody to yield to.
            Role::Offline { loss: Loss::Directory, .. }
                if self.dirs[usize::from(partition.dir.0)].is_missing || self.dir_offline(partition.dir).is_none() =>
            {
                let counts = self.image().brokers().get(&me).is_some_and(|known| known.has_directory(told));
                // Without ELR the last member of an ISR stays, even with a new log: then only the note of the move keeps that from leading.
                let went = self.went_away(partition).filter(|_| self.image().has_elr());
                let lost = (is_spare && !self.offline_dir_ids().contains(&told)).then_some(directory::LOST);
                went.or(lost).filter(|_| counts)
            }
            Role::Leader(_) | Role::Follower(_) if self.has_outlived(partition, told) => Some(directory::KEPT),
            Role::Offline { loss: Loss::Directory, .. } | Role::Leader(_) | Role::Follower(_) => {
                (lies != told && lies != Uuid::ZERO).then_some(lies)
            }
        }
    }

    pub(super) fn lies_in(&self, partition: &Partition) -> Uuid {
        self.config.broker.dirs[usize::from(partition.dir.0)].id
    }

    /// Whether the controller takes a replica to lie in `dir` that lies elsewhere, if only in a directory that has failed too, and is about to be told of that.
    pub(super) fn has_left_untold(&self, id: PartitionId, dir: Uuid) -> bool {
        let is_there = self.decided(id).and_then(|decided| decided.directory(self.config.broker.id)) == Some(dir);
        is_there && (self.is_switching_from(id, dir) || self.place_to_tell(id).is_some_and(|told| told != directory::LOST))
    }

    /// Whether records could not be acknowledged without this replica, while another one is on its way back. It is given up after that.
    fn is_needed(&self, id: PartitionId) -> bool {
        let Some((decided, partition)) = self.decided(id).zip(self.partitions.get(&id)) else { return false };
        let min = usize::try_from(partition.config.min_insync_replicas).unwrap_or(usize::MAX);
        decided.needs(self.config.broker.id, min) && !mutant!(GivenUpInNeed)
    }

    fn is_vouched_for(&self, id: PartitionId) -> bool {
        self.assigning.damaged.get(&id).copied().flatten().is_some_and(|heard| self.now.at < heard.after(VOUCHED))
    }

    /// The logs that are known to be damaged.
    pub(super) fn damaged(&mut self) -> Vec<PartitionId> {
        self.assigning.damaged.retain(|id, _| self.partitions.get(id).is_some_and(|partition| partition.damage.is_some()));
        self.assigning.damaged.keys().copied().collect()
    }

    /// A broker has fetched a partition from this one, or served it. If it holds everything and can lead, a damaged log here may be given up.
    pub(super) fn vouch(&mut self, id: PartitionId, peer: BrokerId) {
        let can_lead = |decided: &image::Partition| decided.can_lead(peer, self.image().brokers());
        if self.decided(id).is_some_and(can_lead) {
            self.assigning.damaged.insert(id, Some(self.now.at));
            self.look_at_place(id);
        }
    }

    /// Whether another replica is to be asked to lead what this one is needed for.
    fn is_to_offer(&self, id: PartitionId) -> bool {
        self.partitions.get(&id).is_some_and(|p| matches!(p.role, Role::Leader(_)))
            && !self.assigning.offered.get(&id).is_some_and(|o| o.rests)
    }

    /// Offers leadership again, where it came back.
    pub(super) fn offer_again(&mut self, id: PartitionId) {
        let is_bad = self.partitions.get(&id).is_some_and(Partition::holds_damage) && self.is_needed(id);
        match self.assigning.offered.get_mut(&id) {
            Some(offered) if is_bad => offered.rests = false,
            Some(_) | None => _ = self.assigning.offered.remove(&id),
        }
        self.look_at_place(id);
    }

    /// Tells what waits, one request at a time.
    pub(super) fn assign_replicas(&mut self) {
        let Some(broker_epoch) = self.life.epoch else { return };
        if !self.assigning.sent.is_empty() || self.assigning.waiting.is_empty() || self.phase != Phase::Running {
            return;
        }
        let waiting = std::mem::take(&mut self.assigning.waiting);
        let told: BTreeMap<PartitionId, Uuid> =
            waiting.iter().filter_map(|id| Some((*id, self.place_to_tell(*id)?))).take(REPLICAS_MAX).collect();
        let last = told.last_key_value().map(|(id, _)| *id).filter(|_| told.len() == REPLICAS_MAX);
        self.assigning.waiting = waiting.into_iter().filter(|id| last.is_some_and(|last| *id > last)).collect();
        if told.is_empty() {
            return;
        }
        let mut dirs: BTreeMap<Uuid, BTreeMap<Uuid, Vec<PartitionData>>> = BTreeMap::new();
        for (id, dir) in &told {
            let yields_to_any = |p: &Partition| p.config.unclean_election && matches!(p.role, Role::Offline { .. });
            let dir =
                if *dir == directory::LOST && self.partitions.get(id).is_some_and(yields_to_any) { directory::UNOPENED } else { *dir };
            let kept_in = (dir == directory::KEPT).then(|| self.lies_in(&self.partitions[id]));
            for dir in [dir].into_iter().chain(kept_in) {
                dirs.entry(dir).or_default().entry(id.topic).or_default().push(PartitionData { partition_index: id.index });
            }
        }
        let of_topic = |(topic_id, partitions)| TopicData { topic_id, partitions };
        let directories =
            dirs.into_iter().map(|(id, topics)| DirectoryData { id, topics: topics.into_iter().map(of_topic).collect() }).collect();
        let request = AssignReplicasToDirsRequest { broker_id: self.config.broker.id, broker_epoch, directories };
        if self.call_controller(Lane::Control, request.into(), Asker::Places) {
            let offered = told.iter().filter(|(id, dir)| **dir == directory::LOST && self.is_needed(**id) && self.is_to_offer(**id));
            let offered: Vec<PartitionId> = offered.map(|(id, _)| *id).collect();
            self.assigning.offered.retain(|id, _| self.partitions.get(id).is_some_and(Partition::holds_damage));
            for id in offered {
                let offered = self.assigning.offered.entry(id).or_default();
                let wait = OFFER_AGAIN * 2_u32.pow(offered.times.min(DOUBLINGS_MAX));
                *offered = Offered { times: offered.times + 1, rests: true };
                self.timer(wait, Timer::Offer(id));
            }
            self.assigning.sent = told;
        } else {
            self.assigning.waiting.extend(told.into_keys());
            self.timer(RETRY, Timer::Places);
        }
    }

    /// The controller has taken note, or not.
    pub(super) fn places_answered(&mut self, outcome: Result<Response, Unreachable>) {
        let sent = std::mem::take(&mut self.assigning.sent);
        let granted: BTreeSet<PartitionId> = match outcome {
            Ok(Response::AssignReplicasToDirs(response)) if response.error_code == ErrorCode::NONE => {
                let topics = response.directories.into_iter().flat_map(|dir| dir.topics);
                let partitions = topics.flat_map(|topic| topic.partitions.into_iter().map(move |p| (topic.topic_id, p)));
                let granted = partitions.filter(|(_, p)| p.error_code == ErrorCode::NONE);
                granted.map(|(topic, p)| PartitionId { topic, index: p.partition_index }).collect()
            }
            Ok(_) | Err(_) => BTreeSet::new(),
        };
        let (granted, refused): (Vec<_>, Vec<_>) = sent.into_iter().partition(|(id, _)| granted.contains(id));
        let lost = granted.into_iter().filter(|(_, dir)| *dir == directory::LOST);
        lost.for_each(|(id, _)| self.given_up(id));
        if refused.is_empty() {
            probe!("a broker has told in which directory a replica lies");
            return self.assign_replicas();
        }
        let refused: Vec<PartitionId> = refused.into_iter().map(|(id, _)| id).filter(|id| self.place_to_tell(*id).is_some()).collect();
        self.assigning.waiting.extend(refused);
        self.timer(RETRY, Timer::Places);
    }

    /// A bad batch was found in a log, by a read or a scrub. Where another live one holds everything the replica is to be given up, and filled anew.
    pub(super) fn found_damaged(&mut self, id: PartitionId, at: Offset, why: &str) {
        if id == METADATA {
            return self.replace_corrupt_metadata(at, why);
        }
        let me = self.config.broker.id;
        let is_last = self.decided(id).is_none_or(|decided| !decided.can_spare(me, self.image().brokers()));
        let is_needed = self.is_needed(id);
        let Some(partition) = self.partitions.get_mut(&id).filter(|p| p.open_log().is_some()) else { return };
        if !partition.holds_damage() {
            self.assigning.damaged.insert(id, None);
        }
        let damage = Damage { at, is_last };
        if partition.damage.replace(damage) != Some(damage) {
            let fate = if is_last {
                probe!("the last copy of a log is found damaged");
                "No other live replica has all of it, so it stays in use. If there is no other copy, stop the node and run `klamm repair`"
            } else if is_needed {
                probe!("a log that the minimum needs is found damaged");
                "It stays in use, as a follower, until another replica is in sync, and is then re-replicated"
            } else {
                probe!("a log is found damaged while it is in use");
                "It will be re-replicated from another broker"
            };
            let text = format!("{} is damaged at offset {at}: {why}. {fate}", partition.folder());
            self.note(Level::Error, text);
        }
        self.look_at_place(id);
    }

    /// The controller counts on this replica no longer.
    pub(super) fn given_up(&mut self, id: PartitionId) {
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        match (&mut partition.role, partition.damage) {
            (Role::Offline { loss, .. }, _) if *loss == Loss::Log => *loss = Loss::Given,
            (Role::Leader(_) | Role::Follower(_), Some(Damage { at, .. })) => {
                self.take_offline(id, format!("it is damaged at offset {at}"), Loss::Given);
            }
            // A log that is being cut is told of again when it is open.
            (Role::Opening | Role::Leader(_) | Role::Follower(_) | Role::Offline { .. }, _) => return,
        }
        self.play(id);
    }
}
