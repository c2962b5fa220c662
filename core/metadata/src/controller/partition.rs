//! The metadata of one partition, and how records change it.

use super::draft::directory;
use super::image::{Registration, ReplayError, replay_error};
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionIndex, Uuid};
use klamm_protocol::wire::api::broker_heartbeat::KlammTieredStart;
use klamm_protocol::wire::records::metadata::{PartitionChangeRecord, PartitionRecord};
use std::collections::BTreeMap;

/// The metadata of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Partition {
    /// Assigned replicas; the first one is the preferred leader.
    pub replicas: Vec<BrokerId>,
    /// The in-sync replicas.
    pub isr: Vec<BrokerId>,
    /// The replicas that a reassignment is removing.
    pub removing: Vec<BrokerId>,
    /// The replicas that a reassignment is adding.
    pub adding: Vec<BrokerId>,
    /// The leader, if there is one.
    pub leader: Option<BrokerId>,
    /// Whether the leader was elected uncleanly and has not recovered yet.
    pub is_recovering: bool,
    /// Incremented by each election.
    pub leader_epoch: LeaderEpoch,
    /// Incremented by each change.
    pub partition_epoch: i32,
    /// Each replica's log directory, in the order of `replicas`.
    pub directories: Vec<Uuid>,
    /// Eligible leader replicas.
    pub elr: Vec<BrokerId>,
    /// The last leader or the formerly eligible replicas, for when no replica is eligible.
    pub last_known_elr: Vec<BrokerId>,
    /// The members of the ELR that have started without a clean shutdown since they left the ISR.
    /// Their disks could be old copies.
    pub unverified: Vec<BrokerId>,
    /// The last leader epoch whose election an operator has allowed to lose committed records, or
    /// -1.
    pub forced_epoch: LeaderEpoch,
    /// The first leader epoch, since all replicas were last in sync, whose leader was elected after
    /// a crash with no other log to compare, or -1.
    pub unverified_epoch: LeaderEpoch,
    /// The log start offset, if the partition is tiered. Its folder is 0 until a leader has
    /// reported one.
    pub tiered_start: KlammTieredStart,
}

impl Partition {
    pub(super) fn of(record: &PartitionRecord) -> Self {
        Self {
            replicas: record.replicas.clone(),
            isr: record.isr.clone(),
            removing: record.removing_replicas.clone(),
            adding: record.adding_replicas.clone(),
            leader: Some(record.leader).filter(|leader| leader.0 >= 0),
            is_recovering: record.leader_recovery_state == 1,
            leader_epoch: record.leader_epoch,
            partition_epoch: record.partition_epoch,
            directories: record.directories.clone(),
            elr: record.eligible_leader_replicas.clone().unwrap_or_default(),
            last_known_elr: record.last_known_elr.clone().unwrap_or_default(),
            unverified: record.klamm_unverified.clone(),
            forced_epoch: record.klamm_forced_epoch,
            unverified_epoch: record.klamm_unverified_epoch,
            tiered_start: record.klamm_tiered_start.clone(),
        }
    }

    /// How many members the ISR must have before records count as acknowledged:
    /// `min.insync.replicas`, but no more than there are replicas.
    #[must_use]
    pub fn min_isr(&self, configured: usize) -> usize {
        configured.min(self.replicas.len())
    }

    /// The directory of the replica on `broker`. `None` if the broker has no replica.
    #[must_use]
    pub fn directory(&self, broker: BrokerId) -> Option<Uuid> {
        let at = self.replicas.iter().position(|id| *id == broker)?;
        Some(self.directories.get(at).copied().unwrap_or(directory::MIGRATING))
    }

    /// Whether a replica other than the one on `broker` has all committed records.
    #[must_use]
    pub fn is_held_by_others(&self, broker: BrokerId) -> bool {
        self.isr.iter().chain(&self.elr).any(|member| *member != broker)
    }

    /// Whether no replica other than the one on `broker` is eligible, but one was until it started
    /// uncleanly.
    #[must_use]
    pub fn has_only_former_members(&self, broker: BrokerId) -> bool {
        !self.is_held_by_others(broker)
            && self.last_known_elr.iter().any(|member| *member != broker)
    }

    /// Whether the replica on `broker` can be given up, because another replica has all committed
    /// records and can lead immediately. An offline replica does not count: it may have lost
    /// records, and reports that only when it returns. A replica whose log needs a comparison can
    /// lead only if a second one is available.
    #[must_use]
    pub fn can_spare(&self, broker: BrokerId, brokers: &BTreeMap<BrokerId, Registration>) -> bool {
        let others = || {
            self.isr
                .iter()
                .chain(&self.elr)
                .filter(|member| **member != broker && self.can_lead(**member, brokers))
        };
        let awaits_peer = |member: &BrokerId| {
            self.unverified.contains(member) && self.peers_of(*member).any(|it| it != broker)
        };
        !others().all(awaits_peer) || others().count() >= 2
    }

