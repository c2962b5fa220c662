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

use super::Oracle;
use crate::model::reference::records_of;
use crate::plan::Plan;
use crate::workload::group_deletions::GroupDeletions;
use abandoned::Abandoned;
use fencing::{Fencing, Received};
use klamm_core::broker::{Effect, Input, View};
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
use replay::Replay;
use requests::Operation;
use transactions::{State, Status, Transactions};

/// The default of `transactional.id.expiration.ms`.
const EXPIRATION_MS: u64 = 604_800_000;

#[derive(Debug, Default)]
pub(super) struct Coordinators {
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

/// The records of a batch of `__transaction_state`.
fn states_of(batch: &Batch) -> impl Iterator<Item = (String, State)> {
    records_of(batch)
        .into_iter()
        .filter_map(|record| transaction::decode(&record.payload).ok())
        .map(|(id, value)| (id, State::of(value)))
}

impl Oracle {
    /// Switches these checks on.
    pub(crate) fn enable_coordinator_checks(&mut self, plan: &Plan, deletions: GroupDeletions) {
        let setback_ms = plan.trusted_clock_error_ms();
        let expiration_ms =
            plan.transactions.map_or(EXPIRATION_MS, |knobs| knobs.id_expiration_ms).cast_signed();
        self.coordinators = Some(Box::new(Coordinators {
            setback_ms,
            expiration_ms,
            deletions,
            ..Coordinators::default()
        }));
    }

    /// The workload's clients have left permanently.
    pub(crate) fn on_clients_gone(&mut self, plan: &Plan) {
        let session_ms =
            i64::try_from(plan.consumer_session_or_default().as_millis()).unwrap_or(i64::MAX);
        let Some(Coordinators { replays, abandoned, unclean, .. }) =
            self.coordinators.as_deref_mut()
        else {
            return;
        };
        for (id, replay) in replays.iter().filter(|(id, _)| !unclean.contains(id)) {
            if let Some(topic) = self.image.topic_by_id(id.topic) {
                abandoned.add((&topic.name, *id), replay, session_ms);
            }
        }
    }

    /// The cluster is idle, and has recovered from its last fault.
    pub(crate) fn on_idle(&mut self) {
        self.health().on_idle();
        let now_ms = self.now_ms();
        if let Some(it) = &mut self.coordinators {
            it.abandoned.restart_timeouts(now_ms);
        }
    }

    /// Checks, on the idle cluster, that what those clients left behind has expired in time.
    pub(crate) fn check_abandoned(&mut self) {
        let late = self
            .coordinators
            .as_ref()
            .and_then(|it| it.abandoned.check(self.now_ms(), &it.replays).err());
        self.violations.extend(late.map(|what| format!("timeouts: {what}")));
    }

    fn now_ms(&self) -> i64 {
        self.rules.as_ref().map_or(0, |rules| rules.run.now / 1_000_000).cast_signed()
    }

    /// Runs one of the checks, which may read the rest of the oracle.
    pub(super) fn check_coordinators(
        &mut self,
        node: u32,
        check: impl FnOnce(&mut Coordinators, &Self) -> Verdict,
    ) {
        let Some(mut coordinators) = self.coordinators.take() else { return };
        let verdict = check(&mut coordinators, self);
        self.coordinators = Some(coordinators);
        self.report(node, verdict);
    }

    /// The newest epoch of a partition, if a node leads in it and none in an earlier one.
    fn undisputed_epoch(&self, id: PartitionId) -> Option<LeaderEpoch> {
        let oldest = self
            .nodes
            .values()
            .filter(|node_state| !node_state.has_exited)
            .filter_map(|node_state| Some(node_state.led.get(&id)?.epoch))
            .min()?;
        (self.image().partition(id)?.leader_epoch == oldest).then_some(oldest)
    }

    /// The offset at which the committed records end, if the node has them all. A deposed leader
    /// may not.
    fn committed_on(&self, node: u32, id: PartitionId) -> Option<Offset> {
        if self.may_lose(self.image(), id) {
            return None;
        }
        let committed_log = self.committed_logs.get(&id)?;
        committed_log
            .check_present_on(self.nodes.get(&node)?.replicas.get(&id)?)
            .ok()
            .map(|()| committed_log.high)
    }
}

impl Coordinators {
    fn process(&mut self, node: u32) -> &mut Process {
        self.processes.entry(node).or_default()
    }

    pub(super) fn on_start(&mut self, node: u32) {
        self.processes.remove(&node);
    }

    /// The oracle does not follow the commits of this partition.
    pub(super) fn on_unclean(&mut self, partition: &Partition) {
        self.unclean.insert(partition.id);
        self.has_lost_transactions |= &*partition.topic == TRANSACTIONS_TOPIC;
    }

