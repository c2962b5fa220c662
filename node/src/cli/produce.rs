//! `klamm produce`: one record for each line of standard input.

mod destination;
mod lines;
mod transaction;

use super::ask::{Bootstrap, REACH_TIMEOUT, accept, run};
use super::record_json::{self, Input};
use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use destination::Destination;
use klamm_client::io::Common;
use klamm_client::producer::{
    Acks, Command, Config, Event, NewRecord, Partitioner, Producer, Token, Why, transactional,
};
use klamm_net::client::admin::Admin;
use klamm_net::client::driver::{Client, Machine};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Compression, HEADER_BYTES};
use klamm_protocol::wire::record::{Header, Payload};
use klamm_sys::clock::Clock;
use lines::Lines;
use memchr::memmem;
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How much of the input is read at once.
const CHUNK_BYTES: usize = 256 << 10;
/// Chunks that are read ahead.
const CHUNKS_AHEAD: usize = 4;

/// Keys of a client's file that would change the result, and the options that stand for them.
const UNUSED_KEYS: [(&str, &str); 6] = [
    ("acks", "--acks"),
    ("compression.type", "--compression"),
    ("enable.idempotence", "--acks"),
    ("message.max.bytes", "--max-request-size"),
    ("partitioner.class", "--partitioner"),
    ("transactional.id", "--transactional-id"),
];

/// Produce one record per line of standard input
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  seq 5 | klamm produce words
  printf 'k1:one\\nk2:two\\n' | klamm produce words -k :
  klamm produce words --compression zstd --acks all < lines.txt
  klamm consume words --from-beginning -e -f json | klamm produce copy -f json --partitioner input
  klamm produce words --transactional-id import < lines.txt

Exits with status 0 only if every record was acknowledged, and the transaction, if any, was \
                        committed.")]
pub(super) struct Produce {
    #[command(flatten)]
    bootstrap: Bootstrap,
    /// Acknowledgements required for a write
    #[arg(long, default_value = "all", value_name = "ACKS")]
    acks: AcksArg,
    /// Compression codec
    #[arg(short = 'z', long, default_value = "none", value_name = "CODEC")]
    compression: CompressionArg,
    /// Partitioning strategy [default: built-in; a line of JSON keeps its partition if its key
    /// belongs there, and is refused otherwise]
    #[arg(long, value_name = "STRATEGY")]
    partitioner: Option<PartitionerArg>,
    /// Write to this partition instead of using the partitioner
    #[arg(short = 'p', long, value_name = "NUMBER", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Separator between key and value; `\t` is a tab. Without it, records have no key
    #[arg(short = 'k', long, value_name = "TEXT", value_parser = separator)]
    key_separator: Option<String>,
    /// Add a header to every record; may be repeated
    #[arg(short = 'H', long = "header", value_name = "KEY=VALUE", value_parser = header)]
    headers: Vec<Header>,
    /// Maximum request size in bytes, which limits a record [default: max.request.size in the -F
    /// file, or 1048576]
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(1..=1 << 30))]
    max_request_size: Option<u32>,
    /// Input format
    #[arg(short = 'f', long, default_value = "value", value_name = "FORMAT")]
    format: Format,
    /// What to do with the timestamps of JSON input
    #[arg(long, default_value = "check", value_name = "MODE")]
    timestamps: Timestamps,
    /// How long to wait for more records before sending a batch, in ms
    #[arg(long, default_value_t = 5, value_name = "MS")]
    linger: u64,
    /// Maximum batch size in bytes, before compression
    #[arg(long, default_value_t = 64 << 10, value_name = "BYTES")]
    batch_size: usize,
    /// Write all records in one transaction: commit at the end of the input, abort on an error or a
    /// signal
    #[arg(long, value_name = "ID", value_parser = super::ask::transactional_id)]
    transactional_id: Option<String>,
    /// How long the transaction may stay open before the broker aborts it, in ms
    #[arg(long, default_value_t = 60_000, value_name = "MS", requires = "transactional_id", value_parser = clap::value_parser!(u64).range(1..))]
    transaction_timeout: u64,
    /// Topic to write to; created if it does not exist and the broker allows it
    topic: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Each line is a value
    Value,
    /// Each line is an object as `klamm consume -f json` prints it, with key, value, headers and
    /// timestamp
    Json,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Timestamps {
    /// Keep them, but refuse those that are not in milliseconds, and copied records that the
    /// topic's retention would delete
    Check,
    /// Keep them, whatever they are
    Keep,
    /// Replace them with the current time
    Now,
}

