//! The settings that control data deletion and access, as one node registers them
//! (docs/internals/adr/0029).
//!
//! They are encoded in the names of features that are never finalized, because Kafka's controller
//! preserves those but drops unknown tagged fields.

use super::image::{Image, Resource};
use crate::security::{ALLOW_EVERYONE, AUTHORIZER, SUPER_USERS};
use klamm_config::Properties;
use klamm_config::protective::SETTINGS;
use klamm_protocol::id::BrokerId;
use std::collections::BTreeMap;

/// Announced by each node that registers its settings, even if it sets none.
const MARKER: &str = "klamm.settings";
/// Followed by `KEY=VALUE` for a setting of the node's file.
const SET: &str = "klamm.settings.set.";
/// Like `SET`, for a setting that was removed from the file. The active controller adds it.
const KEPT: &str = "klamm.settings.kept.";
/// The number of principals per feature name. Both the length of a name and the number of features
/// are limited.
const PRINCIPALS_PER_FEATURE: usize = 16;

const ACCESS_KEYS: [&str; 3] = [AUTHORIZER, SUPER_USERS, ALLOW_EVERYONE];

pub(super) type Features = BTreeMap<String, (i16, i16)>;

/// One node's values of the settings that control data deletion and access.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeSettings {
    /// By broker key, including the kept ones.
    pub(super) values: Properties,
    /// The keys whose values are from an earlier file.
    pub(super) kept: Vec<String>,
}

impl NodeSettings {
    /// Reads the settings from a node's config file.
    pub fn of_file(fixed: &Properties) -> Self {
        let deletion_settings = SETTINGS
            .iter()
            .filter_map(|setting| Some((setting.name.to_owned(), setting.value_in(fixed)?)));
        let access_settings = ACCESS_KEYS
            .into_iter()
            .filter_map(|key| Some((key.to_owned(), fixed.get(key)?.trim().to_owned())));
        Self { values: deletion_settings.chain(access_settings).collect(), kept: Vec::new() }
    }

    /// The names of the features to register.
    pub fn features(&self) -> Vec<String> {
        let settings = self.values.iter().flat_map(|(key, value)| encode(SET, key, value));
        std::iter::once(MARKER.to_owned()).chain(settings).collect()
    }

    /// `None` for Kafka and older releases, which register no settings.
    pub(super) fn decode<'a>(names: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        let mut settings = Self::default();
        let mut has_marker = false;
        for name in names {
            has_marker |= name == MARKER;
            let kept = name.strip_prefix(KEPT);
            let Some((key, value)) =
                kept.or(name.strip_prefix(SET)).and_then(|rest| rest.split_once('='))
            else {
                continue;
            };
            if let Some(earlier) = settings.values.get_mut(key) {
                earlier.push(';');
                earlier.push_str(value);
            } else {
                settings.values.insert(key.to_owned(), value.to_owned());
                settings.kept.extend(kept.map(|_| key.to_owned()));
            }
        }
        has_marker.then_some(settings)
    }

    /// The keys of `self` that `next` lacks, and whose defaults would delete more data or grant
    /// more access.
    fn lost_in(&self, next: &Self, is_broker: bool) -> Vec<&'static str> {
        let mut lost = Vec::new();
        for setting in SETTINGS.iter().filter(|setting| is_broker || setting.is_used_by_controller)
        {
            let default = setting.default_value();
            if setting
                .value_in(&self.values)
                .is_some_and(|value| setting.most_protective(value, default.clone()) != default)
            {
                lost.push(setting.name);
            }
        }
        if self.values.get(AUTHORIZER).is_some_and(|class| !class.is_empty())
            && !next.values.contains_key(AUTHORIZER)
        {
            lost.extend(ACCESS_KEYS);
        }
        lost.retain(|key| self.values.contains_key(*key) && !next.values.contains_key(*key));
        lost
    }
}

fn encode(prefix: &str, key: &str, value: &str) -> Vec<String> {
    let parts: Vec<&str> = value.split(';').collect();
    parts
        .chunks(PRINCIPALS_PER_FEATURE)
        .map(|chunk| format!("{prefix}{key}={}", chunk.join(";")))
        .collect()
}

/// The features of a registration that hold its settings.
pub(super) fn setting_features(features: &Features) -> impl Iterator<Item = &str> {
    let from = (std::ops::Bound::Included(MARKER), std::ops::Bound::Unbounded);
    features
        .range::<str, _>(from)
        .map(|(name, _)| name.as_str())
        .take_while(|name| name.starts_with(MARKER))
}

impl Image {
    /// The features to add to a new registration of the only broker, or of the only dedicated
    /// controller. No other node's value would protect against a line missing from its file, so its
    /// previous value stays until the file sets the key again.
    pub(super) fn kept_settings<'a>(
        &self,
        id: BrokerId,
        is_broker: bool,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Vec<String> {
        let mut peers: Vec<(BrokerId, &Features)> = if is_broker {
            self.brokers().iter().map(|(id, it)| (*id, &it.features)).collect()
        } else {
            self.controllers().iter().map(|(id, it)| (*id, &it.features)).collect()
        };
        peers.retain(|(_, features)| features.contains_key(MARKER));
        let previous = peers
            .iter()
            .find(|(peer, _)| *peer == id)
            .and_then(|(_, it)| NodeSettings::decode(setting_features(it)));
        let Some((previous, next)) = previous.zip(NodeSettings::decode(names)) else {
            return Vec::new();
        };
        let mut lost = previous.lost_in(&next, is_broker);
        lost.retain(|key| peers.len() == 1 || previous.kept.iter().any(|kept| kept == key));
        lost.into_iter().flat_map(|key| encode(KEPT, key, &previous.values[key])).collect()
    }

    /// The keys that only this broker sets, and whose defaults would delete more data or grant more
    /// access on the other brokers.
    pub(super) fn settings_only_of(&self, id: BrokerId) -> Vec<&'static str> {
        let mut own = NodeSettings::default();
        let mut others = None;
        for (broker, registration) in self.brokers() {
            let Some(file) = NodeSettings::decode(setting_features(&registration.features)) else {
                continue;
            };
            let settings = if *broker == id {
                &mut own
            } else {
                others.get_or_insert_with(NodeSettings::default)
            };
            settings.values.extend(
                file.values.into_iter().chain(self.properties(&Resource::broker(*broker)).clone()),
            );
        }
        let mut lost = others.map_or_else(Vec::new, |others| own.lost_in(&others, true));
        lost.retain(|key| !self.properties(&Resource::all_brokers()).contains_key(*key));
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::collections::SortedSet;

    #[test]
    fn a_long_list_of_super_users_is_registered_in_few_features() {
        let users: Vec<String> =
            (0..2000).map(|number| format!("User:CN=client-{number},O=a")).collect();
        let features =
            NodeSettings::of_file(&Properties::from([(SUPER_USERS.to_owned(), users.join(";"))]))
                .features();
        assert!(features.len() < 200 && features.iter().all(|name| name.len() < 1000));
        let decoded = NodeSettings::decode(features.iter().rev().map(String::as_str))
            .expect("it has the marker");
        assert!(
            decoded.values[SUPER_USERS].split(';').collect::<SortedSet<_>>()
                == users.iter().map(String::as_str).collect()
        );
    }
}
