//! Reads. They overtake writes and locate batches by index and header; only a search by timestamp
//! decodes records.
//!
//! Every batch of a result is verified, and a region ends before the first one that is corrupt
//! (docs/internals/adr/0030). A read that overlaps a truncation is retried.

use super::Log;
use super::table::LogTable;
use crate::format::names::Kind;
use crate::permits::Activity;
use crate::segment::cursor::{Cursor, Span};
use crate::segment::decode::Decoder;
use crate::segment::index::{TIME_ENTRY, Tail, TimeEntry, search};
use crate::segment::layout::{Layout, if_found};
use crate::segment::segments::Segments;
use crate::segment::window::Unreadable;
use klamm_log::log::segments::Segment;
use klamm_log::store::{Checksum, FoundTime, Located, Region, StoreFault};
use klamm_log::store::{Outcome, Stored};
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{BadBatch, Batch, BatchHeader, HEADER_BYTES};
use klamm_protocol::wire::record::BadRecords;
use klamm_protocol::{mutant, probe};
use klamm_sys::fs::AnyFile;

/// A walk over headers reads so much at a time: an index interval and a bit.
const WALK_BYTES: usize = 8 << 10;
/// The headers of a region of small batches are read in chunks of this size.
const REGION_BYTES: usize = 64 << 10;
/// The records of a region are read in chunks of at most this size.
const VERIFIED_BYTES: usize = 256 << 10;

/// A read that did not succeed.
enum Failed {
    /// It is not retried.
    Fault(StoreFault),
    /// The bytes at some offset are not what they should be, unless the log was rewritten
    /// meanwhile.
    Unreadable { at: Offset, why: Unreadable },
}

impl From<StoreFault> for Failed {
    fn from(fault: StoreFault) -> Self {
        Self::Fault(fault)
    }
}

/// One segment as a read sees it: later appends do not affect it.
struct View {
    segment: Segment,
    /// Which version of its files.
    version: u32,
    span: Span,
    active: bool,
}

