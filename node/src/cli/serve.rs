//! `klamm serve`: runs a node until it receives a shutdown signal.

use super::descriptors;
use super::format::load;
use super::http::Pages;
use super::logging::Logging;
use super::signals::StopSignals;
use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_net::client::Connector;
use klamm_net::client::admin::Admin;
use klamm_net::config::{Config, Loaded, secrets};
use klamm_protocol::Response;
use klamm_protocol::address::Address;
use klamm_protocol::id::DirId;
use klamm_protocol::wire::api::describe_cluster::DescribeClusterRequest;
use klamm_server::Viewer;
use klamm_server::bootstrap::identity::{self, Found, NamedDisk};
use klamm_server::bootstrap::initial_voters::{self, InitialVoters};
use klamm_server::bootstrap::preflight::{self, Inspection};
use klamm_server::security::Security;
use klamm_server::{Node, Sizes, Stopped, World, remote};
use klamm_store::{CLEAN_FILE, Identity, KAFKA_CLEAN_FILE, MetaProperties, takeover};
use klamm_sys::clock::Clock;
use klamm_sys::fs::{AnyFs, Disk};
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use klamm_sys::{bulk, host};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::{error, info, warn};

/// Threads for long computations and name lookups. Each log directory has its own.
const BLOCKING_THREADS: usize = 32;
/// What follows where a start is broken off.
const SCANS_AGAIN: &str = "stopped while opening the logs; the next start runs log recovery";
/// How long recovery may continue after a stop signal, if the node was not shut down cleanly
/// before.
const START_MAX: Duration = Duration::from_secs(3);
/// How long to look for the cluster of a folder that is empty.
const LOOK_MAX: Duration = Duration::from_secs(3);
/// How often a starting node asks a controller that does not answer for its cluster id.
const COMPARISONS_MAX: u32 = 20;
/// The newest version of `DescribeCluster` that is asked with, and its number for controllers
/// (KIP-919).
const DESCRIBE_CLUSTER: i16 = 1;
const OF_CONTROLLERS: i8 = 2;

/// Run a node
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm serve                                          one node on 127.0.0.1:9092, with data in \
                        ./klamm-data
  klamm serve --data /srv/klamm -o log.retention.hours=24
  klamm serve server.properties                        use a properties file; run `klamm format` \
                        first
  KLAMM_NUM_PARTITIONS=6 klamm serve                   set a property through the environment
  klamm serve -o http.listen=127.0.0.1:9644            serve metrics, health checks and consumer \
                        lag over HTTP

Properties have Kafka's names. -o overrides the environment, which overrides the file.
By default there is no TLS or authentication (see docs/guide/secure.md), so klamm listens on loopback \
                        only. To accept remote clients:
  klamm serve -o listeners=PLAINTEXT://:9092 -o advertised.listeners=PLAINTEXT://HOST:9092")]
pub(super) struct Serve {
    /// Set a property
    #[arg(short = 'o', value_name = "KEY=VALUE")]
    options: Vec<String>,
    /// Data directory, if no FILE is given; a new or empty one is formatted [default: ./klamm-data]
    #[arg(long, value_name = "DIR", conflicts_with = "file")]
    data: Option<PathBuf>,
    /// Reject unknown keys and unresolved variables instead of warning about them
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    logging: Logging,
    /// Properties file, in the format of Kafka's server.properties; its log directories must be
    /// formatted
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    #[arg(skip)]
    is_container: bool,
}

impl Serve {
    pub(super) fn run(&self) -> Result<()> {
        let loaded = load(self.file.as_ref(), &self.options, self.strict, |given| {
            if self.file.is_none() {
                let data = self.data.clone().unwrap_or_else(|| PathBuf::from("klamm-data"));
                given.fallback("log.dirs", data.display().to_string());
            }
        })?;
        self.start(loaded)
    }

    /// For a node that is configured and formatted already.
    pub(super) fn for_container(logging: Logging) -> Self {
        Self {
            options: Vec::new(),
            data: None,
            strict: false,
            logging,
            file: None,
            is_container: true,
        }
    }

    pub(super) fn start(&self, loaded: Loaded) -> Result<()> {
        self.logging.start()?;
        loaded.warnings.iter().for_each(|line| warn!("{line}"));
        let config = loaded.config;
        let inspection = preflight::check(&config.log_dirs)?;
        descriptors::raise();
        take_guard_away();
        bulk::start();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .on_thread_start(take_guard_away)
            .worker_threads(host::worker_threads())
            .max_blocking_threads(BLOCKING_THREADS)
            .enable_all()
            .build()
            .context("cannot start threads")?;
        runtime.block_on(self.serve(&config, inspection))
    }

