//! The lifecycle of a shard: loading from its log, high watermark updates, and unloading.

use super::shard::Shard;
use super::{Event, Status, Timer, TransactionCoordinator};
use crate::runtime::Decision;
use crate::runtime::Mark;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::time::Now;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{mutant, probe};
use std::ops::Range;

#[derive(Clone, Debug)]
pub(super) struct Loading {
    /// Distinguishes this load's reads from those of an earlier one.
    run: u64,
    end: Offset,
    shard: Shard,
    unreadable: u64,
}

impl TransactionCoordinator {
    /// Whether the shard is being loaded.
    pub fn is_loading(&self, at: PartitionIndex) -> bool {
        self.loading.contains_key(&at)
    }

    /// Whether the shard is loaded or being loaded.
    pub fn has_shard(&self, at: PartitionIndex) -> bool {
        self.is_loading(at) || self.shards.contains_key(&at)
    }

    /// Starts loading a shard from the offsets in `log`, which are committed up to `high`.
    pub fn load(&mut self, now: Now, at: PartitionIndex, log: Range<Offset>, high: Offset) {
        self.unload(at);
        self.next_load += 1;
        let mut loading =
            Loading { run: self.next_load, end: log.end, shard: Shard::default(), unreadable: 0 };
        loading.shard.appends.set_high_watermark(high);
        self.continue_load(now, at, loading, log.start);
    }

    /// Handles the result of a `Decision::Load`. `batches` is empty if no records remain.
    pub fn on_read(&mut self, now: Now, at: PartitionIndex, run: u64, batches: &[Batch]) {
        let Some(mut loading) = self.take_load(at, run) else { return };
        for batch in batches {
            loading.unreadable += loading.shard.replay(batch);
        }
        let next = batches.last().map_or(loading.end, |batch| batch.header().next_offset());
        self.continue_load(now, at, loading, next);
    }

    /// Returns `false` if that load was obsolete anyway.
    pub fn on_read_failed(&mut self, at: PartitionIndex, run: u64) -> bool {
        self.take_load(at, run).is_some()
    }

    fn take_load(&mut self, at: PartitionIndex, run: u64) -> Option<Loading> {
        if self.loading.get(&at)?.run == run { self.loading.remove(&at) } else { None }
    }

    fn continue_load(&mut self, now: Now, at: PartitionIndex, loading: Loading, from: Offset) {
        if from < loading.end {
            self.decisions.push_back(Decision::Load {
                partition: at,
                run: loading.run,
                from,
                until: loading.end,
            });
            self.loading.insert(at, loading);
            return;
        }
        let Loading { mut shard, end, unreadable, .. } = loading;
        if unreadable > 0 {
            self.decisions.push_back(Decision::Warn(format!(
                "skipping {unreadable} unreadable records in __transaction_state-{at}"
            )));
        }
        shard.appends.loaded_up_to(end);
        let open: Vec<_> = shard.open().map(|(id, txn)| (id.clone(), txn.status)).collect();
        self.shards.insert(at, shard);
        for (id, status) in open {
            if status == Status::Ongoing {
                probe!("a new coordinator takes over an ongoing transaction");
            } else {
                mutant!(PreparedNotResumed, continue);
                probe!("a new coordinator completes a decided transaction");
            }
            self.schedule(now, at, &id);
        }
        self.timers.insert((now.at.after(self.config.expiration_check), Timer::Expiration(at)));
        self.release(at);
    }

    /// Notes that the append `mark` is in the log and ends at `end`.
    pub fn on_appended(&mut self, at: PartitionIndex, mark: Mark, end: Offset) {
        if let Some(shard) = self.shards.get_mut(&at) {
            shard.appends.set_end_offset(mark, end);
            self.release(at);
        }
    }

    /// Handles an advance of the high watermark.
    pub fn on_committed(&mut self, at: PartitionIndex, high: Offset) {
        if let Some(loading) = self.loading.get_mut(&at) {
            loading.shard.appends.set_high_watermark(high);
        } else if let Some(shard) = self.shards.get_mut(&at) {
            shard.appends.set_high_watermark(high);
            self.release(at);
        }
    }

    /// Drops a shard, whose uncommitted records may be lost.
    pub fn unload(&mut self, at: PartitionIndex) {
        self.loading.remove(&at);
        if self.shards.remove(&at).is_none() {
            return;
        }
        self.decisions.retain(
            |decision| !matches!(decision, Decision::Append { partition, .. } if *partition == at),
        );
        self.timers.retain(|(_, timer)| !matches!(timer, Timer::Transaction(shard, _) | Timer::Expiration(shard) if *shard == at));
        self.fail_waiters(at);
        self.events.push_back(Event::Unloaded(at));
    }
}
