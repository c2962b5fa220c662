//! `klamm repair`: finds corrupt logs in the folders of a stopped node and, on request, removes the corrupt batches.

use super::Failure;
use super::format::load;
use crate::config::Config;
use crate::founding;
use crate::fs::Disk;
use crate::store::repair::{Damage, Directory};
use crate::store::takeover::CLEANER_FILE;
use clap::Args;
use klamm_core::config::quorum::METADATA_FOLDER;
use klamm_core::id::BrokerId;
use std::io;
use std::path::{Path, PathBuf};

/// Check the logs of a stopped node for corruption, and repair them
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm repair server.properties                      report corrupt logs, and change nothing
  klamm repair server.properties --apply orders-0     drop the corrupt batches of one partition
  klamm repair --data klamm-data --apply orders-0     the same for a node without a properties file

Repair a partition only if no other replica has a good copy: a node in a cluster re-replicates corrupt logs by itself.
Intact records keep their offsets. The original segments are kept as *.corrupt.")]
pub(super) struct Repair {
    /// Repair this partition; may be repeated
    #[arg(long, value_name = "TOPIC-PARTITION")]
    apply: Vec<String>,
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
    pub(super) fn run(&self) -> Result<(), Failure> {
        let loaded = load(self.file.as_ref(), &self.options, false, |given| {
            if self.file.is_none() {
                given.fallback("log.dirs", self.data.as_deref().unwrap_or(Path::new("klamm-data")).display().to_string());
            }
        })?;
        crate::preflight::check(&loaded.config.log_dirs).map_err(|error| vec![error])?;
        // Kafka does not update the layout files, bounds and compaction checkpoints, so intact batches could count as corrupt.
        if let Some(path) = loaded.config.log_dirs.iter().find(|path| path.join(CLEANER_FILE).exists()) {
            let advice = "start and stop klamm once to take it over, then run this command again";
            return Err(vec![format!("{} was last used by Apache Kafka; {advice}", path.display())]);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().build().map_err(|e| vec![format!("cannot start a thread: {e}")])?;
        runtime.block_on(self.repair(&loaded.config))
    }

    async fn repair(&self, config: &Config) -> Result<(), Failure> {
        let mut dirs = Vec::new();
        for path in &config.log_dirs {
            let failed = |error: io::Error| {
                if error.kind() == io::ErrorKind::WouldBlock {
                    vec![format!("{} is in use; stop the node first", path.display())]
                } else {
                    vec![format!("cannot open {}: {error}", path.display())]
                }
            };
            let dir = Directory::lock(Disk::as_is(path)).await.map_err(failed)?;
            dirs.push((path, dir.logs().await.map_err(failed)?, dir));
        }
        if let Some(unknown) = self.apply.iter().find(|folder| !dirs.iter().any(|(_, logs, _)| logs.contains(*folder))) {
            return Err(vec![format!("this node has no partition `{}`", unknown.escape_debug())]);
        }
        let has_peers =
            !founding::is_alone(config) || config.given.get("controller.quorum.voters").is_some_and(|voters| voters.contains(','));
        for (path, _, dir) in dirs.iter().filter(|_| !self.apply.is_empty() && has_peers) {
            dir.forget_broker_epoch().await.map_err(|error| vec![format!("cannot write to {}: {error}", path.display())])?;
        }
        let (mut checked, mut problems) = (0, Vec::new());
        for (path, logs, dir) in &dirs {
            for folder in logs.iter().filter(|folder| self.apply.is_empty() || self.apply.contains(folder)) {
                checked += 1;
                match self.repair_log(path, dir, folder, (!has_peers).then_some(config.node)).await {
                    Ok(true) => {}
                    Ok(false) => problems.push(format!(
                        "{folder} is corrupt; if its disk is mounted and no other replica has a good copy, add `--apply {folder}`"
                    )),
                    Err(error) => problems.push(format!("{}: {error}", path.join(folder).display())),
                }
            }
        }
        println!("checked {checked} log(s)");
        if problems.is_empty() { Ok(()) } else { Err(problems) }
    }

    /// Returns whether the log is usable now. `alone` is the node's id, unless its settings name another controller.
    async fn repair_log(&self, path: &Path, dir: &Directory<Disk>, folder: &str, alone: Option<BrokerId>) -> io::Result<bool> {
        let Some(damage) = dir.check(folder).await? else {
            if !self.apply.is_empty() {
                dir.reset_derived_files(folder).await?;
                println!("{folder}: all batches are intact; the next start rebuilds its indexes and leader epochs");
            }
            return Ok(true);
        };
        describe(dir, folder, &damage).await?;
        if self.apply.is_empty() {
            return Ok(false);
        }
        if folder == METADATA_FOLDER {
            let is_raised = if let Some(me) = alone { dir.raise_counters(&damage, me).await? } else { false };
            if !is_raised && dir.drops_metadata(&damage).await? {
                eprintln!(
                    "warning: {folder}: in a cluster of several nodes, leader epochs go back with the metadata. Records written to existing \
                     topics may later count as corrupt; copy those topics to new ones before producers resume"
                );
            }
        }
        for kept in dir.repair(&damage).await? {
            println!("{folder}: kept the original bytes in {}", path.join(kept).display());
        }
        println!("{folder}: repaired");
        Ok(true)
    }
}

async fn describe(dir: &Directory<Disk>, folder: &str, damage: &Damage) -> io::Result<()> {
    for lost in damage.lost() {
        println!("{folder}: offsets {} to {} are corrupt or missing", lost.start, lost.end.plus(-1));
    }
    for (producer, batches) in damage.interrupted_transactions() {
        let Some((first, last)) = batches.first().zip(batches.last()) else { continue };
        println!(
            "{folder}: a transaction of producer {} may have lost its marker; a repair drops its {} batch(es) between offsets {} and {}",
            producer.0,
            batches.len(),
            first.start,
            last.end.plus(-1)
        );
    }
    if damage.lost().is_empty() {
        println!("{folder}: a checkpoint file is corrupt; a repair loses no records");
    }
    if folder == METADATA_FOLDER {
        let usable = dir.usable_metadata(damage).await?;
        if damage.lost().iter().any(|lost| lost.end > usable.start) {
            println!(
                "{folder}: a repair discards every metadata change from offset {} on. Topics created since are no longer served",
                usable.end
            );
        } else {
            println!("{folder}: a snapshot covers these offsets; a repair loses no metadata");
        }
    }
    Ok(())
}
