//! `klamm produce`: one record for each line of standard input.

mod transaction;

use super::Failure;
use super::ask::{Bootstrap, REACH_TIMEOUT, accept, run};
use super::record_json;
use crate::client::admin::Admin;
use crate::client::driver::{Client, Machine};
use crate::clock::Clock;
use bytes::{Buf as _, Bytes, BytesMut};
use clap::{Args, ValueEnum};
use klamm_core::client::io::Common;
use klamm_core::client::producer::{Acks, Command, Config, Event, NewRecord, Partitioner, Producer, Token, Why, transactional};
use klamm_core::error::ErrorCode;
use klamm_core::id::PartitionIndex;
use klamm_core::wire::batch::Compression;
use klamm_core::wire::record::{Header, Payload};
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How much of the input is read at once.
const CHUNK_BYTES: usize = 256 << 10;
/// Chunks that are read ahead.
const CHUNKS_AHEAD: usize = 4;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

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
  klamm consume words --from-beginning -e -f json | klamm produce copy -f json
  klamm produce words --transactional-id import < lines.txt

Exits with status 0 only if every record was acknowledged, and the transaction, if any, was committed.")]
pub(super) struct Produce {
    #[command(flatten)]
    bootstrap: Bootstrap,
    /// Acknowledgements required for a write
    #[arg(long, default_value = "all", value_name = "ACKS")]
    acks: AcksArg,
    /// Compression codec
    #[arg(short = 'z', long, default_value = "none", value_name = "CODEC")]
    compression: CompressionArg,
    /// Partitioning strategy
    #[arg(long, default_value = "built-in", value_name = "STRATEGY")]
    partitioner: PartitionerArg,
    /// Write to this partition instead of using the partitioner
    #[arg(short = 'p', long, value_name = "NUMBER")]
    partition: Option<i32>,
    /// Separator between key and value; `\t` is a tab. Without it, records have no key
    #[arg(short = 'k', long, value_name = "TEXT", value_parser = separator)]
    key_separator: Option<String>,
    /// Add a header to every record; may be repeated
    #[arg(short = 'H', long = "header", value_name = "KEY=VALUE", value_parser = header)]
    headers: Vec<Header>,
    /// Maximum request size in bytes, which limits a record [default: max.request.size in the -F file, or 1048576]
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(1..=1 << 30))]
    max_request_size: Option<u32>,
    /// Input format
    #[arg(short = 'f', long, default_value = "value", value_name = "FORMAT")]
    format: Format,
    /// How long to wait for more records before sending a batch, in ms
    #[arg(long, default_value_t = 5, value_name = "MS")]
    linger: u64,
    /// Maximum batch size in bytes, before compression
    #[arg(long, default_value_t = 64 << 10, value_name = "BYTES")]
    batch_size: usize,
    /// Write all records in one transaction: commit at the end of the input, abort on an error or a signal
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
    /// Each line is an object as `klamm consume -f json` prints it, with key, value, headers and timestamp
    Json,
}

fn header(text: &str) -> Result<Header, &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok(Header { name: name.to_owned().into(), value: Some(value.to_owned().into()) })
}

fn separator(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(if text == "\\t" { "\t" } else { text }.to_owned())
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

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum PartitionerArg {
    /// Hash the key; spread records without a key evenly by bytes (KIP-794)
    BuiltIn,
    /// Hash the key; round-robin for records without a key
    KeyHash,
    /// Fill a batch for one partition, then switch; ignores the key
    UniformSticky,
    /// Round-robin; ignores the key
    RoundRobin,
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
            Self::BuiltIn => Partitioner::BuiltIn,
            Self::KeyHash => Partitioner::KeyHash,
            Self::UniformSticky => Partitioner::UniformSticky,
            Self::RoundRobin => Partitioner::RoundRobin,
        }
    }
}

/// A seed that nobody else has.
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
            Event::Settled { part, records, outcome: Err(failure) } => self.fail(records.len(), &format!("{part}: {}", words(failure.why))),
            Event::Rejected { why, .. } => self.fail(1, &words(why)),
            Event::Flushed { .. } => {}
        }
    }

    fn fail(&mut self, count: usize, why: &str) {
        self.failed += count as u64;
        self.first_failure.get_or_insert_with(|| why.to_owned());
    }
}

