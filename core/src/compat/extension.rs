//! The APIs of transactions and security, for programs that use the exhaustive [`Request`] and [`Response`]. New code uses [`crate::protocol`].
//!
//! Such a message is an `Envelope` with its encoded body as the data, and with a negative version that names its API and version. The functions of
//! [`crate::wire`] that encode and decode frames translate both ways.

use super::envelope;
use super::messages::{ApiKey, Request, Response};
use crate::wire::api::envelope::EnvelopeRequest;
use crate::wire::primitive::Malformed;

pub use super::messages::{ExtensionKey, ExtensionRequest, ExtensionResponse};

/// One version of an extension API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extension {
    key: ExtensionKey,
    version: i16,
}

impl Extension {
    /// `None` if the API has no such version.
    #[must_use]
    #[inline]
    pub fn new(key: ExtensionKey, version: i16) -> Option<Self> {
        key.versions().contains(&version).then_some(Self { key, version })
    }

    /// The newest version of an API.
    #[must_use]
    #[inline]
    pub fn newest(key: ExtensionKey) -> Self {
        Self { key, version: *key.versions().end() }
    }

    /// The extension that a message with this API and version carries, if it carries one.
    #[must_use]
    #[inline]
    pub fn of(api: ApiKey, version: i16) -> Option<Self> {
        let (api, version) = envelope::current(api, version);
        Self::new(ExtensionKey::from_number(api.number())?, version)
    }

    /// The API.
    #[must_use]
    #[inline]
    pub fn key(self) -> ExtensionKey {
        self.key
    }

    /// Whether it is part of a SASL exchange.
    #[must_use]
    #[inline]
    pub fn is_sasl(self) -> bool {
        self.key.widen().is_sasl()
    }

    /// Its version on the wire.
    #[must_use]
    #[inline]
    pub fn version(self) -> i16 {
        self.version
    }

    /// The version that drivers see beside `ApiKey::Envelope`.
    #[must_use]
    #[inline]
    pub fn envelope_version(self) -> i16 {
        envelope::released(self.key.widen(), self.version).1
    }

    /// Decodes the request in an envelope.
    ///
    /// # Errors
    /// It is not a request of this API and version, or exceeds the limits on requests.
    #[inline]
    pub fn request(self, envelope: &EnvelopeRequest) -> Result<ExtensionRequest, Malformed> {
        let request = envelope::unwrap_request(self.key.widen(), self.version, &envelope.request_data)?;
        Ok(ExtensionRequest::narrow(request).expect("it is a request of this API"))
    }

    /// Decodes the response in an envelope. `None` if it is not a response of this API and version.
    #[must_use]
    #[inline]
    pub fn response(self, response: &Response) -> Option<ExtensionResponse> {
        ExtensionResponse::narrow(envelope::unwrap_response(self.key.widen(), self.version, response)?)
    }
}

/// The key on the wire of a message, which may be an extension.
#[must_use]
#[inline]
pub fn api_number(api: ApiKey, version: i16) -> i16 {
    envelope::current(api, version).0.number()
}

/// Kafka's name of the API of a message, which may be an extension.
#[must_use]
#[inline]
pub fn api_name(api: ApiKey, version: i16) -> &'static str {
    envelope::current(api, version).0.name()
}

impl ExtensionRequest {
    /// Encodes the request in `version`, and returns the envelope to send with the extension that it carries.
    ///
    /// # Panics
    /// If the API has no such version.
    #[must_use]
    #[inline]
    pub fn envelope(&self, version: i16) -> (Extension, Request) {
        let extension = Extension::new(self.api(), version).expect("the API has this version");
        (extension, envelope::wrap_request(self.api().shape(version), |w| self.write(w)))
    }
}

