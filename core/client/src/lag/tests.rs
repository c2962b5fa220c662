//! Tests that feed log end offsets, commits and members into a cluster and check its reports.

use super::window::NewCommit;
use super::{
    Cluster, GroupObservation, Observation, Owner, PartitionReport, Settings, Status, TimeLag,
};
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use proptest::collection::vec;
use proptest::prelude::*;
use std::time::Duration;

const GROUP: &str = "billing";

fn at(second: i64) -> Timestamp {
    Timestamp(second * 1000)
}

fn words(partition: i32) -> TopicPartition {
    TopicPartition::new("words", partition)
}

fn commit(order: i64, offset: i64, second: i64) -> NewCommit {
    NewCommit { offset: Offset(offset), order, at: at(second) }
}

/// The topic `words` with partitions whose logs end at `ends`.
fn cluster_with(settings: Settings, ends: &[i64]) -> Cluster {
    let mut cluster = Cluster::new(settings);
    cluster.record_topics(&[("words".into(), Some(ends.len()))].into());
    for (partition, end) in (0..).zip(ends) {
        cluster.record_end(at(0), &words(partition), Offset(*end));
    }
    cluster
}

fn cluster(ends: &[i64]) -> Cluster {
    cluster_with(Settings { intervals: 3, ..Settings::default() }, ends)
}

/// Gives partition 0 an owner.
fn own(cluster: &mut Cluster) {
    let owner = Owner { host: "/10.0.0.1".into(), client_id: "bill".into() };
    cluster.record_owners(GROUP, &[(words(0), owner)].into());
}

fn remove_members(cluster: &mut Cluster) {
    cluster.record_owners(GROUP, &[].into());
}

/// One poll of a partition's end offset and committed offset.
fn observation(cluster: &mut Cluster, second: i64, end: i64, committed: i64) {
    cluster.record_end(at(second), &words(0), Offset(end));
    cluster.record_offsets(at(second), GROUP, &[(words(0), Offset(committed))].into());
}

fn only(cluster: &Cluster, second: i64) -> PartitionReport {
    let report = cluster.report(GROUP, at(second)).expect("it has committed");
    assert_eq!(report.partitions.len(), 1);
    report.partitions.into_iter().next().expect("one")
}

#[test]
fn a_group_report_lists_the_worst_partition_first() {
    let mut cluster = cluster(&[100, 100, 100, 100]);
    for n in 1..=3 {
        cluster.record_commit(at(n), GROUP, &words(0), commit(n, 100, n));
        cluster.record_commit(at(n), GROUP, &words(1), commit(n, n, n));
        cluster.record_commit(at(n), GROUP, &words(2), commit(n, 50, n));
    }
    let report = cluster.report(GROUP, at(3)).expect("it has committed");
    let seen = report
        .partitions
        .iter()
        .map(|p| (p.part.partition.0, p.status, p.current_lag, p.complete))
        .collect::<Vec<_>>();
    assert_eq!(
        seen,
        [
            (2, Status::Stall, 50, 1.0),
            (1, Status::Ok, 97, 1.0),
            (0, Status::Ok, 0, 1.0),
            (3, Status::Ok, 0, 0.0)
        ],
        "partition 3 is expected to be committed too"
    );
    assert_eq!(report.status, Status::Err, "a group is no worse");
    assert_eq!(report.complete, 0.75);
    assert_eq!(report.total_lag, 147);
    assert_eq!(report.max_lag().expect("there are partitions").part, words(1));
}

#[test]
fn a_partition_warning_is_a_group_warning() {
    let mut cluster = cluster(&[100]);
    for n in 1..=3 {
        cluster.record_end(at(n), &words(0), Offset(100 + 20 * n));
        cluster.record_commit(at(n), GROUP, &words(0), commit(n, 10 * n, n));
    }
    assert_eq!(cluster.report(GROUP, at(3)).expect("it has committed").status, Status::Warn);
}

