//! Sorts the given keys into errors and warnings. Like Kafka, klamm starts despite keys that it
//! does not know or use. It refuses a setting that asks for protection it cannot give, and a likely
//! misspelling of a durability, retention or security key.
//!
//! Which keys there are is core's table. TLS and SASL settings are validated when
//! `klamm_server::security` loads them.

use super::given::{Given, Origin};
use super::providers::PROVIDERS;
use super::{bucket, listeners, secrets};
use klamm_config::known::{self, Class};
use klamm_config::{ineffective, protective, remote};
use klamm_metadata::security::{ALLOW_EVERYONE, AUTHORIZER, STANDARD_AUTHORIZER, SUPER_USERS};

/// The keys that ask for protection, and what would be missing.
const PROTECTIONS: &[(&str, &str)] = &[
    (
        "alter.config.policy.class.name",
        "klamm cannot load a policy class, so it would accept settings that the policy forbids",
    ),
    (
        "client.quota.callback.class",
        "klamm cannot load a quota class, so clients would not be throttled",
    ),
    (
        "create.topic.policy.class.name",
        "klamm cannot load a policy class, so it would create topics that the policy forbids",
    ),
    (
        "principal.builder.class",
        "klamm cannot load a principal builder, so principals would have other names",
    ),
    ("transaction.two.phase.commit.enable", "klamm does not support two-phase commit (KIP-939)"),
];

/// Besides the TLS and SASL keys and those that delete data, these must not fall back to their
/// defaults because of a typo.
const CRITICAL: &[&str] = &[
    ALLOW_EVERYONE,
    AUTHORIZER,
    SUPER_USERS,
    "default.replication.factor",
    "http.basic.auth.users",
    "http.ssl.enable",
    "listener.security.protocol.map",
    "log.cleaner.enable",
    "log.durability",
    "log.flush.interval.messages",
    "log.flush.interval.ms",
    "offsets.topic.replication.factor",
    "security.inter.broker.protocol",
    "share.coordinator.state.topic.min.isr",
    "share.coordinator.state.topic.replication.factor",
    "transaction.state.log.min.isr",
    "transaction.state.log.replication.factor",
];

/// A typo in one of these is critical if no key of its group is set. The data would go to another
/// directory, or the node would open a plaintext port or form a cluster of its own.
const ESSENTIAL: [&[&str]; 4] = [
    &["log.dir", "log.dirs"],
    &["listeners"],
    &["process.roles"],
    &["controller.quorum.voters", "controller.quorum.bootstrap.servers"],
];

/// Bitnami's image has Kafka's keys in `KAFKA_CFG_*`.
const BITNAMI_PREFIX: &str = "cfg.";
/// The variables with which that image sets up logins.
const BITNAMI_LOGINS: [&str; 6] = [
    "client.users",
    "client.passwords",
    "inter.broker.user",
    "inter.broker.password",
    "controller.user",
    "controller.password",
];

const CLIENT_AUTH: &str = "ssl.client.auth";

/// The number of edits within which an unknown key counts as a misspelling of a critical one.
const NEAR_MISS: usize = 2;

/// Whether a `KLAMM_` variable of this key means something.
#[must_use]
pub fn is_known(key: &str) -> bool {
    known::class(key).is_some()
        || is_provider_setting(key)
        || key.starts_with(bucket::OPTION_PREFIX)
}

fn is_provider_setting(key: &str) -> bool {
    let setting = key.strip_prefix(PROVIDERS).and_then(|rest| rest.strip_prefix('.'));
    setting.is_some_and(|setting| setting.ends_with(".class") || setting.contains(".param."))
}

/// Whether the value of `key` decides anything.
pub(super) fn is_needed(key: &str) -> bool {
    known::class(key) == Some(Class::Used)
        || asks_for_protection(key)
        || key.starts_with(bucket::OPTION_PREFIX)
}

/// Whether the node uses the protocol that a TLS or SASL key belongs to.
pub(super) fn has_listener_for(given: &Given, key: &str) -> bool {
    let (listeners, has_https) = (
        listeners::in_use(given),
        given.get("http.ssl.enable").is_some_and(|it| it.eq_ignore_ascii_case("true")),
    );
    if known::without_listener(key).starts_with("ssl.") {
        has_https || listeners.iter().any(|(_, protocol)| protocol.has_tls())
    } else {
        listeners.iter().any(|(_, protocol)| protocol.has_sasl())
    }
}

