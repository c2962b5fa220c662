//! Decides which certificates are accepted, for every kind of connection. OpenSSL builds and
//! validates the path (ADR 0016).

use super::certificate::Certificate;
use super::profile::{self, Role};
use super::settings::Verify;
use super::store::{Source, Store};
use super::{ffi, host};
use anyhow::{Result, bail};
use openssl::error::ErrorStack;
use openssl::stack::Stack;
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::verify::{X509CheckFlags, X509VerifyFlags, X509VerifyParam};
use openssl::x509::{
    X509Crl, X509PurposeId, X509StoreContext, X509StoreContextRef, X509VerifyResult,
};
use openssl_sys as sys;
use std::ffi::c_int;
use std::fmt;
use std::path::Path;
use std::sync::LazyLock;

/// Java's limits on the certificates that a peer sends, and on the paths that it builds.
const PRESENTED_MAX: usize = 10;
const PRESENTED_BYTES_MAX: usize = 32_700;
const INTERMEDIATES_MAX: c_int = 5;
/// 112 bits of security, which excludes signatures with SHA-1 and MD5.
const SECURITY_LEVEL: c_int = 2;
const UNKNOWN_ISSUER: c_int = sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY;

static SYSTEM: LazyLock<Vec<Certificate>> = LazyLock::new(|| {
    rustls_native_certs::load_native_certs()
        .certs
        .iter()
        .filter_map(|der| Certificate::from_der(der).ok())
        .collect()
});

/// The trusted certificates.
pub struct Trust {
    listed: Vec<Certificate>,
    includes_system: bool,
    /// If there are any, one of them must cover the peer's own certificate.
    revocation_lists: Vec<X509Crl>,
    verify: Verify,
}

impl Trust {
    /// Trusts the certificates in the file `extra_ca` besides the system's; with `accepts_any`,
    /// every certificate.
    pub fn new(extra_ca: Option<&Path>, accepts_any: bool) -> Result<Self> {
        let mut trust = Self::of(
            None,
            Vec::new(),
            if accepts_any { Verify::Nothing } else { Verify::ChainAndHost },
        );
        if let Some(path) = extra_ca.filter(|_| !accepts_any) {
            let store = Store::new(vec![("extra-ca".to_owned(), Source::File(path.to_owned()))]);
            trust.listed = store.trusted(&store.read()?)?;
            if trust.listed.is_empty() {
                bail!(store.why_empty());
            }
        }
        Ok(trust)
    }

    /// Trusts exactly these certificates, or else those of the system.
    pub(super) fn of(
        listed: Option<Vec<Certificate>>,
        revocation_lists: Vec<X509Crl>,
        verify: Verify,
    ) -> Self {
        Self {
            includes_system: listed.is_none(),
            listed: listed.unwrap_or_default(),
            revocation_lists,
            verify,
        }
    }

    pub(super) fn listed(&self) -> &[Certificate] {
        &self.listed
    }

    /// Like `verify_server`, for certificates in DER.
    pub fn verify_chain(&self, host: &str, chain: Vec<Vec<u8>>) -> Result<()> {
        let chain =
            chain.iter().map(|der| Certificate::from_der(der)).collect::<Result<Vec<_>, _>>();
        Ok(self.verify_server(host, &chain.map_err(anyhow::Error::msg)?)?)
    }

    /// Verifies as much of a server's certificates as the settings ask for.
    pub(super) fn verify_server(
        &self,
        host: &str,
        presented: &[Certificate],
    ) -> Result<(), Refusal> {
        if self.verify == Verify::Nothing {
            return Ok(());
        }
        let is_public = self.verify_path(presented, Role::Server)? == Origin::System;
        if self.verify == Verify::ChainAndHost && !host::is_named(host, &presented[0], is_public) {
            return Err(Refusal::of(
                &presented[0],
                format!("the certificate is not valid for name {host:?}"),
            ));
        }
        Ok(())
    }

