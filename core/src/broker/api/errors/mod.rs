//! Responses for requests, or parts of requests, that fail before they reach their handler.

mod extensions;
mod requests;

use crate::error::ErrorCode;
use crate::wire::extension::{Extension, ExtensionRequest, ExtensionResponse};
use crate::wire::{ApiKey, Request, Response};

/// The error that every entry of a request gets.
#[derive(Clone, Copy)]
struct Failure<'a> {
    version: i16,
    code: ErrorCode,
    message: Option<&'a str>,
}

/// A response in which everything that a request asks for fails. `version` is that of its header. `None` for the APIs whose handlers report
/// all errors.
pub(super) fn error_response(request: &Request, version: i16, code: ErrorCode, message: Option<&str>) -> Option<Response> {
    let (Request::Envelope(envelope), Some(extension)) = (request, Extension::of(request.api(), version)) else {
        return requests::fail(request, Failure { version, code, message });
    };
    let failure = Failure { version: extension.version(), code, message };
    Some(extensions::fail(&extension.request(envelope).ok()?, failure)?.envelope(failure.version))
}

/// The `NOT_CONTROLLER` response of an API that nodes send to the active controller. `None` for other APIs.
pub(super) fn not_controller_response(api: ApiKey) -> Option<Response> {
    requests::fail_internal(api, ErrorCode::NOT_CONTROLLER)
}

/// Kafka's text for an authorization error.
pub(super) fn standard_message(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => "Topic authorization failed.",
        ErrorCode::GROUP_AUTHORIZATION_FAILED => "Group authorization failed.",
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED => "Cluster authorization failed.",
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED => "Transactional Id authorization failed.",
        _ => code.message(),
    }
}

/// A part of a request, of an API of either kind.
pub(crate) enum Part {
    Request(Request),
    Extension(ExtensionRequest),
}

macro_rules! parts {
    ($variant:ident: $($module:ident::$request:ident),*) => {$(
        impl From<crate::wire::api::$module::$request> for Part {
            fn from(body: crate::wire::api::$module::$request) -> Self {
                Self::$variant(body.into())
            }
        }
    )*};
}

parts!(Request: list_offsets::ListOffsetsRequest, offset_for_leader_epoch::OffsetForLeaderEpochRequest, delete_records::DeleteRecordsRequest);
parts!(Request: find_coordinator::FindCoordinatorRequest, describe_groups::DescribeGroupsRequest, delete_groups::DeleteGroupsRequest);
parts!(Request: consumer_group_describe::ConsumerGroupDescribeRequest, offset_commit::OffsetCommitRequest);
parts!(Request: offset_fetch::OffsetFetchRequest, offset_delete::OffsetDeleteRequest, create_topics::CreateTopicsRequest);
parts!(Request: delete_topics::DeleteTopicsRequest, create_partitions::CreatePartitionsRequest, describe_configs::DescribeConfigsRequest);
parts!(Request: alter_configs::AlterConfigsRequest, incremental_alter_configs::IncrementalAlterConfigsRequest);
parts!(Extension: add_partitions_to_txn::AddPartitionsToTxnRequest, txn_offset_commit::TxnOffsetCommitRequest);
parts!(Extension: describe_producers::DescribeProducersRequest, describe_transactions::DescribeTransactionsRequest);

/// The errors of the entries that were taken out of a request. They are added to its response.
#[derive(Clone, Debug)]
pub(crate) struct Rejected {
    extension: Option<Extension>,
    version: i16,
    responses: Vec<Response>,
    extension_responses: Vec<ExtensionResponse>,
}

impl Rejected {
    /// For a request with this header.
    pub(super) fn new(api: ApiKey, version: i16) -> Self {
        let extension = Extension::of(api, version);
        Self { extension, version: extension.map_or(version, Extension::version), responses: Vec::new(), extension_responses: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.responses.is_empty() && self.extension_responses.is_empty()
    }

    /// Rejects all entries of `part`.
    pub(super) fn add(&mut self, part: impl Into<Part>, code: ErrorCode, message: Option<&str>) {
        let failure = Failure { version: self.version, code, message };
        match part.into() {
            Part::Request(part) => self.responses.extend(requests::fail(&part, failure)),
            Part::Extension(part) => self.extension_responses.extend(extensions::fail(&part, failure)),
        }
    }

    /// Adds the errors to the response for the rest of the request.
    pub(super) fn add_to(self, response: &mut Response) {
        self.responses.into_iter().for_each(|errors| requests::append(response, errors));
        if let Some(mut body) = self.extension.filter(|_| !self.extension_responses.is_empty()).and_then(|it| it.response(response)) {
            self.extension_responses.into_iter().for_each(|errors| extensions::append(&mut body, errors));
            *response = body.envelope(self.version);
        }
    }
}

/// A message with these fields, and defaults in the others.
macro_rules! with {
    ($module:ident::$name:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        crate::wire::api::$module::$name { $($field $(: $value)?,)* ..Default::default() }
    };
}
use with;

/// Maps a list.
fn each<T, R>(entries: &[T], result: impl FnMut(&T) -> R) -> Vec<R> {
    entries.iter().map(result).collect()
}
