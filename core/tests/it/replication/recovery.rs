//! What survives a crash of all nodes: corrupt replicas, corrupt metadata logs, and deleted
//! records.

use super::*;
use klamm_core::broker::View;

pub(super) const NODES: [i32; 3] = [1, 2, 3];
const METADATA: &str = "__cluster_metadata";
pub(super) const SETTLED: Duration = Duration::from_secs(30);

/// No node sees another one fail.
pub(super) fn kill_all(trio: &mut Trio) {
    NODES.iter().for_each(|node| trio.freeze(*node));
    NODES.iter().for_each(|node| trio.kill(*node));
}

pub(super) fn controller(trio: &Trio, among: &[i32]) -> Option<i32> {
    among.iter().copied().find(|node| trio.broker(*node).view().quorum_led().is_some())
}

#[test]
fn any_one_corrupt_replica_is_refilled_whatever_the_order_of_restarts() {
    for (corrupt, first) in
        NODES.into_iter().flat_map(|corrupt| (0..3).map(move |first| (corrupt, first)))
    {
        let mut trio = with_records(&[("min.insync.replicas", "1")], 8);
        kill_all(&mut trio);
        trio.corrupt_batch(corrupt, "t", 3, true);
        (0..3).for_each(|at| trio.start(NODES[(first + at) % 3]));
        trio.advance(SETTLED);
        for node in NODES {
            assert_eq!(
                trio.bases(node, "t"),
                (0..8).collect::<Vec<_>>(),
                "node {node}; corrupt {corrupt}, first {first}"
            );
        }
        assert_eq!(trio.produce("t", 1, -1), E::NONE, "corrupt {corrupt}, first {first}");
    }
}

#[test]
fn one_intact_replica_of_each_partition_is_enough() {
    let topics = ["t", "u", "v"];
    for (min, first) in ["1", "2"].into_iter().flat_map(|min| (0..3).map(move |first| (min, first)))
    {
        let mut trio = Trio::new(&[("min.insync.replicas", min)]);
        for topic in topics {
            trio.create(topic, 3, &[]);
            (0..4).for_each(|_| assert_eq!(trio.produce(topic, 1, -1), E::NONE));
        }
        kill_all(&mut trio);
        for (topic, intact) in topics.into_iter().zip(NODES) {
            NODES
                .iter()
                .filter(|node| **node != intact)
                .for_each(|node| trio.corrupt_batch(*node, topic, 1, true));
        }
        (0..3).for_each(|at| trio.start(NODES[(first + at) % 3]));
        trio.advance(SETTLED);
        for topic in topics {
            assert_eq!(trio.produce(topic, 1, -1), E::NONE, "{topic}, min {min}, first {first}");
            NODES.iter().for_each(|node| assert_eq!(trio.bases(*node, topic), [0, 1, 2, 3, 4]));
        }
    }
}

#[test]
fn no_replica_is_deleted_when_all_are_corrupt() {
    passes!("a corrupt log is kept because its leader does not serve the partition");
    for is_clean in [false, true] {
        let mut trio = with_records(&[], 8);
        kill_all(&mut trio);
        NODES.iter().filter(|_| is_clean).for_each(|node| trio.mark_clean(*node));
        NODES.iter().for_each(|node| trio.corrupt_batch(*node, "t", 3, true));
        NODES.iter().for_each(|node| trio.start(*node));
        trio.advance(SETTLED);
        for node in NODES {
            assert_eq!(trio.bases(node, "t"), (0..8).collect::<Vec<_>>(), "node {node}");
            assert!(logged(&trio, node, "klamm repair"));
        }
    }
}

#[test]
fn a_sole_isr_member_commits_only_after_it_has_confirmed_the_isr() {
    passes!("a leader confirms an ISR that the controller changed");
    let mut trio = Trio::new(&[("min.insync.replicas", "1")]);
    let leader = (0..).find_map(|n| {
        let name = format!("t{n}");
        trio.create(&name, 2, &[]);
        let members = [trio.leader(&name), trio.followers(&name)[0]];
        members
            .iter()
            .all(|node| controller(&trio, &NODES) != Some(*node))
            .then_some((name, members))
    });
    let (name, [leader, follower]) = leader.expect("some topic avoids the controller");
    trio.drop_requests(leader, ApiKey::AlterPartition);
    trio.kill(follower);
    trio.advance(SETTLED);
    let pending = trio.begin_produce(leader, &name, 1, -1);
    trio.advance(Duration::from_millis(200));
    assert!(
        trio.answer(pending).is_none(),
        "the follower is still eligible: {}",
        trio.state(leader, &name)
    );
    trio.stop_dropping();
    trio.advance(SETTLED);
    assert_eq!(trio.produce(&name, 1, -1), E::NONE);
    assert_eq!(trio.broker(leader).holders(&format!("{name}-0")), [BrokerId(leader)]);
}