    /// Verifies the certificates that a peer sent, its own first.
    pub(super) fn verify_path(
        &self,
        presented: &[Certificate],
        role: Role,
    ) -> Result<Origin, Refusal> {
        let own = presented.first().ok_or("the peer sent no certificate")?;
        if presented.len() > PRESENTED_MAX
            || presented.iter().map(|it| it.der().len()).sum::<usize>() > PRESENTED_BYTES_MAX
        {
            return Err(Refusal::of(
                own,
                format!(
                    "the chain has more than {PRESENTED_MAX} certificates or \
                     {PRESENTED_BYTES_MAX} bytes"
                ),
            ));
        }
        own.check_key().map_err(|why| Refusal::of(own, why))?;
        own.check_dates().map_err(|why| Refusal {
            code: sys::X509_V_ERR_CERT_HAS_EXPIRED,
            ..Refusal::of(own, why)
        })?;
        let system = if self.includes_system { SYSTEM.as_slice() } else { &[] };
        if (self.listed.contains(own) || system.contains(own)) && self.revocation_lists.is_empty() {
            return profile::check_signature_algorithm(own, true)
                .map(|()| Origin::Listed)
                .map_err(|why| Refusal::of(own, why));
        }
        let presented = self.up_to_anchor(presented);
        let anchors = self
            .listed
            .iter()
            .map(|it| (it, Origin::Listed))
            .chain(system.iter().map(|it| (it, Origin::System)));
        let mut refusal = Refusal::unknown_issuer(own);
        // OpenSSL does not backtrack, and two authorities may have the same name during a rotation.
        for (anchor, origin) in
            anchors.filter(|(anchor, _)| presented.iter().any(|it| it.names_issuer(anchor)))
        {
            match self
                .validate(presented, anchor, origin)
                .and_then(|path| check_profile(&path, role))
            {
                Ok(()) => return Ok(origin),
                Err(other) if refusal.is_unknown_issuer() => refusal = other,
                Err(_) => {}
            }
        }
        Err(refusal)
    }

    /// Like Java, ignores what follows a trusted certificate in a chain that is in order.
    fn up_to_anchor<'a>(&self, presented: &'a [Certificate]) -> &'a [Certificate] {
        let mut ordered = presented.windows(2).take_while(|pair| pair[0].names_issuer(&pair[1]));
        ordered
            .position(|pair| self.listed.contains(&pair[1]))
            .map_or(presented, |last| &presented[..=last])
    }

    /// RFC 5280, section 6. Returns the path from the peer's certificate to the anchor.
    fn validate(
        &self,
        presented: &[Certificate],
        anchor: &Certificate,
        origin: Origin,
    ) -> Result<Vec<Certificate>, Refusal> {
        let (store, mut untrusted) = (self.store(anchor, origin)?, Stack::new()?);
        leading_to(anchor, &presented[1..])
            .iter()
            .try_for_each(|it| untrusted.push(it.x509().clone()))?;
        X509StoreContext::new()?.init(&store, presented[0].x509(), &untrusted, |context| {
            let is_valid = context.verify_cert()?;
            Ok(match context.chain().filter(|_| is_valid) {
                Some(path) => path.iter().map(|it| Ok(Certificate::new(it)?)).collect(),
                None if origin == Origin::Listed
                    && self.is_issued_under_same_name(context, &presented[0], anchor) =>
                {
                    Ok(vec![presented[0].clone(), anchor.clone()])
                }
                None => Err(Refusal::of_context(context, &presented[0])),
            })
        })?
    }

    /// Without key identifiers, OpenSSL takes a certificate with its issuer's subject for
    /// self-signed, and never tries the issuer's key. Tutorials produce such pairs. This verifies
    /// one if there are no constraints or revocation lists to process.
    fn is_issued_under_same_name(
        &self,
        failed: &X509StoreContextRef,
        own: &Certificate,
        anchor: &Certificate,
    ) -> bool {
        failed.error().as_raw() == sys::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT
            && self.revocation_lists.is_empty()
            && matches!(
                (anchor.fields().name_constraints(), own.fields().policy_constraints()),
                (Ok(None), Ok(None))
            )
            && anchor.x509().issued(own.x509()) == X509VerifyResult::OK
            && anchor.x509().public_key().and_then(|key| own.x509().verify(&key)).unwrap_or(false)
    }

    fn store(&self, anchor: &Certificate, origin: Origin) -> Result<X509Store, ErrorStack> {
        let (mut store, mut parameters) = (X509StoreBuilder::new()?, X509VerifyParam::new()?);
        store.add_cert(anchor.x509().clone())?;
        parameters.set_flags(
            X509VerifyFlags::PARTIAL_CHAIN
                | X509VerifyFlags::TRUSTED_FIRST
                | X509VerifyFlags::POLICY_CHECK,
        )?;
        parameters.set_auth_level(SECURITY_LEVEL);
        parameters.set_depth(INTERMEDIATES_MAX);
        // Versions of OpenSSL differ in whether name constraints apply to the common name.
        // `profile.rs` applies them as Java does.
        parameters.set_hostflags(X509CheckFlags::NEVER_CHECK_SUBJECT);
        ffi::accept_any_policy(&mut parameters)?;
        match origin {
            Origin::Listed => ffi::exempt_anchor(&mut store),
            // Public authorities restrict their intermediates by extended key usage.
            Origin::System => parameters.set_purpose(X509PurposeId::SSL_SERVER)?,
        }
        for list in &self.revocation_lists {
            ffi::add_revocation_list(&mut store, list)?;
            parameters.set_flags(X509VerifyFlags::CRL_CHECK)?;
        }
        store.set_param(&parameters)?;
        Ok(store.build())
    }
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.listed.iter().map(Certificate::subject)).finish()
    }
}

