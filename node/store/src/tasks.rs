//! A minimal executor that runs the futures of one log directory under one waker, without a
//! runtime.
//!
//! They are polled one at a time. The locks of a directory's state exist only to make it `Send`.

use klamm_protocol::mutant;
use std::future::{Future, poll_fn};
use std::mem::{replace, take};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// How often one turn looks for tasks that were woken meanwhile.
const PASSES_PER_TURN: usize = 64;

/// Takes a lock that is never held across a panic or an await.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the lock is not poisoned")
}

#[derive(Default)]
struct Inbox {
    spawned: Vec<Task>,
    woken: Vec<usize>,
    driver: Option<Waker>,
}

/// Starts tasks, from inside and outside of other tasks.
#[derive(Clone, Default)]
pub(crate) struct Spawner(Arc<Mutex<Inbox>>);

impl Spawner {
    /// Starts a task; it is first polled at the next turn.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let driver = {
            let mut inbox = lock(&self.0);
            inbox.spawned.push(Box::pin(task));
            inbox.driver.take()
        };
        if let Some(driver) = driver {
            driver.wake();
        }
    }
}

/// Wakes one task.
struct TaskWaker {
    slot: usize,
    /// Whether the slot is listed as woken. Further wake-ups before its next poll are dropped.
    is_woken: AtomicBool,
    inbox: Arc<Mutex<Inbox>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if self.is_woken.swap(true, Ordering::AcqRel) {
            return;
        }
        let driver = {
            let mut inbox = lock(&self.inbox);
            inbox.woken.push(self.slot);
            inbox.driver.take()
        };
        if let Some(driver) = driver {
            driver.wake();
        }
    }
}

/// The tasks. A late wake-up of a slot that has been reused only causes one needless poll.
#[derive(Default)]
pub(crate) struct Tasks {
    spawner: Spawner,
    slots: Vec<Option<Task>>,
    wakers: Vec<(Arc<TaskWaker>, Waker)>,
    free: Vec<usize>,
    /// What one pass polls. Empty between passes, and swapped with those of the inbox to avoid
    /// allocations.
    spawned: Vec<Task>,
    woken: Vec<usize>,
}

impl Tasks {
    pub(crate) fn spawner(&self) -> Spawner {
        self.spawner.clone()
    }

    /// Polls what was started or woken; `cx` will be woken when there is more. It returns after a
    /// bounded number of passes, because what the tasks wait for may need the thread, for example
    /// to renew tokio's poll budget.
    pub(crate) fn turn(&mut self, cx: &Context<'_>) {
        for _ in 0..PASSES_PER_TURN {
            let (mut spawned, mut woken) = {
                let mut inbox = lock(&self.spawner.0);
                if inbox.spawned.is_empty() && inbox.woken.is_empty() {
                    inbox.driver = Some(cx.waker().clone());
                    return;
                }
                (
                    replace(&mut inbox.spawned, take(&mut self.spawned)),
                    replace(&mut inbox.woken, take(&mut self.woken)),
                )
            };
            for slot in woken.drain(..) {
                self.poll(slot);
            }
            for task in spawned.drain(..) {
                let slot = self.place(task);
                self.poll(slot);
            }
            (self.spawned, self.woken) = (spawned, woken);
        }
        cx.waker().wake_by_ref();
    }

    /// Drops the registered waker. The next `turn` registers one again.
    pub(crate) fn forget_waker(&self) {
        lock(&self.spawner.0).driver = None;
    }

    /// Drops all tasks.
    pub(crate) fn clear(&mut self) {
        self.slots.clear();
        let spawned = take(&mut lock(&self.spawner.0).spawned);
        drop(spawned);
    }

    fn place(&mut self, task: Task) -> usize {
        if let Some(slot) = self.free.pop() {
            self.slots[slot] = Some(task);
            return slot;
        }
        let slot = self.slots.len();
        self.slots.push(Some(task));
        let task_waker = Arc::new(TaskWaker {
            slot,
            is_woken: AtomicBool::new(false),
            inbox: Arc::clone(&self.spawner.0),
        });
        self.wakers.push((Arc::clone(&task_waker), task_waker.into()));
        slot
    }

