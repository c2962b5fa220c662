//! Headers and whole messages, from and to frames, in both directions.

use bytes::Bytes;

use super::apis::{ApiKey, Request, Response};
use super::frame::{Frame, Writer};
use super::limits::Limits;
use super::primitive::{Encoding, Malformed, Reader};
use super::value::Wire;
use crate::id::CorrelationId;

/// The header before a request's body.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RequestHeader {
    /// The API.
    pub api: ApiKey,
    /// The version of the request, and therefore of the response.
    pub version: i16,
    /// Returned in the response.
    pub correlation: CorrelationId,
    /// The client id.
    pub client_id: Option<String>,
}

impl RequestHeader {
    /// A header with these fields.
    #[must_use]
    pub fn new(
        api: ApiKey,
        version: i16,
        correlation: CorrelationId,
        client_id: Option<String>,
    ) -> Self {
        Self { api, version, correlation, client_id }
    }
}

/// Why a frame is not a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RequestError {
    /// The API is unknown. Close the connection.
    UnknownApi {
        /// Its key.
        key: i16,
        /// The version asked for.
        version: i16,
    },
    /// The version is not supported. Close the connection, except for `ApiVersions`, which gets a
    /// version 0 response with `UNSUPPORTED_VERSION` (KIP-511).
    UnsupportedVersion(RequestHeader),
    /// The request is malformed. Close the connection.
    Malformed {
        /// The API, if it could be read.
        api: Option<ApiKey>,
        /// What is wrong.
        error: Malformed,
    },
}

impl std::fmt::Display for RequestError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::UnknownApi { key, version } => {
                write!(f, "unsupported API key {key} (version {version})")
            }
            Self::UnsupportedVersion(header) => {
                write!(f, "{} version {} is not supported", header.api.name(), header.version)
            }
            Self::Malformed { api: None, error } => write!(f, "malformed request: {error}"),
            Self::Malformed { api: Some(api), error } => {
                write!(f, "{} request: {error}", api.name())
            }
        }
    }
}

impl std::error::Error for RequestError {}

/// Headers have no versions of their own here: only whether they end in tagged fields.
const fn header(flexible: bool) -> Encoding {
    Encoding { version: 0, flexible }
}

/// The response header has tagged fields if the body has, except for `ApiVersions`, whose reader
/// may not yet know which versions the writer supports (KIP-511).
fn response_header(api: ApiKey, version: i16) -> Encoding {
    header(api != ApiKey::ApiVersions && api.encoding(version).flexible)
}

/// Reads a request from a frame without its length prefix.
///
/// Bytes after the body are ignored, as in Kafka. A request with far more entries or text than any
/// client sends is refused as malformed.
pub fn decode_request(frame: Bytes) -> Result<(RequestHeader, Request), RequestError> {
    let (header, mut r) = read_request_header(frame)?;
    let body = read_request(header.api, header.version, &mut r)
        .map_err(|error| RequestError::Malformed { api: Some(header.api), error })?;
    Ok((header, body))
}

/// Returns the header of a supported request, and a reader at the start of its body.
pub(crate) fn read_request_header(frame: Bytes) -> Result<(RequestHeader, Reader), RequestError> {
    let mut r = Reader::new(frame, header(false));
    let unnamed = |error| RequestError::Malformed { api: None, error };
    let key = i16::read(&mut r).map_err(unnamed)?;
    let version = i16::read(&mut r).map_err(unnamed)?;
    let api = ApiKey::from_number(key).ok_or(RequestError::UnknownApi { key, version })?;
    let header = rest_of_header(&mut r, api, version)
        .map_err(|error| RequestError::Malformed { api: Some(api), error })?;
    if !api.versions().contains(&version) {
        return Err(RequestError::UnsupportedVersion(header));
    }
    Ok((header, r))
}

/// Reads the body of a request, within the limits of its API.
pub(crate) fn read_request(
    api: ApiKey,
    version: i16,
    r: &mut Reader,
) -> Result<Request, Malformed> {
    r.set_encoding(api.encoding(version));
    r.set_limits(Limits::of(api));
    Request::read(api, r)
}

fn rest_of_header(r: &mut Reader, api: ApiKey, version: i16) -> Result<RequestHeader, Malformed> {
    let correlation = CorrelationId::read(r)?;
    // The client id has the non-compact encoding in every version.
    let client_id = Option::read(r)?;
    if api.encoding(version).flexible {
        r.tags(|_, _| Ok(false))?;
    }
    Ok(RequestHeader { api, version, correlation, client_id })
}

/// Writes a request.
///
/// # Panics
/// If the header names another API than the body's, or a version that it does not have.
#[must_use]
pub fn encode_request(header: &RequestHeader, body: &Request) -> Frame {
    assert_eq!(header.api, body.api());
    let mut w = write_request_header(header);
    body.write(&mut w);
    w.frame()
}

