//! The steps of `klamm repair` on the log directories of a stopped node.

use crate::bootstrap::identity::NamedDisk;
use anyhow::{Context as _, Result, anyhow, bail};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::mutant;
use klamm_store::properties;
use klamm_store::repair::{Damage, Directory};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// One run of the command.
pub struct Repair<'a> {
    /// The node's log directories.
    pub disks: &'a [NamedDisk],
    /// Log directories of other nodes, from which lost records are taken.
    pub from: &'a [NamedDisk],
    /// The logs to repair. Without any, all logs are checked and nothing is changed.
    pub apply: &'a [String],
    /// The node's id.
    pub node: BrokerId,
    /// Whether the node has the controller role.
    pub is_controller: bool,
    /// Whether its settings name another controller.
    pub has_peers: bool,
    /// Finds the address of a controller that is running.
    pub running_controller: &'a dyn Fn() -> Option<String>,
    /// Gets each line of the report.
    pub print: &'a dyn Fn(String),
}

impl Repair<'_> {
    /// Returns a message for each log that is still unusable.
    ///
    /// # Errors
    /// A directory cannot be used, or an argument does not fit the node.
    pub async fn run(&self) -> Result<Vec<String>> {
        let mut dirs = Vec::new();
        for disk in self.disks {
            let (logs, dir) = open(disk).await?;
            dirs.push((&disk.0, logs, dir));
        }
        let copies = self.open_copies().await?;
        if let Some(unknown) =
            self.apply.iter().find(|folder| !dirs.iter().any(|(_, logs, _)| logs.contains(*folder)))
        {
            bail!("this node has no partition `{}`", unknown.escape_debug());
        }
        for (path, _, dir) in dirs.iter().filter(|_| !self.apply.is_empty()) {
            mutant!(RepairKeepsEpoch, continue);
            dir.forget_broker_epoch()
                .await
                .with_context(|| format!("cannot write to {}", path.display()))?;
        }
        let (mut checked, mut problems) = (0, Vec::new());
        for (path, logs, dir) in &dirs {
            for folder in
                logs.iter().filter(|folder| self.apply.is_empty() || self.apply.contains(folder))
            {
                checked += 1;
                match self.repair_log(path, dir, folder, &copies).await {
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
        (self.print)(format!("checked {checked} log(s)"));
        Ok(problems)
    }

    async fn open_copies(&self) -> Result<Vec<Directory>> {
        let mut copies = Vec::new();
        for disk @ (path, _) in self.from {
            let (cluster, (logs, copy)) = (cluster_of(disk).await?, open(disk).await?);
            if cluster != cluster_of(&self.disks[0]).await? {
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
        copies: &[Directory],
    ) -> io::Result<bool> {
        if let Some(offsets) = dir.replaced_offsets(folder).await? {
            let (first, last) = (offsets.start, offsets.end.plus(-1));
            let line = if self.apply.is_empty() {
                format!(
                    "offsets {first} to {last} are not re-replicated yet; if no other replica has \
                     them, a repair restores them"
                )
            } else {
                dir.restore_replaced(folder).await?;
                format!("restored offsets {first} to {last} from the replaced segments")
            };
            self.report(folder, &line);
        }
        let Some(mut damage) = dir.check_with(folder, copies).await? else {
            if !self.apply.is_empty() {
                dir.reset_derived_files(folder).await?;
                let line = "all batches are intact; the next start rebuilds its indexes and \
                            leader epochs";
                self.report(folder, line);
            }
            return Ok(true);
        };
        self.describe(folder, &damage);
        if folder == METADATA_FOLDER {
            self.prepare_metadata(dir, &mut damage, copies).await?;
        }
        if self.apply.is_empty() {
            return Ok(false);
        }
        for kept in dir.repair(&damage).await? {
            let kept = path.join(kept);
            self.report(folder, &format!("kept the original bytes in {}", kept.display()));
        }
        self.report(folder, "repaired");
        Ok(true)
    }

    /// Takes what the copies have of the metadata log, and skips what is still missing.
    async fn prepare_metadata(
        &self,
        dir: &Directory,
        damage: &mut Damage,
        copies: &[Directory],
    ) -> io::Result<()> {
        if !self.is_controller {
            return Err(io::Error::other(
                "start the broker, which fetches its metadata log again. Only a controller's is \
                 repaired",
            ));
        }
        for copy in copies {
            copy.lend_metadata(damage).await?;
        }
        let lost = dir.lost_metadata(damage).await?;
        self.describe_metadata(lost);
        if self.apply.is_empty() {
            return Ok(());
        }
        if let Some(address) = lost.and_then(|_| (self.running_controller)()) {
            return Err(io::Error::other(format!(
                "a controller is running at {}. Start this node to fetch the log from it, or stop \
                 all controllers first",
                address.escape_debug()
            )));
        }
        dir.skip_lost_metadata(damage, self.node, self.has_peers).await
    }

    fn report(&self, folder: &str, line: &str) {
        (self.print)(format!("{folder}: {line}"));
    }

    fn describe(&self, folder: &str, damage: &Damage) {
        for (ranges, suffix) in
            [(damage.lost(), ""), (damage.restored(), ", but another copy has them")]
        {
            for range in ranges {
                let (first, last) = (range.start, range.end.plus(-1));
                let line = format!("offsets {first} to {last} are corrupt or missing{suffix}");
                self.report(folder, &line);
            }
        }
        for (producer, batches) in damage.interrupted_transactions() {
            let Some((first, last)) = batches.first().zip(batches.last()) else { continue };
            let line = format!(
                "a transaction of producer {} may have lost its marker; a repair drops its {} \
                 batch(es) between offsets {} and {}",
                producer.0,
                batches.len(),
                first.start,
                last.end.plus(-1)
            );
            self.report(folder, &line);
        }
        for offset in damage.wrong_epochs() {
            let line =
                format!("the leader epoch at offset {offset} is corrupt; a repair corrects it");
            self.report(folder, &line);
        }
        if damage.lost().len() + damage.restored().len() + damage.wrong_epochs().len() == 0 {
            self.report(folder, "a checkpoint file is corrupt; a repair loses no records");
        }
    }

    fn describe_metadata(&self, lost: Option<Offset>) {
        let report = |line: &str| self.report(METADATA_FOLDER, line);
        let Some(lost) = lost else {
            return report(
                "a snapshot or another copy covers these offsets; a repair loses no metadata",
            );
        };
        report(&format!(
            "a repair discards the metadata changes from offset {lost} on. Topics created since \
             are no longer served"
        ));
        report(
            "changes of configs, ACLs and users are kept only where their batches are intact; \
             check them afterwards",
        );
        report(
            "if partitions have no leader once all brokers are up, run `klamm cluster elect \
             --unclean TOPIC`",
        );
        if self.from.is_empty() {
            report(
                "in a cluster, every node has a copy. Name them with --from, and repair only one \
                 controller",
            );
        }
    }
}

async fn open((path, fs): &NamedDisk) -> Result<(BTreeSet<String>, Directory)> {
    let failed = |error: io::Error| {
        if error.kind() == io::ErrorKind::WouldBlock {
            anyhow!("{} is in use; stop the node first", path.display())
        } else {
            anyhow!("cannot open {}: {error}", path.display())
        }
    };
    let dir = Directory::lock(fs.clone()).await.map_err(failed)?;
    Ok((dir.logs().await.map_err(failed)?, dir))
}

async fn cluster_of((path, fs): &NamedDisk) -> Result<String> {
    let path = path.display();
    let found = properties(fs).await.with_context(|| format!("cannot open {path}"))?;
    let found = found
        .with_context(|| format!("{path} is not a log directory: it has no meta.properties"))?;
    Ok(found.owner.cluster)
}
