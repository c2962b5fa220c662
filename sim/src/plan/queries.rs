//! Facts that follow from a plan's fields.

use super::{Fault, Plan};
use klamm_config::Durability;
use std::time::Duration;

impl Plan {
    /// Whether a fault corrupts segments, or reads of them.
    pub(crate) fn corrupts_segments(&self) -> bool {
        self.faults.iter().any(|(_, fault)| matches!(fault, Fault::Rot { .. }))
    }

    /// Whether the nodes that imitate Kafka announce none of klamm's extensions. These protect
    /// against the loss of a replica's data, which Kafka does not survive in the same way
    /// (docs/guide/migrate.md).
    pub(crate) fn has_kafka_without_extensions(&self) -> bool {
        let loses_data = |fault: &Fault| {
            matches!(fault, Fault::Rot { .. } | Fault::Spoil { .. }) || fault.destroys_disk()
        };
        self.kafka.is_some()
            && self.durability == Durability::Fsync
            && !self.faults.iter().any(|(_, fault)| loses_data(fault))
    }

    /// Whether replicas may be lost or corrupted, and then re-replicated.
    #[must_use]
    pub(crate) fn may_re_replicate(&self) -> bool {
        let loses_data = |fault: &Fault| {
            matches!(fault, Fault::FailReads(_) | Fault::Rot { .. } | Fault::Spoil { .. })
                || fault.destroys_disk()
        };
        self.nodes > 1 && self.faults.iter().any(|(_, fault)| loses_data(fault))
    }

    /// Whether a node may lose acknowledged data, so that another node must have it.
    #[must_use]
    pub(crate) fn loses_a_copy(&self) -> bool {
        let is_cached = self.durability == Durability::PageCache;
        let loses_data =
            |fault: &Fault| fault.destroys_disk() || (is_cached && fault.loses_power());
        self.faults.iter().any(|(_, fault)| loses_data(fault))
    }

    /// Whether a partition may be left without an electable replica: a second disk may break just
    /// after another node has lost a disk.
    #[must_use]
    pub(crate) fn may_lose_all_leaders(&self) -> bool {
        let faults = || self.faults.iter().map(|(_, fault)| *fault);
        faults().any(Fault::destroys_disk)
            && faults().any(|fault| matches!(fault, Fault::BreakDisk { .. }))
    }

    /// Restricts the plan to the faults that the madsim tier supports.
    #[must_use]
    pub fn for_madsim(mut self) -> Self {
        self.faults.retain(|(_, fault)| !matches!(fault, Fault::Garble { .. } | Fault::Relocate));
        for (_, fault) in &mut self.faults {
            // That tier cannot observe a leader's ISR proposals.
            if let Fault::RebootInProposal { down, .. } = *fault {
                *fault = Fault::PowerLoss { after: 0, down };
            }
        }
        self
    }

    /// `group.consumer.session.timeout.ms`: the longest session timeout of any group that uses the
    /// consumer protocol.
    #[must_use]
    pub fn consumer_session(&self) -> Option<Duration> {
        self.groups.iter().filter(|group| group.consumer.is_some()).map(|group| group.session).max()
    }

    /// The same, with a short one for the scenarios of a plan that has no such group.
    pub(crate) fn consumer_session_or_default(&self) -> Duration {
        self.consumer_session().unwrap_or(Duration::from_secs(6))
    }

    /// The rack of the node or client with this number. Racks are assigned round-robin.
    #[must_use]
    pub(crate) fn rack_of(&self, number: u32) -> Option<String> {
        Some(format!("r{}", number.checked_rem(self.racks)?))
    }

    /// The ids of all nodes.
    pub fn nodes(&self) -> impl Iterator<Item = u32> + use<> {
        1..=self.nodes
    }

    /// The ids of the nodes with the broker role.
    pub fn brokers(&self) -> impl Iterator<Item = u32> + use<> {
        self.controllers + 1..=self.nodes
    }

    /// Whether `default.replication.factor` and `min.insync.replicas` are unset.
    pub(crate) fn omits_replication_keys(&self) -> bool {
        // A cluster that is formatted with fewer voters has fewer replicas by default until the
        // others have joined.
        let has_three =
            self.brokers().count() >= 3 && (self.controllers > 0 || self.quorum.is_none());
        self.prefers_defaults && has_three && (self.replication, self.min_isr) == (3, 2)
    }

    /// The ids of the nodes that are or may become voters of the metadata quorum.
    pub fn voters(&self) -> impl Iterator<Item = u32> + use<> {
        1..=if self.controllers == 0 { self.nodes } else { self.controllers }
    }

    /// The ids of the initial voters.
    #[must_use]
    pub(crate) fn first_voters(&self) -> Vec<u32> {
        let count = self.quorum.map_or(u32::MAX, |knobs| knobs.first);
        self.voters().take(count as usize).collect()
    }
}
