//! Classic protocol requests in consumer groups, and the online migration of groups between the two
//! protocols (KIP-848).
//!
//! The first member that uses the consumer protocol upgrades a classic group of consumers to a
//! consumer group. After the last such member has left, the next classic heartbeat downgrades it
//! again. This module converts the messages and decides whether a group may migrate; the group
//! decides the assignments.

use super::consumer::{
    self, ApiError, Change, Classic, Heartbeat, HeartbeatResult, MemberIdentity, convert,
};
use super::consumers::{consumer_events, not_a_consumer_group};
use super::entry::GroupEntry;
use super::group::{
    self, CONSUMER, GroupResponse, JoinError, JoinResult, MemberId, Protocol, State, SyncResult,
};
use super::held::{Body, join_error_response};
use super::records::Event;
use super::{Caller, Coordinator};
use crate::Topics;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::probe;
use klamm_protocol::time::Now;
use klamm_protocol::wire::api::join_group::JoinGroupRequest;
use klamm_protocol::wire::api::sync_group::{SyncGroupRequest, SyncGroupResponse};
use klamm_protocol::wire::records::consumer::ConsumerProtocolSubscription;
use rand::RngExt as _;
use std::time::Duration;

/// The maximum metadata size of a classic member of a consumer group. Kafka does not write a larger
/// record with its default `message.max.bytes`.
const SUBSCRIPTION_BYTES_MAX: usize = 1 << 20;

impl Coordinator {
    /// Plans the upgrade of a classic group for a member that joins with the consumer protocol.
    /// Returns the new group and its records.
    pub(super) fn plan_upgrade(
        &self,
        id: &str,
        group: &group::Group,
        topics: &dyn Topics,
    ) -> Result<(consumer::Group, Vec<Event>), ApiError> {
        let fits = group.members().len() < self.config.consumer_max_size;
        if !self.config.migration.upgrades || !group.has_consumer_protocol() || !fits {
            return Err(not_a_consumer_group(id));
        }
        // Partition ownership is known only in a stable generation. All clients retry this error.
        if !matches!(group.state(), State::Stable(_)) {
            probe!("the upgrade of a classic group waits for its rebalance");
            return Err(ApiError::new(
                ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
                format!("Group {id} is rebalancing."),
            ));
        }
        let changes =
            convert::from_classic(group, topics).ok_or_else(|| not_a_consumer_group(id))?;
        probe!("a classic group became a consumer group");
        let mut consumers = consumer::Group::default();
        for change in &changes {
            consumers.replay(change);
        }
        let mut events = vec![Event::Group { group: id.to_owned(), value: None }];
        events.extend(consumer_events(id, changes));
        Ok((consumers, events))
    }

    /// Converts a consumer group to a classic group if all its members are classic. Returns whether
    /// it did.
    fn downgrade(&mut self, now: Now, at: PartitionIndex, id: &str, topics: &dyn Topics) -> bool {
        let Some(consumers) = self.group_entry(at, id).and_then(GroupEntry::consumer) else {
            return false;
        };
        if !self.config.migration.downgrades
            || !consumers.is_all_classic()
            || consumers.members().len() > self.config.max_size
        {
            return false;
        }
        let Some(snapshot) = consumers.to_classic(now.wall, topics) else { return false };
        let epochs = consumers
            .members()
            .iter()
            .map(|(id, member)| (id.to_string(), member.current.epoch))
            .collect();
        probe!("a consumer group became a classic group");
        let mut events = consumer_events(id, consumers.end());
        events.push(Event::Group { group: id.to_owned(), value: Some(snapshot.clone()) });
        self.write(now, at, &events);
        self.shard_mut(at).restore(id, &snapshot);
        self.on_group(now, at, id, |group, ctx| group.resume_after_downgrade(epochs, ctx));
        true
    }

