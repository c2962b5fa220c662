//! Plans a consumer group heartbeat: the join, subscription updates, and the member's next step
//! towards its target.

use super::assign::metadata_hash;
use super::member::{
    Classic, Current, Member, MemberState, PartitionSet, STATIC_LEAVE_EPOCH, Subscription,
    is_within, parts,
};
use super::reconcile::{MustRejoin, Target, reconcile, revoke_unsubscribed};
use super::subscriptions::{subscribed_topics, subscription_key, validate};
use super::{ApiError, Change, Context, Epoch, Group, preferred};
use crate::groups::Client;
use crate::groups::group::MemberId;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::{guard, mutant, probe};
use std::collections::BTreeSet;
use std::time::Duration;

/// A heartbeat. A field that is `None` has not changed since the previous one.
#[derive(Clone, Debug)]
pub(crate) struct Heartbeat {
    pub member: MemberId,
    /// The member's epoch, or 0 to join.
    pub epoch: i32,
    /// Its instance id, if it is static.
    pub instance: Option<String>,
    /// Its rack id.
    pub rack: Option<String>,
    /// The rebalance timeout: how long it may take to revoke partitions.
    pub rebalance_ms: Option<i32>,
    /// The subscribed topic names.
    pub topics: Option<BTreeSet<String>>,
    /// The subscribed regular expression. An empty one removes it.
    pub regex: Option<String>,
    /// Its preferred assignor.
    pub assignor: Option<String>,
    /// The partitions that it owns.
    pub owned: Option<PartitionSet>,
    pub client: Client,
    /// Set for a `JoinGroup` request. `epoch` then only indicates whether the sender has a member
    /// id: it is 0 if not.
    pub classic: Option<Classic>,
}

/// The result of a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HeartbeatResult {
    pub member: MemberId,
    /// The member's new epoch.
    pub epoch: i32,
    /// Its assignment, if the response must include it.
    pub assignment: Option<PartitionSet>,
    /// Whether the member has yet to acknowledge its assignment.
    pub is_unacknowledged: bool,
}

/// The member that sent a heartbeat, in its state before the heartbeat.
pub(in crate::groups) struct ResolvedMember {
    pub(in crate::groups) member: Member,
    /// The previous id of the static member that it replaces.
    pub(in crate::groups) replaces: Option<MemberId>,
    /// The records of that replacement.
    pub(in crate::groups) changes: Vec<Change>,
}

impl Heartbeat {
    /// Whether all fields are set, as after a join or when the sender does not know which of its
    /// heartbeats arrived.
    fn is_full(&self) -> bool {
        self.epoch == 0
            || (self.rebalance_ms.is_some()
                && (self.topics.is_some() || self.regex.is_some())
                && self.owned.is_some())
    }

    pub(in crate::groups) fn update(&self, before: &Subscription) -> Subscription {
        Subscription {
            instance: self.instance.clone().or_else(|| before.instance.clone()),
            rack: self.rack.clone().or_else(|| before.rack.clone()),
            client: self.client.clone(),
            topics: self.topics.clone().unwrap_or_else(|| before.topics.clone()),
            regex: self
                .regex
                .clone()
                .or_else(|| before.regex.clone())
                .filter(|regex| !regex.is_empty()),
            rebalance_ms: self.rebalance_ms.unwrap_or(before.rebalance_ms),
            assignor: self.assignor.clone().or_else(|| before.assignor.clone()),
            classic: self.classic.clone(),
        }
    }
}

impl Group {
    /// Requires the next heartbeat to repeat the subscription after a rejoin has changed it. A
    /// delayed join cannot be distinguished from a new one, and members otherwise send their
    /// subscription only when it changes or after an error.
    ///
    /// # Errors
    /// `NotCoordinator` if the heartbeat lacks the subscription. The member then keeps its
    /// partitions, rediscovers the coordinator and sends a full heartbeat.
    pub(crate) fn confirm_subscription(&mut self, heartbeat: &Heartbeat) -> Result<(), ApiError> {
        if heartbeat.epoch == 0 {
            let changes = |known: &Member| {
                subscription_key(&heartbeat.update(&known.subscription))
                    != subscription_key(&known.subscription)
            };
            if self.members.get(&heartbeat.member).is_some_and(changes) {
                self.unconfirmed_subscriptions.insert(heartbeat.member.clone());
            }
        } else if heartbeat.topics.is_some() || heartbeat.regex.is_some() {
            self.unconfirmed_subscriptions.remove(&heartbeat.member);
        } else if self.unconfirmed_subscriptions.contains(&heartbeat.member) {
            probe!("a consumer must confirm the subscription of its rejoin");
            return Err(ApiError::new(
                ErrorCode::NOT_COORDINATOR,
                "The member must send its whole subscription again.",
            ));
        }
        Ok(())
    }

