//! Reads the cluster's facts, and waits for metadata changes to reach every broker.

use super::{Client, FAULT_POLL, Failure, NAMESPACE, Outcome, To};
use crate::model::admin::configs::{BROKER, GROUP, TOPIC, TOPIC_SOURCE};
use crate::model::cluster::{Cluster, Configs, MIN_ISR, OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use crate::model::{Partition, TopicPartition};
use crate::reads::with_topics;
use klamm_protocol::ApiKey;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::wire::api::delete_topics::DeleteTopicsRequest;
use klamm_protocol::wire::api::describe_client_quotas::DescribeClientQuotasRequest;
use klamm_protocol::wire::api::describe_configs::*;
use klamm_protocol::wire::api::elect_leaders::ElectLeadersRequest;
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::incremental_alter_configs::*;
use klamm_protocol::wire::api::list_groups::ListGroupsRequest;
use klamm_protocol::wire::api::list_offsets::*;
use klamm_protocol::wire::api::list_transactions::ListTransactionsRequest;
use klamm_protocol::wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use std::rc::Rc;

const CLUSTER_ACTION_BIT: i32 = 1 << 9;
/// The config of the barrier topic that counts the barriers.
const COUNTER: &str = "delete.retention.ms";

pub(crate) fn succeeded(error: ErrorCode, action: &str) -> Outcome {
    if error.is_none() {
        Ok(())
    } else {
        Err(Failure::Undecided(format!("cannot {action}: {} ({})", error.message(), error.name())))
    }
}

pub(crate) fn metadata_request(names: Vec<String>) -> MetadataRequest {
    let topics = names
        .into_iter()
        .map(|name| MetadataRequestTopic { name: Some(name), ..Default::default() })
        .collect();
    MetadataRequest { topics: Some(topics), allow_auto_topic_creation: false, ..Default::default() }
}

/// Replaces a topic's own `min.insync.replicas` by the value below it. Returns whether it had one.
fn remove_own_min_isr(configs: &mut Configs) -> bool {
    let Some(config) = configs.get_mut(MIN_ISR).filter(|it| it.config_source == TOPIC_SOURCE)
    else {
        return false;
    };
    config.synonyms.retain(|it| it.source != TOPIC_SOURCE);
    if let Some(below) = config.synonyms.first() {
        (config.value, config.config_source) = (below.value.clone(), below.source);
    }
    true
}

impl Client<'_> {
    /// Reads the cluster's facts, creates the barrier topic, and waits until the coordinators have
    /// loaded.
    pub(crate) async fn connect(&mut self) -> Outcome {
        let hello = ApiVersionsRequest {
            client_software_name: "klamm-spec".into(),
            client_software_version: "1".into(),
            ..Default::default()
        };
        let api_versions = self.unchecked(To::Any, 3, hello.clone()).await?;
        self.set_cluster(Cluster {
            api_versions,
            client_id: self.transport.client_id(),
            ..Cluster::default()
        });

        self.find_coordinators().await?;

        let topic = CreatableTopic {
            name: self.barrier_topic(),
            num_partitions: 1,
            replication_factor: -1,
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        let created = self.unchecked(To::Any, 4, request).await?;
        created.topics.iter().try_for_each(|it| succeeded(it.error_code, "create a topic"))?;
        let first = self.brokers()[0];
        let broker_configs = self.configs(first, BROKER, first.to_string(), None).await?;
        let mut topic_defaults = self.configs(first, TOPIC, self.barrier_topic(), None).await?;
        let needs_majority = remove_own_min_isr(&mut topic_defaults);
        // A broker that has just started may not know the finalized features yet. One that knows
        // the new topic does.
        let api_versions =
            self.unchecked(To::Broker(first), self.newest(ApiKey::ApiVersions), hello).await?;
        let quotas = self.unchecked(To::Any, 0, DescribeClientQuotasRequest::default()).await?;
        let is_generated =
            |name: &Option<String>| name.as_ref().is_some_and(|name| name.starts_with(NAMESPACE));
        let has_quotas = quotas.entries.is_none_or(|all| {
            all.iter().any(|it| !it.entity.iter().any(|it| is_generated(&it.entity_name)))
        });
        let known = Cluster::clone(&self.model().cluster);
        self.set_cluster(Cluster {
            api_versions,
            broker_configs,
            topic_defaults,
            needs_majority,
            has_quotas,
            ..known
        });

        self.barrier().await?;
        self.await_coordinators().await
    }

    /// Sets the session timeout of these groups to the broker's maximum.
    pub(crate) async fn lengthen_sessions(&mut self, groups: &[&str]) -> Outcome {
        let longest = self.model().cluster.number("group.consumer.max.session.timeout.ms", 60_000);
        for group in groups {
            let name = format!("{}{group}", self.model().prefix);
            self.configure(GROUP, name, "consumer.session.timeout.ms", Some(longest.to_string()))
                .await?;
        }
        self.set_cluster(Cluster {
            group_session_ms: Some(longest),
            ..Cluster::clone(&self.model().cluster)
        });
        Ok(())
    }

    /// Sets a config, or deletes it if there is no value.
    pub(crate) async fn configure(
        &mut self,
        resource_type: i8,
        resource_name: String,
        key: &str,
        value: Option<String>,
    ) -> Outcome {
        let configs = vec![AlterableConfig {
            name: key.into(),
            config_operation: value.is_none().into(),
            value,
        }];
        let resources = vec![AlterConfigsResource { resource_type, resource_name, configs }];
        let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
        let altered = self.unchecked(To::Any, 0, request).await?;
        altered.responses.iter().try_for_each(|it| succeeded(it.error_code, "alter a config"))
    }

    /// Elects the preferred leaders, which the controller could otherwise do during a later step,
    /// and finds the coordinators again.
    pub(crate) async fn on_restarted(&mut self) -> Outcome {
        self.has_restarted = true;
        let request =
            ElectLeadersRequest { election_type: 0, topic_partitions: None, timeout_ms: 15_000 };
        succeeded(
            self.unchecked(To::Any, 2, request).await?.error_code,
            "elect the preferred leaders",
        )?;
        self.propagate().await?;
        self.find_coordinators().await?;
        self.reload_groups();
        self.await_coordinators().await
    }

    fn reload_groups(&mut self) {
        let groups = &self.model().groups;
        for id in Vec::from_iter(groups.classic.keys().chain(groups.consumer.keys()).cloned()) {
            self.update(|model| {
                model
                    .groups
                    .uncertain
                    .extend(model.groups.classic.contains_key(&id).then(|| id.clone()))
            });
            self.fork(&|model| model.with_empty_rebalance_ended(&id));
            self.fork(&|model| Some(model.with_group_reloaded(&id)));
        }
    }

    async fn await_coordinators(&mut self) -> Outcome {
        let since = self.now().at;
        for to in self.brokers().into_iter().map(To::Broker) {
            let transactions = ListTransactionsRequest {
                state_filters: vec!["PrepareAbort".into()],
                ..Default::default()
            };
            while !self
                .unchecked(to.clone(), 0, ListGroupsRequest::default())
                .await?
                .error_code
                .is_none()
                || !self.unchecked(to.clone(), 0, transactions.clone()).await?.error_code.is_none()
            {
                self.back_off(since, "a coordinator is loading").await?;
            }
        }
        Ok(())
    }

    /// After a fault, waits for its end and reads the leaders and coordinators again.
    pub(super) async fn recover(&mut self) -> Outcome {
        while self.transport.had_fault(self.routed) {
            self.sleep(FAULT_POLL).await;
            self.routed = self.now().at;
            self.find_coordinators().await?;
            let request = metadata_request(self.model().topics.keys().cloned().collect());
            let metadata = self.unchecked(To::Any, 9, request).await?;
            self.update(|model| {
                for (topic, it) in with_topics(&metadata.topics, |it| &it.partitions) {
                    if let Some(known) =
                        model.partition_mut(topic.name.as_deref().unwrap_or(""), it.partition_index)
                    {
                        (known.leader, known.leader_epoch, known.isr) =
                            (it.leader_id, it.leader_epoch, it.isr_nodes.clone());
                    }
                }
            });
            self.reload_groups();
        }
        Ok(())
    }

    /// Deletes the barrier topic.
    pub(crate) async fn disconnect(&mut self) -> Outcome {
        let request = DeleteTopicsRequest {
            topic_names: vec![self.barrier_topic()],
            timeout_ms: 30_000,
            ..Default::default()
        };
        self.unchecked(To::Any, 4, request)
            .await?
            .responses
            .iter()
            .try_for_each(|it| succeeded(it.error_code, "delete a topic"))
    }

    pub(crate) fn brokers(&self) -> Vec<BrokerId> {
        self.model().cluster.brokers.keys().copied().collect()
    }

    /// Waits until every broker has applied all metadata changes so far, and then shows the model
    /// the placement of its topics.
    pub(crate) async fn settle(&mut self) -> Outcome {
        self.propagate().await?;
        let request = metadata_request(self.model().topics.keys().cloned().collect());
        self.call(To::Any, self.newest(ApiKey::Metadata), request).await?;
        // The controller can replace another leader at any time. The sequence elects the preferred
        // one next, and waits then.
        let stays = |it: &Partition| it.replicas.first() == Some(&it.leader) || self.had_fault();
        let elected = self
            .model()
            .used_partitions()
            .into_iter()
            .filter(|(_, it)| it.leader_epoch.0 > 0 && stays(it));
        for partition in Vec::from_iter(elected.map(|(partition, _)| partition)) {
            self.await_high_watermark(&partition).await?;
        }
        Ok(())
    }

    /// Waits until the leader's high watermark has reached the end of the log.
    pub(crate) async fn await_high_watermark(
        &mut self,
        (topic, index): &TopicPartition,
    ) -> Outcome {
        let partitions = vec![ListOffsetsPartition {
            partition_index: *index,
            timestamp: Timestamp(-1),
            ..Default::default()
        }];
        let topics = vec![ListOffsetsTopic { name: topic.clone(), partitions }];
        let request = ListOffsetsRequest { replica_id: BrokerId(-1), topics, ..Default::default() };
        let to = To::Leader(topic.clone(), *index);
        self.eventually("the followers are catching up", to, 5, request).await.map(drop)
    }

    /// Waits until every broker has applied all metadata changes so far.
    pub(crate) async fn propagate(&mut self) -> Outcome {
        // Kafka shows a batch of changes before its logs, coordinators and authorizer have applied
        // it. The first barrier may be in the same batch as the change, but the second cannot.
        self.barrier().await?;
        self.barrier().await
    }

    /// Writes a metadata record, and waits until every broker shows it.
    async fn barrier(&mut self) -> Outcome {
        self.last_id += 1;
        let value = Some(self.last_id.to_string());
        self.configure(TOPIC, self.barrier_topic(), COUNTER, value.clone()).await?;
        let since = self.now().at;
        for broker in self.brokers() {
            while !self
                .configs(broker, TOPIC, self.barrier_topic(), Some(COUNTER))
                .await?
                .values()
                .any(|it| it.value == value)
            {
                self.back_off(since, "a config change has not reached every broker").await?;
            }
        }
        Ok(())
    }

    /// It is outside the model's prefix, so that no generated request or ACL affects it.
    fn barrier_topic(&self) -> String {
        format!("{}barrier", self.model().prefix.trim_end_matches("x-"))
    }

    /// Reads the brokers and the leaders of the internal topics. The first lookup of a coordinator
    /// creates its topic.
    async fn find_coordinators(&mut self) -> Outcome {
        let since = self.now().at;
        loop {
            let request = metadata_request(vec![OFFSETS_TOPIC.into(), TRANSACTIONS_TOPIC.into()]);
            let request =
                MetadataRequest { include_cluster_authorized_operations: true, ..request };
            let metadata = self.unchecked(To::Any, 9, request).await?;
            let allows_cluster_action =
                metadata.cluster_authorized_operations & CLUSTER_ACTION_BIT != 0;
            let mut cluster = Cluster {
                id: metadata.cluster_id,
                allows_cluster_action,
                ..Cluster::clone(&self.model().cluster)
            };
            cluster.brokers.extend(metadata.brokers.into_iter().map(|it| (it.node_id, it)));
            for topic in &metadata.topics {
                if !topic.error_code.is_retriable() {
                    succeeded(topic.error_code, "describe the internal topics")?;
                }
                let leaders: std::collections::BTreeMap<_, _> =
                    topic.partitions.iter().map(|it| (it.partition_index, it.leader_id)).collect();
                let is_offsets = topic.name.as_deref() == Some(OFFSETS_TOPIC);
                let Cluster { group_coordinators, transaction_coordinators, .. } = &mut cluster;
                let known = if is_offsets { group_coordinators } else { transaction_coordinators };
                *known = leaders.into_values().collect();
            }
            let is_ready = |leaders: &[BrokerId]| {
                !leaders.is_empty() && leaders.iter().all(|id| cluster.brokers.contains_key(id))
            };
            if is_ready(&cluster.group_coordinators) && is_ready(&cluster.transaction_coordinators)
            {
                self.set_cluster(cluster);
                return Ok(());
            }
            for key_type in [0, 1] {
                let key = self.barrier_topic();
                let request = FindCoordinatorRequest { key, key_type, ..Default::default() };
                self.unchecked(To::Any, 2, request).await?;
            }
            self.back_off(since, "an internal topic is missing or has no leader").await?;
        }
    }

    async fn configs(
        &mut self,
        broker: BrokerId,
        resource_type: i8,
        resource_name: String,
        key: Option<&str>,
    ) -> Outcome<Configs> {
        let resources = vec![DescribeConfigsResource {
            resource_type,
            resource_name,
            configuration_keys: key.map(|key| vec![key.into()]),
        }];
        let request = DescribeConfigsRequest {
            resources,
            include_synonyms: key.is_none(),
            include_documentation: false,
        };
        let since = self.now().at;
        loop {
            let version = self.newest(ApiKey::DescribeConfigs);
            let mut response = self.unchecked(To::Broker(broker), version, request.clone()).await?;
            let result = response.results.pop().unwrap_or_default();
            if result.error_code != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION {
                succeeded(result.error_code, "describe configs")?;
                return Ok(result.configs.into_iter().map(|it| (it.name.clone(), it)).collect());
            }
            self.back_off(since, "a new topic has not reached every broker").await?;
        }
    }

    fn set_cluster(&mut self, cluster: Cluster) {
        let cluster = Rc::new(cluster);
        self.update(|model| model.cluster = cluster.clone());
    }
}
