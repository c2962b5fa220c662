use proptest::prelude::*;

use super::*;
use crate::fake::{Fake, Faults, MS, Machine, World};
use klamm_protocol::ApiKey;
use klamm_protocol::address::Address;
use klamm_protocol::passes;
use klamm_protocol::wire::batch::Batch;

impl Machine for Consumer {
    type Command = Command;
    type Event = Event;
    fn handle(&mut self, now: Now, input: Input<Command>) {
        Consumer::handle_input(self, now, input);
    }
    fn poll(&mut self) -> Option<Effect<Event>> {
        Consumer::poll_effect(self)
    }
    fn deadline(&self) -> Option<(Instant, &'static str)> {
        Consumer::deadline(self)
    }
}

fn config() -> Config {
    let bootstrap =
        vec![Address { host: "b".into(), port: 9001 }, Address { host: "b".into(), port: 9002 }];
    Config { reset: Reset::Earliest, ..Config::new(Common::new(bootstrap)) }
}

fn in_group(assignors: &[Assignor]) -> Config {
    let group = GroupConfig { assignors: assignors.to_vec(), ..GroupConfig::new("g") };
    Config { group: Some(group), ..config() }
}

fn world(configs: Vec<Config>, cluster: Fake) -> World<Consumer> {
    let machines = (0..).zip(configs).map(|(seed, config)| Consumer::new(config, seed)).collect();
    World::new(machines, cluster, 1)
}

fn part(topic: &str, partition: i32) -> TopicPartition {
    TopicPartition::new(topic, partition)
}

fn assign(parts: &[(&str, i32)]) -> Command {
    Command::Assign { parts: parts.iter().map(|(t, p)| part(t, *p)).collect() }
}

fn subscribe(topics: &[&str]) -> Command {
    Command::Subscribe { topics: topics.iter().map(|t| Topic::from(*t)).collect() }
}

const POLL: Command = Command::Poll { max_records: 500 };

/// The values and offsets delivered to one consumer so far, by partition.
fn read(world: &World<Consumer>, consumer: usize) -> BTreeMap<TopicPartition, Vec<(i64, String)>> {
    let mut read: BTreeMap<TopicPartition, Vec<(i64, String)>> = BTreeMap::new();
    for (_, event) in world.events.iter().filter(|(machine, _)| *machine == consumer) {
        let Event::Records { records } = event else { continue };
        for (part, records) in records {
            let value = |record: &Record| {
                String::from_utf8(record.payload.value.clone().unwrap().to_vec()).unwrap()
            };
            read.entry(part.clone())
                .or_default()
                .extend(records.iter().map(|record| (record.offset.0, value(record))));
        }
    }
    read
}

fn values(world: &World<Consumer>, topic: &str, partition: i32) -> Vec<String> {
    read(world, 0)
        .remove(&part(topic, partition))
        .unwrap_or_default()
        .into_iter()
        .map(|(_, value)| value)
        .collect()
}

/// Polls repeatedly until no record arrives for a second.
fn drain(world: &mut World<Consumer>, consumer: usize) {
    loop {
        let before = world.events.len();
        world.app_of(consumer, POLL);
        let records = |w: &World<Consumer>| {
            w.events[before..]
                .iter()
                .any(|(m, e)| *m == consumer && matches!(e, Event::Records { .. }))
        };
        if !world.run_until(1000, records) {
            return;
        }
    }
}

/// The partitions that a consumer owns, according to its events.
fn owned(world: &World<Consumer>, consumer: usize) -> BTreeSet<TopicPartition> {
    let mut owned = BTreeSet::new();
    for (_, event) in world.events.iter().filter(|(machine, _)| *machine == consumer) {
        match event {
            Event::Assigned { parts } => {
                assert!(owned.is_disjoint(parts), "assigned twice");
                owned.extend(parts.iter().cloned());
            }
            Event::Revoked { parts } | Event::Lost { parts } => {
                assert!(parts.is_subset(&owned), "{parts:?} taken from {owned:?}");
                owned.retain(|part| !parts.contains(part));
            }
            Event::Records { .. }
            | Event::Committed { .. }
            | Event::NoPosition { .. }
            | Event::Corrupt { .. }
            | Event::Refused { .. }
            | Event::Closed => {}
        }
    }
    owned
}

/// Polls every consumer every 100 ms for `ms` milliseconds.
fn poll_all_for(world: &mut World<Consumer>, ms: u64) {
    for _ in 0..ms / 100 {
        for consumer in 0..world.machines.len() {
            world.app_of(consumer, POLL);
        }
        world.run(100);
    }
}

#[test]
fn records_are_read_from_every_partition_in_order() {
    let mut cluster = Fake::new(2, &[("t", 2)]);
    cluster.write("t", 0, 1, &["a", "b"]);
    cluster.write("t", 1, 1, &["x"]);
    let mut world = world(vec![config()], cluster);
    world.app(assign(&[("t", 0), ("t", 1)]));
    drain(&mut world, 0);
    assert_eq!(
        (values(&world, "t", 0), values(&world, "t", 1)),
        (vec!["a".into(), "b".into()], vec!["x".to_owned()])
    );
    world.cluster.write("t", 0, 2, &["c"]);
    drain(&mut world, 0);
    assert_eq!(values(&world, "t", 0), ["a", "b", "c"]);
    assert_eq!(world.machines[0].high_watermark(&part("t", 0)), Some(Offset(3)));
}

#[test]
fn records_are_delivered_only_on_poll_and_up_to_the_limit() {
    let mut cluster = Fake::new(1, &[("t", 1)]);
    cluster.write("t", 0, 1, &["a", "b", "c"]);
    let mut world = world(vec![config()], cluster);
    world.app(assign(&[("t", 0)]));
    world.run(2000);
    assert!(read(&world, 0).is_empty());
    for n in 1..=3 {
        world.app(Command::Poll { max_records: 1 });
        world.run(10);
        assert_eq!(values(&world, "t", 0).len(), n);
    }
}

