//! Configuration precedence: topic config, dynamic broker config, dynamic cluster default, static
//! broker config, then Kafka's default.
//!
//! Source: KIP-226; Kafka's `KafkaConfigSchema` and `ConfigHelper`.

use super::key::{Key, Value};
use super::limit_keys::{BASE_MEMORY, Limit, MEMORY};
use super::{Properties, broker_keys};

/// Where a value comes from, as DescribeConfigs reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Source {
    /// Set for this topic.
    Topic,
    /// Set for this group.
    Group,
    /// Set dynamically for this broker.
    Broker,
    /// Set dynamically for all brokers.
    Cluster,
    /// Set in the broker's own file.
    Static,
    /// Not set anywhere.
    Default,
}

impl Source {
    /// Its number in DescribeConfigs and CreateTopics (`DescribeConfigsResponse.ConfigSource`).
    #[must_use]
    pub fn wire(self) -> i8 {
        match self {
            Self::Topic => 1,
            Self::Group => 8,
            Self::Broker => 2,
            Self::Cluster => 3,
            Self::Static => 4,
            Self::Default => 5,
        }
    }
}

/// One of the settings that apply to a key. They are listed in order of precedence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synonym {
    /// The name under which it was set.
    pub name: String,
    /// As it was set; `None` where it must not be shown.
    pub value: Option<String>,
    /// Where it was set.
    pub source: Source,
}

/// The layers below a topic's own configs, in order of precedence.
#[derive(Clone, Copy, Debug)]
pub struct Layers<'a> {
    /// Set dynamically for this broker.
    pub broker: &'a Properties,
    /// Set dynamically for all brokers.
    pub cluster: &'a Properties,
    /// Set in its file.
    pub fixed: &'a Properties,
    /// The bytes of memory available to the process, which is the default of `node.memory.bytes`.
    pub detected_memory: Option<u64>,
}

impl<'a> Layers<'a> {
    /// Only static properties: there is no dynamic config, and no detected memory.
    pub fn of_static(fixed: &'a Properties) -> Self {
        static EMPTY: Properties = Properties::new();
        Self { broker: &EMPTY, cluster: &EMPTY, fixed, detected_memory: None }
    }

    /// The layers and their sources, in order of precedence.
    pub fn each(&self) -> impl Iterator<Item = (Source, &'a Properties)> + use<'a> {
        [
            (Source::Broker, self.broker),
            (Source::Cluster, self.cluster),
            (Source::Static, self.fixed),
        ]
        .into_iter()
    }

    /// The value of a broker property and its source. Values that no longer parse are skipped.
    #[must_use]
    pub fn of(&self, key: &Key) -> (Option<String>, Source) {
        for (source, properties) in self.each() {
            if let Some(value) = properties.get(key.name).and_then(|text| key.parse(text).ok()) {
                return (Some(value.to_string()), source);
            }
        }
        (
            self.memory_default(key).or_else(|| key.default_value().map(|value| value.to_string())),
            Source::Default,
        )
    }

    /// The value of a numeric broker property that has a default.
    pub(super) fn number(&self, name: &str) -> i64 {
        broker_keys::key(name)
            .and_then(|key| self.of(key).0?.parse().ok())
            .expect("the key is a number with a default")
    }

    /// The default of a key, if it depends on the node's memory.
    fn memory_default(&self, key: &Key) -> Option<String> {
        if key.name == MEMORY {
            let detected = self.detected_memory.and_then(|bytes| i64::try_from(bytes).ok());
            return Some(detected.unwrap_or(BASE_MEMORY).max(1).to_string());
        }
        let limit = Limit::of_key(key.name)?;
        let Value::Number(base) = key.default_value()? else { return None };
        Some(limit.scale(base, self.number(MEMORY)).to_string())
    }

    /// The synonyms of the broker property `name`, as Kafka lists them. `family` has the equivalent
    /// keys in other units, in order of precedence. The list starts at `name`.
    #[must_use]
    pub fn synonyms(&self, name: &str, family: &[&Key]) -> Vec<Synonym> {
        let mut found = Vec::new();
        for (source, properties) in self.each() {
            for key in family {
                if let Some(value) = properties.get(key.name) {
                    found.push(synonym(key, Some(value.clone()), source));
                }
            }
        }
        for key in family {
            if let Some(value) = self.memory_default(key).or_else(|| key.default.map(str::to_owned))
            {
                found.push(synonym(key, Some(value), Source::Default));
            }
        }
        // Kafka drops the entries before the requested name, so a broker that sets only hours shows
        // no synonym for the milliseconds.
        let first = found.iter().position(|s| s.name == name).unwrap_or(found.len());
        found.split_off(first)
    }
}

fn synonym(key: &Key, value: Option<String>, source: Source) -> Synonym {
    Synonym { name: key.name.to_owned(), value: value.filter(|_| !key.is_sensitive()), source }
}