    /// Whether the replica on `broker` has all committed records, and can lead immediately.
    #[must_use]
    pub fn can_lead(&self, broker: BrokerId, brokers: &BTreeMap<BrokerId, Registration>) -> bool {
        let holds = self.isr.contains(&broker) || self.elr.contains(&broker);
        holds && brokers.get(&broker).is_some_and(|known| known.may_lead(self.directory(broker)))
    }

    /// Whether `broker` can be elected from the ELR only once its log has been compared with that
    /// of another member, or of a former one.
    #[must_use]
    pub(crate) fn needs_comparison(&self, broker: BrokerId) -> bool {
        self.unverified.contains(&broker) && self.peers_of(broker).next().is_some()
    }

    /// The other members of the ELR and of the last known ELR.
    pub(super) fn peers_of(&self, broker: BrokerId) -> impl Iterator<Item = BrokerId> {
        self.elr.iter().chain(&self.last_known_elr).copied().filter(move |member| *member != broker)
    }

    /// Whether the ISR would fall below its minimum without the replica on `broker`, while another
    /// replica is already out of sync. `min` is the configured value, as in [`Self::min_isr`].
    #[must_use]
    pub fn is_needed_for_min_isr(&self, broker: BrokerId, min: usize) -> bool {
        self.isr.contains(&broker)
            && self.isr.len() == self.min_isr(min)
            && self.isr.len() < self.replicas.len()
    }

    /// Whether a reassignment is in progress.
    #[must_use]
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// The partition after `record`. A leader in the record means an election, even if it is the
    /// same one.
    pub fn changed(&self, record: &PartitionChangeRecord) -> Self {
        let mut next = self.clone();
        let set = |field: &mut Vec<BrokerId>, value: &Option<Vec<BrokerId>>| {
            if let Some(value) = value {
                field.clone_from(value);
            }
        };
        set(&mut next.isr, &record.isr);
        set(&mut next.replicas, &record.replicas);
        set(&mut next.removing, &record.removing_replicas);
        set(&mut next.adding, &record.adding_replicas);
        set(&mut next.elr, &record.eligible_leader_replicas);
        set(&mut next.last_known_elr, &record.last_known_elr);
        set(&mut next.unverified, &record.klamm_unverified);
        next.unverified.retain(|id| next.elr.contains(id));
        if let Some(directories) = &record.directories {
            next.directories.clone_from(directories);
        }
        if record.leader.0 != -2 {
            next.leader = Some(record.leader).filter(|leader| leader.0 >= 0);
            next.leader_epoch = LeaderEpoch(self.leader_epoch.0 + 1);
        }
        if record.klamm_tiered_start.folder != 0 {
            next.tiered_start.clone_from(&record.klamm_tiered_start);
        }
        if record.klamm_is_forced {
            next.forced_epoch = next.leader_epoch;
        }
        if record.leader_recovery_state != -1 {
            next.is_recovering = record.leader_recovery_state == 1;
        }
        if next.isr.len() == next.replicas.len() {
            next.unverified_epoch = LeaderEpoch(-1);
        } else if next.unverified_epoch.0 < 0 && self.elects_unverified(record) {
            next.unverified_epoch = next.leader_epoch;
        }
        next.partition_epoch += 1;
        next
    }

    /// Whether `record` elects the only candidate after its unclean shutdown.
    fn elects_unverified(&self, record: &PartitionChangeRecord) -> bool {
        let has_crashed = self.unverified.contains(&record.leader)
            || (record.leader_recovery_state == 1 && !record.klamm_is_forced);
        has_crashed
            && !self.is_held_by_others(record.leader)
            && !self.has_only_former_members(record.leader)
    }

    pub(super) fn check(&self, topic: &str, index: PartitionIndex) -> Result<(), ReplayError> {
        if self.replicas.is_empty() {
            return replay_error(format!("{topic}-{index} has no replicas"));
        }
        if let Some(member) = self.isr.iter().find(|member| !self.replicas.contains(member)) {
            return replay_error(format!(
                "{topic}-{index}: broker {member} is in the ISR but is not a replica"
            ));
        }
        if let Some(member) = self.isr.iter().find(|member| self.elr.contains(member)) {
            return replay_error(format!(
                "{topic}-{index}: broker {member} is in both the ISR and the ELR"
            ));
        }
        match self.leader {
            Some(leader) if !self.isr.contains(&leader) => {
                replay_error(format!("{topic}-{index}: leader {leader} is not in the ISR"))
            }
            Some(_) | None => Ok(()),
        }
    }
}
