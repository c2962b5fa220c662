//! Defers planned leader changes until the leaders have confirmed their handovers
//! (docs/internals/adr/0031).
//!
//! ```text
//!   plan ──replaces leaders──► NoOpRecord names them ──► their heartbeats confirm ──► plan again, and propose
//! ```

use super::{ControllerEvent, QuorumController, Timer};
use crate::broker::context::Context;
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::{HANDOVER_DURATION, ReplicaManager};
use klamm_metadata::controller::features::HANDOVER;
use klamm_metadata::controller::{Image, Plan, Record};
use klamm_protocol::ApiKey;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex};
use klamm_protocol::request::Token;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
};
use klamm_protocol::wire::api::broker_heartbeat::{BrokerHeartbeatRequest, KlammHandover};
use klamm_protocol::wire::api::elect_leaders::{ElectLeadersRequest, ElectLeadersResponse};
use klamm_protocol::wire::records::metadata::NoOpRecord;
use klamm_protocol::{guard, probe};
use std::time::Duration;

/// How long a change waits for handovers. It is then made without the partitions that are not
/// ready.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a demotion waits. It is then made anyway.
const DEMOTION_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long after its request a confirmation counts. The rest of the leader's handover is left for
/// the commit.
const REQUEST_LIFETIME: Duration = Duration::from_secs(7);
/// The interval at which a change is planned again, in case its leaders have changed.
const RETRY: Duration = Duration::from_millis(250);
const NOT_HANDED_OVER: &str = "The leader has not confirmed that its followers have all \
                               acknowledged records, so it stays the leader. Retry when they have \
                               caught up.";

const _: () = assert!(REQUEST_LIFETIME.as_secs() < HANDOVER_DURATION.as_secs());

#[derive(Clone, Debug)]
pub(crate) enum PlannedChange {
    Election(Token, ElectLeadersRequest),
    Reassignment(Token, AlterPartitionReassignmentsRequest),
    /// `auto.leader.rebalance.enable`
    Balance,
}

