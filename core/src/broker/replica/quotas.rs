//! Replication quotas (KIP-73): the rate at which this broker serves or fetches throttled replicas
//! that are out of sync, and copies logs between directories (KIP-113).
//!
//! Topic configs say which replicas are throttled; broker configs give the rates. Source: Kafka's
//! `ReplicationQuotaManager`.

use crate::broker::context::Context;
use klamm_config::keys;
use klamm_config::topic::Throttled;
use klamm_log::partition::Partition;
use klamm_log::partition::leader::Leader;
use klamm_metadata::controller::Image;
use klamm_protocol::id::BrokerId;
use klamm_protocol::probe;
use klamm_protocol::time::Instant;
use std::time::Duration;

/// The rate when none is configured.
const UNLIMITED: u64 = i64::MAX as u64;
/// How far traffic may run ahead of the rate.
const BURST: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(super) struct Quota {
    /// Bytes per second.
    rate: u64,
    /// When the rate will have paid for all bytes charged so far.
    paid_off: Instant,
}

impl Default for Quota {
    fn default() -> Self {
        Self { rate: UNLIMITED, paid_off: Instant(0) }
    }
}

impl Quota {
    pub(super) fn set(&mut self, rate: u64) {
        if rate != self.rate {
            *self = Self { rate, paid_off: Instant(0) };
        }
    }

    pub(super) fn is_exceeded(&self, now: Instant) -> bool {
        self.paid_off > now.after(BURST)
    }

    pub(super) fn charge(&mut self, now: Instant, bytes: u64) {
        if self.rate < UNLIMITED {
            let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(self.rate.max(1));
            self.paid_off = self
                .paid_off
                .max(now)
                .after(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX / 4)));
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Quotas {
    leader: Quota,
    follower: Quota,
    moves: Quota,
}

impl Quotas {
    /// Reads the rates from the broker configs.
    pub(crate) fn configure(&mut self, cx: &Context, image: &Image) {
        let [leader, follower, moves] = configured_rates(cx, image);
        self.leader.set(leader);
        self.follower.set(follower);
        self.moves.set(moves);
    }

    pub(crate) fn are_current(&self, cx: &Context, image: &Image) -> bool {
        [self.leader.rate, self.follower.rate, self.moves.rate] == configured_rates(cx, image)
    }

    /// Whether this leader must withhold records from `follower` for now.
    pub(crate) fn should_leader_throttle(
        &self,
        cx: &Context,
        partition: &Partition,
        follower: BrokerId,
    ) -> bool {
        self.leader.is_exceeded(cx.now()) && is_leader_throttled(cx, partition, follower)
    }

    pub(super) fn charge_leader(
        &mut self,
        cx: &Context,
        partition: &Partition,
        follower: BrokerId,
        bytes: u64,
    ) {
        if is_leader_throttled(cx, partition, follower) {
            probe!("a leader counts what it serves to a throttled follower");
            self.leader.charge(cx.now(), bytes);
        }
    }

    pub(crate) fn is_follower_quota_exceeded(&self, cx: &Context) -> bool {
        self.follower.is_exceeded(cx.now())
    }

    pub(super) fn charge_follower(
        &mut self,
        cx: &Context,
        image: &Image,
        partition: &Partition,
        bytes: u64,
    ) {
        if is_follower_throttled(cx, image, partition) {
            self.follower.charge(cx.now(), bytes);
        }
    }

    pub(super) fn is_move_quota_exceeded(&self, cx: &Context) -> bool {
        self.moves.is_exceeded(cx.now())
    }

    pub(super) fn charge_move(&mut self, cx: &Context, bytes: u64) {
        self.moves.charge(cx.now(), bytes);
    }
}

/// The rates for leaders, for followers and for moves between directories.
fn configured_rates(cx: &Context, image: &Image) -> [u64; 3] {
    [
        keys::LEADER_REPLICATION_THROTTLED_RATE,
        keys::FOLLOWER_REPLICATION_THROTTLED_RATE,
        keys::REPLICA_ALTER_LOG_DIRS_IO_MAX_BYTES_PER_SECOND,
    ]
    .map(|key| cx.property(image, key).unsigned_abs())
}

/// Whether the follower quota applies to this replica.
pub(crate) fn is_follower_throttled(cx: &Context, image: &Image, partition: &Partition) -> bool {
    partition.config.throttled_followers != Throttled::None
        && partition.config.throttled_followers.has(partition.id.index, cx.me())
        && image.partition(partition.id).is_some_and(|state| !state.isr.contains(&cx.me()))
}

/// Whether the leader quota applies to what `follower` fetches. A member of the ISR is never
/// throttled.
fn is_leader_throttled(cx: &Context, partition: &Partition, follower: BrokerId) -> bool {
    partition.config.throttled_leaders != Throttled::None
        && partition.config.throttled_leaders.has(partition.id.index, cx.me())
        && partition
            .leader()
            .and_then(Leader::isr)
            .is_some_and(|isr| !isr.confirmed().contains(&follower))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_allows_a_burst_of_one_second_and_then_keeps_to_its_rate() {
        let mut quota = Quota::default();
        quota.charge(Instant(0), u64::MAX);
        assert!(!quota.is_exceeded(Instant(0)), "no rate is set");
        quota.set(1000);
        quota.charge(Instant(0), 1000);
        assert!(!quota.is_exceeded(Instant(0)));
        quota.charge(Instant(0), 4000);
        assert!(quota.is_exceeded(Instant(0)));
        let after = |ms| Instant(0).after(Duration::from_millis(ms));
        assert!(
            quota.is_exceeded(after(3900)) && !quota.is_exceeded(after(4000)),
            "5000 bytes take five seconds, less the burst"
        );
        quota.set(1_000_000);
        assert!(!quota.is_exceeded(Instant(0)), "a new rate clears the debt");
    }
}
