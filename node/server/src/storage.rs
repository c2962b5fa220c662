//! Runs each log directory on threads of its own, and connects them to the driver.

use super::outcomes::OutcomeSender;
use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use klamm_log::store::StoreFault;
use klamm_log::store::StoreOp;
use klamm_net::config::Durability;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{DirId, Ticket};
use klamm_store::{Router, Store, Worker};
use klamm_sys::blocking;
use std::future::poll_fn;
use std::io;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Batches of operations given to a directory before it works on them.
const BATCHES_AT_ONCE: usize = 16;

/// The store's work, to be driven to its end by someone.
pub type StoreTask = Pin<Box<dyn Future<Output = ()> + Send>>;

type OpBatch = Vec<Submitted>;

struct Submitted {
    ticket: Ticket,
    op: StoreOp,
    is_urgent: bool,
}

/// Submits operations. The directories stop when it is dropped.
pub(crate) struct StoreQueues {
    router: Router,
    queues: SortedMap<DirId, mpsc::UnboundedSender<OpBatch>>,
    unsent: SortedMap<DirId, OpBatch>,
    done: OutcomeSender,
}

impl StoreQueues {
    /// The operation begins after the next `flush`. Unless it is urgent, its success does not wake
    /// the driver.
    pub(crate) fn submit(&mut self, ticket: Ticket, op: StoreOp, is_urgent: bool) {
        match self.router.route(&op) {
            Ok(dir) => {
                self.unsent.entry(dir).or_default().push(Submitted { ticket, op, is_urgent })
            }
            Err(fault) => self.done.send(vec![(ticket, Err(fault))], true),
        }
    }

    /// Gives each directory its operations together, so that their appends share a commit.
    pub(crate) fn flush(&mut self) {
        while let Some((dir, batch)) = self.unsent.pop_first() {
            self.queues[&dir].send(batch).expect("the store outlives the driver");
        }
    }
}

/// The clean shutdown of the directories.
pub(super) struct StoreShutdown {
    mark: Arc<OnceLock<Bytes>>,
    dirs: Vec<Closing>,
}

struct Closing {
    dir: DirId,
    /// Set whenever one of the directory's system calls returns.
    has_progressed: Arc<AtomicBool>,
    closed: oneshot::Receiver<Result<(), StoreFault>>,
}

impl Closing {
    /// Gives up after `patience` seconds without progress. They are counted one by one, so that a
    /// pause of the process counts only once.
    async fn wait(mut self, patience: u32) -> Result<()> {
        let mut idle = 0;
        while idle < patience {
            match tokio::time::timeout(Duration::from_secs(1), &mut self.closed).await {
                // A corrupt log was reported when it was found. It only makes the next start scan
                // its directory.
                Ok(Ok(Ok(()) | Err(StoreFault::Damaged { .. }))) => return Ok(()),
                Ok(Ok(Err(StoreFault::Full))) => bail!(
                    "the disk is full. Before Apache Kafka may use the directory, free space and \
                     run `klamm prepare-for-kafka`"
                ),
                Ok(Ok(Err(fault))) => bail!("{fault}"),
                Ok(Err(_)) => bail!("the storage task ended unexpectedly; this is a bug"),
                Err(_) => {
                    idle = if self.has_progressed.swap(false, Ordering::Relaxed) {
                        0
                    } else {
                        idle + 1
                    }
                }
            }
        }
        Err(anyhow!("it has made no progress for {patience} s; the next start runs log recovery"))
    }
}

impl StoreShutdown {
    /// Has the directories close cleanly when their queues are dropped. `mark` is the content of
    /// the clean shutdown file.
    pub(super) fn request(&self, mark: Bytes) {
        self.mark.get_or_init(|| mark);
    }

    /// Waits for all directories, and returns the first failure.
    pub(super) async fn wait(self, paths: &[PathBuf], durability: Durability) -> Result<()> {
        // Without syncs before, one sync may have to write a whole segment.
        let patience = if durability == Durability::Fsync { 20 } else { 120 };
        let mut outcome = Ok(());
        for closing in self.dirs {
            let path = paths[usize::from(closing.dir.0)].display();
            outcome = outcome.and(
                closing
                    .wait(patience)
                    .await
                    .with_context(|| format!("cannot close log directory {path} cleanly")),
            );
        }
        outcome
    }
}

/// `run_first` drives the first directory.
pub(crate) fn start(
    store: Store,
    run_first: impl FnOnce(StoreTask) -> io::Result<()>,
    done: OutcomeSender,
) -> io::Result<(StoreQueues, StoreShutdown)> {
    let ((router, directories), mut run_first) = (store.into_parts(), Some(run_first));
    let (mut queues, mut shutdown) =
        (SortedMap::new(), StoreShutdown { mark: Arc::default(), dirs: Vec::new() });
    for (dir, directory) in directories {
        let ((queue, ops), (report, closed)) = (mpsc::unbounded_channel(), oneshot::channel());
        queues.insert(dir, queue);
        let has_progressed = Arc::<AtomicBool>::default();
        shutdown.dirs.push(Closing { dir, has_progressed: Arc::clone(&has_progressed), closed });
        let task = Box::pin(run(
            directory,
            ops,
            done.clone(),
            Arc::clone(&shutdown.mark),
            has_progressed,
            report,
        ));
        match run_first.take() {
            Some(run_first) => run_first(task)?,
            None => blocking::spawn_thread(format!("store-{dir}"), task)?,
        }
    }
    Ok((StoreQueues { router, queues, unsent: SortedMap::new(), done }, shutdown))
}

async fn run(
    mut directory: Worker,
    mut batches: mpsc::UnboundedReceiver<OpBatch>,
    done: OutcomeSender,
    mark: Arc<OnceLock<Bytes>>,
    has_progressed: Arc<AtomicBool>,
    closed: oneshot::Sender<Result<(), StoreFault>>,
) {
    let mut not_urgent = SortedSet::new();
    poll_fn(|cx| {
        directory.begin_turn();
        let mut received = Poll::Pending;
        // Operations first: what comes together is written together.
        for _ in 0..BATCHES_AT_ONCE {
            received = batches.poll_recv(cx);
            let Poll::Ready(Some(batch)) = &mut received else { break };
            for Submitted { ticket, op, is_urgent } in batch.drain(..) {
                not_urgent.extend((!is_urgent).then_some(ticket));
                directory.start(ticket, op);
            }
        }
        directory.turn(cx);
        directory.deliver(|outcomes| {
            let urgent = outcomes
                .iter()
                .filter(|(ticket, outcome)| !not_urgent.remove(ticket) || outcome.is_err())
                .count();
            done.send(outcomes, urgent > 0);
        });
        match received {
            Poll::Ready(None) => return Poll::Ready(()),
            // It returns first, because a sync may begin only then.
            Poll::Ready(Some(_)) => cx.waker().wake_by_ref(),
            Poll::Pending => {}
        }
        Poll::Pending
    })
    .await;
    if let Some(mark) = mark.get() {
        let mut close = pin!(directory.close(mark.clone()));
        let outcome = poll_fn(|cx| {
            has_progressed.store(true, Ordering::Relaxed);
            close.as_mut().poll(cx)
        });
        drop(closed.send(outcome.await));
    }
}
