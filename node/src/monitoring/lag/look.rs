//! One poll of a cluster: gets log end offsets from the leaders, then members and committed offsets
//! from the coordinators.
//!
//! End offsets are read first, so that a commit made during the poll shows as zero lag instead of
//! as false lag.

use super::config::{Groups, Watched};
use super::descriptions;
use super::tails::Tails;
use anyhow::{Result, bail};
use klamm_client::lag::Observation;
use klamm_net::client::Connector;
use klamm_net::client::admin::Admin;
use klamm_protocol::ApiKey;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex};
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::name;
use klamm_protocol::topic::{Topic, TopicPartition};
use klamm_protocol::wire::api::list_groups::{ListGroupsRequest, ListedGroup};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::wire::api::metadata::{MetadataResponse, MetadataResponseBroker};
use klamm_protocol::wire::api::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a broker may take to answer. The others wait for it.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Partitions asked for in one request.
const PARTITIONS_AT_ONCE: usize = 1000;
/// Groups asked for in one request.
const GROUPS_AT_ONCE: usize = 100;
/// The first version of OffsetFetch that asks for several groups.
const MANY_GROUPS: i16 = 8;
/// Asks for the end of a log.
const LATEST: Timestamp = Timestamp(-1);
/// Asks for the start of a log.
const EARLIEST: Timestamp = Timestamp(-2);

/// The results and failures of one poll.
#[derive(Debug, Default)]
pub(super) struct PollResult {
    /// Its ends exclude trailing transaction markers and aborted records.
    pub(super) look: Observation,
    /// Log end offsets.
    pub(super) log_ends: Vec<(TopicPartition, Offset)>,
    /// Log start offsets.
    pub(super) starts: Vec<(TopicPartition, Offset)>,
    pub(super) failures: Vec<String>,
}

/// Polls one cluster.
#[derive(Debug)]
pub(super) struct Poller {
    admin: Admin,
    groups: Groups,
    brokers: Vec<Address>,
    tails: Tails,
    /// Some groups cannot be listed, because their offsets partition has no leader.
    hides_groups: bool,
}

impl Poller {
    pub(super) fn new(watched: &Watched, connector: Connector) -> Self {
        Self {
            admin: Admin::new(watched.servers.clone()).with_connector(connector).within(ANSWER_MAX),
            groups: watched.groups.clone(),
            brokers: Vec::new(),
            tails: Tails::default(),
            hides_groups: false,
        }
    }

    /// Looks at the topics and where their logs end. Whom it cannot ask hides what is there, not
    /// what is elsewhere.
    pub(super) async fn look_at_topics(&mut self) -> PollResult {
        let mut result = PollResult::default();
        let metadata = match self.admin.metadata(None).await {
            Ok(metadata) => metadata,
            Err(why) => {
                self.brokers.clear();
                result.failures.push(format!("{why:#}"));
                return result;
            }
        };
        self.brokers = metadata.brokers.iter().map(address).collect();
        let topics = result.look.topics.insert(topics(&metadata));
        self.tails.retain(|part| topics.contains_key(&part.topic));
        let offsets = metadata
            .topics
            .iter()
            .filter(|topic| topic.name.as_deref() == Some(name::OFFSETS_TOPIC));
        self.hides_groups =
            offsets.flat_map(|topic| &topic.partitions).any(|partition| partition.leader_id.0 < 0);
        for (leader, parts) in parts_by_leader(&metadata) {
            for parts in parts.chunks(PARTITIONS_AT_ONCE) {
                if let Err(why) = self.bounds(&leader, parts, &mut result).await {
                    result.failures.push(format!("{why:#}"));
                }
            }
        }
        result
    }

    /// Looks at the groups that the brokers coordinate which were there when it looked at the
    /// topics.
    pub(super) async fn look_at_groups(&mut self) -> PollResult {
        let mut result = PollResult::default();
        for broker in self.brokers.clone() {
            if let Err(why) = self.groups(&broker, &mut result.look).await {
                result.failures.push(format!("{why:#}"));
            }
        }
        result.look.has_all_groups =
            result.failures.is_empty() && !self.brokers.is_empty() && !self.hides_groups;
        result
    }

