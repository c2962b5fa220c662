//! Plans AlterPartition, with which a leader changes the ISR. Source: Kafka's
//! `ReplicationControlManager.alterPartition` (KIP-497, KIP-841, KIP-903).

use super::change::Target;
use super::demotion::Demotions;
use super::draft::Draft;
use super::image::Partition;
use super::plan::{Plan, Planner};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::id::PartitionId;
use klamm_protocol::wire::api::alter_partition::{
    AlterPartitionRequest, AlterPartitionResponse, BrokerState, PartitionData, PartitionResult,
    TopicData, TopicResult,
};
use klamm_protocol::{guard, probe, required};

impl Planner<'_> {
    /// Plans the valid ISR changes, and rejects the others individually. The response has each
    /// partition's resulting state. Demoted replicas are not added.
    pub fn alter_partition(
        &mut self,
        request: &AlterPartitionRequest,
        demotions: &Demotions,
    ) -> Plan<AlterPartitionResponse> {
        let leader = request.broker_id;
        if self.check_broker_epoch(leader, request.broker_epoch).is_err() {
            let error_code = ErrorCode::STALE_BROKER_EPOCH;
            return Plan {
                records: Vec::new(),
                response: AlterPartitionResponse { error_code, ..Default::default() },
            };
        }
        let mut draft = Draft::new(self);
        let topics = request
            .topics
            .iter()
            .map(|topic| alter_topic(&mut draft, demotions, leader, topic))
            .collect();
        Plan {
            records: draft.finish(),
            response: AlterPartitionResponse { topics, ..Default::default() },
        }
    }

    /// Rejects a broker epoch other than that of the broker's latest registration.
    pub(super) fn check_broker_epoch(&self, broker: BrokerId, epoch: i64) -> Result<(), ErrorCode> {
        match self.image.brokers().get(&broker) {
            Some(registration) if registration.epoch == epoch => Ok(()),
            Some(_) | None => Err(ErrorCode::STALE_BROKER_EPOCH),
        }
    }
}

fn alter_topic(
    draft: &mut Draft<'_>,
    demotions: &Demotions,
    leader: BrokerId,
    topic: &TopicData,
) -> TopicResult {
    let is_known = draft.image().topic_by_id(topic.topic_id).is_some();
    let result = |requested: &PartitionData| {
        let altered = if is_known {
            alter(
                draft,
                demotions,
                leader,
                PartitionId { topic: topic.topic_id, index: requested.partition_index },
                requested,
            )
        } else {
            Err(ErrorCode::UNKNOWN_TOPIC_ID)
        };
        altered.unwrap_or_else(|error_code| PartitionResult {
            partition_index: requested.partition_index,
            error_code,
            ..Default::default()
        })
    };
    TopicResult {
        topic_id: topic.topic_id,
        partitions: topic.partitions.iter().map(result).collect(),
    }
}

fn alter(
    draft: &mut Draft<'_>,
    demotions: &Demotions,
    leader: BrokerId,
    id: PartitionId,
    requested: &PartitionData,
) -> Result<PartitionResult, ErrorCode> {
    let election = draft.election(id.topic);
    let min_isr = draft.min_isr(id.topic);
    let partition = draft.partition(id).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let proposed = proposed(requested);
    check_epochs(partition, leader, requested)?;
    validate_isr(partition, leader, &proposed, requested.leader_recovery_state)?;
    if !proposed.iter().all(|member| is_eligible(draft, partition, member)) {
        return Err(ErrorCode::INELIGIBLE_REPLICA);
    }
    let proposed: Vec<BrokerId> = proposed.iter().map(|member| member.broker_id).collect();
    let isr: Vec<BrokerId> = proposed
        .iter()
        .copied()
        .filter(|id| !demotions.excludes_from_isr(draft, partition, min_isr, &proposed, *id))
        .collect();
    // A proposal of the current ISR withdraws the earlier ones: no copy of them may be accepted any
    // more.
    let bumps_partition_epoch =
        isr.iter().collect::<SortedSet<_>>() == partition.isr.iter().collect();
    if bumps_partition_epoch && isr.len() < proposed.len() {
        probe!("a demoted replica is kept out of the ISR");
        return Err(ErrorCode::OPERATION_NOT_ATTEMPTED);
    }
    let target = Target {
        bumps_partition_epoch,
        isr,
        is_recovering: requested.leader_recovery_state == 1,
        election,
        ..Target::of(partition)
    };
    draft.change_for_leader(id, target);
    let after = draft.partition(id).expect("checked above");
    if after.leader != Some(leader) {
        // The change completed a reassignment that replaced the requesting leader. It learns the
        // new leader from the metadata.
        return Err(ErrorCode::NEW_LEADER_ELECTED);
    }
    Ok(PartitionResult {
        partition_index: id.index,
        error_code: ErrorCode::NONE,
        leader_id: leader,
        leader_epoch: after.leader_epoch,
        isr: after.isr.clone(),
        leader_recovery_state: i8::from(after.is_recovering),
        partition_epoch: after.partition_epoch,
    })
}

