//! AlterUserScramCredentials: sets and deletes SCRAM credentials (KIP-554).

use crate::error::ErrorCode;
use crate::wire::macros::message;
use bytes::Bytes;

message! {
    /// The client salts and hashes each password.
    AlterUserScramCredentialsRequest {
        deletions: Vec<ScramCredentialDeletion> = ..,
        upsertions: Vec<ScramCredentialUpsertion> = ..,
    }

    ScramCredentialDeletion {
        name: String = ..,
        mechanism: i8 = ..,
    }

    ScramCredentialUpsertion {
        name: String = ..,
        mechanism: i8 = ..,
        iterations: i32 = ..,
        salt: Bytes = ..,
        salted_password: Bytes = ..,
    }
}

message! {
    /// One result for each user.
    AlterUserScramCredentialsResponse {
        throttle_time_ms: i32 = ..,
        results: Vec<AlterUserScramCredentialsResult> = ..,
    }

    AlterUserScramCredentialsResult {
        user: String = ..,
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..; default Some(String::new()),
    }
}
