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
    /// Fences the brokers, and removes them together from all ISRs and leaderships.
    pub(crate) fn fence_brokers(&mut self, brokers: &[BrokerId]) -> Vec<Record> {
        let mut draft = Draft::new(self);
        draft.fence(brokers);
        draft.finish()
    }
}

impl Draft<'_> {
    /// Fences those of `brokers` that are unfenced. The partition changes come before the records
    /// that fence them.
    pub(super) fn fence(&mut self, brokers: &[BrokerId]) {
        let mut changes = Vec::new();
        for broker in brokers.iter().copied() {
            let Some(registration) = self.broker(broker).filter(|b| !b.is_fenced).cloned() else {
                continue;
            };
            changes.push(BrokerRegistrationChangeRecord {
                fenced: 1,
                ..registration_change(broker, &registration)
            });
            self.set_broker(broker, Registration { is_fenced: true, ..registration });
        }
        for broker in changes.iter().map(|change| change.broker_id) {
            let in_sync = self.assigned(broker, |partition| partition.isr.contains(&broker));
            self.update_partitions(in_sync, |_, target| {
                changes.iter().fold(target, |target, change| target.without(change.broker_id))
            });
        }
        for change in changes {
            self.push(Record::BrokerRegistrationChange(change));
        }
    }

    /// Unfences a fenced broker, and retries the elections of the leaderless partitions.
    pub(super) fn unfence(&mut self, broker: BrokerId) {
        let Some(registration) = self.broker(broker).filter(|b| b.is_fenced).cloned() else {
            return;
        };
        let change = BrokerRegistrationChangeRecord {
            fenced: -1,
            ..registration_change(broker, &registration)
        };
        self.set_broker(broker, Registration { is_fenced: false, ..registration });
        self.push(Record::BrokerRegistrationChange(change));
        let waiting: Vec<PartitionId> = self.image().leaderless().iter().copied().collect();
        self.update_partitions(waiting, |_, target| target);
    }

    /// Starts a broker's controlled shutdown, and moves its leaderships to other replicas.
    pub(super) fn start_controlled_shutdown(&mut self, broker: BrokerId) {
        let Some(registration) = self.broker(broker).filter(|b| !b.is_stopping).cloned() else {
            return;
        };
        let change = BrokerRegistrationChangeRecord {
            in_controlled_shutdown: 1,
            ..registration_change(broker, &registration)
        };
        self.set_broker(broker, Registration { is_stopping: true, ..registration });
        self.push(Record::BrokerRegistrationChange(change));
        self.leave_isrs(broker);
    }

    /// Removes an inactive broker from every ISR. Where the ISR falls below its minimum, the broker
    /// joins the ELR.
    pub(super) fn leave_isrs(&mut self, broker: BrokerId) {
        let in_sync = self.assigned(broker, |partition| partition.isr.contains(&broker));
        self.update_partitions(in_sync, |_, target| target.without(broker));
    }

    /// Like [`Self::leave_isrs`], for a broker that has started without a clean shutdown. A copy of
    /// a running broker's disk looks the same.
    pub(super) fn leave_isrs_after_crash(&mut self, broker: BrokerId) {
        let eligible = self.assigned(broker, |partition| {
            partition.isr.contains(&broker) || partition.elr.contains(&broker)
        });
        self.update_partitions(eligible, |_, target| Target {
            crashed: Some(broker),
            ..target.without(broker)
        });
    }

    /// Removes a broker that may have lost records from every ISR and ELR.
    pub(super) fn remove_from_isr_and_elr(&mut self, broker: BrokerId) {
        self.remove_lost_replicas(broker, |_| true);
    }

    /// For a broker whose directories have changed: a replica whose directory is unknown may have
    /// been in one that is gone.
    pub(super) fn remove_unplaced_replicas(&mut self, broker: BrokerId) {
        self.remove_lost_replicas(broker, |partition| {
            partition.directory(broker).is_some_and(directory::is_reserved)
        });
    }

    fn remove_lost_replicas(&mut self, broker: BrokerId, is_lost: impl Fn(&Partition) -> bool) {
        let is_trusted = |partition: &Partition| {
            partition.isr.contains(&broker) || partition.elr.contains(&broker)
        };
        let trusted =
            self.assigned(broker, |partition| is_trusted(partition) && is_lost(partition));
        self.update_partitions(trusted, |_, target| Target {
            lost: Some(broker),
            ..target.without(broker)
        });
    }

    /// Removes the replicas in failed log directories from their ISRs.
    pub(super) fn fail_directories(&mut self, broker: BrokerId, offline: &[Uuid]) {
        let Some(registration) = self.broker(broker).cloned() else { return };
        let (failed, online): (Vec<Uuid>, Vec<Uuid>) =
            registration.directories.iter().partition(|dir| offline.contains(dir));
        if failed.is_empty() {
            return;
        }
        let change = BrokerRegistrationChangeRecord {
            log_dirs: online.clone(),
            ..registration_change(broker, &registration)
        };
        self.set_broker(broker, Registration { directories: online, ..registration });
        let affected = self.assigned(broker, |partition| {
            partition.directory(broker).is_some_and(|dir| failed.contains(&dir))
        });
        self.update_partitions(affected, |_, target| target.without(broker));
        self.push(Record::BrokerRegistrationChange(change));
    }

    /// The partitions on `broker` whose planned state satisfies `predicate`.
    fn assigned(
        &self,
        broker: BrokerId,
        predicate: impl Fn(&Partition) -> bool,
    ) -> Vec<PartitionId> {
        self.image()
            .assigned(broker)
            .filter(|id| self.partition(*id).is_some_and(&predicate))
            .collect()
    }

    /// Changes each partition to the target that `update_target` derives from its current state,
    /// with the kind of election that its topic allows.
    pub(super) fn update_partitions(
        &mut self,
        ids: Vec<PartitionId>,
        update_target: impl Fn(&Partition, Target) -> Target,
    ) {
        for id in ids {
            let election = self.election(id.topic);
            let Some(partition) = self.partition(id) else { continue };
            let target = update_target(partition, Target { election, ..Target::of(partition) });
            self.change(id, target);
        }
    }
}

fn registration_change(
    broker: BrokerId,
    registration: &Registration,
) -> BrokerRegistrationChangeRecord {
    BrokerRegistrationChangeRecord {
        broker_id: broker,
        broker_epoch: registration.epoch,
        ..Default::default()
    }
}
