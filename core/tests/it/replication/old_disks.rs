//! Nodes that start on an old copy of their disks, or on empty ones.

use super::recovery::{NODES, SETTLED, controller, kill_all};
use super::*;
use klamm_core::broker::Alert;
use klamm_log::files::CATCH_UP_FILE;
use klamm_protocol::Response;
use klamm_protocol::wire::api::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use klamm_testkit::store::MemoryStore;

fn assert_records(trio: &Trio, topic: &str, count: i64) {
    for node in NODES {
        assert_eq!(
            trio.bases(node, topic),
            (0..count).collect::<Vec<_>>(),
            "node {node}: {:?}",
            trio.notes
        );
    }
}

#[test]
fn a_broker_on_an_old_copy_is_not_elected_over_an_intact_one() {
    passes!("the logs of two eligible replicas are compared");
    for (victim, second) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        let mut trio = with_records(&[], 4);
        let copy = trio.copy_disks(victim);
        // No high watermark checkpoint covers these.
        assert_eq!(trio.produce("t", 4, -1), E::NONE);
        kill_all(&mut trio);
        trio.restore_disks(victim, copy);
        for node in [victim, second, 6 - victim - second] {
            trio.start(node);
            trio.advance(SETTLED);
        }
        assert_records(&trio, "t", 8);
        assert_eq!(trio.produce("t", 1, -1), E::NONE);
    }
}

#[test]
fn an_old_copy_waits_for_replicas_that_have_read_errors() {
    let mut trio = with_records(&[], 4);
    let copy = trio.copy_disks(1);
    assert_eq!(trio.produce("t", 4, -1), E::NONE);
    kill_all(&mut trio);
    trio.restore_disks(1, copy);
    [2, 3].into_iter().for_each(|node| trio.fail_reads(node, Some("t-0")));
    NODES.iter().for_each(|node| trio.start(*node));
    trio.advance(3 * SETTLED);
    for node in [2, 3] {
        trio.kill(node);
        trio.fail_reads(node, None);
        trio.start(node);
        trio.advance(2 * SETTLED);
    }
    assert_records(&trio, "t", 8);
}

#[test]
fn a_clean_restart_does_not_make_an_old_copy_electable() {
    let mut trio = with_records(&[], 4);
    let (leader, followers) = (trio.leader("t"), trio.followers("t"));
    let (first, victim) = (followers[0], followers[1]);
    let copy = trio.copy_disks(victim);
    assert_eq!(trio.produce("t", 4, -1), E::NONE);
    trio.drop_fetches(first, true);
    assert_eq!(trio.produce("t", 1, 1), E::NONE);
    trio.advance(3 * SETTLED);
    assert!(!trio.isr("t").contains(&first));
    kill_all(&mut trio);
    trio.restore_disks(victim, copy);
    // Without a quorum, it stops before it has registered.
    trio.start(victim);
    trio.stop(victim);
    trio.advance(6 * SETTLED);
    trio.mark_clean(victim);
    [victim, first].into_iter().for_each(|node| trio.start(node));
    trio.advance(2 * SETTLED);
    assert!(
        trio.broker(victim)
            .view()
            .partitions()
            .all(|it| &*it.topic != "t" || it.leader().is_none())
    );
    trio.drop_fetches(first, false);
    trio.start(leader);
    trio.advance(2 * SETTLED);
    assert_records(&trio, "t", 9);
}

#[test]
fn a_log_on_an_old_copy_is_listed_as_lacking_tombstones_until_it_is_in_sync() {
    for is_clean in [false, true] {
        let mut trio = with_records(&[], 4);
        let victim = trio.followers("t")[0];
        if is_clean {
            trio.stop(victim);
            trio.advance(SETTLED);
            trio.mark_clean(victim);
        }
        let copy = trio.copy_disks(victim);
        if is_clean {
            trio.start(victim);
            trio.advance(SETTLED);
        }
        assert_eq!(trio.produce("t", 4, -1), E::NONE);
        trio.kill(victim);
        trio.restore_disks(victim, copy);
        let is_listed = |trio: &Trio| {
            trio.on_first_disk(victim, CATCH_UP_FILE)
                .is_some_and(|file| file.contains("t-0 unknown"))
        };
        trio.drop_fetches(victim, true);
        trio.start(victim);
        trio.advance(SETTLED);
        assert!(is_listed(&trio), "after a clean shutdown: {is_clean}");
        trio.drop_fetches(victim, false);
        trio.advance(SETTLED);
        assert!(!is_listed(&trio));
    }
}

