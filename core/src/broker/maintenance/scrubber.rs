//! Slowly reads all logs to find corruption. Cold segments are read so rarely that otherwise the
//! other replicas could be corrupt too by the time it is noticed.
//!
//! It reads at most `log.scrub.max.bytes.per.second`, one log after the other, and verifies each
//! batch's checksum, base offset and leader epoch. A log's turn ends at the offset where the log
//! ended when the turn began. What is appended meanwhile waits for the next pass.

use crate::broker::config::ms;
use crate::broker::context::{Context, Phase, StateFile, StoreOutcome};
use crate::broker::replica::ReplicaManager;
use klamm_config::keys;
use klamm_log::files::SCRUB_POSITION_FILE;
use klamm_log::log::Log;
use klamm_log::partition::{Partition, Role};
use klamm_log::store::StoreFault;
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, PartitionIndex, Ticket, Uuid};
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::{guard, probe};
use std::ops::Bound;
use std::time::Duration;

/// The interval for which a budget of bytes is granted.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between the starts of two passes, so that a little data is not read over and
/// over.
const PASS_MIN: Duration = Duration::from_secs(10);
/// The next pass also waits until the rate has covered this much for each read. A read costs CPU
/// time however little it returns, and there may be many thousands of small segments.
const BYTES_PER_READ: u64 = 16 << 10;
const READ_BYTES_MAX: u64 = 1 << 20;
/// For so many intervals in a row, a log that cannot be read keeps its turn. It may be in the
/// middle of a truncation or a move.
const RETRIES_MAX: u32 = 10;
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// The progress of the scrubber, which reads all logs of a node to find corruption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubGauges {
    /// The bytes that this process has verified.
    pub bytes: u64,
    /// The passes over all logs that this process has completed.
    pub passes: u64,
    /// An estimate of the bytes that the current pass has yet to read.
    pub remaining_bytes: u64,
    /// The time since the current pass began, even before a restart. Zero between passes.
    pub pass_age: Duration,
}

/// Where a pass continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    id: PartitionId,
    next: Offset,
    /// Where this log's turn ends. `None` before its first read.
    end: Option<Offset>,
    pass_began: Timestamp,
}

impl Position {
    /// The start of the first log from `from` on that is not known to be empty or offline.
    fn first(
        replicas: &ReplicaManager,
        from: Bound<PartitionId>,
        pass_began: Timestamp,
    ) -> Option<Self> {
        let may_have_records = |partition: &Partition| {
            partition.open_log().map_or(is_opening(partition), |log| log.start() < log.durable())
        };
        let id =
            replicas.table().values_from(from).find(|partition| may_have_records(partition))?.id;
        Some(Self { id, next: Offset::ZERO, end: None, pass_began })
    }

    fn encode(self) -> String {
        format!(
            "{} {} {} {} {}\n",
            self.id.topic,
            self.id.index,
            self.next.0,
            self.end.map_or(-1, |end| end.0),
            self.pass_began.0
        )
    }

    fn decode(file: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(file).ok()?.split_whitespace();
        let id = PartitionId {
            topic: Uuid::parse(words.next()?)?,
            index: PartitionIndex(words.next()?.parse().ok()?),
        };
        let mut number = || words.next()?.parse().ok();
        Some(Self {
            id,
            next: Offset(number()?),
            end: Some(Offset(number()?)).filter(|end| end.0 >= 0),
            pass_began: Timestamp(number()?),
        })
    }

    /// Assumes that all records of a log have the same size.
    fn remaining_bytes(self, id: PartitionId, log: &Log) -> u64 {
        let bytes: u64 = log.segments().all().iter().map(|segment| segment.bytes).sum();
        if id != self.id {
            return bytes;
        }
        let [next, end] = [self.next, self.end.unwrap_or(log.end())]
            .map(|offset| offset.max(log.start()).min(log.end()));
        let share = i128::from(bytes) * i128::from(end.0 - next.0)
            / i128::from(log.end().since(log.start()).max(1));
        u64::try_from(share).unwrap_or(0)
    }
}

fn is_opening(partition: &Partition) -> bool {
    matches!(partition.role, Role::Opening)
}

#[derive(Clone, Debug, Default)]
pub(super) struct Scrubber {
    /// `None` between passes.
    position: Option<Position>,
    /// The read in flight, with the `Partition::life` of its log.
    read: Option<(Ticket, u32)>,
    /// Bytes left in this interval.
    budget: u64,
    /// The intervals that have been spent waiting since the last successful read.
    retries: u32,
    next_pass: Instant,
    /// The reads that the rate has not covered yet, at [`BYTES_PER_READ`] each.
    uncovered_reads: u64,
    /// What the file is to have.
    saved: Option<Position>,
    has_file: bool,
    file: StateFile,
    next_save: Instant,
    bytes: u64,
    passes: u64,
}

impl Scrubber {
    /// Continues the pass of the previous process, if that has left a [`SCRUB_POSITION_FILE`].
    pub(super) fn resume(file: Option<&[u8]>) -> Self {
        Self {
            position: file.and_then(Position::decode),
            has_file: file.is_some(),
            ..Self::default()
        }
    }

