//! A node reports corruption only where some was injected. A false report costs a replica, and its
//! repair would hide the bug.

use super::{ELECTION_FILE, Oracle};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_core::broker::View;
use klamm_log::log::checkpoint::RECOVERY_FLOOR_FILE;
use klamm_log::log::replaced;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::directory;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, Uuid};
use klamm_store::{MetaProperties, VERSION_FILE};
use std::collections::BTreeMap;
use std::ops::Range;

/// A node must refuse to start if one of these is corrupt in the directory of its metadata log, or
/// if the last names a newer format.
pub(crate) const ESSENTIAL_FILES: [&str; 5] =
    [ELECTION_FILE, RECOVERY_FLOOR_FILE, "void-logs", MetaProperties::FILE, VERSION_FILE];

/// Reports that name no log, and the faults that can cause each. No crash can: files are replaced
/// atomically, and frames are synced in order.
const CAUSES: [(&str, &[&str]); 10] = [
    ("a log has lost the producers of its deleted segments", &["spoil"]),
    ("a checkpoint file was no good", &["spoil"]),
    ("a producer snapshot was no good", &["spoil"]),
    ("a metadata snapshot is corrupt at startup", &["spoil"]),
    ("a metadata snapshot is found corrupt while it is sent", &["spoil"]),
    ("a journal has a corrupt frame", &[]),
    ("a fetched snapshot is corrupt", &["garble"]),
    ("a fetched producer snapshot is corrupt", &["garble"]),
    ("a fetched batch of the metadata log is corrupt", &["garble"]),
    ("a fetched batch is corrupt", &["garble"]),
];

/// Injected corruption of one replica.
#[derive(Debug)]
pub(crate) struct Corruption {
    pub(crate) folder: String,
    /// The offsets of the batches that can be read wrongly.
    pub(crate) offsets: Range<Offset>,
}

/// Whether a log message says that some log of its node is corrupt.
pub(crate) fn reports_corruption(text: &str) -> bool {
    text.contains("is corrupt at offset")
}

/// Whether a log message is about the log in this folder.
pub(crate) fn names_log(text: &str, folder: &str) -> bool {
    text.split([' ', ':']).any(|word| word == folder)
        || (folder == METADATA_FOLDER && text.starts_with("the metadata log"))
}

/// A report among a run's probes that none of its faults explains. `faults` says how often each was
/// planned and took effect.
pub(crate) fn unexplained(
    probes: &BTreeMap<&str, u64>,
    faults: &BTreeMap<&str, (u64, u64)>,
) -> Option<String> {
    let took_effect = |fault: &&str| faults.get(fault).is_some_and(|(_, count)| *count > 0);
    let (report, _) = CAUSES
        .iter()
        .find(|(report, causes)| probes.contains_key(report) && !causes.iter().any(took_effect))?;
    Some(format!("corruption was reported although none was injected: {report}"))
}

impl Oracle {
    pub(crate) fn on_corrupted(&mut self, node: u32, corruption: Corruption) {
        self.first_corrupted.get_or_insert(node);
        self.node_mut(node).corruptions.push(corruption);
    }

    /// Corrupt files beside a log may have made it unusable.
    pub(crate) fn on_replica_destroyed(&mut self, node: u32, folder: &str, id: PartitionId) {
        self.on_corrupted(
            node,
            Corruption { folder: folder.to_owned(), offsets: Offset::ZERO..Offset::ZERO },
        );
        self.on_disk_lost(node, Uuid::ZERO, [id].into());
        self.destroyed.insert(id);
    }

    /// The partitions whose election may be waiting for such a log, with their topics.
    pub(crate) fn awaiting_destroyed(&self) -> BTreeMap<PartitionId, String> {
        let image = &self.image;
        let waits = |id: &&PartitionId| {
            image.partition(**id).is_some_and(|it| it.isr.is_empty() && it.elr.is_empty())
        };
        self.destroyed
            .iter()
            .filter(waits)
            .filter_map(|id| Some((*id, image.topic_by_id(id.topic)?.name.to_string())))
            .collect()
    }

