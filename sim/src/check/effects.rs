//! Passes the inputs, effects and store operations of a node to the checks, and keeps the
//! model of its replicas up to date.

use super::replica::{Kind, Replica};
use super::{
    ELECTION_FILE, NodeState, Oracle, broker_reports, copies, corruption, epochs, fetch_responses,
    kafka_compat,
};
use crate::world::disk::Disk;
use klamm_core::broker::io::Halt;
use klamm_core::broker::{Effect, Input, View};
use klamm_explore::show;
use klamm_log::partition::Partition;
use klamm_log::store::StoreOp;
use klamm_metadata::quorum::ElectionState;
use klamm_protocol::id::{LogId, Offset, Ticket};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{Request, Response};

impl Oracle {
    /// A node is about to get an input.
    pub(crate) fn on_input(&mut self, node: u32, input: &Input) {
        if let Input::Request { conn, header, body, .. } = input {
            self.access.on_request(node, *conn, header);
            self.features.on_request((node, &self.image), header.version, body);
            if let Some(rules) = &mut self.rules {
                rules.on_request(node, *conn, header, body);
            }
        }
        if let Some(rules) = &mut self.rules {
            rules.on_input(node, input);
        }
        self.check_coordinators(node, |it, oracle| {
            it.on_input(oracle, node, input);
            Ok(())
        });
        if let Input::Request { body: Request::DeleteRecords(request), .. } = input {
            self.on_delete_records(node, request);
        }
        if let Input::Closed { conn } = input
            && let Some(rules) = &mut self.rules
        {
            rules.on_closed(node, *conn);
        }
        if let Input::Request { conn, header, body: Request::InitProducerId(request), .. } = input {
            self.producer_ids.on_request((node, *conn, header.correlation), request);
        }
    }

