//! The released request header, and the released functions that encode and decode frames.

use super::envelope;
use super::messages::{ApiKey, Request, Response};
use crate::error::ErrorCode;
use crate::id::CorrelationId;
use crate::protocol;
use crate::wire::api::envelope::{EnvelopeRequest, EnvelopeResponse};
use crate::wire::message::{read_request, read_request_header, read_response_header, write_request_header, write_response_header};
use crate::wire::primitive::Reader;
use crate::wire::{Frame, Malformed};
use bytes::Bytes;
use std::fmt;

/// The released form of [`protocol::RequestHeader`].
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RequestHeader {
    pub api: ApiKey,
    pub version: i16,
    pub correlation: CorrelationId,
    pub client_id: Option<String>,
}

impl RequestHeader {
    #[inline]
    pub(super) fn from_current(header: protocol::RequestHeader) -> Self {
        let (api, version) = envelope::released(header.api, header.version);
        Self { api, version, correlation: header.correlation, client_id: header.client_id }
    }

    #[inline]
    pub(super) fn into_current(self) -> protocol::RequestHeader {
        let (api, version) = envelope::current(self.api, self.version);
        protocol::RequestHeader::new(api, version, self.correlation, self.client_id)
    }
}

/// The released form of [`protocol::Refused`].
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Refused {
    UnknownApi { key: i16, version: i16 },
    UnsupportedVersion(RequestHeader),
    Malformed { api: Option<ApiKey>, error: Malformed },
}

impl Refused {
    #[inline]
    fn from_current(refused: protocol::Refused) -> Self {
        match refused {
            protocol::Refused::UnknownApi { key, version } => Self::UnknownApi { key, version },
            protocol::Refused::UnsupportedVersion(header) if envelope::is_needed(header.api) => {
                Self::UnknownApi { key: header.api.number(), version: header.version }
            }
            protocol::Refused::UnsupportedVersion(header) => Self::UnsupportedVersion(RequestHeader::from_current(header)),
            protocol::Refused::Malformed { api, error } => {
                Self::Malformed { api: api.and_then(|api| ApiKey::from_number(api.number())), error }
            }
        }
    }
}

impl fmt::Display for Refused {
    #[inline]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let current = match self.clone() {
            Self::UnknownApi { key, version } => protocol::Refused::UnknownApi { key, version },
            Self::UnsupportedVersion(RequestHeader { api, version, correlation, client_id }) => {
                protocol::Refused::UnsupportedVersion(protocol::RequestHeader::new(api.widen(), version, correlation, client_id))
            }
            Self::Malformed { api, error } => protocol::Refused::Malformed { api: api.map(ApiKey::widen), error },
        };
        current.fmt(f)
    }
}

impl std::error::Error for Refused {}

/// The released form of [`protocol::decode_request`].
#[inline]
pub fn decode_request(frame: Bytes) -> Result<(RequestHeader, Request), Refused> {
    let (header, mut r) = read_request_header(frame).map_err(Refused::from_current)?;
    let (api, version) = (header.api, header.version);
    let malformed = |error| Refused::Malformed { api: ApiKey::from_number(api.number()), error };
    let body = if envelope::is_needed(api) {
        let request_data = r.slice(r.remaining()).map_err(malformed)?;
        envelope::unwrap_request(api, version, &request_data).map_err(malformed)?;
        EnvelopeRequest { request_data, ..Default::default() }.into()
    } else {
        Request::from_current(version, read_request(api, version, &mut r).map_err(malformed)?).1
    };
    Ok((RequestHeader::from_current(header), body))
}

/// The released form of [`protocol::encode_request`].
#[inline]
#[must_use]
pub fn encode_request(header: &RequestHeader, body: &Request) -> Frame {
    assert_eq!(header.api, body.api());
    let header = header.clone().into_current();
    let mut w = write_request_header(&header);
    if let (Request::Envelope(envelope), true) = (body, envelope::is_needed(header.api)) {
        w.put_shared(&envelope.request_data);
    } else {
        body.write(&mut w);
    }
    w.frame()
}

/// The released form of [`protocol::decode_response`].
#[inline]
pub fn decode_response(api: ApiKey, version: i16, frame: Bytes) -> Result<(CorrelationId, Response), Malformed> {
    let (api, version) = envelope::current(api, version);
    let (correlation, mut r) = read_response_header(api, version, frame)?;
    if !envelope::is_needed(api) {
        return Ok((correlation, Response::from_current(Some(version), protocol::Response::read(api, &mut r)?)));
    }
    let data = r.slice(r.remaining())?;
    protocol::Response::read(api, &mut Reader::new(data.clone(), api.shape(version)))?;
    Ok((correlation, EnvelopeResponse { response_data: Some(data), ..Default::default() }.into()))
}

/// The released form of [`protocol::encode_response`].
#[inline]
#[must_use]
pub fn encode_response(correlation: CorrelationId, version: i16, body: &Response) -> Frame {
    let (api, version) = envelope::current(body.api(), version);
    let mut w = write_response_header(api, version, correlation);
    if let (Response::Envelope(envelope), true) = (body, envelope::is_needed(api)) {
        w.put_shared(envelope.response_data.as_ref().expect("an extension's envelope has data"));
        if envelope.error_code != ErrorCode::NONE {
            w.failed(envelope.error_code);
        }
    } else {
        body.write(&mut w);
    }
    w.frame()
}
