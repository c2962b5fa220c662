//! Searches a partition by timestamp: the remote records first, and then the local ones.
//!
//! A search keeps only the offset below which it has found nothing. It continues from there
//! whenever a download arrives, so eviction and local deletion cannot make it skip records.

use super::{RemoteLogs, RemoteLogsMut};
use crate::broker::config::ms;
use crate::broker::context::{Context, Operations, StoreOutcome};
use crate::broker::replica::ReplicaEvent;
use klamm_config::keys;
use klamm_log::remote::{RemoteOp, RemoteOutcome, RemoteReply, RemoteSegment};
use klamm_log::store::{FoundTime, StoreFault, StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionId, Ticket};
use klamm_protocol::probe;
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::wire::batch::BatchHeader;
use std::ops::Range;

#[derive(Clone, Copy, Debug)]
struct Search {
    /// Identifies it to its caller.
    ticket: Ticket,
    id: PartitionId,
    epoch: LeaderEpoch,
    time: Timestamp,
    from: Offset,
    until: Offset,
    deadline: Instant,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Searches {
    /// For a manifest or a download.
    waiting: Vec<Search>,
    in_batch: Operations<(Search, BatchHeader)>,
    in_store: Operations<Search>,
}

impl Searches {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn awaits(&self, ticket: Ticket) -> bool {
        self.in_batch.contains(ticket)
    }
}

enum Next {
    Skip(Offset),
    Wait,
    Submitted,
}

/// Until when a search that begins now waits for the bucket. A positive `requested_ms` can shorten
/// that (KIP-1075).
pub(crate) fn search_deadline(cx: &Context, image: &Image, requested_ms: i32) -> Instant {
    let limit = ms(cx.property(image, keys::REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS));
    cx.now().after(if requested_ms > 0 { limit.min(ms(requested_ms.into())) } else { limit })
}

impl RemoteLogs {
    /// The number of searches by timestamp that wait for the bucket.
    pub(crate) fn searches(&self) -> usize {
        self.searches.waiting.len()
    }

    pub(in crate::broker::replica) fn awaits_local_search(&self, ticket: Ticket) -> bool {
        self.searches.in_store.contains(ticket)
    }
}

impl RemoteLogsMut<'_> {
    /// Finds the first record of `offsets` whose timestamp is at least `time`, in a partition that
    /// this broker leads. The result arrives like that of `StoreOp::FindTime`, or as
    /// `ReplicaEvent::TimeFound`.
    pub(crate) fn find_time(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        time: Timestamp,
        offsets: Range<Offset>,
        deadline: Instant,
    ) -> Ticket {
        let leader = self.table.leader(id).expect("the caller has found the leader");
        let (log, epoch, until) = (leader.log.id(), leader.epoch, offsets.end);
        if self.remote.topic(id).is_none() {
            return cx.store(StoreOp::FindTime {
                log,
                time,
                from: leader.log.start().max(offsets.start),
                until,
            });
        }
        let ticket = cx.new_ticket();
        self.continue_search(
            cx,
            Search { ticket, id, epoch, time, from: offsets.start, until, deadline },
        );
        ticket
    }

    /// Continues the waiting searches of one partition, or of all.
    pub(super) fn resume_searches(&mut self, cx: &mut Context, id: Option<PartitionId>) {
        let resumed: Vec<Search> = self
            .remote
            .searches
            .waiting
            .extract_if(.., |search| id.is_none_or(|id| id == search.id))
            .collect();
        for search in resumed {
            self.continue_search(cx, search);
        }
    }

    fn continue_search(&mut self, cx: &mut Context, mut search: Search) {
        if self.table.leader(search.id).is_none_or(|leader| leader.epoch != search.epoch)
            || cx.now() >= search.deadline
        {
            return self.finish_search(search, Err(StoreFault::Gone));
        }
        loop {
            match self.step_search(cx, search) {
                Next::Skip(to) => search.from = to,
                Next::Wait => break,
                Next::Submitted => return,
            }
        }
        self.remote.searches.waiting.push(search);
        self.remote.schedule_recheck(cx);
    }

