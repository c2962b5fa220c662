//! DescribeAcls: lists the ACLs that match a filter.

use crate::error::ErrorCode;
use crate::wire::macros::message;

message! {
    /// A null field matches everything.
    DescribeAclsRequest {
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
    /// The ACLs by resource pattern.
    DescribeAclsResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..; default Some(String::new()),
        resources: Vec<DescribeAclsResource> = ..,
    }

    DescribeAclsResource {
        resource_type: i8 = ..,
        resource_name: String = ..,
        pattern_type: i8 = ..; default 3,
        acls: Vec<AclDescription> = ..,
    }

    AclDescription {
        principal: String = ..,
        host: String = ..,
        operation: i8 = ..,
        permission_type: i8 = ..,
    }
}