/// One broker. Partition 0 has 20 batches, each of which fills the buffer, and partition 1 is empty.
fn backlog_beside_an_empty_partition() -> World<Consumer> {
    let mut cluster = Fake::new(1, &[("t", 2)]);
    (0..20).for_each(|_| cluster.write("t", 0, 1, &["a", "b"]));
    let mut config = Config { partition_max_bytes: 1, ..config() };
    config.common.bootstrap.truncate(1);
    let mut world = world(vec![config], cluster);
    world.app(assign(&[("t", 0), ("t", 1)]));
    world.run(100);
    world
}

#[test]
fn a_long_poll_of_finished_partitions_does_not_hold_up_a_backlog() {
    let mut world = backlog_beside_an_empty_partition();
    for batches in 1..=20 {
        world.app(POLL);
        world.run(10);
        assert_eq!(values(&world, "t", 0).len(), 2 * batches);
    }
}

#[test]
fn a_full_buffer_neither_starves_other_partitions_nor_causes_busy_polling() {
    let mut world = backlog_beside_an_empty_partition();
    let fetches =
        |world: &World<Consumer>| world.seen.iter().filter(|(api, _)| *api == "Fetch").count();
    // An input that takes no records.
    let command = Command::Resume { parts: BTreeSet::new() };
    for _ in 0..120 {
        world.app(command.clone());
        world.run(10);
    }
    assert_eq!(fetches(&world), 3, "one for each `fetch.max.wait.ms`");
    world.cluster.write("t", 1, 1, &["x"]);
    world.run(500);
    world.app(command);
    world.run(10);
    world.app(POLL);
    assert_eq!(values(&world, "t", 1), ["x"]);
}

#[test]
fn resets_and_seeks_set_the_position() {
    passes!("consumer: no record at or after the target timestamp");
    let mut cluster = Fake::new(1, &[("t", 1)]);
    for (time, value) in [(10, "a"), (20, "b"), (30, "c")] {
        cluster.write("t", 0, time, &[value]);
    }
    let mut world = world(vec![Config { reset: Reset::Latest, ..config() }], cluster);
    world.app(assign(&[("t", 0)]));
    world.run(100);
    world.cluster.write("t", 0, 40, &["d"]);
    drain(&mut world, 0);
    assert_eq!(values(&world, "t", 0), ["d"], "latest");
    let seeks = [
        (Target::Offset(Offset(2)), 2),
        (Target::Earliest, 4),
        (Target::At(Timestamp(20)), 3),
        (Target::At(Timestamp(41)), 0),
        (Target::Latest, 0),
    ];
    for (to, expected) in seeks {
        let before = values(&world, "t", 0).len();
        world.app(Command::Seek { part: part("t", 0), to });
        drain(&mut world, 0);
        assert_eq!(values(&world, "t", 0).len() - before, expected, "{to:?}");
    }
}

#[test]
fn out_of_range_is_reset_or_reported() {
    for (reset, expected) in [(Reset::Earliest, 1), (Reset::None, 0)] {
        let mut cluster = Fake::new(1, &[("t", 1)]);
        cluster.write("t", 0, 1, &["a"]);
        let mut world = world(vec![Config { reset, ..config() }], cluster);
        world.app(assign(&[("t", 0)]));
        world.app(Command::Seek { part: part("t", 0), to: Target::Offset(Offset(9)) });
        drain(&mut world, 0);
        assert_eq!(values(&world, "t", 0).len(), expected);
        let reported = world.events.contains(&(0, Event::NoPosition { part: part("t", 0) }));
        assert_eq!(reported, reset == Reset::None);
    }
}

#[test]
fn paused_partitions_are_not_read() {
    let mut cluster = Fake::new(1, &[("t", 2)]);
    cluster.write("t", 0, 1, &["a"]);
    cluster.write("t", 1, 1, &["b"]);
    let mut world = world(vec![config()], cluster);
    world.app(assign(&[("t", 0), ("t", 1)]));
    world.app(Command::Pause { parts: [part("t", 0)].into() });
    drain(&mut world, 0);
    assert_eq!((values(&world, "t", 0).len(), values(&world, "t", 1).len()), (0, 1));
    world.app(Command::Resume { parts: [part("t", 0)].into() });
    drain(&mut world, 0);
    assert_eq!(values(&world, "t", 0), ["a"]);
}

#[test]
fn a_new_leader_is_found() {
    let mut cluster = Fake::new(2, &[("t", 1)]);
    cluster.write("t", 0, 1, &["a"]);
    let mut world = world(vec![config()], cluster);
    world.app(assign(&[("t", 0)]));
    drain(&mut world, 0);
    world.cluster.elect("t", 0, 2);
    world.cluster.write("t", 0, 1, &["b"]);
    drain(&mut world, 0);
    world.cluster.elect("t", 0, 1);
    world.cluster.down(2);
    world.cut(2);
    world.cluster.write("t", 0, 1, &["c"]);
    drain(&mut world, 0);
    assert_eq!(values(&world, "t", 0), ["a", "b", "c"]);
}

#[test]
fn corrupt_records_are_reported() {
    passes!("consumer: corrupt records");
    let mut cluster = Fake::new(1, &[("t", 1)]);
    cluster.write("t", 0, 1, &["a"]);
    let batch = cluster.log("t", 0).batches[0].clone();
    let bad = klamm_protocol::wire::batch::build(
        *batch.header(),
        b"invalid records with a valid checksum",
    );
    cluster.log("t", 0).batches.push(bad.stamp(Offset(1), klamm_protocol::id::LeaderEpoch(0)));
    let mut world = world(vec![config()], cluster);
    world.app(assign(&[("t", 0)]));
    drain(&mut world, 0);
    assert!(
        world.events.contains(&(0, Event::Corrupt { part: part("t", 0), at: Offset(1) })),
        "{:?}",
        world.events
    );
    assert_eq!(values(&world, "t", 0), ["a"], "the preceding records are valid");
    world.cluster.write("t", 0, 1, &["b"]);
    world.app(Command::Seek { part: part("t", 0), to: Target::Offset(Offset(2)) });
    drain(&mut world, 0);
    assert_eq!(values(&world, "t", 0).last().unwrap(), "b");
}

