//! The oracle, which observes the nodes of both tiers from the inside: their store operations,
//! their responses, and their state after every event. The rules are those of
//! `klamm_metadata::invariant`. This module keeps the history and the cross-node state that they
//! need.

mod access;
mod answers;
pub(crate) mod at_rest;
pub(crate) mod bucket;
mod catch_up;
mod claims;
mod clients;
mod compacted;
mod configs;
mod coordinators;
mod copies;
pub(crate) mod corruption;
pub mod derived;
mod epochs;
pub(crate) mod features;
mod following;
mod handover;
mod last_known_elr;
mod markers;
mod min_isr;
mod old_disks;
mod producer_ids;
mod producers;
mod quorum;
mod quotas;
mod replica;
#[cfg(madsim)]
pub(crate) mod restore;
mod retention;
mod rules;
mod settled;
mod sole_copy;
mod stale_logs;
mod store;
#[cfg(test)]
mod tests;
mod time;
mod truth;

use crate::model::by_offset::ByOffset;
use crate::model::reference::{Moment, Reference};
use crate::plan::transactions::SHARE_STATE;
use crate::world::disk::Disk;
use klamm_config::Durability;
use klamm_core::broker::io::Halt;
use klamm_core::broker::{Effect, Input, View};
use klamm_explore::show;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::Leader;
use klamm_log::partition::{Owner, Partition};
use klamm_log::store::op::StoreOp;
use klamm_metadata::controller::image::Partition as Decided;
use klamm_metadata::controller::image::{Resource, ResourceKind, Topic};
use klamm_metadata::controller::{Image, directory};
use klamm_metadata::invariant::{self, Given, Rising, Verdict};
use klamm_metadata::quorum::{Election, Replica as Voter};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{
    BrokerId, LeaderEpoch, LogId, Offset, PartitionIndex, ProducerId, Ticket, Uuid,
};
use klamm_protocol::topic::name::TRANSACTIONS_TOPIC;
use klamm_protocol::wire::api::fetch::PartitionData;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{Request, Response};
pub(crate) use old_disks::CopiedReplicas;
use replica::{Kind, Replica, Voters};
pub use settled::Progress;
use std::collections::BTreeSet;
use std::hash::{Hash as _, Hasher as _};
use truth::Truth;

/// The file with a voter's vote.
const ELECTION_FILE: &str = "__cluster_metadata-0/quorum-state";

const MIN_ISR: &str = "min.insync.replicas";

/// All images are compared while the product of brokers and topics is below this.
const IMAGES_COMPARED_UP_TO: usize = 100_000;

/// The last observed state of a replica. While it is unchanged, there is nothing to check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Fingerprint {
    local_start: Offset,
    end: Offset,
    durable: Offset,
    high: Offset,
    /// For a leader: its epoch, the partition epoch, and a bit mask of the counted and proposed ISR.
    leadership: Option<(LeaderEpoch, i32, u64)>,
    /// `None` while the start of a tiered log is unknown.
    log_start: Option<Offset>,
}

/// A partition that a node leads.
#[derive(Debug)]
struct Led {
    epoch: LeaderEpoch,
    since: Moment,
    /// The replicas that count towards its high watermark.
    counted: BTreeSet<BrokerId>,
    /// Its ISR has been below the minimum, and its metadata has not shown the end of that.
    is_below_min: bool,
}

/// What is known of one node.
#[derive(Debug, Default)]
struct Seen {
    directory: Uuid,
    life: u64,
    logs: SortedMap<LogId, PartitionId>,
    replicas: SortedMap<PartitionId, Replica>,
    fingerprints: SortedMap<PartitionId, Fingerprint>,
    led: SortedMap<PartitionId, Led>,
    /// Election states that are being saved.
    saving: SortedMap<Ticket, Election>,
    /// Producer snapshots that are being saved.
    snapshots: SortedMap<Ticket, epochs::Snapshot>,
    switches: SortedMap<Ticket, copies::Switch>,
    creations: stale_logs::Creations,
    /// The highest offset of a DeleteRecords request to it, by topic and partition.
    deletions: SortedMap<(String, PartitionIndex), Offset>,
    decisions: SortedMap<ProducerId, markers::Decision>,
    /// Logs that are being restarted empty.
    restarting: SortedMap<Ticket, PartitionId>,
    /// Logs that are being cleaned.
    cleaning: SortedMap<Ticket, LogId>,
    /// Logs that are being deleted.
    deleting: SortedMap<Ticket, (PartitionId, Replica)>,
    applied: Offset,
    configs: configs::Expected,
    /// It has lost durable data. The registration of a process that started after the loss reports
    /// that, but a registration of an earlier process may still be committed.
    has_lost: bool,
    /// It has started on an earlier copy of its disks.
    has_old_disks: bool,
    /// The replicas that it lost with its second disk, tracked in the same way.
    lost: BTreeSet<PartitionId>,
    /// The ids of those disks.
    lost_directories: SortedSet<Uuid>,
    /// Processes that could not open the replacement for one of those disks.
    mistaken: SortedSet<Uuid>,
    /// Those replicas that have no new log yet.
    missing: BTreeSet<PartitionId>,
    /// Its processes since the loss, or all of them if it lost nothing.
    incarnations: SortedSet<Uuid>,
    /// The start offsets of its logs when it was stopped cleanly.
    stopped: SortedMap<PartitionId, Offset>,
    /// The last registration under which it crashed, in page-cache mode.
    died: Option<i64>,
    /// The end of the metadata log that it dropped as corrupt, which a leader may still count.
    metadata_floor: Option<Offset>,
    /// A disk operation failed in this incarnation.
    has_failed: bool,
    last_saves: handover::LastSaves,
    has_exited: bool,
    corruptions: Vec<corruption::Corruption>,
    /// The logs that are re-replicated after corruption, each with the end of the committed records
    /// that it had.
    replacing: SortedMap<PartitionId, Offset>,
    /// Its current process, and the logs that this one has open.
    incarnation: Uuid,
    open_logs: SortedSet<PartitionId>,
    /// Up to where each log is synced, in a run that loses a page cache.
    synced: SortedMap<PartitionId, Offset>,
}

