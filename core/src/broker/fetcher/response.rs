//! Applies a leader's fetch response to the local replicas, and tracks whether the leader is
//! reachable.

use super::compacted::{self, Step};
use super::source_check::SourceCheck;
use super::{Fetcher, ReplicaFetchers, has_room_for};
use crate::broker::context::{CallOutcome, Context};
use crate::broker::io::{Fetched, Unreachable};
use crate::broker::replica::ReplicaManager;
use klamm_log::log::Log;
use klamm_log::partition::follower::Follower;
use klamm_metadata::controller::Image;
use klamm_protocol::Response;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionId};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::fetch::{FetchResponse, PartitionData};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{guard, mutant, probe};
use std::time::Duration;

/// How long a leader that refuses connections is suspected to be down. The controller finds out in
/// one round trip; if it disagrees by then, it is right.
const SUSPECT_REFUSED: Duration = Duration::from_secs(1);
/// How long a leader is suspected while a broken connection is reopened. Clients lose theirs at the
/// same moment and ask for metadata at once. If it names the old leader, some ask again only
/// seconds later.
const SUSPECT_DISCONNECTED: Duration = Duration::from_millis(200);
/// Errors that the next metadata update resolves, and that are not logged.
const TRANSIENT: [ErrorCode; 5] = [
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::FENCED_LEADER_EPOCH,
    ErrorCode::UNKNOWN_LEADER_EPOCH,
    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode::UNKNOWN_TOPIC_ID,
];

#[derive(Clone, Debug, Default)]
pub(super) struct Health {
    /// The previous fetch got a response.
    has_responded: bool,
    /// A connection has been refused since the last response.
    is_refusing: bool,
    suspected_until: Option<Instant>,
    /// The failures logged since fetching last worked.
    logged_failures: SortedSet<Unreachable>,
    logged_errors: SortedSet<ErrorCode>,
}

impl ReplicaFetchers {
    /// Whether a leader seems to be down. Clients are not sent to it, since they would wait for it
    /// while another is elected.
    pub(crate) fn is_suspected(&self, cx: &Context, leader: BrokerId) -> bool {
        self.fetchers
            .get(&leader)
            .and_then(|fetcher| fetcher.health.suspected_until)
            .is_some_and(|until| cx.now() < until)
    }

    pub(crate) fn suspects_any(&self, cx: &Context) -> bool {
        self.fetchers.keys().any(|leader| self.is_suspected(cx, *leader))
    }

    pub(super) fn on_fetch_response(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        leader: BrokerId,
        outcome: CallOutcome,
        batches: Fetched,
    ) {
        let Some(fetcher) = self.fetchers.get_mut(&leader) else { return };
        fetcher.is_in_flight = false;
        let response = match outcome {
            Ok(Response::Fetch(response)) if response.error_code == ErrorCode::NONE => response,
            Ok(Response::Fetch(_)) => {
                probe!("a leader does not know the fetch session");
                fetcher.reset_session();
                return self.back_off(cx, leader);
            }
            Ok(_) => return self.on_fetch_failed(cx, leader, None),
            Err(why) => return self.on_fetch_failed(cx, leader, Some(why)),
        };
        fetcher.update_session(&response);
        let mut batches = batches.into_iter();
        for topic in response.responses {
            for data in topic.partitions {
                let id = PartitionId { topic: topic.topic_id, index: data.partition_index };
                if let Ok(batches) = batches.next().unwrap_or_else(|| Ok(Vec::new())) {
                    self.on_partition_data(cx, image, replicas, (leader, id), &data, &batches);
                } else {
                    probe!("a fetched batch is corrupt");
                    self.on_partition_error(cx, replicas, leader, id, ErrorCode::CORRUPT_MESSAGE);
                }
            }
        }
        let fetcher = self.fetchers.get_mut(&leader).expect("only events remove a fetcher");
        // A partition that got an error has left the session.
        for id in replicas.corrupt_replicas() {
            if replicas.follower(id).is_some()
                && fetcher.partitions.get(&id).is_some_and(Option::is_some)
            {
                replicas.on_peer_seen(cx, image, id, leader);
            }
        }
        fetcher.log_recovery(cx, leader);
        // The positions were needed to match the response. A leader that keeps no session gets all
        // of them again.
        if fetcher.session_id == 0 {
            probe!("a follower fetches without a session");
            fetcher.reset_session();
        }
        // Ahead of the next fetch, which shares the connection and may wait long.
        self.query_log_bounds(cx, image, replicas, leader);
        self.ready.insert(leader);
    }

