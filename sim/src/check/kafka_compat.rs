//! What Apache Kafka relies on, as a peer or as the next program on a node's directories.

use super::Oracle;
use crate::world::disk::Disk;
use klamm_core::broker::View;
use klamm_log::log::Log;
use klamm_log::log::aborted::{ENTRY_BYTES, index_path};
use klamm_metadata::controller::Image;
use klamm_metadata::controller::features::{LOG_CONFLICTS, OWN_APIS};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::Request;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{BrokerId, DirId, Offset, Ticket};
use klamm_protocol::wire::api::fetch::FetchRequest;
use klamm_protocol::wire::api::klamm::ReportedLog;

/// Where an entry of a transaction index has the offset of its marker.
const MARKER_AT: usize = 18;

/// Kafka's fetch sessions add partitions first, and then forget.
pub(super) fn check_fetch(fetch: &FetchRequest) -> Verdict {
    let both = fetch.forgotten_topics_data.iter().find_map(|forgotten| {
        let added = fetch
            .topics
            .iter()
            .filter(|topic| topic.topic_id == forgotten.topic_id)
            .flat_map(|topic| &topic.partitions);
        added.map(|it| it.partition).find(|index| forgotten.partitions.contains(index))
    });
    both.map_or(Ok(()), |index| Err(format!("forgets and adds partition {index} in one fetch")))
}

/// The nodes that have ever announced klamm's own APIs, or conflict reports. A sender may rely on a
/// registration that has just been replaced.
#[derive(Debug, Default)]
pub(super) struct Announced(SortedSet<(BrokerId, &'static str)>);

impl Announced {
    pub(super) fn on_metadata(&mut self, image: &Image) {
        let brokers = image.brokers().iter().map(|(id, it)| (id, &it.features));
        let controllers = image.controllers().iter().map(|(id, it)| (id, &it.features));
        for (id, features) in brokers.chain(controllers) {
            for name in [OWN_APIS.0, LOG_CONFLICTS.0] {
                if features.contains_key(name) {
                    self.0.insert((*id, name));
                }
            }
        }
    }

    /// Kafka and release 1a180d84 close the connection on an unknown API. `image` is the sender's.
    pub(super) fn check_call(&mut self, image: &Image, to: BrokerId, request: &Request) -> Verdict {
        let has_conflict = |log: &ReportedLog| log.conflict != ReportedLog::NONE;
        let is_conflict =
            matches!(request, Request::ReportLogEnds(it) if it.logs.iter().any(has_conflict));
        let feature = if is_conflict { LOG_CONFLICTS.0 } else { OWN_APIS.0 };
        if !self.0.contains(&(to, feature)) {
            self.on_metadata(image);
        }
        if self.0.contains(&(to, feature)) {
            return Ok(());
        }
        Err(format!(
            "sends {} to a node that has not announced {feature} [node {to}]",
            request.api().name()
        ))
    }
}

/// The files of logs that a node saves while it shuts down. The store withholds the marker from a
/// directory that has refused one.
#[derive(Debug, Default)]
pub(super) struct LastSaves {
    in_flight: SortedMap<Ticket, DirId>,
    refused: SortedSet<DirId>,
}

impl LastSaves {
    pub(super) fn on_issued(&mut self, view: View<'_>, ticket: Ticket, dir: DirId, path: &str) {
        if view.is_on_its_way_down() && path.contains('/') {
            self.in_flight.insert(ticket, dir);
        }
    }

    pub(super) fn on_completed(&mut self, ticket: Ticket, is_ok: bool) {
        if let Some(dir) = self.in_flight.remove(&ticket)
            && !is_ok
        {
            self.refused.insert(dir);
        }
    }
}

impl Oracle {
    /// A broker halts cleanly, and its store is about to write the marker after which Kafka trusts
    /// the files of each log.
    pub(crate) fn check_clean_shutdown(&mut self, node: u32, view: View<'_>, disks: &[Disk]) {
        if self.rules.is_none() {
            return;
        }
        for (partition, log) in view
            .partitions()
            .filter(|it| it.id != View::METADATA)
            .filter_map(|it| Some((it, it.open_log()?)))
        {
            let node_state = self.node_mut(node);
            if !node_state.last_saves.refused.contains(&partition.dir) {
                let is_compacting = node_state.cleaning.values().any(|id| *id == log.id());
                let from = if is_compacting { log.segments().active().base } else { log.start() };
                let verdict = check_files(log, from, &disks[usize::from(partition.dir.0)]);
                self.report(
                    node,
                    verdict.map_err(|what| {
                        format!("{}: a clean shutdown leaves {what}", partition.folder())
                    }),
                );
            }
        }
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
