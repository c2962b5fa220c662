//! Injects the plan's faults into the mesh, and counts those that take effect.

use super::{Alarm, NodeState, Runner, formatted, with_new_disks};
use crate::cluster::mesh::kafka_dialect::KafkaDialect;
use crate::cluster::mesh::{Garble, TriggeredCrash};
use crate::plan::{Fault, Mistake};
use crate::plan::{NODE, SECOND, mistakes, nodes};
use crate::random::Random as _;
use crate::run::injection::{
    self, FollowUpCrash, NodeCopy, OldDisks, ROLLBACK_RETRY, ROLLING_PAUSE, Rollback,
};
use crate::run::offline;
use crate::world::actor::ClientId;
use crate::world::decisions::Subject;
use crate::world::disk::{FaultCounts, Faults};
use klamm_config::quorum::METADATA_FOLDER;
use klamm_protocol::id::{DirId, Offset};

impl Runner {
    pub(super) fn inject(&mut self, at: usize) {
        let (time, fault) = self.plan.faults[at];
        self.fault_time = time;
        self.rng = self.decider.rng(Subject::FaultParameters { at: time });
        let now = self.mesh.now();
        let node = fault.target(self.plan.nodes).unwrap_or_else(|| self.some_node());
        // The metadata of the active controller is never stale.
        let is_exempt =
            matches!(fault, Fault::Laggards { .. }) && self.active_controller() == Some(node);
        let node = if is_exempt { self.other_node(node) } else { node };
        self.state(node).ledger.count_planned(fault.name());
        if self.healed {
            return;
        }
        self.mesh.log_event(node, format!("fault {}", fault.describe()));
        self.mesh.oracle().health().on_fault(now, node, fault);
        let until = now + fault.lasts().unwrap_or(0);
        self.recorder.record(|recording| {
            recording.on_fault((now, until), (node, None), fault.name(), fault.describe())
        });
        let client = self.some_client();
        if self.apply(fault, node, client) {
            self.state(node).ledger.count_effective(fault.name());
        }
    }

    /// Returns whether the fault is already known to take effect. The others are counted when they
    /// do.
    pub(super) fn apply(&mut self, fault: Fault, node: u32, client: ClientId) -> bool {
        let now = self.mesh.now();
        match fault {
            Fault::Kill { after, down } => self.crash_soon(node, after, down, false),
            Fault::PowerLoss { after, down } => self.crash_soon(node, after, down, true),
            Fault::Restart { down } => return self.restart(node, down),
            Fault::Misconfigure { mistake, lasts } => {
                return self.misconfigure(node, mistake, now + lasts);
            }
            Fault::Pause(lasts) => self.mesh.pause(node, now + lasts),
            Fault::PauseClient(lasts) => self.mesh.pause_client(client, now + lasts),
            Fault::Cut(lasts) => match self.some_other(node) {
                Some(other) => self.mesh.cut_nodes(node, other, now + lasts),
                None => self.mesh.cut(client, node, now + lasts),
            },
            Fault::Reset(count) => {
                let before = self.mesh.counts().resets;
                (0..count).for_each(|_| self.mesh.reset_one(&mut self.rng));
                return self.mesh.counts().resets > before;
            }
            Fault::ClockJump(by) => self.mesh.jump_clock(node, by),
            Fault::WrongClock { by, restarts, .. } => self.set_wrong_clock(node, by, restarts),
            Fault::Ambush { .. }
            | Fault::OldCopy { .. }
            | Fault::EmptyVoters { .. }
            | Fault::Spoil { .. }
            | Fault::Relocate
            | Fault::DelayMessage { .. }
            | Fault::Garble { .. } => {
                self.arm(fault, node);
                return false;
            }
            Fault::SlowDisk { .. }
            | Fault::StallDisk { .. }
            | Fault::FailSync
            | Fault::FailWrite
            | Fault::FailReads(_)
            | Fault::BreakDisk { .. }
            | Fault::FillDisk { .. }
            | Fault::FillSecondDisk { .. }
            | Fault::NoSpaceFor { .. }
            | Fault::Rot { .. } => return self.apply_to_disks(fault, node),
            Fault::OneWay(_)
            | Fault::Ring(_)
            | Fault::SlowLink { .. }
            | Fault::Stall(_)
            | Fault::LateMetadata(_)
            | Fault::Laggards { .. }
            | Fault::Refuse(_)
            | Fault::Drift(_)
            | Fault::KillMany { .. }
            | Fault::Wipe { .. }
            | Fault::WipeVoter { .. }
            | Fault::LoseSecondDisk { .. }
            | Fault::Rolling { .. }
            | Fault::RebootInProposal { .. } => return self.apply_to_cluster(fault, node),
        }
        true
    }

