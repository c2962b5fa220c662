//! The membership of a share group (KIP-932). It uses the epochs, records and sessions of a
//! consumer group, but members can have the same partition, so each gets its target at once and
//! revokes nothing.

use super::assign::metadata_hash;
use super::member::{Current, OwnedPartitions, PartitionSet, Subscription};
use super::subscriptions::subscribed_topics;
use super::{ApiError, Change, Context, Epoch, Group};
use crate::groups::Client;
use crate::groups::group::MemberId;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::time::Instant;
use std::collections::BTreeSet;
use std::time::Duration;

/// A field that is `None` has not changed.
#[derive(Clone, Debug)]
pub(in crate::groups) struct ShareHeartbeat {
    pub(in crate::groups) member: MemberId,
    pub(in crate::groups) epoch: i32,
    pub(in crate::groups) rack: Option<String>,
    pub(in crate::groups) topics: Option<BTreeSet<String>>,
    pub(in crate::groups) client: Client,
}

/// The partitions of a topic that can be assigned.
pub(in crate::groups) type Assignable<'a> = &'a dyn Fn(Uuid) -> Vec<PartitionIndex>;

impl Group {
    /// What a heartbeat changes.
    pub(in crate::groups) fn plan_share_heartbeat(
        &self,
        heartbeat: ShareHeartbeat,
        members_max: usize,
        assignable: Assignable<'_>,
        ctx: Context<'_>,
    ) -> Result<Vec<Change>, ApiError> {
        self.validate_share_member(&heartbeat, members_max)?;
        let id = &heartbeat.member;
        let known = self.members.get(&heartbeat.member);
        let subscription = Subscription {
            rack: heartbeat.rack.or_else(|| known?.subscription.rack.clone()),
            topics: heartbeat
                .topics
                .or_else(|| Some(known?.subscription.topics.clone()))
                .unwrap_or_default(),
            client: heartbeat.client,
            ..Subscription::default()
        };
        let mut changes = Vec::new();
        if known.is_none_or(|member| member.subscription != subscription) {
            changes.push(Change::Member(id.clone(), Some(subscription.clone())));
        }
        let subscriptions = self.subscriptions(Some((id, &subscription)), None);
        let mut epoch = self.epoch;
        let has_changed =
            known.is_none_or(|member| member.subscription.topics != subscription.topics);
        if has_changed || self.checked_topics_version != Some(ctx.topics_version) {
            let metadata_hash = metadata_hash(
                subscribed_topics(subscriptions.clone().map(|(_, it)| it), ctx.topics),
                ctx.topics,
            );
            if has_changed || metadata_hash != epoch.metadata_hash {
                epoch = Epoch { epoch: epoch.epoch.saturating_add(1), metadata_hash };
                changes.push(Change::Epoch(Some(epoch)));
            }
        }
        let targets =
            (epoch.epoch > self.assignment_epoch).then(|| assign(subscriptions, assignable, ctx));
        if let Some(targets) = &targets {
            let changed =
                targets.iter().filter(|(id, parts)| self.targets.get(**id) != Some(parts));
            changes.extend(
                changed.map(|(id, parts)| Change::Target((*id).clone(), Some(parts.clone()))),
            );
            changes.push(Change::AssignmentEpoch(Some(epoch.epoch)));
        }
        let previous = known.map_or(0, |member| member.current.epoch);
        if previous != epoch.epoch {
            let target =
                targets.as_ref().map_or_else(|| self.targets.get(id), |targets| targets.get(id));
            let assigned = holding(
                target
                    .into_iter()
                    .flatten()
                    .map(|(topic, indexes)| (*topic, indexes.iter().copied())),
            );
            changes.push(Change::Current(
                id.clone(),
                Some(Current { epoch: epoch.epoch, previous, assigned, ..Current::default() }),
            ));
        }
        Ok(changes)
    }

    fn validate_share_member(
        &self,
        ShareHeartbeat { member: id, epoch, .. }: &ShareHeartbeat,
        members_max: usize,
    ) -> Result<(), ApiError> {
        match self.members.get(id).map(|member| &member.current) {
            None if *epoch != 0 => Err(ApiError::new(
                ErrorCode::UNKNOWN_MEMBER_ID,
                format!("Member {id} is not a member of the group."),
            )),
            None if self.members.len() >= members_max => {
                let message = format!(
                    "The share group has reached its maximum capacity of {members_max} members."
                );
                Err(ApiError::new(ErrorCode::GROUP_MAX_SIZE_REACHED, message))
            }
            // A member with its previous epoch has missed a response.
            Some(current) if ![0, current.epoch, current.previous].contains(epoch) => {
                let message = format!(
                    "The share group member has the epoch {epoch} instead of {}, and must rejoin.",
                    current.epoch
                );
                Err(ApiError::new(ErrorCode::FENCED_MEMBER_EPOCH, message))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Call this after the plan of a heartbeat has been replayed.
    pub(in crate::groups) fn on_share_heartbeat(
        &mut self,
        id: &MemberId,
        now: Instant,
        session: Duration,
        topics_version: u64,
    ) {
        self.checked_topics_version = Some(topics_version);
        self.extend_session(id, now, session);
    }

    /// Starts the sessions of a loaded group.
    pub(in crate::groups) fn resume_sessions(&mut self, now: Instant, session: Duration) {
        for id in self.members.keys() {
            self.sessions.set(id.clone(), now.after(session));
        }
    }
}

/// A share group has no epochs for single partitions.
pub(in crate::groups) fn holding<I: Iterator<Item = PartitionIndex>>(
    topics: impl Iterator<Item = (Uuid, I)>,
) -> OwnedPartitions {
    topics.map(|(topic, indexes)| (topic, indexes.map(|index| (index, 0)).collect())).collect()
}

/// Deals out each topic's partitions to its subscribers, as many times as it takes to give each of
/// them one. Every partition then has the same number of members. Moving a partition costs nothing,
/// so the previous assignment does not matter.
fn assign<'a>(
    members: impl Iterator<Item = (&'a MemberId, &'a Subscription)>,
    assignable: Assignable<'_>,
    ctx: Context<'_>,
) -> SortedMap<&'a MemberId, PartitionSet> {
    let mut targets = SortedMap::new();
    let mut subscribers = SortedMap::<&str, Vec<&MemberId>>::new();
    for (id, subscription) in members {
        targets.insert(id, PartitionSet::new());
        for name in &subscription.topics {
            subscribers.entry(name).or_default().push(id);
        }
    }
    let mut assigned = 0;
    for (topic, members) in subscribers
        .iter()
        .filter_map(|(name, members)| Some((ctx.topics.by_name(name)?.0, members)))
    {
        let partitions = assignable(topic);
        let rounds = members.len().div_ceil(partitions.len().max(1));
        for index in partitions.iter().cycle().take(rounds * partitions.len()) {
            targets
                .entry(members[assigned % members.len()])
                .or_default()
                .entry(topic)
                .or_default()
                .insert(*index);
            assigned += 1;
        }
    }
    targets
}
