//! The requests of a restore to the running cluster. Each is repeated until it succeeds, fails for
//! good, or the timeout has passed.

use anyhow::{Result, anyhow};
use klamm_config::Properties;
use klamm_config::remote::{ID, ORIGIN, URL_CHECKSUM};
use klamm_log::restore::{Existing, Positions};
use klamm_net::client::admin::{Admin, NoCoordinator};
use klamm_protocol::address::Address;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionIndex};
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicResult, CreateTopicsRequest,
};
use klamm_protocol::wire::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::wire::api::offset_fetch::OffsetFetchRequest;
use klamm_protocol::{Request, Response};
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The topics or partitions in one request.
const BATCH: usize = 500;
/// The partitions that the controller creates for one request.
const NEW_PARTITIONS_MAX: i64 = 10_000;
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const LATEST: Timestamp = Timestamp(-1);

/// The effective configs of a new topic, or why it was refused.
type Created = Result<Properties>;

enum Problem {
    Transient(anyhow::Error),
    Final(anyhow::Error),
}

/// A request that got no response.
impl From<anyhow::Error> for Problem {
    fn from(why: anyhow::Error) -> Self {
        Self::Transient(why)
    }
}

macro_rules! retry {
    ($cluster:expr, $attempt:expr) => {
        poll_until!($cluster.wait(), $attempt.await, |it| !matches!(it, Err(Problem::Transient(_))))
            .map_err(|(Problem::Transient(why) | Problem::Final(why))| why)
    };
}

pub(super) struct Cluster<'a> {
    pub(super) admin: &'a mut Admin,
    pub(super) timeout: Duration,
}

