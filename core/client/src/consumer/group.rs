//! The consumer's requests to its group coordinator: discovery and membership.
//!
//! A rebalance never revokes partitions while the application is processing their records. It waits
//! for the next `Poll`, for at most `max.poll.interval.ms`.

use klamm_protocol::collections::SortedMap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::consumer_protocol::ConsumerProtocol;
use super::member::{Member, Phase, Verdict};
use super::offsets::Commit;
use super::part::{Part, Position};
use super::{CallContext, Consumer, Event, GroupConfig};
use crate::links::Peer;
use crate::versions::{Api, Versions};
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::probe;
use klamm_protocol::time::Instant;
use klamm_protocol::topic::{Topic, TopicPartition};
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::{Request, Response};

/// The context of a request to the coordinator.
#[derive(Clone, Debug)]
pub(super) enum GroupCall {
    Coordinator,
    Join,
    Sync { generation: i32 },
    Heartbeat { generation: i32 },
    ConsumerHeartbeat { membership_id: u32 },
    Leave,
    Commit,
    Committed { parts: BTreeSet<TopicPartition> },
}

#[derive(Clone, Copy, Debug)]
enum Coordinator {
    Unknown { from: Instant, failures: u32 },
    Requested { failures: u32 },
    Known(BrokerId),
}

#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) member: Member,
    coordinator: Coordinator,
    pub(super) commits: VecDeque<Commit>,
    pub(super) committing: bool,
    pub(super) auto_at: Instant,
    /// Whether the auto-commit before a rebalance is complete or in progress.
    prepared: bool,
}

impl Group {
    pub(super) fn new(config: GroupConfig, rack: &str, seed: u64) -> Self {
        let consumer_protocol = ConsumerProtocol::of(&config.protocol, rack, seed);
        Self {
            member: Member::new(config, consumer_protocol),
            coordinator: Coordinator::Unknown { from: Instant::default(), failures: 0 },
            commits: VecDeque::new(),
            committing: false,
            auto_at: Instant::default(),
            prepared: false,
        }
    }

    pub(super) fn membership(&self) -> Option<(&str, i32, &BTreeSet<TopicPartition>)> {
        self.member.is_member().then_some((
            self.member.id.as_str(),
            self.member.generation,
            &self.member.owned,
        ))
    }

    /// Whether the member has made its last commit before it revokes partitions.
    pub(super) fn is_revoking(&self) -> bool {
        self.prepared
            && matches!(self.member.phase, Phase::Unjoined { .. })
            && !self.member.to_revoke().is_empty()
    }

    /// Whether partitions are assigned manually. False for a subscriber that the group rejected.
    pub(super) fn is_manual(&self) -> bool {
        matches!(self.member.phase, Phase::Out) && self.member.topics.is_empty()
    }

    /// Whether the member has left and no commit is pending.
    pub(super) fn has_left(&self) -> bool {
        matches!(self.member.phase, Phase::Out) && self.commits.is_empty()
    }

    pub(super) fn deadlines(
        &self,
        processing_since: Option<Instant>,
        waiting: bool,
    ) -> impl Iterator<Item = (Instant, &'static str)> {
        let phase = match &self.member.phase {
            Phase::Unjoined { from } => Some((*from, "join the group again")),
            Phase::Leaving { until, .. } => Some((*until, "leave without an answer")),
            Phase::Stable => self.member.rejoin_at.map(|at| (at, "ask for what was withheld")),
            Phase::Out
            | Phase::Joining
            | Phase::Leading { .. }
            | Phase::Syncing
            | Phase::Assigned { .. } => None,
        };
        let coordinator = match self.coordinator {
            Coordinator::Unknown { from, .. } => Some((from, "look for the coordinator again")),
            Coordinator::Requested { .. } | Coordinator::Known(_) => None,
        };
        let heartbeat = self.member.is_member().then_some((self.member.heartbeat_at, "heartbeat"));
        let auto = self.member.config.auto_commit.is_some() && !is_leaving(&self.member);
        let auto = auto.then_some((self.auto_at, "commit automatically"));
        let commit = self
            .commits
            .front()
            .into_iter()
            .flat_map(|c| [(c.from, "commit again"), (c.until, "give a commit up")]);
        let late = processing_since.filter(|_| !waiting).map(|since| {
            (since.after(self.member.config.max_poll_interval), "the application takes too long")
        });
        phase.into_iter().chain(coordinator).chain(heartbeat).chain(auto).chain(commit).chain(late)
    }

