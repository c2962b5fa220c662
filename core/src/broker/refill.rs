//! Replaces a replica that the controller has marked as lost with an empty log, which then replicates from the leader.
//!
//! A corrupt log may be the best copy left, so it is deleted only once another broker has shown that its own log is open. For a log that was in use, a
//! fetch has shown that (`assign.rs`). For one that could not be opened, the leader must first answer ListOffsets.

use super::calls::{Asker, CONTROL_TIMEOUT};
use super::io::{Lane, Level, Unreachable};
use super::range::EARLIEST;
use super::{Broker, Timer, ms};
use crate::id::{BrokerId, LeaderEpoch, Offset};
use crate::partition::{Loss, Partition, PartitionId, Role, Shape};
use crate::probe;
use crate::wire::Response;
use std::time::Duration;

/// The delay before a leader that did not answer, or whose log is offline, is asked again.
const RETRY: Duration = Duration::from_millis(500);

impl Broker {
    /// Takes the next step for a lost replica.
    pub(super) fn refill(&mut self, id: PartitionId) {
        let Some((leader, epoch)) = self.refill_source(id) else { return };
        let partition = &self.partitions[&id];
        if self.has_no_log(partition) {
            probe!("a replica whose log is gone gets a new one");
            let Partition { topic, config, .. } = self.partitions.remove(&id).expect("it has a source");
            self.make_partition(&topic, id, &config);
            return self.forget_voids();
        }
        if partition.damage.is_some() {
            return self.delete_corrupt_log(id, leader);
        }
        let asker = Asker::RefillSource(id, epoch);
        if self.calls.is_open(asker) {
            return;
        }
        let Some(peer) = self.replica_peer(leader, Lane::Replica) else {
            self.timer(RETRY, Timer::Refill(id));
            return;
        };
        let request = self.ends_wanted(&[(id, epoch)], EARLIEST);
        self.call(peer, request.into(), asker, ms(self.config.broker.replica_fetch_wait_max_ms.into()) + CONTROL_TIMEOUT);
    }

    /// Handles the response of the leader of `epoch`.
    pub(super) fn refill_source_answered(&mut self, id: PartitionId, epoch: LeaderEpoch, outcome: Result<Response, Unreachable>) {
        let Some((leader, _)) = self.refill_source(id).filter(|(_, current)| *current == epoch) else { return };
        if self.told(outcome).contains_key(&id) {
            self.delete_corrupt_log(id, leader);
        } else {
            probe!("a corrupt log is kept because its leader does not serve the partition");
            self.timer(RETRY, Timer::Refill(id));
        }
    }

    /// The leader to replicate from, if the replica is lost and there is one.
    fn refill_source(&self, id: PartitionId) -> Option<(BrokerId, LeaderEpoch)> {
        let me = self.config.broker.id;
        let is_lost = matches!(self.partitions.get(&id)?.role, Role::Offline { loss: Loss::Given, .. });
        // A leader that was elected uncleanly may have no log at all.
        let decided = self.decided(id).filter(|decided| is_lost && !decided.isr.contains(&me) && !decided.is_recovering)?;
        decided.leader.filter(|leader| *leader != me).map(|leader| (leader, decided.leader_epoch))
    }

    fn delete_corrupt_log(&mut self, id: PartitionId, leader: BrokerId) {
        probe!("a damaged log is filled anew from another replica");
        let partition = self.partitions.get_mut(&id).expect("it has a source");
        partition.role = Role::Opening;
        partition.life += 1;
        partition.high = Offset::ZERO;
        let text = format!("{}: deleting the corrupt local replica; re-replicating from broker {leader}", partition.folder());
        self.note(Level::Warn, text);
        self.shape(id, Shape::Restart { at: Offset::ZERO });
    }
}
