//! Fetch sessions (KIP-227): the broker caches a client's partitions, so that requests and responses carry only what has changed.

use crate::controller::name::LENGTH_MAX;
use crate::error::ErrorCode;
use crate::id::{LeaderEpoch, Offset, PartitionIndex, Uuid};
use crate::probe;
use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::api::fetch::{FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData};
use rand::Rng as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A session that has been idle this long can be evicted for a new one (Kafka's `min.incremental.fetch.session.eviction.ms`). As in Kafka,
/// a consumer's session can be evicted for a follower's at any time.
const EVICTION: Duration = Duration::from_secs(120);

/// The limit on cached partitions across all sessions. A fetch that does not fit is served without a session.
const PARTITIONS_MAX: usize = 200_000;
/// A session with more unknown or denied partitions is closed, because every small incremental request would get all their errors in its response.
const UNKNOWN_MAX: usize = 1_000;

/// One partition of a fetch request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PartitionRequest {
    /// Empty from version 13 on. Shared by all partitions of the topic.
    pub(super) topic: Arc<str>,
    /// Zero before version 13.
    pub(super) topic_id: Uuid,
    pub(super) partition: PartitionIndex,
    pub(super) offset: Offset,
    /// The fetching replica's log start offset.
    pub(super) start: Offset,
    pub(super) max_bytes: u32,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) last_fetched_epoch: LeaderEpoch,
    /// The high watermark that the replica knows.
    pub(super) high: Offset,
    /// The replica's directory.
    pub(super) directory: Uuid,
    /// The error if the sender may not read it. It is set for each request, and not cached in the session.
    pub(super) denial: Option<ErrorCode>,
    /// Its position in the session's order, if it belongs to a session.
    turn: u64,
}

/// The kind of response that a fetch gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionContext {
    /// A full response without a session.
    Sessionless,
    /// A full response that creates this session.
    New(i32),
    /// A response with only the partitions that changed.
    Incremental(i32),
}

type Key = (Uuid, Arc<str>, PartitionIndex);

#[derive(Clone, Debug)]
struct Cached {
    want: PartitionRequest,
    high: Offset,
    start: Offset,
    failed: bool,
}

#[derive(Clone, Debug)]
struct Session {
    epoch: i32,
    by_id: bool,
    is_replicas: bool,
    used: Instant,
    /// In serving order. A partition that returned records moves to the end, so that none starves.
    cached: BTreeMap<u64, Cached>,
    turns: BTreeMap<Key, u64>,
    next_turn: u64,
}

/// All fetch sessions of a broker.
#[derive(Clone, Debug)]
pub(super) struct Sessions {
    limit: usize,
    sessions: BTreeMap<i32, Session>,
}

