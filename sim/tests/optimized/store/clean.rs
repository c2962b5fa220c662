//! Keyed records, compactions and crashes at any disk completion, on one log. The newest record of
//! each key must survive, a tombstone for as long as required, and every record at its offset. A
//! segment replacement must leave either all old segments or the complete new one.

use super::node::{ALL, LOG, Node, clean, create, load, next_sequence, producers};
use bytes::Bytes;
use klamm_log::log::Recovered;
use klamm_log::log::clean::CleanOptions;
use klamm_log::store::Cleaned;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::rng::{Rng, stream};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity as Producer, Payload, Record, Records};
use klamm_store::Options;
use rand::RngExt as _;
use std::collections::{BTreeMap, BTreeSet};

const RETENTION: i64 = 300;
const OPTIONS: Options = Options {
    index_interval_bytes: 150,
    index_run: 64,
    open_files: 4,
    recoveries: 1,
    ..Options::DEFAULT
};

/// Statistics of a run.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    pub(crate) cleanings: u64,
    pub(crate) crashes: u64,
    /// Crashes during a compaction.
    pub(crate) cut_short: u64,
    pub(crate) records_gone: u64,
    pub(crate) tombstones_gone: u64,
    pub(crate) empty_batches: u64,
}

struct World {
    rng: Rng,
    node: Node,
    /// Every batch as it was appended, by its first offset.
    history: BTreeMap<i64, Batch>,
    end: i64,
    /// A power loss keeps the log at least up to this offset.
    synced: i64,
    /// The last crash kept it at least up to this offset.
    kept: i64,
    /// Where the active segment begins.
    active: i64,
    /// The end of the compacted range, as the store reported it.
    dirty: Offset,
    /// When compaction first saw the tombstone at each offset. It may be removed once the retention
    /// has passed since then.
    marked: BTreeMap<i64, i64>,
    /// Tombstones that may have been removed.
    may_go: BTreeSet<i64>,
    time: i64,
    sequence: i32,
    stats: Stats,
}

/// Runs a seed, and returns the first violation, if any.
pub(crate) fn run(seed: u64, journal_bytes: u64) -> Result<Stats, String> {
    let mut world = World {
        rng: stream(seed, "world"),
        node: Node::formatted(seed, Options { journal_bytes, ..OPTIONS }),
        history: BTreeMap::new(),
        end: 0,
        synced: 0,
        kept: 0,
        active: 0,
        dirty: Offset::ZERO,
        marked: BTreeMap::new(),
        may_go: BTreeSet::new(),
        time: 1000,
        sequence: 0,
        stats: Stats::default(),
    };
    for incarnation in 0..6 {
        world.run_incarnation(incarnation)?;
    }
    Ok(world.stats)
}

impl World {
    fn run_incarnation(&mut self, incarnation: u32) -> Result<(), String> {
        // Recovery can be interrupted too.
        while incarnation > 0 && self.rng.random_bool(0.3) {
            let most = self.rng.random_range(0..60);
            self.node.slow.run(self.node.opening(OPTIONS), most);
            self.node.crash(true);
            self.kept = self.synced;
        }
        self.node.options.salt = self.node.tickets << 32;
        let found = self.node.open().map_err(|why| why.to_string())?;
        match found.logs.first() {
            None if incarnation == 0 => _ = self.execute(create(LOG, "t-0"))?,
            None => return Err("the log is gone".to_owned()),
            Some(log) => {
                let recovered = log.state.clone().map_err(|fault| format!("{fault:?}"))?;
                self.adopt(&recovered)?;
                self.compare(Some(&recovered))?;
            }
        }
        for _ in 0..self.rng.random_range(4..14) {
            self.append()?;
            if self.rng.random_bool(0.5) {
                self.roll()?;
            }
            if self.rng.random_bool(0.3) {
                self.clean(u64::MAX)?;
                self.compare(None)?;
            }
        }
        self.fail()
    }

    /// Ends the incarnation, usually during a compaction.
    fn fail(&mut self) -> Result<(), String> {
        let power = self.rng.random_bool(0.8);
        if self.rng.random_bool(0.9) {
            self.sync()?;
            self.roll()?;
            self.sync()?;
            let most = self.rng.random_range(0..60);
            self.clean(most)?;
        }
        self.node.crash(power);
        self.stats.crashes += 1;
        self.kept = if power { self.synced } else { self.end };
        Ok(())
    }

    fn execute(&mut self, op: StoreOp) -> Result<Stored, String> {
        self.execute_within(op, u64::MAX)?.ok_or_else(|| "no answer".to_owned())
    }