/// Why a record was given up, and what may help.
pub(super) fn words(why: Why) -> String {
    match why {
        Why::TimedOut => "delivery timed out; check the partition's leader with `klamm topic describe`".to_owned(),
        Why::BufferFull => "the producer buffer is full; send more slowly, or send smaller records".to_owned(),
        Why::TooLarge => "the record exceeds the maximum request size; raise it with `--max-request-size`".to_owned(),
        Why::Refused(code) => super::ask::refusal("refused", code, None),
        Why::Closed => "the producer was closed before the record was sent; send it again".to_owned(),
    }
}

impl Produce {
    pub(super) fn run(self) -> Result<(), Failure> {
        if self.format == Format::Json && self.key_separator.is_some() {
            return Err(vec!["`--key-separator` cannot be used with `--format json`".to_owned()]);
        }
        let admin = self.bootstrap.admin()?;
        let mut common = Common::new(admin.bootstrap().to_vec());
        common.client_id = "klamm-produce".to_owned();
        let of_file = self.bootstrap.properties(&UNUSED_KEYS).get("max.request.size").map(|size| size.parse::<u32>());
        let of_file =
            of_file.transpose().map_err(|_| vec!["`max.request.size` in the client's file: expected a number of bytes".to_owned()])?;
        let defaults = Config::new(common);
        let max_request_size = self.max_request_size.or(of_file).map_or(defaults.max_request_size, |size| size as usize);
        let config = Config {
            max_request_size,
            buffer_memory: defaults.buffer_memory.max(max_request_size.saturating_mul(2)),
            acks: self.acks.acks(),
            idempotent: matches!(self.acks, AcksArg::All),
            linger: Duration::from_millis(self.linger),
            batch_size: self.batch_size,
            compression: self.compression.codec(),
            partitioner: self.partitioner.partitioner(),
            ..defaults
        };
        let Some(id) = &self.transactional_id else { return run(self.produce(admin, config)) };
        if !config.idempotent {
            return Err(vec!["`--transactional-id` requires `--acks all`".to_owned()]);
        }
        let mut config = transactional::Config::new(config, id);
        config.transaction_timeout = Duration::from_millis(self.transaction_timeout);
        run(self.produce_in_transaction(admin, config))
    }

    /// Sends the lines of the input. Some may still be in flight afterwards.
    async fn feed<S: Sender>(&self, admin: &mut Admin, client: &mut Client<S>, tally: &mut Tally) -> Result<(), String> {
        super::leader_watch::spawn(admin, vec![self.topic.clone()], self.partition);
        let mut input = read_stdin();
        let topic: Arc<str> = self.topic.as_str().into();
        let mut rest = BytesMut::new();
        let (mut open, mut number) = (true, 0_u64);
        while open && !(S::STOPS_AT_FAILURE && tally.first_failure.is_some()) {
            tokio::select! {
                biased;
                chunk = input.recv() => match chunk {
                    Some(chunk) => rest.extend_from_slice(&chunk?),
                    None => open = false,
                },
                () = client.turn() => {}
            }
            while let Some(mut line) = next_line(&mut rest, !open) {
                number += 1;
                if number == 1 && line.starts_with(BYTE_ORDER_MARK) {
                    line.advance(BYTE_ORDER_MARK.len());
                }
                if self.format == Format::Json && line.trim_ascii().is_empty() {
                    continue;
                }
                let record = self.record(&topic, Token(tally.sent), line).map_err(|why| format!("line {number}: {why}"))?;
                send(client, tally, record).await;
                tally.sent += 1;
                // Until the topic's leaders are known, the machine looks at all records again with each new one.
                while tally.settled() == 0 {
                    match tokio::time::timeout(REACH_TIMEOUT, client.event()).await {
                        Ok(event) => S::count(event, tally),
                        Err(_) => self.check_destination(admin).await?,
                    }
                }
            }
            take_events(client, tally);
        }
        Ok(())
    }

    /// Fails if the topic or the partition does not exist. The producer would wait for it until its delivery timeout.
    async fn check_destination(&self, admin: &mut Admin) -> Result<(), String> {
        let name = &self.topic;
        // The producer retries if a broker is unreachable.
        for topic in admin.metadata(Some(std::slice::from_ref(name))).await.map(|metadata| metadata.topics).unwrap_or_default() {
            if topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION {
                accept(&format!("cannot produce to `{name}`"), topic.error_code, None)?;
            }
            let is_missing = |number: &i32| topic.partitions.iter().all(|it| it.partition_index.0 != *number);
            if let Some(number) = self.partition.filter(|number| topic.error_code.is_none() && is_missing(number)) {
                return Err(format!("`{name}` has no partition {number}; run `klamm topic describe {name}` to see its partitions"));
            }
        }
        Ok(())
    }

