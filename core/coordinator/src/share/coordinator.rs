//! The share coordinator: serves the state of the share partitions whose partition of
//! `__share_group_state` this broker leads.
//!
//! It runs on `crate::runtime`. The topic is never compacted. Instead, a shard periodically appends
//! a snapshot of each share partition, and then has the records before them deleted.

use super::protocol;
use super::shard::{Capacity, Shard};
use super::state::{ShareKey, StateOp, StateResult};
use crate::Topics;
use crate::groups::partition_for;
use crate::runtime::{Failure, Lifecycle, Mark, Runtime, StateMachine, Wait, rebuild};
use klamm_config::Layers;
use klamm_config::keys;
use klamm_config::limits::{Limit, Limits, share_of_new};
use klamm_config::share::GROUP_ID_MAX;
use klamm_protocol::ApiKey;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::request::Token;
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::topic::name::SHARE_STATE_TOPIC;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::share::ShareStateRecord;
use klamm_protocol::{guard, probe};
use std::collections::VecDeque;
use std::time::Duration;

/// How long a response waits for its records. It shares a connection with transaction markers, and
/// a retry appends nothing, so this is short.
const COMMIT_WAIT: Duration = Duration::from_secs(1);
const BATCH_RECORDS: usize = 500;
/// How often leaders are asked for the dead letters that are not written yet.
const RESUME_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// The periodic snapshots.
    Prune,
    /// Runs only while the shard has records that are archiving.
    Resume,
}

#[derive(Clone, Debug)]
pub enum Waiter {
    Response(Held),
    /// Snapshots that replace all records of the shard below the offset.
    Snapshots(PartitionIndex, Offset),
}

/// A response that waits for records to be committed.
#[derive(Clone, Debug)]
pub struct Held {
    token: Token,
    api: ApiKey,
    results: Vec<(PartitionId, StateResult)>,
    /// The positions of each shard's results.
    positions: SortedMap<PartitionIndex, Vec<usize>>,
}

impl Held {
    fn fail(&mut self, at: PartitionIndex, code: ErrorCode) {
        for position in &self.positions[&at] {
            self.results[*position].1 = Err(code);
        }
    }
}

/// The coordinator of the partitions of `__share_group_state` that this broker leads.
#[derive(Clone, Debug)]
pub struct ShareCoordinator {
    prune_interval: Duration,
    bytes_max: usize,
    partitions: i32,
    prunable: VecDeque<(PartitionIndex, Offset)>,
    archiving: Vec<ShareKey>,
    runtime: Runtime<Self>,
}

impl ShareCoordinator {
    /// Creates a coordinator without shards from a broker's properties.
    pub fn new(layers: Layers<'_>) -> Self {
        Self {
            prune_interval: Duration::from_millis(
                layers
                    .get(keys::SHARE_COORDINATOR_STATE_TOPIC_PRUNE_INTERVAL_MS)
                    .unsigned_abs()
                    .into(),
            ),
            bytes_max: Limits::new(layers).get(Limit::GroupCoordinatorBytes),
            partitions: 1,
            prunable: VecDeque::new(),
            archiving: Vec::new(),
            runtime: Runtime::default(),
        }
    }

    /// Applies changed memory limits.
    pub fn set_limits(&mut self, limits: Limits) {
        self.bytes_max = limits.get(Limit::GroupCoordinatorBytes);
    }

    /// See `View::lost_share_state`.
    pub fn lost_by_loading(
        &self,
        at: PartitionIndex,
        log: &mut dyn Iterator<Item = &Batch>,
    ) -> Option<String> {
        self.runtime.active(at).ok()?.difference(&rebuild(log))
    }

    /// Handles a request. A partition that is named twice has one result.
    pub fn handle(
        &mut self,
        now: Now,
        token: Token,
        api: ApiKey,
        ops: Vec<(ShareKey, StateOp)>,
        topics: &dyn Topics,
    ) {
        let mut held = Held { token, api, results: Vec::new(), positions: SortedMap::new() };
        let mut seen = SortedSet::new();
        let mut planned = SortedMap::<PartitionIndex, Vec<_>>::new();
        let mut used =
            self.runtime.partitions().map(|at| self.runtime.shard(at).bytes()).sum::<usize>();
        for (key, op) in ops {
            if !seen.insert(key.id) {
                continue;
            }
            let capacity = Capacity {
                for_new: used < share_of_new(self.bytes_max),
                for_growth: used < self.bytes_max,
            };
            let result = self.shard_of(&key).and_then(|(at, shard)| {
                let record = shard.plan(now.wall, &key, &op, capacity)?;
                let before = shard.bytes();
                if !exists(topics, key.id) {
                    return Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
                }
                if let Some(record) = &record {
                    shard.replay(record);
                }
                used = used + shard.bytes() - before;
                planned.entry(at).or_default().extend(record);
                held.positions.entry(at).or_default().push(held.results.len());
                shard.result(&key, &op)
            });
            held.results.push((key.id, result));
        }
        let mut needs = Vec::new();
        for (at, records) in planned {
            needs.push((at, self.append(now, at, &records)));
            self.schedule_resume(now, at);
        }
        self.hold(Waiter::Response(held), needs, Some(now.at.after(COMMIT_WAIT)));
    }

