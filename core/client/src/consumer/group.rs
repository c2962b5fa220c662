//! The consumer's requests to its group coordinator: discovery, membership, and committing and
//! fetching offsets.
//!
//! A rebalance never revokes partitions while the application is processing their records. It waits
//! for the next `Poll`, for at most `max.poll.interval.ms`.

use klamm_protocol::collections::SortedMap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::consumer_protocol::ConsumerProtocol;
use super::member::{Member, Phase, Verdict};
use super::part::{Part, Position};
use super::{CallContext, Consumer, Event, GroupConfig, Isolation};
use crate::links::Peer;
use crate::producer::Token;
use crate::versions::{Api, Versions};
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, PartitionIndex};
use klamm_protocol::time::Instant;
use klamm_protocol::topic::{Topic, TopicPartition};
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use klamm_protocol::wire::api::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse, OffsetFetchResponsePartition,
};
use klamm_protocol::{Request, Response};
use klamm_protocol::{mutant, probe};

/// How many times a commit is retried for a topic that the coordinator does not know.
const UNKNOWN_MAX: u32 = 5;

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
    Asked { failures: u32 },
    Known(BrokerId),
}

/// An offset to commit, and the lowest leader epoch that may serve it (KIP-320).
#[derive(Clone, Copy, Debug)]
struct Committable {
    offset: Offset,
    epoch: LeaderEpoch,
}

/// A queued offset commit. Only the first in the queue can be in flight.
#[derive(Clone, Debug)]
struct Commit {
    /// `None` for an auto-commit.
    token: Option<Token>,
    /// Whether the partitions were assigned manually. Otherwise the commit ends with the
    /// membership.
    is_manual: bool,
    /// The membership that requested it. In the classic protocol each generation counts as one, so
    /// that a retry cannot overwrite the offset of a later owner.
    membership_id: u32,
    offsets: SortedMap<TopicPartition, Committable>,
    from: Instant,
    until: Instant,
    failures: u32,
}

