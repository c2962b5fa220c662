//! Brings faults while clients work, and takes them back. Each stands in the history from its
//! `start-` to its `stop-`, so that a reader sees which operations it overlapped.

mod choose;
mod look;
mod members;
mod moves;

use super::cluster::{Cluster, START_MAX, Stall};
use super::operations::Operations;
use super::world::Ways;
use anyhow::Result;
use choose::Fault;
use clap::ValueEnum;
use klamm_net::client::admin::Admin;
use klamm_protocol::id::BrokerId;
use klamm_protocol::rng::{self, Rng};
pub(super) use look::assembled;
use rand::RngExt as _;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long faults last.
const FAULT_MS: RangeInclusive<u64> = 3_000..=9_000;
/// How far the faults of one round begin apart: what one has brought about, the next one meets.
const APART_MS: RangeInclusive<u64> = 0..=1_500;
/// How long a cluster then has to recover, where faults are named and come every time.
const REST_MS: RangeInclusive<u64> = 2_000..=5_000;
/// How long to look for who leads.
const LOOK_MAX: Duration = Duration::from_millis(500);
/// How long a rolling restart waits for one node.
const RESTART_MAX: Duration = Duration::from_secs(10);
/// How long the cluster may take to begin a move of partitions.
const MOVE_MAX: Duration = Duration::from_secs(2);
/// How long a node may take to become a member, and how long to hand everything over before it
/// leaves.
const MEMBER_MAX: Duration = Duration::from_secs(20);
/// How long to wait before a controller that refused is asked again.
const REFUSED: Duration = Duration::from_millis(500);
/// What a slow node's network lets through, in kbit a second.
const SLOW_KBIT: RangeInclusive<u32> = 100..=2_000;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Nemesis {
    /// A random mix of the faults below, changing every few seconds; no faults a quarter of the
    /// time
    Mixed,
    /// No faults
    None,
    /// Kill processes and restart them
    Kill,
    /// Pause processes
    Pause,
    /// Partition the network into two sides
    Partition,
    /// Drop packets to or from some nodes, in one direction only
    OneWay,
    /// Block traffic between two nodes
    Partial,
    /// Let each node reach a different majority
    Ring,
    /// Rolling restart with clean shutdowns
    Restart,
    /// Shift wall clocks by milliseconds to hours
    Clock,
    /// Limit a node's bandwidth
    Slow,
    /// Reassign partitions to other nodes and back
    Reassign,
    /// Add a broker and controller and move partitions to it; remove it the next time
    Membership,
    /// Close and replace clients one at a time
    Deploy,
    /// Fill disks
    DiskFull,
    /// Simulate power loss, discarding unflushed writes
    PowerLoss,
    /// Make disks hang
    DiskHang,
    /// Stall disks for half a second at a time
    DiskSlow,
    /// Kill one node, and start it with the other program
    Swap,
}

impl Nemesis {
    /// Whether it needs a network that can be cut.
    pub(super) fn needs_namespaces(self) -> bool {
        self.cuts() || self.needs_disks() || matches!(self, Self::Mixed | Self::Slow)
    }

    /// Whether it needs processes that see another time.
    pub(super) fn needs_faketime(self) -> bool {
        matches!(self, Self::Mixed | Self::Clock)
    }

    /// Whether it needs nodes with disks of their own.
    pub(super) fn needs_disks(self) -> bool {
        matches!(self, Self::DiskFull | Self::PowerLoss) || self.freezes()
    }

    pub(super) fn freezes(self) -> bool {
        matches!(self, Self::DiskHang | Self::DiskSlow)
    }

    /// Whether it may stop a node or use its disk, either of which would wait for a frozen file
    /// system.
    pub(super) fn conflicts_with_freezing(self) -> bool {
        self.needs_disks()
            || matches!(
                self,
                Self::Mixed | Self::Kill | Self::Restart | Self::Swap | Self::Membership
            )
    }

