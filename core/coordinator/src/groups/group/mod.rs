//! A classic group: its members, generation and rebalance state. Source: Kafka's `ClassicGroup` and
//! KIP-62, 134, 345, 394, 814.
//!
//! Each call is passed the time and the random number generator, and returns responses and requests
//! to write the group in an `Outcome`. This module does no I/O and knows no wire messages, logs or
//! offsets.
//!
//! ```text
//!            first join             all joined, or timeout          the leader's sync
//!  Empty ───────────────► Preparing ─────────────────────► Completing ────────────► Stable
//!    ▲                    │  ▲                                  │                     │
//!    └────────────────────┘  └──────────────────────────────────┴─────────────────────┘
//!       no members left         a member joins, leaves or changes its protocols
//! ```
//!
//! Only `Empty` and `Stable` are written, so only they survive a restart. The states in between
//! assign no partitions: assignments are sent once the record of `Stable` is committed.

mod join;
mod leave;
mod member;
mod rebalance;
mod size;
mod sync;
#[cfg(test)]
mod tests;
mod timers;

pub(crate) use join::Join;
pub(crate) use member::{Member, Members};
pub use member::{MemberId, Protocol};
pub(crate) use sync::Sync;

use crate::groups::GroupConfig;
use bytes::Bytes;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::probe::IS_SIMULATED;
use klamm_protocol::request::Token;
use klamm_protocol::rng::Rng;
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::{guard, mutant, probe, required};
use std::collections::{BTreeMap, BTreeSet};
pub(super) use timers::Sessions;

/// The protocol type of Kafka's consumers. Other types are arbitrary strings, and their metadata is
/// opaque.
pub(crate) const CONSUMER: &str = "consumer";

/// The context of a call on a group.
pub(crate) struct Context<'a> {
    pub now: Now,
    pub config: &'a GroupConfig,
    /// Generates member ids.
    pub rng: &'a mut Rng,
    /// Filled by the call.
    pub out: &'a mut Outcome,
}

/// The effects of a call.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// The responses to send. Successful ones are held until the group's latest record is
    /// committed.
    pub responses: Vec<(Token, GroupResponse)>,
    /// Whether the group's current state must be written.
    pub store: bool,
}

/// The response to a request that may have waited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupResponse {
    Join(Result<JoinResult, JoinError>),
    Sync(Result<SyncResult, ErrorCode>),
}

/// The result of a successful join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JoinResult {
    pub member: MemberId,
    pub generation: i32,
    pub protocol_type: Option<String>,
    /// The selected protocol.
    pub protocol: Option<String>,
    /// The member that computes the assignment.
    pub leader: MemberId,
    /// Set if the leader must not assign, because it rejoined as a static member and nothing
    /// changed (KIP-814).
    pub skip_assignment: bool,
    /// All members, if this is the leader. Otherwise empty.
    pub members: Vec<JoinedMember>,
}

/// A member, as listed in the leader's join response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JoinedMember {
    pub id: MemberId,
    /// Its instance id, if it is static.
    pub instance: Option<String>,
    /// Its metadata for the selected protocol.
    pub metadata: Bytes,
}

/// A rejected join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JoinError {
    pub error: ErrorCode,
    /// The member id to rejoin with, or empty to rejoin without one.
    pub member: String,
}

/// A member's assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SyncResult {
    pub protocol_type: Option<String>,
    /// The selected protocol.
    pub protocol: Option<String>,
    /// Opaque to the coordinator.
    pub assignment: Bytes,
}

/// The state of a classic group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum State {
    /// No members. May hold offsets.
    Empty,
    /// Waiting for members to join.
    Preparing(Preparing),
    /// All members have joined. Waiting for the leader's assignment.
    Completing(Unsynced),
    /// The leader has sent the assignment.
    Stable(Unsynced),
}

