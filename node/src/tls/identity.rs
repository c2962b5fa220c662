//! Finds the private key and its certificate chain in a key store.

use super::store::Contents;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use x509_parser::certificate::X509Certificate;

/// The first key that has a certificate, with the chain of its issuers. A store need not list certificates in order.
pub(super) fn find(contents: Contents, provider: &CryptoProvider) -> Result<CertifiedKey, &'static str> {
    let parsed = contents.certificates.iter().filter_map(|der| Some((der, x509_parser::parse_x509_certificate(der).ok()?.1)));
    let parsed: Vec<(&CertificateDer<'static>, X509Certificate<'_>)> = parsed.collect();
    let mut problem = "found no private key; if it is encrypted, `ssl.key.password` is wrong or missing";
    for key in contents.keys {
        let Ok(key) = provider.key_provider.load_private_key(key) else {
            problem = "the private key is not supported; use RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519";
            continue;
        };
        problem = "found no certificate that belongs to the private key";
        let public_key = key.public_key();
        let Some(own) = parsed.iter().find(|(_, it)| public_key.as_deref() == Some(it.public_key().raw)) else { continue };
        let mut chain = vec![own];
        // All certificates of an issuer are sent: it may be cross-signed.
        while let Some(issuer) = parsed.iter().find(|(der, it)| {
            chain.iter().all(|(other, _)| other != der) && chain.iter().any(|(_, issued)| issued.issuer() == it.subject())
        }) {
            chain.push(issuer);
        }
        return Ok(CertifiedKey::new(chain.into_iter().map(|(der, _)| (*der).clone()).collect(), key));
    }
    Err(problem)
}
