//! The clients that a plan starts with, and their settings.

use crate::plan::SECOND;
use crate::plan::transactions::{INPUT, KEYED, OUTPUT};
use crate::plan::{CompactionKnobs, DRIFT_MAX, GroupKnobs, ProducerKnobs, TopicKnobs};
use crate::plan::{Fault, Plan};
use crate::random::Random as _;
use crate::workload::admin::{self, NewTopic};
use crate::workload::compacted::{self, reader::Reader as KeyReader};
use crate::workload::deleted_records::{DeletedRecords, Retention};
use crate::workload::group::member::{MemberActor, Options as MemberOptions};
use crate::workload::group::offset_monitor;
use crate::workload::group::ownership::Ownership;
use crate::workload::producer::{Options as ProducerOptions, ProducerActor};
use crate::workload::reader::{self, Options as ReaderOptions};
use crate::workload::replica_selection::Racks;
use crate::workload::script::Client;
use crate::workload::{
    PARTITIONS, SharedState, canary, dir_moves, end_offsets, min_isr, mixed_client, operator,
    reassignments, security, sequence, sessions, share, streams, throttle, tiering, time_lookups,
    topic_churn, transactions, trim, voters,
};
use crate::world::actor::BoxedActor;
use crate::world::actor::{ClientId, node_address};
use crate::world::decisions::{Decider, Subject};
use klamm_checker::history::Key;
use klamm_client::consumer::{GroupConfig, Protocol};
use klamm_client::io::Common;
use klamm_client::producer::{Acks, Config as ProducerConfig};
use klamm_protocol::address::Address;
use klamm_protocol::id::BrokerId;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::Instant;
use std::collections::BTreeSet;
use std::slice;
use std::time::Duration;

/// The id of the client that creates the topics.
pub(crate) const ADMIN: u32 = 100;
/// The id of the first producer.
pub(crate) const FIRST_PRODUCER: u32 = 200;
/// Stands for the idle phases in a plan's absent clients.
pub(crate) const IDLE_PHASES: u32 = 899;
/// The first client id of the scenarios.
pub(crate) const SCENARIOS: u32 = 840;
/// How often group members with a rack ask the leader again for a preferred read replica.
const RACK_METADATA_MAX_AGE: Duration = Duration::from_secs(5);
/// At most this many brokers get clients of their own.
const BROKERS_WITH_CLIENTS: u32 = 20;
/// A producer's average interval between records under light traffic.
const LIGHT_RECORD_EVERY: Duration = Duration::from_millis(40);

/// Creates the clients of a run, which bootstrap from the addresses `at`. Non-idempotent producers
/// record their history in `side`.
pub(crate) fn initial(
    plan: &Plan,
    at: &[Address],
    shared: &SharedState,
    non_idempotent: &SharedState,
    chance: &Decider,
) -> Vec<(ClientId, BoxedActor)> {
    for shared in [shared, non_idempotent] {
        let shared = &mut *shared.borrow_mut();
        shared.deleted = deleted_records(plan);
        shared.may_reject_timestamps = may_reject_timestamps(plan);
    }
    non_idempotent.borrow_mut().uploaded = shared.borrow().uploaded.clone();
    let at = at.to_vec();
    let mut all = vec![(ClientId(ADMIN), admin::client(&at, new_topics(plan), shared))];
    for (number, knobs) in plan.producers.iter().enumerate() {
        let (keys, shared) = if knobs.idempotent {
            (keys(plan), shared)
        } else {
            (non_idempotent_keys(plan), non_idempotent)
        };
        let options = producer_options(plan, knobs, at.clone(), keys);
        let actor = ProducerActor::new(options, shared.clone(), plan.seed ^ (number as u64 + 1));
        all.push((ClientId(FIRST_PRODUCER + number as u32), Box::new(actor)));
    }
    all.extend(readers(plan, &at, shared, non_idempotent, chance));
    all.extend(rack_readers(plan, &at, shared, &ReaderOptions::new(plan, 100, 700), 340));
    all.extend(checkers(plan, &at, shared));
    all.extend(operators(plan, &at, shared));
    all.extend(compacted_clients(plan, &at, shared));
    all.extend(transactions::clients(plan, &at, shared));
    all.extend(share::clients(plan, shared));
    all.extend(streams::clients(plan, shared));
    all.extend(super::commands::clients(plan, shared));
    all.extend(security::clients(plan, &at, shared));
    let tiered =
        new_topics(plan).into_iter().filter(may_be_tiered).map(|topic| topic.name).collect();
    let expendable = may_lose_non_idempotent(plan).then(|| format!("t{}", plan.topics.len() - 1));
    all.extend(tiering::clients(plan, &at, shared, tiered, expendable));
    if plan.has_canaries() {
        all.extend(canary::clients(plan, shared, canary::DURING_LOAD));
    }
    all.extend(group_members(plan, &at, shared));
    all.retain(|(id, _)| !plan.absent.contains(&id.0));
    all
}

