//! Plans a consumer group heartbeat: the join, subscription updates, and the member's next step
//! towards its target.

use super::assign::metadata_hash;
use super::batching::INTERVAL;
use super::member::{
    AWAY, Classic, Current, Member, Parts, Progress, Subscription, is_within, parts,
};
use super::reconcile::{MustRejoin, Target, reconcile, revoke_unsubscribed};
use super::wanted::{validate, wanted};
use super::{Change, Epoch, Group, Refused, Turn, preferred};
use crate::groups::Client;
use crate::groups::group::MemberId;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::{mutant, probe};
use std::collections::BTreeSet;

/// A heartbeat. A field that is `None` has not changed since the previous one.
#[derive(Clone, Debug)]
pub struct Beat {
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
    pub owned: Option<Parts>,
    pub client: Client,
    /// Set for a `JoinGroup` request. `epoch` then only indicates whether the sender has a member
    /// id: it is 0 if not.
    pub classic: Option<Classic>,
}

/// The result of a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beaten {
    pub member: MemberId,
    /// The member's new epoch.
    pub epoch: i32,
    /// Its assignment, if the response must include it.
    pub assignment: Option<Parts>,
    /// Whether the member has yet to acknowledge its assignment.
    pub is_unheard: bool,
}

/// The member that sent a heartbeat, in its state before the heartbeat.
pub(super) struct Subject {
    pub(super) member: Member,
    /// The previous id of the static member that it replaces.
    pub(super) replaces: Option<MemberId>,
    /// The records of that replacement.
    pub(super) changes: Vec<Change>,
}

