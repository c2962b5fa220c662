//! Checks a node's state after each event: its logs, its high watermarks and its leaderships.

use super::replica::Kind;
use super::{Fingerprint, Leadership, NodeState, Oracle, kafka_compat, stale_logs};
use crate::plan::transactions::SHARE_STATE;
use klamm_core::broker::View;
use klamm_explore::show;
use klamm_log::partition::isr::Isr;
use klamm_log::partition::leader::Leader;
use klamm_log::partition::{Owner, Partition};
use klamm_metadata::controller::{Image, directory};
use klamm_metadata::invariant::{self, Verdict};
use klamm_protocol::Response;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, Uuid};
use klamm_protocol::topic::name::TRANSACTIONS_TOPIC;
use klamm_protocol::wire::api::fetch::PartitionData;
use std::collections::BTreeSet;

impl Oracle {
    /// A new process assigns new log ids, and emits effects before it is first inspected.
    pub(super) fn track_process(&mut self, node: u32, process_id: u64, view: View<'_>) {
        let node_state = self.node_mut(node);
        node_state.metadata_floor = view.metadata_floor();
        if std::mem::replace(&mut node_state.process_id, process_id) != process_id {
            node_state.incarnations.insert(view.incarnation());
            if view
                .offline_directories()
                .iter()
                .any(|dir| node_state.lost_directories.contains(dir))
            {
                node_state.processes_with_lost_disk.insert(view.incarnation());
            }
            node_state.incarnation = view.incarnation();
            node_state.open_logs.clear();
            node_state.logs.clear();
            node_state.fingerprints.clear();
            node_state.led.clear();
            node_state.saving.clear();
            node_state.snapshots.clear();
            node_state.switches.clear();
            node_state.creations = stale_logs::Creations::default();
            node_state.decisions.clear();
            node_state.restarting.clear();
            node_state.cleaning.clear();
            node_state.applied = Offset(-1);
            node_state.has_failed = false;
            node_state.has_exited = false;
            node_state.last_saves = kafka_compat::LastSaves::default();
            // It crashed before they were deleted. It finds and opens them, until it has replayed
            // their deletion.
            for (id, replica) in std::mem::take(&mut node_state.deleting).into_values() {
                node_state.replicas.entry(id).or_insert(replica);
            }
            for replica in node_state.replicas.values_mut() {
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
    pub(crate) fn may_reveal_high_watermark(&self, response: &Response) -> bool {
        let Response::Fetch(response) = response else { return true };
        let is_more = |topic: Uuid, data: &PartitionData| {
            let known =
                self.committed_logs.get(&PartitionId { topic, index: data.partition_index });
            known.is_some_and(|known| data.high_watermark > known.high)
        };
        response
            .responses
            .iter()
            .any(|topic| topic.partitions.iter().any(|data| is_more(topic.topic_id, data)))
    }

    /// Checks a node's state after an event, for the replicas that may have changed.
    pub fn check_node(&mut self, node: u32, process_id: u64, view: View<'_>) {
        self.track_process(node, process_id, view);
        self.advance_wall_clock(view);
        self.report(node, self.check_time(view));
        if !self.node_mut(node).has_exited
            && let Some(rules) = &mut self.rules
        {
            rules.on_view(node, view, &self.image);
        }
        // Its leaderships may come from metadata that it has just applied.
        let applied = view.applied();
        if std::mem::replace(&mut self.node_mut(node).applied, applied) != applied {
            self.access.on_applied(node, applied);
            let verdict = self
                .check_image(node, applied, view.image())
                .and_then(|()| self.check_configs(node, view));
            self.report(node, verdict);
        }
        for partition in view.touched() {
            self.check_touched(node, view, partition);
        }
        if let Some(rules) = &mut self.rules {
            rules.after_event(&self.image);
        }
        let committed = self.committed_high(View::METADATA);
        self.violations.extend(self.access.take_violations(committed));
        self.check_coordinators(node, |it, oracle| it.after_event(oracle, node, view));
        if let Some(epoch) = view.quorum_led() {
            self.check_quorum_leader(node, epoch);
        }
    }

    /// Checks a replica that an event has touched, if its state has changed.
    fn check_touched<'a>(&mut self, node: u32, view: View<'a>, partition: &'a Partition) {
        self.track_open_log(node, partition);
        if partition.leader().is_none() {
            self.node_mut(node).led.remove(&partition.id);
        }
        let Some(now) = fingerprint(view, partition) else { return };
        self.track_synced(node, partition);
        let node_state = self.node_mut(node);
        let before = node_state.fingerprints.insert(partition.id, now);
        if before == Some(now) {
            return;
        }
        node_state.logs.insert(partition.log, partition.id);
        if let Some(rules) = &mut self.rules {
            rules.on_replica(view, partition);
        }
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
            self.check_log_start(node, view, partition, now.local_start)
        } else {
            Ok(())
        };
        let verdict = verdict
            .and(self.check_local_start(view, partition, now.local_start))
            .and(self.check_replica(node, view, partition, led))
            .and(if before.is_none() { self.check_opened(view, partition) } else { Ok(()) });
        self.report(node, verdict.map_err(|what| format!("{}: {what}", partition.folder())));
    }

    fn check_quorum_leader(&mut self, node: u32, epoch: LeaderEpoch) {
        let is_new = self.quorum_leaders.get(&epoch).is_none();
        let verdict = self.quorum_leaders.assign(epoch, node).map_err(|_| {
            format!(
                "two leaders of the metadata quorum in epoch {epoch}: {} and {node}",
                show::or_none(self.quorum_leaders.get(&epoch))
            )
        });
        self.report(node, verdict);
        if is_new {
            let verdict = self.check_new_quorum_leader(node, epoch);
            self.report(node, verdict);
        }
    }

    pub(super) fn check_replica<'a>(
        &mut self,
        node: u32,
        view: View<'a>,
        partition: &'a Partition,
        led: bool,
    ) -> Verdict {
        let (id, high) = (partition.id, partition.high_watermark());
        let log = view.log(partition).expect("a replica with a fingerprint has a log");
        let committed = self.committed_high(id);
        if led && log.start() > committed && !self.may_lose(view.image(), id) {
            // It was committed and deleted within one event.
            self.check_committed(node, partition, log.start().min(high), led)?;
        }
        let node_state = self.node_mut(node);
        node_state.missing.remove(&id);
        let has_lost = node_state.has_lost;
        if let Some(start) = node_state
            .stopped
            .remove(&id)
            .filter(|start| log.start() < *start && !has_lost && !node_state.lost.contains(&id))
        {
            return Err(format!(
                "the log start offset is {}, but was {start} at the clean shutdown",
                log.start()
            ));
        }
        let replica = node_state.replicas.entry(id).or_default();
        let before = replica.durable;
        let known = replica.end;
        let high_before = replica.high;
        replica.check_log(log, has_lost)?;
        self.check_durable_batches(node, id, before)?;
        let is_metadata = id == View::METADATA;
        if !is_metadata && self.may_lose(view.image(), id) {
            if let Some(it) = &mut self.coordinators {
                it.on_unclean(partition);
            }
            return Ok(());
        }
        self.node_mut(node)
            .replicas
            .get_mut(&id)
            .expect("it was just inserted")
            .advance_high_watermark(high)?;
        self.check_committed(node, partition, high, led)?;
        if let Some(leader) = partition.leader() {
            match leader.isr() {
                None => self.check_quorum_commit(node, leader, known, high > high_before)?,
                Some(isr) => {
                    if self.nodes[&node].led.get(&id).is_none_or(|led| led.epoch != leader.epoch) {
                        self.check_producers(partition, log, self.expiry_time(view))?;
                    }
                    self.check_leader(node, partition, leader, isr)?;
                    self.check_min_isr(node, view, partition, isr, high > high_before)?;
                }
            }
        }
        if is_metadata {
            self.check_voters(node, view)?;
        }
        if high > committed && !is_metadata { self.check_electable_replicas(id) } else { Ok(()) }
    }

