//! Downsamples a replica's points by dropping those that only continue a curve.

use super::recording::Point;

/// Whether the step from `last` to `point` must be shown: the role, epoch or leader changed, or an
/// offset decreased.
pub(super) fn is_transition(last: &Point, point: &Point) -> bool {
    (last.role, last.epoch, last.leader) != (point.role, point.epoch, point.leader)
        || point.end < last.end
        || point.high < last.high
}

/// Drops every second point that is not a transition.
pub(super) fn halve(points: &mut Vec<Point>) {
    let mut last: Option<Point> = None;
    let mut is_second = false;
    points.retain(|point| {
        let is_kept = last.replace(*point).is_none_or(|last| is_transition(&last, point));
        is_second = !is_second;
        is_kept || is_second
    });
}

/// Reduces the points to about `max`. Keeps all transitions and the points before them, the last
/// point of each time interval, and more points within `near`.
pub(super) fn downsampled(points: &[Point], max: usize, near: (u64, u64)) -> Vec<Point> {
    if points.len() <= max {
        return points.to_vec();
    }
    let (Some(first), Some(last)) = (points.first(), points.last()) else { return Vec::new() };
    let near_count = points.iter().filter(|point| (near.0..=near.1).contains(&point.at)).count();
    // Up to half of the points may be within `near`.
    let step_near = near_count.div_ceil((max / 2).max(1)).max(1);
    let interval = ((last.at - first.at) / (max as u64 / 2).max(1)).max(1);
    let mut kept = Vec::with_capacity(max);
    for (number, point) in points.iter().enumerate() {
        let before = number.checked_sub(1).map(|at| &points[at]);
        let next = points.get(number + 1);
        let is_kept = before.is_none_or(|before| is_transition(before, point))
            || next.is_none_or(|next| is_transition(point, next));
        let is_near = (near.0..=near.1).contains(&point.at) && number.is_multiple_of(step_near);
        let ends_interval = next.is_some_and(|next| next.at / interval != point.at / interval);
        if is_kept || is_near || ends_interval {
            kept.push(*point);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::super::recording::{Point, ReplicaRole};
    use super::{downsampled, halve};

    fn rising(count: u64) -> Vec<Point> {
        (0..count)
            .map(|at| Point {
                at,
                role: ReplicaRole::Leader,
                end: at as i64,
                high: at as i64,
                ..Point::default()
            })
            .collect()
    }

    #[test]
    fn downsampling_keeps_a_truncation() {
        let mut points = rising(10_000);
        points[5_000].end = 17;
        let mut kept = downsampled(&points, 100, (9_000, 9_010));
        assert!(kept.len() < 120, "{}", kept.len());
        assert!(
            kept.iter().any(|point| point.at == 4_999) && kept.iter().any(|point| point.end == 17)
        );
        assert!(kept.iter().filter(|point| (9_000..=9_010).contains(&point.at)).count() >= 11);
        assert!(kept.is_sorted_by_key(|point| point.at));
        assert_eq!(kept.last(), points.last());
        let before = kept.len();
        halve(&mut kept);
        assert!(kept.len() < before * 2 / 3 && kept.iter().any(|point| point.end == 17));
    }
}
