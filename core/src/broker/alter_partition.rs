//! `AlterPartitionManager`: sends the ISR changes that local leaders propose to the controller, one
//! request at a time (KIP-497), and periodically has the leaders look for lagging followers.

use super::config::period;
use super::context::{CallOutcome, Calls, Context, Deadline, TimerKind, Timers};
use super::io::Lane;
use super::replica::{IsrResult, ReplicaManager};
use klamm_log::partition::leader::Leader;
use klamm_metadata::controller::Image;
use klamm_protocol::Response;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::guard;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, CallId, Uuid};
use klamm_protocol::wire::api::alter_partition::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use std::time::Duration;

const RETRY: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Retry,
    ShrinkIsrs,
}

impl TimerKind for Timer {
    fn reason(self) -> &'static str {
        match self {
            Self::Retry => "ISR change retry",
            Self::ShrinkIsrs => "check for lagging followers",
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct AlterPartitionManager {
    queued: SortedSet<PartitionId>,
    /// Each with the partition epoch of its proposal.
    in_flight: SortedMap<PartitionId, i32>,
    /// Proposals that were sent before with an unknown outcome. The earlier copy may still be
    /// accepted.
    repeated: SortedSet<PartitionId>,
    calls: Calls<()>,
    timers: Timers<Timer>,
}

impl AlterPartitionManager {
    pub(crate) fn start(&mut self, cx: &Context) {
        self.timers.set(cx, period(cx.config().replica_lag_max_ms) / 2, Timer::ShrinkIsrs);
    }

    pub(crate) fn on_proposed(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        id: PartitionId,
        is_repeat: bool,
    ) {
        if is_repeat {
            self.repeated.insert(id);
        }
        self.queued.insert(id);
        self.send(cx, replicas);
    }

    /// Sends the queued proposals, unless a request is in flight or the broker is not registered.
    pub(crate) fn send(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        let Some(broker_epoch) = cx.status().broker_epoch().filter(|_| self.calls.is_empty())
        else {
            return;
        };
        let mut topics: SortedMap<Uuid, Vec<PartitionData>> = SortedMap::new();
        for id in std::mem::take(&mut self.queued) {
            if let Some(proposal) =
                replicas.leader(id).and_then(|leader| proposal(cx, id, leader, broker_epoch))
            {
                self.in_flight.insert(id, proposal.partition_epoch);
                topics.entry(id.topic).or_default().push(proposal);
            }
        }
        if topics.is_empty() {
            return;
        }
        let topics = topics
            .into_iter()
            .map(|(topic_id, partitions)| TopicData { topic_id, partitions })
            .collect();
        if !self.calls.send_to_controller(
            cx,
            Lane::Control,
            AlterPartitionRequest { broker_id: cx.me(), broker_epoch, topics },
            (),
        ) {
            self.retry_later(cx);
        }
    }

    fn retry_later(&mut self, cx: &Context) {
        self.repeated.extend(self.in_flight.keys());
        self.queued.extend(std::mem::take(&mut self.in_flight).into_keys());
        self.timers.set(cx, RETRY, Timer::Retry);
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(crate) fn on_response(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        call: CallId,
        outcome: CallOutcome,
    ) {
        self.calls.take(call);
        let response = match outcome {
            Ok(Response::AlterPartition(response)) if response.error_code == ErrorCode::NONE => {
                response
            }
            // The outcome is unknown, so the leaders keep counting both ISRs.
            Ok(_) | Err(_) => return self.retry_later(cx),
        };
        let sent = std::mem::take(&mut self.in_flight);
        for topic in response.topics {
            for result in topic.partitions {
                let id = PartitionId { topic: topic.topic_id, index: result.partition_index };
                let Some(epoch) = sent.get(&id).copied() else { continue };
                if result.error_code == ErrorCode::NONE && result.partition_epoch == epoch {
                    self.repeated.remove(&id);
                    replicas.on_isr_unchanged(cx, id, &result);
                } else if replicas.leader(id).is_some()
                    && replicas.on_isr_result(cx, image, id, &result, self.repeated.remove(&id))
                        == IsrResult::SendAgain
                {
                    self.in_flight.insert(id, epoch);
                }
            }
        }
        // Retries are delayed: a controller in this process would respond at once, over and over.
        if self.in_flight.is_empty() { self.send(cx, replicas) } else { self.retry_later(cx) }
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    pub(crate) fn on_timer(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
    ) {
        match self.timers.pop_expired(cx) {
            Some(Timer::Retry) => self.send(cx, replicas),
            Some(Timer::ShrinkIsrs) => {
                guard!(LaggardsStay, self.start(cx));
                replicas.shrink_isrs(cx, image);
            }
            None => {}
        }
    }

    pub(crate) fn check_timers(&self) {
        self.timers.check_periodic(Timer::ShrinkIsrs);
    }
}

fn proposal(
    cx: &Context,
    id: PartitionId,
    leader: &Leader,
    broker_epoch: i64,
) -> Option<PartitionData> {
    let isr = leader.isr()?;
    let member = |id: &BrokerId| BrokerState {
        broker_id: *id,
        broker_epoch: if *id == cx.me() { broker_epoch } else { isr.proposed_epoch(*id) },
    };
    Some(PartitionData {
        partition_index: id.index,
        leader_epoch: leader.epoch,
        new_isr_with_epochs: isr.proposed()?.iter().map(member).collect(),
        partition_epoch: isr.partition_epoch(),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests;
