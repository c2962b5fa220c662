//! Fetches the metadata log from the leader of the quorum (KIP-595).

use super::recovery::CHOOSE_COPY;
use super::snapshot_receiver::SnapshotReceiver;
use super::{Call, MetadataManager};
use crate::broker::context::{CallOutcome, Context, Phase};
use crate::broker::io::Halt;
use crate::broker::io::{Fetched, Unreachable};
use crate::broker::replica::{METADATA, ReplicaManager};
use klamm_log::log::Log;
use klamm_log::log::snapshot::SnapshotId;
use klamm_log::partition::follower::Follower;
use klamm_metadata::quorum::Quorum;
use klamm_protocol::Response;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, CallId, LeaderEpoch, Offset};
use klamm_protocol::wire::api::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData, ReplicaState,
};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{mutant, probe};
use std::time::Duration;

/// Kafka's `raft.MAX_FETCH_WAIT_MS`.
pub(crate) const FETCH_WAIT_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Default)]
pub(super) struct FetchState {
    /// Epoch and target of the last `Fetch` or `FetchSnapshot` request.
    last_request: Option<(LeaderEpoch, BrokerId)>,
    /// The offset at which a corrupt response was last logged.
    logged_corruption: Option<Offset>,
    /// The response to the last request was slow to arrive, so the leader's high watermark in it
    /// may be old.
    is_slow: bool,
}

impl MetadataManager {
    /// Sends the next `Fetch` or `FetchSnapshot`, if none is in flight and everything fetched
    /// before is durable.
    pub(crate) fn fetch_if_idle(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        let is_in_flight =
            self.calls.is_in_flight(&Call::Fetch) || self.calls.is_in_flight(&Call::FetchSnapshot);
        if is_in_flight
            || cx.phase() == Phase::Stopping
            || self.quorum().is_none_or(Quorum::is_leader)
        {
            return;
        }
        let Some(follower) = replicas
            .follower(METADATA)
            .filter(|follower| follower.log.durable() >= follower.log.end())
        else {
            return;
        };
        if self.receiver.as_ref().is_some_and(SnapshotReceiver::is_complete) {
            return;
        }
        let Some((epoch, to)) = self
            .quorum
            .as_mut()
            .and_then(|quorum| Some((quorum.epoch(), quorum.fetch_target(cx.now())?)))
        else {
            return;
        };
        self.receiver.take_if(|receiver| receiver.epoch() != epoch);
        if to.id == cx.me() {
            return;
        }
        self.fetch.last_request = Some((epoch, to.id));
        self.fetch.is_slow = false;
        let timeout = cx.quorum_config().request_timeout;
        if let Some(receiver) = &self.receiver {
            self.calls.send(cx, to, receiver.next_request(cx), timeout, Call::FetchSnapshot);
        } else {
            let request = self.fetch_request(cx, follower, epoch);
            self.calls.send(cx, to, request, timeout + max_wait(cx), Call::Fetch);
        }
    }

    fn fetch_request(&self, cx: &Context, follower: &Follower, epoch: LeaderEpoch) -> FetchRequest {
        let config = cx.quorum_config();
        let partition = FetchPartition {
            partition: METADATA.index,
            current_leader_epoch: epoch,
            fetch_offset: follower.log.end(),
            // Kafka rejects -1 for an empty log.
            last_fetched_epoch: self.last_epoch(&follower.log).unwrap_or(LeaderEpoch(0)),
            log_start_offset: follower.log.start(),
            // Zero would tell the leader that this disk is full.
            partition_max_bytes: config.fetch_max_bytes.max(1),
            replica_directory_id: config.directory,
            high_watermark: follower.high_watermark(),
            ..Default::default()
        };
        FetchRequest {
            cluster_id: Some(cx.config().cluster.clone()),
            replica_state: ReplicaState { replica_id: cx.me(), replica_epoch: -1 },
            max_wait_ms: i32::try_from(max_wait(cx).as_millis()).expect("at most FETCH_WAIT_MAX"),
            min_bytes: 1,
            max_bytes: config.fetch_max_bytes,
            session_epoch: -1,
            topics: vec![FetchTopic {
                topic_id: METADATA.topic,
                partitions: vec![partition],
                ..Default::default()
            }],
            klamm_clock: self.clock_report(cx),
            ..Default::default()
        }
    }