    async fn bounds(
        &mut self,
        leader: &Address,
        parts: &[TopicPartition],
        result: &mut PollResult,
    ) -> Result<()> {
        let log_ends = self.list_offsets(leader, parts, LATEST).await?;
        result.look.ends.extend(self.tails.record_ends(&mut self.admin, leader, &log_ends).await);
        result.log_ends.extend(log_ends);
        result.starts.extend(self.list_offsets(leader, parts, EARLIEST).await?);
        Ok(())
    }

    async fn list_offsets(
        &mut self,
        leader: &Address,
        parts: &[TopicPartition],
        timestamp: Timestamp,
    ) -> Result<Vec<(TopicPartition, Offset)>> {
        let mut topics = BTreeMap::<&Topic, Vec<ListOffsetsPartition>>::new();
        for part in parts {
            let partition = ListOffsetsPartition {
                partition_index: part.partition,
                timestamp,
                ..ListOffsetsPartition::default()
            };
            topics.entry(&part.topic).or_default().push(partition);
        }
        let topics = topics
            .into_iter()
            .map(|(name, partitions)| ListOffsetsTopic { name: name.to_string(), partitions })
            .collect();
        let request = ListOffsetsRequest {
            replica_id: BrokerId(-1),
            topics,
            ..ListOffsetsRequest::default()
        };
        let response = self.admin.call_at(leader, request, 7).await?;
        let mut ends = Vec::new();
        for topic in &response.topics {
            // What has an error has just moved, or is not for our eyes.
            let reported = topic.partitions.iter().filter(|answer| answer.error_code.is_none());
            ends.extend(
                reported.map(|answer| (part(&topic.name, answer.partition_index), answer.offset)),
            );
        }
        Ok(ends)
    }

    /// Looks at the groups that a broker coordinates.
    async fn groups(&mut self, at: &Address, look: &mut Observation) -> Result<()> {
        let listed = self.list(at).await?;
        for group in &listed {
            look.groups.entry(group.group_id.clone()).or_default();
        }
        let mut by_type = BTreeMap::<String, Vec<String>>::new();
        for group in listed {
            by_type.entry(group.group_type.to_lowercase()).or_default().push(group.group_id);
        }
        let chunks = by_type
            .iter()
            .flat_map(|(kind, names)| names.chunks(GROUPS_AT_ONCE).map(move |names| (kind, names)));
        for (kind, names) in chunks.collect::<Vec<_>>() {
            for (name, owners) in
                descriptions::owners(&mut self.admin, at, kind, names.to_vec()).await?
            {
                look.groups.entry(name).or_default().owners = Some(owners);
            }
            let offsets = if kind == "share" {
                descriptions::start_offsets(&mut self.admin, at, names).await
            } else {
                self.offsets(at, names).await
            };
            for (name, offsets) in offsets? {
                look.groups.entry(name).or_default().offsets = Some(offsets);
            }
        }
        Ok(())
    }

    async fn list(&mut self, at: &Address) -> Result<Vec<ListedGroup>> {
        let response = self.admin.call_at(at, ListGroupsRequest::default(), 5).await?;
        if !response.error_code.is_none() {
            bail!("{at}: cannot list groups: {}", response.error_code.name());
        }
        // Groups of other protocols (Connect's workers, say) commit no offsets.
        let is_ours = |group: &ListedGroup| {
            matches!(group.protocol_type.as_str(), "" | "consumer" | "share" | "streams")
                && self.groups.has(&group.group_id)
        };
        Ok(response.groups.into_iter().filter(is_ours).collect())
    }

