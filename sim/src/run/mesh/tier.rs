//! The mesh as a tier of the shared phases.

use super::Runner;
use crate::check::Oracle;
use crate::check::at_rest::Resources;
use crate::run::phases::Phases;
use crate::run::phases::tier::{Disruption, Exit, Tier};
use crate::world::actor::{Actor, ClientId};
use crate::world::disk::{Disk, Stall};
use crate::world::health::Outage;
use klamm_core::broker::View;
use std::task::{Context, Waker};

impl Runner {
    pub(super) fn run_phases(
        &mut self,
        which: impl AsyncFnOnce(&mut Phases<'_, Self>) -> Option<()>,
    ) {
        let plan = self.plan.clone();
        let workload = self.workload.clone();
        let side = self.side.clone();
        let mut phases = Phases {
            plan,
            workload,
            side,
            addresses: self.addresses(),
            is_stranded: self.is_stranded,
            tier: self,
        };
        let is_complete = Box::pin(which(&mut phases))
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready();
        assert!(is_complete, "nothing on the mesh waits for a waker");
        self.is_stranded = phases.is_stranded;
    }
}

impl Tier for Runner {
    fn now(&self) -> u64 {
        self.mesh.now()
    }

    fn oracle<T>(&mut self, with: impl FnOnce(&mut Oracle) -> T) -> T {
        with(self.mesh.oracle())
    }

    async fn inspect<T: Send + 'static>(
        &mut self,
        node: u32,
        with: impl FnOnce(&mut Oracle, View<'_>, &[Disk]) -> T + Send + 'static,
    ) -> Option<T> {
        self.mesh.inspect(node, with)
    }

    async fn step(&mut self, limit: u64) -> bool {
        Self::step(self, limit)
    }

    fn has_failed(&self) -> bool {
        !self.violations.is_empty()
    }

    async fn run_until(&mut self, time: u64) -> bool {
        while self.violations.is_empty() && self.step(time) {}
        self.violations.is_empty()
    }

    fn report(&mut self, violation: String) {
        self.violations.push(violation);
    }

    fn log_action(&mut self, node: u32, action: &str) {
        self.mesh.log_event(node, action.to_owned());
    }

    async fn end_faults(&mut self) -> bool {
        self.plan.nodes().for_each(|node| self.correct(node));
        self.healed = true;
        self.at_start.clear();
        self.mesh.set_swaps(None);
        for node in self.plan.nodes() {
            self.mesh.drift(node, 0);
            self.mesh.disarm(node);
            self.mesh.node(node).latency().slow_down(1.0);
            self.mesh.node(node).disks().iter().for_each(Disk::heal);
            self.mesh.poll_store(node);
            let is_down = self.mesh.node(node).is_down();
            let ledger = &mut self.state(node).ledger;
            ledger.is_filled = false;
            ledger.needs_restart &= !is_down;
        }
        self.has_two_losses
    }

    fn take_restart_request(&mut self, node: u32) -> bool {
        std::mem::take(&mut self.state(node).ledger.needs_restart)
    }

    fn add_client(&mut self, id: ClientId, actor: Box<dyn Actor>) {
        self.mesh.add_actor(id, actor);
    }

    fn remove_clients(&mut self, which: fn(ClientId) -> bool) {
        let clients: Vec<_> = self.mesh.clients().filter(|client| which(*client)).collect();
        for client in clients {
            self.mesh.remove_client(client);
        }
    }

    fn disrupt(&mut self, node: u32, disruption: Disruption, lasts: u64) {
        let until = self.mesh.now() + lasts;
        self.mesh.log_event(node, format!("{disruption:?} for {} s", lasts / crate::plan::SECOND));
        match disruption {
            Disruption::Down(exit) => Tier::restart(self, node, exit, lasts),
            Disruption::Pause => self.mesh.pause(node, until),
            Disruption::Cut { other, .. } => self.mesh.cut_nodes(node, other, until),
            Disruption::SlowLink { other, by } => self.mesh.slow_link(node, other, until, by),
        }
    }

    fn disks(&mut self, node: u32) -> Vec<Disk> {
        self.mesh.node(node).disks().to_vec()
    }

    fn set_stall(&mut self, node: u32, disk: usize, stall: Option<Stall>) {
        self.mesh.node(node).disks()[disk].set_stall(stall);
        self.mesh.poll_store(node);
    }

    fn set_wall_offset(&mut self, ms: i64) {
        self.plan.nodes().for_each(|node| self.mesh.set_wall_offset(node, ms));
    }

    async fn resources(&mut self, node: u32) -> Option<Resources> {
        let mut resources = Resources::of(self.mesh.node(node).broker()?.view());
        resources.connection_counts.push(("the network", self.mesh.connections_to(node)));
        resources.disks = self.mesh.node(node).disks().to_vec();
        Some(resources)
    }

    fn restart(&mut self, node: u32, exit: Exit, down: u64) {
        self.state(node).down = down;
        if exit == Exit::Shutdown {
            self.mesh.stop(node);
        } else {
            self.mesh.crash(node, exit == Exit::PowerLoss);
        }
        self.update_ledgers_and_restarts();
    }

    async fn prepare(&mut self, outage: Outage) -> bool {
        if let Outage::CrashWhileJoining(victim) = outage {
            self.restart_until_proposed(victim)
        } else {
            true
        }
    }

    async fn inject(&mut self, outage: Outage) {
        self.mesh.log_event(
            outage.victim().unwrap_or(crate::plan::NODE),
            format!("outage: {}", outage.describe()),
        );
        self.fail_over(outage);
    }
}