    /// `JoinGroup` in a consumer group.
    pub(super) fn classic_join_in_consumer_group(
        &mut self,
        now: Now,
        at: PartitionIndex,
        caller: Caller,
        body: JoinGroupRequest,
        topics: &dyn Topics,
    ) {
        let token = caller.token;
        let group = body.group_id.clone();
        match self.plan_join(now, at, caller, body, topics) {
            Ok(joined) => {
                let last_append = self.shard(at).last_append(&group);
                self.respond_to_member(
                    now,
                    token,
                    GroupResponse::Join(Ok(joined)),
                    (at, last_append),
                );
            }
            Err(rejection) => self.reply(token, join_error_response(rejection).into()),
        }
    }

    fn plan_join(
        &mut self,
        now: Now,
        at: PartitionIndex,
        caller: Caller,
        body: JoinGroupRequest,
        topics: &dyn Topics,
    ) -> Result<JoinResult, JoinError> {
        let refuse = |error| JoinError { error, member: String::new() };
        let sent = parse_subscription(&body).map_err(refuse)?;
        let is_unknown_member = body.member_id.is_empty();
        let id =
            if is_unknown_member { Uuid(self.rng.random()).to_string() } else { body.member_id };
        let protocols: Vec<Protocol> = body
            .protocols
            .into_iter()
            .map(|one| Protocol::detached(one.name, &one.metadata))
            .collect();
        let protocol = protocols.first().map(|protocol| protocol.name.clone());
        let member = MemberId::new(&id);
        let classic = Classic { session_ms: body.session_timeout_ms, protocols };
        let consumers = self
            .group_entry(at, &body.group_id)
            .and_then(GroupEntry::consumer)
            .expect("the caller found it");
        if !consumers.has_protocol_for(&member, &classic) {
            return Err(refuse(ErrorCode::INCONSISTENT_GROUP_PROTOCOL));
        }
        // KIP-394
        if is_unknown_member && body.group_instance_id.is_none() && caller.version >= 4 {
            return Err(JoinError { error: ErrorCode::MEMBER_ID_REQUIRED, member: id });
        }
        let rebalance_ms =
            if caller.version == 0 { body.session_timeout_ms } else { body.rebalance_timeout_ms };
        let heartbeat = Heartbeat {
            member,
            epoch: if is_unknown_member { 0 } else { -1 },
            instance: body.group_instance_id,
            rack: sent.rack_id,
            rebalance_ms: Some(rebalance_ms),
            topics: Some(sent.topics.into_iter().collect()),
            regex: Some(String::new()),
            assignor: None,
            owned: Some(convert::by_id(&sent.owned_partitions, topics)),
            client: caller.client,
            classic: Some(classic),
        };
        let ctx = self.context_for(now, &body.group_id, topics);
        let (changes, HeartbeatResult { member, epoch, .. }) = consumers
            .plan_heartbeat(&heartbeat, Duration::ZERO, ctx)
            .map_err(|rejection| refuse(rejection.error))?;
        let growth = consumers.growth(&body.group_id, &changes);
        self.admit(now, at, &body.group_id, growth)
            .map_err(|_| refuse(ErrorCode::GROUP_MAX_SIZE_REACHED))?;
        self.write(now, at, &consumer_events(&body.group_id, changes));
        self.on_consumer_group((now, topics), at, &body.group_id, |group, ctx| {
            group.classic_joined(&member, ctx.now.at)
        });

        Ok(JoinResult {
            member,
            generation: epoch,
            protocol_type: Some(CONSUMER.to_owned()),
            protocol,
            leader: MemberId::new(""),
            skip_assignment: false,
            members: Vec::new(),
        })
    }

