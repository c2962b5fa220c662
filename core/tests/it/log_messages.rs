//! What nodes log about the cluster: each change, once.

use crate::trio::Trio;
use klamm_protocol::ApiKey;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use std::time::Duration;

fn with_records() -> Trio {
    let mut trio = Trio::new(&[]);
    trio.create("t", 3, &[]);
    assert_eq!(trio.produce("t", 4, -1), E::NONE);
    trio.advance(Duration::from_secs(2));
    trio
}

/// How often a node has logged this.
fn logged(trio: &Trio, node: i32, what: &str) -> usize {
    trio.notes.iter().filter(|(who, text)| *who == node && text.contains(what)).count()
}

#[test]
fn a_leader_logs_isr_shrinks_and_expansions() {
    let mut trio = with_records();
    let (leader, late) = (trio.leader("t"), trio.followers("t")[0]);
    let rest = [1, 2, 3]
        .into_iter()
        .filter(|node| *node != late)
        .map(|node| node.to_string())
        .collect::<Vec<_>>()
        .join(",");
    trio.kill(late);
    trio.advance(Duration::from_secs(40));
    let shrinks =
        format!("t-0: ISR shrank from 1,2,3 to {rest} (log end offset 4; broker {late} is at 4)");
    assert_eq!(logged(&trio, leader, &shrinks), 1, "{:?}", trio.notes);
    trio.start(late);
    trio.advance(Duration::from_secs(20));
    assert_eq!(
        logged(&trio, leader, &format!("t-0: ISR expanded from {rest} to 1,2,3")),
        1,
        "{:?}",
        trio.notes
    );
    assert_eq!(logged(&trio, leader, "t-0: ISR"), 2, "{:?}", trio.notes);
}

#[test]
fn a_follower_logs_a_fetch_failure_once_and_then_its_recovery() {
    let mut trio = with_records();
    let (leader, follower) = (trio.leader("t"), trio.followers("t")[0]);
    trio.drop_requests(follower, ApiKey::Fetch);
    trio.advance(Duration::from_secs(5));
    let cut_off = format!("cannot fetch from leader broker {leader}: connection closed");
    assert_eq!(logged(&trio, follower, &cut_off), 1, "{:?}", trio.notes);
    trio.stop_dropping();
    trio.advance(Duration::from_secs(5));
    assert_eq!(
        logged(&trio, follower, &format!("resumed fetching from leader broker {leader}")),
        1,
        "{:?}",
        trio.notes
    );
}

#[test]
fn a_truncation_is_logged_with_its_size_and_reason() {
    let mut trio = with_records();
    let (old, followers) = (trio.leader("t"), trio.followers("t"));
    followers.iter().for_each(|node| trio.drop_requests(*node, ApiKey::Fetch));
    // The fetches that wait at the leader complete.
    trio.advance(Duration::from_millis(700));
    trio.begin_produce(old, "t", 1, 1);
    trio.kill(old);
    trio.stop_dropping();
    trio.advance(Duration::from_secs(20));
    trio.start(old);
    trio.advance(Duration::from_secs(20));
    let new = trio.leader("t");
    let cut = format!(
        "t-0: truncating the log from offset 5 to 4: it diverges from the leader, node {new}"
    );
    assert_eq!(logged(&trio, old, &cut), 1, "{:?}", trio.notes);
}

#[test]
fn a_broker_logs_when_it_is_fenced_and_unfenced() {
    let mut trio = with_records();
    let node = trio.followers("t")[0];
    assert_eq!(logged(&trio, node, "this broker is unfenced"), 1, "{:?}", trio.notes);
    trio.drop_requests(node, ApiKey::BrokerHeartbeat);
    trio.advance(Duration::from_secs(30));
    assert_eq!(logged(&trio, node, "the controller has fenced this broker"), 1, "{:?}", trio.notes);
    trio.stop_dropping();
    trio.advance(Duration::from_secs(30));
    assert_eq!(logged(&trio, node, "this broker is unfenced"), 2, "{:?}", trio.notes);
}

#[test]
fn a_node_logs_the_active_controller_and_its_absence() {
    let mut trio = with_records();
    let reported = trio
        .notes
        .iter()
        .find(|(_, text)| text.starts_with("this node is now the active controller"))
        .expect("there is one")
        .0;
    let others = [1, 2, 3].into_iter().filter(|node| *node != reported).collect::<Vec<_>>();
    let follows = format!("the active controller is node {reported} (epoch");
    others
        .iter()
        .for_each(|node| assert_eq!(logged(&trio, *node, &follows), 1, "{:?}", trio.notes));
    trio.kill(reported);
    trio.kill(others[0]);
    trio.advance(Duration::from_secs(60));
    assert_eq!(logged(&trio, others[1], "no active controller for 10 s"), 1, "{:?}", trio.notes);
    let before = trio.notes.len();
    trio.start(others[0]);
    trio.advance(Duration::from_secs(10));
    let elected = trio.notes[before..]
        .iter()
        .filter(|(_, text)| text.contains("this node is now the active controller"))
        .count();
    let following = trio.notes[before..]
        .iter()
        .filter(|(_, text)| text.starts_with("the active controller is node"))
        .count();
    assert_eq!((elected, following), (1, 1), "{:?}", trio.notes);
}

#[test]
fn a_controlled_shutdown_that_times_out_logs_its_remaining_leaderships() {
    let mut trio = with_records();
    let leader = trio.leader("t");
    trio.drop_requests(leader, ApiKey::BrokerHeartbeat);
    trio.stop(leader);
    trio.advance(Duration::from_secs(9));
    let late = "controlled shutdown timed out after 10 s";
    assert_eq!(logged(&trio, leader, late), 0, "{:?}", trio.notes);
    trio.advance(Duration::from_secs(2));
    assert_eq!(logged(&trio, leader, late), 1, "{:?}", trio.notes);
    assert_eq!(logged(&trio, leader, "stopped"), 1, "{:?}", trio.notes);
}

#[test]
fn a_failed_topic_creation_is_logged_once_for_each_reason() {
    let mut trio = Trio::new(&[("default.replication.factor", "5")]);
    let topic = MetadataRequestTopic { name: Some("wanted".to_owned()), ..Default::default() };
    let request = MetadataRequest {
        topics: Some(vec![topic]),
        allow_auto_topic_creation: true,
        ..Default::default()
    };
    // They include the active controller, which calls itself.
    for node in [1, 2, 3] {
        for _ in 0..3 {
            trio.ask(node, 12, request.clone());
            trio.advance(Duration::from_secs(1));
        }
        let reported = "auto topic creation failed for wanted with error INVALID_REPLICATION_FACTOR: \
                    Unable to replicate the partition 5 time(s)";
        assert_eq!(logged(&trio, node, reported), 1, "node {node}: {:?}", trio.notes);
    }
}

#[test]
fn the_successor_of_an_unresponsive_controller_fences_no_other_broker() {
    let mut trio = Trio::new(&[
        ("broker.heartbeat.interval.ms", "250"),
        ("broker.session.timeout.ms", "1000"),
    ]);
    let (silent, others): (Vec<i32>, Vec<i32>) =
        (1..=3).partition(|node| trio.broker(*node).view().quorum_led().is_some());
    trio.freeze(silent[0]);
    trio.advance(Duration::from_secs(10));
    let fenced = |broker: i32| {
        others
            .iter()
            .map(|node| logged(&trio, *node, &format!("fenced broker {broker}:")))
            .sum::<usize>()
    };
    assert_eq!([silent[0], others[0], others[1]].map(fenced), [1, 0, 0], "{:?}", trio.notes);
}
