//! Downloads and caches the blocks and indexes of remote segments, within `remote.log.cache.bytes`.
//!
//! What a client asks for is downloaded in order of arrival, and stays until it is read or `HOLD`
//! has passed. Reading ahead uses at most three quarters of the cache, which the clients share
//! equally, and downloads several blocks with each request.

use crate::broker::context::{Context, Operations};
use crate::broker::replica::quotas::Quota;
use bytes::Bytes;
use klamm_config::remote::RemoteConfig;
use klamm_log::log::aborted::AbortedTxn;
use klamm_log::remote::layout::PartitionDir;
use klamm_log::remote::segment::{Block, Index};
use klamm_log::remote::{Manifest, RemoteFault, RemoteOp, RemoteOutcome, RemoteSegment};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{Offset, PartitionId, Ticket};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::{mutant, probe, required};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// How long an unread entry is safe from the requests of other clients.
const HOLD: Duration = Duration::from_secs(2);
/// How long it is safe from their reading ahead, if it is within its client's share.
const LONG_HOLD: Duration = Duration::from_secs(30);
/// The pause of a partition whose download has failed. It grows while the same download keeps
/// failing.
const RETRY: Duration = Duration::from_millis(300);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// The most blocks to read ahead of a client that has read one block, and of one that keeps
/// reading.
const AHEAD: [u64; 2] = [2, 64];
/// Blocks that one request reads ahead. Stores charge for each request, in money and in CPU time.
const RUN: u64 = 4;
/// Each entry counts as at least this fraction of the cache. As many more may wait for room.
const ENTRIES_MAX: u64 = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    id: PartitionId,
    is_block: bool,
    base: Offset,
}

#[derive(Clone, Debug)]
enum Content {
    Index(RemoteSegment, Option<Arc<Index>>),
    Block(Block, Vec<AbortedTxn>, Option<Bytes>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Queued,
    Downloading(Ticket),
    /// When it arrived, or was last wanted.
    Unread(Instant),
    Read(Instant),
}

#[derive(Clone, Debug)]
struct Entry {
    object: String,
    range: Range<u64>,
    /// The offset after its last.
    end: Offset,
    content: Content,
    state: State,
    is_read_ahead: bool,
    /// It is unread, but beyond its client's share.
    is_surplus: bool,
}

impl Entry {
    fn index(dir: PartitionDir, segment: &RemoteSegment) -> Self {
        let range = segment.bytes.into()..u64::from(segment.bytes) + u64::from(segment.index_bytes);
        Self::new(dir, segment, range, segment.end, Content::Index(*segment, None))
    }

    fn block(dir: PartitionDir, segment: &RemoteSegment, index: &Index, block: &Block) -> Self {
        let content = Content::Block(block.clone(), index.aborted_in(block), None);
        Self::new(dir, segment, block.bytes.clone(), block.offsets.end.min(segment.end), content)
    }

    fn new(
        dir: PartitionDir,
        segment: &RemoteSegment,
        range: Range<u64>,
        end: Offset,
        content: Content,
    ) -> Self {
        Self {
            object: dir.segment(segment.name),
            range,
            end,
            content,
            state: State::Queued,
            is_read_ahead: false,
            is_surplus: false,
        }
    }

    fn fill(&mut self, bytes: Bytes) -> Result<(), String> {
        match &mut self.content {
            Content::Index(segment, index) => {
                *index = Some(Arc::new(Index::decode(segment, &bytes)?))
            }
            Content::Block(block, _, content)
                if required!(RemoteChecksumIgnored, block.matches(&bytes)) =>
            {
                *content = Some(bytes)
            }
            Content::Block(..) => return Err("checksum mismatch".to_owned()),
        }
        Ok(())
    }

    /// Lower ranks are evicted first. `None` if it must stay.
    fn eviction_rank(&self, now: Instant, hold: Duration) -> Option<(bool, Instant)> {
        match self.state {
            State::Read(at) => Some((false, at)),
            State::Unread(at) if self.is_surplus || now.since(at) >= hold => Some((true, at)),
            State::Queued | State::Downloading(_) | State::Unread(_) => None,
        }
    }