    /// Whether no commit is pending for a revoked partition. Until then the member must not report
    /// the revocation.
    pub(super) fn is_settled(&self) -> bool {
        self.commits.iter().all(|commit| {
            commit.is_manual || commit.offsets.keys().all(|part| self.member.owned.contains(part))
        })
    }

    /// Whether a membership, a commit or an offset fetch needs the coordinator.
    fn needs_coordinator(&self, parts: &SortedMap<TopicPartition, Part>) -> bool {
        let fetches_offsets =
            parts.values().any(|part| matches!(part.position, Position::Committed { .. }));
        fetches_offsets || !self.commits.is_empty() || !matches!(self.member.phase, Phase::Out)
    }
}

/// A leaving member has no partitions, and so nothing to commit.
fn is_leaving(member: &Member) -> bool {
    matches!(member.phase, Phase::Leaving { .. })
}

impl Consumer {
    pub(super) fn subscribe(&mut self, now: Instant, topics: BTreeSet<Topic>) {
        let Some(group) = &mut self.group else {
            self.events.push_back(Event::Refused { error: ErrorCode::INVALID_GROUP_ID });
            return;
        };
        if topics.is_empty() {
            return self.leave(now);
        }
        group.member.topics.clone_from(&topics);
        if matches!(group.member.phase, Phase::Out | Phase::Leaving { .. }) {
            // Drop manually assigned partitions, even if the previous membership is still ending.
            self.parts.clear();
        }
        group.member.subscribed(now);
        self.cluster.want_only(&topics);
    }

    /// Switches to manual assignment.
    pub(super) fn forget_subscription(&mut self, now: Instant) {
        let Some(group) = &mut self.group else { return };
        if !matches!(group.member.phase, Phase::Out) {
            self.leave(now);
        }
    }

    /// Unsubscribes and leaves the group.
    pub(super) fn leave(&mut self, now: Instant) {
        if let Some(group) = &mut self.group {
            group.member.topics.clear();
        }
        self.begin_leaving(now);
    }

    /// Auto-commits, revokes all partitions, and starts leaving the group.
    fn begin_leaving(&mut self, now: Instant) {
        let until = now.after(self.config.common.request_timeout);
        self.auto_commit(now);
        let Some(group) = &mut self.group else { return };
        if matches!(group.member.phase, Phase::Out) {
            return;
        }
        group.member.phase = Phase::Leaving { until, requested: false };
        let parts = std::mem::take(&mut group.member.owned);
        self.drop_parts(parts, |parts| Event::Revoked { parts });
    }

    pub(super) fn drop_parts(
        &mut self,
        parts: BTreeSet<TopicPartition>,
        event: impl Fn(BTreeSet<TopicPartition>) -> Event,
    ) {
        self.parts.retain(|part, _| !parts.contains(part));
        if !parts.is_empty() {
            self.events.push_back(event(parts));
        }
    }

    /// Runs the group's timers, and sends the coordinator requests that are due.
    pub(super) fn drive_group(&mut self, now: Instant) {
        let Some(group) = &mut self.group else { return };
        if let (Some(since), Phase::Stable | Phase::Unjoined { .. } | Phase::Assigned { .. }) =
            (self.processing_since, &group.member.phase)
            && group.member.is_member()
            && since.after(group.member.config.max_poll_interval) <= now
        {
            probe!("consumer: leaves the group after the poll timeout");
            self.leave_on_poll_timeout(now);
        }
        let Some(group) = &mut self.group else { return };
        if group.auto_at <= now
            && matches!(group.member.phase, Phase::Out | Phase::Stable)
            && !self.parts.is_empty()
        {
            self.auto_commit(now);
        }
        self.expire_requests(now);
        self.advance(now);
        let Some(group) = &mut self.group else { return };
        if !group.needs_coordinator(&self.parts) {
            return;
        }
        // A coordinator that fails while idle fails no request, so check its connection.
        if let Coordinator::Known(broker) = group.coordinator
            && self.cluster.is_in_backoff(now, Peer::Coordinator(broker))
        {
            probe!("consumer: rediscovers an unreachable coordinator");
            self.mark_coordinator_unknown(now);
        }
        let Some(group) = &mut self.group else { return };
        match group.coordinator {
            Coordinator::Known(broker) => self.send_to_coordinator(now, Peer::Coordinator(broker)),
            Coordinator::Unknown { from, failures } if from <= now => {
                self.find_coordinator(now, failures)
            }
            Coordinator::Unknown { .. } | Coordinator::Requested { .. } => {}
        }
    }

