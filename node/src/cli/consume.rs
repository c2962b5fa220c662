//! `klamm consume`: prints records.

mod print;
mod share;

use super::ask::{Bootstrap, REACH_TIMEOUT, run};
use super::offsets;
use super::position::{self, Position};
use super::produce::seed;
use super::signals::StopSignals;
use crate::brokers::Connected;
use anyhow::{Result, anyhow, bail};
use clap::{Args, ValueEnum};
use klamm_client::admin::offsets::{clamp, settle};
use klamm_client::consumer::{
    Command, Config, Consumer, Event, GroupConfig, Isolation, Protocol, Reset, Target,
};
use klamm_client::io::Common;
use klamm_net::client::admin::Admin;
use klamm_net::client::driver::{Client, Machine};
use klamm_protocol::assign::Assignor;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Offset;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::record::Record;
use klamm_sys::clock::Clock;
use print::{PipeClosed, Printer, Shape};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Records taken at once.
const RECORDS_AT_ONCE: usize = 2000;
/// How long `--exit-at-end` waits for a transaction that holds back records.
const TRANSACTION_WAIT: Duration = Duration::from_secs(10);
/// Keys of a client's file that would change the result, and the options that stand for them.
const UNUSED_KEYS: [(&str, &str); 5] = [
    ("auto.offset.reset", "--from-beginning"),
    ("enable.auto.commit", "--group, which always commits"),
    ("group.id", "--group"),
    ("group.instance.id", "--instance"),
    ("group.protocol", "--protocol"),
];

/// Runs `print` on another thread, and the client meanwhile: the output may be slow, and the group
/// needs heartbeats.
async fn drive_while<M: Machine>(
    client: &mut Client<M>,
    print: impl FnOnce() -> Result<Printer> + Send + 'static,
) -> Result<Printer> {
    let mut printing = tokio::task::spawn_blocking(print);
    loop {
        tokio::select! {
            biased;
            printed = &mut printing => return printed.unwrap_or_else(|e| Err(anyhow!("the output thread failed: {e}"))),
            () = client.turn() => {}
        }
    }
}

/// Prints at most `left` of these records.
async fn print(
    client: &mut Client<Consumer>,
    mut printer: Printer,
    records: Vec<(TopicPartition, Vec<Record>)>,
    left: u64,
) -> Result<Printer> {
    let firsts: Vec<_> = records
        .iter()
        .filter_map(|(part, records)| Some((part.clone(), records.first()?.offset)))
        .collect();
    let printing = drive_while(client, move || {
        let all = records
            .iter()
            .flat_map(|(part, records)| records.iter().map(move |record| (part, record)));
        for (part, record) in all.take(usize::try_from(left).unwrap_or(usize::MAX)) {
            printer.print(part, record)?;
        }
        printer.flush().map(|()| printer)
    });
    let printed = printing.await;
    // Records that may not have been printed must not be committed.
    printed.inspect_err(|_| {
        for (part, first) in firsts {
            client.tell(Command::Seek { part, to: Target::Offset(first) });
        }
    })
}

/// Print the records of topics
#[derive(Debug, Args)]
#[command(after_help = format!("\
Examples:
  klamm consume words                                  print new records as they arrive
  klamm consume words --from-beginning -e              print all existing records, then exit
  klamm consume words --group readers                  join a group and resume from its committed offsets
  klamm consume words --group new --protocol consumer  the same with the KIP-848 protocol
  klamm consume jobs --group workers --protocol share  take records from a queue, and accept each
  klamm consume words --from 2026-11-23T08:00:00Z -f json
  klamm consume words --from-beginning -f '%p:%o %k=%v\\n'

