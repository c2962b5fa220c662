//! Random members, topic changes, lost responses and restarts. No partition ever has two consumers,
//! the log rebuilds the state, and all partitions are eventually consumed.

use super::records::{compacted, without_timers};
use super::*;
use proptest::prelude::*;
use std::collections::BTreeSet;

#[derive(Clone, Debug)]
enum Step {
    /// A heartbeat that reports the owned partitions. Its response may be lost.
    Tell {
        who: usize,
        heard: bool,
    },
    /// A heartbeat without optional fields.
    Short(usize),
    /// Completes a pending revocation.
    GiveUp(usize),
    Subscribe(usize, Vec<usize>),
    Leave {
        who: usize,
        is_temporary: bool,
    },
    /// The client crashes, and a new process starts.
    Crash(usize),
    Grow(usize, i32),
    Pass(u64),
    Restart {
        compact: bool,
    },
}

const TOPICS: [&str; 3] = ["t", "u", "v"];
const MEMBERS: usize = 5;
/// What `Consumer` asks for.
const REBALANCE: Duration = Duration::from_secs(60);

fn step() -> impl Strategy<Value = Step> {
    let who = 0..MEMBERS;
    let topics = proptest::collection::vec(0..TOPICS.len(), 0..3);
    prop_oneof![
        12 => (who.clone(), proptest::bool::weighted(0.8)).prop_map(|(who, heard)| Step::Tell { who, heard }),
        4 => who.clone().prop_map(Step::Short),
        8 => who.clone().prop_map(Step::GiveUp),
        2 => (who.clone(), topics).prop_map(|(who, topics)| Step::Subscribe(who, topics)),
        1 => (who.clone(), any::<bool>()).prop_map(|(who, is_temporary)| Step::Leave { who, is_temporary }),
        1 => who.prop_map(Step::Crash),
        1 => (0..TOPICS.len(), 1..5_i32).prop_map(|(topic, by)| Step::Grow(topic, by)),
        3 => (0..25_u64).prop_map(Step::Pass),
        1 => any::<bool>().prop_map(|compact| Step::Restart { compact }),
    ]
}

/// A client's state: its latest assignment, and the partitions that it still consumes.
#[derive(Clone, Debug)]
struct Client {
    consumer: Consumer,
    is_in: bool,
    /// The partitions that it has yet to revoke.
    consuming: BTreeSet<(Uuid, PartitionIndex)>,
    /// When the client considers its session expired, and stops consuming.
    lives_until: Instant,
    /// The deadline for acknowledging a new assignment, after which it also stops.
    says_until: Option<Instant>,
    lives: u32,
}

impl Client {
    fn stop(&mut self) {
        self.is_in = false;
        self.says_until = None;
        self.consuming.clear();
        self.consumer.owned.clear();
    }
}

struct World {
    table: Table,
    clients: Vec<Client>,
}

fn flat(parts: &PartitionSet) -> BTreeSet<(Uuid, PartitionIndex)> {
    parts.iter().flat_map(|(topic, indexes)| indexes.iter().map(|index| (*topic, *index))).collect()
}

fn grouped(set: &BTreeSet<(Uuid, PartitionIndex)>) -> PartitionSet {
    let mut parts = PartitionSet::new();
    for (topic, index) in set {
        parts.entry(*topic).or_default().insert(*index);
    }
    parts
}

