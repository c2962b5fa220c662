//! A retriable error in a client's Produce, Fetch or ListOffsets needs a cause on that node, at
//! some moment since the request arrived.
//!
//! Clients retry these errors silently, so during a fault no other check would notice a wrong one.

use crate::check::Facts;
use crate::check::exchanges::Exchange;
use crate::check::rule::{Node, Rule};
use klamm_core::broker::{Input, View};
use klamm_log::partition::{Partition, Role};
use klamm_log::store::StoreFault;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, LogId, Offset, PartitionIndex, Uuid};
use klamm_protocol::{Request, Response};
use klamm_spec::reads::with_topics;
use std::cmp::Ordering;
use std::sync::Arc;

/// The history of one process. Times are in ns.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// The states of each replica, with the time at which each began.
    replicas: SortedMap<PartitionId, Vec<(u64, State)>>,
    /// The name of each of their topics, also after its deletion.
    names: SortedMap<Uuid, Arc<str>>,
    applied: Offset,
    last_metadata_change: u64,
    is_disk_unwritable: bool,
    last_storage_fault: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct State {
    /// The log and its incarnation, if the node has a replica.
    log: Option<(LogId, u32)>,
    /// `None` unless the log is open.
    epoch: Option<LeaderEpoch>,
    is_leader: bool,
    is_unreadable: bool,
    is_below_min_isr: bool,
    /// The leader does not know its high watermark (KIP-207), or what the bucket holds.
    lacks_offsets: bool,
    are_appends_paused: bool,
}

impl State {
    fn of(view: View<'_>, partition: &Partition) -> Self {
        let leader = partition.leader();
        let is_below_min = |size: usize| {
            size < partition.config.min_insync_replicas as usize
                && view
                    .image()
                    .partition(partition.id)
                    .is_some_and(|state| size < state.replicas.len())
        };
        Self {
            log: Some((partition.log, partition.incarnation)),
            epoch: leader.map(|it| it.epoch).or(partition.follower().map(|it| it.epoch)),
            is_leader: leader.is_some(),
            is_unreadable: matches!(partition.role, Role::Offline { .. })
                || partition.corruption.is_some(),
            is_below_min_isr: leader
                .and_then(|it| it.isr())
                .is_some_and(|isr| is_below_min(isr.confirmed().len())),
            lacks_offsets: leader.is_some_and(|it| {
                it.high_watermark() < it.epoch_start || view.lacks_manifest(partition.id)
            }),
            are_appends_paused: view.are_appends_paused(partition),
        }
    }
}

/// One partition of a response.
struct Refusal<'a> {
    topic: (&'a str, Uuid),
    index: PartitionIndex,
    code: ErrorCode,
    has_message: bool,
}

impl Rule for Refusals {
    fn on_input(&mut self, facts: &Facts, _: u32, input: &Input) {
        // `Gone` reports that the log has changed, and is no fault of the disk.
        let is_disk_fault = matches!(
            input,
            Input::Stored { outcome: Err(fault), .. } if *fault != StoreFault::Gone
        );
        if is_disk_fault || matches!(input, Input::Remote { outcome: Err(_), .. }) {
            self.last_storage_fault = facts.now;
        }
    }

    fn after_event(&mut self, node: Node<'_>) -> Verdict {
        // Only a run with a plan has exchanges.
        if node.facts.run.is_some() {
            self.on_view(node.facts.now, node.view);
        }
        Ok(())
    }

