//! Injects the plan's faults into full nodes, and ends them.

use super::{Alarm, Endpoint, NodeState, Runner, host, observe};
use crate::plan::security::SASL_PORT;
use crate::plan::{Fault, Mistake};
use crate::plan::{NODE, controller_endpoint, mistakes, nodes};
use crate::random::Random as _;
use crate::run::injection::{
    self, FollowUpCrash, NodeCopy, OldDisks, ROLLBACK_RETRY, ROLLING_PAUSE, Rollback,
};
use crate::run::phases::tier::Exit;
use crate::workload::clients;
use crate::world::disk::{Disk, Faults};
use klamm_log::log::checkpoint::{self, HIGH_WATERMARKS_FILE};
use klamm_sys::net::conditions::{self, Barrier};
use madsim::net::NetSim;
use madsim::task::NodeId;
use rand::seq::IndexedRandom as _;
use std::ops::Range;
use std::time::Duration;

/// A crash during work happens within this many disk operations.
const CRASH_WITHIN: u64 = 50;
/// A reset happens within this many bytes of the total traffic.
const RESET_WITHIN: u64 = 20_000;

impl Runner {
    pub(super) async fn inject(&mut self, at: usize) {
        let (_, fault) = self.plan.faults[at];
        let node = fault.target(self.plan.nodes).unwrap_or_else(|| self.some_node());
        self.state(node).ledger.count_planned(fault.name());
        let (from, until) = (self.now(), self.now() + fault.lasts().unwrap_or(0));
        self.recorder.record(|recording| {
            recording.on_fault((from, until), (node, None), fault.name(), fault.describe())
        });
        // madsim retries a blocked link with exponential backoff, and a reset takes effect at a
        // later byte.
        let affected_until =
            if matches!(fault, Fault::Reset(_)) { u64::MAX } else { from + 2 * (until - from) };
        observe::oracle(|oracle| {
            oracle.health().on_fault(from, node, fault);
            if matches!(
                fault,
                Fault::Reset(_)
                    | Fault::Cut(_)
                    | Fault::OneWay(_)
                    | Fault::Ring(_)
                    | Fault::Refuse(_)
            ) {
                oracle.health().affect_all(affected_until);
            }
        });
        // A shrunk plan may lack the randomly chosen client.
        let client = self.clients.get(&clients::some_client(&self.plan, &mut self.rng)).copied();
        if self.apply(fault, node, client).await {
            self.state(node).ledger.count_effective(fault.name());
        }
    }

    /// A node restarts during the load.
    pub(super) fn inject_after_restart(&mut self, node: u32) {
        if let Some(FollowUpCrash { victims, after, power, down }) =
            injection::follow_up_crash(&self.plan, &self.decider, node)
        {
            for victim in victims {
                let state = self.state(victim);
                state.ledger.count_planned("relay");
                if state.alive.is_some() {
                    state.down = down;
                    state.ledger.count_effective("relay");
                    state.host.latency().arm(after, state.machine, power);
                }
            }
        }
        if let Some((wait, down)) = injection::early_shutdown(&self.plan, &self.decider, node) {
            self.state(node).ledger.count_planned("recall");
            self.alarm(self.now() + wait, Alarm::EarlyShutdown(node, down));
        }
    }

    /// Ends all faults.
    pub(super) async fn heal(&mut self) {
        self.is_healed = true;
        for _ in 0..observe::stop_swaps() {
            self.state(NODE).ledger.count_planned("swap");
            self.state(NODE).ledger.count_effective("swap");
        }
        for _ in 0..observe::delays(|delays| delays.take_count()) {
            self.state(NODE).ledger.count_effective("delay-message");
        }
        self.at_start.clear();
        self.resets = conditions::cancel_resets();
        (0..self.resets).for_each(|_| self.state(NODE).ledger.count_effective("reset"));
        let held = std::mem::take(&mut self.alarms);
        for (at, alarm) in held {
            match alarm {
                Alarm::CorrectConfig(_)
                | Alarm::Resume(_)
                | Alarm::HealLink(..)
                | Alarm::EndDiskStall(..) => self.on_alarm(alarm).await,
                Alarm::Start(_) => drop(self.alarms.insert(at, alarm)),
                Alarm::Inject(_)
                | Alarm::Restart(..)
                | Alarm::EarlyShutdown(..)
                | Alarm::EndSlowDisk(_)
                | Alarm::FreeSpace(_)
                | Alarm::RepairDisk(_)
                | Alarm::RollBack => {}
            }
        }
        self.states.values_mut().for_each(NodeState::heal);
    }