/// The readers without a rack. Those of the non-idempotent producers' keys record in `side`.
fn readers(
    plan: &Plan,
    at: &[Address],
    shared: &SharedState,
    non_idempotent: &SharedState,
    chance: &Decider,
) -> Vec<(ClientId, BoxedActor)> {
    let mut all: Vec<(ClientId, BoxedActor)> = Vec::new();
    for number in 0..plan.readers {
        let mut rng = chance.rng(Subject::Reader { number });
        let (max_wait, think) = (rng.random_range(0..1_000), rng.random_range(1..300));
        let options = ReaderOptions::new(plan, think, max_wait);
        for (part, keys) in (0..).zip(keys_per_reader(plan, keys(plan))) {
            let options =
                ReaderOptions { keys, from_followers: number % 2 == 1, ..options.clone() };
            all.push((ClientId(300 + number + 10 * part), reader::client(at, shared, options)));
        }
    }
    for (id, keys) in (380..).zip(non_idempotent_reader_keys(plan)) {
        let options = ReaderOptions { keys, ..ReaderOptions::new(plan, 50, 300) };
        all.push((ClientId(id), reader::client(at, non_idempotent, options)));
    }
    all
}

/// The members of all groups. Also sets up each group's ledger.
fn group_members(plan: &Plan, at: &[Address], shared: &SharedState) -> Vec<(ClientId, BoxedActor)> {
    let mut all: Vec<(ClientId, BoxedActor)> = Vec::new();
    for number in groups_with_members(plan) {
        let knobs = &plan.groups[number];
        let first = members(plan, number).start;
        for member in 0..knobs.members + u32::from(knobs.rival) {
            let id = first + member;
            let options = member_options(plan, knobs, number, member, at.to_vec());
            all.push((
                ClientId(id),
                Box::new(MemberActor::new(options, shared.clone(), plan.seed ^ u64::from(id))),
            ));
        }
        let mut shared = shared.borrow_mut();
        let ledger = shared.groups.entry(group_name(number)).or_default();
        ledger.may_be_stale = plan.nodes > 1;
        // A node's clock may be a little fast.
        let session = plan
            .consumer_session()
            .filter(|_| knobs.consumer.is_some())
            .map(|session| session.as_nanos() as u64 / 10 * 9);
        ledger.ownership = session.map(Ownership::of);
    }
    all
}

/// The ids of the clients that a plan starts with, and of the idle phases.
pub(crate) fn ids(plan: &Plan) -> BTreeSet<u32> {
    let (shared, non_idempotent) = (SharedState::default(), SharedState::default());
    let at: Vec<Address> = plan.brokers().map(node_address).collect();
    let idle_phases = Some(IDLE_PHASES).filter(|id| !plan.absent.contains(id));
    initial(plan, &at, &shared, &non_idempotent, &Decider::of_seed(plan.seed))
        .into_iter()
        .map(|(id, _)| id.0)
        .chain(idle_phases)
        .collect()
}

