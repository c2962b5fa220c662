//! Which replica serves a fetch (KIP-392). The leader serves everyone, and a follower serves
//! clients that support it.
//!
//! With `replica.selector.class` set to Kafka's `RackAwareReplicaSelector`, a leader in another
//! rack redirects a client to the most up-to-date in-sync replica in the client's rack.

use super::Sender;
use crate::broker::context::Context;
use klamm_log::log::Log;
use klamm_log::partition::{Partition, Role};
use klamm_metadata::controller::Image;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::{guard, mutant, probe, required};

/// A replica that can be read from.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadSource<'a> {
    pub(super) epoch: LeaderEpoch,
    pub(super) log: &'a Log,
    /// The log start offset to report: to a replica the local one.
    pub(super) start: Offset,
    pub(super) high: Offset,
    pub(super) stable: Offset,
    pub(super) is_follower: bool,
}

impl<'a> ReadSource<'a> {
    pub(super) fn of(partition: &'a Partition, allows_follower: bool) -> Result<Self, ErrorCode> {
        match &partition.role {
            Role::Leader(leader) => {
                let log = &leader.log;
                Ok(Self {
                    epoch: leader.epoch,
                    log,
                    start: log.start(),
                    high: leader.high_watermark(),
                    stable: leader.last_stable_offset(),
                    is_follower: false,
                })
            }
            Role::Follower(follower) if allows_follower => {
                probe!("a follower serves a client");
                let committed = follower.high_watermark();
                mutant!(FollowerServesEnd, let committed = follower.log.end());
                // Committed records may not be written here yet.
                let high = committed.min(follower.log.written()).max(follower.log.start());
                let log = &follower.log;
                Ok(Self {
                    epoch: follower.epoch,
                    log,
                    start: log.start(),
                    high,
                    stable: log.last_stable_offset(high),
                    is_follower: true,
                })
            }
            Role::Opening | Role::Follower(_) => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Role::Offline { .. } => Err(ErrorCode::KAFKA_STORAGE_ERROR),
        }
    }

    /// Replicas read what is written, and clients what is committed. With `read_committed` they
    /// stop at the first open transaction.
    pub(super) fn readable_end(&self, sender: &Sender) -> Offset {
        if required!(ReadAboveHw, sender.replica.is_some()) {
            return self.log.written();
        }
        if guard!(ReadPastLso, sender.is_read_committed) { self.stable } else { self.high }
    }
}

/// The follower from which a client in `rack` should read at `offset`. Only a leader redirects.
pub(super) fn preferred_replica(
    cx: &Context,
    image: &Image,
    partition: &Partition,
    offset: Offset,
    rack: &str,
) -> Option<BrokerId> {
    if rack.is_empty() || !cx.config().is_rack_aware {
        return None;
    }
    let is_in_rack = |id: BrokerId| {
        image.brokers().get(&id).is_some_and(|broker| {
            required!(PreferredNotInSync, !broker.is_fenced) && broker.rack.as_deref() == Some(rack)
        })
    };
    if is_in_rack(cx.me()) {
        return None;
    }
    partition.leader()?.isr()?.preferred_read_replica(offset, is_in_rack)
}
