//! The dynamic broker configs that decide who can connect (KIP-226).
//!
//! The controller checks only their names and types. Their values name files and listeners of one
//! node, so that node validates them.

use super::{Class, Properties, keys, known};

/// The settings of the key store and the trust store. As in Kafka, they are dynamic only with the
/// prefix of a listener.
const STORES: [&str; 10] = [
    keys::SSL_KEY_PASSWORD.name,
    keys::SSL_KEYSTORE_CERTIFICATE_CHAIN.name,
    keys::SSL_KEYSTORE_KEY.name,
    keys::SSL_KEYSTORE_LOCATION.name,
    keys::SSL_KEYSTORE_PASSWORD.name,
    keys::SSL_KEYSTORE_TYPE.name,
    keys::SSL_TRUSTSTORE_CERTIFICATES.name,
    keys::SSL_TRUSTSTORE_LOCATION.name,
    keys::SSL_TRUSTSTORE_PASSWORD.name,
    keys::SSL_TRUSTSTORE_TYPE.name,
];
/// Dynamic in Kafka, but read only from the file here.
const FIXED: [&str; 13] = [
    keys::CONFIG_PROVIDERS.name,
    keys::LISTENER_SECURITY_PROTOCOL_MAP.name,
    keys::LISTENERS.name,
    keys::PRINCIPAL_BUILDER_CLASS.name,
    keys::SASL_ENABLED_MECHANISMS.name,
    keys::SASL_JAAS_CONFIG.name,
    keys::SASL_MECHANISM_INTER_BROKER_PROTOCOL.name,
    keys::SSL_ENGINE_FACTORY_CLASS.name,
    keys::SSL_KEYMANAGER_ALGORITHM.name,
    keys::SSL_PROTOCOL.name,
    keys::SSL_PROVIDER.name,
    keys::SSL_SECURE_RANDOM_IMPLEMENTATION.name,
    keys::SSL_TRUSTMANAGER_ALGORITHM.name,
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
fn is_tls_setting(name: &str) -> bool {
    known::find(name).is_some_and(|key| key.is_dynamic && key.name.starts_with("ssl."))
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