    fn cuts(self) -> bool {
        matches!(self, Self::Partition | Self::OneWay | Self::Partial | Self::Ring)
    }

    fn name(self) -> String {
        self.to_possible_value().expect("none is hidden").get_name().to_owned()
    }
}

pub(super) struct Faults {
    cluster: Cluster,
    asked: Vec<Nemesis>,
    operations: Arc<Operations>,
    rng: Rng,
    now: watch::Sender<String>,
    /// What is cut now, by the fault that cut it.
    cut: BTreeMap<Nemesis, Ways>,
    /// Whether the node that comes and goes is to leave.
    leaves: bool,
    /// How often each kind came.
    brought: BTreeMap<String, usize>,
}

impl Faults {
    /// `now` receives a description of the active faults.
    pub(super) fn new(
        cluster: Cluster,
        asked: Vec<Nemesis>,
        operations: Arc<Operations>,
        seed: u64,
        now: watch::Sender<String>,
    ) -> Self {
        Self {
            cluster,
            asked,
            operations,
            rng: rng::stream(seed, "nemesis"),
            now,
            cut: BTreeMap::new(),
            leaves: false,
            brought: BTreeMap::new(),
        }
    }

    /// Brings faults until `stop`, takes the last of them back, and waits until all nodes listen
    /// again.
    pub(super) async fn run(
        mut self,
        mut stop: watch::Receiver<bool>,
    ) -> Result<(Cluster, BTreeMap<String, usize>)> {
        let mixed = self.asked.contains(&Nemesis::Mixed);
        // Without topics there is nothing to disturb.
        self.sleep(REST_MS, &mut stop).await;
        while !*stop.borrow() {
            let faults = self.next().await;
            for (nth, fault) in faults.iter().enumerate() {
                if nth > 0 {
                    self.sleep(APART_MS, &mut stop).await;
                }
                self.begin(fault).await?;
            }
            self.publish_faults(&faults);
            self.sleep(FAULT_MS, &mut stop).await;
            for fault in faults.iter().rev() {
                self.end(fault).await?;
            }
            self.publish_faults(&[]);
            if !mixed {
                self.sleep(REST_MS, &mut stop).await;
            }
        }
        self.cluster.reap_exited();
        let all = self.cluster.ids();
        all.iter().try_for_each(|node| self.cluster.start(*node))?;
        if let Err(why) = self.cluster.listening(&all, START_MAX).await {
            // The history is still worth checking.
            self.cluster.record_failure(format!("{why:#}"));
        }
        Ok((self.cluster, self.brought))
    }

    async fn next(&mut self) -> Vec<Fault> {
        let kinds = choose::kinds(&self.asked, &mut self.rng);
        if kinds.is_empty() {
            return Vec::new();
        }
        let known =
            tokio::time::timeout(LOOK_MAX, look::known(&self.cluster)).await.unwrap_or_default();
        let ids = self.cluster.ids();
        let mut faults: Vec<Fault> =
            kinds.into_iter().map(|kind| choose::fault(kind, &ids, known, &mut self.rng)).collect();
        // What begins first ends last: a node must not leave while another fault has it.
        faults.sort_by_key(|fault| fault.kind != Nemesis::Membership);
        faults
    }

    fn publish_faults(&self, faults: &[Fault]) {
        let description: Vec<String> =
            faults.iter().map(|fault| format!("{} {fault}", fault.kind.name())).collect();
        self.now.send_replace(description.join(", "));
    }

    async fn sleep(&mut self, ms: RangeInclusive<u64>, stop: &mut watch::Receiver<bool>) {
        let time = Duration::from_millis(self.rng.random_range(ms));
        // A dropped sender of `stop` does not end the wait.
        drop(tokio::time::timeout(time, stop.wait_for(|stop| *stop)).await);
    }

