//! CreateAcls: adds ACLs.

use crate::error::ErrorCode;
use crate::wire::macros::message;

message! {
    /// The ACLs to add.
    CreateAclsRequest {
        creations: Vec<AclCreation> = ..,
    }

    AclCreation {
        resource_type: i8 = ..,
        resource_name: String = ..,
        resource_pattern_type: i8 = ..; default 3,
        principal: String = ..,
        host: String = ..,
        operation: i8 = ..,
        permission_type: i8 = ..,
    }
}

message! {
    /// One result for each, in order.
    CreateAclsResponse {
        throttle_time_ms: i32 = ..,
        results: Vec<AclCreationResult> = ..,
    }

    AclCreationResult {
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..; default Some(String::new()),
    }
}