    fn shard_of(&mut self, key: &ShareKey) -> Result<(PartitionIndex, &mut Shard), ErrorCode> {
        if key.group.is_empty() || key.group.len() > GROUP_ID_MAX {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        let at = partition_for(&key.to_string(), self.partitions);
        self.runtime.active(at)?;
        Ok((at, self.runtime.shard_mut(at)))
    }

    /// Appends records that have been replayed. Returns the shard's last append.
    fn append(&mut self, now: Now, at: PartitionIndex, records: &[ShareStateRecord]) -> Mark {
        self.runtime.shard_mut(at).records += records.len();
        for records in records.chunks(BATCH_RECORDS) {
            self.runtime.append(now, at, records.iter().map(ShareStateRecord::encode));
        }
        self.runtime.last_append(at)
    }

    /// A partition of the topic whose records below the offset are replaced by committed snapshots.
    pub fn poll_prunable(&mut self) -> Option<(PartitionIndex, Offset)> {
        self.prunable.pop_front()
    }

    /// The share partitions whose leaders are due to be asked for dead letters.
    pub fn take_archiving(&mut self) -> Vec<ShareKey> {
        std::mem::take(&mut self.archiving)
    }

    /// Timers are due at multiples of their interval, so that reloading a shard does not postpone
    /// them, and setting one twice has no effect.
    fn schedule(&mut self, now: Now, at: PartitionIndex, interval: Duration, timer: Timer) {
        let interval = u64::try_from(interval.as_nanos()).unwrap_or(u64::MAX);
        self.runtime.set_timer(Instant((now.at.0 + 1).next_multiple_of(interval)), at, timer);
    }

    fn schedule_resume(&mut self, now: Now, at: PartitionIndex) {
        if guard!(DeadLettersAwaitFetch, !self.runtime.shard(at).archiving().is_empty()) {
            self.schedule(now, at, RESUME_INTERVAL, Timer::Resume);
        }
    }

    /// Appends snapshots if that at least halves the log. A topic that the metadata lacks is
    /// deleted: any topic in the log was created before this broker became its leader.
    fn snapshot(&mut self, now: Now, at: PartitionIndex, topics: &dyn Topics) {
        let below = self.runtime.log_end(at);
        let shard = self.runtime.shard_mut(at);
        if shard.is_pruning || shard.records <= 2 * shard.count(|id| exists(topics, id)) {
            return;
        }
        probe!("a share coordinator replaces its records with snapshots");
        let records = shard.plan_snapshots(now.wall, |id| exists(topics, id));
        for record in &records {
            shard.replay(record);
        }
        shard.records = 0;
        shard.is_pruning = true;
        let mark = self.append(now, at, &records);
        self.hold(Waiter::Snapshots(at, below), [(at, mark)], None);
    }
}

impl StateMachine for ShareCoordinator {
    const TOPIC: &'static str = SHARE_STATE_TOPIC;
    type Shard = Shard;
    type Timer = Timer;
    type Waiter = Waiter;

    fn runtime(&self) -> &Runtime<Self> {
        &self.runtime
    }

    fn runtime_mut(&mut self) -> &mut Runtime<Self> {
        &mut self.runtime
    }

    fn on_loading(&mut self, partitions: i32) {
        self.partitions = partitions;
    }

    fn on_loaded(&mut self, now: Now, at: PartitionIndex) {
        self.runtime.activate(at);
        self.schedule(now, at, self.prune_interval, Timer::Prune);
        self.schedule_resume(now, at);
    }

    fn on_unloaded(&mut self, at: PartitionIndex, _: &Shard) {
        self.prunable.retain(|(partition, _)| *partition != at);
    }

    fn on_timer(&mut self, now: Now, at: PartitionIndex, timer: Timer, topics: &dyn Topics) {
        match timer {
            Timer::Prune => {
                self.schedule(now, at, self.prune_interval, Timer::Prune);
                self.runtime.add_work(now, self.runtime.shard(at).len());
                self.snapshot(now, at, topics);
            }
            Timer::Resume => {
                self.schedule_resume(now, at);
                self.runtime.add_work(now, self.runtime.shard(at).archiving().len());
                self.archiving.extend(self.runtime.shard(at).archiving().iter().cloned());
            }
        }
    }

    fn complete(&mut self, waiter: Waiter) {
        match waiter {
            Waiter::Response(held) => {
                self.runtime.reply(held.token, protocol::response(held.api, &held.results))
            }
            Waiter::Snapshots(at, below) => {
                self.runtime.shard_mut(at).is_pruning = false;
                self.prunable.push_back((at, below));
            }
        }
    }

    /// Only the results of the shards that have failed become errors. The others keep waiting.
    fn fail(&mut self, wait: Wait<Waiter>, failure: Failure) {
        let Waiter::Response(mut held) = wait.waiter else { return };
        let mut needs = Vec::new();
        for (at, mark) in wait.needs {
            if failure == Failure::TimedOut || failure == Failure::Unloaded(at) {
                held.fail(at, failure.code());
            } else {
                needs.push((at, mark));
            }
        }
        self.hold(Waiter::Response(held), needs, wait.deadline);
    }
}

/// Whether a partition is in the metadata.
fn exists(topics: &dyn Topics, id: PartitionId) -> bool {
    topics.by_id(id.topic).is_some_and(|(_, count)| (0..count).contains(&id.index.0))
}
