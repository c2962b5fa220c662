//! One poll of a cluster: gets log end offsets from the leaders, then members and committed offsets
//! from the coordinators.
//!
//! End offsets are read first, so that a commit made during the poll shows as zero lag instead of
//! as false lag.

mod descriptions;
mod tails;

use super::{Cluster, Observation};
use crate::admin::{Brokers, address, call, metadata};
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
use klamm_protocol::wire::api::metadata::MetadataResponse;
use klamm_protocol::wire::api::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup};
use std::collections::BTreeMap;
use std::time::Duration;
use tails::Tails;

/// How long a topic is left alone after a fetch was denied. Each attempt adds to the broker's audit
/// log.
pub const DENIED_PAUSE: Duration = Duration::from_mins(10);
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
pub struct PollResult {
    /// Its ends exclude trailing transaction markers and aborted records.
    pub look: Observation,
    /// Log end offsets.
    log_ends: Vec<(TopicPartition, Offset)>,
    /// Log start offsets.
    starts: Vec<(TopicPartition, Offset)>,
    /// One line for each request that has failed.
    pub failures: Vec<String>,
}

impl PollResult {
    /// Adds the results to what is known of the cluster.
    pub fn record(&self, cluster: &mut Cluster, now: Timestamp) {
        cluster.observe(now, &self.look);
        self.log_ends.iter().for_each(|(part, end)| cluster.record_log_end(part, *end));
        self.starts.iter().for_each(|(part, start)| cluster.record_start(part, *start));
    }
}

/// Polls one cluster.
#[derive(Debug, Default)]
pub struct Poller {
    addresses: Vec<Address>,
    tails: Tails,
    /// Some groups cannot be listed, because their offsets partition has no leader.
    hides_groups: bool,
}

impl Poller {
    /// Looks at the topics and where their logs end. Whom it cannot ask hides what is there, not
    /// what is elsewhere.
    pub async fn look_at_topics(&mut self, brokers: &mut impl Brokers) -> PollResult {
        let mut result = PollResult::default();
        let metadata = match metadata(brokers, None).await {
            Ok(metadata) => metadata,
            Err(why) => {
                self.addresses.clear();
                result.failures.push(format!("{why:#}"));
                return result;
            }
        };
        self.addresses = metadata.brokers.iter().map(address).collect();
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
                if let Err(why) = self.bounds(brokers, &leader, parts, &mut result).await {
                    result.failures.push(format!("{why:#}"));
                }
            }
        }
        result
    }

    /// Looks at the groups that the brokers coordinate which were there when it looked at the
    /// topics.
    pub async fn look_at_groups(
        &self,
        brokers: &mut impl Brokers,
        is_watched: impl Fn(&str) -> bool,
    ) -> PollResult {
        let mut result = PollResult::default();
        for at in &self.addresses {
            if let Err(why) = groups(brokers, at, &is_watched, &mut result.look).await {
                result.failures.push(format!("{why:#}"));
            }
        }
        result.look.has_all_groups =
            result.failures.is_empty() && !self.addresses.is_empty() && !self.hides_groups;
        result
    }

    async fn bounds<B: Brokers>(
        &mut self,
        brokers: &mut B,
        leader: &Address,
        parts: &[TopicPartition],
        result: &mut PollResult,
    ) -> Result<(), B::Error> {
        let log_ends = list_offsets(brokers, leader, parts, LATEST).await?;
        result.look.ends.extend(self.tails.record_ends(brokers, leader, &log_ends).await);
        result.log_ends.extend(log_ends);
        result.starts.extend(list_offsets(brokers, leader, parts, EARLIEST).await?);
        Ok(())
    }
}

async fn list_offsets<B: Brokers>(
    brokers: &mut B,
    leader: &Address,
    parts: &[TopicPartition],
    timestamp: Timestamp,
) -> Result<Vec<(TopicPartition, Offset)>, B::Error> {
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
    let request =
        ListOffsetsRequest { replica_id: BrokerId(-1), topics, ..ListOffsetsRequest::default() };
    let response = call(brokers, Some(leader), request, 7).await?;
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
async fn groups<B: Brokers>(
    brokers: &mut B,
    at: &Address,
    is_watched: &impl Fn(&str) -> bool,
    look: &mut Observation,
) -> Result<(), B::Error> {
    let listed = list(brokers, at, is_watched).await?;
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
        for (name, owners) in descriptions::owners(brokers, at, kind, names.to_vec()).await? {
            look.groups.entry(name).or_default().owners = Some(owners);
        }
        let offsets = if kind == "share" {
            descriptions::start_offsets(brokers, at, names).await
        } else {
            offsets(brokers, at, names).await
        };
        for (name, offsets) in offsets? {
            look.groups.entry(name).or_default().offsets = Some(offsets);
        }
    }
    Ok(())
}

async fn list<B: Brokers>(
    brokers: &mut B,
    at: &Address,
    is_watched: &impl Fn(&str) -> bool,
) -> Result<Vec<ListedGroup>, B::Error> {
    let response = call(brokers, Some(at), ListGroupsRequest::default(), 5).await?;
    if !response.error_code.is_none() {
        return Err(B::error(format!("{at}: cannot list groups: {}", response.error_code.name())));
    }
    // Groups of other protocols (Connect's workers, say) commit no offsets.
    let is_ours = |group: &ListedGroup| {
        matches!(group.protocol_type.as_str(), "" | "consumer" | "share" | "streams")
            && is_watched(&group.group_id)
    };
    Ok(response.groups.into_iter().filter(is_ours).collect())
}

async fn offsets<B: Brokers>(
    brokers: &mut B,
    at: &Address,
    groups: &[String],
) -> Result<Vec<(String, Offsets)>, B::Error> {
    let many = brokers.negotiate(at, ApiKey::OffsetFetch, 9).await? >= MANY_GROUPS;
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
        let response = call(brokers, Some(at), request, 9).await?;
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
                committed(response.error_code, offsets).map(|offsets| (groups[0].clone(), offsets)),
            );
        }
    }
    Ok(found)
}

/// What a group has committed.
type Offsets = BTreeMap<TopicPartition, Offset>;

/// All offsets of a group; `None` unless the response is complete.
fn committed<'a>(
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
