//! Translates between operations on share partitions and the five APIs of the share coordinator,
//! for both sides.

use super::state::{ShareKey, State, StateOp, StateResult};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Uuid};
use klamm_protocol::wire::api::{
    delete_share_group_state as delete, initialize_share_group_state as initialize,
    read_share_group_state as read, read_share_group_state_summary as summary,
    write_share_group_state as write,
};
use klamm_protocol::{ApiKey, Request, Response};

impl StateOp {
    /// The API that performs this operation.
    pub fn api(&self) -> ApiKey {
        match self {
            Self::Initialize { .. } => ApiKey::InitializeShareGroupState,
            Self::Read(_) => ApiKey::ReadShareGroupState,
            Self::Write(_) => ApiKey::WriteShareGroupState,
            Self::Delete => ApiKey::DeleteShareGroupState,
            Self::Summary => ApiKey::ReadShareGroupStateSummary,
            Self::EndOffset => ApiKey::ListOffsets,
        }
    }
}

/// Groups consecutive entries of the same topic.
fn by_topic<T, P, R>(
    entries: &[(PartitionId, T)],
    partition: impl Fn(&(PartitionId, T)) -> P,
    topic: fn(Uuid, Vec<P>) -> R,
) -> Vec<R> {
    entries
        .chunk_by(|a, b| a.0.topic == b.0.topic)
        .map(|same| topic(same[0].0.topic, same.iter().map(&partition).collect()))
        .collect()
}

/// The request for operations of one API and one group.
pub fn request(group: &str, ops: &[(PartitionId, &StateOp)]) -> Request {
    macro_rules! request {
        ($api:ident::{$request:ident, $topic:ident}, $op:pat => { $($field:ident: $value:expr),* }) => {{
            let partition = |(id, op): &(PartitionId, &StateOp)| match op {
                $op => $api::PartitionData { partition: id.index, $($field: $value),* },
                _ => unreachable!("a request has operations of one API"),
            };
            let topics = by_topic(ops, partition, |topic_id, partitions| $api::$topic { topic_id, partitions });
            $api::$request { group_id: group.to_owned(), topics }.into()
        }};
    }
    match ops[0].1 {
        StateOp::Initialize { .. } => {
            request!(initialize::{InitializeShareGroupStateRequest, InitializeStateData},
            StateOp::Initialize { epoch, start } => { state_epoch: *epoch, start_offset: *start })
        }
        StateOp::Read(_) => {
            request!(read::{ReadShareGroupStateRequest, ReadStateData}, StateOp::Read(epoch) => { leader_epoch: *epoch })
        }
        StateOp::Write(_) => {
            request!(write::{WriteShareGroupStateRequest, WriteStateData}, StateOp::Write(it) => {
                state_epoch: it.epoch, leader_epoch: it.leader_epoch, start_offset: it.start, delivery_complete_count: it.completed,
                state_batches: it.batches.clone()
            })
        }
        StateOp::Delete => {
            request!(delete::{DeleteShareGroupStateRequest, DeleteStateData}, StateOp::Delete => {})
        }
        StateOp::Summary => {
            request!(summary::{ReadShareGroupStateSummaryRequest, ReadStateSummaryData},
            StateOp::Summary => { leader_epoch: LeaderEpoch(-1) })
        }
        StateOp::EndOffset => unreachable!("it is not for a share coordinator"),
    }
}