    /// Plans the changes of a heartbeat, and the result to return once they are committed.
    ///
    /// # Errors
    /// If the member is rejected or fenced.
    pub(crate) fn plan_heartbeat(
        &self,
        heartbeat: &Heartbeat,
        assignment_interval: Duration,
        ctx: Context<'_>,
    ) -> Result<(Vec<Change>, HeartbeatResult), ApiError> {
        let ResolvedMember { member, replaces, mut changes } = match &heartbeat.classic {
            Some(_) => self.resolve_classic_member(heartbeat)?,
            None => self.resolve_member(heartbeat)?,
        };
        let is_new = replaces.is_none() && !self.members.contains_key(&heartbeat.member);
        if is_new && self.members.len() >= ctx.config.consumer_max_size {
            let message = format!(
                "The consumer group has reached its maximum capacity of {} members.",
                ctx.config.consumer_max_size
            );
            return Err(ApiError::new(ErrorCode::GROUP_MAX_SIZE_REACHED, message));
        }
        self.validate_regex(heartbeat, ctx)?;
        let subscription = heartbeat.update(&member.subscription);
        if is_new || subscription != member.subscription {
            changes.push(Change::Member(heartbeat.member.clone(), Some(subscription.clone())));
        }
        let has_changed =
            is_new || subscription_key(&subscription) != subscription_key(&member.subscription);
        let as_updated = UpdatedMember {
            id: &heartbeat.member,
            subscription: &subscription,
            replaces: replaces.as_ref(),
        };
        let has_new_assignor = || {
            subscription.assignor != member.subscription.assignor && {
                let updated = self.subscriptions(as_updated.own(), as_updated.without());
                preferred(updated.map(|(_, it)| it), ctx.config) != self.assignor(ctx.config)
            }
        };
        let Epoch { epoch, metadata_hash } =
            self.plan_epoch(has_changed || has_new_assignor(), &as_updated, ctx, &mut changes);
        // A member must not keep a topic that it has unsubscribed from, and a classic member would
        // rejoin until it has reached the group epoch.
        let may_wait = (is_new || !has_changed) && heartbeat.classic.is_none();
        let epoch =
            if may_wait && self.delays_assignment(metadata_hash, ctx.now.at, assignment_interval) {
                self.assignment_epoch
            } else {
                epoch
            };
        let target = self.plan_targets(epoch, &as_updated, ctx, &mut changes);
        let is_free = |topic, index| self.is_free(topic, index);
        let mut current = self.plan_step(
            heartbeat,
            &member.current,
            epoch.max(self.assignment_epoch),
            &target,
            &is_free,
        )?;
        if has_changed && current.state == MemberState::Unrevoked {
            let names = subscribed_topics(std::iter::once(&subscription), ctx.topics);
            revoke_unsubscribed(&mut current, |topic| {
                ctx.topics.by_id(topic).is_some_and(|(name, _)| names.contains(name))
            });
        }
        let outcome = self.finish_plan(heartbeat, &member.current, current, &mut changes);
        Ok((changes, outcome))
    }

    /// Validates the heartbeat's regular expression, if it differs from the member's current one.
    fn validate_regex(&self, heartbeat: &Heartbeat, ctx: Context<'_>) -> Result<(), ApiError> {
        let others =
            self.subscriptions(None, Some(&heartbeat.member)).map(|(_, subscription)| subscription);
        let differs = |regex: &&str| {
            self.members
                .get(&heartbeat.member)
                .is_none_or(|member| member.subscription.regex.as_deref() != Some(regex))
        };
        let new_regex =
            heartbeat.regex.as_deref().filter(|regex| !regex.is_empty()).filter(differs);
        if let Some(bad) = new_regex.and_then(|regex| validate(regex, others, ctx.topics).err()) {
            let message = format!(
                "SubscribedTopicRegex `{}` is not a valid regular expression: {bad}.",
                heartbeat.regex.as_deref().unwrap_or_default()
            );
            return Err(ApiError::new(ErrorCode::INVALID_REGULAR_EXPRESSION, message));
        }
        Ok(())
    }

