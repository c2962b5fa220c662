//! The oracle's model of one node: its replicas, its current process, and what faults have done
//! to its disks.

use super::faults::Losses;
use super::replica::Replica;
use klamm_core::broker::View;
use klamm_log::partition::Partition;
use klamm_log::partition::isr::Isr;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, LeaderEpoch, LogId, Offset, PartitionId, Ticket, Uuid};
use klamm_spec::Moment;
use std::collections::BTreeSet;

/// What is known of one node since its disk was formatted.
#[derive(Debug, Default)]
pub(super) struct NodeState {
    pub(super) directory: Uuid,
    pub(super) replicas: SortedMap<PartitionId, Replica>,
    /// Logs that are being deleted.
    deleting: SortedMap<Ticket, (PartitionId, Replica)>,
    pub(super) process: Process,
    pub(super) losses: Losses,
}

/// What is known of a node since its process started.
#[derive(Debug, Default)]
pub(super) struct Process {
    pub(super) id: u64,
    pub(super) has_exited: bool,
    pub(super) applied: Offset,
    /// The end of the metadata log that it dropped as corrupt, which a leader may still count.
    pub(super) metadata_floor: Option<Offset>,
    pub(super) logs: SortedMap<LogId, PartitionId>,
    pub(super) fingerprints: SortedMap<PartitionId, Fingerprint>,
    pub(super) led: SortedMap<PartitionId, Leadership>,
    /// Logs that are being cleaned.
    pub(super) cleaning: SortedMap<Ticket, LogId>,
    /// Logs that are being restarted empty.
    restarting: SortedMap<Ticket, PartitionId>,
}

/// A partition that a node leads.
#[derive(Debug)]
pub(super) struct Leadership {
    pub(super) epoch: LeaderEpoch,
    pub(super) since: Moment,
    /// The replicas that count towards its high watermark.
    pub(super) counted: BTreeSet<BrokerId>,
}

/// The last observed state of a replica. While it is unchanged, there is nothing to check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    local_start: Offset,
    end: Offset,
    durable: Offset,
    high: Offset,
    /// A leader's epoch, the partition epoch, and a bit mask of the counted and the proposed ISR.
    leadership: Option<(LeaderEpoch, i32, u64)>,
    /// `None` while the start of a tiered log is unknown.
    pub(super) log_start: Option<Offset>,
}

impl Fingerprint {
    pub(super) fn of<'a>(view: View<'a>, partition: &'a Partition) -> Option<Self> {
        let log = view.log(partition)?;
        let leadership = partition.leader().map(|leader| {
            let with = |all: u64, member: &BrokerId| all | 1 << (member.0 % 32);
            let mask = |isr: &Isr| {
                isr.maximal_members().fold(0, with) << 32
                    | isr.proposed().into_iter().flatten().fold(0, with)
            };
            let isr = leader.isr().map_or((0, 0), |isr| (isr.partition_epoch(), mask(isr)));
            (leader.epoch, isr.0, isr.1)
        });
        Some(Self {
            local_start: log.start(),
            end: log.end(),
            durable: log.durable(),
            high: partition.high_watermark(),
            leadership,
            log_start: view.log_start(partition),
        })
    }

    pub(super) fn led_epoch(self) -> Option<LeaderEpoch> {
        self.leadership.map(|(epoch, ..)| epoch)
    }
}

impl NodeState {
    pub(super) fn formatted(directory: Uuid, losses: Losses) -> Self {
        Self { directory, losses, ..Self::default() }
    }

    pub(super) fn on_start(&mut self, id: u64, view: View<'_>) {
        self.process = Process { id, applied: Offset(-1), ..Process::default() };
        self.losses.on_start(view.incarnation(), &view.offline_directories());
        // It crashed before they were deleted. It finds and opens them, until it has replayed
        // their deletion.
        for (id, replica) in std::mem::take(&mut self.deleting).into_values() {
            self.replicas.entry(id).or_insert(replica);
        }
        for replica in self.replicas.values_mut() {
            replica.high = Offset::ZERO;
        }
    }

    /// The replicas that a copy of its disks would have.
    pub(super) fn replicas_on_disk(&self) -> SortedMap<PartitionId, Replica> {
        let open = self.replicas.iter().map(|(id, replica)| (*id, replica.clone()));
        self.deleting.values().cloned().chain(open).collect()
    }

    pub(super) fn on_create(&mut self, partition: &Partition) {
        self.process.logs.insert(partition.log, partition.id);
        self.process.fingerprints.remove(&partition.id);
        self.replicas.insert(partition.id, Replica::default());
    }

    pub(super) fn on_restart(&mut self, ticket: Ticket, id: PartitionId, at: Offset) {
        if let Some(replica) = self.replicas.get_mut(&id) {
            replica.restart(at);
            self.process.restarting.insert(ticket, id);
        }
    }

    pub(super) fn on_delete(&mut self, view: View<'_>, ticket: Ticket, log: LogId) {
        let Some(id) = self.process.logs.remove(&log) else { return };
        // When a replica has moved to another directory, its old log is deleted.
        if view.partition(id).is_some_and(|partition| partition.log != log) {
            return;
        }
        self.process.fingerprints.remove(&id);
        if let Some(replica) = self.replicas.remove(&id) {
            self.deleting.insert(ticket, (id, replica));
        }
    }

    pub(super) fn on_store_completed(&mut self, ticket: Ticket, is_ok: bool) {
        let restarted = self.process.restarting.remove(&ticket);
        if is_ok {
            self.deleting.remove(&ticket);
            if let Some(replica) = restarted.and_then(|id| self.replicas.get_mut(&id)) {
                replica.former = None;
            }
        }
    }

    /// It leads a partition in this epoch, and did at `now` at the latest.
    pub(super) fn on_leading(
        &mut self,
        id: PartitionId,
        epoch: LeaderEpoch,
        isr: &Isr,
        now: Moment,
    ) {
        let new = || Leadership { epoch, since: now, counted: BTreeSet::new() };
        let led = self.process.led.entry(id).or_insert_with(new);
        if led.epoch != epoch {
            *led = new();
        }
        if !led.counted.iter().eq(isr.maximal_members()) {
            led.counted = isr.maximal_members().copied().collect();
        }
    }
}
