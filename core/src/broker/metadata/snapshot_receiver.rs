//! Fetches the leader's snapshot when this node needs records that the leader has deleted
//! (KIP-630).
//!
//! The snapshot is collected in memory and saved whole. Only then does it replace the log, so a
//! crash before that changes nothing.

use super::snapshots::SnapshotFile;
use super::{MetadataManager, Operation};
use crate::broker::context::{CallOutcome, Context, Phase};
use crate::broker::io::Halt;
use crate::broker::replica::{METADATA, ReplicaManager};
use bytes::{Bytes, BytesMut};
use klamm_log::log::snapshot::SnapshotId;
use klamm_log::partition::METADATA_TOPIC;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::snapshot::{self, Contents};
use klamm_metadata::quorum::State;
use klamm_protocol::Response;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::wire::api::fetch_snapshot::{
    self as api, FetchSnapshotRequest, PartitionSnapshot, PartitionSnapshotResult, TopicSnapshot,
};
use klamm_protocol::{mutant, probe};

/// Larger snapshots are rejected.
const SNAPSHOT_BYTES_MAX: i64 = 1 << 30;

#[derive(Clone, Debug)]
pub(super) struct SnapshotReceiver {
    id: SnapshotId,
    /// The epoch of the leader that offered it.
    epoch: LeaderEpoch,
    /// As the first chunk reported it.
    size: Option<i64>,
    bytes: BytesMut,
    /// All chunks have arrived, and it is being saved.
    is_complete: bool,
}

impl SnapshotReceiver {
    pub(super) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(super) fn next_request(&self, cx: &Context) -> FetchSnapshotRequest {
        let partition = PartitionSnapshot {
            partition: METADATA.index,
            current_leader_epoch: self.epoch,
            snapshot_id: api::SnapshotId { end_offset: self.id.end, epoch: self.id.epoch },
            position: self.bytes.len() as i64,
            replica_directory_id: cx.quorum_config().directory,
        };
        FetchSnapshotRequest {
            cluster_id: Some(cx.config().cluster.clone()),
            replica_id: cx.me(),
            max_bytes: cx.quorum_config().fetch_snapshot_max_bytes,
            topics: vec![TopicSnapshot {
                name: METADATA_TOPIC.to_owned(),
                partitions: vec![partition],
            }],
        }
    }

    /// Returns the whole snapshot after its last chunk.
    fn add(&mut self, chunk: &PartitionSnapshotResult) -> Result<Option<Bytes>, &'static str> {
        let bytes = chunk.unaligned_records.bytes().ok_or("it refers to a file")?;
        if (SnapshotId { end: chunk.snapshot_id.end_offset, epoch: chunk.snapshot_id.epoch })
            != self.id
        {
            return Err("it belongs to another snapshot");
        }
        if usize::try_from(chunk.position) != Ok(self.bytes.len()) {
            return Err("its position is wrong");
        }
        if !(1..=SNAPSHOT_BYTES_MAX).contains(&chunk.size)
            || self.size.is_some_and(|size| size != chunk.size)
        {
            return Err("its size is wrong");
        }
        let size = usize::try_from(chunk.size).expect("checked above");
        if bytes.is_empty() || self.bytes.len() + bytes.len() > size {
            return Err("it is empty or extends beyond the end");
        }
        self.size = Some(chunk.size);
        self.bytes.extend_from_slice(&bytes);
        self.is_complete = self.bytes.len() == size;
        Ok(self.is_complete.then(|| std::mem::take(&mut self.bytes).freeze()))
    }
}

impl MetadataManager {
    /// The leader of `epoch` has answered a fetch with a snapshot id.
    pub(super) fn begin_snapshot(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        epoch: LeaderEpoch,
        id: SnapshotId,
    ) {
        if id.end <= self.applied() {
            cx.warn(format!(
                "ignoring the leader's metadata snapshot: it ends at offset {}, and {} is already \
                 applied",
                id.end,
                self.applied()
            ));
            return self.abandon_snapshot(cx, replicas);
        }
        self.receiver = Some(SnapshotReceiver {
            id,
            epoch,
            size: None,
            bytes: BytesMut::new(),
            is_complete: false,
        });
    }