#[test]
fn two_of_three_nodes_serve_after_all_have_crashed() {
    passes!("a restarted majority stops waiting for the other voters");
    let mut trio = with_records(&[], 4);
    kill_all(&mut trio);
    [1, 2].into_iter().for_each(|node| trio.start(node));
    trio.advance(SETTLED);
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    assert_eq!(trio.ends(trio.leader("t"), "t"), [0, 5, 5, 5]);
}

/// The only member of the ISR leads with 4 records. The other replicas have committed 8, and do not
/// fetch. Returns the leader.
fn with_leader_on_old_copy() -> (Trio, i32) {
    passes!("a leader is elected from the ELR");
    let fixed = [
        ("min.insync.replicas", "1"),
        ("auto.leader.rebalance.enable", "false"),
        ("replica.fetch.unreachable.timeout.ms", "600000"),
    ];
    let mut trio = with_records(&fixed, 4);
    let leader = trio.leader("t");
    let copy = trio.copy_disks(leader);
    assert_eq!(trio.produce("t", 4, -1), E::NONE);
    trio.advance(Duration::from_secs(2));
    trio.followers("t").into_iter().for_each(|node| trio.drop_fetches(node, true));
    trio.advance(Duration::from_secs(2));
    // An idle follower stays in sync.
    assert_eq!(trio.produce("t", 1, 1), E::NONE);
    trio.advance(3 * SETTLED);
    assert_eq!(trio.isr("t"), [leader]);
    trio.kill(leader);
    trio.restore_disks(leader, copy);
    trio.start(leader);
    trio.advance(SETTLED);
    assert_eq!((trio.leader("t"), trio.ends(leader, "t")), (leader, [0, 4, 4, 4]));
    (trio, leader)
}

#[test]
fn a_follower_with_committed_records_replaces_a_leader_that_lacks_them() {
    passes!("a follower keeps committed records that its leader lacks");
    let (mut trio, leader) = with_leader_on_old_copy();
    NODES.into_iter().for_each(|node| trio.drop_fetches(node, false));
    trio.advance(SETTLED);
    assert_ne!(trio.leader("t"), leader);
    assert_records(&trio, "t", 8);
    assert_eq!(trio.isr("t"), NODES);
    NODES.into_iter().for_each(|node| assert_eq!(trio.broker(node).view().alerts(), []));
}

#[test]
fn two_committed_histories_are_both_kept_until_an_operator_chooses() {
    let (mut trio, leader) = with_leader_on_old_copy();
    assert_eq!(trio.produce("t", 2, -1), E::NONE);
    NODES.into_iter().for_each(|node| trio.drop_fetches(node, false));
    trio.advance(SETTLED);
    assert_eq!((trio.leader("t"), trio.isr("t")), (leader, vec![leader]));
    for follower in trio.followers("t") {
        assert_eq!(trio.ends(follower, "t"), [0, 8, 8, 8]);
        assert_eq!(trio.broker(follower).view().alerts(), [Alert::LogConflict]);
        assert!(logged(&trio, follower, "keeps the committed offsets 4 to 8"));
    }
    let topic_partitions =
        Some(vec![TopicPartitions { topic: "t".to_owned(), partitions: vec![PartitionIndex(0)] }]);
    let response = answer!(
        ElectLeaders,
        trio.ask(
            leader,
            2,
            ElectLeadersRequest { election_type: 1, topic_partitions, timeout_ms: 1000 }
        )
    );
    assert_eq!(response.replica_election_results[0].partition_result[0].error_code, E::NONE);
    trio.advance(SETTLED);
    assert_records(&trio, "t", 6);
    NODES.into_iter().for_each(|node| assert_eq!(trio.broker(node).view().alerts(), []));
}

