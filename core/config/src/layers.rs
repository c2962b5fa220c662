//! Configuration precedence: topic config, dynamic broker config, dynamic cluster default, static
//! broker config, then Kafka's default.
//!
//! Source: KIP-226; Kafka's `KafkaConfigSchema` and `ConfigHelper`.

use super::Properties;
use super::key::{Key, Value};
use super::keys::NODE_MEMORY_BYTES;
use super::limit_keys::{BASE_MEMORY, Limit};
use super::table::{BrokerKey, ValueType};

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

    /// The value of a broker key.
    #[must_use]
    pub fn get<T: ValueType>(&self, key: BrokerKey<T>) -> T {
        key.or_default(self.configured(key.key).or_else(|| self.memory_default(key.key)))
    }

    /// The value of a broker key of any type. `None` is Kafka's null.
    #[must_use]
    pub fn value(&self, key: &Key) -> Option<Value> {
        self.configured(key).or_else(|| self.memory_default(key)).or_else(|| key.default_value())
    }

    /// The value in the highest layer that has one. Values that no longer parse are skipped.
    fn configured(&self, key: &Key) -> Option<Value> {
        self.each().find_map(|(_, properties)| key.parse(properties.get(key.name)?).ok())
    }

    /// The memory that the default limits follow.
    pub(super) fn memory(&self) -> i64 {
        let configured = NODE_MEMORY_BYTES.or_default(self.configured(NODE_MEMORY_BYTES.key));
        configured.unwrap_or_else(|| self.available_memory())
    }

    fn available_memory(&self) -> i64 {
        let detected = self.detected_memory.and_then(|bytes| i64::try_from(bytes).ok());
        detected.unwrap_or(BASE_MEMORY).max(1)
    }

    /// The default of a key, if it depends on the node's memory.
    fn memory_default(&self, key: &Key) -> Option<Value> {
        if key.name == NODE_MEMORY_BYTES.name {
            return Some(Value::Number(self.available_memory()));
        }
        Some(Value::Number(Limit::of_key(key.name)?.default_for(self.memory())))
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
            let scaled = self.memory_default(key).map(|value| value.to_string());
            if let Some(value) = scaled.or_else(|| key.default.map(str::to_owned)) {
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
