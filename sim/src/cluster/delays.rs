//! The `delay-message` fault for both tiers: waits for a message of the given kind and delays it.

use crate::check::Oracle;
use crate::plan::Fault;
use crate::plan::STALL_BEYOND_LOAD;
use klamm_protocol::ApiKey;

/// A message that is being sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    pub(crate) api: ApiKey,
    pub(crate) is_response: bool,
    /// The node that sends the request, or `None` for a client.
    pub(crate) caller: Option<u32>,
    pub(crate) server: u32,
}

/// Times are in ns.
#[derive(Debug, Default)]
pub(crate) struct Delays {
    armed: Vec<Fault>,
    load_end: u64,
    delayed: u64,
}

impl Delays {
    /// The fault waits for its message until the load ends.
    pub(crate) fn arm(&mut self, fault: Fault, load_end: u64) {
        self.armed.push(fault);
        self.load_end = load_end;
    }

    /// The number of messages that were delayed since the last call.
    pub(crate) fn take_count(&mut self) -> u64 {
        std::mem::take(&mut self.delayed)
    }

    /// The time until which the message is delayed, if it is.
    pub(crate) fn hold(&mut self, now: u64, sent: Sent, oracle: &mut Oracle) -> Option<u64> {
        let kind = (delayed_as(sent.api).number(), sent.is_response, sent.caller.is_some());
        let (at, by) = self.armed.iter().enumerate().find_map(|(at, fault)| {
            let Fault::DelayMessage { api, is_response, between_nodes, by } = *fault else {
                return None;
            };
            (now < self.load_end && (api, is_response, between_nodes) == kind).then_some((at, by))
        })?;
        self.armed.remove(at);
        self.delayed += 1;
        let until = now.saturating_add(by).min(self.load_end + STALL_BEYOND_LOAD);
        for node in sent.caller.into_iter().chain([sent.server]) {
            oracle.health().affect(node, until);
        }
        Some(until)
    }
}

/// A fault that names one of Kafka's APIs also delays the requests of klamm's own that it carries
/// in the legacy encoding. So it has the same effect with either.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others have one encoding")]
fn delayed_as(api: ApiKey) -> ApiKey {
    match api {
        ApiKey::ReportHealth | ApiKey::ReportLogEnds => ApiKey::Vote,
        ApiKey::DescribeCompaction => ApiKey::ListOffsets,
        ApiKey::FetchProducerState => ApiKey::FetchSnapshot,
        other => other,
    }
}