impl PlannedChange {
    fn request(&self) -> Option<(Token, ApiKey)> {
        match self {
            Self::Election(token, _) => Some((*token, ApiKey::ElectLeaders)),
            Self::Reassignment(token, _) => Some((*token, ApiKey::AlterPartitionReassignments)),
            Self::Balance => None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Requested {
    epoch: LeaderEpoch,
    /// The offset of the record. A heartbeat from before it confirms an earlier handover, which may
    /// be about to end.
    offset: Offset,
    at: Instant,
    is_confirmed: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Handovers {
    requested: SortedMap<PartitionId, Requested>,
    /// Each with its deadline. A connection has at most one.
    deferred: Vec<(Instant, PlannedChange)>,
}

impl Handovers {
    pub(super) fn tokens(&self) -> impl Iterator<Item = Token> {
        self.deferred.iter().filter_map(|(_, change)| Some(change.request()?.0))
    }
}

impl QuorumController {
    /// Makes a change as soon as the leaders that it replaces have handed over.
    pub(crate) fn change_leaders(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        change: PlannedChange,
    ) {
        let deadline = cx.now().after(WAIT_MAX);
        self.attempt(cx, metadata, replicas, deadline, change);
    }

    fn attempt(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        deadline: Instant,
        change: PlannedChange,
    ) {
        match &change {
            PlannedChange::Election(token, body) => {
                let mut plan = cx.planner(metadata.planned()).elect_leaders(body, &self.log_ends);
                if let Some(refused) =
                    self.await_handovers(cx, metadata, replicas, deadline, &mut plan.records)
                {
                    refuse_elections(metadata.planned(), &refused, &mut plan.response);
                    return self.propose(cx, metadata, replicas, *token, plan);
                }
            }
            PlannedChange::Reassignment(token, body) => {
                let mut plan = cx.planner(metadata.planned()).alter_partition_reassignments(body);
                if let Some(refused) =
                    self.await_handovers(cx, metadata, replicas, deadline, &mut plan.records)
                {
                    refuse_reassignments(metadata.planned(), &refused, &mut plan.response);
                    return self.propose(cx, metadata, replicas, *token, plan);
                }
            }
            PlannedChange::Balance => {
                self.demotions.expire(cx.now());
                let Plan { mut records, response: has_more } =
                    cx.planner(metadata.planned()).balance_leaders(&self.demotions);
                if self.await_handovers(cx, metadata, replicas, deadline, &mut records).is_some() {
                    return self.finish_balancing(cx, metadata, replicas, records, has_more);
                }
            }
        }
        self.handovers.deferred.push((deadline, change));
        self.timers.reset(cx, RETRY, Timer::RetryPlannedChanges);
    }

    /// Returns `None` while the plan has to wait. Otherwise removes the records of the partitions
    /// that are not ready, and returns those partitions.
    fn await_handovers(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        deadline: Instant,
        records: &mut Vec<Record>,
    ) -> Option<SortedSet<PartitionId>> {
        let unconfirmed = self.request_handovers(cx, metadata, replicas, records);
        if unconfirmed.is_empty() {
            return Some(unconfirmed);
        }
        if cx.now() < deadline {
            return None;
        }
        probe!("a planned leader change is refused because the leader has not handed over");
        cx.warn(format!(
            "keeping the leaders of {} partition(s): they have not confirmed within {} s that \
             their followers have all acknowledged records",
            unconfirmed.len(),
            WAIT_MAX.as_secs()
        ));
        records.retain(|record| partition_of(record).is_none_or(|id| !unconfirmed.contains(&id)));
        Some(unconfirmed)
    }

    /// Whether a demotion has to wait for the broker's next report.
    pub(super) fn defers_demotion(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        records: &[Record],
    ) -> bool {
        let unconfirmed = self.request_handovers(cx, metadata, replicas, records);
        unconfirmed
            .iter()
            .any(|id| cx.now().since(self.handovers.requested[id].at) < DEMOTION_WAIT_MAX)
    }

    /// Requests the handovers that these records need, and returns those that are not confirmed
    /// yet.
    fn request_handovers(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        records: &[Record],
    ) -> SortedSet<PartitionId> {
        let (requested, now) = (&mut self.handovers.requested, cx.now());
        requested.retain(|_, request| now.since(request.at) < REQUEST_LIFETIME);
        let (mut unconfirmed, mut klamm_handovers) = (SortedSet::new(), Vec::new());
        for (id, epoch) in
            records.iter().filter_map(|record| replaced_leadership(metadata.planned(), record))
        {
            if requested.get(&id).is_none_or(|request| request.epoch != epoch) {
                requested.insert(
                    id,
                    Requested { epoch, offset: metadata.end(), at: now, is_confirmed: false },
                );
                klamm_handovers.push(KlammHandover {
                    topic_id: id.topic,
                    partition_index: id.index,
                    leader_epoch: epoch,
                });
            }
            if guard!(ElectionWithoutHandover, !requested[&id].is_confirmed) {
                unconfirmed.insert(id);
            }
        }
        if guard!(ElectionWithoutHandover, !klamm_handovers.is_empty()) {
            metadata.propose(
                cx,
                replicas,
                vec![Record::NoOp(NoOpRecord { klamm_handovers, ..Default::default() })],
            );
        }
        unconfirmed
    }

    /// Records the confirmations in a heartbeat.
    pub(super) fn confirm_handovers(&mut self, cx: &Context, heartbeat: &BrokerHeartbeatRequest) {
        for handover in &heartbeat.klamm_handovers {
            let id = PartitionId { topic: handover.topic_id, index: handover.partition_index };
            let Some(request) = self.handovers.requested.get_mut(&id) else { continue };
            request.is_confirmed |= request.epoch == handover.leader_epoch
                && request.offset <= heartbeat.current_metadata_offset;
        }
        if !heartbeat.klamm_handovers.is_empty() {
            self.timers.reset(cx, Duration::ZERO, Timer::RetryPlannedChanges);
        }
    }

    pub(super) fn retry_planned_changes(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
    ) {
        for (deadline, change) in std::mem::take(&mut self.handovers.deferred) {
            self.attempt(cx, metadata, replicas, deadline, change);
        }
    }

    /// This node is no longer the active controller.
    pub(super) fn abandon_planned_changes(&mut self) {
        let deferred = std::mem::take(&mut self.handovers).deferred;
        let requests = deferred.iter().filter_map(|(_, change)| change.request());
        self.events.extend(requests.map(|(token, api)| ControllerEvent::Abandoned { token, api }));
    }
}

fn partition_of(record: &Record) -> Option<PartitionId> {
    let Record::PartitionChange(change) = record else { return None };
    Some(PartitionId { topic: change.topic_id, index: change.partition_id })
}

/// The partition and epoch of a leader that the record replaces, if that leader can hand over.
fn replaced_leadership(image: &Image, record: &Record) -> Option<(PartitionId, LeaderEpoch)> {
    let (Record::PartitionChange(change), Some(id)) = (record, partition_of(record)) else {
        return None;
    };
    let partition = image.partition(id)?;
    let leader =
        partition.leader.filter(|leader| partition.changed(change).leader != Some(*leader))?;
    image
        .brokers()
        .get(&leader)?
        .features
        .contains_key(HANDOVER.0)
        .then_some((id, partition.leader_epoch))
}

fn is_among(
    image: &Image,
    partitions: &SortedSet<PartitionId>,
    topic: &str,
    index: PartitionIndex,
) -> bool {
    image
        .topic(topic)
        .is_some_and(|topic| partitions.contains(&PartitionId { topic: topic.id, index }))
}

fn refuse_elections(
    image: &Image,
    refused: &SortedSet<PartitionId>,
    response: &mut ElectLeadersResponse,
) {
    for topic in &mut response.replica_election_results {
        for result in topic
            .partition_result
            .iter_mut()
            .filter(|result| is_among(image, refused, &topic.topic, result.partition_id))
        {
            (result.error_code, result.error_message) =
                (ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE, Some(NOT_HANDED_OVER.to_owned()));
        }
    }
}

fn refuse_reassignments(
    image: &Image,
    refused: &SortedSet<PartitionId>,
    response: &mut AlterPartitionReassignmentsResponse,
) {
    for topic in &mut response.responses {
        for result in topic
            .partitions
            .iter_mut()
            .filter(|result| is_among(image, refused, &topic.name, result.partition_index))
        {
            (result.error_code, result.error_message) =
                (ErrorCode::REQUEST_TIMED_OUT, Some(NOT_HANDED_OVER.to_owned()));
        }
    }
}