    /// Replaces a node's configuration file, and restarts it.
    pub(super) fn reconfigure(&mut self, node: u32, mistake: Option<Mistake>) {
        self.states[&node].host.reconfigure(&self.plan, mistake);
        self.state(node).restart(injection::HALTED_DOWN);
    }

    /// A random node.
    fn some_node(&mut self) -> u32 {
        let nodes = self.plan.nodes;
        if nodes == 1 { NODE } else { self.rng.random_range(1..=nodes) }
    }

    /// Returns whether the fault is already known to take effect.
    async fn apply(&mut self, fault: Fault, node: u32, client: Option<Endpoint>) -> bool {
        let now = self.now();
        let state = self.state(node);
        match fault {
            Fault::Kill { after, down } => return state.crash_soon(after, down, false),
            Fault::PowerLoss { after, down } => return state.crash_soon(after, down, true),
            // The tasks of a full node hit their probes on their own, so there is no trigger to
            // wait for.
            Fault::Ambush { after, down, power, .. } => {
                return state.crash_soon(after, down, power);
            }
            Fault::Restart { down } => return state.restart(down),
            Fault::Misconfigure { mistake, lasts } => {
                return self.misconfigure(node, mistake, now + lasts);
            }
            Fault::Pause(lasts) => self.pause(self.endpoint(node).machine, now + lasts),
            Fault::PauseClient(lasts) => {
                let Some(client) = client else { return false };
                self.pause(client.machine, now + lasts);
            }
            Fault::ClockJump(by) => state.host.jump_clock(by),
            Fault::WrongClock { by, restarts, .. } => {
                state.host.jump_clock(by);
                if restarts {
                    state.restart(injection::HALTED_DOWN);
                }
            }
            Fault::Drift(by) => {
                state.host.drift(by);
                return state.restart(injection::HALTED_DOWN);
            }
            Fault::KillMany { all, power, down } => {
                let other = self.other_node(node);
                for victim in
                    self.plan.nodes().filter(|victim| all || [node, other].contains(victim))
                {
                    self.state(victim).down = self.rng.random_range(0..=down);
                    self.end_incarnation(victim, Exit::of_crash(power));
                }
            }
            Fault::Rolling { down } => {
                for (at, victim) in (0..).zip(self.plan.nodes()) {
                    self.alarm(now + at * (down + ROLLING_PAUSE), Alarm::Restart(victim, down));
                }
            }
            Fault::SlowDisk { .. }
            | Fault::StallDisk { .. }
            | Fault::FillDisk { .. }
            | Fault::BreakDisk { .. }
            | Fault::FillSecondDisk { .. }
            | Fault::NoSpaceFor { .. } => return self.apply_to_disks(fault, node),
            Fault::FailSync => {
                let power = self.rng.random_ratio(1, 4);
                return self.state(node).fail(power, |faults| faults.failing_syncs = 1);
            }
            Fault::FailWrite => return state.fail(false, |faults| faults.failing_writes = 1),
            Fault::FailReads(count) => {
                state.ledger.needs_restart = true;
                return state.fail(false, |faults| faults.failing_reads = count);
            }
            Fault::Rot { pick, misreads, .. } => {
                return corrupt_segments(node, &state.host.disks()[0], pick, misreads);
            }
            Fault::Cut(_)
            | Fault::Reset(_)
            | Fault::DelayMessage { .. }
            | Fault::Stall(_)
            | Fault::SlowLink { .. }
            | Fault::OneWay(_)
            | Fault::Ring(_)
            | Fault::Refuse(_)
            | Fault::LateMetadata(_)
            | Fault::Laggards { .. } => return self.apply_to_network(fault, node, client),
            Fault::Wipe { down }
            | Fault::WipeVoter { down }
            | Fault::LoseSecondDisk { down, .. } => {
                return self.lose_disks(fault, down).await;
            }
            Fault::OldCopy { age, .. } => {
                self.copy_disks(fault, now + age);
                return false;
            }
            Fault::EmptyVoters { .. } => {
                self.old_disks.set_empty_majority(fault, &mut self.rng);
                self.roll_back();
                return false;
            }
            Fault::Spoil { what, pick } => {
                self.at_start.push((what, pick));
                return false;
            }
            Fault::RebootInProposal { .. } | Fault::Garble { .. } | Fault::Relocate => {
                unreachable!("`Plan::for_madsim` removes these")
            }
        }
        true
    }

