//! The transactional producer of an application: the core's machine, to be awaited.

use super::client::record;
use super::shell::{Hold, Shell};
use klamm_client::GroupOffsets;
use klamm_client::producer::Token;
use klamm_client::producer::transactional::{self, Command, Event, TransactionError};
use klamm_protocol::error::ErrorCode;
use std::cell::RefCell;
use std::rc::Rc;

/// Writes records and commits offsets in transactions. A transaction begins with its first record.
pub struct TransactionalProducer {
    hold: Hold<transactional::TransactionalProducer>,
}

impl TransactionalProducer {
    pub(super) fn new(
        shell: &Rc<RefCell<Shell>>,
        machine: transactional::TransactionalProducer,
    ) -> Self {
        Self { hold: Hold::new(shell, machine) }
    }

    /// Waits until the earlier producers with this id are fenced, and their transactions have
    /// ended. Call it once, before anything else, or not at all.
    ///
    /// # Errors
    /// The coordinator has rejected this producer, or was not reached in time.
    pub async fn ready(&mut self) -> Result<(), ErrorCode> {
        loop {
            let event = self.hold.event().await;
            if let Event::Failed(code) = event {
                return Err(code);
            } else if event == Event::Ready {
                return Ok(());
            }
        }
    }

    /// Adds a record to the transaction. If it cannot be written, the commit fails.
    ///
    /// # Panics
    /// If the records that are not acknowledged yet fill `buffer.memory`.
    pub fn send(&mut self, topic: &str, key: Option<&str>, value: &str) {
        let room = self.hold.look(transactional::TransactionalProducer::room);
        assert!(
            room > 2 * (key.map_or(0, str::len) + value.len()) + 200,
            "the producer's buffer is full: commit more often"
        );
        self.hold.tell(Command::Send(record(Token(0), topic, key, value)));
    }

    /// Commits the transaction, together with a consumer's [`offsets`](super::Consumer::offsets).
    ///
    /// # Errors
    /// It was aborted instead, or the producer has stopped working. Either way the consumer must
    /// start again from its group's offsets.
    pub async fn commit(&mut self, offsets: Option<GroupOffsets>) -> Result<(), TransactionError> {
        self.end(Command::Commit(offsets)).await
    }

    /// Aborts the transaction.
    ///
    /// # Errors
    /// The producer has stopped working.
    pub async fn abort(&mut self) -> Result<(), TransactionError> {
        self.end(Command::Abort).await
    }

    async fn end(&mut self, command: Command) -> Result<(), TransactionError> {
        self.hold.tell(command);
        loop {
            if let Event::Ended(outcome) = self.hold.event().await {
                return outcome;
            }
        }
    }
}
