//! The monitor state that must be saved across restarts: the history of log end offsets and of lag.
//! Commits are read again instead.

use super::cluster::{Cluster, Ends, TopicState};
use super::history::Point;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use std::collections::BTreeMap;

/// How many points of each end offset curve are saved: enough to estimate a record's age.
const ENDS_MAX: usize = 32;

/// The saved history of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedHistory {
    /// The lag history of each group.
    pub lags: BTreeMap<String, Vec<Point>>,
    /// The end offset history of each partition.
    pub ends: BTreeMap<TopicPartition, Vec<(Timestamp, Offset)>>,
}

impl Cluster {
    /// The history to save for a restart.
    #[must_use]
    pub fn saved_history(&self) -> SavedHistory {
        let ends = self.topics.iter().flat_map(|(topic, topic_state)| {
            let part = |partition| TopicPartition { topic: topic.clone(), partition };
            topic_state
                .ends
                .iter()
                .map(move |(partition, ends)| (part(*partition), ends.curve.points(ENDS_MAX)))
        });
        SavedHistory {
            lags: self
                .history
                .groups()
                .map(|(group, points)| (group.clone(), points.clone()))
                .collect(),
            ends: ends.collect(),
        }
    }

    /// Restores a saved history. Call this before any observation. The first poll removes topics
    /// that were deleted in the meantime.
    pub fn restore(&mut self, saved_history: SavedHistory) {
        for (group, points) in saved_history.lags {
            self.history.restore(group, points);
        }
        for (part, points) in saved_history.ends {
            let topic_state: &mut TopicState = self.topics.entry(part.topic).or_default();
            let Ok(number) = usize::try_from(part.partition.0) else { continue };
            topic_state.partitions = topic_state.partitions.max(number.saturating_add(1));
            let ends: &mut Ends = topic_state.ends.entry(part.partition).or_default();
            for (at, end) in points {
                ends.curve.add(at, end);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Settings, TimeLag};
    use super::*;
    use std::time::Duration;

    #[test]
    fn time_lag_survives_a_restart() {
        let part = TopicPartition::new("words", 1);
        let topics = [("words".into(), Some(2))].into();
        let at = |second: i64| Timestamp(second * 1000);
        let mut first = Cluster::new(Settings::default());
        first.record_topics(&topics);
        (0..100).for_each(|n| first.record_end(at(n * 10), &part, Offset(n * n)));
        first.read_commit(at(990), "g", &part, Offset(2500), at(990));
        first.record_lag(at(990));

        let mut second = Cluster::new(Settings::default());
        second.restore(first.saved_history());
        assert_eq!(
            (second.curve("g"), second.groups().count()),
            (&[(at(990), 9801 - 2500)][..], 0)
        );
        second.record_topics(&topics);
        second.record_end(at(1200), &part, Offset(9900));
        second.read_commit(at(1200), "g", &part, Offset(2500), at(990));
        let lag = second
            .report("g", at(1200))
            .and_then(|report| report.max_time_lag())
            .expect("it is behind");
        assert!(
            matches!(lag, TimeLag::About(lag) if lag.abs_diff(Duration::from_secs(700)) < Duration::from_secs(10)),
            "{lag:?}"
        );
    }
}