#[test]
fn batches_before_a_corrupt_one_in_the_same_fetch_are_delivered() {
    let mut cluster = Fake::new(1, &[("t", 1)]);
    ["a", "b"].iter().for_each(|value| cluster.write("t", 0, 1, &[*value]));
    let mut bytes = cluster.log("t", 0).batches[1]
        .pieces()
        .fold(Vec::new(), |all, piece| [all, piece.to_vec()].concat());
    let first: Vec<u8> =
        cluster.log("t", 0).batches[0].pieces().flat_map(|piece| piece.to_vec()).collect();
    *bytes.last_mut().unwrap() ^= 1;
    let (good, bad) = Batch::readable(&[first, bytes].concat().into());
    assert_eq!((good.len(), good[0].header().base_offset), (1, Offset(0)));
    assert!(matches!(bad, klamm_protocol::wire::batch::BadBatch::Crc { .. }));
}

#[test]
fn a_batch_with_an_impossible_base_offset_is_reported() {
    for wrong in [Offset(1 << 40), Offset(0)] {
        let mut cluster = Fake::new(1, &[("t", 1)]);
        ["a", "b", "c"].iter().for_each(|value| cluster.write("t", 0, 1, &[*value]));
        let batches = &mut cluster.log("t", 0).batches;
        batches[1] = batches[1].stamp(wrong, klamm_protocol::id::LeaderEpoch(0));
        let mut world = world(vec![config()], cluster);
        world.app(assign(&[("t", 0)]));
        drain(&mut world, 0);
        assert!(
            world.events.iter().any(|(_, event)| matches!(event, Event::Corrupt { .. })),
            "{wrong}: {:?}",
            world.events
        );
    }
}

#[test]
fn a_single_member_gets_all_partitions_and_resumes_at_its_commits() {
    let mut cluster = Fake::new(2, &[("t", 3)]);
    cluster.group.coordinator = 2;
    cluster.write("t", 0, 1, &["a", "b"]);
    let mut one = world(vec![in_group(&[Assignor::Range]), in_group(&[Assignor::Range])], cluster);
    one.app(subscribe(&["t"]));
    drain(&mut one, 0);
    assert_eq!(owned(&one, 0).len(), 3);
    assert_eq!(values(&one, "t", 0), ["a", "b"]);
    one.app(Command::Close);
    assert!(one.run_until(5000, |w| w.events.contains(&(0, Event::Closed))));
    assert_eq!(one.cluster.group.offsets[&part("t", 0)], Offset(2), "committed on close");
    assert_eq!(one.cluster.group.size(), 0, "it has left");
    one.cluster.write("t", 0, 1, &["c"]);
    one.app_of(1, subscribe(&["t"]));
    drain(&mut one, 1);
    assert_eq!(read(&one, 1)[&part("t", 0)], [(2, "c".to_owned())]);
}

/// Metadata may still name a stale leader whose log ends before the committed offset (KIP-320).
#[test]
fn a_stale_leader_does_not_cause_an_offset_reset() {
    let mut cluster = Fake::new(1, &[("t", 1)]);
    cluster.log("t", 0).epoch = 5;
    cluster.write("t", 0, 1, &["a", "b"]);
    let mut world =
        world(vec![in_group(&[Assignor::Range]), in_group(&[Assignor::Range])], cluster);
    world.app(subscribe(&["t"]));
    drain(&mut world, 0);
    world.app(Command::Close);
    assert!(world.run_until(5000, |w| w.events.contains(&(0, Event::Closed))));
    let log = world.cluster.log("t", 0);
    let (newest, _) = (std::mem::take(&mut log.batches), log.epoch = 4);
    world.app_of(1, subscribe(&["t"]));
    drain(&mut world, 1);
    assert!(read(&world, 1).is_empty());
    let log = world.cluster.log("t", 0);
    (log.batches, log.epoch) = (newest, 5);
    world.cluster.write("t", 0, 1, &["c"]);
    drain(&mut world, 1);
    assert_eq!(read(&world, 1)[&part("t", 0)], [(2, "c".to_owned())]);
}

#[test]
fn manual_commits_report_their_outcome() {
    let mut config = in_group(&[Assignor::Range]);
    config.group.as_mut().unwrap().auto_commit = None;
    let mut cluster = Fake::new(1, &[("t", 1)]);
    cluster.write("t", 0, 1, &["a", "b"]);
    let mut world = world(vec![config], cluster);
    world.app(subscribe(&["t"]));
    drain(&mut world, 0);
    world.app(Command::Commit { token: Token(1), offsets: None });
    world.app(Command::Commit {
        token: Token(2),
        offsets: Some([(part("t", 0), Offset(1))].into()),
    });
    world.run(100);
    assert!(world.events.contains(&(0, Event::Committed { token: Token(1), outcome: Ok(()) })));
    assert!(world.events.contains(&(0, Event::Committed { token: Token(2), outcome: Ok(()) })));
    assert_eq!(world.cluster.group.offsets[&part("t", 0)], Offset(1), "in request order");
    world.cluster.group.forget();
    world.app(Command::Commit { token: Token(3), offsets: None });
    world.run(100);
    let refused = Event::Committed { token: Token(3), outcome: Err(ErrorCode::UNKNOWN_MEMBER_ID) };
    assert!(world.events.contains(&(0, refused)));
    poll_all_for(&mut world, 2000);
    assert_eq!(owned(&world, 0).len(), 1, "it detected its removal at once and rejoined");
}

