//! One complete broker of the model, on an in-memory store. The only store operations that take
//! time are syncs of the partition's log.

use crate::canon::{Digest, Treatment, Word};
use crate::memo::{Machine, Memo};
use bytes::Bytes;
use klamm_config::{BrokerConfig, Endpoint, LogDir, Properties};
use klamm_core::broker::{Broker, Config, Effect, Input, RecoveredNode};
use klamm_log::log::segments::Segment;
use klamm_log::log::{FoundDir, FoundLog, Recovered};
use klamm_log::store::{Located, Region, StoreFault};
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{
    BrokerId, CallId, ConnId, CorrelationId, DirId, ListenerId, LogId, Offset, Ticket, Uuid,
};
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::batch::Batch;
use std::cell::OnceCell;
use std::collections::{BTreeMap, VecDeque};
use std::hash::Hash as _;
use std::rc::Rc;

const DIR: DirId = DirId(0);
/// The connection on which clients produce.
pub(super) const CLIENT: ConnId = ConnId(1);
/// The first connection id for requests from brokers, which add their index.
const PEERS: u64 = 10;
/// The first connection id for requests that their senders have abandoned.
const ABANDONED: u64 = 20;

pub(super) fn peer(i: usize) -> ConnId {
    ConnId(PEERS + i as u64)
}

pub(super) fn abandoned(i: usize) -> ConnId {
    ConnId(ABANDONED + i as u64)
}

pub(super) fn id(i: usize) -> BrokerId {
    BrokerId(i32::try_from(i + 1).expect("the model is small"))
}

pub(super) fn directory(i: usize) -> Uuid {
    Uuid([u8::try_from(i + 1).expect("the model is small"); 16])
}

/// A log, as a list of batches.
#[derive(Clone, Debug, Hash)]
pub(super) struct Log {
    pub(super) name: String,
    topic: Uuid,
    pub(super) batches: Vec<Batch>,
    /// Batches that survive a power loss.
    pub(super) synced: usize,
}

impl Log {
    fn end(&self) -> Offset {
        self.batches.last().map_or(Offset::ZERO, |batch| batch.header().next_offset())
    }

    fn recovered(&self) -> Recovered {
        let mut found =
            Recovered { segments: vec![Segment::empty(Offset::ZERO)], ..Recovered::empty() };
        for batch in &self.batches {
            let header = batch.header();
            found.epochs.assign(header.leader_epoch, header.base_offset);
            found.producers.replay(header);
            found.segments[0].append(header);
        }
        found.end = self.end();
        found
    }

    fn inside(&self, from: Offset, until: Offset) -> impl Iterator<Item = &Batch> {
        self.batches.iter().filter(move |batch| {
            batch.header().next_offset() > from && batch.header().next_offset() <= until
        })
    }
}

#[derive(Clone)]
pub(super) struct Node {
    pub(super) broker: Memo<Broker>,
    /// Each node has its own clock, which advances only by a choice.
    pub(super) clock: Instant,
    pub(super) incarnation: u64,
    logs: SortedMap<LogId, Rc<Log>>,
    saved: Rc<BTreeMap<String, Bytes>>,
    /// Syncs of the partition's log in progress, and how many batches each covers.
    pub(super) syncs: VecDeque<(Ticket, LogId, usize)>,
    /// Its outstanding calls.
    pub(super) open: SortedSet<CallId>,
    /// Its metadata fetch in flight, and the fetch offset.
    pub(super) metadata: Option<(CallId, Offset)>,
    /// Calls of other nodes that it has yet to answer, each with the caller and its incarnation.
    pub(super) unanswered: SortedMap<(ConnId, CorrelationId), (usize, u64, CallId)>,
    /// Its last high watermark in this incarnation.
    pub(super) high: Offset,
    /// The cached canonical form. Any change to the node must clear it.
    pub(super) form: OnceCell<u128>,
}

fn config(i: usize) -> BrokerConfig {
    let all = [
        ("process.roles", "broker"),
        ("controller.quorum.voters", "4@n4:9093"),
        // Sessions only save bytes here, and their numbers would make states differ.
        ("max.incremental.fetch.session.cache.slots", "0"),
    ];
    let fixed: Properties =
        all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let endpoint = Endpoint {
        name: "PLAINTEXT".to_owned(),
        host: format!("n{}", i + 1),
        port: 9092,
        security: 0,
    };
    let dir = LogDir { path: "/data".to_owned(), id: directory(i) };
    BrokerConfig::new(id(i), "model", vec![endpoint], vec![dir], fixed)
        .expect("the config is valid")
}

fn start_process(i: usize, incarnation: u64, dirs: Vec<FoundDir>) -> Broker {
    let config = Config::of(config(i), DIR, &dirs).expect("the config is valid");
    // Each process has its own random id.
    Broker::new(config, incarnation * 8 + i as u64, RecoveredNode { dirs, ..Default::default() })
}