#[test]
fn a_partition_below_minimum_complete_is_not_evaluated() {
    let settings = Settings { intervals: 4, minimum_complete: 0.5, ..Settings::default() };
    let mut cluster = cluster_with(settings, &[100]);
    cluster.record_commit(at(1), GROUP, &words(0), commit(1, 10, 1));
    assert_eq!(only(&cluster, 99).status, Status::Ok);
    cluster.record_commit(at(2), GROUP, &words(0), commit(2, 10, 2));
    assert_eq!(only(&cluster, 99).status, Status::Stop);
}

#[test]
fn commits_without_an_end_or_too_old_are_dropped() {
    let mut cluster = cluster(&[100]);
    cluster.record_commit(at(9), GROUP, &TopicPartition::new("unknown", 0), commit(1, 10, 9));
    cluster.record_commit(at(9), GROUP, &words(1), commit(1, 10, 9));
    cluster.record_commit(at(700_000), GROUP, &words(0), commit(1, 10, 95_199));
    assert_eq!(cluster.groups().count(), 0);
    cluster.record_commit(at(700_000), GROUP, &words(0), commit(1, 10, 95_200));
    assert_eq!(cluster.groups().collect::<Vec<_>>(), [GROUP]);
}

#[test]
fn a_group_without_recent_commits_expires() {
    let mut cluster = cluster(&[100]);
    cluster.record_commit(at(5), GROUP, &words(0), commit(1, 10, 5));
    assert!(cluster.report(GROUP, at(604_805)).is_some());
    assert_eq!(cluster.report(GROUP, at(604_806)), None);
    cluster.expire(at(604_805));
    assert_eq!(cluster.groups().count(), 1);
    cluster.expire(at(604_806));
    assert_eq!(cluster.groups().count(), 0);
}

#[test]
fn a_removed_group_returns_only_with_a_new_commit() {
    let looked = |offset| [(words(0), Offset(offset))].into();
    let mut cluster = cluster(&[100]);
    cluster.record_offsets(at(5), GROUP, &looked(10));
    for forget in [
        |cluster: &mut Cluster| cluster.expire(at(700_000)),
        |cluster: &mut Cluster| cluster.forget_group(GROUP, None),
    ] {
        forget(&mut cluster);
        let before = cluster.forgotten[GROUP][&words(0)].0;
        cluster.record_offsets(at(700_001), GROUP, &looked(before));
        assert_eq!((cluster.groups().count(), cluster.uncommitted_groups().count()), (0, 0));
        cluster.record_offsets(at(700_002), GROUP, &looked(before + 1));
        assert_eq!(cluster.groups().collect::<Vec<_>>(), [GROUP]);
        cluster.record_offsets(at(700_003), GROUP, &looked(before));
        assert_eq!(
            only(&cluster, 700_003).current_lag,
            100 - before as u64,
            "it went back to where it was forgotten"
        );
    }
}

#[test]
fn an_expired_commit_from_the_log_is_not_new_when_polled() {
    let mut cluster = cluster(&[100]);
    cluster.read_commit(at(700_000), GROUP, &words(0), Offset(10), at(5));
    cluster.record_offsets(at(700_001), GROUP, &[(words(0), Offset(10))].into());
    assert_eq!(cluster.groups().count(), 0);
    cluster.record_offsets(at(700_002), GROUP, &[(words(0), Offset(11))].into());
    assert_eq!(cluster.groups().count(), 1);
}

#[test]
fn deleting_a_topic_removes_its_commits() {
    let mut cluster = cluster(&[100, 100]);
    cluster.record_commit(at(1), GROUP, &words(1), commit(1, 10, 1));
    cluster.record_topics(&[("words".into(), Some(1))].into());
    assert_eq!(
        cluster.report(GROUP, at(1)).expect("it stays").partitions.len(),
        1,
        "recreated with one partition"
    );
    cluster.record_topics(&[].into());
    let report = cluster.report(GROUP, at(1)).expect("as in Burrow, it stays");
    assert_eq!((report.status, report.complete, report.partitions.len()), (Status::Ok, 0.0, 0));
    assert_eq!(cluster.ends("words"), None);
}