    fn step_search(&mut self, cx: &mut Context, search: Search) -> Next {
        let Search { id, time, from, until, .. } = search;
        let log = self.table.log(id).expect("it leads");
        if from >= log.start() {
            let op = StoreOp::FindTime { log: log.id(), time, from, until };
            self.remote.searches.in_store.submit(cx, op, search);
            return Next::Submitted;
        }
        let Some(start) = self.remote.log_start(id, log) else { return Next::Wait };
        if from < start {
            return Next::Skip(start);
        }
        let Some(remote) = self.remote.remote_log(id) else { return Next::Wait };
        let is_match = |segment: &&RemoteSegment| segment.max_timestamp >= time;
        let found = remote
            .manifest
            .segments_from(from)
            .take_while(|segment| segment.base < log.start())
            .find(is_match);
        // The match may have been among lost records.
        let has_gap = remote
            .manifest
            .gaps(found.map_or(log.start(), |segment| segment.base))
            .any(|gap| gap.end > from);
        if !remote.is_committed && (has_gap || from < remote.manifest.start()) {
            return Next::Wait;
        }
        if has_gap {
            self.finish_search(search, Err(StoreFault::Gone));
            return Next::Submitted;
        }
        let Some(&segment) = found else { return Next::Skip(log.start()) };
        let (from, dir) = (from.max(segment.base), remote.dir);
        if let Some(block) = self.remote.cache.block(id, from) {
            let found = block
                .batches(from, Offset(i64::MAX))
                .find(|batch| batch.header().max_timestamp >= time);
            let end = block.end;
            self.remote.cache.release(cx, id, true, from);
            let Some(batch) = found else { return Next::Skip(end) };
            probe!("a search by timestamp reads the bucket");
            let header = *batch.header();
            self.remote
                .searches
                .in_batch
                .insert(cx.remote(RemoteOp::FindTime { batch, time, from }), (search, header));
            return Next::Submitted;
        }
        let Some(index) = self.remote.cache.index(id, &segment) else {
            // This requests the index, unless the block is on its way.
            self.remote.cache.request(cx, (id, dir), &segment, from);
            return Next::Wait;
        };
        match index
            .blocks_from(from)
            .iter()
            .find(|block| block.max_timestamp >= time)
            .map(|block| block.offsets.start)
        {
            Some(base) if base <= from => {
                self.remote.cache.request(cx, (id, dir), &segment, from);
                self.remote.cache.release(cx, id, false, from);
                Next::Wait
            }
            later => Next::Skip(later.unwrap_or(segment.end).min(segment.end)),
        }
    }

    pub(super) fn on_batch_searched(
        &mut self,
        cx: &mut Context,
        ticket: Ticket,
        outcome: RemoteOutcome,
    ) {
        let Some((search, header)) = self.remote.searches.in_batch.take(ticket) else { return };
        match outcome {
            Ok(RemoteReply::Found(Some((offset, time)))) => {
                self.finish_search(
                    search,
                    Ok((offset < search.until).then_some(FoundTime {
                        offset,
                        time,
                        epoch: header.leader_epoch,
                    })),
                );
            }
            Ok(_) => self.continue_search(cx, Search { from: header.next_offset(), ..search }),
            Err(fault) => {
                cx.report_bucket_error(&format!(
                    "cannot search the batch at offset {}: {fault}",
                    header.base_offset
                ));
                self.finish_search(search, Err(StoreFault::Gone));
            }
        }
    }

    pub(in crate::broker::replica) fn on_local_search(
        &mut self,
        cx: &mut Context,
        ticket: Ticket,
        outcome: StoreOutcome,
    ) {
        let Some(search) = self.remote.searches.in_store.take(ticket) else { return };
        // The store passes over segments that are deleted while it searches.
        if self.table.log(search.id).is_some_and(|log| log.start() > search.from)
            && !matches!(outcome, Err(StoreFault::Damaged { .. }))
        {
            return self.continue_search(cx, search);
        }
        self.finish_search(
            search,
            outcome.map(|stored| if let Stored::Found(found) = stored { found } else { None }),
        );
    }

    fn finish_search(&mut self, search: Search, outcome: Result<Option<FoundTime>, StoreFault>) {
        self.events.push_back(ReplicaEvent::TimeFound { ticket: search.ticket, outcome });
    }
}
