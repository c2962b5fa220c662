//! Operations that wait for their response: blocked while the previous transaction completes, then
//! held until the state that they report is committed.

use super::rules::{Rules, Step};
use super::shard::AfterCommit;
use super::{Event, Operation, Part, Reply, Timer, Transaction, TransactionCoordinator};
use crate::runtime::Decision;
use crate::runtime::Mark;
use klamm_config::limits::share_of_new;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::{mutant, probe};
use std::sync::Arc;
use std::time::Duration;

/// How long a response waits for its state to be committed.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
enum Stage {
    Blocked(Operation),
    Held(Mark, Result<Reply, ErrorCode>),
}

#[derive(Clone, Debug)]
pub(super) struct Waiter {
    part: Part,
    shard: PartitionIndex,
    id: Arc<str>,
    deadline: Instant,
    stage: Stage,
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
        } else if self.is_loading(at) {
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        } else if !self.has_shard(at) {
            ErrorCode::NOT_COORDINATOR
        } else {
            return self.run(
                now,
                Waiter {
                    part,
                    shard: at,
                    id: id.into(),
                    deadline: now.at.after(max_wait),
                    stage: Stage::Blocked(operation),
                },
            );
        };
        self.events.push_back(Event::Completed(part, Err(code)));
    }

    fn run(&mut self, now: Now, mut waiter: Waiter) {
        let at = waiter.shard;
        let id = waiter.id.clone();
        if let Stage::Blocked(operation) = &waiter.stage
            && let Some(outcome) = self.apply(now, at, &id, operation).transpose()
        {
            let mark = self.shard(at).mark_of(&id);
            if self.shard(at).appends.is_committed(mark) {
                return self.events.push_back(Event::Completed(waiter.part, outcome));
            }
            waiter.stage = Stage::Held(mark, outcome);
            waiter.deadline = now.at.after(COMMIT_TIMEOUT);
        }
        self.next_waiter += 1;
        let number = self.next_waiter;
        match waiter.stage {
            Stage::Blocked(_) => self.blocked.insert((id, number)),
            Stage::Held(mark, _) => {
                self.shard(at).waits.insert((mark, AfterCommit::Respond(number)))
            }
        };
        self.timers.insert((waiter.deadline, Timer::Request(number)));
        self.waiters.insert(number, waiter);
    }

    /// `None` if the operation is blocked.
    fn apply(
        &mut self,
        now: Now,
        at: PartitionIndex,
        id: &Arc<str>,
        operation: &Operation,
    ) -> Result<Option<Reply>, ErrorCode> {
        let known = self.shards[&at].get(id).map(|entry| &entry.txn);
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
            self.decisions.push_back(Decision::Warn(format!(
                "rejecting transactional id {id:?}: transaction.coordinator.max.bytes ({limit}) \
                 reached; reuse ids, lower transactional.id.expiration.ms or raise the limit"
            )));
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
        for number in self
            .blocked
            .range((id.clone(), 0)..=(id.clone(), u64::MAX))
            .map(|(_, number)| *number)
            .collect::<Vec<_>>()
        {
            let waiter = self.take(number);
            self.run(now, waiter);
        }
    }

    pub(super) fn respond(&mut self, number: u64) {
        let Waiter { part, stage: Stage::Held(_, outcome), .. } = self.take(number) else {
            unreachable!("only held responses wait for a commit")
        };
        self.events.push_back(Event::Completed(part, outcome));
    }

    pub(super) fn time_out(&mut self, number: u64) {
        let Waiter { part, shard: at, id, stage, .. } = self.take(number);
        mutant!(FenceAppendFailed, _ = self.entry_mut(at, &id).map(|it| it.txn.retrying = None));
        let code = match stage {
            Stage::Blocked(_) => ErrorCode::CONCURRENT_TRANSACTIONS,
            Stage::Held(..) => {
                probe!("the state of a transaction is not committed in time");
                ErrorCode::COORDINATOR_NOT_AVAILABLE
            }
        };
        self.events.push_back(Event::Completed(part, Err(code)));
    }

    pub(super) fn fail_waiters(&mut self, at: PartitionIndex) {
        for number in self
            .waiters
            .iter()
            .filter(|(_, waiter)| waiter.shard == at)
            .map(|(number, _)| *number)
            .collect::<Vec<_>>()
        {
            let part = self.take(number).part;
            self.events.push_back(Event::Completed(part, Err(ErrorCode::NOT_COORDINATOR)));
        }
    }

    fn take(&mut self, number: u64) -> Waiter {
        let waiter = self.waiters.remove(&number).expect("the waiter exists");
        self.timers.remove(&(waiter.deadline, Timer::Request(number)));
        match (&waiter.stage, self.shards.get_mut(&waiter.shard)) {
            (Stage::Blocked(_), _) => self.blocked.remove(&(waiter.id.clone(), number)),
            (Stage::Held(mark, _), shard) => shard
                .is_some_and(|shard| shard.waits.remove(&(*mark, AfterCommit::Respond(number)))),
        };
        waiter
    }
}
