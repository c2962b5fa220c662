//! The log start offset of the tiered partitions that this broker leads (docs/internals/adr/0035).
//!
//! ```text
//!   retention, DeleteRecords ──► heartbeat ──► metadata log ──► clients, the local log, the manifest, the segments
//! ```
//!
//! Beside an older release the manifest comes first, and the metadata log repeats its start.

use super::{RemoteLogs, RemoteLogsMut};
use crate::broker::context::Context;
use crate::broker::replica::{ReplicaEvent, ReplicaTable};
use klamm_config::remote::RemoteTopicId;
use klamm_log::log::Log;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionId};
use klamm_protocol::wire::api::broker_heartbeat::{KlammStartRequest, KlammTieredStart};

/// The most requests in one heartbeat, which may have 1,000 array entries in all.
const REQUESTS_MAX: usize = 400;

#[derive(Clone, Debug, Default)]
struct Start {
    recorded: KlammTieredStart,
    /// What retention or DeleteRecords has asked for.
    wanted: Offset,
    /// What DeleteRecords has asked for.
    trimmed: Offset,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Starts {
    partitions: SortedMap<PartitionId, Start>,
    /// The starts that are not recorded yet. Heartbeats repeat them.
    requests: SortedMap<PartitionId, KlammTieredStart>,
    /// A broker or the active controller runs an older release.
    pub(super) is_manifest_first: bool,
}

impl Starts {
    pub(super) fn forget(&mut self, id: PartitionId) {
        self.partitions.remove(&id);
        self.requests.remove(&id);
    }
}

impl RemoteLogs {
    /// Whether DeleteRecords has deleted records that the manifest still has.
    pub(crate) fn has_trimmed_manifest(&self, id: PartitionId) -> bool {
        self.starts
            .partitions
            .get(&id)
            .zip(self.manifest(id))
            .is_some_and(|(start, manifest)| start.trimmed > manifest.start())
    }

    /// The log start offset in the metadata. If the local `log` had lost records below it, the
    /// newer ones at those offsets are not deleted.
    pub(crate) fn recorded_start(&self, id: PartitionId, log: &Log) -> Offset {
        let Some(Start { recorded, .. }) = self.starts.partitions.get(&id) else {
            return Offset::ZERO;
        };
        recorded.offset.min(log.epochs().end_of(recorded.leader_epoch, log.end()).1)
    }

    /// The log start offset that the next manifest should have.
    pub(crate) fn next_manifest_start(&self, table: &ReplicaTable, id: PartitionId) -> Offset {
        let start = self.starts.partitions.get(&id).filter(|_| self.starts.is_manifest_first);
        let wanted = start
            .zip(table.leader(id))
            .map_or(Offset::ZERO, |(start, leader)| start.wanted.min(leader.high_watermark()));
        table.log(id).map_or(Offset::ZERO, |log| self.recorded_start(id, log)).max(wanted)
    }

    /// The offset from which the bucket must have the uploaded records. `None` until a manifest
    /// that is not provisional is recorded.
    pub(crate) fn bucket_start(&self, id: PartitionId) -> Option<Offset> {
        self.starts
            .partitions
            .get(&id)
            .filter(|start| start.recorded.has_manifest)
            .map(|start| start.recorded.offset)
    }

    /// The log start offset that clients see. For a tiered partition with deleted local segments,
    /// only its leader knows it.
    pub(crate) fn log_start(&self, id: PartitionId, log: &Log) -> Option<Offset> {
        if log.start() == Offset::ZERO || self.topic(id).is_none() {
            return Some(log.start());
        }
        let recorded = self.recorded_start(id, log);
        match self.own_manifest(id) {
            Some(manifest) => Some(manifest.start_with(log.start()).max(recorded).min(log.start())),
            None => (self.bucket_start(id).is_some()
                || self.manifest(id).is_some()
                || recorded >= log.start())
            .then_some(recorded.min(log.start())),
        }
    }

