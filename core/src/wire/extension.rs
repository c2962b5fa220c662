//! The APIs that were added after the first release.
//!
//! [`ApiKey`], [`Request`] and [`Response`] are exhaustive, so a new variant would break programs that match them. Newer APIs have enums of their own
//! here, and travel through drivers in the `Envelope` variant, with their encoded body as its data. The version of such a message is negative, which no
//! real envelope's can be, and names the API and its version. The functions that encode and decode frames translate both ways, so a driver needs no
//! code for these APIs (docs/adr/0010).

use super::api;
use super::api::envelope::{EnvelopeRequest, EnvelopeResponse};
use super::apis::{ApiKey, Request, Response, apis};
use super::frame::Writer;
use super::limits::Limits;
use super::primitive::{Malformed, Reader, Shape};
use super::value::Wire;
use bytes::Bytes;
use std::ops::RangeInclusive;

// Versions as in Kafka 4.3.
apis! {
    #[non_exhaustive] ExtensionKey, ExtensionRequest, ExtensionResponse;
    17 SaslHandshake: 0..=1, flexible i16::MAX, sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
    24 AddPartitionsToTxn: 0..=5, flexible 3, add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
    25 AddOffsetsToTxn: 0..=4, flexible 3, add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
    26 EndTxn: 0..=5, flexible 3, end_txn::{EndTxnRequest, EndTxnResponse};
    27 WriteTxnMarkers: 1..=2, flexible 1, write_txn_markers::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
    28 TxnOffsetCommit: 0..=5, flexible 3, txn_offset_commit::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
    29 DescribeAcls: 1..=3, flexible 2, describe_acls::{DescribeAclsRequest, DescribeAclsResponse};
    30 CreateAcls: 1..=3, flexible 2, create_acls::{CreateAclsRequest, CreateAclsResponse};
    31 DeleteAcls: 1..=3, flexible 2, delete_acls::{DeleteAclsRequest, DeleteAclsResponse};
    36 SaslAuthenticate: 0..=2, flexible 2, sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
    48 DescribeClientQuotas: 0..=1, flexible 1, describe_client_quotas::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
    49 AlterClientQuotas: 0..=1, flexible 1, alter_client_quotas::{AlterClientQuotasRequest, AlterClientQuotasResponse};
    50 DescribeUserScramCredentials: 0..=0, flexible 0, describe_user_scram_credentials::{DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse};
    51 AlterUserScramCredentials: 0..=0, flexible 0, alter_user_scram_credentials::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};
    61 DescribeProducers: 0..=0, flexible 0, describe_producers::{DescribeProducersRequest, DescribeProducersResponse};
    65 DescribeTransactions: 0..=0, flexible 0, describe_transactions::{DescribeTransactionsRequest, DescribeTransactionsResponse};
    66 ListTransactions: 0..=2, flexible 0, list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
}

/// No API has this many versions.
const VERSIONS: i16 = 64;

/// One version of an extension API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extension {
    key: ExtensionKey,
    version: i16,
}

impl Extension {
    /// `None` if the API has no such version.
    #[must_use]
    pub fn new(key: ExtensionKey, version: i16) -> Option<Self> {
        key.versions().contains(&version).then_some(Self { key, version })
    }

    /// The newest version of an API.
    #[must_use]
    pub fn newest(key: ExtensionKey) -> Self {
        Self { key, version: *key.versions().end() }
    }

    /// The extension that a message with this API and version carries, if it carries one.
    #[must_use]
    pub fn of(api: ApiKey, version: i16) -> Option<Self> {
        if api != ApiKey::Envelope || version >= 0 {
            return None;
        }
        Self::new(ExtensionKey::from_number(!version / VERSIONS)?, !version % VERSIONS)
    }

    /// The API.
    #[must_use]
    pub fn key(self) -> ExtensionKey {
        self.key
    }

    /// Whether it is part of a SASL exchange.
    #[must_use]
    pub fn is_sasl(self) -> bool {
        matches!(self.key, ExtensionKey::SaslHandshake | ExtensionKey::SaslAuthenticate)
    }

    /// Its version on the wire.
    #[must_use]
    pub fn version(self) -> i16 {
        self.version
    }

    /// The version that drivers see beside `ApiKey::Envelope`.
    #[must_use]
    pub fn envelope_version(self) -> i16 {
        !(self.key.number() * VERSIONS + self.version)
    }

    pub(super) fn shape(self) -> Shape {
        self.key.shape(self.version)
    }

    /// Decodes the request in an envelope.
    ///
    /// # Errors
    /// It is not a request of this API and version, or exceeds the limits on requests.
    pub fn request(self, envelope: &EnvelopeRequest) -> Result<ExtensionRequest, Malformed> {
        let mut reader = Reader::new(envelope.request_data.clone(), self.shape());
        reader.set_limits(Limits::of_extension(self.key));
        ExtensionRequest::read(self.key, &mut reader)
    }

    /// Decodes the response in an envelope. `None` if it is not a response of this API and version.
    #[must_use]
    pub fn response(self, response: &Response) -> Option<ExtensionResponse> {
        let Response::Envelope(EnvelopeResponse { response_data: Some(data), .. }) = response else { return None };
        self.read_response(data.clone()).ok()
    }

    pub(super) fn read_response(self, data: Bytes) -> Result<ExtensionResponse, Malformed> {
        ExtensionResponse::read(self.key, &mut Reader::new(data, self.shape()))
    }
}

/// The key on the wire of a message, which may be an extension.
#[must_use]
pub fn api_number(api: ApiKey, version: i16) -> i16 {
    Extension::of(api, version).map_or(api.number(), |extension| extension.key.number())
}

/// Kafka's name of the API of a message, which may be an extension.
#[must_use]
pub fn api_name(api: ApiKey, version: i16) -> &'static str {
    Extension::of(api, version).map_or(api.name(), |extension| extension.key.name())
}

impl ExtensionRequest {
    /// Encodes the request in `version`, and returns the envelope to send with the extension that it carries.
    ///
    /// # Panics
    /// If the API has no such version.
    #[must_use]
    pub fn envelope(&self, version: i16) -> (Extension, Request) {
        let extension = Extension::new(self.api(), version).expect("the API has this version");
        let mut writer = Writer::new(extension.shape());
        self.write(&mut writer);
        let request_data = writer.bytes().expect("extensions refer to no files");
        (extension, EnvelopeRequest { request_data, ..Default::default() }.into())
    }
}

impl ExtensionResponse {
    /// Encodes the response in `version`. The envelope's error code is the first one in the response, for drivers that count errors.
    #[must_use]
    pub fn envelope(&self, version: i16) -> Response {
        let mut writer = Writer::new(self.api().shape(version));
        writer.begin_answer();
        self.write(&mut writer);
        let error_code = writer.first_error();
        EnvelopeResponse { response_data: writer.bytes(), error_code }.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorCode;
    use crate::id::{CorrelationId, ProducerEpoch, ProducerId};
    use crate::wire::api::end_txn::{EndTxnRequest, EndTxnResponse};
    use crate::wire::{Refused, RequestHeader, decode_request, decode_response, encode_request, encode_response};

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
