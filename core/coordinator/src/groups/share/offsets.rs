//! An operator's requests for the offsets of share groups, and the deletion of a group.

use super::operations::{Request, busy};
use super::{ShareChange, ShareGroup};
use crate::Topics;
use crate::groups::consumer::ApiError;
use crate::groups::{Caller, Coordinator};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::request::Token;
use klamm_protocol::time::Now;
use klamm_protocol::wire::api::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse,
    AlterShareGroupOffsetsResponsePartition as AlteredPartition,
    AlterShareGroupOffsetsResponseTopic as AlteredTopic,
};
use klamm_protocol::wire::api::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};
use klamm_protocol::wire::api::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    DeleteShareGroupOffsetsResponseTopic as DeletedTopic,
};

impl Coordinator {
    /// The partitions for which a share group has offsets.
    pub fn initialized_partitions(
        &self,
        group: &str,
    ) -> Result<impl Iterator<Item = PartitionId>, ErrorCode> {
        let partitions = self
            .share_group(self.active_partition(group)?, group)
            .and_then(|share| share.partitions.as_ref());
        let topics = partitions.into_iter().flat_map(|partitions| &partitions.initialized);
        Ok(topics.flat_map(|(&topic, (_, indexes))| {
            indexes.iter().map(move |&index| PartitionId { topic, index })
        }))
    }

    /// Like `locate_share_group`, for a group that must have no members and no operation.
    fn locate_idle_share_group(&self, group: &str) -> Result<PartitionIndex, ApiError> {
        let at = self.locate_share_group(group)?;
        if self.share_group(at, group).is_some_and(|share| !share.is_empty()) {
            return Err(ApiError::new(ErrorCode::NON_EMPTY_GROUP, "The group is not empty."));
        }
        if self.share_operations.is_running(group) { Err(busy()) } else { Ok(at) }
    }

    /// `AlterShareGroupOffsets`. It creates the group if necessary.
    pub fn alter_share_offsets(
        &mut self,
        now: Now,
        token: Token,
        body: &AlterShareGroupOffsetsRequest,
        topics: &dyn Topics,
    ) {
        if let Err(ApiError { error: error_code, message }) =
            self.start_altering(now, token, body, topics)
        {
            self.reply(
                token,
                AlterShareGroupOffsetsResponse {
                    error_code,
                    error_message: Some(message),
                    ..Default::default()
                }
                .into(),
            );
        }
    }

    fn start_altering(
        &mut self,
        now: Now,
        token: Token,
        body: &AlterShareGroupOffsetsRequest,
        topics: &dyn Topics,
    ) -> Result<(), ApiError> {
        let group = &body.group_id;
        let at = self.locate_idle_share_group(&body.group_id)?;
        let mut response = AlterShareGroupOffsetsResponse::default();
        let mut starts = Vec::new();
        let mut seen = SortedSet::new();
        for topic in &body.topics {
            let (topic_id, count) = topics.by_name(&topic.topic_name).unwrap_or((Uuid::ZERO, 0));
            let mut partitions = Vec::new();
            for it in &topic.partitions {
                let id = PartitionId { topic: topic_id, index: it.partition_index };
                let error_code = if !(0..count).contains(&id.index.0) {
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                } else if seen.insert(id) {
                    starts.push((id, it.start_offset));
                    ErrorCode::NONE
                } else {
                    ErrorCode::INVALID_REQUEST
                };
                let error_message =
                    (!error_code.is_none()).then(|| error_code.message().to_owned());
                partitions.push(AlteredPartition {
                    partition_index: id.index,
                    error_code,
                    error_message,
                });
            }
            response.responses.push(AlteredTopic {
                topic_name: topic.topic_name.clone(),
                topic_id,
                partitions,
            });
        }
        if starts.is_empty() {
            self.reply(token, response.into());
            return Ok(());
        }
        // The new state epoch fences leaders that still have the old state (KAFKA-20910).
        let partitions = self.plan_initializing(now, at, group, &starts, topics)?;
        let epoch =
            self.share_group(at, group).unwrap_or(&ShareGroup::default()).members.next_epoch();
        self.write_share(now, at, group, [ShareChange::Membership(epoch), partitions]);
        self.start_initializing(now, at, group, starts, Request::Alter(token, response));
        Ok(())
    }

