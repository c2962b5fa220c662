//! Offset commits, fetches, deletion and expiration.

use super::*;
use klamm_protocol::passes;
use klamm_protocol::wire::api::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use klamm_protocol::wire::api::offset_fetch::OffsetFetchRequestTopic;

fn part(index: i32, offset: i64, metadata: &str) -> OffsetCommitRequestPartition {
    OffsetCommitRequestPartition {
        partition_index: PartitionIndex(index),
        committed_offset: Offset(offset),
        committed_metadata: Some(metadata.to_owned()),
        ..OffsetCommitRequestPartition::default()
    }
}

/// Commits as an admin client. Returns the error codes in order.
fn commit_topics(
    bench: &mut Bench,
    version: i16,
    topics: Vec<OffsetCommitRequestTopic>,
) -> Vec<ErrorCode> {
    let body =
        OffsetCommitRequest { group_id: "g".into(), topics, ..OffsetCommitRequest::default() };
    let token = bench.ask(version, |coordinator, now, caller, catalog| {
        coordinator.commit(now, &caller, &body, catalog)
    });
    let Response::OffsetCommit(body) = bench.response(token) else { panic!("no commit") };
    body.topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|partition| partition.error_code))
        .collect()
}

fn named(name: &str, partitions: Vec<OffsetCommitRequestPartition>) -> OffsetCommitRequestTopic {
    OffsetCommitRequestTopic {
        name: name.to_owned(),
        partitions,
        ..OffsetCommitRequestTopic::default()
    }
}

fn by_id(id: u8, partitions: Vec<OffsetCommitRequestPartition>) -> OffsetCommitRequestTopic {
    OffsetCommitRequestTopic {
        topic_id: Uuid([id; 16]),
        partitions,
        ..OffsetCommitRequestTopic::default()
    }
}

#[test]
fn commit_validates_each_partition_separately() {
    let mut bench = Bench::new();
    let topics = vec![
        named("t", vec![part(0, 5, "hello ☃"), part(9, 5, ""), part(1, -7, "")]),
        named("absent", vec![part(0, 5, "")]),
        named("u", vec![part(0, 1, &"m".repeat(4097))]),
    ];
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    let expected =
        [ErrorCode::NONE, unknown, ErrorCode::NONE, unknown, ErrorCode::OFFSET_METADATA_TOO_LARGE];
    assert_eq!(commit_topics(&mut bench, 9, topics), expected);
    bench.crash(false);
    let fetch = bench.fetch_topics(8, "g", None);
    let Response::OffsetFetch(body) = bench.response(fetch) else { panic!("no fetch") };
    let [topic] = &body.groups[0].topics[..] else { panic!("one topic") };
    let kept: Vec<_> = topic
        .partitions
        .iter()
        .map(|p| (p.partition_index.0, p.committed_offset.0, p.metadata.as_deref().unwrap()))
        .collect();
    assert_eq!(kept, [(0, 5, "hello ☃"), (1, -7, "")]);
}

#[test]
fn metadata_limit_counts_utf16_units() {
    let mut bench = Bench::new();
    bench.coordinator.config.metadata_max = 4;
    // A snowman is one UTF-16 unit, an emoji two.
    let codes = commit_topics(
        &mut bench,
        9,
        vec![named("t", vec![part(0, 1, "☃☃☃☃"), part(1, 1, "🦀🦀"), part(2, 1, "🦀🦀🦀")])],
    );
    assert_eq!(codes, [ErrorCode::NONE, ErrorCode::NONE, ErrorCode::OFFSET_METADATA_TOO_LARGE]);
}

