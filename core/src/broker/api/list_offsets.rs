//! `ListOffsets` (KIP-79, KIP-734, KIP-1005, KIP-1023) and `OffsetForLeaderEpoch` (KIP-101,
//! KIP-320).

use super::Origin;
use super::delayed::tokens_of;
use super::max_timestamp::MaxTimestamp;
use crate::broker::context::{Context, Operations, StoreOutcome};
use crate::broker::replica::{ReplicaManager, check_leader_epoch, search_deadline};
use klamm_log::partition::leader::Leader;
use klamm_log::store::StoreFault;
use klamm_log::store::Stored;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{ConnId, LeaderEpoch, Offset, PartitionIndex, Ticket};
use klamm_protocol::request::Token;
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use klamm_protocol::wire::api::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
};
use klamm_protocol::{guard, probe, required};

// Timestamps with a special meaning.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

enum Listed {
    Offset(LeaderEpoch, Offset),
    /// The store has to search for this timestamp. The error applies if it finds nothing.
    Search(Timestamp, ErrorCode),
}

const NO_OFFSET: Listed = Listed::Offset(LeaderEpoch(-1), Offset::UNKNOWN);

/// A search by time for one partition of a request.
#[derive(Clone, Copy, Debug)]
struct Search {
    token: Token,
    /// The partition's position in the response.
    at: usize,
    id: PartitionId,
    epoch: LeaderEpoch,
    until: Offset,
    /// The high watermark when the request arrived.
    high: Offset,
    max: Option<MaxTimestamp>,
    deadline: Instant,
}

impl Search {
    fn error_code(&self, cx: &Context, replicas: &ReplicaManager, fault: &StoreFault) -> ErrorCode {
        if required!(SearchBlamesDisk, *fault != StoreFault::Gone) {
            ErrorCode::KAFKA_STORAGE_ERROR
        } else if replicas.leader(self.id).is_some_and(|leader| leader.epoch == self.epoch) {
            if cx.now() >= self.deadline {
                ErrorCode::REQUEST_TIMED_OUT
            } else {
                ErrorCode::KAFKA_STORAGE_ERROR
            }
        } else {
            ErrorCode::NOT_LEADER_OR_FOLLOWER
        }
    }

    fn start(&self, cx: &mut Context, replicas: &mut ReplicaManager, time: Timestamp) -> Ticket {
        let best = self.max.and_then(|max| max.best()).map_or(Offset::ZERO, |best| best.offset);
        // The largest timestamp may be in an open transaction. Then `read_committed` gets no
        // offset.
        let until = if self.max.is_some() { self.high } else { self.until };
        replicas.remote_mut().find_time(cx, self.id, time, best..until, self.deadline)
    }
}

/// The offset below which the sender may read, by its isolation level.
fn readable_end(leader: &Leader, body: &ListOffsetsRequest) -> Offset {
    if body.isolation_level == 1 { leader.last_stable_offset() } else { leader.high_watermark() }
}

fn list_offset(
    image: &Image,
    replicas: &ReplicaManager,
    (id, leader): (PartitionId, &Leader),
    version: i16,
    body: &ListOffsetsRequest,
    timestamp: Timestamp,
) -> Result<Listed, ErrorCode> {
    if body.replica_id.0 < 0 {
        list_for_client(replicas, id, leader, readable_end(leader, body), version, timestamp)
    } else if replicas.awaits_sync_for(image, id, (body.replica_id, -1)) {
        Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
    } else {
        list_for_replica(leader, timestamp)
    }
}

/// A response under construction.
#[derive(Clone, Debug, Default)]
struct PendingList {
    /// The name and number of partitions of each topic.
    topics: Vec<(String, usize)>,
    partitions: Vec<ListOffsetsPartitionResponse>,
    searches_in_flight: usize,
}