    /// Whether it counts against the limit for reading ahead.
    fn is_held(&self, now: Instant) -> bool {
        self.eviction_rank(now, LONG_HOLD).is_none()
    }

    fn keep(&mut self, now: Instant) {
        self.is_surplus = false;
        if let State::Unread(_) | State::Read(_) = self.state {
            self.state = State::Unread(now);
        }
    }
}

/// A block in memory, whose checksum has matched.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CachedBlock<'a> {
    bytes: &'a Bytes,
    /// The offset after its last.
    pub(crate) end: Offset,
    /// In the order of their markers.
    pub(crate) aborted: &'a [AbortedTxn],
}

impl<'a> CachedBlock<'a> {
    /// The position and header of each batch that ends within `from + 1..=until`.
    fn headers(
        self,
        from: Offset,
        until: Offset,
    ) -> impl Iterator<Item = (usize, BatchHeader)> + Clone + use<'a> {
        let at = move |position: usize| {
            Some((position, BatchHeader::read(self.bytes.get(position..)?).ok()?))
        };
        let all = std::iter::successors(at(0), move |(position, header)| {
            at(position + header.bytes as usize)
        });
        all.skip_while(move |(_, header)| header.next_offset() <= from).take_while(
            move |(_, header)| header.base_offset < self.end && header.next_offset() <= until,
        )
    }

    /// The batches that end within `from + 1..=until`.
    pub(crate) fn batches(
        self,
        from: Offset,
        until: Offset,
    ) -> impl Iterator<Item = Batch> + use<'a> {
        self.headers(from, until)
            .map_while(move |(position, _)| Batch::first(&self.bytes.slice(position..)).ok())
    }

    /// As many of those as fit into `max_bytes`, but at least one, and the offset after them.
    pub(crate) fn read(
        self,
        from: Offset,
        until: Offset,
        max_bytes: u64,
    ) -> Option<(Bytes, Offset)> {
        let mut headers = self.headers(from, until);
        let first = headers.next();
        mutant!(RemoteGapNotCrossed, let first = first.filter(|(_, it)| it.base_offset <= from));
        let first = first?;
        let start = first.0;
        let (at, last) = headers
            .take_while(|(at, header)| (at + header.bytes as usize - start) as u64 <= max_bytes)
            .last()
            .unwrap_or(first);
        let (end, next) = (at + last.bytes as usize, last.next_offset());
        let bytes = self.bytes.slice(start..end.min(self.bytes.len()));
        // A small response must not keep the whole block in memory.
        Some((
            if 2 * bytes.len() < self.bytes.len() { Bytes::copy_from_slice(&bytes) } else { bytes },
            next,
        ))
    }
}

#[derive(Clone, Debug)]
pub(super) struct Loss {
    key: Key,
    pub(super) offsets: Range<Offset>,
    pub(super) since: Instant,
    /// The time of the last attempt.
    pub(super) until: Instant,
    /// Neither another bucket nor damage in transit explains it.
    pub(super) is_confirmed: bool,
}

#[derive(Clone, Debug)]
pub(super) struct BlockCache {
    capacity: u64,
    block_bytes: u64,
    entries: SortedMap<Key, Entry>,
    /// Of the entries that are not queued, and of the downloads for entries that are gone.
    used: u64,
    queue: VecDeque<Key>,
    /// The entries of each request, with their charges.
    downloads: Operations<Vec<(Key, u64)>>,
    /// Partitions that download nothing until their readers are woken.
    paused: SortedMap<PartitionId, Instant>,
    /// The download of each partition that has failed last, and since when it fails.
    failing: SortedMap<PartitionId, (Key, Instant)>,
    /// The object of each partition that is missing or corrupt at every attempt.
    losses: SortedMap<PartitionId, Loss>,
    quota: Quota,
    downloaded_bytes: u64,
}

impl BlockCache {
    pub(super) fn new(config: &RemoteConfig) -> Self {
        Self {
            capacity: config.cache_bytes,
            block_bytes: config.block_bytes(),
            entries: SortedMap::new(),
            used: 0,
            queue: VecDeque::new(),
            downloads: Operations::default(),
            paused: SortedMap::new(),
            failing: SortedMap::new(),
            losses: SortedMap::new(),
            quota: Quota::default(),
            downloaded_bytes: 0,
        }
    }