#[test]
fn commit_without_membership_needs_an_empty_group() {
    let mut bench = Bench::new();
    let bare = bench.commit("g", 5);
    assert_eq!(bench.committed(bare), ErrorCode::NONE);
    let without_member = bench.commit("", 5);
    assert_eq!(
        bench.committed(without_member),
        ErrorCode::NONE,
        "the empty group id is for offsets"
    );
    let (member, generation) = bench.stable("live");
    let bare = bench.commit("live", 5);
    assert_eq!(bench.committed(bare), ErrorCode::UNKNOWN_MEMBER_ID);
    for (member, generation, expected) in [
        (&*member, generation, ErrorCode::NONE),
        (&*member, generation - 1, ErrorCode::ILLEGAL_GENERATION),
        ("x", generation, ErrorCode::UNKNOWN_MEMBER_ID),
    ] {
        let body = Bench::commit_request("live", member, generation, 9);
        let token = bench.ask(9, |coordinator, now, caller, catalog| {
            coordinator.commit(now, &caller, &body, catalog)
        });
        assert_eq!(bench.committed(token), expected);
    }
    for (version, expected) in
        [(8, ErrorCode::ILLEGAL_GENERATION), (9, ErrorCode::GROUP_ID_NOT_FOUND)]
    {
        let body = Bench::commit_request("absent", "x", 1, 9);
        let token = bench.ask(version, |coordinator, now, caller, catalog| {
            coordinator.commit(now, &caller, &body, catalog)
        });
        assert_eq!(bench.committed(token), expected);
    }
}

#[test]
fn a_commit_keeps_the_session_alive() {
    let mut bench = Bench::new();
    let (member, generation) = bench.stable("g");
    for offset in 0..5 {
        bench.pass(Duration::from_secs(9));
        let body = Bench::commit_request("g", &member, generation, offset);
        let token = bench.ask(9, |coordinator, now, caller, catalog| {
            coordinator.commit(now, &caller, &body, catalog)
        });
        assert_eq!(bench.committed(token), ErrorCode::NONE);
    }
    assert_eq!(bench.heartbeat("g", &member, generation), ErrorCode::NONE);
}

#[test]
fn version_10_identifies_topics_by_id() {
    let mut bench = Bench::new();
    let codes = commit_topics(
        &mut bench,
        10,
        vec![by_id(1, vec![part(0, 5, "")]), by_id(9, vec![part(0, 5, ""), part(1, 5, "")])],
    );
    assert_eq!(codes, [ErrorCode::NONE, ErrorCode::UNKNOWN_TOPIC_ID, ErrorCode::UNKNOWN_TOPIC_ID]);
    let asked = |id: u8| OffsetFetchRequestTopics {
        topic_id: Uuid([id; 16]),
        partition_indexes: vec![PartitionIndex(0)],
        ..OffsetFetchRequestTopics::default()
    };
    let fetch = bench.fetch_topics(10, "g", Some(vec![asked(1), asked(9)]));
    let Response::OffsetFetch(body) = bench.response(fetch) else { panic!("no fetch") };
    let found: Vec<_> = body.groups[0]
        .topics
        .iter()
        .map(|t| (t.topic_id, t.partitions[0].committed_offset.0, t.partitions[0].error_code))
        .collect();
    assert_eq!(
        found,
        [(Uuid([1; 16]), 5, ErrorCode::NONE), (Uuid([9; 16]), -1, ErrorCode::UNKNOWN_TOPIC_ID)]
    );
    let all = bench.fetch_topics(10, "g", None);
    let Response::OffsetFetch(body) = bench.response(all) else { panic!("no fetch") };
    assert_eq!(body.groups[0].topics[0].topic_id, Uuid([1; 16]));
}

/// Each record repeats the group and topic, so a batch can be thousands of times larger than its
/// request.
#[test]
fn commit_too_large_for_a_batch_is_rejected() {
    let mut bench = Bench::new();
    let many = |count: usize| vec![named("t", vec![part(0, 5, &"m".repeat(4_000)); count])];
    assert_eq!(commit_topics(&mut bench, 9, many(200)), [ErrorCode::NONE; 200]);
    assert_eq!(
        commit_topics(&mut bench, 9, many(300)),
        [ErrorCode::INVALID_COMMIT_OFFSET_SIZE; 300]
    );
}

