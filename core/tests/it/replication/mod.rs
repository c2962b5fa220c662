//! Replication: the offsets of followers' logs, and how followers catch up after a failure.

mod corrupt_controller;
mod corruption;
mod directories;
mod handover;
mod impaired_disks;
mod old_disks;
mod recovery;
mod restart;

use crate::answer;
use crate::cluster::reassigned;
use crate::trio::{Trio, flip};
use klamm_log::store::StoreOp;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{
    BrokerId, CorrelationId, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId,
    Sequence, Uuid,
};
use klamm_protocol::passes;
use klamm_protocol::wire::Records;
use klamm_protocol::wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::wire::api::delete_topics::DeleteTopicsRequest;
use klamm_protocol::wire::api::describe_cluster::DescribeClusterRequest;
use klamm_protocol::wire::api::describe_quorum::DescribeQuorumRequest;
use klamm_protocol::wire::api::fetch::{
    EpochEndOffset, FetchPartition, FetchRequest, FetchTopic, PartitionData,
};
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::wire::record::Identity;
use klamm_protocol::{ApiKey, Response};
use std::time::Duration;

fn deletion(to: i64, timeout_ms: i32) -> DeleteRecordsRequest {
    let partitions =
        vec![DeleteRecordsPartition { partition_index: PartitionIndex(0), offset: Offset(to) }];
    DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic { name: "t".to_owned(), partitions }],
        timeout_ms,
    }
}

fn with_records(fixed: &[(&str, &str)], records: usize) -> Trio {
    let mut trio = Trio::new(fixed);
    trio.create("t", 3, &[]);
    assert_eq!(trio.produce("t", records, -1), E::NONE);
    trio.advance(Duration::from_secs(2));
    trio
}

#[test]
fn delete_records_responds_once_all_replicas_have_deleted() {
    let mut trio = with_records(&[], 8);
    let leader = trio.leader("t");
    let answered = answer!(DeleteRecords, trio.ask(leader, 2, deletion(5, 10_000)));
    let answer = &answered.topics[0].partitions[0];
    assert_eq!((answer.error_code, answer.low_watermark), (E::NONE, Offset(5)));
    for node in [1, 2, 3] {
        assert_eq!(trio.ends(node, "t"), [5, 8, 8, 8], "node {node}");
    }
    // Lower offsets are deleted already, which is no error.
    let answered = answer!(DeleteRecords, trio.ask(leader, 2, deletion(3, 10_000)));
    assert_eq!(answered.topics[0].partitions[0].low_watermark, Offset(5));
}

#[test]
fn delete_records_waits_only_for_live_replicas() {
    let mut trio = with_records(&[("broker.session.timeout.ms", "6000")], 8);
    let (leader, followers) = (trio.leader("t"), trio.followers("t"));
    trio.kill(followers[0]);
    trio.advance(Duration::from_millis(5));
    let early = trio.send(leader, 2, deletion(5, 200), Vec::new());
    trio.advance(Duration::from_millis(400));
    // Refused connections may have fenced it by now. Otherwise the request times out.
    let early = answer!(DeleteRecords, trio.answer(early).expect("in time"));
    let code = early.topics[0].partitions[0].error_code;
    assert!([E::NONE, E::REQUEST_TIMED_OUT].contains(&code), "{code:?}");
    let answered = answer!(DeleteRecords, trio.ask(leader, 2, deletion(5, 20_000)));
    assert_eq!(answered.topics[0].partitions[0].error_code, E::NONE);
    assert_eq!(trio.ends(followers[1], "t")[0], 5);
}

#[test]
fn a_follower_behind_the_leaders_log_start_restarts_there() {
    let mut trio = with_records(&[], 4);
    let late = trio.followers("t")[0];
    trio.kill(late);
    trio.advance(Duration::from_secs(40));
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    let leader = trio.leader("t");
    let answered = answer!(DeleteRecords, trio.ask(leader, 2, deletion(9, 10_000)));
    assert_eq!(answered.topics[0].partitions[0].error_code, E::NONE);
    trio.start(late);
    trio.advance(Duration::from_secs(20));
    assert_eq!(trio.ends(late, "t"), [9, 12, 12, 12]);
    assert_eq!(trio.bases(late, "t"), [9, 10, 11]);
    // Its leader epochs start there too, so it can lead.
    let state = trio.state(leader, "t");
    assert!(trio.isr("t").contains(&late), "it is in sync again: {state}");
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    assert_eq!(trio.ends(late, "t")[3], 13);
}

/// Seed 100 of three nodes: such a follower appended nothing, and repeated its fetch forever.
#[test]
fn a_follower_restarts_with_the_batch_that_contains_the_leaders_log_start() {
    passes!("a follower restarts with a batch that straddles its leader's log start");
    let mut trio = with_records(&[], 4);
    let late = trio.followers("t")[0];
    trio.kill(late);
    trio.advance(Duration::from_secs(40));
    assert_eq!(trio.produce_many("t", 2, 4, -1), E::NONE);
    let leader = trio.leader("t");
    answer!(DeleteRecords, trio.ask(leader, 2, deletion(6, 10_000)));
    trio.start(late);
    trio.advance(Duration::from_secs(20));
    assert_eq!(trio.bases(late, "t"), [4, 8]);
    assert_eq!(trio.ends(late, "t"), [6, 12, 12, 12]);
    let state = trio.state(leader, "t");
    assert!(trio.isr("t").contains(&late), "it is in sync again: {state}");
}

#[test]
fn a_follower_of_an_empty_log_restarts_at_its_log_start_offset() {
    let mut trio = with_records(&[], 4);
    let late = trio.followers("t")[0];
    trio.kill(late);
    trio.advance(Duration::from_secs(40));
    assert_eq!(trio.produce("t", 4, -1), E::NONE);
    let leader = trio.leader("t");
    answer!(DeleteRecords, trio.ask(leader, 2, deletion(-1, 10_000)));
    trio.start(late);
    trio.advance(Duration::from_secs(20));
    assert_eq!(trio.ends(late, "t"), [8, 8, 8, 8]);
    assert_eq!(trio.produce("t", 2, -1), E::NONE);
    trio.advance(Duration::from_secs(1));
    assert_eq!(trio.bases(late, "t"), [8, 9]);
}

