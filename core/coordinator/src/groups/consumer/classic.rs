//! Members of a consumer group that still use the classic protocol (KIP-848, online migration).
//! Source: Kafka's `classicGroup…ToConsumerGroup`.
//!
//! The generation is the member epoch. `JoinGroup` acts as a consumer protocol heartbeat,
//! `SyncGroup` returns the assignment, and `Heartbeat` asks the member to rejoin when it can take
//! its next reconciliation step. The wire messages are converted elsewhere.

use super::heartbeat::{Heartbeat, ResolvedMember};
use super::member::{Classic, Member, MemberState, PartitionSet, parts};
use super::{ApiError, Group};
use crate::groups::group::{CONSUMER, MemberId};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::probe;
use klamm_protocol::time::Instant;
use std::time::Duration;

/// The fields that identify the member in a classic protocol request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberIdentity<'a> {
    /// Its member id.
    pub member: &'a str,
    /// Its instance id, if it is static.
    pub instance: Option<&'a str>,
    /// Its generation.
    pub generation: i32,
}

/// The protocol type and name of a `SyncGroup` request, if it has them.
pub(crate) type SyncProtocol<'a> = (Option<&'a str>, Option<&'a str>);

impl Group {
    /// Whether the group has members and all of them use the classic protocol.
    #[must_use]
    pub(crate) fn is_all_classic(&self) -> bool {
        !self.members.is_empty()
            && self.members.values().all(|member| member.subscription.classic.is_some())
    }

    /// Resolves the member of a classic join. A static member that joins without a member id
    /// immediately replaces its previous incarnation (KIP-345).
    pub(super) fn resolve_classic_member(
        &self,
        heartbeat: &Heartbeat,
    ) -> Result<ResolvedMember, ApiError> {
        let resolved =
            |member: Member| Ok(ResolvedMember { member, replaces: None, changes: Vec::new() });
        let known = || self.members.get(&heartbeat.member).cloned().unwrap_or_default();
        let Some(instance) = heartbeat.instance.as_deref() else { return resolved(known()) };
        let Some((owner, existing)) =
            self.static_members.get(instance).and_then(|id| self.members.get_key_value(id))
        else {
            return if heartbeat.epoch == 0 {
                resolved(known())
            } else {
                Err(ApiError::new(
                    ErrorCode::UNKNOWN_MEMBER_ID,
                    format!("Instance id {instance} is unknown."),
                ))
            };
        };
        if *owner == heartbeat.member {
            return resolved(existing.clone());
        }
        if heartbeat.epoch != 0 {
            self.validate_instance(owner, &heartbeat.member, instance)?;
        }
        Ok(self.replace(owner, existing, &heartbeat.member))
    }

    /// Whether `classic` has a protocol that all other classic members support, so that they could
    /// continue as a classic group.
    #[must_use]
    pub(crate) fn has_protocol_for(&self, id: &MemberId, classic: &Classic) -> bool {
        let others = || {
            self.members
                .iter()
                .filter(|(other, _)| *other != id)
                .filter_map(|(_, member)| member.subscription.classic.as_ref())
        };
        classic.protocols.iter().any(|protocol| {
            others().all(|other| other.protocols.iter().any(|known| known.name == protocol.name))
        })
    }

    /// Handles a completed join. The member must now sync within its rebalance timeout.
    pub(crate) fn classic_joined(&mut self, id: &MemberId, now: Instant) {
        self.extend_session(id, now, Duration::ZERO);
        self.begin_revocation(id, now);
    }

