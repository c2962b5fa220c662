//! The simulated clients and the history that they record.

pub(crate) mod admin;
pub(crate) mod canary;
pub(crate) mod clients;
mod commands;
pub mod compacted;
pub mod deleted_records;
mod dir_moves;
pub(crate) mod elect;
mod end_offsets;
pub(crate) mod final_clients;
pub mod group;
pub(crate) mod group_deletions;
pub(crate) mod many_topics;
mod min_isr;
pub(crate) mod mixed_client;
mod one_sender;
pub(crate) mod operation;
mod operator;
pub mod producer;
mod reader;
mod reassignments;
mod recovery;
pub mod replica_selection;
pub(crate) mod scenarios;
pub(crate) mod script;
pub(crate) mod security;
pub mod sequence;
pub(crate) mod sessions;
pub(crate) mod share;
pub(crate) mod stream;
pub(crate) mod streams;
mod throttle;
mod tier_offsets;
pub(crate) mod tiering;
mod time_lookups;
mod topic_churn;
pub(crate) mod traffic;
pub(crate) mod transactions;
mod trim;
mod voters;

use crate::random::Random as _;
use deleted_records::DeletedRecords;
use group::Ledger;
use klamm_checker::history::{Key, Offset, Process, Recorder, Value};
use klamm_metadata::quorum::Replica as Voter;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Uuid};
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Instant;
use klamm_protocol::topic::{Topic, TopicPartition};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use crate::plan::PARTITIONS;

/// The state that all clients of a run share: the history, and the values allocated so far.
#[derive(Debug, Default)]
pub struct WorkloadState {
    /// The history so far.
    pub recorder: Recorder,
    next_process: u32,
    next_value: SortedMap<Key, i64>,
    /// Sends that were acknowledged under acks=all.
    pub acknowledged: u64,
    /// The highest offset acknowledged under acks=all, by key.
    pub acknowledged_offsets: BTreeMap<Key, Offset>,
    /// The invariant violations that clients have observed.
    pub violations: Vec<String>,
    /// Whether the topics have been created.
    pub topics_created: bool,
    /// The number of sends in flight.
    pub sends_in_flight: u32,
    /// Batches of the compacted topic that are not acknowledged. Their writers never give up.
    pub compacted_batches_in_flight: u32,
    /// Whether clients have stopped starting new sends.
    pub draining: bool,
    /// The final reader's last response for each key, reported if the reader is stuck.
    pub last_responses: BTreeMap<Key, String>,
    /// The number of readers that have reached the end of all their logs.
    pub finished: u32,
    /// Which records may have been deleted.
    pub deleted: DeletedRecords,
    /// The timestamps of the records that readers saw, by key and offset.
    pub times: BTreeMap<Key, BTreeMap<i64, i64>>,
    /// The end offsets that nodes have reported, by key and leader epoch.
    pub ends: BTreeMap<Key, BTreeMap<LeaderEpoch, i64>>,
    /// Sends that begin at or after this time must succeed, because the cluster is healed.
    pub healed_since: Option<u64>,
    /// An additional pause between a producer's sends.
    pub extra_pause: Duration,
    /// Whether a node's clock may be so wrong that it correctly rejects timestamps.
    pub may_reject_timestamps: bool,
    /// The offsets that the final reader saw, by key.
    pub final_offsets: BTreeMap<Key, Vec<i64>>,
    /// The known contents of each partition of the compacted topic.
    pub compacted: BTreeMap<i32, compacted::Ledger>,
    pub(crate) transactions: transactions::Ledger,
    pub(crate) share: share::Ledger,
    pub(crate) streams: streams::Ledger,
    pub(crate) operations: operation::Operations,
    pub(crate) uploaded: tiering::Uploaded,
    /// Scenarios that have not ended.
    pub(crate) scenarios: u32,
    /// A scenario waits until a node has been restarted.
    pub(crate) awaits_restart: bool,
    /// How far a scenario wants all wall clocks to be ahead.
    pub(crate) wall_offset_ms: i64,
    /// The observed history of each consumer group.
    pub groups: BTreeMap<String, Ledger>,
    pub(crate) group_deletions: group_deletions::GroupDeletions,
    /// Processes that read as members of a group.
    pub group_processes: BTreeSet<Process>,
    /// Every group is stable and has committed everything.
    pub groups_settled: bool,
    /// The id of each node's metadata log directory, as of its last format.
    pub disks: BTreeMap<BrokerId, Uuid>,
    /// The nodes that have lost a disk.
    pub replaced: BTreeSet<BrokerId>,
    /// The final voters, according to the quorum's operator. `None` until it has finished.
    pub voters: Option<BTreeSet<Voter>>,
    /// What the cluster is missing, according to the last response.
    pub missing: Vec<String>,
    /// The last status of each group, reported if it does not settle.
    pub group_statuses: BTreeMap<String, String>,
}

