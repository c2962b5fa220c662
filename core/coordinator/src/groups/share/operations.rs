//! Changes of a share group that need its share coordinators. A group has one at a time.
//!
//! ```text
//!   write intent ──committed──► `ShareTask` ──results──► write outcome ──committed──► respond
//! ```
//!
//! If the group coordinator fails in between, the intent stays in the log, and the next heartbeat
//! or deletion repeats the operation.

use super::{Partitions, ShareChange};
use crate::Topics;
use crate::groups::capacity::Growth;
use crate::groups::consumer::ApiError;
use crate::groups::held::{Body, Waiter};
use crate::groups::{Caller, Coordinator};
use crate::runtime::{Lifecycle, WaitId};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, PartitionIndex, Uuid};
use klamm_protocol::mutant;
use klamm_protocol::request::Token;
use klamm_protocol::time::Now;
use klamm_protocol::wire::api::alter_share_group_offsets::AlterShareGroupOffsetsResponse;
use klamm_protocol::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_protocol::wire::api::delete_share_group_offsets::DeleteShareGroupOffsetsResponse;
use std::collections::VecDeque;
use std::sync::Arc;

/// What the broker has to ask of a group's share coordinators. It returns the results with
/// `Coordinator::on_share_results`.
#[derive(Clone, Debug)]
pub enum ShareTask {
    /// Initializes or resets the state of partitions.
    Initialize {
        /// The new state epoch.
        epoch: i32,
        /// Each partition with its start offset.
        starts: Vec<(PartitionId, Offset)>,
    },
    /// All partitions of these topics.
    Delete(Vec<Uuid>),
    /// Abandons the group's task, which must not be retried after another coordinator has taken
    /// over.
    Cancel,
}

/// The request that waits for an operation.
#[derive(Clone, Debug)]
pub(super) enum Request {
    None,
    Alter(Token, AlterShareGroupOffsetsResponse),
    DeleteOffsets(Token, DeleteShareGroupOffsetsResponse),
    DeleteGroups(Token),
}

#[derive(Clone, Debug)]
struct Operation {
    at: PartitionIndex,
    task: ShareTask,
    request: Request,
    /// Waits for the commit of its intent, and then for the results of its task.
    wait: WaitId,
}

#[derive(Clone, Debug, Default)]
pub(in crate::groups) struct Operations {
    by_group: SortedMap<Arc<str>, Operation>,
    tasks: VecDeque<(Arc<str>, ShareTask)>,
    /// Each DeleteGroups request that waits, and for how many groups.
    pub(super) deletions: SortedMap<Token, (Caller, DeleteGroupsRequest, usize)>,
}

impl Operations {
    pub(super) fn is_running(&self, group: &str) -> bool {
        self.by_group.contains_key(group)
    }

    /// An operator's request needs the group to stay empty.
    pub(super) fn check_no_admin_request(&self, group: &str) -> Result<(), ApiError> {
        if self.by_group.get(group).is_some_and(|it| !matches!(it.request, Request::None)) {
            Err(busy())
        } else {
            Ok(())
        }
    }
}

/// Clients retry this error.
pub(super) fn busy() -> ApiError {
    ApiError::new(
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        "The state of the share group is being changed.",
    )
}

impl Coordinator {
    /// The record of the intent to initialize these partitions.
    pub(super) fn plan_initializing(
        &mut self,
        now: Now,
        at: PartitionIndex,
        group: &str,
        starts: &[(PartitionId, Offset)],
        topics: &dyn Topics,
    ) -> Result<ShareChange, ApiError> {
        let mut partitions = self.share_partitions(at, group, topics);
        let before = partitions.bytes();
        for (id, _) in starts {
            partitions.start_initializing(
                (id.topic, topics.by_id(id.topic).map_or("", |(name, _)| name)),
                id.index,
            );
        }
        self.admit(
            now,
            at,
            group,
            Growth::Members(
                partitions.bytes().saturating_sub(before).max(usize::from(before == 0)),
            ),
        )?;
        Ok(ShareChange::Partitions(Some(partitions)))
    }

    /// Call this after the intent has been written.
    pub(super) fn start_initializing(
        &mut self,
        now: Now,
        at: PartitionIndex,
        group: &str,
        starts: Vec<(PartitionId, Offset)>,
        request: Request,
    ) {
        let epoch = self.share_group(at, group).map_or(0, |share| share.members.epoch());
        mutant!(ShareResetKeepsEpoch, let epoch = 1);
        self.start(now, at, group, ShareTask::Initialize { epoch, starts }, request);
    }

    /// `partitions` has `topics` as being deleted.
    pub(super) fn start_deleting(
        &mut self,
        now: Now,
        at: PartitionIndex,
        group: &str,
        (partitions, topics): (Partitions, Vec<Uuid>),
        request: Request,
    ) {
        self.write_share(now, at, group, [ShareChange::Partitions(Some(partitions))]);
        self.start(now, at, group, ShareTask::Delete(topics), request);
    }

    fn start(
        &mut self,
        now: Now,
        at: PartitionIndex,
        group: &str,
        task: ShareTask,
        request: Request,
    ) {
        let group = Arc::<str>::from(group);
        let deadline = now.at.after(self.config.commit_timeout);
        let needs = [(at, self.shard(at).last_append(&group))];
        let wait = self
            .hold(Waiter::ShareOperation(group.clone()), needs, Some(deadline))
            .expect("the intent has only just been written");
        self.share_operations.by_group.insert(group, Operation { at, task, request, wait });
    }