    async fn serve(&self, config: &Config, inspection: Inspection) -> Result<()> {
        let mut signals = StopSignals::listen()?;
        let security = Security::load_with_metadata(config, &inspection)?;
        let has_acls = inspection.image().has_acls();
        let from_kafka = Some(inspection).filter(Inspection::is_kafkas);
        let to_controllers = security.to_controllers().clone();
        let disks = disks_to_serve(config)?;
        let cluster = self.identity(config, &to_controllers, &disks).await?.cluster;
        if let Some(inspection) = from_kafka {
            take_over(config, &disks, inspection).await?;
        }
        let pages = Pages::open(config, &disks, has_acls).await?;
        let was_closed = config
            .log_dirs
            .iter()
            .any(|dir| [CLEAN_FILE, KAFKA_CLEAN_FILE].iter().any(|name| dir.join(name).is_file()));
        let guard = takeover::keep_kafka_out(file_systems(&disks));
        let world = world(cluster.clone(), &disks, 1);
        let mut starting =
            std::pin::pin!(Node::start(config, security, remote::open(config)?, world));
        let started = tokio::select! {
            biased;
            started = &mut starting => Some(started?),
            _ = signals.next() => None,
        };
        let asked = started.is_none();
        let node = match started {
            Some(node) => node,
            // Logs that need no scan open quickly, and must be closed cleanly again. A scan can be
            // repeated.
            None => tokio::select! {
                biased;
                started = &mut starting => started?,
                () = tokio::time::sleep(START_MAX), if !was_closed => bail!(SCANS_AGAIN),
                _ = signals.next() => bail!(SCANS_AGAIN),
            },
        };
        tokio::spawn(guard);
        if asked {
            node.stop();
        }
        pages.iter().for_each(|pages| pages.show(config, &node));
        let addresses = node
            .addresses()
            .iter()
            .map(String::as_str)
            .chain(pages.iter().map(Pages::address))
            .collect::<Vec<_>>();
        println!(
            "klamm is ready: {} (cluster {cluster}, node {})",
            addresses.join(", "),
            config.node
        );
        if self.is_container {
            tokio::spawn(announce_serving(node.viewer()));
        }
        for controller in initial_voters::other_controllers(config) {
            tokio::spawn(compare_cluster_ids(controller, to_controllers.clone(), cluster.clone()));
        }
        run_until_stopped(node, signals, asked).await
    }

    async fn identity(
        &self,
        config: &Config,
        connector: &Connector,
        disks: &[LogDir],
    ) -> Result<Identity> {
        let identity = match (identity::read(&named(disks), config.metadata_dir).await?, &self.file)
        {
            (Found::Formatted(identity), _) => identity,
            (Found::Empty, Some(file)) => {
                let remedy = self.remedy(
                    config,
                    file,
                    cluster_there_is(initial_voters::servers(config), connector).await,
                );
                bail!("{} is not formatted; {remedy}", config.log_dirs[0].display());
            }
            (Found::Empty, None) => first_start(config, disks).await?,
        };
        if identity.node != config.node {
            let first = config.log_dirs[usize::from(config.metadata_dir.0)].display();
            bail!(
                "{first} belongs to node {}, but `node.id` is {}; correct `node.id`, or use \
                 another directory",
                identity.node,
                config.node
            );
        }
        Ok(identity)
    }
}

impl Serve {
    /// How to format the folders, for the cluster that answers where the quorum should be, or for a
    /// new one.
    fn remedy(&self, config: &Config, file: &Path, there_is: Option<String>) -> String {
        // A format needs no secret, so such options are left out of the printed command.
        let is_secret = |option: &str| {
            option.split_once('=').is_none_or(|(key, value)| secrets::is_secret(key.trim(), value))
        };
        let options: String = self
            .options
            .iter()
            .filter(|option| !is_secret(option))
            .map(|option| format!("-o '{option}' "))
            .collect();
        let line = |cluster: &str, voters_option: &str| {
            format!(
                "\n\n    klamm format --cluster-id {cluster} {voters_option}{options}{}\n",
                file.display()
            )
        };
        if let Some(cluster) = there_is {
            let voters_option =
                if config.roles.controller { "--no-initial-controllers " } else { "" };
            return format!(
                "the cluster already exists. To join it, or to replace a node that lost its disk, \
                 run{}",
                line(&cluster, voters_option)
            );
        }
        let new = identity::new_uuid().to_string();
        let fixed =
            config.given.get("controller.quorum.voters").is_some_and(|voters| !voters.is_empty());
        if fixed || !config.roles.controller {
            return format!("using the cluster id that all nodes share, run{}", line("ID", ""));
        }
        if initial_voters::is_alone(config) {
            return format!("to create a single-node cluster, run{}", line(&new, ""));
        }
        let own =
            config.controllers().into_iter().next().map(|e| Address { host: e.host, port: e.port });
        let own = own.map_or_else(String::new, |address| {
            format!("{}@{address}:{}", config.node, identity::new_uuid())
        });
        let listed = format!("--initial-controllers {own},ID@HOST:PORT:DIRECTORY-ID,... ");
        format!(
            "to create a cluster with this node as an initial controller, run this on each \
             controller, with the same list:{}\nor, to join an existing cluster:{}",
            line(&new, &listed),
            line("ID", "--no-initial-controllers ")
        )
    }
}

