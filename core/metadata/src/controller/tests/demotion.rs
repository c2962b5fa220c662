//! Demotion of the replicas in stalled, slow and full log directories, and on unreachable brokers.

use super::cluster::{Cluster, dir};
use crate::controller::DirCondition::{self, Full, Healthy, Probation, Slow, Stalled};
use crate::controller::{Demotions, DirReport, HealthReport};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::wire::api::broker_registration::Feature;
use std::time::Duration;

/// A partition on brokers 1 to 3, led by broker 1, under a controller that has been active for a
/// second.
struct Test {
    c: Cluster,
    t: PartitionId,
    demotions: Demotions,
}

impl Test {
    fn new(min_isr: &str) -> Self {
        Self::on(Cluster::of(3), min_isr)
    }

    fn on(mut c: Cluster, min_isr: &str) -> Self {
        let t = c.topic(
            "t",
            &[1, 2, 3],
            &[("min.insync.replicas", min_isr), ("unclean.leader.election.enable", "true")],
        );
        let demotions = Demotions::new(c.now);
        c.advance_time(Duration::from_secs(1));
        Self { c, t, demotions }
    }

    /// Returns the leader and the ISR afterwards.
    fn report(&mut self, broker: i32, condition: DirCondition, wait_ms: u64) -> (i32, Vec<i32>) {
        self.send(
            broker,
            vec![(dir(broker), DirReport { condition, wait: Duration::from_millis(wait_ms) })],
            &[],
        )
    }

    fn cannot_reach(&mut self, broker: i32, others: &[i32]) -> (i32, Vec<i32>) {
        self.send(broker, Vec::new(), others)
    }

    fn send(
        &mut self,
        broker: i32,
        dirs: Vec<(Uuid, DirReport)>,
        unreachable: &[i32],
    ) -> (i32, Vec<i32>) {
        let incarnation = self.c.broker(broker).incarnation;
        let now = self.c.now;
        let unreachable: Vec<_> = unreachable.iter().copied().map(BrokerId).collect();
        let report = HealthReport {
            broker: BrokerId(broker),
            incarnation,
            dirs,
            unreachable: unreachable.clone(),
            wants_leaders: false,
        };
        self.c.fixture.run(|planner| self.demotions.report(now, planner, report));
        for id in unreachable {
            self.c.fixture.run(|planner| self.demotions.demote_unreachable(planner, id));
        }
        let (leader, isr, _) = self.c.state(self.t);
        (leader.unwrap(), isr)
    }

    fn propose(&mut self, isr: &[i32]) -> (ErrorCode, Vec<i32>) {
        let request = self.c.isr_request(self.t, isr);
        self.demotions.expire(self.c.now);
        let response =
            self.c.fixture.run(|planner| planner.alter_partition(&request, &self.demotions));
        (response.topics[0].partitions[0].error_code, self.c.state(self.t).1)
    }
}

#[test]
fn replica_in_impaired_directory_loses_leadership_and_leaves_the_isr() {
    for condition in [Stalled, Slow, Full] {
        assert_eq!(Test::new("2").report(1, condition, 2_000), (2, vec![2, 3]));
        assert_eq!(Test::new("2").report(3, condition, 2_000), (1, vec![1, 2]));
    }
    assert_eq!(Test::new("2").report(1, Probation, 2_000), (1, vec![1, 2, 3]));
}

#[test]
fn only_a_leader_that_runs_kafka_gets_a_new_epoch_when_its_follower_is_demoted() {
    for is_kafka in [false, true] {
        let mut c = Cluster::empty();
        for id in 1..=3 {
            let mut request = Cluster::registration(id, 1, -1);
            let kraft = Feature {
                name: "kraft.version".to_owned(),
                min_supported_version: 0,
                max_supported_version: 1,
            };
            request.features.extend((is_kafka && id == 1).then_some(kraft));
            c.register(&request);
            c.send_heartbeat(id);
        }
        let mut t = Test::on(c, "2");
        let before = t.c.epoch(t.t).0;
        assert_eq!(t.report(3, Stalled, 2_000), (1, vec![1, 2]));
        assert_eq!(t.c.epoch(t.t).0.0, before.0 + i32::from(is_kafka));
    }
}

