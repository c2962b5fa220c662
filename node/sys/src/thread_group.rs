//! Drives one future on several threads, so that it can make blocking calls with few hand-offs
//! (docs/internals/adr/0026).
//!
//! The thread that has polled the future makes its first call, and each thread polls the future
//! again after a call. Another thread is woken only for work that arrives meanwhile. One thread is
//! never in a call, so the future always continues.
#![cfg(not(madsim))]

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::task::{Context, Wake, Waker};
use tokio::sync::oneshot;

const THREADS: usize = 8;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;
/// A blocking call. It returns the function that delivers its result.
type Call = Box<dyn FnOnce() -> Box<dyn FnOnce()> + Send>;

/// The calls of the current poll.
struct NewCalls {
    calls: Vec<Call>,
    /// Zero unless this thread is polling for a group.
    limit: usize,
}

thread_local! {
    static NEW_CALLS: RefCell<NewCalls> = const { RefCell::new(NewCalls { calls: Vec::new(), limit: 0 }) };
}

/// Has the group of this thread run `work` when the current poll ends. Returns `work` if it cannot.
pub(crate) fn run_after_poll<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(
    work: W,
) -> Result<oneshot::Receiver<T>, W> {
    NEW_CALLS.with_borrow_mut(|new| {
        if new.calls.len() >= new.limit {
            return Err(work);
        }
        let (result, receiver) = oneshot::channel();
        new.calls.push(Box::new(|| {
            let outcome = work();
            Box::new(|| drop(result.send(outcome)))
        }));
        Ok(receiver)
    })
}

/// Runs `task` to its end, in the context of `runtime`.
pub(crate) fn spawn(name: &str, runtime: &tokio::runtime::Handle, task: Task) -> io::Result<()> {
    let state = State {
        task: Some(task),
        is_woken: true,
        has_ended: false,
        calls: VecDeque::new(),
        blocked: 0,
        idle: Vec::new(),
    };
    let group = Arc::new(Group { state: Mutex::new(state), work: Default::default() });
    for index in 0..THREADS {
        let (shared, runtime) = (Arc::clone(&group), runtime.clone());
        let run = move || {
            let (_context, _end) = (runtime.enter(), End(&shared));
            shared.run(index);
        };
        // A missing thread would count as awake forever.
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(run)
            .inspect_err(|_| drop(End(&group)))?;
    }
    Ok(())
}

struct Group {
    state: Mutex<State>,
    /// One for each thread.
    work: [Condvar; THREADS],
}

struct State {
    /// `None` while it is polled.
    task: Option<Task>,
    is_woken: bool,
    has_ended: bool,
    /// Those that no thread has begun. They go before the next poll.
    calls: VecDeque<Call>,
    /// The number of threads that are in a call.
    blocked: usize,
    /// The threads that wait for work. The last is woken first, because its stack is still in the
    /// processor's cache.
    idle: Vec<usize>,
}

impl Group {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    fn run(self: &Arc<Self>, index: usize) {
        let waker = Waker::from(Arc::clone(self));
        let mut state = self.state();
        while !state.has_ended {
            let is_woken = state.is_woken;
            if let Some(call) = state.calls.pop_front() {
                state.blocked += 1;
                self.wake_threads(state);
                let deliver = call();
                self.state().blocked -= 1;
                deliver();
                state = self.state();
            } else if let Some(mut task) = state.task.take_if(|_| is_woken) {
                state.is_woken = false;
                NEW_CALLS.with_borrow_mut(|new| new.limit = THREADS - 1 - state.blocked);
                drop(state);
                let is_ready = task.as_mut().poll(&mut Context::from_waker(&waker)).is_ready();
                NEW_CALLS.with_borrow_mut(|new| new.limit = 0);
                if is_ready {
                    return;
                }
                state = self.state();
                state.task = Some(task);
                NEW_CALLS.with_borrow_mut(|new| state.calls.extend(new.calls.drain(..)));
            } else {
                state.idle.push(index);
                let is_idle = |state: &mut State| state.idle.contains(&index);
                state =
                    self.work[index].wait_while(state, is_idle).expect("the lock is not poisoned");
            }
        }
    }