/// Shared by the clients of one run, which all run on one thread.
pub type SharedState = Rc<RefCell<WorkloadState>>;

/// A value that its clones share. A run has one thread. The mutex keeps the types that hold this
/// `Send` and `Sync`.
#[derive(Debug, Default)]
pub(crate) struct Locked<T>(Arc<Mutex<T>>);

impl<T> Clone for Locked<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Locked<T> {
    #[cfg(madsim)]
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(Mutex::new(value)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WorkloadState {
    /// Allocates a new process number.
    pub fn process(&mut self) -> Process {
        let process = Process::Client(self.next_process);
        self.next_process += 1;
        process
    }

    /// A value that was never sent to `key`.
    pub fn value(&mut self, key: Key) -> Value {
        let next = self.next_value.entry(key).or_default();
        *next += 1;
        Value(*next)
    }

    /// A group's ledger, which knows how often the group has been deleted by now.
    pub(crate) fn group(&mut self, group: &str) -> &mut Ledger {
        let ledger = self.groups.entry(group.to_owned()).or_default();
        ledger.set_deletions(self.group_deletions.count(group));
        ledger
    }

    /// Applies `act` to a group's ledger, and records its error as a violation.
    pub(crate) fn with_group(
        &mut self,
        group: &str,
        act: impl FnOnce(&mut Ledger) -> Result<(), String>,
    ) {
        if let Err(what) = act(self.group(group)) {
            self.violations.push(format!("group {group}: {what}"));
        }
    }

    /// Whether DeleteRecords or retention may have deleted the record by now.
    #[must_use]
    pub(crate) fn may_be_deleted(&self, key: Key, offset: i64) -> bool {
        let time = self.times.get(&key).and_then(|times| times.get(&offset)).copied();
        self.deleted.may_be_deleted(key, offset, time)
    }

    /// Whether the cluster has been healed for a while at time `at`.
    #[must_use]
    pub(crate) fn is_healed(&self, at: Instant) -> bool {
        self.healed_since.is_some_and(|from| at.0 >= from)
    }

    /// The keys for which values have been allocated.
    #[must_use]
    pub fn keys(&self) -> Vec<Key> {
        self.next_value.keys().copied().collect()
    }
}

/// Lets processes start once the topics exist.
pub(crate) fn topics_created(shared: &SharedState) -> crate::world::process::Gate {
    let shared = shared.clone();
    Box::new(move || shared.borrow().topics_created)
}

fn pick<T: Clone>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())].clone()
}

/// The topic and partition of a key.
#[must_use]
pub fn topic_partition_of(key: Key) -> (String, i32) {
    let (topic, partition) = key.topic_partition(PARTITIONS);
    (format!("t{topic}"), i32::try_from(partition).expect("few partitions"))
}

/// The name of the partition that a key stands for, such as `t0-1`.
pub(crate) fn partition_name(key: Key) -> String {
    let (topic, partition) = topic_partition_of(key);
    format!("{topic}-{partition}")
}

/// The key of a partition, if the history covers that partition.
#[must_use]
pub fn key_of(part: &TopicPartition) -> Option<Key> {
    let topic: u32 = part.topic.strip_prefix('t')?.parse().ok()?;
    let partition =
        u32::try_from(part.partition.0).ok().filter(|partition| *partition < PARTITIONS)?;
    Some(Key(topic * PARTITIONS + partition))
}

/// The keys of all partitions of these topics.
#[must_use]
pub fn keys_of(topics: &BTreeSet<Topic>) -> Vec<Key> {
    let parts = topics.iter().flat_map(|topic| {
        (0..PARTITIONS).map(|at| TopicPartition::new(Topic::clone(topic), at as i32))
    });
    parts.filter_map(|part| key_of(&part)).collect()
}

/// Encodes a record value, padded to `size`.
#[must_use]
pub fn encode(value: Value, size: usize) -> bytes::Bytes {
    let mut text = value.0.to_string().into_bytes();
    text.push(b' ');
    text.resize(text.len().max(size), b'.');
    text.into()
}

/// The inverse of [`encode`].
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<Value> {
    let text = std::str::from_utf8(bytes).ok()?;
    text.split(' ').next()?.parse().ok().map(Value)
}
