//! The history of a partition's log end offset, used to convert lag in messages to lag in time.
//!
//! It holds at most [`POINTS_MAX`] points, non-decreasing in time and offset. When it is full, the
//! least significant point is dropped, so steady growth is covered far into the past and bursts are
//! preserved.

use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use std::time::Duration;

/// The maximum number of points per partition, about 2 KiB.
const POINTS_MAX: usize = 128;

/// The age of the next record that a consumer will read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimeLag {
    /// An estimate, accurate to the polling interval of end offsets.
    About(Duration),
    /// A lower bound: the record is older than the first observed end offset.
    AtLeast(Duration),
}

impl TimeLag {
    /// The estimate or the lower bound.
    #[must_use]
    pub fn duration(self) -> Duration {
        match self {
            Self::About(duration) | Self::AtLeast(duration) => duration,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Point {
    at: Timestamp,
    end: Offset,
}

/// The end offsets of one partition over time.
#[derive(Clone, Debug, Default)]
pub(super) struct Curve {
    points: Vec<Point>,
}

impl Curve {
    /// Records that the end offset was `end` at `now`. Time never decreases, even if the clock
    /// does. If the log was truncated or recreated, points beyond `end` are dropped.
    pub(super) fn add(&mut self, now: Timestamp, end: Offset) {
        self.points.retain(|point| point.end <= end);
        let at = self.points.last().map_or(now, |newest| newest.at.max(now));
        let new = Point { at, end };
        if let [.., a, b] = self.points[..]
            && triangle_area(a, b, new) == 0
        {
            self.points.pop();
        }
        self.points.push(new);
        if self.points.len() > POINTS_MAX {
            self.remove_one_point();
        }
    }

    /// The age of the record at `committed`, or `None` if there are no points.
    pub(super) fn time_lag(&self, committed: Offset, now: Timestamp) -> Option<TimeLag> {
        let newest = self.points.last()?;
        if newest.end <= committed {
            return Some(TimeLag::About(Duration::ZERO));
        }
        let after = self.points.partition_point(|point| point.end <= committed);
        let Some(before) = after.checked_sub(1) else {
            return Some(TimeLag::AtLeast(since(now, self.points[0].at)));
        };
        let (before, after) = (self.points[before], self.points[after]);
        let share = |whole: i64| {
            i128::from(whole) * i128::from(committed.since(before.end))
                / i128::from(after.end.since(before.end))
        };
        let written = before.at.0
            + i64::try_from(share(after.at.0 - before.at.0)).expect("a fraction of an i64");
        Some(TimeLag::About(since(now, Timestamp(written))))
    }

    /// The points, thinned to at most `max_points`.
    pub(super) fn points(&self, max_points: usize) -> Vec<(Timestamp, Offset)> {
        let mut thinned = self.clone();
        while thinned.points.len() > max_points.max(2) {
            thinned.remove_one_point();
        }
        thinned.points.iter().map(|point| (point.at, point.end)).collect()
    }

    /// Removes the inner point whose removal changes the curve least.
    fn remove_one_point(&mut self) {
        let least = (1..self.points.len() - 1)
            .min_by_key(|n| triangle_area(self.points[n - 1], self.points[*n], self.points[n + 1]));
        self.points.remove(least.expect("there are inner points"));
    }
}

/// Twice the area of the triangle of three points, which measures the change from removing the
/// middle one (Visvalingam).
fn triangle_area(a: Point, b: Point, c: Point) -> u128 {
    let across = i128::from(b.at.0 - a.at.0) * i128::from(c.end.since(a.end));
    let along = i128::from(c.at.0 - a.at.0) * i128::from(b.end.since(a.end));
    across.abs_diff(along)
}

fn since(now: Timestamp, earlier: Timestamp) -> Duration {
    Duration::from_millis(u64::try_from(now.0.saturating_sub(earlier.0)).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    /// A curve from pairs of seconds and end offsets.
    fn curve(points: &[(i64, i64)]) -> Curve {
        let mut curve = Curve::default();
        points.iter().for_each(|(second, end)| curve.add(Timestamp(second * 1000), Offset(*end)));
        curve
    }

    fn about(seconds: u64) -> Option<TimeLag> {
        Some(TimeLag::About(Duration::from_secs(seconds)))
    }

    fn lag(curve: &Curve, committed: i64, second: i64) -> Option<TimeLag> {
        curve.time_lag(Offset(committed), Timestamp(second * 1000))
    }

    #[test]
    fn time_lag_is_the_age_of_the_committed_offset() {
        let curve = curve(&[(0, 0), (10, 100), (20, 300)]);
        assert_eq!(lag(&curve, 300, 25), about(0), "nothing is left to read");
        assert_eq!(lag(&curve, 100, 25), about(15));
        assert_eq!(lag(&curve, 50, 25), about(20), "half-way between 0 s and 10 s");
        assert_eq!(lag(&curve, 260, 30), about(12), "written at 18 s");
    }

    #[test]
    fn lag_before_the_first_point_is_a_lower_bound() {
        let curve = curve(&[(10, 100), (20, 300)]);
        assert_eq!(lag(&curve, 99, 25), Some(TimeLag::AtLeast(Duration::from_secs(15))));
        assert_eq!(lag(&Curve::default(), 99, 25), None);
    }

    #[test]
    fn idle_time_does_not_count_as_lag() {
        // The record at 100 was written between 1000 s and 1010 s.
        let curve = curve(&[(0, 0), (10, 100), (500, 100), (1000, 100), (1010, 101)]);
        assert_eq!(lag(&curve, 100, 1012), about(12));
    }

    #[test]
    fn linear_growth_needs_two_points() {
        let mut curve = Curve::default();
        (0..10_000).for_each(|n| curve.add(Timestamp(n * 10_000), Offset(n * 7)));
        assert_eq!(curve.points.len(), 2);
        assert_eq!(lag(&curve, 7 * 9_000, 99_990), about(9_990));
    }

    #[test]
    fn truncation_drops_later_points() {
        let curve = curve(&[(0, 0), (10, 100), (20, 300), (30, 150), (40, 160)]);
        assert_eq!(lag(&curve, 160, 40), about(0));
        assert_eq!(lag(&curve, 100, 40), about(30));
        assert_eq!(lag(&curve, 150, 40), about(10));
    }

    #[test]
    fn time_does_not_decrease_when_the_clock_does() {
        let curve = curve(&[(100, 0), (110, 10), (50, 20), (120, 30)]);
        assert_eq!(lag(&curve, 10, 120), about(10));
        assert_eq!(lag(&curve, 29, 60), about(0), "never negative");
    }

    proptest! {
        #[test]
        fn points_are_bounded_and_sorted_and_lag_is_monotonic(
            steps in vec((0_i64..20, 0_i64..1000), 1..600),
            low in 0_i64..100_000,
            more in 0_i64..100_000,
        ) {
            let mut curve = Curve::default();
            let (mut at, mut end) = (0, 0);
            for (seconds, records) in steps {
                (at, end) = (at + seconds, end + records);
                curve.add(Timestamp(at * 1000), Offset(end));
            }
            prop_assert!(curve.points.len() <= POINTS_MAX);
            prop_assert!(curve.points.is_sorted_by(|a, b| a.at <= b.at && a.end <= b.end));
            prop_assert_eq!(curve.points.last().map(|point| point.end), Some(Offset(end)));
            let (behind, ahead) = (lag(&curve, low, at).expect("watched"), lag(&curve, low + more, at).expect("watched"));
            prop_assert!(behind.duration() >= ahead.duration());
        }

        #[test]
        fn observed_ends_have_exact_times_until_points_are_dropped(steps in vec((1_i64..20, 1_i64..1000), 2..100), which in 0_usize..99) {
            let mut ends = vec![(0, 0)];
            for (seconds, records) in steps {
                let (at, end) = ends[ends.len() - 1];
                ends.push((at + seconds, end + records));
            }
            let (at, end) = ends[which.min(ends.len() - 2)];
            prop_assert_eq!(lag(&curve(&ends), end, 5000), about(u64::try_from(5000 - at).expect("before")));
        }
    }
}
