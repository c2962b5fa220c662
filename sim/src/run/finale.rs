//! The finale on the mesh.

use super::Runner;
use crate::actor::{Actor, ClientId};
use crate::check::Oracle;
use crate::check::at_rest::Resources;
use crate::finale::{self, Exit, Tier};
use crate::health::Outage;
use std::task::{Context, Waker};

impl Runner {
    pub(super) fn finale(&mut self) {
        // An operator has given up data, which scenarios would miss.
        if !self.is_stranded {
            let (plan, book) = (self.plan.clone(), self.book.clone());
            let is_done = Box::pin(finale::run(self, &plan, &book)).as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
            assert!(is_done, "nothing on the mesh waits for a waker");
        }
    }
}

impl Tier for Runner {
    fn now(&self) -> u64 {
        self.mesh.now()
    }

    fn oracle<T>(&mut self, with: impl FnOnce(&mut Oracle) -> T) -> T {
        with(self.mesh.oracle())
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

    fn remove_clients(&mut self) {
        self.mesh.clients().collect::<Vec<_>>().into_iter().for_each(|client| self.mesh.remove_client(client));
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
        self.station(node).down = down;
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

    async fn strike(&mut self, outage: Outage) {
        self.mesh.befell(outage.victim().unwrap_or(crate::stage::NODE), format!("outage: {}", outage.describe()));
        self.fail_over(outage);
    }
}