    /// Prepares a fault that takes effect at a later event.
    #[expect(clippy::wildcard_enum_match_arm, reason = "`apply` passes no others")]
    fn arm(&mut self, fault: Fault, node: u32) {
        match fault {
            Fault::Ambush { salt, after, down, power } => {
                let victim =
                    if salt.is_some() { self.some_other(node).unwrap_or(node) } else { node };
                self.state(victim).down = down;
                self.mesh.arm_crash(node, TriggeredCrash { salt, victim, after, power });
            }
            Fault::OldCopy { age, .. } => {
                let Some(victim) = OldDisks::choose(&self.plan, &mut self.rng) else { return };
                let disks = self.mesh.node(victim).disks().to_vec();
                self.old_disks.set_copy(fault, NodeCopy::take(victim, &disks, self.mesh.oracle()));
                self.alarm(self.mesh.now() + age, Alarm::RollBack);
            }
            Fault::EmptyVoters { .. } => {
                self.old_disks.set_empty_majority(fault, &mut self.rng);
                self.roll_back();
            }
            Fault::Spoil { .. } | Fault::Relocate => self.at_start.push(fault),
            Fault::DelayMessage { .. } => self.mesh.delays().arm(fault, self.plan.load),
            Fault::Garble { answers, of_snapshots } => {
                self.mesh.garble(node, Garble { answers, of_snapshots, pick: self.rng.random() })
            }
            other => unreachable!("{other:?} waits for no event"),
        }
    }

    /// Like `apply`, for a fault of a node's disks.
    #[expect(clippy::wildcard_enum_match_arm, reason = "`apply` passes no others")]
    fn apply_to_disks(&mut self, fault: Fault, node: u32) -> bool {
        let now = self.mesh.now();
        match fault {
            Fault::SlowDisk { factor, lasts } => {
                self.mesh.node(node).latency().slow_down(f64::from(factor));
                self.alarm(now + lasts, Alarm::EndSlowDisk(node));
            }
            Fault::StallDisk { lasts, only_syncs, second } => {
                let disk = injection::stall(self.mesh.node(node).disks(), only_syncs, second);
                self.alarm(now + lasts, Alarm::EndDiskStall(node, disk));
            }
            Fault::FailSync => {
                let power = self.rng.random_ratio(1, 4);
                self.fail(node, power, |faults| faults.failing_syncs = 1);
                return false;
            }
            Fault::FailWrite => {
                self.fail(node, false, |faults| faults.failing_writes = 1);
                return false;
            }
            Fault::FailReads(count) => {
                self.state(node).ledger.needs_restart = true;
                self.fail(node, false, |faults| faults.failing_reads = count);
                return false;
            }
            Fault::BreakDisk { lasts } => return self.break_second_disk(node, now + lasts),
            Fault::FillDisk { lasts, files: true, .. } => {
                self.fill_disks(node, 0, now + lasts, |faults, _| faults.no_new_files = true)
            }
            Fault::FillDisk { left, lasts, .. } => {
                self.fill_disks(node, 0, now + lasts, |faults, used| {
                    faults.capacity = Some(used + left)
                })
            }
            Fault::FillSecondDisk { lasts } => {
                self.fill_disks(node, 1, now + lasts, |faults, _| faults.capacity = Some(0))
            }
            Fault::NoSpaceFor { files, lasts, restarts } => {
                let disks = self.mesh.node(node).disks().to_vec();
                self.state(node).ledger.deny_space(&disks, files.pattern());
                self.alarm(now + lasts, Alarm::FreeSpace(node));
                for at in injection::spread(now, lasts, restarts) {
                    self.alarm(at, Alarm::Restart(node, injection::HALTED_DOWN));
                }
                return false;
            }
            Fault::Rot { pick, misreads, .. } => {
                return self.corrupt_segments(node, pick, misreads);
            }
            other => unreachable!("{other:?} is not a disk fault"),
        }
        true
    }

