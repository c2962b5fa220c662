//! The released methods of the store.

use crate::store::Store;
use crate::sys::fs::Fs;
use klamm_core::id::Ticket;
use klamm_core::store::{StoreFault, StoreOp, Stored};
use std::future::poll_fn;
use std::task::{Context, Poll};

/// The released form of [`klamm_core::store::op::Outcome`].
pub type Outcome = Result<Stored, StoreFault>;

impl<F: Fs> Store<F> {
    /// The released form of [`start`](Self::start).
    pub fn submit(&mut self, ticket: Ticket, op: StoreOp) {
        self.start(ticket, op.widen());
    }

    /// The released form of [`completion`](Self::completion).
    pub fn done(&mut self) -> impl Future<Output = (Ticket, Outcome)> + Send {
        poll_fn(|cx| self.poll(cx))
    }

    /// The released form of [`poll_completion`](Self::poll_completion).
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<(Ticket, Outcome)> {
        let narrow = |stored| Stored::narrow(stored).expect("released operations have released results");
        self.poll_completion(cx).map(|(ticket, outcome)| (ticket, outcome.map(narrow)))
    }
}
