//! Drives one future on two threads, so that it can make a blocking call without a hand-off (docs/adr/0026).
//!
//! The thread that has polled the future makes the call, and then polls it again. The other one is woken only if there is work meanwhile.
#![cfg(not(madsim))]

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::task::{Context, Wake, Waker};
use tokio::sync::oneshot;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;
/// A blocking call. It returns the function that delivers its result.
type Call = Box<dyn FnOnce() -> Box<dyn FnOnce()>>;

#[derive(Default)]
enum Slot {
    /// This thread is not polling for a pair, or the other one is blocked.
    #[default]
    Unavailable,
    Free,
    Taken(Call),
}

thread_local! {
    static SLOT: RefCell<Slot> = const { RefCell::new(Slot::Unavailable) };
}

/// Has this thread run `work` when the current poll ends. Returns `work` if it cannot.
pub(crate) fn run_after_poll<T: 'static, W: FnOnce() -> T + 'static>(work: W) -> Result<oneshot::Receiver<T>, W> {
    SLOT.with_borrow_mut(|slot| {
        let Slot::Free = slot else { return Err(work) };
        let (result, receiver) = oneshot::channel();
        *slot = Slot::Taken(Box::new(|| {
            let outcome = work();
            Box::new(|| drop(result.send(outcome)))
        }));
        Ok(receiver)
    })
}

/// Runs `task` to its end, in the context of `runtime`.
pub(crate) fn spawn(name: &str, runtime: &tokio::runtime::Handle, task: Task) -> io::Result<()> {
    let state = State { task: Some(task), is_woken: true, is_blocked: false, has_ended: false, awake: 0 };
    let pair = Arc::new(Pair { state: Mutex::new(state), work: Condvar::new() });
    for _ in 0..2 {
        let (pair, runtime) = (Arc::clone(&pair), runtime.clone());
        std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            let (_context, _end) = (runtime.enter(), End(&pair));
            pair.run();
        })?;
    }
    Ok(())
}

struct Pair {
    state: Mutex<State>,
    work: Condvar,
}

struct State {
    /// `None` while it is polled.
    task: Option<Task>,
    is_woken: bool,
    /// Whether a thread is in a blocking call.
    is_blocked: bool,
    has_ended: bool,
    /// The threads that will look at `is_woken` before they sleep or block.
    awake: u8,
}

impl Pair {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }

    fn run(self: &Arc<Self>) {
        let waker = Waker::from(Arc::clone(self));
        let mut state = self.state();
        state.awake += 1;
        while !state.has_ended {
            let is_woken = state.is_woken;
            let Some(mut task) = state.task.take_if(|_| is_woken) else {
                state.awake -= 1;
                state = self.work.wait(state).expect("nothing panics while it holds this lock");
                state.awake += 1;
                continue;
            };
            state.is_woken = false;
            SLOT.set(if state.is_blocked { Slot::Unavailable } else { Slot::Free });
            drop(state);
            if task.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return;
            }
            state = self.state();
            state.task = Some(task);
            if let Slot::Taken(call) = SLOT.take() {
                self.block(state, call);
                state = self.state();
            }
        }
    }

    fn block(&self, mut state: MutexGuard<'_, State>, call: Call) {
        (state.is_blocked, state.awake) = (true, state.awake - 1);
        let has_work = state.is_woken;
        drop(state);
        if has_work {
            self.work.notify_one();
        }
        let deliver = call();
        let mut state = self.state();
        (state.is_blocked, state.awake) = (false, state.awake + 1);
        drop(state);
        deliver();
    }
}

impl Wake for Pair {
    fn wake(self: Arc<Self>) {
        let mut state = self.state();
        let needs_thread = !std::mem::replace(&mut state.is_woken, true) && state.awake == 0;
        drop(state);
        if needs_thread {
            self.work.notify_one();
        }
    }
}

/// Ends the other thread too, also after a panic.
struct End<'a>(&'a Pair);

impl Drop for End<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.has_ended = true;
        let task = state.task.take();
        drop(state);
        drop(task);
        self.0.work.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::thread;

    async fn on_pair<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> Option<T> {
        let (result, receiver) = oneshot::channel();
        spawn("pair", &tokio::runtime::Handle::current(), Box::pin(async { drop(result.send(task.await)) })).unwrap();
        receiver.await.ok()
    }

    #[tokio::test]
    async fn the_thread_that_polls_makes_the_call() {
        assert!(run_after_poll(|| ()).is_err(), "this thread belongs to no pair");
        let calls = async {
            for _ in 0..1000 {
                let here = thread::current().id();
                assert_eq!(run_after_poll(|| thread::current().id()).ok().unwrap().await, Ok(here));
            }
        };
        assert!(on_pair(calls).await.is_some());
    }

    #[tokio::test]
    async fn the_task_continues_during_a_call_and_only_one_thread_blocks() {
        let task = async {
            let ((release, released), (begin, begun)) = (mpsc::channel(), oneshot::channel());
            let call = run_after_poll(move || begin.send(()).map(|()| released.recv())).ok().unwrap();
            assert!(run_after_poll(|| ()).is_err());
            begun.await.unwrap();
            assert!(run_after_poll(|| ()).is_err());
            release.send(7).unwrap();
            call.await
        };
        assert_eq!(on_pair(task).await, Some(Ok(Ok(Ok(7)))));
    }

    #[tokio::test]
    async fn a_panic_in_a_call_drops_the_task() {
        assert!(on_pair(async { run_after_poll(|| -> u8 { panic!("expected") }).ok().unwrap().await.unwrap() }).await.is_none());
    }
}