    pub(super) fn set_rate(&mut self, bytes_per_second: u64) {
        self.quota.set(bytes_per_second);
    }

    pub(super) fn downloaded_bytes(&self) -> u64 {
        self.downloaded_bytes
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.queue.is_empty() || !self.paused.is_empty()
    }

    pub(super) fn is_paused(&self, id: PartitionId) -> bool {
        self.paused.contains_key(&id)
    }

    pub(super) fn lost_offsets(&self, id: PartitionId) -> Option<Range<Offset>> {
        self.losses.get(&id).filter(|loss| loss.is_confirmed).map(|loss| loss.offsets.clone())
    }

    pub(super) fn losses(&mut self) -> &mut SortedMap<PartitionId, Loss> {
        &mut self.losses
    }

    pub(super) fn share(&self) -> (u64, usize) {
        (
            self.block_bytes,
            (self.capacity / 4 / self.block_bytes).clamp(1, ENTRIES_MAX / 4) as usize,
        )
    }

    fn find(&self, id: PartitionId, is_block: bool, offset: Offset) -> Option<(Key, &Entry)> {
        let (key, entry) = self
            .entries
            .range(Key { id, is_block, base: Offset::ZERO }..=Key { id, is_block, base: offset })
            .next_back()?;
        (offset < entry.end).then_some((*key, entry))
    }

