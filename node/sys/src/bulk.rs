//! Threads that send large responses from files, apart from those that serve requests and decide
//! (docs/internals/adr/0026).
//!
//! The scheduler makes a busy thread wait for a core, and lets a mostly idle one run at once. So
//! small requests must not share a thread with backlog readers.

/// The simulator has one thread, and computing takes no virtual time.
#[cfg(madsim)]
pub async fn run<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    work.await
}

#[cfg(not(madsim))]
pub use real::{run, start};

#[cfg(not(madsim))]
mod real {
    use std::future::poll_fn;
    use std::pin::Pin;
    use std::sync::{Arc, LazyLock, Mutex, PoisonError};
    use std::task::Poll;
    use tokio::runtime::{Builder, Runtime};
    use tokio::task::JoinHandle;

    /// Sockets stay registered with the runtime that opened them.
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        let threads = crate::host::worker_threads();
        Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("bulk")
            .enable_time()
            .build()
            .expect("the system starts a thread")
    });

    /// Otherwise they start at their first use, when the process may have reached its limit of
    /// threads.
    pub fn start() {
        LazyLock::force(&RUNTIME);
    }

    struct Running<W, T> {
        work: Arc<Mutex<Option<Pin<Box<W>>>>>,
        task: JoinHandle<T>,
    }

    /// Polls `work` once in place, so that this is pending only if `work` is, and drives the rest
    /// on these threads. Dropping the future drops `work` at once, or as soon as its current poll
    /// ends.
    pub async fn run<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
        let mut work = Box::pin(work);
        if let Poll::Ready(outcome) = poll_fn(|cx| Poll::Ready(work.as_mut().poll(cx))).await {
            return outcome;
        }
        let work = Arc::new(Mutex::new(Some(work)));
        let shared = Arc::clone(&work);
        let task = RUNTIME.spawn(poll_fn(move |cx| {
            shared
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .as_mut()
                .map_or(Poll::Pending, |work| work.as_mut().poll(cx))
        }));
        let mut running = Running { work, task };
        (&mut running.task)
            .await
            .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }

    impl<W, T> Drop for Running<W, T> {
        /// An abort alone would leave the work's socket and files open until its thread gets to it.
        fn drop(&mut self) {
            self.task.abort();
            self.work.lock().unwrap_or_else(PoisonError::into_inner).take();
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;
    use std::sync::Arc;

    #[tokio::test]
    async fn work_continues_on_another_thread() {
        let thread = run(async {
            tokio::task::yield_now().await;
            std::thread::current()
        });
        assert_eq!(thread.await.name(), Some("bulk"));
    }

    /// A connection whose send is pending may be closed as a slow reader.
    #[test]
    fn work_that_does_not_wait_ends_in_the_first_poll() {
        let thread = FutureExt::now_or_never(pin!(run(async { std::thread::current().id() })));
        assert_eq!(thread, Some(std::thread::current().id()));
    }

    #[tokio::test]
    async fn dropping_the_future_frees_what_the_work_holds() {
        let resource = Arc::new(());
        let (held, (started, has_started)) =
            (Arc::clone(&resource), tokio::sync::oneshot::channel());
        let work = run(async move {
            let _held = held;
            tokio::task::yield_now().await;
            started.send(()).expect("the receiver exists");
            std::future::pending::<()>().await;
        });
        tokio::select! {
            () = work => unreachable!("it never ends"),
            _ = has_started => {}
        }
        assert_eq!(Arc::strong_count(&resource), 1);
    }
}
