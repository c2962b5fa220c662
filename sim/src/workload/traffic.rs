//! The producers and groups of a scenario, and what they have seen. A record's key is its position
//! in the ledger, so compaction removes none.

use super::script::{Outcome, Script};
use crate::scenario::{self, Scenario};
use crate::world::process::Process;
use bytes::Bytes;
use klamm_client::consumer::GroupConfig;
use klamm_client::producer::{NewRecord, Token, Why};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::wire::record::{Payload, Record};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// How often a producer sends the records that are due, and looks for their outcomes.
const TICK: Duration = Duration::from_millis(10);
const RETRY: Duration = Duration::from_millis(500);

/// The position of a topic in the scenario, and a partition of it.
type Partition = (usize, PartitionIndex);
pub(crate) type SharedLedger = Rc<RefCell<Ledger>>;

#[derive(Debug)]
struct Sent {
    producer: usize,
    partition: Partition,
    at: Duration,
    outcome: SendOutcome,
    /// How often the final log has it.
    copies: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendOutcome {
    Pending,
    Acknowledged(Option<Offset>),
    Failed(Why),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Kept,
    Expired,
    Lost,
    /// It was not acknowledged, or its partition cannot be read.
    Unknown,
}

impl Fate {
    fn of(is_kept: bool, is_expired: bool) -> Self {
        match (is_kept, is_expired) {
            (true, _) => Self::Kept,
            (false, true) => Self::Expired,
            (false, false) => Self::Lost,
        }
    }
}

#[derive(Debug, Default)]
struct Received {
    /// How often each record was delivered.
    counts: SortedMap<usize, u32>,
    longest_delay: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    sent: Vec<Sent>,
    longest_wait: Duration,
    /// By the position of the group.
    received: SortedMap<usize, Received>,
    /// The log start offset of each partition that was read to its end.
    starts: SortedMap<Partition, Offset>,
    /// Why a client could not continue.
    errors: Vec<String>,
}

/// What the clients of one run have seen.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) acknowledged: u64,
    /// Acknowledged, but not in the log.
    pub(crate) lost: u64,
    /// Acknowledged, and below the log start offset. Nothing shows whether the log ever had them.
    pub(crate) expired: u64,
    pub(crate) duplicated: u64,
    /// The producer reported an error, or never got a result.
    pub(crate) failed: u64,
    /// From a send to its outcome.
    pub(crate) longest_wait: Duration,
    /// The partitions that could not be read in the end.
    pub(crate) unavailable: Vec<String>,
    pub(crate) groups: Vec<GroupTally>,
    pub(crate) errors: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct GroupTally {
    /// In the log or expired, but never delivered.
    pub(crate) missed: u64,
    pub(crate) redelivered: u64,
    /// From a send to its first delivery.
    pub(crate) longest_delay: Duration,
}

impl Ledger {
    pub(crate) fn is_sending(&self) -> bool {
        self.sent.iter().any(|sent| sent.outcome == SendOutcome::Pending)
    }

    pub(crate) fn fail(&mut self, why: String) {
        self.errors.push(why);
    }

    /// What has become of each record.
    fn fates(&self) -> Vec<Fate> {
        let mut fates = vec![Fate::Unknown; self.sent.len()];
        let mut first_kept: SortedMap<Partition, usize> = SortedMap::new();
        for (id, sent) in self.sent.iter().enumerate().filter(|(_, sent)| sent.copies > 0) {
            first_kept.entry(sent.partition).or_insert(id);
        }
        let mut taken = SortedSet::new();
        for (id, sent) in self.sent.iter().enumerate().rev() {
            let start = self.starts.get(&sent.partition);
            fates[id] = match (sent.outcome, start) {
                (SendOutcome::Acknowledged(Some(offset)), Some(start)) => {
                    // An offset that was given out twice has lost one of its records.
                    let is_reused = !taken.insert((sent.partition, offset));
                    Fate::of(sent.copies > 0, offset < *start && !is_reused)
                }
                (SendOutcome::Acknowledged(None), Some(start)) => {
                    let is_older = first_kept.get(&sent.partition).is_none_or(|first| id < *first);
                    Fate::of(sent.copies > 0, *start > Offset::ZERO && is_older)
                }
                _ if sent.copies > 0 => Fate::Kept,
                _ => Fate::Unknown,
            };
        }
        fates
    }

