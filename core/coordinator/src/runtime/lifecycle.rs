//! The lifecycle of a shard, from its election to its unloading, and of the waits for its appends.

use super::appends::InFlightAppends;
use super::shard::{CoordinatorShard as _, replay_batch};
use super::{
    Decision, Failure, Mark, Phase, Replay, Runtime, Slot, StateMachine, Timer, Wait, WaitId,
};
use crate::Topics;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::batch::Batch;
use std::collections::VecDeque;
use std::ops::Range;

/// The work of carrying out a decision, such as an append, in the units of a step.
const DECISION_WORK: usize = 8;

/// The operations of the runtime that call back into its coordinator. Every [`StateMachine`] has
/// them, and none can replace them.
pub trait Lifecycle: StateMachine {
    /// Starts loading a shard from the offsets in `log`, which are committed up to `high`. The
    /// topic has `partitions` partitions.
    fn load(
        &mut self,
        now: Now,
        at: PartitionIndex,
        partitions: i32,
        log: Range<Offset>,
        high: Offset,
    ) {
        self.on_loading(partitions);
        self.unload(at);
        let runtime = self.runtime_mut();
        runtime.next_load += 1;
        let replay = Replay {
            run: runtime.next_load,
            batches: VecDeque::new(),
            next: log.start,
            unreadable: 0,
        };
        let slot = Slot {
            shard: Self::Shard::default(),
            appends: InFlightAppends::new(log.end, high),
            phase: Phase::Replaying(replay),
        };
        runtime.slots.insert(at, slot);
        continue_replay(self, now, at);
    }

    /// Completes a `Decision::Load`. `batches` is empty if no records remain.
    fn on_read(&mut self, now: Now, at: PartitionIndex, run: u64, batches: &[Batch]) {
        let Some(Slot { appends, phase: Phase::Replaying(replay), .. }) =
            self.runtime_mut().slots.get_mut(&at)
        else {
            return;
        };
        if replay.run == run {
            replay.batches.extend(batches.iter().cloned());
            replay.next = batches.last().map_or(appends.log_end(), |it| it.header().next_offset());
            continue_replay(self, now, at);
        }
    }

    /// Fails a `Decision::Load`, and drops the shard. Returns `false` if that load was obsolete
    /// anyway.
    fn on_read_failed(&mut self, at: PartitionIndex, run: u64) -> bool {
        let is_current = matches!(
            self.runtime().slots.get(&at),
            Some(Slot { phase: Phase::Replaying(replay), .. }) if replay.run == run
        );
        if is_current {
            self.unload(at);
        }
        is_current
    }

    /// Completes `waiter` once the appends in `needs` are committed, which may be at once. Returns
    /// the id of the wait if it is not.
    fn hold(
        &mut self,
        waiter: Self::Waiter,
        needs: impl IntoIterator<Item = (PartitionIndex, Mark)>,
        deadline: Option<Instant>,
    ) -> Option<WaitId> {
        let runtime = self.runtime_mut();
        let mut unmet = SortedMap::<PartitionIndex, Mark>::new();
        for (at, mark) in needs {
            if !runtime.slots[&at].appends.is_committed(mark) {
                let latest = unmet.entry(at).or_insert(mark);
                *latest = mark.max(*latest);
            }
        }
        if unmet.is_empty() {
            self.complete(waiter);
            return None;
        }
        Some(runtime.waits.insert(waiter, unmet, deadline))
    }

    /// Completes a `Decision::Append`, whose batch ends at `end`.
    fn on_appended(&mut self, at: PartitionIndex, mark: Mark, end: Offset) {
        if let Some(slot) = self.runtime_mut().slots.get_mut(&at) {
            slot.appends.set_end_offset(mark, end);
            release(self, at);
        }
    }

    /// Handles an advance of the high watermark.
    fn on_committed(&mut self, at: PartitionIndex, high: Offset) {
        if let Some(slot) = self.runtime_mut().slots.get_mut(&at) {
            slot.appends.set_high_watermark(high);
            release(self, at);
        }
    }

