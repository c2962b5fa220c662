//! Wakes the operators that wait for a transient state of a broker.

use super::{Event, Mesh};

/// The probes after which a partition or the cluster is briefly in a state that an operator's
/// action rarely meets. Clients know them by their index, which must be below 64.
pub(crate) const TRANSIENT_STATES: [&str; 24] = [
    // The ISR is changing.
    "a follower is ready to join the ISR",
    "a follower lags and must leave the ISR",
    "an ISR shrink is accepted ahead of the metadata",
    "an ISR below the minimum expands ahead of the metadata",
    "too few replicas are in sync for acks=all",
    // The leader or the controller is changing.
    "a silent broker is fenced",
    "a broker that refuses connections is fenced",
    "a broker registers that may have lost records",
    "a broker learns of a leader change ahead of its metadata",
    "a leader steps down while produce requests wait",
    "a new leader does not know its high watermark yet",
    "a leader is elected from the ELR",
    "the logs of two eligible replicas are compared",
    "an unclean leader is elected",
    "a controller becomes active",
    // A replica is moving.
    "a replica is reassigned to another broker",
    "a replica begins to move to another directory",
    "a move waits until the controller knows the current directory",
    "a replica has moved to another directory",
    // A log is being cut or replaced.
    "a follower truncates its log",
    "a follower restarts at its leader's log start offset",
    "deleted records wait for the followers",
    "a corrupt log is re-replicated from another replica",
    "a log directory goes offline",
];

impl Mesh {
    /// Gives a tick to each client that waits for the state with this index.
    pub(super) fn on_transient_state(&mut self, node: u32, state: usize) {
        let mut woken = Vec::new();
        for (id, client) in &mut self.clients {
            if client.actor.on_transient_state(state) {
                woken.push(*id);
            }
        }
        let at = self.timeline.now();
        for client in woken {
            self.timeline.at(at, Event::ClientTick { client, at });
            let probe = TRANSIENT_STATES[state];
            self.log_event(node, format!("client {} acts because {probe}", client.0));
        }
    }
}