impl PendingList {
    fn into_response(self) -> ListOffsetsResponse {
        let mut partitions = self.partitions.into_iter();
        let topic = |(name, count)| ListOffsetsTopicResponse {
            name,
            partitions: partitions.by_ref().take(count).collect(),
            ..Default::default()
        };
        ListOffsetsResponse {
            topics: self.topics.into_iter().map(topic).collect(),
            ..Default::default()
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ListOffsetsHandler {
    pending: SortedMap<Token, PendingList>,
    searches: Operations<Search>,
}

impl ListOffsetsHandler {
    pub(crate) fn handle(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        origin: Origin,
        body: &ListOffsetsRequest,
    ) {
        let mut pending = PendingList::default();
        let (duplicates, mut answered) = (duplicate_partitions(body), SortedSet::new());
        for topic in &body.topics {
            let before = pending.partitions.len();
            for request in &topic.partitions {
                let key = (topic.name.as_str(), request.partition_index);
                let leader = if !duplicates.contains(&key) {
                    leader(image, replicas, key, request.current_leader_epoch)
                } else if answered.insert(key) {
                    Err(ErrorCode::INVALID_REQUEST)
                } else {
                    continue;
                };
                let (version, time) = (origin.version, request.timestamp);
                let list =
                    |id, leader| list_offset(image, replicas, (id, leader), version, body, time);
                let mut response = ListOffsetsPartitionResponse {
                    partition_index: request.partition_index,
                    ..Default::default()
                };
                match leader.and_then(|(id, leader)| Ok((id, leader, list(id, leader)?))) {
                    Ok((.., Listed::Offset(epoch, offset))) => {
                        (response.leader_epoch, response.timestamp, response.offset) =
                            (epoch, Timestamp::NONE, offset)
                    }
                    Ok((id, leader, Listed::Search(time, otherwise))) => {
                        let may_bisect = request.timestamp.0 == MAX_TIMESTAMP
                            && guard!(MaxTimestampDeleted, otherwise.is_none());
                        let search = Search {
                            token: origin.token,
                            at: pending.partitions.len(),
                            id,
                            epoch: leader.epoch,
                            until: readable_end(leader, body),
                            high: leader.high_watermark(),
                            max: may_bisect.then(|| MaxTimestamp::new(time)),
                            deadline: search_deadline(cx, image, body.timeout_ms),
                        };
                        self.searches.insert(search.start(cx, replicas, time), search);
                        pending.searches_in_flight += 1;
                        response.error_code = otherwise;
                    }
                    Err(code) => response.error_code = code,
                }
                pending.partitions.push(response);
            }
            pending.topics.push((topic.name.clone(), pending.partitions.len() - before));
        }
        if pending.searches_in_flight == 0 {
            cx.reply(origin.token, pending.into_response());
        } else {
            self.pending.insert(origin.token, pending);
        }
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.searches.contains(ticket)
    }

    pub(crate) fn on_stored(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        ticket: Ticket,
        outcome: StoreOutcome,
    ) {
        let Some(mut search @ Search { token, at, id, .. }) = self.searches.take(ticket) else {
            return;
        };
        if let Err(fault) = &outcome {
            replicas.on_read_fault(cx, image, id, fault);
        }
        let Some(pending) = self.pending.get_mut(&token) else { return };
        let response = &mut pending.partitions[at];
        let mut found = if let Ok(Stored::Found(found)) = outcome { found } else { None };
        if let Err(fault) = &outcome {
            response.error_code = search.error_code(cx, replicas, fault);
        } else if let Some(max) = &mut search.max {
            match (
                max.advance(found),
                replicas.leader(id).filter(|leader| leader.epoch == search.epoch),
            ) {
                (None, _) => found = max.best().filter(|best| best.offset < search.until),
                (Some(time), Some(_)) => {
                    return self.searches.insert(search.start(cx, replicas, time), search);
                }
                (Some(_), None) => {
                    (found, response.error_code) = (None, ErrorCode::NOT_LEADER_OR_FOLLOWER)
                }
            }
        }
        (response.error_code, response.leader_epoch, response.timestamp, response.offset) =
            match found {
                Some(found) => (ErrorCode::NONE, found.epoch, found.time, found.offset),
                None => (response.error_code, LeaderEpoch(-1), Timestamp::NONE, Offset::UNKNOWN),
            };
        pending.searches_in_flight -= 1;
        if pending.searches_in_flight == 0 {
            cx.reply(token, self.pending.remove(&token).expect("found above").into_response());
        }
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.pending.extract_if(tokens_of(conn), |_, _| true).for_each(drop);
    }

    /// The connection of each request that it holds.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.pending.keys().map(|token| token.conn)
    }
}

fn leader<'a>(
    image: &Image,
    replicas: &'a ReplicaManager,
    (topic, index): (&str, PartitionIndex),
    epoch: LeaderEpoch,
) -> Result<(PartitionId, &'a Leader), ErrorCode> {
    let (partition, leader) =
        replicas.hosted_leader(image, replicas.resolve(image, topic, index))?;
    check_leader_epoch(epoch, leader.epoch)?;
    Ok((partition.id, leader))
}

/// A log without records is in its leader's epoch.
fn local_offset(leader: &Leader, offset: Offset) -> Listed {
    Listed::Offset(leader.log.epochs().at(offset).unwrap_or(leader.epoch), offset)
}

/// A replica gets the ends of what it should copy, committed or not.
fn list_for_replica(leader: &Leader, time: Timestamp) -> Result<Listed, ErrorCode> {
    match time.0 {
        LATEST => Ok(Listed::Offset(leader.epoch, leader.log.end())),
        EARLIEST => Ok(local_offset(leader, leader.log.start())),
        _ => Err(ErrorCode::INVALID_REQUEST),
    }
}

/// `end` is the offset up to which the client may read.
fn list_for_client(
    replicas: &ReplicaManager,
    id: PartitionId,
    leader: &Leader,
    end: Offset,
    version: i16,
    time: Timestamp,
) -> Result<Listed, ErrorCode> {
    // KIP-207: a new leader's high watermark may be below one that was reported before, and a
    // record above it may be committed.
    let not_yet = if version >= 5 {
        ErrorCode::OFFSET_NOT_AVAILABLE
    } else {
        ErrorCode::LEADER_NOT_AVAILABLE
    };
    let if_not_found = if leader.has_reached_epoch_start() { ErrorCode::NONE } else { not_yet };
    let (log, is_tiered) = (&leader.log, replicas.remote().topic(id).is_some());
    let start = replicas.remote().log_start(id, log).ok_or(not_yet);
    let manifest = replicas.remote().manifest(id).ok_or(not_yet);
    match time.0 {
        LATEST if !leader.has_reached_epoch_start() => {
            probe!("a new leader does not know its high watermark yet");
            Err(if_not_found)
        }
        LATEST => Ok(Listed::Offset(leader.epoch, end)),
        EARLIEST if start? < log.start() => {
            let start = start?;
            let first = manifest.ok().and_then(|manifest| manifest.segments_from(start).next());
            Ok(Listed::Offset(first.map_or(LeaderEpoch(-1), |first| first.first_epoch), start))
        }
        EARLIEST => Ok(local_offset(leader, log.start())),
        EARLIEST_LOCAL if version >= 8 => Ok(local_offset(leader, log.start())),
        LATEST_TIERED if version >= 9 && is_tiered => Ok(manifest?
            .segments()
            .back()
            .map_or(NO_OFFSET, |last| Listed::Offset(last.last_epoch, last.end.plus(-1)))),
        EARLIEST_PENDING_UPLOAD if version >= 11 && is_tiered => {
            // A manifest that ends beyond the log belongs to another history.
            let uploaded = Some(manifest?.end()).filter(|end| *end <= log.end());
            Ok(local_offset(leader, uploaded.unwrap_or_default().max(log.start())))
        }
        LATEST_TIERED if version >= 9 => Ok(NO_OFFSET),
        EARLIEST_PENDING_UPLOAD if version >= 11 => Ok(NO_OFFSET),
        MAX_TIMESTAMP if version >= 7 && start? < log.start() => {
            let remote = manifest?.segments_from(start?).map(|segment| segment.max_timestamp);
            let newest =
                remote.chain(log.segments().max_timestamp(log.start()).map(|(time, _)| time)).max();
            Ok(newest.map_or(NO_OFFSET, |time| Listed::Search(time, if_not_found)))
        }
        MAX_TIMESTAMP if version >= 7 => {
            match leader.log.segments().max_timestamp(leader.log.start()) {
                Some((time, offset)) if leader.log.start().max(offset) < end => {
                    Ok(Listed::Search(time, if_not_found))
                }
                // The log is empty, or the record with the largest timestamp is not committed.
                Some(_) | None if leader.has_reached_epoch_start() => Ok(NO_OFFSET),
                Some(_) | None => Err(if_not_found),
            }
        }
        ..0 => Err(ErrorCode::UNSUPPORTED_VERSION),
        0.. => Ok(Listed::Search(time, if_not_found)),
    }
}

/// The partitions that a request has more than once. Each gets one error.
fn duplicate_partitions(body: &ListOffsetsRequest) -> SortedSet<(&str, PartitionIndex)> {
    let mut seen = SortedSet::new();
    let all = body.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|p| (topic.name.as_str(), p.partition_index))
    });
    all.filter(|key| !seen.insert(*key)).collect()
}

pub(crate) fn offset_for_leader_epoch(
    image: &Image,
    replicas: &ReplicaManager,
    body: &OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut response = OffsetForLeaderEpochResponse::default();
    for topic in &body.topics {
        let mut result =
            OffsetForLeaderTopicResult { topic: topic.topic.clone(), ..Default::default() };
        for request in &topic.partitions {
            let epoch = request.leader_epoch;
            let mut end = EpochEndOffset { partition: request.partition, ..Default::default() };
            match leader(
                image,
                replicas,
                (&topic.topic, request.partition),
                request.current_leader_epoch,
            ) {
                // For readers the current epoch ends at the high watermark.
                Ok((_, leader)) if epoch == leader.epoch => {
                    (end.leader_epoch, end.end_offset) = (epoch, leader.high_watermark())
                }
                Ok((_, leader)) if epoch.0 != -1 && guard!(EpochEndWrong, epoch < leader.epoch) => {
                    (end.leader_epoch, end.end_offset) =
                        leader.log.epochs().end_of(epoch, leader.log.end())
                }
                Ok(_) => {}
                Err(code) => end.error_code = code,
            }
            result.partitions.push(end);
        }
        response.topics.push(result);
    }
    response
}