#[test]
fn a_group_is_removed_entirely_or_by_topic() {
    let mut cluster = cluster(&[100]);
    cluster.record_topics(&[("words".into(), Some(1)), ("deeds".into(), Some(1))].into());
    let deeds = TopicPartition::new("deeds", 0);
    cluster.record_end(at(0), &deeds, Offset(5));
    cluster.record_commit(at(1), GROUP, &words(0), commit(1, 10, 1));
    cluster.record_commit(at(1), GROUP, &deeds, commit(2, 5, 1));
    assert_eq!(cluster.groups_of("deeds").collect::<Vec<_>>(), [GROUP]);
    cluster.forget_group(GROUP, Some("deeds"));
    assert_eq!((cluster.groups_of("deeds").count(), cluster.groups_of("words").count()), (0, 1));
    cluster.forget_group(GROUP, Some("words"));
    assert_eq!(cluster.groups().count(), 0);
}

#[test]
fn a_group_missing_from_three_consecutive_polls_is_removed() {
    let mut cluster = cluster(&[100]);
    observation(&mut cluster, 1, 100, 10);
    let (there, gone) = (
        Observation {
            has_all_groups: true,
            groups: [(GROUP.to_owned(), GroupObservation::default())].into(),
            ..Observation::default()
        },
        Observation { has_all_groups: true, ..Observation::default() },
    );
    for observation in [&gone, &gone, &there, &gone, &gone, &Observation::default()] {
        cluster.observe(at(2), observation);
        assert_eq!(cluster.groups().count(), 1, "its coordinator may be moving");
    }
    cluster.observe(at(2), &gone);
    assert_eq!(cluster.groups().count(), 0);
}

#[test]
fn all_parts_of_a_poll_are_applied() {
    let mut cluster = Cluster::new(Settings::default());
    let group = GroupObservation {
        owners: Some([(words(0), Owner::default())].into()),
        offsets: Some([(words(0), Offset(40))].into()),
    };
    let observation = Observation {
        topics: Some([("words".into(), Some(1)), ("hidden".into(), None)].into()),
        ends: [(words(0), Offset(100))].into(),
        groups: [(GROUP.to_owned(), group)].into(),
        has_all_groups: true,
    };
    cluster.observe(at(10), &observation);
    cluster.observe(at(20), &observation);
    let seen = only(&cluster, 20);
    assert_eq!(
        (seen.status, seen.current_lag, seen.complete),
        (Status::Stall, 60, 0.2),
        "a member owns it, so it was committed again"
    );
    assert!(seen.owner.is_some());
    let hidden =
        Observation { topics: Some([("words".into(), None)].into()), ..Observation::default() };
    cluster.observe(at(30), &hidden);
    assert_eq!(only(&cluster, 30).current_lag, 60, "data missing from a poll is kept");
}

#[test]
fn a_group_is_not_evaluated_before_its_offsets_are_known() {
    let mut cluster = cluster(&[100]);
    own(&mut cluster);
    assert_eq!(
        (cluster.groups().count(), cluster.report(GROUP, at(1))),
        (0, None),
        "Burrow does not list it"
    );
    assert_eq!(cluster.uncommitted_groups().collect::<Vec<_>>(), [GROUP]);
    let report = cluster.uncommitted_report(GROUP, at(1)).expect("it exists");
    let only = &report.partitions[0];
    assert_eq!(
        (&only.part, only.status, only.end(), only.time_lag),
        (&words(0), Status::Ok, None, None)
    );
    assert_eq!(only.owner.as_ref().map(|owner| owner.client_id.as_str()), Some("bill"));
    observation(&mut cluster, 2, 100, 0);
    assert_eq!((cluster.groups().count(), cluster.uncommitted_groups().count()), (1, 0));
}