#[test]
fn offsets_of_a_deleted_topic_do_not_block_later_commits() {
    passes!("consumer: a commit for a deleted topic fails");
    let mut config = in_group(&[Assignor::Range]);
    config.group.as_mut().unwrap().auto_commit = None;
    let mut world = world(vec![config], Fake::new(1, &[("t", 1)]));
    world.app(subscribe(&["t"]));
    drain(&mut world, 0);
    world.cluster.group.gone = Some("u");
    world.app(Command::Commit {
        token: Token(1),
        offsets: Some([(part("t", 0), Offset(1)), (part("u", 0), Offset(1))].into()),
    });
    world.app(Command::Commit {
        token: Token(2),
        offsets: Some([(part("t", 0), Offset(2))].into()),
    });
    let reported = |world: &World<Consumer>| -> Vec<Event> {
        world
            .events
            .iter()
            .map(|(_, event)| event)
            .filter(|event| matches!(event, Event::Committed { .. }))
            .cloned()
            .collect()
    };
    poll_all_for(&mut world, 500);
    assert_eq!(reported(&world), [], "the coordinator may not know the topic yet");
    assert_eq!(world.cluster.group.offsets[&part("t", 0)], Offset(1), "the other one is taken");
    poll_all_for(&mut world, 10_000);
    let given_up =
        Event::Committed { token: Token(1), outcome: Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) };
    assert_eq!(reported(&world), [given_up, Event::Committed { token: Token(2), outcome: Ok(()) }]);
    assert_eq!(world.cluster.group.offsets, [(part("t", 0), Offset(2))].into());
}

#[test]
fn members_share_and_rebalance_with_every_assignor() {
    for assignor in Assignor::ALL {
        let mut configs = vec![in_group(&[assignor]); 3];
        configs[2].group.as_mut().unwrap().instance = Some("static".into());
        let mut world = world(configs, Fake::new(2, &[("t", 6)]));
        for consumer in 0..3 {
            world.app_of(consumer, subscribe(&["t"]));
            poll_all_for(&mut world, 8000);
        }
        let sizes: Vec<usize> = (0..3).map(|consumer| owned(&world, consumer).len()).collect();
        assert_eq!(sizes, [2, 2, 2], "{assignor:?}");
        world.app_of(0, Command::Close);
        poll_all_for(&mut world, 8000);
        let mut all = owned(&world, 1);
        all.extend(owned(&world, 2));
        assert_eq!(
            (owned(&world, 1).len(), owned(&world, 2).len(), all.len()),
            (3, 3, 6),
            "{assignor:?}"
        );
        assert!(owned(&world, 0).is_empty());
    }
}

#[test]
fn cooperative_members_keep_partitions_that_do_not_move() {
    let mut world =
        world(vec![in_group(&[Assignor::CooperativeSticky]); 2], Fake::new(1, &[("t", 4)]));
    world.app_of(0, subscribe(&["t"]));
    poll_all_for(&mut world, 3000);
    assert_eq!(owned(&world, 0).len(), 4);
    world.app_of(1, subscribe(&["t"]));
    poll_all_for(&mut world, 10_000);
    assert_eq!((owned(&world, 0).len(), owned(&world, 1).len()), (2, 2));
    let lost: usize = world
        .events
        .iter()
        .filter_map(|(consumer, event)| {
            if let (0, Event::Revoked { parts }) = (consumer, event) {
                Some(parts.len())
            } else {
                None
            }
        })
        .sum();
    assert_eq!(lost, 2, "only the moved partitions were revoked");
}

#[test]
fn more_partitions_are_noticed_by_the_leader() {
    let mut config = in_group(&[Assignor::RoundRobin]);
    config.common.metadata_max_age = Duration::from_secs(10);
    let mut world = world(vec![config], Fake::new(1, &[("t", 1)]));
    world.app(subscribe(&["t"]));
    poll_all_for(&mut world, 2000);
    world.cluster.grow("t");
    poll_all_for(&mut world, 15_000);
    assert_eq!(owned(&world, 0).len(), 2);
}

#[test]
fn a_moved_coordinator_is_found_again() {
    let mut world = world(vec![in_group(&[Assignor::Range])], Fake::new(2, &[("t", 1)]));
    world.app(subscribe(&["t"]));
    poll_all_for(&mut world, 2000);
    world.cluster.group.coordinator = 2;
    poll_all_for(&mut world, 6000);
    assert_eq!(owned(&world, 0).len(), 1, "membership survives the move");
    let lost = world.events.iter().any(|(_, event)| matches!(event, Event::Lost { .. }));
    assert!(!lost);
    assert_eq!(world.cluster.group.generation, 1);
}

/// The coordinator is idle most of the time, so its failure fails no request.
#[test]
fn a_coordinator_failure_between_heartbeats_triggers_rediscovery() {
    let mut world = world(vec![in_group(&[Assignor::Range])], Fake::new(2, &[("t", 1)]));
    world.cluster.elect("t", 0, 2);
    world.app(subscribe(&["t"]));
    poll_all_for(&mut world, 2000);
    world.cluster.down(1);
    world.cut(1);
    world.cluster.group.coordinator = 2;
    poll_all_for(&mut world, 6000);
    assert_eq!(owned(&world, 0).len(), 1);
    assert!(
        !world.events.iter().any(|(_, event)| matches!(event, Event::Lost { .. })),
        "its heartbeats went to the new one in time"
    );
    world.app(Command::Commit {
        token: Token(1),
        offsets: Some([(part("t", 0), Offset(0))].into()),
    });
    poll_all_for(&mut world, 1000);
    assert!(world.events.contains(&(0, Event::Committed { token: Token(1), outcome: Ok(()) })));
}

#[test]
fn a_topic_subscribed_only_by_another_member_is_assigned_once_created() {
    let mut config = in_group(&[Assignor::Range]);
    config.common.metadata_max_age = Duration::from_secs(1);
    let mut world = world(vec![config.clone(), config], Fake::new(1, &[("t", 1)]));
    world.app_of(0, subscribe(&["t"]));
    poll_all_for(&mut world, 1000);
    world.app_of(1, subscribe(&["u"]));
    poll_all_for(&mut world, 6000);
    assert_eq!((owned(&world, 0).len(), owned(&world, 1).len()), (1, 0));
    world.cluster.logs.extend(Fake::new(1, &[("u", 2)]).logs);
    poll_all_for(&mut world, 8000);
    assert_eq!((owned(&world, 0).len(), owned(&world, 1).len()), (1, 2));
}