/// Creates a reader for each key that fetches from the nearest replica, if the plan has racks.
pub(super) fn rack_readers(
    plan: &Plan,
    at: &[Address],
    shared: &SharedState,
    options: &ReaderOptions,
    first: u32,
) -> Vec<(ClientId, BoxedActor)> {
    let brokers: Vec<(BrokerId, String)> = plan
        .brokers()
        .filter_map(|node| Some((BrokerId(node as i32), plan.rack_of(node)?)))
        .collect();
    let reader = |key: Key| -> Option<(ClientId, BoxedActor)> {
        let racks = Some(Racks { own: plan.rack_of(key.0)?, brokers: brokers.clone() });
        let options = ReaderOptions { keys: vec![key], racks, ..options.clone() };
        Some((ClientId(first + key.0), reader::client(at, shared, options)))
    };
    keys(plan).into_iter().filter_map(reader).collect()
}

/// A topic with the usual numbers of partitions and replicas.
fn usual_topic(plan: &Plan, name: &str, configs: Vec<(&'static str, String)>) -> NewTopic {
    NewTopic {
        name: name.to_owned(),
        partitions: PARTITIONS,
        replication: plan.replication,
        configs,
    }
}

fn new_topics(plan: &Plan) -> Vec<NewTopic> {
    let named = |(number, knobs): (usize, &TopicKnobs)| NewTopic {
        name: format!("t{number}"),
        partitions: PARTITIONS,
        replication: knobs.replication,
        configs: topic_configs(plan, knobs),
    };
    let mut all: Vec<NewTopic> = plan.topics.iter().enumerate().map(named).collect();
    let knobs = TopicKnobs {
        replication: plan.replication,
        min_isr: i16::try_from(plan.min_isr).expect("few"),
        unclean: false,
    };
    all.push(usual_topic(plan, sequence::TOPIC, topic_configs(plan, &knobs)));
    if plan.has_canaries() {
        let configs = vec![("message.timestamp.after.max.ms", i64::MAX.to_string())];
        all.push(NewTopic {
            partitions: canary::PARTITIONS,
            ..usual_topic(plan, canary::TOPIC, configs)
        });
    }
    all.extend(plan.compaction.map(|compaction| compacted_topic(plan, &knobs, &compaction)));
    all.extend(plan.transactions.into_iter().flat_map(|_| transaction_topics(plan, &knobs)));
    if plan.tiering.is_some_and(|knobs| knobs.enabled_at.is_none()) {
        for topic in &mut all {
            if may_be_tiered(topic) {
                topic.configs.extend(plan.tiering_configs());
            } else if topic.name == canary::TOPIC {
                // Its records stay local, so its operations must succeed whatever the bucket does.
                topic.configs.push(("remote.storage.enable", "true".to_owned()));
            }
        }
    }
    if plan.dead_letters().is_some() {
        let mut configs = topic_configs(&Plan { trim: None, ..plan.clone() }, &knobs);
        configs.extend([
            (share::dead_letters::ENABLE, "true".to_owned()),
            ("retention.ms", "-1".to_owned()),
            ("message.timestamp.after.max.ms", i64::MAX.to_string()),
        ]);
        all.push(NewTopic {
            partitions: 1,
            ..usual_topic(plan, share::dead_letters::TOPIC, configs)
        });
    }
    all
}

fn may_be_tiered(topic: &NewTopic) -> bool {
    topic.name != canary::TOPIC
        && !topic
            .configs
            .iter()
            .any(|(name, value)| *name == "cleanup.policy" && value.contains("compact"))
}

fn transaction_topics(plan: &Plan, knobs: &TopicKnobs) -> [NewTopic; 3] {
    let topic = |name: &str, mut configs: Vec<_>, policy: &str| {
        configs.extend([
            ("cleanup.policy", policy.to_owned()),
            ("message.timestamp.after.max.ms", i64::MAX.to_string()),
        ]);
        configs.extend(
            plan.transactions
                .filter(|it| it.is_recompressed)
                .map(|_| ("compression.type", "snappy".to_owned())),
        );
        usual_topic(plan, name, configs)
    };
    let unlimited = || topic_configs(&Plan { trim: None, ..plan.clone() }, knobs);
    let segment_bytes =
        plan.compaction.map_or(plan.segment_bytes, |compaction| compaction.segment_bytes);
    let keyed = topic_configs(&Plan { segment_bytes, ..plan.clone() }, knobs);
    let policy = if plan.compaction.is_some() { "compact,delete" } else { "delete" };
    [
        topic(INPUT, unlimited(), "delete"),
        topic(OUTPUT, unlimited(), "delete"),
        topic(KEYED, keyed, policy),
    ]
}

fn compacted_topic(plan: &Plan, knobs: &TopicKnobs, compaction: &CompactionKnobs) -> NewTopic {
    let mut configs = topic_configs(
        &Plan { trim: None, segment_bytes: compaction.segment_bytes, ..plan.clone() },
        knobs,
    );
    // The writer can only retry, so its records must be accepted however far the node's clock falls
    // behind.
    configs.push(("message.timestamp.after.max.ms", i64::MAX.to_string()));
    configs.push(match compaction.retention_ms {
        None => ("cleanup.policy", "compact".to_owned()),
        Some(_) => ("cleanup.policy", "compact,delete".to_owned()),
    });
    configs.extend(compaction.retention_ms.map(|keep| ("retention.ms", keep.to_string())));
    usual_topic(plan, compacted::TOPIC, configs)
}

fn topic_configs(plan: &Plan, knobs: &TopicKnobs) -> Vec<(&'static str, String)> {
    let mut configs = vec![("internal.segment.bytes", plan.segment_bytes.to_string())];
    configs.extend(plan.trim.and_then(|trim| trim.retention).map(|retention| match retention {
        Retention::Ms(ms) => ("retention.ms", ms.to_string()),
        Retention::Bytes(bytes) => ("retention.bytes", bytes.to_string()),
    }));
    if plan.nodes > 1 {
        configs.push(("min.insync.replicas", knobs.min_isr.to_string()));
    }
    if plan.throttle.is_some() {
        configs.extend(
            ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"]
                .map(|key| (key, "*".to_owned())),
        );
    }
    if knobs.unclean {
        configs.push(("unclean.leader.election.enable", "true".to_owned()));
    }
    configs
}

/// Whether a majority of clocks may fall so far behind that the cluster rejects timestamps as too
/// far in the future.
fn may_reject_timestamps(plan: &Plan) -> bool {
    const AHEAD_MAX_MS: i64 = 3_600_000;
    let spread = plan.producers.iter().map(|knobs| knobs.time_spread_ms).max().unwrap_or(0);
    spread + plan.trusted_clock_error_ms() >= AHEAD_MAX_MS
}

/// The error in ms of a clock that has had the maximum drift throughout the load.
fn max_drift_ms(plan: &Plan) -> i64 {
    (plan.load / 1_000_000) as i64 * DRIFT_MAX / 1_000_000
}

fn deleted_records(plan: &Plan) -> DeletedRecords {
    let drifts = plan.faults.iter().any(|(_, fault)| matches!(fault, Fault::Drift(by) if *by > 0));
    let drifted = if drifts { max_drift_ms(plan) } else { 0 };
    let skew_ms = plan.trusted_clock_error_ms() + plan.dated_ahead_ms() + drifted;
    DeletedRecords::new(plan.trim.and_then(|trim| trim.retention), skew_ms)
}

/// The guaranteed retention of the compacted topic. One node may set a tombstone's delete horizon
/// and another one apply it, so the drift counts twice.
pub(super) fn guaranteed_retention(
    plan: &Plan,
    knobs: &CompactionKnobs,
) -> compacted::GuaranteedRetention {
    let drifts = plan.faults.iter().any(|(_, fault)| matches!(fault, Fault::Drift(_)));
    let drifted = if drifts { 2 * max_drift_ms(plan) } else { 0 };
    let retention = compacted::GuaranteedRetention::new(
        knobs,
        plan.trusted_clock_error_ms() + plan.stamp_lag_ms() + drifted,
    );
    // Kafka does not report how far it has compacted, so a consumer can read a value from it after
    // another replica has removed the tombstone.
    let has_kafka = plan.brokers().count() > 1 && plan.has_kafka_without_extensions();
    if has_kafka && knobs.has_short_retention() {
        compacted::GuaranteedRetention { tombstones_ms: 0, ..retention }
    } else {
        retention
    }
}

/// The writers and continuous readers of the compacted topic.
fn compacted_clients(
    plan: &Plan,
    at: &[Address],
    shared: &SharedState,
) -> Vec<(ClientId, BoxedActor)> {
    let Some(knobs) = plan.compaction else { return Vec::new() };
    let (knobs, slower) = if plan.is_light {
        (CompactionKnobs { think_ms: knobs.think_ms.max(300), ..knobs }, 8)
    } else {
        (knobs, 1)
    };
    let retention = guaranteed_retention(plan, &knobs);
    let mut all = Vec::new();
    for (number, partition) in (0..PARTITIONS).zip(0..) {
        let writer = |it| compacted::writer::run(it, partition, knobs, plan.seed);
        all.push((ClientId(610 + number), Client::actor(at, shared, writer)));
        let think = slower * Duration::from_millis(if partition == 0 { 10 } else { 50 });
        let reader = KeyReader { partition, think, retention, until_end: false };
        all.push((ClientId(620 + number), Client::actor(at, shared, |it| reader.run(it))));
    }
    all
}

/// The clients that send raw requests so that their responses are checked.
fn checkers(plan: &Plan, at: &[Address], shared: &SharedState) -> Vec<(ClientId, BoxedActor)> {
    let seed = plan.seed;
    let mut all = vec![
        (ClientId(600), Client::actor(at, shared, |it| time_lookups::run(it, keys(plan), seed))),
        (ClientId(604), Client::actor(at, shared, |it| sequence::run(it, seed))),
    ];
    let groups: Vec<_> = groups_with_members(plan).into_iter().map(group_name).collect();
    if !groups.is_empty() {
        let main = |it| offset_monitor::run(it, groups, keys(plan), seed);
        all.push((ClientId(609), Client::actor(at, shared, main)));
    }
    let mut rng = rng::stream(seed, "session reader");
    if plan.operator.is_some() && rng.random_ratio(3, 4) {
        all.push((ClientId(630), Client::actor(at, shared, |it| sessions::run(it, rng))));
    }
    if plan.shares_topics {
        let main = |it| mixed_client::run(it, plan.clone());
        all.push((ClientId(631), Client::actor(at, shared, main)));
    }
    if plan.nodes > 1 {
        for (node, at) in (0..BROKERS_WITH_CLIENTS).zip(at) {
            let rng = rng::stream(seed, &format!("ends of {node}"));
            let main = |it| end_offsets::run(it, keys(plan), rng);
            all.push((ClientId(700 + node), Client::actor(slice::from_ref(at), shared, main)));
        }
    }
    all
}

/// The clients that change topics, replicas, configs and voters.
fn operators(plan: &Plan, at: &[Address], shared: &SharedState) -> Vec<(ClientId, BoxedActor)> {
    let mut all = Vec::new();
    if let Some(every) = plan.trim.and_then(|trim| trim.every).map(Duration::from_nanos) {
        let unclean =
            if may_lose_non_idempotent(plan) { non_idempotent_keys(plan) } else { Vec::new() };
        let main = |it| trim::run(it, keys(plan), unclean, every, plan.seed);
        all.push(aimed(601, plan, at, shared, main));
    }
    if let Some(every) = plan.operator.map(Duration::from_nanos) {
        let main = |it| operator::run(it, plan.clone(), every);
        all.push(aimed(602, plan, at, shared, main));
        let main = |it| topic_churn::run(it, plan.clone(), every);
        all.push(aimed(603, plan, at, shared, main));
    }
    if let Some(every) = plan.reassign.map(Duration::from_nanos) {
        let main = |it| reassignments::run(it, plan.clone(), every);
        all.push(aimed(605, plan, at, shared, main));
    }
    if let Some(knobs) = plan.quorum {
        for number in 0..=u32::from(knobs.rival) {
            let main = |it| voters::run(it, plan.clone(), knobs, number);
            all.push((ClientId(606 + number), Client::actor(at, shared, main)));
        }
    }
    if let Some(every) = plan.min_isr_change_interval.map(Duration::from_nanos) {
        let main = |it| min_isr::run(it, plan.clone(), every);
        all.push(aimed(608, plan, at, shared, main));
    }
    if let Some(every) = plan.move_dirs.map(Duration::from_nanos) {
        for (node, at) in (0..BROKERS_WITH_CLIENTS).zip(at) {
            let main = |it| dir_moves::run(it, plan.clone(), node, every);
            all.push(aimed(720 + node, plan, slice::from_ref(at), shared, main));
        }
    }
    if let Some(rate) = plan.throttle {
        let main = |it| throttle::run(it, plan.clone(), rate);
        all.push((ClientId(740), Client::actor(at, shared, main)));
    }
    all
}

/// An operator that acts in transient states of the brokers, if the plan has that.
fn aimed<F: Future<Output = ()> + 'static>(
    id: u32,
    plan: &Plan,
    at: &[Address],
    shared: &SharedState,
    main: impl FnOnce(Client) -> F,
) -> (ClientId, BoxedActor) {
    let aim = plan.aims_operators.then(|| rng::stream(plan.seed, &format!("aim of client {id}")));
    (ClientId(id), Client::actor(at, shared, |client| main(client.aimed(aim))))
}

