//! The `ssl.*` settings of a listener or a client, validated. No file is read here.

use super::principal::Rules;
use super::store::{Source, Store};
use crate::config::protocol::{Protocol, Usage};
use crate::config::scope::Scope;
use rustls::crypto::CryptoProvider;
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientAuth {
    None,
    Requested,
    Required,
}

/// What a client checks of a server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verify {
    Nothing,
    Chain,
    ChainAndHost,
}

#[derive(Debug)]
pub(crate) struct Settings {
    pub(super) key_store: Option<Store>,
    /// Without one, the system's authorities are trusted.
    pub(super) trust_store: Option<Store>,
    pub(super) verify: Verify,
    pub(super) client_auth: ClientAuth,
    /// `None` where a certificate names no principal.
    pub(super) rules: Option<Rules>,
    /// `None` for a client.
    pub(super) usage: Option<Usage>,
    pub(super) versions: Vec<&'static SupportedProtocolVersion>,
    pub(super) provider: Arc<CryptoProvider>,
}

impl Settings {
    /// The defaults, with these stores.
    pub(crate) fn new(key_store: Option<Store>, trust_store: Option<Store>, verify: Verify) -> Self {
        let (versions, provider) = (vec![&TLS13, &TLS12], Arc::new(super::provider()));
        Self { key_store, trust_store, verify, client_auth: ClientAuth::None, rules: None, usage: None, versions, provider }
    }

    /// Reads the keys of Kafka's Java client, or librdkafka's where those are absent.
    pub(super) fn of_client(scope: &Scope<'_>) -> Result<Self, String> {
        scope.refuse_classes(&["ssl.engine.factory.class", "security.providers"])?;
        for key in ["ssl.keystore.type", "ssl.truststore.type"] {
            if !["JKS", "PKCS12", "PEM"].contains(&scope.text(key).to_ascii_uppercase().as_str()) {
                return Err(scope.error(key, "expected JKS, PKCS12 or PEM"));
            }
        }
        let verify = match scope.raw("ssl.endpoint.identification.algorithm").unwrap_or("https").to_ascii_lowercase().as_str() {
            "https" => Verify::ChainAndHost,
            "" | "none" => Verify::Chain,
            _ => return Err(scope.error("ssl.endpoint.identification.algorithm", "expected `https`, or nothing to accept any host name")),
        };
        let (versions, mut provider) = (versions(scope)?, super::provider());
        choose_suites(scope, &versions, &mut provider.cipher_suites)?;
        Ok(Self { versions, provider: Arc::new(provider), ..Self::new(key_store(scope), trust_store(scope), verify) })
    }

    pub(super) fn of_listener(scope: &Scope<'_>, protocol: Protocol, usage: Usage) -> Result<Self, String> {
        const CLIENT_AUTH: &str = "ssl.client.auth";
        let settings = Self::of_client(scope)?;
        if settings.key_store.is_none() {
            return Err(format!(
                "a TLS listener needs a certificate; set `ssl.keystore.location` or `{}`",
                scope.name("ssl.keystore.location")
            ));
        }
        let client_auth = match scope.text(CLIENT_AUTH).to_ascii_lowercase().as_str() {
            // KIP-684
            _ if protocol != Protocol::Ssl && scope.name(CLIENT_AUTH) == CLIENT_AUTH => ClientAuth::None,
            "none" => ClientAuth::None,
            "requested" => ClientAuth::Requested,
            "required" => ClientAuth::Required,
            _ => return Err(scope.error(CLIENT_AUTH, "expected required, requested or none")),
        };
        if client_auth != ClientAuth::None && settings.trust_store.is_none() {
            return Err(scope.error(CLIENT_AUTH, "set `ssl.truststore.location` too, or any public certificate would be accepted"));
        }
        let rules =
            Rules::parse(scope.text("ssl.principal.mapping.rules")).map_err(|why| scope.error("ssl.principal.mapping.rules", why))?;
        Ok(Self { client_auth, rules: (protocol == Protocol::Ssl).then_some(rules), usage: Some(usage), ..settings })
    }
}

/// The sources of the first group of keys that has a value.
fn sources(scope: &Scope<'_>, groups: &[&[&str]]) -> Option<Vec<(String, Source)>> {
    let source = |key: &&str| {
        let source = if key.ends_with(".location") { Source::File(scope.get(key)?.into()) } else { Source::Text(scope.secret(key)?) };
        Some((scope.name(key), source))
    };
    groups.iter().map(|keys| keys.iter().filter_map(source).collect::<Vec<_>>()).find(|sources| !sources.is_empty())
}

fn key_store(scope: &Scope<'_>) -> Option<Store> {
    let groups: [&[&str]; 3] = [
        &["ssl.keystore.location"],
        &["ssl.keystore.key", "ssl.keystore.certificate.chain"],
        &["ssl.key.location", "ssl.certificate.location"],
    ];
    Some(Store::new(sources(scope, &groups)?).with_passwords(scope.secret("ssl.keystore.password"), scope.secret("ssl.key.password")))
}

fn trust_store(scope: &Scope<'_>) -> Option<Store> {
    let groups: [&[&str]; 3] = [&["ssl.truststore.location"], &["ssl.truststore.certificates"], &["ssl.ca.location"]];
    Some(Store::new(sources(scope, &groups)?).with_passwords(scope.secret("ssl.truststore.password"), None))
}

fn versions(scope: &Scope<'_>) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let enabled = scope.list("ssl.enabled.protocols");
    let versions: Vec<_> = [("TLSv1.3", &TLS13), ("TLSv1.2", &TLS12)].iter().filter(|it| enabled.contains(&it.0)).map(|it| it.1).collect();
    if versions.is_empty() { Err(scope.error("ssl.enabled.protocols", "expected TLSv1.2, TLSv1.3 or both")) } else { Ok(versions) }
}

/// Keeps the suites that are listed, if any are. Others in the list, such as those without forward secrecy, are never used.
fn choose_suites(scope: &Scope<'_>, versions: &[&SupportedProtocolVersion], suites: &mut Vec<SupportedCipherSuite>) -> Result<(), String> {
    let name = |suite: &SupportedCipherSuite| suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_");
    suites.retain(|suite| versions.contains(&suite.version()));
    let (listed, supported) = (scope.list("ssl.cipher.suites"), suites.iter().map(name).collect::<Vec<_>>());
    suites.retain(|suite| listed.is_empty() || listed.contains(&name(suite).as_str()));
    if suites.is_empty() { Err(scope.error("ssl.cipher.suites", format!("expected one of {}", supported.join(", ")))) } else { Ok(()) }
}
