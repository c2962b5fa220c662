//! Runs each log directory on a thread of its own, and connects them to the driver.

use super::node::StoreTask;
use crate::store::{Directory, Router, Store};
use crate::sys::blocking;
use crate::sys::fs::Fs;
use bytes::Bytes;
use klamm_core::collections::SortedMap;
use klamm_core::id::{DirId, Ticket};
use klamm_core::store::StoreFault;
use klamm_core::store::op::{Outcome, StoreOp};
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use tokio::sync::{mpsc, oneshot};

/// Operations given to a directory before it works on them.
const OPS_AT_ONCE: usize = 256;

pub(crate) type StoreDone = (Ticket, Outcome);

/// Submits operations. The directories stop when it is dropped.
pub(crate) struct StoreQueues {
    router: Router,
    queues: SortedMap<DirId, mpsc::UnboundedSender<(Ticket, StoreOp)>>,
    done: mpsc::UnboundedSender<StoreDone>,
}

impl StoreQueues {
    pub(crate) fn submit(&mut self, ticket: Ticket, op: StoreOp) {
        match self.router.route(&op) {
            Ok(dir) => self.queues[&dir].send((ticket, op)).expect("the store outlives the driver"),
            Err(fault) => drop(self.done.send((ticket, Err(fault)))),
        }
    }
}

/// The clean shutdown of the directories.
pub(super) struct StoreShutdown {
    mark: Arc<OnceLock<Bytes>>,
    closed: Vec<(DirId, oneshot::Receiver<Result<(), StoreFault>>)>,
}

impl StoreShutdown {
    /// Has the directories close cleanly when their queues are dropped. `mark` is the content of the clean shutdown file.
    pub(super) fn request(&self, mark: Bytes) {
        self.mark.get_or_init(|| mark);
    }

    /// Waits for all directories, and returns the first failure.
    pub(super) async fn wait(self) -> Result<(), String> {
        let mut outcome = Ok(());
        for (dir, closed) in self.closed {
            outcome = outcome.and(match closed.await {
                // A corrupt log was reported when it was found. It only makes the next start scan its directory.
                Ok(Ok(()) | Err(StoreFault::Damaged { .. })) => Ok(()),
                Ok(Err(fault)) => Err(format!("cannot close log directory {dir} cleanly: {fault}")),
                Err(_) => Err("the storage task ended unexpectedly; this is a bug".to_owned()),
            });
        }
        outcome
    }
}

/// `run_first` drives the first directory.
pub(super) fn start<F: Fs>(
    store: Store<F>,
    run_first: impl FnOnce(StoreTask) -> io::Result<()>,
    done: mpsc::UnboundedSender<StoreDone>,
) -> io::Result<(StoreQueues, StoreShutdown)> {
    let ((router, directories), mut run_first) = (store.into_parts(), Some(run_first));
    let (mut queues, mut shutdown) = (SortedMap::new(), StoreShutdown { mark: Arc::default(), closed: Vec::new() });
    for (dir, directory) in directories {
        let ((queue, ops), (report, closed)) = (mpsc::unbounded_channel(), oneshot::channel());
        queues.insert(dir, queue);
        shutdown.closed.push((dir, closed));
        let task = Box::pin(run(directory, ops, done.clone(), Arc::clone(&shutdown.mark), report));
        match run_first.take() {
            Some(run_first) => run_first(task)?,
            None => blocking::spawn_thread(format!("store-{dir}"), task)?,
        }
    }
    Ok((StoreQueues { router, queues, done }, shutdown))
}

async fn run(
    mut directory: Directory,
    mut ops: mpsc::UnboundedReceiver<(Ticket, StoreOp)>,
    done: mpsc::UnboundedSender<StoreDone>,
    mark: Arc<OnceLock<Bytes>>,
    closed: oneshot::Sender<Result<(), StoreFault>>,
) {
    let mut taken = Vec::with_capacity(OPS_AT_ONCE);
    poll_fn(|cx| {
        loop {
            // Operations first: what comes together is written together.
            let more = ops.poll_recv_many(cx, &mut taken, OPS_AT_ONCE);
            taken.drain(..).for_each(|(ticket, op)| directory.start(ticket, op));
            directory.turn(cx);
            while let Some(outcome) = directory.take_done() {
                drop(done.send(outcome));
            }
            match more {
                Poll::Ready(0) => return Poll::Ready(()),
                Poll::Ready(_) => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    })
    .await;
    if let Some(mark) = mark.get() {
        drop(closed.send(directory.close(mark.clone()).await));
    }
}