    /// Like `apply`, for a fault of a node's disks.
    #[expect(clippy::wildcard_enum_match_arm, reason = "`apply` passes no others")]
    fn apply_to_disks(&mut self, fault: Fault, node: u32) -> bool {
        let now = self.now();
        let state = self.state(node);
        match fault {
            Fault::SlowDisk { factor, lasts } => {
                state.host.latency().slow_down(f64::from(factor));
                self.alarm(now + lasts, Alarm::EndSlowDisk(node));
            }
            Fault::StallDisk { lasts, only_syncs, second } => {
                let disk = injection::stall(&state.host.disks(), only_syncs, second);
                self.alarm(now + lasts, Alarm::EndDiskStall(node, disk));
            }
            Fault::FillDisk { left, lasts, files } => {
                let disk = state.host.disks().remove(0);
                let used = disk.used();
                disk.faults(|faults| {
                    faults.no_new_files = files;
                    faults.capacity = (!files).then_some(used + left);
                });
                state.ledger.is_filled = true;
                self.alarm(now + lasts, Alarm::FreeSpace(node));
            }
            Fault::BreakDisk { .. } | Fault::FillSecondDisk { .. }
                if state.host.disks().len() < 2 =>
            {
                return false;
            }
            Fault::BreakDisk { lasts } => {
                state.host.disks()[1].faults(|faults| faults.broken = true);
                state.ledger.needs_restart = true;
                self.alarm(now + lasts, Alarm::RepairDisk(node));
            }
            Fault::FillSecondDisk { lasts } => {
                state.host.disks()[1].faults(|faults| faults.capacity = Some(0));
                state.ledger.is_filled = true;
                self.alarm(now + lasts, Alarm::FreeSpace(node));
            }
            Fault::NoSpaceFor { files, lasts, restarts } => {
                state.ledger.deny_space(&state.host.disks(), files.pattern());
                self.alarm(now + lasts, Alarm::FreeSpace(node));
                for at in injection::spread(now, lasts, restarts) {
                    self.alarm(at, Alarm::Restart(node, injection::HALTED_DOWN));
                }
                return false;
            }
            other => unreachable!("{other:?} is not a disk fault"),
        }
        true
    }