/// A poll that finds no committed offset.
fn poll_without_commits(cluster: &mut Cluster, second: i64) -> (Status, u64) {
    cluster.record_offsets(at(second), GROUP, &[].into());
    let report = cluster.uncommitted_report(GROUP, at(second)).expect("it exists");
    (report.worst(), report.total_lag)
}

#[test]
fn a_member_that_never_commits_has_lag_and_stalls() {
    let mut cluster =
        cluster_with(Settings { minimum_complete: 1.0, ..Settings::default() }, &[5000]);
    cluster.record_start(&words(0), Offset(1000));
    own(&mut cluster);
    assert_eq!(poll_without_commits(&mut cluster, 1), (Status::Warn, 4000));
    assert_eq!(cluster.established_report(GROUP, at(1)), None);
    assert_eq!(poll_without_commits(&mut cluster, 61), (Status::Stall, 4000));
    assert_eq!(
        cluster.established_report(GROUP, at(61)).map(|report| report.status),
        Some(Status::Err)
    );
    remove_members(&mut cluster);
    assert_eq!(
        poll_without_commits(&mut cluster, 62),
        (Status::Stop, 4000),
        "a crash does not end the incident"
    );
    observation(&mut cluster, 63, 5000, 5000);
    assert_eq!((only(&cluster, 63).status, only(&cluster, 63).current_lag), (Status::Ok, 0));
}

#[test]
fn the_wait_for_a_first_commit_begins_with_the_first_record() {
    let mut cluster = cluster(&[0]);
    own(&mut cluster);
    assert_eq!(
        [1, 100].map(|second| poll_without_commits(&mut cluster, second)),
        [(Status::Ok, 0); 2]
    );
    cluster.record_end(at(110), &words(0), Offset(1));
    assert_eq!(poll_without_commits(&mut cluster, 110), (Status::Warn, 1));
}

#[test]
fn a_partition_without_commits_is_not_hidden_by_the_others() {
    let mut cluster = cluster(&[100, 100]);
    own(&mut cluster);
    for second in [1, 70] {
        cluster.record_offsets(at(second), GROUP, &[(words(1), Offset(100))].into());
    }
    let report = cluster.report(GROUP, at(70)).expect("it has committed");
    assert_eq!((report.worst(), report.total_lag), (Status::Stall, 100));
}

#[test]
fn a_member_that_is_stuck_for_longer_than_groups_are_kept_stays_stalled() {
    let mut cluster = cluster(&[100]);
    cluster.read_commit(at(700_000), GROUP, &words(0), Offset(40), at(1));
    own(&mut cluster);
    for second in [700_000, 700_060] {
        observation(&mut cluster, second, 100, 40);
    }
    let report = cluster.established_report(GROUP, at(700_060)).expect("it has a member");
    assert_eq!((report.worst(), report.total_lag), (Status::Stall, 60));
}

#[test]
fn only_current_owners_are_reported() {
    let mut cluster = cluster(&[100]);
    own(&mut cluster);
    observation(&mut cluster, 1, 100, 90);
    assert!(only(&cluster, 1).owner.is_some());
    remove_members(&mut cluster);
    assert_eq!(only(&cluster, 1).owner, None);
    cluster.record_owners(
        GROUP,
        &[(words(1), Owner::default()), (TopicPartition::new("new", 0), Owner::default())].into(),
    );
    assert_eq!(
        cluster.report(GROUP, at(1)).expect("it has committed").partitions.len(),
        1,
        "an unknown partition has no owner"
    );
}

#[test]
fn polled_consumer_that_keeps_up_is_ok() {
    let mut cluster = cluster(&[0]);
    own(&mut cluster);
    for n in 1..=5 {
        observation(&mut cluster, n * 10, n * 100, n * 100);
    }
    // More records have been written since.
    cluster.record_end(at(55), &words(0), Offset(550));
    let seen = only(&cluster, 55);
    assert_eq!(
        (seen.status, seen.current_lag, seen.time_lag),
        (Status::Ok, 50, Some(TimeLag::About(Duration::from_secs(5))))
    );
}

