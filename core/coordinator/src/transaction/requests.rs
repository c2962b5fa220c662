//! Operations that wait for their response: blocked while the previous transaction completes, then
//! held until the state that they report is committed.

use super::rules::{Rules, Step};
use super::{Event, Operation, Part, Reply, Transaction, TransactionCoordinator};
use crate::runtime::{Failure, Lifecycle, WaitId};
use klamm_config::limits::share_of_new;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::{mutant, probe};
use std::sync::Arc;
use std::time::Duration;

/// How long a response waits for its state to be committed.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// An operation that has no response yet.
#[derive(Clone, Debug)]
pub struct Request {
    part: Part,
    shard: PartitionIndex,
    id: Arc<str>,
}

#[derive(Clone, Debug)]
pub enum Waiter {
    /// Waits for the previous transaction to complete.
    Blocked(Request, Operation),
    /// Waits for the commit of the state that it reports.
    Response(Request, Result<Reply, ErrorCode>),
    /// The markers of an id's transaction wait for the commit of its decision.
    Markers(PartitionIndex, Arc<str>),
}

impl TransactionCoordinator {
    /// Starts an operation on the id in shard `at`. `Event::Completed` follows.
    ///
    /// Kafka fails an operation with `CONCURRENT_TRANSACTIONS` while the previous transaction
    /// completes, and the client backs off. Here it first waits up to `max_wait`, which is usually
    /// enough.
    pub fn submit(
        &mut self,
        now: Now,
        part: Part,
        (at, id): (PartitionIndex, &str),
        operation: Operation,
        max_wait: Duration,
    ) {
        let is_timeout_invalid = matches!(operation, Operation::Init { timeout_ms, .. } if !(1..=self.config.timeout_max_ms).contains(&timeout_ms.into()));
        let code = if id.is_empty() {
            ErrorCode::INVALID_REQUEST
        } else if is_timeout_invalid {
            ErrorCode::INVALID_TRANSACTION_TIMEOUT
        } else if let Err(code) = self.runtime.active(at) {
            code
        } else {
            let request = Request { part, shard: at, id: id.into() };
            return self.run(now, request, operation, Some(now.at.after(max_wait)));
        };
        self.events.push_back(Event::Completed(part, Err(code)));
    }

    /// If the operation is blocked, it fails at `deadline`.
    fn run(&mut self, now: Now, request: Request, operation: Operation, deadline: Option<Instant>) {
        let at = request.shard;
        let id = request.id.clone();
        if let Some(outcome) = self.apply(now, at, &id, &operation).transpose() {
            let needs = [(at, self.runtime.shard(at).mark_of(&id))];
            let deadline = now.at.after(COMMIT_TIMEOUT);
            self.hold(Waiter::Response(request, outcome), needs, Some(deadline));
        } else {
            let wait = self.runtime.park(at, Waiter::Blocked(request, operation), deadline);
            self.blocked.insert((id, wait));
        }
    }

    /// `None` if the operation is blocked.
    fn apply(
        &mut self,
        now: Now,
        at: PartitionIndex,
        id: &Arc<str>,
        operation: &Operation,
    ) -> Result<Option<Reply>, ErrorCode> {
        let known = self.runtime.shard(at).get(id).map(|entry| &entry.txn);
        let Step { write, reply } =
            Rules { wall: now.wall, is_v2: self.is_v2, spare_id: &mut self.spare_id }
                .apply(known, operation)?;
        if let Some(next) = write {
            self.check_room(now, id, known.map(|txn| txn.bytes(id)), &next)?;
            self.write(now, at, id, next);
        }
        Ok(reply)
    }

    /// New ids leave a quarter of `transaction.coordinator.max.bytes` to the transactions of the
    /// existing ones. Clients retry the error.
    fn check_room(
        &mut self,
        now: Now,
        id: &str,
        before: Option<usize>,
        next: &Transaction,
    ) -> Result<(), ErrorCode> {
        let limit = self.config.bytes_max;
        let growth = next.bytes(id).saturating_sub(before.unwrap_or(0));
        let usable = if before.is_some() { limit } else { share_of_new(limit) };
        if growth == 0 || self.bytes() + growth <= usable {
            return Ok(());
        }
        if self.warnings.allows(now.at) {
            let id = &id[..id.floor_char_boundary(256)];
            self.runtime.warn(format!(
                "rejecting transactional id {id:?}: transaction.coordinator.max.bytes ({limit}) \
                 reached; reuse ids, lower transactional.id.expiration.ms or raise the limit"
            ));
        }
        // librdkafka retries any error of InitProducerId, but fails the transaction if it cannot
        // add a partition for lack of quota.
        Err(if before.is_some() {
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        } else {
            ErrorCode::THROTTLING_QUOTA_EXCEEDED
        })
    }

    /// Repeats the operations that have waited for an id's transaction to complete, in the order of
    /// their arrival.
    pub(super) fn unblock(&mut self, now: Now, id: &Arc<str>) {
        let of_id = (id.clone(), WaitId::MIN)..=(id.clone(), WaitId::MAX);
        let blocked: Vec<_> = self.blocked.extract_if(of_id, |_| true).collect();
        for (_, wait) in blocked {
            let wait = self.runtime.take(wait);
            let Waiter::Blocked(request, operation) = wait.waiter else {
                unreachable!("only blocked operations are listed")
            };
            self.run(now, request, operation, wait.deadline);
        }
    }

    pub(super) fn respond(&mut self, request: &Request, outcome: Result<Reply, ErrorCode>) {
        self.events.push_back(Event::Completed(request.part, outcome));
    }

    pub(super) fn fail_blocked(&mut self, wait: WaitId, request: &Request, failure: Failure) {
        self.blocked.remove(&(request.id.clone(), wait));
        match failure {
            Failure::TimedOut => self.time_out(request, ErrorCode::CONCURRENT_TRANSACTIONS),
            Failure::Unloaded(_) => self.respond(request, Err(failure.code())),
        }
    }

    pub(super) fn fail_held(&mut self, request: &Request, failure: Failure) {
        match failure {
            Failure::TimedOut => {
                probe!("the state of a transaction is not committed in time");
                self.time_out(request, failure.code());
            }
            Failure::Unloaded(_) => self.respond(request, Err(failure.code())),
        }
    }

    fn time_out(&mut self, request: &Request, code: ErrorCode) {
        let Request { shard: at, id, .. } = request;
        mutant!(FenceAppendFailed, _ = self.entry_mut(*at, id).map(|it| it.txn.retrying = None));
        self.respond(request, Err(code));
    }
}
