//! The state machine of a group member under the classic protocol: join, sync, revoke and
//! heartbeat. `consumer_protocol.rs` adds KIP-848.
//!
//! Pure: `group.rs` sends its requests, and pauses it while the application is processing records
//! or a commit is in flight.
//!
//! ```text
//!      subscribe         JoinGroup             leader: metadata of all topics, SyncGroup
//! Out ───────► Unjoined ───────────► Joining ───► Leading ─────────────────────────► Syncing
//!  ▲             ▲ ▲                                                                    │
//!  │ left        │ └── a rebalance, or partitions to revoke ── Stable ◄── Assigned ◄────┘
//! Leaving        └── fenced: all partitions are lost
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::GroupConfig;
use super::consumer_protocol::ConsumerProtocol;
use super::subscription::{self, Sticky};
use crate::versions::{Api, Versions};
use klamm_protocol::Request;
use klamm_protocol::assign::{Assignor, Member as Subscription, MemberId};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::probe;
use klamm_protocol::time::Instant;
use klamm_protocol::topic::{Topic, TopicPartition};
use klamm_protocol::wire::api::heartbeat::HeartbeatRequest;
use klamm_protocol::wire::api::join_group::{
    JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse,
};
use klamm_protocol::wire::api::leave_group::{LeaveGroupRequest, MemberIdentity};
use klamm_protocol::wire::api::sync_group::{
    SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse,
};

/// The protocol type of consumer groups.
const CONSUMER: &str = "consumer";

#[derive(Clone, Debug)]
pub(super) enum Phase {
    /// Not a member, and not joining.
    Out,
    /// Joins or rejoins at `from` or later.
    Unjoined {
        from: Instant,
    },
    Joining,
    /// Waiting for the metadata of every topic that `members` subscribe to. Only the leader
    /// receives the member list.
    Leading {
        assignor: Assignor,
        members: BTreeMap<MemberId, Subscription>,
        /// The member replaces a static leader. The group already has its assignment, and the
        /// member only watches the topics (KIP-814).
        assigned: bool,
    },
    Syncing,
    /// The assignment has arrived, and has not been reported to the application yet.
    Assigned {
        parts: BTreeSet<TopicPartition>,
    },
    Stable,
    /// Leaving the group, by `until` at the latest.
    Leaving {
        until: Instant,
        requested: bool,
    },
}

/// The effect of a response on the membership and its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Continue,
    /// The coordinator has moved or failed, and must be rediscovered.
    FindCoordinator,
    /// The membership has ended. Other members may already own the partitions.
    Fenced,
    /// The group rejected the member with a fatal error.
    Refused(ErrorCode),
}

#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) config: GroupConfig,
    pub(super) phase: Phase,
    pub(super) topics: BTreeSet<Topic>,
    /// Empty until the coordinator assigns one.
    pub id: MemberId,
    /// The generation, or the member epoch under KIP-848. −1 when not a member.
    pub(super) generation: i32,
    /// The partitions of the last applied assignment.
    pub(super) owned: BTreeSet<TopicPartition>,
    protocol: Option<Assignor>,
    /// The user data of the eager sticky assignor.
    sticky: Option<Sticky>,
    /// On the leader, the partition counts that the assignment was computed from. 0 for a topic
    /// that did not exist.
    assigned_counts: Option<BTreeMap<Topic, u32>>,
    /// Whether this leader has withheld partitions until their previous owners revoke them.
    withholds: bool,
    /// After replacing a static leader, the fewest partitions that any assignment of the current
    /// topics would give this member. Having fewer means that a topic was created or grew while no
    /// leader was watching. Growth that affects only other members goes undetected, as in Kafka's
    /// client (KIP-814).
    min_assigned: usize,
    /// When to rejoin, unless another member has triggered a rebalance for the withheld partitions.
    pub(super) rejoin_at: Option<Instant>,
    pub(super) heartbeat_at: Instant,
    pub(super) is_heartbeat_in_flight: bool,
    pub(super) failures: u32,
    /// Set if the member uses the consumer group protocol (KIP-848).
    pub(super) consumer_protocol: Option<ConsumerProtocol>,
    /// Whether the subscription changed during the join.
    subscription_changed: bool,
}

