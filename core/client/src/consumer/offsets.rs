//! Commits offsets to the group coordinator, and fetches the committed ones.

use super::group::{Group, GroupCall};
use super::member::{Member, Phase};
use super::part::{Part, Position};
use super::{Consumer, Event, Isolation};
use crate::links::Peer;
use crate::producer::Token;
use crate::versions::Versions;
use klamm_protocol::Request;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex};
use klamm_protocol::time::Instant;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use klamm_protocol::wire::api::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse, OffsetFetchResponsePartition,
};
use klamm_protocol::{mutant, probe};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How many times a commit is retried for a topic that the coordinator does not know.
const UNKNOWN_MAX: u32 = 5;

/// An offset to commit, and the lowest leader epoch that may serve it (KIP-320).
#[derive(Clone, Copy, Debug)]
pub(super) struct Committable {
    offset: Offset,
    epoch: LeaderEpoch,
}

/// A queued offset commit. Only the first in the queue can be in flight.
#[derive(Clone, Debug)]
pub(super) struct Commit {
    /// `None` for an auto-commit.
    pub(super) token: Option<Token>,
    /// Whether the partitions were assigned manually. Otherwise the commit ends with the
    /// membership.
    pub(super) is_manual: bool,
    /// The membership that requested it. In the classic protocol each generation counts as one, so
    /// that a retry cannot overwrite the offset of a later owner.
    membership_id: u32,
    pub(super) offsets: SortedMap<TopicPartition, Committable>,
    pub(super) from: Instant,
    pub(super) until: Instant,
    failures: u32,
}

impl Consumer {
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

    pub(super) fn send_commit(&mut self, now: Instant, peer: Peer) {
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

    pub(super) fn on_commit_response(
        &mut self,
        now: Instant,
        response: Option<&OffsetCommitResponse>,
    ) {
        let Some(group) = &mut self.group else { return };
        if !group.committing {
            return;
        }
        let Some(commit) = group.commits.front_mut() else { return };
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
                probe!("consumer: a commit for a deleted topic fails");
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

    pub(super) fn fetch_committed(&mut self, now: Instant, peer: Peer) {
        let is_due = |state: &Part| matches!(state.position, Position::Committed { requested: false, from } if from <= now);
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
                Position::Committed { requested: true, from: now };
        }
    }

    pub(super) fn on_offset_fetch_response(
        &mut self,
        now: Instant,
        parts: BTreeSet<TopicPartition>,
        response: Option<&OffsetFetchResponse>,
    ) {
        let group_error =
            response.map_or(ErrorCode::NETWORK_EXCEPTION, |response| response.error_code);
        let mut results: SortedMap<TopicPartition, (ErrorCode, Committable)> = SortedMap::new();
        for topic in response.into_iter().flat_map(|response| &response.topics) {
            let part = |number: PartitionIndex| TopicPartition {
                topic: topic.name.as_str().into(),
                partition: number,
            };
            let committable = |p: &OffsetFetchResponsePartition| Committable {
                offset: p.committed_offset,
                epoch: p.committed_leader_epoch,
            };
            results.extend(
                topic
                    .partitions
                    .iter()
                    .map(|p| (part(p.partition_index), (p.error_code, committable(p)))),
            );
        }
        for part in parts {
            let result = results.get(&part).copied().filter(|_| group_error == ErrorCode::NONE);
            self.on_committed_offset(now, &part, result);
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
        result: Option<(ErrorCode, Committable)>,
    ) {
        let Some(state) = self.parts.get_mut(part) else { return };
        if !matches!(state.position, Position::Committed { requested: true, .. }) {
            return;
        }
        match result {
            Some((ErrorCode::NONE, Committable { offset, epoch })) if offset >= Offset::ZERO => {
                state.seek(Position::At { next: offset });
                state.epoch = state.epoch.max(epoch);
                state.committed = Some(offset);
            }
            Some((ErrorCode::NONE, _)) => self.reset(part),
            Some(_) | None => {
                mutant!(LookupTakenForNone, return self.reset(part));
                let from = now.after(self.config.common.retry_backoff.after(1, self.cluster.rng()));
                state.position = Position::Committed { requested: false, from };
            }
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
