//! The share coordinator: serves the state of the share partitions whose partition of
//! `__share_group_state` this broker leads.
//!
//! Like the other coordinators it plans a record, replays it at once, and responds when the log is
//! committed up to there. The topic is never compacted. Instead, a shard periodically appends a
//! snapshot of each share partition, and then has the records before them deleted.

use super::protocol;
use super::shard::{Capacity, Shard};
use super::state::{ShareKey, StateOp, StateResult};
use crate::groups::partition_for;
use crate::runtime::Decision;
use crate::runtime::Mark;
use crate::runtime::appends::InFlightAppends;
use klamm_config::Layers;
use klamm_config::broker::number;
use klamm_config::limits::{Limit, Limits, share_of_new};
use klamm_config::share::GROUP_ID_MAX;
use klamm_protocol::ApiKey;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::probe;
use klamm_protocol::request::Token;
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::topic::name::SHARE_STATE_TOPIC;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Records};
use klamm_protocol::wire::records::share::ShareStateRecord;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

/// How long a response waits for its records. It shares a connection with transaction markers, and
/// a retry appends nothing, so this is short.
const COMMIT_WAIT: Duration = Duration::from_secs(1);
const BATCH_RECORDS: usize = 500;
/// The records of one batch when they are read back.
const BATCH_BYTES_MAX: usize = 256 << 20;

#[derive(Clone, Debug, Default)]
struct Slot {
    shard: Shard,
    /// The number of the load in progress.
    loading: Option<u64>,
    appends: InFlightAppends,
    last_append: Mark,
    end: Offset,
    /// The records in the log, apart from those that are being pruned.
    records: usize,
    /// The last append of the snapshots that replace everything below the offset.
    pruning: Option<(Mark, Offset)>,
}

/// A response that waits for records to be committed.
#[derive(Clone, Debug)]
struct Held {
    api: ApiKey,
    results: Vec<(PartitionId, StateResult)>,
    /// For each shard that it waits for, the append and the positions of its results.
    waits: SortedMap<PartitionIndex, (Mark, Vec<usize>)>,
}

/// The coordinator of the partitions of `__share_group_state` that this broker leads.
#[derive(Clone, Debug)]
pub struct ShareCoordinator {
    prune_interval: Duration,
    bytes_max: usize,
    partitions: i32,
    slots: SortedMap<PartitionIndex, Slot>,
    next_load: u64,
    /// By deadline.
    held: SortedMap<(Instant, Token), Held>,
    next_prune: Option<Instant>,
    prunable: VecDeque<(PartitionIndex, Offset)>,
    decisions: VecDeque<Decision>,
}

impl ShareCoordinator {
    /// Creates a coordinator without shards from a broker's properties.
    pub fn new(layers: Layers<'_>) -> Self {
        Self {
            prune_interval: Duration::from_millis(
                number(layers.fixed, "share.coordinator.state.topic.prune.interval.ms")
                    .unsigned_abs(),
            ),
            bytes_max: Limits::new(layers).get(Limit::GroupCoordinatorBytes),
            partitions: 1,
            slots: SortedMap::new(),
            next_load: 0,
            held: SortedMap::new(),
            next_prune: None,
            prunable: VecDeque::new(),
            decisions: VecDeque::new(),
        }
    }

    /// Applies changed memory limits.
    pub fn set_limits(&mut self, limits: Limits) {
        self.bytes_max = limits.get(Limit::GroupCoordinatorBytes);
    }

