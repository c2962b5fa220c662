//! `klamm repair`, on logs in which bits have flipped.

use super::machine::{Log, Machine, files, named};
use crate::check::corruption::Corruption;
use crate::random::Random as _;
use crate::run::injection;
use crate::world::disk::Disk;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::files::EPOCH_FILE;
use klamm_log::log::epochs::Epochs;
use klamm_log::log::repair::NO_EPOCH;
use klamm_protocol::id::{BrokerId, DirId, Offset};
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_server::bootstrap::identity::NamedDisk;
use klamm_server::repair::Repair;
use klamm_store::repair::CORRUPT;
use std::collections::BTreeSet;

/// Corrupts logs of the first disk below these offsets, and repairs them. With `has_copy`, another
/// node's intact directory is at hand. Returns the folders of the logs that have lost records,
/// or `None` if there was nothing to repair.
pub(super) fn repair(
    machine: &mut Machine,
    has_copy: bool,
    mut below: impl FnMut(&str) -> Offset,
) -> Result<Option<BTreeSet<String>>, String> {
    let Some(logs) = machine.intact_logs() else { return Ok(None) };
    let first = machine.disks[0].clone();
    // The command asks for a start in these states, or changes the log's end.
    let is_unsettled = |path: &str| {
        [".swap", ".anew", ".replaced", "recovery-floor"].iter().any(|it| path.contains(it))
    };
    if machine.disks.iter().any(|disk| disk.has_file(is_unsettled) || disk.has_corrupt_file()) {
        return Ok(None);
    }
    let untouched = files(&machine.disks);
    let problems = check(machine)?;
    if !problems.is_empty() || files(&machine.disks) != untouched {
        return Err(format!("a check of intact logs reports or changes something {problems:?}"));
    }

    let from = Vec::from_iter(has_copy.then(|| machine.copy_disk(&first)));
    // If the power loss has taken the leader epoch checkpoint, nothing shows a corrupt epoch.
    let has_epochs = |folder: &str| {
        let file = first.content(&format!("{folder}/leader-epoch-checkpoint")).unwrap_or_default();
        let saved = Epochs::decode(&String::from_utf8_lossy(&file));
        let log = logs.get(&(DirId(0), folder.to_owned()));
        saved.zip(log).is_some_and(|(saved, log)| saved.latest() >= log.state.epochs.latest())
    };
    let below = |folder: &str| if has_epochs(folder) { below(folder) } else { Offset::ZERO };
    let corruptions = injection::rot(&first, machine.rng.random(), 0, below);
    let folders: BTreeSet<String> = corruptions.iter().map(|it| it.folder.clone()).collect();
    let apply = Vec::from_iter(folders);
    if apply.is_empty() {
        return Ok(None);
    }
    let node = machine.owner.node;
    // The logs that a check does not report must be as a complete repair leaves them.
    let inspect = |machine: &mut Machine| {
        let (problems, mut after) = (check(machine)?, machine.logs()?);
        let mut lossy = BTreeSet::new();
        for (key @ (_, folder), before) in &logs {
            if problems.iter().any(|it| it.split([' ', ':', '/']).any(|word| word == folder)) {
                continue;
            }
            let after = after.remove(key).unwrap_or_else(|| Err("it is gone".to_owned()));
            let corrupt: Vec<_> = corruptions.iter().filter(|it| it.folder == *folder).collect();
            let has_lost =
                after.and_then(|after| compare(folder, before, &after, &corrupt, has_copy));
            if has_lost.map_err(|what| format!("{what} [{folder}, {corrupt:?}]"))? {
                check_precautions(&machine.disks[0], folder)?;
                lossy.insert(folder.clone());
            }
        }
        Ok::<_, String>((problems, lossy))
    };
    let attempt = async |disks: &[_]| {
        // An interruption does not release the other node's lock.
        let from: Vec<Disk> = from.iter().map(|disk| disk.crash(false)).collect();
        command(node, disks, &named(&from), &apply).await
    };
    let mut problems = machine.run(attempt, |machine| inspect(machine).map(drop))??;
    let (left, lossy) = inspect(machine)?;
    problems.extend(left);
    // Without a copy, the command rightly refuses a metadata log that another voter has, or of
    // which nothing is left.
    let is_refusal = |it: &String| it.contains("with --from") || it.contains("from a backup");
    if !has_copy && problems.iter().any(is_refusal) {
        problems.retain(|it| !it.contains(METADATA_FOLDER));
    }
    if !problems.is_empty() {
        return Err(format!("a log is still unusable {problems:?} [{corruptions:?}]"));
    }
    Ok(Some(lossy))
}

