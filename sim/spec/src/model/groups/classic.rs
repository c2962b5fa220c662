//! The state machine of a classic group.
//!
//! JoinGroup and SyncGroup change the group on arrival, and their responses can become due through
//! later requests. The broker chooses member ids, the successor of a leader, and one of the
//! protocols with the most votes. The model learns these from the responses.

use super::most_voted;
use crate::model::rule::{check, one_of};
use bytes::Bytes;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use klamm_protocol::wire::api::leave_group::MemberIdentity;
use klamm_protocol::wire::api::sync_group::SyncGroupRequest;
use klamm_protocol::wire::records::consumer::ConsumerProtocolSubscription;
use std::collections::{BTreeMap, BTreeSet};

/// The protocol type whose metadata the coordinator understands.
pub(crate) const CONSUMER: &str = "consumer";

/// The responses that are due, by call id.
pub(crate) type Replies = BTreeMap<u64, Reply>;

#[derive(Clone, Debug)]
pub(crate) enum Reply {
    /// An error, and the member id that a JoinGroup response has with it.
    Refused(ErrorCode, String),
    MemberIdRequired,
    Joined,
    /// A static member has returned without a rebalance.
    Returned {
        former_leader: String,
    },
    Assigned(Bytes),
}

/// The variants have the names that responses show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Empty,
    PreparingRebalance,
    CompletingRebalance,
    Stable,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ClassicGroup {
    pub state: State,
    pub generation: i32,
    pub protocol_type: String,
    pub protocol: String,
    pub members: Vec<Member>,
    /// The ids that were issued with `MEMBER_ID_REQUIRED` and have not joined. A rebalance waits
    /// for them.
    pub pending: Vec<String>,
    /// Every member id that the broker has issued.
    pub issued: Vec<String>,
    /// The topics that the members subscribed to when the generation began, if all their metadata
    /// is valid.
    subscribed: Option<BTreeSet<String>>,
    /// The group as its last record has it.
    stored: Option<Box<ClassicGroup>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    /// Empty until a response has shown it.
    pub id: String,
    pub instance: Option<String>,
    pub protocols: Vec<JoinGroupRequestProtocol>,
    pub assignment: Bytes,
    pub is_leader: bool,
    /// The call id of its JoinGroup or SyncGroup that waits for other members.
    pub waiting: Option<u64>,
    pub(super) last_join: u64,
}

impl Member {
    pub(super) fn metadata(&self, protocol: &str) -> Option<Bytes> {
        self.protocols.iter().find(|it| it.name == protocol).map(|it| it.metadata.clone())
    }

    fn respond(&mut self, reply: Reply, replies: &mut Replies) {
        if let Some(call) = self.waiting.take() {
            replies.insert(call, reply);
        }
    }
}

impl ClassicGroup {
    pub(super) fn starting_at(generation: i32) -> Self {
        let mut group = Self { generation, ..Self::default() };
        group.store();
        group
    }

    /// The coordinator writes a group when it is empty or stable, without pending members and with
    /// only the selected protocol.
    pub(super) fn store(&mut self) {
        let mut record = Self { pending: Vec::new(), stored: None, ..self.clone() };
        for member in &mut record.members {
            member.protocols.retain(|it| it.name == self.protocol);
            member.waiting = None;
        }
        record.read_subscriptions();
        self.stored = Some(Box::new(record));
    }

    pub(super) fn reload(&mut self) {
        *self = Self {
            issued: self.issued.clone(),
            stored: self.stored.clone(),
            ..*self.stored.clone().unwrap_or_default()
        };
    }

