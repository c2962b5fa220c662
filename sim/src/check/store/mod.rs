//! Checks each result of a node's store against a model, and against what a power loss would leave
//! of the disk at that moment.
//!
//! What the store has reported durable is a *promise*. It is checked when it is made, and again at
//! each change of the disk that could break it, also during recovery. Only an operation that
//! deletes or replaces the data ends it. The model depends on the contract in `klamm_log::store`
//! and on the file formats, and shares no code with the store.

mod directory;
mod files;
mod journal;
mod log;
mod segment;
#[cfg(test)]
mod tests;

use crate::world::disk::Disk;
use crate::world::disk::watch::{Image, Watched};
use directory::{Directory, Findings, Issued};
use klamm_core::broker::RecoveredNode;
use klamm_log::log::checkpoint::{self, START_OFFSETS_FILE};
use klamm_log::store::{Outcome, StoreOp};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{DirId, LogId, Offset, Ticket};
use std::sync::Arc;

/// The stores of all nodes.
#[derive(Debug, Default)]
pub(super) struct Stores {
    nodes: SortedMap<u32, Store>,
    findings: Findings,
}

/// The store of one process.
#[derive(Debug, Default)]
struct Store {
    dirs: SortedMap<DirId, Watched<Directory>>,
    logs: SortedMap<LogId, (DirId, Arc<str>)>,
    pending: SortedMap<Ticket, (DirId, Issued)>,
    /// Counts the operations that were issued.
    clock: u64,
}

impl Stores {
    pub(super) fn on_recovered(&mut self, node: u32, disks: &[Disk], recovered: &RecoveredNode) {
        let mut store = Store::default();
        for found in &recovered.dirs {
            let dir = Watched::new(&disks[usize::from(found.dir.0)], || {
                Directory::new(node, self.findings.clone())
            });
            dir.with(|dir, image| dir.on_recovered(image, found));
            store.dirs.insert(found.dir, dir);
            store.logs.extend(
                found.logs.iter().map(|log| (log.log, (found.dir, log.name.as_str().into()))),
            );
        }
        self.nodes.insert(node, store);
    }

    pub(super) fn on_issued(&mut self, node: u32, ticket: Ticket, op: &StoreOp) {
        let Some(store) = self.nodes.get_mut(&node) else { return };
        let Some((id, path)) = store.target(op) else { return };
        let Some(dir) = store.dirs.get(&id) else { return };
        store.clock += 1;
        let issued = dir.with(|dir, image| dir.on_issued(image, path, op, store.clock));
        store.pending.insert(ticket, (id, issued));
    }

    pub(super) fn on_completed(&mut self, node: u32, ticket: Ticket, outcome: &Outcome) {
        let Some(store) = self.nodes.get_mut(&node) else { return };
        let Some((id, issued)) = store.pending.remove(&ticket) else { return };
        store.dirs[&id].with(|dir, image| dir.on_completed(image, issued, outcome, store.clock));
    }

    /// The log start offset that a power loss would leave in the checkpoint, unless the store is
    /// not checked.
    pub(super) fn durable_start(&self, node: u32, dir: DirId, folder: &str) -> Option<Offset> {
        let saved = |image: Image<'_>| {
            checkpoint::decode(&String::from_utf8_lossy(
                image.durable_file(START_OFFSETS_FILE)?.synced_bytes(),
            ))
        };
        let starts = self.nodes.get(&node)?.dirs.get(&dir)?.with(|_, image| saved(image));
        Some(starts.and_then(|starts| starts.get(folder).copied()).unwrap_or_default())
    }

    /// A log that ends at `end` is about to be replaced by its copy in another directory.
    pub(super) fn check_copy(
        &self,
        node: u32,
        folder: &str,
        dirs: [DirId; 2],
        end: Offset,
    ) -> Verdict {
        let history =
            |dir| self.nodes.get(&node)?.dirs.get(&dir)?.with(|dir, _| dir.history(folder));
        let [Some(source), Some(copy)] = dirs.map(history) else { return Ok(()) };
        if copy.synced < end {
            return Err(format!(
                "is synced up to offset {}, but the log ends at {end}",
                copy.synced
            ));
        }
        // It could have a record from before the compaction, and lack its tombstone or transaction
        // marker (docs/internals/adr/0007).
        if copy.first_append.is_some_and(|began| began <= source.compacted_until) {
            return Err("was made while its source was being compacted".to_owned());
        }
        Ok(())
    }

    pub(super) fn take_findings(&self) -> Vec<String> {
        self.findings.take()
    }
}

impl Store {
    /// The directory, and the folder or file in it, of an operation that the model follows.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other operations change nothing")]
    fn target(&mut self, op: &StoreOp) -> Option<(DirId, Arc<str>)> {
        match op {
            StoreOp::Create { log, dir, name, .. } => {
                self.logs.insert(*log, (*dir, name.as_str().into()));
                self.logs.get(log).cloned()
            }
            StoreOp::Delete { log, .. } => self.logs.remove(log),
            StoreOp::Save { dir, name, .. } | StoreOp::Remove { dir, name } => {
                Some((*dir, name.as_str().into()))
            }
            StoreOp::Append { log, .. }
            | StoreOp::Roll { log, .. }
            | StoreOp::Sync { log }
            | StoreOp::Truncate { log, .. }
            | StoreOp::Restart { log, .. }
            | StoreOp::Reopen { log }
            | StoreOp::Discard { log, .. }
            | StoreOp::Clean { log, .. }
            | StoreOp::Locate { log, .. }
            | StoreOp::Load { log, .. } => self.logs.get(log).cloned(),
            _ => None,
        }
    }
}