    fn leave_on_poll_timeout(&mut self, now: Instant) {
        let Some(group) = &mut self.group else { return };
        let until = now.after(self.config.common.request_timeout);
        group.member.phase = Phase::Leaving { until, requested: false };
        let parts = std::mem::take(&mut group.member.owned);
        self.drop_parts(parts, |parts| Event::Lost { parts });
    }

    /// Times out commits and a pending leave.
    fn expire_requests(&mut self, now: Instant) {
        let Some(group) = &mut self.group else { return };
        while let Some(commit) =
            group.commits.front().filter(|commit| commit.until <= now && !group.committing)
        {
            if let Some(token) = commit.token {
                self.events.push_back(Event::Committed {
                    token,
                    outcome: Err(ErrorCode::REQUEST_TIMED_OUT),
                });
            }
            group.commits.pop_front();
        }
        if let Phase::Leaving { until, requested } = group.member.phase
            && until <= now
        {
            if requested {
                group.member.on_leave_unconfirmed();
            }
            group.member.left(now);
        }
    }

    /// Applies a new assignment and revokes partitions. Needs no coordinator.
    fn advance(&mut self, now: Instant) {
        let Some(group) = &mut self.group else { return };
        // While the application processes records, it keeps their partitions until its next poll.
        if self.processing_since.is_some() {
            return;
        }
        if matches!(group.member.phase, Phase::Assigned { .. }) {
            let (revoked, added) = group.member.apply(now);
            group.prepared = false;
            if !revoked.is_empty() {
                self.auto_commit(now);
            }
            self.drop_parts(revoked, |parts| Event::Revoked { parts });
            for part in &added {
                self.add_part(part.clone());
            }
            self.events.push_back(Event::Assigned { parts: added });
        }
        self.reconcile(now);
    }

    fn find_coordinator(&mut self, now: Instant, failures: u32) {
        let Some(peer) = self.cluster.any_peer(now) else { return };
        let Some(group) = &mut self.group else { return };
        let Some(Ok(version)) = self.cluster.ready(now, peer, Versions::FIND_COORDINATOR) else {
            return;
        };
        let request =
            FindCoordinatorRequest { key: group.member.config.id.clone(), ..Default::default() };
        group.coordinator = Coordinator::Requested { failures };
        self.cluster.send(
            now,
            peer,
            version,
            Request::FindCoordinator(request),
            Duration::ZERO,
            CallContext::Group(GroupCall::Coordinator),
        );
    }

    /// Sends the requests that are due to the coordinator.
    fn send_to_coordinator(&mut self, now: Instant, peer: Peer) {
        self.send_commit(now, peer);
        self.fetch_committed(now, peer);
        self.drive_membership(now, peer);
        if self.group.as_ref().is_some_and(|group| group.member.consumer_protocol.is_some()) {
            self.send_consumer_heartbeat(now, peer);
        } else {
            self.send_heartbeat(now, peer);
        }
    }

    pub(super) fn send_group_request(
        &mut self,
        now: Instant,
        peer: Peer,
        api: Api,
        call: GroupCall,
        extra: Duration,
        request: impl FnOnce(&mut Group) -> Request,
    ) -> bool {
        let Some(Ok(version)) = self.cluster.ready(now, peer, api) else { return false };
        let Some(group) = &mut self.group else { return false };
        let request = request(group);
        self.cluster.send(now, peer, version, request, extra, CallContext::Group(call));
        true
    }

