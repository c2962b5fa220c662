//! The topics, and the requests that write to and read from all of their partitions at once.

use super::cluster::{Cluster, NODES, Name, TIMEOUT};
use super::ledger::{Consumer, Expectation, Ledger};
use super::scenario::Scenario;
use super::targets::{Flip, Target};
use crate::workload::script::requests::{self, BROKER, TOPIC};
use crate::workload::script::{
    Outcome, Script, Transactor, commit_request, produce_request, require,
};
use klamm_log::log::Log;
use klamm_log::partition::Partition;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex, Sequence};
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::name::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use klamm_protocol::wire::api::create_topics::CreatableReplicaAssignment;
use klamm_protocol::wire::api::fetch::FetchRequest;
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::produce::ProduceRequest;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use std::collections::BTreeSet;

/// The node that is damaged.
pub(super) const VICTIM: u32 = 1;
/// The node with an intact copy of everything.
pub(super) const INTACT: u32 = 2;
/// The node that has to catch up.
pub(super) const LAGGING: u32 = 3;
pub(super) const HOUR_MS: i64 = 3_600_000;
/// Fresh records are dated ahead, so that a `retention.ms` of 1 deletes only the old ones.
const DATED_AHEAD_MS: i64 = 50 * 60_000;
const SEGMENT_BYTES: usize = 600;
const TRANSACTIONAL_ID: &str = "writer";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Topic {
    pub(super) name: &'static str,
    pub(super) is_compacted: bool,
    pub(super) is_transactional: bool,
}

pub(super) const TOPICS: [Topic; 4] = [
    Topic { name: "plain", is_compacted: false, is_transactional: false },
    Topic { name: "compacted", is_compacted: true, is_transactional: false },
    Topic { name: "transactional", is_compacted: false, is_transactional: true },
    Topic { name: "changelog", is_compacted: true, is_transactional: true },
];

/// One partition, and what happens to it.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) topic: Topic,
    pub(super) name: Name,
    pub(super) preferred_leader: u32,
    pub(super) target: Option<Target>,
    pub(super) flip: Option<Flip>,
    pub(super) ledger: Ledger,
    /// The end of the records that the lagging node had when it stopped.
    pub(super) lagging_end: Offset,
    /// Its leaders since the damage.
    pub(super) leaders: BTreeSet<u32>,
    /// The first failure on each node.
    pub(super) failures: SortedMap<u32, String>,
}

impl Case {
    pub(super) fn new(
        topic: Topic,
        index: i32,
        preferred_leader: u32,
        target: Option<Target>,
    ) -> Self {
        let (name, (flip, ledger, lagging_end, leaders, failures)) =
            ((topic.name, index), Default::default());
        Self { topic, name, preferred_leader, target, flip, ledger, lagging_end, leaders, failures }
    }

    pub(super) fn fail(&mut self, node: u32, what: String) {
        self.failures.entry(node).or_insert(what);
    }
}

/// Each producer always writes to the same partitions, so that one sequence number serves them all.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Producer {
    Idempotent,
    Transactional,
    /// Writes to all partitions.
    Filler,
}

#[derive(Default)]
pub(super) struct Clients {
    /// Indexed by [`Producer`].
    producers: Vec<Identity>,
    records: u32,
    rounds: i64,
}

impl Scenario {
    pub(super) fn create_topics_and_producers(&mut self) -> Outcome {
        let Self { cluster, cases, clients, .. } = self;
        let assignment = |case: &Case| CreatableReplicaAssignment {
            partition_index: PartitionIndex(case.name.1),
            broker_ids: [case.preferred_leader, VICTIM + INTACT - case.preferred_leader, LAGGING]
                .map(|it| BrokerId(it.cast_signed()))
                .into(),
        };
        let topics = TOPICS.map(|topic| {
            let policy = if topic.is_compacted { "compact,delete" } else { "delete" };
            let configs = [
                ("cleanup.policy", policy.to_owned()),
                ("internal.segment.bytes", SEGMENT_BYTES.to_string()),
                ("min.compaction.lag.ms", (24 * HOUR_MS).to_string()),
            ];
            let mut new = requests::new_topic(topic.name, -1, -1, &configs);
            new.assignments = cases.iter().filter(|it| it.topic == topic).map(assignment).collect();
            new
        });
        cluster.call_ok(INTACT, requests::create_topics(topics.into()))?;
        for key_type in [0, 1] {
            cluster.retry(TIMEOUT, |it| {
                it.client(async move |script| script.coordinator(INTACT, key_type, "any").await)
            })?;
        }
        for id in [None, Some(TRANSACTIONAL_ID), None] {
            let request = InitProducerIdRequest {
                transactional_id: id.map(Into::into),
                transaction_timeout_ms: 600_000,
                ..Default::default()
            };
            let it = cluster.call_leader_of(TRANSACTIONS_TOPIC, request)?;
            let (id, epoch) = (it.producer_id, it.producer_epoch);
            clients.producers.push(Identity { id, epoch, sequence: Sequence(0) });
        }
        Ok(())
    }