/// Testcontainers waits for these words of Kafka's, whatever the log level.
async fn announce_serving(viewer: Viewer) {
    let wait = Wait::every(Duration::from_millis(20));
    let is_serving =
        poll_until!(wait, viewer.look(|view| view.is_serving()).await, |it| it != Some(false));
    if is_serving == Some(true) {
        println!("klamm is serving clients (Transitioning from RECOVERY to RUNNING)");
    }
}

/// The first signal stops the node cleanly, unless it was `asked` to stop before. The next one ends
/// the wait.
async fn run_until_stopped(
    mut node: Node,
    mut signals: StopSignals,
    mut asked: bool,
) -> Result<()> {
    let stopped = loop {
        let signal = tokio::select! {
            biased;
            stopped = node.stopped() => break stopped,
            signal = signals.next() => signal,
        };
        if asked {
            bail!(
                "stopped immediately by a second signal ({signal}); the next start runs log \
                 recovery"
            );
        }
        info!("received {signal}; shutting down");
        asked = true;
        node.stop();
    };
    match stopped {
        Stopped::Clean => Ok(()),
        Stopped::Failed(why) => Err(anyhow!(why)),
    }
}

async fn take_over(config: &Config, disks: &[LogDir], inspection: Inspection) -> Result<()> {
    let compacts_by_default =
        config.given.get("log.cleanup.policy").is_some_and(|policy| policy.contains("compact"));
    let dirs = file_systems(disks);
    // The node uses the metadata log where it is, even if the order of `log.dirs` has changed.
    let found =
        (0..).map(DirId).zip(&config.log_dirs).find(|(_, dir)| dir.join(METADATA_FOLDER).exists());
    let done =
        takeover::take_over(&dirs, found.map_or(config.metadata_dir, |(id, _)| id), &|topic| {
            inspection.is_compacted(topic, compacts_by_default)
        })
        .await;
    done.map_err(|(dir, error)| {
        let why = if error.kind() == ErrorKind::WouldBlock {
            "another process holds its lock; stop Kafka first".to_owned()
        } else {
            error.to_string()
        };
        anyhow!("cannot take over {} from Kafka: {why}", disks[usize::from(dir.0)].0.display())
    })?;
    info!("took over the log directories from Apache Kafka");
    Ok(())
}

/// Logs both ids if the controller belongs to another cluster. The quorum's own error response
/// carries neither.
async fn compare_cluster_ids(controller: Address, connector: Connector, ours: String) {
    let wait = Wait::every(LOOK_MAX).attempts(COMPARISONS_MAX);
    let ask = || cluster_there_is(vec![controller.clone()], &connector);
    if let Some(theirs) = poll_until!(wait, ask().await, |it| it.is_some())
        && theirs != ours
    {
        let theirs = theirs.escape_debug();
        error!(
            "cluster id mismatch: this node was formatted for cluster {ours}, but the \
                     controller at {controller} belongs to cluster {theirs}. All nodes must be \
                     formatted with the same --cluster-id"
        );
    }
}

/// The id of the cluster whose controllers answer at `servers`.
async fn cluster_there_is(servers: Vec<Address>, connector: &Connector) -> Option<String> {
    let ask = DescribeClusterRequest { endpoint_type: OF_CONTROLLERS, ..Default::default() };
    let mut quorum = Admin::new(servers).with_connector(connector.clone());
    let answer = tokio::time::timeout(LOOK_MAX, quorum.send(ask.into(), DESCRIBE_CLUSTER))
        .await
        .ok()?
        .ok()?;
    if let Response::DescribeCluster(response) = answer {
        response.error_code.is_none().then_some(response.cluster_id)
    } else {
        None
    }
}

/// In a test build (feature `sim`), takes one guard of the core away on this thread: the one that
/// `MUTANT` names. So a consistency test is shown a broken broker, which it must find.
fn take_guard_away() {
    #[cfg(feature = "sim")]
    if let Ok(name) = std::env::var("MUTANT") {
        let named = klamm_protocol::probe::Mutation::ALL
            .iter()
            .copied()
            .find(|mutant| mutant.name() == name);
        klamm_protocol::probe::activate(Some(
            named.expect("MUTANT names a mutant of `cargo sim mutants`"),
        ));
    }
}

