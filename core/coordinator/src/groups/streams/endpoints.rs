//! Which partitions are served at which `application.server`, for interactive queries.

use super::StreamsGroup;
use super::tasks::Role;
use super::topology::Topology;
use crate::Topics;
use crate::groups::consumer::PartitionSet;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::wire::api::streams_group_heartbeat::{
    Endpoint, EndpointToPartitions, TopicPartition,
};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

impl StreamsGroup {
    /// The epoch of the endpoints, and the endpoints themselves if the member has another epoch.
    ///
    /// Members only compare the epoch for equality. It is a hash of the endpoints, so it needs no
    /// record to survive a failover.
    pub(super) fn endpoints(
        &mut self,
        known: i32,
        topology: &Topology,
        topics: &dyn Topics,
    ) -> (i32, Option<Vec<EndpointToPartitions>>) {
        if self.transient.endpoints_epoch == Some(known) {
            return (known, None);
        }
        let all = self.list_endpoints(topology, topics);
        let epoch = if all.is_empty() {
            0
        } else {
            (BuildHasherDefault::<DefaultHasher>::new().hash_one(&all) >> 33).max(1) as i32
        };
        self.transient.endpoints_epoch = Some(epoch);
        (epoch, (epoch != known).then_some(all))
    }

    /// The threads of a process have the same endpoint, and clients keep one entry for each.
    fn list_endpoints(
        &self,
        topology: &Topology,
        topics: &dyn Topics,
    ) -> Vec<EndpointToPartitions> {
        let mut by_endpoint: SortedMap<(&str, u16), PartitionSet> = SortedMap::new();
        for (id, endpoint) in
            self.details.iter().filter_map(|(id, details)| Some((id, details.endpoint.as_ref()?)))
        {
            let tasks = by_endpoint.entry((&endpoint.host, endpoint.port)).or_default();
            for (key, indexes) in self
                .members
                .members()
                .get(id)
                .into_iter()
                .flat_map(|member| &member.current.assigned)
            {
                tasks.entry(*key).or_default().extend(indexes.keys());
            }
        }
        let describe = |((host, port), tasks): ((&str, u16), PartitionSet)| EndpointToPartitions {
            user_endpoint: Endpoint { host: host.to_owned(), port },
            active_partitions: partitions(&tasks, Role::Active, topology, topics),
            standby_partitions: partitions(&tasks, Role::Standby, topology, topics),
        };
        by_endpoint.into_iter().map(describe).collect()
    }
}

/// A topic may have fewer partitions than its subtopology has tasks.
fn partitions(
    tasks: &PartitionSet,
    role: Role,
    topology: &Topology,
    topics: &dyn Topics,
) -> Vec<TopicPartition> {
    let mut all = Vec::new();
    for (id, indexes) in topology.named(role, tasks) {
        for topic in topology.subtopology(role.key(id)).into_iter().flat_map(|it| it.inputs()) {
            let count = topics.by_name(topic).map_or(0, |(_, count)| count);
            let partitions: Vec<_> =
                indexes.iter().copied().take_while(|index| index.0 < count).collect();
            if !partitions.is_empty() {
                all.push(TopicPartition { topic: topic.to_owned(), partitions });
            }
        }
    }
    all
}
