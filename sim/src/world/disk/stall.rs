//! A disk that stops responding. Its operations neither fail nor take effect until it continues.

use super::{Cost, Disk};
use std::future::poll_fn;
use std::task::{Poll, Waker};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stall {
    /// A write blocks the directory's thread, as on a frozen file system.
    Everything,
    /// The device hangs, and the page cache works.
    Syncs,
}

#[derive(Debug, Default)]
pub(super) struct Gate {
    stall: Option<Stall>,
    waiting: Vec<Waker>,
}

impl Disk {
    pub(crate) fn set_stall(&self, stall: Option<Stall>) {
        let waiting =
            std::mem::replace(&mut self.lock_state().gate, Gate { stall, waiting: Vec::new() })
                .waiting;
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Completes when an operation of that cost is no longer blocked.
    pub(super) fn until_unstalled(&self, cost: Cost) -> impl Future<Output = ()> {
        poll_fn(move |cx| {
            let gate = &mut self.lock_state().gate;
            if gate
                .stall
                .is_none_or(|stall| stall == Stall::Syncs && !matches!(cost, Cost::Sync(_)))
            {
                return Poll::Ready(());
            }
            if !gate.waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
                gate.waiting.push(cx.waker().clone());
            }
            Poll::Pending
        })
    }
}
