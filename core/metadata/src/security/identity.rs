//! The sender of a request, and its encoding in an `Envelope` (KIP-590).

use bytes::Bytes;
use klamm_protocol::wire::api::envelope::EnvelopeRequest;
use klamm_protocol::wire::primitive::Encoding;
use klamm_protocol::wire::records::security::DefaultPrincipalData;
use klamm_protocol::wire::{decode_body, encode_body};
use std::net::IpAddr;
use std::sync::Arc;

const PRINCIPAL_VERSION: [u8; 2] = [0, 0];
const PRINCIPAL_ENCODING: Encoding = Encoding { version: 0, flexible: true };

/// A principal, and the address from which it connects. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    principal: Arc<str>,
    ip: IpAddr,
}

impl Identity {
    /// The principal `User:name`.
    #[must_use]
    pub fn user(name: &str, ip: IpAddr) -> Self {
        Self { principal: format!("User:{name}").into(), ip: ip.to_canonical() }
    }

    /// The principal of a connection that has no authentication.
    #[must_use]
    pub fn anonymous(ip: IpAddr) -> Self {
        Self::user("ANONYMOUS", ip)
    }

    /// The principal's type and name, such as `User:alice`.
    #[must_use]
    pub fn principal(&self) -> &str {
        &self.principal
    }

    /// The principal's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.parts().1
    }

    /// The client's address.
    #[must_use]
    pub fn ip(&self) -> IpAddr {
        self.ip
    }

    fn parts(&self) -> (&str, &str) {
        self.principal.split_once(':').expect("every constructor writes a type and a colon")
    }

    /// An envelope that carries a request of this sender.
    pub fn envelope(&self, request_data: Bytes) -> EnvelopeRequest {
        let (principal_type, name) = self.parts();
        let data = DefaultPrincipalData {
            principal_type: principal_type.to_owned(),
            name: name.to_owned(),
            token_authenticated: false,
        };
        let principal = [&PRINCIPAL_VERSION[..], &encode_body(&data, PRINCIPAL_ENCODING)].concat();
        let address = match self.ip {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        EnvelopeRequest {
            request_data,
            request_principal: Some(principal.into()),
            client_host_address: address.into(),
        }
    }

    /// The sender of the request in an envelope; `None` if that is malformed. Nodes of the first
    /// release send no principal.
    pub fn of_envelope(envelope: &EnvelopeRequest) -> Option<Self> {
        let address = &envelope.client_host_address[..];
        let ip = <[u8; 4]>::try_from(address)
            .map(IpAddr::from)
            .or_else(|_| <[u8; 16]>::try_from(address).map(IpAddr::from))
            .ok()?;
        let Some(principal) = &envelope.request_principal else { return Some(Self::anonymous(ip)) };
        let data = principal
            .starts_with(&PRINCIPAL_VERSION)
            .then(|| principal.slice(PRINCIPAL_VERSION.len()..))?;
        let data: DefaultPrincipalData = decode_body(data, PRINCIPAL_ENCODING).ok()?;
        Some(Self {
            principal: format!("{}:{}", data.principal_type, data.name).into(),
            ip: ip.to_canonical(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_envelope_carries_the_principal_in_kafkas_format() {
        let alice = Identity::user("alice", "::ffff:10.0.0.7".parse().unwrap());
        let envelope = alice.envelope(Bytes::new());
        assert_eq!(envelope.request_principal.as_deref(), Some(&b"\0\0\x05User\x06alice\0\0"[..]));
        assert_eq!(envelope.client_host_address[..], [10, 0, 0, 7]);
        assert_eq!(Identity::of_envelope(&envelope), Some(alice));
        assert_eq!(
            Identity::of_envelope(&EnvelopeRequest {
                request_principal: Some(Bytes::new()),
                ..envelope
            }),
            None
        );
    }
}
