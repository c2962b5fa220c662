//! Reads sections of a TOML file the way Burrow does: keys in any case, numbers and booleans also
//! in quotes, and environment variables such as `BURROW_NOTIFIER_MAIL_PASSWORD` taking precedence.
//! Errors name keys, never values, which may be secrets.

use anyhow::{Result, anyhow, bail};
use klamm_protocol::collections::SortedMap;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;
use toml::{Table, Value};

/// A misspelling of one of these keys would silently turn protection off, so it is an error.
const SECURITY_KEYS: [&str; 2] = ["tls", "sasl"];
/// The longest duration that is used, about 136 years: adding it to a clock cannot overflow.
const SECONDS_MAX: u64 = u32::MAX as u64;

/// What all sections of one file share.
#[derive(Default)]
pub(super) struct Context {
    /// Environment variables without their prefix.
    overrides: BTreeMap<String, String>,
    ignored: RefCell<Vec<String>>,
    warnings: RefCell<Vec<String>>,
}

/// A table whose keys are taken one by one; [`Section::finish`] reports the rest as unknown.
pub(super) struct Section<'a> {
    /// Like `notifier.mail`; empty for the file itself.
    path: String,
    values: SortedMap<String, Value>,
    known: Vec<&'static str>,
    context: &'a Context,
}

impl Context {
    pub(super) fn new(
        prefix: &str,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Self {
        let prefix = format!("{}_", prefix.to_uppercase());
        let set = environment.into_iter().filter(|(_, value)| !value.is_empty());
        let overrides = set
            .filter_map(|(name, value)| Some((name.strip_prefix(&prefix)?.to_owned(), value)))
            .collect();
        Self { overrides, ..Self::default() }
    }

    /// The keys without effect, and the warnings.
    pub(super) fn into_notes(self) -> (Vec<String>, Vec<String>) {
        (self.ignored.into_inner(), self.warnings.into_inner())
    }
}

impl<'a> Section<'a> {
    pub(super) fn new(path: String, table: Table, context: &'a Context) -> Result<Self> {
        let mut section = Self { path, values: SortedMap::new(), known: Vec::new(), context };
        for (key, value) in table {
            let key = key.to_lowercase();
            // `[Cluster.a]` and `[cluster.b]` are one table.
            let merged = match (section.values.remove(&key), value) {
                (None, value) => value,
                (Some(Value::Table(first)), Value::Table(second))
                    if second.keys().all(|key| !first.contains_key(key)) =>
                {
                    Value::Table(first.into_iter().chain(second).collect())
                }
                (Some(_), _) => {
                    return Err(
                        section.error(format!("{key:?} is given twice; keys are case-insensitive"))
                    );
                }
            };
            section.values.insert(key, merged);
        }
        Ok(section)
    }

    /// The table at `key`; an empty one if there is none.
    pub(super) fn section(&mut self, key: &'static str) -> Result<Self> {
        Self::new(key.to_owned(), self.table(key)?, self.context)
    }

    /// The sections `[key.NAME]`, by name.
    pub(super) fn modules(&mut self, key: &'static str) -> Result<Vec<(String, Self)>> {
        let table = self.table(key)?;
        let module = |(name, value): (String, Value)| {
            let Value::Table(table) = value else {
                bail!("{key}: {name:?} must be inside a section `[{key}.NAME]`");
            };
            let section = Self::new(format!("{key}.{}", name.escape_debug()), table, self.context)?;
            Ok((name, section))
        };
        table.into_iter().map(module).collect()
    }

    /// A string; `None` if it is missing or empty.
    pub(super) fn text(&mut self, key: &'static str) -> Result<Option<String>> {
        let text = self.take(key).map(|value| {
            scalar(value).ok_or_else(|| self.error(format!("`{key}` must be a string")))
        });
        Ok(text.transpose()?.filter(|text| !text.is_empty()))
    }

    /// A number; `what` describes the valid ones.
    pub(super) fn number<T: FromStr>(
        &mut self,
        key: &'static str,
        what: &str,
    ) -> Result<Option<T>> {
        let text = self.text(key);
        let invalid = || self.error(format!("`{key}` must be {what}"));
        text.map_err(|_| invalid())?
            .map(|text| text.trim().parse().map_err(|_| invalid()))
            .transpose()
    }

    pub(super) fn seconds(&mut self, key: &'static str) -> Result<Option<Duration>> {
        let seconds = self.number::<u64>(key, "a whole number of seconds, without a unit")?;
        Ok(seconds.map(|seconds| Duration::from_secs(seconds.min(SECONDS_MAX))))
    }

