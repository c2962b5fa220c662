//! Burrow's rules for evaluating a consumer's status from a window of commits.

use super::window::Commit;
use super::{Status, lag};
use klamm_protocol::id::Offset;
use klamm_protocol::probe;
use klamm_protocol::time::Timestamp;

/// Evaluates a partition from its commits, which must not be empty, and its recent end offsets,
/// newest last. As in Burrow, `now` is rounded down to whole seconds.
pub(super) fn evaluate(
    commits: &[Commit],
    ends: &[Offset],
    now: Timestamp,
    allowed_lag: u64,
) -> Status {
    let newest = commits.last().expect("only partitions with commits are evaluated");
    let current_lag = ends.last().map_or(0, |end| lag(*end, newest.offset));
    if current_lag <= allowed_lag {
        return Status::Ok;
    }
    // This comes first, because the window of a stopped consumer may still look healthy. A consumer
    // that recently had no lag does not count as stopped.
    if has_stopped(commits, now) && !ends.iter().any(|end| *end <= newest.offset) {
        probe!("lag monitor: a consumer has stopped with lag");
        return Status::Stop;
    }
    // This precedes the zero-lag rule, which would report OK for a consumer that had no lag and
    // then rewound.
    if is_rewound(commits) {
        return Status::Rewind;
    }
    if commits.iter().any(|commit| commit.lag.is_some_and(|lag| lag <= allowed_lag)) {
        return Status::Ok;
    }
    if commits.iter().all(|commit| commit.offset == newest.offset) {
        return Status::Stall;
    }
    if lag_never_falls(commits) { Status::Warn } else { Status::Ok }
}

/// Whether the time since the last commit exceeds the time span of the window.
fn has_stopped(commits: &[Commit], now: Timestamp) -> bool {
    let (first, last) = (commits[0].at.0, commits[commits.len() - 1].at.0);
    let now = now.0.div_euclid(1000).saturating_mul(1000);
    now.saturating_sub(last) > last.saturating_sub(first)
}

/// Whether the offset decreased, and no later commit reached the offset before the first decrease.
fn is_rewound(commits: &[Commit]) -> bool {
    let fall = commits.windows(2).position(|pair| pair[1].offset < pair[0].offset);
    fall.is_some_and(|before| {
        commits[before + 1..].iter().all(|commit| commit.offset < commits[before].offset)
    })
}

