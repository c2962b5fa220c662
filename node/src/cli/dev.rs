//! `klamm dev`: runs a multi-node cluster in one process, for development.

mod chaos;
mod nodes;
mod secure;

pub(super) use chaos::Trigger;

use super::descriptors;
use super::failure::Problems;
use super::logging::Logging;
use super::serve::{disks, named};
use super::signals::StopSignals;
use anyhow::{Context as _, Result, anyhow, bail};
use chaos::Chaos;
use clap::Args;
use klamm_config::remote;
use klamm_metadata::controller::security::bootstrap_checkpoint;
use klamm_net::config::given::Given;
use klamm_net::config::{self, Config, Loaded};
use klamm_protocol::address::Address;
use klamm_protocol::id::{BrokerId, DirId};
use klamm_server::bootstrap::identity::{self, Found, Voter};
use klamm_server::bootstrap::initial_voters::{self, InitialVoters};
use klamm_server::bootstrap::preflight;
use klamm_store::{Identity, MetaProperties, is_volume_entry};
use klamm_sys::clock::Clock;
use nodes::Nodes;
use reqwest::Url;
use secure::Files;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::{info, warn};

/// Controllers' ports begin so far above those of clients.
const CONTROLLERS_ABOVE: u16 = 100;
/// Holds the `--port` with which the cluster has run.
const PORT_FILE: &str = "port";
/// The bucket of `--tiered`.
const BUCKET_FOLDER: &str = "bucket";
/// How long the nodes may take to serve, after they have opened their logs.
const SERVING_MAX: Duration = Duration::from_secs(60);
/// More nodes than this belong on more machines, and would meet the controllers' ports.
const NODES_MAX: i64 = 50;

/// Run a multi-node cluster in one process, for development
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm dev                                 three nodes on 127.0.0.1:9092, 9093 and 9094, with \
                        data in ./klamm-dev
  klamm dev --secure                        with TLS, SASL and ACLs; writes the files that clients \
                        need
  klamm dev --tiered                        with tiered storage in ./klamm-dev/bucket, for topics \
                        with remote.storage.enable=true
  klamm dev --chaos --seed 7                with a repeatable schedule of faults; see also `klamm \
                        chaos --help`
  klamm dev --brokers 5 --port 19092 --dir /tmp/cluster
  klamm dev --host host.docker.internal     for an application in a container
  klamm dev -o log.durability=page-cache
  klamm dev -o http.listen=127.0.0.1:9644   serve metrics and the lag page, on consecutive ports

The first three nodes are also controllers (only the first, if there are fewer than three). \
                        Controller ports start at PORT+100.
With --chaos or --host, ports up to PORT+200 are used. With --chaos, the default log level is \
                        error.
Ctrl-C stops all nodes. The next start reuses their data.")]
pub(super) struct Dev {
    /// Number of nodes
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(i32).range(1..=NODES_MAX))]
    brokers: i32,
    /// Data directory, which must be new or empty at the first start; each node gets a subdirectory
    #[arg(long, value_name = "DIR", default_value = "klamm-dev")]
    dir: PathBuf,
    /// Port of the first node; the others use consecutive ports
    #[arg(long, value_name = "PORT", default_value = "9092", value_parser = clap::value_parser!(u16).range(1..=65_000))]
    port: u16,
    /// Accept clients on all interfaces, without a login, and advertise this host to them
    #[arg(long, value_name = "HOST", conflicts_with = "secure")]
    host: Option<String>,
    /// Use SASL_SSL and ACLs, with a new certificate authority and the super user `admin`
    #[arg(long)]
    secure: bool,
    /// Enable tiered storage, with a bucket in the data directory and uploads every few seconds
    #[arg(long)]
    tiered: bool,
    #[command(flatten)]
    faults: chaos::Options,
    /// Set a property on all nodes
    #[arg(short = 'o', value_name = "KEY=VALUE")]
    options: Vec<String>,
    #[command(flatten)]
    logging: Logging,
}

