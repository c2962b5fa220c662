//! Consumer groups at the request level: responses, their timing, and the records written.

use super::*;
use klamm_protocol::passes;
use klamm_protocol::wire::api::consumer_group_describe::{
    ConsumerGroupDescribeRequest, DescribedGroup as Described,
};
use klamm_protocol::wire::api::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest as Request, ConsumerGroupHeartbeatResponse as GroupResponse,
    TopicPartitions,
};
use klamm_protocol::wire::api::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};

pub(super) fn joining(group: &str, member: &str) -> Request {
    Request {
        group_id: group.to_owned(),
        member_id: member.to_owned(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["t".to_owned()]),
        topic_partitions: Some(Vec::new()),
        ..Request::default()
    }
}

pub(super) fn at_epoch(group: &str, member: &str, member_epoch: i32) -> Request {
    Request {
        group_id: group.to_owned(),
        member_id: member.to_owned(),
        member_epoch,
        rebalance_timeout_ms: -1,
        ..Request::default()
    }
}

impl Bench {
    pub(super) fn send_heartbeat(&mut self, body: Request) -> Token {
        self.ask(1, |coordinator, now, caller, catalog| {
            coordinator.consumer_heartbeat(now, caller, body, catalog)
        })
    }

    fn heartbeat_result(&self, token: Token) -> &GroupResponse {
        let Response::ConsumerGroupHeartbeat(body) = self.response(token) else {
            panic!("no heartbeat: {:?}", self.response(token))
        };
        body
    }

    pub(super) fn heartbeat_now(&mut self, body: Request) -> GroupResponse {
        let token = self.send_heartbeat(body);
        self.heartbeat_result(token).clone()
    }

    pub(super) fn describe_consumers(&mut self, group: &str) -> Described {
        let body = ConsumerGroupDescribeRequest {
            group_ids: vec![group.to_owned()],
            include_authorized_operations: true,
        };
        let token = self.ask(1, |coordinator, now, caller, catalog| {
            coordinator.describe_consumers(now, &caller, body, catalog)
        });
        let Response::ConsumerGroupDescribe(body) = self.response(token) else {
            panic!("no description")
        };
        body.groups[0].clone()
    }

    pub(super) fn commit_of(
        &mut self,
        group: &str,
        member: &str,
        epoch: i32,
        offset: i64,
    ) -> ErrorCode {
        let body = Self::commit_request(group, member, epoch, offset);
        let token = self.ask(9, |coordinator, now, caller, catalog| {
            coordinator.commit(now, &caller, &body, catalog)
        });
        self.committed(token)
    }

    fn delete_offset(&mut self, group: &str, topic: &str) -> ErrorCode {
        let partitions = vec![OffsetDeleteRequestPartition { partition_index: PartitionIndex(0) }];
        let topics = vec![OffsetDeleteRequestTopic { name: topic.to_owned(), partitions }];
        let body = OffsetDeleteRequest { group_id: group.to_owned(), topics };
        let token = self.ask(0, |coordinator, now, caller, catalog| {
            coordinator.delete_offsets(now, &caller, &body, catalog)
        });
        let Response::OffsetDelete(body) = self.response(token) else { panic!("no deletion") };
        body.topics[0].partitions[0].error_code
    }
}

