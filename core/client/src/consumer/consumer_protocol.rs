//! The member's side of the consumer group protocol (KIP-848), in which the coordinator computes
//! the assignment and heartbeats carry all state.
//!
//! ```text
//!            epoch 0                      incremental reconciliation
//!   Unjoined ───────► Joining ───► Stable ◄───────────────────────────────► reports its assignment
//!      ▲                              │
//!      └── fenced: everything is lost ┘
//! ```
//!
//! The member commits a partition's offset before it reports the partition as revoked. Source:
//! Kafka's `AbstractMembershipManager` and `ConsumerHeartbeatRequestManager`.

use klamm_protocol::collections::SortedMap;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt as _;

use super::group::GroupCall;
use super::member::{Member, Phase, Verdict};
use super::{Consumer, Event, Protocol};
use crate::links::Peer;
use crate::versions::Versions;
use klamm_protocol::Request;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::probe;
use klamm_protocol::rng::{Rng, stream};
use klamm_protocol::time::Instant;
use klamm_protocol::topic::{Topic, TopicPartition};
use klamm_protocol::wire::api::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};

/// Special values of the member epoch.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;
const LEAVE_STATIC: i32 = -2;

/// Partitions by topic id.
type Parts = BTreeMap<Uuid, BTreeSet<PartitionIndex>>;

/// The state that the member last sent to the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Reported {
    topics: BTreeSet<Topic>,
    owned: Parts,
}

/// The member state that is specific to this protocol.
#[derive(Clone, Debug)]
pub(super) struct ConsumerProtocol {
    rng: Rng,
    rack: Option<String>,
    assignor: Option<String>,
    /// The target assignment, until it is fully reconciled.
    target: Option<Parts>,
    /// The ids of the topics with owned partitions.
    ids: SortedMap<Topic, Uuid>,
    /// `None` if the next heartbeat must be a full one.
    reported: Option<Reported>,
    /// Incremented when a membership ends, which invalidates its requests and commits.
    membership_id: u32,
}

impl ConsumerProtocol {
    pub(super) fn of(protocol: &Protocol, rack: &str, seed: u64) -> Option<Self> {
        let Protocol::Consumer { assignor } = protocol else { return None };
        let rack = Some(rack.to_owned()).filter(|rack| !rack.is_empty());
        let rng = stream(seed, "member id");
        Some(Self {
            rng,
            rack,
            assignor: assignor.clone(),
            target: None,
            ids: SortedMap::new(),
            reported: None,
            membership_id: 0,
        })
    }

    /// Generates a member id in the format of Kafka's clients.
    pub(super) fn new_id(&mut self) -> String {
        Uuid(self.rng.random()).to_string()
    }

    /// Clears the state of a membership that has ended.
    pub(super) fn end(&mut self) {
        self.target = None;
        self.reported = None;
        self.ids.clear();
        self.membership_id += 1;
    }

    fn by_id(&self, owned: &BTreeSet<TopicPartition>) -> Parts {
        let mut parts = Parts::new();
        for part in owned {
            parts.entry(self.ids[&part.topic]).or_default().insert(part.partition);
        }
        parts
    }
}

/// One step of reconciliation, as the application sees it.
#[derive(Debug, Default)]
struct Step {
    revoked: BTreeSet<TopicPartition>,
    added: BTreeSet<TopicPartition>,
    /// Whether the target has a topic id that is missing from the metadata.
    is_partial: bool,
}

impl Member {
    /// The number of the current membership. In the classic protocol, the generation.
    pub(super) fn membership_id(&self) -> u32 {
        self.consumer_protocol
            .as_ref()
            .map_or(u32::try_from(self.generation).unwrap_or(0), |consumer_protocol| {
                consumer_protocol.membership_id
            })
    }

    /// Whether there are changes to send to the coordinator. `is_settled` means that no commit is
    /// pending for a revoked partition.
    fn has_changes(&self, is_settled: bool) -> bool {
        let Some(consumer_protocol) = &self.consumer_protocol else { return false };
        let Some(reported) = &consumer_protocol.reported else { return is_settled };
        reported.topics != self.topics
            || (is_settled && reported.owned != consumer_protocol.by_id(&self.owned))
    }