#[test]
fn a_batch_that_overtakes_one_refused_below_the_minimum_isr_is_retried_too() {
    let mut trio = Trio::new(&[]);
    trio.create("t", 3, &[("min.insync.replicas", "3")]);
    let of = |sequence| Identity {
        id: ProducerId(1),
        epoch: ProducerEpoch(0),
        sequence: Sequence(sequence),
    };
    assert_eq!(trio.produce_as("t", of(0)), E::NONE);
    assert_eq!(trio.produce_as("t", of(2)), E::OUT_OF_ORDER_SEQUENCE_NUMBER);
    let follower = trio.followers("t")[0];
    trio.stop(follower);
    trio.advance(Duration::from_secs(15));
    assert_eq!(trio.produce_as("t", of(1)), E::NOT_ENOUGH_REPLICAS);
    trio.start(follower);
    trio.advance(Duration::from_secs(15));
    assert_eq!(
        [2, 1, 2].map(|sequence| trio.produce_as("t", of(sequence))),
        [E::NOT_ENOUGH_REPLICAS, E::NONE, E::NONE]
    );
}

#[test]
fn a_follower_expires_idle_producers_like_its_leader() {
    let mut trio = Trio::new(&[
        ("producer.id.expiration.ms", "60000"),
        ("producer.id.expiration.check.interval.ms", "20000"),
    ]);
    trio.create("t", 3, &[]);
    let of = |id, sequence| Identity {
        id: ProducerId(id),
        epoch: ProducerEpoch(0),
        sequence: Sequence(sequence),
    };
    assert_eq!(trio.produce_as("t", of(1, 0)), E::NONE);
    trio.advance(Duration::from_secs(60));
    assert_eq!(trio.produce_as("t", of(2, 0)), E::NONE);
    trio.advance(Duration::from_secs(25));
    let before = trio.leader("t");
    trio.stop(before);
    // Before the new leader's next expiry check.
    trio.advance(Duration::from_millis(500));
    assert_ne!(trio.leader("t"), before);
    assert_eq!(
        trio.produce_as("t", of(2, 7)),
        E::NOT_ENOUGH_REPLICAS,
        "its predecessor may still be retried"
    );
    assert_eq!(
        trio.produce_as("t", of(2, 7)),
        E::OUT_OF_ORDER_SEQUENCE_NUMBER,
        "it is remembered, and one is missing"
    );
    assert_eq!(trio.produce_as("t", of(1, 7)), E::NONE, "it goes on where it was (KIP-360)");
}

const HIGHS: &str = "replication-offset-checkpoint";

/// A restarted leader that needs all replicas in sync, and from which one follower has not fetched
/// yet. Only its checkpoint has the high watermark.
fn restarted_leader(file: Option<&str>) -> Trio {
    let mut trio = with_records(&[("min.insync.replicas", "3")], 8);
    trio.advance(Duration::from_secs(6));
    assert!(trio.saved(1, "t", HIGHS).expect("it is saved").contains("\nt 0 8\n"));
    [1, 2, 3].into_iter().for_each(|node| trio.kill(node));
    for node in [1, 2] {
        if let Some(text) = file {
            trio.write(node, "t", HIGHS, text);
        }
        trio.start(node);
    }
    trio.advance(Duration::from_secs(15));
    trio
}

#[test]
fn the_high_watermark_survives_a_restart() {
    let trio = restarted_leader(None);
    assert_eq!(trio.ends(trio.leader("t"), "t"), [0, 8, 8, 8]);
}

#[test]
fn a_checkpointed_high_watermark_is_bounded_by_the_log_and_ignored_if_malformed() {
    let trio = restarted_leader(Some("0\n1\nt 0 100\n"));
    assert_eq!(trio.ends(trio.leader("t"), "t"), [0, 8, 8, 8]);
    let trio = restarted_leader(Some("0\n2\nt 0 100\n"));
    assert_eq!(trio.ends(trio.leader("t"), "t"), [0, 0, 8, 8]);
}

#[test]
fn a_log_does_not_get_the_high_watermark_of_an_older_one_of_its_name() {
    let mut trio = with_records(&[], 8);
    trio.advance(Duration::from_secs(6));
    let request = DeleteTopicsRequest {
        topic_names: vec!["t".to_owned()],
        timeout_ms: 1000,
        ..Default::default()
    };
    let answered = answer!(DeleteTopics, trio.ask(1, 5, request));
    assert_eq!(answered.responses[0].error_code, E::NONE);
    // Before the next periodic checkpoint.
    trio.create("t", 3, &[]);
    for node in [1, 2, 3] {
        let saved = trio.saved(node, "t", HIGHS).expect("it is saved");
        assert!(
            !saved.contains("\nt 0 8\n"),
            "a start of node {node} would take eight records of the new log for committed"
        );
    }
}

fn assert_re_replicated(trio: &Trio, node: i32, records: i64) {
    assert_eq!(trio.ends(node, "t"), [0, records, records, records]);
    assert_eq!(trio.bases(node, "t"), (0..records).collect::<Vec<_>>());
    let state = trio.state(trio.leader("t"), "t");
    let isr = state
        .split("metadata:")
        .nth(1)
        .and_then(|decided| decided.split('[').nth(1))
        .and_then(|rest| rest.split(']').next());
    assert!(isr.is_some_and(|isr| isr.contains(&format!("{node}"))), "in sync: {state}");
}

fn ask_to_move(trio: &mut Trio, node: i32, path: &str) {
    let topic =
        AlterReplicaLogDirTopic { name: "t".to_owned(), partitions: vec![PartitionIndex(0)] };
    let request = AlterReplicaLogDirsRequest {
        dirs: vec![AlterReplicaLogDir { path: path.to_owned(), topics: vec![topic] }],
    };
    assert_eq!(
        answer!(AlterReplicaLogDirs, trio.ask(node, 2, request)).results[0].partitions[0]
            .error_code,
        E::NONE
    );
    trio.advance(Duration::from_millis(500));
}

fn move_to(trio: &mut Trio, node: i32, path: &str) {
    ask_to_move(trio, node, path);
    assert!(logged(trio, node, &format!("t-0: moved to log directory {path}")), "{:?}", trio.notes);
}

fn logged(trio: &Trio, node: i32, what: &str) -> bool {
    trio.notes.iter().any(|(who, text)| *who == node && text.contains(what))
}

#[test]
fn a_replica_removed_while_its_broker_was_down_is_deleted_at_startup_and_can_be_added_again() {
    let mut trio = with_records(&[], 8);
    let follower = trio.followers("t")[0];
    let others: Vec<i32> = [1, 2, 3].into_iter().filter(|node| *node != follower).collect();
    trio.kill(follower);
    trio.advance(Duration::from_secs(40));
    let leader = trio.leader("t");
    trio.ask(leader, 1, reassigned(&others));
    trio.advance(Duration::from_secs(20));
    trio.start(follower);
    trio.advance(Duration::from_secs(20));
    assert_eq!(trio.copies(follower, "t"), 0);
    let leader = trio.leader("t");
    trio.ask(leader, 1, reassigned(&[1, 2, 3]));
    trio.advance(Duration::from_secs(20));
    assert_eq!(trio.copies(follower, "t"), 1);
    assert_re_replicated(&trio, follower, 8);
}