#[test]
fn polled_slow_consumer_is_a_warning() {
    let mut cluster = cluster(&[0]);
    own(&mut cluster);
    for n in 1..=5 {
        observation(&mut cluster, n * 10, n * 100, n * 50);
    }
    let seen = only(&cluster, 55);
    // The next record was written halfway through.
    assert_eq!(
        (seen.status, seen.current_lag, seen.time_lag),
        (Status::Warn, 250, Some(TimeLag::About(Duration::from_secs(30))))
    );
}

#[test]
fn polled_stuck_consumer_is_stalled_and_missing_one_is_stopped() {
    let mut cluster = cluster(&[0]);
    own(&mut cluster);
    for n in 1..=5 {
        observation(&mut cluster, n * 10, n * 100, 70);
    }
    assert_eq!(only(&cluster, 55).status, Status::Stall);
    remove_members(&mut cluster);
    for n in 6..=9 {
        observation(&mut cluster, n * 10, n * 100, 70);
    }
    assert_eq!(only(&cluster, 95).status, Status::Stop);
    assert_eq!(
        only(&cluster, 95).end().expect("it has committed").at,
        at(50),
        "an unchanged offset is not a commit"
    );
}

#[test]
fn polled_decreasing_offset_is_a_rewind() {
    let mut cluster = cluster(&[0]);
    own(&mut cluster);
    for (n, committed) in (1..).zip([100, 200, 50]) {
        observation(&mut cluster, n * 10, 500, committed);
    }
    assert_eq!(only(&cluster, 35).status, Status::Rewind);
}

#[test]
fn polled_missing_consumer_without_lag_is_ok() {
    let mut cluster = cluster(&[0]);
    for n in 1..=5 {
        observation(&mut cluster, n * 10, 100, 100);
    }
    assert_eq!(only(&cluster, 9999).status, Status::Ok);
}

#[test]
fn commits_that_were_read_have_their_own_times() {
    let mut cluster = cluster(&[100]);
    own(&mut cluster);
    for n in 1..=5 {
        cluster.read_commit(at(n * 5), GROUP, &words(0), Offset(n * 10), at(n * 5 - 1));
        observation(&mut cluster, n * 5 + 1, 100, n * 10);
    }
    let seen = only(&cluster, 27);
    assert_eq!(
        seen.commits.iter().map(|commit| commit.at).collect::<Vec<_>>(),
        [at(14), at(19), at(24)],
        "polling added no commit"
    );
    assert_eq!(seen.status, Status::Ok);
    // An owned partition without new commits counts as stopped, not as a repeated commit.
    observation(&mut cluster, 40, 100, 50);
    assert_eq!(only(&cluster, 40).status, Status::Stop);
}

#[test]
fn a_commit_that_is_polled_and_then_read_counts_once() {
    let mut cluster = cluster(&[100]);
    observation(&mut cluster, 5, 100, 10);
    cluster.read_commit(at(6), GROUP, &words(0), Offset(10), at(5));
    assert_eq!(only(&cluster, 6).commits.len(), 1);
    cluster.read_commit(at(8), GROUP, &words(0), Offset(10), at(7));
    assert_eq!(only(&cluster, 8).commits.len(), 2, "the same offset is committed again");
}

#[test]
fn a_commit_that_was_read_before_its_end_offset_is_taken_from_the_next_poll() {
    let mut cluster = cluster(&[10]);
    cluster.record_topics(&[("words".into(), Some(2))].into());
    for part in [words(0), words(1)] {
        cluster.read_commit(at(1), GROUP, &part, Offset(10), at(1));
    }
    cluster.record_end(at(2), &words(1), Offset(30));
    cluster.record_offsets(at(2), GROUP, &[(words(0), Offset(10)), (words(1), Offset(10))].into());
    assert_eq!(cluster.report(GROUP, at(2)).map(|report| report.total_lag), Some(20));
}