    /// Like `apply`, for a fault that affects several nodes or the network between them.
    #[expect(clippy::wildcard_enum_match_arm, reason = "`apply` passes no others")]
    fn apply_to_cluster(&mut self, fault: Fault, node: u32) -> bool {
        let now = self.mesh.now();
        let other = self.other_node(node);
        match fault {
            Fault::OneWay(lasts) => self.mesh.cut_one_way(node, other, now + lasts),
            Fault::Ring(lasts) => injection::partitioned_in_ring(&self.plan, node)
                .for_each(|(one, other)| self.mesh.cut_nodes(one, other, now + lasts)),
            Fault::Stall(lasts) => return self.mesh.stall_one(now + lasts, &mut self.rng),
            Fault::LateMetadata(lasts) => {
                self.mesh.hold_metadata(node, now..now + lasts);
                // It may then have lagging followers, and make decisions about them from stale
                // metadata.
                if self.rng.random_bool(0.5) {
                    self.mesh.cut_nodes(node, other, now + lasts);
                }
            }
            Fault::Laggards { lasts, late } => {
                let (from, until) = (now + lasts.saturating_sub(late), now + lasts);
                self.mesh.hold_metadata(node, from..until);
                for follower in self.plan.brokers() {
                    self.mesh.hold_records(node, follower, self.rng.random_range(from..=until));
                }
            }
            Fault::SlowLink { by, lasts } => self.mesh.slow_link(node, other, now + lasts, by),
            Fault::Refuse(lasts) => self.mesh.refuse(node, now + lasts),
            Fault::Drift(by) => self.mesh.drift(node, by),
            Fault::KillMany { all, power, down } => {
                for victim in self.plan.nodes().filter(|id| all || [node, other].contains(id)) {
                    self.state(victim).down = self.rng.random_range(1_000_000..=down);
                    self.mesh.crash(victim, power);
                }
            }
            Fault::Wipe { down } => {
                let brokers: Vec<u32> = self.plan.brokers().collect();
                let victim = brokers[self.rng.random_range(0..brokers.len())];
                self.wipe(victim, down, fault.name());
                return false;
            }
            Fault::WipeVoter { down } => {
                if let Some(victim) = self.some_spare_voter() {
                    self.wipe(victim, down, fault.name());
                }
                return false;
            }
            Fault::LoseSecondDisk { within, down } => {
                self.second_disk_loss = Some((now + within, down));
                return false;
            }
            Fault::Rolling { down } => {
                for (at, victim) in (0..).zip(self.plan.nodes()) {
                    self.alarm(now + at * (down + ROLLING_PAUSE), Alarm::Restart(victim, down));
                }
            }
            Fault::RebootInProposal { away, down, is_lost } => {
                self.await_joiner(away, down, is_lost);
                return false;
            }
            other => unreachable!("{other:?} affects only one node"),
        }
        true
    }

    /// Crashes a node after this many effects. A recovering node has none, so it crashes
    /// immediately.
    fn crash_soon(&mut self, node: u32, after: u64, down: u64, power: bool) {
        self.state(node).down = down;
        if self.is_up(node) {
            self.mesh.crash_after(node, after, power);
        } else {
            self.mesh.crash(node, power);
        }
    }

    fn is_up(&self, node: u32) -> bool {
        self.mesh.node(node).broker().is_some()
    }

