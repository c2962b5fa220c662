//! Checks the group and transaction coordinators against their logs, whenever they make a promise.
//!
//! This file passes on what the oracle sees. The rules are in [`replay`], [`transactions`],
//! [`fencing`] and [`abandoned`].

mod abandoned;
mod fencing;
mod replay;
mod requests;
#[cfg(test)]
mod tests;
mod transactions;

use crate::check::Facts;
use crate::check::rule::{Node, ReplicaChange, Rule};
use crate::plan::Plan;
use crate::workload::group_deletions::GroupDeletions;
use abandoned::Abandoned;
use fencing::{Fencing, Received};
use klamm_core::broker::{Effect, Input};
use klamm_log::partition::Partition;
use klamm_log::store::StoreOp;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::{SharedSort as _, SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, LogId, Offset, PartitionIndex, ProducerId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::name::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::transaction;
use klamm_spec::reads::records_of;
use replay::Replay;
use requests::Operation;
use transactions::Transactions;
pub(super) use transactions::{State, Status};

/// The default of `transactional.id.expiration.ms`.
const EXPIRATION_MS: u64 = 604_800_000;

#[derive(Debug, Default)]
pub(crate) struct Coordinators {
    replays: SortedMap<PartitionId, Replay>,
    transactions: Transactions,
    abandoned: Abandoned,
    processes: SortedMap<u32, Process>,
    /// Partitions that may have lost committed records.
    unclean: SortedSet<PartitionId>,
    /// Whether one of `__transaction_state` is among them.
    has_lost_transactions: bool,
    /// By its producer and start timestamp, when each transaction began on the run's clock, in ms.
    begun: SortedMap<(ProducerId, Timestamp), i64>,
    /// The sum of the plan's backward clock jumps.
    setback_ms: i64,
    expiration_ms: i64,
    deletions: GroupDeletions,
}

/// What is known of a node since it started.
#[derive(Debug, Default)]
struct Process {
    fencing: Fencing,
    /// The coordinators' partitions that have changed or are loading, and so have to be compared.
    changed: SortedSet<PartitionId>,
    /// The leader epoch and log end offset at which each was last compared, since it was loaded.
    compared: SortedMap<PartitionId, (LeaderEpoch, Offset)>,
    /// The `Complete` records that it has appended in this event.
    completed: Vec<(PartitionId, Offset, String)>,
    /// All batches that it has appended in this event, in order.
    appended: Vec<(LogId, Offset)>,
    /// The coordinators' and the transactional batches that it has committed in this event.
    committed: Vec<(PartitionId, LogId, Batch)>,
}

fn is_coordinated(partition: &Partition) -> bool {
    matches!(&*partition.topic, OFFSETS_TOPIC | TRANSACTIONS_TOPIC)
}

/// The offset, the transactional id and the state of each record in a batch of
/// `__transaction_state`.
pub(super) fn states_of(batch: &Batch) -> impl Iterator<Item = (Offset, String, State)> {
    records_of(batch).into_iter().filter_map(|record| {
        let (id, value) = transaction::decode(&record.payload).ok()?;
        Some((record.offset, id, State::of(value)))
    })
}

fn now_ms(facts: &Facts) -> i64 {
    (facts.now / 1_000_000).cast_signed()
}

/// The newest epoch of a partition, if a node leads in it and none in an earlier one.
fn undisputed_epoch(facts: &Facts, id: PartitionId) -> Option<LeaderEpoch> {
    let running = facts.nodes.values().map(|it| &it.process).filter(|it| !it.has_exited);
    let oldest = running.filter_map(|it| Some(it.led.get(&id)?.epoch)).min()?;
    (facts.image.partition(id)?.leader_epoch == oldest).then_some(oldest)
}

/// The offset at which the committed records end, if the node has them all. A deposed leader may
/// not.
fn committed_on(node: Node<'_>, id: PartitionId) -> Option<Offset> {
    let log = node.facts.committed_logs.get(&id).filter(|_| !node.facts.may_lose(id))?;
    log.check_present_on(node.replica(id)?).is_ok().then_some(log.high)
}

impl Rule for Coordinators {
    fn on_start(&mut self, node: u32) {
        self.processes.remove(&node);
    }

    fn on_input(&mut self, facts: &Facts, node: u32, input: &Input) {
        if let Input::Closed { conn } = input {
            self.process(node).fencing.on_closed(*conn);
        } else if let Input::Request { conn, header, body, .. } = input
            && let Some(operation) = Operation::of(header.version, body)
        {
            let since = self.transactions.history(&operation.id).len().saturating_sub(1);
            let home = self.transactions.home(&operation.id);
            let epoch = home.and_then(|home| undisputed_epoch(facts, home));
            let received = Received { operation, since, epoch };
            self.process(node).fencing.on_request((*conn, header.correlation), received);
        }
    }

    fn on_effect(&mut self, node: Node<'_>, effect: &Effect) -> Verdict {
        if let Effect::Reply { conn, correlation, body, .. } = effect {
            self.process(node.id).fencing.on_response((*conn, *correlation), body);
        } else if let Effect::Store { op: StoreOp::Load { log, .. }, .. } = effect
            && let Some(partition) = node.view.by_log(*log)
            && is_coordinated(partition)
            && partition.leader().is_some()
            // The scrubber and fetches load batches too.
            && node.view.coordinator_records(partition).is_none()
        {
            self.restart_timeouts(node.facts);
            let process = self.process(node.id);
            process.fencing.on_load();
            process.compared.remove(&partition.id);
            process.changed.insert(partition.id);
        }
        Ok(())
    }

    fn on_append(&mut self, node: Node<'_>, partition: &Partition, batches: &[Batch]) -> Verdict {
        let appended = batches.iter().map(|batch| (partition.log, batch.header().base_offset));
        self.process(node.id).appended.extend(appended);
        let leader = partition.leader().filter(|_| &*partition.topic == TRANSACTIONS_TOPIC);
        let is_own =
            |it: &&Batch| leader.is_some_and(|leader| leader.epoch == it.header().leader_epoch);
        let mut own = batches.iter().filter(is_own);
        own.try_for_each(|batch| self.on_states(now_ms(node.facts), node.id, partition.id, batch))
    }

    fn on_replica(&mut self, node: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        let partition = change.partition;
        if change.may_lose {
            self.unclean.insert(partition.id);
            self.has_lost_transactions |= &*partition.topic == TRANSACTIONS_TOPIC;
        } else if is_coordinated(partition) && partition.leader().is_some() {
            self.process(node.id).changed.insert(partition.id);
        }
        Ok(())
    }

    fn on_commit(&mut self, node: Node<'_>, partition: &Partition, batch: &Batch) -> Verdict {
        if is_coordinated(partition) || batch.header().is_transactional() {
            self.process(node.id).committed.push((partition.id, partition.log, batch.clone()));
        }
        Ok(())
    }

    fn after_event(&mut self, node: Node<'_>) -> Verdict {
        let Node { view, facts, .. } = node;
        let process = self.process(node.id);
        // Without replicas, one event can commit a decision, its markers and its completion.
        let mut committed = std::mem::take(&mut process.committed);
        committed.shared_sort_by_key(|(_, log, batch)| {
            process.appended.iter().position(|it| *it == (*log, batch.header().base_offset))
        });
        process.appended.clear();
        for (partition, batch) in
            committed.iter().filter_map(|(id, _, batch)| Some((view.partition(*id)?, batch)))
        {
            self.apply(facts, partition, batch)
                .map_err(|what| format!("{}: {what}", partition.folder()))?;
        }
        let process = self.processes.entry(node.id).or_default();
        let changed = std::mem::take(&mut process.changed);
        let completed = std::mem::take(&mut process.completed);
        if !self.has_lost_transactions {
            process.fencing.check_responses(&self.transactions, |id| {
                undisputed_epoch(facts, self.transactions.home(id)?)
            })?;
            for (_, _, id) in completed
                .iter()
                .filter(|(home, at, _)| committed_on(node, *home).is_some_and(|high| high <= *at))
            {
                self.transactions
                    .check_complete(id, |topic, index| self.resolve(facts, topic, index))?;
            }
        }
        changed.into_iter().filter_map(|id| view.partition(id)).try_for_each(|partition| {
            self.compare(node, partition).map_err(|what| format!("{}: {what}", partition.folder()))
        })
    }
}

impl Coordinators {
    pub(crate) fn new(plan: &Plan, deletions: GroupDeletions) -> Self {
        let setback_ms = plan.trusted_clock_error_ms();
        let expiration_ms =
            plan.transactions.map_or(EXPIRATION_MS, |knobs| knobs.id_expiration_ms).cast_signed();
        Self { setback_ms, expiration_ms, deletions, ..Self::default() }
    }

    pub(crate) fn on_clients_gone(&mut self, facts: &Facts, plan: &Plan) {
        let session_ms =
            i64::try_from(plan.consumer_session_or_default().as_millis()).unwrap_or(i64::MAX);
        for (id, replay) in self.replays.iter().filter(|(id, _)| !self.unclean.contains(id)) {
            if let Some(topic) = facts.image.topic_by_id(id.topic) {
                self.abandoned.add((&topic.name, *id), replay, session_ms);
            }
        }
    }

    pub(crate) fn restart_timeouts(&mut self, facts: &Facts) {
        self.abandoned.restart_timeouts(now_ms(facts));
    }

    pub(crate) fn check_abandoned(&self, facts: &Facts) -> Verdict {
        self.abandoned.check(now_ms(facts), &self.replays)
    }

    fn process(&mut self, node: u32) -> &mut Process {
        self.processes.entry(node).or_default()
    }

    /// A transaction coordinator appends a batch.
    fn on_states(&mut self, now_ms: i64, node: u32, home: PartitionId, batch: &Batch) -> Verdict {
        for (_, id, state) in states_of(batch) {
            let started = state.value.transaction_start_timestamp_ms;
            let elapsed_ms =
                now_ms - *self.begun.entry((state.value.producer_id, started)).or_insert(now_ms);
            // A coordinator that takes a transaction over goes by its wall clock. Either clock may
            // drift.
            let wall_ms = (state.value.transaction_last_update_timestamp_ms.0 - started.0)
                .saturating_add(self.setback_ms);
            let is_overdue =
                elapsed_ms.max(wall_ms) >= i64::from(state.value.transaction_timeout_ms) * 9 / 10;
            let process = self.process(node);
            process.fencing.on_append(&id, &state, is_overdue)?;
            if matches!(state.status, Status::Complete { .. }) {
                process.completed.push((home, batch.header().base_offset, id));
            }
        }
        Ok(())
    }

    fn apply(&mut self, facts: &Facts, partition: &Partition, batch: &Batch) -> Verdict {
        let topic = &*partition.topic;
        if is_coordinated(partition) {
            let replay = self.replays.entry(partition.id).or_default();
            let deleted = replay.apply(batch);
            if topic == OFFSETS_TOPIC {
                for group in deleted.into_iter().filter_map(|key| replay.deleted_group(key)) {
                    self.deletions.add(group);
                }
            }
        }
        if self.has_lost_transactions {
            return Ok(());
        }
        if topic == TRANSACTIONS_TOPIC {
            for (_, id, state) in states_of(batch) {
                let used = self
                    .transactions
                    .history(&id)
                    .last()
                    .map_or(0, |last| last.value.transaction_last_update_timestamp_ms.0);
                let idle_ms = batch.header().max_timestamp.0 - used;
                if state.status == Status::Dead && idle_ms < self.expiration_ms {
                    return Err(format!("transactional id {id} expired after only {idle_ms} ms"));
                }
                if matches!(state.status, Status::Complete { .. }) {
                    self.transactions
                        .check_complete(&id, |topic, index| self.resolve(facts, topic, index))?;
                }
                self.transactions.on_state(partition.id, &id, state)?;
            }
        } else if batch.header().is_transactional()
            && self.resolve(facts, topic, partition.id.index).is_some()
        {
            self.transactions.on_batch(topic, partition.id, batch)?;
        }
        Ok(())
    }

    /// A partition whose committed records are all known. Transactions have no topic ids, so a
    /// reused name is ambiguous.
    fn resolve(&self, facts: &Facts, topic: &str, index: PartitionIndex) -> Option<PartitionId> {
        let id = PartitionId { topic: facts.image.topic(topic)?.id, index };
        (!facts.deleted.contains(topic) && !self.unclean.contains(&id)).then_some(id)
    }

    /// Compares a coordinator with its log when it has loaded that, and then whenever all its
    /// writes are committed.
    fn compare(&mut self, node: Node<'_>, partition: &Partition) -> Verdict {
        let (id, view) = (partition.id, node.view);
        let process = self.processes.entry(node.id).or_default();
        let (Some(leader), Some(high)) = (partition.leader(), committed_on(node, id)) else {
            return Ok(());
        };
        let replica = &node.state().replicas[&id];
        let position = (leader.epoch, replica.end);
        if process
            .compared
            .get(&id)
            .is_some_and(|compared| *compared == position || high < replica.end)
        {
            return Ok(());
        }
        let Some(state) = view.coordinator_records(partition) else {
            process.changed.insert(id);
            return Ok(());
        };
        process.compared.insert(id, position);
        if let Some(lost) = view.lost_by_loading(partition, &state) {
            return Err(format!("a new coordinator would not load all of the state [{lost}]"));
        }
        let mut replay = std::borrow::Cow::Borrowed(&*self.replays.entry(id).or_default());
        for batch in replica.content.batches(high..) {
            replay.to_mut().apply(batch);
        }
        replay.compare(&partition.topic, state)
    }
}
