//! Builds a fetch response. Recent batches come from memory. For older ones the store locates and
//! verifies file regions, which the driver sends. The metadata log is loaded instead, so that
//! exactly the verified bytes are sent: a corrupt batch would keep other nodes from starting.

use super::lookup::{Logs, Lookup};
use super::session::PartitionRequest;
use super::{Fetch, FetchHandler, remote};
use crate::broker::api::delayed::tokens_of;
use crate::broker::api::throttling::Throttling;
use crate::broker::context::{Context, Operations, StoreOutcome};
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::{METADATA, RemoteRead, ReplicaManager};
use klamm_log::log::Log;
use klamm_log::store::{Region, StoreFault};
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, ConnId, DirId, LeaderEpoch, LogId, Offset, Ticket};
use klamm_protocol::request::Token;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::fetch::{AbortedTransaction, PartitionData};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::{Chunk, Records};
use klamm_protocol::{guard, mutant, probe};
use std::time::Duration;

/// A fetch is read again without at most this many partitions that have only a gap.
const EMPTY_SKIPPED_MAX: usize = 100;
/// A follower that lacks more segments than this gets several per response. Kafka sends one per
/// round trip, so a log with small segments can grow faster than it is fetched. Below this a
/// follower catches up soon anyway, and the other partitions wait for one lookup only.
const FAR_BEHIND: usize = 2;
/// Segments per partition and response.
const SEGMENTS_MAX: usize = 32;
/// Bytes of the metadata log that are loaded for one response.
const LOADED_BYTES_MAX: u32 = 1 << 20;
/// How long a response waits for a lookup in a stalled directory, whose reads may still work.
const STALLED_WAIT: Duration = Duration::from_millis(200);

/// The store's lookup for one partition of a response.
#[derive(Clone, Copy, Debug)]
struct Locate {
    token: Token,
    /// The partition's position in the response.
    at: usize,
    id: PartitionId,
    max_bytes: u32,
    /// KIP-74: the first batch of a response is sent however large it is.
    may_exceed: bool,
    /// The batches are read into memory.
    loads: bool,
    dir: DirId,
    started: Instant,
}

impl Locate {
    fn op(self, log: LogId, from: Offset, until: Offset) -> StoreOp {
        let max_bytes = self.max_bytes;
        if self.loads {
            StoreOp::Load { log, from, until, max_bytes }
        } else {
            StoreOp::Locate { log, from, until, max_bytes }
        }
    }
}

/// Divides the bytes of a response among its partitions, in their order.
struct ReadPlan {
    token: Token,
    /// The bytes that are left.
    budget: u64,
    /// Whether no partition has records yet.
    is_first: bool,
    locates: Vec<(StoreOp, Locate)>,
    /// The partitions that were read from the bucket, each with its next offset.
    remote_reads: Vec<(PartitionId, Offset)>,
}

impl ReadPlan {
    /// Puts a partition's records into `data` if they are in memory. Otherwise plans a lookup.
    fn add(
        &mut self,
        Logs { cx, replicas, .. }: &Logs<'_>,
        reads: &Reads,
        at: usize,
        request: &PartitionRequest,
        (id, log, until): (PartitionId, &Log, Offset),
        data: &mut PartitionData,
    ) {
        let from = request.offset.max(log.start());
        let limit = u64::from(request.max_bytes).min(self.budget);
        let local_until = list_aborted(data, log, from, until);
        if request.offset < from
            && let RemoteRead::Cached(block) = replicas.remote().read(id, log, request.offset)
        {
            let offsets = request.offset..until;
            if let Some((bytes, next)) =
                remote::add_block(data, block, offsets, limit, self.is_first)
            {
                self.budget = self.budget.saturating_sub(bytes);
                self.is_first = false;
                self.remote_reads.push((id, next));
            }
            return;
        }
        let dir = replicas.table()[&id].dir;
        match replicas.tails().share(log.id(), from, local_until, limit) {
            // KIP-74: only the first partition may exceed the limit, by one batch, so that a
            // consumer always makes progress.
            Some(cached) if cached.bytes > limit && !self.is_first => {}
            Some(cached) => {
                self.budget = self.budget.saturating_sub(cached.bytes);
                data.records = Some(Records(cached.pieces.into_iter().map(Chunk::Bytes).collect()));
                self.is_first &= !has_records(data);
            }
            None if reads.abandoned.values().any(|stuck| *stuck == dir) => fail_stalled(data),
            None => {
                self.budget -= limit;
                let loads = guard!(CorruptMetadataSent, id == METADATA && self.is_first);
                let bytes_max = if loads { LOADED_BYTES_MAX } else { u32::MAX };
                let max_bytes = u32::try_from(limit).unwrap_or(u32::MAX).min(bytes_max);
                let locate = Locate {
                    token: self.token,
                    at,
                    id,
                    max_bytes,
                    may_exceed: self.is_first,
                    loads,
                    dir,
                    started: cx.now(),
                };
                self.locates.push((locate.op(log.id(), from, local_until), locate));
                self.is_first = false;
            }
        }
    }
}