impl Sessions {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, sessions: BTreeMap::new() }
    }

    /// Opens or continues a session. Returns the partitions to read, including those cached in the session.
    pub(super) fn open(
        &mut self,
        version: i16,
        request: FetchRequest,
        is_replicas: bool,
        now: Instant,
        rng: &mut Rng,
    ) -> Result<(SessionContext, Vec<PartitionRequest>), ErrorCode> {
        let (id, epoch) = if version >= 7 { (request.session_id, request.session_epoch) } else { (0, -1) };
        if epoch > 0 {
            return self.resume(version, id, epoch, &request, now);
        }
        if id != 0 {
            // A full fetch closes the session that it names.
            self.sessions.remove(&id);
        }
        let mut entries = partitions_of(&request);
        if epoch != 0 || id != 0 && epoch == -1 {
            return Ok((SessionContext::Sessionless, entries));
        }
        Ok((self.create(version, is_replicas, &mut entries, now, rng), entries))
    }

    fn create(&mut self, version: i16, is_replicas: bool, entries: &mut [PartitionRequest], now: Instant, rng: &mut Rng) -> SessionContext {
        if entries.is_empty() || !is_cacheable(entries) || !self.make_room(entries.len(), is_replicas, now) {
            return SessionContext::Sessionless;
        }
        let id = loop {
            let id = rng.random_range(1..i32::MAX);
            if !self.sessions.contains_key(&id) {
                break id;
            }
        };
        let (cached, turns) = (BTreeMap::new(), BTreeMap::new());
        let mut session = Session { epoch: 1, by_id: version >= 13, is_replicas, used: now, cached, turns, next_turn: 0 };
        entries.iter_mut().for_each(|entry| entry.turn = session.put(entry.clone()));
        self.sessions.insert(id, session);
        SessionContext::New(id)
    }

    /// Evicts sessions, the least recently used first, until one of `partitions` fits. Evicts none if that is not possible.
    fn make_room(&mut self, partitions: usize, for_replica: bool, now: Instant) -> bool {
        let (mut sessions, mut total) = (self.sessions.len(), self.partitions() + partitions);
        let fits = |sessions: usize, total: usize| sessions < self.limit && total <= PARTITIONS_MAX;
        if fits(sessions, total) {
            return true;
        }
        let is_idle = |session: &Session| now.since(session.used) >= EVICTION;
        let candidates = self.sessions.iter().filter(|(_, session)| is_idle(session) || (for_replica && !session.is_replicas));
        let mut evictable: Vec<_> = candidates.map(|(id, session)| (session.used, *id, session.cached.len())).collect();
        evictable.sort_unstable();
        let last = evictable.iter().position(|(_, _, cached)| {
            (sessions, total) = (sessions - 1, total - cached);
            fits(sessions, total)
        });
        let Some(last) = last else {
            probe!("the fetch session cache is full");
            return false;
        };
        for (_, id, _) in &evictable[..=last] {
            self.sessions.remove(id);
        }
        true
    }

    fn resume(
        &mut self,
        version: i16,
        id: i32,
        epoch: i32,
        request: &FetchRequest,
        now: Instant,
    ) -> Result<(SessionContext, Vec<PartitionRequest>), ErrorCode> {
        let session = self.sessions.get_mut(&id).ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
        if session.epoch != epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        if session.by_id != (version >= 13) {
            return Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR);
        }
        session.epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
        session.used = now;
        for topic in &request.forgotten_topics_data {
            let name: Arc<str> = topic.topic.as_str().into();
            for partition in &topic.partitions {
                session.remove(&(topic.topic_id, Arc::clone(&name), PartitionIndex(partition.0)));
            }
        }
        let (added, before) = (partitions_of(request), session.cached.len());
        if !is_cacheable(&added) {
            return Err(self.evict(id));
        }
        for entry in added {
            session.put(entry);
        }
        if session.cached.len() > before && self.partitions() > PARTITIONS_MAX {
            return Err(self.evict(id));
        }
        let session = &self.sessions[&id];
        let entries = session.cached.values().map(|cached| cached.want.clone()).collect();
        if session.cached.is_empty() {
            self.sessions.remove(&id);
        }
        Ok((SessionContext::Incremental(id), entries))
    }

    /// Closes a session. On the returned error its client starts again with a full fetch.
    fn evict(&mut self, id: i32) -> ErrorCode {
        self.sessions.remove(&id);
        ErrorCode::FETCH_SESSION_ID_NOT_FOUND
    }

    fn partitions(&self) -> usize {
        self.sessions.values().map(|session| session.cached.len()).sum()
    }

    /// The high watermark that was last sent for `entry`, if its session has cached it.
    pub(super) fn told_high(&self, context: &SessionContext, entry: &PartitionRequest) -> Option<Offset> {
        let (SessionContext::New(id) | SessionContext::Incremental(id)) = context else { return None };
        Some(self.sessions.get(id)?.cached.get(&entry.turn)?.high)
    }

    /// Builds the response. An incremental one omits the partitions that have not changed.
    pub(super) fn answer(
        &mut self,
        version: i16,
        context: SessionContext,
        entries: Vec<PartitionRequest>,
        mut results: Vec<PartitionData>,
    ) -> FetchResponse {
        let unknown = [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::UNKNOWN_TOPIC_ID, ErrorCode::TOPIC_AUTHORIZATION_FAILED];
        let is_unknown = |result: &&PartitionData| unknown.contains(&result.error_code);
        let session_id = match context {
            SessionContext::Sessionless => 0,
            // Id 0 tells the client that the session is closed.
            SessionContext::New(id) | SessionContext::Incremental(id) if results.iter().filter(is_unknown).count() > UNKNOWN_MAX => {
                self.sessions.remove(&id);
                0
            }
            SessionContext::New(id) | SessionContext::Incremental(id) => id,
        };
        let mut session = self.sessions.get_mut(&session_id);
        let incremental = matches!(context, SessionContext::Incremental(_));
        // The first partition of each topic, and its position among the results that are kept.
        let (mut entries, mut starts, mut kept) = (entries.iter(), Vec::<(&PartitionRequest, usize)>::new(), 0);
        let mut previous = None;
        results.retain(|result| {
            let entry = entries.next().expect("there is one result for each partition");
            let has_changed = session.as_mut().is_none_or(|session| session.update(entry, result));
            if incremental && !has_changed {
                return false;
            }
            if previous.replace(entry).is_none_or(|previous| !is_same_topic(version, previous, entry)) {
                starts.push((entry, kept));
            }
            kept += 1;
            true
        });
        let topic = |(entry, start): (&PartitionRequest, usize)| FetchableTopicResponse {
            topic: entry.topic.to_string(),
            topic_id: entry.topic_id,
            partitions: if start == 0 { std::mem::take(&mut results) } else { results.split_off(start) },
            ..Default::default()
        };
        let mut responses: Vec<_> = starts.into_iter().rev().map(topic).collect();
        responses.reverse();
        FetchResponse { session_id, responses, ..Default::default() }
    }
}

