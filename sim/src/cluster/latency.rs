//! Disk latency on the mesh: operations complete through the mesh's event queue.

use crate::world::decisions::{Decider, Subject};
use crate::world::disk::{Cost, Latency};
use rand::RngExt as _;

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

#[derive(Debug, Default)]
struct InFlight {
    next: u64,
    /// Operations started since the mesh last checked, with their durations.
    started: Vec<(u64, u64)>,
    /// Operations in progress, ordered by number, each with its waker.
    running: VecDeque<(u64, Option<Waker>)>,
    /// The number of operations left before the one at which the node crashes.
    left: Option<u64>,
}

impl InFlight {
    /// The index of an operation in `running`.
    fn index_of(&self, number: u64) -> Option<usize> {
        self.running.binary_search_by_key(&number, |(number, _)| *number).ok()
    }
}

/// The latency of one node's disks.
#[derive(Clone, Debug)]
pub struct MeshLatency {
    shared: Arc<Mutex<InFlight>>,
    model: Arc<Mutex<LatencyModel>>,
}

/// The latency model of a disk.
#[derive(Debug)]
pub(crate) struct LatencyModel {
    decider: Decider,
    node: u32,
    factor: f64,
}

impl LatencyModel {
    /// The latency model for a node's disks.
    pub(crate) fn new(decider: Decider, node: u32) -> Self {
        Self { decider, node, factor: 1.0 }
    }

    /// Makes every operation `factor` times as slow as usual.
    pub(crate) fn slow_down(&mut self, factor: f64) {
        self.factor = factor;
    }

    /// The duration of the next operation, in ns. Operations served from the page cache usually
    /// take no time. Other events can then interleave at any point, but not at every point in every
    /// run, which would dominate the run time.
    pub(crate) fn duration(&self, cost: Cost) -> u64 {
        let (operation, base, bytes_per_us, at_once) = match cost {
            Cost::Meta => ("look", 5_000, None, 0.8),
            Cost::Read(bytes) => ("read", 20_000, Some((bytes, 500)), 0.6),
            Cost::Write(bytes) => ("write", 5_000, Some((bytes, 1_000)), 0.6),
            Cost::Sync(bytes) => ("sync", 600_000, Some((bytes, 200)), 0.0),
        };
        let transfer = bytes_per_us.map_or(0, |(bytes, rate)| bytes * 1_000 / rate);
        let millionths = self.decider.decide(Subject::Pace { node: self.node, operation }, |rng| {
            if rng.random_bool(at_once) {
                return 0;
            }
            let jitter = rng.random_range(500_000..2_000_000);
            // One operation in a hundred has a latency spike.
            if rng.random_ratio(1, 100) { 20 * jitter } else { jitter }
        });
        // On a slow disk, every operation is slow.
        let millionths = if millionths == 0 && self.factor > 1.0 { 1_000_000 } else { millionths };
        ((base + transfer) as f64 * millionths as f64 / 1e6 * self.factor) as u64
    }
}

impl MeshLatency {
    /// A disk of a node.
    #[must_use]
    pub fn new(decider: Decider, node: u32) -> Self {
        Self {
            shared: Arc::default(),
            model: Arc::new(Mutex::new(LatencyModel::new(decider, node))),
        }
    }

    /// Makes every operation `factor` times as slow as usual.
    pub fn slow_down(&self, factor: f64) {
        self.model.lock().expect("the lock is not poisoned").slow_down(factor);
    }

    /// Crashes the node at a later operation, after `after` others.
    pub(super) fn arm(&self, after: u64) {
        self.shared().left = Some(after.saturating_add(1));
    }

    /// Cancels the planned crash.
    pub(super) fn disarm(&self) {
        self.shared().left = None;
    }

    /// Whether the operation at which the node crashes has begun.
    pub(super) fn is_crash_due(&self) -> bool {
        self.shared().left == Some(0)
    }

    fn shared(&self) -> MutexGuard<'_, InFlight> {
        self.shared.lock().expect("the lock is not poisoned")
    }

    /// The operations started since the last call: number and duration in ns. Call `finish` for
    /// each when it is due.
    pub fn take_started(&self) -> Vec<(u64, u64)> {
        std::mem::take(&mut self.shared().started)
    }

    /// Completes an operation.
    pub fn finish(&self, number: u64) {
        let waker = {
            let mut shared = self.shared();
            shared.index_of(number).and_then(|at| shared.running.remove(at)?.1)
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

struct Delay {
    shared: Arc<Mutex<InFlight>>,
    number: u64,
}

impl Future for Delay {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut shared = self.shared.lock().expect("the lock is not poisoned");
        let Some(at) = shared.index_of(self.number) else { return Poll::Ready(()) };
        match &mut shared.running[at].1 {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

impl Latency for MeshLatency {
    fn delay(&self, cost: Cost) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let duration = self.model.lock().expect("the lock is not poisoned").duration(cost);
        let mut shared = self.shared();
        if let Some(left) = &mut shared.left {
            *left = left.saturating_sub(1);
            if *left == 0 {
                // The node crashes before it completes.
                return Box::pin(std::future::pending());
            }
        }
        if duration == 0 {
            // The future is zero-sized, so nothing is allocated.
            return Box::pin(std::future::poll_fn(|_| Poll::Ready(())));
        }
        let number = shared.next;
        shared.next += 1;
        shared.started.push((number, duration));
        shared.running.push_back((number, None));
        Box::pin(Delay { shared: self.shared.clone(), number })
    }
}