/// Whether the known lags are non-decreasing.
fn lag_never_falls(commits: &[Commit]) -> bool {
    commits.iter().filter_map(|commit| commit.lag).is_sorted()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    /// A commit every 100 s from second 100 on.
    fn commits(offsets_and_lags: &[(i64, Option<u64>)]) -> Vec<Commit> {
        let commit = |(n, (offset, lag)): (i64, &(i64, Option<u64>))| {
            let at = Timestamp(n * 100_000);
            Commit { offset: Offset(*offset), order: n, at, seen: at, lag: *lag }
        };
        (1..).zip(offsets_and_lags).map(commit).collect()
    }

    /// Evaluates at `now` seconds, with the given end offsets.
    fn evaluated(
        offsets_and_lags: &[(i64, Option<u64>)],
        ends: &[i64],
        now: i64,
        allowed_lag: u64,
    ) -> Status {
        let ends = ends.iter().map(|end| Offset(*end)).collect::<Vec<_>>();
        evaluate(&commits(offsets_and_lags), &ends, Timestamp(now * 1000), allowed_lag)
    }

    #[test]
    fn no_current_lag_is_ok_regardless_of_the_window() {
        assert_eq!(evaluated(&[(10, Some(5)), (10, Some(5))], &[10], 9999, 0), Status::Ok);
        assert_eq!(
            evaluated(&[(10, Some(5)), (10, Some(5))], &[9], 9999, 0),
            Status::Ok,
            "the commit is ahead of the end that is known"
        );
    }

    #[test]
    fn allowed_lag_counts_as_none() {
        assert_eq!(evaluated(&[(10, Some(3)), (10, Some(3))], &[13], 250, 3), Status::Ok);
        assert_eq!(evaluated(&[(10, Some(4)), (10, Some(4))], &[14], 250, 3), Status::Stall);
    }

    #[test]
    fn stopped_when_the_last_commit_is_older_than_the_window_span() {
        let window = [(10, Some(5)), (20, Some(0)), (30, Some(0))];
        assert_eq!(evaluated(&window, &[40], 500, 0), Status::Ok, "exactly the window span ago");
        assert_eq!(
            evaluated(&window, &[40], 501, 0),
            Status::Stop,
            "longer, and lag of zero in the window does not help"
        );
    }

    #[test]
    fn time_counts_in_whole_seconds() {
        let stopped = |now| {
            evaluate(
                &commits(&[(10, Some(5)), (20, Some(0)), (30, Some(0))]),
                &[Offset(40)],
                Timestamp(now),
                0,
            )
        };
        assert_eq!(stopped(500_999), Status::Ok);
        assert_eq!(stopped(501_000), Status::Stop);
    }

    #[test]
    fn a_recently_caught_up_consumer_is_not_stopped() {
        let window = [(10, Some(0)), (20, Some(0)), (30, Some(0))];
        assert_eq!(evaluated(&window, &[30, 31], 9999, 0), Status::Ok);
        assert_eq!(evaluated(&window, &[31, 31], 9999, 0), Status::Stop);
    }

    #[test]
    fn a_single_commit_has_a_zero_span() {
        assert_eq!(evaluated(&[(10, Some(5))], &[15], 101, 0), Status::Stop);
        assert_eq!(
            evaluated(&[(10, Some(5))], &[15], 100, 0),
            Status::Stall,
            "in the second of the commit itself"
        );
    }

    #[test]
    fn rewound_until_the_previous_offset_is_reached() {
        let lag = Some(50);
        assert_eq!(evaluated(&[(30, lag), (10, lag), (20, lag)], &[99], 350, 0), Status::Rewind);
        assert_eq!(evaluated(&[(30, lag), (10, lag), (30, Some(40))], &[99], 350, 0), Status::Ok);
        assert_eq!(
            evaluated(&[(30, Some(0)), (10, lag)], &[99], 250, 0),
            Status::Rewind,
            "no lag before the fall does not help"
        );
    }

    #[test]
    fn only_the_first_rewind_counts() {
        let lag = Some(50);
        // The consumer recovered from the first rewind, and the second is ignored.
        assert_eq!(
            evaluated(&[(30, lag), (10, lag), (40, lag), (20, lag)], &[99], 450, 0),
            Status::Warn
        );
    }

    #[test]
    fn any_commit_without_lag_is_enough() {
        assert_eq!(
            evaluated(&[(10, Some(0)), (20, Some(50)), (30, Some(90))], &[120], 350, 0),
            Status::Ok
        );
        assert_eq!(
            evaluated(&[(10, Some(3)), (20, Some(50)), (30, Some(90))], &[120], 350, 3),
            Status::Ok
        );
    }

    #[test]
    fn stalled_when_all_offsets_are_equal() {
        assert_eq!(
            evaluated(&[(10, Some(5)), (10, Some(4)), (10, Some(6))], &[20], 350, 0),
            Status::Stall
        );
        assert_eq!(
            evaluated(&[(9, Some(5)), (10, Some(6)), (10, Some(7))], &[20], 350, 0),
            Status::Warn
        );
    }

    #[test]
    fn warns_when_lag_never_decreases() {
        assert_eq!(
            evaluated(&[(10, Some(5)), (20, Some(5)), (30, Some(6))], &[40], 350, 0),
            Status::Warn
        );
        assert_eq!(
            evaluated(&[(10, Some(5)), (20, Some(7)), (30, Some(6))], &[40], 350, 0),
            Status::Ok,
            "it fell once"
        );
    }

    #[test]
    fn unknown_lag_is_ignored() {
        assert_eq!(
            evaluated(&[(10, Some(5)), (20, None), (30, Some(6))], &[40], 350, 0),
            Status::Warn
        );
        assert_eq!(
            evaluated(&[(10, None), (20, None)], &[40], 250, 0),
            Status::Warn,
            "none is known"
        );
        assert_eq!(
            evaluated(&[(10, Some(6)), (20, None), (30, Some(5))], &[40], 350, 0),
            Status::Ok
        );
    }

    #[test]
    fn without_an_end_there_is_no_lag() {
        assert_eq!(evaluated(&[(10, Some(5)), (10, Some(5))], &[], 9999, 0), Status::Ok);
    }

    fn series() -> impl Strategy<Value = Vec<(i64, Option<u64>)>> {
        vec((0_i64..20, proptest::option::of(0_u64..5)), 1..8)
    }

    proptest! {
        #[test]
        fn passing_time_changes_a_status_only_to_stop(series in series(), ends in vec(0_i64..30, 1..5), late in 0_i64..3000) {
            let (early, later) = (evaluated(&series, &ends, 100 * series.len() as i64, 0), evaluated(&series, &ends, 1000 + late, 0));
            prop_assert!(later == early || later == Status::Stop, "{early:?} became {later:?}");
        }

        #[test]
        fn an_advancing_consumer_is_never_stopped_stalled_or_rewound(steps in vec((1_i64..9, 1_u64..9), 2..8), ahead in 1_i64..99) {
            let mut offset = 0;
            let series = steps.iter().map(|(step, lag)| { offset += step; (offset, Some(*lag)) }).collect::<Vec<_>>();
            let verdict = evaluated(&series, &[offset + ahead], 100 * series.len() as i64, 0);
            prop_assert!(verdict <= Status::Warn, "{verdict:?}");
        }

        #[test]
        fn more_allowed_lag_never_worsens_the_status_except_for_stop(series in series(), ends in vec(0_i64..30, 1..5), now in 0_i64..2000, allowed in 0_u64..6) {
            let (strict, lax) = (evaluated(&series, &ends, now, allowed), evaluated(&series, &ends, now, allowed + 1));
            prop_assert!(lax == strict || lax == Status::Ok, "{strict:?} became {lax:?}");
        }
    }
}
