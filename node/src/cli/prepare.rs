//! `klamm prepare-for-kafka`: does what a clean shutdown would have done, on the directories of a
//! node that is not running.

use super::failure::Problems;
use super::format::load;
use super::serve::{named, world};
use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use klamm_metadata::controller::Image;
use klamm_net::config::Config;
use klamm_net::config::bucket::ENABLE;
use klamm_server::bootstrap::identity::{self, Found};
use klamm_server::bootstrap::preflight;
use klamm_server::security::Security;
use klamm_server::{Node, Stopped, remote};
use klamm_store::{CLEAN_FILE, Identity, OpenError, lock_dir, takeover};
use klamm_sys::fs::{AnyFs, Disk};
use std::path::{Path, PathBuf};

/// Make the directories of a stopped or crashed node ready for Apache Kafka
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  klamm prepare-for-kafka /etc/kafka/server.properties

Replays the journal, and writes the transaction indexes and producer snapshots that Kafka needs. \
                        Kafka does not start without it. No other node has to run. See \
                        docs/guide/migrate.md.")]
pub(super) struct Prepare {
    /// Set a property, overriding the file
    #[arg(short = 'o', value_name = "KEY=VALUE")]
    options: Vec<String>,
    /// Prepare for an older release of klamm instead, which can read tiered topics
    #[arg(long)]
    downgrade: bool,
    /// Properties file, in the format of Kafka's server.properties
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

impl Prepare {
    pub(super) fn run(&self) -> Result<()> {
        let config = load(Some(&self.file), &self.options, false, |_| {})?.config;
        let inspection = preflight::check(&config.log_dirs)?;
        if inspection.is_kafkas() {
            println!("Apache Kafka has used these directories last; nothing was changed");
            return Ok(());
        }
        if !self.downgrade {
            refuse_tiering(&config, inspection.image())?;
        }
        super::descriptors::raise();
        // On one thread, the node gets the request to stop before it does anything else.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.context("cannot start a thread")?.block_on(recover(&config, self.downgrade))?;
        let successor = if self.downgrade { "an older release" } else { "Apache Kafka" };
        println!("node {} is ready for {successor}", config.node);
        Ok(())
    }
}

fn refuse_tiering(config: &Config, image: &Image) -> Result<()> {
    let remedy = "which Apache Kafka cannot read; copy its records to another topic, then \
                  delete it or disable its tiering";
    let tiered: Vec<_> = image
        .tiered_topics()
        .map(|(name, _)| format!("topic {name} uses tiered storage, {remedy}"))
        .collect();
    if !tiered.is_empty() {
        bail!(Problems(tiered));
    }
    if config.given.get(ENABLE).is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        bail!(
            "with `{ENABLE}=true`, Apache Kafka does not start without a storage plugin; \
             remove that key"
        );
    }
    Ok(())
}

async fn recover(config: &Config, is_downgrade: bool) -> Result<()> {
    config.log_dirs.iter().try_for_each(|dir| check_moves(dir))?;
    let disks: Vec<_> = config.log_dirs.iter().map(|dir| (dir.clone(), Disk::as_is(dir))).collect();
    let Found::Formatted(Identity { cluster, .. }) =
        identity::read(&named(&disks), config.metadata_dir).await?
    else {
        bail!("{} is not formatted; check `log.dirs`", config.log_dirs[0].display());
    };
    for (path, disk) in &disks {
        if let Err(why @ OpenError::Locked) = lock_dir(&AnyFs::new(disk.clone())).await {
            bail!("cannot prepare {}: {why}; stop the node first", path.display());
        }
    }
    let security = Security::load(config)?;
    let mut node =
        Node::start(config, security, remote::open(config)?, world(cluster, &disks, 1)).await?;
    node.stop();
    if let Stopped::Failed(why) = node.stopped().await {
        bail!(why);
    }
    // Such a directory was not recovered, but may have the mark of an earlier clean shutdown.
    if let Some((path, why)) = node.offline_dirs().first() {
        bail!("cannot prepare {path}: {why}");
    }
    if let Some(dir) = config.log_dirs.iter().find(|dir| !dir.join(CLEAN_FILE).is_file()) {
        bail!("{} could not be recovered; check its disk, and run `klamm repair`", dir.display());
    }
    let dirs: Vec<_> = config.log_dirs.iter().map(|dir| AnyFs::new(Disk::as_is(dir))).collect();
    let converted = if is_downgrade {
        takeover::let_older_releases_in(&dirs).await
    } else {
        takeover::let_kafka_in(&dirs).await
    };
    converted.map_err(|(dir, error)| {
        anyhow!("cannot prepare {}: {error}", config.log_dirs[usize::from(dir.0)].display())
    })
}

fn check_moves(dir: &Path) -> Result<()> {
    let entries =
        std::fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
    match entries
        .flatten()
        .map(|entry| entry.path())
        .find(|path| path.to_string_lossy().ends_with("-future"))
    {
        Some(path) => Err(anyhow!(
            "{} belongs to an unfinished move between log directories; run klamm until it is gone",
            path.display()
        )),
        None => Ok(()),
    }
}