#[test]
fn a_corrupt_metadata_log_is_fetched_again() {
    passes!("a corrupt metadata log is re-replicated");
    for corrupt in NODES {
        let mut trio = with_records(&[], 8);
        kill_all(&mut trio);
        trio.corrupt_batch(corrupt, METADATA, 1, true);
        NODES.iter().for_each(|node| trio.start(*node));
        trio.advance(SETTLED);
        assert!(logged(&trio, corrupt, "re-replicated the metadata log"), "{:?}", trio.notes);
        assert_eq!(trio.bases(corrupt, METADATA), trio.bases(corrupt % 3 + 1, METADATA));
        assert_eq!(trio.produce("t", 1, -1), E::NONE);
        assert_eq!(trio.ends(corrupt, "t")[3], 9);
    }
}

#[test]
fn voters_keep_their_metadata_logs_after_a_read_error() {
    let mut trio = with_records(&[], 8);
    kill_all(&mut trio);
    trio.allow_halts();
    for node in NODES {
        trio.fail_reads(node, Some("__cluster_metadata-0"));
        trio.start(node);
        assert!(!trio.is_up(node) && logged(&trio, node, "read error"), "{:?}", trio.notes);
        trio.fail_reads(node, None);
    }
    NODES.iter().for_each(|node| trio.start(*node));
    trio.advance(SETTLED);
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
    assert_eq!(trio.ends(1, "t")[3], 9);
}

#[test]
fn a_voter_that_dropped_its_metadata_log_does_not_elect_one_that_lacks_committed_records() {
    let mut trio = Trio::new(&[]);
    let complete = controller(&trio, &NODES).expect("one leads");
    let (stale, corrupt) = (complete % 3 + 1, (complete + 1) % 3 + 1);
    trio.kill(stale);
    trio.advance(SETTLED);
    let topics = vec![CreatableTopic {
        name: "late".to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    }];
    let created = answer!(
        CreateTopics,
        trio.ask(
            complete,
            7,
            CreateTopicsRequest { topics, timeout_ms: 5000, ..Default::default() }
        )
    );
    assert_eq!(created.topics[0].error_code, E::NONE);
    kill_all(&mut trio);
    trio.corrupt_batch(corrupt, METADATA, 1, true);
    // The floor outlives a restart.
    trio.start(corrupt);
    trio.kill(corrupt);
    [stale, corrupt].iter().for_each(|node| trio.start(*node));
    trio.advance(SETTLED);
    assert_eq!(controller(&trio, &[stale, corrupt]), None);
    trio.kill(stale);
    trio.start(complete);
    trio.advance(SETTLED);
    assert!(
        trio.broker(corrupt).view().image().topic("late").is_some(),
        "the recovering voter elects a complete one"
    );
}

#[test]
fn corruption_in_the_metadata_log_of_a_running_node_is_replaced_by_a_snapshot() {
    passes!("a snapshot replaces a corrupt part of the metadata log");
    let mut trio = with_records(&[], 8);
    let node = controller(&trio, &NODES).expect("one leads");
    let end = |trio: &Trio| {
        trio.broker(node)
            .view()
            .partitions()
            .find(|p| p.id == View::METADATA)
            .expect("it has one")
            .high_watermark()
    };
    let before = end(&trio);
    trio.corrupt_batch(node, METADATA, 0, false);
    trio.advance(SETTLED);
    assert!(logged(&trio, node, "the metadata log is corrupt at offset 0"), "{:?}", trio.notes);
    let view = trio.broker(node).view();
    let log = view
        .partitions()
        .find(|p| p.id == View::METADATA)
        .and_then(|p| view.log(p))
        .expect("it is open");
    assert!(log.segments().all()[0].base >= before);
    assert_eq!(trio.produce("t", 1, -1), E::NONE);
}

#[test]
fn delete_records_waits_for_the_checkpoint_of_every_replica() {
    for slow in NODES {
        let mut trio = with_records(&[], 8);
        trio.hold(
            slow,
            |op| matches!(op, StoreOp::Save { name, .. } if name == "log-start-offset-checkpoint"),
        );
        let pending = trio.send(trio.leader("t"), 2, deletion(5, 10_000), Vec::new());
        trio.advance(Duration::from_secs(2));
        assert!(trio.answer(pending).is_none(), "node {slow} has not saved the start");
        trio.stop_holding(slow);
        trio.advance(Duration::from_millis(50));
        let answered = answer!(DeleteRecords, trio.answer(pending).expect("saved everywhere"));
        assert_eq!(answered.topics[0].partitions[0].low_watermark, Offset(5));
    }
}
