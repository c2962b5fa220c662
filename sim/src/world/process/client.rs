//! Producers and consumers of an application: the core's machines, to be awaited.

use super::shell::{Hold, Shell};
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

/// Records given to the application at once, at most (`max.poll.records`).
const RECORDS_MAX: usize = 500;

/// Writes records.
pub struct Producer {
    hold: Hold<producer::Producer>,
    next: Cell<u64>,
    settled: RefCell<SortedMap<Token, Result<Option<Offset>, Failure>>>,
}

impl Producer {
    pub(super) fn new(shell: &Rc<RefCell<Shell>>, machine: producer::Producer) -> Self {
        Self { hold: Hold::new(shell, machine), next: Cell::new(0), settled: RefCell::default() }
    }

    /// Writes a record, and says where it stands: `None` where its broker does not remember, or was
    /// not asked to say. Several may be under way at once; those of one partition are written in
    /// the order in which they were first awaited.
    ///
    /// # Errors
    /// It was given up; it may have been written all the same, if the failure says so.
    pub async fn send(
        &self,
        topic: &str,
        key: Option<&str>,
        value: &str,
    ) -> Result<Option<Offset>, Failure> {
        let token = Token(self.next.replace(self.next.get() + 1));
        self.hold.tell(producer::Command::Send(record(token, topic, key, value)));
        poll_fn(|cx| {
            self.take_events();
            match self.settled.borrow_mut().remove(&token) {
                Some(outcome) => Poll::Ready(outcome),
                None => {
                    self.hold.wait(cx.waker());
                    Poll::Pending
                }
            }
        })
        .await
    }

    fn take_events(&self) {
        let mut settled = self.settled.borrow_mut();
        while let Some(event) = self.hold.take_event() {
            match event {
                producer::Event::Settled { records, outcome, .. } => {
                    let at =
                        |at: i64| outcome.map(|written| written.base.map(|base| base.plus(at)));
                    settled.extend(
                        records.into_iter().zip(0..).map(|(token, number)| (token, at(number))),
                    );
                }
                producer::Event::Rejected { record, why } => {
                    settled.insert(record, Err(Failure { why, maybe_written: false }));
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

/// A record, and where it stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// Its partition.
    pub part: TopicPartition,
    /// Its offset, time, key, value and headers.
    pub record: Record,
}

impl Received {
    /// Its value as text.
    ///
    /// # Panics
    /// If it has none, or it is no text.
    #[must_use]
    pub fn text(&self) -> String {
        let value = self.record.payload.value.as_ref().expect("the record has a value");
        std::str::from_utf8(value).expect("the value is text").to_owned()
    }
}

/// Reads records.
pub struct Consumer {
    hold: Hold<consumer::Consumer>,
    next: u64,
}

impl Consumer {
    pub(super) fn new(shell: &Rc<RefCell<Shell>>, machine: consumer::Consumer) -> Self {
        Self { hold: Hold::new(shell, machine), next: 0 }
    }

    /// Reads what its group gives it of these topics.
    pub fn subscribe(&mut self, topics: &[&str]) {
        self.hold.tell(Command::Subscribe {
            topics: topics.iter().map(|topic| Topic::from(*topic)).collect(),
        });
    }

    /// The next records, at least one. Those of the last call are taken to be done with: a commit
    /// from now on says so.
    ///
    /// # Errors
    /// What keeps it from reading: there is no position, a batch is damaged, or the group refuses
    /// this member.
    pub async fn poll(&mut self) -> Result<Vec<Received>, Event> {
        self.hold.tell(Command::Poll { max_records: RECORDS_MAX });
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

    /// Has the group go on behind everything that was polled.
    ///
    /// # Errors
    /// The coordinator refused that, as where others read these partitions by now, or was not
    /// reached in time.
    pub async fn commit(&mut self) -> Result<(), ErrorCode> {
        self.next += 1;
        let own = Token(self.next);
        self.hold.tell(Command::Commit { token: own, offsets: None });
        loop {
            if let Event::Committed { token, outcome } = self.event().await
                && token == own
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
        self.hold.look(consumer::Consumer::group_offsets)
    }

    /// Leaves the group, so that the other members need not wait for its session to end.
    pub async fn close(mut self) {
        self.hold.tell(Command::Close);
        while self.event().await != Event::Closed {}
    }

    /// Asks the machine for anything that it can do; what comes of it [`event`](Self::event) tells.
    pub fn tell(&mut self, command: Command) {
        self.hold.tell(command);
    }

    /// The next thing that the machine tells.
    pub async fn event(&mut self) -> Event {
        self.hold.event().await
    }
}

fn received((part, records): (TopicPartition, Vec<Record>)) -> impl Iterator<Item = Received> {
    records.into_iter().map(move |record| Received { part: part.clone(), record })
}
