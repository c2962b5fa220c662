//! Elections when every eligible replica has restarted uncleanly.

use super::cluster::{Cluster, dir, ids};
use crate::controller::features::{ISR_CONFIRMATION, LOG_END_REPORTS};
use crate::controller::image::Partition;
use crate::controller::{LogDefect, LogEnd, LogEnds, directory};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, Uuid};
use klamm_protocol::wire::api::assign_replicas_to_dirs::{
    AssignReplicasToDirsRequest, DirectoryData, PartitionData, TopicData,
};
use klamm_protocol::wire::api::broker_registration::{BrokerRegistrationRequest, Feature};
use klamm_protocol::wire::api::elect_leaders::ElectLeadersRequest;
use klamm_protocol::wire::api::unregister_broker::UnregisterBrokerRequest;
use std::collections::BTreeMap;

fn registration(id: i32, incarnation_number: u8, previous: i64) -> BrokerRegistrationRequest {
    let mut request = Cluster::registration(id, incarnation_number, previous);
    for (name, min_supported_version, max_supported_version) in [ISR_CONFIRMATION, LOG_END_REPORTS]
    {
        request.features.push(Feature {
            name: name.to_owned(),
            min_supported_version,
            max_supported_version,
        });
    }
    request
}

fn start_uncleanly(c: &mut Cluster, id: i32, incarnation_number: u8) {
    c.register(&registration(id, incarnation_number, -1));
    c.send_heartbeat(id);
}

/// Broker 1 leads a partition with three replicas. Then all crash, and start again in the order of
/// their ids.
fn after_a_crash() -> (Cluster, PartitionId, LogEnds) {
    let mut c = Cluster::empty();
    for id in 1..=3 {
        start_uncleanly(&mut c, id, 1);
    }
    let t = c.topic("t", &[1, 2, 3], &[("min.insync.replicas", "2")]);
    for id in [3, 2, 1] {
        c.fence(id);
    }
    for id in 1..=3 {
        start_uncleanly(&mut c, id, 2);
    }
    assert_eq!(
        (c.state(t), &c.partition(t).last_known_elr),
        ((None, vec![], vec![]), &ids(&[1, 2, 3]))
    );
    (c, t, LogEnds::default())
}

fn log_end(
    c: &Cluster,
    partition: PartitionId,
    (broker, last_epoch, offset): (i32, i32, i64),
) -> LogEnd {
    let incarnation = c.broker(broker).incarnation;
    let leader_epoch = c.partition(partition).leader_epoch;
    LogEnd {
        conflict: None,
        partition,
        broker: BrokerId(broker),
        incarnation,
        leader_epoch,
        last_epoch: LeaderEpoch(last_epoch),
        offset: Offset(offset),
        defect: None,
    }
}

/// Returns the leader afterwards.
fn report(c: &mut Cluster, ends: &mut LogEnds, end: LogEnd) -> Option<i32> {
    c.fixture.run(|planner| ends.report(planner, &[end]));
    c.state(end.partition).0
}

fn report_all(
    c: &mut Cluster,
    t: PartitionId,
    ends: &mut LogEnds,
    logs: &[(i32, i32, i64)],
) -> Vec<Option<i32>> {
    let logs: Vec<LogEnd> = logs.iter().map(|log| log_end(c, t, *log)).collect();
    logs.into_iter().map(|end| report(c, ends, end)).collect()
}

#[test]
fn the_longest_log_is_elected_once_all_have_reported() {
    for (logs, leader) in [
        ([(1, 0, 5), (2, 0, 9), (3, 0, 7)], 2),
        ([(1, 0, 9), (2, 0, 9), (3, 1, 7)], 3),
        ([(3, 0, 9), (2, 0, 9), (1, 0, 9)], 1),
        ([(1, 0, 5), (2, -1, 9), (3, -1, 0)], 2),
    ] {
        let (mut c, t, mut ends) = after_a_crash();
        assert_eq!(report_all(&mut c, t, &mut ends, &logs), [None, None, Some(leader)], "{logs:?}");
        assert!(c.partition(t).is_recovering);
    }
}

#[test]
fn a_repaired_log_yields_only_to_one_that_may_be_complete() {
    let repaired = Some(LogDefect::Repaired { min_end: Offset(7) });
    let corrupt = Some(LogDefect::Corrupt);
    for (logs, leader) in [
        ([(9, repaired), (9, None), (7, None)], 2),
        ([(9, repaired), (6, None), (7, None)], 3),
        ([(9, repaired), (6, None), (5, None)], 1),
        ([(9, corrupt), (9, repaired), (9, corrupt)], 2),
        ([(8, repaired), (9, repaired), (7, repaired)], 2),
        ([(8, None), (9, corrupt), (7, None)], 2),
    ] {
        let (mut c, t, mut ends) = after_a_crash();
        for (broker, (offset, defect)) in (1..).zip(logs) {
            let end = LogEnd { defect, ..log_end(&c, t, (broker, 0, offset)) };
            assert_eq!(report(&mut c, &mut ends, end), (broker == 3).then_some(leader), "{logs:?}");
        }
    }
}