    /// `SyncGroup` in a consumer group.
    pub(super) fn classic_sync_in_consumer_group(
        &mut self,
        now: Now,
        at: PartitionIndex,
        caller: &Caller,
        body: &SyncGroupRequest,
        topics: &dyn Topics,
    ) {
        let identity = MemberIdentity {
            member: &body.member_id,
            instance: body.group_instance_id.as_deref(),
            generation: body.generation_id,
        };
        let protocol = (body.protocol_type.as_deref(), body.protocol_name.as_deref());
        match self.on_consumer_group((now, topics), at, &body.group_id, |group, ctx| {
            group.classic_sync(identity, protocol, ctx.now.at)
        }) {
            Ok(parts) => {
                let consumers = self
                    .group_entry(at, &body.group_id)
                    .and_then(GroupEntry::consumer)
                    .expect("checked above");
                let id = consumers
                    .classic_id(&body.member_id, body.group_instance_id.as_deref())
                    .expect("the sync validated the member");
                let classic =
                    consumers.members()[&id].subscription.classic.as_ref().expect("checked above");
                let assignment = convert::assignment(&parts, classic, topics);
                let synced = SyncResult {
                    protocol_type: body.protocol_type.clone(),
                    protocol: body.protocol_name.clone(),
                    assignment,
                };
                let last_append = self.shard(at).last_append(&body.group_id);
                self.respond_to_member(
                    now,
                    caller.token,
                    GroupResponse::Sync(Ok(synced)),
                    (at, last_append),
                );
            }
            Err(error_code) => self.reply(
                caller.token,
                Body::Sync(SyncGroupResponse { error_code, ..SyncGroupResponse::default() }).into(),
            ),
        }
    }

    /// `Heartbeat` in a consumer group.
    pub(super) fn classic_heartbeat_in_consumer_group(
        &mut self,
        now: Now,
        at: PartitionIndex,
        group: &str,
        identity: MemberIdentity<'_>,
        topics: &dyn Topics,
    ) -> Result<(), ErrorCode> {
        let outcome = self.on_consumer_group((now, topics), at, group, |group, ctx| {
            group.classic_heartbeat(identity, ctx.now.at)
        });
        let is_known = matches!(outcome, Ok(()) | Err(ErrorCode::REBALANCE_IN_PROGRESS));
        if is_known && self.downgrade(now, at, group, topics) {
            Err(ErrorCode::REBALANCE_IN_PROGRESS)
        } else {
            outcome
        }
    }

    /// `LeaveGroup` in a consumer group. A classic member sends it for itself, and an admin client
    /// for any member.
    pub(super) fn classic_leave_in_consumer_group(
        &mut self,
        now: Now,
        at: PartitionIndex,
        group: &str,
        leaving: &[(String, Option<String>)],
        topics: &dyn Topics,
    ) -> Vec<Result<(), ErrorCode>> {
        let mut removed = Vec::new();
        let mut seen = SortedSet::new();
        let mut outcomes = Vec::new();
        let consumers = self
            .group_entry(at, group)
            .and_then(GroupEntry::consumer)
            .expect("the caller found it");
        for (member, instance) in leaving {
            let found = consumers.id_of(member, instance.as_deref());
            if let Ok(id) = &found
                && seen.insert(id.clone())
            {
                removed.push(id.clone());
            }
            outcomes.push(found.map(drop));
        }
        let changes: Vec<Change> =
            consumers.plan_removal(&removed, self.context_for(now, group, topics));
        self.write(now, at, &consumer_events(group, changes));
        self.on_consumer_group((now, topics), at, group, |_, _| ());
        outcomes
    }
}

/// Parses the subscription in the first protocol of a consumer's `JoinGroup`.
fn parse_subscription(body: &JoinGroupRequest) -> Result<ConsumerProtocolSubscription, ErrorCode> {
    // Checked before the metadata is parsed, which multiplies its size.
    let bytes: usize = body.protocols.iter().map(|protocol| protocol.metadata.len()).sum();
    if bytes > SUBSCRIPTION_BYTES_MAX {
        return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
    }
    let subscription = body
        .protocols
        .first()
        .and_then(|protocol| ConsumerProtocolSubscription::decode(protocol.metadata.clone()).ok());
    match subscription {
        Some(subscription) if body.protocol_type == CONSUMER => Ok(subscription),
        _ => Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
    }
}