/// What is verified of the batches in a region.
enum Check<'a> {
    /// Only their headers, because they are loaded afterwards. It collects the fields that no
    /// checksum covers.
    Headers(&'a mut Vec<(Offset, LeaderEpoch)>),
    /// All their bytes, whose checksum it collects.
    Batches(&'a mut Checksum),
}

#[derive(Clone, Copy)]
pub(crate) enum Query {
    /// The position of whole, verified batches from the one that holds `from` up to `until`.
    Locate { from: Offset, until: Offset, max_bytes: u32 },
    /// Those batches themselves.
    Load { from: Offset, until: Offset, max_bytes: u32 },
    /// The first record from `from` on, below `until`, whose time is at or after `time`.
    FindTime { time: Timestamp, from: Offset, until: Offset },
}

/// Answers a query. It is retried if it has overlapped a rewrite that may have affected it.
pub(crate) async fn read(table: &LogTable, log: &Log, query: Query) -> Outcome {
    loop {
        log.idle.until(|| !log.state().is_rewriting()).await;
        let _permit = log.permits().acquire(Activity::Read).await;
        let version = {
            let state = log.state();
            if state.is_rewriting() {
                continue;
            }
            state.version()
        };
        let (at, why) = match read_once(log, query).await {
            Ok(_) if log.state().is_swapped_since(version) => {
                probe!("a read began before a cleaning and ended behind it");
                continue;
            }
            Ok(found) => return Ok(found),
            Err(Failed::Fault(fault)) => return Err(fault),
            Err(Failed::Unreadable { at, why }) => (at, why),
        };
        if !log.state().is_rewritten_since(version) {
            if is_deleted(table, log, at) {
                return Err(StoreFault::Gone);
            }
            probe!("a read found damage");
            return Err(StoreFault::Damaged { at, why: why.to_string() });
        }
        probe!("a read saw both sides of a cut");
    }
}

/// Whether the log, or the segment that held `offset`, was deleted during a read.
fn is_deleted(table: &LogTable, log: &Log, offset: Offset) -> bool {
    !table.is_listed(log)
        || log.state().segments().is_some_and(|segments| segments.floor(offset).is_none())
}

async fn read_once(log: &Log, query: Query) -> Result<Stored, Failed> {
    match query {
        Query::Locate { from, until, max_bytes } => {
            let mut checksum = Checksum::default();
            Ok(Stored::Located(
                locate(log, from, until, max_bytes, Check::Batches(&mut checksum)).await?,
            ))
        }
        Query::Load { from, until, max_bytes } => {
            let mut verified = Vec::new();
            match locate(log, from, until, max_bytes, Check::Headers(&mut verified)).await? {
                Some(located) => Ok(Stored::Loaded(load_region(log, &located, &verified).await?)),
                None => Ok(Stored::Loaded(Vec::new())),
            }
        }
        Query::FindTime { time, from, until } => {
            Ok(Stored::Found(find_time(log, time, from, until).await?))
        }
    }
}

async fn find_time(
    log: &Log,
    time: Timestamp,
    from: Offset,
    until: Offset,
) -> Result<Option<FoundTime>, Failed> {
    let may_match = |segment: &Segment, end: Offset| {
        end > from && segment.base < until && segment.max_timestamp >= time
    };
    for view in views(log, may_match)? {
        mutant!(TimeLookupBelowStart, let from = from.min(view.segment.base));
        if let Some(found) = find_time_in(log, &view, time, from, until).await? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// The segments that are wanted, given each one and its end.
fn views(log: &Log, is_wanted: impl Fn(&Segment, Offset) -> bool) -> Result<Vec<View>, StoreFault> {
    let state = log.state();
    let segments = state.for_read()?;
    let wanted = segments.all().filter(|(segment, end)| is_wanted(segment, *end));
    Ok(wanted.filter_map(|(segment, _)| view_of(log, segments, segment.base)).collect())
}

/// The segment that may hold `offset`: the last one that begins at or below it.
fn view_of(log: &Log, segments: &Segments, offset: Offset) -> Option<View> {
    let (segment, end) = segments.floor(offset)?;
    let active = segment.base == segments.active().base;
    let version = log.cx.files.version(log.id, segment.base);
    Some(View { segment, version, span: segments.span(&segment, end), active })
}

async fn locate(
    log: &Log,
    from: Offset,
    until: Offset,
    max_bytes: u32,
    check: Check<'_>,
) -> Result<Option<Located>, Failed> {
    let mut verifier = Verifier { log, check };
    let mut want = from;
    loop {
        let view = {
            let state = log.state();
            let segments = state.for_read()?;
            if want > segments.end() {
                return Err(StoreFault::Gone.into());
            }
            if want >= until || want == segments.end() {
                return Ok(None);
            }
            view_of(log, segments, want).ok_or(StoreFault::Gone)?
        };
        let failed = |why| Failed::Unreadable { at: want, why };
        let mut cursor = open(log, &view, want).await.map_err(failed)?;
        let Some(header) = cursor.find(want).await.map_err(failed)? else {
            cursor.finish().await.map_err(failed)?;
            if view.active {
                return Ok(None);
            }
            want = view.span.end;
            continue;
        };
        if header.next_offset() > until {
            return Ok(None);
        }
        let position = cursor.position();
        let next =
            verifier.extend(&mut cursor, &view, header, until, max_bytes).await.map_err(failed)?;
        let len =
            u32::try_from(cursor.position() - position).expect("bounded by u32, or by one batch");
        let checksum =
            if let Check::Batches(checksum) = verifier.check { checksum.value() } else { 0 };
        let region = Region {
            log: log.id,
            segment: view.segment.base,
            version: view.version,
            position,
            len,
            checksum,
        };
        return Ok(Some(Located { region, first: header.base_offset, next }));
    }
}

/// A cursor shortly before the batch that holds `offset`.
async fn open(log: &Log, view: &View, offset: Offset) -> Result<Cursor, Unreadable> {
    let base = view.segment.base;
    let file = log.cx.files.get(log.id, base, Kind::Log).await.map_err(Unreadable::Io)?;
    let layout = if view.span.has_gaps { open_index(log, view, Kind::Layout).await? } else { None };
    let mut cursor = Cursor::new(file, Layout::new(base, layout), view.span.clone(), WALK_BYTES);
    if let Some(entries) =
        in_tail(log, view, |tail| tail.has_floors(offset).then(|| tail.floors(offset)))
    {
        for entry in entries {
            if cursor.jump(entry).await?.is_some() {
                break;
            }
        }
    } else if offset > base
        && let Some(index) = open_index(log, view, Kind::Offsets).await?
    {
        cursor.seek(&index, |entry| entry.is_below(base, offset)).await?;
    }
    Ok(cursor)
}

/// An index is missing if it did not fit a full disk.
async fn open_index(log: &Log, view: &View, kind: Kind) -> Result<Option<AnyFile>, Unreadable> {
    if_found(log.cx.files.get(log.id, view.segment.base, kind).await).map_err(Unreadable::Io)
}

/// The byte position and the offset at which the segment that holds `offset` ends after a
/// truncation there. Only the writer may call it.
pub(crate) async fn boundary_below(log: &Log, offset: Offset) -> Result<(u64, Offset), StoreFault> {
    let view = log
        .state()
        .segments()
        .and_then(|segments| view_of(log, segments, offset))
        .ok_or(StoreFault::Gone)?;
    let find = async {
        let mut cursor = open(log, &view, offset).await?;
        match cursor.find(offset).await {
            // The corrupt batch is the first to be removed.
            Err(_) if cursor.offset() == offset => {}
            Err(why) => return Err(why),
            // Only its offset delta says that it has to go.
            Ok(Some(header)) if header.base_offset < offset => {
                let position = cursor.position();
                cursor.window().checked(position).await?;
            }
            Ok(Some(_)) => {}
            Ok(None) => cursor.finish().await?,
        }
        cursor.check_previous().await?;
        Ok((cursor.position(), cursor.offset()))
    };
    find.await.map_err(|why| StoreFault::Damaged { at: offset, why: why.to_string() })
}

/// Verifies the batches of a region of `log`.
struct Verifier<'a> {
    log: &'a Log,
    check: Check<'a>,
}

impl Verifier<'_> {
    /// Moves the cursor past `header` and the batches that fit into the same region. Returns the
    /// offset at which the next read continues.
    async fn extend(
        &mut self,
        cursor: &mut Cursor,
        view: &View,
        mut header: BatchHeader,
        until: Offset,
        max_bytes: u32,
    ) -> Result<Offset, Unreadable> {
        let start = cursor.position();
        let limit = (start + u64::from(max_bytes.max(header.bytes))).min(view.segment.bytes);
        let (file, len) =
            (cursor.window().file(), usize::try_from(limit - start).expect("at most 32 bits"));
        // One read from the disk, instead of one for each header.
        if len > WALK_BYTES {
            self.log.permits().pacer().warm(file, start, len).await.map_err(Unreadable::Io)?;
        }
        let is_large = matches!(self.check, Check::Batches(_)) && len > REGION_BYTES;
        let _permit =
            if is_large { Some(self.log.permits().acquire(Activity::Verify).await) } else { None };
        loop {
            match self.pass(cursor, &header, len).await {
                Ok(()) => {}
                Err(why) if cursor.position() == start => return Err(why),
                Err(_) => return Ok(cursor.offset()),
            }
            header = match cursor.peek().await {
                Ok(Some(next))
                    if cursor.position() + u64::from(next.bytes) <= limit
                        && next.next_offset() <= until =>
                {
                    next
                }
                Ok(Some(next)) => return Ok(next.base_offset),
                Ok(None) if view.span.end <= until && cursor.finish().await.is_ok() => {
                    return Ok(view.span.end);
                }
                Ok(None) => return Ok(cursor.offset()),
                // The batches so far may have no other copy, so the next read reports the
                // corruption. It may also be the length of the last one.
                Err(_) => return cursor.check_previous().await.map(|()| cursor.offset()),
            };
        }
    }

    /// Moves the cursor past the next batch of a region of up to `len` bytes, unless that batch is
    /// corrupt.
    async fn pass(
        &mut self,
        cursor: &mut Cursor,
        header: &BatchHeader,
        len: usize,
    ) -> Result<(), Unreadable> {
        let (position, window) = (cursor.position(), cursor.window());
        match &mut self.check {
            Check::Headers(verified) => {
                verified.push((header.base_offset, header.leader_epoch));
                window.set_chunk(if header.bytes as usize >= WALK_BYTES {
                    HEADER_BYTES
                } else {
                    REGION_BYTES.min(len)
                });
            }
            Check::Batches(checksum) => {
                // With equal chunks, the last one does not reach far beyond the region.
                window.set_chunk(len.div_ceil(len.div_ceil(VERIFIED_BYTES)));
                let actual = window.compute_crc(position, header).await?;
                let is_valid = actual == header.crc;
                mutant!(CorruptBatchSent, let is_valid = is_valid || !self.log.is_metadata());
                mutant!(CorruptMetadataSent, let is_valid = is_valid || self.log.is_metadata());
                if !is_valid {
                    return Err(Unreadable::Bad(BadBatch::Crc { stored: header.crc, actual }));
                }
                header.add_batch_to(checksum);
                // This changes nothing unless a mutant has let a corrupt batch pass. Its sender must
                // then find the checksum of the corrupt bytes, or it would hide the mutant.
                **checksum = Checksum::from_value(checksum.value() ^ header.crc ^ actual);
                // The next batch may be outside the region, so only its header is read, unless
                // small batches make that wasteful.
                if header.bytes as usize >= WALK_BYTES {
                    window.set_chunk(HEADER_BYTES);
                }
            }
        }
        cursor.skip(header);
        Ok(())
    }
}

/// Asks the ends of the indexes, which are in memory while the segment is the active one.
fn in_tail<T>(log: &Log, view: &View, ask: impl FnOnce(&Tail) -> Option<T>) -> Option<T> {
    let state = log.state();
    let segments = state.segments()?;
    (segments.active().base == view.segment.base).then(|| ask(segments.tail()))?
}

/// Reads the region again, so the fields that no checksum covers are compared with those that were
/// `verified` when it was located.
async fn load_region(
    log: &Log,
    located: &Located,
    verified: &[(Offset, LeaderEpoch)],
) -> Result<Vec<Batch>, Failed> {
    let at = located.first;
    let io = |error| Failed::Unreadable { at, why: Unreadable::Io(error) };
    let file = log.cx.files.resolve(&located.region).await.map_err(io)?;
    let bytes =
        file.read_at(located.region.position, located.region.len as usize).await.map_err(io)?;
    if bytes.len() < located.region.len as usize {
        return Err(Failed::Unreadable { at, why: Unreadable::Cut });
    }
    let batches =
        Batch::all(&bytes).map_err(|bad| Failed::Unreadable { at, why: Unreadable::Bad(bad) })?;
    let read: u64 = batches.iter().map(|batch| u64::from(batch.header().bytes)).sum();
    if read != u64::from(located.region.len) {
        return Err(Failed::Unreadable { at, why: Unreadable::Cut });
    }
    for (header, &(at, epoch)) in batches.iter().map(Batch::header).zip(verified) {
        if header.base_offset != at {
            return Err(Failed::Unreadable {
                at,
                why: Unreadable::Misplaced { base: header.base_offset, after: at },
            });
        } else if header.leader_epoch != epoch {
            return Err(Failed::Unreadable { at, why: Unreadable::Epoch(header.leader_epoch) });
        }
    }
    Ok(batches)
}

async fn find_time_in(
    log: &Log,
    view: &View,
    time: Timestamp,
    from: Offset,
    until: Offset,
) -> Result<Option<FoundTime>, Failed> {
    let failed = |why| Failed::Unreadable { at: view.segment.base.max(from), why };
    let offset = floor_time(log, view, time).await.map_err(failed)?.max(from);
    let failed = |why| Failed::Unreadable { at: offset, why };
    let mut decoder = Decoder::for_search(&log.cx.decoding);
    let mut cursor = open(log, view, offset).await.map_err(failed)?;
    while let Some(header) = cursor.find(offset).await.map_err(failed)? {
        if header.base_offset >= until {
            return Ok(None);
        }
        let _memory = log.cx.decoding.admit_search(header.bytes).await;
        // A batch is skipped for its timestamp only if its checksum matches.
        let batch = cursor.next_batch().await.map_err(failed)?.ok_or(StoreFault::Gone)?;
        if header.max_timestamp >= time
            && let Some((offset, time)) = decoder
                .find_time(&batch, time, from)
                .await?
                .map_err(|why| unreadable(&header, why))?
        {
            return Ok((offset < until).then_some(FoundTime {
                offset,
                time,
                epoch: header.leader_epoch,
            }));
        }
        cursor.window().release();
    }
    cursor.finish().await.map(|()| None).map_err(failed)
}

/// An offset below which every record of the segment is older than `time`. It comes from the time
/// index if the batch there and the next entry confirm it.
async fn floor_time(log: &Log, view: &View, time: Timestamp) -> Result<Offset, Unreadable> {
    let base = view.segment.base;
    let entry = match in_tail(log, view, |tail| {
        tail.has_floor_time(time).then(|| tail.floor_time(time))
    }) {
        Some(entry) => entry,
        None => {
            let Some(index) = open_index(log, view, Kind::Times).await? else { return Ok(base) };
            let (count, last) =
                search(&index, TIME_ENTRY, |entry| TimeEntry::decode(entry).time < time)
                    .await
                    .map_err(Unreadable::Io)?;
            let next = index
                .read_at(count * TIME_ENTRY as u64, TIME_ENTRY)
                .await
                .map_err(Unreadable::Io)?;
            last.map(|last| TimeEntry::decode(&last)).filter(|last| {
                next.len() < TIME_ENTRY || last.relative < TimeEntry::decode(&next).relative
            })
        }
    };
    let Some(entry) = entry else { return Ok(base) };
    let offset = base.plus(entry.relative.into());
    let named = open(log, view, offset).await?.find(offset).await?;
    Ok(named
        .filter(|header| header.max_timestamp == entry.time)
        .map_or(base, |header| header.base_offset))
}

fn unreadable(header: &BatchHeader, why: BadRecords) -> Failed {
    StoreFault::Damaged {
        at: header.base_offset,
        why: format!("its records cannot be decoded: {why}"),
    }
    .into()
}
