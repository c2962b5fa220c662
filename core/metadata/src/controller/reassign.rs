//! Plans AlterPartitionReassignments (KIP-455). A reassignment completes when all adding replicas
//! are in the ISR; see `change.rs`.
//!
//! ```text
//!   [1,2,3] ──to [4,5,3]──► [4,5,3,1,2] adding 4,5 removing 1,2 ──ISR ⊇ 4,5,3──► [4,5,3]
//!      ▲                                │
//!      └────────── cancelled ───────────┘
//! ```
//!
//! Source: Kafka's `ReplicationControlManager.alterPartitionReassignments`.

use super::change::{Election, Target};
use super::draft::Draft;
use super::image::Partition;
use super::placement;
use super::plan::{ApiError, Plan, Planner, outcome};
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::id::PartitionId;
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition,
    ReassignablePartitionResponse, ReassignableTopic, ReassignableTopicResponse,
};
use klamm_protocol::{guard, probe};

impl Planner<'_> {
    /// Plans the valid reassignments and cancellations.
    pub fn alter_partition_reassignments(
        &mut self,
        request: &AlterPartitionReassignmentsRequest,
    ) -> Plan<AlterPartitionReassignmentsResponse> {
        let mut draft = Draft::new(self);
        let keeps_factor = !request.allow_replication_factor_change;
        let responses = request
            .topics
            .iter()
            .map(|topic| reassign_topic(&mut draft, topic, keeps_factor))
            .collect();
        let response = AlterPartitionReassignmentsResponse {
            allow_replication_factor_change: request.allow_replication_factor_change,
            error_message: None,
            responses,
            ..Default::default()
        };
        Plan { records: draft.finish(), response }
    }
}

fn reassign_topic(
    draft: &mut Draft<'_>,
    topic: &ReassignableTopic,
    keeps_factor: bool,
) -> ReassignableTopicResponse {
    let result = |requested: &ReassignablePartition| {
        let (error_code, error_message) =
            outcome(reassign(draft, &topic.name, requested, keeps_factor));
        ReassignablePartitionResponse {
            partition_index: requested.partition_index,
            error_code,
            error_message,
        }
    };
    ReassignableTopicResponse {
        name: topic.name.clone(),
        partitions: topic.partitions.iter().map(result).collect(),
    }
}

fn reassign(
    draft: &mut Draft<'_>,
    name: &str,
    requested: &ReassignablePartition,
    keeps_factor: bool,
) -> Result<(), ApiError> {
    let unknown = |message: String| ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message);
    let topic = draft
        .image()
        .topic(name)
        .ok_or_else(|| unknown(format!("Unable to find a topic named {name}.")))?;
    let id = PartitionId { topic: topic.id, index: requested.partition_index };
    let partition = draft.partition(id).ok_or_else(|| {
        unknown(format!("Unable to find partition {name}:{}.", requested.partition_index))
    })?;
    let target = match &requested.replicas {
        Some(replicas) => {
            placement::validate_assignment(draft.image(), replicas, None)?;
            if keeps_factor {
                check_factor_unchanged(partition, replicas.len())?;
            }
            reassignment_target(partition, replicas)
        }
        None => {
            let partition = partition.clone();
            let election = draft.election(id.topic);
            let may_lead = |id: &BrokerId| {
                draft.broker(*id).is_some_and(|broker| broker.may_lead(partition.directory(*id)))
            };
            cancel(&partition, name, id, election, may_lead)?
        }
    };
    draft.change(id, target);
    Ok(())
}

/// Checks that the replication factor stays the same. During a reassignment, the current factor is
/// that of its target.
fn check_factor_unchanged(partition: &Partition, wanted: usize) -> Result<(), ApiError> {
    let current = partition.replicas.len() - partition.removing.len();
    if current == wanted {
        return Ok(());
    }
    let message = format!("The replication factor is changed from {current} to {wanted}");
    Err(ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message))
}

/// The adding and the removing replicas are all assigned until the reassignment completes. The
/// removing ones come last, so that they are elected last.
fn reassignment_target(partition: &Partition, wanted: &[BrokerId]) -> Target {
    let original = original(partition);
    // An adding replica that is no longer wanted is dropped immediately, unless it is electable. As
    // a removing replica it would be mistaken for an original one, for which the others have kept
    // tombstones and transaction markers (docs/internals/adr/0007).
    let is_electable_or_original = |id: &BrokerId| {
        [&original, &partition.isr, &partition.elr, &partition.last_known_elr]
            .iter()
            .any(|ids| ids.contains(id))
    };
    let mut removing: Vec<BrokerId> = partition
        .replicas
        .iter()
        .copied()
        .filter(|id| !wanted.contains(id) && is_electable_or_original(id))
        .collect();
    removing.shared_sort();
    // A replica that the current reassignment is adding remains an adding replica.
    let mut adding: Vec<BrokerId> =
        wanted.iter().copied().filter(|id| !original.contains(id)).collect();
    adding.shared_sort();
    let replicas = wanted.iter().chain(&removing).copied().collect();
    Target { replicas, removing, adding, ..Target::of(partition) }
}

/// The replicas from before the reassignment.
fn original(partition: &Partition) -> Vec<BrokerId> {
    partition.replicas.iter().copied().filter(|id| !partition.adding.contains(id)).collect()
}

/// Reverts to the replicas from before the reassignment. If only new replicas are in sync, records
/// may be lost, unless an original one is still eligible and available.
fn cancel(
    partition: &Partition,
    name: &str,
    id: PartitionId,
    election: Election,
    may_lead: impl Fn(&BrokerId) -> bool,
) -> Result<Target, ApiError> {
    if !partition.is_reassigning() {
        return Err(ApiError::new(
            ErrorCode::NO_REASSIGNMENT_IN_PROGRESS,
            "No partition reassignment is in progress.",
        ));
    }
    let replicas = original(partition);
    let isr: Vec<BrokerId> =
        partition.isr.iter().copied().filter(|id| replicas.contains(id)).collect();
    let is_eligible = partition.elr.iter().any(|id| replicas.contains(id) && may_lead(id));
    if guard!(CancelDropsIsr, isr.is_empty()) && !is_eligible && election != Election::Unclean {
        let message = format!(
            "Unable to revert partition assignment for {name}:{} because it would require an \
             unclean leader election.",
            id.index
        );
        return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
    }
    if isr.is_empty() {
        probe!("a reassignment is cancelled while only adding replicas are in sync");
    }
    Ok(Target {
        isr,
        replicas,
        removing: Vec::new(),
        adding: Vec::new(),
        election,
        ..Target::of(partition)
    })
}