    pub(super) fn flag(&mut self, key: &'static str) -> Result<bool> {
        match self.text(key)?.unwrap_or_default().trim().to_lowercase().as_str() {
            "true" | "t" | "1" => Ok(true),
            "false" | "f" | "0" | "" => Ok(false),
            _ => Err(self.error(format!("`{key}` must be true or false"))),
        }
    }

    /// A list of strings, or one string with spaces or commas between the items.
    pub(super) fn list(&mut self, key: &'static str) -> Result<Vec<String>> {
        let items = self.take(key).map_or_else(Vec::new, |value| {
            if let Value::Array(items) = value { items } else { vec![value] }
        });
        let texts: Option<Vec<_>> = items.into_iter().map(scalar).collect();
        let texts =
            texts.ok_or_else(|| self.error(format!("`{key}` must be a list of strings")))?;
        Ok(texts
            .iter()
            .flat_map(|text| text.split([' ', ',']))
            .filter(|item| !item.is_empty())
            .map(str::to_owned)
            .collect())
    }

    pub(super) fn map(&mut self, key: &'static str) -> Result<BTreeMap<String, String>> {
        let entries =
            self.table(key)?.into_iter().map(|(name, value)| Some((name, scalar(value)?)));
        entries
            .collect::<Option<_>>()
            .ok_or_else(|| self.error(format!("the values of `{key}` must be strings")))
    }

    /// Accepts keys that Burrow knows and that have no effect here.
    pub(super) fn ignore(&mut self, keys: &[&'static str]) {
        for key in keys {
            if self.take(key).is_some() {
                self.note_ignored(key);
            }
        }
    }

    /// Records that `key` has no effect, once per kind of section.
    pub(super) fn note_ignored(&self, key: &str) {
        let kind = self.path.split('.').next().unwrap_or_default();
        let name =
            [kind, key].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(".");
        let mut ignored = self.context.ignored.borrow_mut();
        if !ignored.contains(&name) {
            ignored.push(name);
        }
    }

    pub(super) fn warn(&self, message: impl Display) {
        self.context.warnings.borrow_mut().push(self.error(message).to_string());
    }

    /// `message`, prefixed with the name of this section.
    pub(super) fn error(&self, message: impl Display) -> anyhow::Error {
        if self.path.is_empty() {
            anyhow!("{message:#}")
        } else {
            anyhow!("{}: {message:#}", self.path)
        }
    }

    /// Warns about each key that was not taken.
    pub(super) fn finish(self) -> Result<()> {
        for key in self.values.keys() {
            let nearest = self
                .known
                .iter()
                .map(|known| (strsim::damerau_levenshtein(key, known), known))
                .min();
            let nearest = nearest
                .filter(|(distance, known)| *distance <= (known.len() / 3).clamp(1, 2))
                .map(|(_, known)| known);
            match nearest {
                Some(known) if SECURITY_KEYS.contains(known) && !self.path.is_empty() => {
                    return Err(self.error(format!("unknown key {key:?}; did you mean `{known}`?")));
                }
                // An open port must not result from `user` or `pass`.
                _ if self.path.starts_with("httpserver")
                    && (key.starts_with("user") || key.starts_with("pass")) =>
                {
                    return Err(self.error(format!(
                        "unknown key {key:?}; a login needs `username` and `password`"
                    )));
                }
                Some(known) => {
                    self.warn(format!("ignoring unknown key {key:?}; did you mean `{known}`?"))
                }
                None => self.warn(format!("ignoring unknown key {key:?}")),
            }
        }
        Ok(())
    }

    fn take(&mut self, key: &'static str) -> Option<Value> {
        self.known.push(key);
        let written = self.values.remove(key);
        let variable = format!("{}_{key}", self.path).to_uppercase().replace(['.', '-'], "_");
        self.context.overrides.get(&variable).cloned().map(Value::String).or(written)
    }

    fn table(&mut self, key: &'static str) -> Result<Table> {
        self.known.push(key);
        let value = self.values.remove(key).unwrap_or_else(|| Value::Table(Table::new()));
        if let Value::Table(table) = value {
            Ok(table)
        } else {
            Err(self.error(format!("`{key}` must be a table")))
        }
    }
}

fn scalar(value: Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text),
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(number.to_string()),
        Value::Boolean(truth) => Some(truth.to_string()),
        Value::Datetime(time) => Some(time.to_string()),
        Value::Array(_) | Value::Table(_) => None,
    }
}