    /// Restarts a node with a wrong configuration file. Returns false if that could not be
    /// detected.
    fn misconfigure(&mut self, node: u32, mistake: Mistake, until: u64) -> bool {
        let dialect = KafkaDialect::of(&self.plan);
        let is_counted = |other| other != node && dialect.is_none_or(|it| it.has_extensions(other));
        if !mistakes::is_detectable(self.mesh.oracle().image(), is_counted) {
            return false;
        }
        self.mesh.set_mistake(node, Some(mistake));
        self.restart(node, injection::HALTED_DOWN);
        self.alarm(until, Alarm::CorrectConfig(node));
        true
    }

    fn set_wrong_clock(&mut self, node: u32, by_ms: i64, restarts: bool) {
        if restarts && self.is_up(node) {
            self.state(node).down = injection::HALTED_DOWN;
            self.mesh.crash(node, false);
        }
        self.mesh.jump_clock(node, by_ms);
    }

    /// Returns whether the node has a second disk.
    fn break_second_disk(&mut self, node: u32, until: u64) -> bool {
        let Some(disk) = self.mesh.node(node).disks().get(1) else { return false };
        disk.faults(|faults| faults.broken = true);
        self.has_two_losses |= self.is_up(node) && self.mesh.oracle().has_unreported_loss(node);
        self.state(node).ledger.needs_restart = true;
        self.alarm(until, Alarm::RepairDisk(node));
        true
    }

    /// Returns whether there was a segment that could be corrupted.
    fn corrupt_segments(&mut self, node: u32, pick: u64, misreads: u32) -> bool {
        let disk = self.mesh.node(node).disk().clone();
        let corruptions =
            injection::rot(&disk, pick, misreads, |folder| self.copied_below(folder, node));
        let took_effect = !corruptions.is_empty();
        for corruption in corruptions {
            self.mesh.oracle().on_corrupted(node, corruption);
        }
        took_effect
    }

    /// A random voter whose disk the quorum can afford to lose.
    fn some_spare_voter(&mut self) -> Option<u32> {
        let voters: Vec<u32> = self
            .plan
            .voters()
            .filter(|node| self.mesh.oracle().can_lose_voter_disk(*node))
            .collect();
        voters.get(self.rng.random_range(0..voters.len().max(1))).copied()
    }

    /// Destroys a node's disk, unless that would lose data permanently.
    fn wipe(&mut self, node: u32, down: u64, name: &'static str) {
        if self.can_spare(node) && self.is_up(node) {
            self.replace_disks(node, down);
            self.state(node).ledger.count_effective(name);
        }
    }

    /// Stops a node, which then starts on newly formatted disks.
    pub(super) fn replace_disks(&mut self, node: u32, down: u64) {
        self.mesh.crash(node, true);
        self.count_disk_faults(node);
        let state = self.state(node);
        (state.down, state.formats) = (down, state.formats + 1);
        state.ledger.on_disk_replaced(FaultCounts::default());
        let formats = state.formats;
        self.mesh.replace(node, formatted(&self.plan, &self.decider, node, formats));
        self.mesh.oracle().on_formatted(node, nodes::metadata_directory(node, formats));
        self.publish_directory_id(node, formats);
    }

    /// Puts the copies of disks back, as soon as the cluster can survive that.
    pub(super) fn roll_back(&mut self) {
        if self.healed {
            return;
        }
        let Some(Rollback { name, downs, copies }) =
            self.old_disks.take_rollback(&self.plan, self.mesh.oracle(), &mut self.rng)
        else {
            return self.alarm(self.mesh.now() + ROLLBACK_RETRY, Alarm::RollBack);
        };
        for (node, down) in downs {
            self.state(node).down = down;
            self.mesh.crash(node, false);
        }
        self.state(NODE).ledger.count_effective(name);
        for copy in copies {
            let disks = self.mesh.node(copy.node).disks().to_vec();
            self.mesh.log_event(copy.node, "has an earlier copy of its disks".to_owned());
            copy.restore_copy(&disks, self.mesh.oracle());
        }
    }

