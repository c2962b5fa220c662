//! Records which features were used on each data partition during the load, for the report of the
//! pairs that never met.
//!
//! It goes by what the nodes did, not by what the plan intended.

use super::facts::partitions;
use super::values::Values;
use klamm_core::broker::{Effect, View};
use klamm_log::partition::Partition;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::wire::api::fetch::FetchResponse;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::records::marker::Marker;
use klamm_protocol::{Request, Response};
use klamm_spec::reads::with_topics;

macro_rules! features {
    ($($variant:ident = $name:literal,)*) => {
        #[derive(Clone, Copy)]
        enum Feature { $($variant),* }

        pub(crate) const NAMES: &[&str] = &[$($name),*];
    };
}

features! {
    PlainBatches = "plain batches",
    Idempotence = "idempotence",
    Commits = "committed transactions",
    Aborts = "aborted transactions",
    Compressed = "compression",
    AppendTime = "log append time",
    WeakAcks = "acks=0 or acks=1",
    OldProduce = "Produce before v9",
    OldFetch = "Fetch before v7",
    Sessions = "fetch sessions",
    ReadCommitted = "read_committed",
    FollowerReads = "fetching from followers",
    TimeLookups = "lookups by time",
    Denials = "ACL denials",
    Quotas = "quotas",
    Compaction = "compaction",
    Retention = "retention",
    DeleteRecords = "DeleteRecords",
    Reassignments = "reassignments",
    DirectoryMoves = "moves between directories",
    LeaderChanges = "leader changes",
    UncleanElections = "unclean elections",
    Elr = "eligible leader replicas",
    Truncation = "truncation",
    LogRestarts = "re-replication from the log start",
    Tiering = "tiered storage",
}

/// One bit for each of `NAMES`.
type Set = u32;
const _: () = assert!(NAMES.len() <= Set::BITS as usize);

/// The features of one run.
#[derive(Debug, Default)]
pub(crate) struct Features {
    partitions: SortedMap<PartitionId, Set>,
    values: Values,
    /// The load has ended. Later phases have no faults, and so would overstate what has met.
    is_closed: bool,
}

