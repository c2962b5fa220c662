//! An application's share consumer.

use super::runtime::{Handle, ProcessRuntime};
use klamm_client::producer::Token;
use klamm_client::share::{self, Acknowledgement, Command, Delivery, Event};
use klamm_protocol::error::ErrorCode;
use std::cell::RefCell;
use std::rc::Rc;

/// A member of a share group. Create one with
/// [`Process::share_consumer`](super::Process::share_consumer).
pub struct ShareConsumer {
    handle: Handle<share::ShareConsumer>,
    last_token: u64,
}

impl ShareConsumer {
    pub(super) fn new(
        runtime: &Rc<RefCell<ProcessRuntime>>,
        machine: share::ShareConsumer,
    ) -> Self {
        Self { handle: Handle::new(runtime, machine), last_token: 0 }
    }

    /// Waits for records and returns up to `max_records`. Records that are not acknowledged before
    /// their locks expire are delivered again.
    ///
    /// # Errors
    /// The group or a topic cannot be used, or records are corrupt.
    pub async fn poll(&mut self, max_records: usize) -> Result<Vec<Delivery>, Event> {
        self.handle.send_command(Command::Poll { max_records });
        loop {
            match self.handle.event().await {
                Event::Records(deliveries) => return Ok(deliveries),
                Event::Acknowledged { .. } => {}
                other @ (Event::Corrupt { .. } | Event::Failed(_) | Event::Closed) => {
                    return Err(other);
                }
            }
        }
    }

    /// Acknowledges `deliveries` and waits until the broker has stored the acknowledgements.
    ///
    /// # Errors
    /// Some of them were not confirmed, so their records may be delivered again.
    pub async fn acknowledge(
        &mut self,
        deliveries: &[Delivery],
        kind: Acknowledgement,
    ) -> Result<(), ErrorCode> {
        self.last_token += 1;
        let acknowledgements = deliveries.iter().map(|delivery| (delivery.receipt, kind)).collect();
        self.handle
            .send_command(Command::Acknowledge { token: Token(self.last_token), acknowledgements });
        loop {
            if let Event::Acknowledged { token, failed } = self.handle.event().await
                && token.0 == self.last_token
            {
                return failed.first().map_or(Ok(()), |(_, error)| Err(*error));
            }
        }
    }

    /// Releases the acquired records and leaves the group.
    pub async fn close(self) {
        self.handle.send_command(Command::Close);
        while self.handle.event().await != Event::Closed {}
    }
}
