//! The dynamic broker configs that decide who can connect (KIP-226).
//!
//! The controller checks only their names and types. Their values name files and listeners of one
//! node, so that node validates them.

use super::Properties;
use super::known::{self, Class};

/// The settings of the key store and the trust store. As in Kafka, they are dynamic only with the
/// prefix of a listener.
const STORES: [&str; 10] = [
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];
/// The other TLS settings that a running node applies.
const HANDSHAKE: [&str; 4] = [
    "ssl.cipher.suites",
    "ssl.client.auth",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
];
/// Dynamic in Kafka, but read only from the file here.
const FIXED: [&str; 13] = [
    "config.providers",
    "listener.security.protocol.map",
    "listeners",
    "principal.builder.class",
    "sasl.enabled.mechanisms",
    "sasl.jaas.config",
    "sasl.mechanism.inter.broker.protocol",
    "ssl.engine.factory.class",
    "ssl.keymanager.algorithm",
    "ssl.protocol",
    "ssl.provider",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
];

/// Whether `name` can affect who connects to a node, or as whom.
#[must_use]
pub fn affects_access(name: &str) -> bool {
    (known::is_tls_or_sasl(name) && !is_unused_tuning(name))
        || FIXED.contains(&known::without_listener(name))
}

/// Whether a node applies `name` when it is set for that node.
#[must_use]
pub fn is_applied(name: &str) -> bool {
    is_tls_setting(name) && !STORES.contains(&name) && !name.contains(char::is_uppercase)
}

/// Those of `properties` that [affect access](affects_access).
#[must_use]
pub fn select(properties: &Properties) -> Properties {
    properties
        .iter()
        .filter(|(name, _)| affects_access(name))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Whether `name` is a TLS setting that a running node can change, with or without the prefix of a
/// listener.
pub(super) fn is_tls_setting(name: &str) -> bool {
    STORES.iter().chain(&HANDSHAKE).any(|setting| *setting == known::without_listener(name))
}

/// The settings of Kerberos, which cannot be enabled, and those that time the refresh of a login.
pub fn is_unused_tuning(name: &str) -> bool {
    ["sasl.kerberos.", "sasl.login.refresh."]
        .iter()
        .any(|start| known::without_listener(name).starts_with(start))
        && known::class(name).is_some_and(|class| class != Class::Used)
}

/// Whether Kafka accepts `name` as a dynamic config, and the node decides about its value.
pub(super) fn is_left_to_node(name: &str) -> bool {
    FIXED.contains(&name) || (affects_access(name) && known::without_listener(name) != name)
}

/// Checks that each security config among `names` has the listener and the broker that Kafka
/// requires.
pub(super) fn check_scope<'a>(
    names: impl Iterator<Item = &'a String>,
    is_per_broker: bool,
) -> Result<(), String> {
    for name in names {
        if STORES.contains(&name.as_str()) {
            return Err(format!(
                "{name} can be set dynamically only for one listener, as listener.name.NAME.{name}"
            ));
        }
        if !is_per_broker && (affects_access(name) || is_unused_tuning(name)) {
            return Err(format!(
                "{name} can be set only for one broker, and not as a default of the cluster"
            ));
        }
    }
    Ok(())
}
