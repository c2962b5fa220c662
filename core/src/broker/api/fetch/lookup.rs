//! What one partition of a fetch finds in its log: an error, a divergence, or how many bytes are
//! available.

use super::Sender;
use super::replica_selector::{ReadSource, preferred_replica};
use super::session::PartitionRequest;
use crate::broker::context::Context;
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::{METADATA, RemoteRead, ReplicaManager, check_leader_epoch};
use klamm_log::log::Log;
use klamm_log::log::snapshot::{PositionCheck, SnapshotId};
use klamm_log::partition::Partition;
use klamm_log::partition::leader::Leader;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::{guard, mutant, probe};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lookup {
    Error(ErrorCode),
    /// The sender's log diverges from this one within `epoch`, which ends at `end` here.
    Diverging {
        epoch: LeaderEpoch,
        end: Offset,
    },
    /// The requested metadata records are deleted, and this snapshot replaces them.
    Snapshot(SnapshotId),
    /// A replica in the client's rack can serve it.
    PreferredReplica(BrokerId),
    Empty,
    /// At least this many bytes can be read.
    Records {
        bytes: u64,
    },
    /// The records are in the bucket. Until they are cached, the fetch goes on as if there were
    /// none.
    Remote {
        is_cached: bool,
    },
}

/// Read access to what a fetch depends on.
pub(super) struct Logs<'a> {
    pub(super) cx: &'a Context,
    pub(super) metadata: &'a MetadataManager,
    pub(super) replicas: &'a ReplicaManager,
}

impl<'a> Logs<'a> {
    /// `id` is the result of `Sender::resolve`. Unless there is an error, also returns the replica
    /// that serves the request.
    pub(super) fn look_up(
        &self,
        sender: &Sender,
        id: Option<PartitionId>,
        request: &PartitionRequest,
    ) -> (Lookup, Option<ReadSource<'a>>) {
        let found = request.denial.map_or_else(|| self.source(sender, id), Err);
        match found.and_then(|(partition, source)| {
            Ok((self.look_up_in(sender, partition, &source, request)?, source))
        }) {
            Ok((lookup, source)) => (lookup, Some(source)),
            Err(code) => (Lookup::Error(code), None),
        }
    }

    fn source(
        &self,
        sender: &Sender,
        id: Option<PartitionId>,
    ) -> Result<(&'a Partition, ReadSource<'a>), ErrorCode> {
        let unknown = if sender.version >= 13 {
            ErrorCode::UNKNOWN_TOPIC_ID
        } else {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        };
        let partition = self.replicas.hosted(self.metadata.image(), id, unknown)?;
        if sender.version < 10
            && sender.replica.is_none()
            && partition.config.compression == Some(Compression::Zstd)
        {
            return Err(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE);
        }
        // Its log may lack what the bucket has, and a client must not reset its position for that.
        if self.replicas.remote().awaits_manifest(self.metadata.image(), partition.id) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        // A client would skip what a repair has dropped here, although other replicas may have it.
        let allows_follower = sender.rack.is_some() && !self.replicas.is_repaired(partition.id);
        let mut source = ReadSource::of(partition, allows_follower)?;
        if sender.replica.is_none() {
            source.start = self
                .replicas
                .remote()
                .log_start(partition.id, source.log)
                .unwrap_or(Offset::UNKNOWN);
        }
        Ok((partition, source))
    }

