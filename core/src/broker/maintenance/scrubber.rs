//! Slowly reads all logs to find corruption. Cold segments are read so rarely that otherwise the other replicas could be corrupt too by the time it is
//! noticed.
//!
//! It reads at most `log.scrub.max.bytes.per.second`, one log after the other, and verifies each batch's checksum, base offset and leader epoch.

use crate::broker::context::{Context, Phase, StoreOutcome};
use crate::broker::replica::ReplicaManager;
use crate::controller::Image;
use crate::id::{Offset, Ticket};
use crate::partition::{Partition, PartitionId};
use crate::probe;
use crate::store::{StoreFault, StoreOp, Stored};
use crate::time::Instant;
use std::ops::Bound;
use std::time::Duration;

/// The interval for which a budget of bytes is granted.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between the starts of two passes, so that a little data is not read over and over.
const PASS_MIN: Duration = Duration::from_secs(10);
const READ_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Debug, Default)]
pub(super) struct Scrubber {
    /// Where the current pass continues.
    position: Option<(PartitionId, Offset)>,
    /// The read in flight, with the `Partition::life` of its log.
    read: Option<(Ticket, u32)>,
    /// Bytes left in this interval.
    budget: u64,
    next_pass: Instant,
}

impl Scrubber {
    pub(super) fn begin_interval(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        self.budget = u64::try_from(cx.config().scrub_bytes_per_second).unwrap_or(0);
        if self.read.is_some() {
            return;
        }
        if self.position.is_none() && self.next_pass <= cx.now() {
            (self.position, self.next_pass) = (next_log(replicas, Bound::Unbounded), cx.now().after(PASS_MIN));
        }
        self.read_next(cx, replicas);
    }

    fn read_next(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        if self.budget == 0 || cx.phase() == Phase::Stopping {
            return;
        }
        while let Some((id, from)) = self.position {
            if let Some(log) = replicas.log(id).filter(|log| from.max(log.start()) < log.durable()) {
                let (from, max_bytes) =
                    (from.max(log.start()), u32::try_from(self.budget.min(READ_BYTES_MAX)).expect("at most READ_BYTES_MAX"));
                let ticket = cx.store(StoreOp::Load { log: log.id(), from, until: log.durable(), max_bytes });
                (self.position, self.read) = (Some((id, from)), Some((ticket, replicas.table()[&id].life)));
                return;
            }
            self.position = next_log(replicas, Bound::Excluded(id));
        }
    }

    pub(super) fn awaits(&self, completed: Ticket) -> bool {
        self.read.is_some_and(|(ticket, _)| ticket == completed)
    }

    pub(super) fn on_read(&mut self, cx: &mut Context, image: &Image, replicas: &mut ReplicaManager, outcome: StoreOutcome) {
        let (Some((_, life)), Some((id, from))) = (self.read.take(), self.position) else { return };
        let (is_current, mut next) = (replicas.is_current(id, life), None);
        match outcome {
            Ok(Stored::Loaded(batches)) => {
                self.budget = self.budget.saturating_sub(batches.iter().map(|batch| u64::from(batch.header().bytes)).sum());
                if let Some(fault) = replicas.find_corrupt_header(id, from, &batches).filter(|_| is_current) {
                    probe!("a scrub finds a batch with a wrong offset or epoch");
                    replicas.on_read_fault(cx, image, id, &fault);
                }
                next = batches.last().map(|batch| (id, batch.header().next_offset()));
            }
            Err(fault @ StoreFault::Damaged { .. }) if is_current => {
                probe!("a scrub finds corruption");
                replicas.on_read_fault(cx, image, id, &fault);
            }
            Ok(_) | Err(_) => {}
        }
        // A log that cannot be read, or was truncated meanwhile, waits for the next pass.
        self.position = next.or_else(|| next_log(replicas, Bound::Excluded(id)));
        self.read_next(cx, replicas);
    }
}

fn next_log(replicas: &ReplicaManager, from: Bound<PartitionId>) -> Option<(PartitionId, Offset)> {
    let has_records = |partition: &Partition| partition.open_log().is_some_and(|log| log.start() < log.durable());
    replicas.table().range((from, Bound::Unbounded)).find(|(_, partition)| has_records(partition)).map(|(id, _)| (*id, Offset::ZERO))
}
