//! Whatever a request contains, the broker survives it, spends bounded memory and work on it, and
//! stores only what a consumer can read.

use crate::answer;
use crate::batches::Sample;
use crate::bench::{Bench, CLIENT, NODE};
use crate::consumer;
use crate::generate::{CONFIGURED_TOPICS, Generator};
use crate::groups::commit;
use crate::node::{MIB, Served, create, create_with, init_transactions, ready, serve};
use bytes::Bytes;
use klamm_metadata::security::{ALLOW_EVERYONE, AUTHORIZER, STANDARD_AUTHORIZER};
use klamm_protocol::ApiKey;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{ConnId, ListenerId, ProducerId, Uuid};
use klamm_protocol::probe::{self, Mutation};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::api::produce::{
    PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use klamm_protocol::wire::batch::Batch;
use std::collections::BTreeSet;

const CONTROLLER_LISTENER: ListenerId = ListenerId(1);

/// Requests per API and seed.
const ROUNDS: usize = 4;
/// Further requests per seed for the APIs that carry records, which have many more shapes.
const RECORD_ROUNDS: usize = 40;

/// Held at once for any request. The decoder allows 16 MiB of repeated names, which are in the
/// response and in its frame.
const PEAK_MAX: u64 = 64 * MIB;
/// A small request may hold only this much, which covers the buffers of a codec, plus a multiple of
/// its size.
const PEAK_BASE: u64 = 16 * MIB;
const PEAK_PER_BYTE: u64 = 1 << 10;
/// Allocated in all, which stands in for time.
const TOTAL_MAX: u64 = 192 * MIB;

/// `Work` counts the step that exceeds a budget too: for each batch that is the start of a decoder,
/// and once a block of 4 MiB.
const OVERDRAFT_BASE: u64 = MIB;
const OVERDRAFT_PER_BYTE: u64 = 64;
/// The batches of a request may decompress to this plus a multiple of their size
/// (docs/reference/limits.md).
const DECOMPRESSED_BASE: u64 = 128 * MIB;
const DECOMPRESSED_PER_BYTE: u64 = 32;
/// Units of `Work` for one such byte: gzip is decompressed twice and then compressed with LZ4.
const WORK_PER_DECOMPRESSED_BYTE: u64 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Property {
    BoundedMemory,
    BoundedWork,
    Readable,
}

/// A property that does not hold, with the details.
type Violation = (Property, String);

fn require(
    holds: bool,
    property: Property,
    details: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err((property, details())) }
}

/// One broker and the requests of one seed.
struct Run {
    seed: u64,
    bench: Bench,
    generator: Generator,
    next_conn: u64,
    cases: usize,
    responses: usize,
    batches_read: usize,
}

impl Run {
    /// With an odd seed, requests are authorized too.
    fn new(seed: u64) -> Self {
        let authorizer = (AUTHORIZER, if seed % 2 == 1 { STANDARD_AUTHORIZER } else { "" });
        let (mut bench, topic) =
            ready(&[("auto.create.topics.enable", "false"), authorizer, (ALLOW_EVERYONE, "true")]);
        (0..100).for_each(|_| assert!(bench.produce("t", 0, 1).is_none()));
        for (name, config) in CONFIGURED_TOPICS {
            create_with(&mut bench, name, 4, &[config]).expect("a valid topic");
        }
        commit(&mut bench, "offsets", 0..8, &"m".repeat(4096));
        assert_eq!(init_transactions(&mut bench, "txn"), Ok(ProducerId(0)));
        let next_conn = CLIENT.0.max(NODE.0) + 1;
        Self {
            seed,
            bench,
            generator: Generator::new(seed, topic),
            next_conn,
            cases: 0,
            responses: 0,
            batches_read: 0,
        }
    }

    /// Sends one request of each API per round, until a property is violated.
    fn send(&mut self, rounds: usize, apis: &[ApiKey]) -> Result<(), Violation> {
        for _ in 0..rounds {
            for api in apis {
                let frame = self.generator.frame(*api);
                self.case(api.name(), &frame)?;
            }
        }
        Ok(())
    }

    fn case(&mut self, api: &str, frame: &Bytes) -> Result<(), Violation> {
        self.cases += 1;
        let sample = self.generator.take_sample();
        let batch = sample
            .as_ref()
            .map_or(String::new(), |sample| format!(" with batches of {}", sample.description));
        let case = format!(
            "seed {}, case {}: {api} of {} bytes{batch}",
            self.seed,
            self.cases,
            frame.len()
        );
        let outcome = self.check(frame, sample.as_ref());
        assert_eq!(self.bench.halted(), None, "{case}");
        outcome.map_err(|(property, details)| (property, format!("{case}: {details}")))
    }

    /// Sends a frame to both listeners, each by a new connection; one that does not serve its API
    /// closes it.
    fn check(&mut self, frame: &Bytes, sample: Option<&Sample>) -> Result<(), Violation> {
        let (size, mut outcomes) = (frame.len() as u64, Vec::new());
        let counted = allocation_counter::measure(|| {
            for listener in [ListenerId(0), CONTROLLER_LISTENER] {
                self.next_conn += 1;
                outcomes.extend(serve(&mut self.bench, listener, ConnId(self.next_conn), frame));
            }
        });
        let (peak, total) = (counted.bytes_max, counted.bytes_total);
        let is_bounded =
            peak <= PEAK_MAX.min(PEAK_BASE + PEAK_PER_BYTE * size) && total <= TOTAL_MAX;
        require(is_bounded, Property::BoundedMemory, || {
            format!("held {peak} bytes and allocated {total}")
        })?;
        for served in &outcomes {
            self.responses += usize::from(served.is_answered);
            check_work(served, size)?;
            if let (Some(response), Some(sample)) = (&served.produced, sample) {
                self.read_back(response, sample)?;
            }
        }
        Ok(())
    }