    /// Adds the record of a member's next assignment, and decides whether the response carries that
    /// assignment.
    pub(in crate::groups) fn finish_plan(
        &self,
        heartbeat: &Heartbeat,
        before: &Current,
        current: Current,
        changes: &mut Vec<Change>,
    ) -> HeartbeatResult {
        if current != *before {
            changes.push(Change::Current(heartbeat.member.clone(), Some(current.clone())));
        }
        let has_acknowledged =
            heartbeat.epoch != 0 && heartbeat.owned.as_ref() == Some(&parts(&current.assigned));
        let is_unacknowledged = current.assigned != before.assigned
            || (self.unacknowledged.contains(&heartbeat.member) && !has_acknowledged);
        let is_unsent = self.assignment_unsent.contains(&heartbeat.member);
        let is_repeated = guard!(ToldOnce, is_unacknowledged || is_unsent);
        let must_send = heartbeat.is_full() || current.assigned != before.assigned || is_repeated;
        let assignment = must_send.then(|| parts(&current.assigned));
        HeartbeatResult {
            member: heartbeat.member.clone(),
            epoch: current.epoch,
            assignment,
            is_unacknowledged,
        }
    }

    pub(in crate::groups) fn resolve_member(
        &self,
        heartbeat: &Heartbeat,
    ) -> Result<ResolvedMember, ApiError> {
        let Some(instance) = heartbeat.instance.as_deref() else {
            return Ok(ResolvedMember {
                member: self.validate_dynamic_member(heartbeat)?,
                replaces: None,
                changes: Vec::new(),
            });
        };
        let resolved = |member: &Member| ResolvedMember {
            member: member.clone(),
            replaces: None,
            changes: Vec::new(),
        };
        let Some((owner, existing)) =
            self.static_members.get(instance).and_then(|id| self.members.get_key_value(id))
        else {
            if heartbeat.epoch != 0 {
                return Err(ApiError::new(
                    ErrorCode::UNKNOWN_MEMBER_ID,
                    format!("Instance id {instance} is unknown."),
                ));
            }
            return Ok(resolved(&Member::default()));
        };
        if heartbeat.epoch != 0 {
            self.validate_instance(owner, &heartbeat.member, instance)?;
            validate_epoch(existing, heartbeat)?;
            return Ok(resolved(existing));
        }
        let is_released =
            existing.current.epoch == STATIC_LEAVE_EPOCH || existing.subscription.classic.is_some();
        mutant!(UnreleasedReplaced, let is_released = is_released || *owner != heartbeat.member);
        if is_released {
            return Ok(self.replace(owner, existing, &heartbeat.member));
        }
        if *owner == heartbeat.member {
            // Its join response was lost, or it was fenced.
            return Ok(resolved(existing));
        }
        probe!("a static consumer joined with an unreleased instance id");
        let message = format!(
            "Static member {} with instance id {instance} cannot join the group because the \
             instance id is owned by {owner} member.",
            heartbeat.member
        );
        Err(ApiError::new(ErrorCode::UNRELEASED_INSTANCE_ID, message))
    }

    /// The member without an instance id that sent a heartbeat, or a new one if it joins.
    fn validate_dynamic_member(&self, heartbeat: &Heartbeat) -> Result<Member, ApiError> {
        Ok(match self.members.get(&heartbeat.member) {
            // A known member rejoins if it was fenced or its join response was lost (KAFKA-19233).
            Some(known) if heartbeat.epoch == 0 => known.clone(),
            Some(known) => {
                validate_epoch(known, heartbeat)?;
                known.clone()
            }
            None if heartbeat.epoch == 0 => Member::default(),
            None => {
                return Err(ApiError::new(
                    ErrorCode::UNKNOWN_MEMBER_ID,
                    format!("Member {} is not a member of the group.", heartbeat.member),
                ));
            }
        })
    }