    /// Writes a record of this age that has a segment to itself.
    pub(super) fn fill_segment(&mut self, age_ms: i64) -> Outcome {
        let payload =
            self.payload(&format!("filler-{}", self.clients.records), SEGMENT_BYTES - 100);
        let expectation = if age_ms > 0 { Expectation::Expired } else { Expectation::Kept };
        self.produce(Producer::Filler, &[payload], age_ms, expectation)
    }

    /// Writes a batch that compaction shortens and one that it removes. Then it overwrites the new
    /// key in a transaction that aborts.
    pub(super) fn write_round(&mut self) -> Outcome {
        let (round, key) = (self.clients.rounds, &*format!("key-{}", self.clients.rounds));
        let transactor = self.transactor();
        let added =
            self.cases.iter().filter(|case| case.topic.is_transactional).map(|case| case.name);
        let add = transactor.add_request(added.collect::<BTreeSet<_>>());
        self.cluster.call_leader_of(TRANSACTIONS_TOPIC, add.clone())?;
        for keys in [[key, "hot"], ["hot", "hot"]] {
            self.write(Producer::Idempotent, keys, Expectation::Kept)?;
            self.write(Producer::Transactional, keys, Expectation::Kept)?;
        }
        self.cluster.call_leader_of(TRANSACTIONS_TOPIC, transactor.end_request(true))?;
        self.cluster.call_leader_of(TRANSACTIONS_TOPIC, add)?;
        let keys = [key, "aborted"];
        self.write(Producer::Transactional, keys, Expectation::Aborted)?;
        self.cluster.call_leader_of(TRANSACTIONS_TOPIC, transactor.end_request(false))?;
        self.clients.rounds += 1;
        let commit = commit_request(&round.to_string(), ("", -1), "plain", round);
        self.cluster.call_leader_of(OFFSETS_TOPIC, commit).map(drop)
    }

    /// Each round has committed an offset for a group of its own.
    pub(super) fn check_group_offsets(&mut self) -> Outcome {
        (0..self.clients.rounds).try_for_each(|round| {
            self.cluster.retry(TIMEOUT, |cluster| {
                let node = cluster.coordinator(OFFSETS_TOPIC)?;
                let fetch =
                    async move |it: Script| it.committed(node, &round.to_string(), "plain").await;
                require("a group's offset", cluster.client(fetch)?, Ok(round))
            })
        })
    }

    fn payload(&mut self, key: &str, bytes: usize) -> Payload {
        self.clients.records += 1;
        Payload {
            key: Some(key.to_owned().into()),
            value: Some(format!("{:bytes$}", self.clients.records).into()),
            headers: Vec::new(),
        }
    }

    fn write(&mut self, producer: Producer, keys: [&str; 2], expectation: Expectation) -> Outcome {
        let payloads = keys
            .map(|key| self.payload(key, if producer == Producer::Transactional { 4 } else { 30 }));
        self.produce(producer, &payloads, 0, expectation)
    }

    fn produce(
        &mut self,
        producer: Producer,
        payloads: &[Payload],
        age_ms: i64,
        expectation: Expectation,
    ) -> Outcome {
        let is_transactional = producer == Producer::Transactional;
        let mut cases: Vec<_> = self
            .cases
            .iter_mut()
            .filter(|it| {
                producer == Producer::Filler || it.topic.is_transactional == is_transactional
            })
            .collect();
        let now = self.cluster.client(async |script| Ok(script.wall()))?;
        let time = Timestamp(now.0 + DATED_AHEAD_MS - age_ms);
        let mut builder = BatchBuilder::new(Compression::None, None);
        payloads.iter().for_each(|payload| builder.push(time, payload));
        let producer = &mut self.clients.producers[producer as usize];
        let batch = if is_transactional {
            builder.finish_transactional(*producer)
        } else {
            builder.finish(*producer)
        };
        producer.sequence.0 += batch.header().records;
        self.cluster.retry(TIMEOUT, |cluster| {
            produce_to_leaders(cluster, &mut cases, &batch, |case, node, base_offset| {
                for (delta, payload) in (0..).zip(payloads) {
                    let (offset, is_compacted) = (base_offset.plus(delta), case.topic.is_compacted);
                    let added = case.ledger.add(offset, payload.clone(), expectation, is_compacted);
                    added.unwrap_or_else(|what| case.fail(node, what));
                }
            })
        })
    }

