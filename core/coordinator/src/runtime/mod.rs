//! The coordinator runtime: loads shards, appends their records, and holds responses until these
//! are committed. Source: Kafka's `CoordinatorRuntime`.
//!
//! **Plan → replay → append → respond.** A coordinator plans records against a shard, replays them
//! at once, and has the runtime append them. Its response is held until the high watermark has
//! passed the last append that changed the state it reports. If an append is lost or the leadership
//! ends, the shard is dropped, and serves no request until it is loaded from the log again.
//!
//! Loading, unloading and cleaning up proceed in bounded steps. A coordinator counts such work with
//! `Runtime::add_work`. When `Runtime::may_work` turns false, it sets a timer for the rest, which
//! fires in a later step.
//!
//! The runtime does no I/O, and knows only the offsets that are passed to it. The broker reports
//! what happens to the logs through [`Lifecycle`], and carries out the [`Decision`]s.

mod appends;
mod decision;
mod lifecycle;
mod shard;
pub(crate) mod steps;
mod waits;

pub use appends::Mark;
pub use decision::Decision;
pub use lifecycle::Lifecycle;
pub use shard::CoordinatorShard;
pub(crate) use shard::rebuild;
pub use steps::Steps;
pub use waits::{Failure, Wait, WaitId};

use crate::Topics;
use appends::InFlightAppends;
use klamm_protocol::Response;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::request::Token;
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use std::collections::VecDeque;
use std::fmt::Debug;
use steps::STEP_WORK;
use waits::Waits;

/// A coordinator, as its runtime sees it. Its state is split into shards, one for each partition of
/// `TOPIC`.
pub trait StateMachine: Sized {
    /// The internal topic that stores the state.
    const TOPIC: &'static str;
    /// What the records of one partition rebuild.
    type Shard: CoordinatorShard;
    /// Identifies a timer within its shard.
    type Timer: Clone + Debug + Ord;
    /// What waits for records to be committed, such as a response.
    type Waiter: Clone + Debug;

    /// The coordinator's runtime.
    fn runtime(&self) -> &Runtime<Self>;
    /// The coordinator's runtime.
    fn runtime_mut(&mut self) -> &mut Runtime<Self>;
    /// A shard is about to be loaded. The topic has this many partitions.
    fn on_loading(&mut self, _partitions: i32) {}
    /// All records of a shard have been replayed. It serves requests after `Runtime::activate`.
    fn on_loaded(&mut self, now: Now, at: PartitionIndex);
    /// A replayed shard has been dropped, with its timers. Its waits fail next.
    fn on_unloaded(&mut self, at: PartitionIndex, shard: &Self::Shard);
    /// A timer has expired.
    fn on_timer(&mut self, now: Now, at: PartitionIndex, timer: Self::Timer, topics: &dyn Topics);
    /// All appends that `waiter` needs are committed.
    fn complete(&mut self, waiter: Self::Waiter);
    /// A wait has ended before its appends were committed.
    fn fail(&mut self, wait: Wait<Self::Waiter>, failure: Failure);
}

/// A partition that this broker leads.
#[derive(Clone, Debug)]
struct Slot<S> {
    shard: S,
    appends: InFlightAppends,
    phase: Phase,
}

#[derive(Clone, Debug)]
enum Phase {
    Replaying(Replay),
    /// The coordinator prepares the shard for requests.
    Starting,
    Active,
}

#[derive(Clone, Debug)]
struct Replay {
    /// Distinguishes this load's reads from those of an earlier one.
    run: u64,
    /// Batches that are read, but not replayed yet.
    batches: VecDeque<Batch>,
    /// Where the next read starts.
    next: Offset,
    /// The number of unreadable records.
    unreadable: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer<T> {
    Coordinator(T),
    /// Continues a replay that the end of a step has interrupted.
    Replay,
}

/// The shards of one coordinator, with their appends, waits and timers.
#[derive(Clone, Debug)]
pub struct Runtime<M: StateMachine> {
    slots: SortedMap<PartitionIndex, Slot<M::Shard>>,
    /// Unloaded shards whose memory is yet to be freed.
    unloaded: Vec<M::Shard>,
    next_load: u64,
    waits: Waits<M::Waiter>,
    timers: SortedSet<(Instant, PartitionIndex, Timer<M::Timer>)>,
    steps: Steps,
    /// How far the true time may be before `Now::wall`.
    uncertainty_ms: i64,
    decisions: VecDeque<Decision>,
}

impl<M: StateMachine> Default for Runtime<M> {
    fn default() -> Self {
        Self {
            slots: SortedMap::new(),
            unloaded: Vec::new(),
            next_load: 0,
            waits: Waits::default(),
            timers: SortedSet::new(),
            steps: Steps::new(STEP_WORK),
            uncertainty_ms: 0,
            decisions: VecDeque::new(),
        }
    }
}

impl<M: StateMachine> Runtime<M> {
    /// Whether the shard is loaded or being loaded.
    pub fn has_shard(&self, at: PartitionIndex) -> bool {
        self.slots.contains_key(&at)
    }

    /// Whether the shard is being loaded. None of its records may be removed until the load ends.
    pub fn is_loading(&self, at: PartitionIndex) -> bool {
        self.slots.get(&at).is_some_and(|slot| !slot.is_active())
    }

    /// Whether any shard is being loaded.
    pub fn is_loading_any(&self) -> bool {
        !self.slots.values().all(Slot::is_active)
    }

