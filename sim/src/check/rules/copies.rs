//! When a replica switches to its copy in another log directory, the files of the copy hold all
//! that belongs to the log.

use super::epochs::SavedSnapshot;
use crate::check::Facts;
use crate::check::rule::{Node, Rule, Stored};
use bytes::Bytes;
use klamm_core::broker::View;
use klamm_log::log::aborted::Aborted;
use klamm_log::log::producers::Producers;
use klamm_log::store::StoreOp;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{DirId, Offset, Ticket};
use klamm_protocol::wire::batch::Batch;
use std::ops::Range;

#[derive(Debug, Default)]
pub(crate) struct Copies(SortedMap<Ticket, Switch>);

/// A copy whose last producer snapshot is being saved. Neither log changes until then.
#[derive(Debug)]
struct Switch {
    folder: String,
    dirs: [DirId; 2],
    offsets: Range<Offset>,
}

impl Switch {
    /// The switch that an operation begins, if any.
    fn of(view: View<'_>, op: &StoreOp) -> Option<Self> {
        let SavedSnapshot { dir, folder, at } = SavedSnapshot::of(op)?;
        let mut closed = view.partitions().filter(|it| it.open_log().is_none());
        let partition = closed.find(|it| it.dir != dir && it.folder() == folder)?;
        let log = view.log(partition).filter(|log| log.end() == at)?;
        Some(Self { folder, dirs: [partition.dir, dir], offsets: log.start()..at })
    }

    /// The move has failed, and the replica is back online in its former directory.
    fn is_abandoned(&self, view: View<'_>) -> bool {
        view.partitions()
            .any(|p| p.dir == self.dirs[0] && p.open_log().is_some() && p.folder() == self.folder)
    }
}

impl Rule for Copies {
    fn on_store_op(&mut self, node: Node<'_>, ticket: Ticket, op: &StoreOp) -> Verdict {
        self.0.extend(Switch::of(node.view, op).map(|switch| (ticket, switch)));
        self.0.retain(|_, switch| !switch.is_abandoned(node.view));
        Ok(())
    }

    fn on_stored(&mut self, facts: &Facts, stored: Stored<'_>) -> Verdict {
        let switch = self.0.remove(&stored.ticket).filter(|_| stored.is_ok);
        let Some(Switch { folder, dirs, offsets }) = switch else { return Ok(()) };
        let [source, copy] =
            dirs.map(|dir| Folder(stored.disks[usize::from(dir.0)].written_contents(&folder)));
        // The replica may have been deleted meanwhile.
        if source.0.is_empty() || copy.0.is_empty() {
            return Ok(());
        }
        copy.has_batches_of(&source, &offsets)
            .and(copy.has_indexes(offsets.end))
            .and(copy.has_old_producers())
            .and(facts.stores.check_copy(stored.node, &folder, dirs, offsets.end))
            .map_err(|what| format!("{folder}: the copy in another log directory {what}"))
    }
}

/// The files of a log, with their paths.
struct Folder(Vec<(String, Bytes)>);

impl Folder {
    fn files(&self, suffix: &str) -> SortedMap<Offset, Bytes> {
        let offset = |path: &str| path.strip_suffix(suffix)?.rsplit('/').next()?.parse().ok();
        self.0
            .iter()
            .filter_map(|(path, bytes)| Some((Offset(offset(path)?), bytes.clone())))
            .collect()
    }

    fn batches(&self) -> impl Iterator<Item = Batch> {
        self.files(".log").into_values().flat_map(|bytes| Batch::all(&bytes).unwrap_or_default())
    }

    fn has_batches_of(&self, source: &Self, offsets: &Range<Offset>) -> Verdict {
        let [ours, theirs] = [self, source].map(|log| {
            log.batches()
                .map(|batch| *batch.header())
                .filter(|header| offsets.contains(&header.last_offset()))
        });
        if ours.eq(theirs) {
            Ok(())
        } else {
            Err("does not have the same batches as its source".to_owned())
        }
    }

    /// Reads the transaction indexes as Kafka would.
    fn has_indexes(&self, end: Offset) -> Verdict {
        let segments = self.files(".log");
        let indexes = self.files(".txnindex");
        let spans = segments.keys().zip(segments.keys().skip(1).chain([&end]));
        let files: Vec<_> = spans
            .filter_map(|(base, end)| Some((*base, *end, indexes.get(base)?.clone())))
            .collect();
        let listed = Aborted::import(&files, end).ok_or("has a malformed transaction index")?;
        let mut replayed = Producers::default();
        for batch in self.batches() {
            replayed.replay_batch(&batch);
        }
        let missing = replayed.transactions().aborted().iter().find(|aborted| {
            listed.iter().all(|entry| entry.last != aborted.last || entry.first > aborted.first)
        });
        missing.map_or(Ok(()), |aborted| {
            Err(format!(
                "has no index entry for the transaction aborted at offset {}",
                aborted.last
            ))
        })
    }

    /// A truncation may go back to any snapshot, or to the start of the first segment.
    fn has_old_producers(&self) -> Verdict {
        let first = self.files(".log").into_keys().next().unwrap_or_default();
        let decoded = self
            .files(".snapshot")
            .into_iter()
            .filter_map(|(at, bytes)| Some((at, Producers::decode(bytes).ok()?)));
        let snapshots: SortedMap<Offset, Producers> = decoded.collect();
        let (_, newest) = snapshots.last_key_value().ok_or("has no producer snapshot")?;
        let deleted_batch = |of: &Producers, id| {
            of.get(id)?.batches.iter().rfind(|batch| batch.last_offset < first).copied()
        };
        let is_kept = |id, batch| {
            snapshots.contains_key(&first)
                && snapshots.values().all(|it| deleted_batch(it, id) == Some(batch))
        };
        let missing = newest
            .ids()
            .find(|id| deleted_batch(newest, *id).is_some_and(|batch| !is_kept(*id, batch)));
        missing.map_or(Ok(()), |id| {
            Err(format!("would forget the deleted batches of producer {} in a truncation", id.0))
        })
    }
}