#[test]
fn a_repaired_log_waits_for_a_running_replica_outside_the_last_known_elr() {
    for (is_running, leaders) in [(true, [None, None, Some(3)]), (false, [None, Some(1), Some(1)])]
    {
        let mut c = Cluster::empty();
        for id in 1..=3 {
            start_uncleanly(&mut c, id, 1);
        }
        let t = c.topic("t", &[1, 2, 3], &[("min.insync.replicas", "2")]);
        let mut ends = LogEnds::default();
        assert!(c.isr(t, &[1, 2]).is_none());
        for id in [3, 2, 1] {
            c.fence(id);
        }
        for id in 1..=3 {
            start_uncleanly(&mut c, id, 2);
        }
        assert!(!c.partition(t).last_known_elr.contains(&BrokerId(3)));
        if !is_running {
            c.fence(3);
        }
        let repaired = Some(LogDefect::Repaired { min_end: Offset(9) });
        let logs = [(1, repaired), (2, repaired), (3, None)]
            .map(|(broker, defect)| LogEnd { defect, ..log_end(&c, t, (broker, 0, 9)) });
        assert_eq!(logs.map(|end| report(&mut c, &mut ends, end)), leaders);
    }
}

#[test]
fn logs_are_compared_again_if_the_elected_one_loses_records_before_another_has_joined_it() {
    let (mut c, t, mut ends) = after_a_crash();
    assert_eq!(
        report_all(&mut c, t, &mut ends, &[(1, 0, 9), (2, 0, 9), (3, 0, 7)]),
        [None, None, Some(1)]
    );
    c.fence(1);
    start_uncleanly(&mut c, 1, 3);
    assert_eq!(
        report_all(&mut c, t, &mut ends, &[(1, 0, 4), (2, 0, 9), (3, 0, 7)]),
        [None, None, Some(2)]
    );
}

#[test]
fn the_report_of_an_earlier_process_does_not_count() {
    let (mut c, t, mut ends) = after_a_crash();
    let stale = log_end(&c, t, (2, 0, 9));
    report(&mut c, &mut ends, stale);
    start_uncleanly(&mut c, 2, 3);
    assert_eq!(report_all(&mut c, t, &mut ends, &[(1, 0, 5), (3, 0, 7)]), [None, None]);
    assert_eq!(report(&mut c, &mut ends, stale), None);
    assert_eq!(report_all(&mut c, t, &mut ends, &[(2, 0, 6)]), [Some(3)]);
}

#[test]
fn an_operator_can_stop_waiting_for_a_replica() {
    for unregisters in [false, true] {
        let (mut c, t, mut ends) = after_a_crash();
        c.fence(3);
        assert_eq!(report_all(&mut c, t, &mut ends, &[(1, 0, 5), (2, 0, 9)]), [None, None]);
        if unregisters {
            c.fixture.run(|planner| {
                planner.unregister_broker(&UnregisterBrokerRequest { broker_id: BrokerId(3) })
            });
            report_all(&mut c, t, &mut ends, &[(1, 0, 5)]);
        } else {
            let request = ElectLeadersRequest {
                election_type: 1,
                topic_partitions: None,
                ..Default::default()
            };
            c.fixture.run(|planner| planner.elect_leaders(&request, &ends));
        }
        assert_eq!(c.state(t).0, Some(2));
    }
}

#[test]
fn an_offline_log_is_not_awaited_if_enough_others_have_reported() {
    let (mut c, t, mut ends) = after_a_crash();
    assert_eq!(report_all(&mut c, t, &mut ends, &[(1, 0, 5), (2, -1, -1), (3, -1, -1)]), [None; 3]);
    assert_eq!(report_all(&mut c, t, &mut ends, &[(2, 0, 9)]), [Some(2)]);
}

#[test]
fn unregistering_the_only_eligible_replica_elects_no_other() {
    let mut c = Cluster::empty();
    let mut ends = LogEnds::default();
    for id in 1..=2 {
        start_uncleanly(&mut c, id, 1);
    }
    let t = c.topic("t", &[1, 2], &[]);
    c.isr(t, &[1]);
    c.fixture.run(|planner| {
        planner.unregister_broker(&UnregisterBrokerRequest { broker_id: BrokerId(1) })
    });
    assert_eq!(report_all(&mut c, t, &mut ends, &[(2, 0, 1)]), [None]);
}

fn assign(c: &mut Cluster, t: PartitionId, broker: i32, dirs: &[Uuid]) {
    let topics = vec![TopicData {
        topic_id: t.topic,
        partitions: vec![PartitionData { partition_index: t.index }],
    }];
    let directories =
        dirs.iter().map(|id| DirectoryData { id: *id, topics: topics.clone() }).collect();
    let request = AssignReplicasToDirsRequest {
        broker_id: BrokerId(broker),
        broker_epoch: c.broker(broker).epoch,
        directories,
    };
    c.fixture.run(|planner| planner.assign_replicas_to_dirs(&request));
}