/// Returns a writer at the start of the body.
pub(crate) fn write_request_header(
    RequestHeader { api, version, correlation, client_id }: &RequestHeader,
) -> Writer {
    let (mut w, encoding) = (start(*api, *version, header(false)), api.encoding(*version));
    api.number().write(&mut w);
    encoding.version.write(&mut w);
    correlation.write(&mut w);
    client_id.write(&mut w);
    if encoding.flexible {
        w.varint(0);
    }
    w.set_encoding(encoding);
    w
}

/// Reads the response to a request of `api` and `version`, from a frame without its length prefix.
///
/// Bytes after the body are ignored, as in Kafka.
pub fn decode_response(
    api: ApiKey,
    version: i16,
    frame: Bytes,
) -> Result<(CorrelationId, Response), Malformed> {
    let (correlation, mut r) = read_response_header(api, version, frame)?;
    Ok((correlation, Response::read(api, &mut r)?))
}

/// Returns the correlation id, and a reader at the start of the body.
pub(crate) fn read_response_header(
    api: ApiKey,
    version: i16,
    frame: Bytes,
) -> Result<(CorrelationId, Reader), Malformed> {
    let header = response_header(api, version);
    let mut r = Reader::new(frame, header);
    let correlation = CorrelationId::read(&mut r)?;
    if header.flexible {
        r.tags(|_, _| Ok(false))?;
    }
    r.set_encoding(api.encoding(version));
    Ok((correlation, r))
}

/// Writes the response to a request of the body's API and `version`.
///
/// # Panics
/// If the API has no such version.
#[must_use]
pub fn encode_response(correlation: CorrelationId, version: i16, body: &Response) -> Frame {
    let mut w = write_response_header(body.api(), version, correlation);
    body.write(&mut w);
    w.frame()
}

/// Returns a writer at the start of the body.
pub(crate) fn write_response_header(
    api: ApiKey,
    version: i16,
    correlation: CorrelationId,
) -> Writer {
    let header = response_header(api, version);
    let mut w = start(api, version, header);
    correlation.write(&mut w);
    if header.flexible {
        w.varint(0);
    }
    w.set_encoding(api.encoding(version));
    w.begin_response();
    w
}

fn start(api: ApiKey, version: i16, encoding: Encoding) -> Writer {
    assert!(api.versions().contains(&version), "{} has no version {version}", api.name());
    let mut w = Writer::new(encoding);
    w.put(&[0; 4]);
    w
}

/// Reads one table alone, as in a record's value. Bytes after it are ignored.
pub fn decode_body<T: Wire>(bytes: Bytes, encoding: Encoding) -> Result<T, Malformed> {
    T::read(&mut Reader::new(bytes, encoding))
}

/// Writes one table alone.
///
/// # Panics
/// If it holds records that are in files.
#[must_use]
pub fn encode_body<T: Wire>(body: &T, encoding: Encoding) -> Bytes {
    let mut w = Writer::new(encoding);
    body.write(&mut w);
    w.bytes().expect("a standalone body has no file regions")
}

/// Writes a version and a table in that version, as keys and values of coordinators have it.
pub(super) fn encode_versioned<T: Wire>(body: &T, version: i16, first_flexible: i16) -> Bytes {
    let mut w = Writer::new(Encoding { version, flexible: version >= first_flexible });
    version.write(&mut w);
    body.write(&mut w);
    w.bytes().expect("a record's table refers to no file")
}

