//! The replicas and the leader of a partition: their first placement, reassignments and elections.

use super::{Checked, code, distinct, nth};
use crate::model::rule::{
    Call, Expected, Rejection, Rule, Verdict, check, message, one_of, order_like, require,
};
use crate::model::{Model, Partition, TopicPartition};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionIndex};
use klamm_protocol::wire::api::alter_partition_reassignments::*;
use klamm_protocol::wire::api::elect_leaders::*;
use klamm_protocol::wire::api::list_partition_reassignments::*;
use klamm_protocol::wire::api::metadata::MetadataResponsePartition;

const NO_LEADER: BrokerId = BrokerId(-1);
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// A change that the controller has accepted.
#[derive(Clone, Debug)]
pub(super) enum Change {
    /// A new partition, on brokers of the controller's choice.
    Placed {
        factor: usize,
    },
    /// A new partition on these brokers.
    Assigned(Vec<BrokerId>),
    Reassigned(Vec<BrokerId>),
    /// The first of these replicas becomes the leader.
    Elected(Vec<BrokerId>),
    /// The same after a restart, during which others may have led.
    Restored(Vec<BrokerId>),
}

impl Change {
    pub(super) fn factor(&self) -> usize {
        match self {
            Self::Placed { factor } => *factor,
            Self::Assigned(replicas)
            | Self::Reassigned(replicas)
            | Self::Elected(replicas)
            | Self::Restored(replicas) => replicas.len(),
        }
    }
}

impl Model {
    /// A node has restarted, and the preferred leaders have been elected.
    pub(crate) fn on_restart(&mut self) {
        for (name, topic) in &self.topics {
            for (index, partition) in (0..).map(PartitionIndex).zip(&topic.partitions) {
                self.admin
                    .pending
                    .insert((name.clone(), index), Change::Restored(partition.replicas.clone()));
            }
        }
    }

    /// Whether the result of every change of placement is known.
    pub(crate) fn knows_placement(&self) -> bool {
        self.admin.pending.is_empty()
    }

    /// It is the same for all partitions, because no sequence changes it. 1 for an unknown topic.
    pub(crate) fn replication_factor(&self, topic: &str) -> usize {
        let known = self.partition(topic, PartitionIndex(0)).map_or(1, |it| it.replicas.len());
        self.admin.pending.get(&(topic.into(), PartitionIndex(0))).map_or(known, Change::factor)
    }
}

pub(super) fn check_replicas(model: &Model, replicas: &[BrokerId], factor: usize) -> Checked {
    let are_valid = distinct(replicas, |id| id)
        .iter()
        .all(|(id, is_unique)| *is_unique && model.cluster.brokers.contains_key(id));
    check(
        are_valid && factor > 0 && replicas.len() == factor,
        ErrorCode::INVALID_REPLICA_ASSIGNMENT,
    )
}

/// The members of `all` that are in `shown`, in that order.
pub(super) fn subset(all: &[BrokerId], shown: &[BrokerId]) -> Vec<BrokerId> {
    distinct(shown, |id| id).into_iter().map(|(id, _)| *id).filter(|id| all.contains(id)).collect()
}

fn without(all: &[BrokerId], removed: &[BrokerId]) -> Vec<BrokerId> {
    all.iter().copied().filter(|id| !removed.contains(id)).collect()
}

/// Whether the controller may elect the preferred leader at any time.
fn rebalances(model: &Model) -> bool {
    model.cluster.setting("auto.leader.rebalance.enable") != Some("false")
}

/// The allowed replicas of a partition after its pending change if it has one.
fn expected_replicas(
    model: &Model,
    call: &Call,
    key: &TopicPartition,
    known: &Partition,
    shown: &MetadataResponsePartition,
) -> Verdict<Vec<BrokerId>> {
    let (topic, index) = key;
    Ok(match model.admin.pending.get(key) {
        None => known.replicas.clone(),
        Some(Change::Reassigned(target))
            if call.after_fault && shown.replica_nodes.len() > target.len() =>
        {
            return Err(Rejection::Transient("a reassignment is in progress"));
        }
        Some(
            Change::Assigned(replicas)
            | Change::Reassigned(replicas)
            | Change::Elected(replicas)
            | Change::Restored(replicas),
        ) => replicas.clone(),
        Some(Change::Placed { factor }) => {
            let replicas = shown.replica_nodes.clone();
            require!(
                check_replicas(model, &replicas, *factor).is_ok(),
                "{topic}-{index} needs {factor} replicas, but has {replicas:?}"
            );
            replicas
        }
    })
}

