//! What the `ReplicaManager` reports to the layers above.
//!
//! Events are delivered in order, after the call that raised them has returned and before the next
//! request, timer or input. A replica may have changed again by then, so a handler reads its
//! current state.

use klamm_log::partition::leader::ProduceWait;
use klamm_log::store::{FoundTime, StoreFault};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionId, Ticket, Uuid};
use klamm_protocol::request::Token;
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaEvent {
    /// One partition of a delayed produce request has met its acks, or never will.
    ProduceCompleted {
        wait: ProduceWait,
        code: ErrorCode,
    },
    /// A partition that this delayed fetch watches has new records or another role.
    FetchWoken(Token),
    /// This broker no longer leads a partition, or a log start offset has become durable.
    LowWatermarksChanged,
    /// Concerns a partition of an internal topic, whose records a coordinator writes.
    Coordinator {
        topic: Arc<str>,
        id: PartitionId,
        change: Leadership,
    },
    StartedFollowing {
        id: PartitionId,
        leader: BrokerId,
    },
    StoppedFollowing {
        id: PartitionId,
        leader: BrokerId,
    },
    /// A follower's log is durable up to its end.
    FollowerFlushed {
        id: PartitionId,
        leader: BrokerId,
    },
    /// A leader has proposed a new ISR. `is_repeat`: the same proposal was sent before, and its
    /// outcome is unknown.
    IsrProposed {
        id: PartitionId,
        is_repeat: bool,
    },
    /// The creation of a log has succeeded, failed or been cancelled.
    CreationFinished(PartitionId),
    /// The local replicas of a deleted topic have been removed.
    TopicDeleted {
        name: String,
        id: Uuid,
    },
    /// A log directory is above its reserve again.
    DiskSpaceRecovered,
    MetadataLog(MetadataLogEvent),
    /// The controller has yet to record the log start offset of a tiered partition.
    TieredStartRequested,
    /// A search by timestamp in a tiered partition has ended.
    TimeFound {
        ticket: Ticket,
        outcome: Result<Option<FoundTime>, StoreFault>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leadership {
    Gained,
    /// Everything appended so far can be read back.
    Written,
    HighWatermarkAdvanced(Offset),
    /// Uncommitted appends may be lost.
    Lost,
}

/// The metadata log is stored like any replica, but the quorum decides its role and what is
/// committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MetadataLogEvent {
    /// It is online, at startup or after a truncation.
    Opened,
    /// Its durable end may have advanced.
    Flushed,
    /// It is corrupt and cannot be opened.
    Unreadable { why: String },
    /// A read found a corrupt batch while it was online.
    CorruptBatch { at: Offset, why: String },
}
