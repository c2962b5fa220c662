//! A number that a group can override, within the bounds that the broker sets.

use super::table::{BrokerKey, GroupKey};
use super::{Layers, Properties};
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(super) struct Bounded {
    /// The group's key.
    name: &'static str,
    default: i32,
    min: i32,
    max: i32,
}

impl Bounded {
    /// `broker_keys` hold the default, the minimum and the maximum.
    pub(super) fn new(
        fixed: &Properties,
        key: GroupKey<i32>,
        broker_keys: [BrokerKey<i32>; 3],
    ) -> Self {
        let [default, min, max] = broker_keys.map(|key| Layers::of_static(fixed).get(key));
        Self { name: key.name, default, min, max }
    }

    pub(super) fn from_zero(key: GroupKey<i32>, default: i32, max: i32) -> Self {
        Self { name: key.name, default, min: 0, max }
    }

    fn set_in(self, own: &Properties) -> Option<i32> {
        own.get(self.name)?.trim().parse().ok()
    }

    /// The value for a group with the configs `own`. The bounds may have changed since the group
    /// set it.
    pub(super) fn of(self, own: &Properties) -> i32 {
        self.set_in(own).map_or(self.default, |value| value.max(self.min).min(self.max))
    }

    pub(super) fn duration_of(self, own: &Properties) -> Duration {
        Duration::from_millis(self.of(own).unsigned_abs().into())
    }

    /// The largest value that a group can have.
    pub(super) fn largest(self) -> i32 {
        self.default.max(self.max)
    }

    pub(super) fn validate(self, own: &Properties) -> Result<(), String> {
        match self.set_in(own).filter(|value| *value < self.min || *value > self.max) {
            Some(_) => Err(format!(
                "{} must be in the range {} to {} inclusive.",
                self.name, self.min, self.max
            )),
            None => Ok(()),
        }
    }

    /// If the group sets either, this one must be the greater.
    pub(super) fn validate_above(self, other: Self, own: &Properties) -> Result<(), String> {
        if self.set_in(own).or(other.set_in(own)).is_some() && self.of(own) <= other.of(own) {
            return Err(format!("{} must be greater than {}", self.name, other.name));
        }
        Ok(())
    }
}