/// A directory of `log.dirs`.
pub(super) type LogDir = (PathBuf, Disk);

/// The directories as `bootstrap::identity` takes them.
pub(super) fn named(disks: &[LogDir]) -> Vec<NamedDisk> {
    disks.iter().map(|(path, disk)| (path.clone(), AnyFs::new(disk.clone()))).collect()
}

fn file_systems(disks: &[LogDir]) -> Vec<AnyFs> {
    disks.iter().map(|(_, disk)| AnyFs::new(disk.clone())).collect()
}

/// Formats empty folders as a cluster of one node.
async fn first_start(config: &Config, disks: &[LogDir]) -> Result<Identity> {
    let plan = initial_voters::plan(
        config,
        identity::new_uuid().to_string(),
        InitialVoters::Unspecified,
        None,
        Clock::new().now().wall,
    )?;
    for (path, _) in identity::format(&plan, &named(disks)).await? {
        println!("created cluster {} in {}", plan.owner.cluster, path.display());
    }
    Ok(plan.owner)
}

/// The folders of `log.dirs`, made if need be. The node can do without all but the one that holds
/// the metadata log.
fn disks_to_serve(config: &Config) -> Result<Vec<LogDir>> {
    require_log_dirs(config)?;
    let open = |(at, dir): (usize, &PathBuf)| match Disk::new(dir) {
        Ok(disk) => Ok((dir.clone(), disk)),
        Err(_) if at != usize::from(config.metadata_dir.0) => Ok((dir.clone(), Disk::as_is(dir))),
        Err(e) => Err(anyhow!(
            "cannot create {}: {e}; it holds the metadata log, so repair it or list a working \
             directory first in `log.dirs`",
            dir.display()
        )),
    };
    config.log_dirs.iter().enumerate().map(open).collect()
}

/// The folders of `log.dirs`, made if need be.
pub(super) fn disks(config: &Config) -> Result<Vec<LogDir>> {
    require_log_dirs(config)?;
    let open = |dir: &PathBuf| {
        Disk::new(dir).map(|disk| (dir.clone(), disk)).map_err(|e| {
            anyhow!(
                "cannot create {}: {e}; use another directory in `log.dirs`, or give this user \
                 write permission",
                dir.display()
            )
        })
    };
    config.log_dirs.iter().map(open).collect()
}

/// Kafka's default is in the temporary directory, which the system cleans. It is used only if it is
/// formatted already.
fn require_log_dirs(config: &Config) -> Result<()> {
    if ["log.dirs", "log.dir"].iter().any(|key| config.given.get(key).is_some()) {
        return Ok(());
    }
    let default = config.log_dirs[0].display();
    if !config.log_dirs[0].join(MetaProperties::FILE).exists() {
        bail!(
            "`log.dirs` is not set; set it to a lasting directory. The system may delete the \
             default, {default}"
        );
    }
    warn!(
        "`log.dirs` is not set, so the data is in {default}, where the system may delete it; stop \
         the node, move it and set `log.dirs`"
    );
    Ok(())
}

/// The environment of one of the `nodes` that run in this process.
pub(super) fn world(cluster: String, disks: &[LogDir], nodes: usize) -> World {
    let mut sizes = Sizes::default();
    sizes.store.open_files = klamm_sys::descriptors::cached_files_max() / nodes;
    let handle = tokio::runtime::Handle::current();
    let mut seed = [0; 8];
    getrandom::fill(&mut seed).expect("the system gives random bytes");
    World {
        disks: file_systems(disks),
        cluster,
        clock: Clock::new(),
        seed: u64::from_le_bytes(seed),
        sizes,
        // The store writes into the page cache in place: threads of its own keep that from the
        // tasks of the connections.
        run_store: Box::new(move |store| {
            let _context = handle.enter();
            klamm_sys::blocking::spawn_thread("store".to_owned(), store)
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_net::config::given::Given;

    #[test]
    fn the_default_log_directory_is_used_only_if_it_is_formatted() {
        let parent = tempfile::tempdir().unwrap();
        let default = parent.path().join("logs");
        let config = Config {
            log_dirs: vec![default.clone()],
            ..klamm_net::config::read(Given::default()).unwrap().config
        };
        for refused in [disks(&config), disks_to_serve(&config)] {
            assert!(
                format!("{:#}", refused.unwrap_err()).contains("`log.dirs` is not set")
                    && !default.exists()
            );
        }
        std::fs::create_dir(&default).unwrap();
        std::fs::write(default.join(MetaProperties::FILE), "").unwrap();
        assert_eq!(disks_to_serve(&config).unwrap().len(), 1);
    }
}