    /// Returns a classic member's assignment.
    ///
    /// # Errors
    /// `RebalanceInProgress` if it can advance to a newer epoch, or `InconsistentGroupProtocol` if
    /// the protocol differs from that of its join response. Any other error means that it is not a
    /// current member.
    pub(crate) fn classic_sync(
        &mut self,
        identity: MemberIdentity<'_>,
        (kind, name): SyncProtocol<'_>,
        now: Instant,
    ) -> Result<PartitionSet, ErrorCode> {
        let (id, member) = self.classic_member(identity)?;
        let selected =
            member.subscription.classic.as_ref().and_then(|classic| classic.protocols.first());
        if kind.is_some_and(|kind| kind != CONSUMER)
            || name.is_some_and(|name| selected.is_none_or(|selected| selected.name != name))
        {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        let assigned = parts(&member.current.assigned);
        let state = member.current.state;
        let epoch = member.current.epoch;
        self.extend_session(&id, now, Duration::ZERO);
        if epoch < self.epoch.epoch && state != MemberState::Unrevoked {
            self.request_rejoin(&id, now);
            return Err(ErrorCode::REBALANCE_IN_PROGRESS);
        }
        self.revocations.cancel(&id.0);
        Ok(assigned)
    }

    /// Handles a classic heartbeat.
    ///
    /// # Errors
    /// `RebalanceInProgress` asks the member to rejoin.
    pub(crate) fn classic_heartbeat(
        &mut self,
        identity: MemberIdentity<'_>,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        let (id, member) = self.classic_member(identity)?;
        let is_behind = member.current.epoch < self.epoch.epoch;
        let has_next = match member.current.state {
            MemberState::Unrevoked | MemberState::Unknown => true,
            MemberState::Unreleased => !self.waits_for_others(&id),
            MemberState::Stable => false,
        };
        self.extend_session(&id, now, Duration::ZERO);
        if !is_behind && !has_next {
            return Ok(());
        }
        probe!("a classic member of a consumer group must rejoin");
        self.request_rejoin(&id, now);
        Err(ErrorCode::REBALANCE_IN_PROGRESS)
    }

    /// Starts the member's rebalance timeout the first time that it is asked to rejoin.
    fn request_rejoin(&mut self, id: &MemberId, now: Instant) {
        if !self.revocations.has(&id.0) {
            self.begin_revocation(id, now);
        }
    }

    /// Whether another member still owns a partition of its target.
    fn waits_for_others(&self, id: &MemberId) -> bool {
        let (Some(target), Some(member)) = (self.targets.get(id), self.members.get(id)) else {
            return false;
        };
        let mut missing =
            target.iter().flat_map(|(topic, indexes)| indexes.iter().map(|index| (*topic, *index)));
        missing.any(|(topic, index)| {
            member.current.assigned_epoch(topic, index).is_none()
                && !self.owners.is_free(topic, index)
        })
    }

    /// Looks up the classic member that sent a request, and checks its generation.
    fn classic_member(
        &self,
        identity: MemberIdentity<'_>,
    ) -> Result<(MemberId, &Member), ErrorCode> {
        let id = self.classic_id(identity.member, identity.instance)?;
        let member = &self.members[&id];
        if member.current.epoch == identity.generation {
            Ok((id, member))
        } else {
            Err(ErrorCode::ILLEGAL_GENERATION)
        }
    }

    /// Looks up a classic member by member id or instance id.
    ///
    /// # Errors
    /// `UnknownMemberId`, or `FencedInstanceId` if another member owns the instance id.
    pub(crate) fn classic_id(
        &self,
        member: &str,
        instance: Option<&str>,
    ) -> Result<MemberId, ErrorCode> {
        let id = self.id_of(member, instance)?;
        if self.members[&id].subscription.classic.is_some() {
            Ok(id)
        } else {
            Err(ErrorCode::UNKNOWN_MEMBER_ID)
        }
    }

    /// Looks up a member of either protocol by member id or instance id.
    ///
    /// # Errors
    /// `UnknownMemberId`, or `FencedInstanceId` if another member owns the instance id.
    pub(crate) fn id_of(
        &self,
        member: &str,
        instance: Option<&str>,
    ) -> Result<MemberId, ErrorCode> {
        let id = match instance.map(|instance| self.static_members.get(instance)) {
            Some(None) => return Err(ErrorCode::UNKNOWN_MEMBER_ID),
            Some(Some(owner)) if !member.is_empty() && *owner.0 != *member => {
                return Err(ErrorCode::FENCED_INSTANCE_ID);
            }
            Some(Some(owner)) => owner.clone(),
            None => MemberId::new(member),
        };
        if self.members.contains_key(&id) { Ok(id) } else { Err(ErrorCode::UNKNOWN_MEMBER_ID) }
    }
}