impl World {
    /// The first two of the five members are static, and two prefer `range`.
    fn new() -> Self {
        let mut table = Table::new();
        table.catalog.0.insert("v".into(), (Uuid([3; 16]), 3));
        let client = |at: usize| {
            let mut consumer = Consumer::new(&format!("m{at}-0"), &TOPICS[..=at % 3]);
            if at < 2 {
                consumer = consumer.under(&format!("i{at}"));
            }
            if at % 3 == 1 {
                consumer = consumer.prefer("range");
            }
            Client {
                consumer,
                is_in: false,
                consuming: BTreeSet::new(),
                lives_until: Instant(0),
                says_until: None,
                lives: 0,
            }
        };
        Self { table, clients: (0..MEMBERS).map(client).collect() }
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Tell { who, heard } => self.tell(*who, *heard),
            Step::Short(who) if self.clients[*who].is_in => {
                let heartbeat = self.clients[*who].consumer.short();
                self.send(*who, &heartbeat, true);
            }
            Step::Short(_) => {}
            Step::GiveUp(who) => {
                let client = &mut self.clients[*who];
                client.consuming = flat(&client.consumer.owned);
            }
            Step::Subscribe(who, topics) => {
                let client = &mut self.clients[*who];
                client.consumer.heartbeat.topics =
                    Some(topics.iter().map(|topic| TOPICS[*topic].to_owned()).collect());
                self.tell(*who, true);
            }
            Step::Leave { who, is_temporary } => self.leave(*who, *is_temporary),
            Step::Crash(who) => self.restart_client(*who),
            Step::Grow(topic, by) => {
                let count = self.table.catalog.0[TOPICS[*topic]].1;
                self.table.grow(TOPICS[*topic], (count + by).min(12));
            }
            Step::Pass(seconds) => self.pass(*seconds),
            Step::Restart { compact } => {
                let log =
                    if *compact { compacted(&self.table.log) } else { self.table.log.clone() };
                self.table.group = Group::default();
                log.iter().for_each(|change| self.table.group.replay(change));
                self.table.group.resume(self.table.now.at, &self.table.config);
            }
        }
        self.check();
    }

    /// A full heartbeat, or a join.
    fn tell(&mut self, who: usize, heard: bool) {
        let client = &mut self.clients[who];
        let heartbeat = if client.is_in {
            Heartbeat {
                epoch: client.consumer.epoch,
                owned: Some(grouped(&client.consuming)),
                ..client.consumer.heartbeat.clone()
            }
        } else {
            // A member stops consuming before it joins.
            client.stop();
            Heartbeat {
                epoch: 0,
                owned: Some(PartitionSet::new()),
                ..client.consumer.heartbeat.clone()
            }
        };
        self.send(who, &heartbeat, heard);
    }

    fn send(&mut self, who: usize, heartbeat: &Heartbeat, heard: bool) {
        let has_said = heartbeat.owned.as_ref() == Some(&self.clients[who].consumer.owned);
        let outcome = self.table.send(heartbeat);
        if !heard {
            return;
        }
        let now = self.table.now.at;
        let client = &mut self.clients[who];
        match outcome {
            Ok(heartbeat_result) => {
                client.is_in = true;
                client.lives_until = now.after(self.table.config.consumer_session);
                let before = client.consumer.owned.clone();
                client.consumer.on_response(heartbeat_result);
                if client.consumer.owned != before {
                    client.says_until = Some(now.after(REBALANCE));
                } else if has_said {
                    client.says_until = None;
                }
                // It consumes new partitions immediately, and revoked ones for a while longer.
                client.consuming.extend(flat(&client.consumer.owned));
            }
            Err(rejection) => {
                let fenced = [
                    ErrorCode::UNKNOWN_MEMBER_ID,
                    ErrorCode::FENCED_MEMBER_EPOCH,
                    ErrorCode::FENCED_INSTANCE_ID,
                    ErrorCode::UNRELEASED_INSTANCE_ID,
                ];
                assert!(fenced.contains(&rejection.error), "{rejection:?}");
                client.stop();
            }
        }
    }

    fn leave(&mut self, who: usize, is_temporary: bool) {
        let client = &mut self.clients[who];
        client.consuming.clear();
        let is_static = client.consumer.heartbeat.instance.is_some();
        let leave = Leave { is_temporary: is_temporary && is_static, ..client.consumer.leave() };
        // A member that was removed gets an error.
        let _ = self.table.leave(&leave);
        self.restart_client(who);
    }

    fn restart_client(&mut self, who: usize) {
        let client = &mut self.clients[who];
        client.lives += 1;
        client.consumer.heartbeat.member = MemberId::new(&format!("m{who}-{}", client.lives));
        client.stop();
    }

    /// A client stops by itself if it gets no response for a session timeout, or does not
    /// acknowledge or revoke partitions in time.
    fn pass(&mut self, seconds: u64) {
        let end = self.table.now.at.after(Duration::from_secs(seconds));
        for client in &mut self.clients {
            let holds_on = client.consuming != flat(&client.consumer.owned);
            if client.lives_until <= end
                || client.says_until.is_some_and(|until| until <= end)
                || holds_on
            {
                client.stop();
            }
        }
        self.table.pass(seconds);
    }

    fn check(&self) {
        let mut readers: BTreeMap<(Uuid, PartitionIndex), usize> = BTreeMap::new();
        for (who, client) in self.clients.iter().enumerate() {
            for part in &client.consuming {
                let other = readers.insert(*part, who);
                assert_eq!(other, None, "{part:?} is read by two: {other:?} and {who}");
            }
        }
    }

    fn check_replay(&self) {
        for log in [self.table.log.clone(), compacted(&self.table.log)] {
            let mut group = Group::default();
            log.iter().for_each(|change| group.replay(change));
            assert_eq!(group, without_timers(&self.table.group), "the log holds another group");
        }
    }

    /// All members are alive and follow their assignments.
    fn heal(&mut self) {
        self.pass(100);
        for _ in 0..10 {
            for who in 0..MEMBERS {
                self.step(&Step::Tell { who, heard: true });
                self.step(&Step::GiveUp(who));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_partition_has_two_consumers_and_all_are_eventually_assigned(steps in proptest::collection::vec(step(), 1..120)) {
        let mut world = World::new();
        for some in steps.chunks(10) {
            some.iter().for_each(|step| world.step(step));
            world.check_replay();
        }
        world.heal();
        world.check_replay();
        let wanted: BTreeSet<String> = world.clients.iter().flat_map(|c| c.consumer.heartbeat.topics.clone().unwrap_or_default()).collect();
        let expected: usize = wanted.iter().map(|topic| usize::try_from(world.table.catalog.0[topic].1).expect("a count")).sum();
        let read: usize = world.clients.iter().map(|client| client.consuming.len()).sum();
        prop_assert_eq!(read, expected);
        prop_assert_eq!(world.table.group.state(), State::Stable);
        for client in &world.clients {
            let topics = client.consumer.heartbeat.topics.clone().unwrap_or_default();
            let names = client.consuming.iter().map(|(topic, _)| world.table.catalog.by_id(*topic).expect("a topic").0.to_owned());
            prop_assert!(names.collect::<BTreeSet<_>>().is_subset(&topics), "it consumes an unsubscribed topic");
        }
    }
}