/// Whether a client administers the cluster, as opposed to producing, consuming or checking
/// responses.
pub(crate) fn is_operator(client: ClientId) -> bool {
    matches!(client.0, 602..=603 | 605..=608 | 720..canary::DURING_LOAD)
}

pub(super) fn group_name(number: usize) -> String {
    format!("g{number}")
}

fn member_options(
    plan: &Plan,
    knobs: &GroupKnobs,
    group: usize,
    member: u32,
    at: Vec<Address>,
) -> MemberOptions {
    let is_rival = member == knobs.members;
    let instance = if is_rival {
        Some(0)
    } else {
        Some(member).filter(|member| *member < knobs.statics || (*member == 0 && knobs.rival))
    };
    let protocol = match &knobs.consumer {
        None => Protocol::Classic,
        Some(knobs) => Protocol::Consumer { assignor: knobs.assignor.clone() },
    };
    let config = GroupConfig {
        protocol,
        instance: instance.map(|instance| format!("i{instance}")),
        session_timeout: knobs.session,
        // A member that learns of a rebalance only after it has ended is evicted and starts the
        // next one. Two such members alternate forever, also in Kafka.
        heartbeat_interval: (knobs.session / 4).min(knobs.max_poll_interval),
        max_poll_interval: knobs.max_poll_interval,
        assignors: knobs.assignors.clone(),
        auto_commit: knobs.auto_commit,
        ..GroupConfig::new(group_name(group))
    };
    // Every second member has a rack.
    let rack = plan.rack_of(group as u32 + member / 2).filter(|_| member.is_multiple_of(2));
    let common = Common {
        request_timeout: Duration::from_secs(3),
        auto_create_topics: false,
        ..Common::new(at)
    };
    MemberOptions {
        common: if rack.is_some() {
            Common { metadata_max_age: RACK_METADATA_MAX_AGE, ..common }
        } else {
            common
        },
        rack: rack.unwrap_or_default(),
        group: config,
        topics: (0..plan.keys.div_ceil(PARTITIONS))
            .map(|topic| format!("t{topic}").into())
            .collect(),
        max_records: knobs.max_records,
        think: knobs.think,
        disruption_interval: knobs.disruption_interval,
        is_mixed: knobs.consumer.as_ref().is_some_and(|knobs| knobs.is_mixed),
        claims_old: knobs.claims_old,
        starts_at: Instant(if is_rival { 8 * SECOND } else { u64::from(member) * SECOND }),
    }
}

