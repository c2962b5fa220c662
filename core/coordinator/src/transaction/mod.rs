//! The transaction coordinator: transactional ids and their transactions, as the records of
//! `__transaction_state` rebuild them.
//!
//! It runs on `crate::runtime`. A transaction is decided when its `Prepare` record is committed.
//! Then its markers are written, and a `Complete` record lets the next one begin.
//!
//! It knows no wire messages and no partition leaders: the broker submits [`Operation`]s and
//! carries out [`Event`]s.

mod lifecycle;
mod requests;
mod rules;
mod shard;
mod state;
#[cfg(test)]
mod tests;

pub use requests::COMMIT_TIMEOUT;
pub use rules::{Operation, Reply};
pub(crate) use state::Transaction;
pub use state::{Partitions, Producer, Status};

use crate::runtime::{Lifecycle, Mark, Runtime, WaitId, rebuild};
use klamm_config::Layers;
use klamm_config::keys;
use klamm_config::limits::{Limit, Limits};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, ProducerId};
use klamm_protocol::request::Token;
use klamm_protocol::time::{Now, Throttle};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Payload;
use klamm_protocol::wire::records::transaction;
use klamm_protocol::{mutant, probe};
use lifecycle::Timer;
use requests::Waiter;
use rules::Rules;
use shard::{Entry, Shard};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The ids that an expiration check reads at once. Their tombstones share an append.
const EXPIRATION_IDS: usize = 1000;
/// The minimum interval between expiration checks, and the pause after a full append of one.
const EXPIRATION_CHECK_MIN: Duration = Duration::from_millis(100);

/// The timeouts and limits of the transaction coordinator.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    timeout_max_ms: i64,
    expiration_ms: i64,
    expiration_check: Duration,
    bytes_max: usize,
}

impl Config {
    /// Reads the settings from a broker's properties.
    pub fn of(layers: Layers<'_>) -> Self {
        let check_ms = layers.get(keys::TRANSACTION_REMOVE_EXPIRED_TRANSACTION_CLEANUP_INTERVAL_MS);
        Self {
            timeout_max_ms: layers.get(keys::TRANSACTION_MAX_TIMEOUT_MS).into(),
            expiration_ms: layers.get(keys::TRANSACTIONAL_ID_EXPIRATION_MS).into(),
            expiration_check: Duration::from_millis(check_ms.unsigned_abs().into())
                .max(EXPIRATION_CHECK_MIN),
            bytes_max: Limits::new(layers).get(Limit::TransactionCoordinatorBytes),
        }
    }
}

/// One operation of a request, which may have several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// Identifies the request.
    pub token: Token,
    /// The position of the operation in the request.
    pub at: usize,
}

/// A transaction whose outcome is decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decided {
    /// Its partition of `__transaction_state`.
    pub shard: PartitionIndex,
    /// The transactional id.
    pub id: Arc<str>,
    /// The producer id and epoch of the markers.
    pub producer: Producer,
    /// Whether it commits rather than aborts.
    pub is_commit: bool,
    /// Whether it follows transaction version 2 (KIP-890).
    pub is_v2: bool,
    /// The partitions that need a marker.
    pub partitions: Partitions,
}

/// A result or a task for the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// An operation has completed.
    Completed(Part, Result<Reply, ErrorCode>),
    /// Write its markers, then call `on_markers_written`.
    WriteMarkers(Decided),
    /// Stop writing the markers of this shard. Its next coordinator writes them.
    Unloaded(PartitionIndex),
}

/// The coordinator of the partitions of `__transaction_state` that this broker leads.
#[derive(Clone, Debug)]
pub struct TransactionCoordinator {
    config: Config,
    is_v2: bool,
    spare_id: Option<ProducerId>,
    /// The operations that are repeated when their id's transaction is complete.
    blocked: SortedSet<(Arc<str>, WaitId)>,
    warnings: Throttle,
    timeout_warnings: Throttle,
    events: VecDeque<Event>,
    runtime: Runtime<Self>,
}

impl TransactionCoordinator {
    /// Creates a coordinator without shards.
    pub fn new(config: Config) -> Self {
        Self {
            config,
            is_v2: false,
            spare_id: None,
            blocked: SortedSet::new(),
            warnings: Throttle::default(),
            timeout_warnings: Throttle::default(),
            events: VecDeque::new(),
            runtime: Runtime::default(),
        }
    }

