//! What Java requires of certificates beyond OpenSSL's path validation. These checks can only
//! refuse (ADR 0016).

use super::certificate::Certificate;
use super::host;
use anyhow::{Result, anyhow, bail};
use openssl::nid::Nid;
use openssl::pkey::Id;
use std::net::IpAddr;
use x509_parser::extensions::{GeneralName, GeneralSubtree, ParsedExtension};
use x509_parser::signature_algorithm::SignatureAlgorithm;
use x509_parser::x509::X509Version;

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Client,
    Server,
}

impl Role {
    pub(super) fn name(self) -> &'static str {
        self.pick("client", "server")
    }

    fn pick<T>(self, client: T, server: T) -> T {
        if self == Self::Client { client } else { server }
    }
}

/// OpenSSL would also take `keyCertSign` or a Netscape type alone as the mark of an authority.
/// Version 1 has no way to mark one.
pub(super) fn check_anchor(anchor: &Certificate) -> Result<()> {
    let fields = anchor.fields();
    if fields.version() == X509Version::V3 && !fields.is_ca() {
        bail!(
            "the issuer is in the trust store, but is not a certificate authority \
             (basicConstraints lacks CA:TRUE)"
        );
    }
    Ok(())
}

/// Java takes only the algorithms that TLS has names for. The signature of a certificate that is
/// itself trusted protects nothing.
pub(super) fn check_signature_algorithm(certificate: &Certificate, is_trusted: bool) -> Result<()> {
    let algorithm = certificate.x509().signature_algorithm().object();
    match algorithm.nid().signature_algorithms().map(|parts| parts.digest) {
        Some(Nid::SHA256 | Nid::SHA384 | Nid::SHA512) => Ok(()),
        Some(Nid::SHA1) if is_trusted => Ok(()),
        _ if [Id::ED25519, Id::ED448].contains(&Id::from_raw(algorithm.nid().as_raw())) => Ok(()),
        _ if is_pss_with_supported_hash(certificate) => Ok(()),
        _ => Err(anyhow!(
            "the signature algorithm {algorithm} is not supported; sign with SHA-256, SHA-384 or \
             SHA-512"
        )),
    }
}

/// RSA-PSS names its hash in the parameters. It must be SHA-256, SHA-384 or SHA-512.
fn is_pss_with_supported_hash(certificate: &Certificate) -> bool {
    const HASHES: [&str; 3] =
        ["2.16.840.1.101.3.4.2.1", "2.16.840.1.101.3.4.2.2", "2.16.840.1.101.3.4.2.3"];
    let fields = certificate.fields();
    let Ok(SignatureAlgorithm::RSASSA_PSS(parameters)) =
        SignatureAlgorithm::try_from(&fields.signature_algorithm)
    else {
        return false;
    };
    parameters
        .hash_algorithm()
        .is_some_and(|hash| HASHES.contains(&hash.algorithm.to_id_string().as_str()))
}

/// For the peer's own certificate. OpenSSL's purposes differ: they do not require
/// `digitalSignature`, and they apply to authorities too.
pub(super) fn check_usage(own: &Certificate, role: Role) -> Result<()> {
    for extension in own.fields().extensions() {
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "other extensions do not limit the usage"
        )]
        let missing = match extension.parsed_extension() {
            ParsedExtension::KeyUsage(usage) if !usage.digital_signature() => {
                "keyUsage lacks digitalSignature"
            }
            ParsedExtension::ExtendedKeyUsage(usage)
                if !usage.any && !role.pick(usage.client_auth, usage.server_auth) =>
            {
                role.pick("extendedKeyUsage lacks clientAuth", "extendedKeyUsage lacks serverAuth")
            }
            ParsedExtension::NSCertType(kind)
                if !role.pick(kind.ssl_client(), kind.ssl_server()) =>
            {
                "nsCertType does not allow it"
            }
            _ => continue,
        };
        bail!("the certificate is not for a TLS {}: {missing}", role.name());
    }
    Ok(())
}

/// The extensions that may be critical: both usages, alternative names, basic and name constraints,
/// and the four about policies.
const PROCESSED: [&str; 9] = [
    "2.5.29.15",
    "2.5.29.37",
    "2.5.29.17",
    "2.5.29.19",
    "2.5.29.30",
    "2.5.29.32",
    "2.5.29.33",
    "2.5.29.36",
    "2.5.29.54",
];
/// The extensions from which this module reads limits: both usages, name constraints and the
/// Netscape type.
const LIMITS: [&str; 4] = ["2.5.29.15", "2.5.29.37", "2.5.29.30", "2.16.840.1.113730.1.1"];