    /// Builds a heartbeat with the changes since the last one. It is a full heartbeat when joining,
    /// or if the last one failed.
    pub(super) fn consumer_heartbeat(&mut self, is_settled: bool) -> ConsumerGroupHeartbeatRequest {
        let joins = !self.is_member();
        let topics = self.topics.clone();
        let consumer_protocol =
            self.consumer_protocol.as_mut().expect("the member uses the consumer protocol");
        let owned = consumer_protocol.by_id(&self.owned);
        let before = consumer_protocol.reported.take().filter(|_| !joins);
        let is_full = before.is_none();
        let sends_topics = before.as_ref().is_none_or(|reported| reported.topics != topics);
        // A joining member must report an empty assignment, even if commits are pending for its
        // previous partitions.
        let sends_owned =
            joins || (is_settled && before.as_ref().is_none_or(|reported| reported.owned != owned));
        consumer_protocol.reported = match before {
            Some(before) if !sends_owned => Some(Reported { topics, owned: before.owned }),
            Some(_) => Some(Reported { topics, owned: owned.clone() }),
            None => sends_owned.then(|| Reported { topics, owned: owned.clone() }),
        };
        let listed = |owned: Parts| {
            owned.into_iter().map(|(topic_id, partitions)| TopicPartitions {
                topic_id,
                partitions: partitions.into_iter().collect(),
            })
        };
        let poll_ms = i32::try_from(self.config.max_poll_interval.as_millis()).unwrap_or(i32::MAX);
        let request = ConsumerGroupHeartbeatRequest {
            group_id: self.config.id.clone(),
            member_id: self.id.clone(),
            member_epoch: if joins { JOIN } else { self.generation },
            instance_id: self.config.instance.clone(),
            rack_id: consumer_protocol.rack.clone().filter(|_| is_full),
            rebalance_timeout_ms: if is_full { poll_ms } else { -1 },
            subscribed_topic_names: sends_topics
                .then(|| self.topics.iter().map(ToString::to_string).collect()),
            subscribed_topic_regex: None,
            server_assignor: consumer_protocol.assignor.clone().filter(|_| is_full),
            topic_partitions: sends_owned.then(|| listed(owned).collect()),
        };
        self.is_heartbeat_in_flight = true;
        if joins {
            self.phase = Phase::Joining;
        }
        request
    }

    /// Builds the heartbeat that leaves the group. A static member leaves temporarily, and keeps
    /// its partitions until its session expires.
    pub(super) fn leave_heartbeat(&self) -> Option<ConsumerGroupHeartbeatRequest> {
        self.is_member().then(|| ConsumerGroupHeartbeatRequest {
            group_id: self.config.id.clone(),
            member_id: self.id.clone(),
            member_epoch: if self.config.instance.is_some() { LEAVE_STATIC } else { LEAVE },
            instance_id: self.config.instance.clone(),
            ..Default::default()
        })
    }

    /// Handles a leave request without a response. A dynamic member takes a new id, so that a
    /// delayed request cannot remove it after it rejoins.
    pub(super) fn on_leave_unconfirmed(&mut self) {
        if let Some(consumer_protocol) = &mut self.consumer_protocol
            && self.config.instance.is_none()
        {
            probe!("member: rejoins with a new id after an unconfirmed leave");
            self.id = consumer_protocol.new_id();
        }
    }

    /// Handles the response to a heartbeat sent in `membership`, or `None` if it was lost.
    pub(super) fn on_consumer_heartbeat_response(
        &mut self,
        now: Instant,
        retry_at: Instant,
        membership_id: u32,
        response: Option<&ConsumerGroupHeartbeatResponse>,
    ) -> Verdict {
        let Some(consumer_protocol) = self
            .consumer_protocol
            .as_mut()
            .filter(|consumer_protocol| consumer_protocol.membership_id == membership_id)
        else {
            return Verdict::Continue;
        };
        self.is_heartbeat_in_flight = false;
        let response = match response {
            Some(response) if response.error_code == ErrorCode::NONE => response,
            refused => {
                return self.on_consumer_heartbeat_error(
                    now,
                    retry_at,
                    refused.map_or(ErrorCode::NETWORK_EXCEPTION, |response| response.error_code),
                );
            }
        };
        self.failures = 0;
        if matches!(self.phase, Phase::Joining) {
            self.phase = Phase::Stable;
            // If the coordinator already knew the member, it may have treated the join's empty
            // assignment as stale. Report it again.
            consumer_protocol.reported = None;
        }
        self.generation = response.member_epoch;
        self.heartbeat_at = now.after(Duration::from_millis(
            u64::try_from(response.heartbeat_interval_ms).unwrap_or(0),
        ));
        if let Some(assignment) = &response.assignment {
            let parts =
                assignment.topic_partitions.iter().filter(|topic| !topic.partitions.is_empty());
            consumer_protocol.target = Some(
                parts
                    .map(|topic| (topic.topic_id, topic.partitions.iter().copied().collect()))
                    .collect(),
            );
        }
        Verdict::Continue
    }

    fn on_consumer_heartbeat_error(
        &mut self,
        now: Instant,
        retry_at: Instant,
        error: ErrorCode,
    ) -> Verdict {
        self.failures += 1;
        self.heartbeat_at = retry_at;
        let was_member = self.is_member();
        if let Some(consumer_protocol) = &mut self.consumer_protocol {
            consumer_protocol.reported = None;
        }
        if matches!(self.phase, Phase::Joining) {
            self.phase = Phase::Unjoined { from: retry_at };
        }
        match error {
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => Verdict::Continue,
            // On a join, this error means that the group is of another type.
            ErrorCode::GROUP_ID_NOT_FOUND if !was_member => {
                self.end_membership();
                self.phase = Phase::Out;
                Verdict::Refused(error)
            }
            ErrorCode::FENCED_MEMBER_EPOCH
            | ErrorCode::UNKNOWN_MEMBER_ID
            | ErrorCode::GROUP_ID_NOT_FOUND => {
                probe!("member: fenced, loses its partitions and rejoins");
                self.end_membership();
                self.rejoin(if was_member { now } else { retry_at });
                Verdict::Fenced
            }
            _ if error.is_retriable() => Verdict::FindCoordinator,
            _ => {
                self.end_membership();
                self.phase = Phase::Out;
                Verdict::Refused(error)
            }
        }
    }

