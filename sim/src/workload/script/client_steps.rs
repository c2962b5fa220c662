//! Requests that several [`Client`]s send, with the handling of their errors.

use super::{Client, Outcome, produce_request, requests};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::ProducerId;
use klamm_protocol::wire::api::incremental_alter_configs::AlterConfigsResource;
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::produce::{PartitionProduceResponse, ProduceRequest};
use klamm_protocol::wire::batch::Batch;
use std::time::Duration;

impl Client {
    /// Requests the id of an idempotent producer, until it has one or the run is draining.
    pub(crate) async fn init_producer_id(&mut self, backoff: Duration) -> Option<ProducerId> {
        let request = InitProducerIdRequest {
            transaction_timeout_ms: i32::MAX,
            transactional_id: None,
            ..Default::default()
        };
        while self.turn(backoff).await {
            if let Ok(response) = self.call(request.clone()).await
                && response.error_code.is_none()
            {
                return Some(response.producer_id);
            }
        }
        None
    }

    /// Produces with acks=all. Fails if the batch should be sent again, to the next node if there
    /// is one.
    pub(crate) async fn produce(
        &mut self,
        partition: (&str, i32),
        batch: &Batch,
    ) -> Outcome<PartitionProduceResponse> {
        let request = ProduceRequest { timeout_ms: 3_000, ..produce_request(partition, -1, batch) };
        let result = requests::first_produced(self.call(request).await?)?;
        if self.follow_redirect(result.error_code) {
            return Err(format!("Produce failed with {}", result.error_code));
        }
        Ok(result)
    }

    /// Makes valid changes to resources that exist, so a rejection is a violation. Returns whether
    /// all were confirmed.
    pub(crate) async fn set_configs(
        &mut self,
        what: &str,
        resources: Vec<AlterConfigsResource>,
    ) -> bool {
        const REJECTIONS: [ErrorCode; 3] = [
            ErrorCode::INVALID_CONFIG,
            ErrorCode::INVALID_REQUEST,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ];
        let Ok(response) = self.call(requests::alter_configs(resources)).await else {
            return false;
        };
        if let Some(it) = response.responses.iter().find(|it| REJECTIONS.contains(&it.error_code)) {
            let message = it.error_message.as_deref().unwrap_or_default();
            self.violation(format!("setting {what} failed with {} [{message}]", it.error_code));
        }
        response.responses.iter().all(|it| it.error_code.is_none())
    }
}