/// For each certificate of a path except the anchor.
pub(super) fn check_extensions(certificate: &Certificate) -> Result<()> {
    let fields = certificate.fields();
    if fields.version() != X509Version::V3 && !fields.extensions().is_empty() {
        bail!("the certificate has extensions, but is not of version 3");
    }
    let has_critical_names =
        matches!(fields.subject_alternative_name(), Ok(Some(names)) if names.critical);
    if has_critical_names && host::Names::of(certificate).is_malformed() {
        bail!("the critical subjectAltName has an invalid URI");
    }
    if !has_critical_names && fields.subject().iter().next().is_none() {
        bail!("the certificate has neither a subject nor a critical subjectAltName");
    }
    for extension in fields.extensions() {
        let (oid, parsed) = (extension.oid.to_id_string(), extension.parsed_extension());
        if parsed.error().is_some() && (extension.critical || LIMITS.contains(&oid.as_str())) {
            bail!("the extension {oid:.64} is malformed");
        }
        if extension.critical && !PROCESSED.contains(&oid.as_str()) {
            bail!("the critical extension {oid:.64} is not supported");
        }
        if let (true, ParsedExtension::CertificatePolicies(policies)) = (extension.critical, parsed)
            && policies.iter().any(|policy| policy.policy_qualifiers.is_some())
        {
            bail!("a critical certificate policy has qualifiers");
        }
    }
    Ok(())
}

/// Java compares names after Unicode normalization. OpenSSL does not, so another spelling would
/// evade an exclusion.
pub(super) fn check_exclusions(certificate: &Certificate, issuers: &[Certificate]) -> Result<()> {
    let excludes_subjects = |issuer: &Certificate| {
        let fields = issuer.fields();
        let excluded = fields
            .name_constraints()
            .ok()
            .flatten()
            .and_then(|it| it.value.excluded_subtrees.as_ref());
        excluded
            .into_iter()
            .flatten()
            .any(|subtree| matches!(subtree.base, GeneralName::DirectoryName(_)))
    };
    if issuers.iter().any(excludes_subjects) && !certificate.subject().is_ascii() {
        bail!(
            "an issuer excludes some subjects, and this one cannot be compared with them because \
             it is not ASCII"
        );
    }
    Ok(())
}

/// A common name that could be a host counts as an alternative name if there is none of its type.
/// It is usually the user's name too.
pub(super) fn check_common_name(
    certificate: &Certificate,
    issuers: &[Certificate],
    role: Role,
) -> Result<()> {
    let Some(name) = certificate.common_name() else { return Ok(()) };
    let (ip, alternatives) =
        (name.parse::<IpAddr>().ok().map(host::octets), host::Names::of(certificate));
    let is_label = |label: &str| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || role.pick("-", "-_*").contains(c);
        !label.is_empty() && !label.starts_with('-') && label.chars().all(is_allowed)
    };
    let counts = if ip.is_some() {
        !alternatives.has_address()
    } else {
        !alternatives.has_dns_name() && name.split('.').all(is_label)
    };
    // One result for each subtree of the name's type.
    let contain = |subtrees: &Option<Vec<GeneralSubtree<'_>>>| -> Vec<bool> {
        let contains = |subtree: &GeneralSubtree<'_>| match (&subtree.base, &ip) {
            (GeneralName::DNSName(domain), None) => Some(is_in_domain(&name, domain)),
            (GeneralName::IPAddress(network), Some(ip)) => Some(is_in_network(ip, network)),
            _ => None,
        };
        subtrees.iter().flatten().filter_map(contains).collect()
    };
    for issuer in issuers.iter().filter(|_| counts).map(Certificate::fields) {
        let Ok(Some(constraints)) = issuer.name_constraints() else { continue };
        let (permitted, excluded) = (
            contain(&constraints.value.permitted_subtrees),
            contain(&constraints.value.excluded_subtrees),
        );
        if excluded.contains(&true) || !(permitted.is_empty() || permitted.contains(&true)) {
            bail!("the common name violates the name constraints of an issuer");
        }
    }
    Ok(())
}

fn is_in_domain(name: &str, domain: &str) -> bool {
    let is_boundary = |rest: &str| {
        rest.is_empty() || rest.ends_with('.') || domain.is_empty() || domain.starts_with('.')
    };
    name.to_ascii_lowercase().strip_suffix(&domain.to_ascii_lowercase()).is_some_and(is_boundary)
}

/// A network is an address followed by its mask.
fn is_in_network(ip: &[u8], network: &[u8]) -> bool {
    let (address, mask) = network.split_at(network.len() / 2);
    address.len() == ip.len()
        && ip.iter().zip(mask).map(|(byte, mask)| byte & mask).eq(address.iter().copied())
}
