//! Derives from a topology and the cluster's topics how many partitions each internal topic needs,
//! and how many tasks each subtopology has.
//!
//! The counts must equal those of Kafka's `InternalTopicManager`, or a group would stop when its
//! coordinator changes to the other program.

use super::topology::Topology;
use crate::Topics;
use crate::groups::consumer::metadata_hash;
use crate::groups::java_hash;
use klamm_protocol::collections::{SharedSort as _, SortedMap, SortedSet};
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreatableTopicConfig};
use klamm_protocol::wire::api::streams_group_heartbeat::{
    CopartitionGroup, KeyValue, Status, Subtopology, TopicInfo,
};

/// Kafka's status codes.
const MISSING_SOURCE_TOPICS: i8 = 1;
const INCORRECTLY_PARTITIONED_TOPICS: i8 = 2;
const MISSING_INTERNAL_TOPICS: i8 = 3;

/// The partitions that all subtopologies read together. It bounds the tasks, and the partitions
/// listed for endpoints.
const INPUT_PARTITIONS_MAX: i64 = 100_000;
/// Passes over the subtopologies to derive the repartition topics. Each resolves at least one more
/// step of a chain, and usually ten.
const PASSES_MAX: usize = 128;
/// Topics that one heartbeat creates.
const CREATED_MAX: usize = 250;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) metadata_hash: i64,
    /// Why no tasks can be assigned.
    pub(super) problem: Option<Status>,
    /// The partitions that each internal topic needs.
    needed: SortedMap<String, i32>,
    /// By subtopology id.
    tasks: SortedMap<String, i32>,
}

enum Failure {
    /// It depends on the topics, so members wait.
    Status(i8, String),
    Invalid(&'static str),
}

impl Layout {
    /// Fails if no topics can make the topology work.
    pub(super) fn new(topology: &Topology, topics: &dyn Topics) -> Result<Self, &'static str> {
        let mut counts = Counts { topology, topics, needed: SortedMap::new() };
        let problem = match counts.derive() {
            Ok(()) => None,
            Err(Failure::Status(status_code, status_detail)) => {
                Some(Status { status_code, status_detail })
            }
            Err(Failure::Invalid(why)) => return Err(why),
        };
        Ok(Self {
            metadata_hash: metadata_hash(topology.required_topics(), topics),
            problem,
            needed: counts
                .needed
                .iter()
                .map(|(name, count)| ((*name).to_owned(), *count))
                .collect(),
            tasks: topology
                .subtopologies()
                .iter()
                .map(|it| (it.subtopology_id.clone(), counts.tasks(it)))
                .collect(),
        })
    }

    pub(super) fn is_ready(&self) -> bool {
        self.problem.is_none()
    }

    /// The number of tasks of a subtopology. None are assigned unless the layout is ready.
    pub(super) fn tasks(&self, subtopology: &str) -> i32 {
        if self.is_ready() { self.tasks.get(subtopology).copied().unwrap_or(0) } else { 0 }
    }

    pub(super) fn partitions(&self, topic: &TopicInfo) -> i32 {
        self.needed.get(&topic.name).copied().unwrap_or(topic.partitions)
    }

    /// The internal topics that do not exist, if nothing else is wrong.
    pub(super) fn topics_to_create(
        &self,
        topology: &Topology,
        topics: &dyn Topics,
    ) -> Vec<CreatableTopic> {
        if self.problem.as_ref().is_none_or(|status| status.status_code != MISSING_INTERNAL_TOPICS)
        {
            return Vec::new();
        }
        let config = |KeyValue { key, value }: &KeyValue| CreatableTopicConfig {
            name: key.clone(),
            value: Some(value.clone()),
        };
        let creatable = |topic: &TopicInfo| CreatableTopic {
            name: topic.name.clone(),
            num_partitions: self.partitions(topic),
            replication_factor: if topic.replication_factor == 0 {
                -1
            } else {
                topic.replication_factor
            },
            configs: topic.topic_configs.iter().map(config).collect(),
            ..Default::default()
        };
        let internal = topology.subtopologies().iter().flat_map(Subtopology::internal_topics);
        let mut seen = SortedSet::new();
        let missing = internal.filter(|topic| {
            topics.by_name(&topic.name).is_none() && seen.insert(topic.name.as_str())
        });
        missing.take(CREATED_MAX).map(creatable).collect()
    }
}

