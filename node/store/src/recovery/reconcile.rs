//! At a start, checks the files that have no checksum against the durable bounds: folders, topic
//! ids, log start offsets, indexes and leader epochs.

use super::{How, InvalidTail, Loaded};
use crate::directory::Dir;
use crate::format::bound::Bound;
use crate::format::io::{read_text, remove_if_there};
use crate::format::names::EPOCHS_FILE;
use crate::format::properties::{decode_topic, encode_topic};
use crate::format::replace::replace;
use crate::options::Options;
use crate::segment::segments::Segments;
use bytes::Bytes;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::{FoundLog, Recovered, checkpoint};
use klamm_log::store::StoreFault;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::guard;
use klamm_protocol::id::{LeaderEpoch, Offset, Uuid};
use std::collections::BTreeSet;
use std::io;
use tracing::warn;

/// Recreates, empty, the folders of logs that had synced records and are in none of the node's
/// directories. Recovery then reports them as corrupt; otherwise a new empty log would pass for a
/// complete replica.
pub(crate) async fn recreate_missing(
    dir: &Dir,
    present: &BTreeSet<String>,
) -> io::Result<Vec<String>> {
    let mut missing = dir.bounds.all();
    missing.retain(|folder, bound| bound.start < bound.end && !present.contains(folder));
    for (folder, bound) in &missing {
        warn!(
            "{folder}: the directory is missing, although the log was synced up to offset {}",
            bound.end
        );
        dir.fs.create_dir(folder).await?;
        dir.sync_names().await?;
    }
    Ok(missing.into_keys().collect())
}

/// The topic id of a log; zero if unknown. Rewrites a `partition.metadata` that contradicts the
/// bound.
pub(crate) async fn topic(dir: &Dir, folder: &str) -> Uuid {
    let path = format!("{folder}/partition.metadata");
    let stored = read_text(&dir.fs, &path)
        .await
        .ok()
        .flatten()
        .and_then(|text| decode_topic(&text))
        .unwrap_or(Uuid::ZERO);
    let Some(bound) =
        dir.bounds.get(folder).filter(|bound| bound.topic != stored && bound.topic != Uuid::ZERO)
    else {
        return stored;
    };
    warn!("{path} is missing or corrupt; restoring topic id {}", bound.topic);
    if let Err(error) = replace(&dir.fs, &path, encode_topic(bound.topic).into()).await {
        // On a full disk the next start tries again; any other error has taken the directory
        // offline.
        dir.fault("replacing", &path, &error);
    }
    bound.topic
}

/// The log start offset, given what its checkpoint says. A corrupt checkpoint must not delete
/// records.
pub(crate) fn start(dir: &Dir, folder: &str, checkpointed: Offset) -> Offset {
    let Some(bound) = dir.bounds.get(folder).filter(|bound| bound.start < checkpointed) else {
        return checkpointed;
    };
    warn!(
        "{folder}: ignoring checkpointed log start offset {checkpointed}; the log was only \
         deleted up to offset {}",
        bound.start
    );
    bound.start
}

/// The content for a log start checkpoint that is corrupt or lost. Each of its offsets was recorded
/// in the bounds before it was written.
pub(crate) fn starts_file(bounds: SortedMap<String, Bound>) -> Bytes {
    let starts = bounds.into_iter().map(|(folder, bound)| (folder, bound.start));
    checkpoint::encode(&starts.filter(|(_, start)| (1..i64::MAX).contains(&start.0)).collect())
        .into()
}

/// Recovers a log. If the result contradicts the bound in a way that a corrupt index or epoch
/// checkpoint explains, derives those from the batches.
pub(crate) async fn load(
    dir: &Dir,
    folder: &str,
    how: How,
    tail: InvalidTail,
    start: Offset,
    options: &Options,
) -> Result<Loaded, StoreFault> {
    let loaded = super::load(dir, folder, how, tail, start, options).await;
    let Some(bound) = dir.bounds.get(folder) else { return loaded };
    let point = how.point();
    let is_trusted = matches!(how, How::Trust { .. });
    match &loaded {
        Ok(it) if guard!(SpoiltEpochsNone, has_wrong_epoch(&it.recovered, &bound)) => {
            let path = format!("{folder}/{EPOCHS_FILE}");
            warn!(
                "{path} does not end with leader epoch {}; rebuilding it from the log",
                bound.epoch
            );
            remove_if_there(&dir.fs, &path)
                .await
                .map_err(|error| dir.take_offline(format!("removing {path}: {error}")))?;
        }
        Ok(it) if is_trusted && it.recovered.end > bound.end.max(start) => {}
        Err(StoreFault::Damaged { .. }) if is_trusted => {}
        Ok(_) | Err(_) => return loaded,
    }
    super::scan_whole(dir, folder, point, tail, start, options).await
}

fn has_wrong_epoch(log: &Recovered, bound: &Bound) -> bool {
    log.start < log.end
        && log.end == bound.end
        && bound.epoch.0 >= 0
        && log.epochs.latest() != Some(bound.epoch)
}

/// The bound of a log after recovery, which has synced all that it found. A log that did not open
/// keeps its bound.
pub(crate) fn bound_after(dir: &Dir, found: &FoundLog, segments: Option<&Segments>) -> Bound {
    let Ok(log) = &found.state else {
        // Nothing is known about its start until it is emptied.
        return dir.bounds.get(&found.name).unwrap_or(Bound::up_to(found.topic, Offset::ZERO));
    };
    let cleaned = segments.map(Segments::cleaned_size).unwrap_or_default();
    let (epoch, needs_snapshot) =
        (log.epochs.latest().unwrap_or(LeaderEpoch(-1)), needs_snapshot(&found.name, log));
    Bound { topic: found.topic, start: log.start, end: log.end, epoch, cleaned, needs_snapshot }
}

/// Whether a recovered log has a producer snapshot that its segments could not replace. The
/// metadata log has no producers.
pub(crate) fn needs_snapshot(folder: &str, log: &Recovered) -> bool {
    folder != METADATA_FOLDER && log.snapshot.is_some() && log.segments[0].base > Offset::ZERO
}
