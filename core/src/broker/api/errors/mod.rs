//! Responses for requests, or parts of requests, that fail before they reach their handler.

mod requests;

use klamm_protocol::error::ErrorCode;
use klamm_protocol::{ApiKey, Request, Response};

/// The error that every entry of a request gets.
#[derive(Clone, Copy)]
struct Failure<'a> {
    version: i16,
    code: ErrorCode,
    message: Option<&'a str>,
}

/// A response in which everything that a request asks for fails. `version` is that of its header.
/// `None` for the APIs whose handlers report all errors.
pub(super) fn error_response(
    request: &Request,
    version: i16,
    code: ErrorCode,
    message: Option<&str>,
) -> Option<Response> {
    requests::fail(request, Failure { version, code, message })
}

/// The `NOT_CONTROLLER` response of an API that nodes send to the active controller. `None` for
/// other APIs.
pub(super) fn not_controller_response(api: ApiKey) -> Option<Response> {
    requests::fail_internal(api, ErrorCode::NOT_CONTROLLER)
}

/// Kafka's text for an authorization error.
pub(super) fn standard_message(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => "Topic authorization failed.",
        ErrorCode::GROUP_AUTHORIZATION_FAILED => "Group authorization failed.",
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED => "Cluster authorization failed.",
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED => {
            "Transactional Id authorization failed."
        }
        _ => code.message(),
    }
}

/// The errors of the entries that were taken out of a request. They are added to its response.
#[derive(Clone, Debug)]
pub(crate) struct Rejected {
    version: i16,
    responses: Vec<Response>,
}

impl Rejected {
    /// For a request of this version.
    pub(super) fn new(version: i16) -> Self {
        Self { version, responses: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.responses.is_empty()
    }

    /// Rejects all entries of `part`.
    pub(super) fn add(&mut self, part: impl Into<Request>, code: ErrorCode, message: Option<&str>) {
        self.responses.extend(error_response(&part.into(), self.version, code, message));
    }

    /// Adds the errors to the response for the rest of the request.
    pub(super) fn add_to(self, response: &mut Response) {
        for errors in self.responses {
            requests::append(response, errors);
        }
    }
}

/// A message with these fields, and defaults in the others.
macro_rules! with {
    ($module:ident::$name:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        klamm_protocol::wire::api::$module::$name { $($field $(: $value)?,)* ..Default::default() }
    };
}
use with;

/// Maps a list.
fn each<T, R>(entries: &[T], result: impl FnMut(&T) -> R) -> Vec<R> {
    entries.iter().map(result).collect()
}