#[test]
fn a_written_off_replica_is_awaited_until_it_reports_its_old_log_or_a_new_one() {
    for (dirs, leader) in [(vec![directory::KEPT, dir(2)], 2), (vec![dir(2)], 1)] {
        let mut c = Cluster::empty();
        let mut ends = LogEnds::default();
        for id in 1..=2 {
            start_uncleanly(&mut c, id, 1);
        }
        let t = c.topic("t", &[1, 2], &[("min.insync.replicas", "2")]);
        assign(&mut c, t, 2, &[directory::LOST, directory::KEPT]);
        c.fence(1);
        start_uncleanly(&mut c, 1, 2);
        assert_eq!(report_all(&mut c, t, &mut ends, &[(1, 0, 5)]), [None]);
        assign(&mut c, t, 2, &dirs);
        assert_eq!(report_all(&mut c, t, &mut ends, &[(1, 0, 5), (2, 0, 9)])[1], Some(leader));
    }
}

#[test]
fn a_corrupt_replica_is_not_given_up_for_one_whose_log_cannot_be_compared_yet() {
    let (c, t, _) = after_a_crash();
    let state = Partition {
        isr: ids(&[2]),
        elr: ids(&[1, 3]),
        unverified: ids(&[1, 3]),
        ..c.partition(t).clone()
    };
    let mut brokers: BTreeMap<_, _> =
        (1..=3).map(|id| (BrokerId(id), c.broker(id).clone())).collect();
    assert!(state.can_spare(BrokerId(2), &brokers));
    brokers.remove(&BrokerId(1));
    assert!(!state.can_spare(BrokerId(2), &brokers));
}

/// Both replicas are unverified members of the ELR.
fn after_a_power_loss() -> (Cluster, PartitionId, LogEnds) {
    let mut c = Cluster::empty();
    for id in 1..=2 {
        start_uncleanly(&mut c, id, 1);
    }
    let t = c.topic("t", &[1, 2], &[("min.insync.replicas", "2")]);
    for id in [2, 1] {
        c.fence(id);
    }
    for id in 1..=2 {
        let request = BrokerRegistrationRequest {
            klamm_has_crashed: true,
            ..registration(id, 2, c.broker(id).epoch)
        };
        c.register(&request);
        c.send_heartbeat(id);
    }
    (c, t, LogEnds::default())
}

#[test]
fn a_crashed_replica_waits_for_one_on_a_failed_disk_but_not_for_a_corrupt_one() {
    let (mut c, t, mut ends) = after_a_power_loss();
    assert_eq!(report_all(&mut c, t, &mut ends, &[(1, 0, 5), (2, -1, -1)]), [None; 2]);
    let corrupt = LogEnd { defect: Some(LogDefect::Corrupt), ..log_end(&c, t, (2, -1, -1)) };
    assert_eq!(report(&mut c, &mut ends, corrupt), Some(1));
}

#[test]
fn a_crashed_replica_is_not_elected_because_the_longer_log_is_down_again() {
    let (mut c, t, mut ends) = after_a_power_loss();
    assert_eq!(report_all(&mut c, t, &mut ends, &[(1, 0, 9)]), [None]);
    c.fence(1);
    assert_eq!(report_all(&mut c, t, &mut ends, &[(2, 0, 5)]), [None]);
    c.send_heartbeat(1);
    assert_eq!(report_all(&mut c, t, &mut ends, &[(2, 0, 5)]), [Some(1)]);
}

#[test]
fn a_crashed_replica_is_compared_with_one_that_has_left_the_elr() {
    let corrupt = Some(LogDefect::Corrupt);
    for (offset, defect, leader) in [
        (9, None, Some(1)),
        (5, None, Some(2)),
        (3, None, Some(2)),
        (9, corrupt, Some(2)),
        (-1, corrupt, Some(2)),
        (-1, None, None),
    ] {
        let mut c = Cluster::empty();
        let mut ends = LogEnds::default();
        for id in 1..=2 {
            start_uncleanly(&mut c, id, 1);
        }
        let t = c.topic("t", &[1, 2], &[("min.insync.replicas", "2")]);
        for id in [2, 1] {
            c.fence(id);
        }
        start_uncleanly(&mut c, 1, 2);
        c.register(&BrokerRegistrationRequest {
            klamm_has_crashed: true,
            ..registration(2, 2, c.broker(2).epoch)
        });
        c.send_heartbeat(2);
        assert_eq!(report_all(&mut c, t, &mut ends, &[(2, 0, 5)]), [None]);
        let end = LogEnd { defect, ..log_end(&c, t, (1, 0, offset)) };
        assert_eq!(report(&mut c, &mut ends, end), leader, "{offset} {defect:?}");
    }
}
