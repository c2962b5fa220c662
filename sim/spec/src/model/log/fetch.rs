//! Fetch by consumers on the idle cluster.

use super::NO_EPOCH;
use super::read::Limits;
use super::session::{Cached, Key, Session};
use crate::model::Model;
use crate::model::admin::Operation;
use crate::model::differences::{Difference, KafkaDefect};
use crate::model::rule::{Call, Expected, Rejection, Rule, Verdict, check, order_like, require};
use crate::reads::{self, bytes_of, with_topics};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset, Uuid};
use klamm_protocol::wire::Records;
use klamm_protocol::wire::api::fetch::*;

/// A fetch that may wait this long must return early when records arrive.
pub(crate) const LONG_POLL_MS: i32 = 10_000;

/// Takes the request's session out of the model, or starts one, and applies the request's changes
/// to it.
fn take_session(
    request: &FetchRequest,
    model: &mut Model,
    call: &Call,
) -> Result<Session, ErrorCode> {
    let id = (call.broker, request.session_id);
    let uses_topic_ids = call.version >= 13;
    if request.session_epoch > 0 {
        let session = model.sessions.get(&id).ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
        check(session.epoch == request.session_epoch, ErrorCode::INVALID_FETCH_SESSION_EPOCH)?;
        check(session.uses_topic_ids == uses_topic_ids, ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR)?;
    }
    let known = model.sessions.remove(&id).filter(|_| request.session_epoch > 0);
    let mut session = known.unwrap_or(Session { uses_topic_ids, ..Session::default() });
    for ((name, id, index), wanted) in reads::requested(request) {
        if let Some(at) = session.find(Some(name), id, index)
            && session.partitions[at].wanted.current_leader_epoch != wanted.current_leader_epoch
            && model.differs(Difference::SessionResendsOffsets)
        {
            session.partitions[at].last = None;
        }
    }
    session.update(request, model.differs(Difference::SessionForgetsFirst), |name, id| {
        if uses_topic_ids { model.topic_name(id).map(String::as_str) } else { Some(name) }
    });
    if session.partitions.is_empty() && request.session_epoch > 0 {
        // An emptied session is closed, and the request is served without one.
        return take_session(&FetchRequest { session_epoch: -1, ..request.clone() }, model, call);
    }
    Ok(session)
}

/// Checks a fetch position. Returns the end of the last common epoch if the client's log has
/// diverged.
fn locate(
    model: &Model,
    call: &Call,
    Cached { key, topic, wanted, .. }: &Cached,
    actual: &PartitionData,
) -> Result<Option<EpochEndOffset>, ErrorCode> {
    let is_forgotten = key.1 != Uuid::ZERO
        && model.topic_name(key.1).is_none()
        && model.differs(Difference::SessionForgetsNames);
    let topic = topic.as_ref().filter(|_| !is_forgotten).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
    let partition =
        model.access(Operation::Read, topic, wanted.partition)?.on_replica(call, NO_EPOCH)?;
    check(
        key.1 == Uuid::ZERO || key.1 == model.topics[topic].id,
        ErrorCode::INCONSISTENT_TOPIC_ID,
    )?;
    let needs_zstd = model.topic_config(topic, "compression.type") == "zstd"
        && model.differs(Difference::ZstdNeedsFetchVersion);
    check(call.version >= 10 || !needs_zstd, ErrorCode::UNSUPPORTED_COMPRESSION_TYPE)?;
    let leadership = if call.version >= 11 { Ok(()) } else { partition.on_leader(call) };
    model.first_error(
        &[partition.on_replica(call, wanted.current_leader_epoch).map(drop), leadership],
        actual.error_code,
    )?;
    check(wanted.fetch_offset >= partition.log.start, ErrorCode::OFFSET_OUT_OF_RANGE)?;
    if wanted.last_fetched_epoch != NO_EPOCH {
        let (epoch, end_offset) =
            partition.epoch_end(wanted.last_fetched_epoch).ok_or(ErrorCode::OFFSET_OUT_OF_RANGE)?;
        // A session can continue in a version without the diverging epoch. Then only the lack of
        // records shows it.
        let is_empty = bytes_of(&actual.records).is_empty();
        let is_shown = |epoch: &LeaderEpoch| {
            if call.version >= 12 { *epoch == actual.diverging_epoch.epoch } else { is_empty }
        };
        let written =
            partition.log.entries.last().map(|it| it.header.leader_epoch).filter(is_shown);
        let epoch = match written {
            Some(written)
                if epoch == partition.leader_epoch
                    && model.differs(Difference::EmptyEpochDiverges) =>
            {
                written
            }
            Some(_) | None => epoch,
        };
        let epoch = model.epoch_of_emptied(&partition.log, epoch, actual.diverging_epoch.epoch);
        if epoch < wanted.last_fetched_epoch || end_offset < wanted.fetch_offset {
            return Ok(Some(EpochEndOffset { epoch, end_offset }));
        }
    }
    check(wanted.fetch_offset <= partition.log.end(), ErrorCode::OFFSET_OUT_OF_RANGE).map(|()| None)
}

