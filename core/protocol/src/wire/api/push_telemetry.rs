//! PushTelemetry: a client's metrics (KIP-714).

use crate::error::ErrorCode;
use crate::id::Uuid;
use crate::wire::macros::message;
use crate::wire::value::BytesOrNull;

message! {
    /// The metrics are OpenTelemetry's `MetricsData`, compressed like the records of a batch.
    PushTelemetryRequest {
        client_instance_id: Uuid = ..,
        subscription_id: i32 = ..,
        terminating: bool = ..,
        compression_type: i8 = ..,
        metrics: BytesOrNull = ..,
    }
}

message! {
    /// Whether they were accepted.
    PushTelemetryResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
    }
}
