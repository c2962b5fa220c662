//! Parses typed values from the raw properties, collecting one error line per invalid value.

use super::given::Given;
use klamm_config::{BrokerKey, ValueType};

pub(super) struct ValueParser<'a> {
    pub(super) given: &'a Given,
    pub(super) problems: &'a mut Vec<String>,
}

impl ValueParser<'_> {
    /// Notes that the value of `key` is wrong, and what would be right, unless something is known
    /// to be wrong with it already.
    pub(super) fn wrong(&mut self, key: &str, want: &str) {
        let cited = self.given.cite(key);
        if !self.problems.iter().any(|known| known.starts_with(&cited)) {
            self.problems.push(format!("{cited}: {want}"));
        }
    }

    /// The value of `key`. If that is invalid, `check_values` has reported it, and this is the
    /// default.
    pub(super) fn value<T: ValueType>(&self, key: BrokerKey<T>) -> T {
        key.read(self.given.get(key.name))
    }

    /// A whole number from `min` to `max`, for a key whose row allows more because Kafka's does.
    pub(super) fn number(&mut self, key: &str, min: i64, max: i64) -> Option<i64> {
        let number = self.given.get(key)?.parse().ok().filter(|it| (min..=max).contains(it));
        if number.is_none() {
            let want = if max == i64::MAX {
                format!("expected an integer of at least {min}")
            } else {
                format!("expected an integer from {min} to {max}")
            };
            self.wrong(key, &want);
        }
        number
    }
}