    /// Destroys a second disk when a replica has moved to it and the move has not been reported
    /// yet.
    pub(super) fn lose_second_disk(&mut self) {
        let Some((until, down)) = self.second_disk_loss else { return };
        if self.healed || self.mesh.now() > until {
            self.second_disk_loss = None;
            return;
        }
        let has_moved = |node: &u32| {
            self.mesh
                .node(*node)
                .broker()
                .is_some_and(|broker| broker.view().has_moved_untold(DirId(1)))
        };
        let Some(node) = self.plan.brokers().find(has_moved) else { return };
        if !self.can_spare(node) {
            return;
        }
        self.second_disk_loss = None;
        let broker = self.mesh.node(node).broker();
        let lost = broker.map(|it| it.view().held_in(DirId(1)).collect()).unwrap_or_default();
        self.mesh.crash(node, true);
        let NodeState { formats, second_disks, .. } = *self.state(node);
        let directory = nodes::directories(&self.plan, node, formats, second_disks)[1];
        self.mesh.oracle().on_disk_lost(node, directory, lost);
        self.count_disk_faults(node);
        let state = self.state(node);
        (state.down, state.second_disks) = (down, state.second_disks + 1);
        let second_disks = state.second_disks;
        state.ledger.count_effective(Fault::LoseSecondDisk { within: 0, down }.name());
        self.mesh.log_event(node, "lost its second disk".to_owned());
        let kept =
            (self.mesh.node(node).latency().clone(), vec![self.mesh.node(node).disk().clone()]);
        let directories = nodes::directories(&self.plan, node, formats, second_disks);
        let replacement = with_new_disks(&self.plan, &self.decider, node, &directories, kept);
        self.mesh.replace(node, replacement);
        let left = self.mesh.node(node).fault_counts();
        self.state(node).ledger.on_disk_replaced(left);
    }

    /// Injects the faults that were waiting for a node to start.
    pub(super) fn inject_before_start(&mut self, node: u32) {
        let disks = self.mesh.node(node).disks().to_vec();
        if !self.healed
            && let Some((name, verdict)) =
                offline::before_start(&self.plan, &self.decider, (node, &disks), self.mesh.oracle())
        {
            self.state(node).ledger.count_planned(name);
            if verdict == Ok(true) {
                self.mesh.log_event(node, format!("applied fault {name}"));
                self.state(node).ledger.count_effective(name);
            }
            self.violations
                .extend(verdict.err().map(|what| format!("{name}: node {node}: {what}")));
        }
        for fault in std::mem::take(&mut self.at_start) {
            if let Fault::Spoil { what, pick } = fault {
                let oracle = self.mesh.oracle();
                if !injection::corrupt_files(&disks, (what, pick), &self.plan, oracle, node) {
                    continue;
                }
            } else {
                self.mesh.relocate(node);
            }
            self.mesh.log_event(node, format!("applied fault {}", fault.describe()));
            self.state(node).ledger.count_effective(fault.name());
        }
    }

    /// Restarts a misconfigured node with the correct configuration file.
    pub(super) fn correct(&mut self, node: u32) {
        if self.mesh.set_mistake(node, None) {
            self.restart(node, injection::HALTED_DOWN);
        }
    }

    /// Asks a node to stop, and to start again after `down`.
    pub(super) fn restart(&mut self, node: u32, down: u64) -> bool {
        let is_available = self.is_up(node) && !self.healed;
        if is_available {
            self.state(node).down = down;
            self.mesh.stop(node);
        }
        is_available
    }

    /// Makes the node's disks, from the given one on, full until the given time.
    fn fill_disks(&mut self, node: u32, from: usize, until: u64, fill: impl Fn(&mut Faults, u64)) {
        for disk in self.mesh.node(node).disks().iter().skip(from) {
            let used = disk.used();
            disk.faults(|faults| fill(faults, used));
        }
        self.state(node).ledger.is_filled = true;
        self.alarm(until, Alarm::FreeSpace(node));
    }

    /// The offset up to which the log in that folder has an intact copy on another node.
    /// Uncommitted records may have none.
    fn copied_below(&mut self, folder: &str, node: u32) -> Offset {
        // A broker that does not vote can always fetch the metadata again; a voter needs a majority
        // without itself.
        let is_held = if folder == METADATA_FOLDER {
            self.plan.controllers > 0 || (self.plan.quorum.is_none() && self.plan.nodes >= 3)
        } else {
            self.is_held_elsewhere(folder, node)
        };
        if is_held && self.mesh.oracle().may_corrupt(node, folder) {
            self.mesh.oracle().committed(folder)
        } else {
            Offset::ZERO
        }
    }

