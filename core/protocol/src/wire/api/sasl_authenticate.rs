//! SaslAuthenticate: one step of a SASL exchange.

use crate::error::ErrorCode;
use crate::wire::macros::message;
use bytes::Bytes;

message! {
    /// The client's message.
    SaslAuthenticateRequest {
        auth_bytes: Bytes = ..,
    }
}

message! {
    /// The server's message. The last one says when the client has to authenticate again (KIP-368).
    SaslAuthenticateResponse {
        error_code: ErrorCode = ..,
        error_message: Option<String> = ..; default Some(String::new()),
        auth_bytes: Bytes = ..,
        session_lifetime_ms: i64 = 1..,
    }
}
