//! Collects raw properties from the file, the environment and the command line, in increasing order
//! of precedence.

use super::jvm::SystemProperties;
use super::secrets::{self, HIDDEN};
use super::{encoding, properties};
use anyhow::{Result, anyhow, bail};
use klamm_metadata::security::Secret;
use klamm_protocol::collections::SharedSort as _;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

/// These configure the client commands, which may share an environment with a node.
pub(super) const CLIENT_VARIABLES: [&str; 2] = ["KLAMM_BOOTSTRAP", "KLAMM_COMMAND_CONFIG"];

/// Where a value comes from, for messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A line of a file.
    File {
        /// Which file.
        path: PathBuf,
        /// From 1.
        line: usize,
    },
    /// An environment variable of this name.
    Environment(String),
    /// `-o key=value`
    Option,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { path, line } => write!(f, "{}:{line}", path.display()),
            Self::Environment(name) => write!(f, "environment {name}"),
            Self::Option => f.write_str("option -o"),
        }
    }
}

/// All properties given, by key.
#[derive(Clone, Default)]
pub struct Given {
    entries: BTreeMap<String, (String, Origin)>,
    /// For each value that came from a config provider, the text with the variables.
    written: BTreeMap<String, String>,
    /// The dynamic broker configs among the entries, as they were set.
    dynamic: BTreeMap<String, Secret>,
    /// The keys whose value is a fallback.
    fallbacks: BTreeSet<String>,
    /// The unknown keys that directly follow a secret in a file. They may be its rest.
    after_secret: BTreeSet<String>,
    system: SystemProperties,
}

/// As in Kafka's container image, `_` stands for `.`, `__` for `_`, and `___` for `-`.
pub(super) fn key_of_variable(name: &str) -> String {
    name.to_ascii_lowercase().replace('_', ".").replace("...", "-").replace("..", "_")
}

/// Shows no secrets.
impl fmt::Debug for Given {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(
                self.iter()
                    .filter(|(key, _)| super::validate::is_known(key))
                    .map(|(key, _)| self.cite(key)),
            )
            .finish()
    }
}

impl Given {
    /// Puts the entries of `path` over what is there.
    ///
    /// # Errors
    /// One line: the file cannot be read, or where its syntax is wrong.
    pub fn file(&mut self, path: &Path) -> Result<()> {
        let remedy = "without a FILE `klamm serve` starts a node with its data in ./klamm-data";
        self.parse(
            path,
            &encoding::read(path)
                .map_err(|e| anyhow!("cannot read {}: {e}; {remedy}", path.display()))?,
        )
    }

    /// Like `file`, with its text.
    pub(super) fn parse(&mut self, path: &Path, text: &str) -> Result<()> {
        let mut follows_secret = false;
        for entry in properties::parse(text).map_err(|line| {
            anyhow!("{}:{line}: {}", path.display(), properties::MALFORMED_ESCAPE)
        })? {
            if super::validate::is_known(&entry.key) {
                follows_secret = secrets::is_secret(&entry.key, &entry.value);
            } else if follows_secret {
                self.after_secret.insert(entry.key.clone());
            } else {
                follows_secret = secrets::has_secret_word(&entry.key);
            }
            self.put(
                entry.key,
                entry.value,
                Origin::File { path: path.to_owned(), line: entry.line },
            );
        }
        Ok(())
    }

