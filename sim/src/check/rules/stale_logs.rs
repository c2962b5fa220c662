//! An offline directory may hold an older log of any replica, and its broker cannot look. So a new
//! log is created only after `void-logs` durably marks that one as stale. Otherwise a restart could
//! find two logs and keep the wrong one (docs/internals/adr/0006).

use crate::check::Facts;
use crate::check::rule::{Node, Rule, Stored};
use klamm_log::store::StoreOp;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{DirId, Ticket, Uuid};

const FILE: &str = "void-logs";

/// The logs that one process is creating.
#[derive(Debug, Default)]
pub(crate) struct Creations {
    pending: SortedMap<Ticket, Creation>,
    /// A retry in the same directory needs no entry for one that was online at the first attempt,
    /// and so had no log.
    failed: SortedMap<PartitionId, Creation>,
}

impl Rule for Creations {
    fn on_store_op(&mut self, node: Node<'_>, ticket: Ticket, op: &StoreOp) -> Verdict {
        if let StoreOp::Create { log, .. } = op
            && let Some(it) = node.view.by_log(*log)
        {
            let offline = node.view.offline_directories();
            self.begin(ticket, Creation { folder: it.folder(), id: it.id, dir: it.dir, offline });
        }
        Ok(())
    }

    fn on_stored(&mut self, _: &Facts, stored: Stored<'_>) -> Verdict {
        let Some(creation) = self.complete(stored.ticket, stored.is_ok) else { return Ok(()) };
        // While the file is being replaced, a power loss can leave either version.
        for file in stored.disks[0].synced_versions(FILE) {
            if let Some(dir) =
                creation.unlisted(&String::from_utf8_lossy(&file.unwrap_or_default()))
            {
                return Err(format!(
                    "{}: a new log was created, but an offline directory may hold one too [{dir}]",
                    creation.folder
                ));
            }
        }
        Ok(())
    }
}

impl Creations {
    fn begin(&mut self, ticket: Ticket, mut creation: Creation) {
        if let Some(earlier) =
            self.failed.remove(&creation.id).filter(|earlier| earlier.dir == creation.dir)
        {
            creation.offline.retain(|dir| earlier.offline.contains(dir));
        }
        self.pending.insert(ticket, creation);
    }

    /// Returns the creation if it has succeeded while directories were offline.
    fn complete(&mut self, ticket: Ticket, is_ok: bool) -> Option<Creation> {
        let creation = self.pending.remove(&ticket)?;
        if !is_ok {
            self.failed.insert(creation.id, creation);
            return None;
        }
        Some(creation).filter(|it| !it.offline.is_empty())
    }
}

#[derive(Debug)]
struct Creation {
    folder: String,
    id: PartitionId,
    dir: DirId,
    offline: Vec<Uuid>,
}

impl Creation {
    /// An offline directory for which the file has no entry.
    fn unlisted(&self, file: &str) -> Option<Uuid> {
        let hex = |id: Uuid| u128::from_be_bytes(id.0);
        self.offline.iter().copied().find(|dir| {
            let entry = format!("{} {:032x} {:032x}", self.folder, hex(self.id.topic), hex(*dir));
            !file.lines().any(|line| line.starts_with(&entry))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::PartitionIndex;

    fn id(number: u128) -> Uuid {
        Uuid(number.to_be_bytes())
    }

    fn creation(offline: &[u128]) -> Creation {
        let partition = PartitionId { topic: id(1), index: PartitionIndex(0) };
        Creation {
            folder: "t-0".to_owned(),
            id: partition,
            dir: DirId(0),
            offline: offline.iter().copied().map(id).collect(),
        }
    }

    #[test]
    fn a_retry_needs_no_entry_for_a_directory_that_was_online_at_the_first_attempt() {
        let mut creations = Creations::default();
        let mut attempt = |offline: &[u128], is_ok| {
            creations.begin(Ticket(1), creation(offline));
            creations.complete(Ticket(1), is_ok).map(|it| it.offline)
        };
        assert_eq!(attempt(&[2], false), None);
        assert_eq!(attempt(&[2, 3], true), Some(vec![id(2)]));
        assert_eq!(attempt(&[2, 3], true), Some(vec![id(2), id(3)]));
    }

    #[test]
    fn a_creation_in_another_directory_is_not_a_retry() {
        let mut creations = Creations::default();
        creations.begin(Ticket(1), creation(&[]));
        creations.complete(Ticket(1), false);
        creations.begin(Ticket(2), Creation { dir: DirId(1), ..creation(&[2]) });
        assert_eq!(creations.complete(Ticket(2), true).map(|it| it.offline), Some(vec![id(2)]));
    }

    #[test]
    fn only_an_entry_with_the_same_folder_topic_and_directory_counts() {
        let creation = creation(&[2]);
        let file = |folder, topic: u32, dir: u32| format!("{folder} {topic:032x} {dir:032x}\n");
        assert_eq!(creation.unlisted(&file("t-0", 1, 2)), None);
        assert_eq!(
            creation.unlisted(&[file("t-1", 1, 2), file("t-0", 3, 2), file("t-0", 1, 3)].concat()),
            Some(id(2))
        );
    }
}