#[test]
fn a_member_that_exceeds_the_poll_interval_leaves() {
    let mut config = in_group(&[Assignor::Range]);
    config.group.as_mut().unwrap().max_poll_interval = Duration::from_secs(10);
    let mut cluster = Fake::new(1, &[("t", 1)]);
    cluster.write("t", 0, 1, &["a"]);
    let mut world = world(vec![config], cluster);
    world.app(subscribe(&["t"]));
    world.app(POLL);
    world.run(9000);
    assert_eq!(owned(&world, 0).len(), 1);
    world.run(2000);
    assert!(owned(&world, 0).is_empty());
    assert_eq!(world.cluster.group.size(), 0);
    poll_all_for(&mut world, 5000);
    assert_eq!(owned(&world, 0).len(), 1, "the next poll brings it back");
    assert_eq!(values(&world, "t", 0), ["a", "a"], "unprocessed records were not committed");
}

#[test]
fn partitions_stay_while_the_application_is_busy_with_their_records() {
    let mut cluster = Fake::new(1, &[("t", 2)]);
    cluster.write("t", 0, 1, &["a"]);
    cluster.write("t", 1, 1, &["b"]);
    let mut world = world(vec![in_group(&[Assignor::Range]); 2], cluster);
    world.app_of(0, subscribe(&["t"]));
    world.app_of(0, POLL);
    world.run(3000);
    assert_eq!(read(&world, 0).len(), 2);
    world.app_of(1, subscribe(&["t"]));
    world.app_of(1, POLL);
    world.run(5000);
    assert_eq!(
        (owned(&world, 0).len(), owned(&world, 1).len()),
        (2, 0),
        "the first one works on its records"
    );
    world.app_of(0, POLL);
    world.run(5000);
    assert_eq!((owned(&world, 0).len(), owned(&world, 1).len()), (1, 1));
    assert!(read(&world, 1).is_empty(), "processed records were committed before revocation");
}

/// Returns a member that has read a record and gets no more responses, and its timeout in
/// milliseconds.
fn member_without_responses(config: Config) -> (World<Consumer>, u64) {
    let patience = u64::try_from(config.common.request_timeout.as_millis()).unwrap();
    let mut cluster = Fake::new(1, &[("t", 1)]);
    cluster.write("t", 0, 1, &["a"]);
    let mut world = world(vec![config], cluster);
    world.app(subscribe(&["t"]));
    drain(&mut world, 0);
    world.faults = Faults { lost_request: 1000, ..Faults::default() };
    (world, patience)
}

#[test]
fn pending_commits_end_with_the_membership() {
    let mut config = in_group(&[Assignor::Range]);
    config.group.as_mut().unwrap().auto_commit = None;
    let (mut world, patience) = member_without_responses(config);
    world.app(Command::Commit { token: Token(1), offsets: None });
    world.app(subscribe(&[]));
    world.run(patience + 1);
    world.faults = Faults::default();
    world.cluster.group.forget();
    world.run(2 * patience);
    assert!(world.events.contains(&(
        0,
        Event::Committed { token: Token(1), outcome: Err(ErrorCode::UNKNOWN_MEMBER_ID) }
    )));
    assert!(
        world.cluster.group.offsets.is_empty(),
        "an empty group accepts commits without a member id"
    );
}

/// Seed 2349: each step failed only one commit, and no deadline was left to trigger a step for the
/// last one.
#[test]
fn closing_ends_all_pending_commits() {
    let (mut world, patience) = member_without_responses(in_group(&[Assignor::Range]));
    for token in 1..=3 {
        world.app(Command::Commit { token: Token(token), offsets: None });
        world.run(10);
    }
    world.app(Command::Close);
    world.run(patience + 1);
    world.faults = Faults::default();
    world.run(3 * patience);
    let reported = |event: &Event| world.events.contains(&(0, event.clone()));
    for token in 1..=3 {
        assert!(
            reported(&Event::Committed {
                token: Token(token),
                outcome: Err(ErrorCode::UNKNOWN_MEMBER_ID)
            }),
            "{token}"
        );
    }
    assert!(reported(&Event::Closed));
}

#[test]
fn leaving_and_manual_assignment() {
    let mut cluster = Fake::new(1, &[("t", 2)]);
    cluster.write("t", 0, 1, &["a"]);
    let mut world = world(vec![in_group(&[Assignor::Range])], cluster);
    world.app(subscribe(&["t"]));
    poll_all_for(&mut world, 2000);
    world.app(subscribe(&[]));
    poll_all_for(&mut world, 1000);
    assert!(owned(&world, 0).is_empty());
    assert_eq!(world.cluster.group.size(), 0);
    world.app(assign(&[("t", 0)]));
    world.cluster.write("t", 0, 1, &["b"]);
    poll_all_for(&mut world, 1000);
    assert_eq!(
        values(&world, "t", 0),
        ["a", "b"],
        "manual assignment resumes at the committed offsets"
    );
    poll_all_for(&mut world, 6000);
    assert_eq!(world.cluster.group.offsets[&part("t", 0)], Offset(2), "and commits for it");
}

