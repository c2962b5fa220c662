//! Streams groups.

use super::*;
use klamm_protocol::wire::api::streams_group_describe::{
    DescribedGroup, StreamsGroupDescribeRequest,
};
use klamm_protocol::wire::api::streams_group_heartbeat::{
    CopartitionGroup, Endpoint, KeyValue, StreamsGroupHeartbeatRequest as Request,
    StreamsGroupHeartbeatResponse as Reply, Subtopology, TaskIds, TaskOffset, TopicInfo, Topology,
};

fn bench() -> Bench {
    let mut bench = Bench::new();
    bench.catalog.1.insert("streams.initial.rebalance.delay.ms".into(), "0".into());
    bench
}

fn reader(
    id: &str,
    sources: &[&str],
    sinks: &[&str],
    repartitioned: &[(&str, i32)],
) -> Subtopology {
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let info = |&(name, partitions): &(&str, i32)| TopicInfo {
        name: name.into(),
        partitions,
        ..Default::default()
    };
    Subtopology {
        subtopology_id: id.into(),
        source_topics: names(sources),
        repartition_sink_topics: names(sinks),
        repartition_source_topics: repartitioned.iter().map(info).collect(),
        ..Default::default()
    }
}

fn changelog() -> TopicInfo {
    TopicInfo { name: "counts".into(), ..Default::default() }
}

fn owning(member: &str, member_epoch: i32, active: &[i32]) -> Request {
    let tasks = active.iter().map(|index| TaskIds {
        subtopology_id: "0".into(),
        partitions: vec![PartitionIndex(*index)],
    });
    Request {
        group_id: "g".into(),
        member_id: member.into(),
        member_epoch,
        active_tasks: Some(tasks.collect()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..Default::default()
    }
}

fn join(member: &str, subtopologies: Vec<Subtopology>) -> Request {
    let topology = Some(Topology { epoch: 0, subtopologies });
    Request {
        rebalance_timeout_ms: 10_000,
        process_id: Some(member.into()),
        topology,
        ..owning(member, 0, &[])
    }
}

fn join_t(member: &str) -> Request {
    join(member, vec![reader("0", &["t"], &[], &[])])
}

/// A request of the static member `i`.
fn as_static(request: Request) -> Request {
    Request { instance_id: Some("i".into()), process_id: Some("p".into()), ..request }
}

fn indexes<'a>(tasks: impl IntoIterator<Item = &'a TaskIds>) -> Vec<i32> {
    tasks.into_iter().flat_map(|tasks| &tasks.partitions).map(|index| index.0).collect()
}

fn active(reply: &Reply) -> Vec<i32> {
    indexes(reply.active_tasks.iter().flatten())
}

fn statuses(reply: &Reply) -> Vec<i8> {
    reply.status.iter().flatten().map(|status| status.status_code).collect()
}

impl Bench {
    /// The response, and the names and partition counts of the topics to create.
    fn streams_heartbeat(&mut self, request: Request) -> (Reply, Vec<(String, i32)>) {
        let mut missing = Vec::new();
        let token = self.ask(1, |it, now, caller, topics| {
            missing = it.streams_heartbeat(now, caller, request, &|_| None, topics)
        });
        let Response::StreamsGroupHeartbeat(reply) = self.response(token).clone() else {
            panic!("another response")
        };
        (reply, missing.into_iter().map(|topic| (topic.name, topic.num_partitions)).collect())
    }

    fn send_streams(&mut self, request: Request) -> Reply {
        self.streams_heartbeat(request).0
    }

    fn describe_streams(&mut self) -> DescribedGroup {
        let request = StreamsGroupDescribeRequest {
            group_ids: vec!["g".into()],
            include_topology_description: true,
            ..Default::default()
        };
        let token =
            self.ask(1, |it, now, caller, _| it.describe_streams_groups(now, &caller, request));
        let Response::StreamsGroupDescribe(response) = self.response(token) else {
            panic!("another response")
        };
        response.groups[0].clone()
    }
}

