//! What rules know of a run. Times are in ns.

use crate::plan::Plan;
use crate::plan::bounds::Bounds;
use crate::workload::operation::Operations;
use crate::world::health::Health;
use klamm_core::broker::View;
use klamm_log::partition::METADATA_TOPIC;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::{ApiKey, Request, RequestHeader};
use std::ops::Deref;
use std::time::Duration;

/// One epoch of the active controller.
#[derive(Clone, Copy, Debug)]
pub(in crate::check) struct Leadership {
    pub(in crate::check) node: u32,
    pub(super) epoch: LeaderEpoch,
    pub(super) elected: u64,
    pub(in crate::check) last_seen: u64,
}

#[derive(Debug)]
pub(in crate::check) struct Run {
    pub(in crate::check) health: Health,
    pub(in crate::check) controller: Option<Leadership>,
    pub(in crate::check) now: u64,
    pub(super) plan: Plan,
    pub(super) bounds: Bounds,
    pub(super) operations: Operations,
    /// The voters, as the active controller knows them.
    pub(in crate::check) voters: Vec<u32>,
    /// How far each node has applied the metadata log.
    pub(super) applied: SortedMap<u32, Offset>,
    /// When an operator last asked to change the voters, and to move replicas between directories.
    pub(super) voters_changed: u64,
    pub(super) directories_changed: u64,
    pub(in crate::check) snapshot_fetches: u64,
}

impl Run {
    pub(in crate::check) fn new(plan: &Plan, operations: Operations) -> Self {
        let mut health = Health::default();
        for node in plan.nodes() {
            health.set_serving(0, node, false);
        }
        let bounds = plan.bounds();
        let voters = plan.first_voters();
        let plan = plan.clone();
        let applied = SortedMap::new();
        Self {
            health,
            controller: None,
            now: 0,
            plan,
            bounds,
            operations,
            voters,
            applied,
            voters_changed: 0,
            directories_changed: 0,
            snapshot_fetches: 0,
        }
    }

    pub(super) fn on_request(&mut self, header: &RequestHeader, request: &Request) {
        if let Request::FetchSnapshot(fetch) = request {
            self.snapshot_fetches +=
                u64::from(fetch.topics.iter().any(|topic| topic.name == METADATA_TOPIC));
        }
        if matches!(header.api, ApiKey::AddRaftVoter | ApiKey::RemoveRaftVoter) {
            self.voters_changed = self.now;
        } else if matches!(request, Request::AlterReplicaLogDirs(_)) {
            self.directories_changed = self.now;
        }
    }

    /// Returns the previous leadership if this node has just been elected.
    pub(super) fn on_view(&mut self, node: u32, view: View<'_>) -> Option<Leadership> {
        let now = self.now;
        let is_serving = view.is_serving() || node <= self.plan.controllers;
        self.health.set_serving(now, node, is_serving && !view.is_on_its_way_down());
        self.applied.insert(node, view.applied());
        let epoch = view
            .quorum_led()
            .filter(|epoch| self.controller.is_none_or(|known| known.epoch <= *epoch))?;
        let voters = || {
            view.quorum_voters()
                .into_iter()
                .flat_map(|all| all.iter())
                .map(|voter| node_of(voter.id))
        };
        if !voters().eq(self.voters.iter().copied()) {
            self.voters = voters().collect();
            self.voters_changed = now;
        }
        if let Some(known) = self.controller.as_mut().filter(|known| known.epoch == epoch) {
            known.last_seen = now;
            return None;
        }
        self.controller.replace(Leadership { node, epoch, elected: now, last_seen: now })
    }
}

/// The run, and the newest metadata.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    run: &'a Run,
    pub(super) image: &'a Image,
}

impl Deref for Facts<'_> {
    type Target = Run;

    fn deref(&self) -> &Run {
        self.run
    }
}

impl<'a> Facts<'a> {
    pub(super) fn new(run: &'a Run, image: &'a Image) -> Self {
        Self { run, image }
    }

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

pub(super) fn node_of(broker: BrokerId) -> u32 {
    broker.0.cast_unsigned()
}
