//! Translates between current messages and released ones.
//!
//! An API that the released enums lack becomes an `Envelope` whose data is its encoded body. Its version is negative, which no real envelope's can
//! be, and names the API and its version. The hidden methods are for the `compat` modules of the other crates.

use super::messages::{ApiKey, Request, Response};
use crate::protocol;
use crate::wire::api::envelope::{EnvelopeRequest, EnvelopeResponse};
use crate::wire::frame::Writer;
use crate::wire::message::read_request;
use crate::wire::primitive::{Malformed, Reader, Shape};
use bytes::Bytes;

/// No API has this many versions.
const VERSIONS: i16 = 64;

#[inline]
pub(super) fn is_needed(api: protocol::ApiKey) -> bool {
    ApiKey::from_number(api.number()).is_none()
}

/// The API and version that a released driver sees.
#[inline]
pub(super) fn released(api: protocol::ApiKey, version: i16) -> (ApiKey, i16) {
    ApiKey::from_number(api.number()).map_or_else(|| (ApiKey::Envelope, !(api.number() * VERSIONS + version)), |api| (api, version))
}

/// The API and version on the wire.
#[inline]
pub(super) fn current(api: ApiKey, version: i16) -> (protocol::ApiKey, i16) {
    let inner = protocol::ApiKey::from_number(!version / VERSIONS).map(|inner| (inner, !version % VERSIONS));
    let inner = inner.filter(|(inner, version)| api == ApiKey::Envelope && is_needed(*inner) && inner.versions().contains(version));
    inner.unwrap_or((api.widen(), version))
}

pub(super) fn wrap_request(shape: Shape, write: impl FnOnce(&mut Writer)) -> Request {
    let mut writer = Writer::new(shape);
    write(&mut writer);
    EnvelopeRequest { request_data: writer.bytes().expect("requests refer to no files"), ..Default::default() }.into()
}

/// The envelope's error code is the first one in the response. It has no data if the response refers to files.
pub(super) fn wrap_response(shape: Shape, write: impl FnOnce(&mut Writer)) -> Response {
    let mut writer = Writer::new(shape);
    writer.begin_answer();
    write(&mut writer);
    EnvelopeResponse { error_code: writer.first_error(), response_data: writer.bytes() }.into()
}

#[inline]
pub(super) fn unwrap_request(api: protocol::ApiKey, version: i16, data: &Bytes) -> Result<protocol::Request, Malformed> {
    read_request(api, version, &mut Reader::new(data.clone(), api.shape(version)))
}

#[inline]
pub(super) fn unwrap_response(api: protocol::ApiKey, version: i16, response: &Response) -> Option<protocol::Response> {
    let Response::Envelope(EnvelopeResponse { response_data: Some(data), .. }) = response else { return None };
    protocol::Response::read(api, &mut Reader::new(data.clone(), api.shape(version))).ok()
}

impl Request {
    /// The released version and body.
    #[doc(hidden)]
    #[inline]
    pub fn from_current(version: i16, body: protocol::Request) -> (i16, Self) {
        let api = body.api();
        let wrapped = is_needed(api).then(|| wrap_request(api.shape(version), |w| body.write(w)));
        (released(api, version).1, wrapped.or_else(|| Self::narrow(body)).expect("the API is a released one"))
    }

    /// The current version and body.
    #[doc(hidden)]
    #[inline]
    pub fn into_current(self, version: i16) -> Result<(i16, protocol::Request), Malformed> {
        let (api, version) = current(self.api(), version);
        if let (Self::Envelope(envelope), true) = (&self, is_needed(api)) {
            return Ok((version, unwrap_request(api, version, &envelope.request_data)?));
        }
        Ok((version, self.widen()))
    }
}

impl Response {
    /// The released body of a response in `version`, or else in its newest one.
    #[doc(hidden)]
    #[inline]
    pub fn from_current(version: Option<i16>, body: protocol::Response) -> Self {
        let api = body.api();
        let wrapped = is_needed(api).then(|| wrap_response(api.shape(version.unwrap_or(*api.versions().end())), |w| body.write(w)));
        wrapped.or_else(|| Self::narrow(body)).expect("the API is a released one")
    }

    /// The current body, given the API and version of the request. A malformed envelope stays one, and so is an unexpected response.
    #[doc(hidden)]
    #[inline]
    pub fn into_current(self, request: Option<(protocol::ApiKey, i16)>) -> protocol::Response {
        let inner = request.filter(|(api, _)| is_needed(*api)).and_then(|(api, version)| unwrap_response(api, version, &self));
        inner.unwrap_or_else(|| self.widen())
    }
}
