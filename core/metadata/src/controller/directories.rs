//! Plans AssignReplicasToDirs (KIP-858), with which a broker reports the log directory of each
//! replica.
//!
//! Source: Kafka's `ReplicationControlManager.handleAssignReplicasToDirs`.

use super::change::{Election, Target};
use super::draft::{Draft, directory};
use super::plan::{Plan, Planner};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::wire::api::assign_replicas_to_dirs::{
    AssignReplicasToDirsRequest, AssignReplicasToDirsResponse, DirectoryData, DirectoryResult,
    PartitionData, PartitionResult, TopicData, TopicResult,
};
use klamm_protocol::{guard, probe, required};
use std::collections::BTreeSet;

/// The broker that reports its replicas' directories.
struct Reporter {
    broker: BrokerId,
    /// The replicas that still have their logs, although they are written off or their former
    /// directory is gone.
    kept: BTreeSet<PartitionId>,
}

impl Planner<'_> {
    /// Plans the directory assignments of a broker's replicas. A replica in a failed directory
    /// leaves its ISR.
    pub fn assign_replicas_to_dirs(
        &mut self,
        request: &AssignReplicasToDirsRequest,
    ) -> Plan<AssignReplicasToDirsResponse> {
        let broker = request.broker_id;
        if let Err(error_code) = self.check_broker_epoch(broker, request.broker_epoch) {
            return Plan {
                records: Vec::new(),
                response: AssignReplicasToDirsResponse { error_code, ..Default::default() },
            };
        }
        let kept = request
            .directories
            .iter()
            .filter(|dir| dir.id == directory::KEPT)
            .flat_map(|dir| &dir.topics);
        let kept = kept.flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|p| PartitionId { topic: topic.topic_id, index: p.partition_index })
        });
        let reporter = Reporter { broker, kept: kept.collect() };
        let mut draft = Draft::new(self);
        let directories = request
            .directories
            .iter()
            .map(|dir| assign_directory(&mut draft, &reporter, dir))
            .collect();
        Plan {
            records: draft.finish(),
            response: AssignReplicasToDirsResponse { directories, ..Default::default() },
        }
    }
}

fn assign_directory(
    draft: &mut Draft<'_>,
    reporter: &Reporter,
    dir: &DirectoryData,
) -> DirectoryResult {
    let topics =
        dir.topics.iter().map(|topic| assign_topic(draft, reporter, dir.id, topic)).collect();
    DirectoryResult { id: dir.id, topics }
}

fn assign_topic(
    draft: &mut Draft<'_>,
    reporter: &Reporter,
    dir: Uuid,
    topic: &TopicData,
) -> TopicResult {
    let is_known = draft.image().topic_by_id(topic.topic_id).is_some();
    let result = |requested: &PartitionData| {
        let id = PartitionId { topic: topic.topic_id, index: requested.partition_index };
        let assigned = if is_known {
            assign(draft, reporter, dir, id)
        } else {
            Err(ErrorCode::UNKNOWN_TOPIC_ID)
        };
        PartitionResult {
            partition_index: requested.partition_index,
            error_code: assigned.err().unwrap_or(ErrorCode::NONE),
        }
    };
    TopicResult {
        topic_id: topic.topic_id,
        partitions: topic.partitions.iter().map(result).collect(),
    }
}

fn assign(
    draft: &mut Draft<'_>,
    reporter: &Reporter,
    dir: Uuid,
    id: PartitionId,
) -> Result<(), ErrorCode> {
    let broker = reporter.broker;
    let election = draft.election(id.topic);
    let partition = draft.partition(id).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    if !partition.replicas.contains(&broker) {
        return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }
    if dir == directory::KEPT {
        return Ok(());
    }
    if dir == directory::LOST || dir == directory::UNOPENED {
        return give_up_log(draft, reporter, dir, id);
    }
    let is_online = |dir| draft.broker(broker).is_some_and(|b| b.has_directory(dir));
    // If the log is on another disk because the former disk is gone, it is a new log. The former
    // disk may reappear with the old log, which is then ignored.
    let is_new_log = !reporter.kept.contains(&id)
        && partition.directory(broker).is_some_and(|former| former != dir && !is_online(former));
    let emptied = guard!(EmptiedLeads, is_new_log).then_some(broker);
    let target = Target {
        moved: Some((broker, dir)),
        lost: emptied,
        emptied,
        election,
        ..Target::of(partition)
    };
    let target = if is_online(dir) { target } else { target.without(broker) };
    draft.change(id, target);
    Ok(())
}

/// Marks the reporter's replica as lost. Another replica must have all committed records, and be
/// able to lead. `dir` is `LOST` or `UNOPENED`.
fn give_up_log(
    draft: &mut Draft<'_>,
    reporter: &Reporter,
    dir: Uuid,
    id: PartitionId,
) -> Result<(), ErrorCode> {
    let broker = reporter.broker;
    let election = draft.election(id.topic);
    let min = draft.min_isr(id.topic);
    let partition = draft.partition(id).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let is_leader = partition.leader == Some(broker);
    let has_log = reporter.kept.contains(&id);
    let may_lead = |other: &BrokerId| {
        *other != broker
            && draft.broker(*other).is_some_and(|b| b.may_lead(partition.directory(*other)))
    };
    let allows_unclean = election == Election::Unclean
        && dir == directory::UNOPENED
        && is_leader
        && partition.replicas.iter().any(may_lead);
    // A replica without a log must not block the election by log length.
    let yields_to_former = !has_log && partition.has_only_former_members(broker);
    if !partition.can_spare(broker, draft.image().brokers()) && !allows_unclean && !yields_to_former
    {
        return Err(ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE);
    }
    // As a follower it still counts towards the minimum, and its corrupt records are read from
    // another replica. The broker makes this choice itself: it gives up a log that it cannot even
    // open.
    let is_needed =
        is_leader && guard!(GivenUpInNeed, partition.is_needed_for_min_isr(broker, min));
    let with_other_leader = Target { election: Election::Another, ..Target::of(partition) };
    let given_up = Target {
        moved: Some((broker, directory::LOST)),
        lost: Some(broker),
        // Until it reports a new log, the old one may turn out to be the longest.
        emptied: required!(WrittenOffForGood, !has_log).then_some(broker),
        election,
        ..Target::of(partition)
    };
    if is_needed && draft.change(id, with_other_leader) {
        probe!("a corrupt leader that min ISR needs hands over its leadership");
        return Err(ErrorCode::NOT_ENOUGH_REPLICAS);
    }
    draft.change(id, given_up.without(broker));
    Ok(())
}