    /// Properties that are part of a secret, such as the options of a JAAS entry. No message shows
    /// their values.
    #[cfg(feature = "http")]
    pub(crate) fn of_secrets<'a>(properties: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let mut given = Self::default();
        for (key, value) in properties {
            given.fallback(key, value.to_owned());
            given.written.insert(key.to_owned(), HIDDEN.to_owned());
        }
        given
    }

    /// Puts `KLAMM_…` variables over what is there: `KLAMM_LOG_DIRS` is `log.dirs`. Returns those
    /// that name no key, of which `known` decides.
    pub fn environment(
        &mut self,
        variables: impl IntoIterator<Item = (String, String)>,
        known: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        self.environment_with_prefix("KLAMM_", variables, known)
    }

    /// The same for the variables with another prefix.
    pub(crate) fn environment_with_prefix(
        &mut self,
        prefix: &str,
        variables: impl IntoIterator<Item = (String, String)>,
        known: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        let mut unknown = Vec::new();
        for (name, value) in variables {
            let Some(rest) = name.strip_prefix(prefix) else { continue };
            let key = key_of_variable(rest);
            if known(&key) {
                self.put(key, value.trim().to_owned(), Origin::Environment(name));
            } else if !CLIENT_VARIABLES.contains(&name.as_str()) {
                unknown.push(name);
            }
        }
        unknown.shared_sort();
        unknown
    }

    /// Puts `key=value` over what is there.
    ///
    /// # Errors
    /// One line, if there is no `=`.
    pub fn option(&mut self, text: &str) -> Result<()> {
        let Some((key, value)) = text.split_once('=') else {
            // Whatever follows the key may be a secret.
            let key = text
                .split([':', ' '])
                .next()
                .filter(|key| super::validate::is_known(key))
                .unwrap_or("KEY");
            bail!("option -o has no `=`; expected `-o {key}=VALUE`");
        };
        self.put(key.trim().to_owned(), value.trim().to_owned(), Origin::Option);
        Ok(())
    }

    /// Gives `key` a value unless the operator did.
    pub fn fallback(&mut self, key: &str, value: String) {
        if !self.entries.contains_key(key) {
            self.put(key.to_owned(), value, Origin::Option);
            self.fallbacks.insert(key.to_owned());
        }
    }

    /// Puts a dynamic broker config over what is there, however the case of its listener's name is
    /// written.
    pub fn set_dynamic(&mut self, key: &str, value: &Secret) {
        self.entries.retain(|other, _| !other.eq_ignore_ascii_case(key));
        self.put(
            key.to_owned(),
            String::from_utf8_lossy(value.expose()).trim().to_owned(),
            Origin::Option,
        );
        self.dynamic.insert(key.to_owned(), value.clone());
    }

    /// The dynamic broker configs that were applied.
    pub fn dynamic(&self) -> &BTreeMap<String, Secret> {
        &self.dynamic
    }

    /// The value of `key` before config providers replaced its variables.
    pub fn as_written(&self, key: &str) -> Option<&str> {
        self.written.get(key).map(String::as_str).or_else(|| self.get(key))
    }

    /// The value of `key`, if one was given.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.entries.get(key).map(|(value, _)| value.as_str())
    }

    /// `key=value` and where it comes from, for messages. A secret is hidden, and a value from a
    /// config provider is shown as its variable.
    #[must_use]
    pub(crate) fn cite(&self, key: &str) -> String {
        match self.entries.get(key) {
            Some((value, origin)) => {
                let origin: &dyn fmt::Display =
                    if self.dynamic.contains_key(key) { &"dynamic config" } else { origin };
                let value = self.written.get(key).unwrap_or(value);
                format!(
                    "`{key}={}` ({origin})",
                    if secrets::is_secret(key, value) { HIDDEN } else { value }
                )
            }
            None => format!("`{key}`"),
        }
    }

    /// Makes a message about these properties safe to print: one line, without the parts of hidden
    /// values that it quotes.
    pub(super) fn redact(&self, message: &str) -> String {
        let hidden = self
            .iter()
            .filter(|(key, value)| super::validate::is_needed(key) && self.is_hidden(key, value));
        let redacted = hidden.fold(message.to_owned(), |message, (key, value)| {
            let cited = self.cite(key);
            let Some((before, after)) = message.split_once(&cited) else { return message };
            let before =
                if before.is_empty() { String::new() } else { secrets::redact(before, value) };
            format!("{before}{cited}{}", secrets::redact(after, value))
        });
        secrets::one_line(&redacted)
    }

    /// Whether the value is a secret or came from a config provider.
    pub(super) fn is_hidden(&self, key: &str, value: &str) -> bool {
        self.written.contains_key(key) || secrets::is_secret(key, value)
    }

    pub(super) fn is_provided(&self, key: &str) -> bool {
        self.written.contains_key(key)
    }

    /// Whether the operator gave the key a value that is not empty.
    pub(super) fn is_set(&self, key: &str) -> bool {
        self.get(key).is_some_and(|value| !value.is_empty()) && !self.fallbacks.contains(key)
    }

    pub(super) fn follows_secret(&self, key: &str) -> bool {
        self.after_secret.contains(key)
    }

    pub(super) fn system(&self) -> &SystemProperties {
        &self.system
    }

    pub(super) fn set_system(&mut self, system: SystemProperties) {
        self.system = system;
    }

    pub(super) fn origin(&self, key: &str) -> Option<&Origin> {
        self.entries.get(key).map(|(_, origin)| origin)
    }

    /// Replaces the value of `key` by what its variables resolved to.
    pub(super) fn provide(&mut self, key: &str, resolved: String) {
        if let Some((value, _)) = self.entries.get_mut(key) {
            self.written.insert(key.to_owned(), std::mem::replace(value, resolved));
        }
    }

    /// Replaces the value of `key`, if there is one, by another spelling of it.
    pub(super) fn respell(&mut self, key: &str, respell: impl FnOnce(&str) -> String) {
        if let Some((value, _)) = self.entries.get_mut(key) {
            *value = respell(value);
        }
    }

    /// Every key and value, in the order of the keys.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries.iter().map(|(key, (value, _))| (key.as_str(), value.as_str()))
    }

    pub(super) fn put(&mut self, key: String, value: String, origin: Origin) {
        self.written.remove(&key);
        self.fallbacks.remove(&key);
        self.entries.insert(key, (value, origin));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_option_beats_the_environment_beats_the_file() {
        let path = tempfile::NamedTempFile::new().expect("a temporary file").into_temp_path();
        std::fs::write(&path, "a.b=file\nc=file\nd=file\n").expect("a temporary file");
        let mut given = Given::default();
        given.file(&path).expect("a good file");
        let variables =
            [("KLAMM_A_B", "env"), ("KLAMM_C", "env"), ("KLAMM_NOPE", "1"), ("HOME", "/")]
                .map(|(k, v)| (k.to_owned(), v.to_owned()));
        let unknown = given.environment(variables, |key| key != "nope");
        given.option("c = option").expect("an equals sign");
        assert_eq!(unknown, ["KLAMM_NOPE"]);
        assert_eq!(
            given.iter().collect::<Vec<_>>(),
            [("a.b", "env"), ("c", "option"), ("d", "file")]
        );
        assert_eq!(given.cite("d"), format!("`d=[hidden]` ({}:3)", path.display()));
        assert!(given.option("x").is_err());
    }
}
