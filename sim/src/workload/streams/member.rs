//! A member of a streams group that sends raw requests, and reports its tasks to the ledger.

use super::ledger::Claim;
use crate::workload::script::{Outcome, Script, commit_request, requests, require_ok};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, TaskIds, Topology,
};
use std::time::Duration;

/// No coordinator removes a member sooner after its join: the session and rebalance timeouts are 45
/// s, on a clock that may be fast.
const LEASE: Duration = Duration::from_secs(40);

/// The first version of OffsetCommit that has a member epoch.
const COMMIT_VERSION: i16 = 9;
const LEAVE: i32 = -1;
const STATIC_LEAVE: i32 = -2;
/// After these errors, the member's id is of no further use.
const FENCED: [ErrorCode; 3] =
    [ErrorCode::UNKNOWN_MEMBER_ID, ErrorCode::FENCED_MEMBER_EPOCH, ErrorCode::FENCED_INSTANCE_ID];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Task {
    pub(crate) subtopology: String,
    pub(crate) partition: i32,
    pub(crate) is_active: bool,
}

impl Task {
    fn in_other_role(&self) -> Self {
        Self { is_active: !self.is_active, ..self.clone() }
    }
}

pub(crate) struct StreamsMember {
    script: Script,
    group: &'static str,
    name: String,
    process: &'static str,
    instance: Option<&'static str>,
    topology: Topology,
    /// Part of its id, which changes whenever it has lost its tasks.
    incarnation: u32,
    epoch: i32,
    assigned: SortedSet<Task>,
    running: SortedSet<Task>,
    lease_until: Option<Instant>,
}

impl StreamsMember {
    pub(crate) fn new(
        script: Script,
        group: &'static str,
        (name, process): (String, &'static str),
        topology: Topology,
    ) -> Self {
        let (assigned, running) = Default::default();
        Self {
            script,
            group,
            name,
            process,
            instance: None,
            topology,
            incarnation: 0,
            epoch: 0,
            assigned,
            running,
            lease_until: None,
        }
    }

    /// With an instance id, the member is static.
    pub(crate) fn with_instance(self, instance: Option<&'static str>) -> Self {
        Self { instance, ..self }
    }

    fn id(&self) -> String {
        format!("{}-{}", self.name, self.incarnation)
    }

    pub(crate) fn epoch(&self) -> i32 {
        self.epoch
    }

    pub(crate) fn tasks(&self) -> &SortedSet<Task> {
        &self.running
    }

    /// Joins or stays in the group, and returns the status codes. If `revokes` is set, it first
    /// stops the tasks that are no longer assigned to it.
    pub(crate) async fn heartbeat(&mut self, coordinator: u32, revokes: bool) -> Outcome<Vec<i8>> {
        if self.epoch < 0 {
            self.leave_with(coordinator, self.epoch).await?;
        }
        if revokes {
            self.running.clone_from(&self.assigned);
            self.report();
        }
        let lease_until = *self.lease_until.get_or_insert(self.script.now().after(LEASE));
        // A request that arrives late may report a task as stopped that the member has got since.
        // The protocol cannot prevent that.
        self.lease_until = Some(if self.epoch == 0 { lease_until } else { Instant::default() });
        let response =
            self.script.call(coordinator, self.request()).await.inspect_err(|_| self.report())?;
        self.lease_until = Some(lease_until);
        if FENCED.contains(&response.error_code) {
            self.leave(coordinator).await?;
        }
        require_ok("StreamsGroupHeartbeat", response.error_code)?;
        self.on_response(&response);
        Ok(response.status.iter().flatten().map(|status| status.status_code).collect())
    }

    fn request(&self) -> StreamsGroupHeartbeatRequest {
        let list = |is_active: bool| {
            let of_role = self.running.iter().filter(|task| task.is_active == is_active);
            Some(
                of_role
                    .map(|task| TaskIds {
                        subtopology_id: task.subtopology.clone(),
                        partitions: vec![PartitionIndex(task.partition)],
                    })
                    .collect(),
            )
        };
        StreamsGroupHeartbeatRequest {
            group_id: self.group.to_owned(),
            member_id: self.id(),
            member_epoch: self.epoch,
            instance_id: self.instance.map(str::to_owned),
            rebalance_timeout_ms: 45_000,
            topology: (self.epoch == 0).then(|| self.topology.clone()),
            process_id: Some(self.process.to_owned()),
            active_tasks: list(true),
            standby_tasks: list(false),
            warmup_tasks: Some(Vec::new()),
            ..Default::default()
        }
    }

    fn on_response(&mut self, response: &StreamsGroupHeartbeatResponse) {
        self.epoch = response.member_epoch;
        let Some((active, standby)) =
            response.active_tasks.as_ref().zip(response.standby_tasks.as_ref())
        else {
            return;
        };
        self.assigned.clear();
        for (it, is_active) in
            active.iter().map(|it| (it, true)).chain(standby.iter().map(|it| (it, false)))
        {
            self.assigned.extend(it.partitions.iter().map(|index| Task {
                subtopology: it.subtopology_id.clone(),
                partition: index.0,
                is_active,
            }));
        }
        // A standby becomes active in place, and an active task a standby only when it is revoked.
        for task in &self.assigned {
            let other = task.in_other_role();
            let is_changing = self.running.contains(&other) && !self.assigned.contains(&other);
            if is_changing && task.is_active {
                self.running.remove(&other);
            }
            if !is_changing || task.is_active {
                self.running.insert(task.clone());
            }
        }
        self.report();
    }

    fn report(&self) {
        let claim = Claim {
            process: self.process,
            instance: self.instance.filter(|_| self.epoch > 0),
            tasks: self.running.clone(),
            until: self.lease_until.unwrap_or_default(),
        };
        let shared = &mut *self.script.shared().borrow_mut();
        let verdict =
            shared.streams.claim(self.script.now(), (self.group, self.name.clone()), claim);
        if let Err(what) = verdict {
            shared.violations.push(format!("streams group: {what}"));
        }
    }

    /// Stops its tasks, and leaves. The next heartbeat joins with another id.
    pub(crate) async fn leave(&mut self, coordinator: u32) -> Outcome {
        self.leave_with(coordinator, LEAVE).await
    }

    /// Like `leave`, but a static member's tasks are reserved for its instance id.
    pub(crate) async fn restart(&mut self, coordinator: u32) -> Outcome {
        self.leave_with(coordinator, self.instance.map_or(LEAVE, |_| STATIC_LEAVE)).await
    }

    async fn leave_with(&mut self, coordinator: u32, epoch: i32) -> Outcome {
        self.assigned = SortedSet::new();
        self.running = SortedSet::new();
        self.epoch = epoch;
        self.lease_until = None;
        self.report();
        let error = self.script.call(coordinator, self.request()).await.map(|it| it.error_code);
        // A static member repeats a failed leave, or its instance id would be taken for a session.
        let has_left = error.as_ref().is_ok_and(|it| it.is_none() || FENCED.contains(it));
        if has_left || self.instance.is_none() {
            self.incarnation += 1;
            self.epoch = 0;
        }
        require_ok("StreamsGroupHeartbeat", error?)
    }

    /// Commits an offset of partition 0 with a member epoch.
    pub(crate) async fn commit(
        &self,
        coordinator: u32,
        topic: &str,
        epoch: i32,
    ) -> Outcome<ErrorCode> {
        let request = commit_request(self.group, (&self.id(), epoch.max(0)), topic, epoch.into());
        let response = self.script.call_with_version(coordinator, COMMIT_VERSION, request).await?;
        let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
        Ok(requests::first("OffsetCommit", partitions)?.error_code)
    }
}