impl Session {
    /// Adds or updates a partition. Returns its position in the serving order.
    fn put(&mut self, mut entry: PartitionRequest) -> u64 {
        let turn = *self.turns.entry(key_of(&entry)).or_insert(self.next_turn);
        entry.turn = turn;
        match self.cached.get_mut(&turn) {
            Some(cached) => {
                if cached.want.leader_epoch != entry.leader_epoch {
                    // The client may have discarded a response from another leader epoch, so the offsets are sent again.
                    (cached.high, cached.start) = (Offset::UNKNOWN, Offset::UNKNOWN);
                }
                cached.want = entry;
            }
            None => {
                self.next_turn += 1;
                // The first response always includes the partition, whatever its offsets are.
                self.cached.insert(turn, Cached { want: entry, high: Offset::UNKNOWN, start: Offset::UNKNOWN, failed: false });
            }
        }
        turn
    }

    fn remove(&mut self, key: &Key) {
        if let Some(turn) = self.turns.remove(key) {
            self.cached.remove(&turn);
        }
    }

    fn move_to_end(&mut self, turn: u64) {
        let Some(mut cached) = self.cached.remove(&turn) else { return };
        let last = self.next_turn;
        self.next_turn += 1;
        cached.want.turn = last;
        self.turns.insert(key_of(&cached.want), last);
        self.cached.insert(last, cached);
    }

    /// Caches the result for a partition. Returns whether an incremental response must include it.
    fn update(&mut self, entry: &PartitionRequest, result: &PartitionData) -> bool {
        let Some(cached) = self.cached.get_mut(&entry.turn) else { return true };
        let records = result.records.as_ref().is_some_and(|records| !records.0.is_empty());
        let failed = result.error_code != ErrorCode::NONE;
        let diverging = result.diverging_epoch.epoch.0 >= 0;
        let moved = cached.high != result.high_watermark || cached.start != result.log_start_offset;
        let recovered = cached.failed && !failed;
        (cached.high, cached.start, cached.failed) = (result.high_watermark, result.log_start_offset, failed);
        if records {
            self.move_to_end(entry.turn);
        }
        let is_redirected = result.preferred_read_replica.0 >= 0;
        records || failed || diverging || moved || recovered || is_redirected
    }
}

fn key_of(entry: &PartitionRequest) -> Key {
    (entry.topic_id, entry.topic.clone(), entry.partition)
}

/// Whether all topic names are within the length limit. Sessions store and compare them.
fn is_cacheable(entries: &[PartitionRequest]) -> bool {
    entries.iter().all(|entry| entry.topic.len() <= LENGTH_MAX)
}