#[test]
fn subscribing_drops_manual_partitions_even_while_leaving() {
    let mut world = world(vec![in_group(&[Assignor::Range])], Fake::new(1, &[("t", 2), ("u", 1)]));
    world.app(subscribe(&["t"]));
    poll_all_for(&mut world, 2000);
    world.app(assign(&[("u", 0)]));
    world.app(subscribe(&["t"]));
    poll_all_for(&mut world, 3000);
    let read: Vec<_> = world.machines[0].positions().map(|(part, _)| part.clone()).collect();
    assert_eq!(read, [part("t", 0), part("t", 1)]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    /// Despite lost messages, each partition's records arrive in order and without gaps.
    #[test]
    fn reading_skips_nothing(seed in any::<u64>(), lost_request in 0..150u32, lost_response in 0..150u32, slow in 0..200u32, size in 1..40usize) {
        let mut config = config();
        config.partition_max_bytes = 150;
        let mut world = World::new(vec![Consumer::new(config, seed)], Fake::new(2, &[("t", 3)]), seed);
        world.cluster.names_leaders = seed % 2 == 0;
        world.faults = Faults { lost_request, lost_response, slow };
        world.app(assign(&[("t", 0), ("t", 1), ("t", 2)]));
        for i in 0..60_i32 {
            world.cluster.write("t", i % 3, 1, &[&i.to_string(), "more"]);
            world.app(Command::Poll { max_records: size });
            world.run(20);
            if i % 20 == 10 {
                world.cluster.elect("t", 0, i / 20 % 2 + 1);
            }
        }
        world.faults = Faults::default();
        for _ in 0..4 {
            drain(&mut world, 0);
        }
        for p in 0..3 {
            let offsets: Vec<i64> = read(&world, 0)[&part("t", p)].iter().map(|(offset, _)| *offset).collect();
            prop_assert_eq!(offsets, (0..40).collect::<Vec<i64>>());
        }
    }

    /// Despite lost messages and a leaving member, each partition ends with one owner and every
    /// record is read.
    #[test]
    fn groups_converge(seed in any::<u64>(), lost_request in 0..100u32, lost_response in 0..100u32, cooperative in any::<bool>(), leaver in 0..3usize) {
        let assignor = if cooperative { Assignor::CooperativeSticky } else { Assignor::Sticky };
        let machines = (0..3).map(|i| Consumer::new(in_group(&[assignor]), seed ^ i)).collect();
        let mut world = World::new(machines, Fake::new(2, &[("t", 5)]), seed);
        world.faults = Faults { lost_request, lost_response, slow: 50 };
        for consumer in 0..3 {
            world.app_of(consumer, subscribe(&["t"]));
            world.cluster.write("t", consumer as i32, 1, &["a", "b"]);
            poll_all_for(&mut world, 3000);
        }
        world.app_of(leaver, Command::Close);
        world.cluster.write("t", 4, 1, &["c"]);
        poll_all_for(&mut world, 5000);
        world.faults = Faults::default();
        poll_all_for(&mut world, 70_000);
        let stay: Vec<usize> = (0..3).filter(|consumer| *consumer != leaver).collect();
        let sizes: Vec<usize> = stay.iter().map(|consumer| owned(&world, *consumer).len()).collect();
        prop_assert!(sizes == [2, 3] || sizes == [3, 2], "{:?}", sizes);
        let mut all = owned(&world, stay[0]);
        all.extend(owned(&world, stay[1]));
        prop_assert_eq!(all.len(), 5);
        let mut seen: BTreeSet<(TopicPartition, i64)> = BTreeSet::new();
        for consumer in 0..3 {
            seen.extend(read(&world, consumer).into_iter().flat_map(|(part, list)| list.into_iter().map(move |(offset, _)| (part.clone(), offset))));
        }
        prop_assert_eq!(seen.len(), 7);
        for consumer in stay {
            prop_assert!(world.machines[consumer].deadline().is_some_and(|(at, _)| at.0 > world.at - 1000 * MS));
        }
    }
}

fn in_rack() -> Config {
    Config { rack: "r2".to_owned(), ..config() }
}

#[test]
fn a_consumer_reads_from_the_replica_that_its_leader_names() {
    let mut cluster = Fake::new(2, &[("t", 1)]);
    cluster.write("t", 0, 1, &["a", "b"]);
    cluster.logs.get_mut(&part("t", 0)).unwrap().near = Some((2, 1));
    let leader = cluster.logs[&part("t", 0)].leader;
    assert_ne!(leader, 2);
    let mut world = world(vec![in_rack()], cluster);
    world.app(assign(&[("t", 0)]));
    drain(&mut world, 0);
    assert_eq!(values(&world, "t", 0), ["a", "b"]);
    let read_from = &world.cluster.logs[&part("t", 0)].read_from;
    assert_eq!(read_from.keys().copied().collect::<Vec<_>>(), [2]);
}

#[test]
fn without_a_rack_it_reads_from_the_leader() {
    let mut cluster = Fake::new(2, &[("t", 1)]);
    cluster.write("t", 0, 1, &["a"]);
    cluster.logs.get_mut(&part("t", 0)).unwrap().near = Some((2, 1));
    let mut world = world(vec![config()], cluster);
    world.app(assign(&[("t", 0)]));
    drain(&mut world, 0);
    assert_eq!(
        world.cluster.logs[&part("t", 0)].read_from.keys().copied().collect::<Vec<_>>(),
        [1]
    );
}

#[test]
fn out_of_range_on_a_follower_falls_back_to_the_leader() {
    passes!("consumer: out of range on a follower, retries on the leader");
    let mut cluster = Fake::new(2, &[("t", 1)]);
    cluster.write("t", 0, 1, &["a"]);
    cluster.write("t", 0, 1, &["b"]);
    cluster.logs.get_mut(&part("t", 0)).unwrap().near = Some((2, 2));
    let mut world = world(vec![in_rack()], cluster);
    world.app(assign(&[("t", 0)]));
    drain(&mut world, 0);
    // The follower re-replicates and lacks the position. The leader then stops redirecting
    // consumers to it.
    world.cluster.logs.get_mut(&part("t", 0)).unwrap().near = Some((2, 0));
    world.run(2_000);
    world.cluster.logs.get_mut(&part("t", 0)).unwrap().near = None;
    world.cluster.write("t", 0, 1, &["c"]);
    drain(&mut world, 0);
    assert_eq!(values(&world, "t", 0), ["a", "b", "c"], "no record is duplicated or skipped");
}

#[test]
fn an_unresponsive_replica_falls_back_to_the_leader() {
    let mut cluster = Fake::new(2, &[("t", 1)]);
    cluster.write("t", 0, 1, &["a"]);
    cluster.logs.get_mut(&part("t", 0)).unwrap().near = Some((2, 1));
    let mut world = world(vec![in_rack()], cluster);
    world.app(assign(&[("t", 0)]));
    drain(&mut world, 0);
    world.cluster.logs.get_mut(&part("t", 0)).unwrap().near = None;
    world.cluster.write("t", 0, 1, &["b"]);
    drain(&mut world, 0);
    assert_eq!(values(&world, "t", 0), ["a", "b"]);
    assert!(world.cluster.logs[&part("t", 0)].read_from.contains_key(&1));
}

mod leader {
    //! Tests of the group leader, without a network.

    use bytes::Bytes;

    use super::*;
    use crate::consumer::member::{Member, Phase, Verdict};
    use crate::consumer::subscription;
    use klamm_protocol::wire::api::join_group::{JoinGroupResponse, JoinGroupResponseMember};
    use klamm_protocol::wire::api::sync_group::SyncGroupResponse;

    fn at(seconds: u64) -> Instant {
        Instant::default().after(Duration::from_secs(seconds))
    }

    fn topics() -> BTreeSet<Topic> {
        [Topic::from("t")].into()
    }

    /// Runs a rebalance as the leader `a` of a group with `b`, each with its claimed partitions.
    /// `a` is assigned the partitions that it had.
    fn lead(
        member: &mut Member,
        a: &[i32],
        b: &[i32],
        skip_assignment: bool,
    ) -> BTreeMap<String, usize> {
        let assignor = member.config.assignors[0];
        let described = |id: &str, owned: &[i32]| JoinGroupResponseMember {
            member_id: id.to_owned(),
            metadata: subscription::encode(
                assignor,
                &topics(),
                &owned.iter().map(|number| part("t", *number)).collect(),
                1,
                None,
            ),
            ..Default::default()
        };
        member.topics = topics();
        member.subscribed(at(0));
        member.join();
        let joined = JoinGroupResponse {
            generation_id: 2,
            protocol_name: Some(assignor.name().into()),
            member_id: "a".into(),
            leader: "a".into(),
            members: vec![described("a", a), described("b", b)],
            skip_assignment,
            ..Default::default()
        };
        assert_eq!(member.on_join_response(at(0), at(0), &joined), Verdict::Continue);
        assert_eq!(member.topics_to_assign(), topics());
        let sync = member.sync([(Topic::from("t"), 4)].into());
        let parts: Vec<TopicPartition> = a.iter().map(|number| part("t", *number)).collect();
        let synced = SyncGroupResponse {
            assignment: subscription::encode_assignment(&parts),
            ..Default::default()
        };
        assert_eq!(member.on_sync_response(at(0), 2, &synced), Verdict::Continue);
        member.owned = parts.into_iter().collect();
        member.apply(at(0));
        assert!(matches!(member.phase, Phase::Stable));
        let count = |given: &Bytes| subscription::decode_assignment(given.clone()).unwrap().len();
        sync.assignments
            .iter()
            .map(|given| (given.member_id.clone(), count(&given.assignment)))
            .collect()
    }

    fn cooperative() -> Member {
        Member::new(
            GroupConfig { assignors: vec![Assignor::CooperativeSticky], ..GroupConfig::new("g") },
            None,
        )
    }

    #[test]
    fn rejoins_for_withheld_partitions_if_no_other_member_does() {
        let mut member = cooperative();
        let given = lead(&mut member, &[], &[0, 1, 2, 3], false);
        assert_eq!(
            given,
            [("a".to_owned(), 0), ("b".to_owned(), 2)].into(),
            "two are withheld until b has revoked them"
        );
        assert!(!member.is_rejoin_due(at(44)), "b may still be there, busy with their records");
        assert!(member.is_rejoin_due(at(45)));
        member.rejoin(at(45));
        member.join();
        assert!(!member.is_rejoin_due(at(100)), "it has asked");
    }

    #[test]
    fn does_not_rejoin_if_nothing_was_withheld() {
        let mut member = cooperative();
        let given = lead(&mut member, &[0, 1], &[2, 3], false);
        assert_eq!(given, [("a".to_owned(), 2), ("b".to_owned(), 2)].into());
        assert!(!member.is_rejoin_due(at(1000)));
    }

    #[test]
    fn static_replacement_skips_assignment_watches_topics_and_rejoins_once() {
        let mut member = cooperative();
        let given = lead(&mut member, &[0, 1], &[2, 3], true);
        assert_eq!(given, BTreeMap::new(), "the group has its assignment (KIP-814)");
        assert!(!member.is_outdated(|_| Some(4)));
        assert!(member.is_outdated(|_| Some(5)), "the topic has grown");
        assert!(member.is_rejoin_due(at(45)), "it cannot know what its predecessor withheld");
    }

    /// Seed 37962: the previous leader assigned a topic that did not exist yet, and failed before
    /// it was created.
    #[test]
    fn static_replacement_rejoins_if_it_has_less_than_its_share() {
        for (given, asks) in [(&[][..], true), (&[0], true), (&[0, 1], false)] {
            let mut member = Member::new(
                GroupConfig { assignors: vec![Assignor::Sticky], ..GroupConfig::new("g") },
                None,
            );
            lead(&mut member, given, &[], true);
            assert_eq!(member.is_rejoin_due(at(45)), asks, "{given:?}");
        }
    }
}

mod consumer_protocol {
    //! The consumer protocol (KIP-848), against the real coordinator.

    use super::*;
    use crate::consumer::Protocol;
    use crate::consumer::consumer_protocol::ConsumerProtocol;
    use crate::consumer::member::Member;
    use crate::fake::Consumers;

    fn consumer_protocol() -> Config {
        let group = GroupConfig {
            protocol: Protocol::Consumer { assignor: None },
            ..GroupConfig::new("g")
        };
        Config { group: Some(group), ..config() }
    }

    fn cluster(topics: &[(&str, i32)]) -> Fake {
        let mut cluster = Fake::new(2, topics);
        cluster.consumers = Some(Consumers::new(Duration::from_secs(10)));
        cluster
    }

    /// Seed 676 with three nodes: the coordinator rejects a join without an empty list of owned
    /// partitions.
    #[test]
    fn a_join_reports_no_partitions_despite_a_pending_commit() {
        let consumer_protocol = ConsumerProtocol::of(&Protocol::Consumer { assignor: None }, "", 1);
        let mut member = Member::new(GroupConfig::new("g"), consumer_protocol);
        assert_eq!(member.consumer_heartbeat(false).topic_partitions, Some(Vec::new()));
    }

    #[test]
    fn new_partitions_are_assigned_automatically() {
        let mut world = world(vec![consumer_protocol()], cluster(&[("t", 1)]));
        world.app(subscribe(&["t"]));
        poll_all_for(&mut world, 1000);
        world.cluster.grow("t");
        world.cluster.consumers.as_mut().unwrap().look();
        poll_all_for(&mut world, 3000);
        assert_eq!(owned(&world, 0).len(), 2);
    }

    #[test]
    fn members_share_partitions_and_revoke_only_those_that_move() {
        let mut world = world(vec![consumer_protocol(); 3], cluster(&[("t", 6)]));
        for consumer in 0..3 {
            world.app_of(consumer, subscribe(&["t"]));
            poll_all_for(&mut world, 5000);
        }
        let sizes: Vec<usize> = (0..3).map(|consumer| owned(&world, consumer).len()).collect();
        assert_eq!(sizes, [2, 2, 2]);
        let revoked = |parts: &BTreeSet<TopicPartition>| parts.len();
        let moved: usize = world
            .events
            .iter()
            .map(|(_, event)| if let Event::Revoked { parts } = event { revoked(parts) } else { 0 })
            .sum();
        assert_eq!(moved, 5, "three for the second, two for the third");
        world.app_of(0, Command::Close);
        poll_all_for(&mut world, 5000);
        assert_eq!(
            (owned(&world, 0).len(), owned(&world, 1).len(), owned(&world, 2).len()),
            (0, 3, 3)
        );
    }

    #[test]
    fn a_new_owner_resumes_at_the_previous_owners_position() {
        let mut cluster = cluster(&[("t", 1)]);
        cluster.write("t", 0, 1, &["a", "b"]);
        let mut world = world(vec![consumer_protocol(); 2], cluster);
        world.app_of(0, subscribe(&["t"]));
        poll_all_for(&mut world, 1000);
        world.app_of(0, Command::Close);
        world.run(500);
        world.cluster.write("t", 0, 1, &["c"]);
        world.app_of(1, subscribe(&["t"]));
        poll_all_for(&mut world, 1000);
        let of_second: Vec<i64> =
            read(&world, 1)[&part("t", 0)].iter().map(|(offset, _)| *offset).collect();
        assert_eq!(of_second, [2]);
    }

    #[test]
    fn a_member_that_exceeds_the_poll_interval_leaves_until_it_polls() {
        let mut config = consumer_protocol();
        config.group.as_mut().unwrap().max_poll_interval = Duration::from_secs(3);
        let mut cluster = cluster(&[("t", 1)]);
        cluster.write("t", 0, 1, &["a"]);
        let mut world = world(vec![config], cluster);
        world.app(subscribe(&["t"]));
        world.app(POLL);
        world.run(2900);
        assert_eq!(owned(&world, 0).len(), 1);
        world.run(10_000);
        assert!(owned(&world, 0).is_empty());
        poll_all_for(&mut world, 1000);
        assert_eq!(values(&world, "t", 0), ["a", "a"], "unprocessed records were not committed");
    }

    #[test]
    fn a_new_subscription_is_sent_immediately() {
        let mut world = world(vec![consumer_protocol()], cluster(&[("t", 1), ("uu", 1)]));
        world.app(subscribe(&["t"]));
        poll_all_for(&mut world, 1000);
        world.app(subscribe(&["uu"]));
        poll_all_for(&mut world, 500);
        assert_eq!(owned(&world, 0), [part("uu", 0)].into());
    }

    #[test]
    fn a_broker_without_the_protocol_is_reported() {
        let mut cluster = cluster(&[("t", 1)]);
        cluster.highest.insert(ApiKey::ConsumerGroupHeartbeat, -1);
        let mut world = world(vec![consumer_protocol()], cluster);
        world.app(subscribe(&["t"]));
        world.run(1000);
        assert!(
            world.events.contains(&(0, Event::Refused { error: ErrorCode::UNSUPPORTED_VERSION }))
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..ProptestConfig::default() })]

        /// Despite lost messages and a leaving member, each partition ends with one owner and every
        /// record is read.
        #[test]
        fn groups_converge(seed in any::<u64>(), lost_request in 0..100u32, lost_response in 0..100u32, leaver in 0..3usize) {
            let machines = (0..3).map(|i| Consumer::new(consumer_protocol(), seed ^ i)).collect();
            let mut world = World::new(machines, cluster(&[("t", 5)]), seed);
            world.faults = Faults { lost_request, lost_response, slow: 50 };
            for consumer in 0..3 {
                world.app_of(consumer, subscribe(&["t"]));
                world.cluster.write("t", consumer as i32, 1, &["a", "b"]);
                poll_all_for(&mut world, 3000);
            }
            world.app_of(leaver, Command::Close);
            world.cluster.write("t", 4, 1, &["c"]);
            poll_all_for(&mut world, 5000);
            world.faults = Faults::default();
            poll_all_for(&mut world, 30_000);
            let stay: Vec<usize> = (0..3).filter(|consumer| *consumer != leaver).collect();
            let mut sizes: Vec<usize> = stay.iter().map(|consumer| owned(&world, *consumer).len()).collect();
            sizes.sort_unstable();
            prop_assert_eq!(sizes, [2, 3]);
            let all: BTreeSet<TopicPartition> = stay.iter().flat_map(|consumer| owned(&world, *consumer)).collect();
            prop_assert_eq!(all.len(), 5);
            let of_one = |consumer| read(&world, consumer).into_iter().flat_map(|(part, list)| list.into_iter().map(move |(offset, _)| (part.clone(), offset)));
            let seen: BTreeSet<(TopicPartition, i64)> = (0..3).flat_map(of_one).collect();
            prop_assert_eq!(seen.len(), 7);
        }
    }
}
