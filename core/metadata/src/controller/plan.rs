//! A plan: the records that carry out a request, and its response. It is computed from an image
//! without changing it.
//!
//! The response may be sent only once the records, and everything in that image, are committed.

use super::image::Image;
use super::record::Record;
use klamm_config::BrokerConfig;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::rng::Rng;

/// Records to append in one batch, and the response to the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan<R> {
    /// Applied atomically. Empty if nothing changes.
    pub records: Vec<Record>,
    /// To be sent when the records are committed.
    pub response: R,
}

/// The inputs of a plan.
#[derive(Debug)]
pub struct Planner<'a> {
    /// The metadata, including the uncommitted proposals.
    pub image: &'a Image,
    /// The controller's own configuration, which provides the defaults of new topics.
    pub config: &'a BrokerConfig,
    /// For ids and replica placement.
    pub rng: &'a mut Rng,
}

/// An expected error of an admin request: an error code and its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    /// The error code.
    pub code: ErrorCode,
    /// Kafka's message. `None` where Kafka sends null.
    pub message: Option<String>,
}

impl ApiError {
    /// An error with a message.
    #[must_use]
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: Some(message.into()) }
    }

    /// An error with a null message.
    #[must_use]
    pub fn without_message(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

/// The error code and message of a result.
#[must_use]
pub(super) fn outcome(result: Result<(), ApiError>) -> (ErrorCode, Option<String>) {
    match result {
        Ok(()) => (ErrorCode::NONE, None),
        Err(error) => (error.code, error.message),
    }
}