    /// A node emits an effect.
    pub(crate) fn on_effect(
        &mut self,
        node: u32,
        process_id: u64,
        view: View<'_>,
        effect: &Effect,
    ) {
        self.track_process(node, process_id, view);
        if let Effect::Reply { conn, correlation, body, .. } = effect {
            self.access.on_response((node, *conn, *correlation), process_id, view, body);
            if let Some(rules) = &mut self.rules {
                rules.on_response((node, *conn, *correlation), view, &self.image, body);
            }
        }
        if let Some(rules) = &mut self.rules {
            rules.on_effect(node, view, effect);
        }
        self.features.on_effect(view, effect);
        self.check_coordinators(node, |it, oracle| it.on_effect(oracle, node, view, effect));
        if let Effect::Halt { .. } = effect {
            self.on_exit(node);
        }
        self.check_effect(node, view, effect);
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other effects concern no invariant")]
    fn check_effect(&mut self, node: u32, view: View<'_>, effect: &Effect) {
        match effect {
            Effect::Close { conn, .. } => {
                if let Some(rules) = &mut self.rules {
                    rules.on_closed(node, *conn);
                }
            }
            Effect::Note { text, .. } => {
                self.check_corruption_report(node, text);
                self.on_early_segment_deletion(node, view, text);
                self.keeps_producers &=
                    !text.contains("opening the log without producer snapshots");
                self.on_log_kept(node, view, text);
            }
            Effect::Store { ticket, op } => self.on_store_op(node, view, *ticket, op),
            Effect::Reply { body: Response::Fetch(fetch), .. } => {
                for verdict in fetch_responses::check(view, fetch) {
                    self.report(node, verdict);
                }
            }
            Effect::Reply {
                body: body @ (Response::FetchProducerState(_) | Response::FetchSnapshot(_)),
                ..
            } => self.on_producer_state_sent(view, body),
            Effect::Call { to, body, .. } if body.api().is_own() => {
                let verdict = self.announced.check_call(view.image(), to.id, body);
                self.report(node, verdict);
            }
            Effect::Reply { body: Response::DeleteRecords(response), .. } => {
                self.on_records_deleted(node, view, response)
            }
            Effect::Call { body: Request::BrokerRegistration(request), .. } => {
                let verdict = broker_reports::check_registration(
                    request.previous_broker_epoch,
                    self.node_mut(node).crashed_epoch,
                );
                self.report(node, verdict);
            }
            Effect::Call { body: Request::AssignReplicasToDirs(request), .. } => {
                self.report(node, broker_reports::check_assignment(view, request))
            }
            Effect::Call { body: Request::Fetch(fetch), .. } => {
                self.report(node, kafka_compat::check_fetch(fetch))
            }
            Effect::Call { body: Request::WriteTxnMarkers(request), .. } => {
                self.check_markers(node, view, request)
            }
            Effect::Halt { why: Halt::Stopped } if !self.node_mut(node).has_failed => {
                self.node_mut(node).stopped =
                    view.partitions().filter_map(|p| Some((p.id, p.open_log()?.start()))).collect();
            }
            Effect::Reply {
                conn, correlation, body: Response::InitProducerId(response), ..
            } => {
                let verdict = self.producer_ids.on_response((node, *conn, *correlation), response);
                self.report(node, verdict);
            }
            _ => {}
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other operations change no log")]
    fn on_store_op(&mut self, node: u32, view: View<'_>, ticket: Ticket, op: &StoreOp) {
        self.stores.on_issued(node, ticket, op);
        self.check_replacement(node, view, op);
        let verdict = self.check_discard(node, view, op);
        self.report(node, verdict);
        let node_state = self.node_mut(node);
        match op {
            StoreOp::Create { log, .. } => node_state.on_create(view, ticket, *log),
            StoreOp::Append { log, batches, .. } => {
                if let Some(partition) = view.by_log(*log) {
                    self.on_append(node, view, partition, batches);
                }
            }
            StoreOp::Clean { log, until, terms, peers_cleaned, .. } => {
                let verdict = self.check_cleaning(
                    node,
                    view,
                    (ticket, *log),
                    (*until, *peers_cleaned),
                    terms,
                );
                self.report(node, verdict);
            }
            StoreOp::Truncate { log, to } => {
                if let Some(replica) = view
                    .by_log(*log)
                    .and_then(|partition| node_state.replicas.get_mut(&partition.id))
                {
                    replica.truncate(*to);
                }
            }
            StoreOp::Restart { log, at } => node_state.on_restart(view, ticket, *log, *at),
            StoreOp::Delete { log, .. } => node_state.on_delete(view, ticket, *log),
            StoreOp::Save { name, bytes, .. } if name == ELECTION_FILE => {
                if let Ok(election) = ElectionState::decode(&String::from_utf8_lossy(bytes)) {
                    node_state.saving.insert(ticket, election);
                }
            }
            StoreOp::Save { dir, name, .. } => {
                node_state.last_saves.on_issued(view, ticket, *dir, name);
                if let Some(snapshot) = epochs::Snapshot::of(view, *dir, name) {
                    node_state.snapshots.insert(ticket, snapshot);
                }
                if let Some(switch) = copies::Switch::of(view, *dir, name) {
                    node_state.switches.insert(ticket, switch);
                }
            }
            _ => {}
        }
        self.node_mut(node).switches.retain(|_, switch| !switch.is_abandoned(view));
    }

    fn on_append(&mut self, node: u32, view: View<'_>, partition: &Partition, batches: &[Batch]) {
        self.record_decisions(node, partition, batches);
        self.on_tiered_append(partition, batches);
        self.record_append_times(partition, batches);
        let kind = Kind::of(partition);
        if kind == Kind::Compacted {
            let verdict = self.check_catch_up(node, view, partition, batches);
            self.report(node, verdict);
        }
        self.node_mut(node).replicas.entry(partition.id).or_default().append(batches, kind);
        if let Some(first) = batches.first()
            && kind == Kind::Metadata
        {
            let verdict = self.check_voter_changes(node, partition, first.header().base_offset);
            self.report(node, verdict);
        }
    }

    /// A node's store has completed an operation.
    pub fn on_store_completed(&mut self, node: u32, ticket: Ticket, is_ok: bool) {
        let node_state = self.node_mut(node);
        node_state.has_failed |= !is_ok;
        node_state.last_saves.on_completed(ticket, is_ok);
        if is_ok {
            node_state.deleting.remove(&ticket);
        }
        if let Some(id) = node_state.restarting.remove(&ticket)
            && is_ok
            && let Some(replica) = node_state.replicas.get_mut(&id)
        {
            replica.former = None;
        }
        if let Some(election) = node_state.saving.remove(&ticket)
            && is_ok
        {
            self.check_election(node, election);
        }
    }

    /// A node has recovered from this disk. A vote that is durable there counts, even if the
    /// process that saved it crashed before the save completed.
    pub fn on_disk_opened(&mut self, node: u32, disk: &Disk) {
        if let Some(path) =
            corruption::ESSENTIAL_FILES.into_iter().find(|path| disk.is_corrupted_offline(path))
        {
            self.report(node, Err(format!("started with a corrupt state file [{path}]")));
        }
        if let Some(Ok(election)) = disk
            .durable_content(ELECTION_FILE)
            .map(|file| ElectionState::decode(&String::from_utf8_lossy(&file)))
        {
            self.check_election(node, election);
        }
    }

    pub(super) fn check_election(&mut self, node: u32, election: ElectionState) {
        let directory = self.node_mut(node).directory;
        let verdict = self.voter_epochs.advance(directory, election.epoch.0);
        self.report(node, verdict);
        if let Some(voted) = election.voted {
            let verdict = self.votes.assign((directory, election.epoch), voted).map_err(|_| {
                let first =
                    show::or_none(self.votes.get(&(directory, election.epoch)).map(show::voter));
                format!(
                    "voted twice in quorum epoch {}: for [{first}], then for [{}]",
                    election.epoch,
                    show::voter(&voted)
                )
            });
            self.report(node, verdict);
        }
    }
}

impl NodeState {
    fn on_create(&mut self, view: View<'_>, ticket: Ticket, log: LogId) {
        let Some(partition) = view.by_log(log) else { return };
        self.stopped.remove(&partition.id);
        self.replacing.remove(&partition.id);
        self.logs.insert(log, partition.id);
        self.creations.on_issued(ticket, view, partition);
        self.replicas.insert(partition.id, Replica::default());
        self.fingerprints.remove(&partition.id);
    }

    fn on_restart(&mut self, view: View<'_>, ticket: Ticket, log: LogId, at: Offset) {
        let Some(partition) = view.by_log(log) else { return };
        let Some(replica) = self.replicas.get_mut(&partition.id) else { return };
        replica.restart(at);
        self.stopped.remove(&partition.id);
        self.restarting.insert(ticket, partition.id);
    }

    fn on_delete(&mut self, view: View<'_>, ticket: Ticket, log: LogId) {
        let Some(id) = self.logs.remove(&log) else { return };
        // When a replica has moved to another directory, its old log is deleted.
        if view.partitions().any(|partition| partition.id == id && partition.log != log) {
            return;
        }
        self.fingerprints.remove(&id);
        if let Some(replica) = self.replicas.remove(&id) {
            self.deleting.insert(ticket, (id, replica));
        }
    }
}