/// Reads a version, not above `latest`, and a table in that version.
pub(super) fn decode_versioned<T: Wire>(
    bytes: Bytes,
    latest: i16,
    first_flexible: i16,
) -> Result<(i16, T), Malformed> {
    let mut r = Reader::new(bytes, header(false));
    let version = i16::read(&mut r)?;
    if !(0..=latest).contains(&version) {
        return Err(r.malformed("unknown version"));
    }
    r.set_encoding(Encoding { version, flexible: version >= first_flexible });
    Ok((version, T::read(&mut r)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorCode;
    use crate::wire::api::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
    use crate::wire::api::create_topics::{CreatableTopicResult, CreateTopicsResponse};
    use crate::wire::api::heartbeat::{HeartbeatRequest, HeartbeatResponse};
    use crate::wire::api::metadata::MetadataRequest;

    fn without_prefix(frame: Frame) -> Bytes {
        frame.bytes().expect("all in memory").slice(4..)
    }

    fn heartbeat(version: i16) -> RequestHeader {
        RequestHeader {
            api: ApiKey::Heartbeat,
            version,
            correlation: CorrelationId(7),
            client_id: Some("c".to_owned()),
        }
    }

    /// A response may quote a string from the request, which may already have the maximum length.
    #[test]
    fn oversized_strings_in_a_response_are_truncated() {
        let words = format!("{}é{}", "x".repeat(32_766), "y".repeat(9_000));
        let body = Response::from(ApiVersionsResponse::default());
        assert!(
            decode_response(
                ApiKey::ApiVersions,
                0,
                without_prefix(encode_response(CorrelationId(1), 0, &body))
            )
            .is_ok()
        );
        let topic = CreatableTopicResult {
            name: "t".to_owned(),
            error_message: Some(words),
            ..Default::default()
        };
        let body = CreateTopicsResponse { topics: vec![topic], ..Default::default() }.into();
        for version in [4, 7] {
            let frame = without_prefix(encode_response(CorrelationId(1), version, &body));
            let Ok((_, Response::CreateTopics(read))) =
                decode_response(ApiKey::CreateTopics, version, frame)
            else {
                panic!("it is readable")
            };
            assert_eq!(read.topics[0].error_message, Some("x".repeat(32_766)));
        }
    }

    #[test]
    fn headers_follow_the_version() {
        let body = Request::from(HeartbeatRequest {
            group_id: "g".to_owned(),
            member_id: "m".to_owned(),
            ..Default::default()
        });
        let classic = without_prefix(encode_request(&heartbeat(0), &body));
        assert_eq!(classic[..], *b"\0\x0c\0\0\0\0\0\x07\0\x01c\0\x01g\0\0\0\0\0\x01m");
        let flexible = without_prefix(encode_request(&heartbeat(4), &body));
        assert_eq!(flexible[..], *b"\0\x0c\0\x04\0\0\0\x07\0\x01c\0\x02g\0\0\0\0\x02m\0\0");
        for (version, bytes) in [(0, classic), (4, flexible)] {
            assert_eq!(decode_request(bytes), Ok((heartbeat(version), body.clone())));
        }
    }

    #[test]
    fn the_api_versions_response_has_header_version_0() {
        let error_code = ErrorCode::UNSUPPORTED_VERSION;
        let heartbeat = encode_response(
            CorrelationId(7),
            4,
            &HeartbeatResponse { error_code, ..Default::default() }.into(),
        );
        assert_eq!(without_prefix(heartbeat)[..], *b"\0\0\0\x07\0\0\0\0\0\0\x23\0");
        let body = Response::from(ApiVersionsResponse { error_code, ..Default::default() });
        let versions = without_prefix(encode_response(CorrelationId(7), 3, &body));
        assert_eq!(versions[..], *b"\0\0\0\x07\0\x23\x01\0\0\0\0\0");
        assert_eq!(decode_response(ApiKey::ApiVersions, 3, versions), Ok((CorrelationId(7), body)));
    }

    #[test]
    fn unknown_apis_and_unsupported_versions_are_distinguished() {
        assert_eq!(
            decode_request(Bytes::from_static(b"\0\x04\0\0\0\0\0\x07\0\0")),
            Err(RequestError::UnknownApi { key: 4, version: 0 })
        );
        let header = RequestHeader {
            api: ApiKey::ApiVersions,
            version: 99,
            correlation: CorrelationId(7),
            client_id: None,
        };
        assert_eq!(
            decode_request(Bytes::from_static(b"\0\x12\0\x63\0\0\0\x07\xff\xff\0")),
            Err(RequestError::UnsupportedVersion(header))
        );
        let error = Malformed { why: "the frame ends in the middle of a number", at: 4 };
        assert_eq!(
            decode_request(Bytes::from_static(b"\0\x12\0\x03")),
            Err(RequestError::Malformed { api: Some(ApiKey::ApiVersions), error })
        );
        let error = Malformed { why: "an array is longer than its frame", at: 14 };
        let hostile = Bytes::from_static(b"\0\x03\0\x01\0\0\0\x07\xff\xff\x7f\xff\xff\xff\0");
        assert_eq!(
            decode_request(hostile),
            Err(RequestError::Malformed { api: Some(ApiKey::Metadata), error })
        );
    }

    #[test]
    fn a_null_that_a_version_lacks_becomes_empty() {
        let all = MetadataRequest { topics: None, ..Default::default() };
        let bytes = encode_body(&all, ApiKey::Metadata.encoding(0));
        assert_eq!(bytes[..], [0; 4]);
        assert_eq!(encode_body(&all, ApiKey::Metadata.encoding(1))[..], [0xff; 4]);
        assert_eq!(
            decode_body(bytes, ApiKey::Metadata.encoding(0)),
            Ok(MetadataRequest::default())
        );
        let null = decode_body::<MetadataRequest>(
            Bytes::from_static(&[0xff; 4]),
            ApiKey::Metadata.encoding(0),
        );
        assert_eq!(null.map_err(|e| e.why), Err("a non-nullable field is null"));
    }

    #[test]
    fn bytes_after_a_body_are_ignored() {
        let (version, body) = (1, Request::from(ApiVersionsRequest::default()));
        let header = RequestHeader { api: ApiKey::ApiVersions, version, ..heartbeat(version) };
        let mut bytes = without_prefix(encode_request(&header, &body)).to_vec();
        bytes.extend_from_slice(b"more");
        assert_eq!(decode_request(bytes.into()), Ok((header, body)));
    }
}
