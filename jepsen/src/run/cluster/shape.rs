//! The layout of a cluster, and the properties file and commands of each node.
//!
//! klamm and Apache Kafka take the same file and the same commands (`format`, `serve`).

use crate::run::client::PARTITIONS;
use crate::run::tiered;
use crate::run::world::World;
use anyhow::{Context as _, Result, anyhow};
use klamm_protocol::id::Uuid;
use klamm_protocol::rng::Rng;
use rand::RngExt as _;
use std::fs::{self, File, OpenOptions};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The layout of a cluster.
pub(in crate::run) struct Shape {
    pub(in crate::run) world: World,
    pub(in crate::run) nodes: u32,
    /// klamm, or what takes its place.
    pub(in crate::run) program: PathBuf,
    /// What nodes run after every other restart in order, if that is another version.
    pub(in crate::run) upgrade: Option<PathBuf>,
    /// That is Apache Kafka, and the nodes with even ids begin with it.
    pub(in crate::run) upgrade_is_kafka: bool,
    /// Whether it promises to stop soon when it is asked to. Apache Kafka waits for its controller
    /// first, for minutes.
    pub(in crate::run) stops_soon: bool,
    /// Where each node has its folder.
    pub(in crate::run) folder: PathBuf,
    /// Properties over ours, as `key=value`.
    pub(in crate::run) properties: Vec<String>,
    /// Whether the nodes share a bucket for tiered storage.
    pub(in crate::run) is_tiered: bool,
    /// The library that lets nodes see another time, if clocks are to go wrong.
    pub(in crate::run) faketime: Option<PathBuf>,
    /// Whether each node has a disk of its own, which can break.
    pub(in crate::run) own_disks: bool,
    pub(in crate::run) seed: u64,
}

impl Shape {
    fn folder_of(&self, node: u32) -> PathBuf {
        self.folder.join(format!("n{node}"))
    }

    fn file(&self, node: u32) -> PathBuf {
        self.folder_of(node).join("server.properties")
    }

    fn clock(&self, node: u32) -> PathBuf {
        self.folder_of(node).join("clock")
    }

    pub(super) fn bucket(&self) -> Option<PathBuf> {
        self.is_tiered.then(|| absolute(&self.folder).join("bucket"))
    }

    pub(super) fn disk(&self, node: u32) -> PathBuf {
        self.folder_of(node).join("disk")
    }

    pub(super) fn log(&self, node: u32) -> PathBuf {
        self.folder_of(node).join("node.log")
    }

    /// Writes a node's file, and gives its folders their identity.
    pub(super) fn format(&self, node: u32, id: &str, voters: &[&str]) -> Result<()> {
        let (folder, file) = (self.folder_of(node), self.file(node));
        fs::write(&file, self.properties_of(node)).with_context(|| folder.display().to_string())?;
        self.set_clock(node, 0.0)?;
        let output = Command::new(&self.program)
            .args(["format", "--cluster-id", id])
            .args(voters)
            .arg(file)
            .output();
        let output = output.with_context(|| self.program.display().to_string())?;
        if output.status.success() {
            return Ok(());
        }
        let (stdout, error) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        Err(anyhow!("cannot format node {node}: {stdout}{error}"))
    }

    /// Where libfaketime looks how far a node's clock is off.
    pub(super) fn set_clock(&self, node: u32, seconds: f64) -> Result<()> {
        let file = self.clock(node);
        fs::write(&file, format!("{seconds:+.3}")).with_context(|| file.display().to_string())
    }

    /// Runs in the node's own network, because it binds the node's ports.
    pub(super) fn prepare_for_kafka(&self, node: u32) -> Result<()> {
        let output = self
            .world
            .command(node)
            .arg(&self.program)
            .arg("prepare-for-kafka")
            .arg(self.file(node))
            .output();
        let output = output.with_context(|| self.program.display().to_string())?;
        let failed = || {
            anyhow!(
                "cannot prepare node {node} for Kafka: {}",
                String::from_utf8_lossy(&output.stderr)
            )
        };
        if output.status.success() { Ok(()) } else { Err(failed()) }
    }

    pub(super) fn spawn(&self, node: u32, upgraded: bool) -> std::io::Result<Child> {
        let log: File = OpenOptions::new().create(true).append(true).open(self.log(node))?;
        let mut command = self.world.command(node);
        let program = self.upgrade.as_ref().filter(|_| upgraded).unwrap_or(&self.program);
        command.arg(program).arg("serve").arg(self.file(node)).env("LOG_DIR", self.folder_of(node));
        if let Some(library) = &self.faketime {
            command.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", self.clock(node));
            // Only the wall clock goes wrong: time-outs are timed by the other one, which no
            // administrator can turn.
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("FAKETIME_CACHE_DURATION", "1");
            // Turns off a workaround for other versions of glibc, which makes Java's timed waits
            // return at once.
            command.env("FAKETIME_FORCE_MONOTONIC_FIX", "0");
        }
        // In a process group of its own, so that Ctrl-C does not reach the node.
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0).spawn()
    }

    /// Time-outs are shorter than Kafka's, so that clusters react to faults that last seconds.
    fn properties_of(&self, node: u32) -> String {
        let (broker, controller) = (self.world.broker(node), self.world.controller(node));
        let listeners = format!("PLAINTEXT://{broker},CONTROLLER://{controller}");
        let quorum = (1..=self.nodes)
            .map(|node| self.world.controller(node).to_string())
            .collect::<Vec<_>>()
            .join(",");
        let replicas = self.nodes.min(3);
        let in_sync = replicas.min(2);
        let data = absolute(&self.disk(node)).join("data");
        let ours = format!(
            "process.roles=broker,controller\n\
             node.id={node}\n\
             listeners={listeners}\n\
             advertised.listeners={listeners}\n\
             controller.listener.names=CONTROLLER\n\
             inter.broker.listener.name=PLAINTEXT\n\
             listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT\n\
             controller.quorum.bootstrap.servers={quorum}\n\
             log.dirs={}\n\
             num.partitions={}\n\
             default.replication.factor={replicas}\n\
             min.insync.replicas={in_sync}\n\
             offsets.topic.replication.factor={replicas}\n\
             offsets.topic.num.partitions=4\n\
             transaction.state.log.replication.factor={replicas}\n\
             transaction.state.log.min.isr={in_sync}\n\
             transaction.state.log.num.partitions=4\n\
             transaction.abort.timed.out.transaction.cleanup.interval.ms=1000\n\
             group.initial.rebalance.delay.ms=0\n\
             group.consumer.min.session.timeout.ms=6000\n\
             group.consumer.session.timeout.ms=6000\n\
             group.consumer.min.heartbeat.interval.ms=1000\n\
             group.consumer.heartbeat.interval.ms=1000\n\
             broker.heartbeat.interval.ms=500\n\
             broker.session.timeout.ms=3000\n\
             replica.lag.time.max.ms=3000\n",
            data.display(),
            PARTITIONS,
        );
        let tiering = self
            .bucket()
            .map(|bucket| tiered::properties(self.world, node, &bucket))
            .unwrap_or_default();
        self.properties.iter().fold(ours + &tiering, |all, property| all + property + "\n")
    }
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// A new id. One that begins with a dash would be taken for an option.
pub(super) fn uuid(rng: &mut Rng) -> String {
    loop {
        let id = Uuid(rng.random()).to_string();
        if !id.starts_with('-') {
            return id;
        }
    }
}
