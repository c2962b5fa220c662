//! SaslHandshake: chooses a SASL mechanism.

use crate::error::ErrorCode;
use crate::wire::macros::message;

message! {
    /// After version 0, the SASL messages follow as bare frames. After version 1, they follow in
    /// SaslAuthenticate requests.
    SaslHandshakeRequest {
        mechanism: String = ..,
    }
}

message! {
    /// The mechanisms that the listener has enabled.
    SaslHandshakeResponse {
        error_code: ErrorCode = ..,
        mechanisms: Vec<String> = ..,
    }
}
