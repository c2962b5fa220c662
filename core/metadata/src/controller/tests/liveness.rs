use super::cluster::{Cluster, SESSION, dir, ids};
use crate::controller::draft::directory;
use crate::controller::{Liveness, Record};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, Uuid};
use klamm_protocol::passes;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::assign_replicas_to_dirs as assign;
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::wire::api::broker_registration::BrokerRegistrationRequest;
use klamm_protocol::wire::api::unregister_broker::UnregisterBrokerRequest;
use std::time::Duration;

#[test]
fn broker_epoch_is_the_offset_of_its_registration_record() {
    let mut c = Cluster::empty();
    let at = c.fixture.controller.end();
    assert_eq!(c.start(1, 1, -1).broker_epoch, at.0);
    assert!(c.broker(1).is_fenced);
    // The ISR changes for its previous incarnation come first, so the record has a later offset.
    c.send_heartbeat(1);
    let mut c = Cluster::of(2);
    c.topic("t", &[2, 1], &[]);
    c.advance_time(SESSION);
    let at = c.fixture.controller.end();
    assert_eq!(c.start(2, 2, -1).broker_epoch, at.0 + 1);
}

#[test]
fn registrations_are_validated() {
    let mut c = Cluster::of(2);
    let mut no = |change: &dyn Fn(&mut BrokerRegistrationRequest)| {
        let mut request = Cluster::registration(3, 1, -1);
        change(&mut request);
        c.register(&request).error_code
    };
    assert_eq!(no(&|r| r.cluster_id = "other".to_owned()), E::INCONSISTENT_CLUSTER_ID);
    assert_eq!(no(&|r| r.log_dirs.clear()), E::INVALID_REGISTRATION);
    assert_eq!(no(&|r| r.log_dirs = vec![Uuid::ZERO]), E::INVALID_REGISTRATION);
    assert_eq!(no(&|r| r.log_dirs = vec![dir(3), dir(3)]), E::INVALID_REGISTRATION);
    assert_eq!(no(&|r| r.log_dirs = vec![dir(1)]), E::INVALID_REGISTRATION);
    assert_eq!(no(&|r| r.features.clear()), E::UNSUPPORTED_VERSION);
    assert_eq!(no(&|r| r.is_migrating_zk_broker = true), E::BROKER_ID_NOT_REGISTERED);
    assert_eq!(no(&|r| r.broker_id = BrokerId(2)), E::DUPLICATE_BROKER_REGISTRATION);
    assert_eq!(no(&|_| {}), E::NONE);
}

#[test]
fn live_broker_is_replaced_only_by_a_process_with_its_directories() {
    let mut c = Cluster::of(2);
    let epoch = c.broker(2).epoch;
    let duplicate =
        BrokerRegistrationRequest { log_dirs: vec![dir(9)], ..Cluster::registration(2, 2, -1) };
    assert_eq!(c.register(&duplicate).error_code, E::DUPLICATE_BROKER_REGISTRATION);
    // The same process may register again. It keeps its epoch, and is not fenced.
    let again = c.start(2, 1, epoch);
    assert_eq!(
        (again.error_code, again.broker_epoch, c.broker(2).is_fenced),
        (E::NONE, epoch, false)
    );
    // A process that presents the epoch has the broker's directories, so the previous one has
    // exited.
    let next = c.start(2, 2, epoch);
    assert!(next.error_code.is_none() && next.broker_epoch > epoch);
    assert!(c.broker(2).is_fenced);
    assert_eq!(
        c.heartbeat(&BrokerHeartbeatRequest { broker_epoch: epoch, ..c.healthy_heartbeat(2) })
            .error_code,
        E::STALE_BROKER_EPOCH
    );
    // The same holds for a process that presents one of the directories, even if the last epoch
    // never reached its disk.
    c.send_heartbeat(2);
    assert!(!c.broker(2).is_fenced);
    assert_eq!((c.start(2, 3, epoch).error_code, c.broker(2).is_fenced), (E::NONE, true));
}