/// A response that waits for the store.
#[derive(Clone, Debug)]
struct PendingRead {
    fetch: Fetch,
    partitions: Vec<PartitionData>,
    locates_in_flight: usize,
    /// The first batch that exceeded its limit, by position. It is sent if the response would
    /// otherwise be empty.
    oversized: Option<(usize, Region)>,
    /// Whether a partition with records got no share of the response.
    has_omitted: bool,
    /// The partitions whose lookups have found only a gap of compaction, of which the first
    /// `known_empty` are from earlier attempts.
    empty: Vec<usize>,
    known_empty: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Reads {
    pending: SortedMap<Token, PendingRead>,
    locates: Operations<Locate>,
    /// Lookups that are stuck, and that no response waits for. No further one is started in their
    /// directories.
    abandoned: SortedMap<Ticket, DirId>,
}

impl Reads {
    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.pending.extract_if(tokens_of(conn), |_, _| true).for_each(drop);
    }

    /// The connection of each request that it holds.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.pending.keys().map(|token| token.conn)
    }
}

impl FetchHandler {
    /// Fixes the offsets of every partition, takes what is cached, and asks the store for the rest.
    pub(super) fn read(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        replicas: &mut ReplicaManager,
        throttling: &Throttling,
        token: Token,
        fetch: Fetch,
    ) {
        self.read_except(cx, metadata, replicas, throttling, (token, fetch), Vec::new());
    }

    /// The same, without the partitions at the positions `empty`.
    fn read_except(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        replicas: &mut ReplicaManager,
        throttling: &Throttling,
        (token, mut fetch): (Token, Fetch),
        empty: Vec<usize>,
    ) {
        // Partitions that became active during the wait were added at the end.
        fetch.partitions.shared_sort_by_key(PartitionRequest::turn);
        let logs = Logs { cx, metadata, replicas };
        let mut plan = ReadPlan {
            token,
            budget: fetch.max_bytes,
            is_first: true,
            locates: Vec::new(),
            remote_reads: Vec::new(),
        };
        let mut partitions = Vec::with_capacity(fetch.partitions.len());
        let mut readable_count = 0;
        for (at, request) in fetch.partitions.iter().enumerate() {
            let (mut data, readable) = logs.describe(&fetch, request);
            if let Some(readable) = readable
                && !empty.contains(&at)
            {
                readable_count += 1;
                if plan.budget > 0 || plan.is_first {
                    plan.add(&logs, &self.reads, at, request, readable, &mut data);
                }
            }
            partitions.push(data);
        }
        let ReadPlan { locates, remote_reads, .. } = plan;
        for (id, next) in remote_reads {
            replicas.remote_mut().on_read(cx, id, next);
        }
        if locates.is_empty() {
            return self.respond(cx, metadata, replicas, throttling, (token, fetch), partitions);
        }
        let pending = PendingRead {
            fetch,
            partitions,
            locates_in_flight: locates.len(),
            oversized: None,
            has_omitted: readable_count > locates.len(),
            known_empty: empty.len(),
            empty,
        };
        self.reads.pending.insert(token, pending);
        for (op, locate) in locates {
            self.reads.locates.submit(cx, op, locate);
        }
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.reads.locates.contains(ticket) || self.reads.abandoned.contains_key(&ticket)
    }

    /// Sends the responses that wait for a stalled directory, with an error for its partitions.
    pub(crate) fn on_health_checked(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        replicas: &mut ReplicaManager,
        throttling: &Throttling,
    ) {
        let is_stuck = |locate: &Locate| {
            cx.disks().verdict(locate.dir).is_stalled
                && cx.now().since(locate.started) >= STALLED_WAIT
        };
        let stuck: Vec<(Ticket, Locate)> = self
            .reads
            .locates
            .iter()
            .filter(|(_, it)| is_stuck(it))
            .map(|(ticket, it)| (ticket, *it))
            .collect();
        for (ticket, locate) in stuck {
            probe!("a fetch stops waiting for a stalled directory");
            self.reads.locates.take(ticket);
            self.reads.abandoned.insert(ticket, locate.dir);
            if let Some(read) = self.reads.pending.get_mut(&locate.token) {
                fail_stalled(&mut read.partitions[locate.at]);
                self.on_located(cx, metadata, replicas, throttling, locate.token);
            }
        }
    }

