//! Random requests of every API with long names, long lists, repeated entries and the largest
//! numbers.

use crate::batches::{Sample, pick};
use crate::node::frame;
use bytes::Bytes;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex, ProducerEpoch, ProducerId, Uuid};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::produce::ProduceRequest;
use klamm_protocol::wire::value::Float64;
use klamm_protocol::{ApiKey, Request};
use rand::RngExt as _;

/// Entries and bytes of one request. Small enough for an unoptimized build; their product is a
/// gigabyte and more.
const ENTRIES: usize = 6_000;
const BYTES: usize = 1 << 20;
/// One in this many produce requests exceeds the limit on decompressed bytes, which is slow.
const OVERSIZED_EVERY: usize = 32;

/// Topics besides `t`, each with a config that makes the broker read records a second time.
pub(crate) const CONFIGURED_TOPICS: [(&str, (&str, &str)); 3] = [
    ("compacted", ("cleanup.policy", "compact")),
    ("lz4", ("compression.type", "lz4")),
    ("uncompressed", ("compression.type", "uncompressed")),
];

pub(crate) struct Generator {
    rng: Rng,
    topic: Uuid,
    entries: usize,
    bytes: usize,
    /// Whether the names and indexes within a list are all the same.
    repeats: bool,
    next: i32,
    produce_requests: usize,
    sample: Option<Sample>,
}

impl Generator {
    /// `topic` is the id of the topic `t`.
    pub(crate) fn new(seed: u64, topic: Uuid) -> Self {
        Self {
            rng: rng::stream(seed, "extreme requests"),
            topic,
            entries: 0,
            bytes: 0,
            repeats: false,
            next: 0,
            produce_requests: 0,
            sample: None,
        }
    }

    /// A request of `api` in one of its versions, as a frame.
    pub(crate) fn frame(&mut self, api: ApiKey) -> Bytes {
        (self.entries, self.bytes, self.repeats, self.next) =
            (ENTRIES, BYTES, self.rng.random(), 0);
        let version = self.rng.random_range(api.versions());
        let mut request = empty(api);
        self.fill_request(&mut request);
        frame(version, &request)
    }

    /// The batch in the last frame, if that was a produce request.
    pub(crate) fn take_sample(&mut self) -> Option<Sample> {
        self.sample.take()
    }

    /// The first partitions get copies of one batch, and the others no records.
    fn produce(&mut self, request: &mut ProduceRequest) {
        self.produce_requests += 1;
        let is_oversized = self.produce_requests.is_multiple_of(OVERSIZED_EVERY);
        let sample = if is_oversized {
            Sample::oversized(&mut self.rng)
        } else {
            Sample::random(&mut self.rng)
        };
        let mut copies = std::iter::repeat_n(&sample.bytes, sample.copies);
        (request.acks, request.timeout_ms, self.entries) =
            (self.pick(&[1, -1]), 1_000, self.pick(&[50, 50, 50, ENTRIES]));
        self.list(&mut request.topic_data, |g, t| {
            let known = if g.rng.random() { "t" } else { g.pick(&CONFIGURED_TOPICS).0 };
            (t.name, t.topic_id) =
                (if g.rng.random() { known.to_owned() } else { g.name(known) }, g.topic_id());
            g.entries += 1;
            g.list(&mut t.partition_data, |g, p| {
                (p.index, p.records) = (g.index(), copies.next().map(|bytes| bytes.clone().into()))
            });
        });
        self.sample = Some(sample);
    }

    /// The producer of the transactional id `txn`, or an unknown one.
    fn producer(&mut self) -> (String, ProducerId, ProducerEpoch) {
        (
            self.name("txn"),
            ProducerId(self.pick(&[0, 0, 0, -1, i64::MAX])),
            ProducerEpoch(self.pick(&[0, 0, 0, 1, -1, i16::MAX])),
        )
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        pick(&mut self.rng, choices)
    }

    fn number(&mut self) -> i32 {
        self.pick(&[i32::MIN, -1, 0, 1, 1, 10_001, i32::MAX, i32::MAX])
    }

    fn index(&mut self) -> PartitionIndex {
        self.next += i32::from(!self.repeats);
        PartitionIndex(self.next)
    }