/// Whether a security key or the bucket's URL is empty, or the key has no listener to apply to. Its
/// value is then not validated.
pub(super) fn is_inactive(given: &Given, key: &str, value: &str) -> bool {
    ([ALLOW_EVERYONE, remote::URL].contains(&key) && value.is_empty())
        || (known::is_tls_or_sasl(key) && (value.is_empty() || !has_listener_for(given, key)))
}

pub(super) fn asks_for_protection(key: &str) -> bool {
    missing_protection(key).is_some()
}

fn missing_protection(key: &str) -> Option<&'static str> {
    PROTECTIONS
        .iter()
        .find(|(name, _)| *name == known::without_listener(key))
        .map(|(_, missing)| *missing)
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
    /// Unknown environment variables, which share one line of `unknown`.
    variables: Vec<String>,
}

pub(super) fn check(given: &Given) -> Findings {
    let mut findings = Findings::default();
    let (mut unused, mut security) = (Vec::new(), Vec::new());
    for (key, value) in given.iter().filter(|(key, _)| !is_provider_setting(key)) {
        match known::class(key) {
            None if key.starts_with(bucket::OPTION_PREFIX) && bucket::url(given).is_some() => {}
            None => findings.unknown_key(given, key, value),
            Some(Class::Ignored) => unused.push(key),
            Some(Class::Refused) if known::is_allowed(key, value) => {}
            Some(Class::Refused) => match missing_protection(key) {
                Some(missing) => findings.errors.push(format!(
                    "{}: {missing}; remove the key if that is acceptable",
                    given.cite(key)
                )),
                None => unused.push(key),
            },
            Some(Class::Used) if known::is_tls_or_sasl(key) && !has_listener_for(given, key) => {
                security.push(key)
            }
            Some(Class::Used) if known::is_tls_or_sasl(key) => findings.check_prefix(given, key),
            Some(Class::Used) => {
                findings.warnings.extend(
                    ineffective::reason(key, value)
                        .map(|why| format!("{} has no effect: {why}", given.cite(key))),
                );
            }
        }
    }
    if !findings.variables.is_empty() {
        findings.unknown.push(format!(
            "ignoring environment variables that match no configuration key: {}",
            findings.variables.join(", ")
        ));
    }
    if !unused.is_empty() {
        findings.warnings.push(format!(
            "ignoring Kafka configuration keys that klamm does not use: {}",
            unused.join(", ")
        ));
    }
    if !security.is_empty() {
        let keys = security.join(", ");
        findings.warnings.push(format!(
            "ignoring security keys, because no listener uses their protocol (TLS or SASL): {keys}"
        ));
    }
    findings.errors.extend(bucket::conflict(given));
    findings.check_flushes(given);
    findings.check_authorizer(given);
    findings
}

impl Findings {
    fn unknown_key(&mut self, given: &Given, key: &str, value: &str) {
        let (nearest, origin) = (nearest(key), given.origin(key).expect("it was given"));
        let is_shown = matches!(origin, Origin::Environment(_))
            || nearest.is_some_and(|(_, edits)| edits <= NEAR_MISS)
            || (secrets::is_property_name(key, value)
                && (nearest.is_some() || !given.follows_secret(key)));
        let mut line = if is_shown {
            format!("unknown configuration key `{key}` ({origin})")
        } else {
            format!(
                "unknown configuration key {} ({origin}); is a `\\` missing at the end of the \
                 previous line?",
                secrets::HIDDEN
            )
        };
        if let Some(why) = why_fatal(given, key, value, nearest) {
            return self.errors.push(format!("{line}; {why}"));
        }
        if key.ends_with(CLIENT_AUTH) && !value.eq_ignore_ascii_case("none") {
            self.check_prefix(given, key);
        }
        if let Origin::Environment(name) = origin {
            return self.variables.push(name.clone());
        }
        if key.starts_with("zookeeper.") {
            line.push_str("; klamm does not use ZooKeeper");
        } else if let Some((name, _)) = nearest {
            line.push_str(&format!("; did you mean `{name}`?"));
        }
        self.unknown.push(line);
    }

