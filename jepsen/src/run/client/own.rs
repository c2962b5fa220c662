//! Klamm's own client machines, driven as an application drives them.

mod share;
mod transaction;
mod writer;

pub(super) use share::Share;

use super::{Clients, GROUP, key, part, topic};
use anyhow::{Result, bail};
use bytes::Bytes;
use klamm_checker::history::{
    Action, Completion, Holding, Key, Mop, Offset, Polled, Process, Record, Value,
};
use klamm_client::consumer::{self, Consumer, Event, GroupConfig, Isolation, Reset, Target};
use klamm_client::io::{Backoff, Common};
use klamm_client::producer::{self, Acks, Failure, NewRecord, Token, Why, Written, transactional};
use klamm_net::client::driver::Client;
use klamm_protocol::id;
use klamm_protocol::topic::{Topic, TopicPartition};
use klamm_protocol::wire::record;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;
use transaction::Transactor;
use writer::Writer;

/// How long a poll waits for records.
const POLL_MAX: Duration = Duration::from_millis(25);
/// How many records a poll takes at most.
const RECORDS_MAX: usize = 500;
/// The value of a record that holds no number. No send has it.
const FOREIGN: Value = Value(-1);

type Records = Vec<(TopicPartition, Vec<record::Record>)>;

pub(in super::super) struct Own {
    producer: Writer,
    /// Set if every operation is a transaction.
    transactor: Option<Transactor>,
    consumer: Client<Consumer>,
    sent: u64,
    /// Whether the consumer has been asked for records that it has not given yet.
    asked: bool,
    /// Records that no poll has told yet.
    records: Records,
    /// Changes of assignment that no poll has told yet.
    rebalances: Vec<Vec<Key>>,
    /// Whether it chooses its partitions, and not its group.
    by_hand: bool,
    /// Whether commits come by themselves. Of those the history does not tell.
    automatic: bool,
    /// What follows the records that were handed out, and is not committed.
    delivered: BTreeMap<TopicPartition, Offset>,
    commits: u64,
    committing: Option<(Token, BTreeMap<Key, Offset>)>,
    /// What was committed, and no poll has told yet.
    committed: BTreeMap<Key, Offset>,
    /// What the history knows this member to hold.
    held: Option<Holding>,
}

impl Own {
    pub(super) fn new(clients: &Clients, process: Process) -> Self {
        let Process::Client(number) = process else { panic!("the nemesis is no client") };
        let seed = clients.seed.wrapping_add(u64::from(number));
        let name = format!("jepsen-{number}");
        let common = Common { client_id: name.clone(), ..common(clients) };
        let (config, clock) = (producing(common.clone(), clients.acks_of_one), &clients.clock);
        let mut transactor = clients
            .transactions
            .as_ref()
            .map(|options| Transactor::new(options, config.clone(), number, clock.clone(), seed));
        // As in the world: some do, some do not.
        let automatic = number % 4 == 3 && transactor.is_none();
        let consumer = Consumer::new(consuming(common, clients, automatic), seed);
        Self {
            producer: transactor.as_mut().map_or_else(
                || Writer::idempotent(config, clock.clone(), seed),
                Transactor::producer,
            ),
            transactor,
            consumer: Client::new(consumer, clients.clock.clone(), &name),
            sent: 0,
            asked: false,
            records: Records::new(),
            rebalances: Vec::new(),
            by_hand: true,
            automatic,
            delivered: BTreeMap::new(),
            commits: 0,
            committing: None,
            committed: BTreeMap::new(),
            held: None,
        }
    }

    pub(super) async fn act(&mut self, action: &Action) -> Completion {
        match action {
            Action::Micro { mops, .. } if self.transactor.is_some() => self.transact(mops).await,
            Action::Micro { mops, .. } => match mops[..] {
                [Mop::Send { key, value, .. }] => sent(key, value, self.write(key, value).await),
                [Mop::Poll(_)] => self.poll().await,
                _ => Completion::fail("several steps need a transaction"),
            },
            Action::Assign { keys, seek_to_beginning } => self.assign(keys, *seek_to_beginning),
            Action::Subscribe { keys } => self.subscribe(keys),
            Action::Crash | Action::DebugTopicPartitions { .. } | Action::Other { .. } => {
                Completion::fail("not a client operation")
            }
        }
    }

    /// Drives both machines; never ends.
    pub(super) async fn idle(&mut self) {
        tokio::select! {
            _ = self.producer.drive() => {}
            _ = drive(&mut self.consumer) => {}
        }
    }

    async fn write(&mut self, key: Key, value: Value) -> Result<Written, Failure> {
        self.sent += 1;
        let token = Token(self.sent);
        let TopicPartition { topic, partition } = part(key);
        let payload = record::Payload {
            key: None,
            value: Some(Bytes::from(value.0.to_string())),
            headers: Vec::new(),
        };
        self.producer.send(NewRecord {
            token,
            topic,
            partition: Some(partition),
            timestamp: None,
            payload,
        });
        loop {
            let event = tokio::select! {
                biased;
                event = self.producer.event() => event,
                _ = drive(&mut self.consumer) => continue,
            };
            let transactional::Event::Records(event) = event else { continue };
            match event {
                producer::Event::Settled { records, outcome, .. } if records.contains(&token) => {
                    return outcome;
                }
                producer::Event::Rejected { record, why } if record == token => {
                    return Err(Failure { why, maybe_written: false });
                }
                producer::Event::Settled { .. }
                | producer::Event::Rejected { .. }
                | producer::Event::Flushed { .. } => {}
            }
        }
    }

