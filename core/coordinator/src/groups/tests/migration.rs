//! Online migration between the group protocols (KIP-848).

use super::consumers::{at_epoch, joining};
use super::*;
use klamm_config::consumer_groups::Migration;
use klamm_protocol::wire::records::consumer::{ConsumerProtocolAssignment, TopicPartition};

impl Bench {
    /// The id of a classic member that is alone in its group and owns all of topic `t`.
    fn has_all(&mut self, group: &str) -> String {
        let first = self.join(group, "");
        let member = self.joined(first).member_id.clone();
        let second = self.join(group, &member);
        self.pass(Duration::ZERO);
        assert_eq!(self.joined(second).generation_id, 1);
        let assigned_partitions = vec![TopicPartition {
            topic: "t".into(),
            partitions: (0..3).map(PartitionIndex).collect(),
        }];
        let assignment =
            ConsumerProtocolAssignment { assigned_partitions, user_data: None }.encode(0);
        let body = SyncGroupRequest {
            group_id: group.to_owned(),
            generation_id: 1,
            member_id: member.clone(),
            protocol_type: Some("consumer".into()),
            protocol_name: Some("range".into()),
            assignments: vec![SyncGroupRequestAssignment { member_id: member.clone(), assignment }],
            ..SyncGroupRequest::default()
        };
        self.ask(5, |coordinator, now, caller, topics| coordinator.sync(now, caller, body, topics));
        member
    }

    /// The partitions of `t` that a classic member is assigned in a generation.
    fn given(&mut self, group: &str, member: &str, generation: i32) -> Result<Vec<i32>, ErrorCode> {
        let token = self.sync(group, member, generation);
        let Response::SyncGroup(body) = self.response(token) else { panic!("no sync") };
        if body.error_code != ErrorCode::NONE {
            return Err(body.error_code);
        }
        let assignment =
            ConsumerProtocolAssignment::decode(body.assignment.clone()).expect("a consumer's");
        Ok(assignment
            .assigned_partitions
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|index| index.0))
            .collect())
    }

    fn rejoin(&mut self, group: &str, member: &str) -> i32 {
        let token = self.join(group, member);
        let joined = self.joined(token);
        assert_eq!((joined.error_code, &*joined.member_id), (ErrorCode::NONE, member));
        joined.generation_id
    }
}