impl Seen {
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

/// Observes all nodes and checks the invariants.
#[derive(Debug)]
pub struct Oracle {
    nodes: SortedMap<u32, Seen>,
    durability: Durability,
    /// The voters of the metadata quorum until its log records a voter set.
    first_voters: Voters,
    truths: SortedMap<PartitionId, Truth>,
    /// Partitions that may lose committed records, because an operator has accepted that.
    given_up: BTreeSet<PartitionId>,
    leaders: Given<(PartitionId, LeaderEpoch), u32>,
    quorum_leaders: Given<LeaderEpoch, u32>,
    votes: Given<(Uuid, LeaderEpoch), Voter>,
    voter_epochs: Rising<Uuid, i32>,
    /// The durable end of the metadata log on each lost disk.
    lost_disks: SortedMap<Voter, Offset>,
    producer_ids: producer_ids::ProducerIds,
    /// No last replica has lost its producer snapshots, which are the only record of the producers
    /// of deleted batches.
    keeps_producers: bool,
    /// One machine will lose the records that it has not synced.
    loses_page_cache: bool,
    /// The offsets below which a producer can no longer retry a batch.
    retries_from: SortedMap<(PartitionId, ProducerId), Offset>,
    first_corrupted: Option<u32>,
    /// The partitions of which corrupt files may have made a replica unusable.
    destroyed: BTreeSet<PartitionId>,
    access: access::Access,
    /// The plan's properties of a broker. A node may run with a wrong file, and must not delete by
    /// it.
    correct_file: Option<klamm_config::Properties>,
    stores: store::Stores,
    coordinators: Option<Box<coordinators::Coordinators>>,
    /// By partition, epoch and first offset, the checksum of a batch that is durable.
    batches: SortedMap<(PartitionId, LeaderEpoch), ByOffset<u32>>,
    registrations: Rising<i32, i64>,
    /// The hash of the metadata image at each offset.
    images: Given<Offset, u64>,
    /// The newest metadata that any node has applied, and the offset up to which it was applied.
    image: Image,
    applied: Offset,
    /// The names of topics that were deleted.
    deleted: BTreeSet<String>,
    reference: Reference,
    rules: Option<Box<rules::Rules>>,
    tiers: Option<Box<bucket::Tiers>>,
    time: Option<time::TrueTime>,
    features: features::Features,
    found: Vec<String>,
}

impl Oracle {
    /// An oracle for a new cluster with these initial voters, whose brokers complete appends
    /// according to `durability`.
    #[must_use]
    pub fn new(first_voters: BTreeSet<Voter>, durability: Durability) -> Self {
        Self {
            durability,
            nodes: SortedMap::new(),
            first_voters,
            truths: SortedMap::new(),
            given_up: BTreeSet::new(),
            leaders: Given::new("leadership"),
            quorum_leaders: Given::new("leadership of the metadata quorum"),
            votes: Given::new("the vote"),
            voter_epochs: Rising::new("the voter's epoch"),
            lost_disks: SortedMap::new(),
            producer_ids: producer_ids::ProducerIds::new(),
            keeps_producers: false,
            loses_page_cache: false,
            retries_from: SortedMap::new(),
            first_corrupted: None,
            destroyed: BTreeSet::new(),
            access: access::Access::default(),
            correct_file: None,
            stores: store::Stores::default(),
            coordinators: None,
            batches: SortedMap::new(),
            registrations: Rising::new("broker epoch"),
            images: Given::new("metadata of offset"),
            image: Image::default(),
            applied: Offset(-1),
            deleted: BTreeSet::new(),
            reference: Reference::default(),
            rules: None,
            tiers: None,
            time: None,
            features: features::Features::default(),
            found: Vec::new(),
        }
    }

    /// A node's disk is formatted as `directory`. All of its previous content is gone.
    pub fn formatted(&mut self, node: u32, directory: Uuid) {
        let has_lost = self.image.brokers().contains_key(&BrokerId(node as i32));
        self.access.on_formatted(node);
        let before = self.nodes.insert(node, Seen { directory, has_lost, ..Seen::default() });
        let metadata = before
            .as_ref()
            .and_then(|seen| Some((seen.directory, seen.replicas.get(&View::METADATA)?)));
        self.lost_disks.extend(
            metadata.map(|(lost, replica)| ((BrokerId(node as i32), lost), replica.durable)),
        );
    }

    /// A node has lost these replicas, along with the disk that held them.
    pub fn lost(&mut self, node: u32, directory: Uuid, replicas: BTreeSet<PartitionId>) {
        let seen = self.seen(node);
        seen.lost_directories.insert(directory);
        seen.missing.extend(&replicas);
        seen.lost.extend(replicas);
        seen.incarnations.clear();
    }

