//! What the phases after the load need of a runner.

use crate::check::Oracle;
use crate::check::at_rest::Resources;
use crate::world::actor::{Actor, ClientId};
use crate::world::disk::{Disk, Stall};
use crate::world::health::Outage;
use klamm_core::broker::View;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Shutdown,
    Crash,
    PowerLoss,
}

/// A fault of one node that ends by itself.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Disruption {
    Down(Exit),
    Pause,
    /// With `refuses`, connection attempts fail at once on madsim. The mesh always holds them.
    Cut {
        other: u32,
        #[cfg_attr(not(madsim), expect(dead_code, reason = "only the madsim tier reads it"))]
        refuses: bool,
    },
    /// Messages take up to `by` ns longer.
    SlowLink {
        other: u32,
        by: u64,
    },
}

pub(crate) trait Tier {
    /// Whether its nodes run the production driver.
    const HAS_DRIVER: bool = false;

    fn now(&self) -> u64;
    fn oracle<T>(&mut self, with: impl FnOnce(&mut Oracle) -> T) -> T;
    /// Inspects a node, if it is running.
    async fn inspect<T: Send + 'static>(
        &mut self,
        node: u32,
        with: impl FnOnce(&mut Oracle, View<'_>, &[Disk]) -> T + Send + 'static,
    ) -> Option<T>;
    /// Runs until something has happened. Returns false at `limit`, and once there is a violation.
    async fn step(&mut self, limit: u64) -> bool;
    fn has_failed(&self) -> bool;
    /// Runs until then. Returns false once there is a violation.
    async fn run_until(&mut self, time: u64) -> bool;
    /// Like `run_until`, for use with `?`.
    async fn advance_to(&mut self, time: u64) -> Option<()> {
        self.run_until(time).await.then_some(())
    }
    fn report(&mut self, violation: String);
    /// Adds an operator's action to the timeline, if the tier keeps one.
    fn log_action(&mut self, _node: u32, _action: &str) {}
    /// Ends all faults. Returns whether two disk failures overlapped, which may leave a partition
    /// without an electable replica.
    async fn end_faults(&mut self) -> bool;
    /// Whether the node's process has met a disk fault from which only a restart recovers. Returns
    /// true once.
    fn take_restart_request(&mut self, node: u32) -> bool;
    fn add_client(&mut self, id: ClientId, actor: Box<dyn Actor>);
    fn remove_clients(&mut self, which: fn(ClientId) -> bool);
    fn disrupt(&mut self, node: u32, disruption: Disruption, lasts: u64);
    fn disks(&mut self, node: u32) -> Vec<Disk>;
    /// Stalls a disk, or lets it continue.
    fn set_stall(&mut self, node: u32, disk: usize, stall: Option<Stall>);
    /// Sets all nodes' wall clocks this far ahead of the true time.
    fn set_wall_offset(&mut self, ms: i64);
    /// Runs the clients that misuse sockets, if the tier has sockets.
    async fn misuse_sockets(&mut self, _node: u32) {}
    async fn resources(&mut self, node: u32) -> Option<Resources>;
    /// Ends a node's process, and starts another after `down` ns.
    fn restart(&mut self, node: u32, exit: Exit, down: u64);
    /// Prepares the outage. Returns false if its moment has not come.
    async fn prepare(&mut self, outage: Outage) -> bool;
    async fn inject(&mut self, outage: Outage);
}
