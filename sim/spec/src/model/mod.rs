//! The state of a sequence's resources, and a rule for each API that gives the allowed responses in
//! that state.

pub(crate) mod apis;
pub(crate) mod cluster;
pub(crate) mod differences;
pub(crate) mod history;
pub(crate) mod register;
pub(crate) mod rule;

pub(crate) mod admin;

pub(crate) mod groups;

pub(crate) mod log;
pub(crate) mod share;
pub(crate) mod transactions;

use cluster::Cluster;
use klamm_protocol::id::{
    BrokerId, LeaderEpoch, PartitionIndex, ProducerEpoch, ProducerId, Sequence, Uuid,
};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The start of the names of all sequences' resources.
pub(crate) const NAMESPACE: &str = "klamm-spec-";

/// A topic's name and a partition's index.
pub(crate) type TopicPartition = (String, PartitionIndex);

/// One possible state of the cluster. It is cloned for each request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    /// The start of every name that belongs to the sequence. The model knows nothing about other
    /// names.
    pub prefix: String,
    pub cluster: Rc<Cluster>,
    pub topics: BTreeMap<String, Topic>,
    pub admin: admin::Admin,
    pub groups: groups::Groups,
    pub transactions: transactions::Transactions,
    pub sessions: log::Sessions,
    pub share: Option<share::SharePartition>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Topic {
    /// Zero until a response has shown it.
    pub id: Uuid,
    /// The configs that are set on the topic itself.
    pub configs: BTreeMap<String, String>,
    pub partitions: Vec<Partition>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Partition {
    pub leader: BrokerId,
    pub leader_epoch: LeaderEpoch,
    /// Empty until a response has shown the placement.
    pub replicas: Vec<BrokerId>,
    pub isr: Vec<BrokerId>,
    /// Whether a replica was ever copied to another broker or log directory.
    pub was_moved: bool,
    /// The last leader epoch in which a write with acks=all has shown that the followers fetch.
    pub replicated_epoch: Option<LeaderEpoch>,
    /// The batches whose sequence error was deferred since the last move.
    pub deferred: BTreeSet<(LeaderEpoch, ProducerId, ProducerEpoch, Sequence)>,
    pub log: log::Log,
}

impl Model {
    pub(crate) fn owns(&self, name: &str) -> bool {
        name.starts_with(&self.prefix)
    }

    pub(crate) fn topic_name(&self, id: Uuid) -> Option<&String> {
        self.topics.iter().find(|(_, topic)| topic.id == id).map(|(name, _)| name)
    }

    pub(crate) fn partition(&self, topic: &str, index: PartitionIndex) -> Option<&Partition> {
        self.topics.get(topic)?.partitions.get(usize::try_from(index.0).ok()?)
    }

    pub(crate) fn partition_mut(
        &mut self,
        topic: &str,
        index: PartitionIndex,
    ) -> Option<&mut Partition> {
        self.topics.get_mut(topic)?.partitions.get_mut(usize::try_from(index.0).ok()?)
    }

    /// The partitions that have been written to.
    pub(crate) fn used_partitions(&self) -> BTreeMap<TopicPartition, &Partition> {
        let all = self.topics.iter().flat_map(|(name, topic)| {
            (0..).map(|index| (name.clone(), PartitionIndex(index))).zip(&topic.partitions)
        });
        all.filter(|(_, it)| !it.log.is_unused()).collect()
    }

    /// The effective value of a topic's config, or "" if the broker has no such config.
    pub(crate) fn topic_config(&self, topic: &str, key: &str) -> &str {
        let own = self.topics.get(topic).and_then(|topic| topic.configs.get(key));
        own.or_else(|| self.cluster.topic_defaults.get(key)?.value.as_ref())
            .map_or("", String::as_str)
    }
}
