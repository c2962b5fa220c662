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

use super::group::Ask;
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
const LEAVE_FOR_A_WHILE: i32 = -2;

/// Partitions by topic id.
type Parts = BTreeMap<Uuid, BTreeSet<PartitionIndex>>;

/// The state that the member last sent to the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Told {
    topics: BTreeSet<Topic>,
    owned: Parts,
}

/// The member state that is specific to this protocol.
#[derive(Clone, Debug)]
pub(super) struct Modern {
    rng: Rng,
    rack: Option<String>,
    assignor: Option<String>,
    /// The target assignment, until it is fully reconciled.
    target: Option<Parts>,
    /// The ids of the topics with owned partitions.
    ids: SortedMap<Topic, Uuid>,
    /// `None` if the next heartbeat must be a full one.
    told: Option<Told>,
    /// Incremented when a membership ends, which invalidates its requests and commits.
    life: u32,
}

impl Modern {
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
            told: None,
            life: 0,
        })
    }

    /// Generates a member id in the format of Kafka's clients.
    pub(super) fn new_id(&mut self) -> String {
        Uuid(self.rng.random()).to_string()
    }

    /// Clears the state of a membership that has ended.
    pub(super) fn end(&mut self) {
        (self.target, self.told) = (None, None);
        self.ids.clear();
        self.life += 1;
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
    given_up: BTreeSet<TopicPartition>,
    added: BTreeSet<TopicPartition>,
    /// Whether the target has a topic id that is missing from the metadata.
    is_partial: bool,
}

impl Member {
    /// The number of the current membership. In the classic protocol, the generation.
    pub(super) fn life(&self) -> u32 {
        self.modern
            .as_ref()
            .map_or(u32::try_from(self.generation).unwrap_or(0), |modern| modern.life)
    }

    /// Whether there are changes to send to the coordinator. `is_settled` means that no commit is
    /// pending for a revoked partition.
    fn has_news(&self, is_settled: bool) -> bool {
        let Some(modern) = &self.modern else { return false };
        let Some(told) = &modern.told else { return is_settled };
        told.topics != self.topics || (is_settled && told.owned != modern.by_id(&self.owned))
    }

    /// Builds a heartbeat with the changes since the last one. It is a full heartbeat when joining,
    /// or if the last one failed.
    pub(super) fn beat(&mut self, is_settled: bool) -> ConsumerGroupHeartbeatRequest {
        let (joins, topics) = (!self.is_in(), self.topics.clone());
        let modern = self.modern.as_mut().expect("only such a member speaks so");
        let owned = modern.by_id(&self.owned);
        let before = modern.told.take().filter(|_| !joins);
        let is_full = before.is_none();
        let tells_topics = before.as_ref().is_none_or(|told| told.topics != topics);
        // A joining member must report an empty assignment, even if commits are pending for its
        // previous partitions.
        let tells_owned =
            joins || (is_settled && before.as_ref().is_none_or(|told| told.owned != owned));
        modern.told = match before {
            Some(before) if !tells_owned => Some(Told { topics, owned: before.owned }),
            Some(_) => Some(Told { topics, owned: owned.clone() }),
            None => tells_owned.then(|| Told { topics, owned: owned.clone() }),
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
            rack_id: modern.rack.clone().filter(|_| is_full),
            rebalance_timeout_ms: if is_full { poll_ms } else { -1 },
            subscribed_topic_names: tells_topics
                .then(|| self.topics.iter().map(ToString::to_string).collect()),
            subscribed_topic_regex: None,
            server_assignor: modern.assignor.clone().filter(|_| is_full),
            topic_partitions: tells_owned.then(|| listed(owned).collect()),
        };
        self.beating = true;
        if joins {
            self.phase = Phase::Joining;
        }
        request
    }

    /// Builds the heartbeat that leaves the group. A static member leaves temporarily, and keeps
    /// its partitions until its session expires.
    pub(super) fn farewell(&self) -> Option<ConsumerGroupHeartbeatRequest> {
        self.is_in().then(|| ConsumerGroupHeartbeatRequest {
            group_id: self.config.id.clone(),
            member_id: self.id.clone(),
            member_epoch: if self.config.instance.is_some() { LEAVE_FOR_A_WHILE } else { LEAVE },
            instance_id: self.config.instance.clone(),
            ..Default::default()
        })
    }

    /// Handles a leave request without a response. A dynamic member takes a new id, so that a
    /// delayed request cannot remove it after it rejoins.
    pub(super) fn left_unheard(&mut self) {
        if let Some(modern) = self.modern.as_mut().filter(|_| self.config.instance.is_none()) {
            probe!("member: it left without an answer, and comes back under a new id");
            self.id = modern.new_id();
        }
    }