    /// Queues the task of a group whose intent is committed.
    pub(in crate::groups) fn start_share_task(&mut self, group: Arc<str>) {
        let Operations { by_group, tasks, .. } = &mut self.share_operations;
        let operation = by_group.get_mut(&group).expect("an operation outlives its wait");
        operation.wait =
            self.runtime.park(operation.at, Waiter::ShareOperation(group.clone()), None);
        tasks.push_back((group, operation.task.clone()));
    }

    /// Returns the next task, with the id of its group.
    pub fn poll_share_task(&mut self) -> Option<(Arc<str>, ShareTask)> {
        self.share_operations.tasks.pop_front()
    }

    /// Completes the group's operation with the results of its [`ShareTask`].
    pub fn on_share_results(
        &mut self,
        now: Now,
        group: &str,
        results: &[(PartitionId, Result<(), ErrorCode>)],
        topics: &dyn Topics,
    ) {
        let Some(Operation { at, task, mut request, wait }) =
            self.share_operations.by_group.remove(group)
        else {
            return;
        };
        self.runtime.take(wait);
        let errors: SortedMap<PartitionId, ErrorCode> = results
            .iter()
            .filter_map(|(id, result)| Some((*id, *result.as_ref().err()?)))
            .collect();
        let mut partitions = self.share_partitions(at, group, topics);
        let mut changes = Vec::new();
        if let ShareTask::Delete(deleted) = task {
            finish_deleting(&deleted, &errors, &mut partitions, &mut request);
        } else {
            finish_initializing(results, &errors, &mut partitions, &mut request);
            // The new epoch assigns the partitions. After a failure, it can get past the state that
            // a deleted group of this name has left.
            changes.extend(
                self.share_group(at, group)
                    .map(|share| ShareChange::Membership(share.members.next_epoch())),
            );
        }
        self.write_share(
            now,
            at,
            group,
            changes.into_iter().chain([ShareChange::Partitions(Some(partitions))]),
        );
        let needs = [(at, self.shard(at).last_append(group))];
        match request {
            Request::None => {}
            Request::Alter(token, response) => {
                self.respond(now, token, Body::AlterShareOffsets(response), needs)
            }
            Request::DeleteOffsets(token, response) => {
                self.respond(now, token, Body::DeleteShareOffsets(response), needs)
            }
            Request::DeleteGroups(token) => self.on_share_state_deleted(now, token),
        }
    }

    pub(in crate::groups) fn fail_share_operation(
        &mut self,
        group: Arc<str>,
        error_code: ErrorCode,
    ) {
        let Operation { request, .. } =
            self.share_operations.by_group.remove(&group).expect("an operation outlives its wait");
        self.share_operations.tasks.push_back((group, ShareTask::Cancel));
        match request {
            Request::None => {}
            Request::Alter(token, _) => self.reply(
                token,
                AlterShareGroupOffsetsResponse { error_code, ..Default::default() }.into(),
            ),
            Request::DeleteOffsets(token, _) => self.reply(
                token,
                DeleteShareGroupOffsetsResponse { error_code, ..Default::default() }.into(),
            ),
            Request::DeleteGroups(token) => self.fail_group_deletion(token, error_code),
        }
    }
}

/// Applies the results of a `ShareTask::Delete` to the group's partitions and the response.
fn finish_deleting(
    deleted: &[Uuid],
    errors: &SortedMap<PartitionId, ErrorCode>,
    partitions: &mut Partitions,
    request: &mut Request,
) {
    let errors: SortedMap<Uuid, ErrorCode> =
        errors.iter().map(|(id, code)| (id.topic, *code)).collect();
    for topic in deleted.iter().filter(|topic| !errors.contains_key(topic)) {
        partitions.deleting.remove(topic);
    }
    if let Request::DeleteOffsets(_, response) = request {
        for it in &mut response.responses {
            it.error_code = errors.get(&it.topic_id).copied().unwrap_or(it.error_code);
        }
    }
}

/// Applies the results of a `ShareTask::Initialize` to the group's partitions and the response.
fn finish_initializing(
    results: &[(PartitionId, Result<(), ErrorCode>)],
    errors: &SortedMap<PartitionId, ErrorCode>,
    partitions: &mut Partitions,
    request: &mut Request,
) {
    // A heartbeat initializes a topic as a whole. Its retry would otherwise mistake the
    // failed partitions for new ones.
    let failed: SortedSet<Uuid> = if matches!(request, Request::None) {
        errors.keys().map(|id| id.topic).collect()
    } else {
        SortedSet::new()
    };
    let done = results.iter().filter(|(id, result)| result.is_ok() && !failed.contains(&id.topic));
    for (id, _) in done {
        partitions.finish_initializing(id.topic, id.index);
    }
    if let Request::Alter(_, response) = request {
        for (topic, it) in response
            .responses
            .iter_mut()
            .flat_map(|topic| topic.partitions.iter_mut().map(|it| (topic.topic_id, it)))
        {
            it.error_code = errors
                .get(&PartitionId { topic, index: it.partition_index })
                .copied()
                .unwrap_or(it.error_code);
        }
    }
}