impl Node {
    pub(super) fn new(i: usize) -> Self {
        Self {
            broker: Memo::new(
                start_process(i, 0, vec![found(i, Vec::new(), BTreeMap::new())]),
                Instant(1),
            ),
            clock: Instant(1),
            incarnation: 0,
            logs: SortedMap::new(),
            saved: Rc::default(),
            syncs: VecDeque::new(),
            open: SortedSet::new(),
            metadata: None,
            unanswered: SortedMap::new(),
            high: Offset::ZERO,
            form: OnceCell::new(),
        }
    }

    /// Starts a new process on the same disk, with `kept` batches left in the partition's log.
    pub(super) fn restart(&mut self, i: usize, kept: usize) {
        self.incarnation += 1;
        for log in self.logs.values_mut().map(Rc::make_mut) {
            if is_partition_log(&log.name) {
                log.batches.truncate(kept);
            }
            log.synced = log.batches.len();
        }
        let logs = self.logs.iter().map(|(id, log)| FoundLog {
            log: *id,
            name: log.name.clone(),
            topic: log.topic,
            state: Ok(log.recovered()),
        });
        self.broker.replace(
            start_process(
                i,
                self.incarnation,
                vec![found(i, logs.collect(), BTreeMap::clone(&self.saved))],
            ),
            self.clock,
        );
        self.metadata = None;
        self.high = Offset::ZERO;
        self.syncs.clear();
        self.open.clear();
        self.unanswered.clear();
    }

    /// The inputs that notify a new process of its connections.
    pub(super) fn open_inputs(&self, count: usize) -> Vec<Input> {
        let conns = [CLIENT].into_iter().chain((0..count).flat_map(|j| [peer(j), abandoned(j)]));
        conns.map(open_input).collect()
    }

    /// The partition's log on the disk.
    pub(super) fn log(&self) -> Option<&Log> {
        self.logs.values().map(Rc::as_ref).find(|log| is_partition_log(&log.name))
    }

    /// Executes a store operation. A sync of the partition's log completes later.
    pub(super) fn execute(
        &mut self,
        ticket: Ticket,
        op: StoreOp,
    ) -> Option<Result<Stored, StoreFault>> {
        if let StoreOp::Sync { log } = op
            && let Some(held) = self.logs.get(&log).filter(|held| is_partition_log(&held.name))
        {
            self.syncs.push_back((ticket, log, held.batches.len()));
            return None;
        }
        Some(self.execute_now(op))
    }

    /// Completes the oldest sync.
    pub(super) fn sync(&mut self) -> Option<Input> {
        let (ticket, log, covered) = self.syncs.pop_front()?;
        let held = self.log_mut(log).ok()?;
        held.synced = held.synced.max(covered.min(held.batches.len()));
        let end = held.batches[..held.synced]
            .last()
            .map_or(Offset::ZERO, |batch| batch.header().next_offset());
        Some(Input::Stored { ticket, outcome: Ok(Stored::Synced { end }) })
    }

    fn log_mut(&mut self, log: LogId) -> Result<&mut Log, StoreFault> {
        self.logs.get_mut(&log).map(Rc::make_mut).ok_or(StoreFault::Gone)
    }

    fn execute_now(&mut self, op: StoreOp) -> Result<Stored, StoreFault> {
        Ok(match op {
            StoreOp::Create { log, name, topic, .. } => {
                self.logs.insert(log, Rc::new(Log { name, topic, batches: Vec::new(), synced: 0 }));
                Stored::Done
            }
            StoreOp::Delete { log, .. } => {
                self.logs.remove(&log);
                Stored::Done
            }
            StoreOp::Append { log, batches, .. } => {
                let log = self.log_mut(log)?;
                log.batches.extend(batches);
                Stored::Appended { end: log.end() }
            }
            StoreOp::Sync { log } => {
                let log = self.log_mut(log)?;
                log.synced = log.batches.len();
                Stored::Synced { end: log.end() }
            }
            StoreOp::Truncate { log, to } => {
                let log = self.log_mut(log)?;
                log.batches.retain(|batch| batch.header().next_offset() <= to);
                // A truncation is durable, and so is the rest of the log.
                log.synced = log.batches.len();
                Stored::Reopened(Box::new(log.recovered()))
            }
            StoreOp::Restart { .. } | StoreOp::Clean { .. } => return Err(StoreFault::Gone),
            StoreOp::Reopen { log } => {
                Stored::Reopened(Box::new(self.logs.get(&log).ok_or(StoreFault::Gone)?.recovered()))
            }
            StoreOp::Locate { log, from, until, .. } => {
                Stored::Located(self.locate(log, from, until))
            }
            StoreOp::Load { log, from, until, .. } => Stored::Loaded(
                self.logs.get(&log).ok_or(StoreFault::Gone)?.inside(from, until).cloned().collect(),
            ),
            StoreOp::FindTime { .. } => Stored::Found(None),
            StoreOp::Save { name, bytes, .. } => {
                Rc::make_mut(&mut self.saved).insert(name, bytes);
                Stored::Done
            }
            StoreOp::Remove { name, .. } => {
                Rc::make_mut(&mut self.saved).remove(&name);
                Stored::Done
            }
            StoreOp::Read { name, .. } => {
                let bytes = self.saved.get(&name).ok_or(StoreFault::Gone)?.clone();
                Stored::Read { size: bytes.len() as u64, bytes }
            }
            StoreOp::Discard { .. } | StoreOp::Roll { .. } => Stored::Done,
            StoreOp::Space { .. } => Stored::Space { total: 1 << 41, free: 1 << 40 },
        })
    }

