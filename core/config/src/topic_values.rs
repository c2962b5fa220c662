//! Resolves a topic configuration key to its effective value.

use super::Properties;
use super::key::{Key, Unit, Value};
use super::layers::{Layers, Source, Synonym};
use super::table::{TopicKey, ValueType};
use super::topic_keys::{CLEANUP_POLICY, RETENTION_MS};

impl Layers<'_> {
    /// The value of a key for a topic with the settings `own`.
    #[must_use]
    pub fn of_topic<T: ValueType>(&self, key: TopicKey<T>, own: &Properties) -> T {
        key.or_default(key.key.configured(own, *self).map(|(value, _)| value))
    }
}

impl Key {
    /// The effective value of a topic key for a topic with the settings `own`, and its source.
    /// `None` is Kafka's null.
    #[must_use]
    pub fn effective(&self, own: &Properties, layers: Layers<'_>) -> (Option<Value>, Source) {
        match self.configured(own, layers) {
            Some((value, source)) => (Some(value), source),
            None => (self.default_value(), Source::Default),
        }
    }

    fn configured(&self, own: &Properties, layers: Layers<'_>) -> Option<(Value, Source)> {
        if let Some(value) = own.get(self.name).and_then(|text| self.parse(text).ok()) {
            return Some((value, Source::Topic));
        }
        for (source, properties) in layers.each() {
            for key in self.inherits {
                if let Some(value) =
                    properties.get(key.name).and_then(|text| self.convert(text, key.unit))
                {
                    return Some((value, source));
                }
            }
        }
        None
    }

    /// The synonyms of a topic key, as Kafka lists them, in order of precedence.
    #[must_use]
    pub fn synonyms(&self, own: &Properties, layers: Layers<'_>) -> Vec<Synonym> {
        let mut all = Vec::new();
        if let Some(text) = own.get(self.name) {
            let shown = self.parse(text).map_or_else(|_| text.clone(), |value| value.to_string());
            all.push(Synonym {
                name: self.name.to_owned(),
                value: Some(shown),
                source: Source::Topic,
            });
        }
        if let Some(first) = self.inherits.first() {
            all.extend(layers.synonyms(first.name, self.inherits));
        }
        all
    }

    fn convert(&self, text: &str, unit: Unit) -> Option<Value> {
        let by = match unit {
            // In a broker property, any negative retention also means unlimited.
            Unit::Same
                if self.name == RETENTION_MS.name
                    && text.trim().parse::<i64>().is_ok_and(|ms| ms < 0) =>
            {
                return Some(Value::Number(-1));
            }
            Unit::Same => return self.parse(text).ok(),
            Unit::Minutes => 60_000,
            Unit::Hours => 3_600_000,
        };
        // A negative time means unlimited in any unit.
        let count: i64 = text.trim().parse().ok()?;
        Some(Value::Number(if count < 0 { -1 } else { count.checked_mul(by)? }))
    }
}

/// Whether `cleanup.policy` lists it.
pub fn has_policy(policy: &str, own: &Properties, layers: Layers<'_>) -> bool {
    layers.of_topic(CLEANUP_POLICY, own).iter().any(|it| it == policy)
}
