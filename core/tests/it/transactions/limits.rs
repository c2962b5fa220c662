//! Transactions at the limits and on full disks: new ones wait, and those that have begun end.

use super::abort_of;
use super::cluster::{Cluster, Producer, TIMEOUT};
use crate::limits::set_for_all_brokers;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::ProducerId;
use klamm_protocol::wire::records::marker::Marker;
use std::time::Duration;

/// The controller has not assigned ids this high.
const INVENTED: i64 = 1 << 40;

fn marker(cluster: &mut Cluster, like: Producer, id: i64) -> E {
    cluster.write_marker(1, Marker { producer: ProducerId(id), ..abort_of(like) }, 0).unwrap()
}

fn fill_disks(cluster: &mut Cluster, nodes: &[i32], free_bytes: u64) {
    nodes.iter().for_each(|node| cluster.trio.set_free_bytes(*node, free_bytes));
    cluster.trio.advance(Duration::from_secs(2));
}

#[test]
fn limits_reject_new_ids_and_new_transactions_until_they_are_raised() {
    let mut cluster = Cluster::new(&[
        ("transaction.coordinator.max.bytes", "2500"),
        ("transaction.aborted.max.per.broker", "1"),
    ]);
    let [first, second, third] = ["1", "2", "3"].map(|name| cluster.init(name, true));
    assert_eq!(cluster.try_init("4", true, TIMEOUT), Err(E::THROTTLING_QUOTA_EXCEEDED));
    cluster.write(first, "a", 0, "aborted");
    assert_eq!(cluster.add(third, "a"), Err(E::COORDINATOR_LOAD_IN_PROGRESS));
    cluster.end(first, false).unwrap();
    assert_eq!(cluster.produce(second, "a", 0, "rejected"), Err(E::NOT_ENOUGH_REPLICAS));
    cluster.end(second, false).unwrap();
    for key in ["transaction.coordinator.max.bytes", "transaction.aborted.max.per.broker"] {
        assert!(cluster.trio.notes.iter().any(|(_, note)| note.contains(key)), "{key}");
        cluster.trio.ask(1, 1, set_for_all_brokers(key, "10000"));
    }
    cluster.trio.advance(Duration::from_secs(1));
    let fourth = cluster.init("4", true);
    cluster.write(fourth, "a", 0, "accepted");
}

#[test]
fn a_transaction_whose_first_batch_found_a_full_disk_ends() {
    for is_v2 in [false, true] {
        let mut cluster = Cluster::new(&[("log.dir.demotion.enable", "false")]);
        let (producer, leader) = (cluster.init("app", is_v2), cluster.trio.leader("a"));
        fill_disks(&mut cluster, &[leader], 1 << 20);
        cluster.add(producer, "a").unwrap();
        assert_eq!(cluster.produce(producer, "a", 0, "rejected"), Err(E::KAFKA_STORAGE_ERROR));
        cluster.end(producer, false).unwrap();
        assert_eq!(cluster.state("app").unwrap(), "CompleteAbort");
        cluster.init("app", is_v2);
    }
}

#[test]
fn a_transaction_commits_when_the_disks_of_all_replicas_are_full() {
    let mut cluster = Cluster::new(&[("min.insync.replicas", "2")]);
    let producer = cluster.init("app", true);
    cluster.write(producer, "a", 0, "committed");
    fill_disks(&mut cluster, &[1, 2, 3], 1 << 20);
    cluster.end(producer, true).unwrap();
    assert_eq!(cluster.state("app").unwrap(), "CompleteCommit");
    assert_eq!(cluster.read("a"), ["committed"]);
}

#[test]
fn markers_that_end_nothing_cannot_use_up_the_reserve() {
    let mut cluster = Cluster::new(&[("log.dir.demotion.enable", "false")]);
    let (open, leader) = (cluster.init("open", true), cluster.trio.leader("a"));
    cluster.write(open, "a", 0, "committed");
    fill_disks(&mut cluster, &[leader], 20_000);
    assert_eq!(marker(&mut cluster, open, INVENTED), E::NOT_ENOUGH_REPLICAS);
    // A marker has 78 bytes.
    let accepted =
        (0..300).take_while(|_| marker(&mut cluster, open, open.id.0 + 1) == E::NONE).count();
    assert!((200..260).contains(&accepted), "{accepted}");
    cluster.end(open, true).unwrap();
    assert_eq!(cluster.read("a"), ["committed"]);
}

#[test]
fn transactions_end_far_beyond_the_producer_limits_and_every_replica_stays_bounded() {
    let mut cluster = Cluster::new(&[
        ("producer.id.max.per.partition", "2"),
        ("producer.id.max.per.broker", "40"),
    ]);
    let open = cluster.init("open", false);
    cluster.write(open, "a", 0, "once");
    for number in 0..120 {
        let producer = cluster.init(format!("app-{number}").leak(), false);
        cluster.add(producer, "a").unwrap();
        cluster.end(producer, false).unwrap();
        assert_eq!(cluster.state(producer.name).unwrap(), "CompleteAbort", "{number}");
    }
    for node in 1..=3 {
        let producers: usize = cluster
            .trio
            .broker(node)
            .view()
            .partitions()
            .filter_map(|p| Some(p.open_log()?.producers().len()))
            .sum();
        assert!(producers <= 60, "broker {node} has {producers}");
    }
    cluster.produce(open, "a", 0, "once").unwrap();
    cluster.end(open, true).unwrap();
    assert_eq!(cluster.read("a"), ["once"]);
}

#[test]
fn invented_markers_leave_room_for_new_producers() {
    let mut cluster = Cluster::new(&[("producer.id.max.per.partition", "6")]);
    let producer = cluster.init("app", true);
    let codes = [0, 1, 2, 3].map(|number| marker(&mut cluster, producer, INVENTED + number));
    assert_eq!(codes, [E::NONE, E::NONE, E::NONE, E::NOT_ENOUGH_REPLICAS]);
    cluster.write(producer, "a", 0, "committed");
    cluster.end(producer, true).unwrap();
    assert_eq!(cluster.read("a"), ["committed"]);
}
