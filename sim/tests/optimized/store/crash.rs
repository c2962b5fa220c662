//! Random operations on a few logs, with crashes at any disk completion, against a model of what
//! must and what may be there afterwards.

use super::node::{ALL, DIR, Node, next_sequence, producers, save};
use bytes::Bytes;
use klamm_log::log::epochs::Epochs;
use klamm_log::log::segments::Segment;
use klamm_log::log::{FoundDir, FoundLog, Recovered};
use klamm_log::store::StoreFault;
use klamm_log::store::{Outcome, StoreOp, Stored};
use klamm_protocol::id::{
    LeaderEpoch, LogId, Offset, ProducerEpoch, ProducerId, Sequence, Ticket, Uuid,
};
use klamm_protocol::rng::{Rng, stream};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity as Producer, Payload, Records};
use klamm_sim::world::disk::FaultCounts;
use klamm_store::{JOURNAL_FILES, Options};
use rand::RngExt as _;
use std::collections::BTreeMap;

/// Small, so that indexes have entries and files are closed and opened again.
const OPTIONS: Options = Options {
    index_interval_bytes: 150,
    index_run: 64,
    open_files: 4,
    recoveries: 2,
    ..Options::DEFAULT
};

/// Statistics of a run.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    pub(crate) crashes: u64,
    pub(crate) disk: FaultCounts,
    pub(crate) truncations: u64,
    pub(crate) rolls: u64,
    pub(crate) synced_records: u64,
}

/// One log as the core would know it.
#[derive(Clone, Default)]
struct Model {
    name: String,
    id: LogId,
    /// Distinguishes logs with the same name.
    topic: Uuid,
    /// All issued batches that no issued truncation has removed, by base offset.
    batches: BTreeMap<i64, Batch>,
    end: i64,
    /// Base of the active segment.
    active: i64,
    /// The end offset that must survive any crash.
    synced: i64,
    /// The end offset that must survive a process crash.
    written: i64,
    start: i64,
    /// Batches that an issued truncation removes, but which may survive a crash before it
    /// completes.
    truncated_batches: Vec<Batch>,
    /// The offsets of the truncations issued in this incarnation.
    cuts: Vec<i64>,
    epoch: i32,
    /// Whether the current epoch has begun but has no batch yet.
    unsaved: bool,
    sequence: i32,
    created: bool,
    deleting: bool,
    /// Whether its deletion was acknowledged.
    deleted: bool,
}

enum Pending {
    Create(usize),
    Delete(usize),
    Append { at: usize, cuts: usize },
    Sync { at: usize, cuts: usize },
    Truncate { at: usize, cut: i64 },
    Save { name: String, bytes: Bytes },
    Other,
}

struct World {
    rng: Rng,
    node: Node,
    next_log: u64,
    pending: BTreeMap<Ticket, Pending>,
    logs: Vec<Model>,
    /// The allowed contents of each file: the last acknowledged one first, then those issued after
    /// it.
    saved: BTreeMap<String, Vec<Option<Bytes>>>,
    time: i64,
    stats: Stats,
    /// Whether a sync was made to fail in this incarnation.
    failing: bool,
}

/// Runs a seed, and returns the first violation, if any.
pub(crate) fn run(seed: u64, journal_bytes: u64) -> Result<Stats, String> {
    let mut world = World {
        rng: stream(seed, "world"),
        node: Node::formatted(seed, Options { journal_bytes, ..OPTIONS }),
        next_log: 0,
        pending: BTreeMap::new(),
        logs: Vec::new(),
        saved: BTreeMap::new(),
        time: 1_000_000,
        stats: Stats::default(),
        failing: false,
    };
    for _ in 0..5 {
        world.run_incarnation()?;
    }
    Ok(Stats { disk: world.node.disk.fault_counts(), ..world.stats })
}

impl World {
    /// One incarnation: a start, some operations, and a shutdown or crash.
    fn run_incarnation(&mut self) -> Result<(), String> {
        // Occasionally the power fails during recovery, a random number of times.
        while self.rng.random_bool(0.2) {
            let most = self.rng.random_range(0..200);
            let interrupted = self.node.slow.run(self.node.opening(OPTIONS), most).is_none();
            self.crash(true);
            if !interrupted {
                break;
            }
        }
        self.node.options.salt = self.node.tickets << 32;
        let found =
            self.node.open().map_err(|why| format!("the directory does not open: {why}"))?;
        self.compare(found)?;
        for log in 0..self.logs.len() {
            self.search(log)?;
        }
        for _ in 0..self.rng.random_range(5..120) {
            let op = self.rng.random_range(0..100);
            self.issue(op);
            if self.rng.random_bool(0.5) {
                let most = self.rng.random_range(0..40);
                self.advance(most)?;
            }
        }
        self.end()
    }