    pub(super) fn on_input(&mut self, oracle: &Oracle, node: u32, input: &Input) {
        if let Input::Closed { conn } = input {
            self.process(node).fencing.on_closed(*conn);
        } else if let Input::Request { conn, header, body, .. } = input
            && let Some(operation) = Operation::of(header.version, body)
        {
            let since = self.transactions.history(&operation.id).len().saturating_sub(1);
            let epoch = self
                .transactions
                .home(&operation.id)
                .and_then(|home| oracle.undisputed_epoch(home));
            self.process(node)
                .fencing
                .on_request((*conn, header.correlation), Received { operation, since, epoch });
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only responses, loads and appends")]
    pub(super) fn on_effect(
        &mut self,
        oracle: &Oracle,
        node: u32,
        view: View<'_>,
        effect: &Effect,
    ) -> Verdict {
        let led = |log| {
            view.partition(*oracle.nodes.get(&node)?.logs.get(log)?)
                .filter(|it| is_coordinated(it) && it.leader().is_some())
        };
        match effect {
            Effect::Reply { conn, correlation, body, .. } => {
                self.process(node).fencing.on_response((*conn, *correlation), body)
            }
            Effect::Store { op: StoreOp::Load { log, .. }, .. } => {
                // The scrubber and fetches load batches too.
                let is_loading = |it: &&Partition| {
                    is_coordinated(it)
                        && it.leader().is_some()
                        && view.coordinator_records(it).is_none()
                };
                if let Some(partition) = view.by_log(*log).filter(is_loading) {
                    self.abandoned.restart_timeouts(oracle.now_ms());
                    let process = self.process(node);
                    process.fencing.on_load();
                    process.compared.remove(&partition.id);
                    process.changed.insert(partition.id);
                }
            }
            Effect::Store { op: StoreOp::Append { log, batches, .. }, .. } => {
                self.process(node)
                    .appended
                    .extend(batches.iter().map(|batch| (*log, batch.header().base_offset)));
                let Some(partition) =
                    led(log).filter(|partition| &*partition.topic == TRANSACTIONS_TOPIC)
                else {
                    return Ok(());
                };
                let is_own = |batch: &&Batch| {
                    partition
                        .leader()
                        .is_some_and(|leader| leader.epoch == batch.header().leader_epoch)
                };
                return batches.iter().filter(is_own).try_for_each(|batch| {
                    self.on_append(oracle.now_ms(), node, partition.id, batch)
                });
            }
            _ => {}
        }
        Ok(())
    }

    fn on_append(&mut self, now_ms: i64, node: u32, home: PartitionId, batch: &Batch) -> Verdict {
        for (id, state) in states_of(batch) {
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

    /// A replica has changed, which may have committed batches.
    pub(super) fn on_changed<'a>(
        &mut self,
        node: u32,
        partition: &Partition,
        committed: impl Iterator<Item = &'a Batch>,
    ) {
        let process = self.process(node);
        let is_coordinated = is_coordinated(partition);
        if is_coordinated && partition.leader().is_some() {
            process.changed.insert(partition.id);
        }
        let relevant =
            committed.filter(|batch| is_coordinated || batch.header().is_transactional());
        process
            .committed
            .extend(relevant.map(|batch| (partition.id, partition.log, batch.clone())));
    }

    fn on_commit(&mut self, oracle: &Oracle, partition: &Partition, batch: &Batch) -> Verdict {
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
            for (id, state) in states_of(batch) {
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
                        .check_complete(&id, |topic, index| self.resolve(oracle, topic, index))?;
                }
                self.transactions.on_state(partition.id, &id, state)?;
            }
        } else if batch.header().is_transactional()
            && self.resolve(oracle, topic, partition.id.index).is_some()
        {
            self.transactions.on_batch(topic, partition.id, batch)?;
        }
        Ok(())
    }

    /// A partition whose committed records are all known. Transactions have no topic ids, so a
    /// reused name is ambiguous.
    fn resolve(&self, oracle: &Oracle, topic: &str, index: PartitionIndex) -> Option<PartitionId> {
        let id = PartitionId { topic: oracle.image().topic(topic)?.id, index };
        (!oracle.deleted.contains(topic) && !self.unclean.contains(&id)).then_some(id)
    }

    /// An event of a node is over, and the oracle has seen what it has committed.
    pub(super) fn after_event(&mut self, oracle: &Oracle, node: u32, view: View<'_>) -> Verdict {
        let process = self.process(node);
        // Without replicas, one event can commit a decision, its markers and its completion.
        let mut committed = std::mem::take(&mut process.committed);
        committed.shared_sort_by_key(|(_, log, batch)| {
            process.appended.iter().position(|it| *it == (*log, batch.header().base_offset))
        });
        process.appended.clear();
        for (partition, batch) in
            committed.iter().filter_map(|(id, _, batch)| Some((view.partition(*id)?, batch)))
        {
            self.on_commit(oracle, partition, batch)
                .map_err(|what| format!("{}: {what}", partition.folder()))?;
        }
        let process = self.processes.entry(node).or_default();
        let changed = std::mem::take(&mut process.changed);
        let completed = std::mem::take(&mut process.completed);
        if !self.has_lost_transactions {
            process.fencing.check_responses(&self.transactions, |id| {
                oracle.undisputed_epoch(self.transactions.home(id)?)
            })?;
            for (_, _, id) in completed.iter().filter(|(home, at, _)| {
                oracle.committed_on(node, *home).is_some_and(|high| high <= *at)
            }) {
                self.transactions
                    .check_complete(id, |topic, index| self.resolve(oracle, topic, index))?;
            }
        }
        changed.into_iter().filter_map(|id| view.partition(id)).try_for_each(|partition| {
            self.compare(oracle, node, view, partition)
                .map_err(|what| format!("{}: {what}", partition.folder()))
        })
    }

    /// Compares a coordinator with its log when it has loaded that, and then whenever all its
    /// writes are committed.
    fn compare(
        &mut self,
        oracle: &Oracle,
        node: u32,
        view: View<'_>,
        partition: &Partition,
    ) -> Verdict {
        let id = partition.id;
        let process = self.processes.entry(node).or_default();
        let (Some(leader), Some(high)) = (partition.leader(), oracle.committed_on(node, id)) else {
            return Ok(());
        };
        let replica = &oracle.nodes[&node].replicas[&id];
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
        for batch in replica.content.range(high..).filter_map(|(_, entry)| entry.batch.as_ref()) {
            replay.to_mut().apply(batch);
        }
        replay.compare(&partition.topic, state)
    }
}
