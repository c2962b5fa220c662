//! One form for `ShareFetch` and `ShareAcknowledge` requests, and for their responses.

use crate::broker::config::ms;
use klamm_config::share::{GROUP_ID_MAX, MEMBER_ID_MAX};
use klamm_coordinator::share::{Demand, Holder};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::wire::api::share_acknowledge::{
    self as acknowledge, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
};
use klamm_protocol::wire::api::share_fetch::{
    AcknowledgementBatch, PartitionData, ShareFetchRequest, ShareFetchResponse,
    ShareFetchableTopicResponse,
};
use klamm_protocol::{ApiKey, Response};
use std::sync::Arc;
use std::time::Duration;

/// Session epochs that are commands.
pub(super) const OPEN: i32 = 0;
pub(super) const CLOSE: i32 = -1;
/// `ShareAcquireMode.RECORD_LIMIT`
const RECORD_LIMIT: i8 = 1;
/// The largest response, whatever the request asks for.
const RESPONSE_BYTES_MAX: i32 = 55 << 20;

#[derive(Clone, Debug)]
pub(crate) struct ShareRequest {
    pub(super) api: ApiKey,
    pub(super) group: Arc<str>,
    pub(super) member: Arc<str>,
    pub(super) epoch: i32,
    pub(super) is_renewal: bool,
    pub(super) partitions: SortedMap<PartitionId, Vec<AcknowledgementBatch>>,
    pub(super) forgotten: Vec<PartitionId>,
    pub(super) max_wait: Duration,
    max_records: i32,
    max_bytes: i32,
    is_strict: bool,
}

/// The acknowledgements of a partition that is named twice are joined.
macro_rules! request {
    ($api:ident, $body:ident) => {{
        let mut partitions = SortedMap::<PartitionId, Vec<AcknowledgementBatch>>::new();
        for topic in $body.topics {
            for it in topic.partitions {
                partitions
                    .entry(PartitionId { topic: topic.topic_id, index: it.partition_index })
                    .or_default()
                    .extend(it.acknowledgement_batches);
            }
        }
        ShareRequest {
            api: ApiKey::$api,
            group: $body.group_id.unwrap_or_default().into(),
            member: $body.member_id.unwrap_or_default().into(),
            epoch: $body.share_session_epoch,
            is_renewal: $body.is_renew_ack,
            partitions,
            forgotten: Vec::new(),
            max_wait: Duration::ZERO,
            max_records: 0,
            max_bytes: 0,
            is_strict: false,
        }
    }};
}

impl From<ShareAcknowledgeRequest> for ShareRequest {
    fn from(body: ShareAcknowledgeRequest) -> Self {
        request!(ShareAcknowledge, body)
    }
}

impl From<ShareFetchRequest> for ShareRequest {
    fn from(body: ShareFetchRequest) -> Self {
        let topics = body.forgotten_topics_data.iter();
        Self {
            forgotten: topics
                .flat_map(|it| {
                    it.partitions.iter().map(|&index| PartitionId { topic: it.topic_id, index })
                })
                .collect(),
            max_wait: ms(body.max_wait_ms.into()),
            max_records: body.max_records,
            max_bytes: body.max_bytes,
            is_strict: body.share_acquire_mode == RECORD_LIMIT,
            ..request!(ShareFetch, body)
        }
    }
}

impl ShareRequest {
    pub(super) fn validate(&self) -> Result<(), ErrorCode> {
        let has_ids = (1..=GROUP_ID_MAX).contains(&self.group.len())
            && (1..=MEMBER_ID_MAX).contains(&self.member.len());
        if !has_ids
            || (self.is_renewal
                && (self.max_records, self.max_bytes, self.max_wait) != (0, 0, Duration::ZERO))
        {
            Err(ErrorCode::INVALID_REQUEST)
        } else if self.epoch == OPEN && self.api == ApiKey::ShareAcknowledge {
            Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH)
        } else if self.epoch == OPEN && self.partitions.values().any(|batches| !batches.is_empty())
        {
            Err(ErrorCode::INVALID_REQUEST)
        } else {
            Ok(())
        }
    }

    /// Whether a partition with these acknowledgements has a result for them. In a fetch, one
    /// without any is only added to the session.
    pub(super) fn demands_result(&self, batches: &[AcknowledgementBatch]) -> bool {
        !batches.is_empty() || self.api == ApiKey::ShareAcknowledge
    }

    /// What it may acquire. `bytes_max` is the broker's `fetch.max.bytes`.
    pub(super) fn demand(&self, holder: Holder, bytes_max: i32) -> Option<Demand> {
        (self.epoch != CLOSE && self.max_records > 0 && self.max_bytes > 0).then(|| Demand {
            holder,
            records: self.max_records as usize,
            bytes: self.max_bytes.min(bytes_max).clamp(0, RESPONSE_BYTES_MAX) as u64,
            is_strict: self.is_strict,
            is_first: true,
        })
    }
}

/// A response without its partitions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reply {
    pub(super) api: ApiKey,
    pub(super) error: ErrorCode,
    pub(super) lock_ms: i32,
}

impl Reply {
    pub(super) fn into_response(
        self,
        partitions: SortedMap<PartitionId, PartitionData>,
    ) -> Response {
        let message = |code: ErrorCode| (!code.is_none()).then(|| code.message().to_owned());
        let error_code = self.error;
        let error_message = message(self.error);
        let acquisition_lock_timeout_ms = if self.error.is_none() { self.lock_ms } else { 0 };
        let mut responses: Vec<ShareFetchableTopicResponse> = Vec::new();
        for (id, mut data) in partitions {
            (data.error_message, data.acknowledge_error_message) =
                (message(data.error_code), message(data.acknowledge_error_code));
            match responses.last_mut().filter(|topic| topic.topic_id == id.topic) {
                Some(topic) => topic.partitions.push(data),
                None => responses.push(ShareFetchableTopicResponse {
                    topic_id: id.topic,
                    partitions: vec![data],
                }),
            }
        }
        if self.api == ApiKey::ShareFetch {
            return ShareFetchResponse {
                error_code,
                error_message,
                acquisition_lock_timeout_ms,
                responses,
                ..Default::default()
            }
            .into();
        }
        let partition = |data: PartitionData| acknowledge::PartitionData {
            partition_index: data.partition_index,
            error_code: data.acknowledge_error_code,
            error_message: data.acknowledge_error_message,
            ..Default::default()
        };
        let topic = |it: ShareFetchableTopicResponse| acknowledge::ShareAcknowledgeTopicResponse {
            topic_id: it.topic_id,
            partitions: it.partitions.into_iter().map(partition).collect(),
        };
        let responses = responses.into_iter().map(topic).collect();
        ShareAcknowledgeResponse {
            error_code,
            error_message,
            acquisition_lock_timeout_ms,
            responses,
            ..Default::default()
        }
        .into()
    }
}