#[test]
fn a_task_moves_only_after_it_is_revoked_also_across_a_failover() {
    let mut bench = bench();
    let first = bench.send_streams(join_t("a"));
    assert_eq!((first.member_epoch, active(&first)), (2, vec![0, 1, 2]));
    assert!(active(&bench.send_streams(join_t("b"))).is_empty());
    assert_eq!(active(&bench.send_streams(owning("a", 2, &[0, 1, 2]))), [0, 1]);
    let before = bench.describe_streams();
    bench.crash(false);
    assert_eq!((bench.describe_streams(), &*before.group_state), (before.clone(), "Reconciling"));
    assert!(active(&bench.send_streams(owning("b", 3, &[]))).is_empty());
    assert_eq!(bench.send_streams(owning("a", 2, &[0, 1])).member_epoch, 3);
    assert_eq!(active(&bench.send_streams(owning("b", 3, &[]))), [2]);
    assert_eq!(bench.send_streams(owning("a", 2, &[2])).error_code, ErrorCode::FENCED_MEMBER_EPOCH);
}

#[test]
fn the_first_assignment_waits_for_more_members() {
    let mut bench = Bench::new();
    let replies = ["a", "b"].map(|member| bench.send_streams(join_t(member)));
    assert_eq!(
        replies.map(|reply| (reply.member_epoch, statuses(&reply), active(&reply))),
        [(); 2].map(|()| (1, vec![5], vec![]))
    );
    bench.pass(Duration::from_secs(3));
    assert_eq!(
        ["a", "b"].map(|member| active(&bench.send_streams(owning(member, 1, &[]))).len()),
        [2, 1]
    );
}

#[test]
fn inactive_member_is_removed_and_an_unused_group_expires() {
    let mut bench = bench();
    bench.send_streams(join_t("a"));
    bench.crash(false);
    bench.pass(Duration::from_secs(44));
    assert_eq!(bench.describe_streams().group_state, "Stable");
    bench.pass(Duration::from_secs(2));
    assert_eq!(bench.describe_streams().group_state, "Empty");
    bench.pass(Duration::from_secs(600));
    bench.crash(false);
    assert_eq!(bench.describe_streams().error_code, ErrorCode::GROUP_ID_NOT_FOUND);
}

#[test]
fn internal_topics_follow_their_inputs_and_joins() {
    let mut joined = reader("2", &["u"], &[], &[("joined", 0)]);
    joined.copartition_groups = vec![CopartitionGroup {
        source_topics: vec![0],
        repartition_source_topics: vec![0],
        ..Default::default()
    }];
    let mut counted = reader("1", &[], &[], &[("words", 0), ("fixed", 5)]);
    counted.state_changelog_topics = vec![changelog()];
    let (reply, missing) = bench().streams_heartbeat(join(
        "a",
        vec![joined, counted, reader("0", &["t"], &["words", "joined", "fixed"], &[])],
    ));
    let expected = [("joined", 1), ("words", 3), ("fixed", 5), ("counts", 5)]
        .map(|(name, count)| (name.to_owned(), count));
    assert_eq!((statuses(&reply), missing), (vec![3], expected.into()));
}

#[test]
fn a_missing_topic_of_a_join_gets_the_partition_count_of_the_one_that_exists() {
    // The topic `u` exists with one partition, and stands for a repartition topic that was created
    // first.
    let mut joined = reader("1", &[], &[], &[("u", 0), ("right", 0)]);
    joined.copartition_groups =
        vec![CopartitionGroup { repartition_source_topics: vec![0, 1], ..Default::default() }];
    let subtopologies = vec![
        reader("0", &["t"], &["u", "right", "fixed"], &[]),
        joined,
        reader("2", &[], &[], &[("fixed", 1)]),
    ];
    let (reply, missing) = bench().streams_heartbeat(join("a", subtopologies));
    assert_eq!(
        (statuses(&reply), missing),
        (vec![3], vec![("right".to_owned(), 1), ("fixed".to_owned(), 1)])
    );
}

#[test]
fn a_task_with_two_standbys_is_loaded() {
    let mut bench = bench();
    bench.catalog.1.insert("streams.num.standby.replicas".into(), "2".into());
    for member in ["a", "b", "c"] {
        bench.send_streams(join(
            member,
            vec![Subtopology {
                state_changelog_topics: vec![TopicInfo { name: "u".into(), ..changelog() }],
                ..reader("0", &["u"], &[], &[])
            }],
        ));
    }
    bench.crash(false);
    let members = bench.describe_streams().members;
    assert_eq!(
        members.iter().map(|member| member.assignment.standby_tasks.len()).collect::<Vec<_>>(),
        [0, 1, 1]
    );
}

