//! The broker settings that delete data, and which of two values of each keeps more
//! (docs/internals/adr/0029).
//!
//! A value is the canonical text in the setting's finest unit, so two values mean the same exactly
//! if they are equal.

use super::{Key, Layers, Properties, Source, Value, keys, topic_keys};

/// Which of two values is more protective.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    /// The larger one.
    Larger,
    /// The larger one, and a negative one is unlimited.
    Limit,
    /// -1 is unlimited, and -2 keeps everything that the total retention keeps.
    LocalLimit,
    /// `false`.
    Disabled,
    /// `true`.
    Enabled,
    /// Only the cleanup policies that both list.
    Policies,
}

/// A setting that all nodes must agree on.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The broker key in the finest unit.
    pub name: &'static str,
    key: &'static Key,
    order: Order,
    /// Whether the active controller acts on it.
    pub is_used_by_controller: bool,
}

/// All settings that nodes must agree on, by name.
pub const SETTINGS: [Setting; 15] = [
    Setting::of_controller(keys::DELETE_TOPIC_ENABLE.key, Order::Disabled),
    Setting::of_controller(keys::INTERNAL_TOPIC_PROTECTION_ENABLE.key, Order::Enabled),
    Setting::of_broker(keys::LOG_CLEANER_DELETE_RETENTION_MS.key, Order::Larger),
    Setting::of_broker(keys::LOG_CLEANER_MAX_COMPACTION_LAG_MS.key, Order::Larger),
    Setting::of_broker(keys::LOG_CLEANER_MIN_COMPACTION_LAG_MS.key, Order::Larger),
    Setting::of_broker(keys::LOG_CLEANUP_POLICY.key, Order::Policies),
    Setting::of_broker(keys::LOG_LOCAL_RETENTION_BYTES.key, Order::LocalLimit),
    Setting::of_broker(keys::LOG_LOCAL_RETENTION_MS.key, Order::LocalLimit),
    Setting::of_broker(keys::LOG_RETENTION_BYTES.key, Order::Limit),
    Setting::of_broker(keys::LOG_RETENTION_MS.key, Order::Limit),
    Setting::of_controller(keys::MIN_INSYNC_REPLICAS.key, Order::Larger),
    Setting::of_broker(keys::OFFSETS_RETENTION_MINUTES.key, Order::Larger),
    Setting::of_broker(keys::PRODUCER_ID_EXPIRATION_MS.key, Order::Larger),
    Setting::of_broker(keys::TRANSACTIONAL_ID_EXPIRATION_MS.key, Order::Larger),
    Setting::of_controller(keys::UNCLEAN_LEADER_ELECTION_ENABLE.key, Order::Disabled),
];

/// The broker keys of these settings, in all units.
pub fn keys() -> impl Iterator<Item = &'static str> {
    SETTINGS.iter().flat_map(|setting| {
        let other_units = setting.topic_key().into_iter().flat_map(|key| &key.inherits[1..]);
        std::iter::once(setting.name).chain(other_units.map(|key| key.name))
    })
}

/// The topic config that overrides one of these settings.
#[must_use]
pub fn topic_name(key: &str) -> Option<&'static str> {
    Some(SETTINGS.iter().find(|setting| setting.name == key)?.topic_key()?.name)
}

impl Setting {
    const fn of_broker(key: &'static Key, order: Order) -> Self {
        Self { name: key.name, key, order, is_used_by_controller: false }
    }

    const fn of_controller(key: &'static Key, order: Order) -> Self {
        Self { name: key.name, key, order, is_used_by_controller: true }
    }

    /// Whether a dedicated controller that does not set it stands for the default. Its file usually
    /// omits what concerns brokers.
    pub fn has_default_on_controller(&self) -> bool {
        self.is_used_by_controller && self.name != keys::MIN_INSYNC_REPLICAS.name
    }

    /// The value that `properties` set, in any unit.
    pub fn value_in(&self, properties: &Properties) -> Option<String> {
        if properties.is_empty() {
            return None;
        }
        let Some(key) = self.topic_key() else {
            return Some(self.canonical(self.key.parse(properties.get(self.name)?).ok()?));
        };
        let none = Properties::new();
        let (value, source) = key.effective(&none, Layers::of_static(properties));
        if source == Source::Default {
            return None;
        }
        value.map(|value| self.canonical(value))
    }