    fn look_up_in(
        &self,
        sender: &Sender,
        partition: &Partition,
        source: &ReadSource<'_>,
        request: &PartitionRequest,
    ) -> Result<Lookup, ErrorCode> {
        check_source_epoch(source, request.leader_epoch)?;
        self.check_replica(sender, partition, request)?;
        if self.awaits_sync(sender, partition, source, request) {
            probe!("a follower that may discard its log waits for its leader's sync");
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        if let Some(replica) = sender.rack.as_ref().and_then(|rack| {
            preferred_replica(self.cx, self.metadata.image(), partition, request.offset, rack)
        }) {
            return Ok(Lookup::PreferredReplica(replica));
        }
        let lookup = match self.replicas.remote().topic(partition.id) {
            Some(_) if sender.replica.is_none() && request.offset < source.log.start() => {
                Some(self.look_up_remote(partition, source, request)?)
            }
            Some(_) | None => self.compare_logs(sender, partition, source, request)?,
        };
        if let Some(lookup) = lookup {
            return Ok(lookup);
        }
        let until = source.readable_end(sender);
        // A follower whose disk is full asks for no bytes, but keeps fetching the offsets.
        let is_withheld = sender.replica.is_some_and(|(replica, _)| {
            request.max_bytes == 0
                || self.replicas.quotas().should_leader_throttle(self.cx, partition, replica)
                || self.replicas.is_removing_tombstones(partition.id, request.offset)
        });
        let from = request.offset.max(source.log.start());
        if is_withheld || from >= until {
            return Ok(Lookup::Empty);
        }
        // Records that have left the cache are more than the cache holds, which satisfies any
        // sensible minimum. Nor would waiting add to a full response.
        let cached =
            self.replicas.tails().read(source.log.id(), from, until, u64::from(request.max_bytes));
        Ok(Lookup::Records {
            bytes: cached
                .filter(|cached| !cached.is_full)
                .map_or(u64::MAX >> 16, |cached| cached.bytes),
        })
    }

    /// Rejects a fetch from a broker that is not a replica, or from an earlier process of one.
    fn check_replica(
        &self,
        sender: &Sender,
        partition: &Partition,
        request: &PartitionRequest,
    ) -> Result<(), ErrorCode> {
        let Some((replica, broker_epoch)) = sender.replica else { return Ok(()) };
        let image = self.metadata.image();
        if image.partition(partition.id).is_some_and(|state| !state.replicas.contains(&replica)) {
            // A sender that knows the leader epoch may have newer metadata than this broker.
            return Err(if request.leader_epoch.0 < 0 {
                ErrorCode::NOT_LEADER_OR_FOLLOWER
            } else {
                ErrorCode::UNKNOWN_LEADER_EPOCH
            });
        }
        // KAFKA-15221: the follower's current process may have fewer records than an earlier one,
        // whose fetch was delayed.
        let is_replaced =
            image.brokers().get(&replica).is_some_and(|it| (0..it.epoch).contains(&broker_epoch));
        if partition.id != METADATA && guard!(StaleFetchCounts, is_replaced) {
            probe!("a fetch comes from an earlier process of a follower");
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        Ok(())
    }

    /// A follower can discard its log only if this one does not continue it, or does so with
    /// compacted batches.
    fn awaits_sync(
        &self,
        sender: &Sender,
        partition: &Partition,
        source: &ReadSource<'_>,
        request: &PartitionRequest,
    ) -> bool {
        sender.replica.is_some_and(|replica| {
            self.replicas.awaits_sync_for(self.metadata.image(), partition.id, replica)
        }) && ((source.log.has_gaps() && request.offset < source.high)
            || self.compare_logs(sender, partition, source, request) != Ok(None))
    }

    fn look_up_remote(
        &self,
        partition: &Partition,
        source: &ReadSource<'_>,
        request: &PartitionRequest,
    ) -> Result<Lookup, ErrorCode> {
        match self.replicas.remote().read(partition.id, source.log, request.offset) {
            RemoteRead::Deleted => Err(ErrorCode::OFFSET_OUT_OF_RANGE),
            // Only the leader reads the bucket.
            _ if source.is_follower => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            RemoteRead::Cached(_) => Ok(Lookup::Remote { is_cached: true }),
            RemoteRead::Pending => Ok(Lookup::Remote { is_cached: false }),
            // Clients report this error, and do not reset their position.
            RemoteRead::Gap => Err(ErrorCode::CORRUPT_MESSAGE),
        }
    }

    /// `None` if this log continues the sender's at its fetch offset.
    fn compare_logs(
        &self,
        sender: &Sender,
        partition: &Partition,
        source: &ReadSource<'_>,
        request: &PartitionRequest,
    ) -> Result<Option<Lookup>, ErrorCode> {
        if partition.id == METADATA {
            match self.metadata.compare_log(source.log, request.offset, request.last_fetched_epoch)
            {
                PositionCheck::Valid => {}
                PositionCheck::Diverging { epoch, end } => {
                    return Ok(Some(Lookup::Diverging { epoch, end }));
                }
                PositionCheck::Behind(id) => return Ok(Some(Lookup::Snapshot(id))),
            }
        }
        // This comes before the epochs: a truncation would not get the follower to records that
        // still exist.
        if request.offset < source.log.start()
            || request.last_fetched_epoch > source.epoch.max(LeaderEpoch(-1))
        {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        if let Some(diverging) = diverging_epoch(request, source.log) {
            return Ok(Some(diverging));
        }
        if let Some((replica, _)) = sender
            .replica
            .filter(|(replica, _)| self.cannot_be_verified(partition, *replica, request))
        {
            probe!("all that a follower holds is deleted at its leader, with its epochs");
            // Kafka truncates nothing if the end is unknown.
            let end = if self.metadata.image().is_kafka_broker(replica) {
                request.start
            } else {
                Offset::UNKNOWN
            };
            return Ok(Some(Lookup::Diverging { epoch: request.last_fetched_epoch, end }));
        }
        if request.offset > source.log.end() {
            if source.is_follower {
                probe!("a follower does not have yet what a client has read");
            }
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        Ok(None)
    }

    /// Whether a follower's records end exactly where this leader's begin, in an epoch that the
    /// leader no longer knows. Unless the follower is known to have all committed records, its
    /// records may differ from the deleted ones, and it must drop them.
    fn cannot_be_verified(
        &self,
        partition: &Partition,
        replica: BrokerId,
        request: &PartitionRequest,
    ) -> bool {
        let ends_at_start = |leader: &&Leader| {
            request.last_fetched_epoch.0 >= 0
                && request.start < request.offset
                && leader.log.start() == request.offset
        };
        let Some(leader) = partition.leader().filter(ends_at_start) else { return false };
        let is_epoch_unknown = leader
            .log
            .epochs()
            .entries()
            .first()
            .is_none_or(|(first, _)| request.last_fetched_epoch < *first);
        let is_complete =
            leader.isr().is_none_or(|isr| isr.maximal_members().any(|member| *member == replica))
                || self.metadata.image().partition(partition.id).is_none_or(|state| {
                    state.isr.contains(&replica) || state.elr.contains(&replica)
                });
        is_epoch_unknown && !is_complete
    }
}

fn check_source_epoch(source: &ReadSource<'_>, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
    mutant!(FollowerAnyEpoch, let epoch = if source.is_follower { source.epoch } else { epoch });
    let result = check_leader_epoch(epoch, source.epoch);
    if result.is_err() && source.is_follower {
        probe!("a follower rejects a client of another leader epoch");
    }
    result
}

/// KIP-595: in this log, the epoch of the last fetched record must not end before the fetch offset.
fn diverging_epoch(request: &PartitionRequest, log: &Log) -> Option<Lookup> {
    if request.last_fetched_epoch.0 < 0 {
        return None;
    }
    let (epoch, end) = log.epochs().end_of(request.last_fetched_epoch, log.end());
    mutant!(EpochUnknownFallback, let epoch = request.last_fetched_epoch);
    (epoch < request.last_fetched_epoch || end < request.offset)
        .then_some(Lookup::Diverging { epoch, end })
}