    pub(crate) fn on_stored(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        replicas: &mut ReplicaManager,
        throttling: &Throttling,
        ticket: Ticket,
        outcome: StoreOutcome,
    ) {
        self.reads.abandoned.remove(&ticket);
        let Some(locate) = self.reads.locates.take(ticket) else { return };
        if let Err(fault) = &outcome {
            replicas.on_read_fault(cx, metadata.image(), locate.id, fault);
        }
        let Some(read) = self.reads.pending.get_mut(&locate.token) else { return };
        if let Some((op, next)) = read.add(&Logs { cx, metadata, replicas }, locate, outcome) {
            return self.reads.locates.submit(cx, op, next);
        }
        self.on_located(cx, metadata, replicas, throttling, locate.token);
    }

    /// One partition of a pending response is complete.
    fn on_located(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        replicas: &mut ReplicaManager,
        throttling: &Throttling,
        token: Token,
    ) {
        let read = self.reads.pending.get_mut(&token).expect("the caller has found it");
        read.locates_in_flight -= 1;
        if read.locates_in_flight > 0 {
            return;
        }
        let PendingRead {
            fetch, mut partitions, oversized, has_omitted, empty, known_empty, ..
        } = self.reads.pending.remove(&token).expect("found above");
        if let Some((at, region)) = oversized
            && !partitions.iter().any(has_records)
        {
            partitions[at].records = Some(Records(vec![Chunk::Region(region)]));
        }
        // Otherwise an empty partition would take the same share of every response, and the others
        // would never be read.
        if has_omitted
            && (known_empty + 1..=EMPTY_SKIPPED_MAX).contains(&empty.len())
            && !partitions.iter().any(has_records)
        {
            return self.read_except(cx, metadata, replicas, throttling, (token, fetch), empty);
        }
        enforce_max_bytes(&mut partitions, fetch.max_bytes);
        self.respond(cx, metadata, replicas, throttling, (token, fetch), partitions);
    }

    fn respond(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        replicas: &mut ReplicaManager,
        throttling: &Throttling,
        (token, fetch): (Token, Fetch),
        mut partitions: Vec<PartitionData>,
    ) {
        // This is decided last, because other fetches of the client may have used up its quota
        // during the wait or the read.
        if throttling.withholds_records(cx, token) {
            probe!("a throttled fetch returns no records");
            partitions.iter_mut().for_each(|data| data.records = Some(Records::default()));
        }
        for (request, data) in fetch.partitions.iter().zip(&mut partitions) {
            finish_partition(cx, replicas, &fetch, request, data);
        }
        let mut response = self.sessions.answer(
            fetch.sender.version,
            fetch.session,
            &fetch.partitions,
            partitions,
        );
        if fetch.sender.is_controller_listener
            && fetch.sender.replica.is_some_and(|(node, _)| cx.time().has_reading(node))
        {
            response.klamm_clock = metadata.clock_report(cx);
        }
        cx.reply(token, response);
        self.find_idle(cx, metadata, replicas, token, &fetch);
    }
}

/// Not `KAFKA_STORAGE_ERROR`, from which a follower concludes that the log is corrupt.
fn fail_stalled(data: &mut PartitionData) {
    (data.error_code, data.records) = (ErrorCode::REPLICA_NOT_AVAILABLE, Some(Records::default()));
}

/// The first batch may exceed its partition's limit. If it is on disk, that shows only after the
/// other partitions have got their shares.
fn enforce_max_bytes(partitions: &mut [PartitionData], max_bytes: u64) {
    let mut used = 0;
    for records in partitions.iter_mut().filter_map(|data| data.records.as_mut()) {
        if used > 0 && used + records.len() as u64 > max_bytes {
            *records = Records::default();
        }
        used += records.len() as u64;
    }
}