    /// A misspelt listener name would silently leave that listener with the defaults. Nodes with
    /// different roles may share a file, though.
    fn check_prefix(&mut self, given: &Given, key: &str) {
        let Some(rest) = key.strip_prefix("listener.name.") else { return };
        let mapped = given
            .get(super::protocol::MAP)
            .unwrap_or_default()
            .split(',')
            .filter_map(|entry| Some(entry.split_once(':')?.0.trim()));
        let mut names = listeners::in_use(given)
            .into_iter()
            .map(|(name, _)| name)
            .chain(mapped.chain(["http"]).map(str::to_owned));
        if !names.any(|name| {
            rest.to_ascii_lowercase().starts_with(&format!("{}.", name.to_ascii_lowercase()))
        }) {
            let notes =
                if key.ends_with(CLIENT_AUTH) { &mut self.errors } else { &mut self.unknown };
            let is_variable = matches!(given.origin(key), Some(Origin::Environment(_)));
            let hint = if is_variable { ", and write `__` for a `_` in the name" } else { "" };
            notes.push(format!(
                "{}: no listener has this name; correct or remove the key{hint}",
                given.cite(key)
            ));
        } else if rest.contains(|c: char| c.is_ascii_uppercase()) {
            let notes =
                if may_admit_more(given, key) { &mut self.errors } else { &mut self.warnings };
            notes.push(format!(
                "{}: Kafka ignores this key because of its capitals; write it in lower case, or \
                 remove it",
                given.cite(key)
            ));
        }
    }

    fn check_authorizer(&mut self, given: &Given) {
        let set = |key| given.get(key).filter(|value| !value.is_empty());
        match set(AUTHORIZER) {
            Some(STANDARD_AUTHORIZER) => {}
            Some(_) => self.errors.push(format!(
                "{}: klamm cannot load this class; it has {STANDARD_AUTHORIZER}",
                given.cite(AUTHORIZER)
            )),
            None if set(SUPER_USERS).is_some() => {
                self.warnings.push(format!(
                    "`{SUPER_USERS}` has no effect: without `{AUTHORIZER}`, every client may do \
                     everything"
                ));
            }
            None => {}
        }
        let is_malformed = |user: &str| {
            !user.trim().is_empty() && (!user.contains(':') || user.contains(",User:"))
        };
        if set(AUTHORIZER)
            .and(set(SUPER_USERS))
            .is_some_and(|users| users.split(';').any(is_malformed))
        {
            self.errors.push(format!(
                "{}: expected principals separated by semicolons, as in User:admin;User:node",
                given.cite(SUPER_USERS)
            ));
        }
    }

    fn check_flushes(&mut self, given: &Given) {
        if given.get("log.durability") != Some("page-cache") {
            return;
        }
        let asks_for_flush = |key: &&str| {
            given.get(key).is_some_and(|value| !value.is_empty() && value != "9223372036854775807")
        };
        for key in ["log.flush.interval.messages", "log.flush.interval.ms"]
            .into_iter()
            .filter(asks_for_flush)
        {
            self.errors.push(format!(
                "{}: klamm syncs every append with `log.durability=fsync` and none with \
                 `page-cache`; use fsync, or remove the key",
                given.cite(key)
            ));
        }
    }
}

/// Whether a listener's `key` may admit clients that Kafka refuses, which uses the global key or
/// the default instead.
fn may_admit_more(given: &Given, key: &str) -> bool {
    const ADMISSION: [&str; 4] = [
        "ssl.truststore.",
        "sasl.enabled.mechanisms",
        "sasl.oauthbearer.expected.",
        "sasl.oauthbearer.jwks.endpoint.url",
    ];
    const NAMING: [&str; 2] = ["ssl.principal.mapping.rules", "sasl.oauthbearer.sub.claim.name"];
    let property = known::without_listener(key);
    if property == CLIENT_AUTH {
        let is_required =
            |key| given.get(key).is_some_and(|value| value.eq_ignore_ascii_case("required"));
        return is_required(CLIENT_AUTH) && !is_required(key);
    }
    let replaces_global =
        given.is_set(property) && ADMISSION.iter().any(|start| property.starts_with(start));
    let is_used = given.get(&key.to_ascii_lowercase()).is_none();
    is_used
        && given.get(key) != given.get(property)
        && (replaces_global || NAMING.contains(&property))
}

