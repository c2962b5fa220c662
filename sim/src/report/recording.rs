//! The events recorded during a run, as plain data in chronological order.

use super::downsample;
use super::messages::Messages;
use crate::check::Oracle;
use crate::workload::SharedState;
use klamm_checker::history::{History, Process};
use klamm_core::broker::View;
use klamm_core::broker::io::Level;
use klamm_log::log::Log;
use klamm_log::partition::{Partition, Role};
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::Partition as Decided;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex, Uuid};
use std::collections::BTreeSet;

/// The maximum number of partitions. Topics that are repeatedly created and deleted can exceed it.
const TRACKS_MAX: usize = 200;
/// The maximum number of points per replica. At the limit, every second point without a transition
/// is dropped.
const POINTS_MAX: usize = 100_000;

/// The lifecycle state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Down,
    Recovering,
    Up,
    Closing,
}

/// A change of a node's state.
#[derive(Clone, Debug)]
pub(super) struct StateChange {
    pub(super) at: u64,
    pub(super) node: u32,
    pub(super) state: State,
    pub(super) why: String,
}

/// The time span of a fault or its effect.
#[derive(Clone, Debug, serde::Serialize)]
pub(super) struct Band {
    pub(super) from: u64,
    /// Equal to `from` if it is instantaneous.
    pub(super) until: u64,
    pub(super) node: u32,
    /// The second node, for a fault between two.
    pub(super) other: Option<u32>,
    pub(super) name: &'static str,
    pub(super) text: String,
}

/// The role of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReplicaRole {
    /// Its node is not running.
    #[default]
    Absent,
    /// Its log is being opened, or is offline.
    Closed,
    Follower,
    Leader,
}

/// The state of a replica from time `at` on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Point {
    pub(super) at: u64,
    pub(super) role: ReplicaRole,
    /// The leader epoch, or −1.
    pub(super) epoch: i32,
    /// The leader's id, or −1.
    pub(super) leader: i32,
    pub(super) start: i64,
    pub(super) end: i64,
    pub(super) durable: i64,
    pub(super) high: i64,
}

/// The leader's view of the ISR from time `at` on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InSync {
    pub(super) at: u64,
    pub(super) node: u32,
    pub(super) confirmed: BTreeSet<BrokerId>,
    pub(super) proposed: Option<BTreeSet<BrokerId>>,
}

/// The history of a partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Track {
    pub(super) name: String,
    /// By node, in order of time.
    pub(super) replicas: SortedMap<u32, Vec<Point>>,
    pub(super) in_sync: Vec<InSync>,
    /// The controller's updates, each with the time at which the first node applied it.
    pub(super) decided: Vec<(u64, Decided)>,
}

/// Everything recorded during a run.
#[derive(Debug, Default)]
pub(crate) struct Recording {
    /// The time of the latest event.
    pub(super) now: u64,
    pub(super) state_changes: Vec<StateChange>,
    pub(super) bands: Vec<Band>,
    /// Time, node, level and text of each log line.
    pub(super) notes: Vec<(u64, u32, Level, String)>,
    pub(super) tracks: Vec<Track>,
    index: SortedMap<PartitionId, usize>,
    applied: Offset,
    pub(super) messages: Messages,
    /// The shared state of the idempotent clients, and of those whose sends may be lost or
    /// duplicated.
    workloads: Vec<SharedState>,
    pub(super) histories: Vec<History>,
    /// The first violation that a client found, and its time. It does not end the run.
    pub(super) client_violation: Option<(u64, String)>,
    pub(super) members: BTreeSet<Process>,
    /// The topics with partitions beyond `TRACKS_MAX`.
    pub(super) omitted_topics: SortedSet<Uuid>,
}

impl Recording {
    /// Registers the state in which the clients record their history.
    pub(crate) fn register_workloads(&mut self, workloads: [&SharedState; 2]) {
        self.workloads = workloads.into_iter().cloned().collect();
    }

    /// Called after each event, to record when a client first reports a violation.
    pub(crate) fn check_client_violations(&mut self, at: u64) {
        if self.client_violation.is_none() {
            let first = self
                .workloads
                .iter()
                .find_map(|workload| workload.borrow().violations.first().cloned());
            self.client_violation = first.map(|what| (at, what));
        }
    }

    /// Copies the clients' current histories.
    pub(crate) fn copy_histories(&mut self) {
        let workloads = std::mem::take(&mut self.workloads);
        self.histories
            .extend(workloads.iter().map(|workload| workload.borrow().recorder.history().clone()));
        self.members.extend(
            workloads.iter().flat_map(|workload| workload.borrow().group_processes.clone()),
        );
    }

