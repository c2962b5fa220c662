//! Decides which certificates are accepted, from servers and from clients.
//!
//! webpki verifies chains. Java accepts three more kinds of certificate, which are common in Kafka clusters: one that is itself in the trust
//! store, one of X.509 version 1 that a trusted authority signed directly, and one that names its host only as its common name.

use super::settings::Verify;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use std::path::Path;
use std::sync::Arc;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::x509::X509Version;

/// The trusted certificates.
#[derive(Debug)]
pub(crate) struct Trust {
    roots: Arc<RootCertStore>,
    /// Those that the operator listed, as opposed to the system's.
    listed: Vec<CertificateDer<'static>>,
    verify: Verify,
    provider: Arc<CryptoProvider>,
}

impl Trust {
    /// Trusts the certificates in the PEM file `extra_ca` besides the system's; with `accepts_any`, every certificate.
    pub(crate) fn new(extra_ca: Option<&Path>, accepts_any: bool) -> Result<Self, String> {
        let mut trust = Self::of(None, if accepts_any { Verify::Nothing } else { Verify::ChainAndHost });
        if let Some(path) = extra_ca.filter(|_| !accepts_any) {
            let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
            trust.listed = read.map_err(|e| format!("cannot read {}: {e}", path.display()))?;
            if Arc::make_mut(&mut trust.roots).add_parsable_certificates(trust.listed.iter().cloned()).0 == 0 {
                return Err(format!("{} contains no PEM certificate", path.display()));
            }
        }
        Ok(trust)
    }

    /// Trusts exactly these certificates, or else those of the system, which may have none.
    pub(super) fn of(listed: Option<Vec<CertificateDer<'static>>>, verify: Verify) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.clone().unwrap_or_else(|| rustls_native_certs::load_native_certs().certs));
        Self { roots: Arc::new(roots), listed: listed.unwrap_or_default(), verify, provider: Arc::new(super::provider()) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }

    pub(crate) fn client_config(self: Arc<Self>) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(self.provider.clone()).with_safe_default_protocol_versions();
        builder.expect("ring supports the default versions").dangerous().with_custom_certificate_verifier(self).with_no_client_auth()
    }

    /// Verifies client certificates. There must be a trusted certificate.
    pub(super) fn client_verifier(self: Arc<Self>, is_required: bool) -> Arc<dyn ClientCertVerifier> {
        let chains = WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.roots), Arc::clone(&self.provider)).build();
        Arc::new(Clients { chains: chains.expect("there are roots, and no revocation lists"), trust: self, is_required })
    }

    /// Verifies the chain, the server's own certificate first, that `host` presented in a completed handshake.
    pub(crate) fn verify_chain(&self, host: &str, chain: Vec<Vec<u8>>) -> Result<(), String> {
        let name = ServerName::try_from(host).map_err(|e| e.to_string())?;
        let chain: Vec<_> = chain.into_iter().map(CertificateDer::from).collect();
        let (own, intermediates) = chain.split_first().ok_or("the server presented no certificate")?;
        self.verify_server_cert(own, intermediates, &name, &[], UnixTime::now()).map(drop).map_err(|e| e.to_string())
    }

    /// Verifies a server's certificate, whatever its host is.
    pub(super) fn verify_issuer(&self, own: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        self.verify_directly(own, now).unwrap_or_else(|| {
            let algorithms = self.provider.signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&ParsedCertificate::try_from(own)?, &self.roots, intermediates, now, algorithms)
        })
    }

    /// The verdict on a certificate that is listed or of version 1. `None` leaves it to webpki.
    fn verify_directly(&self, der: &CertificateDer<'_>, now: UnixTime) -> Option<Result<(), Error>> {
        let (own, is_listed) = (parse(der)?, self.listed.contains(der));
        if !is_listed && own.version() != X509Version::V1 {
            return None;
        }
        // webpki is not there to apply an authority's constraints.
        let is_issuer = |issuer: X509Certificate<'_>| {
            let is_authority = (issuer.is_ca() || issuer.subject() == issuer.issuer()) && matches!(issuer.name_constraints(), Ok(None));
            is_authority && issuer.subject() == own.issuer() && own.verify_signature(Some(issuer.public_key())).is_ok()
        };
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let refusal = if !is_listed && !self.listed.iter().filter_map(|der| parse(der)).any(is_issuer) {
            CertificateError::UnknownIssuer
        } else if now < own.validity().not_before.timestamp() {
            CertificateError::NotValidYet
        } else if now > own.validity().not_after.timestamp() {
            CertificateError::Expired
        } else {
            return Some(Ok(()));
        };
        Some(Err(refusal.into()))
    }

    fn verify_tls12(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        let Some(key) = key_of_version_1(der) else { return verify_tls12_signature(message, der, signed, algorithms) };
        let key = webpki::RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        let mut of_scheme =
            algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme).flat_map(|(_, algorithms)| *algorithms);
        let is_valid = of_scheme.any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok());
        if is_valid { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
    }

    fn verify_tls13(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        match key_of_version_1(der) {
            Some(key) => verify_tls13_signature_with_raw_key(message, &key, signed, algorithms),
            None => verify_tls13_signature(message, der, signed, algorithms),
        }
    }
}

pub(super) fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    x509_parser::parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

fn key_of_version_1<'a>(der: &'a CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'a>> {
    parse(der).filter(|certificate| certificate.version() == X509Version::V1).map(|it| it.tbs_certificate.subject_pki.raw.into())
}

pub(super) fn names_host(der: &CertificateDer<'_>, host: &str) -> bool {
    ServerName::try_from(host).is_ok_and(|name| verify_host(der, &name, true).is_ok())
}

fn verify_host(der: &CertificateDer<'_>, name: &ServerName<'_>, allows_common_name: bool) -> Result<(), Error> {
    let own = parse(der).ok_or(CertificateError::BadEncoding)?;
    let alternatives = own.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;
    let has_dns_name = alternatives.is_some_and(|names| names.value.general_names.iter().any(|it| matches!(it, GeneralName::DNSName(_))));
    let common_name =
        own.subject().iter_common_name().last().and_then(|it| it.as_str().ok()).filter(|_| allows_common_name && !has_dns_name);
    if let (ServerName::DnsName(host), Some(common_name)) = (name, common_name) {
        let wildcard = host.as_ref().split_once('.').map(|(_, domain)| format!("*.{domain}"));
        if common_name.eq_ignore_ascii_case(host.as_ref()) || wildcard.is_some_and(|it| common_name.eq_ignore_ascii_case(&it)) {
            return Ok(());
        }
    }
    verify_server_name(&ParsedCertificate::try_from(der).map_err(|_| CertificateError::NotValidForName)?, name)
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.verify != Verify::Nothing {
            self.verify_issuer(own, intermediates, now)?;
        }
        if self.verify == Verify::ChainAndHost {
            // Public authorities do not vouch for common names.
            verify_host(own, name, self.listed.len() >= self.roots.len())?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        text: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_tls12(text, der, signed)
    }

    fn verify_tls13_signature(
        &self,
        text: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_tls13(text, der, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[derive(Debug)]
struct Clients {
    trust: Arc<Trust>,
    chains: Arc<dyn ClientCertVerifier>,
    is_required: bool,
}

impl ClientCertVerifier for Clients {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.trust.verify_directly(own, now) {
            Some(verdict) => verdict.map(|()| ClientCertVerified::assertion()),
            None => self.chains.verify_client_cert(own, intermediates, now),
        }
    }

    fn verify_tls12_signature(
        &self,
        text: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls12(text, der, signed)
    }

    fn verify_tls13_signature(
        &self,
        text: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls13(text, der, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
