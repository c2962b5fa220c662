//! Transactions through three brokers, in both protocol versions.

mod cluster;
mod limits;

use crate::answer;
use cluster::{Cluster, Producer, TIMEOUT};
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{ProducerEpoch, ProducerId};
use klamm_protocol::passes;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::delete_topics::DeleteTopicsRequest;
use klamm_protocol::wire::api::list_transactions::ListTransactionsRequest;
use klamm_protocol::wire::records::marker::Marker;
use std::time::Duration;

const NOTHING: [&str; 0] = [];

fn abort_of(producer: Producer) -> Marker {
    Marker { producer: producer.id, epoch: producer.epoch, is_commit: false, coordinator_epoch: 0 }
}

#[test]
fn readers_see_committed_records_up_to_the_oldest_open_transaction() {
    for is_v2 in [false, true] {
        let mut cluster = Cluster::new(&[]);
        let [first, second, third] =
            ["first", "second", "third"].map(|name| cluster.init(name, is_v2));
        cluster.write(first, "a", 0, "slow");
        cluster.write(second, "a", 0, "aborted");
        for topic in ["a", "b"] {
            cluster.write(third, topic, 0, "fast");
        }
        cluster.end(second, false).unwrap();
        cluster.end(third, true).unwrap();
        assert_eq!((cluster.read("a"), cluster.read("b")), (vec![], vec!["fast".to_owned()]));
        cluster.end(first, true).unwrap();
        cluster.trio.advance(Duration::from_secs(1));
        for node in 1..=3 {
            assert_eq!(cluster.read_from(node, "a"), ["slow", "fast"]);
        }
    }
}

/// KAFKA-17754: a copy of the first transaction's `EndTxn` arrives during the second, which its
/// producer then aborts.
fn with_a_delayed_commit(is_v2: bool) -> Vec<String> {
    let mut cluster = Cluster::new(&[]);
    let first = cluster.init("id", is_v2);
    cluster.write(first, "a", 0, "committed");
    let second = cluster.end(first, true).unwrap();
    cluster.write(second, "a", i32::from(!is_v2), "aborted");
    assert_eq!(cluster.end(first, true).err(), is_v2.then_some(E::PRODUCER_FENCED));
    assert_eq!(cluster.end(second, false).is_ok(), is_v2);
    cluster.read("a")
}

#[test]
fn a_delayed_commit_ends_the_next_transaction_only_in_the_original_protocol() {
    assert_eq!(with_a_delayed_commit(false), ["committed", "aborted"]);
    assert_eq!(with_a_delayed_commit(true), ["committed"]);
}

#[test]
fn a_late_batch_does_not_open_a_transaction() {
    for (is_v2, code) in [(false, E::INVALID_TXN_STATE), (true, E::INVALID_PRODUCER_EPOCH)] {
        let mut cluster = Cluster::new(&[]);
        let producer = cluster.init("id", is_v2);
        cluster.write(producer, "a", 0, "committed");
        cluster.end(producer, true).unwrap();
        assert_eq!(cluster.produce(producer, "a", 1, "late"), Err(code));
        assert_eq!(cluster.produce(producer, "b", 0, "late"), Err(code));
        assert_eq!((cluster.trio.ends(1, "a")[3], cluster.trio.ends(1, "b")[3]), (2, 0));
    }
}

#[test]
fn a_new_instance_aborts_the_transaction_of_the_old_one_and_fences_it() {
    for is_v2 in [false, true] {
        let mut cluster = Cluster::new(&[]);
        let old = cluster.init("id", is_v2);
        cluster.write(old, "a", 0, "old");
        let new = cluster.init("id", is_v2);
        assert_eq!(cluster.produce(old, "a", 1, "zombie"), Err(E::INVALID_PRODUCER_EPOCH));
        assert_eq!(cluster.produce(old, "b", 0, "zombie"), Err(E::INVALID_PRODUCER_EPOCH));
        assert_eq!(
            (cluster.end(old, true), cluster.commit_offset(old, 1).is_err()),
            (Err(E::PRODUCER_FENCED), true)
        );
        cluster.write(new, "a", 0, "new");
        cluster.end(new, true).unwrap();
        assert_eq!(cluster.read("a"), ["new"]);
    }
}