/// Fails if a timestamp is a recent time only in another unit.
fn check_unit(Timestamp(number): Timestamp) -> Result<()> {
    let unit = match number {
        100_000_000..10_000_000_000 => "seconds",
        100_000_000_000_000.. => "microseconds or nanoseconds",
        _ => return Ok(()),
    };
    Err(anyhow!(
        "the timestamp {number} seems to be in {unit}, but must be in milliseconds; convert it, or \
         add `--timestamps keep`"
    ))
}

fn header(text: &str) -> Result<Header, &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok(Header { name: name.to_owned().into(), value: Some(value.to_owned().into()) })
}

fn separator(text: &str) -> Result<String, &'static str> {
    match text.as_bytes() {
        b"\\t" => Ok("\t".to_owned()),
        [] => Err("the separator is empty"),
        [b'\\', next, ..] if next.is_ascii_alphanumeric() => {
            Err("the only escape is \\t; pass the character itself, as with $'\\x01' in Bash")
        }
        _ => Ok(text.to_owned()),
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum AcksArg {
    /// All in-sync replicas, with idempotence
    All,
    /// The leader only
    #[value(name = "1")]
    Leader,
    /// No acknowledgement
    #[value(name = "0")]
    None,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum CompressionArg {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum PartitionerArg {
    /// Hash the key as Java's client does; spread records without a key evenly by bytes (KIP-794)
    BuiltIn,
    /// Hash the key; round-robin for records without a key
    KeyHash,
    /// Fill a batch for one partition, then switch; ignores the key
    UniformSticky,
    /// Round-robin; ignores the key
    RoundRobin,
    /// Hash the key as librdkafka does by default
    Crc32,
    /// Keep the `partition` of each line of JSON
    Input,
}

impl AcksArg {
    pub(super) fn acks(self) -> Acks {
        match self {
            Self::All => Acks::All,
            Self::Leader => Acks::Leader,
            Self::None => Acks::None,
        }
    }
}

impl CompressionArg {
    pub(super) fn codec(self) -> Compression {
        match self {
            Self::None => Compression::None,
            Self::Gzip => Compression::Gzip,
            Self::Snappy => Compression::Snappy,
            Self::Lz4 => Compression::Lz4,
            Self::Zstd => Compression::Zstd,
        }
    }
}

impl PartitionerArg {
    pub(super) fn partitioner(self) -> Partitioner {
        match self {
            Self::BuiltIn | Self::Input => Partitioner::BuiltIn,
            Self::Crc32 => Partitioner::Crc32,
            Self::KeyHash => Partitioner::KeyHash,
            Self::UniformSticky => Partitioner::UniformSticky,
            Self::RoundRobin => Partitioner::RoundRobin,
        }
    }
}

/// A random seed.
pub(super) fn seed() -> u64 {
    let mut seed = [0; 8];
    getrandom::fill(&mut seed).expect("the system gives random bytes");
    u64::from_le_bytes(seed)
}

/// A producer that the input can be written to.
trait Sender: Machine {
    /// Whether the rest of the input is skipped once a record has failed.
    const STOPS_AT_FAILURE: bool;

    fn send(record: NewRecord) -> Self::Command;
    /// How many more bytes fit the buffer.
    fn room(&self) -> usize;
    fn count(event: Self::Event, tally: &mut Tally);
}

impl Sender for Producer {
    const STOPS_AT_FAILURE: bool = false;

    fn send(record: NewRecord) -> Command {
        Command::Send(record)
    }

    fn room(&self) -> usize {
        self.room()
    }

    fn count(event: Event, tally: &mut Tally) {
        tally.take(event);
    }
}

/// What became of the records so far.
#[derive(Debug, Default)]
struct Tally {
    sent: u64,
    written: u64,
    failed: u64,
    first_failure: Option<String>,
}

impl Tally {
    fn settled(&self) -> u64 {
        self.written + self.failed
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Settled { records, outcome: Ok(_), .. } => self.written += records.len() as u64,
            Event::Settled { part, records, outcome: Err(failure) } => {
                self.fail(records.len(), &format!("{part}: {}", describe_rejection(failure.why)))
            }
            Event::Rejected { why, .. } => self.fail(1, &describe_rejection(why)),
            Event::Flushed { .. } => {}
        }
    }

    fn fail(&mut self, count: usize, why: &str) {
        self.failed += count as u64;
        self.first_failure.get_or_insert_with(|| why.to_owned());
    }
}

/// Why a record was rejected, and what may help.
pub(super) fn describe_rejection(why: Why) -> String {
    match why {
        Why::TimedOut => "delivery timed out; check the partition's leader with `klamm topic \
                          describe`"
            .to_owned(),
        Why::BufferFull => {
            "the producer buffer is full; send more slowly, or send smaller records".to_owned()
        }
        Why::TooLarge => "the record exceeds the maximum request size; raise it with \
                          `--max-request-size`"
            .to_owned(),
        Why::Refused(code) => super::ask::refusal("refused", code, None).to_string(),
        Why::Closed => {
            "the producer was closed before the record was sent; send it again".to_owned()
        }
    }
}

impl Produce {
    pub(super) fn run(mut self) -> Result<()> {
        if self.format == Format::Json && self.key_separator.is_some() {
            bail!("`--key-separator` cannot be used with `--format json`");
        }
        if self.partitioner == Some(PartitionerArg::Input)
            && (self.format != Format::Json || self.partition.is_some())
        {
            bail!(
                "`--partitioner input` requires `--format json`, and cannot be used with \
                 `--partition`"
            );
        }
        let admin = self.bootstrap.admin()?;
        let mut common = Common::new(admin.bootstrap().to_vec());
        common.client_id = "klamm-produce".to_owned();
        let of_file = self
            .bootstrap
            .properties(&UNUSED_KEYS)
            .get("max.request.size")
            .map(|size| size.parse::<u32>());
        let of_file = of_file.transpose().map_err(|_| {
            anyhow!("`max.request.size` in the client's file: expected a number of bytes")
        })?;
        let defaults = Config::new(common);
        self.max_request_size = self.max_request_size.or(of_file);
        let max_request_size =
            self.max_request_size.map_or(defaults.max_request_size, |size| size as usize);
        let config = Config {
            max_request_size,
            buffer_memory: defaults.buffer_memory.max(max_request_size.saturating_mul(2)),
            acks: self.acks.acks(),
            idempotent: matches!(self.acks, AcksArg::All),
            linger: Duration::from_millis(self.linger),
            batch_size: self.batch_size,
            compression: self.compression.codec(),
            partitioner: self.partitioner.unwrap_or(PartitionerArg::BuiltIn).partitioner(),
            ..defaults
        };
        let Some(id) = &self.transactional_id else { return run(self.produce(admin, config)) };
        if !config.idempotent {
            bail!("`--transactional-id` requires `--acks all`");
        }
        let mut config = transactional::Config::new(config, id);
        config.transaction_timeout = Duration::from_millis(self.transaction_timeout);
        run(self.produce_in_transaction(admin, config))
    }

    /// Sends the lines of the input. Some may still be in flight afterwards.
    async fn feed<S: Sender>(
        &self,
        admin: &mut Admin,
        client: &mut Client<S>,
        tally: &mut Tally,
    ) -> Result<()> {
        super::leader_watch::spawn(admin, vec![self.topic.clone()], self.partition);
        let mut input = read_stdin();
        let topic: Arc<str> = self.topic.as_str().into();
        let mut lines = Lines::new(self.max_request_size.unwrap_or(1 << 20) as usize);
        let (mut open, mut destination) = (true, None);
        while open && !(S::STOPS_AT_FAILURE && tally.first_failure.is_some()) {
            tokio::select! {
                biased;
                chunk = input.recv() => match chunk {
                    Some(chunk) => lines.push(&chunk?)?,
                    None => open = false,
                },
                () = client.turn() => {}
            }
            let (mut inputs, invalid) = self.parse(&mut lines, !open);
            // A mistake in the options shows in the first lines, so all that are at hand are
            // checked before one is sent.
            self.check(admin, &mut destination, &mut inputs).await?;
            let record = |(line, Input { payload, timestamp, partition, .. })| {
                let partition = partition.or(self.partition.map(PartitionIndex));
                NewRecord {
                    token: Token(line),
                    topic: topic.clone(),
                    partition,
                    timestamp,
                    payload,
                }
            };
            self.send(admin, client, tally, inputs.into_iter().map(record)).await?;
            invalid?;
            take_events(client, tally);
        }
        Ok(())
    }

    /// Sends the records as the producer has room for them.
    async fn send<S: Sender>(
        &self,
        admin: &mut Admin,
        client: &mut Client<S>,
        tally: &mut Tally,
        mut records: impl Iterator<Item = NewRecord>,
    ) -> Result<()> {
        let mut next = records.next();
        while let Some(record) = next.take() {
            while !fits(client.machine(), &record) && tally.settled() < tally.sent {
                S::count(client.event().await, tally);
            }
            client.tell(S::send(record));
            tally.sent += 1;
            // Until the topic's leaders are known, the machine looks at all records again with
            // each new one.
            while tally.settled() == 0 {
                match tokio::time::timeout(REACH_TIMEOUT, client.event()).await {
                    Ok(event) => S::count(event, tally),
                    Err(_) => self.check_existence(admin).await?,
                }
            }
            client.tell_each(|producer| {
                next = records.next();
                let record = next.take_if(|record| fits(producer, record))?;
                tally.sent += 1;
                Some(S::send(record))
            });
        }
        Ok(())
    }

    /// Fails if the topic or the partition does not exist. The producer would wait for it until its
    /// delivery timeout.
    async fn check_existence(&self, admin: &mut Admin) -> Result<()> {
        let name = &self.topic;
        // The producer retries if a broker is unreachable.
        for topic in admin
            .metadata(Some(std::slice::from_ref(name)))
            .await
            .map(|metadata| metadata.topics)
            .unwrap_or_default()
        {
            if topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION {
                accept(&format!("cannot produce to `{name}`"), topic.error_code, None)?;
            }
            let is_missing =
                |number: &i32| topic.partitions.iter().all(|it| it.partition_index.0 != *number);
            if let Some(number) =
                self.partition.filter(|number| topic.error_code.is_none() && is_missing(number))
            {
                bail!(
                    "`{name}` has no partition {number}; run `klamm topic describe {name}` to see \
                     its partitions"
                );
            }
        }
        Ok(())
    }

    async fn produce(self, mut admin: Admin, config: Config) -> Result<()> {
        super::ask::check_connection(&mut admin).await?;
        let mut client = Client::with_connector(
            Producer::new(config, seed()),
            Clock::new(),
            "klamm-produce",
            admin.connector().clone(),
        );
        let mut tally = Tally::default();
        let fed = self.feed(&mut admin, &mut client, &mut tally).await;
        if tally.settled() == 0 && fed.is_err() {
            return fed;
        }
        client.tell(Command::Flush { token: Token(u64::MAX) });
        while tally.settled() < tally.sent {
            let event = client.event().await;
            tally.take(event);
        }
        fed.map_err(|why| anyhow!("{why:#}; {} record(s) before it were written", tally.written))?;
        match tally.first_failure {
            None => {
                eprintln!("wrote {} record(s) to {}", tally.written, self.topic);
                Ok(())
            }
            Some(why) => Err(anyhow!(
                "{} of {} record(s) were not acknowledged; first error: {why}",
                tally.failed,
                tally.sent
            )),
        }
    }

    /// The complete lines with their numbers, up to an invalid one.
    fn parse(&self, lines: &mut Lines, has_ended: bool) -> (Vec<(u64, Input)>, Result<()>) {
        let mut inputs = Vec::new();
        while let Some((number, line)) = lines.next(has_ended) {
            if self.format == Format::Json && line.trim_ascii().is_empty() {
                continue;
            }
            match self.input(line) {
                Ok(input) => inputs.push((number, input)),
                Err(why) => return (inputs, Err(anyhow!("line {number}: {why:#}"))),
            }
        }
        (inputs, Ok(()))
    }

    fn input(&self, line: Bytes) -> Result<Input> {
        let split = self
            .key_separator
            .as_ref()
            .and_then(|between| Some((memmem::find(&line, between.as_bytes())?, between.len())));
        let plain = |key, value| Input {
            payload: Payload { key, value: Some(value), headers: Vec::new() },
            ..Input::default()
        };
        let mut input = match (self.format, split) {
            (Format::Json, _) => record_json::read(&line)?,
            (Format::Value, Some((at, width))) => {
                plain(Some(line.slice(..at)), line.slice(at + width..))
            }
            (Format::Value, None) => plain(None, line),
        };
        input.payload.headers.extend(self.headers.iter().cloned());
        match self.timestamps {
            Timestamps::Check => {
                input.timestamp.filter(|_| !input.is_copy).map_or(Ok(()), check_unit)?
            }
            Timestamps::Keep => {}
            Timestamps::Now => input.timestamp = None,
        }
        if self.partitioner == Some(PartitionerArg::Input) && input.partition.is_none() {
            bail!("`partition` is missing, but `--partitioner input` needs it");
        }
        Ok(input)
    }

    /// Describes the topic once a line names a partition or a time.
    async fn check(
        &self,
        admin: &mut Admin,
        destination: &mut Option<Destination>,
        inputs: &mut [(u64, Input)],
    ) -> Result<()> {
        for (number, input) in inputs
            .iter_mut()
            .filter(|(_, input)| input.partition.is_some() || input.timestamp.is_some())
        {
            let destination = match destination {
                Some(destination) => destination,
                None => destination.insert(Destination::describe(admin, &self.topic).await?),
            };
            destination.check(self, input).with_context(|| format!("line {number}"))?;
        }
        Ok(())
    }
}

fn fits(producer: &impl Sender, record: &NewRecord) -> bool {
    HEADER_BYTES + record.payload.bytes_max() <= producer.room()
}

fn take_events<S: Sender>(client: &mut Client<S>, tally: &mut Tally) {
    while let Some(event) = client.take_event() {
        S::count(event, tally);
    }
}

/// Reads on a thread of its own, since a terminal or pipe may block for ever.
fn read_stdin() -> mpsc::Receiver<Result<Bytes>> {
    let (chunks, input) = mpsc::channel(CHUNKS_AHEAD);
    std::thread::spawn(move || {
        let mut stdin = std::io::stdin().lock();
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let chunk = match stdin.read(&mut buffer) {
                Ok(0) => return,
                Ok(n) => Ok(Bytes::copy_from_slice(&buffer[..n])),
                Err(e) => Err(anyhow!("cannot read standard input: {e}")),
            };
            if chunks.blocking_send(chunk).is_err() {
                return;
            }
        }
    });
    input
}
