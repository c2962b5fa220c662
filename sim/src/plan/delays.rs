//! Which messages a run delays.

use super::fault::Fault;
use super::{LOAD, MS, SECOND, pick};
use crate::random::Random as _;
use klamm_protocol::ApiKey as A;
use klamm_protocol::rng::Rng;

/// APIs whose messages race with each other, and whether nodes or clients call them.
type Protocol = (&'static [A], bool);

const PROTOCOLS: [Protocol; 6] = [
    (&[A::Vote, A::BeginQuorumEpoch, A::EndQuorumEpoch, A::Fetch, A::FetchSnapshot], true),
    (
        &[
            A::BrokerRegistration,
            A::BrokerHeartbeat,
            A::AllocateProducerIds,
            A::AssignReplicasToDirs,
            A::Envelope,
        ],
        true,
    ),
    (&[A::AlterPartition, A::Fetch], true),
    (&[A::Produce, A::Fetch, A::ListOffsets, A::Metadata, A::FindCoordinator], false),
    (
        &[
            A::JoinGroup,
            A::SyncGroup,
            A::Heartbeat,
            A::LeaveGroup,
            A::ConsumerGroupHeartbeat,
            A::OffsetCommit,
            A::OffsetFetch,
        ],
        false,
    ),
    (
        &[
            A::InitProducerId,
            A::AddPartitionsToTxn,
            A::AddOffsetsToTxn,
            A::TxnOffsetCommit,
            A::EndTxn,
        ],
        false,
    ),
];
const TRANSACTIONS: Protocol = (&[A::AddPartitionsToTxn, A::WriteTxnMarkers], true);

/// A third of the clusters delay messages of one protocol. Most of those with transactions also
/// delay some between coordinators and leaders.
pub(super) fn delays(has_transactions: bool, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let any = rng.random_ratio(1, 3).then(|| *pick(rng, &PROTOCOLS));
    let of_transactions = (has_transactions && rng.random_ratio(3, 4)).then_some(TRANSACTIONS);
    let mut faults = Vec::new();
    for (apis, between_nodes) in any.into_iter().chain(of_transactions) {
        for _ in 0..rng.random_range(4..=16) {
            // The longest delays outlast the timeouts of calls between nodes.
            let most = *pick(rng, &[300 * MS, SECOND, SECOND, 2 * SECOND, 8 * SECOND]);
            let at = rng.random_range(SECOND..LOAD - 2 * SECOND);
            let by = rng.random_range(most / 4..most);
            faults.push((
                at,
                Fault::DelayMessage {
                    api: pick(rng, apis).number(),
                    is_response: rng.random(),
                    between_nodes,
                    by,
                },
            ));
        }
    }
    faults
}
