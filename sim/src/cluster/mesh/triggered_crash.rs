//! Crashes a node at a chosen moment: when it or another node hits a rare branch or acknowledges
//! records.

use super::Mesh;
use super::swap::CLEANED;
use super::transient_states::TRANSIENT_STATES;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::probe;

/// A crash that is triggered by an action of the victim or of another node.
#[derive(Clone, Copy, Debug)]
pub struct TriggeredCrash {
    /// Chooses rare branches: about one probe in eight. Without it, the trigger is the
    /// acknowledgement of a produce request.
    pub salt: Option<u64>,
    /// The node that crashes.
    pub victim: u32,
    /// The number of effects between the trigger and the crash.
    pub after: u64,
    /// Whether the machine loses power.
    pub power: bool,
}

impl TriggeredCrash {
    fn waits_for(&self, probe: &str) -> bool {
        let Some(salt) = self.salt else { return false };
        // FNV-1a; its upper bits are the better ones.
        let hash = probe.bytes().fold(0xcbf2_9ce4_8422_2325 ^ salt, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        hash >> 61 == 0
    }
}

impl Mesh {
    /// Crashes the victim when node `id` does what `crash` waits for.
    pub(crate) fn arm_crash(&mut self, id: u32, crash: TriggeredCrash) {
        self.host_mut(id).trigger = Some(crash);
    }

    /// Checks whether the node has hit a probe that its trigger or an operator waits for.
    pub(super) fn check_probe_trigger(&mut self, id: u32) {
        let host = self.host_mut(id);
        let waiting = host.trigger;
        let (mut found, mut cleans) = (false, false);
        let mut states = Vec::new();
        probe::drain_recent(|probe| {
            found |= waiting.is_some_and(|crash| crash.waits_for(probe));
            cleans |= probe == CLEANED;
            states.extend(TRANSIENT_STATES.iter().position(|state| *state == probe));
        });
        for state in states {
            self.on_transient_state(id, state);
        }
        if found {
            self.trigger(id);
        }
        if cleans
            && let Some(swaps) = &mut self.swaps
            && let Some((after, power)) = swaps.crashes_in_cleaning(id)
        {
            self.counts.swaps += 1;
            self.crash_in_disk(id, after, power);
        }
    }

    /// Checks whether the node's response fires its trigger.
    pub(super) fn check_acknowledgement_trigger(&mut self, id: u32, body: &Response) {
        let waits = self.hosts[&id].trigger.is_some_and(|crash| crash.salt.is_none());
        let Response::Produce(produce) = body else { return };
        let mut answers = produce.responses.iter().flat_map(|topic| &topic.partition_responses);
        if waits && answers.any(|answer| answer.error_code == ErrorCode::NONE) {
            self.trigger(id);
        }
    }

    fn trigger(&mut self, id: u32) {
        let Some(crash) = self.hosts.get_mut(&id).and_then(|host| host.trigger.take()) else {
            return;
        };
        self.counts.triggered_crashes += 1;
        self.trace.record(self.timeline.now(), id, "ambush", &crash.victim);
        self.crash_after(crash.victim, crash.after, crash.power);
    }
}