#[test]
fn one_member_joins_commits_and_leaves() {
    let mut bench = Bench::new();
    let joined = bench.heartbeat_now(joining("g", "m"));
    assert_eq!(
        (joined.error_code, joined.member_epoch, joined.heartbeat_interval_ms),
        (ErrorCode::NONE, 1, 5_000)
    );
    assert_eq!(joined.member_id.as_deref(), Some("m"));
    let partitions = (0..3).map(PartitionIndex).collect();
    let expected = vec![TopicPartitions { topic_id: Uuid([1; 16]), partitions }];
    assert_eq!(
        joined.assignment.expect("it has joined").topic_partitions,
        expected,
        "it gets the full assignment"
    );
    let heard = Request { topic_partitions: Some(expected), ..at_epoch("g", "m", 1) };
    assert_eq!(bench.heartbeat_now(heard).assignment, None);
    assert_eq!(bench.heartbeat_now(at_epoch("g", "m", 1)).assignment, None);
    assert_eq!(bench.commit_of("g", "m", 1, 7), ErrorCode::NONE);
    assert_eq!(bench.commit_of("g", "m", 2, 8), ErrorCode::STALE_MEMBER_EPOCH);
    assert_eq!(bench.commit_of("g", "x", 1, 8), ErrorCode::UNKNOWN_MEMBER_ID);
    let left = bench.heartbeat_now(at_epoch("g", "m", -1));
    assert_eq!((left.error_code, left.member_epoch), (ErrorCode::NONE, -1));
    assert_eq!(bench.offset("g"), Ok(7));
    assert_eq!(bench.describe_consumers("g").group_state, "Empty");
}

#[test]
fn assignment_is_sent_once_its_records_are_committed() {
    let mut bench = Bench::new();
    bench.safe_at_once = false;
    let joined = bench.send_heartbeat(joining("g", "m"));
    let quiet = bench.send_heartbeat(at_epoch("g", "m", 1));
    assert!(
        bench.waits(joined) && bench.waits(quiet),
        "the second shows what the first has planned"
    );
    let rejection = bench.heartbeat_now(at_epoch("g", "m", 9));
    assert_eq!(
        rejection.error_code,
        ErrorCode::FENCED_MEMBER_EPOCH,
        "an error response is not held"
    );
    bench.commit_all_logs();
    assert_eq!(
        (bench.heartbeat_result(joined).member_epoch, bench.heartbeat_result(quiet).member_epoch),
        (1, 1)
    );
}

#[test]
fn uncommitted_state_is_neither_sent_nor_retained() {
    let mut bench = Bench::new();
    bench.safe_at_once = false;
    let waits = bench.send_heartbeat(joining("g", "m"));
    bench.pass(Duration::from_secs(5));
    assert_eq!(bench.heartbeat_result(waits).error_code, ErrorCode::COORDINATOR_NOT_AVAILABLE);
    let waits = bench.send_heartbeat(joining("g", "m"));
    bench.elect(bench.coordinator.partition_of("g"));
    assert_eq!(bench.heartbeat_result(waits).error_code, ErrorCode::NOT_COORDINATOR);
    bench.crash(false);
    bench.safe_at_once = true;
    assert_eq!(
        bench.heartbeat_now(at_epoch("g", "m", 1)).error_code,
        ErrorCode::GROUP_ID_NOT_FOUND
    );
}

#[test]
fn group_survives_a_restart_and_expires_inactive_members() {
    let mut bench = Bench::new();
    bench.send_heartbeat(joining("g", "a"));
    bench.send_heartbeat(joining("g", "b"));
    bench.crash(true);
    let before = bench.describe_consumers("g");
    assert_eq!((before.group_epoch, before.assignment_epoch, before.members.len()), (2, 2, 2));
    bench.pass(Duration::from_secs(30));
    assert_eq!(bench.heartbeat_now(at_epoch("g", "b", 2)).error_code, ErrorCode::NONE);
    bench.pass(Duration::from_secs(20));
    let after = bench.describe_consumers("g");
    assert_eq!(
        (after.group_state.as_str(), after.group_epoch, after.members.len()),
        ("Assigning", 3, 1)
    );
    bench.crash(true);
    assert_eq!(bench.describe_consumers("g"), after, "a removed member stays removed");
}

