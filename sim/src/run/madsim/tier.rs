//! Full nodes as a tier of the shared phases.

use super::{Runner, host, observe, sockets};
use crate::check::Oracle;
use crate::check::at_rest::Resources;
use crate::plan::SECOND;
use crate::run::phases::tier::{Disruption, Exit, Tier};
use crate::world::actor::{Actor, ClientId};
use crate::world::disk::{Disk, Stall};
use crate::world::health::Outage;
use klamm_core::broker::View;
use klamm_protocol::id::BrokerId;
use klamm_sys::net::conditions::Barrier;

/// The victim stays down for longer than the run lasts.
const PERMANENT: u64 = 1_000 * SECOND;
/// A broker that restarts is unfenced within this.
const REJOIN_LIMIT: u64 = 20 * SECOND;

impl Tier for Runner {
    const HAS_DRIVER: bool = true;

    fn now(&self) -> u64 {
        Self::now(self)
    }

    fn oracle<T>(&mut self, with: impl FnOnce(&mut Oracle) -> T) -> T {
        observe::oracle(with)
    }

    async fn inspect<T: Send + 'static>(
        &mut self,
        node: u32,
        with: impl FnOnce(&mut Oracle, View<'_>, &[Disk]) -> T + Send + 'static,
    ) -> Option<T> {
        let host = &self.states[&node].host;
        let disks = host.disks();
        host.inspect(move |view| observe::oracle(|oracle| with(oracle, view, &disks))).await
    }

    async fn step(&mut self, limit: u64) -> bool {
        Self::step(self, limit).await
    }

    fn has_failed(&self) -> bool {
        !self.violations.is_empty()
    }

    async fn run_until(&mut self, time: u64) -> bool {
        while self.step(time).await {}
        self.violations.is_empty()
    }

    fn report(&mut self, violation: String) {
        self.violations.push(violation);
    }

    async fn end_faults(&mut self) -> bool {
        self.heal().await;
        false
    }

    fn take_restart_request(&mut self, node: u32) -> bool {
        std::mem::take(&mut self.state(node).ledger.needs_restart)
    }

    fn add_client(&mut self, id: ClientId, actor: Box<dyn Actor>) {
        Self::add_client(self, id, actor);
    }

    fn remove_clients(&mut self, which: fn(ClientId) -> bool) {
        for (_, client) in self.clients.extract_if(.., |id, _| which(*id)) {
            self.madsim.kill(client.machine);
        }
    }

    fn disrupt(&mut self, node: u32, disruption: Disruption, lasts: u64) {
        let until = self.now() + lasts;
        match disruption {
            Disruption::Down(exit) => Tier::restart(self, node, exit, lasts),
            Disruption::Pause => self.pause(self.endpoint(node).machine, until),
            Disruption::Cut { other, refuses } => {
                let barrier = if refuses { Barrier::Refuses } else { Barrier::Drops };
                self.cut_nodes(node, other, barrier, until);
            }
            Disruption::SlowLink { other, by } => {
                self.slow_link([(node, other), (other, node)], by, lasts)
            }
        }
    }

    fn disks(&mut self, node: u32) -> Vec<Disk> {
        self.states[&node].host.disks()
    }

    fn set_stall(&mut self, node: u32, disk: usize, stall: Option<Stall>) {
        self.disks(node)[disk].set_stall(stall);
    }

    fn set_wall_offset(&mut self, ms: i64) {
        self.states.values().for_each(|state| state.host.set_wall_offset(ms));
    }

    async fn misuse_sockets(&mut self, node: u32) {
        let client = sockets::start(&self.madsim, &self.plan, host::ip(node));
        while !client.is_finished() && self.run_until(self.now() + SECOND / 10).await {}
        if self.violations.is_empty() {
            let verdict = client.await.expect("the client is not killed");
            self.violations
                .extend(verdict.err().map(|what| format!("sockets: node {node}: {what}")));
        }
    }

    async fn resources(&mut self, node: u32) -> Option<Resources> {
        let mut resources = self.states[&node].host.resources().await?;
        resources.connection_counts.push(("the driver", observe::driver_connections(node)));
        Some(resources)
    }

    fn restart(&mut self, node: u32, exit: Exit, down: u64) {
        self.state(node).down = down;
        match exit {
            Exit::Shutdown => _ = self.state(node).restart(down),
            Exit::Crash | Exit::PowerLoss => self.end_incarnation(node, exit),
        }
    }

    async fn prepare(&mut self, outage: Outage) -> bool {
        let Outage::CrashWhileJoining(victim) = outage else { return true };
        let id = BrokerId(victim.cast_signed());
        let active_epoch = || {
            observe::oracle(|oracle| {
                oracle.image().brokers().get(&id).filter(|it| it.is_active()).map(|it| it.epoch)
            })
        };
        let (before, limit) = (active_epoch(), self.now() + REJOIN_LIMIT);
        self.state(victim).restart(SECOND / 10);
        // Leaders add it to their ISRs as soon as it is unfenced.
        while active_epoch() <= before {
            if self.now() > limit || !self.run_until(self.now() + SECOND / 200).await {
                return false;
            }
        }
        true
    }

    async fn inject(&mut self, outage: Outage) {
        let until = self.now() + PERMANENT;
        let (one, others) = match outage {
            Outage::Cut(one, other) => (one, vec![other]),
            Outage::Isolation(victim) => {
                (victim, self.plan.nodes().filter(|node| *node != victim).collect())
            }
            Outage::Unreachable(victim) => {
                (victim, self.plan.brokers().filter(|node| *node != victim).collect())
            }
            Outage::Disk { .. } => unreachable!("its phase injects it"),
            Outage::Pause(victim) => return self.pause(self.endpoint(victim).machine, until),
            Outage::Crash(victim)
            | Outage::CrashWhileJoining(victim)
            | Outage::PowerLoss(victim) => {
                let exit = Exit::of_crash(outage == Outage::PowerLoss(victim));
                return Tier::restart(self, victim, exit, PERMANENT);
            }
        };
        others.into_iter().for_each(|other| self.cut_nodes(one, other, Barrier::Drops, until));
    }
}