#[test]
fn polling_takes_over_when_commits_are_no_longer_read() {
    let mut cluster = cluster(&[100]);
    cluster.read_commit(at(1), GROUP, &words(0), Offset(10), at(1));
    observation(&mut cluster, 10, 100, 20);
    assert_eq!(
        only(&cluster, 10).end().map(|end| end.offset),
        Some(Offset(10)),
        "it may be read in a moment"
    );
    observation(&mut cluster, 20, 100, 30);
    assert_eq!(
        only(&cluster, 20).end().map(|end| (end.offset, end.at)),
        Some((Offset(30), at(20)))
    );
    observation(&mut cluster, 30, 100, 40);
    assert_eq!(only(&cluster, 30).end().map(|end| end.offset), Some(Offset(40)));
}

#[test]
fn lag_history_is_recorded() {
    let mut cluster = cluster(&[100, 50]);
    cluster.record_offsets(at(1), GROUP, &[(words(0), Offset(40)), (words(1), Offset(50))].into());
    cluster.record_lag(at(1));
    cluster.record_offsets(at(11), GROUP, &[(words(0), Offset(90)), (words(1), Offset(20))].into());
    cluster.record_lag(at(11));
    assert_eq!(cluster.curve(GROUP), [(at(1), 60), (at(11), 40)]);
}

#[test]
fn offsets_missing_from_a_poll_are_removed() {
    let mut cluster = cluster(&[100, 100]);
    let both = [(words(0), Offset(5)), (words(1), Offset(5))];
    cluster.record_offsets(at(1), GROUP, &both.into());
    cluster.record_offsets(at(2), GROUP, &[(words(1), Offset(5))].into());
    let report = cluster.report(GROUP, at(2)).expect("it has committed");
    assert_eq!(report.partitions.iter().filter(|partition| partition.end().is_some()).count(), 1);
    cluster.record_offsets(at(3), GROUP, &[].into());
    assert_eq!((cluster.groups().count(), cluster.uncommitted_groups().count()), (0, 1));
}

#[test]
fn an_invalid_offset_is_harmless() {
    let mut cluster = cluster(&[100]);
    for (order, (offset, second)) in
        (1..).zip([(i64::MIN, 1), (-1, 1), (i64::MAX, 1), (0, i64::MAX / 1000), (5, 2)])
    {
        cluster.record_commit(at(1), GROUP, &words(0), commit(order, offset, second));
    }
    cluster.record_end(at(1), &words(0), Offset(i64::MIN));
    cluster.record_end(at(1), &words(i32::MAX), Offset(1));
    cluster.record_end(at(1), &words(i32::MIN), Offset(1));
    assert_eq!(only(&cluster, 1).part, words(0));
}

#[derive(Clone, Debug)]
enum Event {
    End(i32, i64),
    Commit(i32, i64, i64),
    Offsets(Vec<(i32, i64)>),
    Owners(Vec<i32>),
    Topics(usize),
    Expire,
}

fn event() -> impl Strategy<Value = Event> {
    let (partition, offset) = (0_i32..5, 0_i64..50);
    prop_oneof![
        (partition.clone(), offset.clone()).prop_map(|(p, o)| Event::End(p, o)),
        (partition.clone(), offset.clone(), 0_i64..40).prop_map(|(p, o, n)| Event::Commit(p, o, n)),
        vec((partition.clone(), offset), 0..4).prop_map(Event::Offsets),
        vec(partition, 0..4).prop_map(Event::Owners),
        (0_usize..5).prop_map(Event::Topics),
        Just(Event::Expire),
    ]
}

