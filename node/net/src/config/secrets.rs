//! Decides which of the operator's text may appear in a message.

use klamm_config::Key;
use klamm_config::known::{self, Class};

/// Printed in place of a secret, as in Kafka.
pub const HIDDEN: &str = "[hidden]";

/// Parts of the names of keys and JAAS options that hold a secret.
const SECRET_WORDS: [&str; 8] = [
    "password",
    "passphrase",
    "secret",
    "jaas.config",
    "keystore.key",
    "auth.users",
    "user.info",
    "user_",
];
/// A longer run of base64's characters is taken for a key or a store.
const PLAIN_RUN_MAX: usize = 160;

/// Whether the value must not be printed. Any unknown key may hold a secret, and so may a value
/// that swallowed the next line.
#[must_use]
pub fn is_secret(key: &str, value: &str) -> bool {
    let value = value.to_ascii_lowercase();
    let has_assignment = SECRET_WORDS.iter().any(|word| {
        value.split(word).skip(1).any(|after| {
            after
                .trim_start_matches(|c: char| c.is_ascii_alphabetic() || c == '.' || c == ' ')
                .starts_with('=')
        })
    });
    let is_encoded = value
        .split(|c: char| !c.is_ascii_alphanumeric() && !"+/ \r\n".contains(c))
        .any(|part| part.len() > PLAIN_RUN_MAX);
    let has_url_login = value
        .split("://")
        .skip(1)
        .any(|rest| rest.split([',', '/']).next().is_some_and(|host| host.contains('@')));
    has_assignment
        || is_encoded
        || has_url_login
        || ["-----begin", "private key", "loginmodule "].iter().any(|mark| value.contains(mark))
        || match known::class(key) {
            // A URL may have a login or a token in it.
            Some(Class::Used) => {
                key.ends_with(".url")
                    || known::key(known::without_listener(key)).is_some_and(Key::is_sensitive)
            }
            Some(Class::Ignored) => false,
            Some(Class::Refused) => {
                !key.ends_with(".class") && !super::validate::asks_for_protection(key)
            }
            None => !(key.starts_with("config.providers.") && key.ends_with(".class")),
        }
}

pub(super) fn has_secret_word(key: &str) -> bool {
    SECRET_WORDS.iter().any(|word| key.to_ascii_lowercase().contains(word))
}

/// Whether an unknown key looks like the name of a property. A line of a certificate or a password
/// that lost its key does not.
pub(super) fn is_property_name(key: &str, value: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || "._-".contains(c);
    let is_dotted =
        key.contains('.') && key.chars().all(|c| is_plain(c) || c.is_ascii_alphanumeric());
    let is_variable = key.contains('_') && key.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    // Without its `=`, a password is part of the key.
    let is_lowercase_path =
        key.split('.').count() > 2 && key.chars().all(is_plain) && !has_secret_word(key);
    key.len() <= 255
        && (!value.is_empty() || is_lowercase_path)
        && (is_dotted || is_variable || key.chars().all(is_plain))
}

/// Hides the parts of `secret` that `message` quotes between backticks.
pub(super) fn redact(message: &str, secret: &str) -> String {
    if secret.contains('`') {
        return format!(" invalid value {HIDDEN}");
    }
    let secret = secret.to_lowercase();
    let pieces = message.split('`').enumerate();
    let pieces = pieces.map(|(at, piece)| {
        if at % 2 == 1 && secret.contains(&piece.to_lowercase()) { HIDDEN } else { piece }
    });
    pieces.collect::<Vec<_>>().join("`")
}

/// Escapes control characters, so that a message stays on one line.
pub fn one_line(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { c.escape_default().to_string() } else { c.to_string() })
        .collect()
}