    /// A connection that has just broken is reopened at once, because a refusal shows that the
    /// leader's process is gone.
    fn on_fetch_failed(&mut self, cx: &mut Context, leader: BrokerId, why: Option<Unreachable>) {
        let Some(fetcher) = self.fetchers.get_mut(&leader) else { return };
        fetcher.reset_session();
        let health = &mut fetcher.health;
        let had_responded = std::mem::take(&mut health.has_responded);
        if why == Some(Unreachable::Refused) && !std::mem::replace(&mut health.is_refusing, true) {
            probe!("a leader refuses connections and is suspected to be down");
            health.suspected_until = Some(cx.now().after(SUSPECT_REFUSED));
        } else if why == Some(Unreachable::Lost) && had_responded {
            health.suspected_until = Some(cx.now().after(SUSPECT_DISCONNECTED));
            self.ready.insert(leader);
            return;
        }
        // A response of the wrong type counts as a broken connection.
        let why = why.unwrap_or(Unreachable::Lost);
        if health.logged_failures.insert(why) {
            cx.warn(format!("cannot fetch from leader broker {leader}: {why}; retrying"));
        }
        self.back_off(cx, leader);
    }

    pub(super) fn on_partition_error(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        leader: BrokerId,
        id: PartitionId,
        code: ErrorCode,
    ) {
        if let (Some(fetcher), Some(partition)) = (self.fetchers.get_mut(&leader), replicas.get(id))
            && !TRANSIENT.contains(&code)
            && fetcher.health.logged_errors.insert(code)
        {
            cx.warn(format!(
                "{}: cannot fetch from leader broker {leader}: {code}; retrying",
                partition.folder()
            ));
        }
        self.on_source_error(cx, replicas, leader, id, code);
        self.delay_partition(cx, leader, id);
    }

    fn on_partition_data(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        (leader, id): (BrokerId, PartitionId),
        data: &PartitionData,
        batches: &[Batch],
    ) {
        let (Some(follower), Some(fetcher)) =
            (replicas.follower(id), self.fetchers.get_mut(&leader))
        else {
            return;
        };
        let PartitionData { log_start_offset: start, high_watermark: high, .. } = *data;
        let end = follower.log.end();
        let requested = fetcher.partitions.get(&id).copied().flatten();
        if follower.leader != Some(leader)
            || requested.is_none_or(|at| (at.offset, at.leader_epoch) != (end, follower.epoch))
        {
            // The response is out of date. The session must not assume that its offsets have
            // arrived.
            return fetcher.remove_from_session(id);
        }
        let is_checking = requested.is_some_and(|at| at.checking.is_some());
        if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE && !is_checking {
            return fetcher.on_out_of_range(id);
        }
        if data.error_code != ErrorCode::NONE {
            return self.on_partition_error(cx, replicas, leader, id, data.error_code);
        }
        if is_checking {
            replicas.count_fetched(cx, image, id, size_of_all(batches));
            return self.on_source_read(cx, replicas, leader, id, batches);
        }
        // KAFKA-14704: the divergent tail must not count as committed before it is truncated,
        // because clients read from followers.
        let diverges = data.diverging_epoch.epoch.0 >= 0;
        mutant!(HwBeforeTrunc, let diverges = diverges && follower.high_watermark() >= high.min(end));
        if diverges {
            return self.on_divergence(cx, image, replicas, leader, id, data);
        }
        if !batches.is_empty() && replicas.moves().are_appends_paused(id) {
            probe!("a follower waits for the end of a move to another directory");
            return self.delay_partition(cx, leader, id);
        }
        if !is_in_order(follower, batches) {
            return self.on_partition_error(cx, replicas, leader, id, ErrorCode::CORRUPT_MESSAGE);
        }
        let shared_start = start.clamp(follower.log.start(), end);
        let batches = self.usable_batches(cx, replicas, leader, id, batches);
        match compacted::next_step(cx, image, replicas, id, data, batches) {
            Step::Append => {}
            Step::Wait => return self.delay_partition(cx, leader, id),
            Step::Restart => match self.check_source(image, leader, id, shared_start) {
                SourceCheck::Reading { .. } => return,
                SourceCheck::Intact => {
                    return compacted::restart(cx, replicas, id, start);
                }
                SourceCheck::Corrupt => {}
            },
        }
        self.append(cx, image, replicas, (leader, id), (start, high), batches);
    }