/// Seeds 329 and 662: the producer got "unknown partition", although the other replicas had its
/// records.
#[test]
fn requests_waiting_on_a_removed_leader_get_not_leader() {
    for (is_deleted, code) in
        [(false, E::NOT_LEADER_OR_FOLLOWER), (true, E::UNKNOWN_TOPIC_OR_PARTITION)]
    {
        let mut trio = with_records(&[], 4);
        let leader = trio.leader("t");
        let controller = controller(&trio);
        let slow = others(leader).into_iter().find(|node| *node != controller).expect("one of two");
        trio.freeze(slow);
        let asked = trio.begin_produce(leader, "t", 1, -1);
        assert_eq!(trio.answer(asked), None, "it waits for {slow}");
        // Later requests on the leader's connection wait behind it.
        let other = others(leader).into_iter().find(|node| *node != slow).expect("one of two");
        if is_deleted {
            trio.send(other, 5, removal(), Vec::new());
        } else {
            trio.send(other, 1, reassigned(&others(leader)), Vec::new());
        }
        trio.advance(Duration::from_secs(2));
        let answered = answer!(Produce, trio.answer(asked).expect("the replica is gone"));
        let answer = &answered.responses[0].partition_responses[0];
        assert_eq!(answer.error_code, code);
        assert_eq!(
            others(leader).contains(&answer.current_leader.leader_id.0),
            !is_deleted,
            "{answer:?}"
        );
    }
}

/// KIP-951: the client can continue there without a Metadata request.
#[test]
fn a_not_leader_response_names_the_leader_and_its_endpoint() {
    let mut trio = with_records(&[], 4);
    let (leader, follower) = (trio.leader("t"), trio.followers("t")[0]);
    let expected = (BrokerId(leader), format!("n{leader}"), 9092, Some(format!("r{leader}")));
    let asked = trio.begin_produce(follower, "t", 1, -1);
    let produced = answer!(Produce, trio.answer(asked).expect("it is refused at once"));
    let answer = &produced.responses[0].partition_responses[0];
    assert_eq!(
        (answer.error_code, answer.current_leader.leader_id),
        (E::NOT_LEADER_OR_FOLLOWER, BrokerId(leader))
    );
    let reported: Vec<_> = produced
        .node_endpoints
        .iter()
        .map(|node| (node.node_id, node.host.clone(), node.port, node.rack.clone()))
        .collect();
    assert_eq!(reported, std::slice::from_ref(&expected));
    // A client that sends leader epochs may read from a follower.
    let fetched = answer!(Fetch, trio.ask(follower, 10, reading(0, "", 0)));
    let data = &fetched.responses[0].partitions[0];
    assert_eq!(
        (data.error_code, data.current_leader.leader_id),
        (E::NOT_LEADER_OR_FOLLOWER, BrokerId(leader))
    );
    let reported: Vec<_> = fetched
        .node_endpoints
        .iter()
        .map(|node| (node.node_id, node.host.clone(), node.port, node.rack.clone()))
        .collect();
    assert_eq!(reported, [expected]);
}

#[test]
fn an_unresponsive_follower_does_not_join_the_isr_with_one_that_has_returned() {
    let mut trio = with_records(&[("replica.lag.time.max.ms", "2000")], 4);
    let (leader, followers) = (trio.leader("t"), trio.followers("t"));
    followers.iter().for_each(|node| trio.drop_fetches(*node, true));
    trio.advance(Duration::from_secs(1));
    assert_eq!(trio.produce("t", 1, 1), E::NONE);
    trio.advance(Duration::from_secs(5));
    assert!(logged(&trio, leader, "rejecting acks=all"), "{:?}", trio.notes);
    trio.drop_fetches(followers[0], false);
    trio.advance(Duration::from_secs(1));
    assert!(!logged(&trio, leader, "to 1,2,3"), "{:?}", trio.notes);
    assert_eq!(trio.ends(leader, "t"), [0, 5, 5, 5]);
}

/// Eight records on this many replicas, none of which is on the active controller.
fn with_replicas_off_the_controller(replicas: usize, configs: &[(&str, &str)]) -> Trio {
    let mut trio = Trio::new(&[]);
    let controller = controller(&trio);
    trio.create("t", replicas as i16, configs);
    trio.ask(controller, 0, reassigned(&others(controller)[..replicas]));
    trio.advance(Duration::from_secs(5));
    assert_eq!(trio.produce("t", 8, -1), E::NONE);
    trio
}

const RACKS: (&str, &str) =
    ("replica.selector.class", "org.apache.kafka.common.replica.RackAwareReplicaSelector");