    /// Returns the next event. Drain it after every call.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Sets whether the cluster is at transaction version 2.
    pub fn set_v2(&mut self, is_v2: bool) {
        self.is_v2 = is_v2;
    }

    /// Takes a producer id from `take`, unless it still has an unused one.
    pub fn supply_id(&mut self, take: impl FnOnce() -> Option<ProducerId>) {
        self.spare_id = self.spare_id.or_else(take);
    }

    /// The transactional ids of the loaded shards, committed or not.
    pub fn transactions(&self) -> impl Iterator<Item = (&str, &Transaction)> {
        self.runtime.active_shards().flat_map(Shard::entries).map(|(id, entry)| (&**id, &entry.txn))
    }

    /// The number of these ids.
    pub fn id_count(&self) -> usize {
        self.runtime.active_shards().map(Shard::len).sum()
    }

    /// Their estimated memory.
    pub fn bytes(&self) -> usize {
        self.runtime.active_shards().map(Shard::bytes).sum()
    }

    /// The estimated memory of a shard with these batches.
    pub fn bytes_of_log(batches: impl Iterator<Item = Batch>) -> usize {
        rebuild::<Shard>(batches).bytes()
    }

    /// See `View::coordinator_records`.
    pub fn dump(&self, at: PartitionIndex) -> Option<Vec<(ProducerId, Payload)>> {
        let entries = self.runtime.active(at).ok()?.entries();
        Some(
            entries
                .map(|(id, entry)| {
                    (ProducerId::NONE, transaction::encode(id, Some(&entry.txn.to_value())))
                })
                .collect(),
        )
    }

    /// See `View::lost_by_loading`.
    pub fn lost_by_loading(
        &self,
        at: PartitionIndex,
        records: &[(ProducerId, Payload)],
    ) -> Option<String> {
        let mut loaded = records.iter().map(|(_, record)| {
            let (id, value) = transaction::decode(record).ok()?;
            Some((id, Transaction::from_value(value?)?))
        });
        self.runtime.active(at).ok()?.entries().find_map(|(id, entry)| {
            let live = Transaction { retrying: None, ..entry.txn.clone() };
            let is_loaded = loaded.next().flatten().is_some_and(|it| *it.0 == **id && it.1 == live);
            (!is_loaded).then(|| format!("{live:?} of transactional id {id}"))
        })
    }

    /// The transactions that have begun and are not complete.
    pub fn open_transactions(&self) -> impl Iterator<Item = &Transaction> {
        self.runtime.active_shards().flat_map(Shard::open).map(|(_, txn)| txn)
    }

    /// Applies changed memory limits.
    pub fn set_limits(&mut self, limits: Limits) {
        self.config.bytes_max = limits.get(Limit::TransactionCoordinatorBytes);
    }

    /// Applies a changed `transactional.id.expiration.ms`.
    pub fn set_id_expiration(&mut self, ms: i64) {
        self.config.expiration_ms = ms;
    }

    /// Whether any shard is being loaded.
    pub fn is_loading_any(&self) -> bool {
        self.runtime.is_loading_any()
    }

    /// All markers of `Event::WriteMarkers` are committed.
    pub fn on_markers_written(&mut self, now: Now, at: PartitionIndex, id: &Arc<str>) {
        let Some(Entry {
            txn: txn @ Transaction { status: Status::Prepare { is_commit }, .. },
            ..
        }) = self.entry(at, id)
        else {
            return;
        };
        self.write(now, at, id, rules::complete(txn, *is_commit));
        self.unblock(now, id);
    }

    fn entry(&self, at: PartitionIndex, id: &str) -> Option<&Entry> {
        self.runtime.active(at).ok()?.get(id)
    }

    fn entry_mut(&mut self, at: PartitionIndex, id: &str) -> Option<&mut Entry> {
        self.runtime.shard_mut(at).get_mut(id)
    }

    fn abort_timed_out(&mut self, now: Now, at: PartitionIndex, id: &Arc<str>) {
        probe!("a transaction times out");
        let txn = &self.entry(at, id).expect("only an ongoing transaction has a timer").txn;
        let next = Rules { wall: now.wall, is_v2: self.is_v2, spare_id: &mut None }.fence(txn);
        if self.timeout_warnings.allows(now.at) {
            let name = &id[..id.floor_char_boundary(256)];
            let producer = next.producer.id.0;
            let timeout_ms = next.timeout_ms;
            let text = format!(
                "aborting the transaction of {name:?} (producer id {producer}): it timed out \
                 after {timeout_ms} ms"
            );
            self.runtime.warn(text);
        }
        self.write(now, at, id, next);
    }