    fn end(&mut self) -> Result<(), String> {
        match self.rng.random_range(0..10) {
            0..7 => {
                let most = self.rng.random_range(0..300);
                self.advance(most)?;
                self.crash(true);
            }
            7 => {
                self.crash(false);
            }
            8 => {
                self.advance(u64::MAX)?;
                self.node.close().map_err(|fault| format!("it does not close: {fault:?}"))?;
                if let Some(left) =
                    JOURNAL_FILES.iter().find(|name| self.node.disk.content(name).is_some())
                {
                    return Err(format!("{left} is left after a clean shutdown"));
                }
                for log in &mut self.logs {
                    log.synced = log.written;
                }
            }
            _ => {
                self.node.disk.faults(|faults| faults.failing_syncs = 1);
                self.failing = true;
                for _ in 0..3 {
                    self.issue(10);
                    self.issue(60);
                }
                self.advance(u64::MAX)?;
                self.node.disk.faults(|faults| faults.failing_syncs = 0);
                let power = self.rng.random_bool(0.25);
                self.crash(power);
            }
        }
        Ok(())
    }

    fn crash(&mut self, power: bool) {
        self.node.crash(power);
        self.failing = false;
        self.pending.clear();
        self.stats.crashes += 1;
        for log in &mut self.logs {
            if power {
                log.written = log.synced;
            }
        }
    }

    fn submit(&mut self, op: StoreOp, pending: Pending) {
        self.pending.insert(self.node.submit(op), pending);
    }

    fn issue(&mut self, op: u32) {
        if self.logs.iter().filter(|log| !log.deleting).count() < 2 && op < 30 {
            return self.create();
        }
        let alive: Vec<usize> =
            (0..self.logs.len()).filter(|at| !self.logs[*at].deleting).collect();
        if alive.is_empty() {
            return;
        }
        let at = alive[self.rng.random_range(0..alive.len())];
        match op {
            0..50 => self.append(at),
            50..75 => self.submit(
                StoreOp::Sync { log: self.logs[at].id },
                Pending::Sync { at, cuts: self.logs[at].cuts.len() },
            ),
            75..83 => self.roll(at),
            83..90 => self.truncate(at),
            90..92 => {
                let log = &mut self.logs[at];
                let within: Vec<i64> =
                    log.batches.range(log.start..log.active).map(|(base, _)| *base).collect();
                let Some(below) = within.get(within.len() / 2).copied() else { return };
                log.start = below;
                self.submit(
                    StoreOp::Discard {
                        log: self.logs[at].id,
                        start: Offset(below),
                        below: Offset(below),
                    },
                    Pending::Other,
                );
            }
            92..98 => self.save(at),
            _ => {
                self.logs[at].deleting = true;
                self.submit(
                    StoreOp::Delete { log: self.logs[at].id, aside: false },
                    Pending::Delete(at),
                );
            }
        }
    }

    fn create(&mut self) {
        let taken = |name: &String| self.logs.iter().any(|log| !log.deleting && log.name == *name);
        let name =
            (0..).map(|n| format!("t-{n}")).find(|name| !taken(name)).expect("names do not end");
        // A topic that is deleted and recreated: the model keeps the old one until it is known to
        // be gone.
        let at = self.logs.len();
        self.next_log += 1;
        let id = LogId(1000 + self.next_log);
        let topic = Uuid(u128::from(self.next_log).to_be_bytes());
        self.logs.push(Model { name: name.clone(), id, topic, ..Model::default() });
        self.submit(StoreOp::Create { log: id, dir: DIR, name, topic }, Pending::Create(at));
    }

