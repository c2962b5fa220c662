//! What the transaction coordinator does when a shard is loaded or unloaded, a timer expires, or a
//! wait ends.

use super::requests::Waiter;
use super::shard::Shard;
use super::{Event, Status, TransactionCoordinator};
use crate::Topics;
use crate::runtime::{Failure, Runtime, StateMachine, Wait};
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::Now;
use klamm_protocol::topic::name::TRANSACTIONS_TOPIC;
use klamm_protocol::{mutant, probe};
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// The timeout of an id's ongoing transaction.
    Transaction(Arc<str>),
    /// Begins the periodic check for expired ids, or continues it after this one.
    Expiration(Option<Arc<str>>),
}

impl StateMachine for TransactionCoordinator {
    const TOPIC: &'static str = TRANSACTIONS_TOPIC;
    type Shard = Shard;
    type Timer = Timer;
    type Waiter = Waiter;

    fn runtime(&self) -> &Runtime<Self> {
        &self.runtime
    }

    fn runtime_mut(&mut self) -> &mut Runtime<Self> {
        &mut self.runtime
    }

    fn on_loaded(&mut self, now: Now, at: PartitionIndex) {
        self.runtime.activate(at);
        let open: Vec<_> =
            self.runtime.shard(at).open().map(|(id, txn)| (id.clone(), txn.status)).collect();
        self.runtime.add_work(now, open.len());
        for (id, status) in open {
            if status == Status::Ongoing {
                probe!("a new coordinator takes over an ongoing transaction");
            } else {
                mutant!(PreparedNotResumed, continue);
                probe!("a new coordinator completes a decided transaction");
            }
            self.schedule(now, at, &id);
        }
        self.runtime.set_timer(
            now.at.after(self.config.expiration_check),
            at,
            Timer::Expiration(None),
        );
    }

    fn on_unloaded(&mut self, at: PartitionIndex, _: &Shard) {
        self.events.push_back(Event::Unloaded(at));
    }

    fn on_timer(&mut self, now: Now, at: PartitionIndex, timer: Timer, _: &dyn Topics) {
        match timer {
            Timer::Transaction(id) => self.abort_timed_out(now, at, &id),
            Timer::Expiration(last) => self.expire(now, at, last.as_deref()),
        }
    }

    fn complete(&mut self, waiter: Waiter) {
        match waiter {
            Waiter::Blocked(..) => unreachable!("a blocked operation waits for no append"),
            Waiter::Response(request, outcome) => self.respond(&request, outcome),
            Waiter::Markers(at, id) => self.write_markers(at, id),
        }
    }

    fn fail(&mut self, wait: Wait<Waiter>, failure: Failure) {
        match wait.waiter {
            Waiter::Blocked(request, _) => self.fail_blocked(wait.id, &request, failure),
            Waiter::Response(request, _) => self.fail_held(&request, failure),
            // The shard's next coordinator writes them.
            Waiter::Markers(..) => {}
        }
    }
}