    /// A process crashes in this state.
    pub(crate) fn dies(&mut self, node: u32, view: View<'_>) {
        self.on_crash(node, view.broker_epoch());
    }

    /// A process that was registered with this epoch crashes.
    pub(crate) fn on_crash(&mut self, node: u32, broker_epoch: Option<i64>) {
        if self.durability == Durability::PageCache {
            let seen = self.seen(node);
            seen.died = seen.died.max(broker_epoch);
        }
    }

    /// A machine has lost power, and with it the data that page-cache durability does not protect.
    pub(crate) fn without_power(&mut self, node: u32) {
        if self.durability == Durability::Fsync {
            return;
        }
        let has_lost = self.image.brokers().contains_key(&BrokerId(node as i32));
        let seen = self.seen(node);
        seen.has_lost = has_lost;
        seen.incarnations.clear();
    }

    /// The newest metadata that any node has applied.
    #[must_use]
    pub fn image(&self) -> &Image {
        &self.image
    }

    /// The offset up to which that metadata was applied.
    #[must_use]
    pub fn applied(&self) -> Offset {
        self.applied
    }

    /// The violations found since the last call.
    pub fn found(&mut self) -> Vec<String> {
        if let Some(rules) = &mut self.rules {
            self.found.append(&mut rules.found);
        }
        self.found.extend(self.stores.take_findings());
        std::mem::take(&mut self.found)
    }

    fn seen(&mut self, node: u32) -> &mut Seen {
        self.nodes.entry(node).or_default()
    }

    fn judge(&mut self, node: u32, verdict: Verdict) {
        if let Err(what) = verdict {
            self.found.push(format!("invariant: node {node}: {what}"));
        }
    }

    // --- inputs and effects of a node ---

    /// A node is about to get an input.
    pub(crate) fn input(&mut self, node: u32, input: &Input) {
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
        if let Input::Closed { conn } = input {
            if let Some(rules) = &mut self.rules {
                rules.on_closed(node, *conn);
            }
        }
        if let Input::Request { conn, header, body: Request::InitProducerId(request), .. } = input {
            self.producer_ids.on_request((node, *conn, header.correlation), request);
        }
    }

