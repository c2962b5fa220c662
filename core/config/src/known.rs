//! Looks up the broker properties that an operator or a client has named, with or without the
//! prefix of a listener.

use super::{Key, keys, table};

pub use super::key::Class;

/// The broker key `name`, if klamm acts on it.
#[must_use]
pub fn key(name: &str) -> Option<&'static Key> {
    table::find(keys::ALL, name).filter(|key| key.class == Class::Used)
}

/// Every broker key that klamm acts on, sorted by name.
pub fn keys() -> impl Iterator<Item = &'static Key> {
    keys::ALL.iter().copied().filter(|key| key.class == Class::Used)
}

/// The key of the property `name`, of any class.
pub(super) fn find(name: &str) -> Option<&'static Key> {
    table::find(keys::ALL, without_listener(name))
}

/// How klamm handles the property `name`. `None` if it is unknown.
///
/// `listener.name.<listener>.<property>` is classified by its property. Only TLS and SASL settings
/// take effect in that form.
#[must_use]
pub fn class(name: &str) -> Option<Class> {
    let key = find(name)?;
    let is_ignored = key.class == Class::Used && key.name != name && !is_tls_or_sasl(name);
    Some(if is_ignored { Class::Ignored } else { key.class })
}

/// Whether `name` is a setting of TLS or SASL, with or without the prefix of a listener.
#[must_use]
pub fn is_tls_or_sasl(name: &str) -> bool {
    ["ssl.", "sasl.", keys::CONNECTIONS_MAX_REAUTH_MS.name]
        .iter()
        .any(|start| without_listener(name).starts_with(start))
}

/// The property that `listener.name.<listener>.<property>` overrides; any other name unchanged.
#[must_use]
pub fn without_listener(name: &str) -> &str {
    let Some((_, property)) =
        name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'))
    else {
        return name;
    };
    // These may have a SASL mechanism between the listener and the property.
    ["sasl.", keys::CONNECTIONS_MAX_REAUTH_MS.name]
        .iter()
        .find_map(|start| property.find(start))
        .map_or(property, |at| &property[at..])
}

/// Whether `value` asks for nothing that klamm lacks: `name` is not of a refused class, or the
/// value is empty or Kafka's default.
#[must_use]
pub fn is_allowed(name: &str, value: &str) -> bool {
    let value = value.trim();
    class(name) != Some(Class::Refused)
        || value.is_empty()
        || find(name)
            .and_then(|key| key.default)
            .is_some_and(|default| default.eq_ignore_ascii_case(value))
}

/// All names, in order, for suggesting the closest match to a misspelled one.
pub fn names() -> impl Iterator<Item = &'static str> {
    keys::ALL.iter().map(|key| key.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_safety_settings_are_refused_unless_disabled() {
        assert!(!is_allowed("principal.builder.class", "com.example.Builder"));
        assert!(is_allowed("principal.builder.class", ""));
        assert!(is_allowed("num.io.threads", "8"));
        assert!(is_allowed("security.inter.broker.protocol", "PLAINTEXT"));
    }

    #[test]
    fn an_unknown_name_has_no_class() {
        assert_eq!(class("log.retention.ours"), None);
        assert_eq!(class("log.retention.hours"), Some(Class::Used));
        assert_eq!(class("num.io.threads"), Some(Class::Ignored));
        assert_eq!(class("listener.name.public.max.connections"), Some(Class::Ignored));
    }
}