    async fn begin(&mut self, fault: &Fault) -> Result<()> {
        let (name, world) = (fault.kind.name(), self.cluster.world());
        self.operations.nemesis(&format!("start-{name}"), &fault.to_string());
        *self.brought.entry(name).or_default() += 1;
        match fault.kind {
            Nemesis::Kill => fault.nodes.iter().for_each(|node| self.cluster.kill(*node)),
            Nemesis::Pause => fault.nodes.iter().for_each(|node| self.cluster.pause(*node)),
            Nemesis::Partition | Nemesis::OneWay | Nemesis::Partial | Nemesis::Ring => {
                self.cut.insert(fault.kind, fault.ways.clone());
                self.cut_all()?;
            }
            Nemesis::Restart => self.restart(fault).await?,
            Nemesis::Swap => {
                for node in &fault.nodes {
                    self.cluster.kill(*node);
                    self.cluster.exchange(*node)?;
                    self.cluster.start(*node)?;
                }
            }
            Nemesis::Clock => {
                for node in &fault.nodes {
                    self.cluster.set_clock(*node, jump(&mut self.rng))?;
                }
            }
            Nemesis::Slow => {
                let kbit = self.rng.random_range(SLOW_KBIT);
                fault.nodes.iter().try_for_each(|node| world.slow(*node, Some(kbit)))?;
            }
            Nemesis::Reassign => self.move_partitions(false).await,
            Nemesis::Membership => self.join().await?,
            Nemesis::Deploy => self.operations.deploy(),
            Nemesis::DiskFull => {
                fault.nodes.iter().try_for_each(|node| self.cluster.fill_disk(*node))?
            }
            Nemesis::PowerLoss => self.cluster.cut_power(&fault.nodes)?,
            Nemesis::DiskHang => fault
                .nodes
                .iter()
                .try_for_each(|node| self.cluster.stall_disk(*node, Stall::Hang))?,
            Nemesis::DiskSlow => fault
                .nodes
                .iter()
                .try_for_each(|node| self.cluster.stall_disk(*node, Stall::Slow))?,
            Nemesis::Mixed | Nemesis::None => {}
        }
        Ok(())
    }

    async fn end(&mut self, fault: &Fault) -> Result<()> {
        let world = self.cluster.world();
        match fault.kind {
            Nemesis::Kill => fault.nodes.iter().try_for_each(|node| self.cluster.start(*node))?,
            Nemesis::Pause => fault.nodes.iter().for_each(|node| self.cluster.resume(*node)),
            Nemesis::Partition | Nemesis::OneWay | Nemesis::Partial | Nemesis::Ring => {
                self.cut.remove(&fault.kind);
                self.cut_all()?;
            }
            Nemesis::Clock => {
                fault.nodes.iter().try_for_each(|node| self.cluster.set_clock(*node, 0.0))?
            }
            Nemesis::Slow => fault.nodes.iter().try_for_each(|node| world.slow(*node, None))?,
            Nemesis::Reassign => self.move_partitions(true).await,
            Nemesis::Membership => self.leave().await?,
            Nemesis::DiskFull => {
                fault.nodes.iter().try_for_each(|node| self.cluster.free_disk(*node))?
            }
            Nemesis::PowerLoss => {
                fault.nodes.iter().try_for_each(|node| self.cluster.restore_power(*node))?
            }
            Nemesis::DiskHang | Nemesis::DiskSlow => self.cluster.thaw_disks()?,
            Nemesis::Restart | Nemesis::Swap | Nemesis::Deploy | Nemesis::Mixed | Nemesis::None => {
            }
        }
        self.operations.nemesis(&format!("stop-{}", fault.kind.name()), &fault.to_string());
        Ok(())
    }

    fn cut_all(&self) -> Result<()> {
        self.cluster.world().cut(&self.cut.values().flatten().copied().collect())
    }

