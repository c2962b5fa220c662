//! The `ssl.*` settings of a listener or a client, validated. No file is read here.

use super::principal::Rules;
use super::profile::Role;
use super::store::{Source, Store};
use crate::config::protocol::{Protocol, Usage};
use crate::config::scope::Scope;
use anyhow::{Result, anyhow, bail};
use klamm_metadata::security::Secret;
use tracing::warn;

pub(super) const ALLOW_SUBJECT_CHANGES: &str = "ssl.allow.dn.changes";
pub(super) const ALLOW_NAME_CHANGES: &str = "ssl.allow.san.changes";

const TLS13_SUITES: [&str; 3] =
    ["TLS_AES_256_GCM_SHA384", "TLS_AES_128_GCM_SHA256", "TLS_CHACHA20_POLY1305_SHA256"];
/// Those with forward secrecy and authenticated encryption.
const TLS12_SUITES: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientAuth {
    None,
    Requested,
    Required,
}

/// What a client checks of a server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verify {
    /// Any certificate is accepted.
    Nothing,
    /// It must chain to a trusted authority.
    Chain,
    /// It must also name the host.
    ChainAndHost,
}

/// The enabled cipher suites by their standard names. A version without any is disabled.
#[derive(Debug)]
pub(super) struct Suites {
    pub(super) tls13: Vec<&'static str>,
    pub(super) tls12: Vec<&'static str>,
}

/// The `ssl.*` properties of a client or listener.
#[derive(Debug)]
pub struct Settings {
    pub(super) key_store: Option<Store>,
    /// Without one, the system's authorities are trusted.
    pub(super) trust_store: Option<Store>,
    pub(super) revocation_lists: Option<Store>,
    pub(super) verify: Verify,
    pub(super) client_auth: ClientAuth,
    /// `None` where a certificate names no principal.
    pub(super) rules: Option<Rules>,
    /// `None` for a client.
    pub(super) listener: Option<(Protocol, Usage)>,
    pub(super) suites: Suites,
    /// The roles in which the certificate is known to be presented.
    pub(super) roles: &'static [Role],
    pub(super) allows_subject_changes: bool,
    pub(super) allows_name_changes: bool,
}

impl Settings {
    /// The defaults, with these stores.
    pub fn new(key_store: Option<Store>, trust_store: Option<Store>, verify: Verify) -> Self {
        Self {
            key_store,
            trust_store,
            revocation_lists: None,
            verify,
            client_auth: ClientAuth::None,
            rules: None,
            listener: None,
            suites: Suites { tls13: TLS13_SUITES.to_vec(), tls12: TLS12_SUITES.to_vec() },
            roles: &[],
            allows_subject_changes: true,
            allows_name_changes: true,
        }
    }

    /// For a node's own connections. Reads the store keys of Kafka, or librdkafka's where those are
    /// absent.
    pub(super) fn of_client(scope: &Scope<'_>) -> Result<Self> {
        scope.refuse_classes(&["ssl.engine.factory.class", "security.providers"])?;
        for key in ["ssl.keystore.type", "ssl.truststore.type"] {
            if !["JKS", "JCEKS", "PKCS12", "PEM"]
                .contains(&scope.text(key).to_ascii_uppercase().as_str())
            {
                return Err(scope.error(key, "expected JKS, JCEKS, PKCS12 or PEM"));
            }
        }
        let verify = match scope
            .raw("ssl.endpoint.identification.algorithm")
            .unwrap_or("https")
            .to_ascii_lowercase()
            .as_str()
        {
            "https" => Verify::ChainAndHost,
            "" | "none" => Verify::Chain,
            _ => {
                return Err(scope.error(
                    "ssl.endpoint.identification.algorithm",
                    "expected `https`, or nothing to accept any host name",
                ));
            }
        };
        Ok(Self {
            suites: suites(scope)?,
            roles: &[Role::Client],
            allows_subject_changes: flag(scope, ALLOW_SUBJECT_CHANGES)?.unwrap_or(false),
            allows_name_changes: flag(scope, ALLOW_NAME_CHANGES)?.unwrap_or(false),
            ..Self::new(key_store(scope)?, trust_store(scope)?, verify)
        })
    }