/// As in Kafka, a partition that is named twice is read once: at its first position, with its last values.
fn partitions_of(request: &FetchRequest) -> Vec<PartitionRequest> {
    let mut entries = Vec::with_capacity(request.topics.iter().map(|topic| topic.partitions.len()).sum());
    let (mut topics, mut positions) = (BTreeMap::new(), Vec::with_capacity(entries.capacity()));
    for (at, topic) in request.topics.iter().enumerate() {
        let first = *topics.entry((topic.topic_id, topic.topic.as_str())).or_insert(at);
        let name: Arc<str> = topic.topic.as_str().into();
        for partition in &topic.partitions {
            let entry = PartitionRequest {
                topic: Arc::clone(&name),
                topic_id: topic.topic_id,
                partition: partition.partition,
                offset: partition.fetch_offset,
                start: partition.log_start_offset,
                max_bytes: u32::try_from(partition.partition_max_bytes).unwrap_or(0),
                // Other APIs use only -1 for "no epoch". In a fetch, every negative value means that.
                leader_epoch: partition.current_leader_epoch.max(LeaderEpoch(-1)),
                last_fetched_epoch: partition.last_fetched_epoch,
                high: partition.high_watermark,
                directory: partition.replica_directory_id,
                denial: None,
                turn: 0,
            };
            positions.push(((first, partition.partition), entries.len()));
            entries.push(entry);
        }
    }
    positions.sort_unstable();
    let mut repeated = Vec::new();
    for same in positions.chunk_by(|a, b| a.0 == b.0) {
        if let [(_, first), .., (_, last)] = same {
            entries.swap(*first, *last);
            repeated.extend(same[1..].iter().map(|(_, position)| *position));
        }
    }
    if !repeated.is_empty() {
        repeated.sort_unstable();
        let mut positions = 0..;
        entries.retain(|_| positions.next().is_some_and(|position| repeated.binary_search(&position).is_err()));
    }
    entries
}