#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) member: Member,
    coordinator: Coordinator,
    commits: VecDeque<Commit>,
    committing: bool,
    auto_at: Instant,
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
            Coordinator::Asked { .. } | Coordinator::Known(_) => None,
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
        group.member.phase = Phase::Leaving { until, asked: false };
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

    pub(super) fn commit(
        &mut self,
        now: Instant,
        token: Token,
        offsets: Option<BTreeMap<TopicPartition, Offset>>,
    ) {
        let delivered = || {
            self.parts
                .iter()
                .filter_map(|(part, state)| Some((part.clone(), state.delivered?)))
                .collect()
        };
        let offsets = offsets.unwrap_or_else(delivered);
        let offsets: SortedMap<TopicPartition, Committable> =
            offsets.into_iter().map(|(part, offset)| self.committable(part, offset)).collect();
        let until = now.after(self.config.common.request_timeout * 2);
        match &mut self.group {
            None => self
                .events
                .push_back(Event::Committed { token, outcome: Err(ErrorCode::INVALID_GROUP_ID) }),
            Some(_) if offsets.is_empty() => {
                self.events.push_back(Event::Committed { token, outcome: Ok(()) })
            }
            Some(group) => {
                group.commits.push_back(Commit {
                    token: Some(token),
                    is_manual: group.is_manual(),
                    membership_id: group.member.membership_id(),
                    offsets,
                    from: now,
                    until,
                    failures: 0,
                });
            }
        }
    }

    fn committable(&self, part: TopicPartition, offset: Offset) -> (TopicPartition, Committable) {
        // The leader epoch of an offset beyond the position is unknown.
        let state = self.parts.get(&part).filter(|state| Some(offset) <= state.delivered);
        let epoch = state.map_or(LeaderEpoch(-1), |state| state.epoch);
        (part, Committable { offset, epoch })
    }

    /// Queues a commit of the processed offsets, if auto-commit is enabled.
    pub(super) fn auto_commit(&mut self, now: Instant) {
        let Some(group) = &mut self.group else { return };
        let Some(interval) = group.member.config.auto_commit else { return };
        group.auto_at = now.after(interval);
        let dirty = self.parts.iter().filter(|(_, state)| state.processed != state.committed);
        let offsets: SortedMap<TopicPartition, Committable> = dirty
            .filter_map(|(part, state)| Some(self.committable(part.clone(), state.processed?)))
            .collect();
        let Some(group) = &mut self.group else { return };
        // A new auto-commit supersedes an older one that has not been sent.
        let sent = usize::from(group.committing);
        let mut at = 0;
        group.commits.retain(|commit| {
            at += 1;
            // Keep one that has a revoked partition, which no later commit includes.
            let has_revoked_partition =
                || !commit.offsets.keys().all(|part| self.parts.contains_key(part));
            at <= sent || commit.token.is_some() || has_revoked_partition()
        });
        if !offsets.is_empty() {
            let until = now.after(self.config.common.request_timeout);
            group.commits.push_back(Commit {
                token: None,
                is_manual: group.is_manual(),
                membership_id: group.member.membership_id(),
                offsets,
                from: now,
                until,
                failures: 0,
            });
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
            probe!("consumer: the application took too long, the group is left");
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
            probe!("consumer: the coordinator cannot be reached, and is looked for again");
            self.mark_coordinator_unknown(now);
        }
        let Some(group) = &mut self.group else { return };
        match group.coordinator {
            Coordinator::Known(broker) => self.send_to_coordinator(now, Peer::Coordinator(broker)),
            Coordinator::Unknown { from, failures } if from <= now => {
                self.find_coordinator(now, failures)
            }
            Coordinator::Unknown { .. } | Coordinator::Asked { .. } => {}
        }
    }

    fn leave_on_poll_timeout(&mut self, now: Instant) {
        let Some(group) = &mut self.group else { return };
        let until = now.after(self.config.common.request_timeout);
        group.member.phase = Phase::Leaving { until, asked: false };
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
        if let Phase::Leaving { until, asked } = group.member.phase
            && until <= now
        {
            if asked {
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
        group.coordinator = Coordinator::Asked { failures };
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

    fn send_commit(&mut self, now: Instant, peer: Peer) {
        let Some(group) = &self.group else { return };
        // Commits of a membership that has ended are invalid. Fail them all now, because no later
        // input would fail the rest.
        let is_stale = |group: &Group| {
            let has_ended = |commit: &Commit| {
                !group.member.is_member() || commit.membership_id != group.member.membership_id()
            };
            !group.committing
                && group
                    .commits
                    .front()
                    .is_some_and(|commit| !commit.is_manual && has_ended(commit))
        };
        if is_stale(group) {
            while let Some(group) = self.group.as_ref().filter(|group| is_stale(group)) {
                let is_late = group.member.is_member() && group.member.consumer_protocol.is_none();
                self.commit_failed(if is_late {
                    ErrorCode::ILLEGAL_GENERATION
                } else {
                    ErrorCode::UNKNOWN_MEMBER_ID
                });
            }
            return self.send_commit(now, peer);
        }
        // The coordinator handles a connection's requests in order, and responds to a join only
        // when all members have joined. A commit would be blocked until then.
        let is_joining = group.member.consumer_protocol.is_none()
            && matches!(group.member.phase, Phase::Joining | Phase::Syncing);
        while is_joining
            && self.group.as_ref().is_some_and(|group| {
                !group.committing && group.commits.front().is_some_and(|commit| !commit.is_manual)
            })
        {
            probe!("consumer: a commit is refused while the group rebalances");
            self.commit_failed(ErrorCode::REBALANCE_IN_PROGRESS);
        }
        let Some(group) = &self.group else { return };
        let Some(commit) =
            group.commits.front().filter(|commit| !group.committing && commit.from <= now)
        else {
            return;
        };
        let is_manual = commit.is_manual;
        let request = commit_request(&group.member, is_manual, &commit.offsets);
        let parts: Vec<TopicPartition> = commit.offsets.keys().cloned().collect();
        if self.send_group_request(
            now,
            peer,
            Versions::OFFSET_COMMIT,
            GroupCall::Commit,
            Duration::ZERO,
            |_| Request::OffsetCommit(request),
        ) {
            if let Some(group) = &mut self.group {
                group.committing = true;
            }
            // The committed offset is unknown until the response arrives, so a position that is
            // moved back in the meantime must be committed too.
            for part in parts {
                if let Some(state) = self.parts.get_mut(&part) {
                    state.committed = None;
                }
            }
        }
    }

    fn commit_failed(&mut self, error: ErrorCode) {
        let Some(group) = &mut self.group else { return };
        group.committing = false;
        if let Some(Commit { token: Some(token), .. }) = group.commits.pop_front() {
            self.events.push_back(Event::Committed { token, outcome: Err(error) });
        }
    }

    fn on_commit_response(&mut self, now: Instant, response: Option<&OffsetCommitResponse>) {
        let Some(group) = &mut self.group else { return };
        let Some(commit) = group.commits.front_mut().filter(|_| group.committing) else { return };
        group.committing = false;
        let mut error = response.is_none().then_some(ErrorCode::NETWORK_EXCEPTION);
        for topic in response.into_iter().flat_map(|response| &response.topics) {
            for partition in &topic.partitions {
                let part = TopicPartition {
                    topic: topic.name.as_str().into(),
                    partition: partition.partition_index,
                };
                if partition.error_code != ErrorCode::NONE {
                    error = error.or(Some(partition.error_code));
                } else if let Some(Committable { offset, .. }) = commit.offsets.remove(&part)
                    && let Some(state) = self.parts.get_mut(&part)
                {
                    // A retry includes only the other partitions.
                    state.committed = Some(offset);
                }
            }
        }
        // The coordinator may not know a new topic yet. One that stays unknown has been deleted,
        // and must not block later commits.
        let is_unknown = matches!(
            error,
            Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID)
        );
        let is_deleted = is_unknown && commit.failures >= UNKNOWN_MAX;
        match error {
            None => {
                let commit = group.commits.pop_front().expect("it is the first");
                for (part, Committable { offset, .. }) in commit.offsets {
                    if let Some(state) = self.parts.get_mut(&part) {
                        state.committed = Some(offset);
                    }
                }
                if let Some(token) = commit.token {
                    self.events.push_back(Event::Committed { token, outcome: Ok(()) });
                }
            }
            Some(error) if is_deleted => {
                probe!("consumer: offsets of a topic that is gone are given up");
                self.commit_failed(error);
            }
            Some(error) if error.is_retriable() => {
                commit.failures += 1;
                commit.from = now.after(
                    self.config.common.retry_backoff.after(commit.failures, self.cluster.rng()),
                );
                if error != ErrorCode::COORDINATOR_LOAD_IN_PROGRESS && !is_unknown {
                    self.mark_coordinator_unknown(now);
                }
            }
            Some(error) => {
                // The membership may have ended, so send a heartbeat now.
                group.member.heartbeat_at = now;
                self.commit_failed(error);
            }
        }
    }

    fn fetch_committed(&mut self, now: Instant, peer: Peer) {
        let is_due = |state: &Part| matches!(state.position, Position::Committed { asked: false, from } if from <= now);
        let parts: BTreeSet<TopicPartition> = self
            .parts
            .iter()
            .filter(|(_, state)| is_due(state))
            .map(|(part, _)| part.clone())
            .collect();
        // Wait for pending commits, so that the offset fetch sees them.
        if parts.is_empty() || self.group.as_ref().is_some_and(|group| !group.commits.is_empty()) {
            return;
        }
        let mut topics: Vec<OffsetFetchRequestTopic> = Vec::new();
        for part in &parts {
            if topics.last().is_none_or(|topic| *topic.name != *part.topic) {
                topics.push(OffsetFetchRequestTopic {
                    name: part.topic.to_string(),
                    ..Default::default()
                });
            }
            topics.last_mut().expect("one was just pushed").partition_indexes.push(part.partition);
        }
        let require_stable = self.config.isolation == Isolation::ReadCommitted;
        let call = GroupCall::Committed { parts: parts.clone() };
        let sent = self.send_group_request(
            now,
            peer,
            Versions::OFFSET_FETCH,
            call,
            Duration::ZERO,
            |group| {
                let group_id = group.member.config.id.clone();
                Request::OffsetFetch(OffsetFetchRequest {
                    group_id,
                    topics: Some(topics),
                    require_stable,
                    ..Default::default()
                })
            },
        );
        if !sent {
            return;
        }
        for part in &parts {
            self.parts.get_mut(part).expect("it is assigned").position =
                Position::Committed { asked: true, from: now };
        }
    }

    fn on_offset_fetch_response(
        &mut self,
        now: Instant,
        parts: BTreeSet<TopicPartition>,
        response: Option<&OffsetFetchResponse>,
    ) {
        let group_error =
            response.map_or(ErrorCode::NETWORK_EXCEPTION, |response| response.error_code);
        let mut answers: SortedMap<TopicPartition, (ErrorCode, Committable)> = SortedMap::new();
        for topic in response.into_iter().flat_map(|response| &response.topics) {
            let part = |number: PartitionIndex| TopicPartition {
                topic: topic.name.as_str().into(),
                partition: number,
            };
            let committable = |p: &OffsetFetchResponsePartition| Committable {
                offset: p.committed_offset,
                epoch: p.committed_leader_epoch,
            };
            answers.extend(
                topic
                    .partitions
                    .iter()
                    .map(|p| (part(p.partition_index), (p.error_code, committable(p)))),
            );
        }
        for part in parts {
            let answer = answers.get(&part).copied().filter(|_| group_error == ErrorCode::NONE);
            self.on_committed_offset(now, &part, answer);
        }
        if matches!(
            group_error,
            ErrorCode::NETWORK_EXCEPTION
                | ErrorCode::NOT_COORDINATOR
                | ErrorCode::COORDINATOR_NOT_AVAILABLE
        ) {
            self.mark_coordinator_unknown(now);
        }
    }

    fn on_committed_offset(
        &mut self,
        now: Instant,
        part: &TopicPartition,
        answer: Option<(ErrorCode, Committable)>,
    ) {
        let Some(state) = self.parts.get_mut(part) else { return };
        if !matches!(state.position, Position::Committed { asked: true, .. }) {
            return;
        }
        match answer {
            Some((ErrorCode::NONE, Committable { offset, epoch })) if offset >= Offset::ZERO => {
                state.seek(Position::At { next: offset });
                state.epoch = state.epoch.max(epoch);
                state.committed = Some(offset);
            }
            Some((ErrorCode::NONE, _)) => self.reset(part),
            Some(_) | None => {
                mutant!(LookupTakenForNone, return self.reset(part));
                let from = now.after(self.config.common.retry_backoff.after(1, self.cluster.rng()));
                state.position = Position::Committed { asked: false, from };
            }
        }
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
            Phase::Leaving { asked: false, until } => {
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
                    group.member.phase = Phase::Leaving { until, asked: true };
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
                    probe!("member: the leader asks again for what it withheld");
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
        let pause = now.after(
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
                group.member.on_join_response(now, pause, response)
            }
            (GroupCall::Sync { generation }, Some(Response::SyncGroup(response))) => {
                group.member.on_sync_response(pause, generation, response)
            }
            (GroupCall::Join | GroupCall::Sync { .. }, _) => group.member.on_error(pause, lost),
            (
                GroupCall::ConsumerHeartbeat { membership_id },
                Some(Response::ConsumerGroupHeartbeat(response)),
            ) => group.member.on_consumer_heartbeat_response(
                now,
                pause,
                membership_id,
                Some(response),
            ),
            (GroupCall::ConsumerHeartbeat { membership_id }, _) => {
                group.member.on_consumer_heartbeat_response(now, pause, membership_id, None)
            }
            (GroupCall::Heartbeat { generation }, Some(Response::Heartbeat(response))) => {
                group.member.on_heartbeat_response(now, pause, generation, response.error_code)
            }
            (GroupCall::Heartbeat { generation }, _) => group.member.on_heartbeat_response(
                now,
                pause,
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
        let Coordinator::Asked { failures } = group.coordinator else { return };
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

    fn mark_coordinator_unknown(&mut self, now: Instant) {
        let Some(group) = &mut self.group else { return };
        if let Coordinator::Known(_) = group.coordinator {
            let from = now.after(self.config.common.retry_backoff.after(1, self.cluster.rng()));
            group.coordinator = Coordinator::Unknown { from, failures: 0 };
        }
    }
}

fn commit_request(
    member: &Member,
    is_manual: bool,
    offsets: &SortedMap<TopicPartition, Committable>,
) -> OffsetCommitRequest {
    let mut topics: Vec<OffsetCommitRequestTopic> = Vec::new();
    for (part, Committable { offset, epoch }) in offsets {
        if topics.last().is_none_or(|topic| *topic.name != *part.topic) {
            topics.push(OffsetCommitRequestTopic {
                name: part.topic.to_string(),
                ..Default::default()
            });
        }
        let partition = OffsetCommitRequestPartition {
            partition_index: part.partition,
            committed_offset: *offset,
            committed_leader_epoch: *epoch,
            committed_metadata: Some(String::new()),
        };
        topics.last_mut().expect("one was just pushed").partitions.push(partition);
    }
    OffsetCommitRequest {
        group_id: member.config.id.clone(),
        generation_id_or_member_epoch: if is_manual { -1 } else { member.generation },
        member_id: if is_manual { String::new() } else { member.id.clone() },
        group_instance_id: member.config.instance.clone().filter(|_| !is_manual),
        topics,
        ..Default::default()
    }
}