    async fn poll(&mut self) -> Completion {
        if let Ok(Err(why)) = tokio::time::timeout(POLL_MAX, self.wait_for_records()).await {
            return Completion::fail(format!("{why:#}"));
        }
        let seen = polled(std::mem::take(&mut self.records));
        let polled =
            Completion::ok(Action::polled(seen)).committed(std::mem::take(&mut self.committed));
        let polled =
            std::mem::take(&mut self.rebalances).into_iter().fold(polled, Completion::rebalanced);
        self.with_holding(polled)
    }

    /// Adds the member's partitions to a poll, if they have changed.
    fn with_holding(&mut self, polled: Completion) -> Completion {
        let holding = self.holding();
        if holding == self.held {
            return polled;
        }
        let before = std::mem::replace(&mut self.held, holding.clone());
        // Who was thrown out holds nothing any more.
        let holding =
            holding.or_else(|| before.map(|before| Holding { keys: Vec::new(), ..before }));
        holding.into_iter().fold(polled, Completion::holding)
    }

    /// What it holds as a member of the group.
    fn holding(&self) -> Option<Holding> {
        let (member, generation, owned) = self.consumer.machine().membership()?;
        let keys = owned.iter().filter_map(key).collect();
        Some(Holding { group: GROUP.to_owned(), member: member.to_owned(), generation, keys })
    }

    /// Hears what happened until there are records, and nothing beyond: what comes behind them
    /// belongs to the next poll.
    async fn wait_for_records(&mut self) -> Result<()> {
        while self.records.is_empty()
            && let Some(event) = self.consumer.take_event()
        {
            self.on_event(event)?;
        }
        if self.records.is_empty() {
            self.commit();
            if !self.asked {
                self.consumer.tell(consumer::Command::Poll { max_records: RECORDS_MAX });
                self.asked = true;
            }
        }
        while self.records.is_empty() {
            let event = tokio::select! {
                biased;
                event = self.consumer.event() => event,
                _ = self.producer.drive() => continue,
            };
            self.on_event(event)?;
        }
        Ok(())
    }

    fn on_event(&mut self, event: Event) -> Result<()> {
        match event {
            Event::Records { records } => {
                self.asked = false;
                let ends = records.iter().filter_map(|(part, records)| {
                    Some((part.clone(), Offset(records.last()?.offset.0 + 1)))
                });
                self.delivered.extend(ends);
                self.records.extend(records);
            }
            Event::Assigned { parts } => {
                self.rebalances.push(parts.iter().filter_map(key).collect())
            }
            Event::Revoked { parts } | Event::Lost { parts } => {
                self.delivered.retain(|part, _| !parts.contains(part));
                self.records.retain(|(part, _)| !parts.contains(part));
                self.rebalances.push(parts.iter().filter_map(key).collect());
            }
            Event::Committed { token, outcome } => {
                if let Some((_, offsets)) = self.committing.take_if(|(asked, _)| *asked == token)
                    && outcome.is_ok()
                {
                    self.committed.extend(offsets);
                }
            }
            Event::NoPosition { part } => bail!("no position for {part}"),
            Event::Corrupt { part, at } => bail!("corrupt record at offset {at} of {part}"),
            Event::Refused { error } => {
                bail!("the group coordinator rejected the member: {}", error.name())
            }
            Event::Closed => {}
        }
        Ok(())
    }

    /// Commits what polls have told, one commit after the other. What fails is made up for by the
    /// next one, or read again.
    fn commit(&mut self) {
        if self.by_hand
            || self.automatic
            || self.transactor.is_some()
            || self.delivered.is_empty()
            || self.committing.is_some()
        {
            return;
        }
        self.commits += 1;
        let (token, delivered) = (Token(self.commits), std::mem::take(&mut self.delivered));
        let offsets =
            delivered.iter().map(|(part, next)| (part.clone(), id::Offset(next.0))).collect();
        self.consumer.tell(consumer::Command::Commit { token, offsets: Some(offsets) });
        self.committing = Some((
            token,
            delivered.iter().filter_map(|(part, next)| Some((key(part)?, *next))).collect(),
        ));
    }

    fn assign(&mut self, keys: &[Key], seek_to_beginning: bool) -> Completion {
        let parts: BTreeSet<TopicPartition> = keys.iter().copied().map(part).collect();
        // The consumer has moved past what it handed out, so the next poll must show that; but for
        // partitions that are read from elsewhere now.
        self.forget(|part| !seek_to_beginning && parts.contains(part));
        self.consumer.tell(consumer::Command::Assign { parts: parts.clone() });
        if seek_to_beginning {
            for part in parts {
                self.consumer.tell(consumer::Command::Seek { part, to: Target::Earliest });
            }
        }
        self.by_hand = true;
        Completion::ok(Action::Assign { keys: keys.to_vec(), seek_to_beginning })
    }

