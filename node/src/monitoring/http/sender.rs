//! What an HTTP request says about its sender.

use axum::http::HeaderMap;
use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::uri::Authority;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use klamm_metadata::security::Secret;
use std::net::IpAddr;

/// The ends of host names that cannot be registered in the public DNS.
const PRIVATE_DOMAINS: [&str; 4] = [".localhost", ".local", ".internal", ".svc"];

/// The sender of a request, before its login is verified.
#[derive(Debug)]
pub struct Sender {
    pub(crate) ip: IpAddr,
    pub(crate) login: Option<Login>,
    /// It may be a web page of another site, in a browser that can reach this port.
    pub(crate) is_foreign: bool,
}

#[derive(Debug)]
pub(crate) enum Login {
    /// RFC 7617
    Password {
        user: String,
        password: Secret,
    },
    /// RFC 6750
    Token(Secret),
    Malformed,
}

impl Sender {
    /// `own_hosts` are the names of this node.
    pub(super) fn of(headers: &HeaderMap, ip: IpAddr, own_hosts: &[String]) -> Self {
        let login = headers
            .get(AUTHORIZATION)
            .map(|header| header.to_str().ok().and_then(Login::parse).unwrap_or(Login::Malformed));
        Self { ip, login, is_foreign: is_foreign(headers, own_hosts) }
    }
}

impl Login {
    fn parse(header: &str) -> Option<Self> {
        let (scheme, value) = header.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Self::Token(Secret::new(value.trim())));
        }
        let decoded =
            STANDARD.decode(value.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        let (user, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
        Some(Self::Password { user: user.to_owned(), password: Secret::new(password) })
    }
}

/// A page that has rebound its DNS name to this node's address sends that name as `Host`. Any other
/// page sends its `Origin`.
fn is_foreign(headers: &HeaderMap, own_hosts: &[String]) -> bool {
    let (host, origin) = (headers.get(HOST), headers.get(ORIGIN));
    let origin_host = origin.map(|origin| {
        origin
            .to_str()
            .ok()
            .and_then(|origin| origin.split_once("://"))
            .map_or("", |(_, host)| host)
    });
    if origin_host.is_some_and(|origin| host.is_none_or(|host| host != origin)) {
        return true;
    }
    host.is_some_and(|host| {
        !Authority::try_from(host.as_bytes())
            .is_ok_and(|authority| is_own(authority.host(), own_hosts))
    })
}

fn is_own(host: &str, own_hosts: &[String]) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    !host.contains('.')
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || PRIVATE_DOMAINS.iter().any(|domain| host.ends_with(domain))
        || own_hosts.iter().any(|own| own.eq_ignore_ascii_case(&host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_that_a_stranger_could_own_is_foreign() {
        let check = |host: &str, origin: Option<&str>| {
            let headers = [(HOST, Some(host)), (ORIGIN, origin)]
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?.parse().ok()?)));
            is_foreign(&headers.collect(), &["a.example.org".to_owned()])
        };
        for host in [
            "127.0.0.1:9644",
            "[::1]:9644",
            "klamm-1:9644",
            "A.example.org.",
            "klamm-0.klamm.default.svc.cluster.local",
        ] {
            assert!(!check(host, None) && !check(host, Some(&format!("http://{host}"))), "{host}");
            assert!(
                check(host, Some("https://page.example")) && check(host, Some("null")),
                "{host}"
            );
        }
        for host in
            ["page.example:9644", "127.0.0.1.page.example", "a.example.org.page.example", "a b"]
        {
            assert!(check(host, None), "{host}");
        }
    }
}