impl Features {
    /// The names of the features of each partition, without repeating a combination.
    pub(crate) fn combinations(&self) -> Vec<Vec<&'static str>> {
        let distinct: SortedSet<Set> = self.partitions.values().copied().collect();
        let names = |set: &Set| {
            NAMES
                .iter()
                .zip(0..)
                .filter(|(_, bit)| set >> bit & 1 == 1)
                .map(|(name, _)| *name)
                .collect()
        };
        distinct.iter().map(names).collect()
    }

    pub(crate) fn values(&self) -> &Values {
        &self.values
    }

    pub(super) fn on_metadata_batch(&mut self, batch: &Batch) {
        if !self.is_closed {
            self.values.on_metadata_batch(batch);
        }
    }

    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    fn record(&mut self, image: &Image, id: PartitionId, features: &[(Feature, bool)]) {
        let set = features
            .iter()
            .fold(0, |set, (feature, is_used)| set | Set::from(*is_used) << *feature as u32);
        if set != 0
            && !self.is_closed
            && image.topic_by_id(id.topic).is_some_and(|topic| !topic.name.starts_with("__"))
        {
            *self.partitions.entry(id).or_default() |= set;
        }
    }

    /// Requests count on the leader only.
    fn record_request(
        &mut self,
        (node, image): (u32, &Image),
        id: Option<PartitionId>,
        features: &[(Feature, bool)],
    ) {
        let leads = |id: &PartitionId| {
            image
                .partition(*id)
                .and_then(|it| it.leader)
                .is_some_and(|it| it.0.cast_unsigned() == node)
        };
        if let Some(id) = id.filter(leads) {
            self.record(image, id, features);
        }
    }

    pub(super) fn on_request(
        &mut self,
        at @ (_, image): (u32, &Image),
        version: i16,
        request: &Request,
    ) {
        if self.is_closed {
            return;
        }
        self.values.on_request(request);
        if let Request::Produce(request) = request {
            let features =
                [(Feature::WeakAcks, request.acks != -1), (Feature::OldProduce, version < 9)];
            for (topic, data) in with_topics(&request.topic_data, |it| &it.partition_data) {
                self.record_request(
                    at,
                    resolve(image, &topic.name, topic.topic_id, data.index),
                    &features,
                );
            }
        } else if let Request::Fetch(request) = request
            && request.replica_id.0.max(request.replica_state.replica_id.0) < 0
        {
            let features = [
                (Feature::OldFetch, version < 7),
                (Feature::Sessions, request.session_epoch > 0),
                (Feature::ReadCommitted, request.isolation_level == 1),
            ];
            for (topic, wanted) in with_topics(&request.topics, |it| &it.partitions) {
                self.record_request(
                    at,
                    resolve(image, &topic.topic, topic.topic_id, wanted.partition),
                    &features,
                );
            }
        } else if let Request::ListOffsets(request) = request {
            for (topic, wanted) in with_topics(&request.topics, |it| &it.partitions) {
                let id = resolve(image, &topic.name, Uuid::ZERO, wanted.partition_index);
                self.record_request(at, id, &[(Feature::TimeLookups, wanted.timestamp.0 >= 0)]);
            }
        } else if let Request::DeleteRecords(request) = request {
            for (topic, wanted) in with_topics(&request.topics, |it| &it.partitions) {
                self.record_request(
                    at,
                    resolve(image, &topic.name, Uuid::ZERO, wanted.partition_index),
                    &[(Feature::DeleteRecords, true)],
                );
            }
        }
    }

    pub(super) fn on_effect(&mut self, view: View<'_>, effect: &Effect) {
        if let Effect::Store { op, .. } = effect {
            self.on_store(view, op);
        } else if let Effect::Reply { body: Response::Fetch(response), .. } = effect {
            self.on_fetched(view, response);
        }
    }

    fn on_fetched(&mut self, view: View<'_>, response: &FetchResponse) {
        for (topic, data) in with_topics(&response.responses, |it| &it.partitions) {
            let Some(id) =
                resolve(view.image(), &topic.topic, topic.topic_id, data.partition_index)
            else {
                continue;
            };
            let has_records = data.records.as_ref().is_some_and(|records| !records.is_empty());
            let features = [
                (
                    Feature::FollowerReads,
                    has_records && view.partition(id).is_some_and(|it| it.follower().is_some()),
                ),
                (Feature::Denials, data.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED),
                (Feature::Quotas, response.throttle_time_ms > 0),
            ];
            self.record(view.image(), id, &features);
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other operations show no feature")]
    fn on_store(&mut self, view: View<'_>, op: &StoreOp) {
        let (log, feature) = match op {
            StoreOp::Append { log, batches, .. } => {
                let Some(partition) = view.by_log(*log) else { return };
                for batch in batches {
                    self.on_appended(view, partition, batch);
                }
                return;
            }
            StoreOp::Clean { log, .. } => (log, Feature::Compaction),
            StoreOp::Truncate { log, .. } => (log, Feature::Truncation),
            StoreOp::Restart { log, .. } => (log, Feature::LogRestarts),
            _ => return,
        };
        if let Some(partition) = view.by_log(*log) {
            self.record(view.image(), partition.id, &[(feature, true)]);
        }
    }

    fn on_appended(&mut self, view: View<'_>, partition: &Partition, batch: &Batch) {
        let header = batch.header();
        let marker = Marker::of(batch);
        let features = [
            (Feature::PlainBatches, !header.is_idempotent()),
            (Feature::Idempotence, header.is_idempotent()),
            (Feature::Commits, marker.is_some_and(|it| it.is_commit)),
            (Feature::Aborts, marker.is_some_and(|it| !it.is_commit)),
            (Feature::Compressed, header.compression() != Some(Compression::None)),
            (Feature::AppendTime, header.is_log_append_time()),
        ];
        self.record(view.image(), partition.id, &features);
    }

    pub(super) fn on_retention(&mut self, image: &Image, id: PartitionId) {
        self.record(image, id, &[(Feature::Retention, true)]);
    }

    pub(super) fn on_upload(&mut self, image: &Image, id: PartitionId, segments: usize) {
        self.record(image, id, &[(Feature::Tiering, segments > 0)]);
    }

    pub(super) fn on_metadata(&mut self, before: &Image, image: &Image) {
        for (_, id, now) in partitions(image.changed_topics(before)) {
            let Some(was) = before.partition(id) else { continue };
            let elected = now.leader.filter(|leader| was.leader != Some(*leader));
            let has_moved = |broker: &_| {
                was.replicas == now.replicas && was.directory(*broker) != now.directory(*broker)
            };
            let is_known = |dir: Uuid| u128::from_be_bytes(dir.0) >= RESERVED_DIRECTORY_IDS;
            let is_move = |broker: &_| {
                has_moved(broker)
                    && [was, now].iter().all(|it| it.directory(*broker).is_some_and(is_known))
            };
            let features = [
                (Feature::Reassignments, now.is_reassigning()),
                (Feature::DirectoryMoves, now.replicas.iter().any(is_move)),
                (Feature::LeaderChanges, elected.is_some()),
                (
                    Feature::UncleanElections,
                    elected.is_some_and(|it| !was.isr.contains(&it) && !was.elr.contains(&it)),
                ),
                (Feature::Elr, !now.elr.is_empty()),
            ];
            self.record(image, id, &features);
        }
    }
}

/// Lower ids stand for a directory that is unassigned, lost or migrating (KIP-858).
const RESERVED_DIRECTORY_IDS: u128 = 100;

fn resolve(image: &Image, name: &str, id: Uuid, index: PartitionIndex) -> Option<PartitionId> {
    Some(PartitionId { topic: if name.is_empty() { id } else { image.topic(name)?.id }, index })
}