    /// Returns the reply, unless it depends on a rebalance.
    pub(super) fn join(
        &mut self,
        request: &JoinGroupRequest,
        version: i16,
        call: u64,
        replies: &mut Replies,
    ) -> Result<Option<Reply>, ErrorCode> {
        let has_type = if self.state == State::Empty {
            !request.protocol_type.is_empty()
        } else {
            request.protocol_type == self.protocol_type
        };
        check(
            has_type && request.protocols.iter().any(|it| self.all_support(&it.name)),
            ErrorCode::INCONSISTENT_GROUP_PROTOCOL,
        )?;
        let id = &request.member_id;
        let instance = &request.group_instance_id;
        let index = match self.static_member(instance) {
            Some(index) if id.is_empty() => {
                let former_leader = self.leader();
                let member = &mut self.members[index];
                let former_id = std::mem::take(&mut member.id);
                member.respond(Reply::Refused(ErrorCode::FENCED_INSTANCE_ID, former_id), replies);
                (member.protocols, member.last_join) = (request.protocols.clone(), call);
                if self.state == State::Stable
                    && self.preferred_protocols().contains(&self.protocol)
                {
                    return Ok(Some(Reply::Returned { former_leader }));
                }
                index
            }
            None if id.is_empty() && instance.is_none() && version >= 4 => {
                return Ok(Some(Reply::MemberIdRequired));
            }
            _ if id.is_empty() || self.pending.contains(id) => {
                self.pending.retain(|it| it != id);
                self.protocol_type = request.protocol_type.clone();
                let is_leader = self.members.is_empty();
                self.members.push(Member {
                    id: id.clone(),
                    instance: instance.clone(),
                    is_leader,
                    ..Member::default()
                });
                self.members.len() - 1
            }
            _ => {
                let index = self.find(id, instance)?;
                let member = &mut self.members[index];
                let keeps_generation = self.state == State::CompletingRebalance
                    || (self.state == State::Stable && !member.is_leader);
                if keeps_generation && member.protocols == request.protocols {
                    member.last_join = call;
                    return Ok(Some(Reply::Joined));
                }
                index
            }
        };
        let is_first = self.state == State::Empty;
        self.prepare_rebalance(replies);
        let member = &mut self.members[index];
        (member.protocols, member.waiting, member.last_join) =
            (request.protocols.clone(), Some(call), call);
        // The first rebalance ends after the initial delay, whether or not members are pending.
        if is_first || self.have_all_joined() {
            self.next_generation(replies);
        }
        Ok(None)
    }

    pub(super) fn sync(
        &mut self,
        request: &SyncGroupRequest,
        call: u64,
        replies: &mut Replies,
    ) -> Result<(), ErrorCode> {
        let index = self.find_current(
            &request.member_id,
            &request.group_instance_id,
            request.generation_id,
        )?;
        let is_consistent =
            request.protocol_type.as_ref().is_none_or(|it| *it == self.protocol_type)
                && request.protocol_name.as_ref().is_none_or(|it| *it == self.protocol);
        check(is_consistent, ErrorCode::INCONSISTENT_GROUP_PROTOCOL)?;
        check(self.state != State::PreparingRebalance, ErrorCode::REBALANCE_IN_PROGRESS)?;
        self.members[index].waiting = Some(call);
        if self.state == State::CompletingRebalance && self.members[index].is_leader {
            self.state = State::Stable;
            for member in &mut self.members {
                let given = request.assignments.iter().rfind(|it| it.member_id == member.id);
                member.assignment = given.map(|it| it.assignment.clone()).unwrap_or_default();
            }
            self.store();
        }
        if self.state == State::Stable {
            for member in &mut self.members {
                member.respond(Reply::Assigned(member.assignment.clone()), replies);
            }
        }
        Ok(())
    }

    /// Removes members that leave or have expired.
    pub(crate) fn leave(
        &mut self,
        members: &[MemberIdentity],
        replies: &mut Replies,
    ) -> Vec<ErrorCode> {
        let errors: Vec<_> = members
            .iter()
            .map(|it| super::code(&self.remove(&it.member_id, &it.group_instance_id, replies)))
            .collect();
        if errors.contains(&ErrorCode::NONE) && self.state != State::Empty {
            self.prepare_rebalance(replies);
            if self.have_all_joined() {
                self.next_generation(replies);
            }
        }
        errors
    }