    /// A node emits an effect.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "of all effects, those that say something of what must hold across nodes"
    )]
    pub(crate) fn on_effect(&mut self, node: u32, life: u64, view: View<'_>, effect: &Effect) {
        self.enter(node, life, view);
        if let Effect::Reply { conn, correlation, body, .. } = effect {
            self.access.on_response((node, *conn, *correlation), life, view, body);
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
        match effect {
            Effect::Close { conn, .. } => {
                if let Some(rules) = &mut self.rules {
                    rules.on_closed(node, *conn);
                }
            }
            Effect::Note { text, .. } => {
                self.see_note(node, text);
                self.see_replacement_on_full_disk(node, view, text);
                self.keeps_producers &=
                    !text.contains("opening the log without producer snapshots");
                self.see_kept_log(node, view, text);
            }
            Effect::Store { ticket, op } => self.store(node, view, *ticket, op),
            Effect::Reply { body: Response::Fetch(fetch), .. } => {
                for verdict in clients::fetched(view, fetch) {
                    self.judge(node, verdict);
                }
            }
            Effect::Reply { body: Response::FetchSnapshot(response), .. } => {
                self.see_producers_sent(view, response)
            }
            Effect::Reply { body: Response::DeleteRecords(response), .. } => {
                self.on_records_deleted(node, view, response)
            }
            Effect::Call { body: Request::BrokerRegistration(asked), .. } => {
                let verdict = claims::registers(asked.previous_broker_epoch, self.seen(node).died);
                self.judge(node, verdict);
            }
            Effect::Call { body: Request::AssignReplicasToDirs(told), .. } => {
                self.judge(node, claims::assigns(view, told))
            }
            Effect::Call { body: Request::Fetch(fetch), .. } => {
                self.judge(node, handover::check_fetch(fetch))
            }
            Effect::Call { body: Request::WriteTxnMarkers(request), .. } => {
                self.see_markers(node, view, request)
            }
            Effect::Halt { why: Halt::Stopped } if !self.seen(node).has_failed => {
                self.seen(node).stopped =
                    view.partitions().filter_map(|p| Some((p.id, p.open_log()?.start()))).collect();
            }
            Effect::Reply { conn, correlation, body: Response::InitProducerId(given), .. } => {
                let verdict = self.producer_ids.on_response((node, *conn, *correlation), given);
                self.judge(node, verdict);
            }
            _ => {}
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "of all operations, those that change what a log holds"
    )]
    fn store(&mut self, node: u32, view: View<'_>, ticket: Ticket, op: &StoreOp) {
        self.stores.on_issued(node, ticket, op);
        self.see_replacement(node, view, op);
        let verdict = self.see_discard(node, view, op);
        self.judge(node, verdict);
        let seen = self.seen(node);
        match op {
            StoreOp::Create { log, .. } => seen.on_create(view, ticket, *log),
            StoreOp::Append { log, batches, .. } => {
                if let Some(partition) = view.by_log(*log) {
                    self.on_append(node, view, partition, batches);
                }
            }
            StoreOp::Clean { log, until, terms, peers_cleaned, .. } => {
                let verdict =
                    self.see_cleaning(node, view, (ticket, *log), (*until, *peers_cleaned), terms);
                self.judge(node, verdict);
            }
            StoreOp::Truncate { log, to } => {
                if let Some(replica) =
                    view.by_log(*log).and_then(|partition| seen.replicas.get_mut(&partition.id))
                {
                    replica.cut(*to);
                }
            }
            StoreOp::Restart { log, at } => seen.on_restart(view, ticket, *log, *at),
            StoreOp::Delete { log, .. } => seen.on_delete(view, ticket, *log),
            StoreOp::Save { name, bytes, .. } if name == ELECTION_FILE => {
                if let Ok(election) = Election::decode(&String::from_utf8_lossy(bytes)) {
                    seen.saving.insert(ticket, election);
                }
            }
            StoreOp::Save { dir, name, .. } => {
                seen.last_saves.on_issued(view, ticket, *dir, name);
                if let Some(snapshot) = epochs::Snapshot::of(view, *dir, name) {
                    seen.snapshots.insert(ticket, snapshot);
                }
                if let Some(switch) = copies::Switch::of(view, *dir, name) {
                    seen.switches.insert(ticket, switch);
                }
            }
            _ => {}
        }
        self.seen(node).switches.retain(|_, switch| !switch.is_abandoned(view));
    }

    fn on_append(&mut self, node: u32, view: View<'_>, partition: &Partition, batches: &[Batch]) {
        self.see_decisions(node, partition, batches);
        self.on_tiered_append(partition, batches);
        self.note_append_times(partition, batches);
        let kind = Kind::of(partition);
        if kind == Kind::Compacted {
            let verdict = self.see_catch_up(node, view, partition, batches);
            self.judge(node, verdict);
        }
        self.seen(node).replicas.entry(partition.id).or_default().append(batches, kind);
        if let Some(first) = batches.first()
            && kind == Kind::Metadata
        {
            let verdict = self.see_changes(node, partition, first.header().base_offset);
            self.judge(node, verdict);
        }
    }

    /// A node's store has completed an operation.
    pub fn stored(&mut self, node: u32, ticket: Ticket, is_ok: bool) {
        let seen = self.seen(node);
        seen.has_failed |= !is_ok;
        seen.last_saves.on_completed(ticket, is_ok);
        if is_ok {
            seen.deleting.remove(&ticket);
        }
        if let Some(id) = seen.restarting.remove(&ticket)
            && is_ok
            && let Some(replica) = seen.replicas.get_mut(&id)
        {
            replica.former = None;
        }
        if let Some(election) = seen.saving.remove(&ticket)
            && is_ok
        {
            self.see_election(node, election);
        }
    }

    /// A node has recovered from this disk. A vote that is durable there counts, even if the
    /// process that saved it crashed before the save completed.
    pub fn opened(&mut self, node: u32, disk: &Disk) {
        if let Some(path) =
            corruption::ESSENTIAL_FILES.into_iter().find(|path| disk.is_spoilt(path))
        {
            self.judge(node, Err(format!("started with a corrupt state file [{path}]")));
        }
        if let Some(Ok(election)) = disk
            .durable_content(ELECTION_FILE)
            .map(|file| Election::decode(&String::from_utf8_lossy(&file)))
        {
            self.see_election(node, election);
        }
    }

    fn see_election(&mut self, node: u32, election: Election) {
        let directory = self.seen(node).directory;
        let risen = self.voter_epochs.reach(directory, election.epoch.0);
        self.judge(node, risen);
        if let Some(voted) = election.voted {
            let verdict = self.votes.give((directory, election.epoch), voted).map_err(|_| {
                let first =
                    show::or_none(self.votes.get(&(directory, election.epoch)).map(show::voter));
                format!(
                    "voted twice in quorum epoch {}: for [{first}], then for [{}]",
                    election.epoch,
                    show::voter(&voted)
                )
            });
            self.judge(node, verdict);
        }
    }

    // --- state of a node ---

    /// A new process assigns new log ids, and emits effects before it is first inspected.
    fn enter(&mut self, node: u32, life: u64, view: View<'_>) {
        let seen = self.seen(node);
        seen.metadata_floor = view.metadata_floor();
        if std::mem::replace(&mut seen.life, life) != life {
            seen.incarnations.insert(view.incarnation());
            if view.offline_directories().iter().any(|dir| seen.lost_directories.contains(dir)) {
                seen.mistaken.insert(view.incarnation());
            }
            seen.incarnation = view.incarnation();
            seen.open_logs.clear();
            seen.logs.clear();
            seen.fingerprints.clear();
            seen.led.clear();
            seen.saving.clear();
            seen.snapshots.clear();
            seen.switches.clear();
            seen.creations = stale_logs::Creations::default();
            seen.decisions.clear();
            seen.restarting.clear();
            seen.cleaning.clear();
            seen.applied = Offset(-1);
            seen.has_failed = false;
            seen.has_exited = false;
            seen.last_saves = handover::LastSaves::default();
            // It crashed before they were deleted. It finds and opens them, until it has replayed
            // their deletion.
            for (id, replica) in std::mem::take(&mut seen.deleting).into_values() {
                seen.replicas.entry(id).or_insert(replica);
            }
            for replica in seen.replicas.values_mut() {
                replica.high = Offset::ZERO;
            }
            if let Some(rules) = &mut self.rules {
                rules.on_start(node);
            }
            if let Some(it) = &mut self.coordinators {
                it.on_start(node);
            }
        }
    }

    /// Whether this response may report a higher high watermark than any leader was seen to have.
    /// The leader's log may go offline before the event is over.
    #[must_use]
    pub(crate) fn tells_news(&self, answer: &Response) -> bool {
        let Response::Fetch(answer) = answer else { return true };
        let is_more = |topic: Uuid, data: &PartitionData| {
            let known = self.truths.get(&PartitionId { topic, index: data.partition_index });
            known.is_some_and(|known| data.high_watermark > known.high)
        };
        answer
            .responses
            .iter()
            .any(|topic| topic.partitions.iter().any(|data| is_more(topic.topic_id, data)))
    }

    /// Checks a node's state after an event, for the replicas that may have changed.
    pub fn look(&mut self, node: u32, life: u64, view: View<'_>) {
        self.enter(node, life, view);
        self.on_wall(self.expiry_time(view));
        self.judge(node, self.see_time(view));
        if !self.seen(node).has_exited {
            if let Some(rules) = &mut self.rules {
                rules.on_view(node, view, &self.image);
            }
        }
        // Its leaderships may come from metadata that it has just applied.
        let applied = view.applied();
        if std::mem::replace(&mut self.seen(node).applied, applied) != applied {
            self.access.on_applied(node, applied);
            let verdict = self
                .see_image(node, applied, view.image())
                .and_then(|()| self.see_configs(node, view));
            self.judge(node, verdict);
        }
        for partition in view.touched() {
            self.check_touched(node, view, partition);
        }
        self.found.extend(
            self.access
                .judge(self.truths.get(&View::METADATA).map_or(Offset::ZERO, |truth| truth.high)),
        );
        self.check_coordinators(node, |it, oracle| it.on_settled(oracle, node, view));
        if let Some(epoch) = view.quorum_led() {
            self.check_quorum_leader(node, epoch);
        }
    }

    /// Checks a replica that an event has touched, if its state has changed.
    fn check_touched<'a>(&mut self, node: u32, view: View<'a>, partition: &'a Partition) {
        self.see_open_log(node, partition);
        if partition.leader().is_none() {
            self.seen(node).led.remove(&partition.id);
        }
        let Some(now) = fingerprint(view, partition) else { return };
        self.see_synced(node, partition);
        let seen = self.seen(node);
        let before = seen.fingerprints.insert(partition.id, now);
        if before == Some(now) {
            return;
        }
        seen.logs.insert(partition.log, partition.id);
        if let Some(start) = now.log_start
            && before.is_none_or(|before| before.log_start != now.log_start)
        {
            self.reference.on_log_start(node, partition.id, start);
        } else if before.is_none() {
            self.reference.on_local_start(node, partition.id, now.local_start);
        }
        // It may have led, advanced the high watermark and stepped down within one event, and may
        // even have been elected in that event.
        let led_before = before.and_then(|before| before.leadership);
        let led =
            partition.leader().is_some() || led_before.is_some() || view.was_elected(partition.id);
        let kept_leading =
            led_before.zip(now.leadership).is_some_and(|((before, ..), (now, ..))| before == now);
        let verdict = if kept_leading {
            self.see_log_start(node, view, partition, now.local_start)
        } else {
            Ok(())
        };
        let verdict = verdict
            .and(self.see_local_start(view, partition, now.local_start))
            .and(self.see(node, view, partition, led));
        self.judge(node, verdict.map_err(|what| format!("{}: {what}", partition.folder())));
    }

    fn check_quorum_leader(&mut self, node: u32, epoch: LeaderEpoch) {
        let is_new = self.quorum_leaders.get(&epoch).is_none();
        let verdict = self.quorum_leaders.give(epoch, node).map_err(|_| {
            format!(
                "two leaders of the metadata quorum in epoch {epoch}: {} and {node}",
                show::or_none(self.quorum_leaders.get(&epoch))
            )
        });
        self.judge(node, verdict);
        if is_new {
            let verdict = self.see_elected(node, epoch);
            self.judge(node, verdict);
        }
    }

    /// Whether committed records may be lost with the leader: the topic allows unclean elections,
    /// or an operator has requested one.
    fn may_lose(&self, image: &Image, id: PartitionId) -> bool {
        if self.given_up.contains(&id) {
            return true;
        }
        let topic = image.topic_by_id(id.topic);
        let setting = topic.and_then(|topic| {
            image.properties(&Resource::topic(&topic.name)).get("unclean.leader.election.enable")
        });
        setting.is_some_and(|value| value == "true")
    }

    fn see<'a>(
        &mut self,
        node: u32,
        view: View<'a>,
        partition: &'a Partition,
        led: bool,
    ) -> Verdict {
        let (id, high) = (partition.id, partition.high());
        let log = view.log(partition).expect("looked at above");
        let committed = self.truths.get(&id).map_or(Offset::ZERO, |truth| truth.high);
        if led && log.start() > committed && !self.may_lose(view.image(), id) {
            // It was committed and deleted within one event.
            self.see_committed(node, partition, log.start().min(high), led)?;
        }
        let seen = self.seen(node);
        seen.missing.remove(&id);
        let has_lost = seen.has_lost;
        if let Some(start) = seen
            .stopped
            .remove(&id)
            .filter(|start| log.start() < *start && !has_lost && !seen.lost.contains(&id))
        {
            return Err(format!(
                "the log start offset is {}, but was {start} at the clean shutdown",
                log.start()
            ));
        }
        let replica = seen.replicas.entry(id).or_default();
        let before = replica.durable;
        let known = replica.end;
        let high_before = replica.high;
        replica.see(log, has_lost)?;
        self.check_durable_batches(node, id, before)?;
        let is_metadata = id == View::METADATA;
        if !is_metadata && self.may_lose(view.image(), id) {
            if let Some(it) = &mut self.coordinators {
                it.on_unclean(partition);
            }
            return Ok(());
        }
        self.seen(node).replicas.get_mut(&id).expect("just seen").reach(high)?;
        self.see_committed(node, partition, high, led)?;
        if let Some(leader) = partition.leader() {
            match leader.isr() {
                None => self.see_quorum_high(node, leader, known, high > high_before)?,
                Some(isr) => {
                    if self.nodes[&node].led.get(&id).is_none_or(|led| led.epoch != leader.epoch) {
                        self.see_producers(partition, log, self.expiry_time(view))?;
                    }
                    self.see_leader(node, partition, leader, isr)?;
                    self.see_min_isr(node, view, partition, isr, high > high_before)?;
                }
            }
        }
        if is_metadata {
            self.see_voters(node, view)?;
        }
        if high > committed && !is_metadata { self.see_candidates(id) } else { Ok(()) }
    }

    /// A batch that has become durable from `before` on must equal that of every other replica in its
    /// epoch. An append that failed is rolled back, and its offsets are reassigned.
    fn check_durable_batches(&mut self, node: u32, id: PartitionId, before: Offset) -> Verdict {
        let replica = &self.nodes[&node].replicas[&id];
        for (base, held) in
            replica.content.range(before..).take_while(|(_, held)| held.next <= replica.durable)
        {
            let given = self.batches.entry((id, held.epoch)).or_default();
            match given.get(base) {
                None => given.insert(*base, held.crc),
                // A batch fetched from a compacted log may be a remainder that a cleaner has left.
                Some(crc)
                    if *crc == held.crc
                        || self
                            .truths
                            .get(&id)
                            .is_some_and(|truth| truth.has_whole(*base, held)) => {}
                Some(crc) => {
                    return Err(format!(
                        "offset {base} was durable as a batch with checksum {crc}, but now holds \
                         [{held}]"
                    ));
                }
            }
        }
        Ok(())
    }

    /// A replica considers everything below `high` committed. Passes the newly committed batches to
    /// the reference model.
    fn see_committed(
        &mut self,
        node: u32,
        partition: &Partition,
        high: Offset,
        led: bool,
    ) -> Verdict {
        let replica = self.nodes.entry(node).or_default().replicas.entry(partition.id).or_default();
        let truth = self.truths.entry(partition.id).or_default();
        if Kind::of(partition) == Kind::Compacted {
            truth.keys.get_or_insert_default();
        }
        let before = truth.high;
        truth.compare(replica, high, led)?;
        replica.catch_up.on_replicated(high.min(replica.durable));
        let committed =
            || truth.content.range(before..).filter_map(|(_, held)| held.batch.as_ref());
        if partition.id == View::METADATA {
            for batch in committed() {
                self.access.on_committed(batch);
            }
        }
        if let Some(it) = &mut self.coordinators {
            it.on_changed(node, partition, committed());
        }
        // To the model, the logs of the transaction and share coordinators are like any other.
        let owner = if matches!(&*partition.topic, TRANSACTIONS_TOPIC | SHARE_STATE) {
            Owner::Clients
        } else {
            partition.owner
        };
        committed().try_for_each(|batch| self.reference.commit(partition.id, owner, batch))
    }

    fn see_leader(
        &mut self,
        node: u32,
        partition: &Partition,
        leader: &Leader,
        isr: &Isr,
    ) -> Verdict {
        let id = partition.id;
        self.leaders.give((id, leader.epoch), node).map_err(|_| {
            format!(
                "two leaders in epoch {}: {} and {node}",
                leader.epoch,
                show::or_none(self.leaders.get(&(id, leader.epoch)))
            )
        })?;
        let epoch = leader.epoch;
        let now = self.reference.now();
        let anew = || Led { epoch, since: now, counted: BTreeSet::new(), is_below_min: false };
        let led = self.seen(node).led.entry(id).or_insert_with(anew);
        if led.epoch != epoch {
            *led = anew();
        }
        if !led.counted.iter().eq(isr.counting()) {
            led.counted = isr.counting().copied().collect();
        }
        self.see_counted(id)?;
        // A replica that the controller has removed meanwhile no longer counts.
        let decided = self.image.partition(id);
        let members = isr
            .confirmed()
            .iter()
            .filter(|member| decided.is_some_and(|decided| decided.isr.contains(member)));
        // Neither does a replica that has given up its log with the controller's approval. The
        // controller now rejects the leader's earlier proposals.
        let gives_up = |member: &&BrokerId| {
            decided.and_then(|decided| decided.directory(**member)) == Some(directory::LOST)
        };
        // Proposals of a deposed leader are rejected too.
        let proposed = isr
            .proposed()
            .filter(|_| decided.is_some_and(|decided| decided.leader_epoch == leader.epoch));
        // A leader also cannot know immediately that a proposed replica has restarted with a
        // shorter log. The controller rejects a proposal with a stale broker epoch (KIP-903).
        let is_void = |member: &BrokerId| names_former_life(&self.image, isr, *member);
        let is_out = |member: &BrokerId| {
            isr.confirmed().contains(member) || gives_up(&member) || is_void(member)
        };
        let joining = proposed.into_iter().flatten().filter(|member| !is_out(member));
        let all = members.chain(joining).copied();
        invariant::committed_by_all(
            leader.high(),
            all.filter_map(|member| Some((member, self.end_of(member, id)?))),
        )
    }

    /// The leader must count every member of the ISR in the newest known metadata.
    fn see_counted(&self, id: PartitionId) -> Verdict {
        let Some(decided) = self.image.partition(id) else { return Ok(()) };
        let leader =
            decided.leader.and_then(|leader| self.nodes.get(&u32::try_from(leader.0).ok()?));
        match leader.and_then(|seen| seen.led.get(&id)) {
            Some(led) if led.epoch == decided.leader_epoch => {
                invariant::counts_for_leader(&decided.isr, &led.counted)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The durable end offset of a replica that is expected to have its data.
    fn end_of(&self, member: BrokerId, id: PartitionId) -> Option<Offset> {
        let is_replica =
            self.image.partition(id).is_some_and(|decided| decided.replicas.contains(&member));
        let seen = self.nodes.get(&u32::try_from(member.0).ok()?)?;
        if !is_replica || self.has_lost(member, seen, id) {
            return None;
        }
        Some(seen.replicas.get(&id)?.durable)
    }

    /// Whether it has lost data that its next registration will report.
    fn has_lost(&self, member: BrokerId, seen: &Seen, id: PartitionId) -> bool {
        let lay_on_lost_disk = seen.lost.contains(&id);
        ((seen.has_lost || lay_on_lost_disk) && self.is_yet_to_tell(member, seen))
            || (lay_on_lost_disk && self.names_lost_disk(member, seen))
    }

    /// Whether the registered process lists a lost disk, because it could not open the new disk and
    /// mistook it for the lost one (adr/0006).
    fn names_lost_disk(&self, member: BrokerId, seen: &Seen) -> bool {
        let registered = self
            .image
            .brokers()
            .get(&member)
            .filter(|broker| seen.mistaken.contains(&broker.incarnation));
        registered.is_some_and(|broker| {
            broker.directories.iter().any(|dir| seen.lost_directories.contains(dir))
        })
    }

    fn is_yet_to_tell(&self, member: BrokerId, seen: &Seen) -> bool {
        let registered = self.image.brokers().get(&member);
        registered.is_none_or(|broker| !seen.incarnations.contains(&broker.incarnation))
    }

    fn see_image(&mut self, node: u32, applied: Offset, image: &Image) -> Verdict {
        // A large cluster compares a sample of its images.
        let stride = (image.brokers().len() * image.counts().0 / IMAGES_COMPARED_UP_TO + 1) as i64;
        if stride == 1 || (applied.0 % stride == 0 && node.is_multiple_of(16)) {
            let mut hasher = crate::world::trace::Trace::default();
            image.hash(&mut hasher);
            self.images.give(applied, hasher.finish()).map_err(|_| {
                format!("the metadata image at offset {applied} differs between nodes")
            })?;
        }
        if applied <= self.applied {
            return Ok(());
        }
        for (id, broker) in image.brokers() {
            self.registrations.reach(id.0, broker.epoch)?;
        }
        let is_orphan =
            |of: &&Resource| of.kind == ResourceKind::Topic && image.topic(&of.name).is_none();
        if let Some(of) = image.configured().find(is_orphan) {
            return Err(format!(
                "topic {} has configuration overrides, but does not exist",
                of.name
            ));
        }
        self.applied = applied;
        let before = std::mem::replace(&mut self.image, image.clone());
        if let Some(rules) = &mut self.rules {
            rules.on_metadata(&before, image);
        }
        self.features.on_metadata(&before, image);
        let mut changed: Vec<_> = image.changed_topics(&before).collect();
        if before.counts().0
            + changed.iter().filter(|topic| before.topic_by_id(topic.id).is_none()).count()
            != image.counts().0
        {
            self.deleted.extend(
                before
                    .topics()
                    .filter(|topic| image.topic_by_id(topic.id).is_none())
                    .map(|topic| topic.name.to_string()),
            );
        }
        let is_reconfigured =
            |of: &Resource| image.properties(of).get(MIN_ISR) != before.properties(of).get(MIN_ISR);
        if image.has_elr() != before.has_elr()
            || image.configured().chain(before.configured()).any(is_reconfigured)
        {
            changed = image.topics().collect();
        }
        for topic in changed {
            self.check_topic_change(&before, image, topic)?;
        }
        Ok(())
    }

    /// Checks the partitions of a topic whose state or `min.insync.replicas` may have changed.
    fn check_topic_change(&self, before: &Image, image: &Image, topic: &Topic) -> Verdict {
        let is_min_unchanged = min_isr(image, &topic.name) == min_isr(before, &topic.name);
        for (index, decided) in &topic.partitions {
            let id = PartitionId { topic: topic.id, index: *index };
            if before.partition(id) != Some(decided) || !is_min_unchanged {
                self.check_partition_change((before, image), topic, *index, is_min_unchanged)
                    .map_err(|what| format!("{}-{index}: {what}", topic.name))?;
            }
        }
        Ok(())
    }

    fn check_partition_change(
        &self,
        (before, image): (&Image, &Image),
        topic: &Topic,
        index: PartitionIndex,
        is_min_unchanged: bool,
    ) -> Verdict {
        let id = PartitionId { topic: topic.id, index };
        let decided = &topic.partitions[&index];
        let former = before.partition(id);
        if let Some(former) = former {
            invariant::succession(former, decided)?;
            self.see_recorded_start(&topic.name, id, &former.tiered_start, &decided.tiered_start)?;
        } else {
            check_new_partition([before, image], id, decided)?;
        }
        if is_min_unchanged {
            self.check_written_off((before, image), &topic.name, id)?;
        }
        let is_confirmed = former.is_some_and(|former| must_be_confirmed(former, decided));
        let min = if is_confirmed { min_isr(image, &topic.name) } else { None };
        invariant::partition(decided, min, |id| image.is_active(id))?;
        self.see_candidates(id)?;
        self.see_counted(id)
    }

    /// Every electable replica has all committed records.
    fn see_candidates(&self, id: PartitionId) -> Verdict {
        let image = &self.image;
        let Some(decided) = image.partition(id) else { return Ok(()) };
        if self.may_lose(image, id) {
            return Ok(());
        }
        let Decided { isr, elr, .. } = decided;
        let Some(truth) = self.truths.get(&id) else { return Ok(()) };
        let none = Replica::default();
        for member in isr.iter().chain(elr) {
            let Some(seen) = u32::try_from(member.0).ok().and_then(|node| self.nodes.get(&node))
            else {
                continue;
            };
            // A replica in a directory that its broker no longer has cannot be elected.
            if self.has_lost(*member, seen, id)
                || (seen.lost.contains(&id) && !is_at_hand(image, decided, *member))
            {
                continue;
            }
            // It is elected only if no other member has a longer log.
            if seen.has_old_disks && decided.unverified.contains(member) {
                continue;
            }
            let replica = seen.replicas.get(&id).unwrap_or(&none);
            let held = truth
                .is_held_by(replica)
                .and_then(|()| invariant::placed(decided, *member, truth.high));
            held.map_err(|what| {
                format!(
                    "broker {member} is electable (ISR {}, ELR {}): {what}",
                    show::list(isr),
                    show::list(elr)
                )
            })?;
        }
        Ok(())
    }
}

/// A new partition has at least as many replicas as the smallest other one of its topic.
fn check_new_partition(images: [&Image; 2], id: PartitionId, decided: &Decided) -> Verdict {
    let partitions = images
        .into_iter()
        .filter_map(|image| image.topic_by_id(id.topic))
        .flat_map(|topic| &topic.partitions);
    let others = partitions.filter(|(index, _)| **index != id.index);
    let fewest = others.map(|(_, other)| other.replicas.len()).min();
    if fewest.is_some_and(|fewest| decided.replicas.len() < fewest) {
        let what =
            "the partition was created with fewer replicas than the topic's other partitions";
        return Err(what.to_owned());
    }
    Ok(())
}

/// Whether a sufficient ISR must have an empty ELR after this step: the leader expanded the ISR, or
/// only `min.insync.replicas` changed. After a change by the controller the ELR stays until the
/// leader confirms the ISR, and `see_candidates` checks that nothing is committed without it.
fn must_be_confirmed(before: &Decided, after: &Decided) -> bool {
    let is_expanded = before.leader == after.leader && before.isr.len() < after.isr.len();
    before == after || (is_expanded && after.partition_epoch == before.partition_epoch + 1)
}

/// Whether a leader proposes a broker with a stale broker epoch.
fn names_former_life(image: &Image, isr: &Isr, member: BrokerId) -> bool {
    image
        .brokers()
        .get(&member)
        .is_some_and(|broker| (0..broker.epoch).contains(&isr.proposed_epoch(member)))
}

/// Whether a replica is in a directory that its broker has, according to the metadata.
pub(crate) fn is_at_hand(image: &Image, decided: &Decided, member: BrokerId) -> bool {
    let known = image.brokers().get(&member).zip(decided.directory(member));
    known.is_none_or(|(broker, told)| broker.has_directory(told))
}

/// A topic's own `min.insync.replicas`, if it is set.
fn min_isr(image: &Image, topic: &str) -> Option<usize> {
    if !image.has_elr() {
        return None;
    }
    image.properties(&Resource::topic(topic)).get(MIN_ISR)?.parse().ok()
}

fn fingerprint<'a>(view: View<'a>, partition: &'a Partition) -> Option<Fingerprint> {
    let log = view.log(partition)?;
    let leadership = partition.leader().map(|leader| {
        let with = |all: u64, member: &BrokerId| all | 1 << (member.0 % 32);
        let asks = |isr: &Isr| {
            isr.counting().fold(0, with) << 32 | isr.proposed().into_iter().flatten().fold(0, with)
        };
        let isr = leader.isr().map_or((0, 0), |isr| (isr.partition_epoch(), asks(isr)));
        (leader.epoch, isr.0, isr.1)
    });
    Some(Fingerprint {
        local_start: log.start(),
        end: log.end(),
        durable: log.durable(),
        high: partition.high(),
        leadership,
        log_start: view.log_start(partition),
    })
}