#[test]
fn describe_and_list_report_members_states_and_types() {
    let mut bench = Bench::new();
    bench.send_heartbeat(joining("new", "m"));
    bench.stable("old");
    let name =
        |group: &str, state: &str| (group.to_owned(), "consumer".to_owned(), state.to_owned());
    assert_eq!(bench.list(&[], &[]), Ok(vec![name("new", "Stable"), name("old", "Stable")]));
    assert_eq!(bench.list(&[], &["Consumer"]), Ok(vec![name("new", "Stable")]));
    assert_eq!(bench.list(&["stable"], &["classic"]), Ok(vec![name("old", "Stable")]));
    assert_eq!(bench.list(&["reconciling"], &[]), Ok(vec![]));
    let described = bench.describe_consumers("new");
    let member = &described.members[0];
    assert_eq!(
        (described.group_state.as_str(), described.assignor_name.as_str()),
        ("Stable", "uniform")
    );
    assert_eq!(
        (
            member.client_id.as_str(),
            member.client_host.as_str(),
            member.member_epoch,
            member.member_type
        ),
        ("app", "/10.0.0.1", 1, 1)
    );
    assert_eq!(member.subscribed_topic_names, ["t"]);
    assert_eq!(
        (member.assignment.topic_partitions[0].topic_name.as_str(), &member.assignment),
        ("t", &member.target_assignment)
    );
    assert!(described.authorized_operations > 0);
    let wrong = bench.describe_consumers("old");
    assert_eq!(
        (wrong.error_code, wrong.error_message.as_deref()),
        (ErrorCode::GROUP_ID_NOT_FOUND, Some("Group old is not a consumer group."))
    );
    assert_eq!(bench.describe_consumers("none").error_code, ErrorCode::GROUP_ID_NOT_FOUND);
    assert_eq!(bench.describe_consumers("").error_code, ErrorCode::INVALID_GROUP_ID);
    let wrong = bench.describe(6, "new");
    assert_eq!(
        (wrong.group_state.as_str(), wrong.error_message.as_deref()),
        ("Dead", Some("Group new is not a classic group."))
    );
}

#[test]
fn describe_includes_partitions_pending_revocation() {
    let mut bench = Bench::new();
    bench.send_heartbeat(joining("g", "a"));
    bench.send_heartbeat(joining("g", "b"));
    let told = bench
        .heartbeat_now(at_epoch("g", "a", 1))
        .assignment
        .expect("it must revoke partitions")
        .topic_partitions;
    let held = |bench: &mut Bench| {
        bench.describe_consumers("g").members[0].assignment.topic_partitions[0].partitions.len()
    };
    assert!(told[0].partitions.len() < 3);
    assert_eq!(held(&mut bench), 3);
    bench.send_heartbeat(Request { topic_partitions: Some(told.clone()), ..at_epoch("g", "a", 1) });
    assert_eq!(held(&mut bench), told[0].partitions.len());
}

#[test]
fn a_group_is_deleted_when_its_members_are_gone() {
    let mut bench = Bench::new();
    bench.send_heartbeat(joining("g", "m"));
    bench.commit_of("g", "m", 1, 7);
    let token = bench.delete("g");
    assert_eq!(bench.deleted(token), ErrorCode::NON_EMPTY_GROUP);
    assert_eq!(bench.delete_offset("g", "t"), ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC);
    assert_eq!(bench.delete_offset("g", "u"), ErrorCode::NONE);
    bench.send_heartbeat(at_epoch("g", "m", -1));
    assert_eq!(bench.delete_offset("g", "t"), ErrorCode::NONE);
    let token = bench.delete("g");
    assert_eq!(bench.deleted(token), ErrorCode::NONE);
    assert_eq!(bench.list(&[], &[]), Ok(vec![]));
    bench.crash(true);
    assert_eq!(bench.list(&[], &[]), Ok(vec![]));
}

