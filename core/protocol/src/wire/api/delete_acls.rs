//! DeleteAcls: removes the ACLs that match filters.

use crate::error::ErrorCode;
use crate::wire::macros::message;

message! {
    /// A null field of a filter matches everything.
    DeleteAclsRequest {
        filters: Vec<DeleteAclsFilter> = ..,
    }

    DeleteAclsFilter {
        resource_type_filter: i8 = ..,
        resource_name_filter: Option<String> = ..; default Some(String::new()),
        pattern_type_filter: i8 = ..; default 3,
        principal_filter: Option<String> = ..; default Some(String::new()),
        host_filter: Option<String> = ..; default Some(String::new()),
        operation: i8 = ..,
        permission_type: i8 = ..,
    }
}

message! {
    /// What each filter removed, in order.
    DeleteAclsResponse {
        throttle_time_ms: i32 = ..,
        filter_results: Vec<DeleteAclsFilterResult> = ..,
    }

    DeleteAclsFilterResult {
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..; default Some(String::new()),
        matching_acls: Vec<DeleteAclsMatchingAcl> = ..,
    }

    DeleteAclsMatchingAcl {
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..; default Some(String::new()),
        resource_type: i8 = ..,
        resource_name: String = ..,
        pattern_type: i8 = ..; default 3,
        principal: String = ..,
        host: String = ..,
        operation: i8 = ..,
        permission_type: i8 = ..,
    }
}