impl Member {
    pub(super) fn new(
        config: GroupConfig,
        mut consumer_protocol: Option<ConsumerProtocol>,
    ) -> Self {
        assert!(!config.assignors.is_empty(), "a member needs an assignor");
        Self {
            config,
            phase: Phase::Out,
            topics: BTreeSet::new(),
            id: consumer_protocol.as_mut().map_or_else(MemberId::new, ConsumerProtocol::new_id),
            generation: -1,
            owned: BTreeSet::new(),
            protocol: None,
            sticky: None,
            assigned_counts: None,
            withholds: false,
            min_assigned: 0,
            rejoin_at: None,
            heartbeat_at: Instant::default(),
            is_heartbeat_in_flight: false,
            failures: 0,
            consumer_protocol,
            subscription_changed: false,
        }
    }

    /// Whether the member keeps its partitions during a rebalance.
    pub(super) fn is_cooperative(&self) -> bool {
        self.config.assignors.iter().all(|assignor| assignor.is_cooperative())
    }

    /// Whether the coordinator has accepted the member.
    pub(super) fn is_member(&self) -> bool {
        self.generation >= 0
    }

    /// The partitions to revoke before joining.
    pub(super) fn to_revoke(&self) -> BTreeSet<TopicPartition> {
        if !self.is_cooperative() {
            return self.owned.clone();
        }
        self.owned.iter().filter(|part| !self.topics.contains(&part.topic)).cloned().collect()
    }

    /// Builds a JoinGroup request with the currently owned partitions.
    pub(super) fn join(&mut self) -> JoinGroupRequest {
        self.phase = Phase::Joining;
        self.subscription_changed = false;
        self.assigned_counts = None;
        self.withholds = false;
        self.min_assigned = 0;
        self.rejoin_at = None;
        let protocols = self.config.assignors.iter().map(|assignor| JoinGroupRequestProtocol {
            name: assignor.name().to_owned(),
            metadata: subscription::encode(
                *assignor,
                &self.topics,
                &self.owned,
                self.generation,
                self.sticky.as_ref(),
            ),
        });
        JoinGroupRequest {
            group_id: self.config.id.clone(),
            session_timeout_ms: millis(self.config.session_timeout),
            rebalance_timeout_ms: millis(self.config.max_poll_interval),
            member_id: self.id.clone(),
            group_instance_id: self.config.instance.clone(),
            protocol_type: CONSUMER.to_owned(),
            protocols: protocols.collect(),
            reason: None,
        }
    }

