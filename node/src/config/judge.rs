//! Sorts the given keys into errors and warnings. Like Kafka, klamm starts despite keys that it does not know or use. It refuses a setting
//! that asks for protection it cannot give, and a likely misspelling of a durability or security key.
//!
//! Which keys there are is core's table. TLS and SASL settings are validated when `crate::security` loads them.

use super::given::Given;
use super::providers::PROVIDERS;
use super::{listeners, secrets};
use klamm_core::config::ineffective;
use klamm_core::config::known::{self, Class};
use klamm_core::security::{ALLOW_EVERYONE, AUTHORIZER, STANDARD_AUTHORIZER, SUPER_USERS};

/// The keys that ask for protection, and what would be missing.
const PROTECTIONS: &[(&str, &str)] = &[
    ("alter.config.policy.class.name", "klamm cannot load a policy class, so it would accept settings that the policy forbids"),
    ("client.quota.callback.class", "klamm cannot load a quota class, so clients would not be throttled"),
    ("create.topic.policy.class.name", "klamm cannot load a policy class, so it would create topics that the policy forbids"),
    ("principal.builder.class", "klamm cannot load a principal builder, so principals would have other names"),
    ("remote.log.storage.system.enable", "klamm has no tiered storage, so old segments would stay on this disk"),
    ("transaction.two.phase.commit.enable", "klamm does not support two-phase commit (KIP-939)"),
];

/// Besides the TLS and SASL keys, these must not fall back to their defaults because of a typo.
const CRITICAL: &[&str] = &[
    ALLOW_EVERYONE,
    AUTHORIZER,
    SUPER_USERS,
    "default.replication.factor",
    "http.basic.auth.users",
    "http.ssl.enable",
    "listener.security.protocol.map",
    "log.durability",
    "log.flush.interval.messages",
    "log.flush.interval.ms",
    "min.insync.replicas",
    "offsets.topic.replication.factor",
    "security.inter.broker.protocol",
    "transaction.state.log.min.isr",
    "transaction.state.log.replication.factor",
    "unclean.leader.election.enable",
];

/// The number of edits within which an unknown key counts as a misspelling of a critical one.
const NEAR_MISS: usize = 2;

/// Whether a `KLAMM_` variable of this key means something.
#[must_use]
pub fn is_known(key: &str) -> bool {
    known::class(key).is_some() || is_provider_setting(key)
}

fn is_provider_setting(key: &str) -> bool {
    let setting = key.strip_prefix(PROVIDERS).and_then(|rest| rest.strip_prefix('.'));
    setting.is_some_and(|setting| setting.ends_with(".class") || setting.contains(".param."))
}

/// Whether the value of `key` decides anything.
pub(super) fn is_needed(key: &str) -> bool {
    known::class(key) == Some(Class::Used) || asks_for_protection(key)
}

/// Whether the node uses the protocol that a TLS or SASL key belongs to.
pub(super) fn has_listener_for(given: &Given, key: &str) -> bool {
    let (listeners, has_https) = (listeners::in_use(given), given.get("http.ssl.enable").is_some_and(|it| it.eq_ignore_ascii_case("true")));
    if known::without_listener(key).starts_with("ssl.") {
        has_https || listeners.iter().any(|(_, protocol)| protocol.has_tls())
    } else {
        listeners.iter().any(|(_, protocol)| protocol.has_sasl())
    }
}

/// Whether a security key is empty, or has no listener to apply to. Its value is then not validated.
pub(super) fn is_inactive(given: &Given, key: &str, value: &str) -> bool {
    (key == ALLOW_EVERYONE && value.is_empty()) || (known::is_tls_or_sasl(key) && (value.is_empty() || !has_listener_for(given, key)))
}

pub(super) fn asks_for_protection(key: &str) -> bool {
    missing_protection(key).is_some()
}

fn missing_protection(key: &str) -> Option<&'static str> {
    PROTECTIONS.iter().find(|(name, _)| *name == known::without_listener(key)).map(|(_, missing)| *missing)
}

/// One line for each finding.
#[derive(Default)]
pub(super) struct Findings {
    /// These stop the start.
    pub(super) errors: Vec<String>,
    /// Unknown keys: warnings, or errors in strict mode.
    pub(super) unknown: Vec<String>,
    /// Known keys that have no effect.
    pub(super) warnings: Vec<String>,
}

pub(super) fn check(given: &Given) -> Findings {
    let mut findings = Findings::default();
    let (mut unused, mut security) = (Vec::new(), Vec::new());
    for (key, value) in given.iter().filter(|(key, _)| !is_provider_setting(key)) {
        match known::class(key) {
            None => findings.unknown_key(given, key, value),
            Some(Class::Ignored) => unused.push(key),
            Some(Class::Refused) if known::is_allowed(key, value) => {}
            Some(Class::Refused) => match missing_protection(key) {
                Some(missing) => findings.errors.push(format!("{}: {missing}; remove the key if that is acceptable", given.cite(key))),
                None => unused.push(key),
            },
            Some(Class::Used) if known::is_tls_or_sasl(key) && !has_listener_for(given, key) => security.push(key),
            Some(Class::Used) if known::is_tls_or_sasl(key) => findings.check_prefix(given, key),
            Some(Class::Used) => {
                findings.warnings.extend(ineffective::reason(key, value).map(|why| format!("{} has no effect: {why}", given.cite(key))));
            }
        }
    }
    if !unused.is_empty() {
        findings.warnings.push(format!("ignoring Kafka configuration keys that klamm does not use: {}", unused.join(", ")));
    }
    if !security.is_empty() {
        let keys = security.join(", ");
        findings.warnings.push(format!("ignoring security keys, because no listener uses their protocol (TLS or SASL): {keys}"));
    }
    findings.check_flushes(given);
    findings.check_authorizer(given);
    findings
}