impl Dev {
    pub(super) fn run(&self) -> Result<()> {
        self.require_own_dir()?;
        if self.dir.join("n1").exists() && Files::exist_in(&self.dir) != self.secure {
            let (with, remedy) = if self.secure { ("without", "remove") } else { ("with", "add") };
            bail!(
                "{} was created {with} --secure; {remedy} that option, or use another --dir",
                self.dir.display()
            );
        }
        self.check_layout()?;
        if self.tiered {
            let bucket = self.dir.join(BUCKET_FOLDER);
            std::fs::create_dir_all(&bucket)
                .with_context(|| format!("cannot create {}", bucket.display()))?;
        }
        let files = self.secure.then(|| Files::open(&self.dir)).transpose()?;
        let loaded = (1..=self.brokers)
            .map(|node| self.config(node, files.as_ref()))
            .collect::<Result<Vec<_>, _>>()?;
        // A node's ordinary log lines would bury the timeline.
        self.logging.start_with_default(if self.faults.chaos { "error" } else { "info" })?;
        loaded.iter().take(1).flat_map(|first| &first.warnings).for_each(|line| warn!("{line}"));
        let configs: Vec<Config> = loaded.into_iter().map(|loaded| loaded.config).collect();
        configs.iter().try_for_each(|config| preflight::check(&config.log_dirs).map(drop))?;
        descriptors::raise();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()
            .context("cannot start threads")?;
        runtime.block_on(self.serve(&configs, files.as_ref()))
    }