#[test]
fn restarted_broker_stays_eligible_only_with_its_previous_epoch() {
    for (is_clean, elr) in [(true, vec![2]), (false, vec![])] {
        let mut c = Cluster::of(2);
        let t = c.topic("t", &[2, 1], &[("min.insync.replicas", "2")]);
        let epoch = c.broker(2).epoch;
        c.advance_time(SESSION);
        c.send_heartbeat(1);
        c.start(2, 2, if is_clean { epoch } else { epoch - 1 });
        assert_eq!(c.state(t), (Some(1), vec![1], elr));
    }
}

/// Seed 76 of three nodes: such a broker was treated as having lost its records, and the only other
/// candidate had a new disk.
#[test]
fn broker_that_crashes_before_unfencing_stays_eligible_with_the_earlier_epoch() {
    let mut c = Cluster::of(2);
    let t = c.topic("t", &[2, 1], &[("min.insync.replicas", "2")]);
    let served = c.broker(2).epoch;
    c.advance_time(SESSION);
    c.send_heartbeat(1);
    c.start(2, 2, served);
    assert!(c.broker(2).is_fenced);
    c.start(2, 3, served);
    assert_eq!(c.state(t), (Some(1), vec![1], vec![2]));
    // Once unfenced, it may have received records that the earlier incarnation lacks.
    c.send_heartbeat(2);
    assert!(!c.broker(2).is_fenced);
    c.advance_time(SESSION);
    c.send_heartbeat(1);
    c.start(2, 4, served);
    assert_eq!(c.state(t), (Some(1), vec![1], vec![]));
}

#[test]
fn a_broker_is_unfenced_when_it_has_replayed_its_registration() {
    let mut c = Cluster::empty();
    let epoch = c.start(1, 1, -1).broker_epoch;
    let behind = BrokerHeartbeatRequest {
        current_metadata_offset: Offset(epoch - 1),
        ..c.healthy_heartbeat(1)
    };
    let answer = c.heartbeat(&behind);
    assert_eq!((answer.is_caught_up, answer.is_fenced), (false, true));
    let wants = BrokerHeartbeatRequest { want_fence: true, ..c.healthy_heartbeat(1) };
    let answer = c.heartbeat(&wants);
    assert_eq!((answer.is_caught_up, answer.is_fenced), (true, true));
    let answer = c.send_heartbeat(1);
    assert_eq!(
        (answer.is_caught_up, answer.is_fenced, answer.should_shut_down),
        (true, false, false)
    );
    let unknown = BrokerHeartbeatRequest { broker_id: BrokerId(7), ..c.healthy_heartbeat(1) };
    assert_eq!(c.heartbeat(&unknown).error_code, E::STALE_BROKER_EPOCH);
}

#[test]
fn brokers_are_fenced_when_their_sessions_expire() {
    let mut c = Cluster::of(3);
    let t = c.topic("t", &[1, 2, 3], &[("min.insync.replicas", "2")]);
    assert_eq!(
        c.liveness.deadline(c.fixture.controller.planned()),
        Some(Instant(0).after(SESSION))
    );
    c.advance_time(Duration::from_secs(5));
    c.send_heartbeat(3);
    c.advance_time(Duration::from_secs(4));
    assert_eq!(c.expire(), [BrokerId(1), BrokerId(2)]);
    assert_eq!(c.state(t), (Some(3), vec![3], vec![1, 2]));
    assert_eq!(c.expire(), []);
    assert_eq!(
        c.liveness.deadline(c.fixture.controller.planned()),
        Some(Instant(0).after(Duration::from_secs(14)))
    );
    // A new controller has no heartbeats yet, and grants each broker a full session.
    c.advance_time(SESSION);
    c.liveness = Liveness::new(c.now, SESSION);
    assert_eq!(c.expire(), []);
}

