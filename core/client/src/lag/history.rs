//! The lag history of each group, for charts.
//!
//! It holds at most [`POINTS_MAX`] points per group, in time order. Older points are further apart:
//! the resolution is about a twentieth of a point's age.

use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::time::Timestamp;
use std::collections::BTreeMap;

/// The maximum number of points per group, about 4 KiB.
const POINTS_MAX: usize = 240;

/// A time, and a group's lag in messages at that time.
pub type Point = (Timestamp, u64);

/// The lag history of all groups.
#[derive(Clone, Debug, Default)]
pub(super) struct History(BTreeMap<String, Vec<Point>>);

impl History {
    pub(super) fn add(&mut self, now: Timestamp, group: &str, lag: u64) {
        if !self.0.contains_key(group) {
            self.0.insert(group.to_owned(), Vec::new());
        }
        let points = self.0.get_mut(group).expect("inserted above");
        // If the clock went back, the later timestamps were wrong.
        points.retain(|(at, _)| *at < now);
        points.push((now, lag));
        if points.len() > POINTS_MAX {
            remove_one_point(points);
        }
    }

    /// Removes the histories that ended before `before`, unless the group still `exists`.
    pub(super) fn forget(&mut self, before: Timestamp, exists: impl Fn(&str) -> bool) {
        self.0.retain(|group, points| {
            exists(group) || points.last().is_some_and(|(at, _)| *at >= before)
        });
    }

    pub(super) fn points(&self, group: &str) -> &[Point] {
        self.0.get(group).map_or(&[], Vec::as_slice)
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = (&String, &Vec<Point>)> {
        self.0.iter()
    }

    /// Restores a history that was saved before a restart.
    pub(super) fn restore(&mut self, group: String, mut points: Vec<Point>) {
        points.shared_sort();
        points.dedup_by_key(|(at, _)| *at);
        let excess = points.len().saturating_sub(POINTS_MAX);
        points.drain(..excess);
        self.0.insert(group, points);
    }
}

/// Removes the inner point whose neighbours are closest together, relative to its age.
fn remove_one_point(points: &mut Vec<Point>) {
    let newest = points[points.len() - 1].0.0;
    let gap = |at: &usize| {
        let (before, age) = (points[at - 1].0.0, newest - points[*at].0.0);
        i128::from(points[at + 1].0.0 - before) * 1_000_000 / i128::from(age.max(1))
    };
    let least = (1..points.len() - 1).min_by_key(gap).expect("there are inner points");
    points.remove(least);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_week_is_kept_and_the_last_minutes_at_full_resolution() {
        let mut history = History::default();
        let week = 604_800 / 10;
        (0..week).for_each(|n| history.add(Timestamp(n * 10_000), "g", 5));
        let points = history.points("g");
        assert_eq!(
            (points.len(), points[0].0, points[POINTS_MAX - 1].0),
            (POINTS_MAX, Timestamp(0), Timestamp((week - 1) * 10_000))
        );
        assert!(points.is_sorted_by(|a, b| a.0 < b.0));
        let newest = (week - 1) * 10_000;
        let coarse = points
            .windows(2)
            .map(|pair| (newest - pair[0].0.0, pair[1].0.0 - pair[0].0.0))
            .find(|(age, gap)| *gap > 10_000 + age / 5);
        assert_eq!(coarse, None, "gaps are small relative to their age");
    }

    #[test]
    fn a_clock_that_goes_back_drops_later_points() {
        let mut history = History::default();
        [(10, 1), (20, 2), (15, 3)]
            .iter()
            .for_each(|(at, lag)| history.add(Timestamp(*at), "g", *lag));
        assert_eq!(history.points("g"), [(Timestamp(10), 1), (Timestamp(15), 3)]);
    }

    #[test]
    fn the_history_of_a_removed_group_expires() {
        let mut history = History::default();
        history.add(Timestamp(10), "there", 1);
        history.add(Timestamp(10), "gone", 1);
        history.restore("young".to_owned(), vec![(Timestamp(30), 1), (Timestamp(20), 2)]);
        history.forget(Timestamp(20), |group| group == "there");
        assert_eq!(
            history.groups().map(|(group, _)| group.as_str()).collect::<Vec<_>>(),
            ["there", "young"]
        );
    }
}