#[test]
fn unsubscribed_offsets_expire_and_then_the_group() {
    let mut bench = Bench::new();
    bench.coordinator.config.retention = Duration::from_secs(60);
    bench.coordinator.config.retention_check = Duration::from_secs(10);
    bench.crash(true);
    bench.send_heartbeat(joining("g", "m"));
    bench.commit_of("g", "m", 1, 7);
    for _ in 0..5 {
        bench.pass(Duration::from_secs(30));
        bench.send_heartbeat(at_epoch("g", "m", 1));
    }
    assert_eq!(bench.offset("g"), Ok(7), "it is read");
    bench.send_heartbeat(at_epoch("g", "m", -1));
    bench.pass(Duration::from_secs(40));
    assert_eq!(bench.offset("g"), Ok(7), "a member may rejoin");
    bench.pass(Duration::from_secs(40));
    assert_eq!(bench.list(&[], &[]), Ok(vec![]));
}

#[test]
fn use_between_expiration_checks_retains_offsets() {
    let mut bench = Bench::new();
    bench.coordinator.config.retention = Duration::from_secs(60);
    bench.coordinator.config.retention_check = Duration::from_secs(10);
    bench.crash(true);
    for run in 0..5 {
        let member = format!("m{run}");
        let joined = bench.heartbeat_now(joining("g", &member));
        bench.commit_of("g", &member, joined.member_epoch, run);
        bench.send_heartbeat(at_epoch("g", &member, -1));
        bench.pass(Duration::from_secs(45));
        assert_eq!(bench.offset("g"), Ok(run));
    }
}

#[test]
fn empty_group_takes_the_protocol_of_the_next_member() {
    let mut bench = Bench::new();
    let (member, generation) = bench.stable("g");
    bench.commit_of("g", &member, generation, 3);
    assert_eq!(
        bench.heartbeat_now(joining("g", "m")).error_code,
        ErrorCode::GROUP_ID_NOT_FOUND,
        "its members are not consumers"
    );
    bench.pass(Duration::from_secs(11));
    assert_eq!(bench.heartbeat_now(joining("g", "m")).error_code, ErrorCode::NONE);
    assert_eq!(
        (bench.offset("g"), bench.describe_consumers("g").group_state.as_str()),
        (Ok(3), "Stable")
    );
    let rejection = bench.join("g", "");
    assert_eq!(bench.joined(rejection).error_code, ErrorCode::MEMBER_ID_REQUIRED);
    assert_eq!(bench.heartbeat("g", &member, generation), ErrorCode::UNKNOWN_MEMBER_ID);
    bench.crash(true);
    assert_eq!(
        (bench.offset("g"), bench.describe_consumers("g").group_state.as_str()),
        (Ok(3), "Stable")
    );
    bench.send_heartbeat(at_epoch("g", "m", -1));
    bench.stable("g");
    assert_eq!((bench.offset("g"), bench.describe(5, "g").group_state.as_str()), (Ok(3), "Stable"));
    bench.crash(true);
    assert_eq!((bench.offset("g"), bench.describe(5, "g").group_state.as_str()), (Ok(3), "Stable"));
}

#[test]
fn first_member_sees_offsets_committed_by_an_admin_client() {
    let mut bench = Bench::new();
    bench.commit("g", 5);
    assert_eq!(bench.heartbeat_now(joining("g", "m")).error_code, ErrorCode::NONE);
    assert_eq!(bench.offset("g"), Ok(5));
    bench.crash(true);
    assert_eq!((bench.offset("g"), bench.describe_consumers("g").members.len()), (Ok(5), 1));
}