    pub(crate) fn tally(&self, scenario: &Scenario) -> Tally {
        let fates = self.fates();
        let count = |fate| fates.iter().filter(|it| **it == fate).count() as u64;
        let is_acknowledged = |sent: &&Sent| matches!(sent.outcome, SendOutcome::Acknowledged(_));
        let acknowledged = self.sent.iter().filter(is_acknowledged).count() as u64;
        let mut tally = Tally {
            acknowledged,
            lost: count(Fate::Lost),
            expired: count(Fate::Expired),
            duplicated: self.sent.iter().filter(|sent| sent.copies > 1).count() as u64,
            failed: self.sent.len() as u64 - acknowledged,
            longest_wait: self.longest_wait,
            errors: self.errors.clone(),
            ..Tally::default()
        };
        for (number, producer) in scenario.producers.iter().enumerate() {
            let mut own = self.sent.iter().filter(|sent| sent.producer == number);
            if !own.clone().any(|sent| is_acknowledged(&sent)) {
                let (topic, first) = (&scenario.topics[producer.topic].name, own.next());
                let first = first.map_or(SendOutcome::Pending, |sent| sent.outcome);
                tally
                    .errors
                    .push(format!("a producer of {topic} got no acknowledgement: {first:?}"));
            }
        }
        let unread = partitions(scenario).filter(|it| !self.starts.contains_key(it));
        tally.unavailable = unread
            .map(|(topic, index)| format!("{}-{index}", scenario.topics[topic].name))
            .collect();
        let groups = scenario.groups.iter().enumerate();
        tally.groups = groups.map(|(number, group)| self.tally_of(number, group, &fates)).collect();
        tally
    }