    /// An observer that gave up on the leader now would cancel the response, and request it again.
    /// A voter asks for pre-votes, and keeps receiving.
    pub(crate) fn on_receiving(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        call: CallId,
    ) {
        if matches!(self.calls.purpose(call), Some(Call::Fetch | Call::FetchSnapshot)) {
            self.fetch.is_slow = true;
            if self.quorum().is_some_and(|quorum| !quorum.is_voter()) {
                self.accept_response(cx, replicas);
            }
        }
    }

    pub(super) fn on_fetch_response(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        outcome: CallOutcome,
        batches: Fetched,
    ) {
        let response = match outcome {
            Ok(Response::Fetch(response)) if response.error_code == ErrorCode::NONE => response,
            Ok(_) => return self.on_fetch_failed(cx, replicas),
            Err(why) => return self.on_leader_unreachable(cx, replicas, why),
        };
        let Some(data) = response.responses.first().and_then(|topic| topic.partitions.first())
        else {
            return self.on_fetch_failed(cx, replicas);
        };
        if data.error_code != ErrorCode::NONE {
            self.on_fetch_failed(cx, replicas);
        }
        self.on_leader_hint(
            cx,
            replicas,
            data.current_leader.leader_epoch,
            data.current_leader.leader_id,
            leader_address(&response, data),
        );
        if data.error_code != ErrorCode::NONE {
            return;
        }
        let Some(epoch) = self.accept_response(cx, replicas) else {
            return self.on_fetch_failed(cx, replicas);
        };
        if let Some((_, leader)) = self.fetch.last_request {
            self.on_leader_clock(cx, leader, &response.klamm_clock);
        }
        let Some(log) = replicas.follower(METADATA).map(|follower| &follower.log) else { return };
        if data.snapshot_id.epoch.0 >= 0 {
            if !self.halt_if_committed(cx, replicas, data.snapshot_id.end_offset) {
                self.begin_snapshot(
                    cx,
                    replicas,
                    epoch,
                    SnapshotId { end: data.snapshot_id.end_offset, epoch: data.snapshot_id.epoch },
                );
            }
        } else if let Some(to) = self.divergence(log, data) {
            if to < log.start() && self.image().was_repaired() {
                return cx.halt(Halt::MetadataConflict {
                    why: format!(
                        "the metadata log was repaired both here and on another controller. \
                     {CHOOSE_COPY}"
                    ),
                });
            }
            let to_keep = to.clamp(log.start(), log.end());
            if !self.halt_if_committed(cx, replicas, to) {
                replicas.truncate(cx, METADATA, to_keep);
            }
        } else {
            self.append_fetched(cx, replicas, epoch, data.high_watermark, batches);
        }
    }

    /// A response counts only if its sender is still the leader of the request's epoch. If so,
    /// records that the leader is alive and returns the epoch.
    pub(super) fn accept_response(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
    ) -> Option<LeaderEpoch> {
        let (epoch, sender) = self.fetch.last_request?;
        self.quorum().filter(|quorum| {
            quorum.epoch() == epoch && quorum.leader().is_some_and(|(id, _)| id == sender)
        })?;
        self.with_quorum(cx, replicas, |quorum, now, _| quorum.on_fetch_success(now.at, epoch));
        self.leader_watch.on_response(cx, sender, epoch);
        Some(epoch)
    }

    /// Any response may reveal a newer epoch, or its leader.
    pub(super) fn on_leader_hint(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        epoch: LeaderEpoch,
        leader: BrokerId,
        address: Option<Address>,
    ) {
        let (leader, address) = if leader.0 >= 0 { (Some(leader), address) } else { (None, None) };
        if epoch.0 >= 0 {
            self.with_quorum(cx, replicas, |quorum, now, _| {
                quorum.on_leader_and_epoch(now.at, epoch, leader, address)
            });
        }
    }