/// The proposed ISR. Requests before version 3 have no broker epochs.
fn proposed(requested: &PartitionData) -> Vec<BrokerState> {
    if requested.new_isr_with_epochs.is_empty() {
        requested
            .new_isr
            .iter()
            .map(|id| BrokerState { broker_id: *id, broker_epoch: -1 })
            .collect()
    } else {
        requested.new_isr_with_epochs.clone()
    }
}

/// Checks that the request comes from the current leader, with the current epochs.
fn check_epochs(
    partition: &Partition,
    leader: BrokerId,
    requested: &PartitionData,
) -> Result<(), ErrorCode> {
    // A leader with a newer epoch has it from another controller, so this one has been replaced and
    // has not noticed yet.
    if requested.leader_epoch > partition.leader_epoch
        || guard!(AlterpartNoEpoch, requested.partition_epoch > partition.partition_epoch)
    {
        return Err(ErrorCode::NOT_CONTROLLER);
    }
    if requested.leader_epoch < partition.leader_epoch {
        return Err(ErrorCode::FENCED_LEADER_EPOCH);
    }
    if partition.leader != Some(leader) {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    if guard!(AlterpartNoEpoch, requested.partition_epoch < partition.partition_epoch) {
        return Err(ErrorCode::INVALID_UPDATE_VERSION);
    }
    Ok(())
}

/// Checks that the proposed ISR is valid.
fn validate_isr(
    partition: &Partition,
    leader: BrokerId,
    proposed: &[BrokerState],
    recovery: i8,
) -> Result<(), ErrorCode> {
    let is_replica = |member: &BrokerState| partition.replicas.contains(&member.broker_id);
    let is_duplicate = |(at, member): (usize, &BrokerState)| {
        proposed[..at].iter().any(|one| one.broker_id == member.broker_id)
    };
    let has_leader = proposed.iter().any(|member| member.broker_id == leader);
    if !proposed.iter().all(is_replica)
        || proposed.iter().enumerate().any(is_duplicate)
        || !has_leader
    {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    // KIP-704: an uncleanly elected leader is the only ISR member until it has recovered, and never
    // returns to the recovering state.
    match recovery {
        0 => Ok(()),
        1 if partition.is_recovering && proposed.len() == 1 => Ok(()),
        _ => Err(ErrorCode::INVALID_REQUEST),
    }
}

/// Whether a broker may be in an ISR: it is active, the replica's directory is online, and it is
/// the incarnation that the leader saw catch up.
fn is_eligible(draft: &Draft<'_>, partition: &Partition, member: &BrokerState) -> bool {
    let Some(broker) = draft.broker(member.broker_id) else { return false };
    // KIP-841: a broker that is fenced or shutting down would be removed again immediately, and
    // cannot lead.
    let is_active = required!(FencedInIsr, broker.is_active());
    // KIP-903: a broker that restarted with an empty disk must not join because of what its
    // previous incarnation fetched.
    let is_same =
        member.broker_epoch == -1 || required!(IsrStaleBroker, member.broker_epoch == broker.epoch);
    let has_replica =
        partition.directory(member.broker_id).is_none_or(|dir| broker.has_directory(dir));
    is_active && has_replica && is_same
}