fn producer_options(
    plan: &Plan,
    knobs: &ProducerKnobs,
    at: Vec<Address>,
    keys: Vec<Key>,
) -> ProducerOptions {
    let common = Common {
        request_timeout: knobs.request_timeout,
        auto_create_topics: false,
        ..Common::new(at)
    };
    let acks = match knobs.acks {
        0 => Acks::None,
        1 => Acks::Leader,
        _ => Acks::All,
    };
    let config = ProducerConfig {
        acks,
        idempotent: knobs.idempotent,
        linger: knobs.linger,
        batch_size: knobs.batch_size,
        buffer_memory: knobs.buffer_memory,
        compression: knobs.compression,
        delivery_timeout: knobs.delivery_timeout,
        ..ProducerConfig::new(common)
    };
    ProducerOptions {
        config,
        processes: knobs.processes,
        keys,
        think: knobs.think,
        burst_interval: plan.is_light.then(|| LIGHT_RECORD_EVERY * knobs.processes as u32),
        record_bytes: knobs.record_bytes,
        time_spread_ms: knobs.time_spread_ms,
        injected_error_percent: knobs.spurious_error_percent,
        records: knobs.records,
    }
}

pub(super) fn keys(plan: &Plan) -> Vec<Key> {
    (0..plan.keys).map(Key).collect()
}