#[test]
fn a_topology_that_cannot_work_is_rejected_and_not_stored() {
    let mut bench = bench();
    let mut dangling = reader("0", &["t"], &[], &[]);
    dangling.copartition_groups =
        vec![CopartitionGroup { source_topics: vec![1], ..Default::default() }];
    for subtopologies in [
        vec![reader("0", &[], &["loop"], &[("loop", 0)])],
        vec![reader("0", &["t"], &[], &[]), reader("0", &["u"], &[], &[])],
        vec![reader("0", &["__consumer_offsets"], &[], &[])],
        vec![reader("0", &["t"], &["r"], &[("r", -1)])],
        vec![reader("0", &[], &[], &[])],
        vec![reader(&"0".repeat(65), &["t"], &[], &[])],
        vec![dangling],
        vec![Subtopology {
            state_changelog_topics: vec![changelog(); 2],
            ..reader("0", &["t"], &[], &[])
        }],
    ] {
        assert_eq!(
            bench.send_streams(join("a", subtopologies)).error_code,
            ErrorCode::STREAMS_INVALID_TOPOLOGY
        );
    }
    assert_eq!(bench.describe_streams().error_code, ErrorCode::GROUP_ID_NOT_FOUND);
}

#[test]
fn threads_share_an_endpoint_whose_epoch_survives_a_failover() {
    let mut bench = bench();
    let at_host = |member| Request {
        user_endpoint: Some(Endpoint { host: "h".into(), port: 80 }),
        ..join_t(member)
    };
    bench.send_streams(at_host("a"));
    let reply = bench.send_streams(at_host("b"));
    let [endpoint] = &reply.partitions_by_user_endpoint.unwrap()[..] else {
        panic!("one endpoint")
    };
    assert_eq!(
        (&*endpoint.active_partitions[0].topic, endpoint.active_partitions[0].partitions.len()),
        ("t", 3)
    );
    bench.crash(false);
    let known = Request {
        endpoint_information_epoch: reply.endpoint_information_epoch,
        ..owning("b", 3, &[])
    };
    assert_eq!(bench.send_streams(known.clone()).partitions_by_user_endpoint, None);
    bench.send_streams(owning("a", -1, &[]));
    bench.send_streams(Request { member_id: "b".into(), member_epoch: -1, ..known.clone() });
    let reply = bench.send_streams(Request {
        endpoint_information_epoch: known.endpoint_information_epoch,
        ..join_t("c")
    });
    assert_eq!(reply.partitions_by_user_endpoint, Some(Vec::new()));
}

/// The static member `a` with the tasks 0 and 1, and `b` with task 2, in epoch 3.
fn static_pair() -> Bench {
    let mut bench = bench();
    bench.send_streams(as_static(join_t("a")));
    bench.send_streams(join_t("b"));
    bench.send_streams(as_static(owning("a", 2, &[0, 1, 2])));
    bench.send_streams(as_static(owning("a", 2, &[0, 1])));
    assert_eq!(active(&bench.send_streams(owning("b", 3, &[]))), [2]);
    bench
}

#[test]
fn a_static_member_returns_to_its_tasks_without_a_rebalance_also_across_a_failover() {
    let mut bench = static_pair();
    let commit = |bench: &mut Bench, member| {
        let body = Bench::commit_request("g", member, 3, 1);
        let token = bench.ask(9, |it, now, caller, topics| it.commit(now, &caller, &body, topics));
        bench.committed(token)
    };
    assert_eq!(bench.send_streams(as_static(owning("a", -2, &[]))).member_epoch, -2);
    assert_eq!(commit(&mut bench, "a"), ErrorCode::STALE_MEMBER_EPOCH);
    bench.crash(false);
    let member = bench.describe_streams().members.remove(0);
    assert_eq!((member.member_epoch, member.instance_id.as_deref()), (-2, Some("i")));

    let user_endpoint = Some(Endpoint { host: "new".into(), port: 80 });
    let reply = bench.send_streams(as_static(Request { user_endpoint, ..join_t("a2") }));
    assert_eq!((reply.member_epoch, active(&reply)), (3, vec![0, 1]));
    bench.crash(false);
    let group = bench.describe_streams();
    let ids: Vec<_> = group.members.iter().map(|member| &*member.member_id).collect();
    assert_eq!((group.group_epoch, &*group.group_state, ids), (3, "Stable", vec!["a2", "b"]));
    assert_eq!(
        ["a", "a2"].map(|member| commit(&mut bench, member)),
        [ErrorCode::UNKNOWN_MEMBER_ID, ErrorCode::NONE]
    );
}

