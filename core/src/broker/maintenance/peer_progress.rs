//! Asks the other replicas of a partition how far they have compacted it (docs/internals/adr/0007).
//!
//! A consumer can read a record from one replica and continue on another. So `delete.retention.ms`
//! begins for a tombstone only when the records that it deletes are gone from all of them.

use crate::broker::context::{CONTROL_TIMEOUT, CallOutcome, Calls, Context, broker_peer};
use crate::broker::io::Lane;
use crate::broker::legacy;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, CallId, Offset};
use klamm_protocol::wire::api::klamm::DescribeCompactionRequest;
use klamm_protocol::{Response, guard};

/// A broker is logged when it has left this many requests in a row unanswered. A restart explains
/// fewer.
const FAILURES_LOGGED: u32 = 5;

/// One round of requests, for the log that is compacted next.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerProgress {
    calls: Calls<BrokerId>,
    cleaned: SortedMap<BrokerId, Offset>,
    failures: SortedMap<BrokerId, u32>,
}

impl PeerProgress {
    /// Returns whether there are responses to wait for. A replica that is out of sync may be down,
    /// and keeps all tombstones anyway.
    pub(super) fn ask(&mut self, cx: &mut Context, image: &Image, id: PartitionId) -> bool {
        self.cleaned.clear();
        if image.partition(id).is_some_and(|state| state.isr.len() == state.replicas.len()) {
            for broker in peers(cx.me(), image, id) {
                let Some(peer) = broker_peer(cx, image, broker, Lane::Control) else { continue };
                let request =
                    DescribeCompactionRequest { topic_id: id.topic, partition_index: id.index };
                let request = legacy::for_broker(cx, image, broker, request);
                self.calls.send(cx, peer, request, CONTROL_TIMEOUT, broker);
            }
        }
        !self.calls.is_empty()
    }

    pub(super) fn awaits(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    /// Returns whether this was the last response.
    pub(super) fn on_response(
        &mut self,
        cx: &mut Context,
        image: &Image,
        call: CallId,
        outcome: CallOutcome,
    ) -> bool {
        let Some(broker) = self.calls.take(call) else { return false };
        let outcome = outcome.map(|response| legacy::upgrade_response(image, response));
        if let Ok(Response::DescribeCompaction(response)) = outcome
            && response.error_code.is_none()
            && response.cleaned_offset >= Offset::ZERO
        {
            self.cleaned.insert(broker, response.cleaned_offset);
            self.failures.remove(&broker);
        } else {
            let failures = self.failures.entry(broker).or_default();
            *failures = failures.saturating_add(1);
            if *failures == FAILURES_LOGGED {
                cx.warn(format!(
                    "broker {broker} does not report how far it has compacted its logs; new \
                     tombstones of its partitions are kept until it does. Check that it is \
                     reachable and runs this release"
                ));
            }
        }
        self.calls.is_empty()
    }

    /// The offset up to which all of the current replicas are known to be compacted.
    pub(super) fn cleaned(&self, cx: &Context, image: &Image, id: PartitionId) -> Offset {
        peers(cx.me(), image, id)
            .map(|broker| self.cleaned.get(&broker).copied().unwrap_or_default())
            .min()
            .unwrap_or(Offset(i64::MAX))
    }
}

/// Apache Kafka cannot be asked.
fn peers(me: BrokerId, image: &Image, id: PartitionId) -> impl Iterator<Item = BrokerId> {
    let replicas = image.partition(id).into_iter().flat_map(|state| state.replicas.iter().copied());
    replicas.filter(move |broker| {
        *broker != me && guard!(HorizonIgnoresReplicas, !image.is_kafka_broker(*broker))
    })
}
