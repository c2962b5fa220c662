//! When all clients have left, every table, budget and file of a node is back at its baseline.

use crate::plan::Plan;
use crate::world::disk::Disk;
use klamm_core::broker::View;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::ConnId;

/// What a node holds at one moment.
#[derive(Debug, Default)]
pub(crate) struct Resources {
    /// The connections that the broker knows.
    connections: usize,
    /// Tables with entries for other connections.
    stale_tables: Vec<&'static str>,
    /// The other components that count the node's connections, with their counts.
    pub(crate) connection_counts: Vec<(&'static str, usize)>,
    /// Bytes of the driver's budgets for requests and responses.
    pub(crate) budgeted_bytes: usize,
    pub(crate) disks: Vec<Disk>,
}

impl Resources {
    pub(crate) fn of(view: View<'_>) -> Self {
        let open: SortedSet<ConnId> = view.connections().collect();
        let stale = view
            .connection_tables()
            .into_iter()
            .filter(|(_, entries)| entries.iter().any(|conn| !open.contains(conn)));
        Self {
            connections: open.len(),
            stale_tables: stale.map(|(name, _)| name).collect(),
            ..Self::default()
        }
    }

    pub(crate) fn deleted_files(&self) -> Vec<String> {
        self.disks.iter().flat_map(Disk::deleted_but_open).collect()
    }

    /// What is not at its baseline. Nodes keep talking to each other, so this must be `None` only
    /// at some moment. Retention keeps deleting files too, so only those count that were `deleted`
    /// at the start.
    pub(crate) fn excess(&self, plan: &Plan, deleted: &[String]) -> Option<String> {
        if let Some(table) = self.stale_tables.first() {
            return Some(format!("still has {table} of closed connections"));
        }
        if let Some((who, count)) =
            self.connection_counts.iter().find(|(_, count)| *count != self.connections)
        {
            return Some(format!(
                "has {} connections in the broker, but {count} in {who}",
                self.connections
            ));
        }
        if self.budgeted_bytes > 0 {
            return Some(format!(
                "still holds {} bytes of its memory budgets",
                self.budgeted_bytes
            ));
        }
        if let Some(path) = self.deleted_files().into_iter().find(|path| deleted.contains(path)) {
            return Some(format!("keeps a deleted file open [{path}]"));
        }
        // The file cache, the operations in progress, and retired segments.
        let (peak, path) = self.disks.iter().map(Disk::peak_descriptors).max()?;
        let limit = plan.open_files * 3 / 2 + 80;
        (peak > limit).then(|| {
            format!("had {peak} files open at once, with a limit of {limit} [the last was {path}]")
        })
    }
}