struct Counts<'a> {
    topology: &'a Topology,
    topics: &'a dyn Topics,
    needed: SortedMap<&'a str, i32>,
}

impl<'a> Counts<'a> {
    fn derive(&mut self) -> Result<(), Failure> {
        let subtopologies = in_kafka_order(self.topology);
        if let Some(missing) =
            self.missing(subtopologies.iter().flat_map(|it| &it.source_topics).map(String::as_str))
        {
            return Err(Failure::Status(
                MISSING_SOURCE_TOPICS,
                format!("Source topics {missing} are missing."),
            ));
        }
        let repartitioned = subtopologies.iter().flat_map(|it| &it.repartition_source_topics);
        self.needed = repartitioned
            .filter(|topic| topic.partitions != 0)
            .map(|topic| (topic.name.as_str(), topic.partitions))
            .collect();
        let fixed = self.needed.clone();
        self.derive_repartition_topics(subtopologies.clone())?;
        let only_fixed_count =
            fixed.values().copied().max().filter(|max| fixed.values().all(|count| count == max));
        for it in &subtopologies {
            for group in &it.copartition_groups {
                self.copartition(it, group, &fixed, only_fixed_count)?;
            }
        }
        for it in &subtopologies {
            let tasks = self.tasks(it);
            self.needed
                .extend(it.state_changelog_topics.iter().map(|topic| (topic.name.as_str(), tasks)));
        }
        self.check_topics()
    }

    /// A repartition topic gets as many partitions as the largest known input of the first
    /// subtopology that writes to it.
    fn derive_repartition_topics(
        &mut self,
        mut pending: Vec<&'a Subtopology>,
    ) -> Result<(), Failure> {
        for _ in 0..PASSES_MAX {
            pending.retain(|it| {
                let sources = it.source_topics.iter().filter_map(|topic| self.existing(topic));
                let known = it
                    .repartition_source_topics
                    .iter()
                    .filter_map(|topic| self.needed.get(topic.name.as_str()).copied());
                let Some(count) = sources.chain(known).max() else { return true };
                for sink in &it.repartition_sink_topics {
                    self.needed.entry(sink).or_insert(count);
                }
                false
            });
        }
        let mut repartitioned =
            self.topology.subtopologies().iter().flat_map(|it| &it.repartition_source_topics);
        if repartitioned.all(|topic| self.needed.contains_key(topic.name.as_str())) {
            return Ok(());
        }
        Err(Failure::Invalid(
            "The partitions of a repartition topic are unknown, because it is in a loop or no \
             subtopology writes to it.",
        ))
    }

