//! Checks a node's state after each event: its logs, its high watermarks and its leaderships.

use super::replica::Kind;
use super::{Fingerprint, Led, Oracle, Seen, kafka_compat, stale_logs};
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
    pub(super) fn enter(&mut self, node: u32, life: u64, view: View<'_>) {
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
            seen.last_saves = kafka_compat::LastSaves::default();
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

    pub(super) fn see<'a>(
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
    pub(super) fn see_counted(&self, id: PartitionId) -> Verdict {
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
    pub(super) fn has_lost(&self, member: BrokerId, seen: &Seen, id: PartitionId) -> bool {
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

    pub(super) fn is_yet_to_tell(&self, member: BrokerId, seen: &Seen) -> bool {
        let registered = self.image.brokers().get(&member);
        registered.is_none_or(|broker| !seen.incarnations.contains(&broker.incarnation))
    }
}

/// Whether a leader proposes a broker with a stale broker epoch.
pub(super) fn names_former_life(image: &Image, isr: &Isr, member: BrokerId) -> bool {
    image
        .brokers()
        .get(&member)
        .is_some_and(|broker| (0..broker.epoch).contains(&isr.proposed_epoch(member)))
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