    async fn offsets(&mut self, at: &Address, groups: &[String]) -> Result<Vec<(String, Offsets)>> {
        let many = self.admin.negotiate(at, ApiKey::OffsetFetch, 9).await? >= MANY_GROUPS;
        let mut found = Vec::new();
        for groups in groups.chunks(if many { GROUPS_AT_ONCE } else { 1 }) {
            let of = |group: &String| OffsetFetchRequestGroup {
                group_id: group.clone(),
                topics: None,
                ..OffsetFetchRequestGroup::default()
            };
            // Each version reads its own of the two forms.
            let request = OffsetFetchRequest {
                group_id: groups[0].clone(),
                topics: None,
                groups: groups.iter().map(of).collect(),
                ..OffsetFetchRequest::default()
            };
            let response = self.admin.call_at(at, request, 9).await?;
            for group in &response.groups {
                let reported = group
                    .topics
                    .iter()
                    .flat_map(|topic| topic.partitions.iter().map(|p| (topic.name.as_str(), p)));
                let offsets = reported
                    .map(|(topic, p)| (topic, p.partition_index, p.committed_offset, p.error_code));
                found.extend(
                    committed(group.error_code, offsets)
                        .map(|offsets| (group.group_id.clone(), offsets)),
                );
            }
            if !many {
                let reported = response
                    .topics
                    .iter()
                    .flat_map(|topic| topic.partitions.iter().map(|p| (topic.name.as_str(), p)));
                let offsets = reported
                    .map(|(topic, p)| (topic, p.partition_index, p.committed_offset, p.error_code));
                found.extend(
                    committed(response.error_code, offsets)
                        .map(|offsets| (groups[0].clone(), offsets)),
                );
            }
        }
        Ok(found)
    }
}

/// What a group has committed.
pub(super) type Offsets = BTreeMap<TopicPartition, Offset>;

/// All offsets of a group; `None` unless the response is complete.
pub(super) fn committed<'a>(
    error: ErrorCode,
    offsets: impl Iterator<Item = (&'a str, PartitionIndex, Offset, ErrorCode)>,
) -> Option<Offsets> {
    let offsets = offsets.map(|(topic, partition, offset, error)| {
        error.is_none().then(|| (part(topic, partition), offset))
    });
    let offsets = offsets.collect::<Option<Offsets>>()?;
    error
        .is_none()
        .then(|| offsets.into_iter().filter(|(_, offset)| *offset >= Offset::ZERO).collect())
}

fn part(topic: &str, partition: PartitionIndex) -> TopicPartition {
    TopicPartition::new(topic, partition.0)
}

fn address(broker: &MetadataResponseBroker) -> Address {
    Address { host: broker.host.clone(), port: u16::try_from(broker.port).unwrap_or(0) }
}

/// The topics and their partition counts; `None` for one whose metadata is unavailable.
fn topics(metadata: &MetadataResponse) -> BTreeMap<Topic, Option<usize>> {
    let topic = |topic: &klamm_protocol::wire::api::metadata::MetadataResponseTopic| {
        Some((
            topic.name.as_deref()?.into(),
            topic.error_code.is_none().then_some(topic.partitions.len()),
        ))
    };
    metadata.topics.iter().filter_map(topic).collect()
}

fn parts_by_leader(metadata: &MetadataResponse) -> BTreeMap<Address, Vec<TopicPartition>> {
    let brokers = metadata
        .brokers
        .iter()
        .map(|broker| (broker.node_id, address(broker)))
        .collect::<BTreeMap<_, _>>();
    let mut by_leader = BTreeMap::<Address, Vec<TopicPartition>>::new();
    for topic in &metadata.topics {
        let Some(name) = topic.name.as_deref() else { continue };
        for partition in &topic.partitions {
            if let Some(leader) = brokers.get(&partition.leader_id) {
                by_leader
                    .entry(leader.clone())
                    .or_default()
                    .push(part(name, partition.partition_index));
            }
        }
    }
    by_leader
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_reported_completely_or_not_at_all() {
        let reported = |error, second| {
            committed(
                error,
                [("a", PartitionIndex(0), Offset(5), ErrorCode::NONE), second].into_iter(),
            )
        };
        let good = ("a", PartitionIndex(1), Offset(-1), ErrorCode::NONE);
        assert_eq!(
            reported(ErrorCode::NONE, good),
            Some([(TopicPartition::new("a", 0), Offset(5))].into()),
            "-1 is none"
        );
        assert_eq!(reported(ErrorCode::NOT_COORDINATOR, good), None);
        assert_eq!(
            reported(
                ErrorCode::NONE,
                ("a", PartitionIndex(1), Offset(-1), ErrorCode::UNSTABLE_OFFSET_COMMIT)
            ),
            None
        );
    }
}