/// Seed 93476: the broker that was fenced last was dead, and the other was no longer eligible when
/// it found the new controller.
#[test]
fn first_of_jointly_fenced_brokers_to_return_is_elected() {
    for back in [1, 2] {
        let mut c = Cluster::of(2);
        let t = c.topic("t", &[1, 2], &[("min.insync.replicas", "1")]);
        c.advance_time(SESSION);
        while !c.expire().is_empty() {}
        c.send_heartbeat(back);
        assert_eq!(c.state(t), (Some(back), vec![back], vec![]));
    }
}

#[test]
fn suspected_broker_is_unfenced_by_its_next_heartbeat_unless_it_flaps() {
    passes!("a flapping broker has to wait before it is unfenced");
    let mut c = Cluster::of(2);
    assert!(c.suspect(2) && c.broker(2).is_fenced);
    assert!(!c.suspect(2), "it is fenced already");
    assert!(!c.send_heartbeat(2).is_fenced);
    let mut waits = Vec::new();
    for _ in 0..8 {
        assert!(c.suspect(2));
        let mut waited = 0;
        while c.send_heartbeat(2).is_fenced {
            c.advance_time(Duration::from_secs(1));
            waited += 1;
        }
        waits.push(waited);
    }
    assert_eq!(waits, [1, 2, 4, 8, 16, 30, 30, 30]);
    c.advance_time(Duration::from_secs(120));
    c.suspect(2);
    assert!(!c.send_heartbeat(2).is_fenced, "old suspicions expire");
}

/// Seed 304262.
#[test]
fn restarted_broker_has_no_suspicion_backoff() {
    let mut c = Cluster::of(2);
    for incarnation in 10..16 {
        assert!(c.suspect(2));
        c.start(2, incarnation, c.broker(2).epoch);
        assert!(!c.send_heartbeat(2).is_fenced, "incarnation {incarnation}");
    }
}

#[test]
fn controlled_shutdown_moves_leadership_first() {
    let mut c = Cluster::of(3);
    let t = c.topic("t", &[2, 1, 3], &[("min.insync.replicas", "2")]);
    let stop = |c: &mut Cluster| {
        c.heartbeat(&BrokerHeartbeatRequest { want_shut_down: true, ..c.healthy_heartbeat(2) })
    };
    let first = stop(&mut c);
    assert_eq!((first.is_fenced, first.should_shut_down), (false, false));
    assert!(c.broker(2).is_stopping && !c.broker(2).is_fenced);
    assert_eq!(c.state(t), (Some(1), vec![1, 3], vec![]));
    let handed_over = c.fixture.controller.end();
    c.send_heartbeat(1);
    assert!(!stop(&mut c).should_shut_down, "broker 3 does not know yet");
    c.heartbeat(&BrokerHeartbeatRequest {
        current_metadata_offset: handed_over.plus(-1),
        ..c.healthy_heartbeat(3)
    });
    let last = stop(&mut c);
    assert_eq!((last.is_fenced, last.should_shut_down), (true, true));
    assert!(stop(&mut c).should_shut_down, "it may retry");
}

#[test]
fn new_controller_waits_for_heartbeats_before_allowing_shutdown() {
    let mut c = Cluster::of(2);
    c.topic("t", &[2, 1], &[]);
    let stop = |c: &mut Cluster| {
        c.heartbeat(&BrokerHeartbeatRequest { want_shut_down: true, ..c.healthy_heartbeat(2) })
            .should_shut_down
    };
    assert!(!stop(&mut c));
    c.liveness = Liveness::new(c.now, SESSION);
    assert!(!stop(&mut c));
    c.send_heartbeat(1);
    assert!(stop(&mut c));
}

#[test]
fn broker_without_leaderships_may_shut_down_immediately() {
    let mut c = Cluster::of(2);
    let t = c.topic("t", &[1, 2], &[]);
    let answer =
        c.heartbeat(&BrokerHeartbeatRequest { want_shut_down: true, ..c.healthy_heartbeat(2) });
    assert_eq!((answer.is_fenced, answer.should_shut_down), (true, true));
    assert_eq!(c.state(t), (Some(1), vec![1], vec![]));
}

