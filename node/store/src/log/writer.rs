//! The writer of a log: it executes the log's jobs in order, and writes adjacent appends with one
//! call.

use super::Log;
use crate::completions::Operation;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::Batch;
use klamm_sys::fs::Boxed;
use std::sync::Arc;

/// Queued appends are written together up to this many batches.
const RUN_BATCHES: usize = 512;
/// And this many bytes.
const RUN_BYTES: u64 = 4 << 20;

type Call = Box<dyn FnOnce(&Arc<Log>) + Send>;
type Task = Box<dyn FnOnce(Arc<Log>) -> Boxed<'static, ()> + Send>;

/// A job does not refer to its log, which would be a reference cycle.
pub(super) enum Job {
    Append(Append),
    Call(Call),
    Task(Task),
}

pub(crate) struct Append {
    pub(crate) op: Operation,
    pub(crate) at: Offset,
    pub(crate) batches: Vec<Batch>,
}

impl Log {
    pub(crate) fn enqueue_append(self: &Arc<Self>, append: Append) {
        self.enqueue(Job::Append(append));
    }

    /// Calls `call` when all earlier jobs have ended.
    pub(crate) fn enqueue_call(self: &Arc<Self>, call: impl FnOnce(&Arc<Self>) + Send + 'static) {
        self.enqueue(Job::Call(Box::new(call)));
    }

    /// Runs `task` when all earlier jobs have ended. Later jobs wait for it.
    pub(crate) fn enqueue_task<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        task: impl FnOnce(Arc<Self>) -> F + Send + 'static,
    ) {
        self.enqueue(Job::Task(Box::new(|log| Box::pin(task(log)))));
    }

    /// Frees the queue's memory, for a log that may stay idle.
    pub(crate) fn shrink_queue(&self) {
        self.writes.shrink_to_fit();
    }

    fn enqueue(self: &Arc<Self>, job: Job) {
        if self.writes.push(job) {
            self.cx.spawner.spawn(Arc::clone(self).drain());
        }
    }

    async fn drain(self: Arc<Self>) {
        while let Some(job) = self.writes.pop() {
            match job {
                Job::Append(first) => self.append(self.take_run(first)).await,
                Job::Call(call) => call(&self),
                Job::Task(task) => task(Arc::clone(&self)).await,
            }
        }
    }

    fn take_run(&self, first: Append) -> Vec<Append> {
        let (mut batches, mut bytes) = (first.batches.len(), first.op.bytes());
        let mut fits = |job: &Job| {
            let Job::Append(next) = job else { return false };
            (batches, bytes) = (batches + next.batches.len(), bytes + next.op.bytes());
            batches <= RUN_BATCHES && bytes <= RUN_BYTES
        };
        let mut run = vec![first];
        while let Some(Job::Append(next)) = self.writes.pop_if(&mut fits) {
            run.push(next);
        }
        run
    }
}

#[cfg(test)]
mod tests {
    use super::super::{DirContext, LogState};
    use super::*;
    use klamm_protocol::id::{LogId, Ticket};

    #[tokio::test]
    async fn a_run_ends_at_its_size_limit_and_before_any_other_job() {
        let (cx, mut tasks, _root) = DirContext::temporary().await;
        let log = Log::new(LogId(0), "t-0".to_owned(), &cx, LogState::creating());
        let append = |bytes| {
            log.enqueue_append(Append {
                op: cx.completions.begin(Ticket(0), bytes),
                at: Offset::ZERO,
                batches: Vec::new(),
            })
        };
        [1, RUN_BYTES - 1, 1, 1].into_iter().for_each(append);
        log.enqueue_call(|_| {});
        append(1);
        let runs = std::iter::from_fn(|| log.writes.pop())
            .map(|job| if let Job::Append(first) = job { log.take_run(first).len() } else { 0 });
        assert_eq!(runs.collect::<Vec<_>>(), [2, 2, 0, 1]);
        tasks.clear();
    }
}
