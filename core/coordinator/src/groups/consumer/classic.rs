//! Members of a consumer group that speak the classic protocol still (KIP-848, online migration).
//! Source: Kafka's `classicGroup…ToConsumerGroup`.
//!
//! A generation is the member's epoch, `JoinGroup` says what a heartbeat of the newer protocol
//! says, `SyncGroup` tells it what it may read, and a heartbeat sends it to join again where there
//! is a next step for it. Never translates a request.

use super::heartbeat::{Beat, Subject};
use super::member::{Classic, Member, Parts, Progress, parts};
use super::{Group, Refused};
use crate::groups::group::{CONSUMER, MemberId};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::probe;
use klamm_protocol::time::Instant;
use std::time::Duration;

/// Who speaks, as every request of the classic protocol says it.
#[derive(Clone, Copy, Debug)]
pub struct Speaker<'a> {
    /// Its member id.
    pub member: &'a str,
    /// Its instance id, if it is static.
    pub instance: Option<&'a str>,
    /// Its generation.
    pub generation: i32,
}

/// Type and name of the protocol that a `SyncGroup` speaks of, where it says so.
pub type Spoken<'a> = (Option<&'a str>, Option<&'a str>);

impl Group {
    /// Whether nobody speaks the newer protocol any more.
    #[must_use]
    pub(crate) fn is_all_classic(&self) -> bool {
        !self.members.is_empty()
            && self.members.values().all(|member| member.subscription.classic.is_some())
    }

    /// Who joins by the classic protocol. A static member that comes without an id takes the place
    /// of its former self at once (KIP-345).
    pub(super) fn classic_subject(&self, beat: &Beat) -> Result<Subject, Refused> {
        let plain = |member: Member| Ok(Subject { member, replaces: None, changes: Vec::new() });
        let known = || self.members.get(&beat.member).cloned().unwrap_or_default();
        let Some(instance) = beat.instance.as_deref() else { return plain(known()) };
        let Some((holder, held)) =
            self.statics.get(instance).and_then(|id| self.members.get_key_value(id))
        else {
            return if beat.epoch == 0 {
                plain(known())
            } else {
                Err(Refused::new(
                    ErrorCode::UNKNOWN_MEMBER_ID,
                    format!("Instance id {instance} is unknown."),
                ))
            };
        };
        if *holder == beat.member {
            return plain(held.clone());
        }
        if beat.epoch != 0 {
            self.validate_instance(holder, &beat.member, instance)?;
        }
        Ok(self.replace(holder, held, &beat.member))
    }

    /// Whether all classic members, this one as it is now, know a protocol: so that they can go on
    /// by themselves.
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

    /// It has joined, and must ask for its assignment in time.
    pub(crate) fn classic_joined(&mut self, id: &MemberId, now: Instant) {
        self.extend_session(id, now, Duration::ZERO);
        self.begin_revocation(id, now);
    }

    /// What it may read.
    ///
    /// # Errors
    /// `RebalanceInProgress` where there is a newer epoch that it can go on to,
    /// `InconsistentGroupProtocol` where it was not told of that protocol when it joined; all
    /// others say that it is no such member.
    pub(crate) fn classic_sync(
        &mut self,
        speaker: Speaker<'_>,
        (kind, name): Spoken<'_>,
        now: Instant,
    ) -> Result<Parts, ErrorCode> {
        let (id, member) = self.classic_member(speaker)?;
        let told =
            member.subscription.classic.as_ref().and_then(|classic| classic.protocols.first());
        if kind.is_some_and(|kind| kind != CONSUMER)
            || name.is_some_and(|name| told.is_none_or(|told| told.name != name))
        {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        let (assigned, progress, epoch) =
            (parts(&member.current.assigned), member.current.progress, member.current.epoch);
        self.extend_session(&id, now, Duration::ZERO);
        if epoch < self.epoch.epoch && progress != Progress::Unrevoked {
            self.send_to_join(&id, now);
            return Err(ErrorCode::REBALANCE_IN_PROGRESS);
        }
        self.revocations.cancel(&id.0);
        Ok(assigned)
    }

    /// A sign of life.
    ///
    /// # Errors
    /// `RebalanceInProgress` asks it to join again.
    pub(crate) fn classic_beat(
        &mut self,
        speaker: Speaker<'_>,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        let (id, member) = self.classic_member(speaker)?;
        let is_behind = member.current.epoch < self.epoch.epoch;
        let has_next = match member.current.progress {
            Progress::Unrevoked | Progress::Unknown => true,
            Progress::Unreleased => !self.waits_for_others(&id),
            Progress::Stable => false,
        };
        self.extend_session(&id, now, Duration::ZERO);
        if !is_behind && !has_next {
            return Ok(());
        }
        probe!("a classic member of a consumer group was sent to join again");
        self.send_to_join(&id, now);
        Err(ErrorCode::REBALANCE_IN_PROGRESS)
    }

    /// From the first time that it is told on it has its time to join again.
    fn send_to_join(&mut self, id: &MemberId, now: Instant) {
        if !self.revocations.has(&id.0) {
            self.begin_revocation(id, now);
        }
    }

    /// Whether something of its target is held by another one.
    fn waits_for_others(&self, id: &MemberId) -> bool {
        let (Some(target), Some(member)) = (self.targets.get(id), self.members.get(id)) else {
            return false;
        };
        let mut missing =
            target.iter().flat_map(|(topic, indexes)| indexes.iter().map(|index| (*topic, *index)));
        missing.any(|(topic, index)| {
            member.current.given(topic, index).is_none() && !self.holders.is_free(topic, index)
        })
    }

    /// The classic member of its epoch that speaks.
    fn classic_member(&self, speaker: Speaker<'_>) -> Result<(MemberId, &Member), ErrorCode> {
        let id = self.classic_id(speaker.member, speaker.instance)?;
        let member = &self.members[&id];
        if member.current.epoch == speaker.generation {
            Ok((id, member))
        } else {
            Err(ErrorCode::ILLEGAL_GENERATION)
        }
    }

    /// The classic member of that id, or instance.
    ///
    /// # Errors
    /// `UnknownMemberId`, or `FencedInstanceId` where another holds the instance.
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

    /// The member of that id, or instance, whichever protocol it speaks.
    ///
    /// # Errors
    /// As above.
    pub fn id_of(&self, member: &str, instance: Option<&str>) -> Result<MemberId, ErrorCode> {
        let id = match instance.map(|instance| self.statics.get(instance)) {
            Some(None) => return Err(ErrorCode::UNKNOWN_MEMBER_ID),
            Some(Some(holder)) if !member.is_empty() && *holder.0 != *member => {
                return Err(ErrorCode::FENCED_INSTANCE_ID);
            }
            Some(Some(holder)) => holder.clone(),
            None => MemberId::new(member),
        };
        if self.members.contains_key(&id) { Ok(id) } else { Err(ErrorCode::UNKNOWN_MEMBER_ID) }
    }
}