proptest! {
    /// For any order of events, totals add up, the worst partition is first, and only existing
    /// partitions are reported.
    #[test]
    fn reports_are_consistent(events in vec(event(), 1..60)) {
        let settings = Settings { intervals: 3, expire: Duration::from_secs(30), ..Settings::default() };
        let mut cluster = cluster_with(settings, &[10, 10, 10]);
        let mut partitions = 3;
        for (second, event) in (1_i64..).zip(events) {
            match event {
                Event::End(p, end) => cluster.record_end(at(second), &words(p), Offset(end)),
                Event::Commit(p, offset, order) => cluster.record_commit(at(second), GROUP, &words(p), commit(order, offset, second)),
                Event::Offsets(all) => cluster.record_offsets(at(second), GROUP, &all.into_iter().map(|(p, o)| (words(p), Offset(o))).collect()),
                Event::Owners(all) => cluster.record_owners(GROUP, &all.into_iter().map(|p| (words(p), Owner::default())).collect()),
                Event::Topics(n) => { partitions = n; cluster.record_topics(&[("words".into(), Some(n))].into()) }
                Event::Expire => cluster.expire(at(second)),
            }
            prop_assert!(cluster.report(GROUP, at(second)).is_none() || cluster.uncommitted_report(GROUP, at(second)).is_none());
            let Some(report) = cluster.report(GROUP, at(second)).or_else(|| cluster.uncommitted_report(GROUP, at(second))) else { continue };
            prop_assert!(report.partitions.is_sorted_by_key(|p| std::cmp::Reverse((p.status, p.current_lag))));
            prop_assert_eq!(report.total_lag, report.partitions.iter().map(|p| p.current_lag).sum::<u64>());
            prop_assert_eq!(report.status, report.partitions.iter().map(|p| p.status.min(Status::Err)).max().unwrap_or(Status::Ok));
            prop_assert_eq!(report.max_lag().map_or(0, |p| p.current_lag), report.partitions.iter().map(|p| p.current_lag).max().unwrap_or(0));
            prop_assert!((0.0..=1.0).contains(&report.complete));
            for p in &report.partitions {
                prop_assert!(usize::try_from(p.part.partition.0).expect("not negative") < partitions);
                prop_assert!(p.status != Status::NotFound && p.status != Status::Err);
                prop_assert!(p.current_lag > 0 || p.status == Status::Ok, "no lag, yet {:?}", p.status);
                prop_assert_eq!(p.start().is_some(), p.end().is_some());
                prop_assert_eq!(p.complete > 0.0, p.end().is_some());
            }
        }
    }
}

#[test]
fn trailing_markers_are_not_lag_but_are_part_of_the_log_end_offset() {
    let mut cluster = cluster(&[10]);
    cluster.record_log_end(&words(0), Offset(11));
    cluster.read_commit(at(1), GROUP, &words(0), Offset(10), at(1));
    let report = only(&cluster, 100);
    assert_eq!((report.status, report.current_lag), (Status::Ok, 0));
    assert_eq!(cluster.ends("words"), Some(vec![(words(0).partition, Offset(11))]));
    cluster.record_end(at(100), &words(0), Offset(12));
    assert_eq!(cluster.ends("words"), Some(vec![(words(0).partition, Offset(12))]));
}

#[test]
fn commits_that_an_open_transaction_held_back_are_not_a_rewind() {
    let mut cluster = cluster(&[100]);
    cluster.read_commit(at(1), GROUP, &words(0), Offset(10), at(1));
    observation(&mut cluster, 10, 100, 20);
    observation(&mut cluster, 20, 100, 30);
    cluster.read_commit(at(21), GROUP, &words(0), Offset(20), at(5));
    let report = only(&cluster, 21);
    assert_eq!((report.status, report.current_lag), (Status::Ok, 70));
    cluster.read_commit(at(22), GROUP, &words(0), Offset(20), at(22));
    assert_eq!(
        only(&cluster, 22).status,
        Status::Rewind,
        "a later commit of a lower offset is a rewind"
    );
}
