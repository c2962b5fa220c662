//! UnregisterController: removes a controller's registration (KIP-1312).

use crate::error::ErrorCode;
use crate::id::BrokerId;
use crate::wire::macros::message;

message! {
    /// Which controller.
    UnregisterControllerRequest {
        controller_id: BrokerId = ..,
    }
}

message! {
    /// An error code.
    UnregisterControllerResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..; default Some(String::new()),
    }
}