    /// Like `apply`, for a fault of the network.
    #[expect(clippy::wildcard_enum_match_arm, reason = "`apply` passes no others")]
    fn apply_to_network(&mut self, fault: Fault, node: u32, client: Option<Endpoint>) -> bool {
        let now = self.now();
        let machine = self.endpoint(node).machine;
        match fault {
            Fault::Cut(lasts) => return self.cut(node, client, now + lasts),
            Fault::Reset(count) => {
                for _ in 0..count {
                    conditions::reset_after(self.rng.random_range(0..RESET_WITHIN));
                }
                return false;
            }
            Fault::DelayMessage { .. } => {
                observe::delays(|delays| delays.arm(fault, self.plan.load));
                return false;
            }
            Fault::Stall(lasts) => conditions::stall(machine, Duration::from_nanos(lasts)),
            Fault::SlowLink { by, lasts } => {
                let other = self.other_node(node);
                self.slow_link([(other, node), (node, other)], by, lasts);
            }
            Fault::OneWay(lasts) => {
                let other = self.other_node(node);
                self.hold(self.endpoint(node), self.endpoint(other), Barrier::Drops, now + lasts);
            }
            Fault::Ring(lasts) => {
                for (one, other) in injection::partitioned_in_ring(&self.plan, node) {
                    self.cut_nodes(one, other, Barrier::Drops, now + lasts);
                }
            }
            Fault::Refuse(lasts) => {
                for other in self.plan.nodes().filter(|other| *other != node) {
                    let (own, other) = (self.endpoint(node), self.endpoint(other));
                    conditions::set_barrier(other.machine, own.ip, Some(Barrier::Refuses));
                    self.alarm(now + lasts, Alarm::HealLink(own, other));
                }
            }
            Fault::LateMetadata(lasts) => self.hold_metadata(node, 0..lasts),
            Fault::Laggards { lasts, late } => {
                let from = lasts.saturating_sub(late);
                self.hold_metadata(node, from..lasts);
                for follower in self.plan.brokers() {
                    let until = self.rng.random_range(from..=lasts);
                    let port = self.plan.security.map_or(host::address(node).port, |_| SASL_PORT);
                    self.hold_fetches(follower, (node, port), 0..until);
                }
            }
            other => unreachable!("{other:?} is not a network fault"),
        }
        true
    }

    /// Restarts a node with a wrong configuration file. Returns false if that could not be
    /// detected.
    fn misconfigure(&mut self, node: u32, mistake: Mistake, until: u64) -> bool {
        if !observe::oracle(|oracle| mistakes::is_detectable(oracle.image(), |other| other != node))
        {
            return false;
        }
        self.reconfigure(node, Some(mistake));
        self.alarm(until, Alarm::CorrectConfig(node));
        true
    }

    /// Copies the disks of a random node, and schedules their rollback.
    fn copy_disks(&mut self, fault: Fault, rollback_at: u64) {
        let Some(victim) = OldDisks::choose(&self.plan, &mut self.rng) else { return };
        let disks = self.state(victim).host.disks();
        self.old_disks
            .set_copy(fault, observe::oracle(|oracle| NodeCopy::take(victim, &disks, oracle)));
        self.alarm(rollback_at, Alarm::RollBack);
    }

    /// Delays the messages between two nodes by up to `by` ns, for `lasts` ns.
    pub(super) fn slow_link(&self, ways: [(u32, u32); 2], by: u64, lasts: u64) {
        let [by, lasts] = [by, lasts].map(Duration::from_nanos);
        for (from, to) in ways {
            conditions::slow_down(self.endpoint(to).machine, host::ip(from), by, lasts);
        }
    }

    /// Puts the copies of disks back, as soon as the cluster can survive that.
    pub(super) fn roll_back(&mut self) {
        let rollback = observe::oracle(|oracle| {
            self.old_disks.take_rollback(&self.plan, oracle, &mut self.rng)
        });
        let Some(Rollback { name, downs, copies }) = rollback else {
            return self.alarm(self.now() + ROLLBACK_RETRY, Alarm::RollBack);
        };
        for (node, down) in downs {
            self.state(node).down = down;
            self.end_incarnation(node, Exit::Crash);
        }
        self.state(NODE).ledger.count_effective(name);
        for copy in copies {
            let disks = self.state(copy.node).host.disks();
            observe::oracle(|oracle| copy.restore_copy(&disks, oracle));
        }
    }