    fn length(&mut self, most: usize) -> usize {
        let length = self.pick(&[0, 249, most, most]).min(self.bytes);
        self.bytes -= length;
        length
    }

    /// `known`, or a name that nothing has.
    fn name(&mut self, known: &str) -> String {
        if self.rng.random() {
            known.to_owned()
        } else {
            format!("{}{}", "x".repeat(self.length(32_000)), self.index().0 % 16)
        }
    }

    fn filter(&mut self, known: &str) -> Option<String> {
        self.rng.random::<bool>().then(|| self.name(known))
    }

    fn topic_id(&mut self) -> Uuid {
        self.pick(&[self.topic, self.topic, Uuid::ZERO, Uuid([9; 16])])
    }

    /// Opaque bytes that also parse as a consumer's subscription to as many topics as fit.
    fn metadata(&mut self) -> Bytes {
        let count = u32::try_from(self.length(BYTES / 4) / 2).expect("small");
        [&[0, 0][..], &count.to_be_bytes(), &vec![0; count as usize * 2], &[0xff; 4]]
            .concat()
            .into()
    }

    fn list<T: Default>(&mut self, list: &mut Vec<T>, mut fill: impl FnMut(&mut Self, &mut T)) {
        let count = self.pick(&[1, 1, 2, 20, 400, ENTRIES - 100]).min(self.entries);
        self.entries -= count;
        list.resize_with(count, T::default);
        list.iter_mut().for_each(|entry| fill(self, entry));
    }

    fn indexes(&mut self, list: &mut Vec<PartitionIndex>) {
        self.list(list, |g, index| *index = g.index());
    }

    fn brokers(&mut self, list: &mut Vec<BrokerId>) {
        self.list(list, |_, id| *id = BrokerId(1));
    }

    fn config(&mut self) -> (String, Option<String>) {
        (
            self.name("leader.replication.throttled.replicas"),
            Some("0:1,".repeat(self.length(32_000) / 4) + "0:1"),
        )
    }