/// The intermediates whose names lead to the anchor. OpenSSL would follow a cross-signed one to
/// another authority, and give up there.
fn leading_to<'a>(
    anchor: &'a Certificate,
    intermediates: &'a [Certificate],
) -> Vec<&'a Certificate> {
    let mut found = vec![anchor];
    while let Some(next) = intermediates
        .iter()
        .find(|it| !found.contains(it) && found.iter().any(|issuer| it.names_issuer(issuer)))
    {
        found.push(next);
    }
    found.split_off(1)
}

fn check_profile(path: &[Certificate], role: Role) -> Result<(), Refusal> {
    let (anchor, issued) = path.split_last().ok_or("the certification path is empty")?;
    profile::check_anchor(anchor)
        .and_then(|()| anchor.check_key())
        .map_err(|why| Refusal::of(anchor, why))?;
    for (index, certificate) in issued.iter().enumerate() {
        let issuers = &issued[index + 1..];
        let results = [
            certificate.check_key(),
            profile::check_signature_algorithm(certificate, false),
            profile::check_extensions(certificate),
            profile::check_common_name(certificate, issuers, role),
            profile::check_exclusions(certificate, issuers),
        ];
        results
            .into_iter()
            .collect::<Result<(), _>>()
            .map_err(|why| Refusal::of(certificate, why))?;
    }
    profile::check_usage(&path[0], role).map_err(|why| Refusal::of(&path[0], why))
}

/// Where a trust anchor comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Listed,
    System,
}

/// Why a peer's certificates are not accepted.
#[derive(Clone, Debug)]
pub(super) struct Refusal {
    /// An `X509_V_ERR_*` code.
    code: c_int,
    message: String,
}

impl Refusal {
    fn of(certificate: &Certificate, why: impl fmt::Display) -> Self {
        format!("{why:#} (certificate {:?})", format!("{:.128}", certificate.subject()))
            .as_str()
            .into()
    }

    fn unknown_issuer(certificate: &Certificate) -> Self {
        Self { code: UNKNOWN_ISSUER, ..Self::of(certificate, "the issuer is not trusted") }
    }

    fn of_context(context: &X509StoreContextRef, own: &Certificate) -> Self {
        // `openssl-sys` has no names for these.
        const CA_KEY_TOO_SMALL: c_int = 67;
        const CA_MD_TOO_WEAK: c_int = 68;
        let current = context.current_cert().and_then(|it| Certificate::new(it).ok());
        let certificate = current.as_ref().unwrap_or(own);
        let why = match context.error().as_raw() {
            UNKNOWN_ISSUER
            | sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
            | sys::X509_V_ERR_CERT_SIGNATURE_FAILURE
            | sys::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT
            | sys::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN => {
                return Self::unknown_issuer(certificate);
            }
            sys::X509_V_ERR_INVALID_CA => {
                "the issuer is not a certificate authority: it needs CA:TRUE, and keyCertSign in \
                 any keyUsage"
            }
            CA_KEY_TOO_SMALL => "the key of an issuer is too weak; RSA needs at least 2048 bits",
            CA_MD_TOO_WEAK => {
                "the signature uses a weak hash, such as SHA-1 or MD5; sign with SHA-256"
            }
            _ => context.error().error_string(),
        };
        Self::of(certificate, why)
    }

    pub(super) fn code(&self) -> c_int {
        self.code
    }

    pub(super) fn is_unknown_issuer(&self) -> bool {
        self.code == UNKNOWN_ISSUER
    }
}

impl From<&str> for Refusal {
    fn from(message: &str) -> Self {
        Self { code: sys::X509_V_ERR_CERT_REJECTED, message: message.to_owned() }
    }
}

impl From<ErrorStack> for Refusal {
    fn from(error: ErrorStack) -> Self {
        format!("cannot verify the certificate: {error}").as_str().into()
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Refusal {}