    /// A batch that has become durable from `before` on must equal that of every other replica in
    /// its epoch. An append that failed is rolled back, and its offsets are reassigned.
    fn check_durable_batches(&mut self, node: u32, id: PartitionId, before: Offset) -> Verdict {
        let replica = &self.nodes[&node].replicas[&id];
        for (base, entry) in
            replica.content.range(before..).take_while(|(_, entry)| entry.next <= replica.durable)
        {
            let checksums = self.batches.entry((id, entry.epoch)).or_default();
            match checksums.get(base) {
                None => checksums.insert(*base, entry.crc),
                // A batch fetched from a compacted log may be a remainder that a cleaner has left.
                Some(crc)
                    if *crc == entry.crc
                        || self.committed_logs.get(&id).is_some_and(|committed_log| {
                            committed_log.is_valid_remainder(*base, entry)
                        }) => {}
                Some(crc) => {
                    return Err(format!(
                        "offset {base} was durable as a batch with checksum {crc}, but now holds \
                         [{entry}]"
                    ));
                }
            }
        }
        Ok(())
    }

    /// A replica considers everything below `high` committed. Passes the newly committed batches to
    /// the reference model.
    fn check_committed(
        &mut self,
        node: u32,
        partition: &Partition,
        high: Offset,
        led: bool,
    ) -> Verdict {
        let replica = self.nodes.entry(node).or_default().replicas.entry(partition.id).or_default();
        let committed_log = self.committed_logs.entry(partition.id).or_default();
        if Kind::of(partition) == Kind::Compacted {
            committed_log.keys.get_or_insert_default();
        }
        let before = committed_log.high;
        committed_log.compare(replica, high, led)?;
        replica.catch_up.on_replicated(high.min(replica.durable));
        let committed =
            || committed_log.content.range(before..).filter_map(|(_, entry)| entry.batch.as_ref());
        if partition.id == View::METADATA {
            for batch in committed() {
                self.access.on_committed(batch);
                self.features.on_metadata_batch(batch);
            }
        }
        if let Some(rules) = &mut self.rules {
            committed().for_each(|batch| rules.on_commit(&partition.topic, batch));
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

    fn check_leader(
        &mut self,
        node: u32,
        partition: &Partition,
        leader: &Leader,
        isr: &Isr,
    ) -> Verdict {
        let id = partition.id;
        self.leaders.assign((id, leader.epoch), node).map_err(|_| {
            format!(
                "two leaders in epoch {}: {} and {node}",
                leader.epoch,
                show::or_none(self.leaders.get(&(id, leader.epoch)))
            )
        })?;
        let epoch = leader.epoch;
        let now = self.reference.now();
        let new_leadership =
            || Leadership { epoch, since: now, counted: BTreeSet::new(), is_below_min: false };
        let led = self.node_mut(node).led.entry(id).or_insert_with(new_leadership);
        if led.epoch != epoch {
            *led = new_leadership();
        }
        if !led.counted.iter().eq(isr.maximal_members()) {
            led.counted = isr.maximal_members().copied().collect();
        }
        self.check_counted_replicas(id)?;
        // A replica that the controller has removed meanwhile no longer counts.
        let state = self.image.partition(id);
        let members = isr
            .confirmed()
            .iter()
            .filter(|member| state.is_some_and(|state| state.isr.contains(member)));
        // Neither does a replica that has given up its log with the controller's approval. The
        // controller now rejects the leader's earlier proposals.
        let is_written_off = |member: &&BrokerId| {
            state.and_then(|state| state.directory(**member)) == Some(directory::LOST)
        };
        // Proposals of a deposed leader are rejected too.
        let proposed = isr
            .proposed()
            .filter(|_| state.is_some_and(|state| state.leader_epoch == leader.epoch));
        // A leader also cannot know immediately that a proposed replica has restarted with a
        // shorter log. The controller rejects a proposal with a stale broker epoch (KIP-903).
        let is_stale = |member: &BrokerId| has_stale_broker_epoch(&self.image, isr, *member);
        let is_out = |member: &BrokerId| {
            isr.confirmed().contains(member) || is_written_off(&member) || is_stale(member)
        };
        let joining = proposed.into_iter().flatten().filter(|member| !is_out(member));
        let all = members.chain(joining).copied();
        invariant::committed_by_all(
            leader.high_watermark(),
            all.filter_map(|member| Some((member, self.end_of(member, id)?))),
        )
    }

    /// The leader must count every member of the ISR in the newest known metadata.
    pub(super) fn check_counted_replicas(&self, id: PartitionId) -> Verdict {
        let Some(state) = self.image.partition(id) else { return Ok(()) };
        let leader = state.leader.and_then(|leader| self.nodes.get(&u32::try_from(leader.0).ok()?));
        match leader.and_then(|node_state| node_state.led.get(&id)) {
            Some(led) if led.epoch == state.leader_epoch => {
                invariant::leader_waits_for_isr(&state.isr, &led.counted)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The durable end offset of a replica that is expected to have its data.
    fn end_of(&self, member: BrokerId, id: PartitionId) -> Option<Offset> {
        let is_replica =
            self.image.partition(id).is_some_and(|state| state.replicas.contains(&member));
        let node_state = self.nodes.get(&u32::try_from(member.0).ok()?)?;
        if !is_replica || self.has_lost(member, node_state, id) {
            return None;
        }
        Some(node_state.replicas.get(&id)?.durable)
    }

    /// Whether it has lost data that its next registration will report.
    pub(super) fn has_lost(
        &self,
        member: BrokerId,
        node_state: &NodeState,
        id: PartitionId,
    ) -> bool {
        let was_on_lost_disk = node_state.lost.contains(&id);
        ((node_state.has_lost || was_on_lost_disk) && self.awaits_registration(member, node_state))
            || (was_on_lost_disk && self.registered_lost_disk(member, node_state))
    }

    /// Whether the registered process lists a lost disk, because it could not open the new disk and
    /// mistook it for the lost one (adr/0006).
    fn registered_lost_disk(&self, member: BrokerId, node_state: &NodeState) -> bool {
        let registered = self
            .image
            .brokers()
            .get(&member)
            .filter(|broker| node_state.processes_with_lost_disk.contains(&broker.incarnation));
        registered.is_some_and(|broker| {
            broker.directories.iter().any(|dir| node_state.lost_directories.contains(dir))
        })
    }

    pub(super) fn awaits_registration(&self, member: BrokerId, node_state: &NodeState) -> bool {
        let registered = self.image.brokers().get(&member);
        registered.is_none_or(|broker| !node_state.incarnations.contains(&broker.incarnation))
    }
}

/// Whether a leader proposes a broker with a stale broker epoch.
pub(super) fn has_stale_broker_epoch(image: &Image, isr: &Isr, member: BrokerId) -> bool {
    image
        .brokers()
        .get(&member)
        .is_some_and(|broker| (0..broker.epoch).contains(&isr.proposed_epoch(member)))
}

fn fingerprint<'a>(view: View<'a>, partition: &'a Partition) -> Option<Fingerprint> {
    let log = view.log(partition)?;
    let leadership = partition.leader().map(|leader| {
        let with = |all: u64, member: &BrokerId| all | 1 << (member.0 % 32);
        let mask = |isr: &Isr| {
            isr.maximal_members().fold(0, with) << 32
                | isr.proposed().into_iter().flatten().fold(0, with)
        };
        let isr = leader.isr().map_or((0, 0), |isr| (isr.partition_epoch(), mask(isr)));
        (leader.epoch, isr.0, isr.1)
    });
    Some(Fingerprint {
        local_start: log.start(),
        end: log.end(),
        durable: log.durable(),
        high: partition.high_watermark(),
        leadership,
        log_start: view.log_start(partition),
    })
}
