//! `klamm repair`: finds corrupt logs in the folders of a stopped node and, on request, removes the
//! corrupt batches.

use super::failure::Problems;
use super::format::load;
use anyhow::{Context as _, Result, bail};
use clap::Args;
use klamm_net::config::Config;
use klamm_server::bootstrap::identity::NamedDisk;
use klamm_server::bootstrap::initial_voters;
use klamm_store::takeover::CLEANER_FILE;
use klamm_sys::fs::{AnyFs, Disk};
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
        let config = &loaded.config;
        let repair = klamm_server::repair::Repair {
            disks: &as_they_are(&config.log_dirs),
            from: &as_they_are(&self.from),
            apply: &self.apply,
            node: config.node,
            is_controller: config.roles.controller,
            has_peers: !initial_voters::is_alone(config)
                || config.given.get("controller.quorum.voters").is_some_and(|it| it.contains(',')),
            running_controller: &|| controllers(config).into_iter().find(|it| is_listening(it)),
            print: &|line| println!("{line}"),
        };
        let problems = runtime.block_on(repair.run())?;
        if problems.is_empty() { Ok(()) } else { Err(Problems(problems).into()) }
    }
}

fn as_they_are(paths: &[PathBuf]) -> Vec<NamedDisk> {
    paths.iter().map(|path| (path.clone(), AnyFs::new(Disk::as_is(path)))).collect()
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
