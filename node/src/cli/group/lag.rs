//! Computes a group's lag. A partition without a committed offset counts in full, so a group that
//! makes no progress never looks caught up.

use crate::cli::offsets::{self, Bounds, Offsets};
use anyhow::Result;
use klamm_net::client::admin::Admin;
use klamm_protocol::id::Offset;
use klamm_protocol::topic::TopicPartition;
use std::collections::{BTreeMap, BTreeSet};

/// How far a group has come.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) committed: Offsets,
    /// The members to which each partition is assigned.
    pub(super) owners: BTreeMap<TopicPartition, String>,
    /// The lag that the broker reports for a share group, which leaves out the complete records
    /// above the start offset.
    pub(super) reported: BTreeMap<TopicPartition, i64>,
}

impl Progress {
    fn partitions(&self) -> impl Iterator<Item = &TopicPartition> {
        self.committed.keys().chain(self.owners.keys())
    }

    /// The lag of its partitions, if it is known, and of the other partitions of their topics that
    /// have records.
    pub(super) fn lags(&self, (starts, ends): &Bounds) -> BTreeMap<TopicPartition, Option<i64>> {
        let mut lags: BTreeMap<_, _> = self.partitions().map(|part| (part.clone(), None)).collect();
        let topics: BTreeSet<&str> = self.partitions().map(|part| &*part.topic).collect();
        for topic in topics {
            for (part, end) in
                ends.range(TopicPartition::new(topic, 0)..=TopicPartition::new(topic, i32::MAX))
            {
                let start = starts.get(part).copied().unwrap_or(Offset::ZERO);
                let next =
                    self.committed.get(part).map_or(start, |committed| start.max(*committed));
                let lag =
                    end.since(next).clamp(0, self.reported.get(part).copied().unwrap_or(i64::MAX));
                if lag > 0 || lags.contains_key(part) {
                    lags.insert(part.clone(), Some(lag));
                }
            }
        }
        lags
    }
}

/// The bounds of all partitions of the topics that these groups read.
pub(super) async fn bounds<'a>(
    admin: &mut Admin,
    groups: impl Iterator<Item = &'a Progress>,
) -> Result<Bounds> {
    let mut parts: BTreeSet<TopicPartition> =
        groups.flat_map(Progress::partitions).cloned().collect();
    let names: BTreeSet<String> = parts.iter().map(|part| part.topic.to_string()).collect();
    for topic in admin.metadata(Some(&Vec::from_iter(names))).await?.topics {
        let name = topic.name.unwrap_or_default();
        parts.extend(
            topic
                .partitions
                .iter()
                .map(|it| TopicPartition::new(name.as_str(), it.partition_index.0)),
        );
    }
    offsets::known_bounds(admin, &Vec::from_iter(parts)).await
}