    /// Sends the join, sync or leave request that is due.
    fn drive_membership(&mut self, now: Instant, peer: Peer) {
        let Some(group) = &mut self.group else { return };
        match &group.member.phase {
            Phase::Unjoined { from }
                if *from <= now && group.member.consumer_protocol.is_none() =>
            {
                self.join(now, peer)
            }
            Phase::Leading { .. } => self.assign_and_sync(now, peer),
            Phase::Leaving { requested: false, until } => {
                let until = *until;
                if group.committing || !group.commits.is_empty() {
                    return;
                }
                let Some((api, request)) = group.member.leave() else {
                    return group.member.left(now);
                };
                if self.send_group_request(now, peer, api, GroupCall::Leave, Duration::ZERO, |_| {
                    request
                }) && let Some(group) = &mut self.group
                {
                    group.member.phase = Phase::Leaving { until, requested: true };
                }
            }
            Phase::Stable => {
                let metadata = self.cluster.metadata();
                let count = |topic: &Topic| {
                    metadata
                        .topic(topic)
                        .map(|info| u32::try_from(info.partitions.len()).unwrap_or(u32::MAX))
                };
                let outdated = group.member.is_outdated(count);
                if outdated {
                    probe!("member: the leader sees that topics have changed");
                }
                let waited = group.member.is_rejoin_due(now);
                if waited {
                    probe!("member: the leader rejoins to assign withheld partitions");
                }
                if outdated || waited {
                    group.member.rejoin(now);
                    self.join(now, peer);
                }
            }
            Phase::Out
            | Phase::Unjoined { .. }
            | Phase::Joining
            | Phase::Syncing
            | Phase::Assigned { .. }
            | Phase::Leaving { .. } => {}
        }
    }

    /// Auto-commits, revokes partitions as required, and joins.
    fn join(&mut self, now: Instant, peer: Peer) {
        let Some(group) = &mut self.group else { return };
        if self.processing_since.is_some() {
            return;
        }
        if !group.prepared && group.member.is_member() {
            group.prepared = true;
            self.auto_commit(now);
            self.send_commit(now, peer);
        }
        let Some(group) = &mut self.group else { return };
        if group.member.is_member() && group.commits.iter().any(|commit| commit.token.is_none()) {
            return;
        }
        let revoked = group.member.to_revoke();
        group.member.owned.retain(|part| !revoked.contains(part));
        self.drop_parts(revoked, |parts| Event::Revoked { parts });
        let Some(group) = &mut self.group else { return };
        let wait = group.member.config.max_poll_interval;
        let phase = group.member.phase.clone();
        if !self.send_group_request(
            now,
            peer,
            Versions::JOIN_GROUP,
            GroupCall::Join,
            wait,
            |group| Request::JoinGroup(group.member.join()),
        ) && let Some(group) = &mut self.group
        {
            group.member.phase = phase;
        }
    }

    /// Sends SyncGroup. The leader first waits for the metadata of all subscribed topics, and
    /// computes the assignment.
    fn assign_and_sync(&mut self, now: Instant, peer: Peer) {
        let Some(group) = &self.group else { return };
        let wanted = group.member.topics_to_assign();
        let all: BTreeSet<Topic> = wanted.union(&group.member.topics).cloned().collect();
        let generation = group.member.generation;
        self.cluster.want_only(&all);
        let metadata = self.cluster.metadata();
        if wanted
            .iter()
            .any(|topic| metadata.topic(topic).is_none() && metadata.topic_error(topic).is_none())
        {
            return;
        }
        let count = |topic: &Topic| {
            Some((
                Topic::clone(topic),
                u32::try_from(metadata.topic(topic)?.partitions.len()).ok()?,
            ))
        };
        let counts: BTreeMap<Topic, u32> = wanted.iter().filter_map(count).collect();
        let wait = group.member.config.max_poll_interval;
        self.send_group_request(
            now,
            peer,
            Versions::SYNC_GROUP,
            GroupCall::Sync { generation },
            wait,
            |group| Request::SyncGroup(group.member.sync(counts)),
        );
    }

    fn send_heartbeat(&mut self, now: Instant, peer: Peer) {
        let Some(group) = &self.group else { return };
        let member = &group.member;
        let needs_heartbeat = matches!(
            member.phase,
            Phase::Stable | Phase::Assigned { .. } | Phase::Unjoined { .. } | Phase::Leading { .. }
        );
        if !member.is_member()
            || !needs_heartbeat
            || member.is_heartbeat_in_flight
            || member.heartbeat_at > now
        {
            return;
        }
        let call = GroupCall::Heartbeat { generation: member.generation };
        self.send_group_request(now, peer, Versions::HEARTBEAT, call, Duration::ZERO, |group| {
            Request::Heartbeat(group.member.heartbeat())
        });
    }

