//! What the simulation tells the oracle: the time, the phases of a run, and the inputs, effects and
//! store operations of its nodes. Each updates the facts and reaches the rules.

use super::corruption::ESSENTIAL_FILES;
use super::replica::Kind;
use super::rule::{Node, Stored};
use super::rules::responses;
use super::{Oracle, compacted};
use crate::plan::Plan;
use crate::world::disk::Disk;
use klamm_core::broker::{Effect, Input, RecoveredNode, View};
use klamm_log::log::repair::marker_path;
use klamm_log::partition::Partition;
use klamm_log::store::{Outcome, StoreOp};
use klamm_protocol::id::{LogId, Ticket};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{Request, Response};
use klamm_spec::PendingRequest;

impl Oracle {
    /// The run's clock has reached `now`, in ns.
    pub(crate) fn advance(&mut self, now: u64) {
        self.facts.now = now;
        if let Some(time) = &mut self.facts.time {
            time.advance(now);
        }
        if let Some(bucket) = &mut self.rules.bucket {
            self.rules.violations.add("bucket: ", bucket.advance(&self.facts));
        }
        if let Some(planned) = self.facts.planned() {
            self.rules.tick(planned);
        }
    }

    /// A scenario lets time pass by moving all clocks.
    pub(crate) fn on_clocks_moved(&mut self, offset_ms: i64) {
        if let Some(time) = &mut self.facts.time {
            time.offset_ms = offset_ms;
        }
    }

    /// The load and its faults have ended.
    pub(crate) fn end_load(&mut self) {
        self.facts.features.get_mut().close();
        if let Some(bucket) = &mut self.rules.bucket {
            bucket.heal(&self.facts);
        }
    }

    /// The workload's clients have left permanently.
    pub(crate) fn on_clients_gone(&mut self, plan: &Plan) {
        if let Some(coordinators) = &mut self.rules.coordinators {
            coordinators.on_clients_gone(&self.facts, plan);
        }
    }

    /// The cluster is idle, and has recovered from its last fault.
    pub(crate) fn on_idle(&mut self) {
        self.health().on_idle();
        if let Some(coordinators) = &mut self.rules.coordinators {
            coordinators.restart_timeouts(&self.facts);
        }
    }

    /// Checks, on the idle cluster, that what those clients left behind has expired in time.
    pub(crate) fn check_abandoned(&mut self) {
        if let Some(coordinators) = &self.rules.coordinators {
            self.rules.violations.add("timeouts: ", coordinators.check_abandoned(&self.facts));
        }
    }

    /// A Kafka leader does not send its producer state to an empty replica.
    pub(crate) fn allow_forgotten_producers(&mut self) {
        self.rules.cluster.producers.allow_forgetting();
    }

    /// A client sends a request.
    pub(crate) fn on_client_request(&mut self, request: &Request) -> Option<PendingRequest> {
        self.rules.cluster.reference.on_request(request)
    }

    /// A client receives a node's response.
    pub(crate) fn on_client_response(
        &mut self,
        node: u32,
        pending: &PendingRequest,
        response: &Response,
    ) {
        let reference = &mut self.rules.cluster.reference;
        let verdict = responses::check(reference, (&self.facts, node), pending, response);
        self.rules.violations.add("model: ", verdict);
    }

    /// A node has recovered from this disk.
    pub fn on_disk_opened(&mut self, node: u32, disk: &Disk) {
        if let Some(path) = ESSENTIAL_FILES.iter().find(|path| disk.is_corrupted_offline(path)) {
            self.rules.report(node, Err(format!("started with a corrupt state file [{path}]")));
        }
        let directory = self.facts.node_mut(node).directory;
        let verdict = self.rules.cluster.elections.on_disk_opened(directory, disk);
        self.rules.report(node, verdict);
    }

    /// A node's store has opened. Only runs that follow a plan are checked, since others may edit
    /// any file.
    pub(crate) fn on_recovered(&mut self, node: u32, disks: &[Disk], recovered: &RecoveredNode) {
        if self.run.is_some() {
            self.facts.stores.on_recovered(node, disks, recovered);
        }
    }

    /// A new process assigns new log ids, and emits effects before it is first inspected.
    pub(super) fn track_process(&mut self, node: u32, process_id: u64, view: View<'_>) {
        let state = self.facts.node_mut(node);
        if state.process.id != process_id {
            state.on_start(process_id, view);
            self.rules.on_start(node);
        }
        state.process.metadata_floor = view.metadata_floor();
    }

    /// A node's process has ended.
    pub(crate) fn on_exit(&mut self, node: u32) {
        self.facts.node_mut(node).process.has_exited = true;
        if let Some(run) = &mut self.facts.run {
            run.on_exit(self.facts.now, node);
        }
        self.rules.inform(node, |rule| rule.on_exit(node));
    }

    /// A node is about to get an input.
    pub(crate) fn on_input(&mut self, node: u32, input: &Input) {
        let facts = &mut self.facts;
        if let Input::Request { header, body, .. } = input {
            facts.features.get_mut().on_request((node, &facts.image), header.version, body);
        }
        if let Some(run) = &mut facts.run {
            run.on_input(facts.now, node, input);
        }
        self.rules.inform(node, |rule| rule.on_input(facts, node, input));
    }