    fn execute_within(&mut self, op: StoreOp, completions: u64) -> Result<Option<Stored>, String> {
        let text = format!("{op:?}");
        self.node.submit(op);
        let done = self.node.completion_within(completions).map(|(_, outcome)| outcome);
        done.transpose().map_err(|fault| format!("{text}: {fault:?}"))
    }

    fn append(&mut self) -> Result<(), String> {
        let mut batches = Vec::new();
        let at = Offset(self.end);
        for _ in 0..self.rng.random_range(1..4) {
            let batch = self.batch();
            self.end = batch.header().next_offset().0;
            self.history.insert(batch.header().base_offset.0, batch.clone());
            batches.push(batch);
        }
        self.execute(StoreOp::Append { log: LOG, at, batches })?;
        if self.rng.random_bool(0.5) {
            self.sync()?;
        }
        Ok(())
    }

    fn batch(&mut self) -> Batch {
        let codec = if self.rng.random_bool(0.5) { Compression::Snappy } else { Compression::None };
        let mut builder = BatchBuilder::new(codec, None);
        let records = self.rng.random_range(1..5);
        for record in 0..records {
            self.time += self.rng.random_range(0..20);
            let key = Bytes::from(format!("key {}", self.rng.random_range(0..9)));
            let value = Bytes::from(format!(
                "{} {record} {}",
                self.end,
                "x".repeat(self.rng.random_range(0..60))
            ));
            let payload = Payload {
                key: Some(key),
                value: self.rng.random_bool(0.75).then_some(value),
                headers: Vec::new(),
            };
            builder.push(Timestamp(self.time), &payload);
        }
        let mut producer = Producer::NONE;
        if self.rng.random_bool(0.3) {
            producer = Producer {
                id: ProducerId(1),
                epoch: ProducerEpoch(0),
                sequence: Sequence(self.sequence),
            };
            self.sequence += records;
        }
        builder.finish(producer).stamp(Offset(self.end), LeaderEpoch(1))
    }

    fn sync(&mut self) -> Result<(), String> {
        let Stored::Synced { end } = self.execute(StoreOp::Sync { log: LOG })? else {
            return Err("no sync".to_owned());
        };
        self.synced = self.synced.max(end.0);
        Ok(())
    }

    fn roll(&mut self) -> Result<(), String> {
        if self.active < self.end {
            self.active = self.end;
            self.execute(StoreOp::Roll { log: LOG, at: Offset(self.end) })?;
        }
        Ok(())
    }

    /// Compacts the log, for at most this many disk completions.
    fn clean(&mut self, completions: u64) -> Result<(), String> {
        self.time += self.rng.random_range(0..RETENTION);
        let until = Offset(self.active.min(self.synced));
        let terms = CleanOptions {
            wall: Timestamp(self.time),
            delete_retention_ms: RETENTION,
            keeps_tombstones: false,
            producers: BTreeSet::from([ProducerId(1)]),
            segment_bytes: [1, 600, 1 << 20][self.rng.random_range(0..3)],
            key_bytes: if self.rng.random_bool(0.2) { 70 } else { 1 << 20 },
        };
        for record in self
            .records()
            .into_iter()
            .filter(|record| record.offset < until && record.payload.value.is_none())
        {
            let marked = *self.marked.entry(record.offset.0).or_insert(self.time);
            if self.time >= marked + RETENTION {
                self.may_go.insert(record.offset.0);
            }
        }
        match self.execute_within(clean(LOG, self.dirty, until.0, terms), completions)? {
            Some(Stored::Cleaned(cleaned)) => self.cleaned(&cleaned),
            Some(other) => Err(format!("{other:?}")),
            None => {
                self.stats.cut_short += 1;
                Ok(())
            }
        }
    }

    fn cleaned(&mut self, cleaned: &Cleaned) -> Result<(), String> {
        if cleaned.fault.is_some() || cleaned.dirty < self.dirty {
            return Err(format!("{cleaned:?} after {}", self.dirty));
        }
        self.stats.cleanings += 1;
        self.dirty = cleaned.dirty;
        let mut keys = BTreeSet::new();
        let left = self.read()?;
        let twice = left
            .iter()
            .filter(|record| record.offset < cleaned.dirty)
            .find(|record| !keys.insert(record.payload.key.clone()));
        match twice {
            Some(record) => {
                Err(format!("{record:?} is not the only one of its key below {}", cleaned.dirty))
            }
            None => Ok(()),
        }
    }

    fn records(&self) -> Vec<Record> {
        self.history.values().flat_map(records_of).collect()
    }