impl Cluster<'_> {
    pub(super) fn wait(&self) -> Wait {
        Wait::every(POLL_INTERVAL).for_at_most(self.timeout)
    }

    /// All topics, once they include the `expected` ones.
    pub(super) async fn topics(
        &mut self,
        expected: &[CreatableTopic],
    ) -> Result<SortedMap<String, Existing>> {
        retry!(self, self.try_topics(expected))
    }

    async fn try_topics(
        &mut self,
        expected: &[CreatableTopic],
    ) -> Result<SortedMap<String, Existing>, Problem> {
        let listed = self.admin.metadata(None).await?.topics;
        let counts: SortedMap<String, usize> =
            listed.into_iter().filter_map(|it| Some((it.name?, it.partitions.len()))).collect();
        if let Some(missing) = expected.iter().find(|topic| !counts.contains_key(&topic.name)) {
            return Err(anyhow!(
                "`{}` was created, but is not listed; check the permission to describe it",
                missing.name
            )
            .into());
        }
        let resource = |name: &String| DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: name.clone(),
            configuration_keys: Some(vec![ID.to_owned(), ORIGIN.to_owned()]),
        };
        let (resources, mut topics) =
            (Vec::from_iter(counts.keys().map(resource)), SortedMap::new());
        for batch in resources.chunks(BATCH) {
            let request =
                DescribeConfigsRequest { resources: batch.to_vec(), ..Default::default() };
            for result in self.admin.call(request, 4).await?.results {
                let name = result.resource_name;
                let hidden = match accept(
                    &format!("cannot describe `{name}`"),
                    result.error_code,
                    result.error_message.as_deref(),
                ) {
                    Ok(()) => Ok(result
                        .configs
                        .into_iter()
                        .filter_map(|it| Some((it.name, it.value?)))
                        .collect()),
                    Err(Problem::Final(why)) => Err(format!("{why:#}")),
                    Err(transient) => return Err(transient),
                };
                topics.insert(
                    name.clone(),
                    Existing { partitions: counts.get(&name).copied().unwrap_or(0), hidden },
                );
            }
        }
        Ok(topics)
    }

    /// `None` if the cluster has no bucket, or does not show it to this user.
    pub(super) async fn url_checksum(&mut self) -> Result<Option<String>> {
        retry!(self, self.try_url_checksum())
    }

    async fn try_url_checksum(&mut self) -> Result<Option<String>, Problem> {
        let Some(broker) = self.admin.metadata(None).await?.brokers.pop() else { return Ok(None) };
        let (resource_name, configuration_keys) =
            (broker.node_id.to_string(), Some(vec![URL_CHECKSUM.to_owned()]));
        let resources = vec![DescribeConfigsResource {
            resource_type: BROKER_RESOURCE,
            resource_name,
            configuration_keys,
        }];
        let (at, request) = (
            Address { host: broker.host, port: u16::try_from(broker.port).unwrap_or(0) },
            DescribeConfigsRequest { resources, ..Default::default() },
        );
        let response = self.admin.call_at(&at, request, 4).await?;
        Ok(response
            .results
            .into_iter()
            .flat_map(|result| result.configs)
            .find_map(|config| config.value))
    }

    /// Creates topics, or only checks that they could be created. A topic that exists is no error,
    /// because the response to an earlier attempt may have been lost.
    pub(super) async fn create(
        &mut self,
        mut topics: &[CreatableTopic],
        validate_only: bool,
    ) -> Result<SortedMap<String, Created>> {
        let mut results = SortedMap::new();
        while !topics.is_empty() {
            let mut partitions = 0;
            let fitting = topics.iter().take(BATCH).take_while(|topic| {
                partitions += i64::from(topic.num_partitions);
                partitions <= NEW_PARTITIONS_MAX
            });
            let batch;
            (batch, topics) = topics.split_at(fitting.count().max(1));
            results.extend(retry!(self, self.try_create(batch, validate_only))?);
        }
        Ok(results)
    }

    async fn try_create(
        &mut self,
        topics: &[CreatableTopic],
        validate_only: bool,
    ) -> Result<Vec<(String, Created)>, Problem> {
        let request =
            CreateTopicsRequest { topics: topics.to_vec(), validate_only, timeout_ms: 20_000 };
        let outcome = |topic: CreatableTopicResult| {
            let code = if topic.error_code == ErrorCode::TOPIC_ALREADY_EXISTS {
                ErrorCode::NONE
            } else {
                topic.error_code
            };
            match accept(
                &format!("cannot create `{}`", topic.name),
                code,
                topic.error_message.as_deref(),
            ) {
                Ok(()) => Ok((
                    topic.name,
                    Ok(topic
                        .configs
                        .into_iter()
                        .flatten()
                        .filter_map(|it| Some((it.name, it.value?)))
                        .collect()),
                )),
                Err(Problem::Final(why)) => Ok((topic.name, Err(why))),
                Err(transient) => Err(transient),
            }
        };
        self.admin.call(request, 7).await?.topics.into_iter().map(outcome).collect()
    }

    /// Commits the offsets of those partitions for which the group has none.
    pub(super) async fn commit(&mut self, group: &str, positions: &Positions) -> Result<()> {
        retry!(self, self.try_commit(group, positions))
    }

    async fn try_commit(&mut self, group: &str, positions: &Positions) -> Result<(), Problem> {
        let what = format!("cannot restore the offsets of group `{group}`");
        let at = self.coordinator(&what, group).await?;
        let request =
            OffsetFetchRequest { group_id: group.to_owned(), topics: None, ..Default::default() };
        let fetched = self.admin.call_at(&at, request, 7).await?;
        accept(&what, fetched.error_code, None)?;
        let mut missing = positions.clone();
        for topic in &fetched.topics {
            for partition in
                topic.partitions.iter().filter(|it| it.committed_offset >= Offset::ZERO)
            {
                missing
                    .remove(&TopicPartition::new(topic.name.as_str(), partition.partition_index.0));
            }
        }
        let partition = |(part, (offset, metadata)): &(TopicPartition, (Offset, String))| {
            OffsetCommitRequestPartition {
                partition_index: part.partition,
                committed_offset: *offset,
                committed_metadata: Some(metadata.clone()),
                ..Default::default()
            }
        };
        for batch in Vec::from_iter(missing).chunks(BATCH) {
            let topics = batch.chunk_by(|a, b| a.0.topic == b.0.topic).map(|rows| {
                OffsetCommitRequestTopic {
                    name: rows[0].0.topic.to_string(),
                    partitions: rows.iter().map(partition).collect(),
                    ..Default::default()
                }
            });
            let request = OffsetCommitRequest {
                group_id: group.to_owned(),
                topics: topics.collect(),
                ..Default::default()
            };
            let response = self.admin.call_at(&at, request, 8).await?;
            response
                .topics
                .iter()
                .flat_map(|topic| &topic.partitions)
                .try_for_each(|it| accept(&what, it.error_code, None))?;
        }
        Ok(())
    }

    async fn coordinator(&mut self, what: &str, group: &str) -> Result<Address, Problem> {
        let found = self.admin.coordinator(group).await;
        if let Err(why) = &found
            && let Some(NoCoordinator {
                code: code @ ErrorCode::GROUP_AUTHORIZATION_FAILED, ..
            }) = why.downcast_ref()
        {
            accept(what, *code, None)?;
        }
        Ok(found?)
    }

    /// Sets the start offsets of partitions that are not restored yet. No consumer has read those,
    /// so this can be repeated.
    pub(super) async fn start_share_group(
        &mut self,
        group: &str,
        starts: &SortedMap<TopicPartition, Offset>,
    ) -> Result<()> {
        retry!(self, self.try_start_share_group(group, starts))
    }

    async fn try_start_share_group(
        &mut self,
        group: &str,
        starts: &SortedMap<TopicPartition, Offset>,
    ) -> Result<(), Problem> {
        let what = format!("cannot restore share group `{group}`");
        let at = self.coordinator(&what, group).await?;
        let partition =
            |(part, start): &(TopicPartition, Offset)| AlterShareGroupOffsetsRequestPartition {
                partition_index: part.partition,
                start_offset: *start,
            };
        for batch in Vec::from_iter(starts.clone()).chunks(BATCH) {
            let topics = batch.chunk_by(|a, b| a.0.topic == b.0.topic).map(|rows| {
                AlterShareGroupOffsetsRequestTopic {
                    topic_name: rows[0].0.topic.to_string(),
                    partitions: rows.iter().map(partition).collect(),
                }
            });
            let request = AlterShareGroupOffsetsRequest {
                group_id: group.to_owned(),
                topics: topics.collect(),
            };
            let response = self.admin.call_at(&at, request, 0).await?;
            accept(&what, response.error_code, response.error_message.as_deref())?;
            response
                .responses
                .iter()
                .flat_map(|topic| &topic.partitions)
                .try_for_each(|it| accept(&what, it.error_code, None))?;
        }
        Ok(())
    }

    /// Waits until the leader of each partition reports an end offset. The timeout starts again
    /// whenever one more does.
    pub(super) async fn await_leaders(
        &mut self,
        mut waiting: SortedSet<TopicPartition>,
    ) -> Result<()> {
        while !waiting.is_empty() {
            retry!(self, self.remove_served(&mut waiting))?;
        }
        Ok(())
    }

    /// Fails unless it removes one.
    async fn remove_served(
        &mut self,
        waiting: &mut SortedSet<TopicPartition>,
    ) -> Result<(), Problem> {
        let (metadata, mut leaders) =
            (self.admin.metadata(None).await?, SortedMap::<BrokerId, Vec<TopicPartition>>::new());
        for topic in &metadata.topics {
            for partition in &topic.partitions {
                let part = TopicPartition::new(
                    topic.name.as_deref().unwrap_or_default(),
                    partition.partition_index.0,
                );
                leaders
                    .entry(partition.leader_id)
                    .or_default()
                    .extend(Some(part).filter(|part| waiting.contains(part)));
            }
        }
        let before = waiting.len();
        for broker in &metadata.brokers {
            let at = Address {
                host: broker.host.clone(),
                port: u16::try_from(broker.port).unwrap_or(0),
            };
            for batch in leaders.remove(&broker.node_id).unwrap_or_default().chunks(BATCH) {
                let Ok(Response::ListOffsets(response)) =
                    self.admin.send_to(&at, list_ends(batch), 7).await
                else {
                    break;
                };
                for topic in &response.topics {
                    for partition in topic.partitions.iter().filter(|it| it.error_code.is_none()) {
                        waiting.remove(&TopicPartition::new(
                            topic.name.as_str(),
                            partition.partition_index.0,
                        ));
                    }
                }
            }
        }
        match waiting.first().filter(|_| waiting.len() == before) {
            Some(first) => Err(anyhow!(
                "{before} copied partition(s), such as {first}, are not served yet; check the \
                 brokers' logs"
            )
            .into()),
            None => Ok(()),
        }
    }
}