    pub(super) fn on_fetch_failed(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        self.with_quorum(cx, replicas, |quorum, now, _| quorum.on_fetch_failure(now.at));
    }

    pub(super) fn on_leader_unreachable(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        why: Unreachable,
    ) {
        self.on_fetch_failed(cx, replicas);
        // A refused connection shows that the process is gone.
        if let Some((_, target)) = self.fetch.last_request
            && why == Unreachable::Refused
        {
            self.with_quorum(cx, replicas, |quorum, now, _| quorum.on_peer_exit(now.at, target));
        }
    }

    fn append_fetched(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        epoch: LeaderEpoch,
        leader_high: Offset,
        batches: Fetched,
    ) {
        let has_valid_epochs = |batches: &Vec<Batch>| {
            replicas
                .follower(METADATA)
                .is_none_or(|f| f.log.epochs().valid_prefix_len(batches, epoch) == batches.len())
        };
        let Some(batches) = batches
            .into_iter()
            .next()
            .unwrap_or_else(|| Ok(Vec::new()))
            .ok()
            .filter(has_valid_epochs)
        else {
            probe!("a fetched batch of the metadata log is corrupt");
            self.log_corrupt_response(cx, replicas);
            return self.on_fetch_failed(cx, replicas);
        };
        for batch in &batches {
            if replicas.append_as_follower(cx, METADATA, batch, false)
                && let Err(why) = self.read_batch(cx, replicas, batch)
            {
                return cx.halt_on_metadata(why);
            }
        }
        self.with_quorum(cx, replicas, |quorum, now, tail| quorum.on_log_changed(now.at, tail));
        replicas.follow_high_watermark(METADATA, leader_high);
        let Some(high) = replicas.follower(METADATA).map(|follower| follower.high_watermark())
        else {
            return;
        };
        self.with_quorum(cx, replicas, |quorum, now, _| {
            quorum.on_leader_high_watermark(now.at, high)
        });
        mutant!(ActBeforeCommit, let high = replicas.log(METADATA).map_or(high, Log::end));
        self.apply_committed(cx, replicas, high);
        // A new leader's high watermark may be behind until it has committed a record of its own
        // epoch.
        let has_applied_epoch = |log: &Log| {
            let is_at_end = self.applied() == log.end() && self.last_epoch(log) == Some(epoch);
            is_at_end
                || log
                    .epochs()
                    .entries()
                    .last()
                    .is_some_and(|(last, start)| *last == epoch && *start < self.applied())
        };
        if self.applied() >= leader_high && replicas.log(METADATA).is_some_and(has_applied_epoch) {
            self.has_caught_up = true;
            self.with_quorum(cx, replicas, |quorum, _, _| quorum.trust_log());
            if !self.fetch.is_slow {
                replicas.note_metadata_confirmed(cx);
            }
        }
    }

    fn log_corrupt_response(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        let (Some(end), Some((_, leader))) =
            (replicas.log(METADATA).map(Log::end), self.fetch.last_request)
        else {
            return;
        };
        if self.fetch.logged_corruption.replace(end) != Some(end) {
            cx.error(format!(
                "cannot fetch the metadata log from offset {end}: node {leader} sends corrupt \
                 records; retrying. If this persists, stop node {leader} so that another \
                 controller takes over"
            ));
        }
    }
}

/// Followers know that the leader is alive only from its responses, so an idle one must respond
/// well within their fetch timeout.
fn max_wait(cx: &Context) -> Duration {
    (cx.quorum_config().fetch_timeout / 4).clamp(Duration::from_millis(1), FETCH_WAIT_MAX)
}

fn leader_address(response: &FetchResponse, data: &PartitionData) -> Option<Address> {
    let node = response
        .node_endpoints
        .iter()
        .find(|node| node.node_id == data.current_leader.leader_id)?;
    Some(Address { host: node.host.clone(), port: u16::try_from(node.port).ok()? })
}
