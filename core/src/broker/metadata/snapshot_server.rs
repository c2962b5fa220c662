//! Serves this leader's snapshots to other nodes (`FetchSnapshot`, KIP-630).

use super::{MetadataManager, Operation};
use crate::broker::context::{Context, StoreOutcome};
use crate::broker::replica::{METADATA, ReplicaManager, check_leader_epoch};
use klamm_log::log::Log;
use klamm_log::log::snapshot::{PositionCheck, SnapshotId, check_position};
use klamm_log::partition::METADATA_TOPIC;
use klamm_log::store::StoreFault;
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::quorum::Quorum;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::request::Token;
use klamm_protocol::wire::api::fetch_snapshot::{
    self as api, FetchSnapshotRequest, FetchSnapshotResponse, NodeEndpoint, PartitionSnapshot,
    PartitionSnapshotResult, TopicSnapshot, TopicSnapshotResult,
};

/// The largest chunk, whatever the request asks for.
const CHUNK_BYTES_MAX: i32 = 8 << 20;

impl MetadataManager {
    /// Whether a replica whose log ends at `offset` in `epoch` can fetch on, has diverged, or needs
    /// a snapshot.
    pub(crate) fn compare_log(
        &self,
        log: &Log,
        offset: Offset,
        epoch: LeaderEpoch,
    ) -> PositionCheck {
        check_position(
            (log.start(), log.end()),
            log.epochs(),
            &mut self.snapshots.ids(),
            (offset, epoch),
        )
    }

    pub(crate) fn handle_fetch_snapshot(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        token: Token,
        body: &FetchSnapshotRequest,
    ) {
        let reject = |error_code| FetchSnapshotResponse { error_code, ..Default::default() };
        if body.cluster_id.as_ref().is_some_and(|cluster| *cluster != cx.config().cluster) {
            return cx.reply(token, reject(ErrorCode::INCONSISTENT_CLUSTER_ID));
        }
        let [TopicSnapshot { name, partitions }] = &body.topics[..] else {
            return cx.reply(token, reject(ErrorCode::INVALID_REQUEST));
        };
        let [request] = &partitions[..] else {
            return cx.reply(token, reject(ErrorCode::INVALID_REQUEST));
        };
        let failed = |error_code| PartitionSnapshotResult {
            index: request.partition,
            error_code,
            ..Default::default()
        };
        let id = match self.requested_snapshot(name, request) {
            Ok(id) => id,
            Err(code) => return self.reply_with_chunk(cx, token, failed(code)),
        };
        if body.replica_id.0 >= 0 {
            self.with_quorum(cx, replicas, |quorum, now, _| {
                quorum.on_replica_contact(now.at, (body.replica_id, request.replica_directory_id))
            });
        }
        let Ok(from) = u64::try_from(request.position) else {
            return self.reply_with_chunk(cx, token, failed(ErrorCode::POSITION_OUT_OF_RANGE));
        };
        self.snapshots.renew_lease(id, cx.now());
        let read = StoreOp::Read {
            dir: cx.quorum_config().dir,
            name: id.file(),
            from,
            max_bytes: body.max_bytes.clamp(1, CHUNK_BYTES_MAX).unsigned_abs(),
        };
        self.operations.submit(cx, read, Operation::ReadSnapshot { token, id, from });
        if from == 0 {
            self.verify_snapshot(cx, id);
        }
    }

    fn requested_snapshot(
        &self,
        topic: &str,
        request: &PartitionSnapshot,
    ) -> Result<SnapshotId, ErrorCode> {
        if topic != METADATA_TOPIC || request.partition != METADATA.index {
            return Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        }
        let quorum = self.quorum().ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        check_leader_epoch(request.current_leader_epoch, quorum.epoch())?;
        if !quorum.is_leader() {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let id =
            SnapshotId { end: request.snapshot_id.end_offset, epoch: request.snapshot_id.epoch };
        if self.snapshots.contains(id) { Ok(id) } else { Err(ErrorCode::SNAPSHOT_NOT_FOUND) }
    }

    pub(super) fn on_snapshot_read(
        &self,
        cx: &mut Context,
        token: Token,
        id: SnapshotId,
        from: u64,
        outcome: StoreOutcome,
    ) {
        let snapshot_id = api::SnapshotId { end_offset: id.end, epoch: id.epoch };
        let mut chunk =
            PartitionSnapshotResult { index: METADATA.index, snapshot_id, ..Default::default() };
        match outcome {
            Ok(Stored::Read { size, bytes }) if from < size => {
                chunk.size = i64::try_from(size).expect("a file size");
                chunk.position = i64::try_from(from).expect("within the file");
                chunk.unaligned_records = bytes.into();
            }
            Ok(_) => chunk.error_code = ErrorCode::POSITION_OUT_OF_RANGE,
            Err(StoreFault::Gone) => chunk.error_code = ErrorCode::SNAPSHOT_NOT_FOUND,
            Err(_) => chunk.error_code = ErrorCode::KAFKA_STORAGE_ERROR,
        }
        self.reply_with_chunk(cx, token, chunk);
    }

    /// Kafka discards a response that does not have the current epoch.
    fn reply_with_chunk(&self, cx: &mut Context, token: Token, mut chunk: PartitionSnapshotResult) {
        let quorum = self.quorum();
        let leader = quorum.and_then(Quorum::leader);
        chunk.current_leader = api::LeaderIdAndEpoch {
            leader_id: leader.as_ref().map_or(BrokerId(-1), |(id, _)| *id),
            leader_epoch: quorum.map_or(LeaderEpoch(-1), Quorum::epoch),
        };
        let node_endpoints = leader
            .into_iter()
            .map(|(node_id, at)| NodeEndpoint { node_id, host: at.host, port: at.port })
            .collect();
        let topics =
            vec![TopicSnapshotResult { name: METADATA_TOPIC.to_owned(), partitions: vec![chunk] }];
        cx.reply(token, FetchSnapshotResponse { topics, node_endpoints, ..Default::default() });
    }
}