impl State {
    /// The name that Kafka's tools print.
    #[must_use]
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Preparing(_) => "PreparingRebalance",
            Self::Completing(_) => "CompletingRebalance",
            Self::Stable(_) => "Stable",
        }
    }
}

/// The join phase of a rebalance.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Preparing {
    /// When the join completes without the missing members.
    until: Instant,
    /// Set in the first rebalance of an empty group, which waits for more members.
    initial: Option<InitialDelay>,
}

/// `group.initial.rebalance.delay.ms`, extended while members keep joining, up to the rebalance
/// timeout.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct InitialDelay {
    delay: std::time::Duration,
    remaining: std::time::Duration,
    /// Whether a member has joined since the delay began.
    has_new_member: bool,
}

/// The members that have joined this generation but not sent `SyncGroup` yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Unsynced {
    members: BTreeSet<MemberId>,
    /// When they are removed.
    until: Instant,
}

/// A group as stored in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Snapshot {
    /// Empty for a group that only stores offsets.
    pub protocol_type: String,
    /// The generation id.
    pub generation: i32,
    /// The selected protocol, if there are members.
    pub protocol: Option<String>,
    /// The leader's member id, if there are members.
    pub leader: Option<String>,
    /// The time of the last state change. `Timestamp::NONE` in old records.
    pub since: Timestamp,
    /// Sorted by id.
    pub members: Vec<SnapshotMember>,
}

/// A member as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SnapshotMember {
    /// Its member id.
    pub id: String,
    /// Its instance id, if it is static.
    pub instance: Option<String>,
    /// Its client id and host.
    pub client: crate::groups::Client,
    /// Its rebalance timeout.
    pub rebalance_ms: i32,
    /// Its session timeout.
    pub session_ms: i32,
    /// Its metadata for the selected protocol.
    pub subscription: Bytes,
    /// Its assignment from the leader.
    pub assignment: Bytes,
}

/// One classic group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Group {
    state: State,
    /// The time of the last state change.
    since: Timestamp,
    protocol_type: Option<String>,
    protocol: Option<String>,
    generation: i32,
    /// The member epochs from before a downgrade. They are accepted as generations until the next
    /// generation begins.
    previous_epochs: BTreeMap<String, i32>,
    leader: Option<MemberId>,
    members: Members,
    /// Member ids that were issued but not used to join yet (KIP-394).
    pending: BTreeSet<MemberId>,
    /// The topics that a group of consumers subscribes to. `None` if unknown.
    subscribed: Option<BTreeSet<String>>,
    sessions: Sessions,
}