/// The limits of a partition's read, after earlier ones have returned `used` bytes and may have
/// taken `reserved` from the request's limit.
fn limits(
    request: &FetchRequest,
    model: &Model,
    call: &Call,
    wanted: &FetchPartition,
    [used, reserved]: [usize; 2],
) -> Limits {
    let [bytes, promised] = [used, reserved].map(|it| {
        (request.max_bytes as usize).saturating_sub(it).min(wanted.partition_max_bytes as usize)
    });
    Limits {
        bytes,
        promised,
        is_first: used == 0,
        may_cut: !model.differs(Difference::WholeBatches),
        may_have_rolled: call.after_reload,
    }
}

/// The result for one partition. Those before it have returned `used` bytes, and may have taken
/// `reserved` from the limit.
fn read(
    request: &FetchRequest,
    model: &mut Model,
    call: &Call,
    cached: &Cached,
    [used, reserved]: [usize; 2],
    actual: &PartitionData,
) -> Verdict<PartitionData> {
    let wanted = &cached.wanted;
    let located = locate(model, call, cached, actual);
    let mut data = PartitionData {
        partition_index: wanted.partition,
        error_code: located.clone().err().unwrap_or_default(),
        high_watermark: Offset::UNKNOWN,
        // Clients treat a null list like an empty one.
        aborted_transactions: actual.aborted_transactions.as_ref().map(|_| Vec::new()),
        records: Some(Records::default()),
        ..Default::default()
    };
    let limits = limits(request, model, call, wanted, [used, reserved]);
    let names_leader = call.version >= 16 || model.differs(Difference::EarlyLeaderHint);
    let may_be_stale =
        request.max_wait_ms >= LONG_POLL_MS && model.tolerates(KafkaDefect::StaleWatermarks);
    let Some(partition) =
        cached.topic.as_ref().and_then(|topic| model.partition_mut(topic, wanted.partition))
    else {
        return Ok(data);
    };
    if names_leader
        && [ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::FENCED_LEADER_EPOCH]
            .contains(&data.error_code)
    {
        data.current_leader =
            LeaderIdAndEpoch { leader_id: partition.leader, leader_epoch: partition.leader_epoch };
    }
    let (Ok(diverging), log) = (located, &mut partition.log) else { return Ok(data) };
    let watermark = |current: Offset, shown| {
        if may_be_stale && (wanted.fetch_offset..current).contains(&shown) {
            shown
        } else {
            current
        }
    };
    data.high_watermark = watermark(log.end(), actual.high_watermark);
    data.last_stable_offset = watermark(log.last_stable(), actual.last_stable_offset);
    data.log_start_offset = log.start;
    if diverging.is_some() || !actual.error_code.is_none() {
        return Ok(PartitionData { diverging_epoch: diverging.unwrap_or_default(), ..data });
    }
    let records = bytes_of(&actual.records);
    let next = log.check_read(
        wanted.fetch_offset..log.readable_end(request.isolation_level),
        &limits,
        &records,
    )?;
    let aborted = log.aborted(
        wanted.fetch_offset..next,
        actual.aborted_transactions.as_deref().unwrap_or_default(),
    );
    if request.isolation_level == 1 && !aborted.is_empty() {
        data.aborted_transactions = Some(aborted);
    }
    Ok(PartitionData { records: Some(records.into()), ..data })
}