    /// Drops a shard because the leadership has ended or an append was lost. All its waits fail, so
    /// their clients look for the coordinator again.
    fn unload(&mut self, at: PartitionIndex) {
        let runtime = self.runtime_mut();
        let Some(slot) = runtime.slots.remove(&at) else { return };
        // Queued appends were planned against the state that is being dropped.
        runtime.decisions.retain(
            |decision| !matches!(decision, Decision::Append { partition, .. } if *partition == at),
        );
        runtime.timers.retain(|(_, shard, _)| *shard != at);
        if slot.is_replayed() {
            self.on_unloaded(at, &slot.shard);
        }
        self.runtime_mut().unloaded.push(slot.shard);
        while let Some(wait) = self.runtime_mut().waits.pop_shard(at) {
            self.fail(wait, Failure::Unloaded(at));
        }
    }

    /// When to call `tick`.
    fn deadline(&self) -> Option<Instant> {
        let Runtime { timers, steps, waits, unloaded, .. } = self.runtime();
        let next_work = steps
            .deadline()
            .or_else(|| (!unloaded.is_empty()).then(Instant::default))
            .or_else(|| timers.first().map(|(due, ..)| *due));
        next_work.into_iter().chain(waits.deadline()).min()
    }

    /// Frees unloaded shards and fires expired timers, as far as that fits into a step. Fails the
    /// waits that have timed out.
    fn tick(&mut self, now: Now, topics: &dyn Topics) {
        self.runtime_mut().steps.advance(now.at);
        self.runtime_mut().free_unloaded(now);
        while let Some((at, timer)) = self.runtime_mut().pop_timer(now.at) {
            let decided = self.runtime().decisions.len();
            match timer {
                Timer::Coordinator(timer) => self.on_timer(now, at, timer, topics),
                Timer::Replay => continue_replay(self, now, at),
            }
            let decisions = self.runtime().decisions.len().saturating_sub(decided);
            self.runtime_mut().add_work(now, 1 + DECISION_WORK * decisions);
        }
        while let Some(wait) = self.runtime_mut().waits.pop_expired(now.at) {
            self.fail(wait, Failure::TimedOut);
        }
    }

    /// Returns the next decision. Drain it after every call to the coordinator.
    fn poll_decision(&mut self) -> Option<Decision> {
        self.runtime_mut().decisions.pop_front()
    }
}

impl<M: StateMachine> Lifecycle for M {}

impl<M: StateMachine> Runtime<M> {
    fn free_unloaded(&mut self, now: Now) {
        while self.may_work()
            && let Some(shard) = self.unloaded.last_mut()
        {
            match shard.free_next() {
                Some(work) => self.add_work(now, work),
                None => drop(self.unloaded.pop()),
            }
        }
    }

    fn pop_timer(&mut self, now: Instant) -> Option<(PartitionIndex, Timer<M::Timer>)> {
        let (due, ..) = self.timers.first()?;
        if now < *due || !self.may_work() {
            return None;
        }
        self.timers.pop_first().map(|(_, at, timer)| (at, timer))
    }

    fn pop_committed(&mut self, at: PartitionIndex) -> Option<Wait<M::Waiter>> {
        self.waits.pop_committed(at, |mark| self.slots[&at].appends.is_committed(mark))
    }
}

/// Replays the batches that have been read. Then reads more, or ends the replay.
fn continue_replay<M: StateMachine>(machine: &mut M, now: Now, at: PartitionIndex) {
    let runtime = machine.runtime_mut();
    let slot = runtime.slots.get_mut(&at).expect("the shard is loading");
    let Phase::Replaying(replay) = &mut slot.phase else {
        unreachable!("the replay has not ended")
    };
    while runtime.steps.may_work()
        && let Some(batch) = replay.batches.pop_front()
    {
        replay.unreadable += replay_batch(&mut slot.shard, &batch);
        runtime.steps.add_work(now.at, usize::try_from(batch.header().records).unwrap_or(0));
    }
    if !replay.batches.is_empty() {
        runtime.timers.insert((now.at, at, Timer::Replay));
        return;
    }
    let Replay { run, next: from, unreadable, .. } = *replay;
    let until = slot.appends.log_end();
    if from < until {
        return runtime.decisions.push_back(Decision::Load { partition: at, run, from, until });
    }
    slot.phase = Phase::Starting;
    if unreadable > 0 {
        runtime.warn(format!("skipping {unreadable} unreadable records in {}-{at}", M::TOPIC));
    }
    machine.on_loaded(now, at);
}

/// Completes the waits for which a shard has committed the last append that they need.
fn release<M: StateMachine>(machine: &mut M, at: PartitionIndex) {
    while let Some(wait) = machine.runtime_mut().pop_committed(at) {
        machine.complete(wait.waiter);
    }
}