#[test]
fn an_instance_id_has_one_member() {
    let mut bench = static_pair();
    let of = |instance: &str, request| Request { instance_id: Some(instance.into()), ..request };
    for (request, error) in [
        (of("i", join_t("x")), ErrorCode::UNRELEASED_INSTANCE_ID),
        (of("i", owning("x", 3, &[])), ErrorCode::FENCED_INSTANCE_ID),
        (of("i", owning("x", -2, &[])), ErrorCode::FENCED_INSTANCE_ID),
        (of("i", owning("x", -1, &[])), ErrorCode::FENCED_INSTANCE_ID),
        (of("j", owning("b", 3, &[])), ErrorCode::UNKNOWN_MEMBER_ID),
        (of(" ", join_t("x")), ErrorCode::INVALID_REQUEST),
        (owning("b", -2, &[]), ErrorCode::INVALID_REQUEST),
        (of("i", owning("a", -3, &[])), ErrorCode::INVALID_REQUEST),
        (of("i", owning("a", -1, &[])), ErrorCode::NONE),
        (of("i", join_t("x")), ErrorCode::NONE),
    ] {
        assert_eq!(bench.send_streams(request.clone()).error_code, error, "{request:?}");
    }
}

#[test]
fn a_static_member_that_returns_in_another_process_begins_an_epoch_and_has_no_old_endpoint() {
    let mut bench = static_pair();
    let user_endpoint = Some(Endpoint { host: "old".into(), port: 80 });
    bench.send_streams(as_static(Request { user_endpoint, ..owning("a", 3, &[0, 1]) }));
    bench.send_streams(as_static(owning("a", -2, &[])));
    let reply =
        bench.send_streams(Request { process_id: Some("q".into()), ..as_static(join_t("a2")) });
    assert_eq!((reply.member_epoch, active(&reply)), (4, vec![0, 1]));
    assert_eq!(bench.describe_streams().members[0].user_endpoint, None);
}

#[test]
fn a_static_member_that_leaves_while_revoking_stays_until_its_session_expires() {
    let mut bench = bench();
    bench.send_streams(as_static(join_t("a")));
    bench.send_streams(join_t("b"));
    bench.send_streams(as_static(owning("a", 2, &[0, 1, 2])));
    bench.send_streams(as_static(owning("a", -2, &[])));
    bench.pass(Duration::from_secs(44));
    assert_eq!(active(&bench.send_streams(owning("b", 3, &[]))), [2]);
    bench.pass(Duration::from_secs(2));
    assert_eq!(active(&bench.send_streams(owning("b", 3, &[2]))), [0, 1, 2]);
}

#[test]
fn a_task_changes_its_role_on_a_member_in_one_step() {
    let mut bench = bench();
    bench.catalog.1.insert("streams.num.standby.replicas".into(), "1".into());
    for member in ["a", "b", "c"] {
        let state_changelog_topics = vec![TopicInfo { name: "t".into(), ..changelog() }];
        let stateful = Subtopology { state_changelog_topics, ..reader("0", &["t"], &[], &[]) };
        bench.send_streams(join(member, vec![stateful]));
    }
    let mut step = |member, epoch, active: &[i32], standby: &[i32]| {
        let standby_tasks = owning(member, epoch, standby).active_tasks;
        bench.send_streams(Request { standby_tasks, ..owning(member, epoch, active) });
        let it = bench.describe_streams().members.into_iter().find(|it| it.member_id == member);
        let it = it.unwrap();
        (
            it.member_epoch,
            indexes(&it.assignment.active_tasks),
            indexes(&it.assignment.standby_tasks),
        )
    };
    // Task 1 moves from `a` to `b`, which keeps its standby until then.
    assert_eq!(step("b", 3, &[], &[0, 1]), (4, vec![], vec![0, 1]));
    assert_eq!(step("a", 2, &[0, 1, 2], &[]), (2, vec![0], vec![1, 2]));
    assert_eq!(step("b", 4, &[], &[0, 1]), (4, vec![], vec![0, 1]));
    assert_eq!(step("a", 2, &[0], &[1, 2]), (4, vec![0], vec![1, 2]));
    assert_eq!(step("b", 4, &[], &[0, 1]), (4, vec![1], vec![0]));
}

