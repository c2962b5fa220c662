//! A local replica of a partition: its role, and the state of that role.

pub mod follower;
pub(crate) mod handover;
pub mod isr;
pub mod leader;
pub mod wait;

use crate::log::Log;
use crate::store::READ_ERROR;
use follower::Follower;
use isr::Isr;
use klamm_config::Durability;
use klamm_config::TopicConfig;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{DirId, LeaderEpoch, LogId, Offset};
use klamm_protocol::mutant;
use klamm_protocol::time::Instant;
use klamm_protocol::topic::name::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
use leader::Leader;
use std::sync::Arc;

/// A replica of a partition on this broker.
#[derive(Clone, Debug)]
pub struct Partition {
    /// The partition.
    pub id: PartitionId,
    /// The topic's name.
    pub topic: Arc<str>,
    /// The topic's configuration.
    pub config: Arc<TopicConfig>,
    /// The log directory.
    pub dir: DirId,
    /// The store's handle for the log.
    pub log: LogId,
    /// The component that writes its records.
    pub owner: Owner,
    /// The incarnation of the log. Incremented when the log is truncated or recovered again, which
    /// invalidates store operations in flight.
    pub incarnation: u32,
    /// The high watermark when the replica was last a leader or follower.
    pub high_watermark: Offset,
    /// A corrupt batch found in the log. The log stays in use until another replica can take over
    /// as leader.
    pub corruption: Option<Corruption>,
    /// The previous leader state. The replica does not lead while its log is reopened, but its
    /// pending ISR change may still be accepted.
    pub previous_leadership: Option<PreviousLeadership>,
    /// The current role.
    pub role: Role,
}

/// A corrupt batch in a log that is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// The offset of the corruption.
    pub at: Offset,
    /// No other live replica had all records when it was found.
    pub is_last: bool,
}

/// An operation on a whole log. While it runs, the replica is neither leader nor follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogOperation {
    /// Creates an empty log.
    Create,
    /// Recovers the log from its files.
    Reopen,
    /// Truncates the log.
    Truncate {
        /// The log ends at or below this offset afterwards.
        to: Offset,
    },
    /// Deletes all records and starts the log at a new offset.
    Restart {
        /// The new log start and end offset.
        at: Offset,
    },
}

/// The component that writes a partition's records, and is notified when its high watermark
/// advances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Owner {
    /// Clients produce to it.
    Clients,
    /// A coordinator: of groups for `__consumer_offsets`, of transactions for
    /// `__transaction_state`, and of share partitions for `__share_group_state`.
    Coordinator,
    /// The controller: `__cluster_metadata`.
    Controller,
}

/// The topic that holds the cluster metadata. Topic listings omit it.
pub const METADATA_TOPIC: &str = "__cluster_metadata";

impl Owner {
    /// The owner of the topic with this name.
    #[must_use]
    pub fn of(topic: &str) -> Self {
        match topic {
            METADATA_TOPIC => Self::Controller,
            OFFSETS_TOPIC | TRANSACTIONS_TOPIC | SHARE_STATE_TOPIC => Self::Coordinator,
            _ => Self::Clients,
        }
    }

    /// The metadata log is always synced; all others follow `log.durability`.
    #[must_use]
    pub fn durability(self, configured: Durability) -> Durability {
        match self {
            Self::Controller => Durability::Fsync,
            Self::Coordinator | Self::Clients => configured,
        }
    }
}

/// The role of a replica.
#[derive(Clone, Debug)]
pub enum Role {
    /// The log is being created, truncated or recovered.
    Opening,
    /// Accepts appends and serves reads.
    Leader(Box<Leader>),
    /// Replicates from the leader.
    Follower(Box<Follower>),
    /// The log is unusable.
    Offline {
        /// The cause.
        why: String,
        /// What is lost.
        loss: Loss,
    },
}

/// Why a replica is offline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Loss {
    /// The log directory is offline until the operator intervenes.
    Directory,
    /// Only this log is unusable: it has a corrupt batch below the recovery point.
    Log,
    /// No data is lost. A log operation failed because the disk is full, and is retried when there
    /// is space.
    DiskFull,
    /// The log is lost and the controller no longer relies on this replica, so it may be
    /// re-replicated.
    Replaceable,
}

/// The state that a leader keeps in case it resumes in the same leader epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PreviousLeadership {
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// The ISR, including any pending change.
    pub isr: Isr,
    /// When it stopped leading.
    pub until: Instant,
}

impl Role {
    /// The leader state to keep if this role ends now.
    #[must_use]
    pub fn leadership(&self, now: Instant) -> Option<PreviousLeadership> {
        mutant!(LedForgotten, return None);
        match self {
            Self::Leader(leader) => leader.isr().map(|isr| PreviousLeadership {
                epoch: leader.epoch,
                isr: isr.clone(),
                until: now,
            }),
            Self::Opening | Self::Follower(_) | Self::Offline { .. } => None,
        }
    }
}

impl Partition {
    /// Whether the log did not open because of a read error, so that it may be intact.
    #[must_use]
    pub fn has_read_error(&self) -> bool {
        matches!(&self.role, Role::Offline { why, loss: Loss::Log } if why.contains(READ_ERROR))
    }

    /// The name of the log's folder.
    #[must_use]
    pub fn folder(&self) -> String {
        format!("{}-{}", self.topic, self.id.index)
    }

    /// The leader state, if this replica is the leader.
    #[must_use]
    pub fn leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            Role::Opening | Role::Follower(_) | Role::Offline { .. } => None,
        }
    }

    /// The leader state, if this replica is the leader.
    pub fn leader_mut(&mut self) -> Option<&mut Leader> {
        match &mut self.role {
            Role::Leader(leader) => Some(leader),
            Role::Opening | Role::Follower(_) | Role::Offline { .. } => None,
        }
    }

    /// The follower state, if this replica is a follower.
    #[must_use]
    pub fn follower(&self) -> Option<&Follower> {
        match &self.role {
            Role::Follower(follower) => Some(follower),
            Role::Opening | Role::Leader(_) | Role::Offline { .. } => None,
        }
    }

    /// The follower state, if this replica is a follower.
    pub fn follower_mut(&mut self) -> Option<&mut Follower> {
        match &mut self.role {
            Role::Follower(follower) => Some(follower),
            Role::Opening | Role::Leader(_) | Role::Offline { .. } => None,
        }
    }

    /// Its log, while it is open.
    #[must_use]
    pub fn open_log(&self) -> Option<&Log> {
        match &self.role {
            Role::Leader(leader) => Some(&leader.log),
            Role::Follower(follower) => Some(&follower.log),
            Role::Opening | Role::Offline { .. } => None,
        }
    }

    /// Its log, while it is open.
    pub fn open_log_mut(&mut self) -> Option<&mut Log> {
        match &mut self.role {
            Role::Leader(leader) => Some(&mut leader.log),
            Role::Follower(follower) => Some(&mut follower.log),
            Role::Opening | Role::Offline { .. } => None,
        }
    }

    /// Whether the log is open and still contains the corrupt batch that was found in it.
    #[must_use]
    pub fn has_corruption(&self) -> bool {
        self.corruption
            .zip(self.open_log())
            .is_some_and(|(corruption, log)| corruption.at >= log.start())
    }

    /// The high watermark.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        match &self.role {
            Role::Leader(leader) => leader.high_watermark(),
            Role::Follower(follower) => follower.high_watermark(),
            Role::Opening | Role::Offline { .. } => self.high_watermark,
        }
    }
}