#[test]
fn invalid_heartbeat_is_rejected_with_kafka_messages() {
    let mut bench = Bench::new();
    let mut rejection = |body: Request| {
        let response = bench.heartbeat_now(body);
        (response.error_code, response.error_message.unwrap_or_default())
    };
    let invalid = |message: &str| (ErrorCode::INVALID_REQUEST, message.to_owned());
    assert_eq!(rejection(joining("", "m")), invalid("GroupId can't be empty."));
    assert_eq!(rejection(joining("g", "")), invalid("MemberId can't be empty."));
    assert_eq!(
        rejection(Request { instance_id: Some(String::new()), ..joining("g", "m") }),
        invalid("InstanceId can't be empty.")
    );
    assert_eq!(rejection(at_epoch("g", "m", -3)), invalid("MemberEpoch is invalid."));
    assert_eq!(rejection(at_epoch("g", "m", -2)), invalid("InstanceId can't be null."));
    let regex = Request { subscribed_topic_regex: Some("t(".to_owned()), ..joining("g", "m") };
    assert_eq!(rejection(regex).0, ErrorCode::INVALID_REGULAR_EXPRESSION);
    let idle = Request { subscribed_topic_names: None, ..joining("g", "m") };
    assert_eq!(
        rejection(idle),
        invalid(
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when \
             (re-)joining."
        )
    );
    let without_timestamps = Request { rebalance_timeout_ms: -1, ..joining("g", "m") };
    assert_eq!(
        rejection(without_timestamps),
        invalid("RebalanceTimeoutMs must be provided in first request.")
    );
    let owning = Request { topic_partitions: None, ..joining("g", "m") };
    assert_eq!(rejection(owning), invalid("TopicPartitions must be empty when (re-)joining."));
    let assignor = Request { server_assignor: Some("mine".to_owned()), ..joining("g", "m") };
    let message = "ServerAssignor mine is not supported. Supported assignors: uniform, range.";
    assert_eq!(rejection(assignor), (ErrorCode::UNSUPPORTED_ASSIGNOR, message.to_owned()));
    assert_eq!(rejection(at_epoch("g", "m", 1)).0, ErrorCode::GROUP_ID_NOT_FOUND);
    assert_eq!(rejection(at_epoch("g", "m", -1)).0, ErrorCode::GROUP_ID_NOT_FOUND);
    assert_eq!(bench.list(&[], &[]), Ok(vec![]), "none of them made a group");
}

#[test]
fn version_0_join_gets_a_generated_member_id() {
    let mut bench = Bench::new();
    let body = joining("g", "");
    let token = bench.ask(0, |coordinator, now, caller, catalog| {
        coordinator.consumer_heartbeat(now, caller, body, catalog)
    });
    let id = bench.heartbeat_result(token).member_id.clone().expect("it was admitted");
    assert_eq!(
        (id.len(), bench.heartbeat_now(at_epoch("g", &id, 1)).error_code),
        (22, ErrorCode::NONE)
    );
}

#[test]
fn offset_fetch_by_a_member_needs_its_current_epoch() {
    let mut bench = Bench::new();
    bench.send_heartbeat(joining("g", "m"));
    let mut fetch = |member: &str, member_epoch: i32| {
        let group = OffsetFetchRequestGroup {
            group_id: "g".into(),
            member_id: Some(member.to_owned()),
            member_epoch,
            ..Default::default()
        };
        let body = OffsetFetchRequest { groups: vec![group], ..OffsetFetchRequest::default() };
        let token = bench.ask(9, |coordinator, now, caller, catalog| {
            coordinator.fetch(now, &caller, body, catalog)
        });
        let Response::OffsetFetch(body) = bench.response(token) else { panic!("no fetch") };
        body.groups[0].error_code
    };
    assert_eq!(
        (fetch("m", 1), fetch("m", 0), fetch("x", 1)),
        (ErrorCode::NONE, ErrorCode::STALE_MEMBER_EPOCH, ErrorCode::UNKNOWN_MEMBER_ID)
    );
}