    #[rustfmt::skip]
    fn fill_request(&mut self, request: &mut Request) {
        let g = self;
        match request {
            Request::Produce(r) => g.produce(r),
            Request::Fetch(r) => {
                (r.min_bytes, r.max_bytes, r.session_epoch, r.rack_id) = (g.number(), g.number(), g.pick(&[-1, 0]), g.name(""));
                g.list(&mut r.topics, |g, t| {
                    (t.topic, t.topic_id) = (g.name("t"), g.topic_id());
                    g.list(&mut t.partitions, |g, p| (p.partition, p.partition_max_bytes) = (g.index(), g.number()));
                });
            }
            Request::ListOffsets(r) => g.list(&mut r.topics, |g, t| {
                t.name = g.name("t");
                g.list(&mut t.partitions, |g, p| (p.partition_index, p.timestamp) = (g.index(), Timestamp(g.number().into())));
            }),
            Request::Metadata(r) => g.list(r.topics.insert(Vec::new()), |g, t| t.name = Some(g.name("t"))),
            Request::OffsetCommit(r) => {
                (r.group_id, r.generation_id_or_member_epoch) = (g.name("offsets"), -1);
                g.list(&mut r.topics, |g, t| {
                    (t.name, t.topic_id) = (g.name("t"), g.topic_id());
                    g.list(&mut t.partitions, |g, p| (p.partition_index, p.committed_metadata) = (g.index(), Some("m".repeat(g.length(4096)))));
                });
            }
            Request::OffsetFetch(r) => {
                r.group_id = g.name("offsets");
                g.list(r.topics.insert(Vec::new()), |g, t| { t.name = g.name("t"); g.indexes(&mut t.partition_indexes) });
                g.entries = ENTRIES;
                g.list(&mut r.groups, |g, group| {
                    (group.group_id, group.topics) = (g.name("offsets"), g.rng.random::<bool>().then(Vec::new));
                    let Some(topics) = &mut group.topics else { return };
                    g.list(topics, |g, t| { (t.name, t.topic_id) = (g.name("t"), g.topic_id()); g.indexes(&mut t.partition_indexes) });
                });
            }
            Request::FindCoordinator(r) => { r.key = g.name("g"); g.list(&mut r.coordinator_keys, |g, key| *key = g.name("g")) }
            Request::JoinGroup(r) => {
                (r.group_id, r.protocol_type, r.group_instance_id) = (g.name("g"), g.name("consumer"), Some(g.name("i")));
                (r.session_timeout_ms, r.rebalance_timeout_ms) = (10_000, g.number());
                g.list(&mut r.protocols, |g, p| (p.name, p.metadata) = (g.name("range"), g.metadata()));
            }
            Request::Heartbeat(r) => (r.group_id, r.member_id, r.generation_id) = (g.name("g"), g.name("m"), g.number()),
            Request::LeaveGroup(r) => {
                r.group_id = g.name("g");
                g.list(&mut r.members, |g, m| m.group_instance_id = Some(g.name("i")));
            }
            Request::SyncGroup(r) => {
                r.group_id = g.name("g");
                g.list(&mut r.assignments, |g, a| (a.member_id, a.assignment) = (g.name("m"), g.metadata()));
            }
            Request::DescribeGroups(r) => g.list(&mut r.groups, |g, id| *id = g.name("g")),
            Request::ListGroups(r) => g.list(&mut r.states_filter, |g, state| *state = g.name("Empty")),
            Request::ApiVersions(r) => {
                (r.client_software_name, r.client_software_version) = (g.name("a"), g.name("1"));
                if g.rng.random() { (r.cluster_id, r.node_id) = (Some(g.name("the-cluster")), BrokerId(g.number())) }
            }
            Request::CreateTopics(r) => {
                r.validate_only = g.rng.random();
                g.list(&mut r.topics, |g, t| {
                    (t.name, t.num_partitions, t.replication_factor) = (g.name("new"), g.number(), g.pick(&[-1, 1, i16::MAX]));
                    g.list(&mut t.configs, |g, c| (c.name, c.value) = g.config());
                    g.list(&mut t.assignments, |g, a| { a.partition_index = g.index(); g.brokers(&mut a.broker_ids) });
                });
            }
            Request::DeleteTopics(r) => {
                g.list(&mut r.topic_names, |g, name| *name = g.name("new"));
                g.entries = ENTRIES;
                g.list(&mut r.topics, |g, t| t.name = Some(g.name("new")));
            }
            Request::DeleteRecords(r) => g.list(&mut r.topics, |g, t| {
                t.name = g.name("t");
                g.list(&mut t.partitions, |g, p| (p.partition_index, p.offset) = (g.index(), Offset(g.number().into())));
            }),
            Request::InitProducerId(r) => (r.transactional_id, r.transaction_timeout_ms) = (Some(g.name("")), g.number()),
            Request::OffsetForLeaderEpoch(r) => g.list(&mut r.topics, |g, t| {
                t.topic = g.name("t");
                g.list(&mut t.partitions, |g, p| (p.partition, p.leader_epoch.0) = (g.index(), g.number()));
            }),
            Request::DescribeConfigs(r) => {
                (r.include_synonyms, r.include_documentation) = (true, true);
                g.list(&mut r.resources, |g, resource| {
                    (resource.resource_type, resource.resource_name) = g.resource();
                    g.list(resource.configuration_keys.insert(Vec::new()), |g, key| *key = g.name("retention.ms"));
                });
            }
            Request::AlterConfigs(r) => g.list(&mut r.resources, |g, resource| {
                (resource.resource_type, resource.resource_name) = g.resource();
                g.list(&mut resource.configs, |g, c| (c.name, c.value) = g.config());
            }),
            Request::IncrementalAlterConfigs(r) => g.list(&mut r.resources, |g, resource| {
                (resource.resource_type, resource.resource_name) = g.resource();
                g.list(&mut resource.configs, |g, c| ((c.name, c.value), c.config_operation) = (g.config(), g.pick(&[0, 1, 2, 3])));
            }),
            Request::AlterReplicaLogDirs(r) => g.list(&mut r.dirs, |g, dir| {
                dir.path = g.name("/data");
                g.list(&mut dir.topics, |g, t| { t.name = g.name("t"); g.indexes(&mut t.partitions) });
            }),
            Request::DescribeLogDirs(r) => g.list(r.topics.insert(Vec::new()), |g, t| { t.topic = g.name("t"); g.indexes(&mut t.partitions) }),
            Request::CreatePartitions(r) => {
                r.validate_only = true;
                g.list(&mut r.topics, |g, t| {
                    (t.name, t.count) = (g.name("t"), g.number());
                    g.list(t.assignments.insert(Vec::new()), |g, a| g.brokers(&mut a.broker_ids));
                });
            }
            Request::DeleteGroups(r) => g.list(&mut r.groups_names, |g, id| *id = g.name("g")),
            Request::ElectLeaders(r) => g.list(r.topic_partitions.insert(Vec::new()), |g, t| { t.topic = g.name("t"); g.indexes(&mut t.partitions) }),
            Request::AlterPartitionReassignments(r) => g.list(&mut r.topics, |g, t| {
                t.name = g.name("t");
                g.list(&mut t.partitions, |g, p| { p.partition_index = g.index(); g.brokers(p.replicas.insert(Vec::new())) });
            }),
            Request::ListPartitionReassignments(r) => {
                g.list(r.topics.insert(Vec::new()), |g, t| { t.name = g.name("t"); g.indexes(&mut t.partition_indexes) });
            }
            Request::OffsetDelete(r) => {
                r.group_id = g.name("offsets");
                g.list(&mut r.topics, |g, t| { t.name = g.name("t"); g.list(&mut t.partitions, |g, p| p.partition_index = g.index()) });
            }
            Request::Vote(r) => g.list(&mut r.topics, |g, t| { t.topic_name = g.name(METADATA); g.list(&mut t.partitions, |_, _| {}) }),
            Request::BeginQuorumEpoch(r) => g.list(&mut r.topics, |g, t| { t.topic_name = g.name(METADATA); g.list(&mut t.partitions, |_, _| {}) }),
            Request::EndQuorumEpoch(r) => g.list(&mut r.topics, |g, t| {
                t.topic_name = g.name(METADATA);
                g.list(&mut t.partitions, |g, p| g.brokers(&mut p.preferred_successors));
            }),
            Request::DescribeQuorum(r) => g.list(&mut r.topics, |g, t| { t.topic_name = g.name(METADATA); g.list(&mut t.partitions, |_, _| {}) }),
            Request::FetchSnapshot(r) => {
                r.max_bytes = g.number();
                g.list(&mut r.topics, |g, t| { t.name = g.name(METADATA); g.list(&mut t.partitions, |g, p| p.position = g.number().into()) });
            }
            Request::ReportHealth(r) => {
                (r.broker_id, r.wants_leaders) = (BrokerId(1), g.rng.random());
                g.list(&mut r.dirs, |g, dir| (dir.condition, dir.wait_ms) = (g.pick(&[-1, 4, i8::MAX]), g.number().into()));
                g.brokers(&mut r.unreachable_brokers);
            }
            Request::ReportLogEnds(r) => g.list(&mut r.logs, |g, log| {
                (log.topic_id, log.partition_index, log.end_offset) = (g.topic_id(), g.index(), Offset(g.number().into()));
            }),
            Request::DescribeCompaction(r) => (r.topic_id, r.partition_index) = (g.topic_id(), g.index()),
            Request::ResumeDeadLetters(r) => g.list(&mut r.partitions, |g, p| (p.group_id, p.topic_id, p.partition_index) = (g.name("workers"), g.topic_id(), g.index())),
            Request::FetchProducerState(r) => {
                r.max_bytes = g.number();
                g.list(&mut r.partitions, |g, p| (p.topic_id, p.partition_index, p.log_start_offset) = (g.topic_id(), g.index(), Offset(g.number().into())));
            }
            Request::AlterPartition(r) => {
                (r.broker_id, r.broker_epoch) = (BrokerId(1), g.rng.random_range(0..8));
                g.list(&mut r.topics, |g, t| {
                    t.topic_id = g.topic_id();
                    g.list(&mut t.partitions, |g, p| { p.partition_index = g.index(); g.brokers(&mut p.new_isr) });
                });
            }
            Request::AssignReplicasToDirs(r) => {
                (r.broker_id, r.broker_epoch) = (BrokerId(1), g.rng.random_range(0..8));
                g.list(&mut r.directories, |g, dir| {
                    dir.id = Uuid([7; 16]);
                    g.list(&mut dir.topics, |g, t| { t.topic_id = g.topic_id(); g.list(&mut t.partitions, |g, p| p.partition_index = g.index()) });
                });
            }
            Request::UpdateFeatures(r) => g.list(&mut r.feature_updates, |g, u| (u.feature, u.max_version_level) = (g.name("group.version"), 1)),
            Request::Envelope(r) => {
                let inner = g.pick(&[ApiKey::CreateTopics, ApiKey::ElectLeaders, ApiKey::AlterPartitionReassignments, ApiKey::Envelope]);
                r.request_data = g.frame(inner);
            }
            Request::DescribeCluster(r) => r.endpoint_type = g.pick(&[1, 2, i8::MAX]),
            Request::BrokerRegistration(r) => {
                (r.broker_id, r.cluster_id, r.rack) = (BrokerId(2), "the-cluster".to_owned(), Some(g.name("a")));
                g.list(&mut r.log_dirs, |g, dir| *dir = Uuid(g.rng.random()));
                g.list(&mut r.listeners, |g, l| (l.name, l.host) = (g.name("PLAINTEXT"), g.name("localhost")));
            }
            Request::BrokerHeartbeat(r) => { r.broker_id = BrokerId(2); g.list(&mut r.offline_log_dirs, |g, dir| *dir = Uuid(g.rng.random())) }
            Request::UnregisterBroker(r) => r.broker_id = BrokerId(g.pick(&[i32::MIN, 2, i32::MAX])),
            Request::UnregisterController(r) => r.controller_id = BrokerId(g.pick(&[i32::MIN, 1, 2, i32::MAX])),
            Request::AllocateProducerIds(r) => (r.broker_id, r.broker_epoch) = (BrokerId(g.number()), g.number().into()),
            Request::ConsumerGroupHeartbeat(r) => {
                (r.group_id, r.member_id, r.rebalance_timeout_ms) = (g.name("consumers"), g.name("m"), i32::MAX);
                let regexes = ["t".to_owned(), "(.*){1000}".to_owned(), "()".repeat(2_000), "((a{1000}){1000}){1000}".to_owned()];
                r.subscribed_topic_regex = Some(regexes[g.rng.random_range(0..regexes.len())].clone());
                r.topic_partitions = Some(Vec::new());
                g.list(r.subscribed_topic_names.insert(Vec::new()), |g, name| *name = g.name("t"));
            }
            Request::ConsumerGroupDescribe(r) => g.list(&mut r.group_ids, |g, id| *id = g.name("consumers")),
            Request::ControllerRegistration(r) => { r.controller_id = BrokerId(2); g.list(&mut r.features, |g, f| f.name = g.name("f")) }
            Request::GetTelemetrySubscriptions(r) => r.client_instance_id = g.topic_id(),
            Request::PushTelemetry(r) => {
                (r.client_instance_id, r.subscription_id, r.terminating) = (g.topic_id(), g.number(), g.rng.random());
                (r.compression_type, r.metrics.0) = (g.pick(&[i8::MIN, 0, 4, 12]), g.metadata());
            }
            Request::ShareGroupHeartbeat(r) => {
                (r.group_id, r.member_id, r.rack_id) = (g.name("workers"), g.name("m"), g.filter("rack"));
                g.list(r.subscribed_topic_names.insert(Vec::new()), |g, name| *name = g.name("t"));
            }
            Request::ShareGroupDescribe(r) => g.list(&mut r.group_ids, |g, id| *id = g.name("workers")),
            Request::StreamsGroupHeartbeat(r) => {
                (r.group_id, r.member_id, r.process_id, r.rebalance_timeout_ms) = (g.name("streams"), g.name("m"), g.filter("p"), g.number());
                (r.active_tasks, r.standby_tasks, r.warmup_tasks) = (Some(Vec::new()), Some(Vec::new()), Some(Vec::new()));
                r.instance_id = g.filter("i");
                g.list(r.task_offsets.insert(Vec::new()), |g, t| {
                    (t.subtopology_id, t.partition, t.offset) = (g.name("0"), g.index(), Offset(g.pick(&[i64::MIN, 0, i64::MAX])));
                });
                g.list(&mut r.topology.insert(Default::default()).subtopologies, |g, s| {
                    (s.subtopology_id, s.source_topics) = (g.name("0"), vec![g.name("t")]);
                    g.list(&mut s.repartition_source_topics, |g, t| (t.name, t.partitions) = (g.name("r"), g.number()));
                    g.list(&mut s.state_changelog_topics, |g, t| t.name = g.name("c"));
                });
            }
            Request::StreamsGroupDescribe(r) => { r.include_topology_description = g.pick(&[false, true]); g.list(&mut r.group_ids, |g, id| *id = g.name("streams")) }
            Request::StreamsGroupTopologyDescriptionUpdate(r) => {
                (r.group_id, r.member_id, r.topology_epoch) = (g.name("streams"), g.name("m"), g.number());
                g.list(&mut r.topology_description.subtopologies, |g, s| g.list(&mut s.nodes, |g, n| n.name = g.name("source")));
            }
            Request::ShareFetch(r) => {
                (r.group_id, r.member_id, r.max_records, r.max_bytes) = (g.filter("workers"), Some(g.name("m")), g.number(), g.number());
                g.list(&mut r.topics, |g, t| { t.topic_id = g.topic_id(); g.list(&mut t.partitions, |g, p| p.partition_index = g.index()) });
                g.list(&mut r.forgotten_topics_data, |g, t| { t.topic_id = g.topic_id(); g.indexes(&mut t.partitions) });
            }
            Request::ShareAcknowledge(r) => {
                (r.group_id, r.member_id, r.share_session_epoch) = (g.filter("workers"), Some(g.name("m")), g.number());
                g.list(&mut r.topics, |g, t| g.list(&mut t.partitions, |g, p| g.list(&mut p.acknowledgement_batches, |g, b| {
                    (b.last_offset, b.acknowledge_types) = (Offset(g.pick(&[-1, 0, i64::MAX])), vec![1]);
                })));
            }
            Request::InitializeShareGroupState(r) => {
                r.group_id = g.name("workers");
                g.list(&mut r.topics, |g, t| { t.topic_id = g.topic_id(); g.list(&mut t.partitions, |g, p| (p.partition, p.state_epoch) = (g.index(), g.number())) });
            }
            Request::ReadShareGroupState(r) => {
                r.group_id = g.name("workers");
                g.list(&mut r.topics, |g, t| { t.topic_id = g.topic_id(); g.list(&mut t.partitions, |g, p| p.partition = g.index()) });
            }
            Request::WriteShareGroupState(r) => {
                r.group_id = g.name("workers");
                g.list(&mut r.topics, |g, t| { t.topic_id = g.topic_id(); g.list(&mut t.partitions, |g, p| {
                    (p.partition, p.state_epoch, p.start_offset) = (g.index(), -1, Offset(g.pick(&[-1, 0, i64::MAX])));
                    g.list(&mut p.state_batches, |g, b| (b.last_offset, b.delivery_count) = (Offset(g.pick(&[-1, 0, i64::MAX - 1, i64::MAX])), i16::MAX));
                }) });
            }
            Request::DeleteShareGroupState(r) => {
                r.group_id = g.name("workers");
                g.list(&mut r.topics, |g, t| { t.topic_id = g.topic_id(); g.list(&mut t.partitions, |g, p| p.partition = g.index()) });
            }
            Request::ReadShareGroupStateSummary(r) => {
                r.group_id = g.name("workers");
                g.list(&mut r.topics, |g, t| { t.topic_id = g.topic_id(); g.list(&mut t.partitions, |g, p| p.partition = g.index()) });
            }
            Request::DescribeShareGroupOffsets(r) => g.list(&mut r.groups, |g, group| {
                group.group_id = g.name("workers");
                g.list(group.topics.insert(Vec::new()), |g, t| { t.topic_name = g.name("t"); g.indexes(&mut t.partitions) });
            }),
            Request::AlterShareGroupOffsets(r) => {
                r.group_id = g.name("workers");
                g.list(&mut r.topics, |g, t| {
                    t.topic_name = g.name("t");
                    g.list(&mut t.partitions, |g, p| (p.partition_index, p.start_offset) = (g.index(), Offset(g.pick(&[i64::MIN, 0, i64::MAX]))));
                });
            }
            Request::DeleteShareGroupOffsets(r) => { r.group_id = g.name("workers"); g.list(&mut r.topics, |g, t| t.topic_name = g.name("t")) }
            Request::ListConfigResources(r) => g.list(&mut r.resource_types, |g, kind| *kind = g.resource().0),
            Request::DescribeTopicPartitions(r) => { r.response_partition_limit = g.number(); g.list(&mut r.topics, |g, t| t.name = g.name("t")) }
            Request::AddRaftVoter(r) => { r.voter_id = BrokerId(2); g.list(&mut r.listeners, |g, l| (l.name, l.host) = (g.name("CONTROLLER"), g.name("localhost"))) }
            Request::RemoveRaftVoter(r) => (r.cluster_id, r.voter_id) = (Some(g.name("the-cluster")), BrokerId(g.number())),
            Request::UpdateRaftVoter(r) => g.list(&mut r.listeners, |g, l| (l.name, l.host) = (g.name("CONTROLLER"), g.name("localhost"))),
            Request::AddPartitionsToTxn(r) => {
                (r.v3_and_below_transactional_id, r.v3_and_below_producer_id, r.v3_and_below_producer_epoch) = g.producer();
                g.list(&mut r.v3_and_below_topics, |g, t| { t.name = g.name("t"); g.indexes(&mut t.partitions) });
                g.entries = ENTRIES;
                g.list(&mut r.transactions, |g, txn| {
                    ((txn.transactional_id, txn.producer_id, txn.producer_epoch), txn.verify_only) = (g.producer(), g.rng.random());
                    g.list(&mut txn.topics, |g, t| { t.name = g.name("t"); g.indexes(&mut t.partitions) });
                });
            }
            Request::AddOffsetsToTxn(r) => ((r.transactional_id, r.producer_id, r.producer_epoch), r.group_id) = (g.producer(), g.name("g")),
            Request::EndTxn(r) => ((r.transactional_id, r.producer_id, r.producer_epoch), r.committed) = (g.producer(), g.rng.random()),
            Request::WriteTxnMarkers(r) => g.list(&mut r.markers, |g, m| {
                ((_, m.producer_id, m.producer_epoch), m.coordinator_epoch) = (g.producer(), g.number());
                g.list(&mut m.topics, |g, t| { t.name = g.name("t"); g.indexes(&mut t.partition_indexes) });
            }),
            Request::TxnOffsetCommit(r) => {
                ((r.transactional_id, r.producer_id, r.producer_epoch), r.group_id) = (g.producer(), g.name("offsets"));
                g.list(&mut r.topics, |g, t| {
                    (t.name, t.topic_id) = (g.name("t"), g.topic_id());
                    g.list(&mut t.partitions, |g, p| (p.partition_index, p.committed_metadata) = (g.index(), Some("m".repeat(g.length(4096)))));
                });
            }
            Request::SaslHandshake(r) => r.mechanism = g.name("PLAIN"),
            Request::SaslAuthenticate(r) => r.auth_bytes = g.metadata(),
            Request::DescribeAcls(r) => {
                (r.resource_type_filter, r.pattern_type_filter, r.operation, r.permission_type) = (1, g.pick(&[1, 2, 3]), 1, 1);
                (r.resource_name_filter, r.principal_filter, r.host_filter) = (g.filter("t"), None, None);
            }
            Request::CreateAcls(r) => g.list(&mut r.creations, |g, acl| {
                (acl.resource_type, acl.resource_pattern_type, acl.operation, acl.permission_type) = (2, g.pick(&[3, 4]), 2, 3);
                let principal = if g.rng.random() { "User:*".to_owned() } else { format!("User:{}", g.index()) };
                (acl.resource_name, acl.principal, acl.host) = (g.name("other"), principal, "*".to_owned());
            }),
            Request::DeleteAcls(r) => g.list(&mut r.filters, |g, f| {
                (f.resource_type_filter, f.pattern_type_filter, f.operation, f.permission_type) = (1, g.pick(&[1, 2, 3]), 1, 1);
                (f.resource_name_filter, f.principal_filter, f.host_filter) = (g.filter("t"), g.filter("User:0"), None);
            }),
            Request::DescribeClientQuotas(r) => g.list(&mut r.components, |g, c| (c.entity_type, c.match_type, c.match_name) = (g.name("user"), 2, None)),
            Request::AlterClientQuotas(r) => g.list(&mut r.entries, |g, entry| {
                entry.entity = vec![Default::default()];
                (entry.entity[0].entity_type, entry.entity[0].entity_name) = ("user".to_owned(), Some(format!("{}{}", g.name("u"), g.index())));
                g.list(&mut entry.ops, |g, op| (op.key, op.value) = (g.name("request_percentage"), Float64::new(g.number().into())));
            }),
            Request::DescribeUserScramCredentials(r) => g.list(r.users.insert(Vec::new()), |g, user| user.name = g.name("u")),
            Request::AlterUserScramCredentials(r) => g.list(&mut r.upsertions, |g, u| {
                (u.name, u.mechanism, u.iterations) = (format!("{}{}", g.name("u"), g.index()), 1, g.pick(&[4096, 4096, i32::MAX]));
                (u.salt, u.salted_password) = (vec![1; g.length(BYTES / 4)].into(), vec![1; 32].into());
            }),
            Request::DescribeProducers(r) => g.list(&mut r.topics, |g, t| { t.name = g.name("t"); g.indexes(&mut t.partition_indexes) }),
            Request::DescribeTransactions(r) => g.list(&mut r.transactional_ids, |g, id| *id = g.name("txn")),
            Request::ListTransactions(r) => {
                r.transactional_id_pattern = Some(g.pick(&["txn", "(.*){1000}", "((a{1000}){1000}){1000}"]).to_owned());
                g.list(&mut r.state_filters, |g, state| *state = g.name("Ongoing"));
            }
        }
    }