    /// Gives the repartition topics of a join the partition count of its other topics.
    fn copartition(
        &mut self,
        it: &'a Subtopology,
        group: &CopartitionGroup,
        fixed: &SortedMap<&str, i32>,
        only_fixed_count: Option<i32>,
    ) -> Result<(), Failure> {
        let sources = group
            .source_topics
            .iter()
            .filter_map(|at| it.source_topics.get(usize::try_from(*at).ok()?));
        let repartitioned = group.repartition_source_topics.iter();
        let repartitioned = repartitioned.filter_map(|at| {
            Some(&it.repartition_source_topics.get(usize::try_from(*at).ok()?)?.name)
        });
        let given =
            sources.chain(repartitioned.clone().filter(|topic| fixed.contains_key(topic.as_str())));
        let given: SortedMap<&str, i32> =
            given.map(|topic| (topic.as_str(), self.count(topic))).collect();
        let largest = given.values().copied().max();
        if let Some((odd, count)) = given.iter().find(|(_, count)| Some(**count) != largest) {
            let detail = format!(
                "Copartitioned topics differ: {odd} has {count} partitions instead of {}.",
                largest.unwrap_or(0)
            );
            return Err(Failure::Status(INCORRECTLY_PARTITIONED_TOPICS, detail));
        }
        // Kafka takes a fixed count from anywhere in the topology. Topics that a classic group
        // created have the largest count instead.
        let of_topology = only_fixed_count.filter(|fixed| {
            repartitioned.clone().filter_map(|topic| self.existing(topic)).all(|it| it == *fixed)
        });
        let count = largest
            .or(of_topology)
            .or_else(|| repartitioned.clone().map(|topic| self.count(topic)).max())
            .unwrap_or(0);
        self.needed.extend(
            repartitioned
                .filter(|topic| !fixed.contains_key(topic.as_str()))
                .map(|topic| (topic.as_str(), count)),
        );
        Ok(())
    }

    fn check_topics(&self) -> Result<(), Failure> {
        let subtopologies = self.topology.subtopologies().iter();
        let internal = subtopologies
            .clone()
            .flat_map(Subtopology::internal_topics)
            .map(|topic| topic.name.as_str());
        for (topic, needed) in subtopologies
            .clone()
            .flat_map(Subtopology::internal_topics)
            .map(|it| (&it.name, self.needed[&*it.name]))
        {
            if let Some(found) = self.existing(topic).filter(|found| *found != needed) {
                let detail = format!(
                    "Existing topic {topic} has different number of partitions: expected \
                     {needed}, found {found}"
                );
                return Err(Failure::Status(INCORRECTLY_PARTITIONED_TOPICS, detail));
            }
        }
        if subtopologies
            .flat_map(Subtopology::inputs)
            .map(|topic| i64::from(self.count(topic)))
            .sum::<i64>()
            > INPUT_PARTITIONS_MAX
        {
            let detail = format!("A topology can read at most {INPUT_PARTITIONS_MAX} partitions.");
            return Err(Failure::Status(INCORRECTLY_PARTITIONED_TOPICS, detail));
        }
        let Some(missing) = self.missing(internal) else { return Ok(()) };
        Err(Failure::Status(
            MISSING_INTERNAL_TOPICS,
            format!("Internal topics are missing: {missing}"),
        ))
    }

    fn existing(&self, topic: &str) -> Option<i32> {
        self.topics.by_name(topic).map(|(_, count)| count)
    }

    /// The partitions that a topic has, or will have.
    fn count(&self, topic: &str) -> i32 {
        self.existing(topic).or_else(|| self.needed.get(topic).copied()).unwrap_or(0)
    }

    fn tasks(&self, it: &Subtopology) -> i32 {
        it.inputs().map(|topic| self.count(topic)).max().unwrap_or(0)
    }

    /// A short list of the topics that do not exist.
    fn missing<'t>(&self, topics: impl Iterator<Item = &'t str>) -> Option<String> {
        let missing: SortedSet<&str> =
            topics.filter(|topic| self.existing(topic).is_none()).collect();
        let shown = missing.iter().take(3).copied().collect::<Vec<_>>().join(", ");
        match missing.len() {
            0 => None,
            1..=3 => Some(shown),
            all => Some(format!("{shown} and {} additional topics", all - 3)),
        }
    }
}

/// Kafka's counts depend on the order in which it visits the subtopologies, which is that of a Java
/// `HashMap` of their ids.
fn in_kafka_order(topology: &Topology) -> Vec<&Subtopology> {
    let mut all: Vec<&Subtopology> = topology.subtopologies().iter().collect();
    let buckets = (all.len() * 4).div_ceil(3).next_power_of_two().max(16);
    all.shared_sort_by_key(|it| {
        let hash = java_hash(&it.subtopology_id).cast_unsigned();
        (hash ^ (hash >> 16)) as usize % buckets
    });
    all
}