    fn append(&mut self, at: usize) {
        let mut batches = Vec::new();
        let before = self.logs[at].epoch;
        for _ in 0..self.rng.random_range(1..4) {
            let records = self.rng.random_range(1..5);
            let bytes = if self.rng.random_bool(0.1) { 3000 } else { self.rng.random_range(0..60) };
            self.time += self.rng.random_range(-3..10);
            if self.rng.random_bool(0.1) {
                self.logs[at].epoch += 1;
            }
            let idempotent = self.rng.random_bool(0.5);
            let log = &mut self.logs[at];
            let batch = next_batch(log, records, bytes, self.time, idempotent);
            log.end = batch.header().next_offset().0;
            log.batches.insert(batch.header().base_offset.0, batch.clone());
            batches.push(batch);
        }
        let log = &self.logs[at];
        let first = batches[0].header().base_offset;
        let pending = Pending::Append { at, cuts: log.cuts.len() };
        let checkpoint = (before != log.epoch || log.unsaved)
            .then(|| (format!("{}/leader-epoch-checkpoint", log.name), epochs(&log.batches)));
        self.submit(StoreOp::Append { log: log.id, at: first, batches }, pending);
        if let Some((name, epochs)) = checkpoint {
            self.logs[at].unsaved = false;
            self.submit(save(&name, epochs.encode()), Pending::Other);
        }
    }

    fn roll(&mut self, at: usize) {
        let log = &mut self.logs[at];
        log.active = log.end;
        let (id, end) = (log.id, log.end);
        let bytes = producers(&log.batches).encode();
        let name = format!("{}/{end:020}.snapshot", log.name);
        self.stats.rolls += 1;
        self.submit(save(&name, bytes), Pending::Other);
        self.submit(StoreOp::Roll { log: id, at: Offset(end) }, Pending::Other);
    }

    fn truncate(&mut self, at: usize) {
        let log = &mut self.logs[at];
        let to = self.rng.random_range(log.start..=log.end);
        let cut = log
            .batches
            .range(..=to)
            .next_back()
            .filter(|(_, batch)| batch.header().next_offset().0 > to)
            .map_or(to, |(base, _)| *base);
        let gone = log.batches.split_off(&cut);
        log.truncated_batches.extend(gone.into_values());
        log.cuts.push(cut);
        log.end = cut;
        log.synced = log.synced.min(cut);
        log.written = log.written.min(cut);
        log.active = log.active.min(cut);
        // The next leader has a new epoch, so that no offset ever holds two batches of one epoch.
        log.epoch += 1;
        log.unsaved = true;
        log.sequence = next_sequence(&log.batches);
        let id = log.id;
        self.stats.truncations += 1;
        self.submit(StoreOp::Truncate { log: id, to: Offset(to) }, Pending::Truncate { at, cut });
    }

    fn save(&mut self, at: usize) {
        let n = self.rng.random_range(0..2);
        // The folder of a log that is deleted and recreated would lose the files saved in it.
        let name = if self.rng.random_bool(0.2) && !self.logs[at].name.is_empty() {
            format!("other-{n}")
        } else {
            format!("small-{n}")
        };
        let bytes = Bytes::from(format!("content {}", self.node.tickets));
        self.saved.entry(name.clone()).or_insert_with(|| vec![None]).push(Some(bytes.clone()));
        self.submit(save(&name, bytes.clone()), Pending::Save { name, bytes });
    }

    /// Runs the store for at most `most` disk completions.
    fn advance(&mut self, most: u64) -> Result<(), String> {
        let store = self.node.store.as_mut().expect("a store is open");
        let mut done = Vec::new();
        self.node.slow.run(
            async {
                while store.outstanding().ops > 0 {
                    done.push(store.completion().await);
                }
            },
            most,
        );
        while let std::task::Poll::Ready(more) =
            store.poll_completion(&mut std::task::Context::from_waker(std::task::Waker::noop()))
        {
            done.push(more);
        }
        done.into_iter().try_for_each(|(ticket, outcome)| self.on_completion(ticket, outcome))
    }

