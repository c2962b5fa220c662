//! Gives the HTTP client, which uses rustls, the same stores and verification as all other
//! connections.

use super::Tls;
use super::certificate::Certificate;
use super::trust::Trust;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError, SignatureScheme,
};
use std::sync::Arc;
use tracing::warn;

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but builds much faster than aws-lc"
)]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

impl Trust {
    pub(crate) fn client_config(self: Arc<Self>) -> ClientConfig {
        config(provider(), Stores::Fixed(self))
    }
}

impl Tls {
    /// Each connection uses the stores as they are then.
    pub(crate) fn client_config(&self) -> Arc<ClientConfig> {
        let (mut provider, loaded) = (provider(), self.0.current());
        let enabled =
            [&loaded.settings().suites.tls13[..], &loaded.settings().suites.tls12].concat();
        provider.cipher_suites.retain(|it| {
            enabled.contains(
                &it.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_").as_str(),
            )
        });
        Arc::new(config(provider, Stores::Reloaded(self.clone())))
    }
}

fn config(provider: CryptoProvider, stores: Stores) -> ClientConfig {
    let (builder, stores) =
        (ClientConfig::builder_with_provider(Arc::new(provider)), Arc::new(stores));
    let builder = builder
        .with_safe_default_protocol_versions()
        .expect("ring has all suites that can be enabled");
    let mut config = builder
        .dangerous()
        .with_custom_certificate_verifier(stores.clone())
        .with_client_cert_resolver(stores);
    config.resumption = Resumption::disabled();
    config
}

#[derive(Debug)]
enum Stores {
    Fixed(Arc<Trust>),
    Reloaded(Tls),
}

impl ServerCertVerifier for Stores {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let presented =
            [own].into_iter().chain(intermediates).map(parse).collect::<Result<Vec<_>, _>>()?;
        let verdict = match self {
            Self::Fixed(trust) => trust.verify_server(&name.to_str(), &presented),
            Self::Reloaded(tls) => {
                tls.0.current().trust().verify_server(&name.to_str(), &presented)
            }
        };
        verdict
            .map(|()| ServerCertVerified::assertion())
            .map_err(|refusal| OtherError(Arc::new(refusal)).into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let (key, schemes) =
            (public_key(der)?, provider().signature_verification_algorithms.mapping);
        let key = webpki::RawPublicKeyEntity::try_from(&key)
            .map_err(|_| CertificateError::BadEncoding)?;
        let mut algorithms = schemes
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme)
            .flat_map(|(_, algorithms)| *algorithms);
        let is_valid = algorithms
            .any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok());
        if is_valid {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(
            message,
            &public_key(der)?,
            signed,
            &provider().signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

impl ResolvesClientCert for Stores {
    fn resolve(
        &self,
        _issuers: &[&[u8]],
        _schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        let Self::Reloaded(tls) = self else { return None };
        let loaded = tls.0.current();
        let identity = loaded.identity()?;
        let key = PrivatePkcs8KeyDer::from(identity.key().private_key_to_pkcs8().ok()?);
        let Ok(key) = provider().key_provider.load_private_key(key.into()) else {
            warn!(
                "sending no client certificate: HTTPS requests need RSA with 2048, 3072 or 4096 \
                 bits, P-256, P-384 or Ed25519"
            );
            return None;
        };
        Some(Arc::new(CertifiedKey::new(
            identity.chain().iter().map(|it| it.der().to_vec().into()).collect(),
            key,
        )))
    }

    fn has_certs(&self) -> bool {
        matches!(self, Self::Reloaded(tls) if tls.0.current().identity().is_some())
    }
}

fn parse(der: &CertificateDer<'_>) -> Result<Certificate, CertificateError> {
    Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)
}

/// Given a whole certificate, rustls would apply webpki's rules to it.
fn public_key(
    der: &CertificateDer<'_>,
) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    Ok(parse(der)?.fields().public_key().raw.to_vec().into())
}