impl Beat {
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
    pub(crate) fn confirm_subscription(&mut self, beat: &Beat) -> Result<(), Refused> {
        if beat.epoch == 0 {
            let changes = |known: &Member| {
                wants(&beat.update(&known.subscription)) != wants(&known.subscription)
            };
            if self.members.get(&beat.member).is_some_and(changes) {
                self.doubted.insert(beat.member.clone());
            }
        } else if beat.topics.is_some() || beat.regex.is_some() {
            self.doubted.remove(&beat.member);
        } else if self.doubted.contains(&beat.member) {
            probe!("a consumer is asked whether it wants what its join said");
            return Err(Refused::new(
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
        beat: &Beat,
        turn: Turn<'_>,
    ) -> Result<(Vec<Change>, Beaten), Refused> {
        let Subject { member, replaces, mut changes } = match &beat.classic {
            Some(_) => self.classic_subject(beat)?,
            None => self.subject(beat)?,
        };
        let is_new = replaces.is_none() && !self.members.contains_key(&beat.member);
        if is_new && self.members.len() >= turn.config.consumer_max_size {
            let words = format!(
                "The consumer group has reached its maximum capacity of {} members.",
                turn.config.consumer_max_size
            );
            return Err(Refused::new(ErrorCode::GROUP_MAX_SIZE_REACHED, words));
        }
        let others =
            self.subscriptions(None, Some(&beat.member)).map(|(_, subscription)| subscription);
        let differs = |regex: &&str| {
            self.members
                .get(&beat.member)
                .is_none_or(|member| member.subscription.regex.as_deref() != Some(regex))
        };
        let new_regex = beat.regex.as_deref().filter(|regex| !regex.is_empty()).filter(differs);
        if let Some(bad) = new_regex.and_then(|regex| validate(regex, others, turn.topics).err()) {
            let words = format!(
                "SubscribedTopicRegex `{}` is not a valid regular expression: {bad}.",
                beat.regex.as_deref().unwrap_or_default()
            );
            return Err(Refused::new(ErrorCode::INVALID_REGULAR_EXPRESSION, words));
        }
        let subscription = beat.update(&member.subscription);
        if is_new || subscription != member.subscription {
            changes.push(Change::Member(beat.member.clone(), Some(subscription.clone())));
        }
        let has_changed = is_new || wants(&subscription) != wants(&member.subscription);
        let as_updated =
            Updated { id: &beat.member, subscription: &subscription, replaces: replaces.as_ref() };
        let Epoch { epoch, metadata_hash } =
            self.plan_epoch(has_changed, &as_updated, turn, &mut changes);
        // A member must not keep a topic that it has unsubscribed from, and a classic member would
        // rejoin until it has reached the group epoch.
        let may_wait = (is_new || !has_changed) && beat.classic.is_none();
        let epoch = if may_wait && self.delays_assignment(metadata_hash, turn.now.at, INTERVAL) {
            self.assignment_epoch
        } else {
            epoch
        };
        let target = self.plan_targets(epoch, &as_updated, turn, &mut changes);
        let is_free = |topic, index| self.is_free(topic, index);
        let mut current = self.plan_step(
            beat,
            &member.current,
            epoch.max(self.assignment_epoch),
            &target,
            &is_free,
        )?;
        if has_changed && current.progress == Progress::Unrevoked {
            let names = wanted(std::iter::once(&subscription), turn.topics);
            revoke_unsubscribed(&mut current, |topic| {
                turn.topics.by_id(topic).is_some_and(|(name, _)| names.contains(name))
            });
        }
        let outcome = self.finish_plan(beat, &member.current, current, &mut changes);
        Ok((changes, outcome))
    }

    /// Adds the record of a member's next assignment, and decides whether the response carries that
    /// assignment.
    pub(in crate::groups) fn finish_plan(
        &self,
        beat: &Beat,
        before: &Current,
        current: Current,
        changes: &mut Vec<Change>,
    ) -> Beaten {
        if current != *before {
            changes.push(Change::Current(beat.member.clone(), Some(current.clone())));
        }
        let has_heard = beat.epoch != 0 && beat.owned.as_ref() == Some(&parts(&current.assigned));
        let is_unheard = current.assigned != before.assigned
            || (self.unheard.contains(&beat.member) && !has_heard);
        let is_repeated = (is_unheard || self.untold.contains(&beat.member)) && !mutant!(ToldOnce);
        let is_news = beat.is_full() || current.assigned != before.assigned || is_repeated;
        let assignment = is_news.then(|| parts(&current.assigned));
        Beaten { member: beat.member.clone(), epoch: current.epoch, assignment, is_unheard }
    }

    fn subject(&self, beat: &Beat) -> Result<Subject, Refused> {
        let Some(instance) = beat.instance.as_deref() else {
            return Ok(Subject {
                member: self.validate_dynamic_member(beat)?,
                replaces: None,
                changes: Vec::new(),
            });
        };
        let plain = |member: &Member| Subject {
            member: member.clone(),
            replaces: None,
            changes: Vec::new(),
        };
        let Some((holder, held)) =
            self.statics.get(instance).and_then(|id| self.members.get_key_value(id))
        else {
            if beat.epoch != 0 {
                return Err(Refused::new(
                    ErrorCode::UNKNOWN_MEMBER_ID,
                    format!("Instance id {instance} is unknown."),
                ));
            }
            return Ok(plain(&Member::default()));
        };
        if beat.epoch != 0 {
            self.validate_instance(holder, &beat.member, instance)?;
            validate_epoch(held, beat)?;
            return Ok(plain(held));
        }
        if held.current.epoch == AWAY
            || held.subscription.classic.is_some()
            || (mutant!(UnreleasedReplaced) && *holder != beat.member)
        {
            return Ok(self.replace(holder, held, &beat.member));
        }
        if *holder == beat.member {
            // Its join response was lost, or it was fenced.
            return Ok(plain(held));
        }
        probe!("a static consumer's place was not free yet");
        let words = format!(
            "Static member {} with instance id {instance} cannot join the group because the \
             instance id is owned by {holder} member.",
            beat.member
        );
        Err(Refused::new(ErrorCode::UNRELEASED_INSTANCE_ID, words))
    }

    /// The member without an instance id that sent a heartbeat, or a new one if it joins.
    pub(in crate::groups) fn validate_dynamic_member(
        &self,
        beat: &Beat,
    ) -> Result<Member, Refused> {
        Ok(match self.members.get(&beat.member) {
            // A known member rejoins if it was fenced or its join response was lost (KAFKA-19233).
            Some(known) if beat.epoch == 0 => known.clone(),
            Some(known) => {
                validate_epoch(known, beat)?;
                known.clone()
            }
            None if beat.epoch == 0 => Member::default(),
            None => {
                return Err(Refused::new(
                    ErrorCode::UNKNOWN_MEMBER_ID,
                    format!("Member {} is not a member of the group.", beat.member),
                ));
            }
        })
    }

    /// Transfers the assignment of a returning static member to its new id, without affecting other
    /// members.
    pub(super) fn replace(&self, former: &MemberId, held: &Member, id: &MemberId) -> Subject {
        probe!("a static consumer came back to its place");
        let current = Current { epoch: 0, previous: 0, ..held.current.clone() };
        let mut changes = removal(former);
        changes.push(Change::Member(id.clone(), Some(held.subscription.clone())));
        changes.push(Change::Target(
            id.clone(),
            Some(self.targets.get(former).cloned().unwrap_or_default()),
        ));
        changes.push(Change::Current(id.clone(), Some(current.clone())));
        Subject {
            member: Member { subscription: held.subscription.clone(), current },
            replaces: Some(former.clone()),
            changes,
        }
    }

    /// The group epoch, incremented if members, subscriptions or subscribed topics have changed.
    fn plan_epoch(
        &self,
        has_changed: bool,
        updated: &Updated<'_>,
        turn: Turn<'_>,
        changes: &mut Vec<Change>,
    ) -> Epoch {
        if !has_changed && self.topics_seen == Some(turn.topics_version) {
            return self.epoch;
        }
        let is_new = updated.replaces.is_none() && !self.members.contains_key(updated.id);
        let metadata_hash =
            if is_new && self.keeps_metadata_hash(updated.id, updated.subscription, turn) {
                self.epoch.metadata_hash
            } else {
                let subscriptions = self
                    .subscriptions(updated.own(), updated.without())
                    .map(|(_, subscription)| subscription);
                metadata_hash(wanted(subscriptions, turn.topics), turn.topics)
            };
        if !has_changed && metadata_hash == self.epoch.metadata_hash {
            return self.epoch;
        }
        let epoch = Epoch { epoch: self.epoch.epoch.saturating_add(1), metadata_hash };
        changes.extend(self.has_topics_record.then_some(Change::Topics(None)));
        changes.push(Change::Epoch(Some(epoch)));
        epoch
    }

    /// Computes the targets if the group epoch is new. Returns this member's target.
    fn plan_targets(
        &self,
        epoch: i32,
        updated: &Updated<'_>,
        turn: Turn<'_>,
        changes: &mut Vec<Change>,
    ) -> Parts {
        let before = |id: &MemberId| match updated.replaces {
            Some(former) if id == updated.id => self.targets.get(former),
            _ => self.targets.get(id),
        };
        if epoch <= self.assignment_epoch {
            return before(updated.id).cloned().unwrap_or_default();
        }
        let members = self.subscriptions(updated.own(), updated.without());
        let assignor =
            preferred(members.clone().map(|(_, subscription)| subscription), turn.config);
        let targets = assignor
            .assign(members.map(|(id, subscription)| (id, subscription, before(id))), turn.topics);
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
        beat: &Beat,
        current: &Current,
        epoch: i32,
        parts: &Parts,
        is_free: &dyn Fn(Uuid, PartitionIndex) -> bool,
    ) -> Result<Current, Refused> {
        let none = Parts::new();
        let owned = match beat.epoch {
            _ if beat.classic.is_some() => beat.owned.as_ref(),
            // This join may be a delayed one whose sender has already joined with another. Only a
            // heartbeat with an epoch confirms a revocation.
            0 if current.epoch > 0
                && current.progress != Progress::Unknown
                && !mutant!(LateJoinRevokes) =>
            {
                None
            }
            // A joining member owns nothing, whatever the request contains.
            0 => Some(&none),
            _ => beat.owned.as_ref(),
        };
        reconcile(current, &Target { epoch, parts }, owned, is_free).map_err(|MustRejoin| {
            let words = "The consumer group member is in a unknown state. The member must abandon \
                         all its partitions and rejoin.";
            Refused::new(ErrorCode::FENCED_MEMBER_EPOCH, words)
        })
    }

    /// Fences any member other than the owner of the instance id.
    pub(super) fn validate_instance(
        &self,
        holder: &MemberId,
        member: &MemberId,
        instance: &str,
    ) -> Result<(), Refused> {
        if holder == member {
            return Ok(());
        }
        probe!("a static consumer was fenced by its successor");
        let words = format!(
            "Static member {member} with instance id {instance} was fenced by member {holder}."
        );
        Err(Refused::new(ErrorCode::FENCED_INSTANCE_ID, words))
    }

    /// Updates timers and acknowledgement tracking after a heartbeat's plan was replayed. It
    /// extends the session, and restarts the revocation timeout if `has_new_assignment`. A join
    /// counts as a new assignment, because the member cannot know how long the coordinator has
    /// waited for its previous incarnation.
    ///
    /// An unacknowledged assignment is resent until the member reports owning exactly those
    /// partitions: the heartbeat may have been delayed, and its response never received.
    pub fn beaten(
        &mut self,
        Beaten { member: id, is_unheard, .. }: &Beaten,
        is_told: bool,
        turn: Turn<'_>,
    ) {
        self.topics_seen = Some(turn.topics_version);
        self.note_assignment(turn.now.at);
        self.untold.remove(id);
        if *is_unheard {
            if !self.unheard.insert(id.clone()) {
                probe!("a consumer was told again what to read");
            }
        } else {
            self.unheard.remove(id);
        }
        self.extend_session(id, turn.now.at, turn.session);
        let Some(member) = self.members.get(id) else { return };
        match member.current.progress {
            Progress::Unrevoked if is_told => self.begin_revocation(id, turn.now.at),
            Progress::Unrevoked => {}
            Progress::Stable | Progress::Unreleased | Progress::Unknown => {
                self.revocations.cancel(&id.0)
            }
        }
    }
}

/// A member with the heartbeat applied.
struct Updated<'a> {
    id: &'a MemberId,
    subscription: &'a Subscription,
    replaces: Option<&'a MemberId>,
}

impl<'a> Updated<'a> {
    fn own(&self) -> Option<(&'a MemberId, &'a Subscription)> {
        Some((self.id, self.subscription))
    }

    fn without(&self) -> Option<&'a MemberId> {
        self.replaces
    }
}

pub(super) fn wants(subscription: &Subscription) -> (&BTreeSet<String>, Option<&str>) {
    (&subscription.topics, subscription.regex.as_deref())
}

/// The tombstones that remove a member.
pub(in crate::groups) fn removal(id: &MemberId) -> Vec<Change> {
    vec![
        Change::Current(id.clone(), None),
        Change::Target(id.clone(), None),
        Change::Member(id.clone(), None),
    ]
}

fn validate_epoch(member: &Member, beat: &Beat) -> Result<(), Refused> {
    let known = member.current.epoch;
    if beat.epoch == known {
        return Ok(());
    }
    // A member that sends its previous epoch and owns only assigned partitions has missed the
    // response with its new epoch.
    let is_behind = beat.epoch == member.current.previous
        && beat.owned.as_ref().is_some_and(|owned| is_within(owned, &member.current.assigned));
    if is_behind && beat.epoch < known {
        probe!("a consumer came with its former epoch, because an answer was lost");
        return Ok(());
    }
    probe!("a consumer was fenced by its epoch");
    let than = if beat.epoch > known { "greater" } else { "smaller" };
    let words = format!(
        "The consumer group member has a {than} member epoch ({}) than the one known by the group \
         coordinator ({known}). The member must abandon all its partitions and rejoin.",
        beat.epoch
    );
    Err(Refused::new(ErrorCode::FENCED_MEMBER_EPOCH, words))
}
