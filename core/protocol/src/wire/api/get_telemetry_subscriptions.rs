//! GetTelemetrySubscriptions: which of its metrics a client should push (KIP-714).

use crate::error::ErrorCode;
use crate::id::Uuid;
use crate::wire::macros::message;

message! {
    /// A client that has no instance id yet sends zero.
    GetTelemetrySubscriptionsRequest {
        client_instance_id: Uuid = ..,
    }
}

message! {
    /// The union of the subscriptions that match the client.
    GetTelemetrySubscriptionsResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        client_instance_id: Uuid = ..,
        subscription_id: i32 = ..,
        accepted_compression_types: Vec<i8> = ..,
        push_interval_ms: i32 = ..,
        telemetry_max_bytes: i32 = ..,
        delta_temporality: bool = ..,
        requested_metrics: Vec<String> = ..,
    }
}