/// The allowed description of an existing partition. The model learns the controller's choices from
/// one that has the leader epoch.
pub(super) fn observe(
    model: &mut Model,
    call: &Call,
    key: &TopicPartition,
    shown: &MetadataResponsePartition,
) -> Verdict<MetadataResponsePartition> {
    let (topic, index) = key;
    let known = model.partition(topic, *index).expect("the partition exists");
    let change = model.admin.pending.get(key);
    let has_epoch = shown.leader_epoch.0 >= 0;
    if call.after_fault && has_epoch && shown.leader_epoch < known.leader_epoch {
        return Err(Rejection::Transient("a broker's metadata is behind"));
    }
    let replicas = expected_replicas(model, call, key, known, shown)?;
    let mut isr =
        if call.after_fault { subset(&replicas, &shown.isr_nodes) } else { replicas.clone() };
    order_like(&mut isr, &shown.isr_nodes, |id| *id);
    let keeps_leader =
        matches!(change, None | Some(Change::Reassigned(_))) && replicas.contains(&known.leader);
    let leaders = match keeps_leader {
        _ if call.after_fault => [&isr[..], &[NO_LEADER]].concat(),
        true if rebalances(model) => vec![known.leader, replicas[0]],
        true => vec![known.leader],
        false => vec![replicas[0]],
    };
    let leader_id = one_of(&shown.leader_id, &leaders);
    let is_new_leader =
        !known.replicas.is_empty() && ![known.leader, NO_LEADER].contains(&leader_id);
    let least = LeaderEpoch(known.leader_epoch.0.saturating_add(is_new_leader.into()));
    let may_skip_epochs =
        call.after_fault || matches!(change, Some(Change::Reassigned(_) | Change::Restored(_)));
    let expected = MetadataResponsePartition {
        error_code: if leader_id == NO_LEADER {
            ErrorCode::LEADER_NOT_AVAILABLE
        } else {
            ErrorCode::NONE
        },
        partition_index: *index,
        leader_id,
        leader_epoch: if may_skip_epochs { shown.leader_epoch.max(least) } else { least },
        offline_replicas: if call.after_fault {
            subset(&replicas, &shown.offline_replicas)
        } else {
            Vec::new()
        },
        replica_nodes: replicas.clone(),
        isr_nodes: isr.clone(),
    };
    if has_epoch && leader_id != NO_LEADER {
        model.admin.pending.remove(key);
        let known = model.partition_mut(topic, *index).expect("the partition exists");
        (known.leader, known.leader_epoch, known.replicas, known.isr) =
            (leader_id, expected.leader_epoch, replicas, isr);
    }
    Ok(expected)
}

impl Rule for ElectLeadersRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        let valid =
            check([PREFERRED, UNCLEAN].contains(&self.election_type), ErrorCode::INVALID_REQUEST);
        let mut results = Vec::new();
        for TopicPartitions { topic, partitions } in
            self.topic_partitions.clone().unwrap_or_default()
        {
            let shown = nth(&actual.replica_election_results, results.len()).partition_result;
            let mut partition_result = Vec::new();
            for partition_id in partitions {
                let shown = nth(&shown, partition_result.len());
                let key = (topic.clone(), partition_id);
                let error_code = valid.err().unwrap_or_else(|| {
                    elect(model, call, self.election_type, key, shown.error_code)
                });
                let error_message = message(error_code, &shown.error_message);
                partition_result.push(PartitionResult { partition_id, error_code, error_message });
            }
            results.push(ReplicaElectionResult { topic, partition_result });
        }
        Ok(ElectLeadersResponse {
            error_code: code(&valid),
            replica_election_results: results,
            ..Default::default()
        })
    }
}