    /// The specification checks the errors of the other APIs.
    fn on_response(&mut self, node: Node<'_>, exchange: &Exchange, response: &Response) -> Verdict {
        let mut check = |topic, index, code: ErrorCode, has_message| {
            if code.is_retriable() {
                let refusal = Refusal { topic, index, code, has_message };
                self.check(node.facts.now, node.view, exchange, &refusal)?;
            }
            Verdict::Ok(())
        };
        if let Response::Produce(produce) = response {
            for (topic, it) in with_topics(&produce.responses, |it| &it.partition_responses) {
                let has_message = it.error_message.is_some();
                check((&topic.name, topic.topic_id), it.index, it.error_code, has_message)?;
            }
        } else if let Response::Fetch(fetch) = response {
            for (topic, it) in with_topics(&fetch.responses, |it| &it.partitions) {
                check((&topic.topic, topic.topic_id), it.partition_index, it.error_code, false)?;
            }
        } else if let Response::ListOffsets(list) = response
            && matches!(&exchange.request, Request::ListOffsets(it) if it.replica_id.0 < 0)
        {
            for (topic, it) in with_topics(&list.topics, |it| &it.partitions) {
                check((&topic.name, Uuid::ZERO), it.partition_index, it.error_code, false)?;
            }
        }
        Ok(())
    }
}

impl Refusals {
    fn on_view(&mut self, now: u64, view: View<'_>) {
        if std::mem::replace(&mut self.applied, view.applied()) != self.applied {
            self.last_metadata_change = now;
            let removed = self.replicas.iter_mut().filter(|(id, _)| view.partition(**id).is_none());
            for (_, states) in removed {
                record(states, now, State::default());
            }
        }
        if std::mem::replace(&mut self.is_disk_unwritable, view.has_unwritable_dir())
            || self.is_disk_unwritable
        {
            self.last_storage_fault = now;
        }
        for partition in view.touched().filter(|partition| partition.id != View::METADATA) {
            self.observe(now, view, partition);
        }
    }

    fn observe(&mut self, now: u64, view: View<'_>, partition: &Partition) {
        self.names.entry(partition.id.topic).or_insert_with(|| Arc::clone(&partition.topic));
        record(
            self.replicas.entry(partition.id).or_insert_with(|| vec![(0, State::default())]),
            now,
            State::of(view, partition),
        );
    }