impl PendingRead {
    /// Adds the result of a lookup to its partition. Returns another lookup if the partition gets a
    /// further segment.
    fn add(
        &mut self,
        logs: &Logs<'_>,
        locate: Locate,
        outcome: StoreOutcome,
    ) -> Option<(StoreOp, Locate)> {
        self.empty.extend(matches!(outcome, Ok(Stored::Located(None))).then_some(locate.at));
        let data = &mut self.partitions[locate.at];
        match outcome {
            // The store returns at least one batch, however large.
            Ok(Stored::Located(Some(located)))
                if located.region.len > locate.max_bytes && !locate.may_exceed =>
            {
                probe!("a batch on the disk is too large to be sent with others");
                if self.oversized.as_ref().is_none_or(|(other, _)| locate.at < *other) {
                    self.oversized = Some((locate.at, located.region));
                }
            }
            Ok(Stored::Located(Some(located))) => {
                let next = Locate {
                    max_bytes: locate.max_bytes.saturating_sub(located.region.len),
                    may_exceed: false,
                    ..locate
                };
                data.records.get_or_insert_default().0.push(Chunk::Region(located.region));
                if let Some(aborted) = &mut data.aborted_transactions {
                    aborted.retain(|txn| txn.first_offset < located.next);
                }
                return self.next_segment(logs.replicas, next, located.next).map(|op| (op, next));
            }
            Ok(Stored::Loaded(batches))
                if batches.first().is_some_and(|it| {
                    locate.may_exceed || it.header().bytes <= locate.max_bytes
                }) =>
            {
                let len = batches.iter().map(|batch| batch.header().bytes).sum();
                let next = Locate {
                    max_bytes: locate.max_bytes.saturating_sub(len),
                    may_exceed: false,
                    ..locate
                };
                let pieces: Vec<&[u8]> =
                    batches.iter().flat_map(Batch::pieces).map(|piece| &piece[..]).collect();
                data.records.get_or_insert_default().0.push(Chunk::Bytes(pieces.concat().into()));
                return self
                    .next_segment(logs.replicas, next, batches.last()?.header().next_offset())
                    .map(|op| (op, next));
            }
            // The earlier segments are sent, and the next fetch runs into the problem.
            Ok(_) | Err(StoreFault::Damaged { .. }) if has_records(data) => {}
            // Retention or a truncation came first, so the offsets taken earlier may belong to a
            // log that no longer exists.
            Ok(_) | Err(StoreFault::Gone) => {
                probe!("a located range is gone");
                *data = logs.describe(&self.fetch, &self.fetch.partitions[locate.at]).0;
            }
            Err(_) => {
                (data.error_code, data.records) =
                    (ErrorCode::KAFKA_STORAGE_ERROR, Some(Records::default()))
            }
        }
        None
    }

    /// The lookup of the segment that starts at `from`, if there is one and the follower is far
    /// behind.
    fn next_segment(
        &self,
        replicas: &ReplicaManager,
        locate: Locate,
        from: Offset,
    ) -> Option<StoreOp> {
        if self.fetch.sender.replica.is_none() || locate.max_bytes == 0 {
            return None;
        }
        // A log is not truncated within one leader epoch, so the regions fit together.
        let log = &replicas
            .leader(locate.id)
            .filter(|leader| leader.epoch == self.fetch.partitions[locate.at].leader_epoch)?
            .log;
        let segments = log.segments().all();
        let missing =
            segments.len() - segments.binary_search_by_key(&from, |segment| segment.base).ok()?;
        if missing <= FAR_BEHIND
            || self.partitions[locate.at].records.as_ref()?.0.len() >= SEGMENTS_MAX
        {
            return None;
        }
        probe!("a follower that is far behind is sent several segments at once");
        Some(locate.op(log.id(), from, log.written()))
    }
}