#[test]
fn a_fork_in_a_compacted_log_is_noticed_after_further_epochs() {
    let (mut trio, leader) = with_leader_on_old_copy();
    for _ in 0..2 {
        assert_eq!(trio.produce("t", 6, -1), E::NONE);
        trio.kill(leader);
        trio.start(leader);
        trio.advance(SETTLED);
    }
    let report_gaps = |response: &mut Response| {
        let Response::Fetch(fetch) = response else { return };
        fetch
            .responses
            .iter_mut()
            .flat_map(|topic| &mut topic.partitions)
            .for_each(|data| data.klamm_has_gaps = true);
    };
    for node in NODES {
        trio.tamper(node, Some(report_gaps));
        trio.drop_fetches(node, false);
    }
    trio.advance(SETTLED);
    for follower in trio.followers("t") {
        assert_eq!(trio.ends(follower, "t"), [0, 8, 8, 8]);
        assert_eq!(trio.broker(follower).view().alerts(), [Alert::LogConflict]);
    }
}

#[test]
fn empty_voters_wait_for_the_one_that_has_data() {
    for (survivor, is_running) in NODES.into_iter().flat_map(|node| [(node, false), (node, true)]) {
        let mut trio = with_records(&[], 8);
        let emptied: Vec<i32> = NODES.into_iter().filter(|node| *node != survivor).collect();
        NODES.into_iter().for_each(|node| trio.freeze(node));
        NODES
            .into_iter()
            .filter(|node| !is_running || *node != survivor)
            .for_each(|node| trio.kill(node));
        for node in &emptied {
            trio.restore_disks(*node, MemoryStore::default());
            trio.start(*node);
        }
        trio.advance(SETTLED);
        assert_eq!(controller(&trio, &emptied), None);
        if is_running {
            trio.thaw(survivor);
        } else {
            trio.start(survivor);
        }
        trio.advance(2 * SETTLED);
        assert_records(&trio, "t", 8);
        assert_eq!(trio.produce("t", 1, -1), E::NONE);
    }
}

/// The topic "u" is committed while the first node is down. All are down now, and the second has a
/// copy from before that.
fn with_metadata_on_one_voter() -> (Trio, [i32; 3]) {
    let mut trio = with_records(&[], 4);
    let first = controller(&trio, &NODES).expect("the quorum has a leader");
    let (second, third) = (first % 3 + 1, (first + 1) % 3 + 1);
    let copy = trio.copy_disks(second);
    trio.kill(first);
    trio.advance(SETTLED);
    let topics = vec![CreatableTopic {
        name: "u".to_owned(),
        num_partitions: 1,
        replication_factor: 2,
        ..Default::default()
    }];
    let response = answer!(
        CreateTopics,
        trio.ask(third, 7, CreateTopicsRequest { topics, timeout_ms: 1000, ..Default::default() })
    );
    assert_eq!(response.topics[0].error_code, E::NONE);
    trio.advance(SETTLED);
    assert_eq!(trio.produce("u", 3, -1), E::NONE);
    [second, third].into_iter().for_each(|node| trio.freeze(node));
    [second, third].into_iter().for_each(|node| trio.kill(node));
    trio.restore_disks(second, copy);
    [first, second].into_iter().for_each(|node| trio.start(node));
    (trio, [first, second, third])
}

#[test]
fn a_restarted_majority_waits_for_the_voter_with_the_longest_log() {
    let (mut trio, [first, second, third]) = with_metadata_on_one_voter();
    trio.advance(Duration::from_secs(8));
    assert_eq!(controller(&trio, &[first, second]), None);
    trio.start(third);
    trio.advance(SETTLED);
    assert_eq!([second, third].map(|node| trio.bases(node, "u")), [[0, 1, 2]; 2]);
}

#[test]
fn a_voter_that_comes_too_late_keeps_its_committed_metadata() {
    passes!("a node keeps committed metadata that its leader lacks");
    let (mut trio, [first, second, third]) = with_metadata_on_one_voter();
    let before = trio.bases(third, "__cluster_metadata");
    trio.advance(SETTLED);
    assert!(controller(&trio, &[first, second]).is_some());
    trio.allow_halts();
    trio.start(third);
    trio.advance(SETTLED);
    let halted = NODES
        .into_iter()
        .filter(|node| logged(&trio, *node, "lacks the committed metadata"))
        .count();
    assert_ne!(halted, 0, "{:?}", trio.notes);
    assert!(trio.bases(third, "__cluster_metadata").starts_with(&before));
    assert_eq!(trio.bases(third, "u"), [0, 1, 2]);
}