    /// Whether a later leader would tell the uploaded records from the deleted ones, without the
    /// local log.
    pub(crate) fn is_start_recorded(&self, id: PartitionId, log: &Log) -> bool {
        let Some(Start { recorded, .. }) = self.starts.partitions.get(&id) else {
            return false;
        };
        recorded.offset == self.recorded_start(id, log)
            && (recorded.has_manifest || self.starts.is_manifest_first)
    }

    pub(crate) fn start_requests(&self) -> Vec<KlammStartRequest> {
        let request = |(id, start): (&PartitionId, &KlammTieredStart)| KlammStartRequest {
            topic_id: id.topic,
            partition_index: id.index,
            start: start.clone(),
        };
        self.starts.requests.iter().take(REQUESTS_MAX).map(request).collect()
    }
}

impl RemoteLogsMut<'_> {
    /// DeleteRecords has asked for this start.
    pub(in crate::broker::replica) fn trim(&mut self, id: PartitionId, below: Offset) {
        let start = self.remote.starts.partitions.entry(id).or_default();
        start.trimmed = start.trimmed.max(below);
        self.want_start(id, below);
    }

    /// Returns whether that is more than was wanted before.
    pub(crate) fn want_start(&mut self, id: PartitionId, offset: Offset) -> bool {
        let start = self.remote.starts.partitions.entry(id).or_default();
        let is_higher = offset > start.wanted;
        if is_higher {
            start.wanted = offset;
            self.table.get_mut(id);
        }
        is_higher
    }

    /// Takes the start that the metadata has for a partition that this broker leads. With
    /// `is_claimed`, this leader has committed the manifest. Returns the local log's new start.
    pub(in crate::broker::replica) fn record_start(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        recorded: Option<&KlammTieredStart>,
        is_claimed: bool,
    ) -> Option<Offset> {
        let recorded = recorded.cloned().unwrap_or_default();
        let start = self.remote.starts.partitions.entry(id).or_default();
        if start.recorded != recorded {
            start.recorded = recorded;
            self.events.push_back(ReplicaEvent::LowWatermarksChanged);
            self.wake_readers(cx, id);
            self.table.get_mut(id);
        }
        let leader = self.table.leader(id)?;
        let committed =
            self.remote.manifest(id).filter(|_| is_claimed && self.remote.starts.is_manifest_first);
        let start = self
            .remote
            .recorded_start(id, &leader.log)
            .max(committed.map_or(Offset::ZERO, |manifest| manifest.start()))
            .min(leader.high_watermark());
        (start > leader.log.start()).then_some(start)
    }

    /// Updates the partition's request for the next heartbeat.
    pub(crate) fn request_start(
        &mut self,
        id: PartitionId,
        folder: RemoteTopicId,
        leader_epoch: LeaderEpoch,
        is_claimed: bool,
    ) {
        let request = self.table.leader(id).zip(self.remote.starts.partitions.get(&id)).and_then(
            |(leader, Start { recorded, wanted, .. })| {
                let committed = self.remote.manifest(id).filter(|_| is_claimed);
                let wanted =
                    if self.remote.starts.is_manifest_first { Offset::ZERO } else { *wanted };
                let wanted = committed.map_or(wanted, |manifest| manifest.start().max(wanted));
                let offset = self
                    .remote
                    .recorded_start(id, &leader.log)
                    .max(wanted.min(leader.high_watermark()));
                let has_manifest = recorded.has_manifest
                    || committed.is_some_and(|manifest| !manifest.is_provisional());
                let request = KlammTieredStart {
                    folder: folder.number.cast_signed(),
                    offset,
                    leader_epoch,
                    has_manifest,
                };
                ((offset, has_manifest) != (recorded.offset, recorded.has_manifest))
                    .then_some(request)
            },
        );
        let requests = &mut self.remote.starts.requests;
        let before = match request.clone() {
            Some(request) => requests.insert(id, request),
            None => requests.remove(&id),
        };
        if before != request && !requests.is_empty() {
            self.events.push_back(ReplicaEvent::TieredStartRequested);
        }
    }
}
