//! Finds the groups that have offsets of a topic, without visiting any others.

use crate::runtime::steps::after;
use klamm_protocol::collections::{SortedMap, SortedSet};

/// Group ids by topic name.
#[derive(Clone, Debug, Default)]
pub(super) struct TopicIndex(SortedMap<String, SortedSet<String>>);

impl TopicIndex {
    pub(super) fn insert(&mut self, topic: &str, group: &str) {
        if !self.0.get(topic).is_some_and(|groups| groups.contains(group)) {
            self.0.entry(topic.to_owned()).or_default().insert(group.to_owned());
        }
    }

    pub(super) fn remove(&mut self, topic: &str, group: &str) {
        let Some(groups) = self.0.get_mut(topic) else { return };
        groups.remove(group);
        if groups.is_empty() {
            self.0.remove(topic);
        }
    }

    /// Removes a group of the first topic.
    pub(super) fn pop_first(&mut self) -> Option<String> {
        let groups = self.0.values_mut().next()?;
        let group = groups.pop_first();
        if groups.is_empty() {
            self.0.pop_first();
        }
        group
    }

    /// The topic's first group, or the one that follows `last`.
    pub(super) fn next_group(&self, topic: &str, last: Option<&str>) -> Option<&String> {
        self.0.get(topic)?.range::<str, _>(after(last)).next()
    }
}