/// The operations of a request. `None` for other APIs.
#[expect(clippy::wildcard_enum_match_arm, reason = "only five APIs are the share coordinator's")]
pub fn operations(request: &Request) -> Option<Vec<(ShareKey, StateOp)>> {
    macro_rules! operations {
        ($body:ident, |$it:ident| $op:expr) => {{
            let group: std::sync::Arc<str> = $body.group_id.as_str().into();
            let all = $body
                .topics
                .iter()
                .flat_map(|topic| topic.partitions.iter().map(|it| (topic.topic_id, it)));
            all.map(|(topic, $it)| {
                (
                    ShareKey {
                        id: PartitionId { topic, index: $it.partition },
                        group: group.clone(),
                    },
                    $op,
                )
            })
            .collect()
        }};
    }
    Some(match request {
        Request::InitializeShareGroupState(body) => {
            operations!(body, |it| StateOp::Initialize {
                epoch: it.state_epoch,
                start: it.start_offset
            })
        }
        Request::ReadShareGroupState(body) => {
            operations!(body, |it| StateOp::Read(it.leader_epoch))
        }
        Request::WriteShareGroupState(body) => operations!(body, |it| {
            let epoch = it.state_epoch;
            let start = it.start_offset;
            let completed = it.delivery_complete_count;
            StateOp::Write(State {
                epoch,
                leader_epoch: it.leader_epoch,
                start,
                completed,
                batches: it.state_batches.clone(),
            })
        }),
        Request::DeleteShareGroupState(body) => operations!(body, |it| StateOp::Delete),
        Request::ReadShareGroupStateSummary(body) => operations!(body, |it| StateOp::Summary),
        _ => return None,
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "only five APIs are the share coordinator's")]
pub(crate) fn response(api: ApiKey, results: &[(PartitionId, StateResult)]) -> Response {
    macro_rules! response {
        ($api:ident::{$response:ident, $topic:ident}, $state:pat => { $($field:ident: $value:expr),* }) => {{
            let partition = |(id, result): &(PartitionId, StateResult)| match result {
                Ok($state) => $api::PartitionResult { partition: id.index, $($field: $value,)* ..Default::default() },
                Err(code) => {
                    let error_message = Some(code.message().to_owned());
                    $api::PartitionResult { partition: id.index, error_code: *code, error_message, ..Default::default() }
                }
            };
            $api::$response { results: by_topic(results, partition, |topic_id, partitions| $api::$topic { topic_id, partitions }) }.into()
        }};
    }
    match api {
        ApiKey::InitializeShareGroupState => {
            response!(initialize::{InitializeShareGroupStateResponse, InitializeStateResult}, _ => {})
        }
        ApiKey::ReadShareGroupState => {
            response!(read::{ReadShareGroupStateResponse, ReadStateResult}, it => {
                state_epoch: it.epoch, start_offset: it.start, state_batches: it.batches.clone()
            })
        }
        ApiKey::WriteShareGroupState => {
            response!(write::{WriteShareGroupStateResponse, WriteStateResult}, _ => {})
        }
        ApiKey::DeleteShareGroupState => {
            response!(delete::{DeleteShareGroupStateResponse, DeleteStateResult}, _ => {})
        }
        ApiKey::ReadShareGroupStateSummary => {
            response!(summary::{ReadShareGroupStateSummaryResponse, ReadStateSummaryResult}, it => {
                state_epoch: it.epoch, leader_epoch: it.leader_epoch, start_offset: it.start, delivery_complete_count: it.completed
            })
        }
        other => unreachable!("{} is not an API of the share coordinator", other.name()),
    }
}

/// The results of a response, in any order.
#[expect(clippy::wildcard_enum_match_arm, reason = "only five APIs are the share coordinator's")]
pub fn results(response: Response) -> Vec<(PartitionId, StateResult)> {
    macro_rules! results {
        ($body:ident, |$it:ident| { $($field:ident: $value:expr),* }) => {{
            let all = $body.results.into_iter().flat_map(|topic| topic.partitions.into_iter().map(move |it| (topic.topic_id, it)));
            all.map(|(topic, $it)| {
                let result = if $it.error_code.is_none() { Ok(State { $($field: $value,)* ..State::default() }) } else { Err($it.error_code) };
                (PartitionId { topic, index: $it.partition }, result)
            })
            .collect()
        }};
    }
    match response {
        Response::InitializeShareGroupState(body) => results!(body, |it| {}),
        Response::ReadShareGroupState(body) => {
            results!(body, |it| { epoch: it.state_epoch, start: it.start_offset, batches: it.state_batches })
        }
        Response::WriteShareGroupState(body) => results!(body, |it| {}),
        Response::DeleteShareGroupState(body) => results!(body, |it| {}),
        Response::ReadShareGroupStateSummary(body) => results!(body, |it| {
            epoch: it.state_epoch, leader_epoch: it.leader_epoch, start: it.start_offset, completed: it.delivery_complete_count
        }),
        _ => Vec::new(),
    }
}

/// The response in which every operation of a request fails. `None` for other APIs.
pub fn error_response(request: &Request, code: ErrorCode) -> Option<Response> {
    let results: Vec<_> =
        operations(request)?.into_iter().map(|(key, _)| (key.id, Err(code))).collect();
    Some(response(request.api(), &results))
}