/// The keys of non-idempotent producers.
fn non_idempotent_keys(plan: &Plan) -> Vec<Key> {
    let first = plan.keys.next_multiple_of(PARTITIONS);
    (first..first + PARTITIONS).map(Key).collect()
}

/// The client ids of a group's members, without its rival.
fn members(plan: &Plan, group: usize) -> std::ops::Range<u32> {
    let first = 500 + 20 * group as u32;
    first..first + plan.groups[group].members
}

/// The numbers of the groups that are checked. Shrinking can leave a group without members, which
/// would never consume anything.
pub(super) fn groups_with_members(plan: &Plan) -> Vec<usize> {
    (0..plan.groups.len())
        .filter(|group| members(plan, *group).any(|id| !plan.absent.contains(&id)))
        .collect()
}

/// Divides `keys` among readers. A reader connects to one node at a time, so in a cluster it reads
/// a single key from that key's leader.
pub(super) fn keys_per_reader(plan: &Plan, keys: Vec<Key>) -> Vec<Vec<Key>> {
    if plan.nodes == 1 { vec![keys] } else { keys.into_iter().map(|key| vec![key]).collect() }
}

/// Whether an unclean election may lose the records of non-idempotent producers.
fn may_lose_non_idempotent(plan: &Plan) -> bool {
    plan.topics.last().is_some_and(|knobs| knobs.unclean)
}

