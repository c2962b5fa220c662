//! Finds the leaders that this follower cannot reach, for its report to the controller
//! (docs/internals/adr/0020).
//!
//! Such a broker is probed until it responds or is fenced, also after it has lost its leaderships.
//! Otherwise it would get them back.

use super::{Call, ReplicaFetchers, timeout};
use crate::broker::config::ms;
use crate::broker::context::{Context, Phase, broker_peer};
use crate::broker::io::Lane;
use klamm_config::keys::REPLICA_FETCH_UNREACHABLE_TIMEOUT_MS;
use klamm_metadata::controller::Image;
use klamm_protocol::id::BrokerId;
use klamm_protocol::probe;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::fetch::{FetchRequest, ReplicaState};

/// An uninterrupted series of failed requests to one broker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failures {
    first: Instant,
    broker_epoch: i64,
    is_unreachable: bool,
}

impl ReplicaFetchers {
    pub(crate) fn unreachable(&self) -> Vec<BrokerId> {
        self.failures
            .iter()
            .filter(|(_, failures)| failures.is_unreachable)
            .map(|(id, _)| *id)
            .collect()
    }

    /// One slow response is no evidence, so the timeout runs from the first failure to a later one.
    pub(super) fn record_outcome(
        &mut self,
        cx: &mut Context,
        image: &Image,
        broker: BrokerId,
        has_responded: bool,
    ) {
        if has_responded {
            if self.failures.remove(&broker).is_some_and(|failures| failures.is_unreachable) {
                cx.info(format!("broker {broker} is reachable again"));
            }
            return;
        }
        let Some(registration) = image.brokers().get(&broker).filter(|it| !it.is_fenced) else {
            return;
        };
        let (now, broker_epoch) = (cx.now(), registration.epoch);
        let failures = self.failures.entry(broker).or_insert(Failures {
            first: now,
            broker_epoch,
            is_unreachable: false,
        });
        let lasted = now.since(failures.first);
        if !failures.is_unreachable
            && lasted >= ms(cx.property(image, REPLICA_FETCH_UNREACHABLE_TIMEOUT_MS).into())
        {
            probe!("a follower cannot reach a leader that is not fenced");
            failures.is_unreachable = true;
            cx.warn(format!(
                "broker {broker} is unreachable: requests have failed for {} ms \
                 ({REPLICA_FETCH_UNREACHABLE_TIMEOUT_MS}). Check the network and its \
                 inter-broker listener",
                lasted.as_millis()
            ));
        }
        cx.disks_mut().schedule_check(now);
    }

    /// Sends an empty fetch to each failing broker that no fetcher is trying to reach.
    pub(crate) fn probe_failing_brokers(&mut self, cx: &mut Context, image: &Image) {
        self.failures.retain(|id, failures| {
            image
                .brokers()
                .get(id)
                .is_some_and(|it| !it.is_fenced && it.epoch == failures.broker_epoch)
        });
        let Some(replica_epoch) =
            cx.status().broker_epoch().filter(|_| cx.phase() == Phase::Running)
        else {
            return;
        };
        for id in self.failures.keys() {
            let now = cx.now();
            cx.disks_mut().schedule_check(now);
            let is_fetching = self
                .fetchers
                .get(id)
                .is_some_and(|fetcher| fetcher.is_in_flight || fetcher.not_before.is_some());
            if !is_fetching
                && !self.calls.is_in_flight(&Call::Probe(*id))
                && let Some(peer) = broker_peer(cx, image, *id, Lane::Replica)
            {
                let replica_state = ReplicaState { replica_id: cx.me(), replica_epoch };
                let request =
                    FetchRequest { replica_state, session_epoch: -1, ..Default::default() };
                self.calls.send(cx, peer, request, timeout(cx), Call::Probe(*id));
            }
        }
    }
}