    /// For commands and applications. Only they can turn off verification.
    pub(super) fn of_client_file(scope: &Scope<'_>) -> Result<Self> {
        const VERIFICATION: &str = "enable.ssl.certificate.verification";
        let revocation_lists = store(scope, &["ssl.crl.location"]);
        let mut settings = Self {
            revocation_lists,
            allows_subject_changes: true,
            allows_name_changes: true,
            ..Self::of_client(scope)?
        };
        if flag(scope, VERIFICATION)? == Some(false) {
            warn!(
                "`{VERIFICATION}` is false, so anyone on the network path can impersonate the \
                 server"
            );
            settings.verify = Verify::Nothing;
        }
        Ok(settings)
    }

    pub(super) fn of_listener(scope: &Scope<'_>, protocol: Protocol, usage: Usage) -> Result<Self> {
        const CLIENT_AUTH: &str = "ssl.client.auth";
        const RULES: &str = "ssl.principal.mapping.rules";
        let settings = Self {
            revocation_lists: store(scope, &["ssl.crl.location"]),
            ..Self::of_client(scope)?
        };
        if settings.key_store.is_none() {
            bail!(
                "a TLS listener needs a certificate; set `ssl.keystore.location` or `{}`",
                scope.name("ssl.keystore.location")
            );
        }
        let client_auth =
            match scope.raw(CLIENT_AUTH).unwrap_or("none").to_ascii_lowercase().as_str() {
                // KIP-684
                _ if protocol != Protocol::Ssl && scope.name(CLIENT_AUTH) == CLIENT_AUTH => {
                    ClientAuth::None
                }
                "none" => ClientAuth::None,
                "requested" => ClientAuth::Requested,
                "required" => ClientAuth::Required,
                _ => return Err(scope.error(CLIENT_AUTH, "expected required, requested or none")),
            };
        if client_auth != ClientAuth::None && settings.trust_store.is_none() {
            return Err(scope.error(
                CLIENT_AUTH,
                "set `ssl.truststore.location` too, or any public certificate would be accepted",
            ));
        }
        // An empty value is a list without rules, which admits no certificate.
        let rules = Rules::parse(scope.raw(RULES).unwrap_or("DEFAULT"))
            .map_err(|why| scope.error(RULES, why))?;
        let is_mutual = usage.is_between_nodes && client_auth != ClientAuth::None;
        let roles: &[Role] =
            if is_mutual { &[Role::Server, Role::Client] } else { &[Role::Server] };
        Ok(Self {
            client_auth,
            rules: (protocol == Protocol::Ssl).then_some(rules),
            listener: Some((protocol, usage)),
            roles,
            ..settings
        })
    }

    /// The settings of the same listener or node client from other properties.
    pub(super) fn reread(&self, scope: &Scope<'_>) -> Result<Self> {
        match &self.listener {
            Some((protocol, usage)) => Self::of_listener(scope, *protocol, usage.clone()),
            None => Self::of_client(scope),
        }
    }

    pub(super) fn usage(&self) -> Option<&Usage> {
        self.listener.as_ref().map(|(_, usage)| usage)
    }

    pub(super) fn listener_name(&self) -> Option<&str> {
        self.usage().map(|usage| usage.name.as_str())
    }

    pub(super) fn is_between_nodes(&self) -> bool {
        self.usage().is_some_and(|usage| usage.is_between_nodes)
    }

    /// Whether no connection can work with an empty trust store.
    pub(super) fn needs_trust(&self) -> bool {
        self.client_auth == ClientAuth::Required
            || self.is_between_nodes()
            || (self.listener.is_none() && self.verify != Verify::Nothing)
    }
}

