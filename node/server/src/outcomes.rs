//! Carries the outcomes of store operations to the driver, in order. Waking its thread is a
//! noticeable part of a commit, so not all of them do.

use klamm_log::store::Outcome;
use klamm_protocol::id::Ticket;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::mpsc;

type Outcomes = Vec<(Ticket, Outcome)>;

pub(crate) fn channel() -> (OutcomeSender, OutcomeReceiver) {
    let (queue, (wake, woken)) = (Queue::default(), mpsc::channel(1));
    (
        OutcomeSender { queue: queue.clone(), wake },
        OutcomeReceiver { queue, woken, backlog: VecDeque::new() },
    )
}

#[derive(Clone, Default)]
struct Queue(Arc<Mutex<Outcomes>>);

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Outcomes> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

#[derive(Clone)]
pub(crate) struct OutcomeSender {
    queue: Queue,
    wake: mpsc::Sender<()>,
}

impl OutcomeSender {
    /// Unless they are urgent, they wait until the driver wakes for another reason.
    pub(crate) fn send(&self, outcomes: Outcomes, is_urgent: bool) {
        self.queue.lock().extend(outcomes);
        if is_urgent {
            // It fails if a wake-up is pending already, or the driver has ended.
            let _ = self.wake.try_send(());
        }
    }
}

pub(crate) struct OutcomeReceiver {
    queue: Queue,
    woken: mpsc::Receiver<()>,
    /// Received, and not handled yet.
    backlog: VecDeque<(Ticket, Outcome)>,
}

impl OutcomeReceiver {
    /// Waits for urgent outcomes, which may have been taken already.
    pub(crate) async fn urgent(&mut self) {
        self.woken.recv().await.expect("the store outlives the driver");
    }

    /// Adds all that has been sent to the backlog.
    pub(crate) fn receive(&mut self) {
        self.backlog.extend(self.queue.lock().drain(..));
    }

    /// The oldest outcome of the backlog.
    pub(crate) fn pop(&mut self) -> Option<(Ticket, Outcome)> {
        self.backlog.pop_front()
    }

    pub(crate) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use klamm_log::store::Stored;

    #[test]
    fn only_urgent_outcomes_wake_the_driver_and_none_overtakes_another() {
        let (sender, mut receiver) = channel();
        for (ticket, is_urgent) in [(1, false), (2, true), (3, false)] {
            sender.send(vec![(Ticket(ticket), Ok(Stored::Done))], is_urgent);
            assert_eq!(receiver.urgent().now_or_never().is_some(), is_urgent);
            receiver.receive();
        }
        let tickets = std::iter::from_fn(|| receiver.pop()).map(|(ticket, _)| ticket.0);
        assert_eq!(tickets.collect::<Vec<_>>(), [1, 2, 3]);
    }
}
