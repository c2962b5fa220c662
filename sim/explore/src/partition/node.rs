//! One complete broker of the model, on an in-memory store. The only store operations that take
//! time are syncs of the partition's log.

use crate::canon::{Digest, Treatment, Word};
use crate::memo::{Machine, Memo};
use klamm_config::{BrokerConfig, Endpoint, LogDir, Properties};
use klamm_core::broker::{Broker, Config, Effect, Input, RecoveredNode};
use klamm_log::log::checkpoint::SYNCED_METADATA;
use klamm_log::store::{Outcome, StoreOp, Stored};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{
    BrokerId, CallId, ConnId, CorrelationId, DirId, ListenerId, Offset, Ticket, Uuid,
};
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Instant;
use klamm_testkit::store::{MemoryLog, MemoryStore};
use std::cell::OnceCell;
use std::collections::VecDeque;
use std::hash::Hash as _;
use std::rc::Rc;

const DIR: DirId = DirId(0);
/// The partition's folder.
const FOLDER: &str = "t-0";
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

#[derive(Clone)]
pub(super) struct Node {
    pub(super) broker: Memo<Broker>,
    /// Each node has its own clock, which advances only by a choice.
    pub(super) clock: Instant,
    pub(super) incarnation: u64,
    pub(super) store: Rc<MemoryStore>,
    /// Syncs of the partition's log in progress, and how many batches each covers.
    pub(super) syncs: VecDeque<(Ticket, usize)>,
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

fn start_process(i: usize, incarnation: u64, store: &mut MemoryStore) -> Broker {
    let mut dirs = store.open(&[(DIR, directory(i))]);
    // It matters only for a corrupt metadata log, and would make states differ.
    dirs[0].saved.remove(SYNCED_METADATA);
    let config = Config::of(config(i), DIR, &dirs).expect("the config is valid");
    // Each process has its own random id.
    Broker::new(config, incarnation * 8 + i as u64, RecoveredNode { dirs, ..Default::default() })
}

impl Node {
    pub(super) fn new(i: usize) -> Self {
        let mut store = MemoryStore::default();
        Self {
            broker: Memo::new(start_process(i, 0, &mut store), Instant(1)),
            clock: Instant(1),
            incarnation: 0,
            store: Rc::new(store),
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
        let store = Rc::make_mut(&mut self.store);
        store.folder_mut(FOLDER).lose_power(kept);
        self.broker.replace(start_process(i, self.incarnation, store), self.clock);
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
    pub(super) fn log(&self) -> Option<&MemoryLog> {
        self.store.log(self.store.find(FOLDER)?).ok()
    }

    /// Executes a store operation. A sync of the partition's log completes later.
    pub(super) fn execute(&mut self, ticket: Ticket, op: StoreOp) -> Option<Outcome> {
        if let StoreOp::Sync { log } = op
            && self.store.find(FOLDER) == Some(log)
        {
            self.syncs.push_back((ticket, self.store.folder(FOLDER).batches.len()));
            return None;
        }
        Some(Rc::make_mut(&mut self.store).execute(op))
    }

    /// Completes the oldest sync.
    pub(super) fn sync(&mut self) -> Option<Input> {
        let (ticket, covered) = self.syncs.pop_front()?;
        let end = Rc::make_mut(&mut self.store).folder_mut(FOLDER).sync(covered);
        Some(Input::Stored { ticket, outcome: Ok(Stored::Synced { end }) })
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
        let syncs: Vec<usize> = self.syncs.iter().map(|(_, covered)| *covered).collect();
        let unanswered: Vec<ConnId> = self.unanswered.keys().map(|(conn, _)| *conn).collect();
        let metadata = self.metadata.map(|(_, from)| from);
        (self.log(), self.store.files(), syncs, unanswered, metadata, self.high).hash(&mut digest);
        digest.end()
    }

    /// The index of this call among its outstanding calls.
    pub(super) fn rank(&self, call: CallId) -> Option<usize> {
        self.open.iter().position(|open| *open == call)
    }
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
