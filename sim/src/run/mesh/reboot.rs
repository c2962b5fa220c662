//! A machine loses power just as a leader asks the controller to add its broker to an ISR, and is
//! back before the controller receives the request (KIP-903). What the previous incarnation had
//! fetched is lost by then, and only the broker epoch has changed in the metadata: the broker was
//! in neither the ISR nor the ELR, so the partition epoch still matches the request.
//!
//! ```text
//!   leader ── add broker with epoch 7 ──────┤ held ├──────────────────────► controller rejects
//!   broker  ✗ power    starts    registers in epoch 9     is unfenced ┘
//! ```

use super::{Alarm, Runner};
use crate::cluster::mesh::Proposal;
use crate::plan::Fault;
use crate::plan::SECOND;
use crate::random::Random as _;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::Leader;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::wire::api::alter_partition::PartitionData;

/// How many times a broker is restarted to reach that moment, and the time allowed for it.
const TRIES: u32 = 4;
const TRY_EVERY: u64 = 3 * SECOND;
/// The longest time for which the request is held: less than the leader's request timeout.
const HELD_MAX: u64 = 3 * SECOND;
/// How long to wait for the new incarnation to fetch, once it is unfenced.
const FETCHES_WITHIN: u64 = SECOND / 2;
/// How often to check whether the broker is back, and how much longer each check holds the
/// messages.
const POLL_INTERVAL: u64 = SECOND / 1_000;
const HOLD_FOR: u64 = 3 * POLL_INTERVAL;
/// How long the broker and the leader stay partitioned afterwards: a resent request needs a retry,
/// a few messages and a commit.
const PARTITION_AFTER: u64 = SECOND / 2;

/// The progress of the fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reboot {
    /// No leader has proposed a broker yet.
    Awaited { away: u64, down: u64, is_lost: bool, first: u32, tries: u32 },
    /// The request is held, and the broker's new incarnation is not up yet.
    Held { joiner: Joiner, until: u64, is_lost: bool },
}

/// The broker that is proposed for an ISR, and the nodes involved in the request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Joiner {
    leader: u32,
    controller: u32,
    broker: u32,
    /// The broker epoch in the request.
    epoch: i64,
    partition: PartitionId,
    /// Its log end offset, as known to its leader.
    end: Offset,
}

impl Runner {
    /// Plans a power loss of a broker as it joins an ISR, and restarts brokers so that one will
    /// join.
    pub(super) fn await_joiner(&mut self, away: u64, down: u64, is_lost: bool) {
        self.mesh.watch_proposals(true);
        self.reboot = Some(Reboot::Awaited {
            away,
            down,
            is_lost,
            first: self.rng.random_range(0..self.plan.nodes),
            tries: 0,
        });
        self.advance_reboot();
    }

    /// Makes another broker join, or holds the request for longer.
    pub(super) fn advance_reboot(&mut self) {
        match self.reboot {
            Some(Reboot::Awaited { away, down, is_lost, first, tries }) if tries < TRIES => {
                self.reboot =
                    Some(Reboot::Awaited { away, down, is_lost, first, tries: tries + 1 });
                self.restart_some_broker(first + tries, away);
                self.alarm(self.mesh.now() + away + TRY_EVERY, Alarm::Reboot);
            }
            Some(Reboot::Held { joiner, until, is_lost }) => {
                self.hold_proposal(joiner, until, is_lost)
            }
            Some(Reboot::Awaited { .. }) | None => {}
        }
    }

    /// Restarts a broker that is not on the active controller's node. It is a different one each
    /// time, because that node may lead the partitions that the broker joins.
    fn restart_some_broker(&mut self, number: u32, away: u64) {
        let controller = self.active_controller();
        let others: Vec<u32> =
            self.plan.brokers().filter(|node| Some(*node) != controller).collect();
        self.restart(others[number as usize % others.len()], away);
    }

    pub(super) fn active_controller(&self) -> Option<u32> {
        let led = |node: u32| Some((self.mesh.node(node).broker()?.view().quorum_led()?, node));
        self.plan.voters().filter_map(led).max().map(|(_, node)| node)
    }

    /// Checks whether a leader has proposed a broker that may lose power.
    pub(super) fn check_for_joiner(&mut self) {
        let Some(Reboot::Awaited { down, is_lost, .. }) = self.reboot else { return };
        if self.healed {
            self.reboot = None;
            return self.mesh.watch_proposals(false);
        }
        let proposals = self.mesh.proposals();
        let Some(joiner) = proposals.iter().find_map(|proposal| self.joiner_of(proposal)) else {
            return;
        };
        self.mesh.watch_proposals(false);
        self.mesh.log_event(
            joiner.leader,
            format!(
                "holding back the AlterPartition request that adds broker {} (broker epoch {}, \
                 log end offset {}) to an ISR",
                joiner.broker, joiner.epoch, joiner.end
            ),
        );
        self.hold_proposal(joiner, self.mesh.now() + HELD_MAX, is_lost);
        self.state(joiner.broker).down = down;
        self.mesh.crash(joiner.broker, true);
        self.state(joiner.broker)
            .ledger
            .count_effective(Fault::RebootInProposal { away: 0, down, is_lost }.name());
    }

