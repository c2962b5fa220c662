//! Finds the group's coordinator, and sends it heartbeats.

use super::{Event, PartitionId, Purpose, ShareConsumer};
use crate::links::Peer;
use crate::versions::Versions;
use klamm_protocol::Response;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::share_group_heartbeat::{
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};
use rand::RngExt as _;
use std::time::Duration;

const JOIN: i32 = 0;
const LEAVE: i32 = -1;
/// A new group has no partitions until its state is initialized. A new member sends its next
/// heartbeat after this interval, and then doubles it each time.
const FIRST_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub(super) struct Membership {
    id: String,
    epoch: i32,
    coordinator: Option<BrokerId>,
    assigned: SortedSet<PartitionId>,
    is_in_flight: bool,
    due: Instant,
    failures: u32,
    /// The interval while nothing is assigned, unless the coordinator's is shorter.
    unassigned_interval: Duration,
}

impl Membership {
    pub(super) fn new(rng: &mut Rng) -> Self {
        Self {
            id: Uuid(rng.random()).to_string(),
            epoch: JOIN,
            coordinator: None,
            assigned: SortedSet::new(),
            is_in_flight: false,
            due: Instant::default(),
            failures: 0,
            unassigned_interval: FIRST_INTERVAL,
        }
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn assigned(&self) -> &SortedSet<PartitionId> {
        &self.assigned
    }

    pub(super) fn due(&self) -> Instant {
        self.due
    }

    /// Whether the member has tried to leave. If that failed, its session expires.
    pub(super) fn has_left(&self) -> bool {
        self.epoch == LEAVE && !self.is_in_flight
    }
}

impl ShareConsumer {
    pub(super) fn drive_membership(&mut self, now: Instant) {
        let leaves = self.closing_until.is_some() && self.sessions.is_empty();
        if self.membership.is_in_flight
            || self.membership.epoch == LEAVE
            || (now < self.membership.due && !leaves)
        {
            return;
        }
        let (peer, api) = match self.membership.coordinator {
            Some(id) if self.cluster.is_in_backoff(now, Peer::Coordinator(id)) => {
                self.on_membership_error(now, ErrorCode::COORDINATOR_NOT_AVAILABLE);
                return self.drive_membership(now);
            }
            Some(id) => (Some(Peer::Coordinator(id)), Versions::SHARE_GROUP_HEARTBEAT),
            None if leaves => {
                self.membership.epoch = LEAVE;
                return;
            }
            None => (self.cluster.any_peer(now), Versions::FIND_COORDINATOR),
        };
        let Some((peer, version)) =
            peer.and_then(|peer| Some((peer, self.cluster.ready(now, peer, api)?)))
        else {
            return;
        };
        let Ok(version) = version else {
            self.on_membership_error(now, ErrorCode::UNSUPPORTED_VERSION);
            return self.drive_membership(now);
        };
        let membership = &mut self.membership;
        let group_id = self.config.group.clone();
        let request = if membership.coordinator.is_some() {
            if leaves {
                membership.epoch = LEAVE;
            }
            // With the subscription, every response has the assignment.
            let subscribed_topic_names = Some(self.config.topics.clone());
            ShareGroupHeartbeatRequest {
                group_id,
                member_id: membership.id.clone(),
                member_epoch: membership.epoch,
                rack_id: None,
                subscribed_topic_names,
            }
            .into()
        } else {
            FindCoordinatorRequest { key: group_id, ..Default::default() }.into()
        };
        membership.is_in_flight = true;
        self.cluster.send(now, peer, version, request, Duration::ZERO, Purpose::Membership);
    }

    pub(super) fn on_membership_response(&mut self, now: Instant, response: Option<Response>) {
        self.membership.is_in_flight = false;
        match response {
            _ if self.membership.epoch == LEAVE => {}
            Some(Response::FindCoordinator(found)) if found.error_code.is_none() => {
                self.membership.coordinator = Some(found.node_id);
                let address =
                    Address { host: found.host, port: found.port.try_into().unwrap_or(0) };
                let lost = self.cluster.set_address(now, Peer::Coordinator(found.node_id), address);
                self.on_outcomes(now, lost);
            }
            Some(Response::FindCoordinator(found)) => {
                self.on_membership_error(now, found.error_code)
            }
            Some(Response::ShareGroupHeartbeat(response)) if response.error_code.is_none() => {
                self.on_heartbeat(now, response)
            }
            Some(Response::ShareGroupHeartbeat(response)) => {
                self.on_membership_error(now, response.error_code)
            }
            Some(_) | None => self.on_membership_error(now, ErrorCode::COORDINATOR_NOT_AVAILABLE),
        }
    }

    fn on_heartbeat(&mut self, now: Instant, response: ShareGroupHeartbeatResponse) {
        let membership = &mut self.membership;
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter();
            membership.assigned = topics
                .flat_map(|it| it.partitions.into_iter().map(move |index| (it.topic_id, index)))
                .collect();
        }
        let mut interval =
            Duration::from_millis(response.heartbeat_interval_ms.max(1).unsigned_abs().into());
        if membership.assigned.is_empty() {
            interval = interval.min(membership.unassigned_interval);
            membership.unassigned_interval = 2 * interval;
        }
        membership.epoch = response.member_epoch.max(JOIN);
        membership.failures = 0;
        membership.due = now.after(interval);
    }

    fn on_membership_error(&mut self, now: Instant, error: ErrorCode) {
        let is_removed = [
            ErrorCode::UNKNOWN_MEMBER_ID,
            ErrorCode::FENCED_MEMBER_EPOCH,
            ErrorCode::GROUP_ID_NOT_FOUND,
        ]
        .contains(&error);
        if is_removed && self.membership.epoch != JOIN {
            self.membership.epoch = JOIN;
        } else if !error.is_retriable() {
            self.events.push_back(Event::Failed(error));
        }
        self.membership.failures += 1;
        self.membership.coordinator = None;
        self.membership.due = self.backoff(now, self.membership.failures);
    }
}
