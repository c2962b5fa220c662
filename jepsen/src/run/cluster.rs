//! The nodes as processes: formatted, started, killed and paused, each by its own id. Decides
//! nothing about when.

mod disk;
mod freeze;
mod shape;

use super::world::World;
use anyhow::{Context as _, Result, anyhow, bail};
use disk::Disk;
use freeze::Freezer;
use klamm_protocol::address::Address;
use klamm_protocol::rng;
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use std::collections::{BTreeMap, BTreeSet};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::net::TcpStream;

pub(super) use freeze::Stall;
pub(super) use shape::Shape;
use shape::uuid;

/// How long a node may take until it listens.
pub(super) const START_MAX: Duration = Duration::from_secs(90);
/// How long a node may take to stop when it is asked to.
const STOP_MAX: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_millis(20);

pub(super) struct Cluster {
    shape: Shape,
    id: String,
    freezers: Vec<Freezer>,
    nodes: BTreeMap<u32, State>,
    disks: BTreeMap<u32, Disk>,
    /// Messages about nodes that have exited unexpectedly or misbehaved.
    deaths: Vec<String>,
    /// Nodes whose disk is out of order, which may end for that.
    excused: BTreeSet<u32>,
    /// Nodes that run the other of two programs.
    exchanged: BTreeSet<u32>,
}

enum State {
    Down,
    Up(Child),
    Paused(Child),
}

impl Cluster {
    /// Formats all nodes.
    pub(super) fn found(shape: Shape) -> Result<Self> {
        if let Some(bucket) = shape.bucket() {
            std::fs::create_dir(&bucket).with_context(|| bucket.display().to_string())?;
        }
        let mut rng = rng::stream(shape.seed, "identities");
        let id = uuid(&mut rng);
        let voter = |node| format!("{node}@{}:{}", shape.world.controller(node), uuid(&mut rng));
        let voters = (1..=shape.nodes).map(voter).collect::<Vec<_>>().join(",");
        let mut cluster = Self {
            shape,
            id,
            freezers: Vec::new(),
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            deaths: Vec::new(),
            excused: BTreeSet::new(),
            exchanged: BTreeSet::new(),
        };
        for node in 1..=cluster.shape.nodes {
            cluster.add(node, &["--initial-controllers", &voters])?;
            cluster
                .exchanged
                .extend((cluster.shape.upgrade_is_kafka && node % 2 == 0).then_some(node));
        }
        Ok(cluster)
    }

    /// The node that may join those from the beginning, and leave them again.
    pub(super) fn guest(&self) -> u32 {
        self.shape.nodes + 1
    }

    /// Starts the guest, on a new disk.
    pub(super) fn join(&mut self) -> Result<()> {
        let guest = self.guest();
        self.add(guest, &["--no-initial-controllers"])?;
        self.start(guest)
    }

    /// Forgets the guest, which is down, and all it had.
    pub(super) fn dismiss(&mut self) -> Result<()> {
        let guest = self.guest();
        self.nodes.remove(&guest);
        self.exchanged.remove(&guest);
        self.disks.remove(&guest).map_or(Ok(()), |disk| disk.remove())
    }

    fn add(&mut self, node: u32, voters: &[&str]) -> Result<()> {
        let disk = Disk::create(&self.shape.disk(node), self.shape.own_disks)?;
        self.disks.insert(node, disk);
        self.nodes.insert(node, State::Down);
        self.shape.format(node, &self.id, voters)
    }

    pub(super) fn world(&self) -> World {
        self.shape.world
    }

    pub(super) fn ids(&self) -> Vec<u32> {
        self.nodes.keys().copied().collect()
    }

    pub(super) fn bootstrap(&self) -> Vec<Address> {
        self.nodes.keys().map(|node| self.shape.world.broker(*node)).collect()
    }

    pub(super) fn deaths(&self) -> &[String] {
        &self.deaths
    }

    /// Starts a node that is down; it will listen in a while.
    pub(super) fn start(&mut self, node: u32) -> Result<()> {
        if matches!(self.nodes[&node], State::Down) {
            let child = self
                .shape
                .spawn(node, self.exchanged.contains(&node))
                .with_context(|| format!("cannot start node {node}"))?;
            self.nodes.insert(node, State::Up(child));
        }
        Ok(())
    }

    /// Waits until these nodes listen, for so long at most.
    pub(super) async fn listening(&mut self, nodes: &[u32], most: Duration) -> Result<()> {
        let all = async {
            for node in nodes {
                poll_until!(Wait::every(LOOK), self.is_listening(*node).await?, |it| it);
            }
            Ok(())
        };
        let waited = tokio::time::timeout(most, all).await;
        waited.unwrap_or_else(|_| {
            Err(anyhow!("not all nodes are listening after {} s; see their logs", most.as_secs()))
        })
    }

    async fn is_listening(&mut self, node: u32) -> Result<bool> {
        let at = self.shape.world.broker(node).to_string();
        if TcpStream::connect(&at).await.is_ok() {
            return Ok(true);
        }
        self.reap_exited();
        if matches!(self.nodes[&node], State::Down) {
            bail!(
                "node {node} exited before it started listening; see {}",
                self.shape.log(node).display()
            );
        }
        Ok(false)
    }