    /// Records a change of a node's state.
    pub(crate) fn on_state_change(
        &mut self,
        at: u64,
        node: u32,
        state: State,
        why: impl Into<String>,
    ) {
        self.now = self.now.max(at);
        self.state_changes.push(StateChange { at, node, state, why: why.into() });
        if matches!(state, State::Down | State::Closing) {
            let known = self.tracks.iter_mut().filter_map(|track| track.replicas.get_mut(&node));
            for points in known
                .filter(|points| points.last().is_some_and(|last| last.role != ReplicaRole::Absent))
            {
                points.push(Point { at, epoch: -1, leader: -1, ..Point::default() });
            }
        }
    }

    /// Records a fault on a node, or between two nodes.
    pub(crate) fn on_fault(
        &mut self,
        (from, until): (u64, u64),
        (node, other): (u32, Option<u32>),
        name: &'static str,
        text: String,
    ) {
        self.now = self.now.max(from);
        self.bands.push(Band { from, until, node, other, name, text });
    }

    /// Records a log line for a node.
    pub(crate) fn on_log_line(&mut self, at: u64, node: u32, level: Level, text: &str) {
        self.now = self.now.max(at);
        self.notes.push((at, node, level, text.to_owned()));
    }

    /// Records what an event has changed on a node, after the oracle has seen it.
    pub(crate) fn on_view(&mut self, at: u64, node: u32, view: View<'_>, oracle: &Oracle) {
        self.now = self.now.max(at);
        for partition in view.touched() {
            let Some(track) = self.track(partition.id, || partition.folder()) else { continue };
            let point = point_of(at, view, partition);
            let points = track.replicas.entry(node).or_default();
            if points.last().is_none_or(|last| Point { at, ..*last } != point) {
                if points.len() == POINTS_MAX {
                    downsample::halve(points);
                }
                points.push(point);
            }
            let Some(isr) = partition.leader().and_then(|leader| leader.isr()) else { continue };
            let is_known = |known: &InSync| {
                known.node == node
                    && known.confirmed == *isr.confirmed()
                    && known.proposed.as_ref() == isr.proposed()
            };
            if !track.in_sync.last().is_some_and(is_known) {
                track.in_sync.push(InSync {
                    at,
                    node,
                    confirmed: isr.confirmed().clone(),
                    proposed: isr.proposed().cloned(),
                });
            }
        }
        if view.applied() > self.applied && view.applied() == oracle.applied() {
            self.applied = view.applied();
            self.decided(at, oracle.image());
        }
    }

    fn decided(&mut self, at: u64, image: &Image) {
        for topic in image.topics() {
            for (index, decided) in &topic.partitions {
                let id = PartitionId { topic: topic.id, index: *index };
                let Some(track) = self.track(id, || format!("{}-{index}", topic.name)) else {
                    continue;
                };
                if track.decided.last().is_none_or(|(_, last)| last != decided) {
                    track.decided.push((at, decided.clone()));
                }
            }
        }
    }

    fn track(&mut self, id: PartitionId, name: impl FnOnce() -> String) -> Option<&mut Track> {
        if let Some(known) = self.index.get(&id) {
            return Some(&mut self.tracks[*known]);
        }
        if self.tracks.len() == TRACKS_MAX {
            self.omitted_topics.insert(id.topic);
            return None;
        }
        let name = name();
        // A recreated topic gets a distinct name.
        let before =
            self.tracks.iter().filter(|track| track.name.split(' ').next() == Some(&name)).count();
        let name = if before > 0 { format!("{name} (no. {})", before + 1) } else { name };
        self.index.insert(id, self.tracks.len());
        self.tracks.push(Track { name, ..Track::default() });
        self.tracks.last_mut()
    }

    /// The index of a recorded partition.
    pub(super) fn number_of(&self, topic: Uuid, name: &str, index: PartitionIndex) -> Option<u16> {
        let number = if topic == Uuid::ZERO {
            let folder = format!("{name}-{index}");
            self.tracks.iter().rposition(|track| track.name == folder)
        } else {
            self.index.get(&PartitionId { topic, index }).copied()
        };
        number.and_then(|number| u16::try_from(number).ok())
    }
}

fn point_of(at: u64, view: View<'_>, partition: &Partition) -> Point {
    let (role, epoch, leader) = match &partition.role {
        Role::Opening | Role::Offline { .. } => (ReplicaRole::Closed, -1, -1),
        Role::Leader(leader) => (ReplicaRole::Leader, leader.epoch.0, view.id().0),
        Role::Follower(follower) => {
            (ReplicaRole::Follower, follower.epoch.0, follower.leader.map_or(-1, |leader| leader.0))
        }
    };
    let log = partition.open_log();
    let of = |offset: fn(&Log) -> Offset| log.map_or(0, |log| offset(log).0);
    let (start, end, durable) = (of(Log::start), of(Log::end), of(Log::durable));
    Point {
        at,
        role,
        epoch,
        leader,
        start,
        end,
        durable,
        high: if log.is_some() { partition.high_watermark().0 } else { 0 },
    }
}