fn reading(offset: i64, rack: &str, max_wait_ms: i32) -> FetchRequest {
    let partition = FetchPartition {
        partition: PartitionIndex(0),
        fetch_offset: Offset(offset),
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let topics = vec![FetchTopic {
        topic: "t".to_owned(),
        partitions: vec![partition],
        ..Default::default()
    }];
    FetchRequest {
        max_wait_ms,
        min_bytes: 1,
        session_epoch: -1,
        rack_id: rack.to_owned(),
        topics,
        ..Default::default()
    }
}

/// A node's response to a client in `rack`.
fn read(trio: &mut Trio, node: i32, version: i16, offset: i64, rack: &str) -> PartitionData {
    answer!(Fetch, trio.ask(node, version, reading(offset, rack, 0)))
        .responses
        .remove(0)
        .partitions
        .remove(0)
}

fn has_records(data: &PartitionData) -> bool {
    data.records.as_ref().is_some_and(|records| !Records::is_empty(records))
}

#[test]
fn a_client_is_sent_to_the_replica_in_its_rack() {
    let mut trio = with_records(&[RACKS], 8);
    let (leader, follower) = (trio.leader("t"), trio.followers("t")[0]);
    let near = format!("r{follower}");
    let sent = read(&mut trio, leader, 12, 0, &near);
    assert_eq!(
        (sent.error_code, sent.preferred_read_replica, has_records(&sent)),
        (E::NONE, BrokerId(follower), false)
    );
    assert_eq!(sent.high_watermark, Offset(8));
    for (version, rack) in
        [(12, "elsewhere"), (12, ""), (12, format!("r{leader}").as_str()), (10, &near)]
    {
        let kept = read(&mut trio, leader, version, 0, rack);
        assert_eq!(
            (kept.preferred_read_replica, has_records(&kept)),
            (BrokerId(-1), true),
            "{rack} in {version}"
        );
    }
}

#[test]
fn a_client_is_redirected_only_with_rack_awareness_and_to_a_follower_with_its_offset() {
    let mut trio = with_records(&[], 8);
    let (leader, follower) = (trio.leader("t"), trio.followers("t")[0]);
    assert!(
        has_records(&read(&mut trio, leader, 12, 0, &format!("r{follower}"))),
        "no selector, no other replica"
    );
    let mut trio = with_records(&[RACKS], 8);
    let (leader, follower) = (trio.leader("t"), trio.followers("t")[0]);
    trio.kill(follower);
    trio.advance(Duration::from_secs(40));
    assert!(
        has_records(&read(&mut trio, leader, 12, 0, &format!("r{follower}"))),
        "an out-of-sync replica is not chosen"
    );
    assert_eq!(
        read(&mut trio, leader, 12, 99, &format!("r{follower}")).error_code,
        E::OFFSET_OUT_OF_RANGE
    );
}

#[test]
fn a_repaired_follower_serves_no_client() {
    for (is_repaired, expected) in [(false, E::NONE), (true, E::NOT_LEADER_OR_FOLLOWER)] {
        let mut trio = with_replicas_off_the_controller(2, &[]);
        let (leader, follower) = (trio.leader("t"), trio.followers("t")[0]);
        [leader, follower].into_iter().for_each(|node| trio.kill(node));
        if is_repaired {
            trio.write(follower, "t", "t-0/incomplete-after-repair", "3\n");
        }
        trio.start(follower);
        trio.advance(Duration::from_secs(40));
        assert_eq!(read(&mut trio, follower, 12, 0, "").error_code, expected);
    }
}

#[test]
fn a_follower_serves_clients_only_committed_records() {
    let mut trio = with_records(&[RACKS], 8);
    let follower = trio.followers("t")[0];
    let shown = read(&mut trio, follower, 12, 3, "");
    assert_eq!(
        (shown.error_code, shown.high_watermark, has_records(&shown)),
        (E::NONE, Offset(8), true)
    );
    assert_eq!(read(&mut trio, follower, 12, 9, "").error_code, E::OFFSET_OUT_OF_RANGE);
    assert_eq!(
        read(&mut trio, follower, 10, 3, "").error_code,
        E::NOT_LEADER_OR_FOLLOWER,
        "a client that cannot be redirected reads from the leader"
    );
    // A waiting fetch completes when more is committed.
    let waits = trio.send(follower, 12, reading(8, "", 5_000), Vec::new());
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    // It does so at once, not after the follower's own fetch has timed out.
    trio.advance(Duration::from_millis(5));
    let answered = answer!(Fetch, trio.answer(waits).expect("well before its time is over"));
    assert!(has_records(&answered.responses[0].partitions[0]));
}

#[test]
fn a_follower_serves_only_clients_with_its_leader_epoch() {
    let mut trio = with_records(&[RACKS], 8);
    let (former, followers) = (trio.leader("t"), trio.followers("t"));
    let named = |trio: &mut Trio, node, epoch| {
        let mut request = reading(3, "", 0);
        request.topics[0].partitions[0].current_leader_epoch = LeaderEpoch(epoch);
        answer!(Fetch, trio.ask(node, 12, request)).responses.remove(0).partitions.remove(0)
    };
    assert!(has_records(&named(&mut trio, followers[0], 0)));
    assert_eq!(
        named(&mut trio, followers[0], 1).error_code,
        E::UNKNOWN_LEADER_EPOCH,
        "it does not know that one yet"
    );
    trio.kill(former);
    trio.advance(Duration::from_secs(40));
    let follower = if trio.leader("t") == followers[0] { followers[1] } else { followers[0] };
    let fenced = named(&mut trio, follower, 0);
    assert_eq!(
        (fenced.error_code, has_records(&fenced)),
        (E::FENCED_LEADER_EPOCH, false),
        "the client must learn of the new leader first"
    );
}

/// The active controller, according to the latest log lines.
fn controller(trio: &Trio) -> i32 {
    let reported = trio
        .notes
        .iter()
        .rev()
        .find(|(_, text)| text.contains("this node is now the active controller"));
    reported.expect("there is one").0
}

#[test]
fn a_new_controller_detects_a_broker_failure_by_its_closed_connection() {
    // Between two heartbeats there is time enough for everything.
    let mut trio = Trio::new(&[
        ("broker.heartbeat.interval.ms", "30000"),
        ("broker.session.timeout.ms", "100000"),
    ]);
    let first = controller(&trio);
    trio.kill(first);
    trio.advance(Duration::from_secs(5));
    trio.start(first);
    trio.advance(Duration::from_secs(3));
    let second = controller(&trio);
    assert_ne!(first, second);
    let third = 6 - first - second;
    trio.kill(third);
    trio.advance(Duration::from_secs(1));
    assert!(is_fenced(&trio, third), "{:?}", trio.notes);
}

/// An exiting process still accepts connections. A controller that probed only once waited for the
/// session to expire.
#[test]
fn an_exiting_broker_that_still_accepts_connections_is_fenced_at_once() {
    let mut trio = with_records(&[], 4);
    let controller = controller(&trio);
    let dead = others(controller)[0];
    trio.kill_while_accepting(dead, 8);
    trio.advance(Duration::from_secs(1));
    assert!(is_fenced(&trio, dead), "{:?}", trio.notes);
}

fn is_fenced(trio: &Trio, node: i32) -> bool {
    let fenced = format!("fenced broker {node}: its connection closed");
    trio.notes.iter().any(|(_, text)| text.starts_with(&fenced))
}

/// Seed 11: the controller took a connection from before a network partition as proof that the
/// broker was alive.
#[test]
fn a_half_open_connection_does_not_keep_a_broker_alive() {
    let mut trio = with_records(&[], 4);
    let controller = controller(&trio);
    let dead = others(controller)[0];
    trio.heartbeat_half_open(dead, controller);
    trio.advance(Duration::from_secs(5));
    trio.kill_while_accepting(dead, 8);
    trio.advance(Duration::from_secs(1));
    assert!(is_fenced(&trio, dead), "{:?}", trio.notes);
}

/// A refusal may be older than a heartbeat from a process that accepts connections by now.
#[test]
fn a_broker_that_heartbeats_during_a_probe_is_fenced_only_by_its_session_timeout() {
    passes!("a broker that refused a probe has reconnected");
    let mut trio = with_records(&[], 4);
    let controller = controller(&trio);
    let dead = others(controller)[0];
    let epoch = trio.broker(dead).view().broker_epoch().expect("it is registered");
    trio.freeze(controller);
    trio.kill(dead);
    trio.heartbeat_late(dead, epoch, controller);
    trio.thaw(controller);
    trio.advance(Duration::from_secs(20));
    assert!(!is_fenced(&trio, dead), "{:?}", trio.notes);
    assert!(
        logged(&trio, controller, &format!("fenced broker {dead}: no heartbeat")),
        "{:?}",
        trio.notes
    );
}

#[test]
fn a_broker_that_stops_need_not_wait_for_the_heartbeats_of_others() {
    let slow = [("broker.heartbeat.interval.ms", "30000"), ("broker.session.timeout.ms", "100000")];
    let mut trio = with_records(&slow, 4);
    let leader = trio.leader("t");
    trio.stop(leader);
    trio.advance(Duration::from_millis(200));
    assert!(logged(&trio, leader, "stopped"), "{:?}", trio.notes);
    assert_ne!(trio.leader("t"), leader);
    assert_eq!(trio.produce("t", 1, 1), E::NONE);
}

#[test]
fn a_broker_without_controlled_shutdown_stops_at_once() {
    for (enabled, stops) in [("true", false), ("false", true)] {
        let mut trio = with_records(&[("controlled.shutdown.enable", enabled)], 4);
        let controller = controller(&trio);
        let stopping = others(controller)[0];
        trio.freeze(controller);
        trio.stop(stopping);
        trio.advance(Duration::from_millis(100));
        assert_eq!(logged(&trio, stopping, "stopped"), stops, "{:?}", trio.notes);
    }
}

#[test]
fn a_fetch_response_is_limited_by_the_brokers_maximum() {
    let mut trio = with_records(&[("fetch.max.bytes", "1024")], 40);
    let leader = trio.leader("t");
    let got =
        read(&mut trio, leader, 12, 0, "").records.map_or(0, |records| Records::len(&records));
    assert!((500..=1024).contains(&got), "{got} bytes");
}

/// The active controller gets a DeleteTopics request while the other voters are frozen, and then
/// resigns. Returns the controller and the request's token.
fn deletion_in_doubt() -> (Trio, i32, CorrelationId) {
    let mut trio = with_records(&[], 4);
    let leader = controller(&trio);
    others(leader).into_iter().for_each(|node| trio.freeze(node));
    let asked = trio.send(leader, 5, removal(), Vec::new());
    trio.advance(Duration::from_secs(5));
    assert!(logged(&trio, leader, "no longer the active controller"), "{:?}", trio.notes);
    assert_eq!(trio.answer(asked), None);
    (trio, leader, asked)
}

fn others(node: i32) -> Vec<i32> {
    [1, 2, 3].into_iter().filter(|other| *other != node).collect()
}

fn removal() -> DeleteTopicsRequest {
    DeleteTopicsRequest {
        topic_names: vec!["t".to_owned()],
        timeout_ms: 1000,
        ..Default::default()
    }
}

fn deleted(response: Response) -> E {
    answer!(DeleteTopics, response).responses[0].error_code
}

/// A redirect to the next controller would get the client "unknown topic".
#[test]
fn a_deposed_controller_responds_when_its_successor_commits_the_proposal() {
    let (mut trio, leader, asked) = deletion_in_doubt();
    others(leader).into_iter().for_each(|node| trio.thaw(node));
    trio.advance(Duration::from_secs(10));
    assert_eq!(trio.answer(asked).map(deleted), Some(E::NONE), "{:?}", trio.notes);
}

#[test]
fn a_proposal_that_the_next_controller_lacks_must_be_retried() {
    let (mut trio, leader, asked) = deletion_in_doubt();
    trio.freeze(leader);
    // Their queued inputs are lost with their processes.
    others(leader).into_iter().for_each(|node| trio.kill(node));
    others(leader).into_iter().for_each(|node| trio.start(node));
    trio.advance(Duration::from_secs(25));
    trio.thaw(leader);
    trio.advance(Duration::from_secs(10));
    assert_eq!(trio.answer(asked), None);
    assert!(
        logged(
            &trio,
            leader,
            "closed: this node stopped being the active controller during a request"
        ),
        "{:?}",
        trio.notes
    );
    assert_eq!(deleted(trio.ask(others(leader)[0], 5, removal())), E::NONE);
}

/// A topic that the active controller leads, and a Metadata request for it.
fn led_by_the_controller() -> (Trio, i32, MetadataRequest) {
    let mut trio = with_records(&[], 4);
    let leader = controller(&trio);
    if trio.leader("t") != leader {
        let others = [1, 2, 3].into_iter().filter(|node| *node != leader);
        let replicas: Vec<i32> = [leader].into_iter().chain(others).collect();
        trio.ask(leader, 0, reassigned(&replicas));
        trio.advance(Duration::from_secs(400));
    }
    assert_eq!((trio.leader("t"), controller(&trio)), (leader, leader));
    let topic = MetadataRequestTopic { name: Some("t".to_owned()), ..Default::default() };
    (trio, leader, MetadataRequest { topics: Some(vec![topic]), ..Default::default() })
}

fn reported_leader(response: Response) -> (E, BrokerId) {
    let partition = &answer!(Metadata, response).topics[0].partitions[0];
    (partition.error_code, partition.leader_id)
}

#[test]
fn metadata_waits_for_the_successor_of_a_failed_leader() {
    let (mut trio, dead, request) = led_by_the_controller();
    trio.kill(dead);
    let asked = [1, 2, 3]
        .into_iter()
        .filter(|node| *node != dead)
        .map(|node| (node, trio.send(node, 12, request.clone(), Vec::new())));
    let asked: Vec<_> = asked.collect();
    for (_, token) in &asked {
        assert_eq!(trio.answer(*token), None);
    }
    trio.advance(Duration::from_millis(499));
    let next = trio.leader("t");
    assert_ne!(next, dead);
    for (node, token) in asked {
        let reported = trio.answer(token).map(reported_leader);
        assert_eq!(reported, Some((E::NONE, BrokerId(next))), "node {node}; {:?}", trio.notes);
    }
}

#[test]
fn metadata_soon_reports_a_failed_leader_without_a_successor() {
    let (mut trio, dead, request) = led_by_the_controller();
    let others: Vec<i32> = trio.followers("t");
    trio.kill(others[0]);
    trio.kill(dead);
    let asked = trio.send(others[1], 12, request, Vec::new());
    trio.advance(Duration::from_millis(499));
    assert_eq!(trio.answer(asked), None);
    trio.advance(Duration::from_millis(1));
    assert_eq!(
        trio.answer(asked).map(reported_leader),
        Some((E::LEADER_NOT_AVAILABLE, BrokerId(-1)))
    );
}

#[test]
fn an_admin_request_without_a_controller_fails_in_time() {
    passes!("no controller was found for a forwarded request");
    let mut trio = with_records(&[], 1);
    others(1).into_iter().for_each(|node| trio.kill(node));
    trio.advance(Duration::from_secs(5));
    let resource = AlterConfigsResource {
        resource_type: 2,
        resource_name: "t".to_owned(),
        configs: Vec::new(),
    };
    let deletion = trio.send(1, 5, removal(), Vec::new());
    let change = trio.send(
        1,
        1,
        IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false },
        Vec::new(),
    );
    let quorum = trio.send(1, 2, DescribeQuorumRequest::default(), Vec::new());
    trio.advance(Duration::from_secs(91));
    assert_eq!(trio.answer(deletion).map(deleted), Some(E::REQUEST_TIMED_OUT));
    let changed = answer!(IncrementalAlterConfigs, trio.answer(change).expect("in time"));
    assert_eq!(
        (changed.responses[0].error_code, changed.responses[0].resource_name.as_str()),
        (E::REQUEST_TIMED_OUT, "t")
    );
    assert_eq!(
        answer!(DescribeQuorum, trio.answer(quorum).expect("in time")).error_code,
        E::REQUEST_TIMED_OUT
    );
}

