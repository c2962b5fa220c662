//! What rules know of a run that follows a plan. Times are in ns.

use super::Facts;
use super::exchanges::{Exchange, Exchanges};
use super::facts::node_of;
use crate::plan::bounds::Bounds;
use crate::plan::{Plan, nodes};
use crate::workload::operation::Operations;
use crate::world::health::Health;
use klamm_config::Properties;
use klamm_core::broker::{Effect, Input, View};
use klamm_log::partition::METADATA_TOPIC;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::{ApiKey, Request};
use std::ops::Deref;
use std::time::Duration;

/// One epoch of the active controller.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leadership {
    pub(super) node: u32,
    pub(super) epoch: LeaderEpoch,
    pub(super) elected: u64,
    pub(super) last_seen: u64,
}

#[derive(Debug)]
pub(super) struct Run {
    pub(super) health: Health,
    pub(super) controller: Option<Leadership>,
    pub(super) exchanges: Exchanges,
    pub(super) plan: Plan,
    pub(super) bounds: Bounds,
    pub(super) operations: Operations,
    /// The voters, as the active controller knows them.
    pub(super) voters: Vec<u32>,
    /// How far each node has applied the metadata log.
    pub(super) applied: SortedMap<u32, Offset>,
    /// When an operator last asked to change the voters, and to move replicas between directories.
    pub(super) voters_changed: u64,
    pub(super) directories_changed: u64,
    snapshot_fetches: u64,
    /// A machine will lose power.
    pub(super) loses_power: bool,
    /// The plan's properties of a broker. A node may run with a wrong file, and must not delete by
    /// it.
    pub(super) correct_file: Properties,
}

impl Run {
    pub(super) fn new(plan: &Plan, operations: Operations) -> Self {
        let mut health = Health::default();
        for node in plan.nodes() {
            health.set_serving(0, node, false);
        }
        let properties = nodes::properties(plan, plan.nodes).into_iter();
        Self {
            health,
            controller: None,
            exchanges: Exchanges::default(),
            plan: plan.clone(),
            bounds: plan.bounds(),
            operations,
            voters: plan.first_voters(),
            applied: SortedMap::new(),
            voters_changed: 0,
            directories_changed: 0,
            snapshot_fetches: 0,
            loses_power: plan.faults.iter().any(|(_, fault)| fault.loses_power()),
            correct_file: properties.map(|(key, value)| (key.to_owned(), value)).collect(),
        }
    }

    pub(super) fn on_input(&mut self, now: u64, node: u32, input: &Input) {
        if let Input::Closed { conn } = input {
            self.exchanges.on_closed(node, *conn);
        }
        let Input::Request { conn, header, body: request, .. } = input else { return };
        self.exchanges.on_request(now, (node, *conn, header.correlation), request);
        if let Request::FetchSnapshot(fetch) = request {
            self.snapshot_fetches +=
                u64::from(fetch.topics.iter().any(|topic| topic.name == METADATA_TOPIC));
        }
        if matches!(header.api, ApiKey::AddRaftVoter | ApiKey::RemoveRaftVoter) {
            self.voters_changed = now;
        } else if matches!(request, Request::AlterReplicaLogDirs(_)) {
            self.directories_changed = now;
        }
    }

    /// Returns the request to which the effect responds.
    pub(super) fn on_effect(&mut self, now: u64, node: u32, effect: &Effect) -> Option<Exchange> {
        if let Effect::Close { conn, .. } = effect {
            self.exchanges.on_closed(node, *conn);
        }
        let Effect::Reply { conn, correlation, .. } = effect else { return None };
        self.exchanges.on_response(now, (node, *conn, *correlation))
    }

    pub(super) fn on_exit(&mut self, now: u64, node: u32) {
        self.health.set_serving(now, node, false);
        self.exchanges.on_exit(node);
    }

    pub(super) fn on_view(&mut self, now: u64, node: u32, view: View<'_>) {
        let is_serving = view.is_serving() || node <= self.plan.controllers;
        self.health.set_serving(now, node, is_serving && !view.is_on_its_way_down());
        self.applied.insert(node, view.applied());
        let is_newest = |epoch: &_| self.controller.is_none_or(|known| known.epoch <= *epoch);
        let Some(epoch) = view.quorum_led().filter(is_newest) else { return };
        let voters =
            || view.quorum_voters().into_iter().flat_map(|all| all.iter()).map(|it| node_of(it.id));
        if !voters().eq(self.voters.iter().copied()) {
            self.voters = voters().collect();
            self.voters_changed = now;
        }
        let elected = self.controller.filter(|it| it.epoch == epoch).map_or(now, |it| it.elected);
        self.controller = Some(Leadership { node, epoch, elected, last_seen: now });
    }
}

impl Facts {
    /// `None` unless the run follows a plan.
    pub(super) fn planned(&self) -> Option<Planned<'_>> {
        Some(Planned { run: self.run.as_ref()?, image: &self.image, now: self.now })
    }

    /// The number of FetchSnapshot requests for the metadata log so far.
    pub(crate) fn snapshot_fetches(&self) -> u64 {
        self.run.as_ref().map_or(0, |run| run.snapshot_fetches)
    }

    /// The active controller, and the voters that it knows.
    pub(crate) fn quorum(&self) -> Option<(u32, &[u32])> {
        let run = self.run.as_ref()?;
        Some((run.controller?.node, &run.voters))
    }
}

/// The run, the newest metadata and the time.
#[derive(Clone, Copy)]
pub(super) struct Planned<'a> {
    run: &'a Run,
    pub(super) image: &'a Image,
    pub(super) now: u64,
}

impl Deref for Planned<'_> {
    type Target = Run;

    fn deref(&self) -> &Run {
        self.run
    }
}

impl Planned<'_> {
    pub(super) fn ago(self, duration: Duration) -> u64 {
        self.now.saturating_sub(ns(duration))
    }

    pub(super) fn since(self, then: u64) -> Duration {
        Duration::from_nanos(self.now.saturating_sub(then))
    }

    /// Whether faults or an operator may have taken `leader`'s majority from it, at any time from
    /// `since` on.
    pub(super) fn is_quorum_affected(self, leader: u32, since: u64) -> bool {
        let healthy =
            self.voters.iter().filter(|node| !self.health.is_affected([**node], since)).count();
        self.health.is_affected([leader], since)
            || healthy <= self.voters.len() / 2
            || self.voters_changed >= since
    }

    /// Whether the cluster may have been without an active controller at any time from `since` on.
    pub(super) fn is_controller_affected(self, since: u64) -> bool {
        self.controller.is_none_or(|active| {
            active.elected >= since || self.is_quorum_affected(active.node, since)
        })
    }
}

pub(super) fn ns(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