    pub(super) fn on_group_response(
        &mut self,
        now: Instant,
        call: GroupCall,
        response: Option<&Response>,
    ) {
        let Some(group) = &mut self.group else { return };
        let retry_at = now.after(
            self.config.common.retry_backoff.after(group.member.failures() + 1, self.cluster.rng()),
        );
        let lost = ErrorCode::NETWORK_EXCEPTION;
        let verdict = match (call, response) {
            (GroupCall::Coordinator, response) => {
                return self.on_find_coordinator_response(now, response);
            }
            (GroupCall::Commit, Some(Response::OffsetCommit(response))) => {
                return self.on_commit_response(now, Some(response));
            }
            (GroupCall::Commit, _) => return self.on_commit_response(now, None),
            (GroupCall::Committed { parts }, Some(Response::OffsetFetch(response))) => {
                return self.on_offset_fetch_response(now, parts, Some(response));
            }
            (GroupCall::Committed { parts }, _) => {
                return self.on_offset_fetch_response(now, parts, None);
            }
            (GroupCall::Leave, response) => {
                if matches!(group.member.phase, Phase::Leaving { .. }) {
                    if response.is_none() {
                        group.member.on_leave_unconfirmed();
                    }
                    group.member.left(now);
                }
                return;
            }
            (GroupCall::Join, Some(Response::JoinGroup(response))) => {
                group.member.on_join_response(now, retry_at, response)
            }
            (GroupCall::Sync { generation }, Some(Response::SyncGroup(response))) => {
                group.member.on_sync_response(retry_at, generation, response)
            }
            (GroupCall::Join | GroupCall::Sync { .. }, _) => group.member.on_error(retry_at, lost),
            (
                GroupCall::ConsumerHeartbeat { membership_id },
                Some(Response::ConsumerGroupHeartbeat(response)),
            ) => group.member.on_consumer_heartbeat_response(
                now,
                retry_at,
                membership_id,
                Some(response),
            ),
            (GroupCall::ConsumerHeartbeat { membership_id }, _) => {
                group.member.on_consumer_heartbeat_response(now, retry_at, membership_id, None)
            }
            (GroupCall::Heartbeat { generation }, Some(Response::Heartbeat(response))) => {
                group.member.on_heartbeat_response(now, retry_at, generation, response.error_code)
            }
            (GroupCall::Heartbeat { generation }, _) => group.member.on_heartbeat_response(
                now,
                retry_at,
                generation,
                ErrorCode::COORDINATOR_NOT_AVAILABLE,
            ),
        };
        self.apply_verdict(now, verdict);
    }

    pub(super) fn apply_verdict(&mut self, now: Instant, verdict: Verdict) {
        match verdict {
            Verdict::Continue => {}
            Verdict::FindCoordinator => self.mark_coordinator_unknown(now),
            Verdict::Fenced => self.lose_parts(),
            Verdict::Refused(error) => {
                self.lose_parts();
                self.events.push_back(Event::Refused { error });
            }
        }
    }

    fn lose_parts(&mut self) {
        let Some(group) = &mut self.group else { return };
        group.prepared = false;
        let parts = std::mem::take(&mut group.member.owned);
        self.drop_parts(parts, |parts| Event::Lost { parts });
    }

    fn on_find_coordinator_response(&mut self, now: Instant, response: Option<&Response>) {
        let Some(group) = &mut self.group else { return };
        let Coordinator::Requested { failures } = group.coordinator else { return };
        match response {
            Some(Response::FindCoordinator(found)) if found.error_code == ErrorCode::NONE => {
                group.coordinator = Coordinator::Known(found.node_id);
                let port = u16::try_from(found.port).unwrap_or(0);
                let lost = self.cluster.set_address(
                    now,
                    Peer::Coordinator(found.node_id),
                    Address { host: found.host.clone(), port },
                );
                for outcome in lost {
                    self.outcome(now, outcome);
                }
            }
            Some(Response::FindCoordinator(found)) if !found.error_code.is_retriable() => {
                let error = found.error_code;
                group.coordinator = Coordinator::Unknown {
                    from: now.after(self.config.common.request_timeout),
                    failures,
                };
                group.member.end_membership();
                group.member.phase = Phase::Out;
                self.apply_verdict(now, Verdict::Refused(error));
            }
            Some(_) | None => {
                let from = now.after(
                    self.config.common.retry_backoff.after(failures + 1, self.cluster.rng()),
                );
                group.coordinator = Coordinator::Unknown { from, failures: failures + 1 };
            }
        }
    }

    pub(super) fn mark_coordinator_unknown(&mut self, now: Instant) {
        let Some(group) = &mut self.group else { return };
        if let Coordinator::Known(_) = group.coordinator {
            let from = now.after(self.config.common.retry_backoff.after(1, self.cluster.rng()));
            group.coordinator = Coordinator::Unknown { from, failures: 0 };
        }
    }
}