fn with_minimum(value: &str) -> IncrementalAlterConfigsRequest {
    let config = AlterableConfig {
        name: "min.insync.replicas".to_owned(),
        config_operation: 0,
        value: Some(value.to_owned()),
    };
    let resource = AlterConfigsResource {
        resource_type: 2,
        resource_name: "t".to_owned(),
        configs: vec![config],
    };
    IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false }
}

/// Clearing the ELR bumps the partition epoch. A leader that misses this proposes with an outdated
/// epoch, and no replica can rejoin.
#[test]
fn a_replica_rejoins_the_isr_after_min_isr_is_lowered() {
    let mut trio = Trio::new(&[]);
    trio.create("t", 2, &[]);
    assert_eq!(trio.produce("t", 4, -1), E::NONE);
    let (leader, follower) = (trio.leader("t"), trio.followers("t")[0]);
    trio.kill(follower);
    trio.advance(Duration::from_secs(12));
    assert_eq!(
        answer!(IncrementalAlterConfigs, trio.ask(leader, 1, with_minimum("1"))).responses[0]
            .error_code,
        E::NONE
    );
    assert_eq!(trio.produce("t", 1, -1), E::NONE, "one is enough now");
    trio.start(follower);
    trio.advance(Duration::from_secs(5));
    let both = format!(
        "leader in epoch 0, ISR [{},{}], proposed none;",
        leader.min(follower),
        leader.max(follower)
    );
    assert!(trio.state(leader, "t").starts_with(&both), "{}", trio.state(leader, "t"));
}