    /// The index of a member that is in the current generation.
    pub(super) fn find_current(
        &self,
        id: &str,
        instance: &Option<String>,
        generation: i32,
    ) -> Result<usize, ErrorCode> {
        let index = self.find(id, instance)?;
        check(generation == self.generation, ErrorCode::ILLEGAL_GENERATION).map(|()| index)
    }

    pub(super) fn leader(&self) -> String {
        self.members.iter().find(|it| it.is_leader).map(|it| it.id.clone()).unwrap_or_default()
    }

    /// Each member votes for the first of its protocols that all members support.
    pub(super) fn preferred_protocols(&self) -> Vec<String> {
        let votes = self.members.iter().filter_map(|member| {
            member.protocols.iter().map(|it| &it.name).find(|it| self.all_support(it))
        });
        most_voted(&votes.collect::<Vec<_>>())
    }

    /// Adopts the broker's choices for a new generation, as far as they are allowed.
    pub(super) fn learn_generation(&mut self, leader: &str, protocol: &String) {
        if !self.members.iter().any(|it| it.is_leader) {
            let index = self.members.iter().position(|it| it.id == leader).unwrap_or(0);
            self.members[index].is_leader = true;
        }
        if self.protocol.is_empty() {
            self.protocol = one_of(protocol, &self.preferred_protocols());
            self.read_subscriptions();
        }
    }

    pub(super) fn read_subscriptions(&mut self) {
        self.subscribed = self.members.iter().try_fold(BTreeSet::new(), |mut topics, member| {
            topics.extend(
                ConsumerProtocolSubscription::decode(member.metadata(&self.protocol)?).ok()?.topics,
            );
            Some(topics)
        });
    }

    pub(super) fn subscribes_to(&self, topic: &str) -> bool {
        self.state != State::Empty && self.subscribed.as_ref().is_none_or(|it| it.contains(topic))
    }

    fn remove(
        &mut self,
        id: &str,
        instance: &Option<String>,
        replies: &mut Replies,
    ) -> Result<(), ErrorCode> {
        if let Some(index) = self.pending.iter().position(|it| it == id) {
            self.pending.remove(index);
            return Ok(());
        }
        let index = if id.is_empty() {
            self.static_member(instance).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)
        } else {
            self.find(id, instance)
        }?;
        self.members
            .remove(index)
            .respond(Reply::Refused(ErrorCode::UNKNOWN_MEMBER_ID, String::new()), replies);
        Ok(())
    }

    fn prepare_rebalance(&mut self, replies: &mut Replies) {
        if self.state == State::CompletingRebalance {
            for member in &mut self.members {
                member.assignment = Bytes::new();
                member.respond(
                    Reply::Refused(ErrorCode::REBALANCE_IN_PROGRESS, String::new()),
                    replies,
                );
            }
        }
        self.state = State::PreparingRebalance;
    }

    pub(super) fn next_generation(&mut self, replies: &mut Replies) {
        self.generation += 1;
        self.protocol.clear();
        self.state =
            if self.members.is_empty() { State::Empty } else { State::CompletingRebalance };
        self.members.iter_mut().for_each(|it| it.respond(Reply::Joined, replies));
        if self.state == State::Empty {
            self.store();
        }
    }

    fn have_all_joined(&self) -> bool {
        self.pending.is_empty() && self.members.iter().all(|it| it.waiting.is_some())
    }

    fn all_support(&self, protocol: &str) -> bool {
        self.members.iter().all(|it| it.metadata(protocol).is_some())
    }

    fn static_member(&self, instance: &Option<String>) -> Option<usize> {
        self.members.iter().position(|it| instance.is_some() && it.instance == *instance)
    }

    fn find(&self, id: &str, instance: &Option<String>) -> Result<usize, ErrorCode> {
        let found = if instance.is_some() {
            self.static_member(instance)
        } else {
            self.members.iter().position(|it| it.id == id)
        };
        let index = found.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        check(self.members[index].id == id, ErrorCode::FENCED_INSTANCE_ID).map(|()| index)
    }
}
