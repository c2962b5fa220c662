//! A store on one faulty disk, and the operations that most tests need.

use super::latency::Slow;
use bytes::Bytes;
use klamm_log::log::clean::CleanOptions;
use klamm_log::log::producers::Producers;
use klamm_log::log::{FoundDir, FoundLog, Recovered};
use klamm_log::store::{Outcome, StoreFault, StoreOp, Stored};
use klamm_protocol::id::{BrokerId, DirId, LogId, Offset, ProducerId, Ticket, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Payload, Record};
use klamm_sim::world::decisions::Decider;
use klamm_sim::world::disk::{Disk, Latency};
use klamm_store::repair::Directory;
use klamm_store::{Identity, MetaProperties, OpenError, Opened, Options, Store, contract};
use klamm_sys::fs::{AnyFs, File as _, Fs as _, Open};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

pub(crate) const ALL: Offset = Offset(i64::MAX);
pub(crate) const DIR: DirId = DirId(0);
/// The id that recovery assigns to the first log.
pub(crate) const LOG: LogId = LogId(0);
pub(crate) const TOPIC: Uuid = Uuid([2; 16]);
pub(crate) static OWNER: LazyLock<Identity> =
    LazyLock::new(|| Identity { cluster: "cluster".to_owned(), node: BrokerId(1) });

pub(crate) struct Node {
    pub(crate) slow: Slow,
    pub(crate) disk: Disk,
    /// For the next start.
    pub(crate) options: Options,
    /// The number of operations so far.
    pub(crate) tickets: u64,
    pub(crate) store: Option<Store>,
}

impl Node {
    /// A running node without logs.
    pub(crate) fn new(seed: u64, options: Options) -> Self {
        Self::formatted(seed, options).opened()
    }

    /// A node that has never started.
    pub(crate) fn formatted(seed: u64, options: Options) -> Self {
        let slow = Slow::new(seed);
        Self::formatted_on(slow.latency(), slow, seed, options)
    }

    pub(crate) fn formatted_on(
        latency: Arc<dyn Latency>,
        slow: Slow,
        seed: u64,
        options: Options,
    ) -> Self {
        let disk = Disk::new(Decider::of_seed(seed), 1, 0, latency);
        let node = Self { slow, disk, options, tickets: 0, store: None };
        let properties = MetaProperties { owner: OWNER.clone(), directory: Uuid([1; 16]) };
        node.slow.block_on(klamm_store::format(&node.fs(), &properties)).expect("a fresh disk");
        node
    }

    pub(crate) fn opened(mut self) -> Self {
        self.open().expect("the directory opens");
        self
    }

    pub(crate) fn fs(&self) -> AnyFs {
        AnyFs::new(self.disk.clone())
    }

    // Starting and stopping.

    pub(crate) async fn opening(&self, options: Options) -> Opened {
        klamm_store::open(vec![(DIR, self.fs())], &OWNER, options).await
    }

    pub(crate) fn open(&mut self) -> Result<FoundDir, OpenError> {
        let Opened { store, mut dirs } = self.slow.block_on(self.opening(self.options));
        self.store = Some(store);
        dirs.remove(0).1
    }

    /// Starts, and returns the first log.
    pub(crate) fn start(&mut self) -> FoundLog {
        self.open().expect("the directory opens").logs.remove(0)
    }

    pub(crate) fn crash(&mut self, power: bool) {
        self.store = None;
        self.disk = self.disk.crash(power);
    }

    /// The only log as the next start finds it after a crash.
    pub(crate) fn restart(&mut self, power: bool) -> Result<Recovered, StoreFault> {
        self.crash(power);
        self.start().state
    }

    pub(crate) fn close(&mut self) -> Result<(), StoreFault> {
        self.slow.block_on(self.store.take().expect("it runs").close("{}".into())).remove(0).1
    }

    // Operations.

    pub(crate) fn submit(&mut self, op: StoreOp) -> Ticket {
        self.tickets += 1;
        self.store.as_mut().expect("it runs").start(Ticket(self.tickets), op);
        Ticket(self.tickets)
    }

    /// The next operation that ends within this many disk completions.
    pub(crate) fn completion_within(&mut self, completions: u64) -> Option<(Ticket, Outcome)> {
        self.slow.run(self.store.as_mut().expect("it runs").completion(), completions)
    }

    pub(crate) fn completion(&mut self) -> (Ticket, Outcome) {
        self.completion_within(u64::MAX).expect("every operation ends")
    }

    pub(crate) fn try_run(&mut self, op: StoreOp) -> Outcome {
        let submitted = self.submit(op);
        let (ticket, outcome) = self.completion();
        assert_eq!(ticket, submitted, "another operation has ended");
        outcome
    }

