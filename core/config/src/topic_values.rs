//! Resolves a topic configuration key to its effective value.

use super::key::{Key, Value};
use super::layers::{Layers, Source, Synonym};
use super::topic_keys::{TopicKey, Unit, key};
use super::{Properties, broker_keys};

impl TopicKey {
    /// The effective value for a topic with the settings `own`, and its source. `None` is Kafka's
    /// null.
    #[must_use]
    pub fn effective(&self, own: &Properties, layers: Layers<'_>) -> (Option<Value>, Source) {
        if let Some(value) = own.get(self.key.name).and_then(|text| self.key.parse(text).ok()) {
            return (Some(value), Source::Topic);
        }
        for (source, properties) in layers.each() {
            for (name, unit) in self.server {
                if let Some(value) =
                    properties.get(*name).and_then(|text| self.convert(text, *unit))
                {
                    return (Some(value), source);
                }
            }
        }
        (self.key.default_value(), Source::Default)
    }

    /// Its synonyms, as Kafka lists them, in order of precedence.
    #[must_use]
    pub fn synonyms(&self, own: &Properties, layers: Layers<'_>) -> Vec<Synonym> {
        let mut all = Vec::new();
        if let Some(text) = own.get(self.key.name) {
            let shown =
                self.key.parse(text).map_or_else(|_| text.clone(), |value| value.to_string());
            all.push(Synonym {
                name: self.key.name.to_owned(),
                value: Some(shown),
                source: Source::Topic,
            });
        }
        let family: Vec<&Key> =
            self.server.iter().filter_map(|(name, _)| broker_keys::key(name)).collect();
        if let Some((first, _)) = self.server.first() {
            all.extend(layers.synonyms(first, &family));
        }
        all
    }

    fn convert(&self, text: &str, unit: Unit) -> Option<Value> {
        let by = match unit {
            // In a broker property, any negative retention also means unlimited.
            Unit::Same
                if self.key.name == RETENTION
                    && text.trim().parse::<i64>().is_ok_and(|ms| ms < 0) =>
            {
                return Some(Value::Number(-1));
            }
            Unit::Same => return self.key.parse(text).ok(),
            Unit::Minutes => 60_000,
            Unit::Hours => 3_600_000,
        };
        // A negative time means unlimited in any unit.
        let count: i64 = text.trim().parse().ok()?;
        Some(Value::Number(if count < 0 { -1 } else { count.checked_mul(by)? }))
    }
}

/// The key for the retention time.
const RETENTION: &str = "retention.ms";

pub(super) fn value_of(name: &str, own: &Properties, layers: Layers<'_>) -> Value {
    let key = key(name).expect("the key is in the table");
    key.effective(own, layers).0.expect("every typed key has a default")
}

pub(super) fn number_of(name: &str, own: &Properties, layers: Layers<'_>) -> i64 {
    match value_of(name, own, layers) {
        Value::Number(number) => number,
        other @ (Value::Flag(_) | Value::Ratio(_) | Value::Text(_) | Value::List(_)) => {
            panic!("{name} is no number: {other}")
        }
    }
}

pub(super) fn flag_of(name: &str, own: &Properties, layers: Layers<'_>) -> bool {
    value_of(name, own, layers) == Value::Flag(true)
}

/// Whether `cleanup.policy` lists it.
pub fn has_policy(policy: &str, own: &Properties, layers: Layers<'_>) -> bool {
    matches!(value_of("cleanup.policy", own, layers), Value::List(policies) if policies.iter().any(|it| it == policy))
}