    /// Appends checked batches, and adopts the leader's high watermark and log start offset.
    fn append(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        (leader, id): (BrokerId, PartitionId),
        (start, high): (Offset, Offset),
        batches: &[Batch],
    ) {
        if let Some(first) = batches
            .first()
            .filter(|first| replicas.log(id).is_some_and(|log| log.begins_within(first)))
        {
            return replicas.restart_with(cx, id, first, start);
        }
        append_batches(cx, replicas, id, batches);
        replicas.count_fetched(cx, image, id, size_of_all(batches));
        replicas.follow_high_watermark(id, high);
        replicas.follow_log_start(cx, id, start);
        if let Some(fetcher) = self.fetchers.get_mut(&leader) {
            fetcher.on_appended(cx, replicas, id, high);
        }
    }

    /// The batches, if there is disk space for them. Otherwise the partition is delayed.
    fn usable_batches<'a>(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        leader: BrokerId,
        id: PartitionId,
        batches: &'a [Batch],
    ) -> &'a [Batch] {
        if replicas.get(id).is_some_and(|partition| !has_room_for(replicas, partition, batches)) {
            probe!("a follower drops fetched records to keep its disk reserve");
            if let Some(fetcher) = self.fetchers.get_mut(&leader) {
                fetcher.awaiting_space.insert(id);
            }
            self.delay_partition(cx, leader, id);
            return &[];
        }
        batches
    }
}

impl Fetcher {
    fn update_session(&mut self, response: &FetchResponse) {
        (self.health.has_responded, self.health.is_refusing, self.health.suspected_until) =
            (true, false, None);
        self.session_id = response.session_id;
        if response.session_id != 0 {
            (self.session_epoch, self.served_first) =
                (self.session_epoch.checked_add(1).unwrap_or(1), None);
            return;
        }
        let served_first = response.responses.iter().find_map(|topic| {
            let served = topic
                .partitions
                .iter()
                .find(|data| data.records.as_ref().is_some_and(|records| !records.is_empty()))?;
            Some(PartitionId { topic: topic.topic_id, index: served.partition_index })
        });
        (self.session_epoch, self.served_first) = (0, served_first.or(self.served_first));
        mutant!(SessionlessForgotten, self.reset_session());
    }

    /// The next fetch offset must be durable, so unflushed appends hold back the next request.
    fn on_appended(
        &mut self,
        cx: &Context,
        replicas: &ReplicaManager,
        id: PartitionId,
        leader_high: Offset,
    ) {
        let Some(log) = replicas.log(id).filter(|log| log.durable() < log.end()) else { return };
        self.await_flush(cx, replicas, id);
        if log.end() < leader_high {
            self.catching_up.insert(id);
        }
    }

    fn log_recovery(&mut self, cx: &mut Context, leader: BrokerId) {
        // A response says nothing about a partition that was not in the request.
        let is_complete =
            || self.delayed.is_empty() && self.partitions.values().all(Option::is_some);
        let have_errors_ended = !self.health.logged_errors.is_empty() && is_complete();
        if have_errors_ended {
            self.health.logged_errors.clear();
        }
        if !std::mem::take(&mut self.health.logged_failures).is_empty() || have_errors_ended {
            cx.info(format!("resumed fetching from leader broker {leader}"));
        }
    }
}

fn size_of_all(batches: &[Batch]) -> u64 {
    batches.iter().map(|batch| u64::from(batch.header().bytes)).sum()
}

/// Whether the base offsets and leader epochs of a response, which no checksum covers, can continue
/// the log. If two batches contradict each other, either may be the corrupt one, so none is
/// appended.
fn is_in_order(follower: &Follower, batches: &[Batch]) -> bool {
    let valid = follower.log.epochs().valid_prefix_len(batches, follower.epoch);
    if guard!(FetchedEpochTaken, valid < batches.len()) {
        probe!("a fetched batch has an impossible leader epoch");
        return false;
    }
    batches.first().is_none_or(|first| first.header().next_offset() > follower.log.end())
        && batches
            .windows(2)
            .all(|pair| pair[0].header().next_offset() <= pair[1].header().base_offset)
}

/// A leader of an older release verifies only a gap before the first batch, so later gaps are
/// accepted only in a log that already has some.
fn append_batches(
    cx: &mut Context,
    replicas: &mut ReplicaManager,
    id: PartitionId,
    batches: &[Batch],
) {
    for (at, batch) in batches.iter().enumerate() {
        let may_leave_gap = at == 0 || replicas.log(id).is_some_and(Log::has_gaps);
        // If a batch were skipped, its place would look like a gap.
        if !replicas.append_as_follower(cx, id, batch, may_leave_gap) {
            break;
        }
    }
}