#[test]
fn live_group_is_upgraded_and_downgraded() {
    let mut bench = Bench::new();
    let old = bench.has_all("g");
    assert_eq!(bench.commit_of("g", &old, 1, 5), ErrorCode::NONE);
    let joined = bench.heartbeat_now(joining("g", "new"));
    assert_eq!((joined.error_code, joined.member_epoch), (ErrorCode::NONE, 2));
    assert!(
        joined.assignment.is_some_and(|assignment| assignment.topic_partitions.is_empty()),
        "the other has all"
    );
    assert_eq!(bench.commit_of("g", &old, 1, 6), ErrorCode::NONE, "it keeps consuming");
    assert_eq!(bench.heartbeat("g", &old, 1), ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(bench.given("g", &old, 1), Err(ErrorCode::REBALANCE_IN_PROGRESS));
    assert_eq!(bench.rejoin("g", &old), 2);
    assert_eq!(bench.commit_of("g", &old, 1, 7), ErrorCode::ILLEGAL_GENERATION);
    let kept = bench.given("g", &old, 2).expect("its share");
    let rest = bench
        .heartbeat_now(at_epoch("g", "new", 2))
        .assignment
        .expect("the free partitions")
        .topic_partitions;
    assert_eq!(kept.len() + rest[0].partitions.len(), 3);
    assert!(kept.iter().all(|index| !rest[0].partitions.contains(&PartitionIndex(*index))));
    assert_eq!(bench.heartbeat("g", &old, 2), ErrorCode::NONE);
    bench.crash(true);
    let described = bench.describe_consumers("g");
    assert_eq!(
        (described.group_state.as_str(), described.members.len(), bench.offset("g")),
        ("Stable", 2, Ok(6))
    );
    assert_eq!(bench.heartbeat("g", &old, 2), ErrorCode::NONE);

    bench.send_heartbeat(at_epoch("g", "new", -1));
    assert_eq!(bench.heartbeat("g", &old, 2), ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(bench.describe(5, "g").group_state, "PreparingRebalance");
    assert_eq!(
        bench.commit_of("g", &old, 2, 8),
        ErrorCode::NONE,
        "before it joins again, as clients do"
    );
    assert_eq!(bench.commit_of("g", &old, 1, 9), ErrorCode::ILLEGAL_GENERATION);
    let generation = bench.rejoin("g", &old);
    assert!(generation > 2);
    let sync = bench.sync("g", &old, generation);
    assert_eq!((bench.synced(sync), bench.offset("g")), (ErrorCode::NONE, Ok(8)));
    assert_eq!(bench.commit_of("g", &old, 2, 9), ErrorCode::ILLEGAL_GENERATION);
    bench.crash(true);
    assert_eq!(
        (bench.describe(5, "g").group_state.as_str(), bench.heartbeat("g", &old, generation)),
        ("Stable", ErrorCode::NONE)
    );
}

#[test]
fn a_group_whose_members_share_a_partition_stays_classic() {
    for (second_share, expected) in [(1, ErrorCode::NONE), (0, ErrorCode::GROUP_ID_NOT_FOUND)] {
        let mut bench = Bench::new();
        let first = bench.has_all("g");
        let token = bench.join("g", "");
        let second = bench.joined(token).member_id.clone();
        bench.join("g", &second);
        let generation_id = bench.rejoin("g", &first);
        let share = |(member, index): (&String, i32)| {
            let assigned_partitions =
                vec![TopicPartition { topic: "t".into(), partitions: vec![PartitionIndex(index)] }];
            let assignment =
                ConsumerProtocolAssignment { assigned_partitions, user_data: None }.encode(0);
            SyncGroupRequestAssignment { member_id: member.clone(), assignment }
        };
        let assignments = [(&first, 0), (&second, second_share)].map(share).into();
        let body = SyncGroupRequest {
            group_id: "g".to_owned(),
            generation_id,
            member_id: first,
            assignments,
            ..Default::default()
        };
        bench
            .ask(3, |coordinator, now, caller, topics| coordinator.sync(now, caller, body, topics));
        assert_eq!(bench.heartbeat_now(joining("g", "new")).error_code, expected);
    }
}

#[test]
fn classic_member_that_does_not_rejoin_is_removed() {
    let mut bench = Bench::new();
    let old = bench.has_all("g");
    bench.send_heartbeat(joining("g", "new"));
    for _ in 0..12 {
        bench.heartbeat("g", &old, 1);
        bench.send_heartbeat(at_epoch("g", "new", 2));
        bench.pass(Duration::from_secs(6));
    }
    assert_eq!(
        bench.heartbeat("g", &old, 1),
        ErrorCode::UNKNOWN_MEMBER_ID,
        "it did not rejoin in time"
    );
    bench.send_heartbeat(at_epoch("g", "new", 2));
    assert_eq!(
        bench.describe_consumers("g").members[0].assignment.topic_partitions[0].partitions.len(),
        3
    );
}

#[test]
fn upgrade_waits_for_a_rebalance_and_obeys_the_migration_policy() {
    let mut bench = Bench::new();
    let old = bench.has_all("g");
    let another = bench.join("g", "");
    let id = bench.joined(another).member_id.clone();
    bench.join("g", &id);
    assert_eq!(
        bench.heartbeat_now(joining("g", "new")).error_code,
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
    );
    assert_eq!(bench.heartbeat("g", &old, 1), ErrorCode::REBALANCE_IN_PROGRESS);
    bench.has_all("h");
    bench.coordinator.config.migration = Migration { upgrades: false, downgrades: true };
    assert_eq!(bench.heartbeat_now(joining("h", "new")).error_code, ErrorCode::GROUP_ID_NOT_FOUND);
}

#[test]
fn classic_member_must_support_the_common_protocol() {
    let mut bench = Bench::new();
    let old = bench.has_all("g");
    bench.send_heartbeat(joining("g", "new"));
    let generation = bench.rejoin("g", &old);
    let mut response = |kind: &str, name: &str| {
        let (protocol_type, protocol_name) = (Some(kind.to_owned()), Some(name.to_owned()));
        let body = SyncGroupRequest {
            group_id: "g".into(),
            generation_id: generation,
            member_id: old.clone(),
            protocol_type,
            protocol_name,
            ..Default::default()
        };
        let token = bench
            .ask(5, |coordinator, now, caller, topics| coordinator.sync(now, caller, body, topics));
        bench.synced(token)
    };
    assert_eq!(response("consumer", "range"), ErrorCode::NONE);
    assert_eq!(
        (response("consumer", "sticky"), response("connect", "range")),
        (ErrorCode::INCONSISTENT_GROUP_PROTOCOL, ErrorCode::INCONSISTENT_GROUP_PROTOCOL)
    );
    let metadata = Bytes::from_static(&[0, 0, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff]);
    let body = JoinGroupRequest {
        group_id: "g".into(),
        session_timeout_ms: 10_000,
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "sticky".into(), metadata }],
        ..Default::default()
    };
    let token = bench
        .ask(9, |coordinator, now, caller, topics| coordinator.join(now, caller, body, topics));
    assert_eq!(
        bench.joined(token).error_code,
        ErrorCode::INCONSISTENT_GROUP_PROTOCOL,
        "before it is given an id"
    );
}

