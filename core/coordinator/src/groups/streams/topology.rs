//! The topology of a streams group, as its first member sent it.

use super::tasks::Role;
use crate::groups::capacity::ENTRY_BYTES;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::Uuid;
use klamm_protocol::topic::name;
use klamm_protocol::wire::api::streams_group_heartbeat::{self as wire, Subtopology, TopicInfo};
use std::collections::BTreeMap;

const SUBTOPOLOGIES_MAX: usize = 1_000;
/// Every assignment repeats the ids, and is estimated at this size per task. Kafka Streams uses
/// small numbers.
const ID_BYTES_MAX: usize = ENTRY_BYTES;
/// Estimated memory. It also keeps the record below the size that Kafka's coordinator can write.
const BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::groups) struct Topology {
    wire: wire::Topology,
    /// The position of each subtopology, by its active key and by each topic that it reads.
    by_key: SortedMap<Uuid, usize>,
    by_input: SortedMap<String, usize>,
    bytes: usize,
}

impl Topology {
    pub(super) fn new(wire: wire::Topology) -> Self {
        let numbered = || wire.subtopologies.iter().enumerate();
        let by_key =
            numbered().map(|(at, it)| (Role::Active.key(&it.subtopology_id), at)).collect();
        let by_input = numbered()
            .flat_map(|(at, it)| it.inputs().map(move |topic| (topic.to_owned(), at)))
            .collect();
        Self { by_key, by_input, bytes: wire.subtopologies.iter().map(bytes_of).sum(), wire }
    }

    /// Checks what does not depend on the cluster's topics.
    pub(super) fn validate(&self) -> Result<(), String> {
        if self.subtopologies().len() > SUBTOPOLOGIES_MAX || self.bytes > BYTES_MAX {
            return Err(format!(
                "A topology can have at most {SUBTOPOLOGIES_MAX} subtopologies and {BYTES_MAX} \
                 bytes."
            ));
        }
        if self.epoch() < 0 {
            return Err("The topology epoch must not be negative.".to_owned());
        }
        if self.by_key.len() < self.subtopologies().len() {
            return Err("Two subtopologies have the same id.".to_owned());
        }
        self.subtopologies().iter().try_for_each(validate_subtopology)
    }

    pub(super) fn wire(&self) -> &wire::Topology {
        &self.wire
    }

    pub(super) fn epoch(&self) -> i32 {
        self.wire.epoch
    }

    pub(super) fn subtopologies(&self) -> &[Subtopology] {
        &self.wire.subtopologies
    }

    /// Estimated memory, including that of its `Layout`.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The order of the subtopologies does not matter.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let has =
            |it: &Subtopology| other.subtopology(Role::Active.key(&it.subtopology_id)) == Some(it);
        self.epoch() == other.epoch()
            && self.subtopologies().len() == other.subtopologies().len()
            && self.subtopologies().iter().all(has)
    }

    /// The subtopology of a key in either role.
    pub(super) fn subtopology(&self, key: Uuid) -> Option<&Subtopology> {
        self.by_key.get(&Role::Active.convert_key(key)).map(|at| &self.subtopologies()[*at])
    }

    /// The id of the subtopology that reads a topic.
    pub(super) fn reader_of(&self, topic: &str) -> Option<&str> {
        self.by_input.get(topic).map(|at| self.subtopologies()[*at].subtopology_id.as_str())
    }

    /// The entries of one role, by subtopology id.
    pub(super) fn named<'a, T>(
        &'a self,
        role: Role,
        by_key: &'a BTreeMap<Uuid, T>,
    ) -> SortedMap<&'a str, &'a T> {
        let of_role = by_key.iter().filter(|(key, _)| Role::of(**key) == role);
        of_role
            .filter_map(|(key, value)| {
                Some((self.subtopology(*key)?.subtopology_id.as_str(), value))
            })
            .collect()
    }

    /// The topics that must exist.
    pub(super) fn required_topics(&self) -> impl Iterator<Item = &str> {
        self.subtopologies().iter().flat_map(|it| {
            it.inputs().chain(it.state_changelog_topics.iter().map(|topic| topic.name.as_str()))
        })
    }
}

fn validate_subtopology(it: &Subtopology) -> Result<(), String> {
    if it.subtopology_id.len() > ID_BYTES_MAX {
        return Err(format!("The id of a subtopology can have at most {ID_BYTES_MAX} bytes."));
    }
    for list in [&it.state_changelog_topics, &it.repartition_source_topics] {
        if list.iter().map(|topic| topic.name.as_str()).collect::<SortedSet<_>>().len() < list.len()
        {
            return Err(format!(
                "Subtopology {} lists an internal topic twice.",
                it.subtopology_id
            ));
        }
    }
    for topic in it.topics() {
        name::validate(topic)?;
        if name::is_internal(topic) {
            return Err(format!("A topology cannot use the internal topic {topic}."));
        }
    }
    if let Some(TopicInfo { name, partitions, .. }) =
        it.state_changelog_topics.iter().find(|topic| topic.partitions != 0)
    {
        return Err(format!(
            "Changelog topic {name} must have an undefined partition count, but it is set to \
             {partitions}."
        ));
    }
    for TopicInfo { name, partitions, topic_configs, .. } in it.internal_topics() {
        if *partitions < 0
            || topic_configs
                .iter()
                .map(|config| config.key.as_str())
                .collect::<SortedSet<_>>()
                .len()
                < topic_configs.len()
        {
            return Err(format!(
                "Topic {name} has a negative partition count or a duplicate config."
            ));
        }
    }
    let are_below = |indexes: &[i16], len: usize| {
        indexes.iter().all(|index| usize::try_from(*index).is_ok_and(|index| index < len))
    };
    for group in &it.copartition_groups {
        if !are_below(&group.source_topics, it.source_topics.len())
            || !are_below(&group.repartition_source_topics, it.repartition_source_topics.len())
        {
            return Err(format!(
                "A copartition group of subtopology {} refers to a topic that it does not read.",
                it.subtopology_id
            ));
        }
    }
    if it.inputs().next().is_none() {
        return Err(format!("No source topics found for subtopology {}", it.subtopology_id));
    }
    Ok(())
}

fn bytes_of(it: &Subtopology) -> usize {
    let topics: usize = it.topics().map(|topic| 4 * (ENTRY_BYTES + topic.len())).sum();
    let configs = it
        .internal_topics()
        .flat_map(|topic| &topic.topic_configs)
        .map(|config| ENTRY_BYTES + 4 * (config.key.len() + config.value.len()));
    let groups = it.copartition_groups.iter();
    let entries = groups.map(|group| {
        2 + group.source_topics.len()
            + group.source_topic_regex.len()
            + group.repartition_source_topics.len()
    });
    4 * ENTRY_BYTES
        + it.subtopology_id.len()
        + topics
        + configs.sum::<usize>()
        + entries.sum::<usize>() * ENTRY_BYTES
}
