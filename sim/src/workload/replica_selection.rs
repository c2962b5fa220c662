//! Replica selection for a reader with a rack (KIP-392), as in Kafka's consumer. The reader looks
//! up the leader, fetches from it and moves to the preferred read replica. It returns to the leader
//! after a failure or a timeout.
//!
//! Each fetch carries the newest known leader epoch (KIP-320), so the reader never trusts a deposed
//! leader.

use super::topic_partition_of;
use klamm_checker::history::Key;
use klamm_explore::show;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::metadata::MetadataResponse;
use std::time::Duration;

/// How long a preferred read replica is used: Kafka's `metadata.max.age.ms`, scaled to a short run.
const LEASE: Duration = Duration::from_secs(4);

/// The racks of a reader and of the brokers.
#[derive(Clone, Debug)]
pub struct Racks {
    /// The reader's `client.rack`.
    pub own: String,
    /// The id and rack of the broker at each of the reader's addresses.
    pub brokers: Vec<(BrokerId, String)>,
}

/// The replica that a reader with a rack fetches from.
#[derive(Debug)]
pub struct ReplicaSelection {
    racks: Racks,
    key: Key,
    /// `None` if the leader must be looked up.
    leader: Option<BrokerId>,
    /// The newest known leader epoch.
    epoch: LeaderEpoch,
    /// The preferred read replica and its expiry time.
    replica: Option<(BrokerId, Instant)>,
}

impl ReplicaSelection {
    /// Creates the state for a reader of `key`, with no known leader.
    #[must_use]
    pub fn new(racks: Racks, key: Key) -> Self {
        Self { racks, key, leader: None, epoch: LeaderEpoch(-1), replica: None }
    }

    /// The reader's `client.rack`.
    #[must_use]
    pub fn rack(&self) -> &str {
        &self.racks.own
    }

    /// The leader epoch to send in a fetch.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Whether the leader must be looked up first.
    #[must_use]
    pub fn needs_leader(&self) -> bool {
        self.leader.is_none()
    }

    /// Whether it reads from a follower.
    #[must_use]
    pub(crate) fn is_at_replica(&self) -> bool {
        self.replica.is_some()
    }

    /// Updates the leader from a metadata response, unless that is stale.
    pub fn on_metadata(&mut self, response: &MetadataResponse) {
        let Some((leader, epoch)) = leader_in(response, self.key) else { return };
        if epoch >= self.epoch && self.address_of(leader).is_some() {
            self.leader = Some(leader);
            self.epoch = epoch;
        }
    }

    /// Switches to a preferred read replica.
    ///
    /// # Errors
    /// The replica is invalid, or a follower returned it.
    pub(crate) fn on_preferred_replica(
        &mut self,
        now: Instant,
        replica: BrokerId,
    ) -> Result<(), String> {
        if let Some((at, _)) = self.replica {
            return Err(format!("follower {at} returned a preferred read replica ({replica})"));
        }
        let rack = self.racks.brokers.iter().find(|(id, _)| *id == replica).map(|(_, rack)| rack);
        if rack != Some(&self.racks.own) || self.leader == Some(replica) {
            return Err(format!(
                "invalid preferred read replica {replica} for a client in rack {} [replica's rack \
                 {}, leader {}]",
                self.racks.own,
                show::or_none(rack),
                show::or_none(self.leader)
            ));
        }
        self.replica = Some((replica, now.after(LEASE)));
        Ok(())
    }

    /// Drops the preferred read replica if it has expired, and returns whether it did.
    pub(crate) fn expire_lease(&mut self, now: Instant) -> bool {
        self.replica.take_if(|(_, until)| *until <= now).is_some()
    }

    /// Handles a failed fetch: falls back from a follower to the leader, or forgets the leader.
    pub fn on_failure(&mut self) {
        if self.replica.take().is_none() {
            self.leader = None;
        }
    }

