//! Recovery reads only the batches after a log's newest producer snapshot, and trusts the leader
//! epoch checkpoint for the earlier ones. So the checkpoint must cover them by the time a snapshot
//! exists.

use super::Oracle;
use super::replica::Replica;
use crate::world::disk::Disk;
use klamm_core::broker::View;
use klamm_log::log::epochs::Epochs;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{DirId, Offset, Ticket};

/// A producer snapshot that is being saved.
#[derive(Debug)]
pub(super) struct Snapshot {
    partition: PartitionId,
    dir: DirId,
    folder: String,
    at: Offset,
}

impl Snapshot {
    /// The snapshot that this small file is, if it is a replica's producer snapshot.
    pub(super) fn of(view: View<'_>, dir: DirId, path: &str) -> Option<Self> {
        let (folder, at) = path.strip_suffix(".snapshot")?.split_once('/')?;
        let partition = view
            .partitions()
            .find(|p| p.dir == dir && p.open_log().is_some_and(|log| log.name() == folder))?;
        Some(Self {
            partition: partition.id,
            dir,
            folder: folder.to_owned(),
            at: Offset(at.parse().ok()?),
        })
    }
}

impl Oracle {
    /// A node's store has completed an operation. If it saved a snapshot, checks the leader epoch
    /// checkpoint.
    pub(crate) fn check_epoch_checkpoint(
        &mut self,
        node: u32,
        ticket: Ticket,
        is_ok: bool,
        disks: &[Disk],
    ) {
        let node_state = self.node_mut(node);
        let Some(Snapshot { partition, dir, folder, at }) =
            node_state.snapshots.remove(&ticket).filter(|_| is_ok)
        else {
            return;
        };
        // Without the file, recovery reads everything.
        let file = disks[usize::from(dir.0)].content(&format!("{folder}/leader-epoch-checkpoint"));
        let Some((file, replica)) = file.zip(node_state.replicas.get(&partition)) else { return };
        let verdict = check_coverage(
            &Epochs::decode(&String::from_utf8_lossy(&file)).unwrap_or_default(),
            replica,
            at,
        );
        self.report(node, verdict.map_err(|what| format!("{folder}: {what}")));
    }
}

/// Checks that the epochs include that of the last batch before `at`.
pub(super) fn check_coverage(epochs: &Epochs, replica: &Replica, at: Offset) -> Verdict {
    let Some((_, last)) =
        replica.content.range(..at).next_back().filter(|(_, last)| last.next == at)
    else {
        return Ok(());
    };
    match epochs.at(at.plus(-1)) {
        Some(recorded) if recorded != last.epoch => Err(format!(
            "a producer snapshot covers leader epoch {}, but the leader epoch checkpoint has \
             {recorded}",
            last.epoch
        )),
        Some(_) | None => Ok(()),
    }
}