/// What a fetch has read from the partitions of its session.
struct Reads {
    /// The partitions that the response must list.
    results: Vec<(Key, PartitionData)>,
    /// The partitions that returned records.
    served: Vec<Key>,
}

/// Reads each partition of the session, and checks how long the fetch has waited.
fn read_all(
    request: &FetchRequest,
    model: &mut Model,
    call: &Call,
    session: &mut Session,
    shown: &[(Key, PartitionData)],
) -> Verdict<Reads> {
    let mut results = Vec::new();
    let mut served = Vec::new();
    let mut used = 0;
    let mut reserved = 0;
    let mut is_idle = !session.partitions.is_empty();
    for cached in &mut session.partitions {
        let shown = shown.iter().find(|it| it.0 == cached.key).map(|it| it.1.clone());
        let data = read(
            request,
            model,
            call,
            cached,
            [used, reserved],
            &shown.clone().unwrap_or_default(),
        )?;
        let size = data.records.as_ref().map_or(0, Records::len);
        let may_reserve = data.high_watermark > cached.wanted.fetch_offset
            && model.differs(Difference::DiskReadsReserveBytes);
        let limit = cached.wanted.partition_max_bytes as usize;
        reserved += match may_reserve {
            // The excess of an oversized batch can displace any later partition.
            true if size > limit => request.max_bytes as usize,
            true => limit,
            false => size,
        };
        let has_news =
            size > 0 || !data.error_code.is_none() || data.diverging_epoch.epoch != NO_EPOCH;
        if data.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED
            && shown.is_none()
            && cached.last.is_some()
            && model.differs(Difference::IdleSessionPartitions)
        {
            continue;
        }
        used += size;
        is_idle &= !has_news && data.last_stable_offset >= cached.wanted.fetch_offset;
        if size > 0 {
            served.push(cached.key.clone());
        }
        let offsets = |it: &PartitionData| (it.high_watermark, it.log_start_offset);
        let last = cached.last.replace(PartitionData { records: None, ..data.clone() });
        if has_news || last.is_none_or(|it| offsets(&it) != offsets(&data)) {
            results.push((cached.key.clone(), data));
        }
    }
    check_wait(request, call, used, is_idle)?;
    Ok(Reads { results, served })
}

impl Reads {
    /// Moves the partitions that returned records to the end, so that none starves.
    fn rotate(&self, session: &mut Session) {
        session.partitions.sort_by_key(|it| self.served.contains(&it.key));
    }

    /// Orders a new session. Partitions that did not reach their log come last.
    fn order_new(&self, model: &Model, session: &mut Session) {
        if model.differs(Difference::SessionRotatesAtOnce) {
            return self.rotate(session);
        }
        let early = [
            ErrorCode::UNKNOWN_TOPIC_ID,
            ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ];
        session.partitions.sort_by_key(|cached| {
            self.results
                .iter()
                .any(|(key, it)| *key == cached.key && early.contains(&it.error_code))
        });
    }
}