#[test]
fn topic_deletion_deletes_its_offsets() {
    let mut bench = Bench::new();
    commit_topics(
        &mut bench,
        9,
        vec![named("t", vec![part(0, 5, ""), part(1, 6, "")]), named("u", vec![part(0, 7, "")])],
    );
    bench.catalog.0.remove("t");
    bench.coordinator.topic_deleted(bench.now, "t", Uuid([1; 16]));
    bench.carry_out();
    bench.crash(false);
    let all = bench.fetch_topics(8, "g", None);
    let Response::OffsetFetch(body) = bench.response(all) else { panic!("no fetch") };
    assert_eq!(body.groups[0].topics.iter().map(|t| &*t.name).collect::<Vec<_>>(), ["u"]);
}

#[test]
fn topic_deletion_during_a_load_is_applied_afterwards() {
    let mut bench = Bench::new();
    bench.commit("g", 5);
    bench.loads_wait = true;
    bench.crash(false);
    bench.coordinator.topic_deleted(bench.now, "t", Uuid([1; 16]));
    while let Some((at, run, from, until)) = bench.loads.pop_front() {
        bench.load(at, run, from, until);
        bench.carry_out();
    }
    assert_eq!(bench.offset("g"), Ok(-1));
}

#[test]
fn recreated_topic_does_not_inherit_offsets() {
    let mut bench = Bench::new();
    bench.commit("g", 5);
    bench.catalog.0.insert("t".into(), (Uuid([77; 16]), 3));
    assert_eq!(bench.offset("g"), Ok(-1), "even without a notification of the deletion");
    bench.commit("g", 1);
    assert_eq!(bench.offset("g"), Ok(1));
}

#[test]
fn old_fetch_versions_report_errors_in_their_own_fields() {
    let mut bench = Bench::new();
    let ask = |bench: &mut Bench, version| {
        let topic = OffsetFetchRequestTopic {
            name: "t".into(),
            partition_indexes: vec![PartitionIndex(0)],
        };
        let body = OffsetFetchRequest {
            group_id: "g".into(),
            topics: Some(vec![topic]),
            ..OffsetFetchRequest::default()
        };
        let token = bench.ask(version, |coordinator, now, caller, catalog| {
            coordinator.fetch(now, &caller, body, catalog)
        });
        let Response::OffsetFetch(body) = bench.response(token) else { panic!("no fetch") };
        (
            body.error_code,
            body.topics
                .first()
                .map(|t| (t.partitions[0].error_code, t.partitions[0].committed_offset.0)),
        )
    };
    assert_eq!(ask(&mut bench, 7), (ErrorCode::NONE, Some((ErrorCode::NONE, -1))));
    (0..3).for_each(|at| bench.coordinator.unload(PartitionIndex(at)));
    assert_eq!(ask(&mut bench, 1), (ErrorCode::NONE, Some((ErrorCode::NOT_COORDINATOR, -1))));
    assert_eq!(ask(&mut bench, 2), (ErrorCode::NOT_COORDINATOR, None));
}

