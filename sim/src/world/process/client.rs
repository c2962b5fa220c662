//! Async wrappers around the producer and consumer state machines, for applications.

use super::runtime::{Handle, ProcessRuntime};
use klamm_client::GroupOffsets;
use klamm_client::consumer::{self, Command, Event};
use klamm_client::producer::{self, Failure, NewRecord, Token};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Offset;
use klamm_protocol::topic::{Topic, TopicPartition};
use klamm_protocol::wire::record::{Payload, Record};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

/// The maximum number of records that one poll returns (`max.poll.records`).
const RECORDS_MAX: usize = 500;

/// A producer. Create one with [`Process::producer`](super::Process::producer).
pub struct Producer {
    handle: Handle<producer::Producer>,
    next: Cell<u64>,
    results: RefCell<SortedMap<Token, Result<Option<Offset>, Failure>>>,
}

impl Producer {
    pub(super) fn new(runtime: &Rc<RefCell<ProcessRuntime>>, machine: producer::Producer) -> Self {
        Self {
            handle: Handle::new(runtime, machine),
            next: Cell::new(0),
            results: RefCell::default(),
        }
    }

    /// Sends a record and returns its offset. The offset is `None` if the broker no longer
    /// remembers it, or if no acknowledgement was requested.
    ///
    /// Several sends may be in flight at once. Those to one partition are written in the order in
    /// which they were first polled.
    ///
    /// # Errors
    /// The producer gave up on the record. [`Failure::maybe_written`] says whether it may have been
    /// written anyway.
    pub async fn send(
        &self,
        topic: &str,
        key: Option<&str>,
        value: &str,
    ) -> Result<Option<Offset>, Failure> {
        let token = Token(self.next.replace(self.next.get() + 1));
        self.handle.send_command(producer::Command::Send(record(token, topic, key, value)));
        poll_fn(|cx| {
            self.take_events();
            match self.results.borrow_mut().remove(&token) {
                Some(outcome) => Poll::Ready(outcome),
                None => {
                    self.handle.wait(cx.waker());
                    Poll::Pending
                }
            }
        })
        .await
    }

    /// Sends a record without waiting for it. Its token must be unique.
    pub(crate) fn start_sending(&self, record: NewRecord) {
        self.handle.send_command(producer::Command::Send(record));
    }

    /// The outcomes of such records since the last call.
    pub(crate) fn take_results(&self) -> SortedMap<Token, Result<Option<Offset>, Failure>> {
        self.take_events();
        self.results.take()
    }

    fn take_events(&self) {
        let mut results = self.results.borrow_mut();
        while let Some(event) = self.handle.take_event() {
            match event {
                producer::Event::Settled { records, outcome, .. } => {
                    let at =
                        |at: i64| outcome.map(|written| written.base.map(|base| base.plus(at)));
                    results.extend(
                        records.into_iter().zip(0..).map(|(token, number)| (token, at(number))),
                    );
                }
                producer::Event::Rejected { record, why } => {
                    results.insert(record, Err(Failure { why, maybe_written: false }));
                }
                producer::Event::Flushed { .. } => {}
            }
        }
    }
}

pub(super) fn record(token: Token, topic: &str, key: Option<&str>, value: &str) -> NewRecord {
    let bytes = |text: &str| bytes::Bytes::copy_from_slice(text.as_bytes());
    let payload = Payload { key: key.map(bytes), value: Some(bytes(value)), headers: Vec::new() };
    NewRecord { token, topic: topic.into(), partition: None, timestamp: None, payload }
}

/// A consumed record and its partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// The partition that the record was read from.
    pub part: TopicPartition,
    /// The offset, timestamp, key, value and headers.
    pub record: Record,
}

impl Received {
    /// Returns the value as a string.
    ///
    /// # Panics
    /// If the value is null or is not valid UTF-8.
    #[must_use]
    pub fn text(&self) -> String {
        let value = self.record.payload.value.as_ref().expect("the record has a value");
        std::str::from_utf8(value).expect("the value is text").to_owned()
    }
}

/// A consumer. Create one with [`Process::consumer`](super::Process::consumer).
pub struct Consumer {
    handle: Handle<consumer::Consumer>,
    next: u64,
}

impl Consumer {
    pub(super) fn new(runtime: &Rc<RefCell<ProcessRuntime>>, machine: consumer::Consumer) -> Self {
        Self { handle: Handle::new(runtime, machine), next: 0 }
    }

    /// Subscribes to `topics`. The group assigns the partitions.
    pub fn subscribe(&mut self, topics: &[&str]) {
        self.handle.send_command(Command::Subscribe {
            topics: topics.iter().map(|topic| Topic::from(*topic)).collect(),
        });
    }

    /// Waits for at least one record. The records returned by the previous call count as processed,
    /// so any later commit includes them.
    ///
    /// # Errors
    /// Returns the event that prevents reading: a partition has no position, a batch is corrupt,
    /// the group rejected this member, or the consumer is closed.
    pub async fn poll(&mut self) -> Result<Vec<Received>, Event> {
        self.handle.send_command(Command::Poll { max_records: RECORDS_MAX });
        loop {
            match self.event().await {
                Event::Records { records } => {
                    return Ok(records.into_iter().flat_map(received).collect());
                }
                event @ (Event::NoPosition { .. }
                | Event::Corrupt { .. }
                | Event::Refused { .. }
                | Event::Closed) => return Err(event),
                Event::Assigned { .. }
                | Event::Revoked { .. }
                | Event::Lost { .. }
                | Event::Committed { .. } => {}
            }
        }
    }

    /// Commits the offsets after all records polled so far.
    ///
    /// # Errors
    /// The coordinator rejected the commit, for example because the partitions were reassigned, or
    /// was not reached in time.
    pub async fn commit(&mut self) -> Result<(), ErrorCode> {
        self.next += 1;
        let expected = Token(self.next);
        self.handle.send_command(Command::Commit { token: expected, offsets: None });
        loop {
            if let Event::Committed { token, outcome } = self.event().await
                && token == expected
            {
                return outcome;
            }
        }
    }

    /// The offsets after everything that was polled, for
    /// [`TransactionalProducer::commit`](super::TransactionalProducer::commit). Take them right
    /// after `poll`. `None` if the member has lost its partitions.
    #[must_use]
    pub fn offsets(&self) -> Option<GroupOffsets> {
        self.handle.inspect(consumer::Consumer::group_offsets)
    }

    /// Leaves the group, so that the other members need not wait for the session to time out.
    pub async fn close(mut self) {
        self.handle.send_command(Command::Close);
        while self.event().await != Event::Closed {}
    }

    /// Sends any command to the underlying state machine. Read the results with
    /// [`event`](Self::event).
    pub fn send_command(&mut self, command: Command) {
        self.handle.send_command(command);
    }

    /// Waits for the next event of the underlying state machine.
    pub async fn event(&mut self) -> Event {
        self.handle.event().await
    }
}

fn received((part, records): (TopicPartition, Vec<Record>)) -> impl Iterator<Item = Received> {
    records.into_iter().map(move |record| Received { part: part.clone(), record })
}
