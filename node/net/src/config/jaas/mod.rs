//! Finds the JAAS entries of a listener or a client: in `sasl.jaas.config`, or in the file that
//! `java.security.auth.login.config` names.
//!
//! Source: Kafka's `JaasContext`.

mod syntax;
mod tokens;

use super::jvm::{LOGIN_CONFIG, SystemProperties};
use super::scope::Scope;
use super::{encoding, secrets};
use anyhow::{Context as _, Result, anyhow};
use klamm_metadata::security::sasl::Mechanism;
use klamm_protocol::collections::SortedMap;
use std::fmt::Display;
use std::path::Path;
use syntax::Entry;
use tokens::Dialect;
use tracing::warn;

pub(crate) const KEY: &str = "sasl.jaas.config";
/// A client with one of these keys needs no JAAS entry.
const LOGIN_KEYS: [&str; 2] = ["sasl.username", "sasl.oauthbearer.client.id"];

/// The options of the entries that apply. It has no `Debug`, so that it cannot be printed.
pub struct Options {
    entries: Vec<Entry>,
    /// The key or the section that they come from, for messages.
    source: String,
}

impl Options {
    /// The key for the listener and mechanism comes first, then the listener's section, then the
    /// general section. Kafka ignores a less specific key, so that one comes last.
    pub fn read(scope: &Scope<'_>) -> Result<Self> {
        let sections = match scope.listener_name() {
            _ if scope.is_most_specific(KEY) => Vec::new(),
            Some(listener) => vec![format!("{listener}.KafkaServer"), "KafkaServer".to_owned()],
            None if LOGIN_KEYS.iter().any(|key| scope.get(key).is_some()) => Vec::new(),
            None => vec!["KafkaClient".to_owned()],
        };
        let options = Self::of_file(scope.system(), &sections)?
            .map_or_else(|| Self::of_property(scope), Ok)?;
        for Entry { module: name, .. } in &options.entries {
            if !Mechanism::ALL.map(module).contains(&name.as_str()) {
                let is_class = name.ends_with("LoginModule")
                    && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '.');
                let name = if is_class { name } else { "that is named" };
                let supported = "klamm has Kafka's modules for PLAIN, SCRAM and OAUTHBEARER";
                return Err(
                    options.error(format!("the login module {name} is not supported; {supported}"))
                );
            }
            scope.system().check_login_module(name).map_err(|why| options.error(why))?;
        }
        Ok(options)
    }

    /// The first of these sections that has entries.
    fn of_file(system: &SystemProperties, names: &[String]) -> Result<Option<Self>> {
        let Some(path) = system.jaas_file().filter(|_| !names.is_empty()).transpose()? else {
            return Ok(None);
        };
        let shown = secrets::one_line(&path);
        let text = encoding::read(Path::new(&path))
            .with_context(|| format!("cannot read the JAAS file {shown} (-D{LOGIN_CONFIG})"))?;
        let mut sections = syntax::file(&text, system)
            .map_err(|(line, why)| why.context(format!("JAAS file {shown}:{line}")))?;
        Ok(names.iter().find_map(|name| {
            let entries = sections.remove(name).filter(|entries| !entries.is_empty())?;
            Some(Self { entries, source: format!("section {name} of {shown}") })
        }))
    }

    fn of_property(scope: &Scope<'_>) -> Result<Self> {
        let (source, is_client) = (scope.cite(KEY), scope.listener_name().is_none());
        let Some(text) = scope.get(KEY) else { return Ok(Self { entries: Vec::new(), source }) };
        let entry = syntax::property(text, Dialect::Property).or_else(|why| {
            // On a listener, what Java takes for a comment must never add a user.
            let lenient = syntax::property(text, Dialect::Lenient { allows_slash: is_client });
            let entry = lenient.map_err(|why| scope.error(KEY, why))?;
            if !is_client && entry.options.keys().any(|name| name.starts_with('#')) {
                return Err(scope.error(KEY, why));
            }
            warn!("{source}: Kafka cannot read this entry: {why:#}");
            Ok(entry)
        });
        Ok(Self { entries: vec![entry?], source })
    }

    /// Whether no entry is configured.
    pub fn is_missing(&self) -> bool {
        self.entries.is_empty()
    }

    /// The value in the first entry that has the option.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|(option, _)| *option == name).map(|(_, value)| value)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries
            .iter()
            .flat_map(|entry| &entry.options)
            .map(|(name, value)| (name.trim(), value.as_str()))
    }

    /// The password of each user of PLAIN. Only the entries of its own module count, and the first
    /// one that lists a user decides.
    pub fn plain_users(&self) -> SortedMap<&str, &str> {
        let options = self
            .entries
            .iter()
            .rev()
            .filter(|entry| entry.module == module(Mechanism::Plain))
            .flat_map(|entry| &entry.options);
        options
            .filter_map(|(name, password)| Some((name.strip_prefix("user_")?, password.as_str())))
            .collect()
    }

    /// A message about these entries. `why` must not quote them.
    pub fn error(&self, why: impl Display) -> anyhow::Error {
        anyhow!("{}: {why:#}", self.source)
    }
}

/// Kafka's login module for a mechanism.
pub fn module(mechanism: Mechanism) -> &'static str {
    if mechanism == Mechanism::Plain {
        "org.apache.kafka.common.security.plain.PlainLoginModule"
    } else if mechanism == Mechanism::OAuthBearer {
        "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"
    } else {
        "org.apache.kafka.common.security.scram.ScramLoginModule"
    }
}