/// Seed 390: a delayed join reverted a member's later subscription without its knowledge, so no
/// member consumed that topic.
#[test]
fn delayed_join_does_not_permanently_revert_a_subscription() {
    passes!("a consumer must confirm the subscription of its rejoin");
    let mut bench = Bench::new();
    let late =
        Request { subscribed_topic_names: Some(vec!["other".to_owned()]), ..joining("g", "m") };
    let member_epoch = bench.heartbeat_now(late.clone()).member_epoch;
    let member_epoch =
        bench.heartbeat_now(Request { member_epoch, ..joining("g", "m") }).member_epoch;
    bench.heartbeat_now(late);
    for _ in 0..2 {
        assert_eq!(
            bench.heartbeat_now(at_epoch("g", "m", member_epoch)).error_code,
            ErrorCode::NOT_COORDINATOR
        );
    }
    let member_epoch =
        bench.heartbeat_now(Request { member_epoch, ..joining("g", "m") }).member_epoch;
    assert_eq!(bench.describe_consumers("g").members[0].subscribed_topic_names, ["t"]);
    bench.heartbeat_now(joining("g", "m"));
    assert_eq!(
        bench.heartbeat_now(at_epoch("g", "m", member_epoch)).error_code,
        ErrorCode::NONE,
        "an unchanged rejoin needs no confirmation"
    );
}

#[test]
fn an_unknown_member_is_reported_before_its_other_errors() {
    let mut bench = Bench::new();
    bench.heartbeat_now(joining("g", "m"));
    let invalid_regex =
        Request { subscribed_topic_regex: Some("(".into()), ..at_epoch("g", "x", 1) };
    assert_eq!(bench.heartbeat_now(invalid_regex).error_code, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn a_static_leave_in_version_0_is_validated_by_the_group() {
    let mut bench = Bench::new();
    let body = Request { instance_id: Some("i".into()), ..at_epoch("g", "", -2) };
    let token = bench.ask(0, |coordinator, now, caller, catalog| {
        coordinator.consumer_heartbeat(now, caller, body, catalog)
    });
    assert_eq!(bench.heartbeat_result(token).error_code, ErrorCode::GROUP_ID_NOT_FOUND);
}

#[test]
fn a_fenced_heartbeat_does_not_confirm_a_subscription() {
    let mut bench = Bench::new();
    bench.heartbeat_now(joining("g", "m"));
    let epoch = bench
        .heartbeat_now(Request {
            subscribed_topic_names: Some(vec!["u".into()]),
            ..joining("g", "m")
        })
        .member_epoch;
    assert_eq!(
        bench.heartbeat_now(Request { member_epoch: 9, ..joining("g", "m") }).error_code,
        ErrorCode::FENCED_MEMBER_EPOCH
    );
    assert_eq!(
        bench.heartbeat_now(at_epoch("g", "m", epoch)).error_code,
        ErrorCode::NOT_COORDINATOR
    );
}

#[test]
fn a_stale_partition_fails_the_whole_commit() {
    let mut bench = Bench::new();
    bench.heartbeat_now(joining("g", "m"));
    bench.heartbeat_now(Request {
        subscribed_topic_names: Some(vec!["t".into(), "u".into()]),
        ..at_epoch("g", "m", 1)
    });
    let mut body = Bench::commit_request("g", "m", 1, 7);
    body.topics.push(OffsetCommitRequestTopic { name: "u".into(), ..body.topics[0].clone() });
    let token = bench.ask(9, |coordinator, now, caller, catalog| {
        coordinator.commit(now, &caller, &body, catalog)
    });
    assert_eq!(
        (bench.committed(token), bench.offset("g")),
        (ErrorCode::STALE_MEMBER_EPOCH, Ok(-1))
    );
}

#[test]
fn a_loaded_group_keeps_its_own_session_timeout() {
    let mut bench = Bench::new();
    bench.catalog.1.insert("consumer.session.timeout.ms".to_owned(), "60000".to_owned());
    bench.heartbeat_now(joining("g", "m"));
    for at in Vec::from_iter(bench.logs.keys().copied()) {
        bench.elect(at);
    }
    bench.pass(Duration::from_secs(59));
    assert_eq!(bench.describe_consumers("g").members.len(), 1);
    bench.pass(Duration::from_secs(2));
    assert_eq!(bench.describe_consumers("g").members.len(), 0);
}