impl Findings {
    fn unknown_key(&mut self, given: &Given, key: &str, value: &str) {
        let nearest = nearest(key);
        let origin = given.origin(key).map(ToString::to_string).unwrap_or_default();
        let mut line = if nearest.is_some() || secrets::is_property_name(key, value) {
            format!("unknown configuration key `{key}` ({origin})")
        } else {
            format!("unknown configuration key {} ({origin}); is a `\\` missing at the end of the previous line?", secrets::HIDDEN)
        };
        let mut is_error = false;
        if key.starts_with("zookeeper.") {
            line.push_str("; klamm does not use ZooKeeper");
            // Each broker of such a cluster would silently become a cluster of its own.
            if key == "zookeeper.connect" && given.get("process.roles").is_none() {
                line.push_str(": set `process.roles` and the controller quorum, as for Kafka 4");
                is_error = true;
            }
        } else if let Some((name, edits)) = nearest {
            line.push_str(&format!("; did you mean `{name}`?"));
            if edits <= NEAR_MISS && is_critical(given, name) {
                line.push_str(" Correct or remove it: that key affects durability or security");
                is_error = true;
            }
        }
        if is_error { self.errors.push(line) } else { self.unknown.push(line) }
    }

    /// A misspelt listener name would silently leave that listener with the defaults. Nodes with different roles may share a file, though.
    fn check_prefix(&mut self, given: &Given, key: &str) {
        let Some(rest) = key.strip_prefix("listener.name.") else { return };
        let mapped =
            given.get(super::protocol::MAP).unwrap_or_default().split(',').filter_map(|entry| Some(entry.split_once(':')?.0.trim()));
        let mut names = listeners::in_use(given).into_iter().map(|(name, _)| name).chain(mapped.chain(["http"]).map(str::to_owned));
        if !names.any(|name| rest.to_ascii_lowercase().starts_with(&format!("{}.", name.to_ascii_lowercase()))) {
            let notes = if key.ends_with(".ssl.client.auth") { &mut self.errors } else { &mut self.unknown };
            notes.push(format!("{}: no listener has this name; correct or remove the key", given.cite(key)));
        }
    }

    fn check_authorizer(&mut self, given: &Given) {
        let set = |key| given.get(key).filter(|value| !value.is_empty());
        match set(AUTHORIZER) {
            Some(STANDARD_AUTHORIZER) => {}
            Some(_) => self.errors.push(format!("{}: klamm cannot load this class; it has {STANDARD_AUTHORIZER}", given.cite(AUTHORIZER))),
            None if set(SUPER_USERS).is_some() => {
                self.warnings.push(format!("`{SUPER_USERS}` has no effect: without `{AUTHORIZER}`, every client may do everything"));
            }
            None => {}
        }
        let is_malformed = |user: &str| !user.trim().is_empty() && (!user.contains(':') || user.contains(",User:"));
        if set(AUTHORIZER).and(set(SUPER_USERS)).is_some_and(|users| users.split(';').any(is_malformed)) {
            self.errors
                .push(format!("{}: expected principals separated by semicolons, as in User:admin;User:node", given.cite(SUPER_USERS)));
        }
    }

    fn check_flushes(&mut self, given: &Given) {
        if given.get("log.durability") != Some("page-cache") {
            return;
        }
        let asks_for_flush = |key: &&str| given.get(key).is_some_and(|value| !value.is_empty() && value != "9223372036854775807");
        for key in ["log.flush.interval.messages", "log.flush.interval.ms"].into_iter().filter(asks_for_flush) {
            self.errors.push(format!(
                "{}: klamm syncs every append with `log.durability=fsync` and none with `page-cache`; use fsync, or remove the key",
                given.cite(key)
            ));
        }
    }
}

fn is_critical(given: &Given, name: &str) -> bool {
    // Without either key the data would go to /tmp.
    let directories = ["log.dir", "log.dirs"];
    let is_missing_directory = directories.contains(&name) && directories.iter().all(|key| given.get(key).is_none());
    is_missing_directory || CRITICAL.contains(&name) || known::is_tls_or_sasl(name) || known::class(name) == Some(Class::Refused)
}

/// The known key that `key` most resembles, and the edits between them. Case and the kind of separator do not count.
fn nearest(key: &str) -> Option<(&'static str, usize)> {
    let key = known::without_listener(key).to_ascii_lowercase().replace(['_', '-'], ".");
    let candidates = known::names().filter(|name| name.len().abs_diff(key.len()) <= name.len() / 2);
    let (name, edits) = candidates.map(|name| (name, strsim::osa_distance(&key, name))).min_by_key(|(_, edits)| *edits)?;
    (edits <= key.len().div_ceil(3)).then_some((name, edits))
}
