//! Behavior of other clients and of networks that coordinators and members must tolerate, and that
//! klamm's own client does not produce.

use crate::random::Random as _;
use klamm_protocol::assign::Assignor;
use klamm_protocol::id::{CallId, ConnId};
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::records::consumer::ConsumerProtocolSubscription;
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// The subscription version that includes the generation and the rack.
const NEWEST: i16 = 3;
/// The maximum delay of a duplicate join.
const LATE: Duration = Duration::from_secs(8);
/// Marks the id of a call whose response is ignored. The bit is within the 31 bits that are sent as
/// the correlation id.
const DUPLICATE: u64 = 1 << 30;

/// Makes an evicted member claim its previous partitions, which others own by then. Java clients
/// before 3.0 do this (KAFKA-12983, KAFKA-13419).
#[derive(Clone, Debug, Default)]
pub struct OldClaims {
    /// The member's last subscription while it was in the group.
    last: Option<ConsumerProtocolSubscription>,
}

impl OldClaims {
    /// Rewrites the request if the member is rejoining without a generation.
    pub(crate) fn rewrite(&mut self, request: &mut Request) {
        let Request::JoinGroup(join) = request else { return };
        let Some(protocol) = join
            .protocols
            .iter_mut()
            .find(|protocol| protocol.name == Assignor::CooperativeSticky.name())
        else {
            return;
        };
        let Ok(subscription) = ConsumerProtocolSubscription::decode(protocol.metadata.clone())
        else {
            return;
        };
        if subscription.generation_id >= 0 {
            self.last = Some(subscription);
        } else if let Some(last) =
            self.last.clone().filter(|last| !last.owned_partitions.is_empty())
        {
            protocol.metadata =
                ConsumerProtocolSubscription { topics: subscription.topics, ..last }.encode(NEWEST);
        }
    }
}

/// A delayed duplicate of a join, which arrives after its sender has already joined (KIP-848).
#[derive(Clone, Debug)]
pub(crate) struct LateJoin {
    /// When it arrives.
    pub(crate) at: Instant,
    pub(crate) conn: ConnId,
    /// The call id. See [`is_duplicate`].
    pub(crate) call: CallId,
    pub(crate) version: i16,
    pub(crate) request: Request,
}

impl LateJoin {
    /// Duplicates one in three joins.
    pub(crate) fn of(
        now: Instant,
        conn: ConnId,
        call: CallId,
        version: i16,
        request: &Request,
        rng: &mut Rng,
    ) -> Option<Self> {
        let Request::ConsumerGroupHeartbeat(heartbeat) = request else { return None };
        if heartbeat.member_epoch != 0 || rng.random_ratio(2, 3) {
            return None;
        }
        let at = now.after(LATE.mul_f64(rng.random_range(0.0..1.0)));
        Some(Self { at, conn, call: CallId(call.0 | DUPLICATE), version, request: request.clone() })
    }

    /// Observes a response to the member, which is consuming. If it may request a revocation, the
    /// duplicate arrives immediately in half of the cases, which is the worst time.
    pub(crate) fn on_response(&mut self, now: Instant, response: &Response, rng: &mut Rng) {
        if let Response::ConsumerGroupHeartbeat(heartbeat) = response
            && heartbeat.assignment.is_some()
            && rng.random_bool(0.5)
        {
            self.at = now;
        }
    }
}

/// Whether a call is a duplicate join.
#[must_use]
pub(crate) fn is_duplicate(call: CallId) -> bool {
    call.0 & DUPLICATE != 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::PartitionIndex;
    use klamm_protocol::wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
    use klamm_protocol::wire::records::consumer::TopicPartition;

    fn join(generation_id: i32, partitions: &[i32]) -> Request {
        let partitions = partitions.iter().copied().map(PartitionIndex).collect();
        let owned_partitions = vec![TopicPartition { topic: "t".to_owned(), partitions }];
        let owned_partitions =
            owned_partitions.into_iter().filter(|topic| !topic.partitions.is_empty()).collect();
        let subscription = ConsumerProtocolSubscription {
            topics: vec!["t".to_owned()],
            owned_partitions,
            generation_id,
            ..Default::default()
        };
        let protocol = JoinGroupRequestProtocol {
            name: "cooperative-sticky".to_owned(),
            metadata: subscription.encode(NEWEST),
        };
        Request::JoinGroup(JoinGroupRequest { protocols: vec![protocol], ..Default::default() })
    }

    #[test]
    fn an_evicted_member_claims_its_previous_partitions() {
        let mut old = OldClaims::default();
        let subscription = |old: &mut OldClaims, mut request: Request| {
            old.rewrite(&mut request);
            request
        };
        assert_eq!(
            subscription(&mut old, join(-1, &[])),
            join(-1, &[]),
            "the first join claims nothing"
        );
        assert_eq!(subscription(&mut old, join(4, &[1, 2])), join(4, &[1, 2]));
        for _ in 0..2 {
            assert_eq!(subscription(&mut old, join(-1, &[])), join(4, &[1, 2]));
        }
        assert_eq!(subscription(&mut old, join(7, &[])), join(7, &[]));
        assert_eq!(
            subscription(&mut old, join(-1, &[])),
            join(-1, &[]),
            "it had revoked all partitions"
        );
    }
}