    /// Consumes each partition from one replica, for as long as that makes progress.
    pub(super) fn consume_all(&mut self, node: u32, max_bytes: i32, phase: &str) -> Vec<Consumer> {
        let Self { cluster, cases, .. } = self;
        let mut consumers: Vec<Consumer> = cases.iter().map(|_| Consumer::default()).collect();
        let mut active = SortedSet::new();
        for (at, case) in cases.iter_mut().enumerate() {
            let Some(start) =
                cluster.replica(node, case.name).and_then(Partition::open_log).map(Log::start)
            else {
                continue;
            };
            consumers[at].skip_to(&case.ledger, start).unwrap_or_else(|what| {
                case.fail(node, format!("{phase}: {what}, the log's start"))
            });
            active.insert(at);
        }
        while !active.is_empty() {
            let fetch =
                |at: usize| Script::fetch_request(cases[at].name, consumers[at].position).topics;
            let mut topics: Vec<_> =
                std::mem::take(&mut active).into_iter().flat_map(fetch).collect();
            topics.iter_mut().for_each(|topic| topic.partitions[0].partition_max_bytes = max_bytes);
            let response = cluster.call(
                node,
                FetchRequest {
                    isolation_level: 1,
                    max_bytes: i32::MAX,
                    topics,
                    ..Default::default()
                },
            );
            for topic in response.into_iter().flat_map(|response| response.responses) {
                for data in topic.partitions {
                    let at = cases
                        .iter()
                        .position(|case| case.name == (&topic.topic, data.partition_index.0))
                        .expect("it was requested");
                    let before = consumers[at].position;
                    match consumers[at].consume(&cases[at].ledger, &data) {
                        Ok(()) => active.extend(
                            (before.plus(1)..cases[at].ledger.end())
                                .contains(&consumers[at].position)
                                .then_some(at),
                        ),
                        Err(what) => cases[at].fail(node, format!("{phase}: {what}")),
                    }
                }
            }
        }
        consumers
    }

    fn transactor(&self) -> Transactor {
        let Identity { id, epoch, .. } = self.clients.producers[Producer::Transactional as usize];
        Transactor::new(TRANSACTIONAL_ID, (id, epoch))
    }
}

/// Sends `batch` to the leader of each pending case. A case whose leader acknowledges it is removed
/// and passed to `on_written`, with the leader and the base offset.
fn produce_to_leaders(
    cluster: &mut Cluster,
    pending: &mut Vec<&mut Case>,
    batch: &Batch,
    on_written: impl Fn(&mut Case, u32, Offset),
) -> Outcome {
    let mut errors = Vec::new();
    for node in NODES {
        let led = pending.iter().filter(|case| cluster.leader(case.name) == Some(node));
        let topic_data: Vec<_> =
            led.flat_map(|case| produce_request(case.name, -1, batch).topic_data).collect();
        if topic_data.is_empty() {
            continue;
        }
        let transactional_id =
            batch.header().is_transactional().then(|| TRANSACTIONAL_ID.to_owned());
        let request = ProduceRequest { transactional_id, acks: -1, timeout_ms: 5_000, topic_data };
        for topic in cluster.call(node, request)?.responses {
            for result in topic.partition_responses {
                if !result.error_code.is_none() {
                    errors.push(result.error_code);
                    continue;
                }
                let at = pending.iter().position(|case| case.name == (&topic.name, result.index.0));
                on_written(pending.remove(at.expect("it was requested")), node, result.base_offset);
            }
        }
    }
    pending
        .first()
        .map_or(Ok(()), |case| Err(format!("cannot produce to {:?}: {errors:?}", case.name)))
}

pub(super) fn configure_topics(cluster: &mut Cluster, key: &str, value: i64) -> Outcome {
    configure(cluster, TOPIC, &TOPICS.map(|topic| topic.name), key, value)
}

pub(super) fn throttle_moves(cluster: &mut Cluster, bytes_per_second: i64) -> Outcome {
    let key = "replica.alter.log.dirs.io.max.bytes.per.second";
    configure(cluster, BROKER, &[""], key, bytes_per_second)
}

fn configure(
    cluster: &mut Cluster,
    resource_type: i8,
    names: &[&str],
    key: &str,
    value: i64,
) -> Outcome {
    let value = value.to_string();
    let changes = |name| requests::config_changes((resource_type, name), &[(key, Some(&value))]);
    let request = requests::alter_configs(names.iter().copied().map(changes).collect());
    cluster.retry(TIMEOUT, |it| it.call_ok(INTACT, request.clone())).map(drop)
}