impl ExtensionResponse {
    /// Encodes the response in `version`. The envelope's error code is the first one in the response, for drivers that count errors.
    #[must_use]
    #[inline]
    pub fn envelope(&self, version: i16) -> Response {
        envelope::wrap_response(self.api().shape(version), |w| self.write(w))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorCode;
    use crate::id::{CorrelationId, ProducerEpoch, ProducerId};
    use crate::wire::api::end_txn::{EndTxnRequest, EndTxnResponse};
    use crate::wire::{Refused, RequestHeader, decode_request, decode_response, encode_request, encode_response};
    use bytes::Bytes;

    fn end_txn() -> ExtensionRequest {
        EndTxnRequest { transactional_id: "t".into(), producer_id: ProducerId(2), producer_epoch: ProducerEpoch(3), committed: true }.into()
    }

    fn frame(version: i16) -> (RequestHeader, Bytes) {
        let (extension, body) = end_txn().envelope(version);
        let header =
            RequestHeader { api: body.api(), version: extension.envelope_version(), correlation: CorrelationId(7), client_id: None };
        (header.clone(), encode_request(&header, &body).bytes().unwrap().slice(4..))
    }

    #[test]
    fn every_version_of_every_extension_has_its_own_envelope_version() {
        assert!(ExtensionKey::ALL.is_sorted());
        for key in ExtensionKey::ALL.iter().copied() {
            assert_eq!(ApiKey::from_number(key.number()), None);
            for extension in key.versions().map(|version| Extension::new(key, version).unwrap()) {
                assert_eq!(Extension::of(ApiKey::Envelope, extension.envelope_version()), Some(extension));
            }
        }
        assert_eq!(Extension::of(ApiKey::Envelope, 0), None);
    }

    #[test]
    fn the_wire_has_the_request_without_its_envelope() {
        let (header, bytes) = frame(0);
        assert_eq!(bytes[..], *b"\0\x1a\0\0\0\0\0\x07\xff\xff\0\x01t\0\0\0\0\0\0\0\x02\0\x03\x01");
        assert_eq!(api_name(header.api, header.version), "EndTxn");
        for version in ExtensionKey::EndTxn.versions() {
            let (header, bytes) = frame(version);
            let (decoded, Request::Envelope(envelope)) = decode_request(bytes).unwrap() else { panic!("not an envelope") };
            assert_eq!(decoded, header);
            assert_eq!(Extension::of(header.api, header.version).unwrap().request(&envelope), Ok(end_txn()));
        }
    }

    #[test]
    fn a_response_reports_its_error_and_decodes_again() {
        let response: ExtensionResponse = EndTxnResponse { error_code: ErrorCode::PRODUCER_FENCED, ..Default::default() }.into();
        for version in ExtensionKey::EndTxn.versions() {
            let extension = Extension::new(ExtensionKey::EndTxn, version).unwrap();
            let frame = encode_response(CorrelationId(7), extension.envelope_version(), &response.envelope(version));
            assert_eq!(frame.errors, [ErrorCode::PRODUCER_FENCED]);
            let bytes = frame.bytes().unwrap().slice(4..);
            let (_, decoded) = decode_response(ApiKey::Envelope, extension.envelope_version(), bytes.clone()).unwrap();
            assert_eq!(extension.response(&decoded).as_ref(), Some(&response));
            assert!(decode_response(ApiKey::Envelope, extension.envelope_version(), bytes.slice(..7)).is_err());
        }
    }

    #[test]
    fn short_frames_unknown_versions_and_forged_envelopes_are_refused() {
        let (header, bytes) = frame(0);
        assert!(matches!(decode_request(bytes.slice(..bytes.len() - 1)), Err(Refused::Malformed { .. })));
        let with_start = |key: i16, version: i16| decode_request([&key.to_be_bytes(), &version.to_be_bytes(), &bytes[4..]].concat().into());
        assert_eq!(with_start(26, 6), Err(Refused::UnknownApi { key: 26, version: 6 }));
        assert!(matches!(with_start(ApiKey::Envelope.number(), header.version), Err(Refused::UnsupportedVersion(_))));
    }
}