    /// Destroys all disks, or the second disk, of a random broker or voter, unless that would lose
    /// data permanently.
    async fn lose_disks(&mut self, fault: Fault, down: u64) -> bool {
        let snapshots = self.snapshots().await;
        let mut is_uncertain = snapshots.0.len() < self.states.len();
        for disk in self.states.values().flat_map(|state| state.host.disks()) {
            disk.faults(|faults| is_uncertain |= faults.broken);
        }
        let mut spare: Vec<u32> = if matches!(fault, Fault::WipeVoter { .. }) {
            self.plan
                .voters()
                .filter(|node| {
                    snapshots
                        .can_spare_voter(nodes::owner(*node).node, &self.workload.borrow().disks)
                })
                .collect()
        } else {
            self.plan.brokers().collect()
        };
        spare.retain(|node| {
            !is_uncertain
                && snapshots.can_spare(nodes::owner(*node).node)
                && observe::oracle(|oracle| oracle.can_lose_disk(*node))
        });
        let Some(&node) = spare.choose(&mut self.rng) else { return false };
        self.state(node).down = down;
        let image = observe::oracle(|oracle| oracle.image().clone());
        let second = self.state(node).host.disks().into_iter().nth(1);
        let lost =
            second.map(|disk| snapshots.on_second_disk(nodes::owner(node).node, &disk, &image));
        self.end_incarnation(node, Exit::PowerLoss);
        let state = self.state(node);
        let keeps_first = matches!(fault, Fault::LoseSecondDisk { .. });
        if keeps_first {
            state.second_disks += 1;
        } else {
            state.formats += 1;
        }
        let (host, formats, seconds) = (state.host.clone(), state.formats, state.second_disks);
        let directories = nodes::directories(&self.plan, node, formats, seconds);
        if keeps_first {
            let directory = nodes::directories(&self.plan, node, formats, seconds - 1)[1];
            observe::oracle(|oracle| {
                oracle.on_disk_lost(node, directory, lost.unwrap_or_default())
            });
        } else {
            observe::oracle(|oracle| oracle.on_formatted(node, directories[0]));
            let (mut workload, id) = (self.workload.borrow_mut(), nodes::owner(node).node);
            workload.disks.insert(id, directories[0]);
            workload.replaced.insert(id);
        }
        host.replace_disks(self.formatted(
            node,
            host.latency(),
            (0..).zip(directories).skip(usize::from(keeps_first)),
        ));
        self.state(node).ledger.on_disk_replaced(host.fault_counts());
        true
    }

    /// Holds the node's metadata fetch responses in that interval, relative to now, until it ends.
    fn hold_metadata(&self, node: u32, during: Range<u64>) {
        for voter in self.plan.voters() {
            self.hold_fetches(node, (voter, controller_endpoint(voter).port), during.clone());
        }
    }

    fn hold_fetches(&self, node: u32, (from, port): (u32, u16), during: Range<u64>) {
        let during = Duration::from_nanos(during.start)..Duration::from_nanos(during.end);
        conditions::hold_fetches(
            self.endpoint(node).machine,
            (host::ip(from), port).into(),
            during,
        );
    }

    pub(super) fn pause(&mut self, machine: NodeId, until: u64) {
        self.madsim.pause(machine);
        self.alarm(until, Alarm::Resume(machine));
    }

    /// Partitions a node from a client or, in a cluster, half of the time from another node.
    /// Messages sent meanwhile arrive when the partition heals. One partition in three is one-way,
    /// which still prevents new connections in both directions, because a handshake needs both.
    fn cut(&mut self, node: u32, client: Option<Endpoint>, until: u64) -> bool {
        let is_among_nodes = self.plan.nodes > 1 && self.rng.random_bool(0.5);
        let Some(other) = is_among_nodes
            .then(|| self.other_node(node))
            .map(|other| self.endpoint(other))
            .or(client)
        else {
            return false;
        };
        let node = self.endpoint(node);
        let is_one_way = self.cuts.random_ratio(1, 3);
        let is_refusing = self.cuts.random_bool(0.5);
        let barrier = if is_refusing && !is_one_way { Barrier::Refuses } else { Barrier::Drops };
        let (from, to) = if self.cuts.random_bool(0.5) { (node, other) } else { (other, node) };
        self.hold(from, to, barrier, until);
        if !is_one_way {
            self.hold(to, from, barrier, until);
        }
        true
    }

