//! Recovery reads only the batches after a log's newest producer snapshot, and trusts the leader
//! epoch checkpoint for the earlier ones. So the checkpoint must cover them by the time a snapshot
//! exists.

use crate::check::Facts;
use crate::check::replica::Replica;
use crate::check::rule::{Node, Rule, Stored};
use klamm_log::log::epochs::Epochs;
use klamm_log::store::StoreOp;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{DirId, Offset, PartitionId, Ticket};

/// The producer snapshots that are being saved.
#[derive(Debug, Default)]
pub(crate) struct EpochCheckpoints(SortedMap<Ticket, (PartitionId, SavedSnapshot)>);

#[derive(Debug)]
pub(super) struct SavedSnapshot {
    pub(super) dir: DirId,
    pub(super) folder: String,
    pub(super) at: Offset,
}

impl SavedSnapshot {
    /// The producer snapshot that an operation saves, if any.
    pub(super) fn of(op: &StoreOp) -> Option<Self> {
        let StoreOp::Save { dir, name, .. } = op else { return None };
        let (folder, at) = name.strip_suffix(".snapshot")?.split_once('/')?;
        Some(Self { dir: *dir, folder: folder.to_owned(), at: Offset(at.parse().ok()?) })
    }
}

impl Rule for EpochCheckpoints {
    fn on_store_op(&mut self, node: Node<'_>, ticket: Ticket, op: &StoreOp) -> Verdict {
        let Some(saved) = SavedSnapshot::of(op) else { return Ok(()) };
        let owner = node.view.partitions().find(|it| {
            it.dir == saved.dir && it.open_log().is_some_and(|log| log.name() == saved.folder)
        });
        self.0.extend(owner.map(|partition| (ticket, (partition.id, saved))));
        Ok(())
    }
}

impl EpochCheckpoints {
    pub(crate) fn check(&mut self, facts: &Facts, stored: Stored<'_>) -> Verdict {
        let saved = self.0.remove(&stored.ticket).filter(|_| stored.is_ok);
        let Some((id, SavedSnapshot { dir, folder, at })) = saved else { return Ok(()) };
        // Without the file, recovery reads everything.
        let file =
            stored.disks[usize::from(dir.0)].content(&format!("{folder}/leader-epoch-checkpoint"));
        let Some((file, replica)) = file.zip(facts.replica(stored.node, id)) else { return Ok(()) };
        let epochs = Epochs::decode(&String::from_utf8_lossy(&file)).unwrap_or_default();
        check_coverage(&epochs, replica, at).map_err(|what| format!("{folder}: {what}"))
    }
}

/// Checks that the epochs include that of the last batch before `at`.
pub(super) fn check_coverage(epochs: &Epochs, replica: &Replica, at: Offset) -> Verdict {
    let last = replica.content.range(..at).next_back().filter(|(_, last)| last.next == at);
    match last.map(|(_, last)| last.epoch).zip(epochs.at(at.plus(-1))) {
        Some((epoch, recorded)) if recorded != epoch => Err(format!(
            "a producer snapshot covers leader epoch {epoch}, but the leader epoch checkpoint has \
             {recorded}"
        )),
        Some(_) | None => Ok(()),
    }
}
