//! The recovery checks and the idle phases on the mesh.

use super::Runner;
use crate::check::Oracle;
use crate::check::at_rest::Resources;
use crate::run::phases::idle::{self, Disruption, Exit, Tier};
use crate::run::phases::recovery::Recovery;
use crate::world::actor::{Actor, ClientId};
use crate::world::disk::Disk;
use crate::world::health::Outage;
use klamm_core::broker::View;
use std::task::{Context, Waker};

impl Runner {
    pub(super) fn idle_phases(&mut self) {
        // An operator has given up data, which scenarios would miss.
        if !self.is_stranded {
            let (plan, book) = (self.plan.clone(), self.book.clone());
            complete(idle::run(self, &plan, &book));
        }
    }

    pub(super) fn drain(&mut self) {
        complete(self.recovery().drain());
    }

    pub(super) fn read_all(&mut self) {
        complete(self.recovery().read_all());
    }

    pub(super) fn settle_groups(&mut self) {
        complete(self.recovery().settle_groups());
    }

    pub(super) fn settle_replicas(&mut self) {
        complete(self.recovery().settle_replicas());
    }

    pub(super) fn compare_derived(&mut self) {
        complete(self.recovery().compare_files());
    }

    fn recovery(&mut self) -> Recovery<'_, Self> {
        let (plan, book, side) = (self.plan.clone(), self.book.clone(), self.side.clone());
        Recovery { plan, book, side, addresses: self.addresses(), is_stranded: self.is_stranded, tier: self }
    }
}

fn complete(phase: impl Future) {
    assert!(Box::pin(phase).as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready(), "nothing on the mesh waits for a waker");
}

impl Tier for Runner {
    fn now(&self) -> u64 {
        self.mesh.now()
    }

    fn oracle<T>(&mut self, with: impl FnOnce(&mut Oracle) -> T) -> T {
        with(self.mesh.oracle())
    }

    async fn inspect<T: Send + 'static>(&mut self, node: u32, with: fn(&mut Oracle, View<'_>, &[Disk]) -> T) -> Option<T> {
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

    fn add_client(&mut self, id: ClientId, actor: Box<dyn Actor>) {
        self.mesh.add_actor(id, actor);
    }

    fn remove_clients(&mut self, which: fn(ClientId) -> bool) {
        self.mesh
            .clients()
            .filter(|client| which(*client))
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|client| self.mesh.remove_client(client));
    }

    fn disrupt(&mut self, node: u32, disruption: Disruption, lasts: u64) {
        let until = self.mesh.now() + lasts;
        self.mesh.befell(node, format!("{disruption:?} for {} s", lasts / crate::plan::SECOND));
        match disruption {
            Disruption::Down(exit) => Tier::restart(self, node, exit, lasts),
            Disruption::Pause => self.mesh.pause(node, until),
            Disruption::Cut { other, .. } => self.mesh.cut_nodes(node, other, until),
            Disruption::SlowLink { other, by } => self.mesh.slow_link(node, other, until, by),
        }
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
        self.look_at_nodes();
    }

    async fn prepare(&mut self, outage: Outage) -> bool {
        if let Outage::CrashWhileJoining(victim) = outage { self.come_back(victim) } else { true }
    }

    async fn inject(&mut self, outage: Outage) {
        self.mesh.befell(outage.victim().unwrap_or(crate::plan::NODE), format!("outage: {}", outage.describe()));
        self.fail_over(outage);
    }
}
