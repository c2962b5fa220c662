//! The changelog offsets that members report for their tasks. They are not stored in the log.

use super::StreamsGroup;
use crate::groups::capacity::ENTRY_BYTES;
use crate::groups::consumer::ApiError;
use crate::groups::group::MemberId;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::wire::api::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest, TaskOffset,
};

/// One member's reports, each sorted by task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TaskOffsets {
    /// How far its local state has got, also for tasks that it no longer has.
    pub(super) current: Vec<TaskOffset>,
    /// The ends of the changelogs.
    pub(super) end: Vec<TaskOffset>,
}

impl TaskOffsets {
    pub(super) fn bytes(&self) -> usize {
        self.current.iter().chain(&self.end).map(|it| ENTRY_BYTES + it.subtopology_id.len()).sum()
    }
}

impl StreamsGroup {
    /// A member's offsets after this heartbeat, or `None` if it reports none.
    pub(super) fn updated_offsets(
        &self,
        id: &MemberId,
        body: &mut StreamsGroupHeartbeatRequest,
    ) -> Result<Option<TaskOffsets>, ApiError> {
        if body.task_offsets.is_none() && body.task_end_offsets.is_none() {
            return Ok(None);
        }
        let old = self.offsets.get(id).cloned().unwrap_or_default();
        Ok(Some(TaskOffsets {
            current: body.task_offsets.take().map_or(Ok(old.current), sorted)?,
            end: body.task_end_offsets.take().map_or(Ok(old.end), sorted)?,
        }))
    }

    pub(super) fn set_offsets(&mut self, id: &MemberId, offsets: Option<TaskOffsets>) {
        self.details_bytes -= self.offsets.remove(id).map_or(0, |old| old.bytes());
        if let Some(new) = offsets {
            self.details_bytes += new.bytes();
            self.offsets.insert(id.clone(), new);
        }
    }
}

fn sorted(mut offsets: Vec<TaskOffset>) -> Result<Vec<TaskOffset>, ApiError> {
    fn task(it: &TaskOffset) -> (&str, PartitionIndex) {
        (&it.subtopology_id, it.partition)
    }
    offsets.shared_sort_by(|one, other| task(one).cmp(&task(other)));
    if offsets.array_windows().any(|[one, other]| task(one) == task(other)) {
        return Err(ApiError::new(
            ErrorCode::INVALID_REQUEST,
            "The task offsets list a task twice.",
        ));
    }
    Ok(offsets)
}