    pub(super) fn on_join_response(
        &mut self,
        now: Instant,
        retry_at: Instant,
        response: &JoinGroupResponse,
    ) -> Verdict {
        if !matches!(self.phase, Phase::Joining) {
            return Verdict::Continue;
        }
        self.phase = Phase::Unjoined { from: now };
        if response.error_code == ErrorCode::MEMBER_ID_REQUIRED {
            probe!("member: rejoins with the required member id (KIP-394)");
            self.id.clone_from(&response.member_id);
            return Verdict::Continue;
        }
        if response.error_code != ErrorCode::NONE {
            return self.on_error(retry_at, response.error_code);
        }
        let Some(assignor) = response.protocol_name.as_deref().and_then(Assignor::named) else {
            return self.on_error(retry_at, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        };
        self.failures = 0;
        self.id.clone_from(&response.member_id);
        self.generation = response.generation_id;
        self.protocol = Some(assignor);
        self.heartbeat_at = now.after(self.config.heartbeat_interval);
        let members = response.members.iter().map(|member| {
            let decoded = subscription::decode(
                assignor,
                member.metadata.clone(),
                member.group_instance_id.clone(),
            );
            (member.member_id.clone(), decoded)
        });
        self.phase = Phase::Leading {
            assignor,
            members: members.collect(),
            assigned: response.skip_assignment,
        };
        Verdict::Continue
    }

    /// The topics that any member subscribes to, if this member is the leader.
    pub(super) fn topics_to_assign(&self) -> BTreeSet<Topic> {
        match &self.phase {
            Phase::Leading { members, .. } => {
                members.values().flat_map(|member| member.topics.iter().cloned()).collect()
            }
            Phase::Out
            | Phase::Unjoined { .. }
            | Phase::Joining
            | Phase::Syncing
            | Phase::Assigned { .. }
            | Phase::Stable
            | Phase::Leaving { .. } => BTreeSet::new(),
        }
    }

    /// Builds a SyncGroup request, which on the leader carries every member's assignment. `counts`
    /// has the partition counts of the subscribed topics that exist.
    pub(super) fn sync(&mut self, counts: BTreeMap<Topic, u32>) -> SyncGroupRequest {
        let mut assignments = Vec::new();
        if let Phase::Leading { assignor, members, assigned } = &self.phase
            && !members.is_empty()
        {
            // The replacement of a static leader cannot know what its predecessor withheld.
            self.withholds = assignor.is_cooperative();
            if *assigned {
                let most = self.topics.iter().filter_map(|topic| counts.get(topic)).max();
                self.min_assigned = most.map_or(0, |count| *count as usize / members.len());
            } else {
                let owners = assignor.assign(&counts, members);
                let all: usize = counts.values().map(|count| *count as usize).sum();
                self.withholds &= owners.values().map(Vec::len).sum::<usize>() < all;
                let assignment = |(id, parts): (&MemberId, &Vec<_>)| SyncGroupRequestAssignment {
                    member_id: id.clone(),
                    assignment: subscription::encode_assignment(parts),
                };
                assignments = owners.iter().map(assignment).collect();
            }
            // Also watch for the creation of missing topics, even if only other members subscribe
            // to them.
            let wanted = members
                .values()
                .flat_map(|member| member.topics.iter().cloned().map(|topic| (topic, 0)));
            self.assigned_counts = Some(wanted.chain(counts).collect());
        }
        self.phase = Phase::Syncing;
        SyncGroupRequest {
            group_id: self.config.id.clone(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            group_instance_id: self.config.instance.clone(),
            protocol_type: Some(CONSUMER.to_owned()),
            protocol_name: self.protocol.map(|assignor| assignor.name().to_owned()),
            assignments,
        }
    }

    pub(super) fn on_sync_response(
        &mut self,
        retry_at: Instant,
        generation: i32,
        response: &SyncGroupResponse,
    ) -> Verdict {
        if !matches!(self.phase, Phase::Syncing) || generation != self.generation {
            return Verdict::Continue;
        }
        if response.error_code != ErrorCode::NONE {
            return self.on_error(retry_at, response.error_code);
        }
        let Some(parts) = read_assignment(&response.assignment) else {
            return self.on_error(retry_at, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        };
        self.phase = Phase::Assigned { parts };
        Verdict::Continue
    }

    /// Applies the received assignment. Returns the revoked and the added partitions. A cooperative
    /// member rejoins after revoking, so that the new owners get the partitions.
    pub(super) fn apply(
        &mut self,
        now: Instant,
    ) -> (BTreeSet<TopicPartition>, BTreeSet<TopicPartition>) {
        let Phase::Assigned { parts } = std::mem::replace(&mut self.phase, Phase::Stable) else {
            unreachable!("an assignment was received")
        };
        let revoked: BTreeSet<TopicPartition> = self.owned.difference(&parts).cloned().collect();
        let added = parts.difference(&self.owned).cloned().collect();
        self.sticky =
            Some(Sticky { parts: parts.iter().cloned().collect(), generation: self.generation });
        self.owned = parts;
        self.rejoin_at = (self.withholds || self.owned.len() < self.min_assigned)
            .then(|| now.after(self.config.session_timeout));
        if std::mem::take(&mut self.subscription_changed) {
            self.rejoin(now);
        }
        if self.is_cooperative() && !revoked.is_empty() {
            probe!("member: rejoins after revoking partitions");
            self.rejoin(now);
        }
        (revoked, added)
    }

    /// Handles a change of subscription.
    pub(super) fn subscribed(&mut self, now: Instant) {
        // The next heartbeat carries the change.
        if self.consumer_protocol.is_some() && !matches!(self.phase, Phase::Out) {
            return;
        }
        match self.phase {
            Phase::Out | Phase::Stable | Phase::Unjoined { .. } => {
                self.phase = Phase::Unjoined { from: now }
            }
            Phase::Joining | Phase::Leading { .. } | Phase::Syncing | Phase::Assigned { .. } => {
                self.subscription_changed = true
            }
            // The member rejoins as soon as it has left.
            Phase::Leaving { .. } => {}
        }
    }

    /// Whether this leader has withheld partitions for longer than a session timeout. Their
    /// previous owner should revoke them and rejoin (KIP-429). But a static member that was
    /// replaced in the meantime has nothing to revoke, and gets its assignment without a rebalance
    /// (KIP-345), so no other member would trigger one.
    pub(super) fn is_rejoin_due(&self, now: Instant) -> bool {
        matches!(self.phase, Phase::Stable) && self.rejoin_at.is_some_and(|at| at <= now)
    }

    /// Schedules a rejoin at `from` or later.
    pub(super) fn rejoin(&mut self, from: Instant) {
        if !matches!(self.phase, Phase::Out | Phase::Leaving { .. }) {
            self.phase = Phase::Unjoined { from };
        }
    }

    /// On the leader, whether topics have changed since the assignment, which requires a rebalance.
    pub(super) fn is_outdated(&self, count: impl Fn(&Topic) -> Option<u32>) -> bool {
        matches!(self.phase, Phase::Stable)
            && self.assigned_counts.as_ref().is_some_and(|assigned_counts| {
                assigned_counts.iter().any(|(topic, n)| count(topic).is_some_and(|now| now != *n))
                    || self
                        .topics
                        .iter()
                        .any(|topic| !assigned_counts.contains_key(topic) && count(topic).is_some())
            })
    }

    pub(super) fn heartbeat(&mut self) -> HeartbeatRequest {
        self.is_heartbeat_in_flight = true;
        HeartbeatRequest {
            group_id: self.config.id.clone(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            group_instance_id: self.config.instance.clone(),
        }
    }

    pub(super) fn on_heartbeat_response(
        &mut self,
        now: Instant,
        retry_at: Instant,
        generation: i32,
        error: ErrorCode,
    ) -> Verdict {
        self.is_heartbeat_in_flight = false;
        self.heartbeat_at = now.after(self.config.heartbeat_interval);
        if error == ErrorCode::NONE || generation != self.generation {
            return Verdict::Continue;
        }
        if error == ErrorCode::REBALANCE_IN_PROGRESS {
            if matches!(self.phase, Phase::Stable | Phase::Assigned { .. }) {
                self.rejoin(now);
            }
            return Verdict::Continue;
        }
        if matches!(
            error,
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
                | ErrorCode::NOT_COORDINATOR
                | ErrorCode::COORDINATOR_NOT_AVAILABLE
        ) {
            self.heartbeat_at = retry_at;
            return Verdict::FindCoordinator;
        }
        self.on_error(retry_at, error)
    }

    /// Handles a failed or lost join, sync or heartbeat request.
    pub(super) fn on_error(&mut self, retry_at: Instant, error: ErrorCode) -> Verdict {
        self.failures += 1;
        self.rejoin(retry_at);
        match error {
            ErrorCode::REBALANCE_IN_PROGRESS | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => {
                Verdict::Continue
            }
            ErrorCode::UNKNOWN_MEMBER_ID => {
                self.id.clear();
                self.fence()
            }
            ErrorCode::ILLEGAL_GENERATION => self.fence(),
            _ if error.is_retriable() => Verdict::FindCoordinator,
            _ => {
                self.fence();
                self.phase = Phase::Out;
                Verdict::Refused(error)
            }
        }
    }

    fn fence(&mut self) -> Verdict {
        probe!("member: removed from the group");
        self.generation = -1;
        self.sticky = None;
        Verdict::Fenced
    }

    pub(super) fn failures(&self) -> u32 {
        self.failures
    }

    /// Builds the request to leave, if one is needed. A static member stays until its session
    /// expires, so that it keeps its partitions across a restart (KIP-345).
    pub(super) fn leave(&self) -> Option<(Api, Request)> {
        if self.consumer_protocol.is_some() {
            return self.leave_heartbeat().map(|request| {
                (Versions::CONSUMER_GROUP_HEARTBEAT, Request::ConsumerGroupHeartbeat(request))
            });
        }
        if self.id.is_empty() || self.config.instance.is_some() {
            return None;
        }
        let member =
            MemberIdentity { member_id: self.id.clone(), group_instance_id: None, reason: None };
        let request = LeaveGroupRequest {
            group_id: self.config.id.clone(),
            member_id: self.id.clone(),
            members: vec![member],
        };
        Some((Versions::LEAVE_GROUP, Request::LeaveGroup(request)))
    }

    /// Completes leaving the group. The member rejoins if it has a subscription.
    pub(super) fn left(&mut self, now: Instant) {
        match &mut self.consumer_protocol {
            Some(consumer_protocol) => {
                consumer_protocol.end();
                self.is_heartbeat_in_flight = false;
            }
            None => self.id.clear(),
        }
        self.generation = -1;
        self.sticky = None;
        self.owned.clear();
        self.phase =
            if self.topics.is_empty() { Phase::Out } else { Phase::Unjoined { from: now } };
    }
}

fn read_assignment(bytes: &Bytes) -> Option<BTreeSet<TopicPartition>> {
    // A leader may encode an empty assignment as zero bytes.
    if bytes.is_empty() {
        Some(BTreeSet::new())
    } else {
        subscription::decode_assignment(bytes.clone())
    }
}

fn millis(duration: std::time::Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}