#[test]
fn misuse_changes_nothing() {
    let mut cluster = Cluster::new(&[]);
    assert_eq!(
        cluster.try_init("id", false, Duration::from_secs(901)),
        Err(E::INVALID_TRANSACTION_TIMEOUT)
    );
    assert_eq!(cluster.state("id"), Err(E::TRANSACTIONAL_ID_NOT_FOUND));
    let producer = cluster.init("id", false);
    assert_eq!(cluster.end(producer, true), Err(E::INVALID_TXN_STATE));
    assert_eq!(cluster.add(producer, "unknown"), Err(E::UNKNOWN_TOPIC_OR_PARTITION));
    assert_eq!(cluster.add(producer, "__transaction_state"), Err(E::TOPIC_AUTHORIZATION_FAILED));
    assert_eq!(
        cluster.add(Producer { id: ProducerId(999_999), ..producer }, "a"),
        Err(E::INVALID_PRODUCER_ID_MAPPING)
    );
    assert_eq!(
        cluster.add(Producer { epoch: ProducerEpoch(7), ..producer }, "a"),
        Err(E::PRODUCER_FENCED)
    );
    assert_eq!(
        cluster.produce_batch(producer, "a", abort_of(producer).batch(Timestamp(1_000_000))),
        Err(E::INVALID_RECORD)
    );
    assert_eq!(
        (cluster.state("id").unwrap(), cluster.trio.ends(1, "a")[3]),
        ("Empty".to_owned(), 0)
    );
}

#[test]
fn a_transaction_survives_the_loss_of_any_broker_and_still_times_out() {
    for lost in 1..=3 {
        let mut cluster = Cluster::new(&[]);
        let [abandoned, finished] = ["abandoned", "finished"].map(|name| cluster.init(name, true));
        cluster.write(abandoned, "a", 0, "abandoned");
        cluster.write(finished, "a", 0, "finished");
        cluster.commit_offset(finished, 5).unwrap();
        cluster.fail_over(lost);
        assert_eq!(cluster.fetch_offset(true), Err(E::UNSTABLE_OFFSET_COMMIT));
        cluster.end(finished, true).unwrap();
        cluster.trio.advance(TIMEOUT - Duration::from_secs(18));
        assert_eq!(
            (cluster.fetch_offset(true), cluster.state("abandoned").unwrap()),
            (Ok(5), "Ongoing".to_owned())
        );
        assert_eq!(cluster.read("a"), NOTHING);
        cluster.trio.advance(Duration::from_secs(4));
        assert_eq!(cluster.read("a"), ["finished"]);
        assert!(
            cluster
                .trio
                .notes
                .iter()
                .any(|(_, note)| note.starts_with("aborting the transaction of \"abandoned\""))
        );
    }
}

#[test]
fn a_decided_transaction_is_completed_by_the_next_coordinator() {
    passes!("a new coordinator completes a decided transaction");
    let mut cluster = Cluster::new(&[]);
    let (producer, coordinator) = (cluster.init("id", true), cluster.coordinator());
    let topic =
        ["a", "b"].into_iter().find(|topic| cluster.trio.leader(topic) != coordinator).unwrap();
    cluster.write(producer, topic, 0, "decided");
    cluster.trio.drop_requests(coordinator, klamm_protocol::ApiKey::WriteTxnMarkers);
    let next = cluster.end(producer, true).unwrap();
    assert_eq!(
        (cluster.state("id").unwrap(), cluster.read(topic)),
        ("PrepareCommit".to_owned(), vec![])
    );
    cluster.fail_over(coordinator);
    assert_eq!(cluster.read(topic), ["decided"]);
    assert_eq!(cluster.end(producer, true), Ok(next), "a retry gets the same response");
}

#[test]
fn offsets_count_when_their_transaction_commits() {
    let mut cluster = Cluster::new(&[]);
    let mut producer = cluster.init("id", true);
    for (offset, is_commit, before, after) in [(3, true, -1, 3), (8, false, 3, 3), (9, true, 3, 9)]
    {
        cluster.commit_offset(producer, offset).unwrap();
        assert_eq!(
            (cluster.fetch_offset(false), cluster.fetch_offset(true)),
            (Ok(before), Err(E::UNSTABLE_OFFSET_COMMIT))
        );
        producer = cluster.end(producer, is_commit).unwrap();
        assert_eq!(cluster.fetch_offset(true), Ok(after));
    }
}