#[test]
fn partition_is_leaderless_until_an_eligible_replica_returns() {
    let mut c = Cluster::of(3);
    let t = c.topic("t", &[1, 2, 3], &[("min.insync.replicas", "2")]);
    c.fence(3);
    c.fence(2);
    c.fence(1);
    assert_eq!(c.state(t), (None, vec![], vec![1, 2]));
    assert_eq!(c.partition(t).last_known_elr, ids(&[1]));
    assert_eq!(c.fixture.controller.image().leaderless().iter().collect::<Vec<_>>(), [&t]);
    c.send_heartbeat(3);
    assert_eq!(
        c.state(t),
        (None, vec![], vec![1, 2]),
        "it left the ISR while the others kept committing"
    );
    c.send_heartbeat(2);
    assert_eq!(c.state(t), (Some(2), vec![2], vec![1]));
    assert_eq!(c.partition(t).last_known_elr, ids(&[]));
}

#[test]
fn replicas_in_a_failed_directory_leave_the_isr() {
    let mut c = Cluster::of(2);
    let mut request = Cluster::registration(3, 1, -1);
    request.log_dirs = vec![dir(3), dir(33), dir(34)];
    c.register(&request);
    c.send_heartbeat(3);
    let t = c.topic("t", &[3, 1, 2], &[]);
    let topics = |id| assign::AssignReplicasToDirsRequest {
        broker_id: BrokerId(3),
        broker_epoch: id,
        directories: vec![assign::DirectoryData {
            id: dir(33),
            topics: vec![assign::TopicData {
                topic_id: t.topic,
                partitions: vec![assign::PartitionData { partition_index: t.index }],
            }],
        }],
    };
    assert_eq!(
        c.fixture.run(|p| p.assign_replicas_to_dirs(&topics(0))).error_code,
        E::STALE_BROKER_EPOCH
    );
    let request = topics(c.broker(3).epoch);
    assert_eq!(
        c.fixture.run(|p| p.assign_replicas_to_dirs(&request)).directories[0].topics[0].partitions
            [0]
        .error_code,
        E::NONE
    );
    assert_eq!(c.partition(t).directories, [dir(33), dir(1), dir(2)]);
    c.heartbeat(&BrokerHeartbeatRequest {
        offline_log_dirs: vec![dir(3)],
        ..c.healthy_heartbeat(3)
    });
    assert_eq!(c.state(t), (Some(3), vec![3, 1, 2], vec![]));
    c.heartbeat(&BrokerHeartbeatRequest {
        offline_log_dirs: vec![dir(33)],
        ..c.healthy_heartbeat(3)
    });
    assert_eq!(c.state(t), (Some(1), vec![1, 2], vec![]));
    assert_eq!(
        c.isr(t, &[1, 2, 3]),
        E::INELIGIBLE_REPLICA,
        "it had caught up before, and holds nothing now"
    );
}

#[test]
fn unregistered_broker_leaves_the_elr() {
    let mut c = Cluster::of(2);
    let t = c.topic("t", &[1, 2], &[("min.insync.replicas", "2")]);
    c.fence(2);
    assert_eq!(c.state(t), (Some(1), vec![1], vec![2]));
    let forget = |id| UnregisterBrokerRequest { broker_id: BrokerId(id) };
    assert_eq!(c.fixture.run(|p| p.unregister_broker(&forget(2))).error_code, E::NONE);
    assert_eq!(c.state(t), (Some(1), vec![1], vec![]));
    let answer = c.fixture.run(|p| p.unregister_broker(&forget(2)));
    assert_eq!(answer.error_code, E::BROKER_ID_NOT_REGISTERED);
    assert_eq!(answer.error_message.as_deref(), Some("Broker ID 2 is not currently registered"));
}