    /// `DeleteShareGroupOffsets`
    pub fn delete_share_offsets(
        &mut self,
        now: Now,
        token: Token,
        body: DeleteShareGroupOffsetsRequest,
        topics: &dyn Topics,
    ) {
        let group = &body.group_id;
        let at = match self
            .locate_idle_share_group(group)
            .and_then(|at| self.existing_share_group(at, group).map(|_| at))
        {
            Ok(at) => at,
            Err(ApiError { error: error_code, message }) => {
                let response = DeleteShareGroupOffsetsResponse {
                    error_code,
                    error_message: Some(message),
                    ..Default::default()
                };
                return self.reply(token, response.into());
            }
        };
        let mut partitions = self.share_partitions(at, group, topics);
        let mut deleted = SortedSet::new();
        let mut responses = Vec::new();
        for topic_name in body.topics.into_iter().map(|topic| topic.topic_name) {
            let found = topics
                .by_name(&topic_name)
                .map(|(id, _)| id)
                .filter(|id| partitions.start_deleting(*id));
            deleted.extend(found);
            responses.push(match found {
                Some(topic_id) => DeletedTopic { topic_name, topic_id, ..Default::default() },
                None => {
                    let error_message =
                        Some("There is no offset information to delete.".to_owned());
                    DeletedTopic {
                        topic_name,
                        error_code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                        error_message,
                        ..Default::default()
                    }
                }
            });
        }
        let request = Request::DeleteOffsets(
            token,
            DeleteShareGroupOffsetsResponse { responses, ..Default::default() },
        );
        self.start_deleting(now, at, group, (partitions, deleted.into_iter().collect()), request);
    }

    /// The first step of `DeleteGroups`: deletes the state of its share groups. Returns the request
    /// if none has any.
    pub(in crate::groups) fn delete_share_state(
        &mut self,
        now: Now,
        caller: &Caller,
        body: DeleteGroupsRequest,
    ) -> Option<DeleteGroupsRequest> {
        let mut started = 0;
        for group in &body.groups_names {
            let Ok(at) = self.locate_idle_share_group(group) else { continue };
            let Some(mut partitions) = self
                .share_group(at, group)
                .and_then(|it| it.partitions.clone())
                .filter(|it| !it.is_empty())
            else {
                continue;
            };
            let known: Vec<Uuid> = partitions
                .initializing
                .keys()
                .chain(partitions.initialized.keys())
                .copied()
                .collect();
            for topic in known {
                partitions.start_deleting(topic);
            }
            let topics = partitions.deleting.keys().copied().collect();
            self.start_deleting(
                now,
                at,
                group,
                (partitions, topics),
                Request::DeleteGroups(caller.token),
            );
            started += 1;
        }
        if started == 0 {
            return Some(body);
        }
        self.share_operations.deletions.insert(caller.token, (caller.clone(), body, started));
        None
    }

    pub(super) fn on_share_state_deleted(&mut self, now: Now, token: Token) {
        let Some((.., remaining)) = self.share_operations.deletions.get_mut(&token) else { return };
        *remaining -= 1;
        if *remaining == 0 {
            let (caller, body, _) =
                self.share_operations.deletions.remove(&token).expect("it was found");
            self.delete_stateless_groups(now, &caller, body);
        }
    }

    pub(super) fn fail_group_deletion(&mut self, token: Token, error_code: ErrorCode) {
        let Some((_, body, _)) = self.share_operations.deletions.remove(&token) else { return };
        let groups: SortedSet<String> = body.groups_names.into_iter().collect();
        let results = groups
            .into_iter()
            .map(|group_id| DeletableGroupResult { group_id, error_code, ..Default::default() })
            .collect();
        self.reply(token, DeleteGroupsResponse { results, ..Default::default() }.into());
    }

    /// Deletes an empty share group, unless its state could not be deleted.
    pub(in crate::groups) fn delete_share_group(
        &mut self,
        now: Now,
        at: PartitionIndex,
        group: &str,
    ) -> Result<(), ErrorCode> {
        let share = self.share_group(at, group).ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?;
        if self.share_operations.is_running(group)
            || share.partitions.as_ref().is_some_and(|it| !it.is_empty())
        {
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        let membership = share.members.tombstones().into_iter().map(ShareChange::Membership);
        self.write_share(
            now,
            at,
            group,
            std::iter::once(ShareChange::Partitions(None)).chain(membership),
        );
        Ok(())
    }
}