fn is_same_topic(version: i16, a: &PartitionRequest, b: &PartitionRequest) -> bool {
    if version >= 13 { a.topic_id == b.topic_id } else { Arc::ptr_eq(&a.topic, &b.topic) || a.topic == b.topic }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng;
    use crate::wire::api::fetch::{FetchPartition, FetchTopic, ForgottenTopic};
    use crate::wire::{Chunk, Records};
    use bytes::Bytes;

    const TOPIC: Uuid = Uuid([1; 16]);

    fn request(session_id: i32, session_epoch: i32, partitions: &[i32], forgotten: &[i32]) -> FetchRequest {
        let partition = |number: &i32| FetchPartition { partition: PartitionIndex(*number), ..Default::default() };
        let topic = FetchTopic { topic_id: TOPIC, partitions: partitions.iter().map(partition).collect(), ..Default::default() };
        let forgotten = ForgottenTopic {
            topic_id: TOPIC,
            partitions: forgotten.iter().map(|number| PartitionIndex(*number)).collect(),
            ..Default::default()
        };
        FetchRequest { session_id, session_epoch, topics: vec![topic], forgotten_topics_data: vec![forgotten], ..Default::default() }
    }

    fn numbers(entries: &[PartitionRequest]) -> Vec<i32> {
        entries.iter().map(|entry| entry.partition.0).collect()
    }

    /// Builds a response in which the partitions in `full` have records. Returns the partitions that it includes.
    fn answer(sessions: &mut Sessions, (context, entries): (SessionContext, Vec<PartitionRequest>), full: &[i32]) -> Vec<i32> {
        let records =
            |entry: &PartitionRequest| full.contains(&entry.partition.0).then(|| Records(vec![Chunk::Bytes(Bytes::from_static(b"x"))]));
        let data =
            |entry: &PartitionRequest| PartitionData { partition_index: entry.partition, records: records(entry), ..Default::default() };
        let results = entries.iter().map(data).collect();
        let response = sessions.answer(13, context, entries, results);
        response.responses.iter().flat_map(|topic| &topic.partitions).map(|result| result.partition_index.0).collect()
    }

    #[test]
    fn a_repeated_partition_keeps_its_first_position_and_its_last_values() {
        let mut request = request(0, -1, &[2, 0, 2, 1, 0, 2], &[]);
        request.topics[0].partitions.iter_mut().zip(0..).for_each(|(partition, offset)| partition.fetch_offset = Offset(offset));
        let entries: Vec<_> = partitions_of(&request).iter().map(|entry| (entry.partition.0, entry.offset.0)).collect();
        assert_eq!(entries, [(2, 5), (0, 4), (1, 3)]);
    }

    #[test]
    fn results_are_grouped_by_topic_without_copying_the_first_topic() {
        let (mut request, other) = (request(0, -1, &[0, 1], &[]), request(0, -1, &[5, 6, 7], &[]).topics.remove(0));
        request.topics.push(FetchTopic { topic_id: Uuid([2; 16]), ..other });
        let entries = partitions_of(&request);
        let results: Vec<_> =
            entries.iter().map(|entry| PartitionData { partition_index: entry.partition, ..Default::default() }).collect();
        let memory = results.as_ptr();
        let topics = Sessions::new(1).answer(13, SessionContext::Sessionless, entries, results).responses;
        let indexes = |at: usize| topics[at].partitions.iter().map(|result| result.partition_index.0).collect::<Vec<_>>();
        assert_eq!((topics.len(), topics[0].topic_id, indexes(0), indexes(1)), (2, TOPIC, vec![0, 1], vec![5, 6, 7]));
        assert_eq!(topics[0].partitions.as_ptr(), memory);
    }

    #[test]
    fn a_session_is_evicted_only_when_idle_or_for_a_follower() {
        let mut sessions = Sessions::new(1);
        let mut rng = rng::stream(7, "fetch sessions");
        let mut creates_session = |is_replicas, at| {
            let now = Instant::default().after(Duration::from_secs(at));
            let (context, _) =
                sessions.open(15, request(0, 0, &[0], &[]), is_replicas, now, &mut rng).expect("a full fetch is never rejected");
            matches!(context, SessionContext::New(_))
        };
        assert!(creates_session(false, 0));
        assert!(!creates_session(false, 119));
        assert!(creates_session(false, 120));
        assert!(creates_session(true, 121));
        assert!(!creates_session(false, 122) && !creates_session(true, 122));
        assert!(creates_session(false, 241));
    }

    #[test]
    fn partitions_with_records_move_to_the_end_and_only_changes_are_sent() {
        let mut sessions = Sessions::new(1);
        let mut rng = rng::stream(7, "fetch sessions");
        let mut open =
            |sessions: &mut Sessions, request| sessions.open(13, request, false, Instant::default(), &mut rng).expect("a session");
        let (context, entries) = open(&mut sessions, request(0, 0, &[0, 1, 2], &[]));
        let SessionContext::New(id) = context else { panic!("{context:?}") };
        assert_eq!(numbers(&entries), [0, 1, 2]);
        assert_eq!(answer(&mut sessions, (context, entries), &[0]), [0, 1, 2], "the first response is full");
        let opened = open(&mut sessions, request(id, 1, &[], &[]));
        assert_eq!(numbers(&opened.1), [1, 2, 0]);
        assert_eq!(answer(&mut sessions, opened, &[1, 0]), [1, 0]);
        let opened = open(&mut sessions, request(id, 2, &[2], &[1]));
        assert_eq!(numbers(&opened.1), [2, 0], "1 is removed, and updating 2 keeps its position");
        assert_eq!(answer(&mut sessions, opened, &[]), [0; 0]);
        let opened = open(&mut sessions, request(id, 3, &[1], &[]));
        assert_eq!(numbers(&opened.1), [2, 0, 1]);
        assert_eq!(answer(&mut sessions, opened, &[]), [1], "a newly added partition is included");
        let mut newer = request(id, 4, &[2], &[]);
        newer.topics[0].partitions[0].current_leader_epoch = LeaderEpoch(5);
        let opened = open(&mut sessions, newer);
        assert_eq!(answer(&mut sessions, opened, &[]), [2], "a partition with a new leader epoch is included");
    }
}
