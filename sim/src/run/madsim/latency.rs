//! Disk latency in madsim's time, and the point at which a node crashes during its work.

use super::SharedTrace;
use super::host::{self, NodeEvent};
use crate::cluster::latency::LatencyModel;
use crate::workload::Locked;
use crate::world::decisions::Decider;
use crate::world::disk::{self, Cost};
use klamm_sys::clock::Clock;
use klamm_sys::net::conditions;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::mpsc;

/// A crash at a disk operation.
struct Crash {
    /// The operation that finds 0 here is the last.
    after: u64,
    machine: NodeId,
    /// The machine loses power. Otherwise only the process crashes.
    power: bool,
}

/// The latency of a node's disks.
pub(super) struct Latency {
    /// The number of the node that owns the disk.
    number: u32,
    model: Locked<LatencyModel>,
    crash: Locked<Option<Crash>>,
    clock: Clock,
    log: SharedTrace,
    sender: mpsc::UnboundedSender<NodeEvent>,
}

impl Latency {
    pub(super) fn new(
        number: u32,
        decider: Decider,
        clock: Clock,
        log: SharedTrace,
        sender: mpsc::UnboundedSender<NodeEvent>,
    ) -> Self {
        Self {
            number,
            model: Locked::new(LatencyModel::new(decider, number)),
            crash: Locked::default(),
            clock,
            log,
            sender,
        }
    }

    /// Makes every operation `factor` times as slow as usual.
    pub(super) fn slow_down(&self, factor: f64) {
        self.model.lock().slow_down(factor);
    }

    /// Crashes the node on `machine` at a later operation, after `after` others. With `power`, the
    /// machine loses power.
    pub(super) fn arm(&self, after: u64, machine: NodeId, power: bool) {
        *self.crash.lock() = Some(Crash { after, machine, power });
    }

    /// Cancels the planned crash.
    pub(super) fn disarm(&self) {
        *self.crash.lock() = None;
    }

    /// Ends all faults.
    pub(super) fn heal(&self) {
        self.slow_down(1.0);
        self.disarm();
    }

    /// Counts an operation, and returns the crash that is due at it.
    fn due(&self) -> Option<Crash> {
        let mut crash = self.crash.lock();
        let left = &mut crash.as_mut()?.after;
        if *left == 0 {
            return crash.take();
        }
        *left -= 1;
        None
    }

    fn note(&self, cost: Cost) {
        let mut log = self.log.lock();
        log.trace.record(self.clock.now().at.0, self.number, "disk", &cost);
        log.counts.effects += 1;
    }
}

impl disk::Latency for Latency {
    fn delay(&self, cost: Cost) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        self.note(cost);
        if let Some(Crash { machine, power, .. }) = self.due() {
            if power {
                conditions::power_off(host::ip(self.number));
            }
            // None of its tasks is polled again, including this one once it yields.
            Handle::current().kill(machine);
            drop(self.sender.send(NodeEvent::Crashed { node: self.number, power }));
            return Box::pin(std::future::pending());
        }
        let nanos = self.model.lock().duration(cost);
        Box::pin(sleep(Duration::from_nanos(nanos)))
    }
}

/// Sleeps with nanosecond precision. madsim's sleep lasts at least a millisecond, like tokio's.
async fn sleep(duration: Duration) {
    const LEAST: Duration = Duration::from_millis(1);
    let mut sleep = Box::pin(tokio::time::sleep(duration));
    if let Some(too_long) = LEAST.checked_sub(duration) {
        let at = sleep.deadline() - too_long;
        sleep.as_mut().reset(at);
    }
    sleep.await;
}
