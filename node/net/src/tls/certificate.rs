//! A parsed certificate. OpenSSL verifies it, and `x509_parser` reads the fields for which
//! OpenSSL's bindings have no accessor.

use super::principal::distinguished_name;
use anyhow::{Result, anyhow};
use openssl::nid::Nid;
use openssl::pkey::{HasPublic, Id, PKeyRef};
use openssl::x509::{X509, X509Ref};
use std::cmp::Ordering;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_X509_COMMON_NAME,
};

const RSA_BITS_MIN: u32 = 2048;
const UNCOMPRESSED_POINT: u8 = 4;
const MALFORMED: &str = "a certificate is malformed";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Certificate {
    der: Vec<u8>,
    x509: X509,
}

impl Certificate {
    /// Ignores what follows the certificate, such as OpenSSL's trust settings.
    pub(super) fn from_der(der: &[u8]) -> Result<Self, &'static str> {
        Self::new(&*X509::from_der(der).map_err(|_| MALFORMED)?)
    }

    pub(super) fn new(x509: &X509Ref) -> Result<Self, &'static str> {
        let der = x509
            .to_der()
            .ok()
            .filter(|der| x509_parser::parse_x509_certificate(der).is_ok())
            .ok_or(MALFORMED)?;
        Ok(Self { der, x509: x509.to_owned() })
    }

    pub(super) fn der(&self) -> &[u8] {
        &self.der
    }

    pub(super) fn x509(&self) -> &X509 {
        &self.x509
    }

    pub(super) fn fields(&self) -> X509Certificate<'_> {
        x509_parser::parse_x509_certificate(&self.der).expect("`new` has parsed it").1
    }

    /// As Java prints it.
    pub(super) fn subject(&self) -> String {
        distinguished_name(self.fields().subject())
    }

    /// The most specific one. Of several in one relative name, Java takes the first.
    pub(super) fn common_name(&self) -> Option<String> {
        let fields = self.fields();
        let counts = fields
            .subject()
            .iter()
            .map(|part| part.iter().filter(|it| *it.attr_type() == OID_X509_COMMON_NAME).count());
        let index = fields.subject().iter_common_name().count()
            - counts.filter(|count| *count > 0).last()?;
        self.x509.subject_name().entries_by_nid(Nid::COMMONNAME).nth(index)?.data().to_string().ok()
    }

    /// Compares only names, not the signature.
    pub(super) fn names_issuer(&self, issuer: &Self) -> bool {
        self.x509.issuer_name().try_cmp(issuer.x509.subject_name()).is_ok_and(Ordering::is_eq)
    }

    pub(super) fn has_key(&self, key: &PKeyRef<impl HasPublic>) -> bool {
        self.x509.public_key().is_ok_and(|own| own.public_eq(key))
    }

    pub(super) fn check_dates(&self) -> Result<()> {
        let validity = self.fields().validity().clone();
        if validity.is_valid() {
            return Ok(());
        }
        Err(anyhow!(
            "the certificate is expired or not yet valid: it is valid only from {} to {}",
            validity.not_before,
            validity.not_after
        ))
    }

    /// Refuses a key that is weak, or that Java does not support.
    pub(super) fn check_key(&self) -> Result<()> {
        let unsupported = || {
            anyhow!(
                "the key type is not supported; use RSA, EdDSA, or ECDSA with P-256, P-384 or P-521"
            )
        };
        let key = self.x509.public_key().map_err(|_| unsupported())?;
        match key.id() {
            Id::RSA | Id::RSA_PSS if key.bits() < RSA_BITS_MIN => Err(anyhow!(
                "an RSA key of {} bits is too weak; use at least {RSA_BITS_MIN} bits",
                key.bits()
            )),
            Id::RSA | Id::RSA_PSS | Id::ED25519 | Id::ED448 => Ok(()),
            Id::EC if self.has_supported_curve() => Ok(()),
            _ => Err(unsupported()),
        }
    }

    fn has_supported_curve(&self) -> bool {
        let key = self.fields().tbs_certificate.subject_pki;
        let curve =
            key.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
        curve
            .is_some_and(|curve| [OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521].contains(&curve))
            && key.subject_public_key.data.first() == Some(&UNCOMPRESSED_POINT)
    }
}