    /// Unlocks, and wakes as many threads as the waiting work needs. A thread that is neither idle
    /// nor blocked looks for work before it becomes so.
    fn wake_threads(&self, mut state: MutexGuard<'_, State>) {
        let needed =
            if state.has_ended { THREADS } else { state.calls.len() + usize::from(state.is_woken) };
        let keep = (THREADS - state.blocked).saturating_sub(needed).min(state.idle.len());
        let woken = state.idle.split_off(keep);
        drop(state);
        woken.into_iter().rev().for_each(|index| self.work[index].notify_one());
    }
}

impl Wake for Group {
    fn wake(self: Arc<Self>) {
        let mut state = self.state();
        state.is_woken = true;
        self.wake_threads(state);
    }
}

/// Ends the other threads too, also after a panic.
struct End<'a>(&'a Group);

impl Drop for End<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.has_ended = true;
        let rest = (state.task.take(), std::mem::take(&mut state.calls));
        self.0.wake_threads(state);
        drop(rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::sync::{Barrier, mpsc};
    use std::task::Poll;
    use std::thread;

    async fn on_group<T: Send + 'static>(
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (result, receiver) = oneshot::channel();
        spawn(
            "group",
            &tokio::runtime::Handle::current(),
            Box::pin(async { drop(result.send(task.await)) }),
        )
        .unwrap();
        receiver.await.ok()
    }

    async fn end_poll() {
        let mut has_ended = false;
        poll_fn(|cx| {
            cx.waker().wake_by_ref();
            if std::mem::replace(&mut has_ended, true) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    #[tokio::test]
    async fn the_thread_that_polls_makes_the_first_call() {
        assert!(run_after_poll(|| ()).is_err(), "this thread belongs to no group");
        let calls = async {
            for _ in 0..1000 {
                let here = thread::current().id();
                assert_eq!(run_after_poll(|| thread::current().id()).ok().unwrap().await, Ok(here));
            }
        };
        assert!(on_group(calls).await.is_some());
    }

    #[tokio::test]
    async fn the_task_continues_while_all_other_threads_are_blocked() {
        let task = async {
            let block = |_| {
                let ((release, released), (begin, begun)) = (mpsc::channel(), oneshot::channel());
                (
                    release,
                    begun,
                    run_after_poll(move || begin.send(()).map(|()| released.recv())).ok().unwrap(),
                )
            };
            let mut calls: Vec<_> = (1..THREADS).map(block).collect();
            assert!(run_after_poll(|| ()).is_err());
            for (_, begun, _) in &mut calls {
                begun.await.unwrap();
            }
            assert!(run_after_poll(|| ()).is_err());
            for (release, _, call) in calls {
                release.send(7).unwrap();
                assert_eq!(call.await, Ok(Ok(Ok(7))));
            }
        };
        assert!(on_group(task).await.is_some());
    }

    #[tokio::test]
    async fn calls_of_different_polls_run_concurrently() {
        let task = async {
            for count in (1..THREADS).cycle().take(1000) {
                let (barrier, mut calls) = (Arc::new(Barrier::new(count)), Vec::new());
                for barrier in std::iter::repeat_n(barrier, count) {
                    calls.push(run_after_poll(move || barrier.wait().is_leader()).ok().unwrap());
                    end_poll().await;
                }
                let mut leaders = 0;
                for call in calls {
                    leaders += usize::from(call.await.unwrap());
                }
                assert_eq!(leaders, 1);
            }
        };
        assert!(on_group(task).await.is_some());
    }

    #[tokio::test]
    async fn a_panic_in_a_call_drops_the_task() {
        assert!(
            on_group(async {
                run_after_poll(|| -> u8 { panic!("expected") }).ok().unwrap().await.unwrap()
            })
            .await
            .is_none()
        );
    }
}