    /// The proposed broker, if only its broker epoch will show that it has restarted. A member of
    /// the ISR or ELR is removed when it registers again, which bumps the partition epoch.
    fn joiner_of(&mut self, proposal: &Proposal) -> Option<Joiner> {
        let Proposal { leader, controller, ref request } = *proposal;
        let all = request
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|data| (topic.topic_id, data)));
        all.into_iter().find_map(|(topic, data)| {
            let id = PartitionId { topic, index: data.partition_index };
            let (broker, epoch) = self.joins(leader, id, data)?;
            let end = self.isr_of(leader, id)?.end_of(BrokerId(broker as i32))?;
            (broker != controller && self.may_lose(broker, id)).then_some(Joiner {
                leader,
                controller,
                broker,
                epoch,
                partition: id,
                end,
            })
        })
    }

    fn joins(&mut self, leader: u32, id: PartitionId, data: &PartitionData) -> Option<(u32, i64)> {
        let image = self.mesh.oracle().image();
        let decided = image.partition(id).filter(|p| {
            p.leader == Some(BrokerId(leader as i32)) && p.partition_epoch == data.partition_epoch
        })?;
        let is_outside =
            |broker: &BrokerId| !decided.isr.contains(broker) && !decided.elr.contains(broker);
        let is_present = |broker: &BrokerId, epoch| {
            image
                .brokers()
                .get(broker)
                .is_some_and(|known| known.epoch == epoch && !known.is_fenced)
        };
        let mut members = data.new_isr_with_epochs.iter();
        let joins = members.find(|member| {
            is_outside(&member.broker_id) && is_present(&member.broker_id, member.broker_epoch)
        })?;
        Some((joins.broker_id.0 as u32, joins.broker_epoch))
    }

    /// Whether a running broker would lose part of a replica in a power loss.
    fn may_lose(&self, broker: u32, id: PartitionId) -> bool {
        let node = self.mesh.node(broker);
        let folder = node.broker().and_then(|broker| {
            Some(broker.view().partitions().find(|partition| partition.id == id)?.folder())
        });
        folder.is_some_and(|folder| node.disks().iter().any(|disk| disk.has_unsynced(&folder)))
    }

    fn isr_of(&self, leader: u32, id: PartitionId) -> Option<&Isr> {
        let mut partitions = self.mesh.node(leader).broker()?.view().partitions();
        partitions.find(|partition| partition.id == id)?.leader().and_then(Leader::isr)
    }

    /// Holds the request a little longer, until the broker's new incarnation is up or the time
    /// limit is reached. Meanwhile the replica cannot catch up.
    fn hold_proposal(&mut self, joiner: Joiner, mut until: u64, is_lost: bool) {
        let Joiner { leader, controller, broker, .. } = joiner;
        let now = self.mesh.now();
        let is_back = self.has_new_incarnation(joiner);
        if is_back {
            until = until.min(now + FETCHES_WITHIN);
        }
        self.reboot = Some(Reboot::Held { joiner, until, is_lost });
        let is_over =
            self.healed || now > until || (is_back && (!is_lost || self.has_fetched_again(joiner)));
        // The new incarnation's fetch requests may reach the leader unless `is_lost` is set, but
        // the responses may not arrive.
        let apart_until = now + if is_over { PARTITION_AFTER } else { HOLD_FOR };
        self.mesh.cut_one_way(leader, broker, apart_until);
        if !is_lost {
            self.mesh.cut_one_way(broker, leader, apart_until);
        }
        if !is_over {
            self.mesh.stall_control(leader, controller, now + HOLD_FOR);
            return self.alarm(now + POLL_INTERVAL, Alarm::Reboot);
        }
        self.reboot = None;
        self.mesh.log_event(
            leader,
            format!("the AlterPartition request was {}", if is_lost { "lost" } else { "released" }),
        );
        if is_lost {
            self.mesh.break_control(leader, controller);
        }
    }

    /// Whether the broker has registered again and is unfenced.
    fn has_new_incarnation(&mut self, joiner: Joiner) -> bool {
        let registered = self.mesh.oracle().image().brokers().get(&BrokerId(joiner.broker as i32));
        registered.is_some_and(|known| known.epoch > joiner.epoch && !known.is_fenced)
    }

    /// Whether the leader knows that the replica's log is now shorter.
    fn has_fetched_again(&self, joiner: Joiner) -> bool {
        let end = self
            .isr_of(joiner.leader, joiner.partition)
            .and_then(|isr| isr.end_of(BrokerId(joiner.broker as i32)));
        end.is_none_or(|end| end < joiner.end)
    }
}