#[test]
fn a_task_stays_if_the_member_that_was_to_get_it_leaves_first() {
    let mut bench = bench();
    for member in ["c", "a", "b"] {
        bench.send_streams(join_t(member));
    }
    bench.send_streams(owning("b", -1, &[]));
    assert_eq!(active(&bench.send_streams(owning("c", 2, &[0, 1, 2]))), [0, 1]);
}

#[test]
fn a_task_goes_to_the_member_with_the_most_local_state() {
    let mut bench = Bench::new();
    let at = |offset| TaskOffset {
        subtopology_id: "0".into(),
        partition: PartitionIndex(0),
        offset: Offset(offset),
    };
    for (member, offsets) in [("a", vec![]), ("b", vec![at(5)]), ("c", vec![at(9)])] {
        bench.send_streams(Request { task_offsets: Some(offsets), ..join_t(member) });
    }
    bench.pass(Duration::from_secs(3));
    let with_end =
        |member| Request { task_end_offsets: Some(vec![at(10)]), ..owning(member, 1, &[]) };
    assert_eq!(
        ["a", "b", "c"].map(|member| active(&bench.send_streams(with_end(member)))),
        [[1], [2], [0]]
    );
    let twice = Request { task_offsets: Some(vec![at(1), at(2)]), ..owning("c", 4, &[0]) };
    assert_eq!(bench.send_streams(twice).error_code, ErrorCode::INVALID_REQUEST);
    let member = bench.describe_streams().members.remove(2);
    assert_eq!((member.task_offsets, member.task_end_offsets), (vec![at(9)], vec![at(10)]));
}

#[test]
fn required_client_tags_begin_an_epoch_and_are_reported_missing_from_version_1() {
    let mut bench = bench();
    let client_tags = Some(vec![KeyValue { key: "zone".into(), value: "1".into() }]);
    assert_eq!(statuses(&bench.send_streams(Request { client_tags, ..join_t("a") })), [0; 0]);
    bench.catalog.1.insert("streams.rack.aware.assignment.tags".into(), "zone, rack".into());
    let reply = bench.send_streams(owning("a", 2, &[0, 1, 2]));
    assert_eq!((reply.member_epoch, statuses(&reply)), (3, vec![6]));
    assert!(reply.status.unwrap()[0].status_detail.contains("[rack]"));
    bench.crash(false);
    let token = bench.ask(0, |it, now, caller, topics| {
        it.streams_heartbeat(now, caller, owning("a", 3, &[0, 1, 2]), &|_| None, topics);
    });
    let Response::StreamsGroupHeartbeat(reply) = bench.response(token) else {
        panic!("another response")
    };
    assert_eq!((reply.member_epoch, statuses(reply)), (3, vec![]));
}

#[test]
fn responses_have_the_settings_and_the_assignor_but_no_topology_description() {
    let mut bench = bench();
    bench.catalog.1.insert("streams.acceptable.recovery.lag".into(), "5000000000".into());
    let reply = bench.send_streams(join_t("a"));
    assert_eq!(
        (
            reply.acceptable_recovery_lag,
            reply.task_offset_interval_ms,
            reply.topology_description_required
        ),
        (5_000_000_000, 60_000, false)
    );
    bench.send_streams(owning("a", -1, &[]));
    let group = bench.describe_streams();
    assert_eq!(
        (group.assignor_name.as_deref(), group.topology_description_status),
        (Some("sticky"), 1)
    );
    assert_eq!((group.group_epoch, group.assignment_epoch), (3, 3));
}