    /// Whether every running broker knows of another ISR or ELR member that has all committed
    /// records.
    fn is_held_elsewhere(&self, folder: &str, node: u32) -> bool {
        let mut up = self.plan.brokers().filter_map(|id| self.mesh.node(id).broker()).peekable();
        up.peek().is_some()
            && up.all(|broker| broker.holders(folder).iter().any(|holder| holder.0 != node as i32))
    }

    /// Crashes one or all other nodes while a restarted node has not caught up yet.
    pub(super) fn inject_follow_up_crashes(&mut self, node: u32) {
        if self.healed || self.mesh.now() < SECOND {
            return;
        }
        let Some(FollowUpCrash { victims, after, power, down }) =
            injection::follow_up_crash(&self.plan, &self.decider, node)
        else {
            return;
        };
        for other in victims {
            self.state(other).down = down;
            self.state(other).ledger.count_planned("relay");
            if self.mesh.node(other).broker().is_some() {
                self.state(other).ledger.count_effective("relay");
                self.mesh.crash_after(other, after, power);
            }
        }
    }

    /// Asks a restarted node to stop again, possibly before it has loaded its logs.
    pub(super) fn early_shutdown(&mut self, node: u32) {
        let now = self.mesh.now();
        if self.healed || now < SECOND {
            return;
        }
        let Some((wait, down)) = injection::early_shutdown(&self.plan, &self.decider, node) else {
            return;
        };
        self.state(node).ledger.count_planned("recall");
        self.alarm(now + wait, Alarm::EarlyShutdown(node, down));
    }

    /// A random node.
    fn some_node(&mut self) -> u32 {
        let nodes = self.plan.nodes;
        let drawn = if nodes == 1 { NODE } else { self.rng.random_range(1..=nodes) };
        self.victim(drawn, |_| true)
    }

    /// A different node, unless the plan was shrunk to one node.
    fn other_node(&mut self, node: u32) -> u32 {
        let drawn =
            (node + self.rng.random_range(1..self.plan.nodes.max(2)) - 1) % self.plan.nodes + 1;
        self.victim(drawn, |other| other != node)
    }

    /// The node that a tape names, if it exists and fits. Otherwise the one that was drawn.
    fn victim(&self, drawn: u32, fits: impl Fn(u32) -> bool) -> u32 {
        let named = u32::try_from(
            self.decider.decide(Subject::Victim { at: self.fault_time }, |_| drawn.into()),
        )
        .ok();
        named.filter(|node| (1..=self.plan.nodes).contains(node) && fits(*node)).unwrap_or(drawn)
    }

    /// In a cluster, half of the network partitions are between nodes.
    fn some_other(&mut self, node: u32) -> Option<u32> {
        if self.plan.nodes == 1 || self.rng.random_bool(0.5) {
            return None;
        }
        Some(self.some_node()).filter(|other| *other != node)
    }

    /// Whether a node's disk may be lost: all of its data is also on other nodes, none of which has
    /// a broken disk.
    fn can_spare(&mut self, node: u32) -> bool {
        let others = self
            .plan
            .brokers()
            .filter(|other| *other != node)
            .flat_map(|other| self.mesh.node(other).disks());
        let mut fails = false;
        others.for_each(|disk| disk.faults(|faults| fails |= faults.broken));
        !fails && self.mesh.oracle().can_lose_disk(node)
    }

    /// Fails a disk of a node. The node stops if the disk holds its metadata. Otherwise it
    /// continues without the disk until it is restarted.
    fn fail(&mut self, node: u32, power: bool, change: impl FnOnce(&mut Faults)) {
        let second = self.plan.disks > 1 && self.rng.random_bool(0.5);
        if second {
            self.state(node).ledger.needs_restart = true;
        } else {
            self.state(node).ledger.expect_halt(power);
        }
        self.mesh.node(node).disks()[usize::from(second)].faults(change);
    }
}