    fn on_completion(&mut self, ticket: Ticket, outcome: Outcome) -> Result<(), String> {
        let pending = self.pending.remove(&ticket).ok_or("answered twice")?;
        match (pending, outcome) {
            (Pending::Create(at), Ok(Stored::Done)) => self.logs[at].created = true,
            (Pending::Delete(at), Ok(Stored::Done)) => self.logs[at].deleted = true,
            (Pending::Append { at, cuts }, Ok(Stored::Appended { end })) => {
                let log = &mut self.logs[at];
                log.written = log.written.max(log.valid_end(end.0, cuts));
            }
            (Pending::Sync { at, cuts }, Ok(Stored::Synced { end })) => {
                let log = &mut self.logs[at];
                let synced = log.valid_end(end.0, cuts);
                self.stats.synced_records += u64::try_from(synced - log.synced).unwrap_or(0);
                log.synced = log.synced.max(synced);
                log.written = log.written.max(synced);
            }
            (Pending::Truncate { at, cut }, Ok(Stored::Reopened(recovered))) => {
                if recovered.end.0 != cut {
                    return Err(format!(
                        "{} was cut to {} instead of {cut}",
                        self.logs[at].name, recovered.end
                    ));
                }
            }
            (Pending::Save { name, bytes }, Ok(Stored::Done)) => {
                let may = self.saved.get_mut(&name).expect("it was issued");
                let at = may
                    .iter()
                    .position(|held| held.as_ref() == Some(&bytes))
                    .ok_or("an older save ended behind a newer one")?;
                may.drain(..at);
            }
            (Pending::Other, Ok(_)) => {}
            (_, Err(StoreFault::Offline { .. })) if self.failing => {}
            (_, other) => return Err(format!("{other:?}")),
        }
        Ok(())
    }

    /// Compares the recovered state with what must and may be there, and continues from it.
    fn compare(&mut self, found: FoundDir) -> Result<(), String> {
        for (name, may) in &mut self.saved {
            let held = found.saved.get(name).cloned();
            if !may.contains(&held) {
                return Err(format!("{name} holds {held:?}, not one of {may:?}"));
            }
            *may = vec![held];
        }
        let mut models = Vec::new();
        for FoundLog { log: id, name, topic, state } in found.logs {
            let position = self
                .logs
                .iter()
                .position(|log| log.topic == topic)
                .ok_or_else(|| format!("{name} is not known"))?;
            let model = self.logs.remove(position);
            if model.deleted {
                return Err(format!("{name} was deleted and is back"));
            }
            let recovered =
                state.map_err(|fault| format!("{name}, synced to {}: {fault:?}", model.synced))?;
            models.push((
                Model { id, name, deleting: false, created: true, cuts: Vec::new(), ..model },
                recovered,
            ));
        }
        if let Some(lost) = self.logs.iter().find(|log| log.created && !log.deleting) {
            return Err(format!("{} was made and is gone", lost.name));
        }
        self.logs.clear();
        for (mut model, recovered) in models {
            self.adopt(&mut model, &recovered).map_err(|why| format!("{}: {why}", model.name))?;
            self.logs.push(model);
        }
        Ok(())
    }

    /// Reads the whole log, compares it with what must and may be there, and makes it the model's.
    fn adopt(&mut self, model: &mut Model, recovered: &Recovered) -> Result<(), String> {
        if recovered.end.0 < model.written {
            return Err(format!("ends at {}, but {} was durable", recovered.end, model.written));
        }
        if recovered.start.0 > model.start {
            return Err(format!(
                "starts at {}, but was asked to start at {}",
                recovered.start, model.start
            ));
        }
        let read = self.read_all(model.id, recovered)?;
        let must = model.written;
        for batch in &read {
            let base = batch.header().base_offset.0;
            let known =
                model.batches.get(&base).is_some_and(|known| encoded(known) == encoded(batch));
            let truncated = base >= must
                && model
                    .truncated_batches
                    .iter()
                    .any(|truncated| encoded(truncated) == encoded(batch));
            if !known && !truncated {
                return Err(format!("the batch at {base} was never written there"));
            }
        }
        model.batches.retain(|base, _| *base < recovered.start.0);
        model.batches.extend(read.into_iter().map(|batch| (batch.header().base_offset.0, batch)));
        (model.start, model.end) = (recovered.start.0, recovered.end.0);
        (model.written, model.synced) = (model.end, model.end);
        model.active = recovered.segments.last().ok_or("no segment")?.base.0;
        model.truncated_batches.clear();
        // A new process is a new leader.
        model.epoch += 1;
        model.unsaved = true;
        model.sequence = next_sequence(&model.batches);
        check_derived_state(model, recovered)
    }

    fn read_all(&mut self, log: LogId, recovered: &Recovered) -> Result<Vec<Batch>, String> {
        let mut read = Vec::new();
        let mut next = recovered.start;
        while next < recovered.end {
            match self.node.try_run(StoreOp::Load { log, from: next, until: ALL, max_bytes: 500 }) {
                Ok(Stored::Loaded(batches)) if !batches.is_empty() => {
                    for batch in batches {
                        if batch.header().base_offset != next {
                            return Err(format!(
                                "a batch at {} instead of {next}",
                                batch.header().base_offset
                            ));
                        }
                        next = batch.header().next_offset();
                        read.push(batch);
                    }
                }
                other => return Err(format!("load from {next}: {other:?} in {recovered:?}")),
            }
        }
        if next != recovered.end {
            return Err(format!("its last batch ends at {next}, it at {}", recovered.end));
        }
        Ok(read)
    }