    fn check(
        &mut self,
        now: u64,
        view: View<'_>,
        exchange: &Exchange,
        refusal: &Refusal<'_>,
    ) -> Verdict {
        self.on_view(now, view);
        let Refusal { topic: (name, id), index, code, .. } = *refusal;
        let topic =
            if id == Uuid::ZERO { view.image().topic(name) } else { view.image().topic_by_id(id) };
        let topic = topic.filter(|it| it.partitions.contains_key(&index));
        // What a leader learns from the bucket does not mark its replica as touched.
        if let Some(partition) =
            topic.and_then(|topic| view.partition(PartitionId { topic: topic.id, index }))
        {
            self.observe(now, view, partition);
        }
        let is_unknown =
            matches!(code, ErrorCode::UNKNOWN_TOPIC_ID | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        let states = topic.map(|topic| {
            let ids =
                self.deleted_since(name, index, exchange.arrived).filter(|id| id.topic != topic.id);
            ids.chain([PartitionId { topic: topic.id, index }])
                .flat_map(|id| self.states_since(id, exchange.arrived))
                .collect::<Vec<_>>()
        });
        let has_cause = match &states {
            Some(states) if !is_unknown => self.has_cause(exchange, refusal, states),
            None if is_unknown => true,
            // It may have been created or deleted meanwhile.
            Some(_) | None => self.last_metadata_change >= exchange.arrived,
        };
        let node = exchange.node;
        let api = exchange.request.api();
        let name = topic.map_or(name, |it| &it.name);
        if has_cause {
            Ok(())
        } else {
            Err(format!(
                "node {node} refused a {api:?} with {code:?} without a cause [{name}-{index}: \
                 {states:?}]"
            ))
        }
    }

    /// A request that names its topic may have been handled by the replica of a topic that was
    /// deleted while its response waited.
    fn deleted_since(
        &self,
        name: &str,
        index: PartitionIndex,
        since: u64,
    ) -> impl Iterator<Item = PartitionId> {
        let ids = self
            .names
            .iter()
            .filter(move |(_, it)| ***it == *name)
            .map(move |(topic, _)| PartitionId { topic: *topic, index });
        ids.filter(move |id| {
            self.replicas
                .get(id)
                .and_then(|states| states.last())
                .is_some_and(|(began, _)| *began >= since)
        })
    }

    fn states_since(&self, id: PartitionId, since: u64) -> Vec<State> {
        let Some(states) = self.replicas.get(&id) else { return vec![State::default()] };
        let first = states.partition_point(|(began, _)| *began < since).saturating_sub(1);
        states[first..].iter().map(|(_, state)| *state).collect()
    }

    fn has_cause(&self, exchange: &Exchange, refusal: &Refusal<'_>, states: &[State]) -> bool {
        let any = |holds: &dyn Fn(&State) -> bool| states.iter().any(holds);
        let requested = requested_epochs(&exchange.request, refusal);
        // An incremental fetch need not repeat its epoch.
        let has_epoch = |order| {
            requested.is_empty()
                || requested.iter().any(|epoch| {
                    epoch.0 >= 0 && any(&|it| it.epoch.map(|own| epoch.cmp(&own)) == Some(order))
                })
        };
        match (refusal.code, &exchange.request) {
            (ErrorCode::NOT_LEADER_OR_FOLLOWER, Request::Produce(_))
                if any(&|it| it.are_appends_paused) =>
            {
                true
            }
            (ErrorCode::NOT_LEADER_OR_FOLLOWER, _) => {
                any(&|it| !it.is_leader || (it.log, it.epoch) != (states[0].log, states[0].epoch))
            }
            (ErrorCode::FENCED_LEADER_EPOCH, Request::Fetch(_) | Request::ListOffsets(_)) => {
                has_epoch(Ordering::Less)
            }
            (ErrorCode::UNKNOWN_LEADER_EPOCH, Request::Fetch(_) | Request::ListOffsets(_)) => {
                has_epoch(Ordering::Greater)
            }
            (ErrorCode::KAFKA_STORAGE_ERROR, _) => {
                self.last_storage_fault >= exchange.arrived || any(&|it| it.is_unreadable)
            }
            // A message names a cause that depends on the producer: its sequence, its transaction
            // or a limit.
            (ErrorCode::NOT_ENOUGH_REPLICAS, Request::Produce(produce)) => {
                refusal.has_message || (produce.acks == -1 && any(&|it| it.is_below_min_isr))
            }
            (
                ErrorCode::OFFSET_NOT_AVAILABLE | ErrorCode::LEADER_NOT_AVAILABLE,
                Request::ListOffsets(_),
            ) => any(&|it| it.lacks_offsets),
            // These depend on the batch or on elapsed time, which this check does not see.
            (
                ErrorCode::CORRUPT_MESSAGE | ErrorCode::CONCURRENT_TRANSACTIONS,
                Request::Produce(_),
            )
            | (ErrorCode::REPLICA_NOT_AVAILABLE, Request::Fetch(_))
            | (ErrorCode::REQUEST_TIMED_OUT, Request::Produce(_) | Request::ListOffsets(_)) => true,
            _ => false,
        }
    }
}

fn record(states: &mut Vec<(u64, State)>, now: u64, state: State) {
    if states.last().is_none_or(|(_, last)| *last != state) {
        states.push((now, state));
    }
}

/// The `current_leader_epoch` of each entry for this partition.
fn requested_epochs(
    request: &Request,
    &Refusal { topic: (name, id), index, .. }: &Refusal<'_>,
) -> Vec<LeaderEpoch> {
    if let Request::Fetch(fetch) = request {
        let topics = fetch
            .topics
            .iter()
            .filter(|it| if name.is_empty() { it.topic_id == id } else { it.topic == name });
        topics
            .flat_map(|it| &it.partitions)
            .filter(|it| it.partition == index)
            .map(|it| it.current_leader_epoch)
            .collect()
    } else if let Request::ListOffsets(list) = request {
        let topics = list.topics.iter().filter(|it| it.name == name);
        topics
            .flat_map(|it| &it.partitions)
            .filter(|it| it.partition_index == index)
            .map(|it| it.current_leader_epoch)
            .collect()
    } else {
        Vec::new()
    }
}
