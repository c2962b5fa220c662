//! Decides which server certificates an outgoing connection accepts. HTTPS and SMTP share it.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::path::Path;
use std::sync::Arc;

/// The system's certificate authorities and the operator's own.
#[derive(Debug)]
pub(crate) struct Trust {
    roots: RootCertStore,
    extra: Vec<CertificateDer<'static>>,
    accepts_any: bool,
    provider: Arc<CryptoProvider>,
}

impl Trust {
    /// Trusts the certificates in the PEM file `extra_ca` besides the system's; with `accepts_any`, every certificate.
    pub(crate) fn new(extra_ca: Option<&Path>, accepts_any: bool) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        // A system without a certificate store can still use plain HTTP or `extra_ca`.
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let mut extra = Vec::new();
        if let Some(path) = extra_ca.filter(|_| !accepts_any) {
            let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
            extra = read.map_err(|e| format!("cannot read {}: {e}", path.display()))?;
            if roots.add_parsable_certificates(extra.iter().cloned()).0 == 0 {
                return Err(format!("{} contains no PEM certificate", path.display()));
            }
        }
        #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds much faster than aws-lc")]
        let provider = Arc::new(ring::default_provider());
        Ok(Self { roots, extra, accepts_any, provider })
    }

    pub(crate) fn client_config(self: Arc<Self>) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(self.provider.clone()).with_safe_default_protocol_versions();
        builder.expect("ring supports the default versions").dangerous().with_custom_certificate_verifier(self).with_no_client_auth()
    }

    /// Verifies the chain, the server's own certificate first, that `host` presented in a completed handshake.
    pub(crate) fn verify_chain(&self, host: &str, chain: Vec<Vec<u8>>) -> Result<(), String> {
        let name = ServerName::try_from(host).map_err(|e| e.to_string())?;
        let chain: Vec<_> = chain.into_iter().map(CertificateDer::from).collect();
        let (own, intermediates) = chain.split_first().ok_or("the server presented no certificate")?;
        self.verify_server_cert(own, intermediates, &name, &[], UnixTime::now()).map(drop).map_err(|e| e.to_string())
    }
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
        if !self.accepts_any {
            let parsed = ParsedCertificate::try_from(own)?;
            let algorithms = self.provider.signature_verification_algorithms.all;
            let signed = verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms);
            // `openssl req -x509` marks a self-signed certificate as a CA, which webpki refuses for a server after it has checked the
            // validity period. Like Go, accept it if the operator listed exactly this certificate.
            let is_listed = self.extra.iter().any(|extra| extra.as_ref() == own.as_ref());
            if !(is_listed && matches!(signed, Err(Error::InvalidCertificate(CertificateError::Other(_))))) {
                signed?;
            }
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