#[test]
fn the_isr_never_falls_below_its_minimum_and_the_leadership_moves_once() {
    let mut t = Test::new("3");
    assert_eq!(t.report(1, Stalled, 2_000), (2, vec![1, 2, 3]));
    t.c.fixture.run(|planner| planner.balance_leaders(&t.demotions));
    assert_eq!(t.c.state(t.t).0, Some(2), "the preferred leader is still stalled");
    assert_eq!(t.report(2, Stalled, 2_000), (3, vec![1, 2, 3]));
    assert_eq!(t.report(3, Stalled, 2_000), (3, vec![1, 2, 3]));

    let mut t = Test::new("1");
    t.propose(&[1]);
    assert_eq!(t.report(1, Stalled, 2_000), (1, vec![1]), "no replica outside the ISR is elected");
}

#[test]
fn no_demotion_unless_other_replicas_are_much_faster() {
    let mut t = Test::new("1");
    t.report(2, Healthy, 501);
    t.report(3, Healthy, 501);
    assert_eq!(t.report(1, Stalled, 2_000), (1, vec![1, 2, 3]));
    t.report(3, Healthy, 500);
    assert_eq!(t.report(1, Stalled, 2_000), (3, vec![2, 3]), "the faster one leads");
}

#[test]
fn new_controller_waits_for_other_reports_before_demoting() {
    let mut t = Test::new("2");
    t.demotions = Demotions::new(t.c.now);
    assert_eq!(t.report(1, Slow, 500), (1, vec![1, 2, 3]));
}

#[test]
fn a_demoted_replica_rejoins_when_it_is_healthy_or_needed() {
    let mut t = Test::new("2");
    t.report(3, Slow, 500);
    t.report(3, Probation, 0);
    assert_eq!(t.propose(&[1, 2, 3]), (ErrorCode::OPERATION_NOT_ATTEMPTED, vec![1, 2]));
    t.propose(&[1]);
    assert_eq!(
        t.propose(&[1, 2, 3]),
        (ErrorCode::NONE, vec![1, 2]),
        "it does not hold up a healthy one"
    );
    t.propose(&[1]);
    assert_eq!(t.propose(&[1, 3]), (ErrorCode::NONE, vec![1, 3]));

    let mut t = Test::new("2");
    t.report(3, Slow, 500);
    t.c.advance_time(Duration::from_secs(5));
    assert_eq!(t.propose(&[1, 2, 3]), (ErrorCode::NONE, vec![1, 2, 3]), "the report has expired");
}

#[test]
fn a_replica_on_probation_is_a_second_copy_and_replaces_a_stalled_leader() {
    let mut t = Test::new("1");
    t.propose(&[1]);
    t.report(3, Probation, 0);
    assert_eq!(t.propose(&[1, 3]), (ErrorCode::NONE, vec![1, 3]));
    assert_eq!(t.report(1, Slow, 500), (1, vec![1, 3]));
    assert_eq!(t.report(1, Stalled, 2_000), (3, vec![3]));
}

#[test]
fn a_leader_that_no_follower_reaches_is_replaced_until_they_reach_it_again() {
    let mut t = Test::new("2");
    t.cannot_reach(1, &[2]);
    assert_eq!(
        t.cannot_reach(2, &[1]),
        (1, vec![1, 2, 3]),
        "one failed link does not show which broker is at fault"
    );
    assert_eq!(t.cannot_reach(3, &[1]), (2, vec![2, 3]));

    let mut t = Test::new("3");
    t.cannot_reach(2, &[1]);
    assert_eq!(t.cannot_reach(3, &[1]), (2, vec![1, 2, 3]));
    t.c.fixture.run(|planner| planner.balance_leaders(&t.demotions));
    assert_eq!(t.c.state(t.t).0, Some(2));
    t.cannot_reach(3, &[]);
    t.c.fixture.run(|planner| planner.balance_leaders(&t.demotions));
    assert_eq!(t.c.state(t.t).0, Some(1));
}

#[test]
fn an_unreachable_follower_leaves_the_isr_only_if_it_cannot_fetch() {
    let mut t = Test::new("2");
    t.cannot_reach(1, &[3]);
    assert_eq!(t.cannot_reach(2, &[3]), (1, vec![1, 2, 3]));
    t.cannot_reach(3, &[1]);
    assert_eq!(t.cannot_reach(2, &[3]), (1, vec![1, 2]));
}

#[test]
fn no_leadership_moves_to_an_unreachable_or_impaired_broker() {
    let mut t = Test::new("1");
    t.cannot_reach(1, &[2, 3]);
    t.cannot_reach(2, &[1, 3]);
    assert_eq!(t.cannot_reach(3, &[1, 2]), (1, vec![1, 2, 3]));

    let mut t = Test::new("3");
    t.send(2, vec![(dir(2), DirReport { condition: Full, wait: Duration::ZERO })], &[1]);
    assert_eq!(t.cannot_reach(3, &[1]), (3, vec![1, 2, 3]));
}
