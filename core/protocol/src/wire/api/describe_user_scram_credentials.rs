//! DescribeUserScramCredentials: lists SCRAM users (KIP-554).

use crate::error::ErrorCode;
use crate::wire::macros::message;

message! {
    /// Null or no names means all users.
    DescribeUserScramCredentialsRequest {
        users: Option<Vec<UserName>> = ..; default Some(Vec::new()),
    }

    UserName {
        name: String = ..,
    }
}

message! {
    /// The mechanisms of each user, without any secret.
    DescribeUserScramCredentialsResponse {
        throttle_time_ms: i32 = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..; default Some(String::new()),
        results: Vec<DescribeUserScramCredentialsResult> = ..,
    }

    DescribeUserScramCredentialsResult {
        user: String = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..; default Some(String::new()),
        credential_infos: Vec<CredentialInfo> = ..,
    }

    CredentialInfo {
        mechanism: i8 = ..,
        iterations: i32 = ..,
    }
}