    pub(super) fn block(&self, id: PartitionId, offset: Offset) -> Option<CachedBlock<'_>> {
        let (_, Entry { content: Content::Block(_, aborted, Some(bytes)), end, .. }) =
            self.find(id, true, offset)?
        else {
            return None;
        };
        Some(CachedBlock { bytes, end: *end, aborted })
    }

    pub(super) fn index(&self, id: PartitionId, segment: &RemoteSegment) -> Option<&Arc<Index>> {
        if let (_, Entry { content: Content::Index(_, index), .. }) =
            self.find(id, false, segment.base)?
        {
            index.as_ref()
        } else {
            None
        }
    }

    /// Queues the next thing that a read at `offset` lacks: the segment's index, or the block.
    pub(super) fn request(
        &mut self,
        cx: &mut Context,
        (id, dir): (PartitionId, PartitionDir),
        segment: &RemoteSegment,
        offset: Offset,
    ) {
        if let Some((key, _)) = self.find(id, true, offset) {
            // A slow client must not keep others waiting.
            if self.queue.is_empty()
                && let Some(entry) = self.entries.get_mut(&key)
            {
                entry.keep(cx.now());
            }
            return;
        }
        let (key, entry) = match self
            .index(id, segment)
            .and_then(|index| Some((index, index.blocks_from(offset).first()?)))
        {
            Some((index, block)) => (
                Key { id, is_block: true, base: block.offsets.start },
                Entry::block(dir, segment, index, block),
            ),
            None => (Key { id, is_block: false, base: segment.base }, Entry::index(dir, segment)),
        };
        self.enqueue(cx, key, entry);
    }

    /// A search no longer needs the block or the index at `offset`.
    pub(super) fn release(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        is_block: bool,
        offset: Offset,
    ) {
        let entry = self
            .find(id, is_block, offset)
            .map(|(key, _)| key)
            .and_then(|key| self.entries.get_mut(&key));
        if let Some(entry) =
            entry.filter(|entry| matches!(entry.state, State::Unread(_)) && !entry.is_read_ahead)
        {
            entry.state = State::Read(cx.now());
            self.start_queued(cx);
        }
    }

    fn enqueue(&mut self, cx: &mut Context, key: Key, entry: Entry) {
        if self.queue.len() as u64 >= ENTRIES_MAX {
            self.paused.entry(key.id).or_insert(cx.now().after(RETRY));
        }
        if !self.entries.contains_key(&key) && !self.paused.contains_key(&key.id) {
            self.entries.insert(key, entry);
            self.queue.push_back(key);
            self.start_queued(cx);
        }
    }

    fn start_queued(&mut self, cx: &mut Context) {
        while let Some(&key) = self.queue.front() {
            let charge = self.charge(&self.entries[&key]);
            if self.quota.is_exceeded(cx.now()) || !self.make_room(cx.now(), charge, HOLD) {
                return probe!("a remote read waits for room in the cache");
            }
            self.queue.pop_front();
            self.download(cx, vec![(key, charge)]);
        }
    }

    fn charge(&self, entry: &Entry) -> u64 {
        let aborted = if let Content::Block(_, aborted, _) = &entry.content {
            size_of_val(&aborted[..])
        } else {
            0
        };
        (entry.range.end - entry.range.start + aborted as u64).max(self.capacity / ENTRIES_MAX)
    }

    /// An empty cache takes an entry of any size.
    fn make_room(&mut self, now: Instant, bytes: u64, hold: Duration) -> bool {
        while self.used > 0 && self.used + bytes > self.capacity {
            let evictable = self
                .entries
                .iter()
                .filter_map(|(key, entry)| Some((entry.eviction_rank(now, hold)?, *key)));
            let Some((_, key)) = evictable.min() else { return false };
            let evicted = self.entries.remove(&key).expect("found above");
            self.used -= self.charge(&evicted);
        }
        true
    }

    /// The entries are adjacent in one object.
    fn download(&mut self, cx: &mut Context, run: Vec<(Key, u64)>) {
        let ranges: Vec<_> = run.iter().map(|(key, _)| self.entries[key].range.clone()).collect();
        self.quota.charge(cx.now(), ranges.iter().map(|range| range.end - range.start).sum());
        let ticket =
            cx.remote(RemoteOp::GetRanges { key: self.entries[&run[0].0].object.clone(), ranges });
        for (key, charge) in &run {
            self.entries.get_mut(key).expect("found above").state = State::Downloading(ticket);
            self.used += charge;
        }
        self.downloads.insert(ticket, run);
    }

    pub(super) fn awaits(&self, ticket: Ticket) -> bool {
        self.downloads.contains(ticket)
    }

    /// Returns the partition whose readers can continue. `start_of` gives its log start offset.
    pub(super) fn on_downloaded(
        &mut self,
        cx: &mut Context,
        ticket: Ticket,
        outcome: RemoteOutcome,
        start_of: impl Fn(PartitionId) -> Offset,
    ) -> Option<PartitionId> {
        let has_responded = !matches!(outcome, Err(RemoteFault::Failed(_)));
        let mut contents = outcome.map(|reply| reply.into_ranges().into_iter());
        let (mut filled, mut error) = (None, None);
        for (key, charge) in self.downloads.take(ticket)? {
            let content = contents
                .as_mut()
                .map(|all| all.next().unwrap_or_default())
                .map_err(|fault| fault.to_string());
            let Some(entry) = self
                .entries
                .get_mut(&key)
                .filter(|entry| entry.state == State::Downloading(ticket))
            else {
                self.used -= charge;
                continue;
            };
            let Err(why) = content.and_then(|content| entry.fill(content)) else {
                entry.state = State::Unread(cx.now());
                self.downloaded_bytes += entry.range.end - entry.range.start;
                filled = Some(key.id);
                if self.failing.get(&key.id).is_some_and(|(failing, _)| *failing == key) {
                    self.failing.remove(&key.id);
                }
                if self.losses.get(&key.id).is_some_and(|loss| loss.key == key) {
                    self.losses.remove(&key.id);
                }
                continue;
            };
            // Retention may have deleted it meanwhile.
            if entry.end > start_of(key.id) {
                error.get_or_insert_with(|| {
                    format!(
                        "cannot read offsets {} to {} from {}: {why}",
                        key.base, entry.end, entry.object
                    )
                });
                if has_responded {
                    let first = Loss {
                        key,
                        offsets: key.base..entry.end,
                        since: cx.now(),
                        until: cx.now(),
                        is_confirmed: false,
                    };
                    let loss = self.losses.entry(key.id).or_insert(first);
                    loss.until = if loss.key == key { cx.now() } else { loss.until };
                } else if self.lost_offsets(key.id).is_none() {
                    self.losses.remove(&key.id);
                }
            }
            self.entries.remove(&key);
            self.used -= charge;
            self.pause(cx.now(), key);
        }
        if let Some(error) = error {
            probe!("a download from the bucket fails");
            cx.report_bucket_error(&error);
        }
        filled
    }

    /// The pause is a quarter of the time for which the download has failed.
    fn pause(&mut self, now: Instant, key: Key) {
        if !self.paused.contains_key(&key.id) {
            let since = self
                .failing
                .get(&key.id)
                .filter(|(failing, _)| *failing == key)
                .map_or(now, |(_, since)| *since);
            self.failing.insert(key.id, (key, since));
            self.paused.insert(key.id, now.after((now.since(since) / 4).clamp(RETRY, RETRY_MAX)));
        }
    }

    /// A client has read up to `ahead.start`, and its records are remote up to `ahead.end`.
    pub(super) fn on_read(
        &mut self,
        cx: &mut Context,
        partition: (PartitionId, PartitionDir),
        manifest: &Manifest,
        ahead: Range<Offset>,
    ) {
        let mut depth = None;
        for is_block in [false, true] {
            let finished = self
                .find(partition.0, is_block, ahead.start.plus(-1))
                .filter(|(_, entry)| entry.end <= ahead.start);
            if let Some(entry) =
                finished.map(|(key, _)| key).and_then(|key| self.entries.get_mut(&key))
                && let State::Unread(_) | State::Read(_) = entry.state
            {
                entry.state = State::Read(cx.now());
                depth = is_block.then_some(AHEAD[usize::from(entry.is_read_ahead)]);
            }
        }
        self.start_queued(cx);
        if let Some(depth) = depth
            && self.queue.is_empty()
            && !self.paused.contains_key(&partition.0)
        {
            let share = self.divide_read_ahead(cx.now(), partition.0, ahead.start);
            self.read_ahead(cx, partition, manifest, ahead, depth.min(share));
        }
    }

    fn read_ahead_bytes_max(&self) -> u64 {
        self.capacity / 4 * 3
    }

    /// Returns the share in blocks of the client that reads at `next`. What other clients hold
    /// beyond their shares becomes evictable.
    ///
    /// Fetches do not identify a client, so each sequence of adjacent unread blocks counts as one.
    fn divide_read_ahead(&mut self, now: Instant, id: PartitionId, next: Offset) -> u64 {
        let held: Vec<_> =
            self.entries.iter().filter(|(key, entry)| key.is_block && entry.is_held(now)).collect();
        let clients =
            held.chunk_by(|(one, entry), (other, _)| one.id == other.id && entry.end == other.base);
        let is_idle = |entry: &Entry| entry.eviction_rank(now, HOLD).is_some();
        let others = clients.clone().filter(|blocks| {
            let is_caller = blocks
                .iter()
                .any(|(key, entry)| key.id == id && (key.base..entry.end).contains(&next));
            // A client that only looked at a few records gets no share.
            let has_left =
                blocks.len() as u64 <= RUN && blocks.iter().all(|(_, entry)| is_idle(entry));
            !is_caller && !has_left
        });
        let share =
            (self.read_ahead_bytes_max() / self.block_bytes / (others.count() as u64 + 1)).max(RUN);
        let mut surplus = Vec::new();
        for blocks in clients {
            let mut before = 0;
            for (key, entry) in blocks {
                // A client's last request may have reached beyond its share.
                if before >= share + RUN && is_idle(entry) {
                    surplus.push(**key);
                }
                before += self.blocks_in(&entry.range);
            }
        }
        for key in surplus {
            self.entries.get_mut(&key).expect("found above").is_surplus = true;
        }
        share
    }

    /// A block that holds one large batch counts as several.
    fn blocks_in(&self, bytes: &Range<u64>) -> u64 {
        (bytes.end - bytes.start).div_ceil(self.block_bytes)
    }

    /// A block's download needs its index, and each takes a round trip. So the indexes come first,
    /// and reach twice as far as the `depth` blocks.
    fn read_ahead(
        &mut self,
        cx: &mut Context,
        (id, dir): (PartitionId, PartitionDir),
        manifest: &Manifest,
        ahead: Range<Offset>,
        depth: u64,
    ) {
        let kept = self.entries.values().filter(|entry| entry.is_held(cx.now()));
        let mut room =
            self.read_ahead_bytes_max().saturating_sub(kept.map(|entry| self.charge(entry)).sum());
        let segments =
            manifest.segments_from(ahead.start).take_while(|segment| segment.base < ahead.end);
        let mut indexed = 0;
        for segment in segments.clone() {
            let key = Key { id, is_block: false, base: segment.base };
            let is_requested = self.keep_ahead(cx.now(), key)
                || self.prefetch(cx, vec![(key, Entry::index(dir, segment))], &mut room);
            if segment.base > ahead.start {
                indexed += self.blocks_in(&(0..segment.bytes.into()));
            }
            if !is_requested || indexed >= 2 * depth {
                break;
            }
        }
        let mut left = depth;
        let run_bytes = depth.min(RUN) * self.block_bytes;
        for segment in segments {
            // Blocks after a missing index are not requested: they would count as those of another
            // client.
            let Some(index) = self.index(id, segment).cloned() else { return };
            let blocks = index.blocks_from(ahead.start);
            let blocks = &blocks[..blocks
                .partition_point(|block| block.offsets.start < ahead.end.min(segment.end))];
            let key = |block: &Block| Key { id, is_block: true, base: block.offsets.start };
            for group in blocks
                .chunk_by(|one, next| one.bytes.start / run_bytes == next.bytes.start / run_bytes)
            {
                let is_missing: Vec<_> = group
                    .iter()
                    .map(|block| (block, !self.keep_ahead(cx.now(), key(block))))
                    .collect();
                for run in is_missing.chunk_by(|one, next| one.1 == next.1).filter(|run| run[0].1) {
                    let entries = |count| {
                        run[..count]
                            .iter()
                            .map(|(it, _)| (key(it), Entry::block(dir, segment, &index, it)))
                            .collect()
                    };
                    // A client waits for room for a whole run, unless it needs these blocks next.
                    let fewest = if left == depth { 1 } else { run.len() };
                    match (fewest..=run.len())
                        .rfind(|count| self.prefetch(cx, entries(*count), &mut room))
                    {
                        Some(count) if count == run.len() => {}
                        Some(_) | None => return,
                    }
                }
                left = left
                    .saturating_sub(group.iter().map(|block| self.blocks_in(&block.bytes)).sum());
                if left == 0 {
                    return;
                }
            }
        }
    }

    /// Returns whether the entry is cached or on its way.
    fn keep_ahead(&mut self, now: Instant, key: Key) -> bool {
        let Some(entry) = self.entries.get_mut(&key) else { return false };
        entry.is_read_ahead = true;
        entry.keep(now);
        true
    }

    /// Starts to download adjacent entries, if all of them fit.
    fn prefetch(&mut self, cx: &mut Context, entries: Vec<(Key, Entry)>, room: &mut u64) -> bool {
        let run: Vec<_> = entries.iter().map(|(key, entry)| (*key, self.charge(entry))).collect();
        let charge = run.iter().map(|(_, charge)| charge).sum();
        if charge > *room
            || self.quota.is_exceeded(cx.now())
            || !self.make_room(cx.now(), charge, LONG_HOLD)
        {
            return false;
        }
        if run.len() > 1 {
            probe!("one request reads several remote blocks ahead");
        }
        *room -= charge;
        self.entries.extend(
            entries.into_iter().map(|(key, entry)| (key, Entry { is_read_ahead: true, ..entry })),
        );
        self.download(cx, run);
        true
    }

    /// Starts the downloads that fit now. Returns the partitions whose pause is over.
    pub(super) fn recheck(&mut self, cx: &mut Context) -> SortedSet<PartitionId> {
        self.start_queued(cx);
        self.paused.extract_if(.., |_, until| *until <= cx.now()).map(|(id, _)| id).collect()
    }

    pub(super) fn forget(&mut self, id: PartitionId) {
        self.failing.remove(&id);
        self.losses.remove(&id);
        let all = Key { id, is_block: false, base: Offset::ZERO }..=Key {
            id,
            is_block: true,
            base: Offset(i64::MAX),
        };
        for (key, entry) in self.entries.extract_if(all, |_, _| true).collect::<Vec<_>>() {
            match entry.state {
                State::Queued => self.queue.retain(|queued| *queued != key),
                State::Downloading(_) => {}
                State::Unread(_) | State::Read(_) => self.used -= self.charge(&entry),
            }
        }
    }
}

#[cfg(test)]
mod tests;