    fn poll(&mut self, slot: usize) {
        let (task_waker, waker) = &self.wakers[slot];
        // A swap, so that the task sees the work of every waker that found the flag set.
        task_waker.is_woken.swap(false, Ordering::AcqRel);
        let Some(task) = &mut self.slots[slot] else { return };
        if task.as_mut().poll(&mut Context::from_waker(waker)).is_ready() {
            self.slots[slot] = None;
            self.free.push(slot);
        }
    }
}

/// A condition variable for futures.
#[derive(Default)]
pub(crate) struct Signal(Mutex<Vec<Waker>>);

impl Signal {
    /// Makes all waiters check their condition again.
    pub(crate) fn notify(&self) {
        for waker in take(&mut *lock(&self.0)) {
            waker.wake();
        }
    }

    /// Waits until `ready` returns true. It is called again after each `notify`.
    pub(crate) async fn until(&self, mut ready: impl FnMut() -> bool) {
        let mut registered = None;
        poll_fn(|cx| {
            if ready() {
                return Poll::Ready(());
            }
            let mut waiting = lock(&self.0);
            // One task may wait for several signals, and is polled for each.
            let own: Option<&Waker> = registered.and_then(|at: usize| waiting.get(at));
            if !own.is_some_and(|waker| waker.will_wake(cx.waker())) {
                registered = Some(waiting.len());
                waiting.push(cx.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }
}

/// Runs all of `work`, at most `limit` at a time, and gives the results in the order of the work.
pub(crate) async fn at_most<T, W: Future<Output = T>>(
    limit: usize,
    work: impl IntoIterator<Item = W>,
) -> Vec<T> {
    mutant!(DescriptorsUnbounded, let limit = usize::MAX);
    let mut remaining = work.into_iter().enumerate();
    let mut running: Vec<(usize, Pin<Box<W>>)> = Vec::new();
    let mut results: Vec<Option<T>> = Vec::new();
    poll_fn(|cx| {
        loop {
            while running.len() < limit
                && let Some((index, future)) = remaining.next()
            {
                running.push((index, Box::pin(future)));
                results.push(None);
            }
            let before = running.len();
            running.retain_mut(|(index, future)| match future.as_mut().poll(cx) {
                Poll::Ready(result) => {
                    results[*index] = Some(result);
                    false
                }
                Poll::Pending => true,
            });
            if running.is_empty() && before < limit {
                return Poll::Ready(());
            }
            if running.len() == before {
                return Poll::Pending;
            }
        }
    })
    .await;
    results.into_iter().map(|result| result.expect("all of the work has ended")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicUsize;

    #[test]
    fn at_most_so_many_futures_run_and_a_signal_wakes_them() {
        let (mut tasks, cx) = (Tasks::default(), Context::from_waker(Waker::noop()));
        let shared = Arc::new((
            Signal::default(),
            AtomicUsize::new(0),
            AtomicUsize::new(0),
            Mutex::new(Vec::new()),
        ));
        let (signal, started, released, results) = &*shared;
        let task = Arc::clone(&shared);
        tasks.spawner().spawn(async move {
            let (signal, started, released, results) = &*task;
            let work = [1, 0, 2].into_iter().map(|number| async move {
                started.fetch_add(1, Ordering::Relaxed);
                signal.until(|| number < released.load(Ordering::Relaxed)).await;
                number
            });
            *lock(results) = at_most(2, work).await;
        });
        for (release, expected) in [(0, 2), (1, 3), (3, 3)] {
            released.store(release, Ordering::Relaxed);
            signal.notify();
            tasks.turn(&cx);
            assert_eq!(started.load(Ordering::Relaxed), expected);
        }
        assert_eq!(*lock(results), [1, 0, 2]);
    }
}