    /// The index of the address to fetch from, or `None` if the leader is unknown.
    #[must_use]
    pub fn address(&self) -> Option<usize> {
        self.address_of(self.replica.map(|(replica, _)| replica).or(self.leader)?)
    }

    fn address_of(&self, broker: BrokerId) -> Option<usize> {
        self.racks.brokers.iter().position(|(id, _)| *id == broker)
    }
}

/// The leader and leader epoch of `key` in a metadata response.
pub(super) fn leader_in(response: &MetadataResponse, key: Key) -> Option<(BrokerId, LeaderEpoch)> {
    let (name, index) = topic_partition_of(key);
    let topic = response.topics.iter().find(|topic| topic.name.as_ref() == Some(&name))?;
    let partition =
        topic.partitions.iter().find(|partition| partition.partition_index.0 == index)?;
    (partition.error_code == ErrorCode::NONE)
        .then_some((partition.leader_id, partition.leader_epoch))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use klamm_protocol::wire::api::metadata::{MetadataResponsePartition, MetadataResponseTopic};

    fn selection() -> ReplicaSelection {
        let brokers =
            [(1, "r1"), (2, "r0"), (3, "r1")].map(|(id, rack)| (BrokerId(id), rack.to_owned()));
        ReplicaSelection::new(Racks { own: "r1".to_owned(), brokers: brokers.to_vec() }, Key(0))
    }

    pub(crate) fn led_by(leader: i32, epoch: i32) -> MetadataResponse {
        let partition = MetadataResponsePartition {
            leader_id: BrokerId(leader),
            leader_epoch: LeaderEpoch(epoch),
            ..Default::default()
        };
        let topic = MetadataResponseTopic {
            name: Some("t0".to_owned()),
            partitions: vec![partition],
            ..Default::default()
        };
        MetadataResponse { topics: vec![topic], ..Default::default() }
    }

    #[test]
    fn a_reader_moves_to_the_preferred_replica_and_falls_back_to_the_leader() {
        let mut selection = selection();
        assert_eq!((selection.needs_leader(), selection.address()), (true, None));
        selection.on_metadata(&led_by(2, 5));
        assert_eq!((selection.address(), selection.epoch()), (Some(1), LeaderEpoch(5)));
        let now = Instant::default();
        selection.on_preferred_replica(now, BrokerId(3)).unwrap();
        assert_eq!((selection.address(), selection.is_at_replica()), (Some(2), true));
        assert!(!selection.expire_lease(now));
        assert!(selection.expire_lease(now.after(LEASE)));
        assert_eq!(selection.address(), Some(1));
        selection.on_preferred_replica(now, BrokerId(1)).unwrap();
        selection.on_failure();
        assert_eq!(
            (selection.address(), selection.needs_leader()),
            (Some(1), false),
            "it falls back to the leader first"
        );
        selection.on_failure();
        assert!(selection.needs_leader());
    }

    #[test]
    fn stale_metadata_is_ignored() {
        let mut selection = selection();
        selection.on_metadata(&led_by(2, 5));
        selection.on_failure();
        selection.on_metadata(&led_by(1, 4));
        assert!(selection.needs_leader());
        selection.on_metadata(&led_by(-1, 6));
        assert!(selection.needs_leader());
        selection.on_metadata(&led_by(3, 6));
        assert_eq!((selection.address(), selection.epoch()), (Some(2), LeaderEpoch(6)));
    }

    #[test]
    fn a_preferred_replica_in_another_rack_or_from_a_follower_is_invalid() {
        let mut selection = selection();
        selection.on_metadata(&led_by(1, 5));
        selection.on_preferred_replica(Instant::default(), BrokerId(2)).unwrap_err();
        selection.on_preferred_replica(Instant::default(), BrokerId(1)).unwrap_err();
        selection.on_preferred_replica(Instant::default(), BrokerId(9)).unwrap_err();
        selection.on_preferred_replica(Instant::default(), BrokerId(3)).unwrap();
        selection.on_preferred_replica(Instant::default(), BrokerId(1)).unwrap_err();
    }
}