    pub(super) fn begin_interval(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        self.budget =
            u64::try_from(cx.config().get(keys::LOG_SCRUB_MAX_BYTES_PER_SECOND)).unwrap_or(0);
        if self.budget == 0 || cx.phase() == Phase::Stopping {
            return self.position = None;
        }
        self.uncovered_reads =
            self.uncovered_reads.saturating_sub(self.budget.div_ceil(BYTES_PER_READ));
        self.save_position(cx);
        if self.read.is_some() {
            return;
        }
        if self.position.is_none() && self.next_pass <= cx.now() && self.uncovered_reads == 0 {
            (self.position, self.next_pass) =
                (Position::first(replicas, Bound::Unbounded, cx.wall()), cx.now().after(PASS_MIN));
        }
        self.read_next(cx, replicas);
    }

    /// Nothing waits for the write. If it fails, a later one takes its place.
    fn save_position(&mut self, cx: &mut Context) {
        let is_due =
            if self.position.is_some() { self.next_save <= cx.now() } else { self.has_file };
        if is_due {
            (self.saved, self.has_file) = (self.position, self.position.is_some());
            self.next_save = cx.now().after(SAVE_INTERVAL);
            self.file.mark_changed();
            self.write_position(cx);
        }
    }

    fn write_position(&mut self, cx: &mut Context) {
        self.file.write(cx, SCRUB_POSITION_FILE, |_| Some(self.saved?.encode().into()));
    }

    pub(super) fn awaits_save(&self, ticket: Ticket) -> bool {
        self.file.awaits(ticket)
    }

    pub(super) fn on_saved(&mut self, cx: &mut Context, outcome: &StoreOutcome) {
        self.file.on_stored(outcome);
        self.write_position(cx);
    }

    /// Ends the turns that are complete, and starts a read if the budget allows.
    fn read_next(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        while let Some(position) = &mut self.position {
            let id = position.id;
            if let Some(log) = replicas.log(id) {
                let from = position.next.max(log.start());
                let end = *position.end.get_or_insert(log.durable());
                position.next = from;
                if from < end.min(log.durable()) {
                    if self.budget > 0 && cx.phase() != Phase::Stopping {
                        let max_bytes = u32::try_from(self.budget.min(READ_BYTES_MAX))
                            .expect("at most READ_BYTES_MAX");
                        let ticket = cx.store(StoreOp::Load {
                            log: log.id(),
                            from,
                            until: log.durable(),
                            max_bytes,
                        });
                        self.read = Some((ticket, replicas.table()[&id].incarnation));
                        self.uncovered_reads += 1;
                    }
                    return;
                }
            } else if replicas.get(id).is_some_and(is_opening) && self.waits() {
                return;
            }
            self.end_turn(replicas);
        }
    }

    /// Whether a log that cannot be read now keeps its turn until the next interval.
    fn waits(&mut self) -> bool {
        self.retries = self.retries.saturating_add(1);
        self.retries <= RETRIES_MAX
    }

    fn end_turn(&mut self, replicas: &ReplicaManager) {
        self.position = self.position.and_then(|position| {
            Position::first(replicas, Bound::Excluded(position.id), position.pass_began)
        });
        self.passes += u64::from(self.position.is_none());
    }

    pub(super) fn awaits(&self, completed: Ticket) -> bool {
        self.read.is_some_and(|(ticket, _)| ticket == completed)
    }

    pub(super) fn on_read(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        outcome: StoreOutcome,
    ) {
        let (Some((_, life)), Some(position @ Position { id, next: from, .. })) =
            (self.read.take(), self.position)
        else {
            return;
        };
        let (is_current, mut next) = (replicas.is_current(id, life), None);
        match outcome {
            Ok(Stored::Loaded(batches)) if is_current => {
                let bytes = batches.iter().map(|batch| u64::from(batch.header().bytes)).sum();
                (self.budget, self.bytes, self.retries) =
                    (self.budget.saturating_sub(bytes), self.bytes + bytes, 0);
                if let Some(fault) = replicas.find_corrupt_header(id, from, &batches) {
                    probe!("a scrub finds a batch with a wrong offset or epoch");
                    replicas.on_read_fault(cx, image, id, &fault);
                }
                // A corrupt base offset must not lead back to the same batch.
                next = batches
                    .last()
                    .map(|batch| batch.header().next_offset())
                    .filter(|next| guard!(ScrubEndsEarly, *next > from));
            }
            Err(fault @ StoreFault::Damaged { .. }) if is_current => {
                probe!("a scrub finds corruption");
                replicas.on_read_fault(cx, image, id, &fault);
            }
            Ok(_) | Err(_) => {
                if self.waits() {
                    return;
                }
            }
        }
        match next {
            Some(next) => self.position = Some(Position { next, ..position }),
            None => self.end_turn(replicas),
        }
        self.read_next(cx, replicas);
    }

    pub(super) fn gauges(&self, cx: &Context, replicas: &ReplicaManager) -> ScrubGauges {
        let mut gauges =
            ScrubGauges { bytes: self.bytes, passes: self.passes, ..ScrubGauges::default() };
        if let Some(position) = self.position {
            let ahead = replicas.table().values_from(Bound::Included(position.id));
            gauges.remaining_bytes = ahead
                .filter_map(|partition| {
                    Some(position.remaining_bytes(partition.id, partition.open_log()?))
                })
                .sum();
            gauges.pass_age = ms(cx.wall().0.saturating_sub(position.pass_began.0));
        }
        gauges
    }
}

#[cfg(test)]
mod tests;
