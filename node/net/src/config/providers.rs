//! Kafka's config providers (KIP-297, KIP-421): replaces `${provider:key}` and
//! `${provider:path:key}` in values.
//!
//! Source: Kafka's `ConfigTransformer` and its file, directory and environment providers. Only the
//! values that klamm needs are resolved, so a password that it has no use for is never read.

use super::given::Given;
use super::{encoding, properties, secrets, validate};
use anyhow::{Context as _, Result, anyhow};
use klamm_config::known;
use regex::Regex;
use std::env::VarError;
use std::io;
use std::path::{Component, Path};

/// The key that lists the providers, and the prefix of their settings.
pub(super) const PROVIDERS: &str = "config.providers";
const PACKAGE: &str = "org.apache.kafka.common.config.provider.";

/// Resolves the variables in `given`. A failing provider adds to `problems`. A variable without a
/// value stays as written, as in Kafka; the returned warnings name those.
pub(super) fn resolve(given: &mut Given, problems: &mut Vec<String>) -> Vec<String> {
    // The listeners decide which TLS and SASL settings are needed.
    let mut warnings = resolve_keys(
        given,
        |_, key| validate::is_needed(key) && !known::is_tls_or_sasl(key),
        false,
        problems,
    );
    let is_active = |given: &Given, key: &str| {
        validate::is_needed(key)
            && known::is_tls_or_sasl(key)
            && validate::has_listener_for(given, key)
    };
    warnings.extend(resolve_keys(given, is_active, false, problems));
    warnings
}

/// Like `resolve`, for the keys that `is_needed` selects. With `needs_all`, every variable without
/// a value is a problem.
pub(super) fn resolve_keys(
    given: &mut Given,
    is_needed: impl Fn(&Given, &str) -> bool,
    needs_all: bool,
    problems: &mut Vec<String>,
) -> Vec<String> {
    let unread = given.iter().filter(|(key, value)| {
        value.contains("${") && !given.is_provided(key) && *key != PROVIDERS
    });
    let unread: Vec<_> = unread
        .filter(|(key, _)| is_needed(given, key))
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect();
    let mut warnings = Vec::new();
    for (key, written) in unread {
        let mut unresolved = Vec::new();
        let resolved = substitute(given, &written, &mut unresolved);
        let cited = given.cite(&key);
        for Unresolved { why, may_be_text } in unresolved {
            // `${name}` is a group there.
            if may_be_text && key.ends_with("ssl.principal.mapping.rules") {
                continue;
            }
            // A literal `${...}` as a directory name would put the data in an unintended directory.
            // As a password, it could be guessed.
            let is_never_text =
                [".dir", ".dirs", ".auth.users"].iter().any(|end| key.ends_with(end));
            let is_problem =
                is_never_text || (!may_be_text && (needs_all || secrets::is_secret(&key, "")));
            if is_problem { &mut *problems } else { &mut warnings }
                .push(format!("{cited}: unresolved variable: {why}"));
        }
        match resolved {
            Ok(value) if value == written => {}
            Ok(value) => given.provide(&key, value.trim().to_owned()),
            Err(why) => problems.push(format!("{cited}: {why:#}")),
        }
    }
    warnings
}

/// A `${...}` that stays as written.
struct Unresolved {
    why: String,
    /// It may be ordinary text, such as a part of a password.
    may_be_text: bool,
}

fn substitute(given: &Given, written: &str, unresolved: &mut Vec<Unresolved>) -> Result<String> {
    let (mut value, mut rest) = (String::new(), written);
    while let Some((before, after)) = rest.split_once("${")
        && let Some((variable, after)) = after.split_once('}')
    {
        value.push_str(before);
        rest = after;
        unresolved.push(match look_up(given, variable)? {
            Lookup::Found(text) => {
                value.push_str(&text);
                continue;
            }
            Lookup::Missing(why) => Unresolved { why, may_be_text: false },
            // The message quotes nothing of it.
            Lookup::NoProvider => {
                let is_edge = |c: Option<char>| c.is_none_or(|c| "\"'=; ".contains(c));
                let is_whole_value =
                    is_edge(before.chars().last()) && is_edge(after.chars().next());
                let why = format!(
                    "`${{...}}` names no provider in {PROVIDERS}; a variable is ${{provider:key}} \
                     or ${{provider:path:key}}"
                );
                Unresolved { why, may_be_text: !is_whole_value || !variable.contains(':') }
            }
        });
        value.extend(["${", variable, "}"]);
    }
    Ok(value + rest)
}