    /// Handles a request. `exists` says whether a partition is in the metadata. A partition that is
    /// named twice has one result.
    pub fn handle(
        &mut self,
        now: Now,
        token: Token,
        api: ApiKey,
        ops: Vec<(ShareKey, StateOp)>,
        exists: &dyn Fn(PartitionId) -> bool,
    ) {
        let mut held = Held { api, results: Vec::new(), waits: SortedMap::new() };
        let mut seen = SortedSet::new();
        let mut planned = SortedMap::<PartitionIndex, Vec<_>>::new();
        let mut used = self.slots.values().map(|it| it.shard.bytes()).sum::<usize>();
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
                if !exists(key.id) {
                    return Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
                }
                if let Some(record) = &record {
                    shard.replay(record);
                }
                used = used + shard.bytes() - before;
                planned.entry(at).or_default().extend(record);
                held.waits.entry(at).or_default().1.push(held.results.len());
                shard.result(&key, &op)
            });
            held.results.push((key.id, result));
        }
        for (at, records) in planned {
            let mark = self.append(now, at, &records);
            held.waits.entry(at).or_default().0 = mark;
        }
        held.waits.retain(|at, (mark, _)| !self.slots[at].appends.is_committed(*mark));
        if held.waits.is_empty() {
            return self.respond(token, &held);
        }
        self.held.insert((now.at.after(COMMIT_WAIT), token), held);
    }

    fn shard_of(&mut self, key: &ShareKey) -> Result<(PartitionIndex, &mut Shard), ErrorCode> {
        if key.group.is_empty() || key.group.len() > GROUP_ID_MAX {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        let at = partition_for(&key.to_string(), self.partitions);
        match self.slots.get_mut(&at).ok_or(ErrorCode::NOT_COORDINATOR)? {
            Slot { loading: Some(_), .. } => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
            slot => Ok((at, &mut slot.shard)),
        }
    }

    /// Appends records that have been replayed. Returns the shard's last append.
    fn append(
        &mut self,
        now: Now,
        partition: PartitionIndex,
        records: &[ShareStateRecord],
    ) -> Mark {
        let slot = self.slots.get_mut(&partition).expect("the shard is loaded");
        slot.records += records.len();
        for records in records.chunks(BATCH_RECORDS) {
            let mut builder = BatchBuilder::new(Compression::None, None);
            for record in records {
                builder.push(now.wall, &record.encode());
            }
            slot.last_append = slot.appends.plan();
            self.decisions.push_back(Decision::Append {
                partition,
                mark: slot.last_append,
                batch: builder.finish(Identity::NONE),
            });
        }
        slot.last_append
    }

    fn respond(&mut self, token: Token, held: &Held) {
        self.decisions.push_back(Decision::Reply {
            token,
            body: protocol::response(held.api, &held.results),
        });
    }

    /// Ends the waits for a shard that are committed, or all of them if it was unloaded.
    fn release(&mut self, at: PartitionIndex) {
        let slot = self.slots.get(&at);
        let is_done = |_: &(Instant, Token), held: &mut Held| {
            let is_committed = |mark| slot.is_some_and(|slot| slot.appends.is_committed(mark));
            if slot.is_none() {
                for position in held.waits.remove(&at).unwrap_or_default().1 {
                    held.results[position].1 = Err(ErrorCode::NOT_COORDINATOR);
                }
            } else if held.waits.get(&at).is_some_and(|(mark, _)| is_committed(*mark)) {
                held.waits.remove(&at);
            }
            held.waits.is_empty()
        };
        let done: Vec<_> = self.held.extract_if(.., is_done).collect();
        for ((_, token), held) in done {
            self.respond(token, &held);
        }
        if let Some(Slot { appends, pruning, .. }) = self.slots.get_mut(&at)
            && let Some((_, offset)) = pruning.take_if(|(mark, _)| appends.is_committed(*mark))
        {
            self.prunable.push_back((at, offset));
        }
    }

    /// Returns the next decision. Drain it after every call.
    pub fn poll_decision(&mut self) -> Option<Decision> {
        self.decisions.pop_front()
    }

    /// A partition of the topic whose records below the offset are replaced by committed snapshots.
    pub fn poll_prunable(&mut self) -> Option<(PartitionIndex, Offset)> {
        self.prunable.pop_front()
    }

    /// When to call `tick`.
    pub fn deadline(&self) -> Option<Instant> {
        self.held.first_key_value().map(|((at, _), _)| *at).into_iter().chain(self.next_prune).min()
    }

    /// Fails the responses that have timed out, and appends snapshots if they are due.
    pub fn tick(&mut self, now: Now, exists: &dyn Fn(PartitionId) -> bool) {
        while self.held.first_key_value().is_some_and(|((at, _), _)| *at <= now.at) {
            let ((_, token), mut held) = self.held.pop_first().expect("it was found");
            for position in held.waits.values().flat_map(|(_, positions)| positions) {
                held.results[*position].1 = Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
            }
            self.respond(token, &held);
        }
        if self.next_prune.take_if(|at| *at <= now.at).is_some() && !self.slots.is_empty() {
            self.next_prune = Some(now.at.after(self.prune_interval));
            for at in self.slots.keys().copied().collect::<Vec<_>>() {
                self.snapshot(now, at, exists);
            }
        }
    }

    /// Appends snapshots if that at least halves the log. A topic that the metadata lacks is
    /// deleted: any topic in the log was created before this broker became its leader.
    fn snapshot(&mut self, now: Now, at: PartitionIndex, exists: &dyn Fn(PartitionId) -> bool) {
        let Some(slot) =
            self.slots.get_mut(&at).filter(|slot| slot.loading.is_none() && slot.pruning.is_none())
        else {
            return;
        };
        if slot.records <= 2 * slot.shard.count(exists) {
            return;
        }
        probe!("a share coordinator replaces its records with snapshots");
        let records = slot.shard.plan_snapshots(now.wall, exists);
        let below = slot.end;
        for record in &records {
            slot.shard.replay(record);
        }
        slot.records = 0;
        let mark = self.append(now, at, &records);
        self.slots.entry(at).or_default().pruning = Some((mark, below));
        self.release(at);
    }

    /// Starts loading a shard. The topic has `partitions` partitions.
    pub fn load(
        &mut self,
        now: Now,
        at: PartitionIndex,
        partitions: i32,
        log: Range<Offset>,
        high: Offset,
    ) {
        self.unload(at);
        self.next_load += 1;
        self.partitions = partitions;
        self.next_prune.get_or_insert(now.at.after(self.prune_interval));
        let slot = self.slots.entry(at).or_insert(Slot {
            loading: Some(self.next_load),
            end: log.end,
            ..Slot::default()
        });
        slot.appends.set_high_watermark(high);
        self.read_from(at, log.start);
    }

    fn read_from(&mut self, partition: PartitionIndex, from: Offset) {
        let slot = self.slots.get_mut(&partition).expect("the shard is loading");
        if let Some(run) = slot.loading
            && from < slot.end
        {
            return self.decisions.push_back(Decision::Load {
                partition,
                run,
                from,
                until: slot.end,
            });
        }
        slot.loading = None;
        slot.appends.loaded_up_to(slot.end);
    }

    /// Handles the result of a `Decision::Load`. `batches` is empty if no records remain.
    pub fn on_read(&mut self, at: PartitionIndex, run: u64, batches: &[Batch]) {
        let Some(slot) = self.slots.get_mut(&at).filter(|slot| slot.loading == Some(run)) else {
            return;
        };
        let mut unreadable = 0;
        for batch in batches.iter().filter(|batch| !batch.header().is_control()) {
            let Ok(records) = Records::of(batch, BATCH_BYTES_MAX) else {
                unreadable += 1;
                continue;
            };
            for record in records {
                slot.records += 1;
                match record.map(|record| ShareStateRecord::decode(&record.payload)) {
                    Ok(Ok(Some(record))) => slot.shard.replay(&record),
                    Ok(Ok(None)) => {}
                    Ok(Err(_)) | Err(_) => unreadable += 1,
                }
            }
        }
        if unreadable > 0 {
            self.decisions.push_back(Decision::Warn(format!(
                "skipping {unreadable} unreadable records in {SHARE_STATE_TOPIC}-{at}"
            )));
        }
        let next = batches.last().map_or(slot.end, |batch| batch.header().next_offset());
        self.read_from(at, next);
    }

    /// Drops the shard, unless that load was obsolete. Returns whether it did.
    pub fn on_read_failed(&mut self, at: PartitionIndex, run: u64) -> bool {
        self.slots.get(&at).is_some_and(|slot| slot.loading == Some(run))
            && self.slots.remove(&at).is_some()
    }

    /// Notes that the append `mark` is in the log and ends at `end`.
    pub fn on_appended(&mut self, at: PartitionIndex, mark: Mark, end: Offset) {
        if let Some(slot) = self.slots.get_mut(&at) {
            slot.appends.set_end_offset(mark, end);
            slot.end = end;
        }
    }

    /// Handles an advance of the high watermark.
    pub fn on_committed(&mut self, at: PartitionIndex, high: Offset) {
        if let Some(slot) = self.slots.get_mut(&at) {
            slot.appends.set_high_watermark(high);
            self.release(at);
        }
    }

    /// Drops a shard, and fails the results that wait for it.
    pub fn unload(&mut self, at: PartitionIndex) {
        self.decisions.retain(
            |decision| !matches!(decision, Decision::Append { partition, .. } if *partition == at),
        );
        self.prunable.retain(|(partition, _)| *partition != at);
        self.slots.remove(&at);
        self.release(at);
    }

    /// Whether the shard is loaded or being loaded.
    pub fn has_shard(&self, at: PartitionIndex) -> bool {
        self.slots.contains_key(&at)
    }

    /// Whether the shard is being loaded.
    pub fn is_loading(&self, at: PartitionIndex) -> bool {
        self.slots.get(&at).is_some_and(|slot| slot.loading.is_some())
    }
}