    /// A node emits an effect.
    pub(crate) fn on_effect(&mut self, id: u32, process_id: u64, view: View<'_>, effect: &Effect) {
        self.track_process(id, process_id, view);
        let facts = &mut self.facts;
        facts.features.get_mut().on_effect(view, effect);
        let exchange = facts.run.as_mut().and_then(|run| run.on_effect(facts.now, id, effect));
        let node = Node { id, view, facts };
        self.rules.notify(id, |rule| rule.on_effect(node, effect));
        if let (Some(exchange), Effect::Reply { body, .. }) = (&exchange, effect) {
            self.rules.notify(id, |rule| rule.on_response(node, exchange, body));
        } else if let Effect::Store { ticket, op } = effect {
            self.rules.notify(id, |rule| rule.on_store_op(node, *ticket, op));
            self.on_store_op(id, view, *ticket, op);
        } else if let Effect::Note { text, .. } = effect {
            self.facts.on_log_kept(id, view, text);
        } else if let Effect::Halt { .. } = effect {
            self.on_exit(id);
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other operations change no log")]
    fn on_store_op(&mut self, node: u32, view: View<'_>, ticket: Ticket, op: &StoreOp) {
        self.facts.stores.on_issued(node, ticket, op);
        let state = self.facts.node_mut(node);
        match op {
            StoreOp::Create { log, .. } if let Some(it) = view.by_log(*log) => state.on_create(it),
            StoreOp::Append { log, batches, .. } if let Some(it) = view.by_log(*log) => {
                self.on_append(node, view, it, batches);
            }
            StoreOp::Clean { log, until, terms, peers_cleaned, .. }
                if let Some(it) = view.by_log(*log) =>
            {
                state.process.cleaning.insert(ticket, *log);
                self.facts.on_cleaning(node, it.id, (*until, *peers_cleaned), terms);
            }
            StoreOp::Truncate { log, to }
                if let Some(it) = view.by_log(*log)
                    && let Some(replica) = state.replicas.get_mut(&it.id) =>
            {
                replica.truncate(*to);
            }
            StoreOp::Restart { log, at } if let Some(it) = view.by_log(*log) => {
                state.on_restart(ticket, it.id, *at);
            }
            StoreOp::Delete { log, .. } => state.on_delete(view, ticket, *log),
            _ => {}
        }
    }

    fn on_append(&mut self, id: u32, view: View<'_>, partition: &Partition, batches: &[Batch]) {
        if let Some(time) = &mut self.facts.time {
            time.on_append(partition, batches);
        }
        let kind = Kind::of(partition);
        if kind == Kind::Compacted {
            let verdict = self.facts.continue_compacted_log(id, view, partition, batches);
            self.rules.report_in(id, partition, verdict);
        }
        self.facts.node_mut(id).replicas.entry(partition.id).or_default().append(batches, kind);
        let node = Node { id, view, facts: &self.facts };
        self.rules.notify(id, |rule| rule.on_append(node, partition, batches));
    }

    /// A node's broker is about to get the result of an operation.
    pub(crate) fn on_store_result(
        &mut self,
        node: u32,
        disks: &[Disk],
        ticket: Ticket,
        outcome: &Outcome,
    ) {
        self.facts.stores.on_completed(node, ticket, outcome);
        let stored = Stored { node, ticket, is_ok: outcome.is_ok(), disks };
        self.rules.notify(node, |rule| rule.on_stored(&self.facts, stored));
    }

    /// A node's store has completed an operation.
    pub fn on_store_completed(&mut self, node: u32, ticket: Ticket, is_ok: bool) {
        self.facts.node_mut(node).on_store_completed(ticket, is_ok);
    }

    /// If that operation saved a producer snapshot, checks the leader epoch checkpoint.
    pub(crate) fn check_epoch_checkpoint(
        &mut self,
        node: u32,
        ticket: Ticket,
        is_ok: bool,
        disks: &[Disk],
    ) {
        let stored = Stored { node, ticket, is_ok, disks };
        let verdict = self.rules.of_process(node).epochs.check(&self.facts, stored);
        self.rules.report(node, verdict);
    }

    /// The log that a node has cleaned, if that operation was a cleaning.
    pub fn take_cleaned_log(&mut self, node: u32, ticket: Ticket) -> Option<LogId> {
        self.facts.node_mut(node).process.cleaning.remove(&ticket)
    }

    /// Compares the files of the node's compacted logs with what was appended to each. `only`
    /// restricts this to one log.
    pub(crate) fn compare_files(
        &mut self,
        node: u32,
        view: View<'_>,
        disks: &[Disk],
        only: Option<LogId>,
    ) {
        let selected = view.partitions().filter(|it| only.is_none_or(|log| it.log == log));
        for partition in selected.filter(|it| it.config.cleanup.compact) {
            let (disk, folder) = (&disks[usize::from(partition.dir.0)], partition.folder());
            // A repaired log keeps this marker until it leads or is re-replicated.
            let is_repaired = disk.content(&marker_path(&folder)).is_some();
            if !is_repaired && !self.may_lose_by(view.image(), partition.id) {
                let verdict = compacted::on_disk(disk, &folder).and_then(|it| {
                    self.facts.compare_content(node, partition, &it, only.is_none())
                });
                self.rules.report(node, verdict.map_err(|it| format!("{folder} on disk: {it}")));
            }
        }
    }

    /// A broker halts cleanly, and its store is about to write the marker after which Kafka trusts
    /// the files of each log.
    pub(crate) fn check_clean_shutdown(&mut self, id: u32, view: View<'_>, disks: &[Disk]) {
        if self.run.is_some() {
            let node = Node { id, view, facts: &self.facts };
            let verdict = self.rules.of_process(id).shutdown_files.check(node, disks);
            self.rules.report(id, verdict);
        }
    }
}