    /// Transfers the assignment of a returning static member to its new id, without affecting other
    /// members.
    pub(super) fn replace(
        &self,
        former: &MemberId,
        existing: &Member,
        id: &MemberId,
    ) -> ResolvedMember {
        probe!("a static consumer replaced its previous member id");
        let current = Current { epoch: 0, previous: 0, ..existing.current.clone() };
        let mut changes = removal(former);
        changes.push(Change::Member(id.clone(), Some(existing.subscription.clone())));
        changes.push(Change::Target(
            id.clone(),
            Some(self.targets.get(former).cloned().unwrap_or_default()),
        ));
        changes.push(Change::Current(id.clone(), Some(current.clone())));
        ResolvedMember {
            member: Member { subscription: existing.subscription.clone(), current },
            replaces: Some(former.clone()),
            changes,
        }
    }

    /// The group epoch, incremented if members, subscriptions, subscribed topics or the assignor
    /// have changed.
    fn plan_epoch(
        &self,
        has_changed: bool,
        updated: &UpdatedMember<'_>,
        ctx: Context<'_>,
        changes: &mut Vec<Change>,
    ) -> Epoch {
        if !has_changed && self.checked_topics_version == Some(ctx.topics_version) {
            return self.epoch;
        }
        let is_new = updated.replaces.is_none() && !self.members.contains_key(updated.id);
        let metadata_hash =
            if is_new && self.keeps_metadata_hash(updated.id, updated.subscription, ctx) {
                self.epoch.metadata_hash
            } else {
                let subscriptions = self
                    .subscriptions(updated.own(), updated.without())
                    .map(|(_, subscription)| subscription);
                metadata_hash(subscribed_topics(subscriptions, ctx.topics), ctx.topics)
            };
        if !has_changed && metadata_hash == self.epoch.metadata_hash {
            return self.epoch;
        }
        let epoch = Epoch { epoch: self.epoch.epoch.saturating_add(1), metadata_hash };
        if self.has_topics_record {
            changes.push(Change::Topics(None));
        }
        changes.push(Change::Epoch(Some(epoch)));
        epoch
    }

    /// Computes the targets if the group epoch is new. Returns this member's target.
    fn plan_targets(
        &self,
        epoch: i32,
        updated: &UpdatedMember<'_>,
        ctx: Context<'_>,
        changes: &mut Vec<Change>,
    ) -> PartitionSet {
        let before = |id: &MemberId| match updated.replaces {
            Some(former) if id == updated.id => self.targets.get(former),
            _ => self.targets.get(id),
        };
        if epoch <= self.assignment_epoch {
            return before(updated.id).cloned().unwrap_or_default();
        }
        let members = self.subscriptions(updated.own(), updated.without());
        let assignor = preferred(members.clone().map(|(_, subscription)| subscription), ctx.config);
        let targets = assignor
            .assign(members.map(|(id, subscription)| (id, subscription, before(id))), ctx.topics);
        for (id, parts) in &targets {
            if before(id) != Some(parts) {
                changes.push(Change::Target(id.clone(), Some(parts.clone())));
            }
        }
        changes.push(Change::AssignmentEpoch(Some(epoch)));
        targets.get(updated.id).cloned().unwrap_or_default()
    }

    /// A member's next step towards its target `parts`. It gets only the partitions that are free.
    pub(in crate::groups) fn plan_step(
        &self,
        heartbeat: &Heartbeat,
        current: &Current,
        epoch: i32,
        parts: &PartitionSet,
        is_free: &dyn Fn(Uuid, PartitionIndex) -> bool,
    ) -> Result<Current, ApiError> {
        let none = PartitionSet::new();
        let has_joined = current.epoch > 0 && current.state != MemberState::Unknown;
        let owned = match heartbeat.epoch {
            _ if heartbeat.classic.is_some() => heartbeat.owned.as_ref(),
            // This join may be a delayed one whose sender has already joined with another. Only a
            // heartbeat with an epoch confirms a revocation.
            0 if guard!(LateJoinRevokes, has_joined) => None,
            // A joining member owns nothing, whatever the request contains.
            0 => Some(&none),
            _ => heartbeat.owned.as_ref(),
        };
        reconcile(current, &Target { epoch, parts }, owned, is_free).map_err(|MustRejoin| {
            let message = "The consumer group member is in a unknown state. The member must abandon \
                         all its partitions and rejoin.";
            ApiError::new(ErrorCode::FENCED_MEMBER_EPOCH, message)
        })
    }

