//! Keeps this node from giving up committed metadata for a leader that lacks it
//! (docs/internals/adr/0027).
//!
//! Such a leader was elected by voters that had lost records, and may have reused an epoch. So two
//! logs match only if the batch that began their common epoch has the same checksum.

use super::MetadataManager;
use super::recovery::CHOOSE_COPY;
use crate::broker::config::SmallFiles;
use crate::broker::context::Context;
use crate::broker::io::Halt;
use crate::broker::replica::{METADATA, ReplicaManager};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::Log;
use klamm_log::log::checkpoint::{self, HIGH_WATERMARKS_FILE};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::probe;
use klamm_protocol::wire::api::fetch::PartitionData;
use klamm_protocol::wire::batch::BatchHeader;

/// Only so many of the newest epochs are compared.
const EPOCHS_MAX: usize = 64;

#[derive(Clone, Debug)]
pub(super) struct History {
    /// The high watermark that the previous process checkpointed. It only prevents truncation:
    /// nothing is applied on its account.
    checkpointed: Offset,
    /// The checksum of the first batch of each epoch that this process has read.
    checksums: SortedMap<LeaderEpoch, u32>,
}

impl History {
    pub(super) fn new(files: &SmallFiles) -> Self {
        let highs = files
            .get(HIGH_WATERMARKS_FILE)
            .and_then(|bytes| checkpoint::decode(&String::from_utf8_lossy(bytes)));
        let checkpointed =
            highs.and_then(|highs| highs.get(METADATA_FOLDER).copied()).unwrap_or(Offset::ZERO);
        Self { checkpointed, checksums: SortedMap::new() }
    }

    /// The log that startup has found ends at `end`. An operator may have removed records.
    pub(super) fn on_loaded(&mut self, end: Offset) {
        self.checkpointed = self.checkpointed.min(end);
    }

    pub(super) fn on_leader_change(&mut self, header: &BatchHeader) {
        self.checksums.insert(header.leader_epoch, header.crc);
        if self.checksums.len() > EPOCHS_MAX {
            self.checksums.pop_first();
        }
    }
}

impl MetadataManager {
    /// For the response to a fetch whose last record has this epoch.
    pub(crate) fn epoch_checksum(&self, epoch: LeaderEpoch) -> Option<u32> {
        self.history.checksums.get(&epoch).copied()
    }

    /// The offset from which the local log may differ from the leader's, if the response shows that
    /// it does.
    pub(super) fn divergence(&self, log: &Log, data: &PartitionData) -> Option<Offset> {
        if let Some((epoch, start)) = log.epochs().entries().last()
            && let Some((own, leaders)) =
                self.epoch_checksum(*epoch).zip(u32::try_from(data.klamm_epoch_checksum).ok())
            && own != leaders
            && *start < log.end()
        {
            return Some(*start);
        }
        let diverging = &data.diverging_epoch;
        (diverging.epoch.0 >= 0)
            .then(|| log.epochs().end_of(diverging.epoch, log.end()).1.min(diverging.end_offset))
    }

    /// Halts, and returns `true`, if the node has committed records at or above `offset`, which its
    /// leader lacks.
    pub(super) fn halt_if_committed(
        &self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        offset: Offset,
    ) -> bool {
        let high =
            replicas.get(METADATA).map_or(Offset::ZERO, |partition| partition.high_watermark());
        let committed = self.history.checkpointed.max(high).max(self.applied());
        if offset >= committed {
            return false;
        }
        probe!("a node keeps committed metadata that its leader lacks");
        let leader = cx.controller().map_or_else(String::new, |(id, _)| format!(", node {id},"));
        let why = format!(
            "the active controller{leader} lacks the committed metadata from offset {offset} to \
             {committed}, which this node has. A controller, not necessarily that one, was \
             started on an empty disk or an old copy of its disk: stop it, and put the right one \
             back. Otherwise choose one of the two logs. {CHOOSE_COPY}"
        );
        cx.halt(Halt::MetadataConflict { why });
        true
    }
}