#[test]
fn fencing_scales_to_many_partitions() {
    let mut c = Cluster::of(3);
    for topic in 0..10 {
        let topic = klamm_protocol::wire::api::create_topics::CreatableTopic {
            name: format!("t{topic}"),
            num_partitions: 1000,
            replication_factor: 3,
            ..Default::default()
        };
        let request = klamm_protocol::wire::api::create_topics::CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms: 0,
            validate_only: false,
        };
        let records = c.fixture.planner().create_with_defaults(&request).records;
        c.fixture.propose(records);
    }
    let records = c.fixture.planner().fence_brokers(&[BrokerId(1)]);
    assert_eq!(records.len(), 10_001);
    assert!(matches!(records.last(), Some(Record::BrokerRegistrationChange(_))));
    c.fixture.propose(records);
    c.fixture.commit();
    assert!(!c.fixture.controller.image().leads(BrokerId(1)));
    assert!(c.fixture.planner().fence_brokers(&[BrokerId(1)]).is_empty());
}

/// Reports the directory of a broker's replica.
fn assign_directory(c: &mut Cluster, broker: i32, t: PartitionId, dir: Uuid) -> E {
    let partitions = vec![assign::PartitionData { partition_index: t.index }];
    let topics = vec![assign::TopicData { topic_id: t.topic, partitions }];
    let request = assign::AssignReplicasToDirsRequest {
        broker_id: BrokerId(broker),
        broker_epoch: c.broker(broker).epoch,
        directories: vec![assign::DirectoryData { id: dir, topics }],
    };
    let answer = c.fixture.run(|p| p.assign_replicas_to_dirs(&request));
    assert_eq!(answer.error_code, E::NONE);
    answer.directories[0].topics[0].partitions[0].error_code
}

/// Seed 94 of three nodes: such a follower's fetch arrived late, so its leader considered it in
/// sync although its log was empty.
#[test]
fn giving_up_a_log_bumps_the_leader_epoch() {
    let mut c = Cluster::of(3);
    let t = c.topic("t", &[1, 2, 3], &[]);
    c.isr(t, &[1, 2]);
    let before = c.partition(t).clone();
    assert_eq!(assign_directory(&mut c, 3, t, directory::LOST), E::NONE);
    let after = c.partition(t).clone();
    assert_eq!(
        (after.leader, after.leader_epoch),
        (before.leader, LeaderEpoch(before.leader_epoch.0 + 1))
    );
}

/// Seed 308 of three nodes: two brokers found corruption one after the other, and nothing was
/// acknowledged until one of them had re-replicated.
#[test]
fn leader_needed_for_min_isr_hands_over_instead_of_giving_up_its_log() {
    let mut c = Cluster::of(3);
    let t = c.topic("t", &[1, 2, 3], &[("min.insync.replicas", "2")]);
    // All replicas are in sync, so one may be given up.
    assert_eq!(assign_directory(&mut c, 3, t, directory::LOST), E::NONE);
    assert_eq!(c.state(t), (Some(1), vec![1, 2], vec![]));
    let before = c.partition(t).leader_epoch;
    assert_eq!(assign_directory(&mut c, 1, t, directory::LOST), E::NOT_ENOUGH_REPLICAS);
    assert_eq!(c.state(t), (Some(2), vec![1, 2], vec![]));
    assert_eq!(c.partition(t).leader_epoch, LeaderEpoch(before.0 + 1));
    // A follower reports this only if its log cannot be opened. It is useless then, even if it is
    // in the ISR.
    assert_eq!(assign_directory(&mut c, 1, t, directory::LOST), E::NONE);
    assert_eq!(c.state(t), (Some(2), vec![2], vec![]));
}

