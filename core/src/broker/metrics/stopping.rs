//! Whether the cluster can do without this node, for rolling restarts.

use crate::broker::Broker;
use crate::broker::replica::METADATA;
use crate::broker::view::View;
use klamm_metadata::controller::image::Partition;
use klamm_protocol::id::BrokerId;

impl View<'_> {
    /// Why stopping this node now would make something unavailable. `None` if it would not.
    ///
    /// A partition or quorum that is complete does not count even if it cannot spare a replica:
    /// waiting would not help it.
    #[must_use]
    pub fn unsafe_to_stop(&self) -> Option<String> {
        // Without contact to the controller, this node's view of the ISRs may be out of date.
        self.unready().or_else(|| self.needed_as_voter()).or_else(|| self.needed_as_replica())
    }

    /// Only the leader sees whether voters fetch. Those that are brokers too also show in their
    /// registrations, and sooner.
    fn needed_as_voter(&self) -> Option<String> {
        let Broker { cx, metadata, .. } = self.broker();
        let quorum =
            metadata.quorum().filter(|quorum| quorum.is_voter() && quorum.voters().len() > 2)?;
        let is_inactive =
            |id| self.image().brokers().get(&id).is_some_and(|broker| !broker.is_active());
        let others = quorum.voters().iter().map(|voter| voter.id).filter(|id| *id != cx.me());
        let down: Vec<BrokerId> = others
            .filter(|id| is_inactive(*id) || quorum.is_fetching(*id, cx.now()) == Some(false))
            .collect();
        let voter = down
            .first()
            .filter(|_| quorum.voters().len() - down.len() <= quorum.voters().majority())?;
        Some(format!("the metadata quorum would lose its majority, because voter {voter} is down"))
    }

    fn needed_as_replica(&self) -> Option<String> {
        let is_needed = |state: &Partition, min_isr: usize| {
            state.isr.contains(&self.id())
                && state.isr.len() <= min_isr
                && state.isr.len() < state.replicas.len()
        };
        let mut needed =
            self.partitions().filter(|replica| replica.id != METADATA).filter(|replica| {
                let min_isr =
                    usize::try_from(replica.config.min_insync_replicas).unwrap_or(1).max(1);
                self.image().partition(replica.id).is_some_and(|state| is_needed(state, min_isr))
            });
        let first = needed.next()?.folder();
        Some(format!(
            "{} partition(s) would fall below min.insync.replicas, such as {first}",
            needed.count() + 1
        ))
    }
}