    /// The directory must have a formatted node, or nothing but what an interrupted first start has
    /// left.
    fn require_own_dir(&self) -> Result<()> {
        let names = |dir: &Path| -> Vec<String> {
            std::fs::read_dir(dir)
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.file_name().to_string_lossy().into_owned())
                .collect()
        };
        let is_node =
            |name: &str| name.strip_prefix('n').is_some_and(|number| number.parse::<u8>().is_ok());
        let entries = names(&self.dir);
        if entries
            .iter()
            .any(|name| is_node(name) && self.dir.join(name).join(MetaProperties::FILE).exists())
        {
            return Ok(());
        }
        let is_left_over = |name: &str| {
            let is_empty_bucket = name == BUCKET_FOLDER
                && names(&self.dir.join(name)).iter().all(|name| is_volume_entry(name));
            is_node(name) || is_empty_bucket || Files::is_own_folder(&self.dir, name)
        };
        match entries.iter().filter(|name| !is_volume_entry(name) && !is_left_over(name)).min() {
            Some(name) => Err(anyhow!(
                "{} is not empty (it contains {name:?}), and holds no cluster; use another --dir",
                self.dir.display()
            )),
            None => Ok(()),
        }
    }

    /// Refuses other options than the directory was created with, before anything is changed.
    fn check_layout(&self) -> Result<()> {
        let dir = self.dir.display();
        let formatted = (1..)
            .take_while(|node| {
                self.dir.join(format!("n{node}")).join(MetaProperties::FILE).exists()
            })
            .last();
        if let Some(count) = formatted.filter(|count| *count != self.brokers) {
            bail!(
                "{dir} was created for a different number of nodes; use `--brokers {count}`, or \
                 another --dir"
            );
        }
        let port = std::fs::read_to_string(self.dir.join(PORT_FILE))
            .ok()
            .and_then(|text| text.trim().parse::<u16>().ok());
        if let Some(port) =
            port.filter(|port| formatted.is_some() && self.controllers() > 1 && *port != self.port)
        {
            bail!(
                "the controllers in {dir} know each other by their ports; use `--port {port}`, or \
                 another --dir"
            );
        }
        let is_set = |key: &str| {
            self.options
                .iter()
                .any(|option| option.split_once('=').is_some_and(|(name, _)| name.trim() == key))
        };
        if !self.tiered && !is_set(remote::URL) && self.dir.join(BUCKET_FOLDER).exists() {
            bail!("{dir} was used with --tiered; add that option, or use another --dir");
        }
        if self.brokers > 1 && is_set("advertised.listeners") {
            bail!("`-o advertised.listeners` would give all brokers the same address; use --host");
        }
        for key in ["listeners", "node.id", "log.dirs", "process.roles"]
            .into_iter()
            .filter(|key| is_set(key))
        {
            eprintln!(
                "klamm: warning: ignoring `-o {key}`, which follows from --brokers, --port and \
                 --dir"
            );
        }
        Ok(())
    }

    fn controllers(&self) -> i32 {
        if self.brokers < 3 { 1 } else { 3 }
    }

    fn address(&self, node: i32, above: u16) -> String {
        format!("127.0.0.1:{}", i32::from(self.port) + i32::from(above) + node - 1)
    }

    fn addresses(&self, nodes: i32, above: u16) -> String {
        (1..=nodes).map(|node| self.address(node, above)).collect::<Vec<_>>().join(",")
    }

    /// The properties that `-o` can override.
    fn defaults(&self, files: Option<&Files>) -> Result<Given> {
        let replicas = self.brokers.min(3).to_string();
        let min_isr = if self.brokers < 3 { "1" } else { "2" }.to_owned();
        let mut given = Given::default();
        for (key, value) in [
            ("default.replication.factor", replicas.clone()),
            ("min.insync.replicas", min_isr),
            ("offsets.topic.replication.factor", replicas),
            ("group.initial.rebalance.delay.ms", "0".to_owned()),
            // Without faults, all nodes stop together.
            ("controlled.shutdown.enable", self.faults.chaos.to_string()),
        ] {
            given.option(&format!("{key}={value}")).expect("it has an equals sign");
        }
        if self.faults.chaos {
            // The next fault waits until a stalled broker is in sync again.
            given.option("log.dir.probation.ms=500").expect("it has an equals sign");
        }
        if self.tiered {
            let bucket = config::absolute(&self.dir.join(BUCKET_FOLDER));
            let url = Url::from_file_path(&bucket)
                .map_err(|()| anyhow!("{bucket} is not an absolute path"))?;
            given.fallback(remote::URL, url.into());
            given.fallback("remote.log.upload.interval.ms", "5000".to_owned());
            given.fallback("remote.log.manager.task.interval.ms", "1000".to_owned());
        }
        for (key, value) in files.into_iter().flat_map(Files::node_properties) {
            given.fallback(key, value);
        }
        Ok(given)
    }

    fn config(&self, node: i32, files: Option<&Files>) -> Result<Loaded> {
        let is_controller = node <= self.controllers();
        let mut listeners = format!(
            "{}://{}",
            if self.secure { "SASL_SSL" } else { "PLAINTEXT" },
            self.address(node, 0)
        );
        let has_internal_listener = self.faults.chaos || self.host.is_some();
        if has_internal_listener {
            listeners = chaos::Ports(self.port).listeners(node, self.faults.chaos);
        }
        if is_controller {
            listeners += &format!(",CONTROLLER://{}", self.address(node, CONTROLLERS_ABOVE));
        }
        let mut given = self.defaults(files)?;
        for option in &self.options {
            given.option(option)?;
        }
        for (key, value) in [
            (
                "process.roles",
                if is_controller { "broker,controller" } else { "broker" }.to_owned(),
            ),
            ("node.id", node.to_string()),
            ("listeners", listeners),
            ("controller.listener.names", "CONTROLLER".to_owned()),
            (
                "controller.quorum.bootstrap.servers",
                self.addresses(self.controllers(), CONTROLLERS_ABOVE),
            ),
            ("log.dirs", self.dir.join(format!("n{node}")).display().to_string()),
        ] {
            given.option(&format!("{key}={value}")).expect("it has an equals sign");
        }
        if has_internal_listener {
            for (key, value) in chaos::Ports(self.port)
                .properties(node, self.host.as_deref().unwrap_or("127.0.0.1"))
            {
                given.option(&format!("{key}={value}")).expect("it has an equals sign");
            }
        }
        if let Some(own) = given.get("http.listen").and_then(|first| later_port(first, node - 1)) {
            given.option(&format!("http.listen={own}")).expect("it has an equals sign");
        }
        Ok(config::read(given).map_err(Problems)?)
    }

    async fn serve(&self, configs: &[Config], files: Option<&Files>) -> Result<()> {
        let mut signals = StopSignals::listen()?;
        let mut chaos = if self.faults.chaos {
            Some(
                Chaos::listen(
                    &self.faults,
                    chaos::Ports(self.port),
                    self.brokers,
                    self.host.is_some(),
                )
                .await?,
            )
        } else {
            None
        };
        let cluster = self.identity(configs, files).await?;
        let mut nodes = Nodes::start(configs, &cluster).await?;
        let late = anyhow!(
            "the nodes do not serve after {} s; was the directory created with another --port?",
            SERVING_MAX.as_secs()
        );
        let serving = tokio::select! {
            biased;
            serving = tokio::time::timeout(SERVING_MAX, nodes.await_serving()) => Some(serving.unwrap_or(Err(late))),
            _ = signals.next() => None,
        };
        if !matches!(serving, Some(Ok(()))) {
            let stopped = nodes.stop().await;
            return serving.unwrap_or(stopped);
        }
        // Only a later start with another port needs it.
        drop(std::fs::write(self.dir.join(PORT_FILE), format!("{}\n", self.port)));
        let servers = self
            .addresses(self.brokers, 0)
            .replace("127.0.0.1", self.host.as_deref().unwrap_or("127.0.0.1"));
        if let Some(files) = files {
            files.write_clients(&servers)?;
            let (java, kcat) = (files.path("client.properties"), files.path("kcat.conf"));
            println!(
                "connect as the super user admin:\n  klamm topic list -F {java}\n  kcat -L -F \
                 {kcat}"
            );
            println!(
                "  kafka-topics.sh --list --bootstrap-server {} --command-config {java}",
                self.address(1, 0)
            );
        }
        println!(
            "klamm is ready: {} nodes, bootstrap servers {servers} (cluster {cluster})",
            configs.len()
        );
        let running = async {
            match &mut chaos {
                Some(chaos) => chaos.run(&mut nodes).await,
                None => nodes.first_to_end().await,
            }
        };
        let ended = tokio::select! {
            biased;
            ended = running => Some(ended),
            _ = signals.next() => None,
        };
        info!("shutting down all nodes");
        let asked = tokio::select! {
            biased;
            stopped = nodes.stop() => stopped,
            _ = signals.next() => Err(anyhow!("stopped immediately by a second signal; the next start runs log recovery")),
        };
        ended.map_or(asked, Err)
    }

    /// The cluster that the folders belong to; formats them at the first start.
    async fn identity(&self, configs: &[Config], files: Option<&Files>) -> Result<String> {
        let mut known = Vec::new();
        for config in configs {
            match identity::read(&named(&disks(config)?), DirId(0)).await? {
                Found::Formatted(Identity { cluster, .. }) => known.push(cluster),
                Found::Empty => {}
            }
        }
        let dir = self.dir.display();
        match known.first() {
            None => self.format(configs, files).await,
            Some(cluster)
                if known.len() == configs.len() && known.iter().all(|other| other == cluster) =>
            {
                Ok(cluster.clone())
            }
            Some(_) => Err(anyhow!(
                "the nodes in {dir} do not all belong to one cluster; use another --dir"
            )),
        }
    }

    async fn format(&self, configs: &[Config], files: Option<&Files>) -> Result<String> {
        let cluster = identity::new_uuid().to_string();
        let voter = |node| Voter {
            node: BrokerId(node),
            address: Address {
                host: "127.0.0.1".to_owned(),
                port: self.port + CONTROLLERS_ABOVE + u16::try_from(node - 1).expect("few"),
            },
            dir: identity::new_uuid(),
        };
        let voters: Vec<Voter> = (1..=self.controllers()).map(voter).collect();
        let now = Clock::new().now().wall;
        let bootstrap = files
            .map(Files::users)
            .transpose()?
            .map(|users| bootstrap_checkpoint(&Default::default(), users, now));
        for config in configs {
            let plan = initial_voters::plan(
                config,
                cluster.clone(),
                InitialVoters::Listed(voters.clone()),
                None,
                now,
            )?;
            let plan = identity::Plan { bootstrap: bootstrap.clone(), ..plan };
            identity::format(&plan, &named(&disks(config)?)).await?;
        }
        println!("created cluster {cluster} with {} nodes in {}", self.brokers, self.dir.display());
        Ok(cluster)
    }
}

/// The same address with a port that is `by` higher: each node has its own.
fn later_port(address: &str, by: i32) -> Option<String> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse::<u16>().ok().filter(|port| *port > 0)?;
    Some(format!("{host}:{}", i32::from(port) + by))
}