/// Otherwise a new log would replace the one on the missing disk, and become the leader.
#[test]
fn unassigned_replica_loses_eligibility_when_the_directories_change() {
    let with = |incarnation, previous, dirs: &[i32]| BrokerRegistrationRequest {
        log_dirs: dirs.iter().copied().map(dir).collect(),
        ..Cluster::registration(1, incarnation, previous)
    };
    for (dirs, elr) in
        [(&[11, 12][..], vec![1]), (&[12, 11], vec![1]), (&[11], vec![]), (&[11, 13], vec![])]
    {
        let mut c = Cluster::of(2);
        let first = c.register(&with(2, c.broker(1).epoch, &[11, 12])).broker_epoch;
        c.send_heartbeat(1);
        let t = c.topic("t", &[1, 2], &[("min.insync.replicas", "2")]);
        assert_eq!(c.partition(t).directories[0], directory::UNASSIGNED);
        c.register(&with(3, first, dirs));
        assert_eq!(c.state(t), (Some(2), vec![2], elr), "{dirs:?}");
        // A replica that is known to be in another directory stays eligible.
        let second = c.broker(1).epoch;
        c.send_heartbeat(1);
        assert_eq!(
            (assign_directory(&mut c, 1, t, dir(11)), c.isr(t, &[1, 2])),
            (E::NONE, E::NONE)
        );
        c.register(&with(4, second, &[11, 14]));
        assert_eq!(c.state(t), (Some(2), vec![2], vec![1]), "{dirs:?}");
    }
}

/// Seed 803 of three nodes: the other broker had been killed before syncing its records, and
/// returned with an unclean shutdown.
#[test]
fn log_is_given_up_only_if_another_replica_can_lead() {
    let mut c = Cluster::of(2);
    let t = c.topic("t", &[1, 2], &[("min.insync.replicas", "2")]);
    c.fence(2);
    assert_eq!(c.state(t), (Some(1), vec![1], vec![2]));
    assert_eq!(assign_directory(&mut c, 1, t, directory::LOST), E::ELIGIBLE_LEADERS_NOT_AVAILABLE);
    assert_eq!(c.state(t), (Some(1), vec![1], vec![2]));
    c.send_heartbeat(2);
    assert_eq!(assign_directory(&mut c, 1, t, directory::LOST), E::NONE);
    assert_eq!(c.state(t), (Some(2), vec![2], vec![]));
}

/// The leader found one corrupt batch while another replica was in sync. That replica is gone when
/// the report reaches the controller.
#[test]
fn unclean_election_replaces_the_last_copy_only_if_it_cannot_be_opened() {
    let mut c = Cluster::of(2);
    let t = c.topic(
        "t",
        &[1, 2],
        &[("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")],
    );
    c.fence(2);
    c.send_heartbeat(2);
    assert_eq!(assign_directory(&mut c, 1, t, directory::LOST), E::ELIGIBLE_LEADERS_NOT_AVAILABLE);
    assert_eq!(c.state(t), (Some(1), vec![1], vec![]));
    assert_eq!(assign_directory(&mut c, 1, t, directory::UNOPENED), E::NONE);
    assert_eq!(c.state(t), (Some(2), vec![2], vec![]));
}

/// Seed 400837: a broker crashed before it had emptied a log that it gave up. Its next incarnation
/// fetched with that log, reported its directory, found the corruption again, and emptied it based
/// on metadata in which it was still given up.
#[test]
fn fetches_of_a_given_up_replica_do_not_count() {
    let mut c = Cluster::of(2);
    let t = c.topic("t", &[1, 2], &[]);
    assert_eq!(assign_directory(&mut c, 2, t, directory::LOST), E::NONE);
    let given_up = c.partition(t).leader_epoch;
    assert_eq!(c.isr(t, &[1, 2]), E::INELIGIBLE_REPLICA);
    assert_eq!(assign_directory(&mut c, 2, t, dir(2)), E::NONE);
    assert!(c.partition(t).leader_epoch > given_up, "its leader resets its progress");
}

#[test]
fn only_the_first_session_of_a_broker_that_must_find_the_controller_is_longer() {
    let mut c = Cluster::of(3);
    let until = c.now.after(3 * SESSION);
    c.liveness = Liveness::new(c.now, SESSION);
    for id in [2, 3] {
        c.liveness.await_discovery(BrokerId(id), until);
    }
    c.send_heartbeat(2);
    c.advance_time(SESSION);
    assert_eq!(c.expire(), ids(&[1, 2]));
    c.advance_time(2 * SESSION);
    assert_eq!(c.expire(), ids(&[3]));
}
