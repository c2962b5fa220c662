//! Looks up the TLS and SASL settings of one listener. `listener.name.NAME.MECHANISM.KEY` overrides
//! `listener.name.NAME.KEY`, which overrides `KEY`.

use super::given::Given;
use super::jvm::SystemProperties;
use anyhow::{Result, anyhow};
use klamm_config::known;
#[cfg(feature = "http")]
use klamm_metadata::security::Secret;
use klamm_metadata::security::sasl::Mechanism;
use std::fmt::Display;

/// The classes of Kafka's own that select what klamm does anyway.
const BUILT_IN: &[&str] = &[
    "authenticator.SaslClientCallbackHandler",
    "oauthbearer.BrokerJwtValidator",
    "oauthbearer.ClientCredentialsJwtRetriever",
    "oauthbearer.DefaultJwtRetriever",
    "oauthbearer.DefaultJwtValidator",
    "oauthbearer.FileJwtRetriever",
    "oauthbearer.OAuthBearerLoginCallbackHandler",
    "oauthbearer.OAuthBearerValidatorCallbackHandler",
    "oauthbearer.secured.OAuthBearerLoginCallbackHandler",
    "oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
    "plain.internals.PlainServerCallbackHandler",
    "ssl.DefaultSslEngineFactory",
];

/// The properties as one client, listener or SASL mechanism sees them.
#[derive(Clone, Debug)]
pub struct Scope<'a> {
    given: &'a Given,
    /// The most specific first; the last one is empty.
    prefixes: Vec<String>,
}

impl<'a> Scope<'a> {
    /// Keys without a prefix, as a client has them.
    pub fn global(given: &'a Given) -> Self {
        Self { given, prefixes: vec![String::new()] }
    }

    /// Keys with the listener's prefix, or else without one.
    pub fn listener(given: &'a Given, name: &str) -> Self {
        Self {
            given,
            prefixes: vec![format!("listener.name.{}.", name.to_ascii_lowercase()), String::new()],
        }
    }

    /// Prefers keys that also have the mechanism's prefix.
    pub fn mechanism(&self, mechanism: Mechanism) -> Self {
        let mut scope = self.clone();
        scope
            .prefixes
            .insert(0, format!("{}{}.", self.prefixes[0], mechanism.name().to_ascii_lowercase()));
        scope
    }

    /// In lower case; `None` for a client.
    pub(crate) fn listener_name(&self) -> Option<&str> {
        self.prefixes
            .iter()
            .rev()
            .find_map(|prefix| prefix.strip_prefix("listener.name.")?.strip_suffix('.'))
    }

    pub(crate) fn system(&self) -> &'a SystemProperties {
        self.given.system()
    }

    /// Whether the key is set with the most specific prefix, in lower case as Kafka requires.
    pub(super) fn is_most_specific(&self, key: &str) -> bool {
        self.given.get(&format!("{}{key}", self.prefixes[0])).is_some()
    }

    /// The full name and the value of the setting that applies. Of several spellings, Kafka's is in
    /// lower case, which sorts last.
    fn find(&self, key: &str) -> Option<(&'a str, &'a str)> {
        let mut wanted = self.prefixes.iter().map(|prefix| format!("{prefix}{key}"));
        wanted.find_map(|wanted| {
            self.given.iter().filter(|(name, _)| name.eq_ignore_ascii_case(&wanted)).last()
        })
    }

    /// The value, even if it is empty.
    pub(crate) fn raw(&self, key: &str) -> Option<&'a str> {
        self.find(key).map(|(_, value)| value)
    }

    /// The value, unless it is empty.
    pub fn get(&self, key: &str) -> Option<&'a str> {
        self.raw(key).filter(|value| !value.is_empty())
    }

    /// The value, or else the default in the table of keys.
    pub fn text(&self, key: &str) -> &'a str {
        self.get(key).or_else(|| known::key(key)?.default).unwrap_or_default()
    }

    /// The items of a comma-separated value.
    pub fn list(&self, key: &str) -> Vec<&'a str> {
        self.text(key).split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
    }

    /// A number that is not negative; smaller ones count as 0.
    pub fn number(&self, key: &str) -> Result<u64> {
        self.text(key)
            .parse::<i64>()
            .map(|number| number.max(0).unsigned_abs())
            .map_err(|_| self.error(key, "expected an integer"))
    }

    #[cfg(feature = "http")]
    pub(crate) fn secret(&self, key: &str) -> Option<Secret> {
        self.get(key).map(Secret::new)
    }

    /// The name under which the key is set, or else the most specific one under which it could be.
    pub fn name(&self, key: &str) -> String {
        self.find(key)
            .map_or_else(|| format!("{}{key}", self.prefixes[0]), |(name, _)| name.to_owned())
    }

    pub(super) fn cite(&self, key: &str) -> String {
        super::secrets::one_line(&self.given.cite(&self.name(key)))
    }

    /// A message about a setting, with its name and origin. `why` must not quote a secret.
    pub fn error(&self, key: &str, why: impl Display) -> anyhow::Error {
        anyhow!(super::secrets::one_line(&format!("{}: {why:#}", self.cite(key))))
    }

    /// Fails if one of the keys names a Java class that is not built into klamm.
    pub fn refuse_classes(&self, keys: &[&str]) -> Result<()> {
        let is_built_in = |class: &str| {
            class
                .strip_prefix("org.apache.kafka.common.security.")
                .is_some_and(|rest| BUILT_IN.contains(&rest))
        };
        match keys.iter().find(|key| self.get(key).is_some_and(|class| !is_built_in(class))) {
            Some(key) => Err(self.error(
                key,
                "klamm cannot load Java classes; remove the key to use the built-in behavior",
            )),
            None => Ok(()),
        }
    }

    /// Whether messages must not show the value.
    #[cfg(feature = "http")]
    pub(crate) fn is_hidden(&self, key: &str) -> bool {
        self.find(key).is_some_and(|(name, value)| self.given.is_hidden(name, value))
    }
}