    /// The type and name of a topic, broker, client metrics subscription or group.
    fn resource(&mut self) -> (i8, String) {
        let (kind, name) = self.pick(&[(2, "t"), (4, "1"), (16, "s"), (32, "g")]);
        (kind, self.name(name))
    }
}

const METADATA: &str = "__cluster_metadata";

/// A request of `api` with default values.
fn empty(api: ApiKey) -> Request {
    macro_rules! defaults {
        ($($api:ident)*) => { match api { $(ApiKey::$api => Request::$api(Default::default()),)* } };
    }
    defaults! {
        Produce Fetch ListOffsets Metadata OffsetCommit OffsetFetch FindCoordinator JoinGroup Heartbeat LeaveGroup SyncGroup
        DescribeGroups ListGroups ApiVersions CreateTopics DeleteTopics DeleteRecords InitProducerId OffsetForLeaderEpoch
        DescribeConfigs AlterConfigs AlterReplicaLogDirs DescribeLogDirs CreatePartitions DeleteGroups ElectLeaders
        IncrementalAlterConfigs AlterPartitionReassignments ListPartitionReassignments OffsetDelete Vote BeginQuorumEpoch EndQuorumEpoch
        DescribeQuorum AlterPartition UpdateFeatures Envelope FetchSnapshot DescribeCluster BrokerRegistration BrokerHeartbeat
        UnregisterBroker AllocateProducerIds ConsumerGroupHeartbeat ConsumerGroupDescribe ControllerRegistration AssignReplicasToDirs
        ListConfigResources DescribeTopicPartitions AddRaftVoter RemoveRaftVoter UpdateRaftVoter GetTelemetrySubscriptions PushTelemetry
        UnregisterController AddPartitionsToTxn AddOffsetsToTxn EndTxn WriteTxnMarkers TxnOffsetCommit SaslHandshake
        SaslAuthenticate DescribeAcls CreateAcls DeleteAcls DescribeClientQuotas AlterClientQuotas
        DescribeUserScramCredentials AlterUserScramCredentials DescribeProducers DescribeTransactions ListTransactions
        StreamsGroupHeartbeat StreamsGroupDescribe StreamsGroupTopologyDescriptionUpdate
        ShareGroupHeartbeat ShareGroupDescribe ShareFetch ShareAcknowledge InitializeShareGroupState ReadShareGroupState WriteShareGroupState
        DeleteShareGroupState ReadShareGroupStateSummary DescribeShareGroupOffsets AlterShareGroupOffsets DeleteShareGroupOffsets
        ReportHealth ReportLogEnds DescribeCompaction FetchProducerState ResumeDeadLetters
    }
}
