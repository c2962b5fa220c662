//! `klamm repair`: finds corrupt logs in the folders of a stopped node and, on request, removes the
//! corrupt batches.

use super::failure::Problems;
use super::format::load;
use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_net::config::Config;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_server::bootstrap::initial_voters;
use klamm_store::properties;
use klamm_store::repair::{Damage, Directory};
use klamm_store::takeover::CLEANER_FILE;
use klamm_sys::fs::{AnyFs, Disk};
use std::collections::BTreeSet;
use std::io;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Check the logs of a stopped node for corruption, and repair them
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm repair server.properties                      report corrupt logs, and change nothing
  klamm repair server.properties --apply orders-0     drop the corrupt batches of one partition
  klamm repair --data klamm-data --apply orders-0     the same for a node without a properties file
  klamm repair server.properties --apply orders-0 --from broker-2
                                                      replace them with those of another node's \
                        replica
  klamm repair server.properties --apply __cluster_metadata-0 --from broker-2
                                                      complete a controller's metadata log with \
                        another node's

Repair a partition only if no other replica has a good copy: a node in a cluster re-replicates \
                        corrupt logs by itself.
Intact records keep their offsets. The original segments are kept as *.corrupt.")]
pub(super) struct Repair {
    /// Repair this partition; may be repeated
    #[arg(long, value_name = "TOPIC-PARTITION")]
    apply: Vec<String>,
    /// Take lost records or metadata from this log directory of another node; may be repeated
    #[arg(long, value_name = "DIR")]
    from: Vec<PathBuf>,
    /// Set a property, overriding the file
    #[arg(short = 'o', value_name = "KEY=VALUE")]
    options: Vec<String>,
    /// Data directory, if no FILE is given [default: ./klamm-data]
    #[arg(long, value_name = "DIR", conflicts_with = "file")]
    data: Option<PathBuf>,
    /// Properties file, in the format of Kafka's server.properties
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

/// The node's place in its cluster.
struct Node {
    id: BrokerId,
    is_controller: bool,
    /// Whether its settings name another controller.
    has_peers: bool,
    /// The addresses of the controllers in its settings.
    controllers: Vec<String>,
    copies: Vec<Directory>,
}

impl Repair {
    pub(super) fn run(&self) -> Result<()> {
        let loaded = load(self.file.as_ref(), &self.options, false, |given| {
            if self.file.is_none() {
                given.fallback(
                    "log.dirs",
                    self.data.as_deref().unwrap_or(Path::new("klamm-data")).display().to_string(),
                );
            }
        })?;
        klamm_server::bootstrap::preflight::check(&loaded.config.log_dirs)?;
        // Kafka does not update the layout files, bounds and compaction checkpoints, so intact
        // batches could count as corrupt.
        if let Some(path) =
            loaded.config.log_dirs.iter().find(|path| path.join(CLEANER_FILE).exists())
        {
            let advice = "start and stop klamm once to take it over, then run this command again";
            bail!("{} was last used by Apache Kafka; {advice}", path.display());
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .context("cannot start a thread")?;
        runtime.block_on(self.repair(&loaded.config))
    }

    async fn repair(&self, config: &Config) -> Result<()> {
        let mut dirs = Vec::new();
        for path in &config.log_dirs {
            let (logs, dir) = open(path).await?;
            dirs.push((path, logs, dir));
        }
        let copies = self.open_copies(config).await?;
        if let Some(unknown) =
            self.apply.iter().find(|folder| !dirs.iter().any(|(_, logs, _)| logs.contains(*folder)))
        {
            bail!("this node has no partition `{}`", unknown.escape_debug());
        }
        let has_peers = !initial_voters::is_alone(config)
            || config
                .given
                .get("controller.quorum.voters")
                .is_some_and(|voters| voters.contains(','));
        for (path, _, dir) in dirs.iter().filter(|_| !self.apply.is_empty()) {
            dir.forget_broker_epoch()
                .await
                .with_context(|| format!("cannot write to {}", path.display()))?;
        }
        let (mut checked, mut problems, node) = (
            0,
            Vec::new(),
            Node {
                id: config.node,
                is_controller: config.roles.controller,
                has_peers,
                controllers: controllers(config),
                copies,
            },
        );
        for (path, logs, dir) in &dirs {
            for folder in
                logs.iter().filter(|folder| self.apply.is_empty() || self.apply.contains(folder))
            {
                checked += 1;
                match self.repair_log(path, dir, folder, &node).await {
                    Ok(true) => {}
                    Ok(false) => problems.push(format!(
                        "{folder} is corrupt; if its disk is mounted and no other replica has a \
                         good copy, add `--apply {folder}`"
                    )),
                    Err(error) => {
                        problems.push(format!("{}: {error}", path.join(folder).display()))
                    }
                }
            }
        }
        println!("checked {checked} log(s)");
        if problems.is_empty() { Ok(()) } else { Err(Problems(problems).into()) }
    }

    async fn open_copies(&self, config: &Config) -> Result<Vec<Directory>> {
        let mut copies = Vec::new();
        for path in &self.from {
            let (cluster, (logs, copy)) = (cluster_of(path).await?, open(path).await?);
            if cluster != cluster_of(&config.log_dirs[0]).await? {
                bail!("--from: {} belongs to another cluster", path.display());
            }
            if logs.is_empty()
                || (!self.apply.is_empty()
                    && !self.apply.iter().any(|folder| logs.contains(folder)))
            {
                let folder = self.apply.first().map_or(METADATA_FOLDER, String::as_str);
                bail!("--from: {} has no folder {}", path.display(), folder.escape_debug());
            }
            copies.push(copy);
        }
        Ok(copies)
    }

    /// Returns whether the log is usable now.
    async fn repair_log(
        &self,
        path: &Path,
        dir: &Directory,
        folder: &str,
        node: &Node,
    ) -> io::Result<bool> {
        if let Some(offsets) = dir.replaced_offsets(folder).await? {
            let (first, last) = (offsets.start, offsets.end.plus(-1));
            if self.apply.is_empty() {
                println!(
                    "{folder}: offsets {first} to {last} are not re-replicated yet; if no other \
                     replica has them, a repair restores them"
                );
            } else {
                dir.restore_replaced(folder).await?;
                println!("{folder}: restored offsets {first} to {last} from the replaced segments");
            }
        }
        let Some(mut damage) = dir.check_with(folder, &node.copies).await? else {
            if !self.apply.is_empty() {
                dir.reset_derived_files(folder).await?;
                println!(
                    "{folder}: all batches are intact; the next start rebuilds its indexes and \
                     leader epochs"
                );
            }
            return Ok(true);
        };
        describe(folder, &damage);
        if folder == METADATA_FOLDER {
            if !node.is_controller {
                return Err(io::Error::other(
                    "start the broker, which fetches its metadata log again. Only a controller's \
                     is repaired",
                ));
            }
            for copy in &node.copies {
                copy.lend_metadata(&mut damage).await?;
            }
            describe_metadata(dir.lost_metadata(&damage).await?, node);
        }
        if self.apply.is_empty() {
            return Ok(false);
        }
        if folder == METADATA_FOLDER {
            if dir.lost_metadata(&damage).await?.is_some()
                && let Some(address) = node.controllers.iter().find(|address| is_listening(address))
            {
                let advice =
                    "Start this node to fetch the log from it, or stop all controllers first";
                return Err(io::Error::other(format!(
                    "a controller is running at {}. {advice}",
                    address.escape_debug()
                )));
            }
            dir.skip_lost_metadata(&damage, node.id, node.has_peers).await?;
        }
        for kept in dir.repair(&damage).await? {
            println!("{folder}: kept the original bytes in {}", path.join(kept).display());
        }
        println!("{folder}: repaired");
        Ok(true)
    }
}

async fn open(path: &Path) -> Result<(BTreeSet<String>, Directory)> {
    let failed = |error: io::Error| {
        if error.kind() == io::ErrorKind::WouldBlock {
            anyhow!("{} is in use; stop the node first", path.display())
        } else {
            anyhow!("cannot open {}: {error}", path.display())
        }
    };
    let dir = Directory::lock(AnyFs::new(Disk::as_is(path))).await.map_err(failed)?;
    Ok((dir.logs().await.map_err(failed)?, dir))
}

fn controllers(config: &Config) -> Vec<String> {
    let lists = ["controller.quorum.voters", "controller.quorum.bootstrap.servers"]
        .map(|key| config.given.get(key));
    lists
        .into_iter()
        .flatten()
        .flat_map(|list| list.split(','))
        .filter_map(|it| Some(it.rsplit('@').next()?.trim().to_owned()))
        .collect()
}

fn is_listening(address: &str) -> bool {
    address
        .to_socket_addrs()
        .into_iter()
        .flatten()
        .any(|address| TcpStream::connect_timeout(&address, Duration::from_secs(2)).is_ok())
}

async fn cluster_of(path: &Path) -> Result<String> {
    let found = properties(&AnyFs::new(Disk::as_is(path)))
        .await
        .with_context(|| format!("cannot open {}", path.display()))?;
    Ok(found
        .with_context(|| {
            format!("{} is not a log directory: it has no meta.properties", path.display())
        })?
        .owner
        .cluster)
}

fn describe(folder: &str, damage: &Damage) {
    for lost in damage.lost() {
        println!(
            "{folder}: offsets {} to {} are corrupt or missing",
            lost.start,
            lost.end.plus(-1)
        );
    }
    for restored in damage.restored() {
        println!(
            "{folder}: offsets {} to {} are corrupt or missing, but another copy has them",
            restored.start,
            restored.end.plus(-1)
        );
    }
    for (producer, batches) in damage.interrupted_transactions() {
        let Some((first, last)) = batches.first().zip(batches.last()) else { continue };
        println!(
            "{folder}: a transaction of producer {} may have lost its marker; a repair drops its \
             {} batch(es) between offsets {} and {}",
            producer.0,
            batches.len(),
            first.start,
            last.end.plus(-1)
        );
    }
    if damage.lost().is_empty() && damage.restored().is_empty() {
        println!("{folder}: a checkpoint file is corrupt; a repair loses no records");
    }
}

fn describe_metadata(lost: Option<Offset>, node: &Node) {
    let Some(lost) = lost else {
        return println!(
            "{METADATA_FOLDER}: a snapshot or another copy covers these offsets; a repair loses \
             no metadata"
        );
    };
    println!(
        "{METADATA_FOLDER}: a repair discards the metadata changes from offset {lost} on. Topics \
         created since are no longer served"
    );
    println!(
        "{METADATA_FOLDER}: changes of configs, ACLs and users are kept only where their batches \
         are intact; check them afterwards"
    );
    println!(
        "{METADATA_FOLDER}: if partitions have no leader once all brokers are up, run `klamm \
         cluster elect --unclean TOPIC`"
    );
    if node.copies.is_empty() {
        println!(
            "{METADATA_FOLDER}: in a cluster, every node has a copy. Name them with --from, and \
             repair only one controller"
        );
    }
}