/// A returning leader applies an ISR, a higher minimum and another ISR at once. The removed member
/// is eligible by that minimum.
#[test]
fn a_leader_uses_the_isr_and_min_isr_of_the_same_metadata_offset() {
    let mut trio = Trio::new(&[]);
    trio.create("t", 3, &[("min.insync.replicas", "1")]);
    let boss = controller(&trio);
    let (leader, follower) = (others(boss)[0], others(boss)[1]);
    trio.ask(boss, 0, reassigned(&[leader, follower]));
    trio.advance(Duration::from_secs(400));
    assert_eq!(
        (controller(&trio), trio.leader("t"), trio.produce("t", 4, -1)),
        (boss, leader, E::NONE)
    );
    trio.freeze(follower);
    assert_eq!(trio.produce("t", 1, 1), E::NONE, "what the other one has not got");
    trio.freeze(leader);
    trio.drop_fetches(boss, true);
    // The first proposal arrives alone.
    let other = CreatableTopic {
        name: "other".to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    trio.send_by(
        1,
        boss,
        7,
        CreateTopicsRequest { topics: vec![other], timeout_ms: 1000, ..Default::default() },
        Vec::new(),
    );
    trio.send_by(2, boss, 0, reassigned(&[leader, follower, boss]), Vec::new());
    trio.send_by(3, boss, 1, with_minimum("2"), Vec::new());
    trio.kill(follower);
    trio.advance(Duration::from_millis(100));
    trio.thaw(leader);
    let state = trio.state(leader, "t");
    assert!(state.starts_with(&format!("leader in epoch 1, ISR [{leader}],")), "{state}");
    assert_eq!(trio.ends(leader, "t")[1..], [4, 5, 5], "{state}");
}

/// An admin client needs a controller in the metadata.
#[test]
fn a_broker_that_is_fenced_names_a_live_one_as_the_controller() {
    let mut trio = Trio::new(&[]);
    let asked = |trio: &mut Trio, node: i32| {
        let reported =
            answer!(Metadata, trio.ask(node, 12, MetadataRequest::default())).controller_id;
        (
            reported,
            answer!(
                DescribeCluster,
                trio.ask(
                    node,
                    1,
                    DescribeClusterRequest { endpoint_type: 1, ..Default::default() }
                )
            )
            .controller_id,
        )
    };
    let node = others(controller(&trio))[0];
    assert_eq!(asked(&mut trio, node), (BrokerId(node), BrokerId(node)));
    trio.drop_requests(node, ApiKey::BrokerHeartbeat);
    trio.advance(Duration::from_secs(30));
    let (one, other) = asked(&mut trio, node);
    for reported in [one, other] {
        assert!(others(node).contains(&reported.0), "{reported}");
    }
}

/// Seed 8907: it joined the ISR with uncommitted records, at offsets that its leader had deleted.
#[test]
fn a_follower_whose_tail_cannot_be_compared_restarts_its_log() {
    let mut trio = with_records(&[], 4);
    let (former, others) = (trio.leader("t"), trio.followers("t"));
    others.iter().for_each(|node| trio.drop_fetches(*node, true));
    trio.advance(Duration::from_secs(1));
    assert_eq!(trio.produce("t", 2, 1), E::NONE);
    trio.kill(former);
    others.iter().for_each(|node| trio.drop_fetches(*node, false));
    trio.advance(Duration::from_secs(20));
    assert_eq!(trio.produce("t", 2, -1), E::NONE);
    let leader = trio.leader("t");
    answer!(DeleteRecords, trio.ask(leader, 2, deletion(-1, 10_000)));
    assert_eq!(trio.ends(leader, "t"), [6, 6, 6, 6]);
    trio.start(former);
    trio.advance(Duration::from_secs(5));
    assert_eq!((trio.ends(former, "t"), trio.bases(former, "t")), ([6, 6, 6, 6], vec![]));
}

/// Seed 941 on madsim: thousands of small segments took a round trip each.
#[test]
fn a_follower_that_is_far_behind_is_sent_several_segments_at_once() {
    passes!("a follower that is far behind is sent several segments at once");
    let mut trio = Trio::new(&[]);
    trio.disable_tail_caches();
    trio.create("t", 3, &[("internal.segment.bytes", "100")]);
    let (leader, follower) = (trio.leader("t"), trio.followers("t")[0]);
    trio.drop_fetches(follower, true);
    assert_eq!(trio.produce("t", 400, 1), E::NONE);
    let mut segments = |offset, max_bytes| {
        let mut fetch =
            FetchRequest { replica_id: BrokerId(follower), max_bytes, ..reading(offset, "", 0) };
        fetch.topics[0].partitions[0].current_leader_epoch = LeaderEpoch(0);
        let data =
            answer!(Fetch, trio.ask(leader, 12, fetch)).responses.remove(0).partitions.remove(0);
        data.records.expect("there are some").0.len()
    };
    assert_eq!(segments(1, 1000), 32);
    assert_eq!(segments(1, 5), 5, "a batch counts as one byte here");
    assert_eq!(segments(398, 1000), 1, "it is there soon");
    trio.drop_fetches(follower, false);
    trio.advance(Duration::from_secs(5));
    assert_eq!(trio.bases(follower, "t"), (0..400).collect::<Vec<_>>());
}

/// KIP-74.
#[test]
fn only_the_first_partition_read_from_disk_may_exceed_its_limit() {
    passes!("a batch on the disk is too large to be sent with others");
    let mut trio = Trio::new(&[]);
    trio.disable_tail_caches();
    for topic in ["t", "u"] {
        trio.create(topic, 3, &[]);
        assert_eq!(trio.produce(topic, 3, -1), E::NONE);
    }
    trio.advance(Duration::from_secs(2));
    // This store finds all three batches as if they were one, and each counts as one byte.
    let mut sent = |limit| {
        let mut fetch = reading(0, "", 0);
        fetch.topics[0].partitions[0].partition_max_bytes = limit;
        fetch.topics.push(FetchTopic { topic: "u".to_owned(), ..fetch.topics[0].clone() });
        let topics = answer!(Fetch, trio.ask(1, 12, fetch)).responses;
        topics
            .iter()
            .map(|topic| (topic.partitions[0].error_code, has_records(&topic.partitions[0])))
            .collect::<Vec<_>>()
    };
    assert_eq!(sent(3), [(E::NONE, true), (E::NONE, true)]);
    assert_eq!(sent(2), [(E::NONE, true), (E::NONE, false)]);

    // The first partition's excess counts against the limit of the response.
    for (max_bytes, has_second) in [(6, true), (5, false)] {
        let mut fetch = reading(0, "", 0);
        fetch.topics.push(FetchTopic { topic: "u".to_owned(), ..fetch.topics[0].clone() });
        (fetch.max_bytes, fetch.topics[0].partitions[0].partition_max_bytes) = (max_bytes, 1);
        let topics = answer!(Fetch, trio.ask(1, 12, fetch)).responses;
        assert_eq!([0, 1].map(|at| has_records(&topics[at].partitions[0])), [true, has_second]);
    }
}

/// The partitions of a fetch response: the metadata log, or all others.
fn fetched(response: &mut Response, of_metadata: bool) -> impl Iterator<Item = &mut PartitionData> {
    let topics =
        if let Response::Fetch(fetch) = response { &mut fetch.responses[..] } else { &mut [] };
    let topics = topics
        .iter_mut()
        .filter(move |topic| (topic.topic_id == Uuid(1_u128.to_be_bytes())) == of_metadata);
    topics.flat_map(|topic| &mut topic.partitions)
}

#[test]
fn a_batch_corrupted_in_transit_is_rejected_and_fetched_again() {
    passes!("a fetched batch is corrupt");
    let mut trio = with_records(&[], 4);
    let follower = trio.followers("t")[0];
    trio.tamper(
        follower,
        Some(|response| {
            fetched(response, false).filter_map(|data| data.records.as_mut()).for_each(flip)
        }),
    );
    assert_eq!(trio.produce("t", 1, 1), E::NONE);
    trio.advance(Duration::from_secs(3));
    assert_eq!(trio.ends(follower, "t"), [0, 4, 4, 4]);
    assert!(
        logged(&trio, follower, &format!("{}; retrying", E::CORRUPT_MESSAGE)),
        "{:?}",
        trio.notes
    );
    trio.tamper(follower, None);
    trio.advance(Duration::from_secs(3));
    assert_re_replicated(&trio, follower, 5);
}

#[test]
fn metadata_corrupted_in_transit_is_rejected_and_fetched_again() {
    passes!("a fetched batch of the metadata log is corrupt");
    let mut trio = with_records(&[], 1);
    let controller = controller(&trio);
    let node = others(controller)[0];
    let before = trio.broker(node).committed_metadata().0;
    trio.tamper(
        node,
        Some(|response| {
            fetched(response, true).filter_map(|data| data.records.as_mut()).for_each(flip)
        }),
    );
    assert_eq!(
        answer!(IncrementalAlterConfigs, trio.ask(controller, 1, with_minimum("1"))).responses[0]
            .error_code,
        E::NONE
    );
    trio.advance(Duration::from_secs(3));
    assert_eq!(trio.broker(node).committed_metadata().0, before);
    let reported = trio
        .notes
        .iter()
        .filter(|(_, text)| text.contains(&format!("node {controller} sends corrupt records")))
        .count();
    assert_eq!(reported, 1, "it is logged once, not at each attempt: {:?}", trio.notes);
    trio.tamper(node, None);
    trio.advance(Duration::from_secs(3));
    assert!(
        trio.broker(node).committed_metadata() == trio.broker(controller).committed_metadata(),
        "it has not caught up"
    );
}

fn out_of_range(data: &mut PartitionData) {
    *data = PartitionData {
        partition_index: data.partition_index,
        error_code: E::OFFSET_OUT_OF_RANGE,
        ..Default::default()
    };
}

/// Kafka's response if it does not know the follower's epoch.
#[test]
fn an_out_of_range_follower_truncates_to_the_leaders_log_end_offset() {
    passes!("a follower's log ends above its leader's");
    let mut trio = with_records(&[], 4);
    let (former, others) = (trio.leader("t"), trio.followers("t"));
    others.iter().for_each(|node| trio.drop_fetches(*node, true));
    trio.advance(Duration::from_secs(1));
    assert_eq!(trio.produce("t", 2, 1), E::NONE);
    trio.kill(former);
    others.iter().for_each(|node| trio.drop_fetches(*node, false));
    trio.advance(Duration::from_secs(20));
    trio.tamper(
        former,
        Some(|response| {
            fetched(response, false)
                .filter(|data| data.diverging_epoch.epoch.0 >= 0)
                .for_each(out_of_range)
        }),
    );
    trio.start(former);
    trio.advance(Duration::from_secs(5));
    assert_re_replicated(&trio, former, 4);
}

/// The leader's log may have grown between the error and the ListOffsets request.
#[test]
fn an_out_of_range_follower_keeps_its_log_if_the_leader_has_reached_its_end() {
    passes!("a leader's log has reached its follower's end");
    let mut trio = with_records(&[], 4);
    let follower = trio.followers("t")[0];
    trio.tamper(follower, Some(|response| fetched(response, false).for_each(out_of_range)));
    assert_eq!(trio.produce("t", 1, 1), E::NONE);
    trio.advance(Duration::from_secs(3));
    assert_eq!(trio.bases(follower, "t"), [0, 1, 2, 3]);
    trio.tamper(follower, None);
    trio.advance(Duration::from_secs(3));
    assert_re_replicated(&trio, follower, 5);
}

/// An emptied log keeps its latest epoch, of which its leader may never have had a record. With
/// nothing to truncate, it would diverge forever.
#[test]
fn an_empty_log_that_is_in_sync_forgets_an_epoch_that_its_leader_does_not_know() {
    passes!("an empty log forgets its last leader epoch");
    let mut trio = with_records(&[], 4);
    let (leader, follower) = (trio.leader("t"), trio.followers("t")[0]);
    // Removing a replica bumps the leader epoch.
    trio.ask(leader, 0, reassigned(&[leader, follower]));
    trio.advance(Duration::from_secs(2));
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    answer!(DeleteRecords, trio.ask(leader, 2, deletion(-1, 10_000)));
    let epochs = |trio: &Trio| {
        trio.saved(follower, "t", "t-0/leader-epoch-checkpoint").expect("it is saved")
    };
    assert!(
        epochs(&trio).lines().last().is_some_and(|newest| newest.starts_with("1 ")),
        "{}",
        epochs(&trio)
    );
    const OLDER: EpochEndOffset = EpochEndOffset { epoch: LeaderEpoch(0), end_offset: Offset(5) };
    trio.tamper(
        follower,
        Some(|response| fetched(response, false).for_each(|data| data.diverging_epoch = OLDER)),
    );
    assert_eq!(trio.produce("t", 1, 1), E::NONE);
    assert_eq!((epochs(&trio).as_str(), trio.ends(follower, "t")), ("0\n0\n", [5, 5, 5, 5]));
    trio.tamper(follower, None);
    trio.advance(Duration::from_secs(3));
    assert_eq!(trio.ends(follower, "t"), [5, 6, 6, 6]);
}

#[test]
fn an_idle_quorum_keeps_its_leader_though_its_fetch_timeout_is_short() {
    let mut trio = Trio::new(&[("controller.quorum.fetch.timeout.ms", "300")]);
    let led = |trio: &Trio| [1, 2, 3].map(|node| trio.broker(node).view().quorum_led());
    let before = led(&trio);
    assert_eq!(before.iter().flatten().count(), 1);
    trio.advance(Duration::from_secs(30));
    assert_eq!(led(&trio), before);
}

/// KIP-74: one batch is sent, whatever the limits are.
#[test]
fn followers_make_progress_with_a_fetch_limit_of_zero() {
    let limits = [
        "replica.fetch.max.bytes",
        "replica.fetch.response.max.bytes",
        "controller.quorum.fetch.max.bytes",
    ];
    for limit in limits {
        let trio = with_records(&[(limit, "0")], 3);
        assert_eq!([1, 2, 3].map(|node| trio.ends(node, "t")), [[0, 3, 3, 3]; 3], "{limit}");
    }
}

#[test]
fn periodic_tasks_with_a_zero_interval_do_not_starve_other_work() {
    let periods = ["unclean.leader.election.interval.ms", "broker.heartbeat.interval.ms"];
    for period in periods {
        let trio = with_records(&[(period, "0")], 1);
        assert_eq!(trio.ends(trio.leader("t"), "t"), [0, 1, 1, 1], "{period}");
    }
    let mut trio =
        Trio::new(&[("replica.lag.time.max.ms", "0"), ("replica.fetch.wait.max.ms", "0")]);
    trio.create("t", 1, &[]);
    assert_eq!(trio.produce("t", 1, 1), E::NONE);
}

#[test]
fn a_follower_without_a_session_rotates_its_partitions() {
    let mut trio = Trio::new(&[
        ("max.incremental.fetch.session.cache.slots", "0"),
        ("replica.fetch.response.max.bytes", "1"),
    ]);
    let topics = ["a", "b", "c", "d"];
    topics.iter().for_each(|topic| trio.create(topic, 3, &[]));
    let led_by =
        |node| topics.into_iter().filter(|topic| trio.leader(topic) == node).collect::<Vec<_>>();
    let alike = [1, 2, 3]
        .map(led_by)
        .into_iter()
        .find(|led| led.len() > 1)
        .expect("four topics on three nodes");
    let follower = trio.followers(alike[0])[0];
    trio.hold(follower, |op| matches!(op, StoreOp::Sync { .. }));
    alike.iter().for_each(|topic| assert_eq!(trio.produce(topic, 10, 1), E::NONE));
    (1..2 * alike.len()).for_each(|_| trio.release_held(follower));
    let ends: Vec<i64> = alike.iter().map(|topic| trio.ends(follower, topic)[3]).collect();
    assert_eq!(ends, vec![2; alike.len()]);
}

#[test]
fn a_full_fetch_response_does_not_wait_for_min_bytes() {
    let mut trio = with_records(&[], 8);
    let leader = trio.leader("t");
    let mut is_answered = |client, offset, max_bytes| {
        let mut fetch = FetchRequest { min_bytes: 200, max_bytes, ..reading(offset, "", 5_000) };
        fetch.topics[0].partitions[0].partition_max_bytes = 200;
        let asked = trio.send_by(client, leader, 12, fetch, Vec::new());
        trio.answer(asked).is_some()
    };
    assert!(is_answered(1, 0, 1_000), "two batches fit, and more are there");
    assert!(!is_answered(2, 6, 1_000), "two batches are all");
    assert!(is_answered(3, 6, 100), "the response limit may be lower");
}
