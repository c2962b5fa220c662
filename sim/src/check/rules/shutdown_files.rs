//! After a clean shutdown, each log has the files that Apache Kafka trusts if it runs next on the
//! node's directories.

use crate::check::rule::{Node, Rule, Stored};
use crate::check::{ELECTION_FILE, Facts};
use crate::world::disk::Disk;
use klamm_core::broker::View;
use klamm_log::log::Log;
use klamm_log::log::aborted::{ENTRY_BYTES, index_path};
use klamm_log::store::StoreOp;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{DirId, Offset, Ticket};

/// Where an entry of a transaction index has the offset of its marker.
const MARKER_AT: usize = 18;

/// The files of logs that a node saves while it shuts down. The store withholds the marker of a
/// clean shutdown from a directory that has refused one.
#[derive(Debug, Default)]
pub(crate) struct ShutdownFiles {
    in_flight: SortedMap<Ticket, DirId>,
    refused: SortedSet<DirId>,
}

impl Rule for ShutdownFiles {
    fn on_store_op(&mut self, node: Node<'_>, ticket: Ticket, op: &StoreOp) -> Verdict {
        if let StoreOp::Save { dir, name, .. } = op
            && node.view.is_on_its_way_down()
            && name.contains('/')
            && name != ELECTION_FILE
        {
            self.in_flight.insert(ticket, *dir);
        }
        Ok(())
    }

    fn on_stored(&mut self, _: &Facts, stored: Stored<'_>) -> Verdict {
        self.refused.extend(self.in_flight.remove(&stored.ticket).filter(|_| !stored.is_ok));
        Ok(())
    }
}

impl ShutdownFiles {
    pub(crate) fn check(&self, node: Node<'_>, disks: &[Disk]) -> Verdict {
        let all = node.view.partitions().filter(|it| it.id != View::METADATA);
        for partition in all.filter(|it| !self.refused.contains(&it.dir)) {
            let Some(log) = partition.open_log() else { continue };
            let is_compacting = node.state().process.cleaning.values().any(|id| *id == log.id());
            let from = if is_compacting { log.segments().active().base } else { log.start() };
            check_files(log, from, &disks[usize::from(partition.dir.0)]).map_err(|what| {
                format!("{}: a clean shutdown leaves {what}", partition.folder())
            })?;
        }
        Ok(())
    }
}

fn check_files(log: &Log, from: Offset, disk: &Disk) -> Verdict {
    if log.end() > Offset::ZERO
        && disk.content(&format!("{}/{:020}.snapshot", log.name(), log.end().0)).is_none()
    {
        return Err(format!("no producer snapshot at the log end offset {}", log.end()));
    }
    let indexes = log
        .segments()
        .all()
        .iter()
        .filter_map(|segment| disk.content(&index_path(log.name(), segment.base)));
    let marker = |entry: &[u8; ENTRY_BYTES]| {
        entry[MARKER_AT..].first_chunk().map(|bytes| Offset(i64::from_be_bytes(*bytes)))
    };
    let listed = indexes.flat_map(|bytes| {
        bytes.as_chunks::<ENTRY_BYTES>().0.iter().filter_map(marker).collect::<Vec<_>>()
    });
    let listed: SortedSet<Offset> = listed.filter(|marker| *marker >= from).collect();
    let aborted = log.producers().transactions().aborted().iter().map(|aborted| aborted.last);
    let aborted: SortedSet<Offset> = aborted.filter(|marker| *marker >= from).collect();
    if let Some(marker) = aborted.iter().find(|marker| !listed.contains(marker)) {
        return Err(format!("no index entry for the transaction aborted at offset {marker}"));
    }
    let stale = listed.iter().find(|marker| !aborted.contains(marker) && **marker >= log.cleaned());
    stale.map_or(Ok(()), |marker| {
        Err(format!("an index entry for offset {marker}, where no transaction is aborted"))
    })
}