#[test]
fn offset_delete_rejects_subscribed_topics() {
    let mut bench = Bench::new();
    let ask = |bench: &mut Bench, group: &str, topic: &str, index: i32| {
        let partitions =
            vec![OffsetDeleteRequestPartition { partition_index: PartitionIndex(index) }];
        let topics = vec![OffsetDeleteRequestTopic { name: topic.to_owned(), partitions }];
        let body = OffsetDeleteRequest { group_id: group.to_owned(), topics };
        let token = bench.ask(0, |coordinator, now, caller, catalog| {
            coordinator.delete_offsets(now, &caller, &body, catalog)
        });
        let Response::OffsetDelete(body) = bench.response(token) else { panic!("no deletion") };
        body.topics.first().map_or(body.error_code, |topic| topic.partitions[0].error_code)
    };
    bench.commit("g", 5);
    assert_eq!(ask(&mut bench, "g", "t", 0), ErrorCode::NONE);
    assert_eq!(ask(&mut bench, "g", "t", 0), ErrorCode::NONE);
    assert_eq!(bench.offset("g"), Ok(-1));
    bench.stable("live");
    assert_eq!(ask(&mut bench, "live", "t", 0), ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC);
    assert_eq!(ask(&mut bench, "live", "u", 0), ErrorCode::NONE);
    assert_eq!(ask(&mut bench, "g", "t", 9), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(ask(&mut bench, "g", "absent", 0), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(ask(&mut bench, "absent", "t", 0), ErrorCode::GROUP_ID_NOT_FOUND);
    assert_eq!(ask(&mut bench, "", "t", 0), ErrorCode::INVALID_GROUP_ID);
}

#[test]
fn offsets_expire_after_the_retention_period() {
    passes!("an empty group without offsets expired");
    let mut bench = Bench::new();
    let day = Duration::from_secs(24 * 3600);
    bench.commit("bare", 5);
    bench.pass(6 * day);
    assert_eq!(bench.offset("bare"), Ok(5));
    bench.commit("bare", 6);
    bench.pass(6 * day);
    assert_eq!(bench.offset("bare"), Ok(6), "counted from the last commit");
    bench.pass(day + Duration::from_secs(700));
    assert_eq!(bench.offset("bare"), Ok(-1));
    assert_eq!(bench.list(&[], &[]), Ok(Vec::new()), "and the group with them");
    bench.crash(false);
    assert_eq!(bench.list(&[], &[]), Ok(Vec::new()));
}

#[test]
fn active_group_expires_only_offsets_of_unsubscribed_topics() {
    let mut bench = Bench::new();
    let (member, generation) = bench.stable("g");
    let mut body = Bench::commit_request("g", &member, generation, 5);
    body.topics.push(named("u", vec![part(0, 7, "")]));
    bench.ask(9, |coordinator, now, caller, catalog| {
        coordinator.commit(now, &caller, &body, catalog)
    });
    for _ in 0..8 * 24 * 3600 / 9 {
        bench.pass(Duration::from_secs(9));
        assert_eq!(bench.heartbeat("g", &member, generation), ErrorCode::NONE);
    }
    assert_eq!(bench.offset("g"), Ok(5));
    let all = bench.fetch_topics(8, "g", None);
    let Response::OffsetFetch(fetched) = bench.response(all) else { panic!("no fetch") };
    assert_eq!(fetched.groups[0].topics.len(), 1, "no member subscribes to u");
    // After its members have left, the group keeps its offsets for the whole retention period.
    bench.pass(Duration::from_secs(6 * 24 * 3600));
    assert_eq!(bench.offset("g"), Ok(5));
    bench.pass(Duration::from_secs(24 * 3600 + 700));
    assert_eq!(bench.offset("g"), Ok(-1));
}

#[test]
fn the_position_of_a_redrive_does_not_expire() {
    let mut bench = Bench::new();
    for group in ["g", "klamm.redrive.g"] {
        let body = Bench::commit_request(group, "", -1, 5);
        bench.ask(8, |coordinator, now, caller, catalog| {
            coordinator.commit(now, &caller, &body, catalog)
        });
    }
    bench.pass(Duration::from_secs(8 * 24 * 3600));
    assert_eq!((bench.offset("g"), bench.offset("klamm.redrive.g")), (Ok(-1), Ok(5)));
}

#[test]
fn old_client_sets_its_own_retention() {
    let mut bench = Bench::new();
    let body =
        OffsetCommitRequest { retention_time_ms: 60_000, ..Bench::commit_request("g", "", -1, 5) };
    bench.ask(4, |coordinator, now, caller, catalog| {
        coordinator.commit(now, &caller, &body, catalog)
    });
    bench.crash(false);
    assert_eq!(bench.offset("g"), Ok(5));
    bench.pass(Duration::from_secs(660));
    assert_eq!(bench.offset("g"), Ok(-1));
}

#[test]
fn a_refused_committer_is_reported_before_oversized_metadata() {
    let mut bench = Bench::new();
    let mut body = Bench::commit_request("g", "m", 1, 7);
    body.topics[0].partitions[0].committed_metadata = Some("m".repeat(5000));
    let token = bench.ask(9, |coordinator, now, caller, catalog| {
        coordinator.commit(now, &caller, &body, catalog)
    });
    assert_eq!(bench.committed(token), ErrorCode::GROUP_ID_NOT_FOUND);
}

/// A coordinator whose only record is an offset of group `g` for t-0, in an open transaction.
fn with_pending_offset() -> Bench {
    let mut bench = Bench::new();
    add_pending_offset(&mut bench);
    bench
}

fn add_pending_offset(bench: &mut Bench) {
    use klamm_protocol::wire::api::txn_offset_commit::{
        TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic,
    };
    let topics = vec![TxnOffsetCommitRequestTopic {
        name: "t".into(),
        partitions: vec![Default::default()],
        ..Default::default()
    }];
    let body = TxnOffsetCommitRequest { group_id: "g".into(), topics, ..Default::default() };
    bench.ask(3, |coordinator, now, caller, catalog| {
        coordinator.commit_in_transaction(now, &caller, body, Ok(()), catalog)
    });
    assert!(has_pending_offset(bench));
}

fn has_pending_offset(bench: &Bench) -> bool {
    bench.coordinator.shard(bench.coordinator.active_partition("g").unwrap()).pending.contains(
        "g",
        "t",
        PartitionIndex(0),
    )
}

#[test]
fn an_offset_in_an_open_transaction_creates_its_group() {
    for restarts in [false, true] {
        let mut bench = with_pending_offset();
        if restarts {
            bench.crash(true);
        }
        assert_eq!(bench.describe(6, "g").group_state, "Empty");
        assert_eq!(bench.list(&[], &[]).unwrap().len(), 1);
        let token = bench.delete("g");
        assert_eq!((bench.deleted(token), has_pending_offset(&bench)), (ErrorCode::NONE, false));
    }
}

#[test]
fn deleting_a_topic_deletes_its_offsets_in_open_transactions() {
    let mut bench = with_pending_offset();
    for (id, remains) in [(Uuid([9; 16]), true), (Uuid([1; 16]), false)] {
        bench.coordinator.topic_deleted(bench.now, "t", id);
        bench.carry_out();
        bench.crash(true);
        assert_eq!(has_pending_offset(&bench), remains);
        let shard = bench.coordinator.shard(bench.coordinator.partition_of("g"));
        assert_eq!(shard.next_group_of("t", None).is_some(), remains);
    }
}

#[test]
fn deleting_a_topic_keeps_the_pending_offset_of_its_successor() {
    let mut bench = Bench::new();
    bench.commit("g", 5);
    bench.catalog.0.insert("t".into(), (Uuid([77; 16]), 3));
    add_pending_offset(&mut bench);
    bench.coordinator.topic_deleted(bench.now, "t", Uuid([1; 16]));
    assert!(has_pending_offset(&bench));
    assert_eq!(bench.offset("g"), Ok(-1));
}

#[test]
fn a_transactional_commit_has_topic_ids_and_exact_errors_from_version_6() {
    use klamm_protocol::wire::api::txn_offset_commit::{
        TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic,
    };
    let mut bench = Bench::new();
    let mut commit = |version, id, generation_id| {
        let topics = vec![TxnOffsetCommitRequestTopic {
            name: if version < 6 { "t".into() } else { String::new() },
            topic_id: Uuid([id; 16]),
            partitions: vec![Default::default()],
        }];
        let body = TxnOffsetCommitRequest {
            group_id: "g".into(),
            generation_id,
            topics,
            ..Default::default()
        };
        let token = bench.ask(version, |coordinator, now, caller, catalog| {
            coordinator.commit_in_transaction(now, &caller, body, Ok(()), catalog)
        });
        bench.commit_all_logs();
        let Response::TxnOffsetCommit(body) = bench.response(token) else { panic!("another API") };
        assert_eq!(body.topics[0].topic_id, Uuid([id; 16]));
        body.topics[0].partitions[0].error_code
    };
    assert_eq!(commit(5, 0, 3), ErrorCode::ILLEGAL_GENERATION);
    assert_eq!(commit(6, 1, 3), ErrorCode::GROUP_ID_NOT_FOUND);
    assert_eq!(commit(6, 9, -1), ErrorCode::UNKNOWN_TOPIC_ID);
    assert_eq!(commit(6, 1, -1), ErrorCode::NONE);
    assert!(has_pending_offset(&bench));
}