    pub(super) fn on_snapshot_response(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        outcome: CallOutcome,
    ) {
        let response = match outcome {
            Ok(Response::FetchSnapshot(response)) if response.error_code == ErrorCode::NONE => {
                response
            }
            Ok(_) => return self.abandon_snapshot(cx, replicas),
            Err(why) => return self.on_leader_unreachable(cx, replicas, why),
        };
        let Some(chunk) = response.topics.first().and_then(|topic| topic.partitions.first()) else {
            return self.abandon_snapshot(cx, replicas);
        };
        if chunk.error_code != ErrorCode::NONE {
            probe!("a chunk of a snapshot is refused");
            self.abandon_snapshot(cx, replicas);
            let hint = &chunk.current_leader;
            let endpoint =
                response.node_endpoints.iter().find(|node| node.node_id == hint.leader_id);
            return self.on_leader_hint(
                cx,
                replicas,
                hint.leader_epoch,
                hint.leader_id,
                endpoint.map(|node| Address { host: node.host.clone(), port: node.port }),
            );
        }
        if self.accept_response(cx, replicas).is_none() {
            return self.abandon_snapshot(cx, replicas);
        }
        let Some(receiver) = &mut self.receiver else { return };
        let (id, epoch) = (receiver.id, receiver.epoch);
        match receiver.add(chunk) {
            Ok(None) => {}
            Ok(Some(bytes)) => self.save_fetched_snapshot(cx, replicas, id, epoch, bytes),
            Err(why) => {
                cx.warn(format!(
                    "received an invalid chunk of the metadata snapshot {}: {why}",
                    id.file()
                ));
                self.abandon_snapshot(cx, replicas);
            }
        }
    }

    /// Starts over with a `Fetch`, since the leader may have a newer snapshot by now.
    pub(super) fn abandon_snapshot(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        self.receiver = None;
        self.on_fetch_failed(cx, replicas);
    }

    fn save_fetched_snapshot(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        id: SnapshotId,
        epoch: LeaderEpoch,
        bytes: Bytes,
    ) {
        match snapshot::decode(&bytes) {
            Ok(contents) => {
                if let Some(why) = self.would_lose_records(&contents.image) {
                    return cx.halt(Halt::MetadataConflict { why });
                }
                let operation = Operation::SaveFetchedSnapshot {
                    id,
                    epoch,
                    file: SnapshotFile::new(cx, &bytes, contents.time),
                    contents: Box::new(contents),
                };
                self.operations.submit(
                    cx,
                    StoreOp::Save { dir: cx.quorum_config().dir, name: id.file(), bytes },
                    operation,
                );
            }
            Err(why) => {
                probe!("a fetched snapshot is corrupt");
                cx.warn(format!("the leader's metadata snapshot {} is corrupt: {why}", id.file()));
                self.abandon_snapshot(cx, replicas);
            }
        }
    }

    /// The snapshot is on disk, and replaces the log unless this node leads or stands for election
    /// with that log. If the epoch has changed meanwhile, a log that extends beyond the snapshot is
    /// kept too, because its tail may have counted towards a majority.
    pub(super) fn install_snapshot(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        id: SnapshotId,
        epoch: LeaderEpoch,
        file: SnapshotFile,
        contents: Box<Contents>,
    ) {
        self.snapshots.insert(id, file);
        self.receiver.take_if(|receiver| receiver.is_complete && receiver.id == id);
        let may_replace_log =
            self.quorum().zip(replicas.follower(METADATA)).is_some_and(|(quorum, follower)| {
                match quorum.role() {
                    State::Follower | State::Prospective | State::Unattached => {
                        quorum.epoch() == epoch || follower.log.end() <= id.end
                    }
                    State::Candidate | State::Leader | State::Resigned => false,
                }
            });
        if !may_replace_log || id.end <= self.applied() || cx.phase() == Phase::Stopping {
            // Its contents are committed all the same, so a restart may use it.
            return probe!("a snapshot came too late to be of use");
        }
        cx.info(format!(
            "replacing the metadata log with the active controller's snapshot at offset {}",
            id.end
        ));
        self.snapshots.schedule_restore(id, contents);
        mutant!(SnapshotKeepsLog, return self.continue_from_snapshot(cx, replicas, id.end));
        replicas.restart_at(cx, METADATA, id.end);
    }

    /// The log is now empty and starts at the end of the snapshot.
    pub(super) fn continue_from_snapshot(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        end: Offset,
    ) {
        probe!("a replica restarts from its leader's snapshot");
        let voters = self.restore_snapshot(cx, replicas);
        self.with_quorum(cx, replicas, |quorum, now, tail| {
            quorum.on_snapshot_restored(now.at, end, voters, tail)
        });
        self.apply_committed(cx, replicas, end);
    }
}