    pub(super) fn cut_nodes(&mut self, one: u32, other: u32, barrier: Barrier, until: u64) {
        self.hold(self.endpoint(one), self.endpoint(other), barrier, until);
        self.hold(self.endpoint(other), self.endpoint(one), barrier, until);
    }

    /// Holds the messages from one endpoint to the other, and prevents connections between them.
    fn hold(&mut self, from: Endpoint, to: Endpoint, barrier: Barrier, until: u64) {
        conditions::set_barrier(from.machine, to.ip, Some(barrier));
        conditions::set_barrier(to.machine, from.ip, Some(barrier));
        NetSim::current().clog_link(from.machine, to.machine);
        self.alarm(until, Alarm::HealLink(from, to));
    }

    pub(super) fn heal_link(one: Endpoint, other: Endpoint) {
        for (from, to) in [(one, other), (other, one)] {
            conditions::set_barrier(from.machine, to.ip, None);
            NetSim::current().unclog_link(from.machine, to.machine);
        }
    }

    fn other_node(&mut self, node: u32) -> u32 {
        let others: Vec<u32> = self.plan.nodes().filter(|other| *other != node).collect();
        others[self.rng.random_range(0..others.len())]
    }

    pub(super) fn endpoint(&self, node: u32) -> Endpoint {
        Endpoint { machine: self.states[&node].machine, ip: host::ip(node) }
    }
}

/// This may corrupt the last copy. At the end, an operator restores whatever is still corrupt.
/// Returns whether there was a segment that could be corrupted.
fn corrupt_segments(node: u32, disk: &Disk, pick: u64, misreads: u32) -> bool {
    let file = disk
        .content(HIGH_WATERMARKS_FILE)
        .filter(|_| !disk.is_corrupted_offline(HIGH_WATERMARKS_FILE));
    let highs = file
        .and_then(|file| checkpoint::decode(&String::from_utf8_lossy(&file)))
        .unwrap_or_default();
    let corruptions = injection::rot(disk, pick, misreads, |folder| {
        let may_corrupt = || observe::oracle(|oracle| oracle.may_corrupt(node, folder));
        highs.get(folder).copied().filter(|_| may_corrupt()).unwrap_or_default()
    });
    let took_effect = !corruptions.is_empty();
    observe::oracle(|oracle| {
        corruptions.into_iter().for_each(|corruption| oracle.on_corrupted(node, corruption))
    });
    took_effect
}

impl NodeState {
    /// Crashes the node at a later disk operation. Returns whether it is running.
    fn crash_soon(&mut self, after: u64, down: u64, power: bool) -> bool {
        if self.alive.is_none() {
            return false;
        }
        self.down = down;
        self.host.latency().arm(after % CRASH_WITHIN, self.machine, power);
        true
    }

    /// Makes the next operations of the first disk fail. That takes effect only when they happen.
    fn fail(&mut self, power: bool, change: impl FnOnce(&mut Faults)) -> bool {
        self.ledger.expect_halt(power);
        self.host.disks()[0].faults(change);
        false
    }

    /// Asks the node to stop, and restarts it after `down`. Returns whether it was running.
    pub(super) fn restart(&mut self, down: u64) -> bool {
        let Some(incarnation) = self.alive else { return false };
        self.down = down;
        self.host.stop(incarnation);
        true
    }

    fn heal(&mut self) {
        self.host.latency().heal();
        for disk in self.host.disks() {
            disk.heal();
            self.ledger.needs_restart |= disk.restore("");
        }
        self.ledger.is_filled = false;
        self.ledger.needs_restart &= self.alive.is_some();
    }
}