    /// Every acknowledged batch can be fetched, and a consumer finds the records in it that were
    /// sent.
    fn read_back(&mut self, response: &ProduceResponse, sample: &Sample) -> Result<(), Violation> {
        let mut checksums = BTreeSet::new();
        for topic in &response.responses {
            for partition in
                topic.partition_responses.iter().filter(|partition| partition.error_code.is_none())
            {
                let place = format!(
                    "offset {} of {}-{}",
                    partition.base_offset.0, topic.name, partition.index.0
                );
                let unreadable =
                    |why: &str| (Property::Readable, format!("cannot read {place}: {why}"));
                let batch = fetch(&mut self.bench, topic, partition)
                    .ok_or_else(|| unreadable("a fetch does not return it"))?;
                if checksums.insert(batch.header().crc) {
                    self.batches_read += 1;
                    let records = consumer::read(&batch).map_err(unreadable)?;
                    require(records == sample.records, Property::Readable, || {
                        format!("{place} has other records")
                    })?;
                }
            }
        }
        Ok(())
    }

    fn finish(mut self) {
        let Self { seed, cases, responses, .. } = self;
        assert!(
            responses > cases / 3,
            "seed {seed}: only {responses} of {cases} requests reached a handler"
        );
        let bench = &mut self.bench;
        assert!(
            create(bench, "after", 1).is_ok() && bench.produce("t", 0, 1).is_none(),
            "seed {seed}: {:?}",
            bench.notes
        );
    }
}

/// The connection keeps to its budget. Further work is done only for partitions that exist, and
/// within the limit for a request.
fn check_work(served: &Served, size: u64) -> Result<(), Violation> {
    let Served { inline_budget, inline_work, offloaded_work, .. } = *served;
    let inline_max = inline_budget + OVERDRAFT_BASE + OVERDRAFT_PER_BYTE * size;
    require(inline_work <= inline_max, Property::BoundedWork, || {
        format!("the connection spent {inline_work} of {inline_budget} units")
    })?;
    let unknown = [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::UNKNOWN_TOPIC_ID];
    let mut partitions = served
        .produced
        .iter()
        .flat_map(|response| &response.responses)
        .flat_map(|topic| &topic.partition_responses);
    let has_known = partitions.any(|partition| !unknown.contains(&partition.error_code));
    let offloaded_max = if has_known {
        (DECOMPRESSED_BASE + DECOMPRESSED_PER_BYTE * size) * WORK_PER_DECOMPRESSED_BYTE
    } else {
        0
    };
    require(offloaded_work <= offloaded_max, Property::BoundedWork, || {
        format!("checks spent {offloaded_work} of {offloaded_max} units")
    })
}

/// The batch at the offset that a produce response names.
fn fetch(
    bench: &mut Bench,
    topic: &TopicProduceResponse,
    produced: &PartitionProduceResponse,
) -> Option<Batch> {
    let partition = FetchPartition {
        partition: produced.index,
        fetch_offset: produced.base_offset,
        partition_max_bytes: 1,
        ..Default::default()
    };
    let version = if topic.topic_id == Uuid::ZERO { 12 } else { 13 };
    let topic = FetchTopic {
        topic: topic.name.clone(),
        topic_id: topic.topic_id,
        partitions: vec![partition],
        ..Default::default()
    };
    let response = answer!(
        Fetch,
        bench.ask(version, FetchRequest { topics: vec![topic], ..Default::default() })
    );
    let bytes = response.responses.first()?.partitions.first()?.records.as_ref()?.bytes()?;
    Batch::first(&bytes).ok().filter(|batch| batch.header().base_offset == produced.base_offset)
}

/// `KLAMM_EXTREME_SEEDS` says how many seeds are run.
fn seeds(default: u64) -> std::ops::Range<u64> {
    0..std::env::var("KLAMM_EXTREME_SEEDS")
        .map_or(default, |seeds| seeds.parse().expect("KLAMM_EXTREME_SEEDS is a number"))
}

#[test]
fn extreme_requests_of_every_api_allocate_a_bounded_amount() {
    for mut run in seeds(3).map(Run::new) {
        assert_eq!(run.send(ROUNDS, ApiKey::ALL), Ok(()));
        run.finish();
    }
}

#[test]
fn extreme_produce_and_fetch_requests_are_bounded_and_store_only_readable_batches() {
    for seed in seeds(1) {
        for api in [ApiKey::Produce, ApiKey::Fetch] {
            let mut run = Run::new(seed);
            assert_eq!(run.send(RECORD_ROUNDS, &[api]), Ok(()));
            assert!(
                api != ApiKey::Produce || run.batches_read > 0,
                "seed {seed}: no batch was accepted"
            );
            run.finish();
        }
    }
}

/// These are the requests of the previous test, which pass without a mutant.
#[test]
fn each_mutant_violates_a_property() {
    for (mutant, api, expected) in [
        (Mutation::HeadersInMemory, ApiKey::Produce, Property::BoundedMemory),
        (Mutation::DecompressionUnbounded, ApiKey::Produce, Property::BoundedWork),
        (Mutation::FetchCopiesNames, ApiKey::Fetch, Property::BoundedMemory),
        (Mutation::UnreadableBatchStored, ApiKey::Produce, Property::Readable),
    ] {
        let mut run = Run::new(0);
        probe::activate(Some(mutant));
        let outcome = run.send(RECORD_ROUNDS, &[api]);
        probe::activate(None);
        let Err((property, details)) = outcome else {
            panic!("{} was not found in {} cases", mutant.name(), run.cases)
        };
        println!("{}: {details}", mutant.name());
        assert_eq!(property, expected, "{}: {details}", mutant.name());
    }
}