    /// Applies a new state, and has it appended.
    fn write(&mut self, now: Now, at: PartitionIndex, id: &Arc<str>, mut txn: Transaction) {
        txn.updated = now.wall;
        let mark = self.runtime.append(now, at, [transaction::encode(id, Some(&txn.to_value()))]);
        let timeout = self.entry(at, id).and_then(|entry| entry.timeout);
        self.runtime.shard_mut(at).insert(id.clone(), Entry { txn, mark, timeout });
        self.schedule(now, at, id);
    }

    /// Arranges what follows from the state of an id: its timeout, or its markers.
    fn schedule(&mut self, now: Now, at: PartitionIndex, id: &Arc<str>) {
        let &Entry { txn: Transaction { status, started, timeout_ms, .. }, mark, timeout } =
            self.entry(at, id).expect("the id exists");
        match (status, timeout) {
            (Status::Ongoing, Some(_))
            | (Status::Empty | Status::Prepare { .. } | Status::Complete { .. }, None) => {}
            (Status::Ongoing, None) => {
                // When in doubt, use the later time: an abort loses nothing that was committed,
                // while an open transaction blocks consumers.
                let elapsed_ms = now.wall.0.saturating_sub(started.0).max(0);
                let timeout = now.at.after(Duration::from_millis(
                    u64::try_from(i64::from(timeout_ms) - elapsed_ms).unwrap_or(0),
                ));
                self.runtime.set_timer(timeout, at, Timer::Transaction(id.clone()));
                self.entry_mut(at, id).expect("the id exists").timeout = Some(timeout);
            }
            (Status::Empty | Status::Prepare { .. } | Status::Complete { .. }, Some(timeout)) => {
                self.runtime.cancel_timer(timeout, at, Timer::Transaction(id.clone()));
                self.entry_mut(at, id).expect("the id exists").timeout = None;
            }
        }
        if matches!(status, Status::Prepare { .. }) {
            mutant!(MarkersBeforeCommit, let mark = Mark::LOADED);
            self.hold(Waiter::Markers(at, id.clone()), [(at, mark)], None);
        }
    }

    /// Has the markers of a transaction written, whose decision is committed.
    fn write_markers(&mut self, at: PartitionIndex, id: Arc<str>) {
        let txn = &self.entry(at, &id).expect("an id stays until its markers are written").txn;
        let decided = Decided {
            shard: at,
            producer: txn.producer,
            is_commit: txn.status == Status::Prepare { is_commit: true },
            is_v2: txn.is_v2,
            partitions: txn.partitions.clone(),
            id,
        };
        self.events.push_back(Event::WriteMarkers(decided));
    }

    /// Deletes the ids that have been unused for `transactional.id.expiration.ms`. It begins with
    /// the id after `last`.
    fn expire(&mut self, now: Now, at: PartitionIndex, last: Option<&str>) {
        let before = self.runtime.earliest_time(now).0.saturating_sub(self.config.expiration_ms);
        let read: Vec<_> =
            self.runtime.shard(at).entries_after(last).take(EXPIRATION_IDS).collect();
        let last = read.get(EXPIRATION_IDS - 1).map(|(id, _)| Arc::clone(id));
        let expired = read.iter().filter(|(_, it)| !it.txn.is_open() && it.txn.updated.0 <= before);
        let ids: Vec<_> = expired.map(|(id, _)| Arc::clone(id)).collect();
        let work = read.len();
        self.runtime.add_work(now, work);
        if !ids.is_empty() {
            probe!("a transactional id expires");
            let tombstones = ids.iter().map(|id| transaction::encode(id, None));
            let mark = self.runtime.append(now, at, tombstones);
            for id in &ids {
                self.runtime.shard_mut(at).remove(id, mark);
            }
        }
        let pause = if last.is_none() {
            self.config.expiration_check
        } else if ids.len() == EXPIRATION_IDS {
            EXPIRATION_CHECK_MIN
        } else {
            Duration::ZERO
        };
        self.runtime.set_timer(now.at.after(pause), at, Timer::Expiration(last));
    }
}