    async fn produce(self, mut admin: Admin, config: Config) -> Result<(), String> {
        super::ask::check_connection(&mut admin).await?;
        let mut client = Client::with_connector(Producer::new(config, seed()), Clock::new(), "klamm-produce", admin.connector().clone());
        let mut tally = Tally::default();
        let fed = self.feed(&mut admin, &mut client, &mut tally).await;
        if tally.settled() == 0 {
            fed.clone()?;
        }
        client.tell(Command::Flush { token: Token(u64::MAX) });
        while tally.settled() < tally.sent {
            let event = client.event().await;
            tally.take(event);
        }
        fed.map_err(|why| format!("{why}; {} record(s) before it were written", tally.written))?;
        match tally.first_failure {
            None => {
                eprintln!("wrote {} record(s) to {}", tally.written, self.topic);
                Ok(())
            }
            Some(why) => Err(format!("{} of {} record(s) were not acknowledged; first error: {why}", tally.failed, tally.sent)),
        }
    }

    fn record(&self, topic: &Arc<str>, token: Token, line: Bytes) -> Result<NewRecord, String> {
        let split = self.key_separator.as_ref().and_then(|between| Some((find(&line, between.as_bytes())?, between.len())));
        let (mut payload, timestamp) = match (self.format, split) {
            (Format::Json, _) => record_json::read(&line)?,
            (Format::Value, Some((at, width))) => {
                (Payload { key: Some(line.slice(..at)), value: Some(line.slice(at + width..)), headers: Vec::new() }, None)
            }
            (Format::Value, None) => (Payload { value: Some(line), ..Payload::default() }, None),
        };
        payload.headers.extend(self.headers.iter().cloned());
        Ok(NewRecord { token, topic: topic.clone(), partition: self.partition.map(PartitionIndex), timestamp, payload })
    }
}

/// Waits for room, then sends.
async fn send<S: Sender>(client: &mut Client<S>, tally: &mut Tally, record: NewRecord) {
    // What a record takes beside its bytes is less than this.
    const OVERHEAD: usize = 128;
    let Payload { key, value, headers } = &record.payload;
    let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let size = len(key) + len(value) + OVERHEAD + headers.iter().map(|it| it.name.len() + len(&it.value) + OVERHEAD).sum::<usize>();
    while client.machine().room() < size && tally.settled() < tally.sent {
        S::count(client.event().await, tally);
    }
    client.tell(S::send(record));
}

fn take_events<S: Sender>(client: &mut Client<S>, tally: &mut Tally) {
    while let Some(event) = client.take_event() {
        S::count(event, tally);
    }
}

/// The next line without its end. What stands behind the last line break is a line once the input has ended.
fn next_line(rest: &mut BytesMut, ended: bool) -> Option<Bytes> {
    if let Some(at) = rest.iter().position(|b| *b == b'\n') {
        let line = rest.split_to(at + 1).freeze();
        let line = line.slice(..if line.ends_with(b"\r\n") { at - 1 } else { at });
        return Some(line);
    }
    (ended && !rest.is_empty()).then(|| rest.split().freeze())
}

fn find(line: &[u8], between: &[u8]) -> Option<usize> {
    line.windows(between.len().max(1)).position(|window| window == between)
}

/// Reads on a thread of its own, since a terminal or pipe may block for ever.
fn read_stdin() -> mpsc::Receiver<Result<Bytes, String>> {
    let (chunks, input) = mpsc::channel(CHUNKS_AHEAD);
    std::thread::spawn(move || {
        let mut stdin = std::io::stdin().lock();
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let chunk = match stdin.read(&mut buffer) {
                Ok(0) => return,
                Ok(n) => Ok(Bytes::copy_from_slice(&buffer[..n])),
                Err(e) => Err(format!("cannot read standard input: {e}")),
            };
            if chunks.blocking_send(chunk).is_err() {
                return;
            }
        }
    });
    input
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_cut_at_line_breaks_and_at_the_end() {
        let mut rest = BytesMut::from("one\r\n\ntwo");
        assert_eq!(next_line(&mut rest, false).as_deref(), Some(&b"one"[..]));
        assert_eq!(next_line(&mut rest, false).as_deref(), Some(&b""[..]));
        assert_eq!(next_line(&mut rest, false), None);
        assert_eq!(next_line(&mut rest, true).as_deref(), Some(&b"two"[..]));
        assert_eq!(next_line(&mut rest, true), None);
    }
}