    /// Searches the log by time.
    fn search(&mut self, at: usize) -> Result<(), String> {
        let log = self.logs[at].clone();
        let there: Vec<&Batch> = log.batches.range(log.start..).map(|(_, batch)| batch).collect();
        for _ in 0..6.min(there.len()) {
            let some = there[self.rng.random_range(0..there.len())];
            let time = Timestamp(some.header().max_timestamp.0 + self.rng.random_range(-2..3));
            let from = Offset(self.rng.random_range(log.start..log.end));
            let records =
                there.iter().flat_map(|batch| Records::of(batch, 1 << 20).expect("readable"));
            let records = records.map(|record| record.expect("readable"));
            let found = self.node.check_search(log.id, time, from, records);
            found.map_err(|what| format!("{}: {what}", log.name))?;
        }
        Ok(())
    }
}

impl Model {
    /// The part of a reported end offset that is still valid, given that `cuts` truncations had
    /// been issued before the operation.
    fn valid_end(&self, end: i64, cuts: usize) -> i64 {
        self.cuts[cuts..].iter().copied().fold(end, i64::min)
    }
}

/// What is derived from a log must equal a replay of it.
fn check_derived_state(model: &Model, recovered: &Recovered) -> Result<(), String> {
    let mut expected = epochs(&model.batches);
    expected.truncate_from_end(recovered.end);
    expected.truncate_from_start(recovered.start);
    // If all records were discarded, only the checkpoint has their epochs. It may not have been
    // saved in time, or may describe records that were lost.
    let is_of_last = |(_, at): &(LeaderEpoch, Offset)| *at == recovered.start && *at > Offset::ZERO;
    let bare =
        recovered.start == recovered.end && recovered.epochs.entries().iter().all(is_of_last);
    if expected != recovered.epochs && !bare {
        return Err(format!("epochs {:?} instead of {expected:?}", recovered.epochs));
    }
    // For discarded records, a lost snapshot could have had more state than a replay finds.
    if recovered.start.0 == 0 && producers(&model.batches) != recovered.producers {
        return Err(format!(
            "producers {:?} instead of {:?}",
            recovered.producers,
            producers(&model.batches)
        ));
    }
    for (at, segment) in recovered.segments.iter().enumerate() {
        let end = recovered.segments.get(at + 1).map_or(i64::MAX, |next| next.base.0);
        let mut expected = Segment::empty(segment.base);
        for (_, batch) in model.batches.range(segment.base.0..end) {
            let header = batch.header();
            if expected.bytes == 0 {
                expected.first_timestamp = header.max_timestamp;
            }
            if header.max_timestamp > expected.max_timestamp {
                expected.max_timestamp = header.max_timestamp;
                expected.max_timestamp_offset = header.last_offset();
            }
            expected.bytes += u64::from(header.bytes);
        }
        if expected != *segment {
            return Err(format!("{segment:?} instead of {expected:?}"));
        }
    }
    Ok(())
}

fn encoded(batch: &Batch) -> Vec<u8> {
    batch.pieces().flat_map(|piece| piece.to_vec()).collect()
}

fn next_batch(log: &mut Model, records: i32, bytes: usize, time: i64, idempotent: bool) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None, None);
    for record in 0..records {
        let value = Bytes::from(format!("{} {} {record} {}", log.name, log.end, "x".repeat(bytes)));
        builder.push(
            Timestamp(time + i64::from(record % 3)),
            &Payload { key: None, value: Some(value), headers: Vec::new() },
        );
    }
    let mut producer = Producer::NONE;
    if idempotent {
        producer = Producer {
            id: ProducerId(1),
            epoch: ProducerEpoch(0),
            sequence: Sequence(log.sequence),
        };
        log.sequence += records;
    }
    builder.finish(producer).stamp(Offset(log.end), LeaderEpoch(log.epoch))
}

fn epochs(batches: &BTreeMap<i64, Batch>) -> Epochs {
    let mut epochs = Epochs::default();
    for batch in batches.values() {
        epochs.assign(batch.header().leader_epoch, batch.header().base_offset);
    }
    epochs
}
