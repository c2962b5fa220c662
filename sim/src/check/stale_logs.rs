//! An offline directory may hold an older log of any replica, and its broker cannot look. So a new log is created only after `void-logs` durably
//! marks that one as stale. Otherwise a restart could find two logs and keep the wrong one (docs/adr/0006).

use super::Oracle;
use crate::world::disk::Disk;
use klamm_core::broker::View;
use klamm_core::id::{Ticket, Uuid};
use klamm_core::partition::Partition;

const FILE: &str = "void-logs";

/// A log that is being created while directories are offline.
#[derive(Debug)]
pub(super) struct Creation {
    folder: String,
    topic: Uuid,
    offline: Vec<Uuid>,
}

impl Creation {
    pub(super) fn of(view: View<'_>, partition: &Partition) -> Option<Self> {
        let offline = Some(view.offline_directories()).filter(|dirs| !dirs.is_empty())?;
        Some(Self { folder: partition.folder(), topic: partition.id.topic, offline })
    }

    /// An offline directory for which the file has no entry.
    fn unlisted(&self, file: &str) -> Option<Uuid> {
        let hex = |id: Uuid| u128::from_be_bytes(id.0);
        self.offline.iter().copied().find(|dir| {
            let entry = format!("{} {:032x} {:032x}", self.folder, hex(self.topic), hex(*dir));
            !file.lines().any(|line| line.starts_with(&entry))
        })
    }
}

impl Oracle {
    /// A node's store has completed an operation, which may have created a log.
    pub(super) fn see_creation(&mut self, node: u32, ticket: Ticket, is_ok: bool, disks: &[Disk]) {
        let Some(creation) = self.seen(node).creations.remove(&ticket).filter(|_| is_ok) else { return };
        let unlisted = creation.unlisted(&String::from_utf8_lossy(&disks[0].durable_content(FILE).unwrap_or_default()));
        let describe = |dir| format!("{}: a new log was created, but an offline directory may hold one too [{dir}]", creation.folder);
        self.judge(node, unlisted.map(describe).map_or(Ok(()), Err));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_entry_with_the_same_folder_topic_and_directory_counts() {
        let id = |number: u128| Uuid(number.to_be_bytes());
        let creation = Creation { folder: "t-0".to_owned(), topic: id(1), offline: vec![id(2)] };
        let file = |folder, topic: u32, dir: u32| format!("{folder} {topic:032x} {dir:032x}\n");
        assert_eq!(creation.unlisted(&file("t-0", 1, 2)), None);
        assert_eq!(creation.unlisted(&[file("t-1", 1, 2), file("t-0", 3, 2), file("t-0", 1, 3)].concat()), Some(id(2)));
    }
}