    /// A second node is corrupted only in the same partitions as the first. A majority of the
    /// voters must keep their metadata logs.
    pub(crate) fn may_corrupt(&self, node: u32, folder: &str) -> bool {
        let is_shared = |first| {
            folder != METADATA_FOLDER
                && self.is_corrupt(first, folder, Offset::ZERO..Offset(i64::MAX))
        };
        self.first_corrupted.is_none_or(|first| first == node || is_shared(first))
    }

    /// A replica that the controller has written off is emptied, or deletes replaced segments. The
    /// leader may be corrupt where those are intact, so they must stay until the new log has their
    /// committed offsets.
    pub(super) fn check_replacement(&mut self, node: u32, view: View<'_>, op: &StoreOp) {
        if let StoreOp::Restart { log, .. } = op
            && let Some(id) = view.by_log(*log).map(|partition| partition.id)
            && self
                .image
                .partition(id)
                .is_some_and(|state| state.directory(view.id()) == Some(directory::LOST))
        {
            let committed = self.committed_high(id);
            let node_state = self.node_mut(node);
            let held = node_state.replicas.get(&id).map_or(Offset::ZERO, |replica| replica.durable);
            node_state.replacing.entry(id).or_insert(held.min(committed));
        } else if let StoreOp::Remove { name, .. } = op
            && let Some((folder, below)) = replaced::parse(name)
            && let Some((id, log)) = view
                .partitions()
                .filter(|it| it.folder() == folder)
                .find_map(|it| Some((it.id, it.open_log()?)))
            && let Some(needed) = self.node_mut(node).replacing.get(&id).copied()
        {
            if log.durable() >= needed || self.may_lose(view.image(), id) {
                self.node_mut(node).replacing.remove(&id);
            } else if log.durable() < below {
                let what = format!(
                    "{folder}: the old log had offsets up to {needed}, and is deleted when the \
                     new one ends at {}",
                    log.durable()
                );
                self.report(node, Err(what));
            }
        }
    }

    /// Whether corruption was injected at one of these offsets.
    pub(super) fn is_corrupt(&self, node: u32, folder: &str, offsets: Range<Offset>) -> bool {
        let mut all =
            self.nodes.get(&node).into_iter().flat_map(|node_state| &node_state.corruptions);
        all.any(|it| {
            it.folder == folder && it.offsets.start < offsets.end && offsets.start < it.offsets.end
        })
    }

    /// A full disk has no room for both the old and the new log.
    pub(super) fn on_early_segment_deletion(&mut self, node: u32, view: View<'_>, text: &str) {
        if let Some((folder, _)) = text.split_once(": deleting its replaced segments early") {
            for it in view.partitions().filter(|it| it.folder() == folder) {
                self.node_mut(node).replacing.remove(&it.id);
            }
        }
    }

    /// A log that cannot be read counts as corrupt too.
    pub(super) fn check_corruption_report(&mut self, node: u32, text: &str) {
        if reports_corruption(text)
            && !text.contains("injected I/O error")
            && !self.node_mut(node).corruptions.iter().any(|it| names_log(text, &it.folder))
        {
            self.report(
                node,
                Err(format!("corruption was reported although none was injected [{text}]")),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_config::Durability;

    #[test]
    fn injected_corruption_explains_only_its_own_replica_and_offsets() {
        let mut oracle = Oracle::new([].into(), Durability::Fsync);
        oracle.on_corrupted(
            1,
            Corruption { folder: "t-1".to_owned(), offsets: Offset(3)..Offset(5) },
        );
        for (node, log, violations) in
            [(1, "t-1", 0), (2, "t-1", 1), (1, "t-10", 1), (1, "the metadata log", 1)]
        {
            oracle.check_corruption_report(
                node,
                &format!("{log} is corrupt at offset 3: bad checksum"),
            );
            assert_eq!(oracle.take_violations().len(), violations, "{log} on node {node}");
        }
        assert_eq!(
            [2, 3, 5].map(|from| oracle.is_corrupt(1, "t-1", Offset(from)..Offset(from + 1))),
            [false, true, false]
        );
    }

    #[test]
    fn a_corrupt_file_needs_a_fault_that_took_effect() {
        let is_violation =
            |fault| unexplained(&[(CAUSES[0].0, 1)].into(), &[fault].into()).is_some();
        assert_eq!(
            [("spoil", (1, 1)), ("spoil", (1, 0)), ("rot", (1, 1))].map(is_violation),
            [false, true, true]
        );
    }
}