    /// Adopts the recovered state as the model's state.
    fn adopt(&mut self, recovered: &Recovered) -> Result<(), String> {
        if recovered.end.0 < self.kept || recovered.end.0 > self.end {
            return Err(format!(
                "it ends at {}, and {}..={} was synced and written",
                recovered.end, self.kept, self.end
            ));
        }
        if recovered.cleaned < self.dirty {
            return Err(format!(
                "the cleaned offset is {}, but was {}",
                recovered.cleaned, self.dirty
            ));
        }
        self.end = recovered.end.0;
        self.synced = self.end;
        self.dirty = recovered.cleaned;
        self.history.split_off(&self.end);
        self.active = recovered.segments.last().ok_or("no segment")?.base.0;
        self.sequence = next_sequence(&self.history);
        let expected = producers(&self.history);
        if recovered.producers != expected {
            return Err(format!("producers {:?} instead of {expected:?}", recovered.producers));
        }
        Ok(())
    }

    fn read_batches(&mut self) -> Result<Vec<Batch>, String> {
        let mut read: Vec<Batch> = Vec::new();
        let mut next = Offset::ZERO;
        loop {
            let max_bytes = self.rng.random_range(1..2000);
            let Stored::Loaded(batches) = self.execute(load(next.0, ALL.0, max_bytes))? else {
                return Err("nothing was loaded".to_owned());
            };
            if batches.is_empty() {
                return Ok(read);
            }
            for batch in batches {
                if batch.header().base_offset < next {
                    return Err(format!(
                        "a batch at {} instead of {next}",
                        batch.header().base_offset
                    ));
                }
                next = batch.header().next_offset();
                read.push(batch);
            }
        }
    }

    fn read(&mut self) -> Result<Vec<Record>, String> {
        Ok(self.read_batches()?.iter().flat_map(records_of).collect())
    }

    /// Compares the whole log with what was written.
    fn compare(&mut self, recovered: Option<&Recovered>) -> Result<(), String> {
        let batches = self.read_batches()?;
        self.stats.empty_batches +=
            batches.iter().filter(|batch| batch.header().records == 0).count() as u64;
        let read: BTreeMap<i64, Record> =
            batches.iter().flat_map(records_of).map(|record| (record.offset.0, record)).collect();
        let mut newest: BTreeMap<Option<Bytes>, Record> = BTreeMap::new();
        let (mut gone, mut tombstones_gone) = (0, 0);
        for record in self.records() {
            match read.get(&record.offset.0) {
                Some(held) if *held != record => {
                    return Err(format!("{held:?} was found where {record:?} was written"));
                }
                Some(_) => {}
                None => gone += 1,
            }
            newest.insert(record.payload.key.clone(), record);
        }
        if let Some(stray) = read
            .values()
            .find(|record| self.history.range(..=record.offset.0).next_back().is_none())
        {
            return Err(format!("{stray:?} was never written"));
        }
        for record in newest.values() {
            if read.contains_key(&record.offset.0) {
                continue;
            }
            if record.payload.value.is_some() || !self.may_go.contains(&record.offset.0) {
                return Err(format!("{record:?} is the newest of its key, and gone"));
            }
            tombstones_gone += 1;
            if let Some(older) = read.values().find(|older| older.payload.key == record.payload.key)
            {
                return Err(format!("{older:?} is back: {record:?} is gone"));
            }
        }
        self.stats.records_gone = gone;
        self.stats.tombstones_gone = self.stats.tombstones_gone.max(tombstones_gone);
        recovered.map_or(Ok(()), |recovered| segments_are(&batches, recovered))?;
        self.search(&read)
    }

    /// Searches the log by time.
    fn search(&mut self, read: &BTreeMap<i64, Record>) -> Result<(), String> {
        for _ in 0..3 {
            let time = Timestamp(self.rng.random_range(1000..=self.time + 1));
            let from = Offset(self.rng.random_range(0..=self.end));
            self.node.check_search(LOG, time, from, read.values().cloned())?;
        }
        Ok(())
    }
}

fn records_of(batch: &Batch) -> Vec<Record> {
    Records::of(batch, 1 << 20).expect("readable").map(|record| record.expect("readable")).collect()
}

/// Checks that each segment's size equals that of its batches.
fn segments_are(batches: &[Batch], recovered: &Recovered) -> Result<(), String> {
    let ends = recovered.segments.iter().skip(1).map(|segment| segment.base).chain([ALL]);
    for (segment, end) in recovered.segments.iter().zip(ends) {
        let inside = batches
            .iter()
            .map(Batch::header)
            .filter(|header| (segment.base..end).contains(&header.base_offset));
        let bytes: u64 = inside.map(|header| u64::from(header.bytes)).sum();
        if bytes != segment.bytes {
            return Err(format!("{segment:?} holds {bytes} bytes"));
        }
    }
    Ok(())
}
