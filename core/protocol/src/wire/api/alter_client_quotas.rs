//! AlterClientQuotas: sets and removes quotas (KIP-546).

use crate::error::ErrorCode;
use crate::wire::macros::message;
use crate::wire::value::Float64;

message! {
    /// A null entity name means the default entity.
    AlterClientQuotasRequest {
        entries: Vec<EntryData> = ..,
        validate_only: bool = ..,
    }

    EntryData {
        entity: Vec<EntityData> = ..,
        ops: Vec<OpData> = ..,
    }

    EntityData {
        entity_type: String = ..,
        entity_name: Option<String> = ..; default Some(String::new()),
    }

    OpData {
        key: String = ..,
        value: Float64 = ..,
        remove: bool = ..,
    }
}

message! {
    /// One result for each entity.
    AlterClientQuotasResponse {
        throttle_time_ms: i32 = ..,
        entries: Vec<EntryResult> = ..,
    }

    EntryResult {
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..; default Some(String::new()),
        entity: Vec<EntityData> = ..,
    }
}