    fn tally_of(&self, number: usize, group: &scenario::Group, fates: &[Fate]) -> GroupTally {
        let none = Received::default();
        let Received { counts, longest_delay } = self.received.get(&number).unwrap_or(&none);
        let is_missed = |(id, sent): &(usize, &Sent)| {
            matches!(fates[*id], Fate::Kept | Fate::Expired)
                && group.topics.contains(&sent.partition.0)
                && !counts.contains_key(id)
        };
        let is_repeated = |(id, count): &(&usize, &u32)| **count > self.sent[**id].copies.max(1);
        GroupTally {
            missed: self.sent.iter().enumerate().filter(is_missed).count() as u64,
            redelivered: counts.iter().filter(is_repeated).count() as u64,
            longest_delay: *longest_delay,
        }
    }
}

fn partitions(scenario: &Scenario) -> impl Iterator<Item = Partition> {
    scenario.topics.iter().enumerate().flat_map(|(number, topic)| {
        (0..topic.partitions as i32).map(move |index| (number, PartitionIndex(index)))
    })
}

fn id_of(record: &Record) -> usize {
    let key = record.payload.key.as_ref().and_then(|key| key.first_chunk());
    u64::from_be_bytes(*key.expect("only the scenario's producers write")) as usize
}

/// Sends at a constant rate, to each partition in turn, however long the responses take.
pub(crate) async fn produce(
    process: Process,
    scenario: Rc<Scenario>,
    number: usize,
    ledger: SharedLedger,
) {
    let spec = &scenario.producers[number];
    let topic = &scenario.topics[spec.topic];
    let producer = process.producer_with(|config| {
        (config.acks, config.idempotent) = (spec.acks, spec.is_idempotent);
        (config.linger, config.delivery_timeout) = (spec.linger, spec.delivery_timeout);
        config.common.request_timeout = spec.request_timeout;
    });
    let value = Some(Bytes::from(vec![b'v'; spec.bytes]));
    let (began, mut count, mut pending) = (process.elapsed(), 0, 0);
    while pending > 0 || process.elapsed() < began + scenario.lasts {
        process.sleep(TICK).await;
        let (now, ledger) = (process.elapsed(), &mut *ledger.borrow_mut());
        for (token, result) in producer.take_results() {
            let sent = &mut ledger.sent[token.0 as usize];
            sent.outcome =
                result.map_or_else(|it| SendOutcome::Failed(it.why), SendOutcome::Acknowledged);
            ledger.longest_wait = ledger.longest_wait.max(now - sent.at);
            pending -= 1;
        }
        let due = ((now - began).min(scenario.lasts).as_secs_f64() * f64::from(spec.rate)).ceil();
        while count < due as u32 {
            let (id, index) = (ledger.sent.len() as u64, (count % topic.partitions) as i32);
            let key = Some(Bytes::copy_from_slice(&id.to_be_bytes()));
            producer.start_sending(NewRecord {
                token: Token(id),
                topic: topic.name.as_str().into(),
                partition: Some(PartitionIndex(index)),
                timestamp: None,
                payload: Payload { key, value: value.clone(), headers: Vec::new() },
            });
            let partition = (spec.topic, PartitionIndex(index));
            ledger.sent.push(Sent {
                producer: number,
                partition,
                at: now,
                outcome: SendOutcome::Pending,
                copies: 0,
            });
            (count, pending) = (count + 1, pending + 1);
        }
    }
}

/// A member of a group, which commits automatically.
pub(crate) async fn consume(
    process: Process,
    scenario: Rc<Scenario>,
    number: usize,
    ledger: SharedLedger,
) {
    let group = &scenario.groups[number];
    let mut consumer = process.consumer_with(|config| {
        config.group = Some(GroupConfig {
            protocol: group.protocol.clone(),
            session_timeout: group.session_timeout,
            heartbeat_interval: (group.session_timeout / 3).min(Duration::from_secs(3)),
            ..GroupConfig::new(&group.name)
        });
    });
    let topics: Vec<&str> = group.topics.iter().map(|it| &*scenario.topics[*it].name).collect();
    consumer.subscribe(&topics);
    loop {
        let polled = consumer.poll().await;
        let Ledger { sent, received, errors, .. } = &mut *ledger.borrow_mut();
        let records = match polled {
            Ok(records) => records,
            Err(why) => return errors.push(format!("group {:?} stopped: {why:?}", group.name)),
        };
        let received = received.entry(number).or_default();
        for id in records.iter().map(|it| id_of(&it.record)) {
            let count = received.counts.entry(id).or_default();
            *count += 1;
            if *count == 1 {
                received.longest_delay =
                    received.longest_delay.max(process.elapsed() - sent[id].at);
            }
        }
    }
}

/// Reads every partition to its end, and keeps trying those that fail.
pub(crate) async fn read_all(script: Script, scenario: Rc<Scenario>, ledger: SharedLedger) {
    for node in (scenario.controllers + 1..=scenario.nodes).cycle() {
        let is_unread = |it: &Partition| !ledger.borrow().starts.contains_key(it);
        for partition in partitions(&scenario).filter(is_unread) {
            let name = (&*scenario.topics[partition.0].name, partition.1.0);
            if let Ok((start, ids)) = read(&script, node, name).await {
                let ledger = &mut *ledger.borrow_mut();
                ledger.starts.insert(partition, start);
                ids.into_iter().for_each(|id| ledger.sent[id].copies += 1);
            }
        }
        script.sleep(RETRY).await;
    }
}

/// The log start offset, and the records from there on.
async fn read(script: &Script, node: u32, partition: (&str, i32)) -> Outcome<(Offset, Vec<usize>)> {
    let (leader, _) = script.leader(node, partition).await?;
    let end = script.list_offset(leader, partition, -1).await?;
    let start = script.list_offset(leader, partition, -2).await?;
    Ok((start, script.read(leader, partition, start..end).await?.iter().map(id_of).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_does_not_hide_a_loss() {
        let partition = (0, PartitionIndex(0));
        let sent = |offset: Option<i64>, copies| {
            let outcome = SendOutcome::Acknowledged(offset.map(Offset));
            Sent { producer: 0, partition, at: Duration::ZERO, outcome, copies }
        };
        let sent = [(None, 0), (Some(1), 0), (Some(1), 0), (Some(2), 1), (None, 0), (Some(3), 0)]
            .map(|(offset, copies)| sent(offset, copies));
        let mut ledger = Ledger { sent: sent.into(), ..Ledger::default() };
        ledger.starts.insert(partition, Offset(2));
        use Fate::{Expired, Kept, Lost};
        assert_eq!(ledger.fates(), [Expired, Lost, Expired, Kept, Lost, Lost]);
    }
}
