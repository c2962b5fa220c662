//! The partition changes that follow when a broker is fenced or unfenced, shuts down, restarts
//! uncleanly, or loses a log directory.
//!
//! Source: Kafka's `ReplicationControlManager` (KIP-631, KIP-841, KIP-858, KIP-966).

use super::change::Target;
use super::draft::{Draft, directory};
use super::image::{Partition, Registration};
use super::plan::Planner;
use super::record::Record;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::wire::records::metadata::BrokerRegistrationChangeRecord;

impl Planner<'_> {
    /// The brokers leave every ISR together, lead nothing, and are fenced.
    pub(crate) fn fence_brokers(&mut self, brokers: &[BrokerId]) -> Vec<Record> {
        let mut draft = Draft::new(self);
        draft.fence(brokers);
        draft.finish()
    }
}

impl Draft<'_> {
    /// Fences those of the brokers that are not: first nobody counts on them, then they are told.
    pub(super) fn fence(&mut self, brokers: &[BrokerId]) {
        let mut changes = Vec::new();
        for broker in brokers.iter().copied() {
            let Some(registration) = self.broker(broker).filter(|b| !b.is_fenced).cloned() else {
                continue;
            };
            changes.push(BrokerRegistrationChangeRecord { fenced: 1, ..of(broker, &registration) });
            self.count_as(broker, Registration { is_fenced: true, ..registration });
        }
        for broker in changes.iter().map(|change| change.broker_id) {
            let in_sync = self.assigned(broker, |partition| partition.isr.contains(&broker));
            self.aim(in_sync, |_, target| {
                changes.iter().fold(target, |target, change| target.without(change.broker_id))
            });
        }
        changes.into_iter().for_each(|change| self.push(Record::BrokerRegistrationChange(change)));
    }

    /// Unfences a broker that is fenced, and holds the elections that waited for one more.
    pub(super) fn unfence(&mut self, broker: BrokerId) {
        let Some(registration) = self.broker(broker).filter(|b| b.is_fenced).cloned() else {
            return;
        };
        let change = BrokerRegistrationChangeRecord { fenced: -1, ..of(broker, &registration) };
        self.count_as(broker, Registration { is_fenced: false, ..registration });
        self.push(Record::BrokerRegistrationChange(change));
        let waiting: Vec<PartitionId> = self.image().leaderless().iter().copied().collect();
        self.aim(waiting, |_, target| target);
    }

    /// Begins a broker's controlled shutdown: others lead from here on.
    pub(super) fn stop(&mut self, broker: BrokerId) {
        let Some(registration) = self.broker(broker).filter(|b| !b.is_stopping).cloned() else {
            return;
        };
        let change = BrokerRegistrationChangeRecord {
            in_controlled_shutdown: 1,
            ..of(broker, &registration)
        };
        self.count_as(broker, Registration { is_stopping: true, ..registration });
        self.push(Record::BrokerRegistrationChange(change));
        self.leave(broker);
    }

    /// A broker that does not count any more leaves every ISR. Where that makes it too small it
    /// stays eligible.
    pub(super) fn leave(&mut self, broker: BrokerId) {
        let in_sync = self.assigned(broker, |partition| partition.isr.contains(&broker));
        self.aim(in_sync, |_, target| target.without(broker));
    }

    /// Like [`Self::leave`], for a broker that has started without a clean shutdown. A copy of a
    /// running broker's disk looks the same.
    pub(super) fn leave_after_crash(&mut self, broker: BrokerId) {
        let eligible = self.assigned(broker, |partition| {
            partition.isr.contains(&broker) || partition.elr.contains(&broker)
        });
        self.aim(eligible, |_, target| Target { crashed: Some(broker), ..target.without(broker) });
    }

    /// A broker that may have lost records leaves every ISR and ELR.
    pub(super) fn lose(&mut self, broker: BrokerId) {
        self.lose_what(broker, |_| true);
    }

    /// A broker comes with other directories than before: a replica that lies nobody knows where
    /// may have been in one that is gone.
    pub(super) fn lose_untold(&mut self, broker: BrokerId) {
        self.lose_what(broker, |partition| {
            partition.directory(broker).is_some_and(directory::is_reserved)
        });
    }

    fn lose_what(&mut self, broker: BrokerId, is_lost: impl Fn(&Partition) -> bool) {
        let is_trusted = |partition: &Partition| {
            partition.isr.contains(&broker) || partition.elr.contains(&broker)
        };
        let trusted =
            self.assigned(broker, |partition| is_trusted(partition) && is_lost(partition));
        self.aim(trusted, |_, target| Target { lost: Some(broker), ..target.without(broker) });
    }

    /// Log directories failed: the replicas there leave their ISRs.
    pub(super) fn fail_directories(&mut self, broker: BrokerId, offline: &[Uuid]) {
        let Some(registration) = self.broker(broker).cloned() else { return };
        let (failed, online): (Vec<Uuid>, Vec<Uuid>) =
            registration.directories.iter().partition(|dir| offline.contains(dir));
        if failed.is_empty() {
            return;
        }
        let change = BrokerRegistrationChangeRecord {
            log_dirs: online.clone(),
            ..of(broker, &registration)
        };
        self.count_as(broker, Registration { directories: online, ..registration });
        let lay_there = self.assigned(broker, |partition| {
            partition.directory(broker).is_some_and(|dir| failed.contains(&dir))
        });
        self.aim(lay_there, |_, target| target.without(broker));
        self.push(Record::BrokerRegistrationChange(change));
    }

    /// The partitions on `broker` for which `is_meant` holds as the plan leaves them.
    fn assigned(
        &self,
        broker: BrokerId,
        is_meant: impl Fn(&Partition) -> bool,
    ) -> Vec<PartitionId> {
        self.image()
            .assigned(broker)
            .filter(|id| self.partition(*id).is_some_and(&is_meant))
            .collect()
    }

    /// Changes each partition to what `towards` makes of it as it is, with the elections that its
    /// topic allows.
    pub(super) fn aim(
        &mut self,
        ids: Vec<PartitionId>,
        towards: impl Fn(&Partition, Target) -> Target,
    ) {
        for id in ids {
            let election = self.election(id.topic);
            let Some(partition) = self.partition(id) else { continue };
            let target = towards(partition, Target { election, ..Target::of(partition) });
            self.change(id, target);
        }
    }
}

fn of(broker: BrokerId, registration: &Registration) -> BrokerRegistrationChangeRecord {
    BrokerRegistrationChangeRecord {
        broker_id: broker,
        broker_epoch: registration.epoch,
        ..Default::default()
    }
}