    /// The value of a node that does not set it.
    pub fn default_value(&self) -> String {
        let key = self.topic_key().unwrap_or(self.key);
        self.canonical(key.default_value().expect("each of these settings has a default"))
    }

    /// A value that deletes only what both would delete.
    pub fn most_protective(&self, one: String, other: String) -> String {
        let rank = |text: &str| match (self.order, text.parse::<i64>().unwrap_or(0)) {
            (Order::Disabled, _) => (text == "false", 0),
            (Order::Enabled, _) => (text == "true", 0),
            (Order::Limit | Order::LocalLimit, number) => (number < 0, number),
            (Order::Larger | Order::Policies, number) => (false, number),
        };
        if self.order == Order::Policies {
            let common: Vec<&str> =
                one.split(',').filter(|policy| other.split(',').any(|it| it == *policy)).collect();
            return common.join(",");
        }
        if rank(&one) >= rank(&other) { one } else { other }
    }

    fn topic_key(&self) -> Option<&'static Key> {
        let mut all = topic_keys::ALL.iter().copied();
        all.find(|key| key.inherits.first().is_some_and(|first| first.name == self.name))
    }

    fn canonical(&self, value: Value) -> String {
        match value {
            Value::Number(..0) if self.order == Order::Limit => "-1".to_owned(),
            Value::List(policies) => {
                let listed: Vec<&str> = ["compact", "delete"]
                    .into_iter()
                    .filter(|name| policies.iter().any(|it| it == name))
                    .collect();
                listed.join(",")
            }
            Value::Flag(_) | Value::Number(_) | Value::Ratio(_) | Value::Text(_) => {
                value.to_string()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setting(name: &str) -> &'static Setting {
        SETTINGS.iter().find(|setting| setting.name == name).expect("it is in the table")
    }

    #[test]
    fn every_setting_is_a_broker_key_that_accepts_its_default() {
        for setting in SETTINGS {
            let set = Properties::from([(setting.name.to_owned(), setting.default_value())]);
            assert_eq!(setting.value_in(&set), Some(setting.default_value()), "{}", setting.name);
        }
        assert!(keys().all(|name| crate::known::key(name).is_some()));
    }

    #[test]
    fn units_and_spellings_do_not_count_as_differences() {
        for (name, key, text, value) in [
            ("log.retention.ms", "log.retention.hours", "2", "7200000"),
            ("log.retention.ms", "log.retention.minutes", " 120 ", "7200000"),
            ("log.retention.ms", "log.retention.hours", "-5", "-1"),
            ("log.retention.bytes", "log.retention.bytes", "-7", "-1"),
            ("log.cleanup.policy", "log.cleanup.policy", "delete, compact", "compact,delete"),
            ("delete.topic.enable", "delete.topic.enable", "FALSE", "false"),
        ] {
            assert_eq!(
                setting(name)
                    .value_in(&Properties::from([(key.to_owned(), text.to_owned())]))
                    .as_deref(),
                Some(value),
                "{key}"
            );
        }
    }

    #[test]
    fn the_value_that_keeps_more_wins() {
        for (name, one, other, winner) in [
            ("log.retention.ms", "900", "1000", "1000"),
            ("log.retention.bytes", "-1", "1000", "-1"),
            ("log.local.retention.ms", "-2", "1000", "-2"),
            ("log.local.retention.ms", "-2", "-1", "-1"),
            ("log.cleanup.policy", "compact", "delete", ""),
            ("log.cleanup.policy", "compact,delete", "delete", "delete"),
            ("unclean.leader.election.enable", "true", "false", "false"),
            ("min.insync.replicas", "1", "3", "3"),
        ] {
            for (first, second) in [(one, other), (other, one)] {
                assert_eq!(
                    setting(name).most_protective(first.to_owned(), second.to_owned()),
                    winner,
                    "{name}: {first}, {second}"
                );
            }
        }
    }
}
