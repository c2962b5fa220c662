//! Matches a host with the names in a certificate as Java does (RFC 2818). OpenSSL's matching would
//! refuse `*.kafka`.

use super::certificate::Certificate;
use std::net::IpAddr;

/// The alternative names that identify hosts.
pub(super) struct Names {
    dns: Vec<String>,
    addresses: Vec<Vec<u8>>,
    is_malformed: bool,
}

impl Names {
    /// Java ignores all of them if one is a URI that it cannot parse.
    pub(super) fn of(certificate: &Certificate) -> Self {
        let mut names: Vec<_> =
            certificate.x509().subject_alt_names().into_iter().flatten().collect();
        let is_malformed = names
            .iter()
            .filter_map(|name| name.uri())
            .any(|uri| !uri.contains(':') || uri.contains(' '));
        names.retain(|_| !is_malformed);
        Self {
            is_malformed,
            dns: names.iter().filter_map(|name| name.dnsname().map(str::to_owned)).collect(),
            addresses: names
                .iter()
                .filter_map(|name| name.ipaddress().map(<[u8]>::to_vec))
                .collect(),
        }
    }

    pub(super) fn is_malformed(&self) -> bool {
        self.is_malformed
    }

    pub(super) fn has_dns_name(&self) -> bool {
        !self.dns.is_empty()
    }

    pub(super) fn has_address(&self) -> bool {
        !self.addresses.is_empty()
    }
}

/// A public authority does not verify common names, and issues only wildcards of the form
/// `*.example.org`.
pub(super) fn is_named(host: &str, certificate: &Certificate, is_public: bool) -> bool {
    let Names { mut dns, addresses, .. } = Names::of(certificate);
    if let Ok(ip) = host.parse() {
        return addresses.contains(&octets(ip));
    }
    if dns.is_empty() && !is_public {
        dns.extend(certificate.common_name());
    }
    let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
    dns.iter().any(|pattern| matches(&host, &pattern.to_ascii_lowercase(), is_public))
}

fn matches(host: &str, pattern: &str, is_public: bool) -> bool {
    let (Some((label, domain)), Some((first, rest))) =
        (host.split_once('.'), pattern.split_once('.'))
    else {
        return host == pattern;
    };
    let Some((prefix, suffix)) = first.split_once('*') else { return host == pattern };
    let is_allowed = !is_public || (first == "*" && rest.contains('.'));
    is_allowed
        && domain == rest
        && label.strip_prefix(prefix).is_some_and(|label| label.ends_with(suffix))
}

pub(super) fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_label_and_public_authorities_have_fewer() {
        for (host, pattern, private, public) in [
            ("a.example.org", "*.example.org", true, true),
            ("kafka-0.kafka", "*.kafka", true, false),
            ("kafka-0.example.org", "kafka-*.example.org", true, false),
            ("a.b.example.org", "*.example.org", false, false),
            ("example.org", "*.example.org", false, false),
            ("a.example.org", "a*a.example.org", false, false),
            ("kafka", "*", false, false),
        ] {
            assert_eq!(
                [false, true].map(|is_public| matches(host, pattern, is_public)),
                [private, public],
                "{host} and {pattern}"
            );
        }
    }
}
