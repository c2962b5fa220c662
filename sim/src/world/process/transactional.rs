//! An async wrapper around the transactional producer state machine, for applications.

use super::client::record;
use super::runtime::{Handle, ProcessRuntime};
use klamm_client::GroupOffsets;
use klamm_client::producer::Token;
use klamm_client::producer::transactional::{self, Command, Event, TransactionError};
use klamm_protocol::error::ErrorCode;
use std::cell::RefCell;
use std::rc::Rc;

/// Writes records and commits offsets in transactions. A transaction begins with its first record.
/// Create one with [`Process::transactional_producer`](super::Process::transactional_producer).
pub struct TransactionalProducer {
    handle: Handle<transactional::TransactionalProducer>,
}

impl TransactionalProducer {
    pub(super) fn new(
        runtime: &Rc<RefCell<ProcessRuntime>>,
        machine: transactional::TransactionalProducer,
    ) -> Self {
        Self { handle: Handle::new(runtime, machine) }
    }

    /// Waits until earlier producers with this id are fenced and their transactions have ended.
    /// Calling it is optional, but it must be the first call and must not be repeated.
    ///
    /// # Errors
    /// The coordinator rejected this producer, or was not reached in time.
    pub async fn ready(&mut self) -> Result<(), ErrorCode> {
        loop {
            let event = self.handle.event().await;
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
    /// If unacknowledged records fill `buffer.memory`.
    pub fn send(&mut self, topic: &str, key: Option<&str>, value: &str) {
        let room = self.handle.inspect(transactional::TransactionalProducer::room);
        assert!(
            room > 2 * (key.map_or(0, str::len) + value.len()) + 200,
            "the producer's buffer is full: commit more often"
        );
        self.handle.send_command(Command::Send(record(Token(0), topic, key, value)));
    }

    /// Commits the transaction, together with a consumer's [`offsets`](super::Consumer::offsets).
    ///
    /// # Errors
    /// The transaction was aborted instead, or the producer had a fatal error. In both cases the
    /// consumer must resume from its group's committed offsets.
    pub async fn commit(&mut self, offsets: Option<GroupOffsets>) -> Result<(), TransactionError> {
        self.end(Command::Commit(offsets)).await
    }

    /// Aborts the transaction.
    ///
    /// # Errors
    /// The producer had a fatal error.
    pub async fn abort(&mut self) -> Result<(), TransactionError> {
        self.end(Command::Abort).await
    }

    async fn end(&mut self, command: Command) -> Result<(), TransactionError> {
        self.handle.send_command(command);
        loop {
            if let Event::Ended(outcome) = self.handle.event().await {
                return outcome;
            }
        }
    }
}