#[test]
fn classic_leave_removes_a_member_of_either_protocol() {
    let mut bench = Bench::new();
    let old = bench.has_all("g");
    bench.send_heartbeat(joining("g", "new"));
    bench.send_heartbeat(joining("g", "newer"));
    let leaver = |member: &str| klamm_protocol::wire::api::leave_group::MemberIdentity {
        member_id: member.to_owned(),
        ..Default::default()
    };
    let body = klamm_protocol::wire::api::leave_group::LeaveGroupRequest {
        group_id: "g".into(),
        members: vec![leaver(&old), leaver("newer"), leaver("x")],
        ..Default::default()
    };
    let token = bench
        .ask(5, |coordinator, now, caller, topics| coordinator.leave(now, &caller, body, topics));
    let Response::LeaveGroup(left) = bench.response(token) else { panic!("no leave") };
    let errors: Vec<ErrorCode> = left.members.iter().map(|member| member.error_code).collect();
    assert_eq!(
        errors,
        [ErrorCode::NONE, ErrorCode::NONE, ErrorCode::UNKNOWN_MEMBER_ID],
        "operators send it for members of either protocol"
    );
    bench.send_heartbeat(at_epoch("g", "new", 2));
    assert_eq!(
        bench.describe_consumers("g").members[0].assignment.topic_partitions[0].partitions.len(),
        3
    );
}

#[test]
fn the_timers_of_a_group_that_changed_its_protocol_end_with_the_leadership() {
    let mut bench = Bench::new();
    bench.has_all("g");
    // So that the old timer and the new one are not the same.
    bench.pass(Duration::from_secs(1));
    assert_eq!(bench.heartbeat_now(joining("g", "new")).error_code, ErrorCode::NONE);
    (0..3).for_each(|at| bench.coordinator.unload(PartitionIndex(at)));
    bench.coordinator.tick(bench.now, &bench.catalog);
    assert_eq!(bench.coordinator.deadline(), None);
    bench.pass(Duration::from_secs(60));
}
