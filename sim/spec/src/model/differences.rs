//! The cases in which klamm differs from Kafka on purpose. The manual documents each of them.

use super::Model;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Difference {
    // Logs and transactions.
    /// The response to an invalid batch may lack the log start offset.
    InvalidBatchLogStart,
    /// If several errors apply to a partition, any of them may be reported.
    ErrorPrecedence,
    /// A rejected transactional batch restricts the next sequence only on its connection, and only
    /// for an unknown producer.
    VerificationPerConnection,
    /// The first response of a fetch session already changes the order in which partitions are
    /// served.
    SessionRotatesAtOnce,
    /// A fetch session reports a partition's offsets again when the client changes its leader
    /// epoch.
    SessionResendsOffsets,
    /// A partition that a request both forgets and lists stays in the session.
    SessionForgetsFirst,
    /// A fetch diverges if it claims records of the current leader epoch, and that has none.
    EmptyEpochDiverges,
    /// A log whose records were all deleted keeps the leader epoch of the last one.
    EmptiedLogKeepsEpoch,
    /// After a leader change or a move, an out-of-order sequence gets NOT_ENOUGH_REPLICAS once, and
    /// until the followers have fetched.
    DefersSequenceError,
    /// A fetch session does not remember the name of a deleted topic.
    SessionForgetsNames,
    /// A topic with `compression.type=zstd` cannot be fetched below version 10 (KIP-110).
    ZstdNeedsFetchVersion,
    /// A transactional batch with invalid records may fail before its partition is added to the
    /// transaction.
    InvalidBatchMayNotEnlist,
    /// A partition that is read from disk uses up its whole limit of a fetch's `max_bytes`.
    DiskReadsReserveBytes,
    /// A Fetch response names the current leader in every version that has the field.
    EarlyLeaderHint,
    /// A revoked ACL is reported late for an idle partition of a fetch session.
    IdleSessionPartitions,
    /// Between transactions, DescribeProducers shows the later timestamp of a producer's last batch
    /// and last marker.
    LatestProducerTimestamp,
    /// If AddPartitionsToTxn has a denied topic, an unknown partition of another topic is reported
    /// as not attempted.
    DenialSkipsPartitions,
    /// A request waits for the markers of the previous transaction instead of failing at once.
    WaitsForMarkers,
    /// InitProducerId with a wrong epoch does not abort the ongoing transaction.
    StaleInitKeepsTransaction,
    /// A fetch that reaches its byte limit ends at a batch boundary.
    WholeBatches,
    // Groups.
    /// A new consumer group starts at epoch 0, and an empty group that changes its protocol keeps
    /// counting.
    EpochContinues,
    /// A new member begins a group epoch even if it subscribes to nothing.
    EveryJoinBeginsEpoch,
    /// A small group's target assignment is computed without waiting for the assignment interval.
    ImmediateAssignment,
    /// An assignment is repeated until the member acknowledges it.
    AssignmentRepeated,
    /// A repeated join revokes nothing, is accepted from a static member, and needs a confirmation
    /// if it changes the subscription.
    RepeatedJoin,
    /// An assignment omits the topics that the member may not describe.
    HiddenTopicsOmitted,
    /// A member gets the next epoch between two revocations, and a static leave keeps the epochs of
    /// its partitions.
    StricterCommitFencing,
    /// Moving a partition to another rack does not begin a group epoch.
    RacksIgnored,
    /// A JoinGroup without protocols neither creates a group nor changes the protocol of an empty
    /// one.
    RefusedJoinCreatesNothing,
    /// An offset is stable once a later commit has superseded those in open transactions.
    SupersededOffsetIsStable,
    /// The subscription of a static member that returns without a rebalance applies at once.
    ReturnUpdatesSubscription,
    // Administration.
    /// DescribeConfigs refuses the repetitions of a resource.
    ConfigsDescribedOnce,
    /// A move between log directories is refused while the log is opening, or the files of its
    /// previous move exist.
    MoveNeedsIdleReplica,
}

impl Model {
    /// Whether the broker has this difference, that is, whether it is klamm. The argument names the
    /// reason at the call site.
    pub(crate) fn differs(&self, _: Difference) -> bool {
        self.is_klamm()
    }

    pub(crate) fn tolerates(&self, _: KafkaDefect) -> bool {
        !self.is_klamm()
    }

    pub(crate) fn is_klamm(&self) -> bool {
        self.cluster.broker_configs.contains_key("log.durability")
    }
}

/// Wrong results of Kafka 4.3.1. The model accepts them from any broker except klamm.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KafkaDefect {
    /// A lookup by time chooses its segment by records below the log start offset too. It then
    /// returns one of them, or nothing.
    LookupSeesDeletedRecords,
    /// EndTxn v5 with the previous epoch counts as a retry even if the last transaction did not
    /// bump the epoch.
    StaleEndTxnSucceeds,
    /// Concurrent verifications share one request version, so a client can get the error code meant
    /// for an older or newer one.
    SharedVerificationVersion,
    /// A fetch that races with a write can return records beyond the high watermark or last stable
    /// offset that it reports.
    StaleWatermarks,
    /// A marker of the previous transaction can remove the verification state of the next one,
    /// whose first batch then fails.
    MarkerCancelsVerification,
    /// A share fetch with `read_committed` can fail in `filterAbortedTransactionalAcquiredRecords`,
    /// which drops the share partition.
    AbortedFilterFails,
    /// The first JoinGroup of a classic group can complete before the group's record is committed,
    /// and reads show only committed groups.
    NewGroupInvisible,
    /// Two maps with different orders resolve a tie between assignors. If they disagree, each
    /// heartbeat begins a group epoch.
    TiedAssignorsBeginEpochs,
}