{}", position::HELP))]
pub(super) struct Consume {
    #[command(flatten)]
    bootstrap: Bootstrap,
    /// Start at the earliest offset; with a group, only for partitions without a committed offset
    #[arg(long)]
    from_beginning: bool,
    /// Start at this position
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, value_parser = position::parse, conflicts_with_all = ["from_beginning", "group"])]
    from: Option<Position>,
    /// Consume only this partition
    #[arg(short = 'p', long, value_name = "NUMBER", conflicts_with = "group")]
    partition: Option<i32>,
    /// Join this consumer group and commit offsets
    #[arg(short = 'g', long, value_name = "NAME")]
    group: Option<String>,
    /// Group protocol: classic (client-side assignment), consumer (server-side assignment, KIP-848)
    /// or share (a queue, KIP-932)
    #[arg(long, default_value = "classic", value_name = "PROTOCOL", requires = "group")]
    protocol: ProtocolArg,
    /// Partition assignor for the classic protocol [default: range]
    #[arg(long, value_name = "STRATEGY", requires = "group")]
    assignor: Option<AssignorArg>,
    /// Group instance id for static membership: the member keeps its partitions across a restart
    /// (KIP-345)
    #[arg(long, value_name = "NAME", requires = "group")]
    instance: Option<String>,
    /// Skip aborted records, which is the default, and let --exit-at-end stop at the first open
    /// transaction
    #[arg(long)]
    read_committed: bool,
    /// Also print the records of open and aborted transactions
    #[arg(long, conflicts_with = "read_committed")]
    read_uncommitted: bool,
    /// Output format: value, json, or a pattern with %t topic, %p partition, %o offset, %T
    /// timestamp in ms, %k key, %h headers, %v or %s value, %%, \n, \r, \t and \\
    #[arg(short = 'f', long, default_value = "value", value_name = "FORMAT", value_parser = Shape::parse)]
    format: Shape,
    /// Exit on reaching the end of every partition. Fails if an open transaction holds back records
    /// for 10 s
    #[arg(short = 'e', long)]
    exit_at_end: bool,
    /// Exit after this many records
    #[arg(short = 'n', long, value_name = "COUNT")]
    count: Option<u64>,
    /// Topics to consume
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ProtocolArg {
    Classic,
    Consumer,
    Share,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum AssignorArg {
    Range,
    RoundRobin,
    Sticky,
    CooperativeSticky,
}

impl AssignorArg {
    fn assignor(self) -> Assignor {
        match self {
            Self::Range => Assignor::Range,
            Self::RoundRobin => Assignor::RoundRobin,
            Self::Sticky => Assignor::Sticky,
            Self::CooperativeSticky => Assignor::CooperativeSticky,
        }
    }
}

impl Consume {
    pub(super) fn run(mut self) -> Result<()> {
        if self.assignor.is_some() && !matches!(self.protocol, ProtocolArg::Classic) {
            bail!(
                "`--assignor` requires `--protocol classic`; with the others, the broker assigns \
                 the partitions"
            );
        }
        let shape = self.format.clone();
        let admin = self.bootstrap.admin()?;
        match self
            .bootstrap
            .properties(&UNUSED_KEYS)
            .get("isolation.level")
            .map(str::to_lowercase)
            .as_deref()
        {
            Some("read_committed") => self.read_committed = !self.read_uncommitted,
            Some("read_uncommitted") if !matches!(self.protocol, ProtocolArg::Share) => {
                self.read_uncommitted = !self.read_committed
            }
            Some("read_uncommitted") | None => {}
            Some(_) => bail!(
                "`isolation.level` in the client's file: expected read_committed or \
                 read_uncommitted"
            ),
        }
        let mut common = Common::new(admin.bootstrap().to_vec());
        common.client_id = "klamm-consume".to_owned();
        let protocol = match self.protocol {
            ProtocolArg::Classic => Protocol::Classic,
            ProtocolArg::Consumer => Protocol::Consumer { assignor: None },
            ProtocolArg::Share => {
                return run(self.consume_shared(admin, common, Printer::new(shape)));
            }
        };
        let assignors = vec![self.assignor.unwrap_or(AssignorArg::Range).assignor()];
        let instance = self.instance.clone();
        let group = self.group.as_ref().map(|name| GroupConfig {
            protocol,
            instance,
            assignors,
            ..GroupConfig::new(name.clone())
        });
        let config = Config {
            group,
            reset: if self.from_beginning { Reset::Earliest } else { Reset::Latest },
            isolation: if self.read_uncommitted {
                Isolation::ReadUncommitted
            } else {
                Isolation::ReadCommitted
            },
            ..Config::new(common)
        };
        run(self.consume(admin, config, Printer::new(shape)))
    }

    async fn consume(self, mut admin: Admin, config: Config, printer: Printer) -> Result<()> {
        super::ask::check_connection(&mut admin).await?;
        let mut client = Client::with_connector(
            Consumer::new(config, seed()),
            Clock::new(),
            "klamm-consume",
            admin.connector().clone(),
        );
        self.begin(&mut admin, &mut client).await?;
        super::leader_watch::spawn(&admin, self.topics.clone(), self.partition);
        let mut signals = StopSignals::listen()?;
        let outcome = self.read(&mut admin, &mut client, printer, &mut signals).await;
        // Leaving the group lets its other members take over at once.
        client.tell(Command::Close);
        tokio::select! {
            biased;
            () = async { while !matches!(client.event().await, Event::Closed) {} } => {}
            signal = signals.next() => bail!("received {signal} while closing; the last offsets may not be committed"),
            () = tokio::time::sleep(REACH_TIMEOUT), if outcome.is_err() => {}
        }
        outcome.or_else(|why| if why.is::<PipeClosed>() { Ok(()) } else { Err(why) })
    }

    async fn read(
        &self,
        admin: &mut Admin,
        client: &mut Client<Consumer>,
        mut printer: Printer,
        signals: &mut StopSignals,
    ) -> Result<()> {
        self.poll(client, &printer);
        let mut end = End::default();
        loop {
            let event = client.take_event();
            let is_idle = event.is_none();
            if let Some(event) = event {
                printer = self.take(client, printer, event).await?;
            }
            // What was handed on counts as read: all of it is printed before it is asked whether
            // the end is reached.
            if is_idle
                && (self.left(&printer) == 0 || self.is_at_end(admin, client, &mut end).await?)
            {
                break;
            }
            self.follow_growth(client);
            tokio::select! {
                biased;
                _ = signals.next() => break,
                () = client.turn(), if is_idle => {}
                () = std::future::ready(()), if !is_idle => {}
            }
        }
        // What was handed on is committed with the end: so it is printed, and no more is asked for.
        while let Some(event) = client.take_event() {
            if let Event::Records { records } = event {
                let left = self.left(&printer);
                printer = print(client, printer, records, left).await?;
            }
        }
        Ok(())
    }

    /// Checks the topics, and returns the partitions to read without a group.
    async fn partitions(&self, admin: &mut Admin) -> Result<BTreeSet<TopicPartition>> {
        let mut parts = BTreeSet::new();
        for topic in admin.metadata(Some(&self.topics)).await?.topics {
            let (name, error) = (topic.name.unwrap_or_default(), topic.error_code);
            let is_missing = error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
            // A group may wait for a topic that does not exist yet.
            if self.group.is_some()
                && (error.is_none() || error.is_retriable())
                && !(is_missing && self.exit_at_end)
            {
                if is_missing {
                    eprintln!("klamm: warning: `{name}` does not exist; waiting for it");
                }
                continue;
            }
            super::ask::accept(&format!("cannot consume `{name}`"), error, None)?;
            let mut wanted = topic
                .partitions
                .iter()
                .map(|p| p.partition_index.0)
                .filter(|p| self.partition.is_none_or(|only| only == *p))
                .peekable();
            if wanted.peek().is_none() {
                let partition = self.partition.unwrap_or(0);
                bail!(
                    "`{name}` has no partition {partition}; run `klamm topic describe {name}` to \
                     see its partitions"
                );
            }
            parts.extend(wanted.map(|p| TopicPartition::new(name.as_str(), p)));
        }
        Ok(parts)
    }

    /// Says what to read.
    async fn begin(&self, admin: &mut Admin, client: &mut Client<Consumer>) -> Result<()> {
        let parts = self.partitions(admin).await?;
        if self.group.is_some() {
            client.tell(Command::Subscribe {
                topics: self.topics.iter().map(|topic| topic.as_str().into()).collect(),
            });
            return Ok(());
        }
        client.tell(Command::Assign { parts: parts.clone() });
        let Some(from) = self.from else { return Ok(()) };
        let parts = Vec::from_iter(parts);
        let to = match from {
            Position::Time(time) => Target::At(time),
            Position::Offset(_)
            | Position::Relative(..)
            | Position::Forward(_)
            | Position::Backward(_)
            | Position::Millis(_) => {
                match (offsets::bounds(admin, &parts).await, from) {
                    (Ok(bounds), _) => {
                        let from = settle::<Connected<'_>>(from, &bounds.1)?;
                        let mut starts = offsets::resolve(admin, &bounds, from).await?;
                        clamp::<Connected<'_>>(&mut starts, &bounds);
                        for (part, offset) in starts {
                            client.tell(Command::Seek { part, to: Target::Offset(offset) });
                        }
                        return Ok(());
                    }
                    // The consumer can wait for a partition that has no leader.
                    (Err(why), Position::Offset(offset)) => {
                        eprintln!(
                            "klamm: warning: cannot check that offset {offset} is in the log: \
                             {why:#}"
                        );
                        Target::Offset(offset)
                    }
                    (Err(why), _) => return Err(why),
                }
            }
        };
        parts.into_iter().for_each(|part| client.tell(Command::Seek { part, to }));
        Ok(())
    }

    /// How many records are still to be printed.
    fn left(&self, printer: &Printer) -> u64 {
        self.count.map_or(u64::MAX, |count| count.saturating_sub(printer.printed()))
    }

    /// Asks for no more than is printed: what was handed on counts as read, and is committed.
    fn poll(&self, client: &mut Client<Consumer>, printer: &Printer) {
        let max_records =
            usize::try_from(self.left(printer)).unwrap_or(usize::MAX).min(RECORDS_AT_ONCE);
        if max_records > 0 {
            client.tell(Command::Poll { max_records });
        }
    }

    /// Partitions that are added while it reads are read from their beginning.
    fn follow_growth(&self, client: &mut Client<Consumer>) {
        if self.group.is_some() || self.partition.is_some() {
            return;
        }
        let machine = client.machine();
        let topics: BTreeSet<&str> = self.topics.iter().map(String::as_str).collect();
        let counts = topics
            .iter()
            .copied()
            .map(|topic| (topic, machine.partitions(&topic.into()).unwrap_or(0)));
        if counts.clone().map(|(_, count)| count).sum::<usize>() > machine.positions().count() {
            let known: BTreeSet<TopicPartition> =
                machine.positions().map(|(part, _)| part.clone()).collect();
            let all = counts.flat_map(|(topic, count)| {
                (0..).take(count).map(move |partition| TopicPartition::new(topic, partition))
            });
            let added: Vec<TopicPartition> = all.filter(|part| !known.contains(part)).collect();
            client.tell(Command::Assign {
                parts: known.into_iter().chain(added.iter().cloned()).collect(),
            });
            added
                .into_iter()
                .for_each(|part| client.tell(Command::Seek { part, to: Target::Earliest }));
        }
    }

    async fn take(
        &self,
        client: &mut Client<Consumer>,
        mut printer: Printer,
        event: Event,
    ) -> Result<Printer> {
        match event {
            Event::Records { records } => {
                let left = self.left(&printer);
                printer = print(client, printer, records, left).await?;
                self.poll(client, &printer);
            }
            Event::Refused { error: error @ ErrorCode::TOPIC_AUTHORIZATION_FAILED } => {
                return Err(super::ask::refusal("cannot consume", error, None));
            }
            Event::Refused { error } => {
                return Err(super::ask::refusal("cannot join the consumer group", error, None));
            }
            // It was fetched ahead of the last record that is asked for.
            Event::Corrupt { .. } if self.left(&printer) == 0 => {}
            Event::Corrupt { part, at } => {
                let advice = "try again. If it stays so, see `klamm cluster health` and docs/guide/recover.md";
                bail!("{part}: the record batch at offset {at} is invalid or lost; {advice}");
            }
            Event::NoPosition { .. }
            | Event::Assigned { .. }
            | Event::Revoked { .. }
            | Event::Lost { .. }
            | Event::Committed { .. }
            | Event::Closed => {}
        }
        Ok(printer)
    }

    /// A new leader's fetch responses may have an outdated high watermark, so the end is confirmed
    /// with `ListOffsets`.
    async fn is_at_end(
        &self,
        admin: &mut Admin,
        client: &Client<Consumer>,
        end: &mut End,
    ) -> Result<bool> {
        let machine = client.machine();
        let first_behind = |end: &dyn Fn(&TopicPartition) -> Option<Offset>| {
            machine
                .positions()
                .find(|(part, position)| position.zip(end(part)).is_none_or(|(at, end)| at < end))
        };
        if !self.exit_at_end
            || machine.positions().next().is_none()
            || first_behind(&|part| machine.high_watermark(part)).is_some()
        {
            end.blocked_since = None;
            return Ok(false);
        }
        let parts: Vec<TopicPartition> =
            machine.positions().map(|(part, _)| part.clone()).collect();
        // After an error, the next fetch response leads here again.
        let Ok(confirmed) = offsets::ends(admin, &parts, self.read_committed).await else {
            return Ok(false);
        };
        for (part, offset) in confirmed {
            end.offsets
                .entry(part)
                .and_modify(|lowest| *lowest = offset.min(*lowest))
                .or_insert(offset);
        }
        let Some((part, position)) = first_behind(&|part| end.offsets.get(part).copied()) else {
            return Ok(true);
        };
        if self.read_committed
            || self.read_uncommitted
            || end.blocked_since.get_or_insert_with(Instant::now).elapsed() < TRANSACTION_WAIT
        {
            return Ok(false);
        }
        Err(anyhow!(
            "{part}: an open transaction holds back the records from offset {}, so the output is \
             incomplete; end it (see `klamm transaction --help`), or add --read-committed to stop \
             there",
            position.unwrap_or(Offset::ZERO)
        ))
    }
}

/// What `--exit-at-end` waits for.
#[derive(Debug, Default)]
struct End {
    /// The lowest confirmed end offsets, so that a topic that is being written has an end too.
    offsets: offsets::Offsets,
    /// Since when there is nothing to read before them.
    blocked_since: Option<Instant>,
}