/// What a provider has for a variable.
enum Lookup {
    Found(String),
    /// With the reason.
    Missing(String),
    NoProvider,
}

fn look_up(given: &Given, variable: &str) -> Result<Lookup> {
    let Some((name, rest)) = variable.split_once(':').filter(|(name, _)| !name.is_empty()) else {
        return Ok(Lookup::NoProvider);
    };
    let (path, key) = rest.split_once(':').unwrap_or(("", rest));
    let setting = |suffix: &str| given.get(&format!("{PROVIDERS}.{name}.{suffix}"));
    let is_listed = given
        .get(PROVIDERS)
        .is_some_and(|names| names.split(',').any(|listed| listed.trim() == name));
    let class = match (is_listed, setting("class")) {
        (true, Some(class)) => class,
        (false, None) => return Ok(Lookup::NoProvider),
        _ => {
            return Ok(Lookup::Missing(format!(
                "list {name} in {PROVIDERS} and set {PROVIDERS}.{name}.class"
            )));
        }
    };
    match class.strip_prefix(PACKAGE) {
        Some("EnvVarConfigProvider") if path.is_empty() => {
            environment(key, setting("param.allowlist.pattern"))
        }
        Some("EnvVarConfigProvider") => Err(anyhow!("EnvVarConfigProvider takes no path")),
        Some("FileConfigProvider" | "DirectoryConfigProvider")
            if !is_allowed(path, setting("param.allowed.paths")) =>
        {
            Ok(Lookup::Missing(format!(
                "{path} is outside of {PROVIDERS}.{name}.param.allowed.paths"
            )))
        }
        Some("FileConfigProvider") => file(path, key),
        Some("DirectoryConfigProvider") => directory(path, key),
        Some(_) | None => Err(anyhow!(
            "cannot load the config provider {class}; klamm has FileConfigProvider, \
             DirectoryConfigProvider and EnvVarConfigProvider of {}",
            PACKAGE.trim_end_matches('.')
        )),
    }
}

fn environment(name: &str, allowlist: Option<&str>) -> Result<Lookup> {
    if let Some(pattern) = allowlist {
        let allowed = Regex::new(&format!("^(?:{pattern})$"))
            .map_err(|_| anyhow!("allowlist.pattern is not a supported regular expression"))?;
        if !allowed.is_match(name) {
            return Ok(Lookup::Missing(format!(
                "{name} does not match the provider's allowlist.pattern"
            )));
        }
    }
    match std::env::var(name) {
        Ok(value) => Ok(Lookup::Found(value)),
        Err(VarError::NotPresent) => {
            Ok(Lookup::Missing(format!("the environment variable {name} is not set")))
        }
        Err(VarError::NotUnicode(_)) => {
            Err(anyhow!("the environment variable {name} is not valid UTF-8"))
        }
    }
}

fn file(path: &str, key: &str) -> Result<Lookup> {
    let text = encoding::read(Path::new(path)).with_context(|| format!("cannot read {path}"))?;
    let entries = properties::parse(&text)
        .map_err(|line| anyhow!("{path}:{line}: malformed \\uXXXX escape"))?;
    let entry = entries.into_iter().rfind(|entry| entry.key == key);
    Ok(entry.map_or_else(
        || Lookup::Missing(format!("{path} has no key {key}")),
        |entry| Lookup::Found(entry.value),
    ))
}

/// The key is the name of a file directly in the directory.
fn directory(path: &str, key: &str) -> Result<Lookup> {
    let missing = Lookup::Missing(format!("{path} has no file {key}"));
    if path.is_empty() || key.contains('/') {
        return Ok(missing);
    }
    match encoding::read(&Path::new(path).join(key)) {
        Ok(text) => Ok(Lookup::Found(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(missing),
        Err(error) => Err(anyhow!("cannot read {key} in {path}: {error}")),
    }
}

/// Whether `path` is within one of the `allowed` paths, if there are any.
fn is_allowed(path: &str, allowed: Option<&str>) -> bool {
    let Some(allowed) = allowed.filter(|list| !list.is_empty()) else { return true };
    let path = Path::new(path);
    let mut roots = allowed.split(',').map(str::trim).filter(|root| !root.is_empty());
    path.components().all(|part| part != Component::ParentDir)
        && roots.any(|root| path.starts_with(root))
}