    /// Handles the response to a heartbeat sent in `membership`, or `None` if it was lost.
    pub(super) fn heard(
        &mut self,
        now: Instant,
        pause: Instant,
        life: u32,
        response: Option<&ConsumerGroupHeartbeatResponse>,
    ) -> Verdict {
        let Some(modern) = self.modern.as_mut().filter(|modern| modern.life == life) else {
            return Verdict::Fine;
        };
        self.beating = false;
        let response = match response {
            Some(response) if response.error_code == ErrorCode::NONE => response,
            refused => {
                return self.spurned(
                    now,
                    pause,
                    refused.map_or(ErrorCode::NETWORK_EXCEPTION, |response| response.error_code),
                );
            }
        };
        self.failures = 0;
        if matches!(self.phase, Phase::Joining) {
            self.phase = Phase::Stable;
            // If the coordinator already knew the member, it may have treated the join's empty
            // assignment as stale. Report it again.
            modern.told = None;
        }
        self.generation = response.member_epoch;
        self.heartbeat_at = now.after(Duration::from_millis(
            u64::try_from(response.heartbeat_interval_ms).unwrap_or(0),
        ));
        if let Some(assignment) = &response.assignment {
            let parts =
                assignment.topic_partitions.iter().filter(|topic| !topic.partitions.is_empty());
            modern.target = Some(
                parts
                    .map(|topic| (topic.topic_id, topic.partitions.iter().copied().collect()))
                    .collect(),
            );
        }
        Verdict::Fine
    }

    fn spurned(&mut self, now: Instant, pause: Instant, error: ErrorCode) -> Verdict {
        self.failures += 1;
        self.heartbeat_at = pause;
        let was_in = self.is_in();
        if let Some(modern) = &mut self.modern {
            modern.told = None;
        }
        if matches!(self.phase, Phase::Joining) {
            self.phase = Phase::Unjoined { from: pause };
        }
        match error {
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => Verdict::Fine,
            // On a join, this error means that the group is of another type.
            ErrorCode::GROUP_ID_NOT_FOUND if !was_in => {
                self.end_membership();
                self.phase = Phase::Out;
                Verdict::Refused(error)
            }
            ErrorCode::FENCED_MEMBER_EPOCH
            | ErrorCode::UNKNOWN_MEMBER_ID
            | ErrorCode::GROUP_ID_NOT_FOUND => {
                probe!("member: fenced, it gives everything up and joins anew");
                self.end_membership();
                self.rejoin(if was_in { now } else { pause });
                Verdict::ThrownOut
            }
            _ if error.is_retriable() => Verdict::Lookup,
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
        if let Some(modern) = &mut self.modern {
            modern.end();
        }
    }

    /// Moves toward the target assignment, for the topics whose names are known.
    fn step(&mut self, name: impl Fn(Uuid) -> Option<Topic>) -> Option<Step> {
        let modern = self.modern.as_mut()?;
        let target = modern.target.as_ref()?;
        let known = |id: &Uuid| {
            modern.ids.iter().find(|(_, of)| *of == id).map(|(topic, _)| Topic::clone(topic))
        };
        let mut wanted: SortedMap<TopicPartition, Uuid> = SortedMap::new();
        let mut is_partial = false;
        for (id, indexes) in target {
            let Some(topic) = known(id).or_else(|| name(*id)) else {
                probe!("member: it is given partitions of a topic whose name it does not know");
                is_partial = true;
                continue;
            };
            wanted.extend(indexes.iter().map(|index| {
                (TopicPartition { topic: Topic::clone(&topic), partition: *index }, *id)
            }));
        }
        // A recreated topic is a different topic.
        let stays = |part: &TopicPartition| {
            wanted.get(part).is_some_and(|id| modern.ids.get(&part.topic) == Some(id))
        };
        let given_up: BTreeSet<TopicPartition> =
            self.owned.iter().filter(|part| !stays(part)).cloned().collect();
        let added = wanted
            .keys()
            .filter(|part| !self.owned.contains(part) || given_up.contains(part))
            .cloned()
            .collect();
        self.owned = wanted.keys().cloned().collect();
        modern.ids = wanted.into_iter().map(|(part, id)| (part.topic, id)).collect();
        if !is_partial {
            modern.target = None;
        }
        Some(Step { given_up, added, is_partial })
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
        let Some(Step { given_up, added, is_partial }) = group.member.step(|id| metadata.named(id))
        else {
            return;
        };
        if is_partial {
            self.cluster.invalidate();
        }
        if !given_up.is_empty() {
            self.commit_automatically(now);
        }
        self.drop_parts(given_up, |parts| Event::Revoked { parts });
        for part in &added {
            self.add_part(part.clone());
        }
        if !added.is_empty() {
            self.events.push_back(Event::Assigned { parts: added });
        }
    }

    /// Sends a heartbeat to join, to report changes, or when the interval has passed.
    pub(super) fn beat_modern(&mut self, now: Instant, peer: Peer) {
        let Some(group) = &self.group else { return };
        let (member, is_settled) = (&group.member, group.is_settled());
        let is_due = match member.phase {
            // The member cannot take on an assignment while the application is processing records.
            Phase::Unjoined { from } => from <= now && self.busy.is_none(),
            Phase::Stable => {
                !member.beating
                    && (member.heartbeat_at <= now
                        || (member.failures() == 0 && member.has_news(is_settled)))
            }
            Phase::Out
            | Phase::Joining
            | Phase::Leading { .. }
            | Phase::Syncing
            | Phase::Given { .. }
            | Phase::Leaving { .. } => false,
        };
        if !is_due {
            return;
        }
        let api = Versions::CONSUMER_GROUP_HEARTBEAT;
        if matches!(self.cluster.ready(now, peer, api), Some(Err(_))) {
            let Some(group) = &mut self.group else { return };
            let verdict = group.member.spurned(now, now, ErrorCode::UNSUPPORTED_VERSION);
            return self.judge(now, verdict);
        }
        let ask = Ask::Beat { life: member.life() };
        self.tell(now, peer, api, ask, Duration::ZERO, |group| {
            Request::ConsumerGroupHeartbeat(group.member.beat(is_settled))
        });
    }
}