fn elect(
    model: &mut Model,
    call: &Call,
    election_type: i8,
    key: TopicPartition,
    actual: ErrorCode,
) -> ErrorCode {
    let Some(partition) = model.partition(&key.0, key.1) else {
        return ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    };
    if call.after_fault {
        let unavailable = if election_type == PREFERRED {
            ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE
        } else {
            ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE
        };
        return one_of(&actual, &[ErrorCode::NONE, ErrorCode::ELECTION_NOT_NEEDED, unavailable]);
    }
    if election_type == UNCLEAN
        || partition.replicas.first().is_none_or(|it| *it == partition.leader)
    {
        return ErrorCode::ELECTION_NOT_NEEDED;
    }
    model.admin.pending.insert(key, Change::Elected(partition.replicas.clone()));
    if rebalances(model) {
        one_of(&actual, &[ErrorCode::NONE, ErrorCode::ELECTION_NOT_NEEDED])
    } else {
        ErrorCode::NONE
    }
}

/// A sequence waits for each reassignment to complete, so there is never one to cancel.
impl Rule for AlterPartitionReassignmentsRequest {
    fn expect(&self, model: &mut Model, _: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut reassign = |topic: &String, target: &ReassignablePartition| {
            let key = (topic.clone(), target.partition_index);
            let current = &model
                .partition(topic, key.1)
                .ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?
                .replicas;
            let replicas = target.replicas.clone().ok_or(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS)?;
            check_replicas(model, &replicas, replicas.len())?;
            check(
                self.allow_replication_factor_change || replicas.len() == current.len(),
                ErrorCode::INVALID_REPLICATION_FACTOR,
            )?;
            if replicas != *current {
                if !without(&replicas, current).is_empty() {
                    model.on_moved(topic, key.1);
                }
                model
                    .admin
                    .replica_dirs
                    .entry(key.clone())
                    .or_default()
                    .retain(|id, _| replicas.contains(id));
                model.admin.pending.insert(key, Change::Reassigned(replicas));
            }
            Ok(())
        };
        let mut responses = Vec::new();
        for topic in &self.topics {
            let shown = nth(&actual.responses, responses.len()).partitions;
            let mut partitions = Vec::new();
            for target in &topic.partitions {
                let error_code = code(&reassign(&topic.name, target));
                let error_message =
                    message(error_code, &nth(&shown, partitions.len()).error_message);
                partitions.push(ReassignablePartitionResponse {
                    partition_index: target.partition_index,
                    error_code,
                    error_message,
                });
            }
            responses.push(ReassignableTopicResponse { name: topic.name.clone(), partitions });
        }
        Ok(AlterPartitionReassignmentsResponse {
            allow_replication_factor_change: self.allow_replication_factor_change,
            error_message: message(ErrorCode::NONE, &actual.error_message),
            responses,
            ..Default::default()
        })
    }
}

impl Rule for ListPartitionReassignmentsRequest {
    fn expect(&self, model: &mut Model, _: &Call, actual: &Self::Response) -> Expected<Self> {
        let ongoing = |name: &String, shown: &OngoingPartitionReassignment| {
            let partition_index = shown.partition_index;
            let Change::Reassigned(target) =
                model.admin.pending.get(&(name.clone(), partition_index))?
            else {
                return None;
            };
            let current = &model.partition(name, partition_index)?.replicas;
            let mut adding_replicas = without(target, current);
            let mut removing_replicas = without(current, target);
            order_like(&mut adding_replicas, &shown.adding_replicas, |id| *id);
            order_like(&mut removing_replicas, &shown.removing_replicas, |id| *id);
            let replicas = [&target[..], &removing_replicas].concat();
            Some(OngoingPartitionReassignment {
                partition_index,
                replicas,
                adding_replicas,
                removing_replicas,
            })
        };
        // A reassignment that is not listed has completed, which the next description of its
        // partition must confirm.
        let mut topics = actual.topics.clone();
        for topic in topics.iter_mut().filter(|it| self.topics.is_some() || model.owns(&it.name)) {
            topic.partitions =
                topic.partitions.iter().filter_map(|it| ongoing(&topic.name, it)).collect();
        }
        topics.retain(|it| !it.partitions.is_empty());
        let error_message = message(ErrorCode::NONE, &actual.error_message);
        Ok(ListPartitionReassignmentsResponse { error_message, topics, ..Default::default() })
    }
}