/// Divides the keys of non-idempotent producers among readers.
pub(super) fn non_idempotent_reader_keys(plan: &Plan) -> Vec<Vec<Key>> {
    // An unclean election may remove records that were already read, so such keys get no readers.
    let is_written = plan.producers.iter().any(|knobs| !knobs.idempotent);
    if is_written && !may_lose_non_idempotent(plan) {
        keys_per_reader(plan, non_idempotent_keys(plan))
    } else {
        Vec::new()
    }
}

/// Picks a random producer, reader or group member.
pub(crate) fn some_client(plan: &Plan, rng: &mut Rng) -> ClientId {
    let producers = (0..plan.producers.len() as u32).map(|at| FIRST_PRODUCER + at);
    let readers = (0..plan.readers).map(|at| 300 + at);
    let members = (0..plan.groups.len()).flat_map(|group| members(plan, group));
    let near = (0..plan.keys).filter(|_| plan.racks > 0).map(|at| 340 + at);
    let all: Vec<u32> = producers.chain(readers).chain(members).chain(near).collect();
    ClientId(all[rng.random_range(0..all.len())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_clients_have_the_same_id() {
        for plan in (0..100).map(|seed| Plan::general(seed).on(0)) {
            let at = Vec::from_iter(plan.brokers().map(node_address));
            let (shared, side) = (SharedState::default(), SharedState::default());
            let all = initial(&plan, &at, &shared, &side, &Decider::of_seed(plan.seed));
            let ids = BTreeSet::from_iter(all.iter().map(|(id, _)| id.0));
            assert_eq!(ids.len(), all.len(), "seed {}", plan.seed);
        }
    }
}