impl Rule for FetchRequest {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self> {
        if model.cluster.has_quotas
            && actual.throttle_time_ms > 0
            && actual.responses.is_empty()
            && self.session_epoch <= 0
        {
            return Err(Rejection::Transient("the client is throttled"));
        }
        // In a cache without room for everyone, followers evict the sessions of consumers.
        let is_cache_small =
            model.cluster.number("max.incremental.fetch.session.cache.slots", 1000) < 10;
        if (call.after_fault || is_cache_small)
            && actual.error_code == ErrorCode::FETCH_SESSION_ID_NOT_FOUND
        {
            model.sessions.remove(&(call.broker, self.session_id));
        }
        let mut session = match take_session(self, model, call) {
            Ok(session) => session,
            Err(error_code) => return Ok(FetchResponse { error_code, ..Default::default() }),
        };
        let shown: Vec<_> = with_topics(&actual.responses, |it| &it.partitions)
            .map(|(topic, it)| {
                ((topic.topic.clone(), topic.topic_id, it.partition_index), it.clone())
            })
            .collect();
        let reads = read_all(self, model, call, &mut session, &shown)?;

        let mut response = FetchResponse::default();
        if session.epoch > 1 {
            reads.rotate(&mut session);
            response.session_id = self.session_id;
        } else if self.session_epoch == 0
            && !model.sessions.contains_key(&(call.broker, actual.session_id))
        {
            // A broker may decline to create a session.
            reads.order_new(model, &mut session);
            response.session_id = actual.session_id;
        }
        if response.session_id != 0 {
            model.sessions.insert((call.broker, response.session_id), session);
        }
        let mut results = reads.results;
        for it in model.cluster.brokers.values().cloned() {
            if results.iter().any(|(_, data)| data.current_leader.leader_id == it.node_id) {
                response.node_endpoints.push(NodeEndpoint {
                    node_id: it.node_id,
                    host: it.host,
                    port: it.port,
                    rack: it.rack,
                });
            }
        }
        order_like(&mut response.node_endpoints, &actual.node_endpoints, |it| it.node_id);
        order_like(&mut results, &shown, |it| it.0.clone());
        Ok(FetchResponse { responses: group_like(results, &actual.responses), ..response })
    }

    fn assume(&self, model: &mut Model, call: &Call) {
        // Only the epoch matters: the retry is rejected, and the client then closes the session.
        model.sessions.entry((call.broker, self.session_id)).and_modify(|it| it.epoch = -1);
    }
}

/// A fetch waits while it has nothing to return, and no longer.
fn check_wait(request: &FetchRequest, call: &Call, bytes: usize, is_idle: bool) -> Verdict {
    let waited = call.received.at.since(call.sent.at).as_millis() as i32;
    let max_wait = request.max_wait_ms;
    let must_wait = is_idle && request.min_bytes.min(request.max_bytes) > 0;
    let must_wake = max_wait >= LONG_POLL_MS && bytes >= request.min_bytes as usize;
    require!(
        call.after_fault || !must_wait || waited >= max_wait / 2,
        "Fetch: returned nothing after {waited} of {max_wait} ms"
    );
    require!(
        call.after_fault || !must_wake || waited < max_wait,
        "Fetch: waited for {waited} ms although records had arrived"
    );
    Ok(())
}

/// Groups consecutive partitions by topic. A topic may appear more than once.
fn group_like(
    results: Vec<(Key, PartitionData)>,
    actual: &[FetchableTopicResponse],
) -> Vec<FetchableTopicResponse> {
    let mut topics: Vec<FetchableTopicResponse> = Vec::new();
    for ((topic, topic_id, _), data) in results {
        let size =
            actual.get(topics.len().wrapping_sub(1)).map_or(usize::MAX, |it| it.partitions.len());
        match topics
            .last_mut()
            .filter(|it| it.topic == topic && it.topic_id == topic_id && it.partitions.len() < size)
        {
            Some(last) => last.partitions.push(data),
            None => topics.push(FetchableTopicResponse { topic, topic_id, partitions: vec![data] }),
        }
    }
    topics
}