    pub(crate) fn run(&mut self, op: StoreOp) -> Stored {
        self.try_run(op).expect("the operation succeeds")
    }

    /// A search by time must find the first of `records` that matches.
    pub(crate) fn check_search(
        &mut self,
        log: LogId,
        time: Timestamp,
        from: Offset,
        mut records: impl Iterator<Item = Record>,
    ) -> Result<(), String> {
        let expected = records.find(|it| it.offset >= from && it.timestamp >= time);
        let expected = expected.map(|it| (it.offset, it.timestamp));
        match self.try_run(StoreOp::FindTime { log, time, from, until: ALL }) {
            Ok(Stored::Found(found)) if found.map(|it| (it.offset, it.time)) == expected => Ok(()),
            other => Err(format!("the search for {time:?} from {from} ends with {other:?}")),
        }
    }

    /// Submits all operations at once. All must succeed.
    pub(crate) fn run_all(&mut self, ops: impl IntoIterator<Item = StoreOp>) {
        for _ in 0..ops.into_iter().map(|op| self.submit(op)).count() {
            self.completion().1.expect("the operation succeeds");
        }
    }

    pub(crate) fn append(&mut self, at: i64, batches: impl IntoIterator<Item = Batch>) {
        self.run(StoreOp::Append { log: LOG, at: Offset(at), batches: Vec::from_iter(batches) });
    }

    pub(crate) fn roll(&mut self, at: i64) {
        self.run(StoreOp::Roll { log: LOG, at: Offset(at) });
    }

    pub(crate) fn sync(&mut self) -> Stored {
        self.run(StoreOp::Sync { log: LOG })
    }

    // Access without the store's knowledge.

    pub(crate) fn content(&self, path: &str) -> Bytes {
        self.disk.content(path).expect("it is there")
    }

    pub(crate) fn flip(&self, path: &str, at: usize, mask: u8) {
        self.disk.edit(path, |bytes| bytes[at] ^= mask);
    }

    pub(crate) fn overwrite(&self, path: &str, bytes: impl Into<Bytes>) {
        let write =
            async { self.disk.open(path, Open::Empty).await?.write_at(0, &[bytes.into()]).await };
        self.slow.block_on(write).expect("there is room");
    }

    pub(crate) fn lock(&self) -> Directory {
        self.slow.block_on(Directory::lock(self.fs())).expect("the node is down")
    }
}

pub(crate) fn producers(batches: &BTreeMap<i64, Batch>) -> Producers {
    let mut producers = Producers::default();
    batches.values().for_each(|batch| producers.replay(batch.header()));
    producers
}

/// The sequence number of producer 1 after `batches`.
pub(crate) fn next_sequence(batches: &BTreeMap<i64, Batch>) -> i32 {
    let producers = producers(batches);
    let last = producers.get(ProducerId(1)).and_then(|producer| producer.batches.back());
    last.map_or(0, |last| last.last_sequence.plus(1).0)
}

pub(crate) fn segment(base: i64) -> String {
    format!("t-0/{base:020}.log")
}

pub(crate) fn create(log: LogId, name: &str) -> StoreOp {
    StoreOp::Create { log, dir: DIR, name: name.to_owned(), topic: TOPIC }
}

/// Appends a batch of ten records.
pub(crate) fn append(log: LogId, base: i64) -> StoreOp {
    let batches = vec![contract::batch(base, 7, 10, 1000 + base, 20)];
    StoreOp::Append { log, at: Offset(base), batches }
}

pub(crate) fn save(name: &str, bytes: impl Into<Bytes>) -> StoreOp {
    StoreOp::Save { dir: DIR, name: name.to_owned(), bytes: bytes.into() }
}

pub(crate) fn load(from: i64, until: i64, max_bytes: u32) -> StoreOp {
    StoreOp::Load { log: LOG, from: Offset(from), until: Offset(until), max_bytes }
}

pub(crate) fn clean(log: LogId, dirty: Offset, until: i64, terms: CleanOptions) -> StoreOp {
    let (until, peers_cleaned) = (Offset(until), Offset(i64::MAX));
    StoreOp::Clean { log, dirty, until, peers_cleaned, terms: Box::new(terms) }
}

/// One pass compacts everything into one segment, and keeps no tombstone.
pub(crate) fn terms() -> CleanOptions {
    CleanOptions {
        wall: Timestamp(2000),
        delete_retention_ms: 0,
        keeps_tombstones: false,
        producers: BTreeSet::new(),
        segment_bytes: 1 << 20,
        key_bytes: 1 << 20,
    }
}

/// A batch of one record.
pub(crate) fn record(time: i64, key: Option<Bytes>, value: Option<Bytes>) -> BatchBuilder {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.push(Timestamp(time), &Payload { key, value, headers: Vec::new() });
    builder
}
