//! Store operations in flight.

use super::{Context, Phase, Write};
use crate::broker::Effect;
use klamm_log::store::StoreFault;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{DirId, LogId, Ticket};

pub(crate) type StoreOutcome = Result<Stored, StoreFault>;

/// Issues tickets, and counts the operations that a shutdown must wait for.
#[derive(Clone, Debug, Default)]
pub(super) struct Tickets {
    next_ticket: u64,
    in_flight: usize,
    /// Operations in flight that a shutdown abandons. The next process resumes an interrupted
    /// compaction.
    background: SortedSet<Ticket>,
    /// The logs whose end has changed during the shutdown.
    changed_logs: SortedSet<LogId>,
}

impl Context {
    pub(crate) fn new_ticket(&mut self) -> Ticket {
        self.tickets.next_ticket += 1;
        Ticket(self.tickets.next_ticket - 1)
    }

    /// Submits an operation whose outcome nobody needs. A fault still takes its directory offline.
    pub(crate) fn store(&mut self, op: StoreOp) -> Ticket {
        let ticket = self.new_ticket();
        self.tickets.in_flight += 1;
        if matches!(op, StoreOp::Space { .. } | StoreOp::Clean { .. }) {
            self.tickets.background.insert(ticket);
        }
        if self.phase() == Phase::Stopping {
            self.tickets.changed_logs.extend(changed_log(&op));
        }
        if let StoreOp::Save { dir, name, .. } = &op {
            let is_urgent = !name.contains('/')
                || name.ends_with("quorum-state")
                || self.phase() == Phase::Stopping;
            self.measure(ticket, *dir, if is_urgent { Write::Flush } else { Write::Background });
        } else if let StoreOp::Create { dir, .. } = &op {
            self.measure(ticket, *dir, Write::Flush);
        }
        self.emit(Effect::Store { ticket, op });
        ticket
    }

    /// Counts an operation towards the health of its directory. Those that name their directory are
    /// counted without this call.
    pub(crate) fn measure(&mut self, ticket: Ticket, dir: DirId, write: Write) {
        self.disks.on_submitted(self.now.at, ticket, dir, write);
    }

    /// Records that the store has completed an operation.
    pub(crate) fn complete_ticket(&mut self, ticket: Ticket) {
        self.tickets.in_flight =
            self.tickets.in_flight.checked_sub(1).expect("the store completes each ticket once");
        self.tickets.background.remove(&ticket);
        self.disks.on_completed(self.now.at, ticket);
    }

    /// Whether the process can exit without abandoning a write.
    pub(crate) fn is_store_idle(&self) -> bool {
        self.tickets.in_flight == self.tickets.background.len()
    }

    /// The logs whose last producer snapshot and transaction index the shutdown has outdated since
    /// the previous call.
    pub(crate) fn take_changed_logs(&mut self) -> SortedSet<LogId> {
        std::mem::take(&mut self.tickets.changed_logs)
    }
}

fn changed_log(op: &StoreOp) -> Option<LogId> {
    use StoreOp::{Append, Reopen, Restart, Truncate};
    if let Append { log, .. } | Truncate { log, .. } | Restart { log, .. } | Reopen { log } = op {
        Some(*log)
    } else {
        None
    }
}

/// The operations of the store or the bucket that a component waits for, each with its purpose.
#[derive(Clone, Debug)]
pub(crate) struct Operations<T>(SortedMap<Ticket, T>);

impl<T> Default for Operations<T> {
    fn default() -> Self {
        Self(SortedMap::new())
    }
}

impl<T> Operations<T> {
    pub(crate) fn submit(&mut self, cx: &mut Context, op: StoreOp, purpose: T) {
        self.0.insert(cx.store(op), purpose);
    }

    /// Waits for an operation that was started elsewhere.
    pub(crate) fn insert(&mut self, ticket: Ticket, purpose: T) {
        self.0.insert(ticket, purpose);
    }

    /// Stops waiting for the operations for which `keep` returns `false`.
    pub(crate) fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        self.0.retain(|_, purpose| keep(purpose));
    }

    /// Like `submit`, for a write to a log in `dir`.
    pub(crate) fn submit_write(&mut self, cx: &mut Context, dir: DirId, op: StoreOp, purpose: T) {
        let write = if let StoreOp::Append { batches, .. } = &op {
            Some(Write::Append {
                bytes: batches.iter().map(|batch| u64::from(batch.header().bytes)).sum(),
            })
        } else {
            matches!(op, StoreOp::Sync { .. } | StoreOp::Save { .. }).then_some(Write::Flush)
        };
        let ticket = cx.store(op);
        if let Some(write) = write {
            cx.measure(ticket, dir, write);
        }
        self.0.insert(ticket, purpose);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Ticket, &T)> {
        self.0.iter().map(|(ticket, purpose)| (*ticket, purpose))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(&self, ticket: Ticket) -> Option<&T> {
        self.0.get(&ticket)
    }

    pub(crate) fn contains(&self, ticket: Ticket) -> bool {
        self.0.contains_key(&ticket)
    }

    pub(crate) fn take(&mut self, ticket: Ticket) -> Option<T> {
        self.0.remove(&ticket)
    }
}