async fn command(
    node: BrokerId,
    disks: &[NamedDisk],
    from: &[NamedDisk],
    apply: &[String],
) -> Result<Vec<String>, String> {
    let repair = Repair {
        disks,
        from,
        apply,
        node,
        is_controller: true,
        has_peers: false,
        running_controller: &|| None,
        print: &drop,
    };
    repair.run().await.map_err(|why| format!("{why:#}"))
}

fn check(machine: &Machine) -> Result<Vec<String>, String> {
    machine.complete(command(machine.owner.node, &named(&machine.disks), &[], &[]))
}

/// Returns whether a partition's log has lost records.
fn compare(
    folder: &str,
    before: &Log,
    after: &Log,
    corrupt: &[&Corruption],
    has_copy: bool,
) -> Result<bool, String> {
    if after.state.end < before.state.end {
        let ends = before.state.end..after.state.end;
        return Err(format!("the log is shorter, so its offsets will be used again [{ends:?}]"));
    }
    let is_new = |batch: &&Batch| batch.header().records > 0 && !before.batches.contains(batch);
    if let Some(batch) = after.batches.iter().find(is_new) {
        let original = before.batches.iter().find(|it| it.header().crc == batch.header().crc);
        let details = (batch.header(), original.map(Batch::header), &before.state.segments);
        return Err(format!("the log has a batch that it did not have [{details:?}]"));
    }
    if folder == METADATA_FOLDER {
        // A repair that loses metadata skips a million offsets.
        let is_whole = after.state.end < before.state.end.plus(1_000_000);
        return if has_copy && !is_whole {
            Err("metadata is lost despite a copy".into())
        } else {
            Ok(false)
        };
    }
    let reaches_end = |log: &Log| {
        log.batches.last().is_some_and(|last| last.header().next_offset() == log.state.end)
    };
    if reaches_end(before) && !reaches_end(after) {
        return Err("readers cannot reach the end of the log".to_owned());
    }
    let is_kept = |batch: &Batch| after.batches.contains(batch);
    let is_remembered = |header: &BatchHeader| {
        let producer = after.state.producers.get(header.producer_id);
        producer
            .is_some_and(|it| it.batches.iter().any(|it| it.last_offset == header.last_offset()))
    };
    let mut has_lost = false;
    for (at, batch) in before.batches.iter().enumerate() {
        let header = batch.header();
        let marker = before.batches[at..]
            .iter()
            .find(|it| it.header().is_control() && it.header().producer_id == header.producer_id);
        let marker = marker.filter(|_| header.is_transactional());
        if is_kept(batch) {
            if header.records > 0 && marker.is_some_and(|marker| !is_kept(marker)) {
                return Err(format!("a transaction's records outlive its marker [{header:?}]"));
            }
        } else if has_copy || !may_be_dropped(header, marker, corrupt) {
            return Err(format!("a batch is lost needlessly [{header:?}]"));
        } else if is_remembered(header) {
            return Err(format!("a retry of a lost batch would pass for a duplicate [{header:?}]"));
        } else {
            has_lost = true;
        }
    }
    let [was_open, is_open] = [before, after].map(|log| log.state.producers.transactions());
    if let Some(id) = is_open.open_producers().find(|id| was_open.first_offset(*id).is_none()) {
        return Err(format!("a transaction that had ended is open [producer {}]", id.0));
    }
    if has_lost && !after.is_marked {
        return Err("a log that has lost records is not marked as incomplete".to_owned());
    }
    Ok(has_lost)
}

/// Whether a batch is corrupt, or belongs to a transaction that was open at a corrupt one.
fn may_be_dropped(header: &BatchHeader, marker: Option<&Batch>, corrupt: &[&Corruption]) -> bool {
    let last = match marker {
        Some(marker) => marker.header().base_offset,
        None if header.is_transactional() => Offset(i64::MAX),
        None => header.base_offset,
    };
    corrupt.iter().any(|it| (header.base_offset..=last).contains(&it.offsets.start))
}

/// A repair that drops records keeps their bytes, and makes the next start count as unclean.
fn check_precautions(disk: &Disk, folder: &str) -> Result<(), String> {
    let epoch = disk.content(EPOCH_FILE).map(|file| String::from_utf8_lossy(&file).into_owned());
    if epoch.is_some_and(|file| !file.contains(NO_EPOCH)) {
        return Err("the node has lost records, but its next start counts as clean".to_owned());
    }
    if !disk.has_file(|path| path.starts_with(folder) && path.ends_with(CORRUPT)) {
        return Err(format!("the original segment was not kept [{folder}]"));
    }
    Ok(())
}