    /// A region identifies batches by the offset of the first one and their count.
    fn locate(&self, log: LogId, from: Offset, until: Offset) -> Option<Located> {
        let batches: Vec<&Batch> = self.logs.get(&log)?.inside(from, until).collect();
        let (first, last) = batches.first().zip(batches.last())?;
        let base = first.header().base_offset;
        let region = Region {
            log,
            segment: base,
            version: 0,
            position: base.0.unsigned_abs(),
            len: u32::try_from(batches.len()).expect("the model is small"),
            checksum: 0,
        };
        Some(Located { region, first: base, next: last.header().next_offset() })
    }

    /// The bytes of a region.
    pub(super) fn read(&self, region: &Region) -> Vec<Bytes> {
        let Some(log) = self.logs.get(&region.log) else { return Vec::new() };
        let first = Offset(i64::try_from(region.position).expect("the model is small"));
        log.inside(first, Offset(i64::MAX))
            .take(region.len as usize)
            .flat_map(Batch::pieces)
            .cloned()
            .collect()
    }

    /// The digest of its canonical form.
    pub(super) fn form(&self) -> u128 {
        *self.form.get_or_init(|| self.compute_form())
    }

    fn compute_form(&self) -> u128 {
        let mut digest = Digest::default();
        for word in self.broker.form() {
            match *word {
                Word::Text(text) => digest.wide(text),
                Word::Open(_, call) => self.rank(CallId(call)).hash(&mut digest),
            }
        }
        for log in self.logs.values().filter(|log| is_partition_log(&log.name)) {
            log.hash(&mut digest);
        }
        let syncs: Vec<usize> = self.syncs.iter().map(|(_, _, covered)| *covered).collect();
        let unanswered: Vec<ConnId> = self.unanswered.keys().map(|(conn, _)| *conn).collect();
        let metadata = self.metadata.map(|(_, from)| from);
        (&self.saved, syncs, unanswered, metadata, self.high).hash(&mut digest);
        digest.end()
    }

    /// The index of this call among its outstanding calls.
    pub(super) fn rank(&self, call: CallId) -> Option<usize> {
        self.open.iter().position(|open| *open == call)
    }
}

/// Whether a log is the partition's, whose syncs take time.
fn is_partition_log(name: &str) -> bool {
    name == "t-0"
}

fn found(i: usize, logs: Vec<FoundLog>, saved: BTreeMap<String, Bytes>) -> FoundDir {
    FoundDir { dir: DIR, id: directory(i), clean: None, logs, saved }
}

pub(super) fn open_input(conn: ConnId) -> Input {
    Input::Opened {
        conn,
        listener: ListenerId(0),
        peer: ([127, 0, 0, 1], 5).into(),
        certificate_name: None,
    }
}

impl Machine for Broker {
    type Effect = Effect;
    /// Each takes about 40 KiB.
    const CACHE_CAPACITY: usize = 16_000;

    fn set_rng(&mut self, rng: Rng) {
        self.reseed(rng);
    }

    fn effect(&mut self) -> Option<Effect> {
        self.poll_effect()
    }

    fn take(word: &str) -> Treatment {
        match word {
            // The images follow from the applied offset, and there are no groups. The rest only
            // counts up or is the same on every node.
            "config" | "rng" | "now" | "images" | "groups" | "next_ticket" | "next_call"
            | "correlation" | "next" | "caught_up_wall" => Treatment::Skip,
            // Only compaction reads it.
            "metadata_confirmed" => Treatment::Skip,
            // Nothing expires in this model.
            "cluster_time" | "clocks" | "klamm_clock" | "write_times" | "uncertainty_ms" => {
                Treatment::Skip
            }
            "Instant" => Treatment::Instant,
            "CallId" => Treatment::Open(0),
            "ConnId" => Treatment::Scope,
            "seq" | "answered" => Treatment::Scoped,
            "Ticket" => Treatment::Name(1),
            "own" | "last_save" | "saved" | "number" => Treatment::Name(2),
            _ => Treatment::Plain,
        }
    }
}