    fn subscribe(&mut self, keys: &[Key]) -> Completion {
        if self.by_hand {
            self.forget(|_| false);
        }
        let topics: BTreeSet<Topic> = keys.iter().map(|key| Topic::from(topic(*key))).collect();
        self.consumer.tell(consumer::Command::Subscribe { topics });
        self.by_hand = false;
        Completion::ok(Action::Subscribe { keys: keys.to_vec() })
    }

    /// Passes over what happened before its partitions change hands, but for records of those that
    /// stay.
    fn forget(&mut self, stays: impl Fn(&TopicPartition) -> bool) {
        while let Some(event) = self.consumer.take_event() {
            // What went wrong with the old partitions is over, too.
            drop(self.on_event(event));
        }
        self.records.retain(|(part, _)| stays(part));
        self.rebalances.clear();
        self.delivered.clear();
    }

    /// Leaves its group, and ends.
    pub(super) async fn close(&mut self) {
        // What it was handed and no poll has told is the next member's: an orderly end would commit
        // behind it.
        while let Some(event) = self.consumer.take_event() {
            drop(self.on_event(event));
        }
        for (part, records) in std::mem::take(&mut self.records).into_iter().rev() {
            if let Some(first) = records.first() {
                let to = Target::Offset(first.offset);
                self.consumer.tell(consumer::Command::Seek { part, to });
            }
        }
        self.consumer.tell(consumer::Command::Close);
        while self.consumer.event().await != Event::Closed {}
    }
}

async fn drive<M: klamm_net::client::driver::Machine>(client: &mut Client<M>) -> Infallible {
    loop {
        client.turn().await;
    }
}

/// Patience that lets a client see the end of short faults, and gives up on longer ones: who waits
/// does nothing else.
fn common(clients: &Clients) -> Common {
    Common {
        request_timeout: Duration::from_secs(2),
        connect_timeout: Duration::from_secs(1),
        reconnect_backoff: Backoff {
            initial: Duration::from_millis(20),
            max: Duration::from_millis(500),
        },
        retry_backoff: Backoff {
            initial: Duration::from_millis(20),
            max: Duration::from_millis(500),
        },
        metadata_max_age: Duration::from_secs(10),
        ..Common::new(clients.bootstrap.clone())
    }
}

fn producing(common: Common, acks_of_one: bool) -> producer::Config {
    producer::Config {
        acks: if acks_of_one { Acks::Leader } else { Acks::All },
        idempotent: !acks_of_one,
        linger: Duration::ZERO,
        delivery_timeout: Duration::from_secs(4),
        ..producer::Config::new(common)
    }
}

fn consuming(common: Common, clients: &Clients, automatic: bool) -> consumer::Config {
    let group = clients.group.clone().map(|protocol| GroupConfig {
        protocol,
        session_timeout: Duration::from_secs(6),
        heartbeat_interval: Duration::from_secs(1),
        auto_commit: automatic.then_some(Duration::from_secs(1)),
        ..GroupConfig::new(GROUP)
    });
    let isolation = clients
        .transactions
        .as_ref()
        .map_or(Isolation::ReadUncommitted, |transactions| transactions.isolation);
    consumer::Config {
        group,
        isolation,
        reset: Reset::Earliest,
        fetch_max_wait: Duration::from_millis(100),
        ..consumer::Config::new(common)
    }
}

fn sent(key: Key, value: Value, outcome: Result<Written, Failure>) -> Completion {
    match outcome {
        Ok(Written { base: Some(at), .. }) => {
            Completion::ok(Action::sent(key, Offset(at.0), value))
        }
        Ok(Written { base: None, .. }) => Completion::ok(Action::send(key, value)),
        Err(failure) if failure.maybe_written => Completion::info(describe_rejection(failure.why)),
        Err(failure) => Completion::fail(describe_rejection(failure.why)),
    }
}

fn describe_rejection(why: Why) -> String {
    match why {
        Why::TimedOut => "timed out".to_owned(),
        Why::BufferFull => "the buffer is full".to_owned(),
        Why::TooLarge => "the record is too large".to_owned(),
        Why::Refused(error) => error.name().to_owned(),
        Why::Closed => "the producer is closed".to_owned(),
    }
}

fn polled(records: Records) -> Polled {
    let mut seen: BTreeMap<Key, Vec<Record>> = BTreeMap::new();
    for (part, records) in records {
        let key = key(&part).expect("only partitions of the workload are read");
        seen.entry(key).or_default().extend(
            records.iter().map(|record| Record::at(Offset(record.offset.0), value(record))),
        );
    }
    seen
}

fn value(record: &record::Record) -> Value {
    let text = record.payload.value.as_deref().and_then(|bytes| std::str::from_utf8(bytes).ok());
    text.and_then(|text| text.parse().ok()).map_or(FOREIGN, Value)
}