fn list_ends(parts: &[TopicPartition]) -> Request {
    let partition = |partition_index: PartitionIndex| ListOffsetsPartition {
        partition_index,
        timestamp: LATEST,
        ..Default::default()
    };
    let topics = parts.chunk_by(|a, b| a.topic == b.topic).map(|parts| ListOffsetsTopic {
        name: parts[0].topic.to_string(),
        partitions: parts.iter().map(|part| partition(part.partition)).collect(),
    });
    Request::ListOffsets(ListOffsetsRequest {
        replica_id: BrokerId(-1),
        topics: topics.collect(),
        ..Default::default()
    })
}

fn accept(what: &str, code: ErrorCode, message: Option<&str>) -> Result<(), Problem> {
    let remedy = match code {
        ErrorCode::NONE => return Ok(()),
        ErrorCode::INVALID_REPLICATION_FACTOR => {
            "; start more brokers, or lower the replication factor with -R"
        }
        ErrorCode::INVALID_CONFIG => {
            "; the brokers need `remote.log.storage.url`, and --config replaces a config of the \
             tiered topics"
        }
        ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::NON_EMPTY_GROUP => {
            "; stop the group's consumers first"
        }
        ErrorCode::TOPIC_AUTHORIZATION_FAILED
        | ErrorCode::GROUP_AUTHORIZATION_FAILED
        | ErrorCode::CLUSTER_AUTHORIZATION_FAILED => {
            "; a restore needs Create, DescribeConfigs and Read on the topics, and Read on the \
             groups"
        }
        _ => "",
    };
    let why = anyhow!(
        "{what}: {} ({}){remedy}",
        message.filter(|it| !it.is_empty()).unwrap_or(code.message()),
        code.name()
    );
    Err(if code.is_retriable() { Problem::Transient(why) } else { Problem::Final(why) })
}
