//! The security protocol of each listener: `listener.security.protocol.map`.

use super::given::Given;
use std::collections::BTreeMap;

pub(super) const MAP: &str = "listener.security.protocol.map";

/// A security protocol, with Kafka's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// No encryption and no login.
    Plaintext = 0,
    /// TLS without SASL.
    Ssl = 1,
    /// SASL without encryption.
    SaslPlaintext = 2,
    /// SASL over TLS.
    SaslSsl = 3,
}

impl Protocol {
    pub(crate) const NAMES: &str = "PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL";

    pub(crate) fn named(name: &str) -> Option<Self> {
        match name.to_ascii_uppercase().as_str() {
            "PLAINTEXT" => Some(Self::Plaintext),
            "SSL" => Some(Self::Ssl),
            "SASL_PLAINTEXT" => Some(Self::SaslPlaintext),
            "SASL_SSL" => Some(Self::SaslSsl),
            _ => None,
        }
    }

    /// The protocol of a listener that has passed [`check`].
    pub fn of_listener(given: &Given, name: &str) -> Self {
        declared(&map(given, &mut Vec::new()), name).unwrap_or(Self::Plaintext)
    }

    /// Whether connections are encrypted.
    pub fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    /// Whether clients log in with SASL.
    pub fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }
}

fn map(given: &Given, problems: &mut Vec<String>) -> BTreeMap<String, String> {
    let mut map = BTreeMap::new();
    for part in
        given.get(MAP).unwrap_or("").split(',').map(str::trim).filter(|part| !part.is_empty())
    {
        match part.split_once(':') {
            Some((name, protocol)) => drop(
                map.insert(name.trim().to_ascii_uppercase(), protocol.trim().to_ascii_uppercase()),
            ),
            None => problems.push(format!(
                "{}: `{part}` is not NAME:PROTOCOL, such as `PLAINTEXT:PLAINTEXT`",
                given.cite(MAP)
            )),
        }
    }
    map
}

/// A listener that is named after a protocol needs no entry.
fn declared(map: &BTreeMap<String, String>, name: &str) -> Option<Protocol> {
    Protocol::named(map.get(name).map_or(name, String::as_str))
}

/// Checks that each of these listeners has a protocol. A controller listener defaults to PLAINTEXT
/// only while no other one is secured.
pub(super) fn check(
    given: &Given,
    names: &[&str],
    controllers: &[String],
    problems: &mut Vec<String>,
) {
    let map = map(given, problems);
    let is_secured = names
        .iter()
        .any(|name| declared(&map, name).is_some_and(|protocol| protocol != Protocol::Plaintext));
    for name in names.iter().filter(|name| declared(&map, name).is_none()) {
        match map.get(*name) {
            Some(other) => problems.push(format!(
                "{}: unknown security protocol `{other}`; expected {}",
                given.cite(MAP),
                Protocol::NAMES
            )),
            None if !is_secured && controllers.iter().any(|controller| controller == name) => {}
            None => {
                let protocol = if is_secured { "SASL_SSL" } else { "PLAINTEXT" };
                problems.push(format!(
                    "listener `{name}` has no security protocol; add one, as in \
                     `{MAP}={name}:{protocol}`"
                ));
            }
        }
    }
}

/// How a listener is used, which decides what its certificate must satisfy.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// The listener's name.
    pub name: String,
    /// Nodes connect to it with its own trust store.
    pub is_between_nodes: bool,
    /// Its advertised host.
    pub host: Option<String>,
}