    /// Ends a process at once, as a crash does.
    pub(super) fn kill(&mut self, node: u32) {
        self.reap_exited();
        if let Some(State::Up(mut child) | State::Paused(mut child)) =
            self.nodes.insert(node, State::Down)
        {
            // It may have ended by itself in this moment.
            drop(child.kill());
            drop(child.wait());
        }
    }

    /// Asks a node to stop, and waits until it has.
    pub(super) async fn stop(&mut self, node: u32) {
        self.reap_exited();
        let Some(State::Up(child)) = self.nodes.get_mut(&node) else { return };
        signal(child, "TERM");
        let ended = async {
            poll_until!(Wait::every(LOOK), matches!(child.try_wait(), Ok(None)), |runs| !runs);
        };
        if tokio::time::timeout(STOP_MAX, ended).await.is_err() {
            if self.shape.stops_soon {
                self.deaths
                    .push(format!("node {node} did not shut down within {} s", STOP_MAX.as_secs()));
            }
            return self.kill(node);
        }
        self.nodes.insert(node, State::Down);
    }

    /// Lets a node that is down start with the other program next time, if there are two.
    pub(super) fn exchange(&mut self, node: u32) -> Result<()> {
        if !matches!(self.nodes[&node], State::Down) || self.exchanged.remove(&node) {
            return Ok(());
        }
        self.exchanged.insert(node);
        if self.shape.upgrade_is_kafka { self.shape.prepare_for_kafka(node) } else { Ok(()) }
    }

    pub(super) fn pause(&mut self, node: u32) {
        self.switch(node, "STOP");
    }

    pub(super) fn resume(&mut self, node: u32) {
        self.switch(node, "CONT");
    }

    /// Sets a node's wall clock so many seconds off the true time.
    pub(super) fn set_clock(&self, node: u32, seconds: f64) -> Result<()> {
        self.shape.set_clock(node, seconds)
    }

    pub(super) fn stall_disk(&mut self, node: u32, stall: Stall) -> Result<()> {
        self.freezers.push(self.disks[&node].stall(stall)?);
        Ok(())
    }

    pub(super) fn thaw_disks(&mut self) -> Result<()> {
        self.freezers.drain(..).try_for_each(|mut freezer| freezer.stop())
    }

    /// Leaves a node's disk no room.
    pub(super) fn fill_disk(&mut self, node: u32) -> Result<()> {
        self.reap_exited();
        self.excused.insert(node);
        self.disks[&node].fill()
    }

    /// Frees space and restarts the node, as its operator would.
    pub(super) fn free_disk(&mut self, node: u32) -> Result<()> {
        self.disks[&node].free()?;
        self.kill(node);
        self.excused.remove(&node);
        self.start(node)
    }

    /// Takes the power from these nodes, all at once.
    pub(super) fn cut_power(&mut self, nodes: &BTreeSet<u32>) -> Result<()> {
        self.reap_exited();
        self.excused.extend(nodes);
        nodes.iter().try_for_each(|node| self.disks[node].cut_power())?;
        for node in nodes {
            self.kill(*node);
            self.excused.remove(node);
        }
        Ok(())
    }

    /// Gives a node its power back, and starts it on what its disk holds.
    pub(super) fn restore_power(&mut self, node: u32) -> Result<()> {
        // Another fault may have started it on the dead disk.
        self.kill(node);
        self.disks[&node].restore_power()?;
        self.start(node)
    }

    /// Ends all nodes, and deletes their data.
    pub(super) fn remove(mut self) -> Result<()> {
        self.ids().into_iter().for_each(|node| self.kill(node));
        if let Some(bucket) = self.shape.bucket() {
            std::fs::remove_dir_all(&bucket).with_context(|| bucket.display().to_string())?;
        }
        self.disks.values().try_for_each(Disk::remove)
    }

    /// Records that a node has misbehaved.
    pub(super) fn record_failure(&mut self, what: String) {
        self.deaths.push(what);
    }

    /// Records the processes that have exited unexpectedly.
    pub(super) fn reap_exited(&mut self) {
        for (node, state) in &mut self.nodes {
            if let State::Up(child) | State::Paused(child) = state
                && let Ok(Some(status)) = child.try_wait()
            {
                *state = State::Down;
                if self.excused.contains(node) {
                    continue;
                }
                self.deaths.push(format!(
                    "node {node} exited unexpectedly ({status}); see {}",
                    self.shape.log(*node).display()
                ));
            }
        }
    }

    fn switch(&mut self, node: u32, to: &str) {
        self.reap_exited();
        let state = self.nodes.insert(node, State::Down).expect("there is such a node");
        let state = match state {
            State::Down => State::Down,
            State::Up(child) | State::Paused(child) => {
                signal(&child, to);
                if to == "STOP" { State::Paused(child) } else { State::Up(child) }
            }
        };
        self.nodes.insert(node, state);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // A node that waits for a frozen disk cannot be killed.
        self.freezers.clear();
        for node in self.ids() {
            self.kill(node);
        }
    }
}

/// By its id, of which the kernel gives no other process as long as we hold the child.
fn signal(child: &Child, name: &str) {
    // It may have ended by itself in this moment.
    drop(
        Command::new("sh")
            .args(["-c", &format!("kill -{name} {}", child.id())])
            .stderr(Stdio::null())
            .status(),
    );
}