    /// Reassigns partitions to the usual number of replicas, or to one fewer. Does nothing if no
    /// broker responds.
    async fn move_partitions(&mut self, back: bool) {
        let mut admin = Admin::new(self.cluster.bootstrap());
        let ids = self.cluster.ids();
        let moved =
            tokio::time::timeout(MOVE_MAX, moves::move_some(&mut admin, &ids, back, &mut self.rng))
                .await;
        let description = match moved {
            Ok(Ok(count)) => format!("{count} partitions"),
            Ok(Err(why)) => format!("{why:#}"),
            Err(_) => "no response".to_owned(),
        };
        self.operations.nemesis("move", &description);
    }

    /// Takes in a node more; if it is here already, it leaves when this fault ends.
    async fn join(&mut self) -> Result<()> {
        let guest = self.cluster.guest();
        self.leaves = self.cluster.ids().contains(&guest);
        if self.leaves {
            return Ok(());
        }
        self.cluster.join()?;
        let (node, controller) = (broker(guest), self.cluster.world().controller(guest));
        let mut admin = Admin::new(self.cluster.bootstrap());
        let joined = tokio::time::timeout(MEMBER_MAX, async {
            // Retries until the active faults let a controller respond.
            while let Err(why) = members::join(&mut admin, node, controller.clone()).await {
                self.operations.nemesis("join", &format!("{why:#}"));
                tokio::time::sleep(REFUSED).await;
            }
            Ok(())
        });
        let joined = joined.await;
        self.note("join", joined);
        self.move_partitions(false).await;
        Ok(())
    }

    /// Who could not hand everything over stays until the next time.
    async fn leave(&mut self) -> Result<()> {
        if !std::mem::take(&mut self.leaves) {
            return Ok(());
        }
        let guest = self.cluster.guest();
        let others: Vec<BrokerId> =
            self.cluster.ids().into_iter().filter(|node| *node != guest).map(broker).collect();
        let mut admin = Admin::new(self.cluster.bootstrap());
        let left =
            tokio::time::timeout(MEMBER_MAX, members::leave(&mut admin, broker(guest), &others))
                .await;
        if let Ok(Ok(())) = left {
            self.cluster.stop(guest).await;
            // A topic may have been made on it in the last moment.
            let missed =
                tokio::time::timeout(MOVE_MAX, members::is_missed(&mut admin, broker(guest))).await;
            if !matches!(missed, Ok(Ok(false))) {
                self.operations.nemesis("leave", "cancelled: the node has replicas again");
                return self.cluster.start(guest);
            }
            self.cluster.dismiss()?;
            let gone =
                tokio::time::timeout(MOVE_MAX, members::unregister(&mut admin, broker(guest)))
                    .await;
            self.note("unregister", gone);
        }
        self.note("leave", left);
        Ok(())
    }

    fn note<E>(&self, what: &str, came: Result<Result<()>, E>) {
        let description = match came {
            Ok(Ok(())) => "done".to_owned(),
            Ok(Err(why)) => format!("{why:#}"),
            Err(_) => "timed out".to_owned(),
        };
        self.operations.nemesis(what, &description);
    }

    /// One after the other, each only when the one before it listens again.
    async fn restart(&mut self, fault: &Fault) -> Result<()> {
        for node in &fault.nodes {
            self.cluster.stop(*node).await;
            self.cluster.exchange(*node)?;
            self.cluster.start(*node)?;
            // Another fault may keep it from listening, or us from seeing it; whether it ended by
            // itself is noted in any case.
            drop(self.cluster.listening(&[*node], RESTART_MAX).await);
        }
        Ok(())
    }
}

fn broker(node: u32) -> BrokerId {
    BrokerId(i32::try_from(node).expect("there are few nodes"))
}

/// From milliseconds to hours, forward or back, each order of magnitude as likely as the next.
fn jump(rng: &mut Rng) -> f64 {
    let magnitude = f64::from(rng.random_range(-2..=4));
    let seconds = 10_f64.powf(magnitude + rng.random_range(0.0..0.7));
    if rng.random() { seconds } else { -seconds }
}