/// Also takes librdkafka's spellings.
fn flag(scope: &Scope<'_>, key: &str) -> Result<Option<bool>> {
    match scope.get(key).map(str::to_ascii_lowercase).as_deref() {
        None => Ok(None),
        Some("true" | "t" | "1") => Ok(Some(true)),
        Some("false" | "f" | "0") => Ok(Some(false)),
        Some(_) => Err(scope.error(key, "expected true or false")),
    }
}

/// The store that consists of those keys that have a value.
fn store(scope: &Scope<'_>, keys: &[&str]) -> Option<Store> {
    let source = |&key: &&str| {
        let source = match scope.get(key)? {
            // librdkafka's word for the system's authorities.
            "probe" if key == "ssl.ca.location" => return None,
            _ if !key.ends_with(".location") => Source::Text(scope.secret(key)?),
            path if scope.is_hidden(key) => Source::HiddenFile(path.into()),
            path => Source::File(path.into()),
        };
        Some((scope.name(key), source))
    };
    let sources: Vec<_> = keys.iter().filter_map(source).collect();
    (!sources.is_empty()).then(|| Store::new(sources))
}

/// Like Kafka, refuses both at once: either choice would ignore a setting.
fn file_or_text(scope: &Scope<'_>, file: &str, text: &[&str]) -> Result<Option<Store>> {
    match (store(scope, &[file]), store(scope, text)) {
        (Some(file), Some(text)) => Err(anyhow!(
            "{} cannot be combined with {}; remove one, or make it empty",
            file.name(),
            text.name()
        )),
        (file, text) => Ok(file.or(text)),
    }
}

fn key_store(scope: &Scope<'_>) -> Result<Option<Store>> {
    let kafka = file_or_text(
        scope,
        "ssl.keystore.location",
        &["ssl.keystore.key", "ssl.keystore.certificate.chain"],
    )?;
    let store = kafka.or_else(|| {
        store(
            scope,
            &["ssl.key.location", "ssl.key.pem", "ssl.certificate.location", "ssl.certificate.pem"],
        )
    });
    Ok(store.map(|store| {
        store
            .with_passwords(scope.secret("ssl.keystore.password"), scope.secret("ssl.key.password"))
    }))
}

fn trust_store(scope: &Scope<'_>) -> Result<Option<Store>> {
    let kafka = file_or_text(scope, "ssl.truststore.location", &["ssl.truststore.certificates"])?;
    let store = kafka.or_else(|| store(scope, &["ssl.ca.location", "ssl.ca.pem"]));
    Ok(store.map(|store| {
        store.with_passwords(scope.raw("ssl.truststore.password").map(Secret::new), None)
    }))
}

/// Keeps the suites that are listed, if any are. Others in the list, such as those without forward
/// secrecy, are never used.
fn suites(scope: &Scope<'_>) -> Result<Suites> {
    let (versions, listed) = (scope.list("ssl.enabled.protocols"), scope.list("ssl.cipher.suites"));
    let of_version = |version, suites: &[&'static str]| {
        if versions.contains(&version) { suites.to_vec() } else { Vec::new() }
    };
    let mut suites = [of_version("TLSv1.3", &TLS13_SUITES), of_version("TLSv1.2", &TLS12_SUITES)];
    let supported = suites.concat();
    if supported.is_empty() {
        return Err(scope.error("ssl.enabled.protocols", "expected TLSv1.2, TLSv1.3 or both"));
    }
    suites
        .iter_mut()
        .for_each(|suites| suites.retain(|suite| listed.is_empty() || listed.contains(suite)));
    if suites.iter().all(Vec::is_empty) {
        return Err(
            scope.error("ssl.cipher.suites", format!("expected one of {}", supported.join(", ")))
        );
    }
    let [tls13, tls12] = suites;
    Ok(Suites { tls13, tls12 })
}
