//! What each dynamic security config means for this node, given its file.

use crate::security::{BROKER_MECHANISM, CONTROLLER_MECHANISM};
use anyhow::{Result, anyhow};
use klamm_config::known::{self, Class};
use klamm_config::security;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::Resource;
use klamm_metadata::security::Secret;
use klamm_net::config::protocol::Protocol;
use klamm_net::config::scope::Scope;
use klamm_net::config::{self, Config, listeners};
use std::collections::BTreeMap;

/// Dynamic configs by name. Any value may be a password.
pub(crate) type Configs = BTreeMap<String, Secret>;

pub(super) const CLIENT_AUTH: &str = "ssl.client.auth";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Applied,
    /// It is read only from the file, which has the same value.
    Redundant,
    /// Its listener, protocol or SASL mechanism is not in use.
    Inactive,
    /// It is read only from the file, which has another value.
    Conflict,
}

impl Effect {
    /// `can_apply` is false for a config that has to match the file whatever its name is.
    pub(super) fn of(config: &Config, (name, value): (&String, &Secret), can_apply: bool) -> Self {
        let key = Key::parse(name);
        if !key.is_active(config) {
            Self::Inactive
        } else if can_apply
            && security::is_applied(name)
            && !key.is_of_http(config)
            && !key.weakens_client_auth(config, value)
        {
            Self::Applied
        } else if key.is_in_file(config, String::from_utf8_lossy(value.expose()).trim()) {
            Self::Redundant
        } else {
            Self::Conflict
        }
    }

    /// Why the config `name` is not in effect.
    pub(super) fn explain(self, name: &str) -> Option<String> {
        let why = match self {
            Self::Applied | Self::Redundant => return None,
            Self::Inactive => {
                "has no effect: its listener, protocol or SASL mechanism is not in use"
            }
            Self::Conflict => {
                "differs from the configuration file, and klamm cannot apply it; set the same \
                 value in the file, or remove the dynamic config"
            }
        };
        Some(format!("the dynamic config `{}` {why}", name.escape_debug()))
    }
}

/// The parts of `listener.name.LISTENER.MECHANISM.PROPERTY`.
struct Key<'a> {
    name: &'a str,
    listener: Option<&'a str>,
    mechanism: Option<&'a str>,
    property: &'a str,
}

impl<'a> Key<'a> {
    fn parse(name: &'a str) -> Self {
        let property = known::without_listener(name);
        let mut prefix = name[..name.len() - property.len()].split_terminator('.').skip(2);
        let (listener, implied) =
            (prefix.next(), property.starts_with("sasl.oauthbearer.").then_some("oauthbearer"));
        Self { name, listener, mechanism: prefix.next().or(implied), property }
    }

    fn covers(&self, listener: &str) -> bool {
        self.listener.is_none_or(|own| own.eq_ignore_ascii_case(listener))
    }

    /// The HTTP port has settings like a listener, but only from the file.
    fn is_of_http(&self, config: &Config) -> bool {
        self.listener == Some("http")
            && !listeners::in_use(&config.given).iter().any(|(name, _)| self.covers(name))
    }

    /// Kafka and release ad398ea may have run with such a config without applying it, so an upgrade
    /// would open the listener.
    fn weakens_client_auth(&self, config: &Config, value: &Secret) -> bool {
        self.property == CLIENT_AUTH
            && self.scope(config).text(CLIENT_AUTH).eq_ignore_ascii_case("required")
            && !value.expose().trim_ascii().eq_ignore_ascii_case(b"required")
    }

    fn scope<'c>(&self, config: &'c Config) -> Scope<'c> {
        self.listener.map_or_else(
            || Scope::global(&config.given),
            |listener| Scope::listener(&config.given, listener),
        )
    }

    fn is_active(&self, config: &Config) -> bool {
        let global = Scope::global(&config.given);
        let is_used_by = |(listener, protocol): &(String, Protocol)| {
            if self.property.starts_with("ssl.") {
                return protocol.has_tls();
            }
            let mut enabled =
                Scope::listener(&config.given, listener).list("sasl.enabled.mechanisms");
            enabled.extend([BROKER_MECHANISM, CONTROLLER_MECHANISM].map(|key| global.text(key)));
            protocol.has_sasl()
                && self
                    .mechanism
                    .is_none_or(|own| enabled.iter().any(|it| it.eq_ignore_ascii_case(own)))
        };
        !known::is_tls_or_sasl(self.name)
            || self.is_of_http(config)
            || listeners::in_use(&config.given)
                .iter()
                .filter(|(name, _)| self.covers(name))
                .any(is_used_by)
    }

    /// Whether the file, or else the default, gives the setting this value.
    fn is_in_file(&self, config: &Config, value: &str) -> bool {
        let given = &config.given;
        let names = [Scope::global(given).name(self.name), self.scope(config).name(self.property)];
        match names.iter().find(|name| given.get(name).is_some()) {
            Some(name) => [given.get(name), given.as_written(name)].contains(&Some(value)),
            None if known::class(self.name) == Some(Class::Refused) => {
                known::is_allowed(self.name, value)
            }
            None => known::key(self.property).and_then(|key| key.default) == Some(value),
        }
    }
}

/// The security configs that are set for `resource`.
pub(super) fn stored(image: &Image, resource: &Resource) -> Configs {
    security::select(image.properties(resource))
        .into_iter()
        .map(|(name, value)| (name, Secret::new(value)))
        .collect()
}

/// Those of a node's configs that it applies.
pub(super) fn applied(config: &Config, mut configs: Configs) -> Configs {
    configs.retain(|name, value| Effect::of(config, (name, value), true) == Effect::Applied);
    configs
}

pub(super) fn of_listener<'a>(
    configs: &'a Configs,
    listener: &'a str,
) -> impl Iterator<Item = (&'a String, &'a Secret)> {
    configs.iter().filter(move |(name, _)| Key::parse(name).covers(listener))
}

/// The configuration with `applied` over its file, validated like a file.
pub(super) fn overlay(config: &Config, applied: &Configs) -> Result<Config> {
    if applied.is_empty() {
        return Ok(config.clone());
    }
    let mut given = config.given.clone();
    applied.iter().for_each(|(name, value)| given.set_dynamic(name, value));
    let loaded = config::read(given).map_err(|problems| anyhow!(problems.join("; ")))?;
    Ok(Config { given: loaded.config.given, ..config.clone() })
}
