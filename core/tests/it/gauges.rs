//! The gauges of a cluster while a follower fails and returns.

use crate::trio::Trio;
use klamm_core::broker::{Gauges, LeaderGauges};
use klamm_protocol::ApiKey;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::BrokerId;
use std::time::Duration;

fn gauges(trio: &Trio, node: i32) -> Gauges {
    trio.broker(node).view().gauges()
}

fn led(gauges: &Gauges) -> LeaderGauges {
    let mut led = gauges
        .replicas
        .iter()
        .filter(|replica| &*replica.topic == "t")
        .filter_map(|replica| replica.leader);
    led.next().expect("it is led there")
}

#[test]
fn the_gauges_of_the_leader_and_the_controller_show_an_offline_follower() {
    let mut trio = Trio::new(&[("min.insync.replicas", "3")]);
    trio.create("t", 3, &[]);
    assert_eq!(trio.produce("t", 4, -1), E::NONE);
    trio.advance(Duration::from_secs(2));
    let (leader, late) = (trio.leader("t"), trio.followers("t")[0]);
    let seen = gauges(&trio, leader);
    assert_eq!(
        (seen.unready.as_deref(), led(&seen)),
        (None, LeaderGauges { replicas: 3, in_sync: 3, is_under_min: false })
    );
    let (at_leader, at_follower) = (seen.traffic["t"], gauges(&trio, late).traffic["t"]);
    assert_eq!(
        (at_leader.records_in, at_follower.records_in, at_follower.replicated_in),
        (4, 0, at_leader.bytes_in)
    );
    assert_eq!((at_leader.replicated_out, at_leader.bytes_out), (2 * at_leader.bytes_in, 0));

    trio.kill(late);
    trio.advance(Duration::from_secs(40));
    let seen = gauges(&trio, trio.leader("t"));
    assert_eq!(
        (led(&seen), seen.isr_shrinks),
        (LeaderGauges { replicas: 3, in_sync: 2, is_under_min: true }, 1)
    );
    let alive: Vec<Gauges> = [1, 2, 3]
        .into_iter()
        .filter(|node| *node != late)
        .map(|node| gauges(&trio, node))
        .collect();
    let active: Vec<_> =
        alive.iter().filter_map(|seen| seen.cluster.map(|cluster| (seen, cluster))).collect();
    let [(controller, cluster)] = active[..] else { panic!("{} are active", active.len()) };
    assert_eq!((cluster.active_brokers, cluster.fenced_brokers, cluster.leaderless), (2, 1, 0));
    let lag = |node| {
        controller
            .quorum
            .lags
            .iter()
            .find(|(voter, _)| *voter == BrokerId(node))
            .expect("it votes")
            .1
    };
    assert!(lag(late) > 0 && lag(controller.node.0) == 0);

    trio.start(late);
    trio.advance(Duration::from_secs(20));
    let seen = gauges(&trio, trio.leader("t"));
    assert_eq!((led(&seen).in_sync, seen.isr_expands), (3, 1));
}

#[test]
fn a_broker_without_heartbeats_reports_why_it_is_not_ready() {
    let mut trio = Trio::new(&[]);
    trio.advance(Duration::from_secs(2));
    let node = [1, 2, 3]
        .into_iter()
        .find(|node| gauges(&trio, *node).cluster.is_none())
        .expect("one is active at most");
    trio.drop_requests(node, ApiKey::BrokerHeartbeat);
    trio.advance(Duration::from_secs(30));
    let why = gauges(&trio, node).unready.expect("it is fenced");
    assert!(why.starts_with("the broker is fenced"), "{why}");
}