impl Group {
    /// An empty group, as created by a first join or an offset commit without a member.
    #[must_use]
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            state: State::Empty,
            since: now,
            protocol_type: None,
            protocol: None,
            generation: 0,
            previous_epochs: BTreeMap::new(),
            leader: None,
            members: Members::default(),
            pending: BTreeSet::new(),
            subscribed: None,
            sessions: Sessions::default(),
        }
    }

    /// Restores a group from its record. `resume` starts the sessions.
    #[must_use]
    pub(crate) fn restore(snapshot: &Snapshot) -> Self {
        let mut group = Self::new(snapshot.since);
        group.protocol_type =
            (!snapshot.protocol_type.is_empty()).then(|| snapshot.protocol_type.clone());
        group.protocol.clone_from(&snapshot.protocol);
        group.generation = snapshot.generation;
        for member in &snapshot.members {
            let id = MemberId::new(&member.id);
            if group.members.get(&id.0).is_some()
                || member.instance.as_deref().is_some_and(|i| group.members.owner(i).is_some())
            {
                continue;
            }
            group.members.insert(id, Member::restore(member, snapshot.protocol.as_deref()));
        }
        group.leader = snapshot
            .leader
            .as_deref()
            .filter(|id| group.members.get(id).is_some())
            .map(MemberId::new);
        if !group.members.is_empty() {
            group.state = State::Stable(Unsynced::default());
        }
        group.subscribed = group.subscriptions();
        group
    }

    /// The group's record. Meaningful only in `Empty` and `Stable`.
    #[must_use]
    pub(crate) fn snapshot(&self) -> Snapshot {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        Snapshot {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.as_ref().map(ToString::to_string),
            since: self.since,
            members: self
                .members
                .iter()
                .map(|(id, member)| member.snapshot(id, protocol))
                .collect(),
        }
    }

    #[must_use]
    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// The generation, which each completed rebalance increments.
    #[must_use]
    pub(crate) fn generation(&self) -> i32 {
        self.generation
    }

    /// The protocol type. Empty if the group only stores offsets.
    #[must_use]
    pub(crate) fn protocol_type(&self) -> &str {
        self.protocol_type.as_deref().unwrap_or_default()
    }

    /// The protocol selected in the last rebalance.
    #[must_use]
    pub(crate) fn protocol(&self) -> &str {
        self.protocol.as_deref().unwrap_or_default()
    }

    #[must_use]
    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    /// Whether it has neither members nor pending member ids.
    #[must_use]
    pub(crate) fn is_idle(&self) -> bool {
        self.state == State::Empty && self.pending.is_empty()
    }

    /// Whether it subscribes to `topic`. A group of consumers whose subscriptions cannot be parsed
    /// counts as subscribed to every topic.
    #[must_use]
    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        self.subscribed
            .as_ref()
            .map_or_else(|| self.has_consumer_protocol(), |topics| topics.contains(topic))
    }

    /// The point from which offset retention is measured. `None` if the offsets cannot expire now.
    #[must_use]
    pub(crate) fn expiration_base(&self) -> Option<ExpirationBase> {
        mutant!(OffsetsExpireLive, return Some(ExpirationBase::CommitTime));
        if self.protocol_type.is_none() {
            return Some(ExpirationBase::CommitTime);
        }
        match self.state {
            State::Empty if required!(EmptiedExpires, self.since == Timestamp::NONE) => {
                Some(ExpirationBase::CommitTime)
            }
            State::Empty => Some(ExpirationBase::EmptySince(self.since)),
            State::Stable(_) if self.has_consumer_protocol() && self.subscribed.is_some() => {
                Some(ExpirationBase::CommitTime)
            }
            State::Preparing(_) | State::Completing(_) | State::Stable(_) => None,
        }
    }

    /// Whether its members are consumers, whose metadata can be parsed.
    #[must_use]
    pub(crate) fn has_consumer_protocol(&self) -> bool {
        self.protocol_type.as_deref() == Some(CONSUMER)
    }

    /// `NOT_COORDINATOR` responses for all waiting requests, for when the group is unloaded.
    #[must_use]
    pub(crate) fn waiting(&self) -> Vec<(Token, GroupResponse)> {
        let refuse = |member: &MemberId| JoinError {
            error: ErrorCode::NOT_COORDINATOR,
            member: member.to_string(),
        };
        let mut waiting = Vec::new();
        for (id, member) in self.members.iter() {
            waiting
                .extend(member.joining.map(|token| (token, GroupResponse::Join(Err(refuse(id))))));
            waiting.extend(
                member
                    .syncing
                    .map(|token| (token, GroupResponse::Sync(Err(ErrorCode::NOT_COORDINATOR)))),
            );
        }
        waiting
    }

    /// Checks the invariants that hold between calls. Those that scan all members run only in tests
    /// and simulations: groups can be large and heartbeats are frequent.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub(crate) fn check(&self) {
        let members = self.members.len();
        assert_eq!(self.leader.is_some(), members > 0, "a group with members has a leader");
        assert!(
            self.leader.as_ref().is_none_or(|id| self.members.get(&id.0).is_some()),
            "the leader is a member"
        );
        match &self.state {
            State::Empty => assert_eq!(members, 0, "an empty group has no members"),
            State::Preparing(_) => {}
            State::Completing(_) | State::Stable(_) => {
                assert!(members > 0, "a generation has members");
                assert_eq!(self.members.joining(), 0, "a completed join has no waiting requests");
            }
        }
        if cfg!(debug_assertions) || IS_SIMULATED {
            self.check_members();
        }
    }

    fn check_members(&self) {
        assert_eq!(
            self.members.iter().filter(|(_, m)| m.joining.is_some()).count(),
            self.members.joining(),
            "joins are counted"
        );
        assert!(
            self.pending.iter().all(|id| self.members.get(&id.0).is_none()),
            "a member is not pending"
        );
        let syncing = self.members.iter().any(|(_, m)| m.syncing.is_some());
        assert!(
            !syncing || matches!(self.state, State::Completing(_)),
            "syncs wait only in CompletingRebalance"
        );
        if let State::Completing(unsynced) | State::Stable(unsynced) = &self.state {
            assert!(
                unsynced.members.iter().all(|id| self.members.get(&id.0).is_some()),
                "every unsynced id is a member"
            );
        }
    }

    fn is_leader(&self, member: &str) -> bool {
        self.leader.as_ref().is_some_and(|id| &*id.0 == member)
    }

    fn enter(&mut self, state: State, now: Now) {
        self.state = state;
        self.since = now.wall;
    }

    /// Checks that `member` exists, and owns `instance` if one is given (KIP-345).
    ///
    /// # Errors
    /// `UnknownMemberId`, or `FencedInstanceId` if another member owns the instance id.
    pub(crate) fn validate_member(
        &self,
        member: &str,
        instance: Option<&str>,
    ) -> Result<(), ErrorCode> {
        if let Some(instance) = instance {
            let owner = self.members.owner(instance).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
            if &*owner.0 != member {
                probe!("a static member was fenced by its successor");
                return Err(ErrorCode::FENCED_INSTANCE_ID);
            }
        }
        self.members.get(member).map(|_| ()).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)
    }

    /// Checks whether this member may commit offsets in this generation.
    ///
    /// # Errors
    /// `UnknownMemberId`, `FencedInstanceId`, `IllegalGeneration`, or `RebalanceInProgress` between
    /// join and sync.
    pub(crate) fn validate_commit(
        &self,
        member: &str,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<(), ErrorCode> {
        if generation < 0 && self.state == State::Empty {
            return Ok(());
        }
        if generation < 0 && member.is_empty() && instance.is_none() {
            // Admin tools and consumers without group management may commit only when they cannot
            // overwrite a member's progress.
            return Err(ErrorCode::UNKNOWN_MEMBER_ID);
        }
        self.validate_member(member, instance)?;
        if guard!(StaleGenerationCommit, !self.is_current(member, generation)) {
            probe!("a commit with an illegal generation was rejected");
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        match self.state {
            // The member knows the new generation but has no assignment in it yet.
            State::Completing(_) => Err(ErrorCode::REBALANCE_IN_PROGRESS),
            State::Empty | State::Preparing(_) | State::Stable(_) => Ok(()),
        }
    }

    /// Whether `generation` is valid for this member.
    fn is_current(&self, member: &str, generation: i32) -> bool {
        generation == self.generation || self.previous_epochs.get(member) == Some(&generation)
    }

    /// Parses the members' subscriptions, if they are consumers and a protocol is selected.
    fn subscriptions(&self) -> Option<BTreeSet<String>> {
        if !self.has_consumer_protocol() {
            return None;
        }
        if self.members.is_empty() {
            return Some(BTreeSet::new());
        }
        let protocol = self.protocol.as_deref()?;
        let mut topics = BTreeSet::new();
        for (_, member) in self.members.iter() {
            topics.extend(member::subscribed_topics(&member.metadata(protocol))?);
        }
        Some(topics)
    }
}

/// The point from which an offset's retention is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpirationBase {
    /// Each offset's own commit.
    CommitTime,
    /// The time at which the group became empty.
    EmptySince(Timestamp),
}