    /// Ends the membership locally, whether or not the coordinator has ended it.
    pub(super) fn end_membership(&mut self) {
        self.generation = -1;
        if let Some(consumer_protocol) = &mut self.consumer_protocol {
            consumer_protocol.end();
        }
    }

    /// Moves toward the target assignment, for the topics whose names are known.
    fn step(&mut self, name: impl Fn(Uuid) -> Option<Topic>) -> Option<Step> {
        let consumer_protocol = self.consumer_protocol.as_mut()?;
        let target = consumer_protocol.target.as_ref()?;
        let known = |id: &Uuid| {
            consumer_protocol
                .ids
                .iter()
                .find(|(_, of)| *of == id)
                .map(|(topic, _)| Topic::clone(topic))
        };
        let mut wanted: SortedMap<TopicPartition, Uuid> = SortedMap::new();
        let mut is_partial = false;
        for (id, indexes) in target {
            let Some(topic) = known(id).or_else(|| name(*id)) else {
                probe!("member: the assignment has an unknown topic id");
                is_partial = true;
                continue;
            };
            wanted.extend(indexes.iter().map(|index| {
                (TopicPartition { topic: Topic::clone(&topic), partition: *index }, *id)
            }));
        }
        // A recreated topic is a different topic.
        let stays = |part: &TopicPartition| {
            wanted.get(part).is_some_and(|id| consumer_protocol.ids.get(&part.topic) == Some(id))
        };
        let revoked: BTreeSet<TopicPartition> =
            self.owned.iter().filter(|part| !stays(part)).cloned().collect();
        let added = wanted
            .keys()
            .filter(|part| !self.owned.contains(part) || revoked.contains(part))
            .cloned()
            .collect();
        self.owned = wanted.keys().cloned().collect();
        consumer_protocol.ids = wanted.into_iter().map(|(part, id)| (part.topic, id)).collect();
        if !is_partial {
            consumer_protocol.target = None;
        }
        Some(Step { revoked, added, is_partial })
    }
}

impl Consumer {
    /// Revokes partitions, after an auto-commit if enabled, and adds the newly assigned ones.
    pub(super) fn reconcile(&mut self, now: Instant) {
        let Some(group) = &mut self.group else { return };
        if !matches!(group.member.phase, Phase::Stable) {
            return;
        }
        let metadata = self.cluster.metadata();
        let Some(Step { revoked, added, is_partial }) =
            group.member.step(|id| metadata.topic_name(id))
        else {
            return;
        };
        if is_partial {
            self.cluster.invalidate();
        }
        if !revoked.is_empty() {
            self.auto_commit(now);
        }
        self.drop_parts(revoked, |parts| Event::Revoked { parts });
        for part in &added {
            self.add_part(part.clone());
        }
        if !added.is_empty() {
            self.events.push_back(Event::Assigned { parts: added });
        }
    }

    /// Sends a heartbeat to join, to report changes, or when the interval has passed.
    pub(super) fn send_consumer_heartbeat(&mut self, now: Instant, peer: Peer) {
        let Some(group) = &self.group else { return };
        let member = &group.member;
        let is_settled = group.is_settled();
        let is_due = match member.phase {
            // The member cannot take on an assignment while the application is processing records.
            Phase::Unjoined { from } => from <= now && self.processing_since.is_none(),
            Phase::Stable => {
                !member.is_heartbeat_in_flight
                    && (member.heartbeat_at <= now
                        || (member.failures() == 0 && member.has_changes(is_settled)))
            }
            Phase::Out
            | Phase::Joining
            | Phase::Leading { .. }
            | Phase::Syncing
            | Phase::Assigned { .. }
            | Phase::Leaving { .. } => false,
        };
        if !is_due {
            return;
        }
        let api = Versions::CONSUMER_GROUP_HEARTBEAT;
        if matches!(self.cluster.ready(now, peer, api), Some(Err(_))) {
            let Some(group) = &mut self.group else { return };
            let verdict =
                group.member.on_consumer_heartbeat_error(now, now, ErrorCode::UNSUPPORTED_VERSION);
            return self.apply_verdict(now, verdict);
        }
        let call = GroupCall::ConsumerHeartbeat { membership_id: member.membership_id() };
        self.send_group_request(now, peer, api, call, Duration::ZERO, |group| {
            Request::ConsumerGroupHeartbeat(group.member.consumer_heartbeat(is_settled))
        });
    }
}