impl Logs<'_> {
    /// A partition's response without records. If there are some, also returns the partition, its
    /// log, and the offset up to which it may be read.
    fn describe(
        &self,
        fetch: &Fetch,
        request: &PartitionRequest,
    ) -> (PartitionData, Option<(PartitionId, &Log, Offset)>) {
        let id = request.id;
        let (lookup, source) = self.look_up(&fetch.sender, id, request);
        let mut data = PartitionData {
            partition_index: request.partition,
            high_watermark: Offset::UNKNOWN,
            last_stable_offset: Offset::UNKNOWN,
            // As in Kafka, the list is null unless the client reads committed records.
            aborted_transactions: fetch.sender.is_read_committed.then(Vec::new),
            records: Some(Records::default()),
            ..Default::default()
        };
        // As in Kafka, an error comes without offsets.
        if let Some(source) = &source {
            (data.high_watermark, data.last_stable_offset, data.log_start_offset) =
                (source.high, source.stable, source.start);
        }
        // Every response about the metadata log names the leader (KIP-595), since an observer has
        // no other way to learn it.
        if let Some(quorum) = self.metadata.quorum().filter(|_| id == Some(METADATA)) {
            (data.current_leader.leader_id, data.current_leader.leader_epoch) =
                (self.cx.controller().map_or(BrokerId(-1), |(id, _)| *id), quorum.epoch());
            // A new leader may know less than a follower, and Kafka stops if the high watermark
            // goes back.
            let is_current = self
                .replicas
                .leader(METADATA)
                .is_some_and(|leader| leader.high_watermark() > leader.epoch_start);
            if guard!(NewLeaderSendsOldHw, !is_current) {
                (data.high_watermark, data.last_stable_offset) = (Offset::UNKNOWN, Offset::UNKNOWN);
            }
            data.klamm_epoch_checksum =
                self.metadata.epoch_checksum(request.last_fetched_epoch).map_or(-1, i64::from);
        }
        match lookup {
            Lookup::Error(code) => data.error_code = code,
            Lookup::Diverging { epoch, end } => {
                probe!("a fetch response has a diverging epoch");
                (data.diverging_epoch.epoch, data.diverging_epoch.end_offset) = (epoch, end);
                if let Some(id) = id
                    && fetch.sender.replica.is_some()
                {
                    self.describe_divergence(id, request, &mut data);
                }
            }
            Lookup::PreferredReplica(replica) => {
                probe!("a client is sent to a replica in its rack");
                data.preferred_read_replica = replica;
            }
            Lookup::Snapshot(snapshot) => {
                probe!("a replica is told to fetch a snapshot");
                (data.snapshot_id.end_offset, data.snapshot_id.epoch) =
                    (snapshot.end, snapshot.epoch);
            }
            Lookup::Empty => {}
            // As in Kafka, the list is absent if nothing was read.
            Lookup::Remote { is_cached: false } => data.aborted_transactions = None,
            Lookup::Records { .. } | Lookup::Remote { is_cached: true } => {
                let readable =
                    id.zip(source).map(|(id, it)| (id, it.log, it.readable_end(&fetch.sender)));
                return (data, readable);
            }
        }
        (data, None)
    }

    /// Adds what a diverging follower needs to decide whether it may truncate.
    fn describe_divergence(
        &self,
        id: PartitionId,
        request: &PartitionRequest,
        data: &mut PartitionData,
    ) {
        let Some(leader) = self.replicas.leader(id) else { return };
        data.klamm_epoch_start = leader.epoch_start;
        data.klamm_has_gaps = leader.log.has_gaps();
        let unverified = self.metadata.image().partition(id).map(|state| state.unverified_epoch);
        if let Some(LeaderEpoch(first @ 0..)) = unverified {
            let before = request.last_fetched_epoch.max(LeaderEpoch(first - 1));
            data.klamm_unverified_start = leader.log.epochs().end_of(before, leader.log.end()).1;
        }
    }
}

/// Lists the aborted transactions in a range of the log, if the client reads committed records.
/// Returns where the range must end for the list to be complete. This precedes the read: compaction
/// may meanwhile remove the records and then the entries, but never the entries first.
fn list_aborted(data: &mut PartitionData, log: &Log, from: Offset, until: Offset) -> Offset {
    let Some(listed) = &mut data.aborted_transactions else { return until };
    let (aborted, until) = log.producers().transactions().aborted().within(from, until);
    listed.extend(
        aborted
            .into_iter()
            .map(|txn| AbortedTransaction { producer_id: txn.producer, first_offset: txn.first }),
    );
    listed.shared_sort_by_key(|txn| txn.first_offset);
    until
}

/// Counts the records of a partition's response as served. Without any, it lists no transactions.
fn finish_partition(
    cx: &mut Context,
    replicas: &mut ReplicaManager,
    fetch: &Fetch,
    request: &PartitionRequest,
    data: &mut PartitionData,
) {
    let bytes = data.records.as_ref().map_or(0, |records| records.len() as u64);
    if bytes == 0 {
        if let Some(aborted) = &mut data.aborted_transactions {
            aborted.clear();
        }
        return;
    }
    let Some(id) = request.id else { return };
    mutant!(FetchMixedState, data.log_start_offset = replicas.log(id).map_or_default(Log::start));
    replicas.count_served(cx, id, fetch.sender.replica.map(|(replica, _)| replica), bytes);
}

fn has_records(data: &PartitionData) -> bool {
    data.records.as_ref().is_some_and(|records| !records.is_empty())
}