#[test]
fn a_commit_without_a_valid_offset_begins_no_transaction() {
    let mut cluster = Cluster::new(&[]);
    let producer = cluster.init("id", true);
    cluster.commit_offset(producer, 1).unwrap();
    let producer = cluster.end(producer, true).unwrap();
    assert_eq!(
        cluster.commit_offset_of(producer, "unknown", 2),
        Err(E::UNKNOWN_TOPIC_OR_PARTITION)
    );
    assert_eq!(cluster.state("id").unwrap(), "CompleteCommit");
}

#[test]
fn a_transaction_completes_although_one_of_its_topics_is_deleted() {
    passes!("a topic is deleted during a transaction");
    let mut cluster = Cluster::new(&[]);
    let producer = cluster.init("id", true);
    ["a", "b"].iter().for_each(|topic| cluster.write(producer, topic, 0, "kept"));
    let request = DeleteTopicsRequest {
        topic_names: vec!["b".to_owned()],
        timeout_ms: 1000,
        ..Default::default()
    };
    assert_eq!(
        answer!(DeleteTopics, cluster.trio.ask(1, 5, request)).responses[0].error_code,
        E::NONE
    );
    cluster.trio.advance(Duration::from_secs(1));
    cluster.end(producer, true).unwrap();
    assert_eq!(
        (cluster.state("id").unwrap(), cluster.read("a")),
        ("CompleteCommit".to_owned(), vec!["kept".to_owned()])
    );
}

#[test]
fn late_markers_do_not_end_the_open_transaction() {
    passes!("markers arrive on a connection that their coordinator has abandoned");
    let mut cluster = Cluster::new(&[]);
    let first = cluster.init("id", true);
    cluster.write(first, "a", 0, "aborted");
    let second = cluster.end(first, false).unwrap();
    cluster.write(second, "a", 0, "committed");
    assert_eq!(cluster.write_marker(3, abort_of(second), 2), Some(E::INVALID_PRODUCER_EPOCH));
    assert_eq!(
        cluster.write_marker(3, Marker { coordinator_epoch: -1, ..abort_of(second) }, 0),
        Some(E::TRANSACTION_COORDINATOR_FENCED)
    );
    assert_eq!(
        cluster.write_marker(2, abort_of(second), 0),
        None,
        "connection 3 has replaced this one"
    );
    cluster.end(second, true).unwrap();
    assert_eq!(cluster.read("a"), ["committed"]);
}

#[test]
fn an_operator_can_abort_a_transaction_in_one_partition() {
    let mut cluster = Cluster::new(&[]);
    let [stuck, other] = ["stuck", "other"].map(|name| cluster.init(name, false));
    cluster.write(stuck, "a", 0, "stuck");
    cluster.write(other, "a", 0, "behind it");
    cluster.end(other, true).unwrap();
    assert_eq!(cluster.read("a"), NOTHING);
    assert_eq!(cluster.write_marker(1, abort_of(stuck), 0), Some(E::NONE));
    assert_eq!(cluster.read("a"), ["behind it"]);
}

#[test]
fn listings_are_filtered_by_state_producer_age_and_pattern() {
    let mut cluster = Cluster::new(&[]);
    let [idle, busy] = ["idle", "busy"].map(|name| cluster.init(name, true));
    cluster.write(busy, "a", 0, "x");
    let mut list = |request: ListTransactionsRequest| {
        let node = cluster.coordinator();
        let Response::ListTransactions(body) = cluster.call(node, 2, request) else {
            panic!("another API")
        };
        (
            body.error_code,
            body.transaction_states
                .into_iter()
                .map(|state| state.transactional_id)
                .collect::<Vec<_>>()
                .join(" "),
        )
    };
    let all = ListTransactionsRequest::default;
    let ongoing = || ListTransactionsRequest { state_filters: vec!["Ongoing".to_owned()], ..all() };
    let matching = |pattern: &str| ListTransactionsRequest {
        transactional_id_pattern: Some(pattern.to_owned()),
        ..all()
    };
    assert_eq!(list(all()).1, "busy idle");
    assert_eq!(list(ongoing()).1, "busy");
    assert_eq!(list(ListTransactionsRequest { duration_filter: 10_000, ..ongoing() }).1, "");
    assert_eq!(
        list(ListTransactionsRequest { producer_id_filters: vec![idle.id], ..all() }).1,
        "idle"
    );
    assert_eq!(list(matching("b.*")).1, "busy");
    assert_eq!(list(matching("(")).0, E::INVALID_REGULAR_EXPRESSION);
}
