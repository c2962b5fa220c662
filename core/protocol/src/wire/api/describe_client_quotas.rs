//! DescribeClientQuotas: lists quotas (KIP-546).

use super::alter_client_quotas::EntityData;
use crate::error::ErrorCode;
use crate::wire::macros::message;
use crate::wire::value::Float64;

message! {
    /// An entity must match all components. With `strict` it must have no others.
    DescribeClientQuotasRequest {
        components: Vec<ComponentData> = ..,
        strict: bool = ..,
    }

    ComponentData {
        entity_type: String = ..,
        match_type: i8 = ..,
        match_name: Option<String> = ..; default Some(String::new()),
    }
}

message! {
    /// The quotas of each entity.
    DescribeClientQuotasResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..; default Some(String::new()),
        entries: Option<Vec<EntryData>> = ..; default Some(Vec::new()),
    }

    EntryData {
        entity: Vec<EntityData> = ..,
        values: Vec<ValueData> = ..,
    }

    ValueData {
        key: String = ..,
        value: Float64 = ..,
    }
}
