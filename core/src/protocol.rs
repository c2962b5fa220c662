//! The requests and responses of all APIs, and their encoding as frames. Their bodies are declared in [`crate::wire::api`].

pub use crate::wire::apis::{ApiKey, Request, Response};
pub use crate::wire::message::{Refused, RequestHeader, decode_request, decode_response, encode_request, encode_response};