    /// Fences any member other than the owner of the instance id.
    pub(super) fn validate_instance(
        &self,
        owner: &MemberId,
        member: &MemberId,
        instance: &str,
    ) -> Result<(), ApiError> {
        if owner == member {
            return Ok(());
        }
        probe!("a static consumer was fenced by its successor");
        let message = format!(
            "Static member {member} with instance id {instance} was fenced by member {owner}."
        );
        Err(ApiError::new(ErrorCode::FENCED_INSTANCE_ID, message))
    }

    /// Updates timers and acknowledgement tracking after a heartbeat's plan was replayed. It
    /// extends the session, and restarts the revocation timeout if `has_new_assignment`. A join
    /// counts as a new assignment, because the member cannot know how long the coordinator has
    /// waited for its previous incarnation.
    ///
    /// An unacknowledged assignment is resent until the member reports owning exactly those
    /// partitions: the heartbeat may have been delayed, and its response never received.
    pub(crate) fn on_heartbeat(
        &mut self,
        HeartbeatResult { member: id, is_unacknowledged, .. }: &HeartbeatResult,
        has_new_assignment: bool,
        ctx: Context<'_>,
    ) {
        self.checked_topics_version = Some(ctx.topics_version);
        self.record_assignment(ctx.now.at);
        self.assignment_unsent.remove(id);
        if *is_unacknowledged {
            if !self.unacknowledged.insert(id.clone()) {
                probe!("an unacknowledged assignment was resent");
            }
        } else {
            self.unacknowledged.remove(id);
        }
        self.extend_session(id, ctx.now.at, ctx.session);
        let Some(member) = self.members.get(id) else { return };
        match member.current.state {
            MemberState::Unrevoked if has_new_assignment => self.begin_revocation(id, ctx.now.at),
            MemberState::Unrevoked => {}
            MemberState::Stable | MemberState::Unreleased | MemberState::Unknown => {
                self.revocations.cancel(&id.0)
            }
        }
    }
}

/// A member with the heartbeat applied.
struct UpdatedMember<'a> {
    id: &'a MemberId,
    subscription: &'a Subscription,
    replaces: Option<&'a MemberId>,
}

impl<'a> UpdatedMember<'a> {
    fn own(&self) -> Option<(&'a MemberId, &'a Subscription)> {
        Some((self.id, self.subscription))
    }

    fn without(&self) -> Option<&'a MemberId> {
        self.replaces
    }
}

/// The tombstones that remove a member.
pub(in crate::groups) fn removal(id: &MemberId) -> Vec<Change> {
    vec![
        Change::Current(id.clone(), None),
        Change::Target(id.clone(), None),
        Change::Member(id.clone(), None),
    ]
}

fn validate_epoch(member: &Member, heartbeat: &Heartbeat) -> Result<(), ApiError> {
    let known = member.current.epoch;
    if heartbeat.epoch == known {
        return Ok(());
    }
    // A member that sends its previous epoch and owns only assigned partitions has missed the
    // response with its new epoch.
    let is_behind = heartbeat.epoch == member.current.previous
        && heartbeat.owned.as_ref().is_some_and(|owned| is_within(owned, &member.current.assigned));
    if is_behind && heartbeat.epoch < known {
        probe!("a consumer sent its previous epoch after a lost response");
        return Ok(());
    }
    probe!("a consumer was fenced by its epoch");
    let than = if heartbeat.epoch > known { "greater" } else { "smaller" };
    let message = format!(
        "The consumer group member has a {than} member epoch ({}) than the one known by the group \
         coordinator ({known}). The member must abandon all its partitions and rejoin.",
        heartbeat.epoch
    );
    Err(ApiError::new(ErrorCode::FENCED_MEMBER_EPOCH, message))
}