    /// The shard if it serves requests, or else the error for them.
    pub fn active(&self, at: PartitionIndex) -> Result<&M::Shard, ErrorCode> {
        match self.slots.get(&at) {
            Some(slot) if slot.is_active() => Ok(&slot.shard),
            Some(_) => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
            None => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    /// The shards that serve requests.
    pub(crate) fn active_shards(&self) -> impl Iterator<Item = &M::Shard> {
        self.slots.values().filter(|slot| slot.is_active()).map(|slot| &slot.shard)
    }

    /// The partitions whose shard is loaded or being loaded.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = PartitionIndex> {
        self.slots.keys().copied()
    }

    /// A shard that is loaded or being loaded.
    pub(crate) fn shard(&self, at: PartitionIndex) -> &M::Shard {
        &self.slots[&at].shard
    }

    /// A shard that is loaded or being loaded.
    pub fn shard_mut(&mut self, at: PartitionIndex) -> &mut M::Shard {
        &mut self.slot_mut(at).shard
    }

    fn slot_mut(&mut self, at: PartitionIndex) -> &mut Slot<M::Shard> {
        self.slots.get_mut(&at).expect("the caller found the shard")
    }

    /// Ends the load of a replayed shard.
    pub fn activate(&mut self, at: PartitionIndex) {
        let slot = self.slot_mut(at);
        assert!(slot.is_replayed(), "no request is served during the replay");
        slot.phase = Phase::Active;
    }

    /// Appends records as one batch. The caller replays them, with the mark that this returns.
    pub fn append(
        &mut self,
        now: Now,
        at: PartitionIndex,
        records: impl IntoIterator<Item = Payload>,
    ) -> Mark {
        self.append_batch(at, batch_of(now, records).finish(Identity::NONE))
    }

    /// Like `append`, within a producer's transaction.
    pub(crate) fn append_transactional(
        &mut self,
        now: Now,
        at: PartitionIndex,
        producer: Identity,
        records: impl IntoIterator<Item = Payload>,
    ) -> Mark {
        self.append_batch(at, batch_of(now, records).finish_transactional(producer))
    }

    fn append_batch(&mut self, partition: PartitionIndex, batch: Batch) -> Mark {
        let slot = self.slot_mut(partition);
        assert!(slot.is_replayed(), "no append is planned during the replay");
        let mark = slot.appends.plan();
        self.decisions.push_back(Decision::Append { partition, mark, batch });
        mark
    }

    /// Numbers a batch that the broker has already appended, and that ends at `end`.
    pub(crate) fn note_append(&mut self, at: PartitionIndex, end: Offset) -> Mark {
        let appends = &mut self.slot_mut(at).appends;
        let mark = appends.plan();
        appends.set_end_offset(mark, end);
        mark
    }

    /// The shard's latest append.
    pub(crate) fn last_append(&self, at: PartitionIndex) -> Mark {
        self.slots[&at].appends.last()
    }

    /// The end of the shard's log, without the appends that the broker has yet to carry out.
    pub(crate) fn log_end(&self, at: PartitionIndex) -> Offset {
        self.slots[&at].appends.log_end()
    }

    /// Keeps `waiter` until `take` is called for it. It fails at the deadline, or if the shard is
    /// unloaded.
    pub(crate) fn park(
        &mut self,
        at: PartitionIndex,
        waiter: M::Waiter,
        deadline: Option<Instant>,
    ) -> WaitId {
        self.waits.insert(waiter, [(at, Mark::NEVER)].into(), deadline)
    }

    /// Ends a wait, which then neither completes nor fails.
    pub(crate) fn take(&mut self, id: WaitId) -> Wait<M::Waiter> {
        self.waits.remove(id)
    }

    #[cfg(test)]
    pub(crate) fn has_waits(&self) -> bool {
        !self.waits.is_empty()
    }

    pub(crate) fn set_timer(&mut self, due: Instant, at: PartitionIndex, timer: M::Timer) {
        self.timers.insert((due, at, Timer::Coordinator(timer)));
    }

    pub(crate) fn cancel_timer(&mut self, due: Instant, at: PartitionIndex, timer: M::Timer) {
        self.timers.remove(&(due, at, Timer::Coordinator(timer)));
    }

    /// Whether the current step has room for more work. Otherwise no timer fires before the next.
    pub(crate) fn may_work(&self) -> bool {
        self.steps.may_work()
    }

    /// Counts work towards the current step.
    pub(crate) fn add_work(&mut self, now: Now, units: usize) {
        self.steps.add_work(now.at, units);
    }

    /// Sets by how many milliseconds the wall clock may be ahead.
    pub fn set_uncertainty(&mut self, ms: i64) {
        self.uncertainty_ms = ms;
    }

    /// The earliest that the true time can be. Expiration is measured against it.
    pub(crate) fn earliest_time(&self, now: Now) -> Timestamp {
        Timestamp(now.wall.0.saturating_sub(self.uncertainty_ms))
    }

    /// Sends a response at once.
    pub fn reply(&mut self, token: Token, body: Response) {
        self.decisions.push_back(Decision::Reply { token, body });
    }

    pub(crate) fn warn(&mut self, text: String) {
        self.decisions.push_back(Decision::Warn(text));
    }
}

impl<S> Slot<S> {
    fn is_active(&self) -> bool {
        matches!(self.phase, Phase::Active)
    }

    fn is_replayed(&self) -> bool {
        !matches!(self.phase, Phase::Replaying(_))
    }
}

fn batch_of(now: Now, records: impl IntoIterator<Item = Payload>) -> BatchBuilder {
    let mut builder = BatchBuilder::new(Compression::None, None);
    for record in records {
        builder.push(now.wall, &record);
    }
    builder
}