/// Why a node must not start with this unknown key.
fn why_fatal(
    given: &Given,
    key: &str,
    value: &str,
    nearest: Option<(&str, usize)>,
) -> Option<String> {
    let has_roles = given.is_set("process.roles");
    // Each broker of such a cluster would silently become a cluster of its own.
    if !has_roles && strsim::osa_distance(&normalized(key), "zookeeper.connect") <= NEAR_MISS {
        return Some(
            "klamm does not use ZooKeeper: set `process.roles` and the controller quorum, as for \
             Kafka 4"
                .to_owned(),
        );
    }
    if BITNAMI_LOGINS.contains(&key)
        && !value.is_empty()
        && !has_listener_for(given, "sasl.jaas.config")
    {
        return Some(
            "klamm does not read the logins of Bitnami's image, and no listener uses SASL; see \
             docs/guide/install.md#containers"
                .to_owned(),
        );
    }
    if let [first, second, rest] = key.splitn(3, '.').collect::<Vec<_>>()[..]
        && (1..=NEAR_MISS)
            .contains(&strsim::osa_distance(&format!("{first}.{second}"), "listener.name"))
        && known::is_tls_or_sasl(&format!("listener.name.{rest}"))
    {
        return Some(
            "did you mean the prefix `listener.name.`? Correct or remove it: the key affects \
             security"
                .to_owned(),
        );
    }
    if nearest.is_none_or(|(_, edits)| edits > NEAR_MISS) {
        let name = meant_retention_key(&normalized(key))?;
        return Some(format!(
            "did you mean `{name}`? Correct or remove it: that key decides when data is deleted"
        ));
    }
    let (name, _) = nearest?;
    match key.strip_prefix(BITNAMI_PREFIX) {
        Some(meant) if given.get(meant) == Some(value) => None,
        Some(_) => (!has_roles || name == "listeners" || is_critical(given, name)).then(|| {
            "klamm does not read the KAFKA_CFG_* variables of Bitnami's image; remove `CFG_` from \
             the name"
                .to_owned()
        }),
        None => is_critical(given, name).then(|| {
            format!(
                "did you mean `{name}`? Correct or remove it: that key affects durability, \
                 retention or security"
            )
        }),
    }
}

/// The key that is meant by the name of a topic config, or by a retention with a unit that does not
/// exist.
fn meant_retention_key(key: &str) -> Option<&'static str> {
    let of_topic = |name: &str| {
        protective::topic_name(name)
            .is_some_and(|topic| strsim::osa_distance(key, topic) <= NEAR_MISS)
    };
    let stem =
        key.strip_prefix("log.").unwrap_or(key).rsplit_once('.').map_or(key, |(stem, _)| stem);
    let has_other_unit = match stem {
        "retention" => Some("log.retention.ms"),
        "local.retention" => Some("log.local.retention.ms"),
        "offsets.retention" => Some("offsets.retention.minutes"),
        _ => None,
    };
    protective::keys().find(|name| of_topic(name)).or(has_other_unit)
}

fn is_critical(given: &Given, name: &str) -> bool {
    let is_missing = ESSENTIAL
        .iter()
        .any(|group| group.contains(&name) && !group.iter().any(|key| given.is_set(key)));
    let deletes = protective::keys().any(|key| key == name);
    is_missing
        || deletes
        || CRITICAL.contains(&name)
        || known::is_tls_or_sasl(name)
        || known::class(name) == Some(Class::Refused)
}

/// Case, the kind of separator, and the prefixes of a listener and of Bitnami's image do not count.
fn normalized(key: &str) -> String {
    let key = key.strip_prefix(BITNAMI_PREFIX).unwrap_or(key).to_ascii_lowercase();
    known::without_listener(&key).replace(['_', '-'], ".")
}

/// The known key that `key` most resembles, and the edits between them.
fn nearest(key: &str) -> Option<(&'static str, usize)> {
    let key = normalized(key);
    let candidates = known::names().filter(|name| name.len().abs_diff(key.len()) <= name.len() / 2);
    let (name, edits) = candidates
        .map(|name| (name, strsim::osa_distance(&key, name)))
        .min_by_key(|(_, edits)| *edits)?;
    (edits <= key.len().div_ceil(3)).then_some((name, edits))
}
